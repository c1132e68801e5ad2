//! Pontoon's labels (docs/labels.md).
//!
//! - [`keys`]: the list of all labels, and the cure for a wrong key
//! - `lists`, `rules`, `comments`: the boundaries of entries, of rules, and of comments
//! - `allow`, `allow_out`, `addresses`: the syntax of a rule, of an egress rule, and of a movable address
//! - `forms`: the causes of errors in texts that were pasted from other syntaxes
//! - [`values`]: the labels of a container that count
//! - [`meaning`]: the service and the ports that the labels of a container declare
//! - `limits`: labels that the cluster cannot use

pub(crate) mod addresses;
pub(crate) mod allow;
pub(crate) mod allow_out;
pub(crate) mod comments;
mod forms;
pub mod keys;
pub(crate) mod limits;
pub(crate) mod lists;
pub mod meaning;
mod rules;
pub mod values;

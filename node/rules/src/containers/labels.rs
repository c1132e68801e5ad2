//! Pontoon's labels (docs/labels.md).
//!
//! - [`keys`]: the list of all labels, and the cure for a wrong key
//! - `lists`, `allow`, `allow_out`, `addresses`: the syntax of lists, of rules, of egress rules, and of movable addresses
//! - [`values`]: the labels of a container that count
//! - [`meaning`]: the service and the ports that the labels of a container declare
//! - `limits`: labels that the cluster cannot use

pub(crate) mod addresses;
pub(crate) mod allow;
pub(crate) mod allow_out;
pub mod keys;
pub(crate) mod limits;
pub(crate) mod lists;
pub mod meaning;
pub mod values;

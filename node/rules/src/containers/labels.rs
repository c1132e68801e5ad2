//! Pontoon's labels (docs/labels.md).
//!
//! - `keys`: the list of all labels, and the cure for a wrong key
//! - `lists`: the syntax of values with several entries
//! - `limits`: labels that the cluster cannot use
//! - `cluster`, `engine`: warnings about settings without effect, in the cluster's state and in this host's engine

pub(crate) mod cluster;
mod engine;
pub(crate) mod keys;
pub(crate) mod limits;
pub(crate) mod lists;

pub use self::engine::{ContainerSettings, engine_warnings};
pub use self::keys::is_meant_for_pontoon;

//! Warnings about labels and options without effect, in the cluster's state and in this host's engine.

mod cluster;
mod engine;

pub use self::cluster::idle_labels;
pub use self::engine::{ContainerSettings, engine_warnings};

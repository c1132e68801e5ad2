//! Containers and their labels, as the engine and the cluster know them. All features build on this view.
//!
//! - [`compose`]: labels that Docker Compose sets
//! - [`labels`]: keys and syntax of Pontoon's labels
//! - [`table`]: containers and addresses that this node owns

pub mod compose;
pub mod labels;
pub mod table;

//! Containers and their labels, as the engine and the cluster know them. All features build on this view.
//!
//! - [`seen`]: networks and containers as an engine reports them
//! - [`inventory`]: the same in more detail, for discovery
//! - [`table`]: containers and addresses that this node owns
//! - [`details`]: details of this host's containers that the table lacks
//! - [`runtime`]: the records of the containers of podman and CNI
//! - [`labels`], [`compose`]: Pontoon's labels, and the labels that Docker Compose sets
//! - `engine_ports`: ports of `docker run -p`
//! - `generated`: names that the next run of a container will not have
//! - [`facts`]: facts that this node knows without the cluster
//! - [`workloads`]: labels in the cluster's state
//! - [`single`]: the one container among rivals that serves
//! - [`volumes`]: the mounts of a container that can have data
//! - [`projects`]: the Compose projects that may use a network
//! - [`candidates`]: the containers that a selector finds, and their states
//! - [`published`]: the ports that a container asks for, and those that it has lost
//! - [`former`]: the former addresses, and the containers to which they lead
//! - [`declarations`]: commands and warnings that labels cause
//! - [`ineffective`]: warnings about labels without effect

pub mod candidates;
pub mod compose;
pub mod declarations;
pub mod details;
#[doc(hidden)]
pub mod engine_ports;
pub mod facts;
pub mod former;
pub(crate) mod generated;
pub mod ineffective;
pub mod inventory;
pub mod labels;
pub mod projects;
pub mod published;
pub mod runtime;
pub mod seen;
pub mod single;
pub mod table;
pub mod takeover;
pub mod volumes;
pub mod workloads;

#[cfg(test)]
mod tests;

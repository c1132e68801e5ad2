//! The decisions of a node. The functions are pure: no async, clock, random numbers or I/O. Tests need only values.
//!
//! A module imports only from the modules that follow it in this list:
//!
//! - [`diagnosis`]: findings, explanations and events, for people
//! - [`reconcile`]: the desired objects of the kernel, and the steps towards them
//! - [`engine`]: the steps that keep a Docker Engine and the cluster in agreement
//! - [`features`]: names, services, policies, movable addresses, multicast and encryption
//! - [`dataplane`]: the objects and rules in the kernel that every network needs
//! - [`containers`]: containers and their labels, as the engine and the cluster know them
//! - [`cluster`]: the other hosts, and this node's part of the cluster's state

pub mod cluster;
mod compat;
pub mod containers;
pub mod dataplane;
pub mod diagnosis;
pub mod engine;
pub mod features;
#[cfg(any(test, feature = "fixtures"))]
pub mod fixtures;
pub mod reconcile;
#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use compat::paths::*;

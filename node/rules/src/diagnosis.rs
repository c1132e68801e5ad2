//! Findings, explanations and events, for people. No diagnosis changes the cluster.
//!
//! - [`verdict`]: one line on whether this node works
//! - [`doctor`]: problems of this host and of the cluster, with cures
//! - [`warnings`]: the kinds of warnings, with their codes
//! - [`why`]: the step at which a connection fails
//! - [`trace`]: the place at which a probe is lost
//! - `way`: the interface, route or neighbour that stops packets
//! - [`ping`]: path of a ping
//! - [`paths`]: hosts that reach each other
//! - [`connections`]: present connections between containers
//! - [`advertised`]: calls to the address on a container's default route
//! - [`events`]: changes, by name

pub mod advertised;
pub mod connections;
pub mod doctor;
pub mod events;
mod messages;
pub mod paths;
pub mod ping;
pub mod trace;
pub mod verdict;
pub mod warnings;
mod way;
pub mod why;

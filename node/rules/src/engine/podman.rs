//! The decisions of the adapter for podman (docs/decisions/runtimes.md).
//!
//! - [`files`]: the files that give podman the cluster's networks
//! - [`networks`]: podman's form of a network, and `podman network create`
//! - [`schedule`]: the containers that need an inspection
//! - [`containers`]: the effect of an inspection on the table
//! - [`names`]: podman's name servers
//! - [`answers`]: the answers of podman's API

pub mod answers;
pub mod containers;
pub mod files;
pub mod names;
pub mod networks;
pub mod schedule;
#[cfg(test)]
mod tests;

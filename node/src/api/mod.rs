//! The admin API. Translates requests to reads and commands, and results to messages.
//!
//! Imports run one way. A module imports only from the lines below its own line:
//!
//! 1. `cluster`, `doctor`, `health`, `network`, `node`, `runtime`
//! 2. `post`, `responder`, `status`
//! 3. `why`
//! 4. `warnings`
//! 5. `admin`, `connections`, `containers`, `endpoint`, `events`, `takeover`, `token`, `watch`
//! 6. `access`, `members`, `ping`, `repeat`, `stopped`, `tasks`, `voting`
//!
//! The services of the features are in their folders, and [`crate::serve`] lists all services.

pub(crate) mod access;
pub mod admin;
pub mod cluster;
pub(crate) mod connections;
pub(crate) mod containers;
pub mod doctor;
pub mod endpoint;
pub(crate) mod events;
pub(crate) mod health;
mod members;
pub mod network;
pub mod node;
mod ping;
pub(crate) mod post;
mod repeat;
pub(crate) mod responder;
pub(crate) mod runtime;
pub mod status;
pub mod stopped;
pub(crate) mod takeover;
mod tasks;
pub mod token;
pub(crate) mod voting;
pub(crate) mod warnings;
pub mod watch;
pub(crate) mod why;

use std::net::SocketAddr;
use std::time::Duration;

use pontoon_store::model::state::State;

pub use crate::features::dns::api as name;
use crate::member::Member;

/// Converts a duration to microseconds. Saturates at `u64::MAX`.
fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Returns the addresses of the cluster's nodes. The address of `member` comes first, but the nodes behind NAT come last,
/// because only their own LAN reaches these addresses.
fn node_addresses(state: &State, member: &Member) -> impl Iterator<Item = SocketAddr> {
    let mut nodes = Vec::from_iter(state.nodes.values());
    nodes.sort_by_key(|node| (node.behind_nat, node.id != member.node()));
    nodes.into_iter().map(|node| node.advertise)
}

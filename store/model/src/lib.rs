//! Replicated state of the cluster, and every decision about the state. Pure code: no async, clock, random numbers or
//! I/O, so that the same log gives the same state on every node.
//!
//! - [`id`]: ids and small checked values
//! - [`log_index`]: positions in the log
//! - [`hash`]: hashes of the state and of tokens
//! - [`time`]: points in time
//! - [`object`]: the objects
//! - [`service`]: health and ports of a container
//! - [`encryption`]: tunnels between the nodes, and their keys
//! - [`switch`]: steps from old devices to new devices
//! - [`command`]: commands and their outcomes
//! - [`rejection`]: reasons for rejecting a command
//! - [`state`]: the state as a whole
//! - [`spare`]: endpoints that a node keeps for its next containers
//! - [`apply`]: application of commands to the state
//! - [`check`]: invariants of the state
//! - [`interest`]: the part of the state that concerns one node
//! - [`voters`]: selection of the Raft voters
//! - [`agreement`]: detection of members with a different state
//! - [`confirmed`]: check whether a member's data folder is as new as the member's confirmations

pub mod admin;
pub mod agreement;
mod alloc;
pub mod apply;
pub mod check;
pub mod codec;
pub mod command;
pub mod confirmed;
pub mod encryption;
pub mod entry;
#[cfg(any(test, feature = "fixtures"))]
pub mod fixtures;
pub mod hash;
pub mod health;
pub mod id;
mod index;
pub mod interest;
pub mod log_index;
mod name;
pub mod object;
pub mod pools;
pub mod rejection;
pub mod service;
pub mod spare;
pub mod state;
mod subnet;
pub mod switch;
pub mod time;
pub mod voters;
mod written;

#[cfg(test)]
mod tests;

/// Maximum size of an encoded command, in bytes. The limit is far below the 8 MiB of a message, because a message
/// between members carries several commands.
pub const MAX_COMMAND_BYTES: usize = 256 << 10;

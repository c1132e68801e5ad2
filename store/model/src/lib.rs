//! Replicated state of the cluster, and every decision about the state. Pure code: no async, clock, random numbers or
//! I/O, so that the same log gives the same state on every node.
//!
//! [`state`] has the list of the kinds of objects, and [`command`] the list of the commands. [`admin`] shows a kind
//! with its commands in one file.

pub mod admin;
pub mod agreement;
mod alloc;
pub mod apply;
pub mod audit;
pub mod block;
pub mod check;
pub mod codec;
pub mod command;
mod compat;
pub mod confirmed;
pub mod container;
pub mod declaration;
pub mod discovery;
pub mod encryption;
mod engine_spec;
pub mod entry;
#[cfg(any(test, feature = "fixtures"))]
pub mod fixtures;
pub mod hash;
pub mod health;
pub mod host_link;
pub mod id;
mod index;
pub mod interest;
mod kind;
pub mod level;
pub mod log_index;
pub mod movable;
mod name;
pub mod object;
pub mod owner;
pub mod policy;
pub mod pools;
pub mod port;
pub mod rejection;
pub mod report;
mod reserve;
pub mod selector;
pub mod service;
pub mod spare;
pub mod state;
mod subnet;
pub mod switch;
pub mod takeover;
pub mod time;
mod view;
pub mod voters;
pub mod workload;

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use compat::virtual_service;

/// Maximum size of an encoded command, in bytes. The limit is far below the 8 MiB of a message, because a message
/// between members carries several commands.
pub const MAX_COMMAND_BYTES: usize = 256 << 10;

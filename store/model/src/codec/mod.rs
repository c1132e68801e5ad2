//! Conversion of the model's types to the messages of `pontoon.v1`, and to bytes on disk.
//!
//! - `object`, `voting`: objects, also for the API
//! - `command`, `engine`: log entries and their answers
//! - `stored`: snapshots, single objects and their hash

mod admin;
mod command;
mod encryption;
mod engine;
mod error;
mod mtu;
mod object;
mod service;
mod stored;
mod token;
mod voting;
mod watched;
mod written;

#[cfg(test)]
mod tests;

pub use command::{decode_entry, encode_entry, response, result};
pub use error::CodecError;
pub use object::{lease_state, lease_view};
pub use stored::{SNAPSHOT_FORMAT, decode_snapshot, encode_snapshot, object_hash, stored_hash_has_texts};

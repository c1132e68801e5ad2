//! Conversion of the model's types to the messages of `pontoon.v1`, and to bytes on disk.

mod entry;
pub(crate) mod error;
pub(crate) mod field;
pub(crate) mod key;
pub(crate) mod object;
pub(crate) mod stored;
mod watched;

#[cfg(test)]
mod tests;

pub use entry::{decode_entry, encode_entry, response, result};
pub use error::CodecError;
pub use object::{lease_state, lease_view};
pub use stored::{SNAPSHOT_FORMAT, decode_snapshot, encode_snapshot, object_hash};

pub use crate::compat::stored_hash_has_texts;

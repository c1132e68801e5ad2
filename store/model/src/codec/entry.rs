//! Log entries and their answers.

use pontoon_proto::v1::{self, response};
use prost::Message;

use super::error::{CodecError, required};
use super::field::message;
use super::stored::of_bytes;
use crate::command::Outcome;
use crate::entry::{Entry, RequestId};
use crate::rejection::Rejection;

message!(RequestId = v1::RequestId { node, run, seq });
message!(Entry = v1::Entry, "entry" { time: time_ms, request, command, origin, settled });
message!(Rejection = v1::Rejection, "rejection" { reason, message, hint });

/// Encodes a log entry.
pub fn encode_entry(entry: &Entry) -> Vec<u8> {
    v1::Entry::from(entry).encode_to_vec()
}

/// Decodes a log entry.
///
/// # Errors
///
/// [`CodecError::UnknownCommand`] for a command of a later version; other errors for malformed bytes.
pub fn decode_entry(bytes: &[u8]) -> Result<Entry, CodecError> {
    of_bytes::<v1::Entry, _>("entry", bytes)
}

/// Converts an answer to its message.
pub fn response(result: &Result<Outcome, Rejection>) -> v1::Response {
    let result = match result {
        Ok(outcome) => response::Result::Outcome(outcome.into()),
        Err(rejection) => response::Result::Rejection(rejection.into()),
    };
    v1::Response { result: Some(result) }
}

/// Reads an answer from its message.
///
/// # Errors
///
/// The message is malformed.
pub fn result(response: v1::Response) -> Result<Result<Outcome, Rejection>, CodecError> {
    match required("response", "result", response.result)? {
        response::Result::Outcome(outcome) => Ok(Ok(outcome.try_into()?)),
        response::Result::Rejection(rejection) => Ok(Err(rejection.try_into()?)),
    }
}

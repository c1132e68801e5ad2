//! Errors of encoded messages and objects.

use std::str::FromStr;

use thiserror::Error;

/// Error while converting a message or bytes to the model's types.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum CodecError {
    /// The log has a command of an unknown kind. A node must stop applying the log here.
    #[error("the log contains a command that this version of pontoond does not know: upgrade pontoond")]
    UnknownCommand,
    /// The snapshot was written by a later version.
    #[error(
        "the snapshot has format {found}, but this version of pontoond supports only format {known}: upgrade pontoond"
    )]
    NewerFormat {
        /// Format of the snapshot.
        found: u32,
        /// Latest supported format.
        known: u32,
    },
    /// A required field is missing.
    #[error("{what} has no {field}")]
    Missing {
        /// Message.
        what: &'static str,
        /// Field of the message.
        field: &'static str,
    },
    /// A field has an invalid value.
    #[error("{what} has {value:?} as {field}, which is not {expected}")]
    Invalid {
        /// Message.
        what: &'static str,
        /// Field of the message.
        field: &'static str,
        /// Value, shortened.
        value: String,
        /// Expected kind of value.
        expected: &'static str,
    },
    /// The bytes cannot be decoded.
    #[error("{what} cannot be decoded")]
    Bytes {
        /// Expected message.
        what: &'static str,
        /// Cause.
        #[source]
        source: prost::DecodeError,
    },
    /// The key of a stored object is unknown.
    #[error("this version of pontoond does not know the kind of the stored object with key {key:02x?}")]
    Key {
        /// Key.
        key: Vec<u8>,
    },
}

/// Returns the value of a required field.
pub(super) fn required<T>(what: &'static str, field: &'static str, value: Option<T>) -> Result<T, CodecError> {
    value.ok_or(CodecError::Missing { what, field })
}

/// Creates the error for an invalid value.
pub(super) fn invalid(what: &'static str, field: &'static str, value: &str, expected: &'static str) -> CodecError {
    CodecError::Invalid { what, field, value: value.chars().take(80).collect(), expected }
}

/// Parses a field in text form.
pub(super) fn parse<T: FromStr>(
    what: &'static str,
    field: &'static str,
    text: &str,
    expected: &'static str,
) -> Result<T, CodecError> {
    text.parse().map_err(|_| invalid(what, field, text, expected))
}

/// Parses an optional field in text form. An empty text means `None`.
pub(super) fn parse_optional<T: FromStr>(
    what: &'static str,
    field: &'static str,
    text: &str,
    expected: &'static str,
) -> Result<Option<T>, CodecError> {
    (!text.is_empty()).then(|| parse(what, field, text, expected)).transpose()
}

pub(super) const ADDRESS: &str = "an IP address";
pub(super) const PREFIX: &str = "a prefix such as 10.0.0.0/24";
pub(super) const ENDPOINT_ADDRESS: &str = "an address and port such as 192.168.140.200:7300";
pub(super) const MAC: &str = "a MAC address";

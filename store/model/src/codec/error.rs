//! Errors of encoded messages and objects.

use std::convert::Infallible;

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
pub(crate) fn required<T>(what: &'static str, field: &'static str, value: Option<T>) -> Result<T, CodecError> {
    value.ok_or(CodecError::Missing { what, field })
}

/// Error of a field that does not know its own name yet.
pub(crate) trait FieldError {
    /// Names the message and the field.
    fn at(self, what: &'static str, field: &'static str) -> CodecError;
}

/// An invalid value, shortened, and the expected kind of value.
pub(crate) struct Invalid(String, &'static str);

impl Invalid {
    pub(crate) fn new(value: impl ToString, expected: &'static str) -> Self {
        Self(value.to_string().chars().take(80).collect(), expected)
    }
}

impl FieldError for Invalid {
    fn at(self, what: &'static str, field: &'static str) -> CodecError {
        CodecError::Invalid { what, field, value: self.0, expected: self.1 }
    }
}

/// The error of a nested message names that message.
impl FieldError for CodecError {
    fn at(self, _: &'static str, _: &'static str) -> Self {
        self
    }
}

/// `None`: the field is missing.
impl<E: FieldError> FieldError for Option<E> {
    fn at(self, what: &'static str, field: &'static str) -> CodecError {
        self.map_or(CodecError::Missing { what, field }, |error| error.at(what, field))
    }
}

impl FieldError for Infallible {
    fn at(self, _: &'static str, _: &'static str) -> CodecError {
        match self {}
    }
}

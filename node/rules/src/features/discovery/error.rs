//! Refusals of the discovery socket.

use serde_json::json;

/// A refusal, with the status code of HTTP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiError {
    /// Status code.
    pub status: u16,
    /// Reason and cure.
    pub message: String,
}

impl ApiError {
    /// Status of a malformed request.
    pub const BAD_REQUEST: u16 = 400;
    /// Status of a write, and of a caller that may see nothing.
    pub const FORBIDDEN: u16 = 403;
    /// Status of an unknown path or object.
    pub const NOT_FOUND: u16 = 404;
    /// Status of a request that stays incomplete.
    pub const TIMEOUT: u16 = 408;
    /// Status of a connection above the limit.
    pub const TOO_MANY: u16 = 429;
    /// Status of a request above the limit.
    pub const TOO_LARGE: u16 = 431;
    /// Status of a request that can succeed in a moment.
    pub const NOT_READY: u16 = 503;

    /// Creates a refusal.
    pub fn new(status: u16, message: impl Into<String>) -> Self {
        Self { status, message: message.into() }
    }

    /// Creates the refusal of a malformed request.
    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(Self::BAD_REQUEST, message)
    }

    /// Creates the refusal of a daemon that lacks something for a right answer.
    pub fn not_ready(reason: &str) -> Self {
        Self::new(
            Self::NOT_READY,
            format!("Pontoon's discovery is not ready: {reason}; try again, or see pontoon status"),
        )
    }

    /// Returns the body of the response, as Docker writes it.
    pub fn body(&self) -> Vec<u8> {
        format!("{}\n", json!({ "message": self.message })).into_bytes()
    }
}

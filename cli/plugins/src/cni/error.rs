//! Errors of CNI.

use serde_json::{Value, json};

use crate::may_pass;

/// Code of an error. The specification defines the codes below 100.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorCode {
    /// The version is not supported.
    Version = 1,
    /// A key of the configuration is not supported.
    Unsupported = 2,
    /// The container does not exist.
    UnknownContainer = 3,
    /// An environment variable is missing or invalid.
    Variable = 4,
    /// The input cannot be read.
    Io = 5,
    /// The input is malformed.
    Decoding = 6,
    /// The configuration is invalid.
    Config = 7,
    /// A later call may succeed.
    TryAgain = 11,
    /// Answer to STATUS: no container can start.
    Unavailable = 50,
    /// Any other failure.
    Other = 100,
}

/// Error for an engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CniError {
    /// Code.
    pub code: ErrorCode,
    /// Object and cause.
    pub message: String,
    /// Remedy. The engines print the remedy after the message.
    pub cure: String,
}

impl CniError {
    /// Creates an error.
    pub fn new(code: ErrorCode, message: impl Into<String>, cure: impl Into<String>) -> Self {
        Self { code, message: message.into(), cure: cure.into() }
    }

    /// Creates the error for a reason of docs/api.md.
    pub fn of_reason(reason: &str, message: &str, cure: &str) -> Self {
        // The specification requires the name of an invalid variable.
        let of_variable = |name: &str| Self::new(ErrorCode::Variable, format!("invalid {name}: {message}"), cure);

        let code = match reason {
            "INVALID_IFNAME" | "IFNAME_TAKEN" => return of_variable("CNI_IFNAME"),
            "INVALID_NETNS" | "NETNS_NOT_FOUND" => return of_variable("CNI_NETNS"),
            "ENDPOINT_NOT_FOUND" => ErrorCode::UnknownContainer,
            "NETWORK_NOT_FOUND" => ErrorCode::Config,
            _ if may_pass(reason) => ErrorCode::TryAgain,
            _ if reason.starts_with("INVALID_") => ErrorCode::Config,
            _ => ErrorCode::Other,
        };
        Self::new(code, message, cure)
    }

    /// Returns the output of the plugin.
    pub fn output(&self, version: &str) -> Value {
        json!({ "cniVersion": version, "code": self.code as u8, "msg": self.message, "details": self.cure })
    }
}

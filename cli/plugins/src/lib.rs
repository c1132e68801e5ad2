//! The protocols of `pontoon` as a plugin. Pure functions turn an engine's call into a request to the daemon, and the
//! daemon's answer into the engine's format. The daemon checks names, addresses and ports.
//!
//! Only the command uses this crate, so the crate has no stable interface.

pub mod cni;
pub mod netavark;

use serde::{Deserialize, Deserializer};

/// Reads `null` as the default. The engines write `null` for empty lists and maps.
fn nullable<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(deserializer: D) -> Result<T, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

/// Returns the protocol of a port. Both engines mean TCP by an empty text.
fn protocol_or_tcp(protocol: &str) -> String {
    if protocol.is_empty() { "tcp".to_owned() } else { protocol.to_ascii_lowercase() }
}

/// Returns whether an error with a reason of docs/api.md can end without a user.
fn may_pass(reason: &str) -> bool {
    let of_daemon = ["DAEMON_UNREACHABLE", "CONNECTION_LOST", "TIMEOUT", "UNAVAILABLE", "SHUTTING_DOWN", "BUSY"];
    of_daemon.contains(&reason) || matches!(reason, "NO_QUORUM" | "NOT_HEARD" | "UNKNOWN_OUTCOME")
}

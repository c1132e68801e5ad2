//! Health and ports of a container, for DNS answers.

use std::collections::BTreeSet;

use crate::port::Protocol;

/// Result of a container's health check. A better result sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    /// The check passes.
    Healthy,
    /// The check has no result yet.
    Starting,
    /// The check fails, or the container is paused.
    Unhealthy,
}

/// Health and ports of a running container, as its engine reports them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HealthAndPorts {
    /// Health. `None`: the container has no health check.
    pub health: Option<Health>,
    /// Exposed and published ports, with their numbers inside the container.
    pub ports: BTreeSet<(Protocol, u16)>,
}

impl HealthAndPorts {
    /// Maximum number of ports. A container can expose thousands, and every node would store them.
    pub const MAX_PORTS: usize = 64;

    /// Returns whether the container has neither a health check nor ports.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

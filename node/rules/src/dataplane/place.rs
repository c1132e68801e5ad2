//! Network namespaces of a node.

use pontoon_model::object::Sandbox;

/// Network namespace of an interface.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    /// The host's network namespace, in which the daemon runs.
    Host,
    /// The daemon's own namespace, which holds the overlay bridges.
    Overlay,
    /// A container's namespace.
    Sandbox(Sandbox),
}

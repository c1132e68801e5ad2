//! The order in which a container's networks are searched for a name.

use std::cmp::Reverse;

use pontoon_model::object::Network;

/// Place of a network among those of a container, as Docker would sort a bridge (moby: `Endpoint.Less`).
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank<'a> {
    pub(crate) of_swarm: Reverse<bool>,
    pub(crate) priority: Reverse<i64>,
    pub(crate) internal: bool,
    pub(crate) gateways: Reverse<usize>,
    pub(crate) name: &'a str,
}

impl<'a> Rank<'a> {
    /// Returns the rank of a network for a container without priorities.
    pub(super) fn of(network: &'a Network) -> Self {
        let gateways = Reverse(if network.internal { 0 } else { network.subnets.len() });
        Self {
            of_swarm: Reverse(false),
            priority: Reverse(0),
            internal: network.internal,
            gateways,
            name: &network.name,
        }
    }
}

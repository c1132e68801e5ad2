//! Spares: endpoints that a node keeps for its next containers (docs/decisions/spares.md).

use std::collections::BTreeSet;

use super::command::SPARES;
use super::id::{NetworkId, NodeId};
use super::object::{Endpoint, EndpointState, LeaseState, Network};
use super::state::State;
use super::subnet::handed_out;

/// Maximum number of spares of one node on a network.
pub const MAX_SPARES: usize = 3;
/// Number of a network's addresses for each spare of all nodes.
const ADDRESSES_PER_SPARE: usize = 16;

impl State {
    /// Returns the spares of a node on a network that no command has recalled, in the order of their use.
    pub fn spares(&self, network: NetworkId, node: NodeId) -> impl Iterator<Item = &Endpoint> {
        self.endpoints_of_node(node).filter(move |e| e.network == network && e.state == EndpointState::Spare)
    }

    /// Returns whether a node may get another spare on a network.
    pub fn lacks_spare(&self, network: &Network, node: NodeId) -> bool {
        let all = || self.endpoints_of_network(network.id).filter(|endpoint| endpoint.is_spare()).count();
        self.spares(network.id, node).count() < self.spare_limit(network, node)
            && all() < size(network) / ADDRESSES_PER_SPARE
    }

    /// Returns the spares that a node must give back: recalled spares, and spares above the node's limit.
    pub fn surplus_spares(&self, network: &Network, node: NodeId) -> impl Iterator<Item = &Endpoint> + use<'_> {
        let id = network.id;
        let recalled = move |e: &&Endpoint| e.network == id && e.state == EndpointState::Recalled;
        self.endpoints_of_node(node).filter(recalled).chain(self.spares(id, node).skip(self.spare_limit(network, node)))
    }

    /// Returns the number of spares that a node may keep on a network. The nodes with containers of an engine share the
    /// spares equally. No node keeps a spare while more than half of the addresses are taken.
    fn spare_limit(&self, network: &Network, node: NodeId) -> usize {
        let is_container = |e: &Endpoint| e.network == network.id && e.engine_id.is_some() && e.container_id.is_some();
        if !self.has_level(SPARES) || !self.endpoints_of_node(node).any(is_container) {
            return 0;
        }
        let is_taken = |state| match state {
            LeaseState::Cooling { until } => until > self.clock,
            state => state != LeaseState::Spare,
        };
        let taken = self.leases_of_network(network.id).filter(|lease| is_taken(lease.state)).count();
        if taken > size(network) * network.subnets.len() / 2 {
            return 0;
        }
        let containers = self.endpoints_of_network(network.id).filter(|endpoint| is_container(endpoint));
        let nodes: BTreeSet<NodeId> = containers.map(|endpoint| endpoint.node).collect();
        (size(network) / ADDRESSES_PER_SPARE / nodes.len()).clamp(1, MAX_SPARES)
    }

    /// Returns whether an address is reserved for a container's name.
    pub fn has_reservation(&self, network: NetworkId, name: &str) -> bool {
        self.index.reserved(network, name).next().is_some()
    }

    /// Returns whether a container of this name was the last holder of an address on a node.
    pub fn has_released(&self, network: NetworkId, node: NodeId, name: &str) -> bool {
        self.index.released(network, node, name).next().is_some()
    }
}

/// Returns the number of endpoints that a network has addresses for, up to 2^20.
fn size(network: &Network) -> usize {
    let sizes = network.subnets.iter().map(handed_out).map(|(first, last)| last.saturating_sub(first).min(1 << 20));
    sizes.min().map_or(0, |size| size as usize + 1)
}

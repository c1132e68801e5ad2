//! Selection of the objects that concern one node. An observer does not need the whole state.

use std::collections::BTreeSet;

use super::apply::Change;
use super::id::{NetworkId, NodeId};
use super::object::{Lease, LeaseState};
use super::state::State;

impl State {
    /// Returns the networks that a node has endpoints on. All objects of these networks concern the node.
    pub fn networks_of_node(&self, node: NodeId) -> BTreeSet<NetworkId> {
        self.endpoints_of_node(node).map(|endpoint| endpoint.network).collect()
    }

    /// Returns whether an object concerns a node with endpoints on `networks`. A removed endpoint or lease always
    /// concerns the node, because its network or node is no longer known.
    pub fn concerns(&self, object: &Change, node: NodeId, networks: &BTreeSet<NetworkId>) -> bool {
        match object {
            Change::Cluster
            | Change::Node(_)
            | Change::Network(_)
            | Change::Claim(_)
            | Change::Token(_)
            | Change::Admin(_) => true,
            Change::Endpoint(id) => {
                let endpoint = self.endpoints.get(id);
                endpoint.is_none_or(|endpoint| endpoint.node == node || networks.contains(&endpoint.network))
            }
            Change::Lease(network, address) => {
                let lease = self.leases.get(&(*network, *address));
                networks.contains(network) || lease.is_none_or(|lease| lease.node == Some(node) || is_reserved(lease))
            }
            Change::EngineNetwork(network, other) => *other == node || networks.contains(network),
            Change::Audited(_) | Change::SealedKey | Change::Answer(..) => false,
        }
    }

    /// Returns whether a change may affect the kernel of a node with endpoints on `networks`. Unlike [`Self::concerns`],
    /// ignores the removed leases of other networks.
    pub fn affects(&self, object: &Change, node: NodeId, networks: &BTreeSet<NetworkId>) -> bool {
        match object {
            Change::Lease(network, address) if !self.leases.contains_key(&(*network, *address)) => {
                networks.contains(network)
            }
            _ => self.concerns(object, node, networks),
        }
    }

    /// Returns the endpoints, leases and engine reports of a network.
    pub fn objects_of_network(&self, network: NetworkId) -> impl Iterator<Item = Change> {
        let endpoints = self.endpoints_of_network(network).map(|endpoint| Change::Endpoint(endpoint.id));
        let leases = self.leases_of_network(network).map(|lease| Change::Lease(lease.network, lease.address));
        let engines = self.engines_of_network(network).map(|known| Change::EngineNetwork(known.network, known.node));
        endpoints.chain(leases).chain(engines)
    }

    /// Removes all objects of the networks in `left`, except the objects that still concern the node. Returns the keys
    /// of the removed objects.
    pub fn forget(&mut self, node: NodeId, left: &BTreeSet<NetworkId>) -> BTreeSet<Change> {
        let networks = self.networks_of_node(node);
        let gone = left.iter().flat_map(|network| self.objects_of_network(*network));
        let gone: Vec<Change> = gone.filter(|object| !self.concerns(object, node, &networks)).collect();
        self.observe(self.applied_index, self.clock, Vec::new(), gone)
    }
}

/// Returns whether an address is reserved, for example for a gateway. Every node needs the reserved addresses, because
/// an engine gets these addresses together with the network.
fn is_reserved(lease: &Lease) -> bool {
    lease.state == LeaseState::Reserved || lease.reserved_for.is_some()
}

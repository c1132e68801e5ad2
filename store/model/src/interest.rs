//! Selection of the objects that concern one node. An observer does not need the whole state.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::id::{EndpointId, NetworkId, NodeId, TokenId};
use crate::index::Index;
use crate::kind::{Interest, Kind};
use crate::object::{Claim, Endpoint, EngineNetwork, Lease, LeaseState, Network, Node, Token};
use crate::state::{ObjectKey, State};
use crate::time::Timestamp;

impl State {
    /// Returns the networks on which a node has endpoints or a block. All objects of these networks concern the node.
    pub fn networks_of_node(&self, node: NodeId) -> BTreeSet<NetworkId> {
        self.index.networks_of_node(node).chain(self.shared_networks(node)).collect()
    }

    /// Returns whether a change may affect the kernel of a node with endpoints on `networks`. Unlike [`Self::concerns`],
    /// ignores the removed leases of other networks.
    pub fn affects(&self, object: &ObjectKey, node: NodeId, networks: &BTreeSet<NetworkId>) -> bool {
        match object {
            ObjectKey::Lease(network, address) if !self.leases.contains_key(&(*network, *address)) => {
                networks.contains(network)
            }
            _ => self.concerns(object, node, networks),
        }
    }

    /// Returns the objects of a network that only its nodes need.
    pub fn objects_of_network(&self, network: NetworkId) -> impl Iterator<Item = ObjectKey> {
        let endpoints = self.endpoints_of_network(network).map(|endpoint| ObjectKey::Endpoint(endpoint.id));
        let leases = self.leases_of_network(network).map(|lease| ObjectKey::Lease(lease.network, lease.address));
        let engines = self.engines_of_network(network).map(|known| ObjectKey::EngineNetwork(known.network, known.node));
        let blocks = self.blocks_of(network).map(|block| ObjectKey::Block(block.network, block.node));
        let workloads = self
            .workloads
            .range((network, EndpointId(0))..=(network, EndpointId(u64::MAX)))
            .map(|(&(network, id), _)| ObjectKey::Workload(network, id));
        let rules = self.rules_of(network).map(|rule| ObjectKey::PolicyRule(rule.network, rule.id));
        let movables = self.movables_of(network).map(|movable| ObjectKey::MovableAddress(movable.network, movable.id));
        let listings = self.listings_of(network).map(|listing| ObjectKey::Listing(listing.network, listing.endpoint));

        endpoints
            .chain(leases)
            .chain(engines)
            .chain(blocks)
            .chain(workloads)
            .chain(rules)
            .chain(movables)
            .chain(listings)
    }

    /// Removes all objects of the networks in `left`, except the objects that still concern the node. Returns the keys
    /// of the removed objects.
    pub fn forget(&mut self, node: NodeId, left: &BTreeSet<NetworkId>) -> BTreeSet<ObjectKey> {
        let networks = self.networks_of_node(node);
        let gone = left.iter().flat_map(|network| self.objects_of_network(*network));
        let gone: Vec<ObjectKey> = gone.filter(|object| !self.concerns(object, node, &networks)).collect();
        self.observe(self.applied_index, self.clock, Vec::new(), gone)
    }
}

impl Kind for Node {
    type Key = NodeId;

    fn key(&self) -> Self::Key {
        self.id
    }

    fn concerns(_: Self::Key, _: Option<&Self>, _: Interest<'_>) -> bool {
        true
    }
}

impl Kind for Network {
    type Key = NetworkId;

    fn key(&self) -> Self::Key {
        self.id
    }

    fn concerns(_: Self::Key, _: Option<&Self>, _: Interest<'_>) -> bool {
        true
    }

    fn network(network: Self::Key) -> Option<NetworkId> {
        Some(network)
    }
}

impl Kind for Claim {
    type Key = IpNet;

    fn key(&self) -> Self::Key {
        self.cidr
    }

    fn concerns(_: Self::Key, _: Option<&Self>, _: Interest<'_>) -> bool {
        true
    }
}

impl Kind for Token {
    type Key = TokenId;

    fn key(&self) -> Self::Key {
        self.id()
    }

    fn concerns(_: Self::Key, _: Option<&Self>, _: Interest<'_>) -> bool {
        true
    }
}

impl Kind for Endpoint {
    type Key = EndpointId;

    fn key(&self) -> Self::Key {
        self.id
    }

    /// A removed endpoint concerns every node, because its network is no longer known.
    fn concerns(_: Self::Key, endpoint: Option<&Self>, interest: Interest<'_>) -> bool {
        endpoint.is_none_or(|endpoint| endpoint.node == interest.node || interest.networks.contains(&endpoint.network))
    }

    fn index(&self, index: &mut Index, _: Timestamp) {
        index.add_endpoint(self);
    }

    fn unindex(&self, index: &mut Index) {
        index.remove_endpoint(self);
    }
}

impl Kind for Lease {
    type Key = (NetworkId, IpAddr);

    fn key(&self) -> Self::Key {
        (self.network, self.address)
    }

    /// Every node needs the reserved addresses, because an engine gets these addresses together with the network.
    fn concerns((network, _): Self::Key, lease: Option<&Self>, interest: Interest<'_>) -> bool {
        let is_reserved = |lease: &Self| lease.state == LeaseState::Reserved || lease.reserved_for.is_some();
        interest.networks.contains(&network)
            || lease.is_none_or(|lease| lease.node == Some(interest.node) || is_reserved(lease))
    }

    fn network((network, _): Self::Key) -> Option<NetworkId> {
        Some(network)
    }

    fn index(&self, index: &mut Index, clock: Timestamp) {
        index.add_lease(self, clock);
    }

    fn unindex(&self, index: &mut Index) {
        index.remove_lease(self);
    }
}

impl Kind for EngineNetwork {
    type Key = (NetworkId, NodeId);

    fn key(&self) -> Self::Key {
        (self.network, self.node)
    }

    fn concerns((network, node): Self::Key, _: Option<&Self>, interest: Interest<'_>) -> bool {
        node == interest.node || interest.networks.contains(&network)
    }

    fn network((network, _): Self::Key) -> Option<NetworkId> {
        Some(network)
    }
}

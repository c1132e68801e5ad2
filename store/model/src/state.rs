//! The replicated state of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use ipnet::IpNet;
use pontoon_proto::v1;
use prost::Message;

use super::admin::Admin;
use super::audit::Audited;
use super::block::Block;
use super::codec::error::{CodecError, required};
use super::codec::field::{Field, decode};
use super::codec::key;
use super::codec::stored::{SNAPSHOT_FORMAT, of_bytes};
use super::command::Outcome;
use super::discovery::Listing;
use super::host_link::HostLink;
use super::id::{AdminId, EndpointId, Mac, MovableId, NetworkId, NodeId, RaftId, RuleId, ServiceId, TokenId};
use super::index::Index;
use super::kind::{Interest, Kind, kinds};
use super::log_index::LogIndex;
use super::movable::MovableAddress;
use super::object::{Claim, Cluster, Endpoint, EngineNetwork, Lease, Network, Node, Token};
use super::policy::PolicyRule;
use super::rejection::Rejection;
use super::service::VirtualService;
use super::time::Timestamp;
use super::workload::Workload;

/// The replicated state at one log index. Raft members change the state with [`State::apply`], observers with
/// [`State::observe`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct State {
    /// Settings; `None` before the cluster is founded.
    pub cluster: Option<Cluster>,
    /// Members.
    pub nodes: BTreeMap<NodeId, Node>,
    /// Networks.
    pub networks: BTreeMap<NetworkId, Network>,
    /// Endpoints.
    pub endpoints: BTreeMap<EndpointId, Endpoint>,
    /// Leases of all addresses that are, or were, in use or reserved.
    pub leases: BTreeMap<(NetworkId, IpAddr), Lease>,
    /// Subnets that are reserved for engines and belong to no network yet.
    pub claims: BTreeMap<IpNet, Claim>,
    /// Networks in the nodes' engines.
    pub engine_networks: BTreeMap<(NetworkId, NodeId), EngineNetwork>,
    /// Join tokens, including recently expired and revoked tokens.
    pub tokens: BTreeMap<TokenId, Token>,
    /// Admins, who may administer the cluster remotely.
    pub admins: BTreeMap<AdminId, Admin>,
    /// Audit log, by log index: the latest [`Audited::MAX_ENTRIES`] changes.
    pub audit: BTreeMap<LogIndex, Audited>,
    /// Services.
    pub services: BTreeMap<(NetworkId, ServiceId), VirtualService>,
    /// Labels of containers.
    pub workloads: BTreeMap<(NetworkId, EndpointId), Workload>,
    /// Hosts on networks.
    pub host_links: BTreeMap<(NetworkId, NodeId), HostLink>,
    /// Rules of policies.
    pub rules: BTreeMap<(NetworkId, RuleId), PolicyRule>,
    /// Movable addresses.
    pub movables: BTreeMap<(NetworkId, MovableId), MovableAddress>,
    /// Unused addresses of nodes.
    pub blocks: BTreeMap<(NetworkId, NodeId), Block>,
    /// Listings of containers.
    pub listings: BTreeMap<(NetworkId, EndpointId), Listing>,
    /// Encrypted key of the authority that issues the nodes' certificates; empty without an authority.
    pub sealed_key: Vec<u8>,
    /// Answers to recent requests, by requesting node (node 0 while a cluster is founded). A retried request gets the
    /// kept answer, and is not applied twice.
    pub sessions: BTreeMap<NodeId, Session>,
    /// Time of the latest entry. Never decreases.
    pub clock: Timestamp,
    /// Index of the latest entry.
    pub applied_index: LogIndex,
    /// Lookup tables, derived from the fields above and never stored.
    pub(super) index: Index,
}

kinds! {
    Node(id: NodeId) in nodes, tag 2;
    Network(id: NetworkId) in networks, tag 3;
    Endpoint(id: EndpointId) in endpoints, tag 4;
    Lease(network: NetworkId, address: IpAddr) in leases, tag 5;
    Claim(cidr: IpNet) in claims, tag 7;
    EngineNetwork(network: NetworkId, node: NodeId) in engine_networks, tag 8;
    Token(id: TokenId) in tokens, tag 9;
    Admin(id: AdminId) in admins, tag 11;
    Audited(id: LogIndex) in audit, tag 12;
    VirtualService(network: NetworkId, id: ServiceId) in services, tag 13;
    Workload(network: NetworkId, id: EndpointId) in workloads, tag 14;
    HostLink(network: NetworkId, node: NodeId) in host_links, tag 15;
    PolicyRule(network: NetworkId, id: RuleId) in rules, tag 16;
    MovableAddress(network: NetworkId, id: MovableId) in movables, tag 17;
    Block(network: NetworkId, node: NodeId) in blocks, tag 18;
    Listing(network: NetworkId, id: EndpointId) in listings, tag 19;
}

/// Latest answers to a node, from one run of the node's daemon.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Session {
    /// Random number of the run. The first request of a new run replaces the session.
    pub run: u64,
    /// Answers by sequence number: the [`Session::MAX_ANSWERS`] highest.
    pub answers: BTreeMap<u64, StoredAnswer>,
}

/// Answer that is kept for retries. An existing object is kept by id only, because a node can have thousands of routes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoredAnswer {
    /// A node that was created or changed.
    Node(NodeId),
    /// A network that was created.
    Network(NetworkId),
    /// An endpoint that was created or changed.
    Endpoint(EndpointId),
    /// A complete answer: a rejection, an empty result, or a removed object.
    Whole(Box<Result<Outcome, Rejection>>),
}

impl Session {
    /// Maximum number of answers in a session: more than a daemon has requests in flight.
    pub const MAX_ANSWERS: usize = 256;
    /// Maximum number of sessions of nodes that are not members. A removed node may retry the request to leave.
    pub const MAX_STRANGERS: usize = 8;
}

impl State {
    /// Returns the state before the first entry.
    pub fn empty() -> Self {
        Self::default()
    }

    /// Rebuilds the lookup tables, after the maps were filled without [`State::apply`].
    pub fn reindex(&mut self) {
        self.index = Index::of(self);
    }

    /// Returns the node with this name.
    pub fn node_named(&self, name: &str) -> Option<&Node> {
        self.nodes.values().find(|node| node.name == name)
    }

    /// Returns the node with this name, else with this id.
    pub fn find_node(&self, name_or_id: &str) -> Option<&Node> {
        let by_id = || self.nodes.get(&NodeId(name_or_id.parse().ok()?));
        self.node_named(name_or_id).or_else(by_id)
    }

    /// Returns the admin with this public key.
    pub fn admin_with_key(&self, public_key: &[u8; 32]) -> Option<&Admin> {
        self.admins.values().find(|admin| admin.public_key == *public_key)
    }

    /// Returns the node with this public key.
    pub fn node_with_key(&self, public_key: &[u8; 32]) -> Option<&Node> {
        self.nodes.values().find(|node| node.public_key == *public_key)
    }

    /// Returns the node with this Raft id.
    pub fn node_with_raft_id(&self, raft_id: RaftId) -> Option<&Node> {
        // Most nodes still have the Raft id of their admission, which equals their node id.
        let admitted = self.nodes.get(&NodeId(raft_id.0));
        admitted.into_iter().chain(self.nodes.values()).find(|node| node.raft_id == raft_id)
    }

    /// Returns the network with this name.
    pub fn network_named(&self, name: &str) -> Option<&Network> {
        self.networks.values().find(|network| network.name == name)
    }

    /// Returns the network with this name, else with this id, else with this id in an engine. An engine's id may be
    /// shortened to [`Endpoint::SHORT_ID`] digits.
    pub fn find_network(&self, name_or_id: &str) -> Option<&Network> {
        let by_id = || self.networks.get(&NetworkId(name_or_id.parse().ok()?));
        let is_meant =
            |known: &&EngineNetwork| name_or_id.len() >= Endpoint::SHORT_ID && known.id.starts_with(name_or_id);
        let in_engine = || self.networks.get(&self.engine_networks.values().find(is_meant)?.network);
        self.network_named(name_or_id).or_else(by_id).or_else(in_engine)
    }

    /// Returns the network with this id on a node's engine. An empty id matches no network.
    pub fn network_of_engine(&self, node: NodeId, id: &str) -> Option<&Network> {
        if id.is_empty() {
            return None;
        }
        let known = self.engine_networks.values().find(|known| known.node == node && known.id == id)?;
        self.networks.get(&known.network)
    }

    /// Returns the network with this subnet.
    pub fn network_with_subnet(&self, cidr: IpNet) -> Option<&Network> {
        self.networks.values().find(|network| network.subnets.iter().any(|subnet| subnet.cidr == cidr))
    }

    /// Returns a network in the nodes' engines, sorted by node.
    pub fn engines_of_network(&self, network: NetworkId) -> impl Iterator<Item = &EngineNetwork> {
        self.engine_networks.range((network, NodeId(0))..=(network, NodeId(u64::MAX))).map(|(_, known)| known)
    }

    /// Returns the endpoint with this id on a node's engine.
    pub fn endpoint_of_engine(&self, node: NodeId, id: &str) -> Option<&Endpoint> {
        self.endpoints.get(&self.index.of_engine(node, id)?)
    }

    /// Returns the endpoint of the container with this name on a network and a node.
    pub fn endpoint_named(&self, network: NetworkId, node: NodeId, name: &str) -> Option<&Endpoint> {
        self.endpoints.get(&self.index.named(network, node, name)?)
    }

    /// Returns the endpoints of a network whose containers have this DNS name, sorted by id. `name` must be in lower
    /// case.
    pub fn endpoints_called(&self, network: NetworkId, name: &str) -> impl Iterator<Item = &Endpoint> {
        self.index.called(network, name).filter_map(|id| self.endpoints.get(&id))
    }

    /// Returns the endpoints of a network whose containers have an engine id with this prefix.
    pub fn endpoints_of_container(&self, network: NetworkId, start: &str) -> impl Iterator<Item = &Endpoint> {
        let called = self.index.called_like(network, start);
        called.filter_map(|(name, id)| {
            self.endpoints.get(&id).filter(|endpoint| endpoint.container_id.as_deref() == Some(name))
        })
    }

    /// Returns the endpoint of a network that has this MAC.
    pub fn endpoint_with_mac(&self, network: NetworkId, mac: Mac) -> Option<&Endpoint> {
        self.endpoints.get(&self.index.with_mac(network, mac)?)
    }

    /// Returns the endpoint of a network that has this address.
    pub fn endpoint_with_address(&self, network: NetworkId, address: IpAddr) -> Option<&Endpoint> {
        self.endpoints.get(&self.leases.get(&(network, address))?.endpoint?)
    }

    /// Returns the endpoint of a stopped container on a node that has this MAC.
    pub fn stopped_with_mac(&self, network: NetworkId, node: NodeId, mac: Mac) -> Option<&Endpoint> {
        let holder = self.endpoint_with_mac(network, mac)?;
        (holder.node == node && !holder.is_up()).then_some(holder)
    }

    /// Returns whether every node supports a feature level.
    pub fn has_level(&self, level: u32) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.feature_level >= level)
    }

    /// Returns a network's endpoints, sorted by id.
    pub fn endpoints_of_network(&self, network: NetworkId) -> impl Iterator<Item = &Endpoint> {
        self.index.of_network(network).filter_map(|id| self.endpoints.get(&id))
    }

    /// Returns the endpoints of a network that belong to containers: all endpoints except spares and hosts.
    pub fn containers_of_network(&self, network: NetworkId) -> impl Iterator<Item = &Endpoint> {
        self.endpoints_of_network(network).filter(|endpoint| endpoint.is_container())
    }

    /// Returns the endpoints of a node that belong to containers: all endpoints except spares and hosts.
    pub fn containers_of_node(&self, node: NodeId) -> impl Iterator<Item = &Endpoint> {
        self.endpoints_of_node(node).filter(|endpoint| endpoint.is_container())
    }

    /// Returns a node's endpoints, sorted by id.
    pub fn endpoints_of_node(&self, node: NodeId) -> impl Iterator<Item = &Endpoint> {
        self.index.of_node(node).filter_map(|id| self.endpoints.get(&id))
    }

    /// Returns a node's endpoints on a network, sorted by id.
    #[doc(hidden)]
    pub fn endpoints_of_node_on(&self, node: NodeId, network: NetworkId) -> impl Iterator<Item = &Endpoint> {
        self.index.of_node_on(node, network).filter_map(|id| self.endpoints.get(&id))
    }

    /// Returns the endpoints with an interface in a sandbox, sorted by id. `key` is [`super::object::Sandbox::key`].
    pub fn endpoints_of_sandbox(&self, node: NodeId, key: &str) -> impl Iterator<Item = &Endpoint> {
        self.index.of_sandbox(node, key).filter_map(|id| self.endpoints.get(&id))
    }

    /// Returns a network's leases, sorted by address.
    pub fn leases_of_network(&self, network: NetworkId) -> impl Iterator<Item = &Lease> {
        self.leases.range(lease_keys(network)).map(|(_, lease)| lease)
    }
}

/// Returns the range of keys of a network's leases.
pub(super) fn lease_keys(network: NetworkId) -> RangeInclusive<(NetworkId, IpAddr)> {
    let first = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
    let last = IpAddr::V6(Ipv6Addr::from(u128::MAX));
    (network, first)..=(network, last)
}

impl From<Cluster> for WatchedObject {
    fn from(cluster: Cluster) -> Self {
        Self::Cluster(cluster)
    }
}

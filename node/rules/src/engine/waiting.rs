//! Endpoints of stopped containers, and the choice of an endpoint for a container that starts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pontoon_model::id::{EndpointId, Epoch, NetworkId, NodeId};
use pontoon_model::object::{Endpoint, EndpointState, EngineContainer, Family, Network, Subnet};
use pontoon_model::owner::Owner;
use pontoon_model::state::State;
use pontoon_model::time::Timestamp;

use super::{EngineStep, EngineView};
use crate::containers::seen::SeenAttachment;

/// Maximum number of stopped containers of one node that keep their endpoints on a network.
const MAX_RETAINED: usize = 64;

/// Endpoints that the cluster may have ended at this node's request, with the latest epoch in such a request. Only the
/// cluster's state tells whether an endpoint has ended.
pub type GivenUp = BTreeMap<EndpointId, Epoch>;

/// Returns whether this node has asked the cluster to end this use of an endpoint. `epoch` is the endpoint's epoch in
/// the caller's state. An outdated state can have a lower epoch than the request.
pub fn is_given_up(all: &GivenUp, endpoint: EndpointId, epoch: Epoch) -> bool {
    all.get(&endpoint).is_some_and(|given| *given >= epoch)
}

/// The endpoints of a node's stopped containers.
#[derive(Debug, Clone, Copy)]
pub struct Waiting<'a> {
    /// State of the cluster.
    pub state: &'a State,
    /// Node.
    pub me: NodeId,
    /// Endpoints whose containers have stopped, although the cluster may not know yet.
    pub ended: &'a BTreeSet<EndpointId>,
    /// Endpoints that the cluster may have ended at this node's request.
    pub given_up: &'a GivenUp,
    /// Addresses that the engine received a moment ago for a starting container.
    pub handed: &'a BTreeSet<(NetworkId, IpAddr)>,
}

impl<'a> Waiting<'a> {
    fn on(self, network: NetworkId) -> impl Iterator<Item = &'a Endpoint> {
        let endpoints = self.state.endpoints_of_node(self.me).filter(move |e| e.network == network);
        endpoints.filter(move |endpoint| self.is_waiting(endpoint))
    }

    fn is_waiting(self, endpoint: &Endpoint) -> bool {
        let stopped = !endpoint.is_up() || self.ended.contains(&endpoint.id);
        stopped && endpoint.owner() == Owner::Engine
    }

    fn container_of(self, endpoint: &Endpoint) -> Option<&'a EngineContainer> {
        let known = self.state.engine_networks.get(&(endpoint.network, self.me))?;
        known.containers.iter().find(|container| Some(&container.id) == endpoint.container_id.as_ref())
    }

    /// Returns the endpoint with all of `addresses`.
    pub fn with_addresses(self, network: NetworkId, addresses: &[IpAddr]) -> Option<&'a Endpoint> {
        let has_all = |e: &&Endpoint| addresses.iter().all(|address| e.addresses.contains(address));
        self.on(network).find(has_all).filter(|_| !addresses.is_empty())
    }

    /// Returns the endpoint of the container with this name.
    pub fn of_container(self, network: NetworkId, name: &str) -> Option<&'a Endpoint> {
        self.on(network).find(|endpoint| self.container_of(endpoint).is_some_and(|container| container.name == name))
    }

    /// Returns the endpoint of the container that most likely starts: the container that stopped last. Containers with
    /// a user-chosen address are skipped. After an address of one family, an engine requests the address of the other
    /// family: both belong to the same endpoint.
    pub fn likeliest(self, network: NetworkId, family: Family) -> Option<&'a Endpoint> {
        let guessed = |e: &&Endpoint| self.container_of(e).is_some_and(|container| !container.fixed);
        let is_handed = |e: &Endpoint, of: Family| {
            e.addresses.iter().any(|a| Family::of(*a) == of && self.handed.contains(&(network, *a)))
        };
        let other = if family == Family::V4 { Family::V6 } else { Family::V4 };
        let half = self.on(network).find(|e| is_handed(e, other) && !is_handed(e, family));
        let free = |e: &&Endpoint| !is_handed(e, family) && !is_handed(e, other);
        let is_ours = |e: &Endpoint| !is_given_up(self.given_up, e.id, e.epoch);
        // If the state still shows an ended endpoint as up, the endpoint stopped last.
        let when = |e: &Endpoint| (e.is_up(), stopped(self.state, e));
        let all = || self.on(network).filter(guessed).filter(free);
        half.or_else(|| all().max_by_key(|e| (is_ours(e), when(e), e.id)))
    }
}

impl EngineView<'_> {
    /// Removes stopped endpoints without a container.
    pub(super) fn forgotten(&self) -> Vec<EngineStep> {
        let networks = self.state.networks.values();
        networks.flat_map(|network| self.forgotten_on(network)).map(forget).collect()
    }

    /// Creates and removes spares. A network without containers of this engine has no spares, so that a user can remove
    /// the network.
    pub(super) fn spares(&self, network: &Network) -> Vec<EngineStep> {
        let own = || self.state.endpoints_of_node(self.me).filter(|endpoint| endpoint.network == network.id);
        if !own().any(|endpoint| self.has_on(endpoint, network)) {
            return own().filter(|endpoint| endpoint.is_spare()).map(forget).collect();
        }
        let create = self.state.lacks_spare(network, self.me).then_some(EngineStep::Spares(network.id));
        self.state.surplus_spares(network, self.me).map(forget).chain(create).collect()
    }

    fn forgotten_on(&self, network: &Network) -> Vec<&Endpoint> {
        let own = || self.state.endpoints_of_node(self.me).filter(|endpoint| endpoint.network == network.id);
        let mut waiting: Vec<&Endpoint> = own().filter(|e| e.state == EndpointState::Stopped).collect();
        // The endpoint that stopped last comes first.
        waiting.sort_by_key(|endpoint| std::cmp::Reverse((stopped(self.state, endpoint), endpoint.id)));
        let mut served: BTreeSet<&str> =
            own().filter(|e| e.is_up()).filter_map(|e| e.container_id.as_deref()).collect();
        let (mut retained, most) = (0, max_retained(self.state, network));
        waiting.retain(|endpoint| {
            let is_first = |id| served.insert(id);
            let has_capacity = self.has_on(endpoint, network) && retained < most;
            let stays = has_capacity && endpoint.container_id.as_deref().is_some_and(is_first);
            retained += usize::from(stays);
            !stays
        });
        waiting
    }

    /// Returns whether the engine has the endpoint's container on the network. A lost network counts, because the
    /// engine will get the network again.
    fn has_on(&self, endpoint: &Endpoint, network: &Network) -> bool {
        let here = self.here.get(&network.id).map(|net| net.id.as_str());
        let is_there = |id: &str| self.seen.networks.iter().any(|net| net.id == id);
        let mut its =
            self.seen.containers.iter().filter(|container| Some(&container.id) == endpoint.container_id.as_ref());
        let is_on = |on: &SeenAttachment| {
            Some(on.network.as_str()) == here || on.name == network.name && !is_there(&on.network)
        };
        its.any(|container| container.attachments.iter().any(is_on))
    }
}

fn forget(endpoint: &Endpoint) -> EngineStep {
    EngineStep::Forget { endpoint: endpoint.id, epoch: endpoint.epoch, name: endpoint.name.clone() }
}

/// Returns the time when a stopped endpoint stopped.
fn stopped(state: &State, endpoint: &Endpoint) -> Option<Timestamp> {
    let lease = endpoint.addresses.first().and_then(|address| state.leases.get(&(endpoint.network, *address)));
    lease.map(|lease| lease.since)
}

/// Returns the maximum number of stopped containers per node that keep their addresses on a network. All nodes together
/// keep at most a quarter of the addresses, but every node keeps at least one.
fn max_retained(state: &State, network: &Network) -> usize {
    let bits = |subnet: &Subnet| {
        let range = subnet.ip_range.unwrap_or(subnet.cidr);
        u32::from(range.max_prefix_len() - range.prefix_len()).min(16)
    };
    let addresses = network.subnets.iter().map(bits).min().map_or(0, |bits| 1 << bits);
    let engines = state.engines_of_network(network.id).count().max(1);
    (addresses / 4 / engines).clamp(1, MAX_RETAINED)
}

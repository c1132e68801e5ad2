//! Endpoints of stopped containers, and the choice of an endpoint for a container that starts.

use std::cmp::Reverse;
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
/// Maximum number of host bits of a range that [`max_retained`] counts. The size of an IPv6 range would overflow.
const MAX_HOST_BITS: u32 = 16;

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
    /// Returns the endpoints of the node's stopped containers on a network.
    fn endpoints_on(self, network: NetworkId) -> impl Iterator<Item = &'a Endpoint> {
        let endpoints = self.state.endpoints_of_node(self.me).filter(move |endpoint| endpoint.network == network);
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
        if addresses.is_empty() {
            return None;
        }

        self.endpoints_on(network).find(|endpoint| addresses.iter().all(|address| endpoint.addresses.contains(address)))
    }

    /// Returns the endpoint of the container with this name.
    pub fn of_container(self, network: NetworkId, name: &str) -> Option<&'a Endpoint> {
        self.endpoints_on(network)
            .find(|endpoint| self.container_of(endpoint).is_some_and(|container| container.name == name))
    }

    /// Returns the endpoint of the container that most likely starts: the container that stopped last. Containers with
    /// a user-chosen address are skipped. After an address of one family, an engine requests the address of the other
    /// family: both belong to the same endpoint.
    pub fn likeliest(self, network: NetworkId, family: Family) -> Option<&'a Endpoint> {
        let other = if family == Family::V4 { Family::V6 } else { Family::V4 };
        let half_handed = self
            .endpoints_on(network)
            .find(|endpoint| self.is_handed(endpoint, other) && !self.is_handed(endpoint, family));
        if half_handed.is_some() {
            return half_handed;
        }

        let candidates = self
            .endpoints_on(network)
            .filter(|endpoint| self.container_of(endpoint).is_some_and(|container| !container.fixed))
            .filter(|endpoint| !self.is_handed(endpoint, family) && !self.is_handed(endpoint, other));
        candidates.max_by_key(|endpoint| {
            let is_kept = !is_given_up(self.given_up, endpoint.id, endpoint.epoch);
            // If the state still shows an ended endpoint as up, the endpoint stopped last.
            (is_kept, endpoint.is_up(), stop_time(self.state, endpoint), endpoint.id)
        })
    }

    /// Returns whether the engine has just received the endpoint's address of a family.
    fn is_handed(self, endpoint: &Endpoint, family: Family) -> bool {
        let mut addresses = endpoint.addresses.iter().copied();
        addresses.any(|address| Family::of(address) == family && self.handed.contains(&(endpoint.network, address)))
    }
}

impl EngineView<'_> {
    /// Removes stopped endpoints without a container.
    pub(super) fn forget_steps(&self) -> Vec<EngineStep> {
        let networks = self.state.networks.values();
        networks.flat_map(|network| self.unneeded_endpoints(network)).map(forget).collect()
    }

    /// Creates and removes spares. A network without containers of this engine has no spares, so that a user can remove
    /// the network.
    pub(super) fn spare_steps(&self, network: &Network) -> Vec<EngineStep> {
        let own = || self.state.endpoints_of_node(self.me).filter(|endpoint| endpoint.network == network.id);
        if !own().any(|endpoint| self.has_container(endpoint, network)) {
            return own().filter(|endpoint| endpoint.is_spare()).map(forget).collect();
        }

        let create = self.state.lacks_spare(network, self.me).then_some(EngineStep::Spares(network.id));
        self.state.surplus_spares(network, self.me).map(forget).chain(create).collect()
    }

    /// Returns the stopped endpoints on a network that this node gives up. A container keeps at most one endpoint, and
    /// only the [`max_retained`] containers that stopped last keep a stopped endpoint.
    fn unneeded_endpoints(&self, network: &Network) -> Vec<&Endpoint> {
        let own = || self.state.endpoints_of_node(self.me).filter(|endpoint| endpoint.network == network.id);
        let mut stopped: Vec<&Endpoint> = own().filter(|endpoint| endpoint.state == EndpointState::Stopped).collect();
        // The endpoint that stopped last comes first.
        stopped.sort_by_key(|endpoint| Reverse((stop_time(self.state, endpoint), endpoint.id)));

        let running = own().filter(|endpoint| endpoint.is_up());
        let mut with_endpoint: BTreeSet<&str> =
            running.filter_map(|endpoint| endpoint.container_id.as_deref()).collect();
        let limit = max_retained(self.state, network);

        let mut retained = 0;
        let mut unneeded = Vec::new();
        for endpoint in stopped {
            let may_stay = self.has_container(endpoint, network) && retained < limit;
            if may_stay && endpoint.container_id.as_deref().is_some_and(|id| with_endpoint.insert(id)) {
                retained += 1;
            } else {
                unneeded.push(endpoint);
            }
        }
        unneeded
    }

    /// Returns whether the engine has the endpoint's container on the network. A lost network counts, because the
    /// engine will get the network again.
    fn has_container(&self, endpoint: &Endpoint, network: &Network) -> bool {
        let copy_id = self.copies.get(&network.id).map(|copy| copy.id.as_str());
        let is_on_network = |attachment: &SeenAttachment| {
            Some(attachment.network.as_str()) == copy_id
                || (attachment.name == network.name && self.lacks_network(attachment))
        };

        let mut containers =
            self.seen.containers.iter().filter(|container| Some(&container.id) == endpoint.container_id.as_ref());
        containers.any(|container| container.attachments.iter().any(is_on_network))
    }
}

fn forget(endpoint: &Endpoint) -> EngineStep {
    EngineStep::Forget { endpoint: endpoint.id, epoch: endpoint.epoch, name: endpoint.name.clone() }
}

/// Returns the time when a stopped endpoint stopped.
fn stop_time(state: &State, endpoint: &Endpoint) -> Option<Timestamp> {
    let lease = endpoint.addresses.first().and_then(|address| state.leases.get(&(endpoint.network, *address)));
    lease.map(|lease| lease.since)
}

/// Returns the maximum number of stopped containers per node that keep their addresses on a network. All nodes together
/// keep at most a quarter of the addresses, but every node keeps at least one.
fn max_retained(state: &State, network: &Network) -> usize {
    let addresses = network.subnets.iter().map(host_bits).min().map_or(0, |bits| 1 << bits);
    let engines = state.engines_of_network(network.id).count().max(1);
    (addresses / 4 / engines).clamp(1, MAX_RETAINED)
}

/// Returns the number of host bits of the range from which containers get addresses, up to [`MAX_HOST_BITS`].
fn host_bits(subnet: &Subnet) -> u32 {
    let range = subnet.ip_range.unwrap_or(subnet.cidr);
    u32::from(range.max_prefix_len() - range.prefix_len()).min(MAX_HOST_BITS)
}

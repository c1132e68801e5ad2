//! The former addresses, and the running containers to which they lead. Each client translates them, as it does the
//! address of a service.
//!
//! A row lists the addresses of earlier runs on its host, which the [table](super::table) chooses. Each node derives the
//! rest from its view, so an address follows a container to another host without a majority.
//!
//! Only a replacement gets an address of another host. The state keeps no history, so a host marks each of its containers
//! that it sees running beside a container with the same name.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pontoon_model::container::Health;
use pontoon_model::id::{EndpointId, NetworkId, NodeId};
use pontoon_model::object::{Endpoint, Lease, LeaseState, Network};
use pontoon_model::owner::Owner;
use pontoon_model::state::State;
use pontoon_model::workload::Workload;

use super::compose::lasting_name;
use super::facts::ContainerFacts;
use super::single::{self, Rival};
use super::volumes;

/// Key of a workload's label that marks a *peer*: a container that replaces no container of another host with its name.
/// The label lasts as long as the container.
pub(crate) const PEER_LABEL: &str = "peer.pontoon";

/// The evidence that a container is a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Peers {
    /// There is no evidence, or the container has its mark already.
    None,
    /// A container with this name has a role, and this container does not compete for the role.
    Certain,
    /// The view has these containers as running. Only their hosts can confirm that.
    IfRunning(Vec<(NodeId, EndpointId)>),
}

/// Returns the evidence that a container of this host is a peer. `absent`: the hosts whose rows may be outdated.
pub fn peers(state: &State, own: &Endpoint, absent: &BTreeSet<NodeId>) -> Peers {
    if own.owner() != Owner::Engine || !own.is_identified() || is_peer(state, own) {
        return Peers::None;
    }

    let name = lasting_name(&own.name);
    let called = name.to_ascii_lowercase();
    let others = state.endpoints_called(own.network, &called);
    let others: Vec<&Endpoint> = others.filter(|other| other.node != own.node && other.name == name).collect();

    if others.iter().any(|other| Rival::of(state, other).is_some()) && Rival::of(state, own).is_none() {
        return Peers::Certain;
    }

    let running = others.into_iter().filter(|other| other.is_placed() && serves(state, other, absent));
    let running: Vec<_> = running.map(|other| (other.node, other.id)).collect();

    // A container that waits for a role runs beside the holder in order to replace it.
    if running.is_empty() || single::waits(state, own) { Peers::None } else { Peers::IfRunning(running) }
}

/// Returns the workload of a container with the mark of a peer.
pub fn marked_as_peer(state: &State, endpoint: &Endpoint) -> Workload {
    let known = state.workload(endpoint).cloned();
    let mut workload = known.unwrap_or_else(|| Workload::of(endpoint, [].into(), false));

    workload.labels.insert(PEER_LABEL.to_owned(), true.to_string());
    workload
}

fn is_peer(state: &State, endpoint: &Endpoint) -> bool {
    state.workload(endpoint).is_some_and(|workload| workload.labels.contains_key(PEER_LABEL))
}

/// Returns the former addresses in the row of a running container that no other container has now.
pub fn leading_to<'a>(state: &'a State, endpoint: &'a Endpoint) -> impl Iterator<Item = IpAddr> + 'a {
    listed(state, endpoint).filter(|_| endpoint.is_up())
}

/// Returns the running container to which a former address leads while all hosts answer.
pub fn successor(state: &State, network: NetworkId, address: IpAddr) -> Option<&Endpoint> {
    Successors::of(state, network, &BTreeSet::new()).get(address)
}

/// Returns the hosts whose rows may describe containers that no longer run.
pub(crate) fn absent_hosts(facts: &ContainerFacts) -> BTreeSet<NodeId> {
    &*facts.dead | &facts.doubts.unconfirmed
}

/// Returns the former addresses outside the subnets of a network. They are those of a draft that has given way.
pub(crate) fn outside_subnets(state: &State, network: &Network) -> BTreeSet<IpAddr> {
    let of_containers = state.endpoints_of_network(network.id).flat_map(|endpoint| &endpoint.former_addresses);
    let of_services = state.services_of(network.id).flat_map(|service| &service.former_addresses);

    of_containers.chain(of_services).copied().filter(|address| !is_in_subnets(network, *address)).collect()
}

/// Returns whether a subnet of a network contains an address.
pub(crate) fn is_in_subnets(network: &Network, address: IpAddr) -> bool {
    network.subnets.iter().any(|subnet| subnet.cidr.contains(&address))
}

/// Returns whether the container of an endpoint gets traffic. `absent`: see [`absent_hosts`].
pub(crate) fn serves(state: &State, endpoint: &Endpoint, absent: &BTreeSet<NodeId>) -> bool {
    endpoint.is_up() && !absent.contains(&endpoint.node) && !single::waits(state, endpoint)
}

/// The container behind each former address of a network.
#[derive(Debug, Default)]
pub(crate) struct Successors<'a>(BTreeMap<IpAddr, &'a Endpoint>);

impl<'a> Successors<'a> {
    /// Derives the successors. `absent`: see [`absent_hosts`].
    pub(crate) fn of(state: &'a State, network: NetworkId, absent: &BTreeSet<NodeId>) -> Self {
        let (serving, idle): (Vec<_>, Vec<_>) =
            state.containers_of_network(network).partition(|endpoint| serves(state, endpoint, absent));
        let servers = Servers::new(state, &serving);
        let mut found = BTreeMap::new();

        // A later step overwrites an earlier one, because a row knows its addresses better than an old lease does.
        for lease in state.leases_of_network(network).filter(|lease| is_released(lease.state)) {
            // While a namesake serves on the host of the address, the table of that host decides.
            let has_left = |node| servers.named(&lease.name).iter().all(|server| server.node != node);
            if lease.node.is_some_and(has_left) {
                found.extend(servers.replacing_removed(lease).map(|successor| (lease.address, successor)));
            }
        }

        for old in idle {
            match servers.replacing(old) {
                Some(successor) => {
                    let addresses = old.addresses.iter().copied().chain(listed(state, old));
                    found.extend(addresses.map(|address| (address, successor)));
                }
                None => found.extend(leading_to(state, old).map(|address| (address, old))),
            }
        }

        for endpoint in serving {
            found.extend(listed(state, endpoint).map(|address| (address, endpoint)));
        }
        Self(found)
    }

    /// Returns the container to which an address leads, if the address is a former address.
    pub(crate) fn get(&self, address: IpAddr) -> Option<&'a Endpoint> {
        self.0.get(&address).copied()
    }

    /// Returns each former address with its container.
    pub(crate) fn all(&self) -> impl Iterator<Item = (IpAddr, &'a Endpoint)> {
        self.0.iter().map(|(address, endpoint)| (*address, *endpoint))
    }
}

/// The serving containers of the engines on one network.
struct Servers<'a> {
    state: &'a State,
    /// Sorted by the lasting name. A map would allocate for each container, in each pass of the reconcile loop.
    by_name: Vec<&'a Endpoint>,
}

impl<'a> Servers<'a> {
    fn new(state: &'a State, serving: &[&'a Endpoint]) -> Self {
        let mut by_name = serving.to_vec();
        by_name.retain(|own| own.owner() == Owner::Engine && own.is_identified());
        by_name.sort_by_cached_key(|&own| lasting_name(&own.name));
        Self { state, by_name }
    }

    fn named(&self, name: &str) -> &[&'a Endpoint] {
        let name = lasting_name(name);
        let rest = &self.by_name[self.by_name.partition_point(|own| lasting_name(&own.name) < name)..];
        &rest[..rest.partition_point(|own| lasting_name(&own.name) == name)]
    }

    /// Returns the successor of a container that does not serve. Only the holder of a role succeeds a container with a role.
    fn replacing(&self, old: &Endpoint) -> Option<&'a Endpoint> {
        let is_local = |server: &Endpoint| server.node == old.node;
        if Rival::of(self.state, old).is_some() {
            let servers =
                self.by_name.iter().copied().filter(|server| is_local(server) || !is_peer(self.state, server));
            return single::rival_among(self.state, old, servers);
        }

        // The order in the log also tells of a run that the server's daemon has missed.
        self.best(&old.name, |server| is_local(server) || (!is_peer(self.state, server) && old.epoch <= server.epoch))
    }

    /// Returns the successor of the removed container of another host that has released a lease.
    fn replacing_removed(&self, lease: &Lease) -> Option<&'a Endpoint> {
        // Both times are the log's own.
        let is_later = |server: &Endpoint| {
            let own = server.addresses.first().and_then(|address| self.state.leases.get(&(server.network, *address)));
            lease.previous.first().zip(own).is_none_or(|(old, own)| old.from <= own.since)
        };
        self.best(&lease.name, |server| !is_peer(self.state, server) && is_later(server))
    }

    /// Returns the best replacement among the containers with a name. A new container changes nothing, because each change
    /// resets the connections.
    fn best(&self, name: &str, is_replacement: impl Fn(&Endpoint) -> bool) -> Option<&'a Endpoint> {
        let named = self.named(name).iter().copied();
        let candidates = named.filter(|server| is_replacement(server) && !self.has_own_identity(server));
        candidates.min_by_key(|server| (server.service.health == Some(Health::Unhealthy), server.created, server.id))
    }

    /// Returns whether the peers of a container may know it by its address. They would count the container twice.
    fn has_own_identity(&self, server: &Endpoint) -> bool {
        let copy = self.state.engine_networks.get(&(server.network, server.node));
        let mut containers = copy.into_iter().flat_map(|copy| &copy.containers);

        containers.any(|listed| listed.fixed && Some(&listed.id) == server.container_id.as_ref())
            || self.state.workload(server).is_some_and(|workload| volumes::is_replica(&workload.labels))
    }
}

/// Returns the unused former addresses in a row. The log can have the next holder of an address before it has the row
/// without the address.
fn listed<'a>(state: &'a State, endpoint: &'a Endpoint) -> impl Iterator<Item = IpAddr> + 'a {
    let is_unused =
        |address: &IpAddr| state.leases.get(&(endpoint.network, *address)).is_none_or(|lease| is_released(lease.state));

    endpoint.former_addresses.iter().copied().filter(is_unused)
}

fn is_released(state: LeaseState) -> bool {
    matches!(state, LeaseState::Cooling { .. })
}

//! The former addresses, and the running containers to which they lead. Each client translates them, as it does the
//! address of a service.
//!
//! A row lists the addresses of earlier runs on its host, which the [table](super::table) chooses. Each node derives the
//! rest from its view, so an address follows a container to another host without a majority.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pontoon_model::container::Health;
use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::object::{Endpoint, LeaseState, Network};
use pontoon_model::owner::Owner;
use pontoon_model::state::State;

use super::compose::lasting_name;
use super::facts::ContainerFacts;
use super::{single, volumes};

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
                found.extend(servers.namesake(&lease.name).map(|successor| (lease.address, successor)));
            }
        }

        for old in idle {
            match servers.rival(old).or_else(|| servers.namesake(&old.name)) {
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

    /// Returns the container that serves in place of one with the label `pontoon.single`.
    fn rival(&self, old: &Endpoint) -> Option<&'a Endpoint> {
        single::rival_among(self.state, old, self.by_name.iter().copied())
    }

    /// Returns the successor of the containers with a name. A new namesake changes nothing, because each change resets
    /// the connections.
    fn namesake(&self, name: &str) -> Option<&'a Endpoint> {
        let candidates = self.named(name).iter().copied().filter(|server| !self.has_own_identity(server));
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

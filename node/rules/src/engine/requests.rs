//! Decisions about an engine's requests to the driver.

use std::net::IpAddr;

use pontoon_model::id::{Mac, NetworkId, NodeId};
use pontoon_model::object::{Endpoint, EndpointState, Family, LeaseState};
use pontoon_model::state::State;

use crate::containers::compose::lasting_name;
use crate::containers::table::Request;

/// Returns the address that a stopped container of node `me` keeps for a request. `is_stopped` decides about the
/// endpoints that the state has as running.
pub fn kept_address(
    state: &State,
    me: NodeId,
    network: NetworkId,
    request: &Request,
    is_stopped: impl Fn(&Endpoint) -> bool,
) -> Option<IpAddr> {
    let is_meant = |endpoint: &&Endpoint| match (request.address, &request.name) {
        (Some(address), _) => endpoint.addresses.contains(&address),
        (None, Some(name)) => lasting_name(&endpoint.name) == lasting_name(name),
        (None, None) => false,
    };

    let mut stopped = state.reported_endpoints(network, me).filter(|own| !own.is_up() || is_stopped(own));
    stopped.find(is_meant)?.addresses.iter().copied().find(|address| Family::of(*address) == request.family)
}

/// Returns whether the engine of node `me` may request this address again after a restart: the address belongs to an
/// endpoint of this node, or is reserved. Needs no majority. The creation of the endpoint checks later whether the
/// endpoint may use the address.
pub fn may_have_again(state: &State, me: NodeId, network: NetworkId, address: IpAddr, name: &str) -> bool {
    // True for the gateway, and for an address that is reserved for another name, even if a container uses the address.
    let is_reserved = state.leases.get(&(network, address)).is_some_and(|lease| match &lease.reserved_for {
        Some(reserved) => reserved != name,
        None => lease.state == LeaseState::Reserved,
    });

    let is_running_holder =
        |endpoint: &Endpoint| endpoint.network == network && endpoint.is_up() && endpoint.addresses.contains(&address);
    is_reserved || state.endpoints_of_node(me).any(is_running_holder)
}

/// Returns whether an address is reserved for a name, and no container has the address. Only the container of that name
/// gets the address.
pub fn waits_for_name(state: &State, network: NetworkId, address: IpAddr) -> bool {
    let lease = state.leases.get(&(network, address));
    lease.is_some_and(|lease| lease.reserved_for.is_some() && lease.state == LeaseState::Reserved)
}

/// Returns whether the answer to a request for an address depends on the name of a new container, which an engine
/// before version 29 tells only in an event. Without a requested address, a stopped container of node `me` may be the
/// caller, and its start has no such event.
pub fn name_decides(state: &State, me: NodeId, network: NetworkId, address: Option<IpAddr>) -> bool {
    if let Some(address) = address {
        return waits_for_name(state, network, address);
    }

    let mut reserved = state.leases_of_network(network).filter(|lease| lease.reserved_for.is_some());
    let is_stopped = |endpoint: &Endpoint| {
        endpoint.network == network && endpoint.state == EndpointState::Stopped && endpoint.is_of_docker()
    };
    reserved.any(|lease| waits_for_name(state, network, lease.address)) && !state.endpoints_of_node(me).any(is_stopped)
}

/// Returns whether an address is cooling. Without an address: whether any address of the network is cooling.
pub fn is_cooling(state: &State, network: NetworkId, address: Option<IpAddr>) -> bool {
    let mut leases =
        state.leases_of_network(network).filter(|lease| address.is_none_or(|wanted| lease.address == wanted));
    leases.any(|lease| matches!(lease.state, LeaseState::Cooling { .. }))
}

/// Returns whether a stopped container of another node than `me` has an address.
pub fn is_kept_elsewhere(state: &State, me: NodeId, network: NetworkId, address: IpAddr) -> bool {
    let lease = state.leases.get(&(network, address));
    lease.is_some_and(|lease| lease.state == LeaseState::Kept && lease.node != Some(me))
}

/// Returns whether only stopped containers of the engine of node `me` are on a network.
pub fn is_left_over(state: &State, me: NodeId, network: NetworkId) -> bool {
    let is_stopped_here = |endpoint: &Endpoint| endpoint.node == me && !endpoint.is_up();

    state.endpoints_of_network(network).all(|endpoint| endpoint.is_host() || is_stopped_here(endpoint))
        && state.engines_of_network(network).all(|known| known.node == me || known.containers.is_empty())
}

/// Returns whether no container runs on a network.
pub fn is_idle(state: &State, network: NetworkId) -> bool {
    state.containers_of_network(network).all(|endpoint| !endpoint.is_up())
}

/// Returns whether no container is on a network.
pub fn is_unused(state: &State, network: NetworkId) -> bool {
    state.endpoints_of_network(network).all(Endpoint::is_host)
        && state.engines_of_network(network).all(|known| known.containers.is_empty())
}

/// Settings of an endpoint that the engine did not choose, as text. Empty: the engine chose the setting, or there is
/// none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Chosen {
    /// IPv4 address with prefix length.
    pub address: String,
    /// IPv6 address with prefix length.
    pub address_ipv6: String,
    /// MAC address.
    pub mac: String,
}

/// Returns the settings of an endpoint that are not among those of the engine's request. The protocol forbids an answer
/// with settings of the request.
pub fn chosen(state: &State, endpoint: &Endpoint, requested: &[IpAddr], mac: Option<Mac>) -> Chosen {
    Chosen {
        address: unrequested_address(state, endpoint, requested, Family::V4).unwrap_or_default(),
        address_ipv6: unrequested_address(state, endpoint, requested, Family::V6).unwrap_or_default(),
        mac: if mac.is_none() { endpoint.mac.to_string() } else { String::new() },
    }
}

/// Returns the endpoint's address of a family with its prefix length, unless the engine has requested the address.
fn unrequested_address(state: &State, endpoint: &Endpoint, requested: &[IpAddr], family: Family) -> Option<String> {
    let unrequested = endpoint.addresses.iter().filter(|address| !requested.contains(address));
    let address = unrequested.copied().find(|address| Family::of(*address) == family)?;

    let network = state.networks.get(&endpoint.network)?;
    let subnet = network.subnets.iter().find(|subnet| subnet.cidr.contains(&address))?;
    Some(format!("{address}/{}", subnet.cidr.prefix_len()))
}

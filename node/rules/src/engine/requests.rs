//! Decisions about an engine's requests to the driver.

use std::net::IpAddr;

use pontoon_model::id::{Mac, NetworkId, NodeId};
use pontoon_model::object::{Endpoint, EndpointState, Family, LeaseState};
use pontoon_model::state::State;

use super::{Waiting, is_given_up};

/// Request of an engine for an address, for a container that starts.
#[derive(Debug, Clone, Copy)]
pub struct AddressRequest<'a> {
    /// Network.
    pub network: NetworkId,
    /// Family of the address.
    pub family: Family,
    /// Address that the user or the engine has chosen.
    pub address: Option<IpAddr>,
    /// Name of the container. Engines before version 29 leave the name out.
    pub name: Option<&'a str>,
    /// True if a container was created a moment ago, and has not started.
    pub has_fresh: bool,
}

impl Waiting<'_> {
    /// Returns the address of the stopped endpoint that the starting container uses again; `None` if the container
    /// needs a new endpoint.
    ///
    /// If the request has neither an address nor a name, the newest container probably starts, or else the container
    /// that stopped last.
    pub fn address_for(self, request: AddressRequest<'_>) -> Option<IpAddr> {
        let AddressRequest { network, family, address, name, has_fresh } = request;

        let endpoint = match (address, name) {
            (Some(address), _) => self.with_addresses(network, &[address]),
            (None, Some(name)) => self.of_container(network, name),
            (None, None) if has_fresh => None,
            (None, None) => self.likeliest(network, family),
        };

        endpoint?.addresses.iter().find(|address| Family::of(**address) == family).copied()
    }

    /// Returns the address of the spare for a new container with this name; `None` if the cluster must choose.
    pub fn spare_address(self, request: AddressRequest<'_>, name: &str) -> Option<IpAddr> {
        let AddressRequest { network, family, address, .. } = request;
        if address.is_some() || self.state.has_reservation(network, name) {
            return None;
        }

        let spares = self.state.spares(network, self.me);
        let fitting = spares.filter(|spare| self.next_address(network, spare).map(Family::of) == Some(family));

        // A spare that the cluster may have ended is the last choice.
        let spare = fitting.min_by_key(|spare| is_given_up(self.given_up, spare.id, spare.epoch))?;
        self.next_address(network, spare)
    }

    /// Returns the first address of a spare that the engine has not received yet. An engine requests the addresses in
    /// the order of the subnets, so a later request continues with the same spare.
    fn next_address(self, network: NetworkId, spare: &Endpoint) -> Option<IpAddr> {
        spare.addresses.iter().copied().find(|address| !self.handed.contains(&(network, *address)))
    }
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
    let is_stopped = |endpoint: &Endpoint| endpoint.network == network && endpoint.state == EndpointState::Stopped;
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

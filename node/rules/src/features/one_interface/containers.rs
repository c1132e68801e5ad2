//! The containers of one host, and the choice of the interface that leads each family out.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pontoon_model::id::{EndpointId, Mac, NodeId};
use pontoon_model::object::{Endpoint, Family, HostRoute, Network, Node, Subnet};
use pontoon_model::policy::PolicyMode;
use pontoon_model::state::State;

use super::is_wanted;
use crate::containers::seen::SeenEngine;
use crate::dataplane::gateway::{self, overlaps};
use crate::dataplane::naming::KernelNames;
use crate::dataplane::observed::HostFacts;

/// A running or starting container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Container {
    /// Name.
    pub name: String,
    /// True if Docker gives the container a port on its gateway bridge.
    pub is_of_docker: bool,
    /// Interfaces on the networks with a way out, the oldest first.
    pub interfaces: Vec<Interface>,
    /// The container's port on the daemon's gateway bridge, which may be an outer port.
    pub own_port: Option<OuterPort>,
}

/// A container's interface on a network.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Interface {
    /// Endpoint.
    pub endpoint: EndpointId,
    /// MTU, whose change needs a new entry in the kernel.
    mtu: u32,
    /// True if the network has the option.
    pub(super) is_wanted: bool,
    addresses: Vec<OwnAddress>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct OwnAddress {
    address: IpAddr,
    gateway: IpAddr,
    host: HostRole,
}

/// The part that the host plays on a subnet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HostRole {
    /// The host uses addresses of the subnet for something else.
    None,
    /// The host answers at the gateway.
    Gateway,
    /// The host also reaches the container's own address.
    Neighbour,
}

/// A port on a gateway bridge, with the MAC and the addresses that the bridge expects there.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct OuterPort {
    /// Name.
    pub name: String,
    /// Name of the bridge.
    pub bridge: String,
    /// MAC.
    pub mac: Mac,
    /// At most one address of each family.
    pub addresses: Vec<IpAddr>,
}

impl OuterPort {
    /// Returns a port with these values.
    pub fn new(name: String, bridge: String, mac: Mac, addresses: Vec<IpAddr>) -> Self {
        Self { name, bridge, mac, addresses }
    }
}

/// The way out of one container in one family.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Swap {
    /// Endpoint of the interface with the default route.
    pub endpoint: EndpointId,
    /// Address of that interface.
    pub own: IpAddr,
    /// Gateway of its subnet.
    pub gateway: IpAddr,
    /// Address on the gateway bridge.
    pub outer: IpAddr,
    /// Name of the gateway bridge.
    pub bridge: String,
    /// MTU of the interface.
    pub(super) mtu: u32,
    pub(super) host: HostRole,
}

impl Container {
    /// Returns whether a network of the container has the option.
    pub fn wants_one_interface(&self) -> bool {
        self.interfaces.iter().any(|interface| interface.is_wanted)
    }

    /// Returns the swaps for an outer port on the daemon's bridge. The container has no other way out, so any network
    /// will do. `carriers`: the endpoints that have a swap now.
    pub fn swaps_for_own_port(&self, port: &OuterPort, carriers: &BTreeSet<EndpointId>) -> Vec<Swap> {
        port.addresses.iter().filter_map(|outer| self.swap(port, *outer, carriers, true)).collect()
    }

    /// Returns the swaps that replace Docker's gateway interface. `None`: that interface must serve, because a port of
    /// `-p` would miss one of its families.
    pub fn swaps_for_docker(&self, port: &OuterPort, carriers: &BTreeSet<EndpointId>) -> Option<Vec<Swap>> {
        port.addresses.iter().map(|outer| self.swap(port, *outer, carriers, false)).collect()
    }

    /// A present carrier comes first, because a change would end the container's connections to the outside.
    fn swap(&self, port: &OuterPort, outer: IpAddr, carriers: &BTreeSet<EndpointId>, takes_any: bool) -> Option<Swap> {
        let is_carrier = |interface: &Interface| carriers.contains(&interface.endpoint);
        let usable = self.interfaces.iter().filter(|own| takes_any || own.is_wanted || is_carrier(own));
        let with_family = usable.filter_map(|interface| {
            Some((interface, interface.addresses.iter().find(|own| own.address.is_ipv4() == outer.is_ipv4())?))
        });

        let (interface, own) =
            with_family.min_by_key(|(interface, _)| (!is_carrier(interface), !interface.is_wanted))?;
        let OwnAddress { address, gateway, host } = *own;
        let Interface { endpoint, mtu, .. } = *interface;
        Some(Swap { endpoint, own: address, gateway, outer, bridge: port.bridge.clone(), mtu, host })
    }
}

fn running(state: &State, me: NodeId) -> impl Iterator<Item = &Endpoint> {
    state.endpoints_of_node(me).filter(|endpoint| endpoint.is_up() && endpoint.is_container())
}

/// Returns the containers of a node by the file of their sandbox. `joined`: the files of the endpoints without a placement.
pub fn containers(
    state: &State,
    node: &Node,
    names: &KernelNames,
    facts: &HostFacts,
    joined: &BTreeMap<EndpointId, String>,
) -> BTreeMap<String, Container> {
    // A sandbox can have several files. Docker's is known first, so it comes last here, and wins.
    let mut placed: Vec<&Endpoint> = running(state, node.id).filter(|endpoint| endpoint.is_placed()).collect();
    placed.sort_by_key(|endpoint| endpoint.is_of_docker());
    let files: BTreeMap<&String, &String> =
        placed.iter().filter_map(|endpoint| endpoint.sandbox()).map(|own| (&own.key, &own.netns)).collect();

    let mut own_ports = BTreeMap::new();
    for egress in gateway::interfaces(state, node, facts) {
        let name = names.port(true, egress.endpoint);
        let addresses = egress.addresses.into_values().collect();
        own_ports.insert(egress.endpoint, OuterPort::new(name, names.gateway.clone(), egress.mac, addresses));
    }

    let mut containers = BTreeMap::<String, Container>::new();
    for endpoint in Endpoint::oldest_first(running(state, node.id)) {
        let file = endpoint.sandbox().map(|sandbox| files[&sandbox.key]).or(joined.get(&endpoint.id));
        let Some((file, network)) = file.zip(state.networks.get(&endpoint.network)) else { continue };

        let container = containers.entry(file.clone()).or_default();
        container.name.clone_from(&endpoint.name);
        container.is_of_docker |= endpoint.is_of_docker();
        container.own_port = container.own_port.take().or(own_ports.remove(&endpoint.id));
        if !network.internal {
            container.interfaces.push(interface(state, network, endpoint, facts));
        }
    }
    containers
}

fn interface(state: &State, network: &Network, endpoint: &Endpoint, facts: &HostFacts) -> Interface {
    let with_gateway = |address: IpAddr| {
        let subnet = network.subnets.iter().find(|subnet| subnet.cidr.contains(&address))?;
        Some(OwnAddress { address, gateway: subnet.gateway, host: host_role(state, network, endpoint, subnet, facts) })
    };

    Interface {
        endpoint: endpoint.id,
        mtu: network.mtu,
        is_wanted: is_wanted(network),
        addresses: endpoint.used_addresses().filter_map(with_gateway).collect(),
    }
}

fn host_role(state: &State, network: &Network, endpoint: &Endpoint, subnet: &Subnet, facts: &HostFacts) -> HostRole {
    let routes = facts.routes.iter().filter(|route| route.device != HostRoute::ENGINE_POOL);
    let mut used = routes.map(|route| route.destination).chain(facts.addresses.iter().copied());
    if used.any(|other| overlaps(other, subnet.cidr)) {
        return HostRole::None;
    }

    // An exposed host has its own way, which the policy judges.
    let link = state.host_links.get(&(network.id, endpoint.node));
    let is_exposed = link.is_some_and(|link| link.exposure.is_some());
    if is_exposed || network.policy() == PolicyMode::Enforce { HostRole::Gateway } else { HostRole::Neighbour }
}

/// Returns the keys of the sandboxes that have a network with the option, each with the families of such networks.
pub(crate) fn wanting_sandboxes(state: &State, me: NodeId) -> BTreeSet<(&String, Family)> {
    let wanted = state.networks.values().filter(|network| !network.internal && is_wanted(network));
    let networks: BTreeSet<_> = wanted.map(|network| network.id).collect();
    if networks.is_empty() {
        return BTreeSet::new();
    }

    let mut sandboxes = BTreeSet::new();
    for endpoint in running(state, me).filter(|endpoint| networks.contains(&endpoint.network)) {
        if let Some(sandbox) = endpoint.sandbox() {
            sandboxes.extend(endpoint.addresses.iter().map(|address| (&sandbox.key, Family::of(*address))));
        }
    }
    sandboxes
}

/// Returns whether Docker already runs a container on a network with a way out. Its programs may then have bound the
/// address on Docker's bridge. Docker lists an endpoint only after the start or the connection is complete.
pub fn is_running(state: &State, container: &Container, engine: &SeenEngine) -> bool {
    let endpoints = container.interfaces.iter().filter_map(|interface| state.endpoints.get(&interface.endpoint));
    let engine_ids: Vec<&String> = endpoints.filter_map(|endpoint| endpoint.engine_id.as_ref()).collect();

    let mut attachments = engine.containers.iter().filter(|seen| !seen.idle).flat_map(|seen| &seen.attachments);
    attachments.any(|attachment| engine_ids.contains(&&attachment.endpoint))
}

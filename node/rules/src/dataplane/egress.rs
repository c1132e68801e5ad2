//! Subnets of the gateway bridge, and the containers' interfaces on this bridge.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use pontoon_model::id::{EndpointId, Mac, NodeId};
use pontoon_model::object::{Endpoint, Node, Placement};
use pontoon_model::owner::Owner;
use pontoon_model::state::State;

use crate::dataplane::observed::{Forwarding6, HostFacts};

/// Bridge through which Docker's containers on overlay networks connect to the outside.
pub const DOCKER_GATEWAY: &str = "docker_gwbridge";

/// Name of the interface that leads a container of the engine to the outside over IPv6. Engines use the names `ethN`.
const IPV6_IFNAME: &str = "pontoon6";

/// MTU of the gateway bridge if no interface has the VTEP's address.
const ETHERNET_MTU: u32 = 1500;

/// A container's interface on the gateway bridge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Egress {
    pub(crate) endpoint: EndpointId,
    pub(crate) placement: Placement,
    pub(crate) mac: Mac,
    pub(crate) mtu: u32,
    /// Address in each subnet.
    pub(crate) addresses: BTreeMap<IpNet, IpAddr>,
    /// Increase of the metric of the default routes. An engine fails to add a route if the usual metric is taken.
    pub(crate) added_metric: u32,
}

/// Returns the interfaces on a node's gateway bridge. Containers of the engine get no interface on a host that cannot
/// forward IPv6: their connections would hang instead of falling back to IPv4.
pub(crate) fn interfaces(state: &State, node: &Node, facts: &HostFacts) -> Vec<Egress> {
    let mtu = gateway_mtu(facts);
    let running = state.endpoints_of_node(node.id).filter(|endpoint| endpoint.is_up());
    let mut interfaces: Vec<Egress> = running.filter_map(|endpoint| of_attached(node, endpoint, mtu)).collect();
    if facts.forwarding6 != Forwarding6::Off && !facts.gateway_taken {
        interfaces.extend(
            lacking_ipv6(state, node.id, facts).into_iter().filter_map(|endpoint| of_engine(node, endpoint, mtu)),
        );
    }
    interfaces
}

pub(crate) fn gateway_mtu(facts: &HostFacts) -> u32 {
    let underlay = if facts.underlay_mtu == 0 { ETHERNET_MTU } else { facts.underlay_mtu };
    facts.uplink_mtu.map_or(underlay, |uplink| uplink.min(underlay))
}

/// Returns the interface of a container of `pontoon attach`.
fn of_attached(node: &Node, endpoint: &Endpoint, mtu: u32) -> Option<Egress> {
    let egress = endpoint.egress.as_ref().filter(|_| !node.egress_subnets.is_empty())?;
    let placement = Placement { sandbox: endpoint.sandbox()?.clone(), ifname: egress.ifname.clone() };
    let addresses: BTreeMap<_, _> =
        node.egress_subnets.iter().filter_map(|subnet| Some((*subnet, host_of(*subnet, egress.host)?))).collect();
    let mac = Mac::of_ipv4(match addresses.values().next() {
        Some(IpAddr::V4(address)) => *address,
        // Without an IPv4 subnet, Docker's default subnet gives a unique MAC.
        _ => Ipv4Addr::from(0xac12_0000_u32.wrapping_add(egress.host)),
    });
    Some(Egress { endpoint: endpoint.id, placement, mac, mtu, addresses, added_metric: 0 })
}

/// Returns the IPv6 interface of a container of the engine. The endpoint's id makes the MAC and the address unique.
fn of_engine(node: &Node, endpoint: &Endpoint, mtu: u32) -> Option<Egress> {
    let [.., a, b, c, d, e] = endpoint.id.0.to_be_bytes();
    let mac = Mac::new([0x12, a, b, c, d, e]).expect("the first byte is even and not zero");
    let address = |subnet: &IpNet| {
        let IpAddr::V6(prefix) = subnet.network() else { return None };
        let mut octets = prefix.octets();
        octets[10..].copy_from_slice(&mac.bytes());
        Some((*subnet, IpAddr::from(octets)))
    };
    let addresses = [node.egress_subnets.iter().find_map(address)?].into();
    let placement = Placement { sandbox: endpoint.sandbox()?.clone(), ifname: IPV6_IFNAME.to_owned() };
    Some(Egress { endpoint: endpoint.id, placement, mac, mtu, addresses, added_metric: 1024 })
}

/// Returns one endpoint for each container of the engine that should reach the outside over IPv6, unless
/// `docker_gwbridge` has IPv6.
pub(crate) fn lacking_ipv6<'a>(state: &'a State, me: NodeId, facts: &HostFacts) -> Vec<&'a Endpoint> {
    if facts.routes.iter().any(|route| route.device == DOCKER_GATEWAY && route.destination.addr().is_ipv6()) {
        return Vec::new();
    }
    let attached = state.endpoints_of_node(me).filter(|endpoint| endpoint.egress.is_some());
    let mut served: BTreeSet<&String> = attached.filter_map(|endpoint| Some(&endpoint.sandbox()?.key)).collect();
    let lacks = |endpoint: &&'a Endpoint| {
        endpoint.owner() == Owner::Engine
            && endpoint.addresses.iter().any(IpAddr::is_ipv6)
            && state.networks.get(&endpoint.network).is_some_and(|network| !network.internal)
            && endpoint.sandbox().is_some_and(|sandbox| served.insert(&sandbox.key))
    };
    state.endpoints_of_node(me).filter(lacks).collect()
}

/// Returns the subnets that Docker tries for docker_gwbridge, in order: 172.18.0.0/16 to 172.31.0.0/16, then
/// 192.168.0.0/20 to 192.168.240.0/20.
fn candidates() -> impl Iterator<Item = Ipv4Net> {
    let of = |address, prefix| Ipv4Net::new_assert(address, prefix);
    let class_b = (18..=31).map(move |b| of(Ipv4Addr::new(172, b, 0, 0), 16));
    class_b.chain((0..=240).step_by(16).map(move |c| of(Ipv4Addr::new(192, 168, c, 0), 20)))
}

/// Returns the host address with this number in a subnet. `None`: the subnet is too small.
pub fn host_of(subnet: IpNet, number: u32) -> Option<IpAddr> {
    let address = match subnet {
        IpNet::V4(subnet) => IpAddr::V4(Ipv4Addr::from(u32::from(subnet.network()).checked_add(number)?)),
        IpNet::V6(subnet) => IpAddr::V6(Ipv6Addr::from(u128::from(subnet.network()).checked_add(u128::from(number))?)),
    };
    subnet.contains(&address).then_some(address)
}

/// Returns whether two prefixes overlap.
pub fn overlaps(a: IpNet, b: IpNet) -> bool {
    a.contains(&b.network()) || b.contains(&a.network())
}

/// Returns whether a subnet overlaps no main route or address of the host and no subnet of `taken`.
pub fn is_free(subnet: IpNet, facts: &HostFacts, taken: &[IpNet]) -> bool {
    let routes = facts.routes.iter().filter(|r| !r.is_advisory()).map(|r| r.destination);
    !routes.chain(facts.addresses.iter().copied()).chain(taken.iter().copied()).any(|n| overlaps(n, subnet))
}

/// Returns the IPv4 subnet for the gateway bridge. Candidates are the present subnet, then the subnets `before` that
/// the node last reported, then Docker's defaults, first those without a name server or a route of another table. The
/// first candidate wins that [`is_free`]. `None`: all candidates are occupied.
pub fn choose(facts: &HostFacts, before: &[IpNet], taken: &[IpNet]) -> Option<IpNet> {
    let preferred = facts.gateway_subnets.iter().chain(before).copied().filter(|s| matches!(s, IpNet::V4(_)));
    let is_unused = |subnet: &IpNet| !facts.routes.iter().any(|route| overlaps(route.destination, *subnet));
    let defaults = || candidates().map(IpNet::V4);
    preferred.chain(defaults().filter(is_unused)).chain(defaults()).find(|subnet| is_free(*subnet, facts, taken))
}

/// Returns the IPv6 subnet for a node's gateway bridge: a /64 from the second quarter of the cluster's pool. Subnets
/// are numbered by node id, downwards from the middle of the pool, while overlay subnets start at the beginning. Two
/// nodes may share a subnet, because no other host has a route to the subnet.
pub fn choose6(pool6: Ipv6Net, node: NodeId) -> IpNet {
    // A pool is a /48, so 16 bits number the /64s. Only the lower 15 of these bits are used.
    let low_bits = u128::from(64_u8.saturating_sub(pool6.prefix_len()).min(15));
    let mask = (1_u128 << low_bits) - 1;
    let number = mask - (u128::from(node.0) & (mask >> 1));
    let network = u128::from(pool6.network()) | (number << 64);
    IpNet::new_assert(IpAddr::V6(Ipv6Addr::from(network)), 64)
}

//! Subnets of the gateway bridge, and the containers' interfaces on this bridge.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use pontoon_model::id::{EndpointId, Mac, NodeId};
use pontoon_model::object::{Endpoint, HostRoute, Node, Placement};
use pontoon_model::owner::Owner;
use pontoon_model::state::State;
use pontoon_proto::ShellCommand;

use super::observed::{Forwarding6, HostFacts};

/// Bridge through which Docker's containers on overlay networks connect to the outside.
pub const DOCKER_GATEWAY: &str = "docker_gwbridge";

/// Name of the interface that leads a container of the engine to the outside over IPv6. Engines use the names `ethN`.
const IPV6_IFNAME: &str = "pontoon6";

/// MTU of the gateway bridge if no interface has the VTEP's address.
const ETHERNET_MTU: u32 = 1500;

/// Start of the first subnet that Docker tries for `docker_gwbridge`.
const DOCKER_DEFAULT_SUBNET: Ipv4Addr = Ipv4Addr::new(172, 18, 0, 0);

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
    let mut interfaces: Vec<Egress> = running.filter_map(|endpoint| attached_interface(node, endpoint, mtu)).collect();

    if facts.forwarding6 != Forwarding6::Off && !facts.gateway_taken {
        for endpoint in lacking_ipv6(state, node.id, facts) {
            interfaces.extend(engine_interface(node, endpoint, mtu));
        }
    }
    interfaces
}

/// Returns the MTU of the gateway bridge: the smaller MTU of the underlay and of the default routes.
pub(crate) fn gateway_mtu(facts: &HostFacts) -> u32 {
    let underlay = if facts.underlay_mtu == 0 { ETHERNET_MTU } else { facts.underlay_mtu };
    facts.uplink_mtu.map_or(underlay, |uplink| uplink.min(underlay))
}

/// Returns the interface of a container of `pontoon attach`.
fn attached_interface(node: &Node, endpoint: &Endpoint, mtu: u32) -> Option<Egress> {
    let egress = endpoint.egress.as_ref()?;
    if node.egress_subnets.is_empty() {
        return None;
    }

    let placement = Placement { sandbox: endpoint.sandbox()?.clone(), ifname: egress.ifname.clone() };
    let addresses: BTreeMap<_, _> =
        node.egress_subnets.iter().filter_map(|subnet| Some((*subnet, host_of(*subnet, egress.host)?))).collect();

    // IPv4 subnets sort before IPv6 subnets.
    let mac = Mac::of_ipv4(match addresses.values().next() {
        Some(IpAddr::V4(address)) => *address,
        // Without an IPv4 subnet, Docker's default subnet gives a unique MAC.
        _ => Ipv4Addr::from(u32::from(DOCKER_DEFAULT_SUBNET).wrapping_add(egress.host)),
    });

    Some(Egress { endpoint: endpoint.id, placement, mac, mtu, addresses, added_metric: 0 })
}

/// Returns the IPv6 interface of a container of the engine. The endpoint's id makes the MAC and the address unique.
fn engine_interface(node: &Node, endpoint: &Endpoint, mtu: u32) -> Option<Egress> {
    let [.., a, b, c, d, e] = endpoint.id.0.to_be_bytes();
    let mac = Mac::new([0x12, a, b, c, d, e]).expect("the first byte is even and not zero");

    let addresses =
        [node.egress_subnets.iter().find_map(|subnet| Some((*subnet, ipv6_with_mac(*subnet, mac)?)))?].into();
    let placement = Placement { sandbox: endpoint.sandbox()?.clone(), ifname: IPV6_IFNAME.to_owned() };

    Some(Egress { endpoint: endpoint.id, placement, mac, mtu, addresses, added_metric: 1024 })
}

/// Returns the address in a subnet whose last six bytes are the MAC. `None`: the subnet is one of IPv4.
fn ipv6_with_mac(subnet: IpNet, mac: Mac) -> Option<IpAddr> {
    let IpAddr::V6(prefix) = subnet.network() else { return None };

    let mut octets = prefix.octets();
    octets[10..].copy_from_slice(&mac.bytes());
    Some(IpAddr::from(octets))
}

/// Returns one endpoint for each container of the engine that should reach the outside over IPv6, unless
/// `docker_gwbridge` has IPv6.
pub(crate) fn lacking_ipv6<'a>(state: &'a State, me: NodeId, facts: &HostFacts) -> Vec<&'a Endpoint> {
    if facts.routes.iter().any(|route| route.device == DOCKER_GATEWAY && route.destination.addr().is_ipv6()) {
        return Vec::new();
    }

    // This test saves two walks over all endpoints in each pass.
    let mut subnets = state.networks.values().flat_map(|network| &network.subnets);
    if subnets.all(|subnet| subnet.cidr.addr().is_ipv4()) {
        return Vec::new();
    }

    // A sandbox needs only one interface on the gateway bridge, and `pontoon attach` may have provided it.
    let attached = state.endpoints_of_node(me).filter(|endpoint| endpoint.egress.is_some());
    let mut served: BTreeSet<&String> = attached.filter_map(|endpoint| Some(&endpoint.sandbox()?.key)).collect();

    let mut lacking = Vec::new();
    for endpoint in state.endpoints_of_node(me) {
        let needs_ipv6 = endpoint.owner() == Owner::Engine
            && endpoint.used_addresses().any(|address| address.is_ipv6())
            && state.networks.get(&endpoint.network).is_some_and(|network| !network.internal);

        if needs_ipv6
            && let Some(sandbox) = endpoint.sandbox()
            && served.insert(&sandbox.key)
        {
            lacking.push(endpoint);
        }
    }
    lacking
}

/// Returns the subnets that Docker tries for docker_gwbridge, in order: 172.18.0.0/16 to 172.31.0.0/16, then
/// 192.168.0.0/20 to 192.168.240.0/20.
fn docker_defaults() -> impl Iterator<Item = IpNet> {
    let large = (18..=31).map(|second| Ipv4Net::new_assert(Ipv4Addr::new(172, second, 0, 0), 16));
    let small = (0..=240).step_by(16).map(|third| Ipv4Net::new_assert(Ipv4Addr::new(192, 168, third, 0), 20));

    large.chain(small).map(IpNet::V4)
}

/// Returns the subnets for a gateway bridge, in order. An administrator gives an engine other pools to keep its bridges
/// out of the site's ranges, so the subnets within the pools come first.
fn candidates(facts: &HostFacts) -> impl Iterator<Item = IpNet> {
    let routes = facts.routes.iter().filter(|route| route.device == HostRoute::ENGINE_POOL);
    let pools = routes.map(|route| route.destination).filter(|pool| matches!(pool, IpNet::V4(_)));

    // A part leaves most of its pool to the engine, and has room for 61 to 4,093 containers.
    let parts_of = |pool: IpNet| pool.subnets((pool.prefix_len() + 4).clamp(20, 26)).into_iter().flatten();
    let parts = pools.clone().flat_map(parts_of);
    let usual = docker_defaults().filter(move |subnet| pools.clone().any(|pool| pool.contains(subnet)));

    usual.chain(parts).chain(docker_defaults())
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
    let routes = facts.routes.iter().filter(|route| !route.is_advisory()).map(|route| route.destination);
    let mut occupied = routes.chain(facts.addresses.iter().copied()).chain(taken.iter().copied());

    !occupied.any(|other| overlaps(other, subnet))
}

/// Returns the IPv4 subnet for the gateway bridge: the first candidate that [`is_free`]. `None`: all candidates are
/// occupied. The candidates, in order:
///
/// 1. The present subnet.
/// 2. The subnets `before` that the node last reported.
/// 3. The subnets in the engine's pools, and then Docker's defaults, without a name server or a route of another table.
/// 4. The others of these subnets.
pub fn choose(facts: &HostFacts, before: &[IpNet], taken: &[IpNet]) -> Option<IpNet> {
    let known = facts.gateway_subnets.iter().chain(before).copied().filter(|subnet| matches!(subnet, IpNet::V4(_)));
    let in_use = || facts.routes.iter().filter(|route| route.device != HostRoute::ENGINE_POOL);
    let unused = candidates(facts).filter(|subnet| !in_use().any(|route| overlaps(route.destination, *subnet)));

    known.chain(unused).chain(candidates(facts)).find(|subnet| is_free(*subnet, facts, taken))
}

/// Returns the IPv6 subnet for a node's gateway bridge: a /64 from the second quarter of the cluster's pool. Subnets
/// are numbered by node id, downwards from the middle of the pool, while overlay subnets start at the beginning. Two
/// nodes may share a subnet, because no other host has a route to the subnet.
pub fn choose6(pool6: Ipv6Net, node: NodeId) -> IpNet {
    // A pool is a /48, so 16 bits number the /64s. Only the lower 15 of these bits are used.
    let low_bits = u128::from(64_u8.saturating_sub(pool6.prefix_len()).min(15));
    let highest = (1_u128 << low_bits) - 1;

    // The node's id gets one bit less, so the number stays in the upper half of the range.
    let number = highest - (u128::from(node.0) & (highest >> 1));
    let network = u128::from(pool6.network()) | (number << 64);
    IpNet::new_assert(IpAddr::V6(Ipv6Addr::from(network)), 64)
}

/// Returns the command that makes the kernel forward the IPv4 packets from an interface.
pub(crate) fn enable_forwarding(interface: &str) -> ShellCommand {
    // With slashes, sysctl does not take a dot in the interface's name for a separator.
    ShellCommand::new("sysctl -w").arg(format!("net/ipv4/conf/{interface}/forwarding=1"))
}

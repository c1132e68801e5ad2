//! Subnets of the gateway bridge, and the containers' interfaces on this bridge.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use pontoon_model::id::{EndpointId, Mac, NodeId};
use pontoon_model::object::{Endpoint, HostRoute, Node, Placement};
use pontoon_model::state::State;
use pontoon_proto::ShellCommand;

use super::observed::{Forwarding6, HostFacts};
use crate::cluster::notice::Notice;
use crate::containers::engine_ports::EnginePorts;

/// Bridge through which Docker's containers on overlay networks connect to the outside.
pub const DOCKER_GATEWAY: &str = "docker_gwbridge";

/// Name of the interface that leads a container of the engine to the outside over IPv6. Engines use the names `ethN`.
const IPV6_IFNAME: &str = "pontoon6";

/// Name of the interface that leads a container of podman or CNI to the outside.
#[doc(hidden)]
pub const RUNTIME_IFNAME: &str = "pontoon0";

/// Increase of the metric that leaves the preferred default route to an engine's bridge. Podman's bridges have 100.
pub(crate) const BEHIND_BRIDGES: u32 = 1024;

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
    /// Ports of `-p` that the daemon forwards to the interface.
    pub(crate) ports: Vec<EnginePorts>,
    /// False if a table isolates the bridge's port, in place of the port's own flag.
    pub(crate) isolated: bool,
}

impl Egress {
    /// Returns the address to which ports of `-p` lead. `None`: the interface lacks their family.
    pub(crate) fn address_for(&self, ports: &EnginePorts) -> Option<IpAddr> {
        self.addresses.values().copied().find(|own| own.is_ipv4() == ports.address.is_ipv4())
    }
}

/// Returns the interfaces on a node's gateway bridge.
pub(crate) fn interfaces(state: &State, node: &Node, facts: &HostFacts) -> Vec<Egress> {
    let mtu = gateway_mtu(facts);
    let running = state.endpoints_of_node(node.id).filter(|endpoint| endpoint.is_up());
    let attached = running.filter_map(|endpoint| attached_interface(node, endpoint, mtu));

    attached.chain(shared_interfaces(state, node, facts)).collect()
}

/// Returns the interfaces that serve all endpoints of a sandbox. Containers of the engine get no interface on a host
/// that cannot forward IPv6: their connections would hang instead of falling back to IPv4.
pub(crate) fn shared_interfaces(state: &State, node: &Node, facts: &HostFacts) -> Vec<Egress> {
    let mtu = gateway_mtu(facts);
    let mut interfaces = runtime_interfaces(state, node, facts);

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
pub(crate) fn attached_interface(node: &Node, endpoint: &Endpoint, mtu: u32) -> Option<Egress> {
    let egress = endpoint.egress.as_ref()?;
    if node.egress_subnets.is_empty() {
        return None;
    }

    let placement = Placement { sandbox: endpoint.sandbox()?.clone(), ifname: egress.ifname.clone() };
    Some(numbered_interface(endpoint.id, placement, &node.egress_subnets, egress.host, mtu))
}

/// Returns an interface with the same host number in each subnet.
fn numbered_interface(endpoint: EndpointId, placement: Placement, subnets: &[IpNet], host: u32, mtu: u32) -> Egress {
    let addresses: BTreeMap<_, _> =
        subnets.iter().filter_map(|subnet| Some((*subnet, host_of(*subnet, host)?))).collect();

    // IPv4 subnets sort before IPv6 subnets.
    let mac = Mac::of_ipv4(match addresses.values().next() {
        Some(IpAddr::V4(address)) => *address,
        // Without an IPv4 subnet, Docker's default subnet gives a unique MAC.
        _ => Ipv4Addr::from(u32::from(DOCKER_DEFAULT_SUBNET).wrapping_add(host)),
    });

    Egress { endpoint, placement, mac, mtu, addresses, added_metric: 0, ports: Vec::new(), isolated: true }
}

/// Returns one interface for each sandbox of podman and CNI that has a network with a way out.
fn runtime_interfaces(state: &State, node: &Node, facts: &HostFacts) -> Vec<Egress> {
    let mut sandboxes = BTreeMap::<&String, Vec<&Endpoint>>::new();
    for endpoint in state.endpoints_of_node(node.id).filter(|own| own.egress_host.is_some() && own.is_up()) {
        if let Some(sandbox) = endpoint.sandbox() {
            sandboxes.entry(&sandbox.key).or_default().push(endpoint);
        }
    }
    if sandboxes.is_empty() {
        return Vec::new();
    }

    let subnets = runtime_subnets(state, node, facts);
    sandboxes.values().filter_map(|endpoints| runtime_interface(endpoints, subnets.clone(), facts)).collect()
}

/// Returns the subnets of the gateway bridge. A container can start while the log takes no report of the node. If the
/// reported subnet is missing, or another bridge has taken it, the result is the subnet of the next report.
pub(crate) fn runtime_subnets(state: &State, node: &Node, facts: &HostFacts) -> Vec<IpNet> {
    let overlays: Vec<IpNet> = state.networks.values().flat_map(|own| &own.subnets).map(|subnet| subnet.cidr).collect();
    let reported = |is_ipv4| node.egress_subnets.iter().copied().find(|subnet| subnet.addr().is_ipv4() == is_ipv4);

    // The containers of `pontoon attach` always have the reported subnet, and the bridge has only one.
    let is_fixed = state.endpoints_of_node(node.id).any(|own| own.egress.is_some());
    let usable = |own: &IpNet| is_fixed || facts.gateway_subnets.contains(own) || is_free(*own, facts, &overlays);

    let v4 = reported(true).filter(usable).or_else(|| choose(facts, &[], &overlays));
    let v6 = reported(false).or_else(|| Some(choose6(state.cluster.as_ref()?.pool6, node.id)));
    v4.into_iter().chain(v6).collect()
}

/// Returns the interface for the endpoints of one sandbox. As on a bridge, only a network with IPv6 brings IPv6.
fn runtime_interface(endpoints: &[&Endpoint], mut subnets: Vec<IpNet>, facts: &HostFacts) -> Option<Egress> {
    // Engines count their interfaces upwards, so a further network leaves the interface with its endpoint.
    let placed = endpoints.iter().filter_map(|own| Some((*own, own.placement.as_ref()?)));
    let (first, Placement { sandbox, .. }) = placed.min_by_key(|&(_, at)| (at.ifname.len(), &at.ifname))?;

    let has_ipv6 = facts.forwarding6 != Forwarding6::Off
        && endpoints.iter().any(|own| own.addresses.iter().any(IpAddr::is_ipv6))
        && endpoints.iter().all(|own| !own.ipv6_off);
    subnets.retain(|subnet| has_ipv6 || subnet.addr().is_ipv4());

    let placement = Placement { sandbox: sandbox.clone(), ifname: RUNTIME_IFNAME.to_owned() };
    let interface = numbered_interface(first.id, placement, &subnets, first.egress_host?, gateway_mtu(facts));

    // Podman gives all ports to each network of a container.
    let texts: BTreeSet<&String> = endpoints.iter().flat_map(|own| &own.ports).collect();
    let mut ports: Vec<EnginePorts> = texts.into_iter().filter_map(|text| EnginePorts::parse(text)).collect();
    ports.retain(|own| !facts.gateway_taken && interface.address_for(own).is_some());

    let isolated = ports.is_empty() || facts.unguarded.is_some();
    Some(Egress { added_metric: BEHIND_BRIDGES, ports, isolated, ..interface })
}

/// Returns a note for each container of podman or CNI with a port that has only IPv6, and so does not work.
pub(crate) fn closed_port_notes(state: &State, me: NodeId, interfaces: &[Egress]) -> BTreeSet<Notice> {
    let note = |endpoint: &Endpoint| {
        let open =
            interfaces.iter().filter(|own| endpoint.is_in(&own.placement.sandbox.key)).flat_map(|own| &own.ports);
        let closed = EnginePorts::of(endpoint)
            .filter(|wanted| wanted.address.is_ipv6())
            .find(|wanted| !open.clone().any(|own| own.protocol == wanted.protocol && own.ports == wanted.ports))?;

        Some(Notice::new(
            format!(
                "the port {closed} of container {} needs IPv6 on its network, and a host that forwards IPv6",
                endpoint.name
            ),
            "use an IPv4 address for the port",
        ))
    };

    // An internal network closes the ports on purpose, and a bridge beside it may serve them.
    state.endpoints_of_node(me).filter(|own| own.egress_host.is_some() && own.is_up()).filter_map(note).collect()
}

/// Returns the IPv6 interface of a container of the engine. The endpoint's id makes the MAC and the address unique.
fn engine_interface(node: &Node, endpoint: &Endpoint, mtu: u32) -> Option<Egress> {
    let [.., a, b, c, d, e] = endpoint.id.0.to_be_bytes();
    let mac = Mac::new([0x12, a, b, c, d, e]).expect("the first byte is even and not zero");

    let addresses =
        [node.egress_subnets.iter().find_map(|subnet| Some((*subnet, ipv6_with_mac(*subnet, mac)?)))?].into();
    let placement = Placement { sandbox: endpoint.sandbox()?.clone(), ifname: IPV6_IFNAME.to_owned() };

    Some(Egress {
        endpoint: endpoint.id,
        placement,
        mac,
        mtu,
        addresses,
        added_metric: BEHIND_BRIDGES,
        ports: Vec::new(),
        isolated: true,
    })
}

/// Returns the address in a subnet whose last six bytes are the MAC. `None`: the subnet is one of IPv4.
fn ipv6_with_mac(subnet: IpNet, mac: Mac) -> Option<IpAddr> {
    let IpAddr::V6(prefix) = subnet.network() else { return None };

    let mut octets = prefix.octets();
    octets[10..].copy_from_slice(&mac.bytes());
    Some(IpAddr::from(octets))
}

/// Returns one endpoint for each container of Docker that should reach the outside over IPv6, unless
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
        let needs_ipv6 = endpoint.is_of_docker()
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

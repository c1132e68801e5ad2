//! Objects that the cluster's state requires in this node's kernel.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use pontoon_model::encryption::Transport;
use pontoon_model::id::{EndpointId, Mac, NetworkId, NodeId, Vni};
use pontoon_model::log_index::LogIndex;
use pontoon_model::object::{Cluster, Endpoint, Family, Network, Node, Placement, Sandbox};
use pontoon_model::state::State;

use super::egress::{self, Egress, host_of};
use super::guard::{CURE, guard};
use super::object::{
    Address, Bridge, BridgeUse, DockerUser, Fdb, Firewall, Forwarding, Ipv6, Key, Neighbour, Object, OurNamespace,
    Peer, Place, Port, Route, Station, SubnetRoute, Tunnel, Veth, Vxlan,
};
use super::observed::{Forwarding6, HostFacts};
use super::{fast_path, probe, refusals, wireguard};

/// MTU of the gateway bridge if no interface has the VTEP's address.
const ETHERNET_MTU: u32 = 1500;

/// Minimum MTU of an interface with IPv6 (IPV6_MIN_MTU).
const MIN_MTU_V6: u32 = 1280;

/// Names that this daemon uses in its host's kernel. Several daemons on one host need distinct names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Names {
    /// The daemon's own namespace, under `/run/netns`.
    pub netns: String,
    /// The gateway bridge, at most 15 bytes.
    pub gateway: String,
}

impl Default for Names {
    fn default() -> Self {
        Self { netns: "pontoon".into(), gateway: "pontoon_gw".into() }
    }
}

impl Names {
    /// Returns the name of the daemon's nftables table, of the family `inet`: the name of the namespace, with `_` for
    /// characters that table names cannot have.
    pub fn table(&self) -> String {
        let clean = |c: char| if c.is_ascii_alphanumeric() { c } else { '_' };
        let name: String = self.netns.chars().map(clean).collect();
        if name == "pontoon" { name } else { format!("pontoon_{name}") }
    }

    /// Returns the comment that marks the daemon's rules in Docker's `DOCKER-USER` chain.
    pub fn mark(&self) -> String {
        format!("pontoon:{}", self.netns)
    }

    /// Returns the hash of the namespace's name (FNV-1a, 32 bits).
    fn hash(&self) -> u32 {
        self.netns.bytes().fold(0x811c_9dc5_u32, |h, b| (h ^ u32::from(b)).wrapping_mul(0x0100_0193))
    }

    /// Returns the interface group (IFLA_GROUP) that marks the daemon's bridges. The kernel sets group and name
    /// together, so that a bridge is never without its mark. Never 0, which is the default group, and at most 31 bits,
    /// because the kernel stores a signed integer.
    pub fn group(&self) -> u32 {
        (self.hash() & 0x7fff_ffff).max(1)
    }

    /// Returns the prefix of the daemon's interface names in the host's namespace: "pt" and four digits. The digits are
    /// the folded hash of the namespace's name, so that the endpoint's number still fits into 15 bytes.
    pub fn port_prefix(&self) -> String {
        let hash = self.hash();
        format!("pt{:04x}", (hash >> 16) ^ (hash & 0xffff))
    }

    /// Returns the name of the bridge port for an endpoint: on the gateway bridge if `egress` is true, otherwise on the
    /// overlay bridge.
    pub fn port(&self, egress: bool, endpoint: EndpointId) -> String {
        if egress { format!("{}{:x}", self.port_prefix(), endpoint.0) } else { format!("v{:x}", endpoint.0) }
    }

    /// Returns the temporary name of a container's overlay interface. The interface has this name in the host's
    /// namespace, until the engine moves the interface into the container.
    pub fn offer(&self, endpoint: EndpointId) -> String {
        format!("{}{:x}o", self.port_prefix(), endpoint.0)
    }

    /// Returns the endpoint to which an interface name belongs.
    pub fn endpoint_of_port(&self, egress: bool, name: &str) -> Option<EndpointId> {
        let prefix = if egress { self.port_prefix() } else { "v".into() };
        let number = u64::from_str_radix(name.strip_prefix(&prefix)?, 16).ok()?;
        (self.port(egress, EndpointId(number)) == name).then_some(EndpointId(number))
    }
}

/// Returns the name of a network's bridge.
pub fn bridge_name(vni: Vni) -> String {
    format!("br{vni}")
}

/// Returns the name of a network's VXLAN device.
pub fn vxlan_name(vni: Vni, transport: Transport) -> String {
    match transport {
        Transport::Plain => format!("vx{vni}"),
        Transport::Encrypted => format!("vxe{vni}"),
    }
}

/// Returns the network and the transport of the VXLAN device with this name.
pub fn vxlan_named(name: &str) -> Option<(Vni, Transport)> {
    let vni = Vni::new(name.trim_start_matches(char::is_alphabetic).parse().ok()?)?;
    let transport = [Transport::Plain, Transport::Encrypted].into_iter().find(|of| vxlan_name(vni, *of) == name)?;
    Some((vni, transport))
}

/// Objects that this node's kernel should have.
#[derive(Debug, Clone, Default)]
pub struct Desired {
    /// Index of the state from which the objects were derived.
    pub index: LogIndex,
    /// Objects.
    pub objects: BTreeMap<Key, Object>,
    /// The endpoints in each sandbox.
    pub sandboxes: BTreeMap<Sandbox, Vec<EndpointId>>,
    /// Notes for the administrator.
    pub notes: Vec<String>,
}

impl Desired {
    /// Adds an object.
    pub fn insert(&mut self, object: Object) {
        self.objects.insert(object.key(), object);
    }

    /// Removes the overlay interfaces of `endpoints`, with the addresses and routes of the interfaces. The egress
    /// interfaces stay, because another endpoint of the sandbox may take over the egress interface.
    pub fn without_interfaces_of(mut self, endpoints: &BTreeSet<EndpointId>) -> Self {
        for endpoint in endpoints {
            let Some(Object::Veth(veth)) = self.objects.remove(&Key::Veth(false, *endpoint)) else { continue };
            let ifname = veth.peer.map(|peer| peer.ifname);
            let on_it = |of: Option<EndpointId>, name: &String| of == Some(*endpoint) && Some(name) == ifname.as_ref();
            self.objects.retain(|_, object| match object {
                Object::Address(address) => !on_it(address.endpoint, &address.ifname),
                Object::SubnetRoute(route) => !on_it(route.endpoint, &route.ifname),
                _ => object.fast_port() != Some(&veth.port.name),
            });
        }
        self
    }

    /// Returns the interfaces that wait for an engine, with their MACs.
    pub fn offers(&self) -> impl Iterator<Item = (EndpointId, Mac)> {
        self.objects.values().filter_map(|object| match object {
            Object::Veth(veth) => Some((veth.endpoint, veth.offer.as_ref()?.mac)),
            _ => None,
        })
    }

    /// Returns the firewall table, if desired.
    pub fn firewall(&self) -> Option<&Firewall> {
        match self.objects.get(&Key::Firewall) {
            Some(Object::Firewall(firewall)) => Some(firewall),
            _ => None,
        }
    }
}

/// Derives the objects for the kernel of node `me`. A node that is missing in the state keeps only its empty namespace.
/// A node that only votes has no objects.
pub fn desired(state: &State, me: NodeId, names: &Names, facts: &HostFacts) -> Desired {
    let mut desired = Desired { index: state.applied_index, ..Desired::default() };
    if state.nodes.get(&me).is_some_and(|node| node.voter_only) {
        return desired;
    }
    desired.insert(Object::Namespace(OurNamespace::DESIRED));
    let (Some(node), Some(cluster)) = (state.nodes.get(&me), &state.cluster) else { return desired };

    wireguard::add(&mut desired, state, cluster, node);
    for endpoint in with_interface(state, me) {
        let Some(network) = state.networks.get(&endpoint.network) else { continue };
        add_endpoint(&mut desired, names, network, endpoint);
    }
    let mut gateway_subnets = BTreeSet::new();
    for egress in egress::interfaces(state, node, facts) {
        add_egress(&mut desired, names, facts, &egress);
        gateway_subnets.extend(egress.addresses.into_keys());
    }
    for network in local_networks(state, me) {
        add_network(&mut desired, state, network, node, cluster);
    }
    add_probes(&mut desired, state, node, cluster);
    add_guard(&mut desired, state, names, node, facts);
    add_host(&mut desired, state, names, node, facts, &gateway_subnets);
    fast_path::add(&mut desired, state, me, names, facts);
    desired
}

/// Returns the endpoints of a node that have an interface: running containers, and the next spare on each of their
/// networks.
pub(super) fn with_interface(state: &State, node: NodeId) -> impl Iterator<Item = &Endpoint> {
    let next = local_networks(state, node).filter_map(move |network| state.spares(network.id, node).next());
    let next = next.filter(move |spare| refusals::has_port(state, spare.network, node));
    state.endpoints_of_node(node).filter(|endpoint| endpoint.is_up()).chain(next)
}

/// Returns the networks on which a node has an interface of a container.
pub(super) fn local_networks(state: &State, node: NodeId) -> impl Iterator<Item = &Network> {
    let endpoints = state.endpoints_of_node(node).filter(|endpoint| endpoint.is_up());
    let ids: BTreeSet<NetworkId> = endpoints.map(|endpoint| endpoint.network).collect();
    ids.into_iter().filter_map(|id| state.networks.get(&id))
}

/// Returns the MAC of one of the daemon's devices: locally administered, with the VNI and the low byte of the node's
/// id. The MACs of endpoints start with 02:42, so a device and an endpoint never have the same MAC.
fn device_mac(first: u8, vni: Vni, node: NodeId) -> Mac {
    let [_, a, b, c] = vni.get().to_be_bytes();
    let [.., low] = node.0.to_be_bytes();
    Mac::new([first, 0x50, a, b, c, low]).expect("the first byte is even and not zero")
}

/// Adds the bridge and the VXLAN devices of a network, and the entries of the remote endpoints. Only the sending device
/// gets entries, so the other device of a switch cannot send.
fn add_network(desired: &mut Desired, state: &State, network: &Network, node: &Node, cluster: &Cluster) {
    let (vni, transports) = (network.vni, network.transports());
    let is_possible = |transport: &Transport| wireguard::vtep(node, *transport).is_some();
    add_bridge(desired, vni, device_mac(0x0a, vni, node.id), network.mtu);
    for transport in transports.all().filter(is_possible) {
        add_vxlan(desired, (vni, transport, network.mtu), node, cluster);
    }
    if !is_possible(&transports.sending) {
        return desired.notes.push(format!(
            "containers of the encrypted network {} cannot reach other hosts: this node has no tunnels; run pontoon doctor",
            network.name
        ));
    }
    // Stopped endpoints count too: their nodes may start them again, and without a majority this node would not learn
    // of the start.
    for endpoint in state.endpoints_of_network(network.id).filter(|e| e.node != node.id) {
        if let Some(vtep) = state.nodes.get(&endpoint.node).and_then(|n| wireguard::vtep(n, transports.sending)) {
            add_remote(desired, vni, transports.sending, endpoint, vtep);
        }
    }
}

fn add_bridge(desired: &mut Desired, vni: Vni, mac: Mac, mtu: u32) {
    desired.insert(Object::Bridge(Bridge {
        purpose: BridgeUse::Overlay(vni),
        name: bridge_name(vni),
        mac,
        mtu,
        mcast_snooping: false,
        silent: true,
        obedient: false,
        deaf: false,
        up: true,
    }));
}

fn add_vxlan(desired: &mut Desired, (vni, transport, mtu): (Vni, Transport, u32), node: &Node, cluster: &Cluster) {
    desired.insert(Object::Vxlan(Vxlan {
        vni,
        transport,
        name: vxlan_name(vni, transport),
        tunnel: Tunnel {
            local: wireguard::vtep(node, transport),
            port: cluster.vxlan_port,
            learning: false,
            proxy: true,
            misses: false,
        },
        mac: device_mac(if transport == Transport::Plain { 0x0e } else { 0x06 }, vni, node.id),
        mtu,
        up: true,
        bridge: Some(bridge_name(vni)),
        port_learning: false,
        port_altered: false,
        silent: true,
    }));
}

fn add_endpoint(desired: &mut Desired, names: &Names, network: &Network, endpoint: &Endpoint) {
    let placed = endpoint.is_placed();
    let ifname = endpoint.placement.as_ref().map_or_else(|| names.offer(endpoint.id), |at| at.ifname.clone());
    let ipv6 = ipv6(endpoint.addresses.iter(), network.mtu);
    let peer = Some(Peer { ifname, mac: endpoint.mac, mtu: network.mtu, up: placed, ipv6 });
    let (peer, offer) = if placed { (peer, None) } else { (None, peer) };
    desired.insert(Object::Veth(Box::new(Veth {
        endpoint: endpoint.id,
        network: Some(network.vni),
        sandbox: endpoint.sandbox().cloned(),
        port: Port {
            name: names.port(false, endpoint.id),
            bridge: Some(bridge_name(network.vni)),
            isolated: false,
            learning: true,
            altered: false,
            mtu: network.mtu,
            silent: true,
            up: true,
        },
        peer,
        offer,
    })));
    let Some(placement) = &endpoint.placement else { return };
    desired.sandboxes.entry(placement.sandbox.clone()).or_default().push(endpoint.id);
    for address in &endpoint.addresses {
        let subnet = network.subnets.iter().find(|s| s.cidr.contains(address));
        let Some(subnet) = subnet else { continue };
        if let Some(address) = address_of(endpoint.id, placement, *address, subnet.cidr) {
            add_address(desired, address, network.mtu);
        }
    }
}

/// Adds an address of an interface with this MTU, and the route to the subnet of the address.
fn add_address(desired: &mut Desired, address: Address, mtu: u32) {
    // The kernel switches IPv6 off on an interface with a smaller MTU.
    if address.address.addr().is_ipv6() && mtu < MIN_MTU_V6 {
        let note = format!(
            "{} {} cannot have {}: IPv6 needs an MTU of {MIN_MTU_V6} or more, but this interface has {mtu}: raise the \
             MTU of the underlay",
            address.ifname, address.place, address.address
        );
        desired.notes.push(note);
        return;
    }
    if address.address.prefix_len() != 32 || address.address.addr().is_ipv6() {
        desired.insert(Object::SubnetRoute(SubnetRoute {
            place: address.place.clone(),
            ifname: address.ifname.clone(),
            subnet: address.address.trunc(),
            source: Some(address.address.addr()).filter(IpAddr::is_ipv4),
            endpoint: address.endpoint,
        }));
    }
    desired.insert(Object::Address(address));
}

fn address_of(endpoint: EndpointId, placement: &Placement, address: IpAddr, subnet: IpNet) -> Option<Address> {
    Some(Address {
        place: Place::Sandbox(placement.sandbox.clone()),
        ifname: placement.ifname.clone(),
        address: IpNet::new(address, subnet.prefix_len()).ok()?,
        broadcast: broadcast(subnet),
        endpoint: Some(endpoint),
    })
}

fn broadcast(subnet: IpNet) -> Option<Ipv4Addr> {
    match subnet {
        IpNet::V4(subnet) => Some(subnet.broadcast()),
        IpNet::V6(_) => None,
    }
}

fn add_egress(desired: &mut Desired, names: &Names, facts: &HostFacts, egress: &Egress) {
    let Egress { endpoint, mac, ref placement, .. } = *egress;
    let (sandbox, mtu) = (&placement.sandbox, gateway_mtu(facts));
    let addresses: BTreeSet<IpAddr> =
        egress.addresses.values().copied().filter(|address| address.is_ipv4() || mtu >= MIN_MTU_V6).collect();
    desired.insert(Object::Veth(Box::new(Veth {
        endpoint,
        network: None,
        sandbox: Some(sandbox.clone()),
        port: Port {
            name: names.port(true, endpoint),
            bridge: Some(names.gateway.clone()),
            isolated: true,
            learning: false,
            altered: false,
            mtu,
            silent: true,
            up: true,
        },
        peer: Some(Peer { ifname: placement.ifname.clone(), mac, mtu, up: true, ipv6: ipv6(addresses.iter(), mtu) }),
        offer: None,
    })));
    desired.insert(Object::Station(Station {
        endpoint,
        sandbox: Some(sandbox.clone()),
        port: names.port(true, endpoint),
        mac: Some(mac),
        addresses,
    }));
    for (&subnet, &address) in &egress.addresses {
        if let Some(address) = address_of(endpoint, placement, address, subnet) {
            add_address(desired, address, mtu);
        }
        if address.is_ipv6() && mtu < MIN_MTU_V6 {
            continue;
        }
        let family = Family::of(address);
        desired.insert(Object::Route(Route {
            sandbox: sandbox.clone(),
            family,
            metric: Route::metric_of(family) + egress.added_metric,
            ifname: placement.ifname.clone(),
            gateway: host_of(subnet, 1),
            foreign: false,
            endpoint: Some(endpoint),
        }));
    }
}

/// Returns the IPv6 mode of an interface with these addresses and this MTU.
fn ipv6<'a>(mut addresses: impl Iterator<Item = &'a IpAddr>, mtu: u32) -> Ipv6 {
    if mtu >= MIN_MTU_V6 && addresses.any(IpAddr::is_ipv6) { Ipv6::Static } else { Ipv6::Off }
}

fn gateway_mtu(facts: &HostFacts) -> u32 {
    let underlay = if facts.underlay_mtu == 0 { ETHERNET_MTU } else { facts.underlay_mtu };
    facts.uplink_mtu.map_or(underlay, |uplink| uplink.min(underlay))
}

fn add_remote(desired: &mut Desired, vni: Vni, transport: Transport, endpoint: &Endpoint, vtep: IpAddr) {
    desired.insert(Object::Fdb(Fdb { vni, transport, mac: endpoint.mac, vtep: Some(vtep), on_bridge: true }));
    for address in &endpoint.addresses {
        desired.insert(Object::Neighbour(Neighbour { vni, transport, address: *address, mac: endpoint.mac }));
    }
}

/// Adds the probe network, and a forwarding entry for the bridge of each other node.
fn add_probes(desired: &mut Desired, state: &State, node: &Node, cluster: &Cluster) {
    let Some(vni) = probe::vni(state, node.id) else { return };
    add_bridge(desired, vni, probe::mac(node.id), probe::MTU);
    add_vxlan(desired, (vni, Transport::Plain, probe::MTU), node, cluster);
    for other in probe::others(state, node.id) {
        let (mac, vtep) = (probe::mac(other.id), Some(other.data_addr));
        desired.insert(Object::Fdb(Fdb { vni, transport: Transport::Plain, mac, vtep, on_bridge: true }));
    }
}

/// Adds the guard table, which drops frames with a forged source address. Adds a note if the host cannot have the
/// table, and a note if the table has dropped frames.
fn add_guard(desired: &mut Desired, state: &State, names: &Names, node: &Node, facts: &HostFacts) {
    let Some(guard) = guard(state, node.id, names) else { return };
    desired.insert(Object::Guard(Box::new(guard)));
    desired.notes.extend(facts.unguarded.iter().map(|reason| {
        format!(
            "containers of this node can forge the addresses of other containers on their networks: {reason}; {CURE}"
        )
    }));
    for network in local_networks(state, node.id) {
        let wrong = refusals::check_labels(&network.labels).err();
        desired
            .notes
            .extend(wrong.map(|wrong| format!("network {}: {wrong}, and counts as off; {}", network.name, wrong.hint)));
    }
    let forged = facts.forged.iter().filter(|(_, count)| **count > 0);
    let forged: Vec<String> = forged.map(|(kind, count)| format!("{kind} {count}")).collect();
    if !forged.is_empty() {
        desired.notes.push(format!(
            "pontoond has dropped forged frames of containers: {}; see \"Forged frames\" in docs/docker.md",
            forged.join(", ")
        ));
    }
}

/// Adds the objects in the host's namespace: the gateway bridge, the firewall and forwarding. `subnets`: the subnets
/// of the gateway bridge that containers use.
fn add_host(
    desired: &mut Desired,
    state: &State,
    names: &Names,
    node: &Node,
    facts: &HostFacts,
    subnets: &BTreeSet<IpNet>,
) {
    let local: BTreeSet<NetworkId> = local_networks(state, node.id).map(|network| network.id).collect();
    let egress = desired.objects.keys().any(|k| matches!(k, Key::Veth(true, _)));
    // An engine may start a container at any moment on any of its networks. The rules must exist before the start.
    let may_be_here =
        |network: &&Network| local.contains(&network.id) || state.engine_networks.contains_key(&(network.id, node.id));
    let probes = probe::vni(state, node.id).map(Vni::get);
    let (plain, encrypted): (Vec<_>, Vec<_>) =
        state.networks.values().partition(|network| network.transports().has(Transport::Plain));
    let vnis = plain.into_iter().filter(may_be_here).map(|network| network.vni.get());
    let cluster_vnis = state.networks.values().map(|network| network.vni.get());
    let mut firewall = Firewall {
        vxlan_port: state.cluster.as_ref().map_or(0, |c| c.vxlan_port),
        vnis: vnis.chain(probes).collect(),
        cluster_vnis: cluster_vnis.chain(probes).collect(),
        encrypted_vnis: encrypted.iter().map(|network| network.vni.get()).collect(),
        members: state.nodes.values().filter(|n| !n.voter_only).map(|n| n.data_addr).collect(),
        inside: facts.inside.clone(),
        peer_port: node.advertise.port(),
        peers: state.nodes.values().map(|n| n.advertise).collect(),
        gateway: names.gateway.clone(),
        egress: BTreeSet::new(),
        opened: BTreeSet::new(),
        altered: None,
    };
    if egress {
        add_gateway(desired, names, subnets, facts);
    }
    // If a foreign interface has the bridge's name, no rule may affect that interface.
    if egress && !facts.gateway_taken {
        firewall.inside.insert(names.gateway.clone());
        firewall.egress = subnets.clone();
        firewall.opened = opened(desired, names, subnets, facts);
        for (family, ifname) in &firewall.opened {
            desired.insert(Object::Forwarding(Forwarding { family: *family, ifname: ifname.clone() }));
        }
        if facts.forwarding4 && subnets.iter().any(|subnet| subnet.addr().is_ipv4()) {
            // On a host that forwards IPv4, the kernel enables forwarding on each new interface. The gateway bridge
            // must keep this setting.
            desired.insert(Object::Forwarding(Forwarding { family: Family::V4, ifname: names.gateway.clone() }));
        }
        if facts.docker_user {
            desired.insert(Object::DockerUser(DockerUser { gateway: names.gateway.clone(), complete: true }));
        }
    }
    // The firewall is needed even on a node without endpoints. Without the firewall, a user or a container of this host
    // could send forged VXLAN packets, and the other members would accept the packets as packets from this node.
    if !firewall.cluster_vnis.is_empty() {
        desired.insert(Object::Firewall(Box::new(firewall)));
    }
}

/// Returns the interfaces on which the daemon must enable forwarding, because the host as a whole does not forward.
/// Adds a note if the kernel cannot forward IPv6 on single interfaces.
fn opened(
    desired: &mut Desired,
    names: &Names,
    subnets: &BTreeSet<IpNet>,
    facts: &HostFacts,
) -> BTreeSet<(Family, String)> {
    let mut opened = BTreeSet::new();
    for family in subnets.iter().map(|s| Family::of(s.addr())) {
        let per_interface = match family {
            Family::V4 => !facts.forwarding4,
            Family::V6 => facts.forwarding6 == Forwarding6::PerInterface,
        };
        if per_interface {
            opened.insert((family, names.gateway.clone()));
            opened.extend(facts.openable.iter().filter(|(f, _)| *f == family).cloned());
        }
        if family == Family::V6 && facts.forwarding6 == Forwarding6::Off {
            desired.notes.push(
                "containers cannot connect to the outside over IPv6: this kernel can forward IPv6 only for the whole \
                 host; set net.ipv6.conf.all.forwarding=1, or use Linux 6.17 or later"
                    .into(),
            );
        }
    }
    opened
}

fn add_gateway(desired: &mut Desired, names: &Names, subnets: &BTreeSet<IpNet>, facts: &HostFacts) {
    let mut mac = Mac::of_ipv4(Ipv4Addr::new(172, 18, 0, 1));
    for subnet in subnets {
        let Some(address) = host_of(*subnet, 1) else { continue };
        if let IpAddr::V4(v4) = address {
            mac = Mac::of_ipv4(v4);
        }
        let Ok(with_prefix) = IpNet::new(address, subnet.prefix_len()) else { continue };
        let address = Address {
            place: Place::Host,
            ifname: names.gateway.clone(),
            address: with_prefix,
            broadcast: broadcast(*subnet),
            endpoint: None,
        };
        add_address(desired, address, gateway_mtu(facts));
    }
    desired.insert(Object::Bridge(Bridge {
        purpose: BridgeUse::Gateway,
        name: names.gateway.clone(),
        mac,
        mtu: gateway_mtu(facts),
        mcast_snooping: false,
        silent: false,
        obedient: false,
        deaf: false,
        up: true,
    }));
}

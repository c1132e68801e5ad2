//! Objects of an endpoint: the interfaces of a container on this host, or the entries that lead to another host.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use pontoon_model::encryption::Transport;
use pontoon_model::id::{EndpointId, Mac, Vni};
use pontoon_model::level::BLOCKS;
use pontoon_model::object::{Endpoint, Family, Network, Placement, Sandbox};

use super::access::Access;
use super::{MIN_MTU_V6, Part, Site};
use crate::cluster::local::with_interface;
use crate::dataplane::egress::{Egress, host_of};
use crate::dataplane::fast_path::MAX_SHORTCUTS;
use crate::dataplane::naming::{KernelNames, bridge_name, vxlan_name};
use crate::dataplane::object::{
    Accelerator, Fdb, Ipv6, Key, Neighbour, Object, Place, Port, Route, Shortcut, Station, SubnetRoute, Veth, VethPeer,
};
use crate::dataplane::{guard, wireguard};
use crate::features::multicast;

/// Everything that the objects of an endpoint depend on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct EndpointInputs {
    pub(super) id: EndpointId,
    pub(super) vni: Vni,
    pub(super) mac: Mac,
    pub(super) addresses: Vec<IpAddr>,
    location: Location,
    /// True if the fast path has an entry for the endpoint.
    shortcut: bool,
    pub(super) access: Option<Box<Access>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Location {
    /// The endpoint has an interface on this host.
    Local(Box<Interface>),
    /// Frames leave through the VXLAN device of this transport, to this VTEP. Only the sending device has entries, so
    /// the other device of a switch cannot send.
    Remote(Transport, Option<IpAddr>),
    /// No frame can reach the endpoint. Its addresses are leased all the same.
    Nowhere,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Interface {
    /// `None`: the interface waits for an engine.
    placement: Option<Placement>,
    /// Addresses with the lengths of their subnets.
    prefixes: Vec<IpNet>,
    mtu: u32,
    /// True if the container may be a router.
    routers: bool,
    fast: bool,
    policed: bool,
    /// True if the container needs the routes for multicast over IPv4.
    multicast: bool,
    /// True if the main table has routes to the subnets. A host gets these routes only from `pontoon expose`.
    has_subnet_routes: bool,
    egress: Option<Egress>,
}

/// Returns the inputs of all endpoints on the networks of this node. ARP gets no answer for a stopped container, so a
/// connection fails as on a bridge. Below [`BLOCKS`], a stopped endpoint keeps its entries: without a majority, this node
/// would not learn of its start.
pub(super) fn inputs(
    site: &Site<'_>,
    egress: Vec<Egress>,
    notes: &mut Vec<String>,
) -> BTreeMap<EndpointId, EndpointInputs> {
    let (state, me) = (site.state, site.node.id);
    let mut egress: BTreeMap<EndpointId, Egress> = egress.into_iter().map(|egress| (egress.endpoint, egress)).collect();
    let (mut all, mut shortcuts) = (BTreeMap::new(), 0);
    // The first entry of an endpoint counts, and local endpoints get their shortcuts first.
    let mut add = |endpoint: &Endpoint, vni, location| {
        all.entry(endpoint.id).or_insert_with(|| {
            let wants = site.fast && location != Location::Nowhere;
            shortcuts += usize::from(wants);
            let (addresses, shortcut) = (endpoint.addresses.clone(), wants && shortcuts <= MAX_SHORTCUTS);
            EndpointInputs { id: endpoint.id, vni, mac: endpoint.mac, addresses, location, shortcut, access: None }
        });
    };
    for endpoint in with_interface(state, me) {
        let Some(network) = state.networks.get(&endpoint.network) else { continue };
        let interface = interface(site, network, endpoint, egress.remove(&endpoint.id));
        add(endpoint, network.vni, Location::Local(Box::new(interface)));
    }
    for network in &site.local {
        let sending = network.transports().sending;
        let can_send = wireguard::vtep(site.node, sending).is_some();
        for endpoint in state.endpoints_of_network(network.id) {
            let vtep = || state.nodes.get(&endpoint.node).and_then(|node| wireguard::vtep(node, sending));
            let is_remote = can_send && endpoint.node != me && (endpoint.is_up() || !state.has_level(BLOCKS));
            add(endpoint, network.vni, if is_remote { Location::Remote(sending, vtep()) } else { Location::Nowhere });
        }
    }
    if let omitted @ 1.. = shortcuts.saturating_sub(MAX_SHORTCUTS) {
        notes.push(format!(
            "the fast path holds {MAX_SHORTCUTS} containers: frames to {omitted} more take the bridge, which is slower"
        ));
    }
    all
}

fn interface(site: &Site<'_>, network: &Network, endpoint: &Endpoint, egress: Option<Egress>) -> Interface {
    let prefix = |address: &IpAddr| {
        let subnet = network.subnets.iter().find(|subnet| subnet.cidr.contains(address))?;
        IpNet::new(*address, subnet.cidr.prefix_len()).ok()
    };
    let of_host = || Some(Placement { sandbox: Sandbox::host(), ifname: site.names.host_link(network.vni) });
    let link = site.state.host_links.get(&(network.id, site.node.id));
    Interface {
        placement: if endpoint.is_host() { of_host() } else { endpoint.placement.clone() },
        prefixes: endpoint.addresses.iter().filter_map(prefix).collect(),
        mtu: network.mtu,
        routers: guard::allows_routers(network),
        fast: site.fast,
        policed: network.is_policed(),
        multicast: multicast::has_routes(network, endpoint),
        has_subnet_routes: !endpoint.is_host() || link.is_some_and(|link| link.exposure.is_some()),
        egress,
    }
}

impl EndpointInputs {
    fn interface(&self) -> Option<&Interface> {
        if let Location::Local(interface) = &self.location { Some(interface) } else { None }
    }

    pub(super) fn sandbox(&self) -> Option<&Sandbox> {
        Some(&self.interface()?.placement.as_ref()?.sandbox)
    }

    pub(super) fn is_offered(&self) -> bool {
        self.interface().is_some_and(|interface| interface.placement.is_none())
    }

    /// Returns whether the objects come with a note about an MTU that is too small for IPv6.
    pub(super) fn has_note(&self) -> bool {
        let Some(Interface { prefixes, mtu, egress, .. }) = self.interface() else { return false };
        let has_ipv6 = |prefix: &IpNet| prefix.addr().is_ipv6();
        *mtu < MIN_MTU_V6 && prefixes.iter().any(has_ipv6)
            || egress.as_ref().is_some_and(|egress| egress.mtu < MIN_MTU_V6 && egress.addresses.keys().any(has_ipv6))
    }

    pub(super) fn objects(&self, names: &KernelNames) -> Part {
        let (mut part, &Self { vni, mac, .. }) = (Part::default(), self);
        guard::add_leases(part.table(Key::Guard), (vni, mac, &self.addresses));
        let (port, local) = match self.location {
            Location::Nowhere => return part,
            Location::Local(ref interface) => {
                self.add_interface(&mut part, names, interface);
                (names.port(false, self.id), true)
            }
            Location::Remote(transport, vtep) => {
                if vtep.is_some() {
                    part.insert(Object::Fdb(Fdb { vni, transport, mac, vtep, on_bridge: true }));
                    let neighbour = |&address| Object::Neighbour(Neighbour { vni, transport, address, mac });
                    part.objects.extend(self.addresses.iter().map(neighbour));
                }
                (vxlan_name(vni, transport), false)
            }
        };
        if let Some(access) = &self.access {
            access.add(part.table(Key::Guard), local.then_some(&port), (vni, mac, &self.addresses));
        }
        part.objects.extend(self.shortcut.then_some(Object::Shortcut(Shortcut { vni, mac, port, local })));
        part
    }

    fn add_interface(&self, part: &mut Part, names: &KernelNames, interface: &Interface) {
        let (&Self { id, vni, mac, .. }, mtu, placement) = (self, interface.mtu, interface.placement.as_ref());
        let (name, policed) = (names.port(false, id), interface.policed);
        guard::add_port(part.table(Key::Guard), &name, (vni, mac, &self.addresses), interface.routers);
        let is_link = self.sandbox().is_some_and(Sandbox::is_host);
        if is_link {
            guard::mark_host_port(part.table(Key::Guard), &name);
        }
        // A policy tells a host's processes from outside clients by their addresses, which the fast path's verdicts lack.
        if interface.fast && !(is_link && policed) {
            let (port, addresses) = (name.clone(), self.addresses.iter().copied().collect());
            part.insert(Object::Accelerator(Accelerator {
                vni,
                port,
                mac: Some(mac),
                addresses,
                policed,
                link_mask: is_link.then(|| netmask(&interface.prefixes)),
                attached: true,
            }));
        }
        let ifname = placement.map_or_else(|| names.offer(id), |at| at.ifname.clone());
        let peer = Some(VethPeer { ifname, mac, mtu, up: placement.is_some(), ipv6: ipv6(self.addresses.iter(), mtu) });
        let (peer, offer) = if placement.is_some() { (peer, None) } else { (None, peer) };
        let up = !self.access.as_deref().is_some_and(Access::is_closed);
        let (port, sandbox) = (Port { up, ..port(name, bridge_name(vni), mtu, false) }, self.sandbox().cloned());
        part.insert(Object::Veth(Box::new(Veth { endpoint: id, network: Some(vni), sandbox, port, peer, offer })));
        let Some(Placement { sandbox, ifname }) = placement else { return };
        for prefix in &interface.prefixes {
            part.add_address((Place::Sandbox(sandbox.clone()), ifname), *prefix, Some(id), mtu);
        }
        if !interface.has_subnet_routes {
            part.objects.retain(|object| !matches!(object, Object::SubnetRoute(_)));
        }
        for subnet in multicast::ROUTES.into_iter().filter(|_| interface.multicast) {
            let (place, ifname) = (Place::Sandbox(sandbox.clone()), ifname.clone());
            part.insert(Object::SubnetRoute(SubnetRoute { place, ifname, subnet, source: None, endpoint: Some(id) }));
        }
        interface.egress.iter().for_each(|egress| add_egress(part, names, egress));
    }
}

/// Returns the netmask of the IPv4 subnet, or that of a single address.
fn netmask(prefixes: &[IpNet]) -> Ipv4Addr {
    let mask = |prefix: &IpNet| if let IpNet::V4(prefix) = prefix { Some(prefix.netmask()) } else { None };
    prefixes.iter().find_map(mask).unwrap_or(Ipv4Addr::BROADCAST)
}

/// Returns a port of a bridge. The gateway bridge isolates its ports, and has static entries for them.
fn port(name: String, bridge: String, mtu: u32, egress: bool) -> Port {
    Port {
        name,
        bridge: Some(bridge),
        isolated: egress,
        learning: !egress,
        altered: false,
        mtu,
        silent: true,
        up: true,
    }
}

fn add_egress(part: &mut Part, names: &KernelNames, egress: &Egress) {
    let Egress { endpoint, mac, mtu, placement: Placement { ref sandbox, ref ifname }, .. } = *egress;
    let is_possible = |address: &IpAddr| address.is_ipv4() || mtu >= MIN_MTU_V6;
    let addresses: BTreeSet<IpAddr> = egress.addresses.values().copied().filter(is_possible).collect();
    part.insert(Object::Veth(Box::new(Veth {
        endpoint,
        network: None,
        sandbox: Some(sandbox.clone()),
        port: port(names.port(true, endpoint), names.gateway.clone(), mtu, true),
        peer: Some(VethPeer { ifname: ifname.clone(), mac, mtu, up: true, ipv6: ipv6(addresses.iter(), mtu) }),
        offer: None,
    })));
    let port = names.port(true, endpoint);
    part.insert(Object::Station(Station { endpoint, sandbox: Some(sandbox.clone()), port, mac: Some(mac), addresses }));
    for (&subnet, &address) in &egress.addresses {
        if let Ok(prefix) = IpNet::new(address, subnet.prefix_len()) {
            part.add_address((Place::Sandbox(sandbox.clone()), ifname), prefix, Some(endpoint), mtu);
        }
        let family = Family::of(address);
        let route = Route {
            sandbox: sandbox.clone(),
            family,
            metric: Route::metric_of(family) + egress.added_metric,
            ifname: ifname.clone(),
            gateway: host_of(subnet, 1),
            foreign: false,
            endpoint: Some(endpoint),
        };
        part.objects.extend(is_possible(&address).then_some(Object::Route(route)));
    }
}

/// Returns the IPv6 mode of an interface with these addresses and this MTU.
fn ipv6<'a>(mut addresses: impl Iterator<Item = &'a IpAddr>, mtu: u32) -> Ipv6 {
    if mtu >= MIN_MTU_V6 && addresses.any(IpAddr::is_ipv6) { Ipv6::Static } else { Ipv6::Off }
}

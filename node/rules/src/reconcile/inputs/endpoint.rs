//! Objects of an endpoint: the interfaces of a container on this host, or the entries that lead to another host.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use ipnet::IpNet;
use pontoon_model::encryption::Transport;
use pontoon_model::id::{EndpointId, Mac, Vni};
use pontoon_model::level::BLOCKS;
use pontoon_model::object::{Endpoint, Family, Network, Placement, Sandbox};
use pontoon_model::owner::Owner;
use pontoon_model::policy::PolicyMode;

use super::access::Access;
use super::{MIN_MTU_V6, Part, Site};
use crate::cluster::local::with_interface;
use crate::cluster::notice::Notice;
use crate::containers::single::{self, Rival};
use crate::dataplane::fast_path::MAX_SHORTCUTS;
use crate::dataplane::gateway::{Egress, attached_interface, gateway_mtu, host_of};
use crate::dataplane::guard::EndpointIdentity;
use crate::dataplane::naming::{KernelNames, bridge_name, vxlan_name};
use crate::dataplane::object::{
    Accelerator, Fdb, Ipv6, Key, Neighbour, Object, Place, Port, Route, Shortcut, Station, SubnetRoute, Veth, VethPeer,
};
use crate::dataplane::{guard, wireguard};
use crate::features::{multicast, one_interface};

/// Inputs by endpoint. The inputs of successive states share the unchanged entries.
pub(super) type Endpoints = BTreeMap<EndpointId, Arc<EndpointInputs>>;

/// Everything that the objects of an endpoint depend on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct EndpointInputs {
    pub(super) id: EndpointId,
    pub(super) vni: Vni,
    pub(super) mac: Mac,
    pub(super) addresses: Vec<IpAddr>,
    location: Location,
    /// True if the fast path has room for the endpoint.
    has_shortcut: bool,
    /// True if the location depends on other endpoints: on rivals, on spares, or on those in the same sandbox.
    is_linked: bool,
    /// `None`: the network has neither a policy nor multicast.
    pub(super) access: Option<Box<Access>>,
    /// Routes to the former addresses outside the subnets.
    pub(super) former_routes: Vec<SubnetRoute>,
}

/// Destination of this node's frames to an endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Location {
    /// The endpoint has an interface on this host.
    Local(Box<Interface>),
    /// Frames leave through the VXLAN device of this transport, to this VTEP. Only the sending device has entries, so
    /// the other device of a switch cannot send.
    Remote { transport: Transport, vtep: Option<IpAddr> },
    /// No frame can reach the endpoint. Its addresses are leased all the same.
    Nowhere,
}

/// Overlay interface of an endpoint on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Interface {
    /// `None`: the interface waits for an engine.
    placement: Option<Placement>,
    /// Addresses with the lengths of their subnets.
    prefixes: Vec<IpNet>,
    mtu: u32,
    /// True if the container waits for a rival. Its port is down, which also ends its open connections.
    waits: bool,
    /// The container's IPv6 switch according to the state. `None`: the daemon itself sets the switch.
    ipv6_off: Option<bool>,
    /// True if the container may be a router.
    may_route: bool,
    /// True if the network takes the fast path.
    has_fast_path: bool,
    /// Mode of the network's policy.
    policy: PolicyMode,
    /// True if the container needs the routes for multicast over IPv4.
    has_multicast_routes: bool,
    /// True if the main table has routes to the subnets. A host gets these routes only from `pontoon expose`.
    has_subnet_routes: bool,
    /// The container's second interface, on the gateway bridge.
    egress: Option<Egress>,
    /// True if the sandbox has one such interface for both families, which may belong to another endpoint.
    shares_egress: bool,
    /// True if a new `egress` becomes an outer port.
    wants_outer_port: bool,
}

/// Returns the inputs of all endpoints on the networks of this node.
pub(super) fn inputs(site: &Site<'_>, notes: &mut Vec<Notice>) -> Endpoints {
    let mut collector = Collector::new(site, Endpoints::new());

    // Local endpoints come first, so that they get their shortcuts before the map is full.
    for endpoint in with_interface(site.state, site.node.id) {
        collector.add_local(endpoint);
    }
    for network in &site.local_networks {
        for endpoint in site.state.endpoints_of_network(network.id) {
            collector.add_other(endpoint, network);
        }
    }

    let omitted = collector.wanted_shortcuts.saturating_sub(MAX_SHORTCUTS);
    if omitted > 0 {
        notes.push(Notice::without_cure(format!(
            "the fast path holds {MAX_SHORTCUTS} containers: frames to {omitted} more take the bridge, which is \
             slower"
        )));
    }

    collector.inputs
}

/// Returns the result of [`inputs`] from the `earlier` result for the same networks, nodes and facts. Derives only the
/// `changed` endpoints, and those that depend on others. `None`: the result needs a look at all endpoints.
pub(super) fn renewed(site: &Site<'_>, earlier: &Endpoints, mut changed: BTreeSet<EndpointId>) -> Option<Endpoints> {
    let state = site.state;
    let mut collector = Collector::new(site, earlier.clone());

    let may_get_outer_port = |known: &EndpointInputs| !collector.wanting.is_empty() && known.egress().is_some();
    let dependent = earlier.values().filter(|known| known.depends_on_others() || may_get_outer_port(known));
    changed.extend(dependent.map(|known| known.id).chain(collector.shared_egress.keys().copied()));

    // The order of all endpoints decides on the last shortcuts, and on the spare that gets an interface.
    let endpoints = || changed.iter().filter_map(|id| state.endpoints.get(id));
    if earlier.len() + changed.len() > MAX_SHORTCUTS || endpoints().any(Endpoint::is_spare) {
        return None;
    }

    for id in &changed {
        collector.inputs.remove(id);
    }
    for endpoint in endpoints() {
        if endpoint.node == site.node.id && endpoint.is_up() {
            collector.add_local(endpoint);
        } else if let Some(network) = site.local_networks.iter().find(|network| network.id == endpoint.network) {
            collector.add_other(endpoint, network);
        }
    }
    Some(collector.inputs)
}

/// Collects the inputs of endpoints, and gives shortcuts to the first [`MAX_SHORTCUTS`] reachable endpoints.
struct Collector<'a> {
    site: &'a Site<'a>,
    /// Shared interfaces on the gateway bridge, by the endpoint that has the interface.
    shared_egress: BTreeMap<EndpointId, &'a Egress>,
    /// The result of [`one_interface::wanting_sandboxes`].
    wanting: BTreeSet<(&'a String, Family)>,
    /// Number of endpoints that need a shortcut. The number can exceed the maximum.
    wanted_shortcuts: usize,
    inputs: Endpoints,
}

impl<'a> Collector<'a> {
    fn new(site: &'a Site<'a>, inputs: Endpoints) -> Self {
        Self {
            site,
            shared_egress: site.shared_egress.iter().map(|egress| (egress.endpoint, egress)).collect(),
            wanting: one_interface::wanting_sandboxes(site.state, site.node.id),
            wanted_shortcuts: 0,
            inputs,
        }
    }

    /// Adds an endpoint with an interface on this host.
    fn add_local(&mut self, endpoint: &Endpoint) {
        let site = self.site;
        let Some(network) = site.state.networks.get(&endpoint.network) else { return };

        let shared = self.shared_egress.get(&endpoint.id).copied().cloned();
        let egress = shared.or_else(|| attached_interface(site.node, endpoint, gateway_mtu(site.facts)));
        let interface = interface(site, network, endpoint, egress, &self.wanting);
        self.add(endpoint, network.vni, Location::Local(Box::new(interface)));
    }

    /// Adds an endpoint without an interface on this host.
    fn add_other(&mut self, endpoint: &Endpoint, network: &Network) {
        let Site { state, node, .. } = *self.site;
        let transport = network.transports().sending;
        let can_send = endpoint.node != node.id && wireguard::vtep(node, transport).is_some();

        // ARP gets no answer for a stopped container, so a connection fails as on a bridge. Below the level `BLOCKS`, a
        // stopped endpoint keeps its entries: without a majority, this node would miss its start.
        let is_remote = can_send && (endpoint.is_up() || !state.has_level(BLOCKS));
        // The host of a waiting container may not know yet that a rival serves.
        let location = if is_remote && !single::waits(state, endpoint) {
            let vtep = state.nodes.get(&endpoint.node).and_then(|node| wireguard::vtep(node, transport));
            Location::Remote { transport, vtep }
        } else {
            Location::Nowhere
        };
        self.add(endpoint, network.vni, location);
    }

    /// Adds an endpoint, unless an earlier call has added the endpoint.
    fn add(&mut self, endpoint: &Endpoint, vni: Vni, location: Location) {
        let Entry::Vacant(entry) = self.inputs.entry(endpoint.id) else { return };

        let wants_shortcut = self.site.has_fast_path && location != Location::Nowhere;
        if wants_shortcut {
            self.wanted_shortcuts += 1;
        }

        let is_rival = Rival::of(self.site.state, endpoint).is_some();
        entry.insert(Arc::new(EndpointInputs {
            id: endpoint.id,
            vni,
            mac: endpoint.mac,
            addresses: endpoint.addresses.clone(),
            location,
            has_shortcut: wants_shortcut && self.wanted_shortcuts <= MAX_SHORTCUTS,
            is_linked: is_rival || endpoint.is_spare() || self.shared_egress.contains_key(&endpoint.id),
            access: None,
            former_routes: Vec::new(),
        }));
    }
}

/// `wanting`: the result of [`one_interface::wanting_sandboxes`].
fn interface(
    site: &Site<'_>,
    network: &Network,
    endpoint: &Endpoint,
    egress: Option<Egress>,
    wanting: &BTreeSet<(&String, Family)>,
) -> Interface {
    let placement = if endpoint.is_host() {
        Some(Placement { sandbox: Sandbox::host(), ifname: site.names.host_link(network.vni) })
    } else {
        endpoint.placement.clone()
    };

    let host_link = site.state.host_links.get(&(network.id, site.node.id));
    let is_exposed = host_link.is_some_and(|link| link.exposure.is_some());

    let has_switch = endpoint.owner() == Owner::Engine && endpoint.addresses.iter().any(IpAddr::is_ipv6);

    // The ports of `-p` need the first family of the gateway interface.
    let wants_outer_port = egress.as_ref().is_some_and(|Egress { placement, addresses, .. }| {
        addresses.values().next().is_some_and(|first| wanting.contains(&(&placement.sandbox.key, Family::of(*first))))
    });

    Interface {
        ipv6_off: (has_switch && placement.is_some()).then_some(endpoint.ipv6_off),
        placement,
        prefixes: endpoint.addresses.iter().filter_map(|address| with_prefix_len(*address, network)).collect(),
        mtu: network.mtu,
        waits: single::waits(site.state, endpoint),
        may_route: guard::allows_routers(network),
        has_fast_path: site.has_fast_path,
        policy: network.policy(),
        has_multicast_routes: multicast::has_routes(network, endpoint),
        has_subnet_routes: !endpoint.is_host() || is_exposed,
        egress,
        shares_egress: endpoint.egress_host.is_some(),
        wants_outer_port,
    }
}

/// Returns an address with the prefix length of its subnet. `None`: no subnet of the network has the address.
fn with_prefix_len(address: IpAddr, network: &Network) -> Option<IpNet> {
    let subnet = network.subnets.iter().find(|subnet| subnet.cidr.contains(&address))?;
    IpNet::new(address, subnet.cidr.prefix_len()).ok()
}

impl EndpointInputs {
    fn interface(&self) -> Option<&Interface> {
        if let Location::Local(interface) = &self.location { Some(interface) } else { None }
    }

    fn identity(&self) -> EndpointIdentity<'_> {
        EndpointIdentity { vni: self.vni, mac: self.mac, addresses: &self.addresses }
    }

    /// Returns whether a change of another endpoint can change these inputs, apart from the access.
    fn depends_on_others(&self) -> bool {
        self.is_linked || self.wants_outer_port() || !self.former_routes.is_empty()
    }

    /// Returns the container's interface on the gateway bridge, if this endpoint has that interface.
    pub(super) fn egress(&self) -> Option<&Egress> {
        self.interface()?.egress.as_ref()
    }

    /// Returns whether the endpoint has a port on this host that must stay down.
    fn is_closed(&self) -> bool {
        let lacks_policy = self.access.as_deref().is_some_and(Access::is_closed);
        self.interface().is_some_and(|interface| interface.waits || lacks_policy)
    }

    /// Returns the sandbox on this host that has the endpoint's interface.
    pub(super) fn sandbox(&self) -> Option<&Sandbox> {
        Some(&self.interface()?.placement.as_ref()?.sandbox)
    }

    /// Returns whether the state says that the container has switched IPv6 off. `None`: the container has no say.
    pub(super) fn ipv6_off(&self) -> Option<bool> {
        self.interface()?.ipv6_off
    }

    /// Returns whether the endpoint belongs to podman or CNI, and its network has a way out.
    pub(super) fn shares_egress(&self) -> bool {
        self.interface().is_some_and(|interface| interface.shares_egress)
    }

    /// Returns whether a new port of the endpoint on the gateway bridge is an outer port.
    pub(super) fn wants_outer_port(&self) -> bool {
        self.interface().is_some_and(|interface| interface.wants_outer_port)
    }

    /// Returns whether the endpoint's interface waits for an engine.
    pub(super) fn is_offered(&self) -> bool {
        self.interface().is_some_and(|interface| interface.placement.is_none())
    }

    /// Returns whether the objects come with a note about an MTU that is too small for IPv6.
    pub(super) fn has_note(&self) -> bool {
        let Some(Interface { prefixes, mtu, egress, .. }) = self.interface() else { return false };
        let is_ipv6 = |prefix: &IpNet| prefix.addr().is_ipv6();

        (*mtu < MIN_MTU_V6 && prefixes.iter().any(is_ipv6))
            || egress.as_ref().is_some_and(|egress| egress.mtu < MIN_MTU_V6 && egress.addresses.keys().any(is_ipv6))
    }

    /// Derives the objects of the endpoint, and its elements in the guard table.
    pub(super) fn objects(&self, names: &KernelNames) -> Part {
        let Self { vni, mac, .. } = *self;

        let mut part = Part::default();
        guard::add_leases(part.table(Key::Guard), self.identity());

        // The port of the bridge through which frames to the endpoint leave.
        let port = match self.location {
            Location::Nowhere => return part,
            Location::Local(ref interface) => {
                self.add_interface(&mut part, names, interface);
                names.port(false, self.id)
            }
            Location::Remote { transport, vtep } => {
                let device = vxlan_name(vni, transport);
                if vtep.is_some() {
                    if transport == Transport::Plain {
                        guard::add_remote(part.table(Key::Guard), &device, mac);
                    }
                    part.insert(Object::Fdb(Fdb { vni, transport, mac, vtep, on_bridge: true }));
                    for &address in &self.addresses {
                        part.insert(Object::Neighbour(Neighbour { vni, transport, address, mac }));
                    }
                }
                device
            }
        };
        let local = self.interface().is_some();

        if let Some(access) = &self.access {
            access.add(part.table(Key::Guard), local.then_some(&port), self.identity());
        }

        // A shortcut leads past the port, also while the port is down.
        if self.has_shortcut && !self.is_closed() {
            part.insert(Object::Shortcut(Shortcut { vni, mac, port, local }));
        }
        part
    }

    /// Adds the objects of an endpoint on this host.
    fn add_interface(&self, part: &mut Part, names: &KernelNames, interface: &Interface) {
        let port_name = names.port(false, self.id);
        let is_host_link = self.sandbox().is_some_and(Sandbox::is_host);

        guard::add_port(part.table(Key::Guard), &port_name, self.identity(), interface.may_route);
        if is_host_link {
            guard::mark_host_port(part.table(Key::Guard), &port_name);
        }

        // A policy distinguishes a host's processes from outside clients by their addresses. The verdicts of the fast
        // path lack these addresses.
        let policed = interface.policy != PolicyMode::Off;
        if interface.has_fast_path && !(is_host_link && policed) {
            part.insert(Object::Accelerator(Accelerator {
                vni: self.vni,
                port: port_name.clone(),
                mac: Some(self.mac),
                addresses: self.addresses.iter().copied().collect(),
                policed,
                enforced: interface.policy == PolicyMode::Enforce,
                link_mask: is_host_link.then(|| netmask(&interface.prefixes)),
                attached: true,
            }));
        }

        part.insert(Object::Veth(Box::new(self.veth(names, interface, port_name))));

        // An interface that waits for an engine gets no addresses and no routes.
        if let Some(placement) = &interface.placement {
            self.add_addresses_and_routes(part, interface, placement);
            if let Some(egress) = &interface.egress {
                add_egress(part, names, egress);
            }
        }
    }

    /// Returns the veth pair between the overlay bridge and the container.
    fn veth(&self, names: &KernelNames, interface: &Interface, port_name: String) -> Veth {
        let mtu = interface.mtu;
        let container_end =
            |ifname, up| VethPeer { ifname, mac: self.mac, mtu, up, ipv6: ipv6_mode(self.addresses.iter(), mtu) };

        let mut veth = Veth {
            endpoint: self.id,
            network: Some(self.vni),
            sandbox: self.sandbox().cloned(),
            port: Port { up: !self.is_closed(), ..port(port_name, bridge_name(self.vni), mtu, false) },
            peer: None,
            offer: None,
        };
        match &interface.placement {
            Some(placement) => veth.peer = Some(container_end(placement.ifname.clone(), true)),
            None => veth.offer = Some(container_end(names.offer(self.id), false)),
        }
        veth
    }

    /// Adds the addresses and the routes of the overlay interface.
    fn add_addresses_and_routes(&self, part: &mut Part, interface: &Interface, placement: &Placement) {
        let Placement { sandbox, ifname } = placement;

        for prefix in &interface.prefixes {
            part.add_address(Place::Sandbox(sandbox.clone()), ifname, *prefix, Some(self.id), interface.mtu);
        }
        if !interface.has_subnet_routes {
            part.objects.retain(|object| !matches!(object, Object::SubnetRoute(_)));
        }

        if interface.has_multicast_routes {
            for subnet in multicast::ROUTES {
                part.insert(Object::SubnetRoute(SubnetRoute {
                    place: Place::Sandbox(sandbox.clone()),
                    ifname: ifname.clone(),
                    subnet,
                    source: None,
                    endpoint: Some(self.id),
                }));
            }
        }
    }
}

/// Returns the netmask of the IPv4 subnet, or that of a single address.
fn netmask(prefixes: &[IpNet]) -> Ipv4Addr {
    let netmask = prefixes.iter().find_map(|prefix| match prefix {
        IpNet::V4(prefix) => Some(prefix.netmask()),
        IpNet::V6(_) => None,
    });
    netmask.unwrap_or(Ipv4Addr::BROADCAST)
}

/// Returns a port of a bridge. The gateway bridge isolates its ports, and has static entries for them.
fn port(name: String, bridge: String, mtu: u32, is_on_gateway: bool) -> Port {
    Port {
        name,
        bridge: Some(bridge),
        isolated: is_on_gateway,
        learning: !is_on_gateway,
        altered: false,
        mtu,
        silent: true,
        up: true,
    }
}

/// Adds a container's interface on the gateway bridge, with its permanent entries, addresses and default routes.
fn add_egress(part: &mut Part, names: &KernelNames, egress: &Egress) {
    let Egress { endpoint, mac, mtu, .. } = *egress;
    let Placement { sandbox, ifname } = &egress.placement;

    let fits_mtu = |address: &IpAddr| address.is_ipv4() || mtu >= MIN_MTU_V6;
    let addresses: BTreeSet<IpAddr> = egress.addresses.values().copied().filter(fits_mtu).collect();
    let port_name = names.port(true, endpoint);

    part.insert(Object::Veth(Box::new(Veth {
        endpoint,
        network: None,
        sandbox: Some(sandbox.clone()),
        port: Port { isolated: egress.isolated, ..port(port_name.clone(), names.gateway.clone(), mtu, true) },
        peer: Some(VethPeer { ifname: ifname.clone(), mac, mtu, up: true, ipv6: ipv6_mode(addresses.iter(), mtu) }),
        offer: None,
    })));
    part.insert(Object::Station(Station {
        endpoint,
        sandbox: Some(sandbox.clone()),
        port: port_name,
        mac: Some(mac),
        addresses,
    }));

    for (&subnet, &address) in &egress.addresses {
        // For an address that does not fit the MTU, this call adds a note instead.
        if let Ok(prefix) = IpNet::new(address, subnet.prefix_len()) {
            part.add_address(Place::Sandbox(sandbox.clone()), ifname, prefix, Some(endpoint), mtu);
        }

        if fits_mtu(&address) {
            let family = Family::of(address);
            part.insert(Object::Route(Route {
                sandbox: sandbox.clone(),
                family,
                metric: Route::metric_of(family) + egress.added_metric,
                ifname: ifname.clone(),
                gateway: host_of(subnet, 1),
                foreign: false,
                endpoint: Some(endpoint),
            }));
        }
    }
}

/// Returns the IPv6 mode of an interface with these addresses and this MTU.
fn ipv6_mode<'a>(mut addresses: impl Iterator<Item = &'a IpAddr>, mtu: u32) -> Ipv6 {
    if mtu >= MIN_MTU_V6 && addresses.any(IpAddr::is_ipv6) { Ipv6::Static } else { Ipv6::Off }
}

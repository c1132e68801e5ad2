//! Observation of Pontoon's objects in the kernel.

mod read;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use netlink_packet_route::link::{InfoBridge, InfoBridgePort, InfoData, InfoKind, InfoVxlan};
use pontoon_rules::dataplane::desired::Desired;
use pontoon_rules::dataplane::gateway::host_of;
use pontoon_rules::dataplane::naming::{KernelNames, bridge_named, vxlan_named};
use pontoon_rules::dataplane::object::{
    Address, Bridge, BridgeUse, Fdb, Flood, Ipv6, Key, Neighbour, Object, Place, Port, Route, Station, SubnetRoute,
    TunnelRoute, Veth, VethPeer, Vxlan, VxlanSettings, WireGuard, slot_named,
};
use pontoon_rules::dataplane::observed::{Observed, SandboxState};
use pontoon_rules::dataplane::outer::{docker_port_of, inner_end};
use pontoon_store::model::encryption::{Slot, Transport, TunnelKey};
use pontoon_store::model::id::{EndpointId, Mac, Vni};
use pontoon_store::model::object::Sandbox;
use pontoon_store::rt::wall_clock;

use self::read::Links;
use super::address::{self, SeenAddress, SeenRoute};
use super::error::KernelError;
use super::facts::is_on_link;
use super::fast_path::FastPath;
use super::link::{ANY_INDEX, Link, sends_checksums};
use super::neighbour::SeenNeighbour;
use super::netns::{self, Namespace};
use super::socket::Netlink;
use super::wireguard::{SeenPeer, WireGuardSocket};

/// Our interfaces in a namespace, by index.
type Interfaces = BTreeMap<u32, OwnInterface>;

/// Interface that we have created.
struct OwnInterface {
    name: String,
    /// `None`: the gateway bridge.
    endpoint: Option<EndpointId>,
}

/// Endpoints that this daemon has given to the peers. The kernel replaces an endpoint when its peer roams.
pub(super) type PeerEndpoints = BTreeMap<(Slot, TunnelKey), Option<SocketAddr>>;

/// Our end of a veth pair. The observation of the sandbox adds the other end.
struct VethEnd {
    veth: Veth,
    link: Link,
}

impl VethEnd {
    fn leads_to(&self, sandbox: &Sandbox) -> bool {
        // An outer port belongs to a sandbox, but ends in our namespace.
        self.veth.sandbox.as_ref() == Some(sandbox) && self.veth.offer.is_none()
    }
}

/// Collects the observed objects, namespace by namespace.
pub(super) struct Collector<'a> {
    names: &'a KernelNames,
    desired: &'a Desired,
    observed: Observed,
    veths: Vec<VethEnd>,
    /// WireGuard devices whose keys are not observed yet.
    devices: Vec<(Slot, Link)>,
}

impl<'a> Collector<'a> {
    pub(super) fn new(names: &'a KernelNames, desired: &'a Desired) -> Self {
        Self { names, desired, observed: Observed::default(), veths: Vec::new(), devices: Vec::new() }
    }

    /// Adds an object that the caller has observed.
    pub(super) fn insert(&mut self, object: Object) {
        self.observed.insert(object);
    }

    /// Returns whether our gateway bridge was found.
    pub(super) fn has_gateway(&self) -> bool {
        self.observed.objects.contains_key(&Key::Bridge(BridgeUse::Gateway))
    }

    /// Observes our own namespace. `checksums`: the daemon's option for the VXLAN devices.
    pub(super) fn overlay(
        &mut self,
        netlink: &mut Netlink,
        fast_path: Option<&mut FastPath>,
        checksums: bool,
    ) -> Result<(), KernelError> {
        let only = self.desired.extent.lookups();
        let links = Links::read(netlink, &Place::Overlay, only.map(|keys| read::link_names(self.names, keys, false)))?;

        let mut vxlans = BTreeMap::new();
        for link in links.by_index.values() {
            if let Some(vni) = bridge_named(&link.name) {
                self.insert(Object::Bridge(bridge(link, BridgeUse::Overlay(vni))));
            } else if let Some(mut vxlan) = vxlan(link, &links) {
                // The kernel cannot change the checksums of a device. With `misses`, the plan creates the device again.
                vxlan.tunnel.misses |= has_checksums(link) != sends_checksums(&vxlan, checksums);
                vxlans.insert(link.index, (vxlan.vni, vxlan.transport));
                self.insert(Object::Vxlan(vxlan));
            } else if let Some(slot) = slot_named(&link.name).filter(|_| link.is(&InfoKind::Wireguard)) {
                self.devices.push((slot, link.clone()));
            } else if let Some(endpoint) = self.names.endpoint_of_port(false, &link.name) {
                self.add_veth(link, &links, endpoint, false);
            }
        }

        let entries = read::entries(netlink, &links, self.desired, None)
            .map_err(KernelError::netlink("list the neighbours in our namespace"))?;
        if let Some(fast_path) = fast_path {
            for object in fast_path.observe(netlink, &links.by_index, &entries, only)? {
                self.insert(object);
            }
        }
        self.add_vxlan_entries(&vxlans, entries);

        // Only the WireGuard devices should have addresses. The kernel would answer in place of a container.
        let addresses = address::list(netlink).map_err(KernelError::netlink("list the addresses in our namespace"))?;
        for SeenAddress { index, address, broadcast, .. } in addresses {
            let Some(link) = links.by_index.get(&index) else { continue };
            if link.loopback || is_on_link(address) {
                continue;
            }
            let ifname = link.name.clone();
            self.insert(Object::Address(Address { place: Place::Overlay, ifname, address, broadcast, endpoint: None }));
        }
        Ok(())
    }

    /// Observes the WireGuard devices that [`Self::overlay`] has found, with their peers and routes.
    pub(super) fn tunnels(
        &mut self,
        overlay: &mut Namespace,
        endpoints: &mut PeerEndpoints,
    ) -> Result<(), KernelError> {
        let before = std::mem::take(endpoints);
        if self.devices.is_empty() {
            return Ok(());
        }

        let socket = overlay.enter(WireGuardSocket::open)?;
        let now = wall_clock();
        let routes = address::list_routes(&mut overlay.netlink, None)
            .map_err(KernelError::netlink("list the routes in our namespace"))?;

        for (slot, Link { index, name, mtu, up, .. }) in std::mem::take(&mut self.devices) {
            let device = socket.device(slot)?;
            self.insert(Object::WireGuard(WireGuard { slot, key: device.key, port: device.port, mtu, up }));

            for (key, SeenPeer { mut peer, session }) in device.peers {
                // After a start, the daemon assumes that a peer has got its desired endpoint.
                let configured =
                    match (before.get(&(slot, key)), self.desired.objects.get(&Key::WireGuardPeer(slot, key))) {
                        (Some(configured), _) => *configured,
                        (None, Some(Object::WireGuardPeer(wanted))) => wanted.endpoint,
                        (None, _) => None,
                    };
                endpoints.insert((slot, key), configured);
                peer.endpoint = session.observed_endpoint(configured, now);
                self.insert(Object::WireGuardPeer(Box::new(peer)));
            }

            let ours = routes.iter().filter(|route| route.ours && route.index == Some(index));
            for to in ours.filter_map(|route| route.destination).filter(|to| to.prefix_len() == to.max_prefix_len()) {
                self.insert(Object::TunnelRoute(TunnelRoute { to: to.addr(), slot }));
            }

            let device = Interfaces::from([(index, OwnInterface { name, endpoint: None })]);
            self.add_subnet_routes(&Place::Overlay, &device, &routes);
        }
        Ok(())
    }

    /// Adds the forwarding entries, flood entries and neighbours of the VXLAN devices. `vxlans`: the devices by index.
    fn add_vxlan_entries(&mut self, vxlans: &BTreeMap<u32, (Vni, Transport)>, entries: BTreeSet<SeenNeighbour>) {
        // One object has the entry of the device and the entry of its bridge.
        let mut fdb = BTreeMap::new();

        for entry in entries {
            let Some(&(vni, transport)) = vxlans.get(&entry.index()) else { continue };
            let empty = |mac| Fdb { vni, transport, mac, vtep: None, on_bridge: false };
            match entry {
                SeenNeighbour::Tunnel { mac, vtep, .. } => {
                    fdb.entry((vni, transport, mac)).or_insert(empty(mac)).vtep = Some(vtep);
                }
                SeenNeighbour::Static { mac, .. } => {
                    fdb.entry((vni, transport, mac)).or_insert(empty(mac)).on_bridge = true;
                }
                SeenNeighbour::Flood { vtep, .. } => self.insert(Object::Flood(Flood { vni, transport, vtep })),
                SeenNeighbour::Own { .. } => {}
                SeenNeighbour::Neighbour { address, mac, .. } => {
                    self.insert(Object::Neighbour(Neighbour { vni, transport, address, mac }));
                }
            }
        }

        for entry in fdb.into_values() {
            self.insert(Object::Fdb(entry));
        }
    }

    /// Observes the host's namespace.
    pub(super) fn host(&mut self, netlink: &mut Netlink) -> Result<(), KernelError> {
        let only = self.desired.extent.lookups().map(|keys| read::link_names(self.names, keys, true));
        let links = Links::read(netlink, &Place::Host, only)?;
        for link in links.by_index.values() {
            if let Some(endpoint) = self.names.endpoint_of_port(true, &link.name)
                && link.is(&InfoKind::Veth)
            {
                self.add_veth(link, &links, endpoint, true);
            }
        }

        let is_gateway = |link: &&Link| link.name == self.names.gateway && link.is_bridge_of(self.names.group());
        match links.by_index.values().find(is_gateway) {
            Some(gateway) => self.add_gateway(netlink, &links, gateway),
            None => Ok(()),
        }
    }

    /// Adds the gateway bridge with its addresses, routes and static entries.
    fn add_gateway(&mut self, netlink: &mut Netlink, links: &Links, gateway: &Link) -> Result<(), KernelError> {
        let entries = read::entries(netlink, links, self.desired, Some(gateway))
            .map_err(KernelError::netlink("list the host's neighbours"))?;
        let local_entry = SeenNeighbour::Own { index: gateway.index, mac: mac_of(gateway) };
        let lacks_local_fdb_entry = gateway.up && !entries.contains(&local_entry);
        self.insert(Object::Bridge(Bridge { deaf: lacks_local_fdb_entry, ..bridge(gateway, BridgeUse::Gateway) }));

        let mut addresses =
            address::list_on(netlink, gateway.index).map_err(KernelError::netlink("list the host's addresses"))?;
        // Kernels before 5.18 keep no protocol number. Each first address of a subnet then counts as ours.
        if !addresses.iter().any(|seen| seen.ours) {
            for seen in &mut addresses {
                seen.ours = host_of(seen.address, 1) == Some(seen.address.addr());
            }
        }
        let routes = address::list_routes(netlink, Some(gateway.index))
            .map_err(KernelError::netlink("list the host's routes"))?;

        let ours = Interfaces::from([(gateway.index, OwnInterface { name: gateway.name.clone(), endpoint: None })]);
        self.add_addresses(&Place::Host, &ours, addresses);
        self.add_subnet_routes(&Place::Host, &ours, &routes);
        self.add_stations(gateway.index, &entries);
        Ok(())
    }

    /// Adds the static forwarding entries and neighbours of the containers that are connected to the gateway bridge.
    fn add_stations(&mut self, gateway: u32, entries: &BTreeSet<SeenNeighbour>) {
        let mut mac_of_port = BTreeMap::new();
        let mut addresses_of_mac = BTreeMap::<Mac, BTreeSet<IpAddr>>::new();
        for entry in entries {
            match *entry {
                SeenNeighbour::Static { index, mac } => {
                    mac_of_port.insert(index, mac);
                }
                SeenNeighbour::Neighbour { index, address, mac } if index == gateway => {
                    addresses_of_mac.entry(mac).or_default().insert(address);
                }
                _ => {}
            }
        }

        for end in self.veths.iter().filter(|end| end.veth.network.is_none()) {
            let Some(&mac) = mac_of_port.get(&end.link.index) else { continue };
            self.observed.insert(Object::Station(Station {
                endpoint: end.veth.endpoint,
                sandbox: end.veth.sandbox.clone(),
                port: end.link.name.clone(),
                mac: Some(mac),
                addresses: addresses_of_mac.remove(&mac).unwrap_or_default(),
            }));
        }
    }

    /// Records our end of a veth pair. `egress`: the end belongs to the gateway bridge.
    fn add_veth(&mut self, link: &Link, links: &Links, endpoint: EndpointId, egress: bool) {
        let wanted = match self.desired.objects.get(&Key::Veth(egress, endpoint)) {
            Some(Object::Veth(veth)) => Some(veth),
            _ => None,
        };

        // The network of a veth pair is unknown if the pair is not desired. Any VNI shows that the pair is no egress
        // pair.
        let network = if egress {
            None
        } else {
            Some(wanted.and_then(|wanted| wanted.network).unwrap_or_else(|| Vni::new(1).expect("1 is a VNI")))
        };

        let offer = if egress {
            link.is_outer_port(self.names.group()).then(|| inner_end(&link.name))
        } else {
            wanted.and_then(|wanted| wanted.offer.clone())
        };

        let isolated = link.port.contains(&InfoBridgePort::Isolated(true));
        let veth = Veth {
            endpoint,
            network,
            sandbox: wanted.and_then(|wanted| wanted.sandbox.clone()),
            port: Port {
                name: link.name.clone(),
                bridge: links.master_of(link),
                isolated,
                learning: link.port.contains(&InfoBridgePort::Learning(true)),
                altered: link.is_port_altered(true, egress && !isolated),
                mtu: link.mtu,
                silent: link.no_link_local,
                up: link.up,
            },
            peer: None,
            offer,
        };
        self.veths.push(VethEnd { veth, link: link.clone() });
    }

    /// Observes a sandbox. An error is recorded as the sandbox's state, so that the other sandboxes are still observed.
    pub(super) fn sandbox(&mut self, sandbox: &Sandbox) {
        let result = netns::open_sandbox(sandbox).and_then(|mut namespace| self.add_contents(sandbox, &mut namespace));

        let state = match result {
            Ok(()) => SandboxState::Present,
            Err(error) if !is_file_gone(&error) => SandboxState::Unreachable(error.to_string()),
            // The kernel deletes a veth pair with either namespace, so the sandbox still exists.
            Err(error) if self.veths.iter().any(|end| end.leads_to(sandbox)) => SandboxState::Hidden(error.to_string()),
            Err(error) => SandboxState::Vanished(error.to_string()),
        };
        self.observed.sandboxes.insert(sandbox.clone(), state);
    }

    /// Adds the other ends of our veth pairs in a sandbox, with their addresses and routes.
    fn add_contents(&mut self, sandbox: &Sandbox, namespace: &mut Namespace) -> Result<(), KernelError> {
        let place = Place::Sandbox(sandbox.clone());

        // The host has an interface, an address and a route for each container of Docker. So only the host links are
        // read there.
        let only = sandbox.is_host().then(|| self.host_link_names(sandbox));
        let links = Links::read(&mut namespace.netlink, &place, only)?;
        let ours = self.add_veth_peers(sandbox, &links);

        // `None` selects all interfaces.
        let selections = if sandbox.is_host() { ours.keys().copied().map(Some).collect() } else { vec![None] };
        let failed = |what: &str| KernelError::netlink(format!("list the {what} {place}"));
        for index in selections {
            let addresses =
                address::list_on(&mut namespace.netlink, index.unwrap_or(ANY_INDEX)).map_err(failed("addresses"))?;
            self.add_addresses(&place, &ours, addresses);

            let routes = address::list_routes(&mut namespace.netlink, index).map_err(failed("routes"))?;
            self.add_subnet_routes(&place, &ours, &routes);
            self.add_default_routes(sandbox, &links, &ours, &routes);
        }
        Ok(())
    }

    /// Returns the names of the host links at the other ends of our veth pairs.
    fn host_link_names(&self, host: &Sandbox) -> Vec<String> {
        let networks = self.veths.iter().filter(|end| end.leads_to(host)).filter_map(|end| end.veth.network);
        networks.map(|vni| self.names.host_link(vni)).collect()
    }

    /// Completes our veth pairs with their ends among the links of a sandbox, and returns these ends.
    fn add_veth_peers(&mut self, sandbox: &Sandbox, links: &Links) -> Interfaces {
        let mut ours = Interfaces::new();
        for end in self.veths.iter_mut().filter(|end| end.leads_to(sandbox)) {
            if let Some(peer) = end.link.peer_index.and_then(|index| links.by_index.get(&index))
                && peer.is_pair(&end.link)
                && let Some(mac) = peer.mac
            {
                end.veth.peer =
                    Some(VethPeer { ifname: peer.name.clone(), mac, mtu: peer.mtu, up: peer.up, ipv6: peer.ipv6 });
                ours.insert(peer.index, OwnInterface { name: peer.name.clone(), endpoint: Some(end.veth.endpoint) });
            }
        }
        ours
    }

    /// Adds all default routes of a container's namespace. A default route on our interface is ours if the route has
    /// our protocol number or is desired. All other default routes are foreign.
    fn add_default_routes(&mut self, sandbox: &Sandbox, links: &Links, ours: &Interfaces, routes: &[SeenRoute]) {
        for route in routes.iter().filter(|route| route.destination.is_none() && !route.advertised) {
            let Some(index) = route.index else { continue };
            let Some(link) = links.by_index.get(&index) else { continue };
            let endpoint = ours.get(&index).and_then(|interface| interface.endpoint);
            if self.leads_to_swap(route, endpoint) {
                continue;
            }

            let mut seen = Route {
                sandbox: sandbox.clone(),
                family: route.family,
                metric: route.metric,
                ifname: link.name.clone(),
                gateway: route.gateway,
                foreign: false,
                endpoint,
            };

            // Several routes can have the same key. A route of ours is then the observed route.
            let key = Object::Route(seen.clone()).key();
            if matches!(self.observed.objects.get(&key), Some(Object::Route(known)) if !known.foreign) {
                continue;
            }

            let is_ours = endpoint.is_some() && (route.ours || self.desired.objects.contains_key(&key));
            seen.foreign = !is_ours;
            self.insert(Object::Route(seen));
        }
    }

    /// Returns whether a default route is that of a container with one interface. The feature owns that route.
    fn leads_to_swap(&self, route: &SeenRoute, endpoint: Option<EndpointId>) -> bool {
        let is_on_overlay = |end: &VethEnd| {
            Some(end.veth.endpoint) == endpoint && end.veth.network.is_some() && end.link.peer_index == route.index
        };
        route.ours && self.veths.iter().any(is_on_overlay)
    }

    /// Adds the desired routes to subnets on our interfaces. If a subnet has several routes, prefers the route that
    /// equals the desired route. Also adds the unwanted route of a host link, which an exposure or an earlier release
    /// has left, and our unwanted routes to single addresses.
    fn add_subnet_routes(&mut self, place: &Place, ours: &Interfaces, routes: &[SeenRoute]) {
        for route in routes.iter().filter(|route| route.gateway.is_none()) {
            let Some(subnet) = route.destination else { continue };
            let Some(interface) = route.index.and_then(|index| ours.get(&index)) else { continue };
            let seen = Object::SubnetRoute(SubnetRoute {
                place: place.clone(),
                ifname: interface.name.clone(),
                subnet,
                source: route.source,
                endpoint: interface.endpoint,
            });

            let key = seen.key();
            let is_of_interest = match self.desired.objects.get(&key) {
                Some(wanted) => self.observed.objects.get(&key) != Some(wanted),
                // Such a route on the gateway bridge belongs to a container with one interface.
                None if route.ours && address::is_single_address(subnet) => interface.endpoint.is_some(),
                None => self.is_link_subnet(&interface.name, subnet),
            };
            if is_of_interest && route.metric == address::connected_metric(subnet) {
                self.insert(seen);
            }
        }
    }

    /// Returns whether an interface is a host link with an address in this subnet.
    fn is_link_subnet(&self, ifname: &str, subnet: IpNet) -> bool {
        let is_its_address =
            |key: &Key| matches!(key, Key::Address(_, name, address) if name == ifname && address.trunc() == subnet);
        self.names.is_host_link(ifname) && self.desired.objects.keys().any(is_its_address)
    }

    /// Adds the addresses on our interfaces that have our protocol number or are desired. All other addresses belong to
    /// the container.
    fn add_addresses(&mut self, place: &Place, ours: &Interfaces, addresses: Vec<SeenAddress>) {
        for seen in addresses {
            let Some(interface) = ours.get(&seen.index) else { continue };
            let object = Object::Address(Address {
                place: place.clone(),
                ifname: interface.name.clone(),
                address: seen.address,
                broadcast: seen.broadcast,
                endpoint: interface.endpoint,
            });

            if seen.ours || self.desired.objects.contains_key(&object.key()) {
                self.insert(object);
            }
        }
    }

    /// Returns the observed objects.
    pub(super) fn finish(mut self) -> Observed {
        for end in self.veths {
            self.observed.insert(Object::Veth(Box::new(end.veth)));
        }
        self.observed
    }
}

/// Returns whether an error shows that the file of a sandbox no longer names the sandbox's namespace.
fn is_file_gone(error: &KernelError) -> bool {
    match error {
        // ESRCH: the file belongs to a process that has ended.
        KernelError::Namespace { source, .. } => {
            source.kind() == io::ErrorKind::NotFound || source.raw_os_error() == Some(libc::ESRCH)
        }
        KernelError::OtherNamespace { .. } | KernelError::NoNamespace { .. } => true,
        _ => false,
    }
}

/// Returns whether the interface name follows our naming scheme for our own namespace.
pub(super) fn is_our_name(names: &KernelNames, name: &str) -> bool {
    bridge_named(name).is_some()
        || vxlan_named(name).is_some()
        || slot_named(name).is_some()
        || name == names.lift()
        || names.endpoint_of_port(false, name).is_some()
        || is_outer_name(names, name)
}

/// Returns whether an interface in our own namespace has the name of an outer port.
pub(super) fn is_outer_name(names: &KernelNames, name: &str) -> bool {
    names.endpoint_of_port(true, name).is_some() || docker_port_of(name).is_some()
}

/// Returns the link's MAC, or a placeholder that none of our objects has.
fn mac_of(link: &Link) -> Mac {
    link.mac.unwrap_or_else(|| Mac::new([2, 0, 0, 0, 0, 0]).expect("2 is even"))
}

fn bridge(link: &Link, purpose: BridgeUse) -> Bridge {
    let mcast_snooping = match &link.data {
        Some(InfoData::Bridge(data)) => data.contains(&InfoBridge::MulticastSnooping(true)),
        _ => false,
    };
    let is_gateway = purpose == BridgeUse::Gateway;
    let accepts_ra = link.ipv6 == Ipv6::Obedient;

    Bridge {
        purpose,
        name: link.name.clone(),
        mac: mac_of(link),
        mtu: link.mtu,
        mcast_snooping,
        silent: !is_gateway && link.no_link_local,
        obedient: is_gateway && accepts_ra,
        deaf: false,
        up: link.up,
    }
}

fn has_checksums(link: &Link) -> bool {
    !matches!(&link.data, Some(InfoData::Vxlan(data)) if data.contains(&InfoVxlan::UDPCsum(false)))
}

/// Returns `None` unless the link is a VXLAN device with one of our names.
fn vxlan(link: &Link, links: &Links) -> Option<Vxlan> {
    let (vni, transport) = vxlan_named(&link.name)?;
    let Some(InfoData::Vxlan(data)) = &link.data else { return None };

    let mut tunnel = VxlanSettings { local: None, port: 0, learning: false, proxy: false, misses: false };
    let mut id = None;
    for info in data {
        match info {
            InfoVxlan::Id(number) => id = Some(*number),
            InfoVxlan::Local(address) => tunnel.local = Some(IpAddr::V4(*address)),
            InfoVxlan::Local6(address) => tunnel.local = Some(IpAddr::V6(*address)),
            InfoVxlan::Port(port) => tunnel.port = *port,
            InfoVxlan::Learning(on) => tunnel.learning = *on,
            InfoVxlan::Proxy(on) => tunnel.proxy = *on,
            InfoVxlan::L2Miss(true) | InfoVxlan::L3Miss(true) => tunnel.misses = true,
            _ => {}
        }
    }

    // A device with our name but another VNI must be created again. Setting `misses` has this effect.
    tunnel.misses |= id != Some(vni.get());
    // So must an encrypted device with a socket outside our namespace, which would send past the tunnels.
    tunnel.misses |= transport == Transport::Encrypted && link.peer_netns.is_some();

    // Without the ARP proxy, the port must be isolated.
    let port_altered = link.is_port_altered(tunnel.gets_unknown_unicast(), false)
        || link.port.contains(&InfoBridgePort::Isolated(tunnel.proxy));
    Some(Vxlan {
        vni,
        transport,
        name: link.name.clone(),
        tunnel,
        mac: mac_of(link),
        mtu: link.mtu,
        up: link.up,
        bridge: links.master_of(link),
        port_learning: link.port.contains(&InfoBridgePort::Learning(true)),
        port_altered,
        silent: link.no_link_local,
    })
}

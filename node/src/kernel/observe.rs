//! Observation of Pontoon's objects in the kernel.

mod read;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use netlink_packet_route::link::{InfoBridge, InfoBridgePort, InfoData, InfoKind, InfoVxlan};
use pontoon_rules::desired::{Desired, KernelNames, bridge_named, vxlan_named};
use pontoon_rules::egress::host_of;
use pontoon_rules::multicast::Flood;
use pontoon_rules::object::{
    Address, Bridge, BridgeUse, Fdb, Ipv6, Key, Neighbour, Object, Place, Port, Route, Station, SubnetRoute, Veth,
    VethPeer, Vxlan, VxlanSettings,
};
use pontoon_rules::observed::{Observed, SandboxState};
use pontoon_rules::wireguard::{TunnelRoute, WireGuard, slot_named};
use pontoon_store::model::encryption::{Slot, Transport, TunnelKey};
use pontoon_store::model::id::{EndpointId, Mac, Vni};
use pontoon_store::model::object::Sandbox;
use pontoon_store::rt::wall_clock;

use self::read::Links;
use super::error::KernelError;
use super::facts::is_on_link;
use super::fast_path::FastPath;
use super::link::Link;
use super::netns::{self, Namespace};
use super::socket::Netlink;
use super::wireguard::WireGuardSocket;
use super::{address, neighbour};

/// Our interfaces in a namespace: name and endpoint by index.
type Interfaces = BTreeMap<u32, (String, Option<EndpointId>)>;

/// Endpoints that this daemon has given to the peers. The kernel replaces an endpoint when its peer roams.
pub(super) type PeerEndpoints = BTreeMap<(Slot, TunnelKey), Option<SocketAddr>>;

/// Our end of a veth pair. The other end, in the sandbox, is not observed yet.
struct Half {
    veth: Veth,
    link: Link,
}

/// Collects the observed objects, namespace by namespace.
pub(super) struct Observer<'a> {
    names: &'a KernelNames,
    desired: &'a Desired,
    observed: Observed,
    halves: Vec<Half>,
    /// WireGuard devices whose keys are not observed yet.
    devices: Vec<(Slot, Link)>,
}

impl<'a> Observer<'a> {
    pub(super) fn new(names: &'a KernelNames, desired: &'a Desired) -> Self {
        Self { names, desired, observed: Observed::default(), halves: Vec::new(), devices: Vec::new() }
    }

    /// Adds an object that the caller has observed.
    pub(super) fn insert(&mut self, object: Object) {
        self.observed.insert(object);
    }

    /// Returns whether our gateway bridge was found.
    pub(super) fn has_gateway(&self) -> bool {
        self.observed.objects.contains_key(&Key::Bridge(BridgeUse::Gateway))
    }

    /// Observes our own namespace.
    pub(super) fn overlay(
        &mut self,
        netlink: &mut Netlink,
        fast_path: Option<&mut FastPath>,
    ) -> Result<(), KernelError> {
        let only = self.desired.extent.lookups();
        let links = Links::read(netlink, &Place::Overlay, only.map(|keys| read::link_names(self.names, keys, false)))?;
        let mut vxlans = BTreeMap::new();
        for link in links.0.values() {
            if let Some(vni) = bridge_named(&link.name) {
                self.insert(Object::Bridge(bridge(link, BridgeUse::Overlay(vni))));
            } else if let Some(vxlan) = vxlan(link, &links) {
                vxlans.insert(link.index, (vxlan.vni, vxlan.transport));
                self.insert(Object::Vxlan(vxlan));
            } else if let Some(slot) = slot_named(&link.name).filter(|_| link.is(&InfoKind::Wireguard)) {
                self.devices.push((slot, link.clone()));
            } else if let Some(endpoint) = self.names.endpoint_of_port(false, &link.name) {
                self.half(link, &links, endpoint, false);
            }
        }
        let entries = read::entries(netlink, &links, self.desired, None);
        let entries = entries.map_err(KernelError::netlink("list the neighbours in our namespace"))?;
        if let Some(fast_path) = fast_path {
            fast_path.observe(netlink, &links.0, &entries, only)?.into_iter().for_each(|object| self.insert(object));
        }
        self.entries(&vxlans, entries);
        // Only the WireGuard devices should have addresses. The kernel would answer in place of a container.
        let addresses = address::list(netlink).map_err(KernelError::netlink("list the addresses in our namespace"))?;
        for seen in addresses {
            let link = links.0.get(&seen.index).filter(|link| !link.loopback && !is_on_link(seen.address));
            let Some(ifname) = link.map(|link| link.name.clone()) else { continue };
            let (address, broadcast) = (seen.address, seen.broadcast);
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
        let (socket, now) = (overlay.enter(WireGuardSocket::open)?, wall_clock());
        let routes = address::list_routes(&mut overlay.netlink, None);
        let routes = routes.map_err(KernelError::netlink("list the routes in our namespace"))?;
        for (slot, Link { index, mtu, up, .. }) in std::mem::take(&mut self.devices) {
            let device = socket.device(slot)?;
            self.insert(Object::WireGuard(WireGuard { slot, key: device.key, port: device.port, mtu, up }));
            for (key, (mut peer, session)) in device.peers {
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
            for to in ours.filter_map(|route| route.destination) {
                self.insert(Object::TunnelRoute(TunnelRoute { to: to.addr(), slot }));
            }
        }
        Ok(())
    }

    fn entries(&mut self, vxlans: &BTreeMap<u32, (Vni, Transport)>, entries: BTreeSet<neighbour::SeenNeighbour>) {
        let mut fdb: BTreeMap<(Vni, Transport, Mac), (Option<IpAddr>, bool)> = BTreeMap::new();
        for entry in entries {
            let (neighbour::SeenNeighbour::Tunnel { index, .. }
            | neighbour::SeenNeighbour::Static { index, .. }
            | neighbour::SeenNeighbour::Flood { index, .. }
            | neighbour::SeenNeighbour::Own { index, .. }
            | neighbour::SeenNeighbour::Neighbour { index, .. }) = entry;
            let Some((vni, transport)) = vxlans.get(&index).copied() else { continue };
            match entry {
                neighbour::SeenNeighbour::Tunnel { mac, vtep, .. } => {
                    fdb.entry((vni, transport, mac)).or_default().0 = Some(vtep)
                }
                neighbour::SeenNeighbour::Static { mac, .. } => fdb.entry((vni, transport, mac)).or_default().1 = true,
                neighbour::SeenNeighbour::Flood { vtep, .. } => {
                    self.insert(Object::Flood(Flood { vni, transport, vtep }))
                }
                neighbour::SeenNeighbour::Own { .. } => {}
                neighbour::SeenNeighbour::Neighbour { address, mac, .. } => {
                    self.insert(Object::Neighbour(Neighbour { vni, transport, address, mac }));
                }
            }
        }
        for ((vni, transport, mac), (vtep, on_bridge)) in fdb {
            self.insert(Object::Fdb(Fdb { vni, transport, mac, vtep, on_bridge }));
        }
    }

    /// Observes the host's namespace.
    pub(super) fn host(&mut self, netlink: &mut Netlink) -> Result<(), KernelError> {
        let only = self.desired.extent.lookups().map(|keys| read::link_names(self.names, keys, true));
        let links = Links::read(netlink, &Place::Host, only)?;
        for link in links.0.values() {
            if let Some(endpoint) = self.names.endpoint_of_port(true, &link.name).filter(|_| link.is(&InfoKind::Veth)) {
                self.half(link, &links, endpoint, true);
            }
        }
        let group = self.names.group();
        let gateway = links.0.values().find(|l| l.name == self.names.gateway && l.is_bridge_of(group));
        let Some(gateway) = gateway else { return Ok(()) };
        let entries = read::entries(netlink, &links, self.desired, Some(gateway));
        let entries = entries.map_err(KernelError::netlink("list the host's neighbours"))?;
        let own = neighbour::SeenNeighbour::Own { index: gateway.index, mac: mac_of(gateway) };
        let deaf = gateway.up && !entries.contains(&own);
        self.insert(Object::Bridge(Bridge { deaf, ..bridge(gateway, BridgeUse::Gateway) }));
        let addresses = address::list_on(netlink, gateway.index);
        let mut addresses = addresses.map_err(KernelError::netlink("list the host's addresses"))?;
        // Kernels before 5.18 keep no protocol number. Each first address of a subnet then counts as ours.
        if !addresses.iter().any(|seen| seen.ours) {
            addresses.iter_mut().for_each(|seen| seen.ours = host_of(seen.address, 1) == Some(seen.address.addr()));
        }
        let routes = address::list_routes(netlink, Some(gateway.index))
            .map_err(KernelError::netlink("list the host's routes"))?;
        let ours = BTreeMap::from([(gateway.index, (gateway.name.clone(), None))]);
        self.addresses(&Place::Host, &ours, addresses);
        self.connected(&Place::Host, &ours, &routes);
        self.stations(gateway.index, &entries);
        Ok(())
    }

    /// Adds the static forwarding entries and neighbours of the containers that are connected to the gateway bridge.
    fn stations(&mut self, gateway: u32, entries: &BTreeSet<neighbour::SeenNeighbour>) {
        let (mut macs, mut addresses) = (BTreeMap::new(), BTreeMap::<Mac, BTreeSet<IpAddr>>::new());
        for entry in entries {
            match *entry {
                neighbour::SeenNeighbour::Static { index, mac } => _ = macs.insert(index, mac),
                neighbour::SeenNeighbour::Neighbour { index, address, mac } if index == gateway => {
                    addresses.entry(mac).or_default().insert(address);
                }
                _ => {}
            }
        }
        for half in self.halves.iter().filter(|half| half.veth.network.is_none()) {
            let Some(&mac) = macs.get(&half.link.index) else { continue };
            self.observed.insert(Object::Station(Station {
                endpoint: half.veth.endpoint,
                sandbox: half.veth.sandbox.clone(),
                port: half.link.name.clone(),
                mac: Some(mac),
                addresses: addresses.remove(&mac).unwrap_or_default(),
            }));
        }
    }

    fn half(&mut self, link: &Link, links: &Links, endpoint: EndpointId, egress: bool) {
        let wanted = match self.desired.objects.get(&Key::Veth(egress, endpoint)) {
            Some(Object::Veth(veth)) => Some(veth),
            _ => None,
        };
        // The network of a veth pair is unknown if the pair is not desired. Any VNI shows that the pair is no egress
        // pair.
        let unknown = || Vni::new(1).expect("1 is a VNI");
        let veth = Veth {
            endpoint,
            network: (!egress).then(|| wanted.and_then(|w| w.network).unwrap_or_else(unknown)),
            sandbox: wanted.and_then(|w| w.sandbox.clone()),
            port: Port {
                name: link.name.clone(),
                bridge: links.master_of(link),
                isolated: link.port.contains(&InfoBridgePort::Isolated(true)),
                learning: link.port.contains(&InfoBridgePort::Learning(true)),
                altered: link.is_port_altered(true),
                mtu: link.mtu,
                silent: link.silent,
                up: link.up,
            },
            peer: None,
            offer: wanted.and_then(|w| w.offer.clone()),
        };
        self.halves.push(Half { veth, link: link.clone() });
    }

    /// Observes a sandbox. An error is recorded as the sandbox's state, so that the other sandboxes are still observed.
    pub(super) fn sandbox(&mut self, sandbox: &Sandbox) {
        let looked = netns::open_sandbox(sandbox).and_then(|mut namespace| self.inside(sandbox, &mut namespace));
        let state = match looked {
            Ok(()) => SandboxState::Present,
            Err(error) => {
                let text = error.to_string();
                let gone = match &error {
                    // ESRCH: the file belongs to a process that has ended.
                    KernelError::Namespace { source, .. } => {
                        source.kind() == io::ErrorKind::NotFound || source.raw_os_error() == Some(libc::ESRCH)
                    }
                    KernelError::OtherNamespace { .. } | KernelError::NoNamespace { .. } => true,
                    _ => false,
                };
                let alive = self.halves.iter().any(|h| h.veth.sandbox.as_ref() == Some(sandbox));
                match (gone, alive) {
                    (false, _) => SandboxState::Unreachable(text),
                    (true, true) => SandboxState::Hidden(text),
                    (true, false) => SandboxState::Vanished(text),
                }
            }
        };
        self.observed.sandboxes.insert(sandbox.clone(), state);
    }

    fn inside(&mut self, sandbox: &Sandbox, namespace: &mut Namespace) -> Result<(), KernelError> {
        let place = Place::Sandbox(sandbox.clone());
        // The host has an interface, an address and a route for each container of Docker.
        let inside = self.halves.iter().filter(|half| half.veth.sandbox.as_ref() == Some(sandbox));
        let only = sandbox
            .is_host()
            .then(|| inside.filter_map(|half| Some(self.names.host_link(half.veth.network?))).collect());
        let links = Links::read(&mut namespace.netlink, &place, only)?;
        let mut ours = BTreeMap::new();
        for half in self.halves.iter_mut().filter(|h| h.veth.sandbox.as_ref() == Some(sandbox)) {
            let other = half.link.link.and_then(|index| links.0.get(&index)).filter(|l| l.is_pair(&half.link));
            let Some((other, mac)) = other.and_then(|l| Some((l, l.mac?))) else { continue };
            half.veth.peer =
                Some(VethPeer { ifname: other.name.clone(), mac, mtu: other.mtu, up: other.up, ipv6: other.ipv6 });
            ours.insert(other.index, (other.name.clone(), Some(half.veth.endpoint)));
        }
        let failed = |what: &str| KernelError::netlink(format!("list the {what} {place}"));
        for index in if sandbox.is_host() { ours.keys().copied().map(Some).collect() } else { vec![None] } {
            let addresses =
                address::list_on(&mut namespace.netlink, index.unwrap_or_default()).map_err(failed("addresses"))?;
            self.addresses(&place, &ours, addresses);
            let routes = address::list_routes(&mut namespace.netlink, index).map_err(failed("routes"))?;
            self.routes(sandbox, &links, &ours, &routes);
        }
        Ok(())
    }

    /// Adds the routes of a container's namespace: the desired routes to subnets, and all default routes. A default
    /// route on our interface is ours if the route has our protocol number or is desired. All other default routes are
    /// foreign.
    fn routes(&mut self, sandbox: &Sandbox, links: &Links, ours: &Interfaces, routes: &[address::SeenRoute]) {
        self.connected(&Place::Sandbox(sandbox.clone()), ours, routes);
        for route in routes.iter().filter(|route| route.destination.is_none() && !route.advertised) {
            let Some(index) = route.index else { continue };
            let other = || Some((links.0.get(&index)?.name.clone(), None));
            let Some((ifname, endpoint)) = ours.get(&index).cloned().or_else(other) else { continue };
            let mut seen = Route {
                sandbox: sandbox.clone(),
                family: route.family,
                metric: route.metric,
                ifname,
                gateway: route.gateway,
                foreign: false,
                endpoint,
            };
            let key = Object::Route(seen.clone()).key();
            let ours = endpoint.is_some() && (route.ours || self.desired.objects.contains_key(&key));
            if !matches!(self.observed.objects.get(&key), Some(Object::Route(known)) if !known.foreign) {
                seen.foreign = !ours;
                self.insert(Object::Route(seen));
            }
        }
    }

    /// Adds the desired routes to subnets on our interfaces. If a subnet has several routes, prefers the route that
    /// equals the desired route. Also adds the unwanted route of a host link, which an exposure or an earlier release has
    /// left.
    fn connected(&mut self, place: &Place, ours: &Interfaces, routes: &[address::SeenRoute]) {
        for route in routes.iter().filter(|route| route.gateway.is_none()) {
            let (Some(subnet), Some(index)) = (route.destination, route.index) else { continue };
            let Some((ifname, endpoint)) = ours.get(&index) else { continue };
            let seen = Object::SubnetRoute(SubnetRoute {
                place: place.clone(),
                ifname: ifname.clone(),
                subnet,
                source: route.source,
                endpoint: *endpoint,
            });
            let wanted = self.desired.objects.get(&seen.key());
            let known = self.observed.objects.get(&seen.key());
            let is_of_interest = if wanted.is_some() { known != wanted } else { self.is_link_subnet(ifname, subnet) };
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
    fn addresses(&mut self, place: &Place, ours: &Interfaces, addresses: Vec<address::SeenAddress>) {
        for seen in addresses {
            let Some((ifname, endpoint)) = ours.get(&seen.index) else { continue };
            let object = Address {
                place: place.clone(),
                ifname: ifname.clone(),
                address: seen.address,
                broadcast: seen.broadcast,
                endpoint: *endpoint,
            };
            let object = Object::Address(object);
            if seen.ours || self.desired.objects.contains_key(&object.key()) {
                self.insert(object);
            }
        }
    }

    /// Returns the observed objects.
    pub(super) fn finish(mut self) -> Observed {
        for half in self.halves {
            self.observed.insert(Object::Veth(Box::new(half.veth)));
        }
        self.observed
    }
}

/// Returns whether the interface name follows our naming scheme for our own namespace.
pub(super) fn is_our_name(names: &KernelNames, name: &str) -> bool {
    bridge_named(name).is_some()
        || vxlan_named(name).is_some()
        || slot_named(name).is_some()
        || names.endpoint_of_port(false, name).is_some()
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
    Bridge {
        purpose,
        name: link.name.clone(),
        mac: mac_of(link),
        mtu: link.mtu,
        mcast_snooping,
        silent: purpose != BridgeUse::Gateway && link.silent,
        obedient: purpose == BridgeUse::Gateway && link.ipv6 == Ipv6::Obedient,
        deaf: false,
        up: link.up,
    }
}

fn vxlan(link: &Link, links: &Links) -> Option<Vxlan> {
    let (vni, transport) = vxlan_named(&link.name)?;
    let Some(InfoData::Vxlan(data)) = &link.data else { return None };
    let mut tunnel = VxlanSettings { local: None, port: 0, learning: false, proxy: false, misses: false };
    let mut id = None;
    for info in data {
        match info {
            InfoVxlan::Id(number) => id = Some(*number),
            InfoVxlan::Local(a) => tunnel.local = Some(IpAddr::V4(*a)),
            InfoVxlan::Local6(a) => tunnel.local = Some(IpAddr::V6(*a)),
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
    tunnel.misses |= transport == Transport::Encrypted && link.elsewhere.is_some();
    let port_altered =
        link.is_port_altered(tunnel.proxy) || link.port.contains(&InfoBridgePort::Isolated(tunnel.proxy));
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
        silent: link.silent,
    })
}

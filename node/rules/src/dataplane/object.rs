//! Objects that a node keeps in its kernel. The desired and the observed state are maps of these objects.

mod describe;
mod fast_path;
mod flood;
mod guard;
mod return_path;
mod wireguard;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use ipnet::IpNet;
use pontoon_model::encryption::{Slot, Transport, TunnelKey};
use pontoon_model::id::{EndpointId, Mac, Vni};
use pontoon_model::object::{Family, Sandbox};

pub use self::fast_path::{Accelerator, Shortcut};
pub use self::flood::Flood;
pub use self::guard::{Guard, GuardSet};
pub use self::return_path::ReturnPath;
pub use self::wireguard::{TunnelRoute, WireGuard, WireGuardPeer, device_name, slot_named};
use super::nft::{self, Table};
pub use super::place::Place;

/// Purpose of a bridge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum BridgeUse {
    /// The gateway bridge, in the host's namespace.
    Gateway,
    /// An overlay network's bridge, in the daemon's own namespace.
    Overlay(Vni),
}

/// Identifies an object. Objects are created in the order of the keys, and removed in the reverse order. The firewall
/// is created before the VXLAN devices, so that the devices never receive frames from outside the cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// The daemon's own namespace.
    Namespace,
    /// The daemon's firewall table.
    Firewall,
    /// The daemon's rules for the gateway bridge in the chain in which Docker drops forwarded packets.
    DockerUser,
    /// The daemon's rules for host links in the chain in which Docker drops forwarded packets.
    DockerForward,
    /// The guard table, in the daemon's own namespace.
    Guard,
    /// Another table.
    Table(Place, nft::Family),
    /// A WireGuard device.
    WireGuard(Slot),
    /// A bridge.
    Bridge(BridgeUse),
    /// A VXLAN device.
    Vxlan(Vni, Transport),
    /// Forwarding of packets that arrive on an interface.
    Forwarding(Family, String),
    /// The overlay interface of an endpoint (false), or the egress interface (true).
    Veth(bool, EndpointId),
    /// An address of an interface.
    Address(Place, String, IpNet),
    /// The route to the subnet of an address.
    SubnetRoute(Place, String, IpNet),
    /// A default route of a sandbox. Metric, interface and next hop distinguish routes of one family.
    Route(Sandbox, Family, u32, String, Option<IpAddr>),
    /// The routing of replies with this mark.
    ReturnPath(Sandbox, Family, u32),
    /// The routing of published connections to this subnet.
    LinkRoute(IpNet),
    /// The route to another node inside the tunnels.
    TunnelRoute(IpAddr),
    /// A peer of a WireGuard device.
    WireGuardPeer(Slot, TunnelKey),
    /// A flood entry.
    Flood(Flood),
    /// A forwarding entry.
    Fdb(Vni, Transport, Mac),
    /// A neighbour entry.
    Neighbour(Vni, Transport, IpAddr),
    /// The permanent entries of a container on the gateway bridge.
    Station(EndpointId),
    /// The program of the fast path on a port.
    Accelerator(String),
    /// A destination of the fast path.
    Shortcut(Vni, Mac),
}

/// The daemon's own namespace. The namespace exists if the object exists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OurNamespace {
    /// True if the namespace has a file under `/run/netns`. Without the file, only the daemon's open handle keeps the
    /// namespace.
    pub mounted: bool,
    /// True if the bridges pass their frames to iptables (`net.bridge.bridge-nf-call-*`). The namespace has no such
    /// rules, and the empty hooks take a tenth of a frame's processor time.
    pub bridge_netfilter: bool,
}

impl OurNamespace {
    /// Desired state of the namespace.
    pub const DESIRED: Self = Self { mounted: true, bridge_netfilter: false };
}

/// The daemon's firewall table in the host's namespace: VTEP filter, NAT and forwarding rules.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Firewall {
    /// UDP port of VXLAN.
    pub vxlan_port: u16,
    /// VNIs that may have an endpoint on this node. Frames with these VNIs are accepted from members only.
    pub vnis: BTreeSet<u32>,
    /// VNIs of all networks of the cluster. Frames with these VNIs leave this host only through the daemon's VXLAN
    /// devices.
    pub cluster_vnis: BTreeSet<u32>,
    /// VNIs of the networks without a plain VXLAN device. Frames with these VNIs are dropped and counted.
    pub encrypted_vnis: BTreeSet<u32>,
    /// VTEPs of the members.
    pub members: BTreeSet<IpAddr>,
    /// Bridges of the host that connect containers or virtual machines. VXLAN packets and packets to a member's peer
    /// port are dropped if they come from these bridges.
    pub inside: BTreeSet<String>,
    /// Peer port of this node's daemon.
    pub peer_port: u16,
    /// Peer addresses and ports of the members.
    pub peers: BTreeSet<SocketAddr>,
    /// The gateway bridge.
    pub gateway: String,
    /// Subnets of the gateway bridge. Packets from these subnets are masqueraded when they leave through another
    /// interface. If the set is empty, the table has no rule for the gateway bridge.
    pub egress: BTreeSet<IpNet>,
    /// Interfaces on which the daemon switched forwarding on. The table also serves as the record of these interfaces.
    /// The host does not become a router: a packet from these interfaces is forwarded only within a connection that
    /// another rule has accepted.
    pub opened: BTreeSet<(Family, String)>,
    /// Pattern for the names of the host links, if the host has any. The service tables filter these interfaces.
    pub links: Option<String>,
    /// Difference between the rules in the kernel and the desired rules. `None`: no difference.
    pub altered: Option<String>,
}

impl Firewall {
    /// Returns whether both tables are equal except for the VNIs.
    pub fn differs_in_networks_only(&self, other: &Self) -> bool {
        Self { vnis: other.vnis.clone(), cluster_vnis: other.cluster_vnis.clone(), ..self.clone() } == *other
    }
}

/// The daemon's rules that pass the traffic of some interfaces through `DOCKER-USER`, and then accept the traffic: see
/// [`crate::dataplane::firewall::forward`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DockerUser {
    /// The gateway bridge, or the pattern for the names of the host links.
    pub gateway: String,
    /// True if each rule exists exactly once, in the right order.
    pub complete: bool,
}

/// A bridge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bridge {
    /// Purpose.
    pub purpose: BridgeUse,
    /// Name.
    pub name: String,
    /// MAC. Fixed, because the bridge would otherwise take the lowest MAC of its ports.
    pub mac: Mac,
    /// MTU.
    pub mtu: u32,
    /// True if IGMP and MLD snooping is on.
    pub mcast_snooping: bool,
    /// True if the bridge has no IPv6 link-local address (`addrgenmode none`), and so sends no packets of its own.
    /// Never set on the gateway bridge.
    pub silent: bool,
    /// True if the bridge accepts IPv6 router advertisements or redirects (`accept_ra`, `accept_redirects`). A
    /// container could then become the host's router. Checked on the gateway bridge only.
    pub obedient: bool,
    /// True if the local FDB entry for the bridge's own MAC is missing. The host then receives no frames to this MAC.
    /// Checked on the gateway bridge only.
    pub deaf: bool,
    /// True if the bridge is administratively up.
    pub up: bool,
}

/// Properties of a VXLAN device. A change requires a new device, except for a change of `learning`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VxlanSettings {
    /// VTEP of this node.
    pub local: Option<IpAddr>,
    /// UDP port.
    pub port: u16,
    /// True if the device learns forwarding entries from frames. Only such a device drops a frame whose source MAC has a
    /// permanent entry with another VTEP. Its port gets no unknown unicast, so no frame takes a learned entry.
    pub learning: bool,
    /// True if the device answers ARP requests and neighbour solicitations from its neighbour table. A device
    /// without the proxy floods. Its port is isolated from the other device of a switch, and gets no unknown unicast.
    pub proxy: bool,
    /// True if the device reports frames without a forwarding or neighbour entry.
    pub misses: bool,
}

impl VxlanSettings {
    /// Returns whether the bridge may flood frames to unknown MACs through the device's port.
    #[doc(hidden)]
    pub fn gets_unknown_unicast(&self) -> bool {
        self.proxy && !self.learning
    }
}

/// A VXLAN device in the daemon's own namespace. The UDP socket of a plain device is in the host's namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Vxlan {
    /// VNI.
    pub vni: Vni,
    /// Transport of the VXLAN device.
    pub transport: Transport,
    /// Name.
    pub name: String,
    /// Properties of the tunnel.
    pub tunnel: VxlanSettings,
    /// MAC.
    pub mac: Mac,
    /// MTU.
    pub mtu: u32,
    /// True if the device is administratively up.
    pub up: bool,
    /// Bridge of the device.
    pub bridge: Option<String>,
    /// True if the bridge learns from frames that arrive on this device.
    pub port_learning: bool,
    /// True if other options of the bridge port were changed.
    pub port_altered: bool,
    /// True if the device has no IPv6 link-local address (`addrgenmode none`), and so sends no packets of its own.
    pub silent: bool,
}

/// Forwarding of packets that arrive on one interface of the host. The kernel has a separate setting for each
/// interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Forwarding {
    /// Address family.
    pub family: Family,
    /// Interface.
    pub ifname: String,
}

/// The daemon's end of a veth pair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Port {
    /// Name.
    pub name: String,
    /// Bridge of the port.
    pub bridge: Option<String>,
    /// True if the port passes frames only to ports that are not isolated.
    pub isolated: bool,
    /// True if the bridge learns from frames that arrive on this port.
    pub learning: bool,
    /// True if other options of the port were changed.
    pub altered: bool,
    /// MTU.
    pub mtu: u32,
    /// True if the port has no IPv6 link-local address (`addrgenmode none`), and so sends no packets of its own.
    pub silent: bool,
    /// True if the port is administratively up.
    pub up: bool,
}

/// IPv6 mode of a container's interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ipv6 {
    /// No IPv6, not even a link-local address.
    Off,
    /// Only the configured addresses.
    Static,
    /// Configured addresses. The interface also accepts router advertisements or redirects (`accept_ra`,
    /// `accept_redirects`).
    Obedient,
}

/// The container's end of a veth pair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VethPeer {
    /// Name.
    pub ifname: String,
    /// MAC.
    pub mac: Mac,
    /// MTU.
    pub mtu: u32,
    /// True if the interface is administratively up.
    pub up: bool,
    /// IPv6 mode.
    pub ipv6: Ipv6,
}

/// A veth pair between a bridge and a sandbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Veth {
    /// Endpoint.
    pub endpoint: EndpointId,
    /// The endpoint's network. `None`: the pair is the egress interface of the sandbox.
    pub network: Option<Vni>,
    /// Sandbox. `None`: the pair was observed, but is not desired.
    pub sandbox: Option<Sandbox>,
    /// The daemon's end.
    pub port: Port,
    /// The container's end. `None`: the end is not in the desired place.
    pub peer: Option<VethPeer>,
    /// The container's end before the pair has a sandbox. The interface waits in the host's namespace until an engine
    /// moves the interface into the container. The daemon ignores changes that the engine makes to the interface.
    ///
    /// On the gateway bridge, this is the end of an outer port, which a feature serves in the daemon's own namespace.
    pub offer: Option<VethPeer>,
}

/// An address of an interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    /// Namespace of the interface.
    pub place: Place,
    /// Interface.
    pub ifname: String,
    /// Address and prefix length.
    pub address: IpNet,
    /// Broadcast address (IPv4).
    pub broadcast: Option<Ipv4Addr>,
    /// Endpoint that owns the address.
    pub endpoint: Option<EndpointId>,
}

/// The route to the subnet of an address, which the kernel creates with the address. `ip route flush` removes the route
/// and leaves the address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubnetRoute {
    /// Namespace of the interface.
    pub place: Place,
    /// Interface.
    pub ifname: String,
    /// Subnet.
    pub subnet: IpNet,
    /// Source address of packets that take the route (IPv4).
    pub source: Option<IpAddr>,
    /// Endpoint that owns the route.
    pub endpoint: Option<EndpointId>,
}

/// Routing of published connections into a host link: a route in the daemon's own routing table, and two rules. The
/// host's other packets to the subnet keep their route, because a foreign network may have the same addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkRoute {
    /// Subnet of the link's network.
    pub subnet: IpNet,
    /// Interface of the link. `None`: the route, a rule or a sysctl is missing.
    pub interface: Option<LinkInterface>,
}

impl LinkRoute {
    /// Bit in the mark of the packets that take the route. Tailscale, wg-quick and kube-proxy use lower bits.
    pub const MARK: u32 = 0x0200_0000;
}

/// The host's interface on a subnet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkInterface {
    /// Name.
    pub ifname: String,
    /// Address of the host in the subnet.
    pub address: IpAddr,
}

/// A default route of a sandbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    /// Sandbox.
    pub sandbox: Sandbox,
    /// Family.
    pub family: Family,
    /// Metric. The kernel keeps one IPv4 default route per metric.
    pub metric: u32,
    /// Interface.
    pub ifname: String,
    /// Next hop.
    pub gateway: Option<IpAddr>,
    /// True if the daemon neither created nor wants the route. Such a route is observed because the route may occupy
    /// the place of a desired route. The daemon never removes such a route, but can replace the route on the same
    /// interface.
    pub foreign: bool,
    /// Endpoint that owns the route.
    pub endpoint: Option<EndpointId>,
}

impl Route {
    /// Returns the metric of the daemon's default routes: the kernel's default for routes without a metric.
    pub fn metric_of(family: Family) -> u32 {
        match family {
            Family::V4 => 0,
            Family::V6 => 1024,
        }
    }

    /// Returns whether both routes need the same place in the routing table.
    pub fn competes_with(&self, other: &Self) -> bool {
        (&self.sandbox, self.family, self.metric) == (&other.sandbox, other.family, other.metric)
    }
}

/// Destination of frames to a MAC. The kernel keeps two entries: the VTEP on the VXLAN device, and a static entry on
/// the bridge. The static entry prevents flooding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fdb {
    /// VNI.
    pub vni: Vni,
    /// Transport of the VXLAN device.
    pub transport: Transport,
    /// MAC.
    pub mac: Mac,
    /// VTEP. `None`: the VXLAN device has no entry.
    pub vtep: Option<IpAddr>,
    /// True if the bridge has the static entry.
    pub on_bridge: bool,
}

/// MAC of an address on another node. The VXLAN device answers ARP requests and neighbour solicitations for the
/// address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Neighbour {
    /// VNI.
    pub vni: Vni,
    /// Transport of the VXLAN device.
    pub transport: Transport,
    /// Address.
    pub address: IpAddr,
    /// MAC.
    pub mac: Mac,
}

/// MAC and addresses of a container on the gateway bridge, as permanent entries. The entries prevent other containers
/// from using the MAC or the addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Station {
    /// Endpoint.
    pub endpoint: EndpointId,
    /// Sandbox. `None`: the entries were observed, but are not desired.
    pub sandbox: Option<Sandbox>,
    /// Port of the bridge.
    pub port: String,
    /// MAC. `None`: the bridge has no permanent entry.
    pub mac: Option<Mac>,
    /// Addresses with a permanent neighbour entry for this MAC on the host.
    pub addresses: BTreeSet<IpAddr>,
}

/// An object that a node keeps in its kernel.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "each variant holds the struct of its name")]
pub enum Object {
    Namespace(OurNamespace),
    Firewall(Box<Firewall>),
    DockerUser(DockerUser),
    /// Rules for the traffic of the host links in the chain `FORWARD`.
    DockerForward(DockerUser),
    /// The form of the guard table in earlier releases. Can be created, but is neither desired nor observed.
    Guard(Box<Guard>),
    Table(Box<Table>),
    Bridge(Bridge),
    Vxlan(Vxlan),
    Forwarding(Forwarding),
    Veth(Box<Veth>),
    Address(Address),
    SubnetRoute(SubnetRoute),
    Route(Route),
    Fdb(Fdb),
    Neighbour(Neighbour),
    Station(Station),
    Accelerator(Accelerator),
    Shortcut(Shortcut),
    WireGuard(WireGuard),
    WireGuardPeer(Box<WireGuardPeer>),
    TunnelRoute(TunnelRoute),
    ReturnPath(ReturnPath),
    LinkRoute(LinkRoute),
    Flood(Flood),
}

/// Endpoints that a failure affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Every endpoint of the node.
    Node,
    /// Every endpoint with an egress interface.
    Egress,
    /// Every endpoint of the node on this network.
    Network(Vni),
    /// Every endpoint of the node on an encrypted network, while the device of this slot sends.
    Tunnel(Slot),
    /// A single endpoint.
    Endpoint(EndpointId),
    /// No endpoint: the bridge of this network takes over from the fast path.
    FastPath(Vni),
    /// No endpoint: only services and host links fail.
    Services,
}

/// Kind of an object. Drift is counted per kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "the names say it")]
pub enum Kind {
    Namespace,
    Link,
    Address,
    Route,
    Neighbour,
    Fdb,
    Rule,
    Forwarding,
    FastPath,
    Peer,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Self; 10] = [
        Self::Namespace,
        Self::Link,
        Self::Address,
        Self::Route,
        Self::Neighbour,
        Self::Fdb,
        Self::Rule,
        Self::Forwarding,
        Self::FastPath,
        Self::Peer,
    ];

    /// Returns the name of the kind for `pontoon status`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Namespace => "namespace",
            Self::Link => "link",
            Self::Address => "address",
            Self::Route => "route",
            Self::Neighbour => "neighbour",
            Self::Fdb => "fdb",
            Self::Rule => "rule",
            Self::Forwarding => "forwarding",
            Self::FastPath => "fast-path",
            Self::Peer => "peer",
        }
    }
}

impl Table {
    /// Returns the key of the table.
    pub fn key(&self) -> Key {
        match (&self.place, self.family) {
            (Place::Overlay, nft::Family::Bridge) => Key::Guard,
            (place, family) => Key::Table(place.clone(), family),
        }
    }
}

impl Object {
    /// Returns the key of the object.
    pub fn key(&self) -> Key {
        match self {
            Self::Namespace(_) => Key::Namespace,
            Self::Firewall(_) => Key::Firewall,
            Self::DockerUser(_) => Key::DockerUser,
            Self::DockerForward(_) => Key::DockerForward,
            Self::ReturnPath(path) => Key::ReturnPath(path.sandbox.clone(), path.family, path.mark),
            Self::LinkRoute(route) => Key::LinkRoute(route.subnet),
            Self::Guard(_) => Key::Guard,
            Self::Table(table) => table.key(),
            Self::Bridge(bridge) => Key::Bridge(bridge.purpose),
            Self::Vxlan(vxlan) => Key::Vxlan(vxlan.vni, vxlan.transport),
            Self::Forwarding(forwarding) => Key::Forwarding(forwarding.family, forwarding.ifname.clone()),
            Self::Veth(veth) => Key::Veth(veth.network.is_none(), veth.endpoint),
            Self::Address(address) => Key::Address(address.place.clone(), address.ifname.clone(), address.address),
            Self::SubnetRoute(route) => Key::SubnetRoute(route.place.clone(), route.ifname.clone(), route.subnet),
            Self::Route(route) => {
                Key::Route(route.sandbox.clone(), route.family, route.metric, route.ifname.clone(), route.gateway)
            }
            Self::Flood(flood) => Key::Flood(*flood),
            Self::Fdb(fdb) => Key::Fdb(fdb.vni, fdb.transport, fdb.mac),
            Self::Neighbour(neighbour) => Key::Neighbour(neighbour.vni, neighbour.transport, neighbour.address),
            Self::Station(station) => Key::Station(station.endpoint),
            Self::Accelerator(accelerator) => Key::Accelerator(accelerator.port.clone()),
            Self::Shortcut(shortcut) => Key::Shortcut(shortcut.vni, shortcut.mac),
            Self::WireGuard(device) => Key::WireGuard(device.slot),
            Self::WireGuardPeer(peer) => Key::WireGuardPeer(peer.slot, peer.key),
            Self::TunnelRoute(route) => Key::TunnelRoute(route.to),
        }
    }

    /// Returns the kind of the object.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Namespace(_) => Kind::Namespace,
            Self::Firewall(_) | Self::DockerUser(_) | Self::DockerForward(_) | Self::Guard(_) | Self::Table(_) => {
                Kind::Rule
            }
            Self::Bridge(_) | Self::Vxlan(_) | Self::Veth(_) | Self::WireGuard(_) => Kind::Link,
            Self::WireGuardPeer(_) => Kind::Peer,
            Self::Forwarding(_) => Kind::Forwarding,
            Self::Address(_) => Kind::Address,
            Self::SubnetRoute(_) | Self::Route(_) | Self::ReturnPath(_) | Self::LinkRoute(_) | Self::TunnelRoute(_) => {
                Kind::Route
            }
            Self::Fdb(_) | Self::Flood(_) => Kind::Fdb,
            Self::Neighbour(_) | Self::Station(_) => Kind::Neighbour,
            Self::Accelerator(_) | Self::Shortcut(_) => Kind::FastPath,
        }
    }

    /// Returns the endpoints that are affected if the object cannot be created.
    pub fn scope(&self) -> Scope {
        match self {
            // Only the tables of services have a single family.
            Self::Table(table) if matches!(table.family, nft::Family::Ip | nft::Family::Ip6) => Scope::Services,
            // The host's other tables forward the ports of podman and CNI.
            Self::Table(table) if table.place == Place::Host => Scope::Egress,
            Self::DockerForward(_) | Self::ReturnPath(_) | Self::LinkRoute(_) => Scope::Services,
            Self::Namespace(_) | Self::Firewall(_) | Self::Guard(_) | Self::Table(_) => Scope::Node,
            Self::DockerUser(_) | Self::Forwarding(_) => Scope::Egress,
            Self::Bridge(Bridge { purpose: BridgeUse::Gateway, .. }) => Scope::Egress,
            Self::Bridge(Bridge { purpose: BridgeUse::Overlay(vni), .. }) => Scope::Network(*vni),
            Self::Vxlan(vxlan) => Scope::Network(vxlan.vni),
            Self::Veth(veth) => Scope::Endpoint(veth.endpoint),
            Self::WireGuard(WireGuard { slot, .. }) | Self::TunnelRoute(TunnelRoute { slot, .. }) => {
                Scope::Tunnel(*slot)
            }
            Self::WireGuardPeer(peer) => Scope::Tunnel(peer.slot),
            Self::Address(Address { place: Place::Overlay, ifname, .. })
            | Self::SubnetRoute(SubnetRoute { place: Place::Overlay, ifname, .. }) => {
                slot_named(ifname).map_or(Scope::Egress, Scope::Tunnel)
            }
            // An address or a route without an endpoint belongs to the gateway bridge.
            Self::Address(Address { endpoint, .. })
            | Self::SubnetRoute(SubnetRoute { endpoint, .. })
            | Self::Route(Route { endpoint, .. }) => endpoint.map_or(Scope::Egress, Scope::Endpoint),
            Self::Flood(flood) => Scope::Network(flood.vni),
            Self::Fdb(fdb) => Scope::Network(fdb.vni),
            Self::Neighbour(neighbour) => Scope::Network(neighbour.vni),
            Self::Station(station) => Scope::Endpoint(station.endpoint),
            Self::Accelerator(Accelerator { vni, .. }) | Self::Shortcut(Shortcut { vni, .. }) => Scope::FastPath(*vni),
        }
    }

    /// Returns the port that an object of the fast path refers to.
    pub fn fast_port(&self) -> Option<&String> {
        match self {
            Self::Accelerator(Accelerator { port, .. }) | Self::Shortcut(Shortcut { port, .. }) => Some(port),
            _ => None,
        }
    }

    /// Returns the sandbox that contains the object.
    pub fn sandbox(&self) -> Option<&Sandbox> {
        match self {
            Self::Veth(veth) => veth.sandbox.as_ref(),
            Self::Address(Address { place: Place::Sandbox(sandbox), .. })
            | Self::SubnetRoute(SubnetRoute { place: Place::Sandbox(sandbox), .. }) => Some(sandbox),
            Self::Table(table) if let Place::Sandbox(sandbox) = &table.place => Some(sandbox),
            Self::Route(route) => Some(&route.sandbox),
            Self::ReturnPath(path) => Some(&path.sandbox),
            Self::Station(station) => station.sandbox.as_ref(),
            _ => None,
        }
    }
}

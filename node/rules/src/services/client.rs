//! Objects in a container: the tables for its connections to services, and the way back to outside clients.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use pontoon_model::id::{EndpointId, Mac, NetworkId, ServiceId};
use pontoon_model::object::{Family, Sandbox};

use super::table::{Dialect, Pool};
use crate::nft::{Set, Table, Type, Value};
use crate::object::{Object, Place};

/// Sets of the UDP requests from outside, one for each of the container's first networks.
const REQUESTS: [&str; 8] = ["asked0", "asked1", "asked2", "asked3", "asked4", "asked5", "asked6", "asked7"];

/// Routing of a container's replies to the host that has delivered the connection: a routing table with one default
/// route, a rule for the marked replies, and a last rule for a container without a default route.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReturnPath {
    /// Namespace of the container.
    pub sandbox: Sandbox,
    /// Address family.
    pub family: Family,
    /// Mark of the replies, and number of the routing table.
    pub mark: u32,
    /// Address of the host on the network. `None`: the route or a rule is missing.
    pub gateway: Option<IpAddr>,
}

impl ReturnPath {
    /// Upper half of each mark. The lower half is the number of a host link.
    pub const MARKS: u32 = 0x5054_0000;
}

impl fmt::Display for ReturnPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let via = self.gateway.map_or("incomplete".to_owned(), |gateway| format!("via {gateway}"));
        write!(f, "return path {:#x} in {} ({via})", self.mark, self.sandbox.netns)
    }
}

/// A host through which outside clients enter a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Ingress {
    pub(crate) mark: u32,
    pub(crate) mac: Mac,
    pub(crate) addresses: Vec<IpAddr>,
}

/// Facts about an interface that outside clients reach.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Inbound {
    pub(crate) hosts: Arc<[Ingress]>,
    pub(crate) mtu: u32,
    pub(crate) udp: bool,
}

/// An interface of a container on a network with services, or with a host that routes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Interface {
    pub(crate) endpoint: EndpointId,
    pub(crate) network: NetworkId,
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) slots: usize,
    pub(crate) inbound: Option<Inbound>,
}

/// Everything that the objects in a container depend on, besides the pools.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Client(pub(crate) Vec<Interface>);

/// Pools by network and service.
pub(crate) type Pools = BTreeMap<(NetworkId, ServiceId), Pool>;

pub(crate) fn pools_of(pools: &Pools, network: NetworkId) -> impl Iterator<Item = &Pool> {
    pools.range((network, ServiceId(0))..=(network, ServiceId(u64::MAX))).map(|(_, pool)| pool)
}

impl Client {
    /// Returns the tables with the elements of `pools`. `whole` adds the other elements and the return paths.
    pub(crate) fn objects(&self, sandbox: &Sandbox, pools: &Pools, whole: bool) -> Vec<Object> {
        let mut objects = Vec::new();
        for dialect in [Family::V4, Family::V6].map(Dialect::of) {
            let own: Vec<_> = self.0.iter().filter_map(|of| Some((of, dialect.only(&of.addresses).next()?))).collect();
            let Some(slots) = own.iter().map(|(interface, _)| interface.slots).max() else { continue };
            let inbound: Vec<_> =
                own.iter().filter_map(|(of, address)| Some((of.inbound.as_ref()?, *address))).collect();
            let mut table = rules(&dialect, Place::Sandbox(sandbox.clone()), slots, &inbound);
            let [addresses, ingresses, gateways] = sets(&dialect);
            for (interface, own) in &own {
                for pool in pools_of(pools, interface.network) {
                    let Some(address) = dialect.only(&pool.addresses).next().map(Value::Address) else { continue };
                    pool.add(&mut table, &dialect, dialect.maps(), &address, Some(*own));
                    table.extend(&addresses, [[address]]);
                }
            }
            let hosts = inbound.iter().filter(|_| whole).flat_map(|(of, own)| of.hosts.iter().map(|host| (host, *own)));
            for (&Ingress { mark, mac, ref addresses }, own) in hosts {
                let (family, gateway) = (dialect.family, dialect.only(addresses).next());
                table
                    .elements
                    .insert(ingresses.element([Value::Mac(mac), Value::Address(own)]), Some(Value::Mark(mark)));
                table.extend(&gateways, gateway.map(|gateway| [Value::Address(gateway)]));
                objects.push(Object::ReturnPath(ReturnPath { sandbox: sandbox.clone(), family, mark, gateway }));
            }
            objects.push(Object::Table(Box::new(table)));
        }
        objects
    }
}

/// Returns the addresses of services, the mark for each host's MAC and own address, and the addresses of these hosts.
fn sets(dialect: &Dialect) -> [Set; 3] {
    let frame: &[Type] = if dialect.family == Family::V4 { &[Type::Mac, Type::Ipv4] } else { &[Type::Mac, Type::Ipv6] };
    [
        Set::new("addresses", dialect.address),
        Set::map("ingresses", frame, Type::Mark),
        Set::new("gateways", dialect.address),
    ]
}

/// Returns a table without elements. Chain `routed` serves the clients behind a container that is a router.
fn rules(dialect: &Dialect, place: Place, slots: usize, inbound: &[(&Inbound, IpAddr)]) -> Table {
    let ip = dialect.ip;
    let mut table = dialect.table(place, slots, "", &format!("ct original {ip} daddr @addresses"));
    table.sets.extend(sets(dialect));
    for (chain, hook) in [("own", "output"), ("routed", "prerouting")] {
        table.rules += &format!(
            "\n    chain {chain} {{ type nat hook {hook} priority -90; policy accept; {ip} daddr vmap @services; }}"
        );
    }
    if let Some(mtu) = inbound.iter().map(|(inbound, _)| inbound.mtu).min() {
        let udp = inbound.iter().filter(|(inbound, _)| inbound.udp).map(|(_, own)| *own);
        add_replies(&mut table, dialect, mtu, udp);
    }
    table
}

/// Adds the rules that mark replies for their [`ReturnPath`].
///
/// A socket has its route before a rule sets the mark. The rules therefore correct what follows from the default route:
/// the size of TCP segments, and the source address of a UDP socket that is bound to all addresses. The container's own
/// connections must not take a return path, so an internal network stays closed. Chain `requests` also sees the replies
/// that the container forwards, as Docker in Docker does.
fn add_replies(table: &mut Table, dialect: &Dialect, mtu: u32, udp: impl Iterator<Item = IpAddr>) {
    let (ip, marks, mut requests, mut sources) = (dialect.ip, ReturnPath::MARKS, String::new(), String::new());
    for (set, own) in REQUESTS.into_iter().zip(udp) {
        let flow = format!("{ip} daddr . udp dport . udp sport");
        table.sets.push(dialect.flows(set, "flags dynamic, timeout; timeout 3m"));
        requests += &format!("\n        {ip} daddr {own} update @{set} {{ {ip} saddr . udp sport . udp dport }}");
        sources += &format!("\n        {flow} @{set} {ip} saddr set {own} update @{set} {{ {flow} }}");
    }
    let headers = if dialect.family == Family::V4 { 40 } else { 60 };
    let clamp = format!("tcp flags & syn == syn tcp option maxseg size set {}", mtu.saturating_sub(headers));
    table.rules += &format!(
        "
    chain from_ingress {{
        {clamp}{requests}
    }}
    chain requests {{
        type filter hook prerouting priority -140; policy accept;
        ct direction original ct mark set ether saddr . {ip} daddr map @ingresses goto from_ingress
        ct direction reply ct mark & 0xffff0000 == {marks:#x} meta mark set ct mark {clamp}
    }}
    chain sources {{
        type filter hook output priority -300; policy accept;{sources}
    }}
    chain back {{
        type route hook output priority -150; policy accept;
        ct mark & 0xffff0000 == {marks:#x} meta mark set ct mark {clamp}
        ct state new rt {ip} nexthop @gateways {ip} daddr != @gateways goto pick0
    }}"
    );
}

/// Returns a table with every kind of a container's rules, for a test of the kernel.
pub fn sample_table() -> Table {
    let inbound = Inbound { hosts: Arc::default(), mtu: 1450, udp: true };
    rules(&Dialect::of(Family::V4), Place::Host, 1, &[(&inbound, IpAddr::from([203, 0, 113, 1]))])
}

//! Rules in a container that outside clients reach.
//!
//! A published port keeps the client's address. The container must therefore send each reply to the host that has
//! delivered the request, and not along its default route. The mark of the connection names that host.
//!
//! ```text
//! request ─► zoning ─► (tracking) ─► requests ─► (NAT: unique port) ─► datagrams ─► (socket)
//!              └► by_host              └► from_ingress                   └► note
//!                                           └► stray                          └► deliver ─► connected
//!
//! reply ─► sources ─► (tracking) ─► back ─► (NAT) ─► (return path)
//!                                     └► to_ingress
//! ```
//!
//! The steps in brackets are the kernel's own.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use pontoon_model::id::Mac;
use pontoon_model::object::Family;
use pontoon_model::port::Port;

use super::table::Dialect;
use crate::dataplane::nft::{Set, Table, Type, Value};
use crate::dataplane::object::ReturnPath;

/// Counter of the datagrams whose flow has found no room in its set.
pub const OVERFLOW_COUNTER: &str = "overflow";
/// Maximum number of UDP flows: four times the largest default of `nf_conntrack_max`.
pub(super) const MAX_UDP_FLOWS: usize = 1 << 20;
/// Sets of the UDP flows from outside, one for each of the container's first networks. One map would do, but nft 1.0.6
/// crashes on a rule that fills such a map for IPv6.
const UDP_FLOWS: [&str; 8] = ["asked0", "asked1", "asked2", "asked3", "asked4", "asked5", "asked6", "asked7"];
/// MACs of the hosts.
const LINKS: Set = Set::new("links", &[Type::Mac]);
/// Zone of a host: the last two bytes of its MAC, which are those of its address. nft 0.9.8 garbles a map of zones.
const ZONE: &str = "@ll,80,16";
/// Size of the headers of IPv4 and TCP without options, in bytes.
const HEADERS_V4: u32 = 40;
/// Size of the headers of IPv6 and TCP without options, in bytes.
const HEADERS_V6: u32 = 60;

/// A host through which outside clients enter a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Ingress {
    /// Number of the host link.
    pub(crate) number: u16,
    pub(crate) mac: Mac,
    pub(crate) addresses: Vec<IpAddr>,
}

impl Ingress {
    /// Returns the mark of the connections that this host delivers.
    pub(super) fn mark(&self) -> u32 {
        ReturnPath::MARKS | u32::from(self.number)
    }
}

/// Facts about an interface that outside clients reach.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Inbound {
    /// Hosts whose clients get replies.
    pub(crate) hosts: Arc<[Ingress]>,
    pub(crate) mtu: u32,
    /// True if datagrams from outside can reach the interface.
    pub(crate) udp: bool,
    /// True if the kernel lacks the rules for zones and for sockets.
    pub(crate) lacks_rules: bool,
    /// Ports of the container to which published ports lead.
    pub(crate) targets: BTreeSet<Port>,
    /// Addresses of all interfaces of the container.
    pub(crate) addresses: Vec<IpAddr>,
}

/// An interface that outside clients reach, with its address of one family.
pub(super) struct InboundAddress<'a> {
    pub(super) inbound: &'a Inbound,
    pub(super) address: IpAddr,
}

impl Inbound {
    /// Adds the elements for the interface with the address `own`.
    pub(super) fn add_elements(&self, table: &mut Table, dialect: &Dialect, own: IpAddr) {
        for host in self.hosts.iter() {
            let ingress = ingresses(dialect).element([Value::Mac(host.mac), Value::Address(own)]);
            table.elements.insert(ingress, Some(Value::Mark(host.mark())));
            table.extend(&gateways(dialect), dialect.only(&host.addresses).map(|gateway| [Value::Address(gateway)]));

            if !self.lacks_rules {
                table.extend(&LINKS, [[Value::Mac(host.mac)]]);
            }
        }

        let sockets =
            self.targets.iter().map(|port| [Value::Address(own), port.protocol.into(), Value::Port(port.number)]);
        table.extend(&targets(dialect), sockets);

        let others = dialect.only(&self.addresses).filter(|other| *other != own);
        for (position, (map, other)) in other_addresses(dialect).iter().zip(others).enumerate() {
            table.elements.insert(map.element([Value::Address(own)]), Some(Value::Address(other)));
            if position > 0 {
                table.extend(&multihomed(dialect), [[Value::Address(own)]]);
            }
        }
    }
}

/// Returns the map from a host's MAC and an own address to the mark of that host.
fn ingresses(dialect: &Dialect) -> Set {
    let key: &[Type] = match dialect.family {
        Family::V4 => &[Type::Mac, Type::Ipv4],
        Family::V6 => &[Type::Mac, Type::Ipv6],
    };
    Set::map("ingresses", key, Type::Mark)
}

/// Returns the set of the addresses of the hosts that deliver requests.
fn gateways(dialect: &Dialect) -> Set {
    Set::new("gateways", dialect.address)
}

/// Returns the set of the addresses and ports to which published ports lead.
fn targets(dialect: &Dialect) -> Set {
    dialect.sockets("targets")
}

/// Returns the maps from an own address to the container's first other addresses.
fn other_addresses(dialect: &Dialect) -> [Set; 4] {
    ["other0", "other1", "other2", "other3"].map(|name| Set::map(name, dialect.address, dialect.address[0]))
}

/// Returns the set of the own addresses that have more than one other address.
fn multihomed(dialect: &Dialect) -> Set {
    Set::new("multihomed", dialect.address)
}

/// Adds the sets and the chains for all interfaces of a container.
pub(super) fn add_rules(table: &mut Table, dialect: &Dialect, interfaces: &[InboundAddress<'_>]) {
    let Some(mtu) = interfaces.iter().map(|own| own.inbound.mtu).min() else { return };
    let has_all_rules = interfaces.iter().any(|own| !own.inbound.lacks_rules);
    let udp: Vec<IpAddr> = interfaces.iter().filter(|own| own.inbound.udp).map(|own| own.address).collect();

    table.sets.extend([ingresses(dialect), gateways(dialect), targets(dialect), multihomed(dialect)]);
    table.sets.extend(other_addresses(dialect));

    let request_rules = if has_all_rules { add_zones(table, dialect) } else { String::new() };
    let reply_rules = if udp.is_empty() { String::new() } else { add_udp(table, dialect, &udp, has_all_rules) };
    table.rules += &marking_chains(dialect, mtu, &request_rules, &reply_rules);
}

/// Returns whether a container's table tracks the requests of each host in a zone of their own.
pub fn has_zones(table: &Table) -> bool {
    table.sets.contains(&LINKS)
}

/// Returns the condition for a connection that a host has delivered.
fn is_from_outside() -> String {
    format!("ct mark & 0xffff0000 == {:#x}", ReturnPath::MARKS)
}

/// Returns the chains that mark replies for their [`ReturnPath`], with further rules for each direction. The chains run
/// after the table `mangle`, in which VPN clients set marks of their own.
///
/// `requests` sees the incoming packets:
/// 1. Gives a connection the mark of the host whose MAC has sent the request.
/// 2. Marks the replies that the container forwards, as Docker in Docker does.
///
/// `back` sees the container's own packets:
/// 1. Sends a reply to an outside client to `to_ingress`, which copies the connection's mark to the packet. The kernel
///    then routes the packet again.
/// 2. Refuses a new connection that would leave through a host. The container's own connections must not take a return
///    path, so an internal network stays closed.
///
/// `from_ingress` and `to_ingress` limit the size of TCP segments to the network's MTU. A socket has its route before a
/// rule sets the mark, so the socket may assume the MTU of another interface.
fn marking_chains(dialect: &Dialect, mtu: u32, request_rules: &str, reply_rules: &str) -> String {
    let ip = dialect.ip;
    let is_from_outside = is_from_outside();
    let headers = if dialect.family == Family::V4 { HEADERS_V4 } else { HEADERS_V6 };
    let clamp = format!("tcp flags & syn == syn tcp option maxseg size set {}", mtu.saturating_sub(headers));

    format!(
        "
    chain from_ingress {{
        {clamp}
        {request_rules}
    }}
    chain requests {{
        type filter hook prerouting priority -140; policy accept;
        ct direction original ct mark set ether saddr . {ip} daddr map @ingresses goto from_ingress
        ct direction reply {is_from_outside} meta mark set ct mark {clamp}
    }}
    chain to_ingress {{
        meta mark set ct mark {clamp}
        {reply_rules}
    }}
    chain back {{
        type route hook output priority -140; policy accept;
        {is_from_outside} goto to_ingress
        ct state new rt {ip} nexthop @gateways {ip} daddr != @gateways goto pick0
    }}"
    )
}

/// Adds the chains that track the requests of each host in a zone of their own. Returns a rule for requests.
///
/// A client may use one source port towards two hosts. After the hosts' translation, both connections look alike. In
/// two zones they stay apart, and the kernel's NAT gives the later one another source port.
///
/// Only the targets of published ports get zones, so that a routed client can change its router. An open connection
/// therefore misses its tracking entry after a change of the ports, or after an upgrade. Its next segment would get
/// another port, and then a reset. Chain `stray` drops that segment, and a set leads the repetition to the other zone.
///
/// `zoning` runs before the tracking, and sends these packets to `by_host`:
/// 1. Requests to the target of a published port, except those from a host's own address on the network.
/// 2. Connections in `@zoned`, whose port is no target any more.
/// 3. ICMP errors, which must find the entry of their connection.
///
/// `by_host`:
/// 1. Leaves the connections in `@unzoned` in the default zone. They are older than their port's zones.
/// 2. Gives a frame from a host the zone of that host.
///
/// `stray` gets a segment without SYN that has no tracking entry; the returned rule selects these segments. The chain
/// moves each connection only once:
/// 1. From the zone of a host to the default zone, through `@unzoned`.
/// 2. From the default zone to the zone of its host, through `@zoned`.
fn add_zones(table: &mut Table, dialect: &Dialect) -> String {
    let ip = dialect.ip;
    let connection = format!("ether saddr . {ip} saddr . tcp sport . tcp dport");
    let (key, errors): (&[Type], &str) = match dialect.family {
        Family::V4 => (&[Type::Mac, Type::Ipv4, Type::Port, Type::Port], "icmp type destination-unreachable"),
        Family::V6 => (&[Type::Mac, Type::Ipv6, Type::Port, Type::Port], "icmpv6 type <= packet-too-big"),
    };

    table.sets.push(LINKS);
    for name in ["zoned", "unzoned"] {
        table.sets.push(Set { key, ..dialect.flows(name, "flags dynamic, timeout; timeout 10m") });
    }

    table.rules += &format!(
        "
    chain by_host {{
        {connection} @unzoned update @unzoned {{ {connection} }} accept
        ether saddr @links ct original zone set {ZONE}
    }}
    chain zoning {{
        type filter hook prerouting priority -290; policy accept;
        {ip} daddr . meta l4proto . th dport @targets {ip} saddr != @gateways goto by_host
        {connection} @zoned update @zoned {{ {connection} }} goto by_host
        {errors} goto by_host
    }}
    chain stray {{
        ct original zone != 0 {connection} != @zoned add @unzoned {{ {connection} }} drop
        ct original zone 0 {connection} != @unzoned {connection} != @zoned add @zoned {{ {connection} }} drop
    }}"
    );

    format!("ct state new tcp flags & syn == 0 {ip} saddr != @gateways goto stray")
}

/// Adds the chains for UDP sockets that take their address from the default route. Returns rules for replies.
///
/// Each own address has a set of its clients, whose replies get this address as their source. The chains have each of
/// their rules once for each address.
///
/// `datagrams` runs after the NAT, and so sees the same port of the client as the socket does:
/// 1. Sends a datagram from outside to `note`.
/// 2. Ends the flow for any other datagram. So a client through `-p` replaces an earlier client with the same port.
///
/// `note`:
/// 1. Stores a new flow for one minute only. Most flows have one request, and end early.
/// 2. Prolongs an older flow to the three minutes of the set.
/// 3. Counts a datagram whose flow has found no room.
///
/// `sources` corrects the source of a reply before the tracking, which then finds the connection of the request.
///
/// The returned rules let the replies of a lasting flow prolong that flow.
fn add_udp(table: &mut Table, dialect: &Dialect, addresses: &[IpAddr], has_all_rules: bool) -> String {
    let ip = dialect.ip;
    let is_from_outside = is_from_outside();
    let request = format!("{ip} saddr . udp sport . udp dport");
    let reply = format!("{ip} daddr . udp dport . udp sport");

    let deliver = if has_all_rules { add_delivery(table, dialect) } else { "accept" };
    for name in UDP_FLOWS.into_iter().take(addresses.len()) {
        table.sets.push(Set { size: Some(MAX_UDP_FLOWS), ..dialect.flows(name, "flags dynamic, timeout; timeout 3m") });
    }

    let begin = per_address(addresses, &|set, own| {
        format!("ct state new {ip} daddr {own} update @{set} {{ {request} timeout 1m }} {deliver}")
    });
    let prolong =
        per_address(addresses, &|set, own| format!("{ip} daddr {own} update @{set} {{ {request} }} {deliver}"));
    let count = per_address(addresses, &|_, own| format!("{ip} daddr {own} counter name {OVERFLOW_COUNTER}"));
    let end = per_address(addresses, &|set, _| format!("delete @{set} {{ {request} }}"));
    let correct = per_address(addresses, &|set, own| format!("{reply} @{set} {ip} saddr set {own}"));

    table.rules += &format!(
        "
    counter {OVERFLOW_COUNTER} {{ }}
    chain note {{
        {begin}
        {prolong}
        {count}
    }}
    chain datagrams {{
        type filter hook input priority 110; policy accept;
        meta l4proto udp {is_from_outside} goto note
        {end}
    }}
    chain sources {{
        type filter hook output priority -300; policy accept;
        {correct}
    }}"
    );

    per_address(addresses, &|set, own| {
        format!("meta l4proto udp ct status assured {ip} saddr {own} update @{set} {{ {reply} }}")
    })
}

/// Returns one line for each own address. `rule` gets the name of the address's set in [`UDP_FLOWS`], and the address.
fn per_address(addresses: &[IpAddr], rule: &dyn Fn(&str, &IpAddr) -> String) -> String {
    let rules: Vec<String> = UDP_FLOWS.into_iter().zip(addresses).map(|(set, own)| rule(set, own)).collect();
    rules.join("\n        ")
}

/// Adds the chains for a server that connects its UDP socket. Returns the verdict that leads there.
///
/// Such a socket takes the address of its route to the client, and then only datagrams to that address, as those of
/// `-p` are. A datagram gets another address of the container if a socket is bound there, and none to the datagram's
/// own address. `socket wildcard 0` finds such a socket only at the present destination, so each test first writes the
/// destination. The tracking entry keeps the own address.
///
/// `deliver`:
/// 1. Leaves a datagram alone unless a published port leads to its port.
/// 2. Tries each other address, and goes to `connected` if a socket is bound there. Most containers have only one, and
///    end early. A set tells which, because other rules would need a new table, without the stored flows.
/// 3. Restores the own address.
///
/// `connected`:
/// 1. Prefers a socket at the own address.
/// 2. Takes the first other address with a socket.
fn add_delivery(table: &mut Table, dialect: &Dialect) -> &'static str {
    let ip = dialect.ip;
    let to_own = format!("{ip} daddr set ct reply {ip} saddr");

    let try_others = |verdict: &str| {
        other_addresses(dialect).map(|map| format!("\n        {to_own} map @{} socket wildcard 0 {verdict}", map.name))
    };
    let [find_first, further @ ..] = try_others("goto connected");
    let find_further = further.concat();
    let take_other = try_others("accept").concat();

    table.rules += &format!(
        "
    chain connected {{
        {to_own} socket wildcard 0 accept{take_other}
    }}
    chain deliver {{
        {ip} daddr . meta l4proto . th dport != @targets accept{find_first}
        ct reply {ip} saddr != @multihomed {to_own} accept{find_further}
        {to_own}
    }}"
    );
    "goto deliver"
}

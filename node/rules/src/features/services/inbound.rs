//! Rules in a container that outside clients reach.
//!
//! ```text
//! request → zoning → tracking → requests (mark) → NAT (unique port) → datagrams → socket
//! reply   → sources → tracking → back (mark) → NAT → return path
//! ```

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

/// A host through which outside clients enter a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Ingress {
    /// Number of the host link.
    pub(crate) number: u16,
    pub(crate) mac: Mac,
    pub(crate) addresses: Vec<IpAddr>,
}

impl Ingress {
    pub(super) fn mark(&self) -> u32 {
        ReturnPath::MARKS | u32::from(self.number)
    }
}

/// Facts about an interface that outside clients reach.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Inbound {
    pub(crate) hosts: Arc<[Ingress]>,
    pub(crate) mtu: u32,
    pub(crate) udp: bool,
    /// True if the kernel lacks the rules for zones and for sockets.
    pub(crate) lacks_rules: bool,
    /// Ports of the container to which published ports lead.
    pub(crate) targets: BTreeSet<Port>,
    /// Addresses of all interfaces of the container.
    pub(crate) addresses: Vec<IpAddr>,
}

impl Inbound {
    /// Adds the elements for the interface with the address `own`.
    pub(super) fn add_elements(&self, table: &mut Table, dialect: &Dialect, own: IpAddr) {
        let others = dialect.only(&self.addresses).filter(move |other| *other != own);
        let own = || Value::Address(own);
        let [ingresses, gateways, targets] = sets(dialect);

        for host in self.hosts.iter() {
            table.elements.insert(ingresses.element([Value::Mac(host.mac), own()]), Some(Value::Mark(host.mark())));
            table.extend(&gateways, dialect.only(&host.addresses).map(|gateway| [Value::Address(gateway)]));
            if !self.lacks_rules {
                table.extend(&LINKS, [[Value::Mac(host.mac)]]);
            }
        }

        table.extend(&targets, self.targets.iter().map(|port| [own(), port.protocol.into(), Value::Port(port.number)]));
        for (map, other) in other_addresses(dialect).iter().zip(others) {
            table.elements.insert(map.element([own()]), Some(Value::Address(other)));
        }
    }
}

/// Returns the mark for each host's MAC and own address, the addresses of these hosts, and the targets of published ports.
fn sets(dialect: &Dialect) -> [Set; 3] {
    let frame: &[Type] = if dialect.family == Family::V4 { &[Type::Mac, Type::Ipv4] } else { &[Type::Mac, Type::Ipv6] };
    [Set::map("ingresses", frame, Type::Mark), Set::new("gateways", dialect.address), dialect.sockets("targets")]
}

/// Returns the maps from an own address to the container's first other addresses.
fn other_addresses(dialect: &Dialect) -> [Set; 4] {
    ["other0", "other1", "other2", "other3"].map(|name| Set::map(name, dialect.address, dialect.address[0]))
}

/// Adds the sets and the chains for all interfaces of a container, each with its address.
pub(super) fn add_rules(table: &mut Table, dialect: &Dialect, interfaces: &[(&Inbound, IpAddr)]) {
    let Some(mtu) = interfaces.iter().map(|(inbound, _)| inbound.mtu).min() else { return };
    let has_all_rules = interfaces.iter().any(|(inbound, _)| !inbound.lacks_rules);
    let udp: Vec<IpAddr> = interfaces.iter().filter(|(inbound, _)| inbound.udp).map(|(_, own)| *own).collect();

    table.sets.extend(sets(dialect));
    table.sets.extend(other_addresses(dialect));
    let of_requests = if has_all_rules { add_zones(table, dialect) } else { String::new() };
    let of_replies = if udp.is_empty() { String::new() } else { add_udp(table, dialect, &udp, has_all_rules) };
    table.rules += &marking(dialect, mtu, &of_requests, &of_replies);
}

/// Returns whether a container's table tracks the requests of each host in a zone of their own.
pub fn has_zones(table: &Table) -> bool {
    table.sets.contains(&LINKS)
}

fn is_from_outside() -> String {
    format!("ct mark & 0xffff0000 == {:#x}", ReturnPath::MARKS)
}

/// Returns the chains that mark replies for their [`ReturnPath`], with further rules for each direction.
///
/// - A socket has its route before a rule sets the mark, so the rules correct the size of TCP segments.
/// - The container's own connections must not take a return path, so an internal network stays closed.
/// - Chain `requests` also sees the replies that the container forwards, as Docker in Docker does.
/// - The chains run after the table `mangle`, in which VPN clients set marks of their own.
fn marking(dialect: &Dialect, mtu: u32, of_requests: &str, of_replies: &str) -> String {
    let ip = dialect.ip;
    let is_from_outside = is_from_outside();
    let headers = if dialect.family == Family::V4 { 40 } else { 60 };
    let clamp = format!("tcp flags & syn == syn tcp option maxseg size set {}", mtu.saturating_sub(headers));

    format!(
        "
    chain from_ingress {{
        {clamp}
        {of_requests}
    }}
    chain requests {{
        type filter hook prerouting priority -140; policy accept;
        ct direction original ct mark set ether saddr . {ip} daddr map @ingresses goto from_ingress
        ct direction reply {is_from_outside} meta mark set ct mark {clamp}
    }}
    chain to_ingress {{
        meta mark set ct mark {clamp}
        {of_replies}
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
/// A client may use one source port towards two hosts. After the hosts' translation, both connections look alike. In two
/// zones they stay apart, and the kernel's NAT gives the later one another source port.
///
/// Only the targets of published ports get zones, so that a routed client can change its router. An open connection
/// therefore misses its tracking entry after a change of the ports, or after an upgrade. Its next segment would get another
/// port, and then a reset. Chain `stray` drops that segment, and a set leads the repetition to the other zone.
fn add_zones(table: &mut Table, dialect: &Dialect) -> String {
    let ip = dialect.ip;
    let connection = format!("ether saddr . {ip} saddr . tcp sport . tcp dport");
    let (key, errors): (&[Type], &str) = match dialect.family {
        Family::V4 => (&[Type::Mac, Type::Ipv4, Type::Port, Type::Port], "icmp type destination-unreachable"),
        Family::V6 => (&[Type::Mac, Type::Ipv6, Type::Port, Type::Port], "icmpv6 type <= packet-too-big"),
    };

    table.sets.push(LINKS);
    table.sets.extend(
        ["zoned", "unzoned"].map(|name| Set { key, ..dialect.flows(name, "flags dynamic, timeout; timeout 10m") }),
    );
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
/// Each own address has a set of its clients, whose replies get this address as their source. Most flows
/// have one request, and end early. A datagram through `-p` ends the flow of an earlier client with the same port.
fn add_udp(table: &mut Table, dialect: &Dialect, addresses: &[IpAddr], has_all_rules: bool) -> String {
    let ip = dialect.ip;
    let is_from_outside = is_from_outside();
    let request = format!("{ip} saddr . udp sport . udp dport");
    let reply = format!("{ip} daddr . udp dport . udp sport");

    let deliver = if has_all_rules { add_delivery(table, dialect) } else { "accept" };
    let sets = || UDP_FLOWS.into_iter().zip(addresses);
    for (name, _) in sets() {
        table.sets.push(Set { size: Some(MAX_UDP_FLOWS), ..dialect.flows(name, "flags dynamic, timeout; timeout 3m") });
    }

    let for_each = |rule: &dyn Fn(&str, &IpAddr) -> String| {
        sets().map(|(set, own)| rule(set, own)).collect::<Vec<_>>().join("\n        ")
    };
    let begin = for_each(&|set, own| {
        format!("ct state new {ip} daddr {own} update @{set} {{ {request} timeout 1m }} {deliver}")
    });
    let prolong = for_each(&|set, own| format!("{ip} daddr {own} update @{set} {{ {request} }} {deliver}"));
    let count = for_each(&|_, own| format!("{ip} daddr {own} counter name {OVERFLOW_COUNTER}"));
    let end = for_each(&|set, _| format!("delete @{set} {{ {request} }}"));
    let correct = for_each(&|set, own| format!("{reply} @{set} {ip} saddr set {own}"));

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
    for_each(&|set, own| format!("meta l4proto udp ct status assured {ip} saddr {own} update @{set} {{ {reply} }}"))
}

/// Adds the chains for a server that connects its UDP socket. Returns the verdict that leads there.
///
/// Such a socket takes the address of its route to the client, and then only datagrams to that address, as those of `-p` are.
/// A datagram gets another address of the container if a socket is bound there, and none to the datagram's own address.
fn add_delivery(table: &mut Table, dialect: &Dialect) -> &'static str {
    let ip = dialect.ip;
    let to_own = format!("{ip} daddr set ct reply {ip} saddr");
    let [find_other, take_other] = ["goto connected", "accept"].map(|verdict| {
        other_addresses(dialect)
            .map(|map| format!("\n        {to_own} map @{} socket wildcard 0 {verdict}", map.name))
            .concat()
    });

    table.rules += &format!(
        "
    chain connected {{
        {to_own} socket wildcard 0 accept{take_other}
    }}
    chain deliver {{
        {ip} daddr . meta l4proto . th dport != @targets accept{find_other}
        {to_own}
    }}"
    );
    "goto deliver"
}

//! Rules and elements of policies in the guard table. The chains keep the client's class in a frame's mark, and the
//! server's class in its priority.

use std::net::IpAddr;
use std::time::Duration;

use pontoon_model::id::{Mac, Vni};
use pontoon_model::policy::{PolicyMode, Traffic};
use pontoon_model::service::Protocol;

use super::classes::{Classes, Compiled};
use crate::dataplane::guard::{GROUP_FRAME, HOST_PRIORITY};
use crate::dataplane::nft::Type::{self, Ifname, Mark, Port, Slot};
use crate::dataplane::nft::{Elements, Set, Table, Value};

/// Numbers of protocols in IP.
pub(super) const ICMP: u8 = 1;
pub(super) const TCP: u8 = 6;
pub(super) const UDP: u8 = 17;
pub(super) const ICMPV6: u8 = 58;
pub(super) const VRRP: u8 = 112;

/// Time for which the kernel keeps a refusal.
pub const REFUSAL_LIFE: Duration = Duration::from_secs(3600);
/// Maximum number of refusals in a set.
pub const MAX_REFUSALS: usize = 16_384;
/// DSCP of the probes of `pontoon why`, from the values for local use (RFC 2474). An audit does not record these packets,
/// so a question suggests no rule. Any container can set a DSCP, so it counts only for a client in [`EXCUSED`].
pub const PROBE_DSCP: u8 = 0x23;
/// Clients that the daemon is testing. The daemon adds the elements, and the kernel removes them.
pub const EXCUSED: Set = Set::new("excused", &[Type::Mac]).filled_by_rules(1024, "flags dynamic, timeout; timeout 8s");
/// Counter of the recorded packets.
pub const REFUSED_COUNTER: &str = "refused";
/// Sets of the refusals with and without a port. [`super::RefusalKey::decode`] reads their keys.
pub const REFUSAL_SETS: [Set; 2] = [
    Set::new("refused_ports", &[Mark, Type::Mac, Type::Mac, Type::Protocol, Port]).filled_by_rules(MAX_REFUSALS, HOUR),
    Set::new("refused_protocols", &[Mark, Type::Mac, Type::Mac, Type::Protocol]).filled_by_rules(MAX_REFUSALS, HOUR),
];

const HOUR: &str = "flags dynamic, timeout; timeout 1h";
const FLOW_LIFE: &str = "flags dynamic, timeout; timeout 3m";
/// Lowest port that Linux gives to clients.
const EPHEMERAL: u16 = 32_768;

/// Ports of the bridges with a policy.
const POLICED: Set = Set::map("policed", &[Ifname], Type::Verdict);
const AUDITED: Set = Set::new("audited", &[Ifname]);
/// Twice the VNI of each port.
const ORIGINS: Set = Set::map("origins", &[Ifname], Mark);
const CONTAINER_PORTS: Set = Set::new("container_ports", &[Ifname]);
const HOST_PORTS: Set = Set::new("host_ports", &[Ifname]);
/// Own addresses of the host links. Their other frames belong to outside clients.
const HOSTS4: Set = Set::new("hosts4", &[Type::Mac, Type::Ipv4]);
const HOSTS6: Set = Set::new("hosts6", &[Type::Mac, Type::Ipv6]);
const CLIENTS: Set = Set::map("clients", &[Ifname, Type::Mac], Mark);
const SERVERS: Set = Set::map("servers", &[Ifname, Type::Mac], Slot);
/// Class of the server behind a port, for multicast.
const LISTENERS: Set = Set::map("listeners", &[Ifname], Slot);
/// Grant for a pair of classes. A large change writes maps in the order of their names, so this map is ahead of the classes.
const ALLOWED: Set = Set::map("allowed", &[Mark, Slot], Mark);
const PORTS: Set = Set::new("granted_ports", &[Mark, Type::Protocol, Port]);
/// First ports of whole blocks of 256 ports.
const BLOCKS: Set = Set::new("granted_blocks", &[Mark, Type::Protocol, Port]);
const PROTOCOLS: Set = Set::new("granted_protocols", &[Mark, Type::Protocol]);
const EVERYTHING: Set = Set::new("granted_all", &[Mark]);
/// Recent UDP requests: the client, its port, and the server's port.
const ASKED: Set = Set::new("asked", &[Ifname, Type::Mac, Port, Port]).filled_by_rules(262_144, FLOW_LIFE);
const ASKING: Set = Set::new("asking", &[Ifname, Type::Mac]).filled_by_rules(4096, FLOW_LIFE);
/// Clients with requests that `ASKED` has not taken.
const BUSY: Set = Set::new("busy", &[Ifname, Type::Mac]).filled_by_rules(4096, FLOW_LIFE);

/// Adds the sets and chains to the guard table.
pub(crate) fn extend(table: &mut Table) {
    table.sets.extend([POLICED, AUDITED, ORIGINS, CONTAINER_PORTS, HOST_PORTS, HOSTS4, HOSTS6, CLIENTS, SERVERS]);
    table.sets.extend([LISTENERS, ALLOWED, PORTS, BLOCKS, PROTOCOLS, EVERYTHING, ASKED, ASKING, BUSY, EXCUSED]);
    table.sets.extend(REFUSAL_SETS);
    table.rules +=
        &[passing(), granting("as_request", "dport", "requested"), granting("as_reply", "sport", "answered")].concat();
    table.rules += &[refusing(), checking()].concat();
}

/// Returns the chains for frames with a grant. The receiver's TCP rejects each segment outside of a connection, so only UDP
/// needs state. A host has its own connection tracking. The mark must not reach the routing of the VXLAN packet.
fn passing() -> String {
    let (request, reply) =
        ("iifname . ether saddr . udp sport . udp dport", "oifname . ether daddr . udp dport . udp sport");
    format!(
        "
    chain pass {{
        meta mark set 0 meta priority set none
        iifname @host_ports meta priority set {HOST_PRIORITY}
        accept
    }}
    chain overflow {{
        update @busy {{ iifname . ether saddr }}
        goto pass
    }}
    chain note {{
        {request} != @asked update @asking {{ iifname . ether saddr limit rate over 200/second burst 1000 packets }} goto overflow
        update @asked {{ {request} }} goto pass
        goto overflow
    }}
    chain requested {{
        meta l4proto udp iifname @container_ports goto note
        goto pass
    }}
    chain expected {{
        {reply} @asked update @asked {{ {reply} }} goto pass
        udp dport >= {EPHEMERAL} oifname . ether daddr @busy goto pass
    }}
    chain answered {{
        tcp flags & (syn | ack) != syn goto pass
        meta l4proto udp oifname != @container_ports goto pass
        icmp type echo-reply goto pass
        icmpv6 type echo-reply goto pass
        goto expected
    }}"
    )
}

/// Returns a chain that compares a port of the frame with the grant in its mark. The first fragment decides, so no
/// later fragment may have TCP's flags (RFC 1858). With IPv6, the receiver's kernel checks that.
fn granting(chain: &str, port: &str, next: &str) -> String {
    format!(
        "
    chain {chain} {{
        ip protocol tcp ip frag-off & 0x1fff == 1 return
        ip frag-off & 0x1fff != 0 goto pass
        meta protocol ip6 frag frag-off != 0 goto pass
        meta mark . meta l4proto . th {port} @granted_ports goto {next}
        meta mark . meta l4proto . th {port} & 0xff00 @granted_blocks goto {next}
        meta mark . meta l4proto @granted_protocols goto {next}
        meta mark @granted_all goto {next}
    }}"
    )
}

/// Returns the rules that make the mark odd if this end of the frame is a process of a host.
fn of_hosts(end: &str) -> String {
    format!(
        "ether {end} . ip {end} @hosts4 meta mark set meta mark | 1
        ether {end} . ip6 {end} @hosts6 meta mark set meta mark | 1"
    )
}

/// Returns the chains for frames without a grant. The ports tell the client of a flow that is older than the policy. Flooded
/// copies for other receivers are not recorded.
fn refusing() -> String {
    let (key, hosts) = ("meta mark . ether saddr . ether daddr . meta l4proto", of_hosts("saddr"));
    format!(
        "
    counter {REFUSED_COUNTER} {{ }}
    chain record_port {{
        counter name {REFUSED_COUNTER} update @refused_ports {{ {key} . th dport counter }}
    }}
    chain record_protocol {{
        counter name {REFUSED_COUNTER} update @refused_protocols {{ {key} counter }}
    }}
    chain record {{
        iifname @audited ip dscp {PROBE_DSCP} ether saddr @excused return
        iifname @audited ip6 dscp {PROBE_DSCP} ether saddr @excused return
        ip frag-off & 0x1fff != 0 return
        meta protocol ip6 frag frag-off != 0 return
        meta mark set iifname map @origins
        {hosts}
        tcp flags & (syn | ack) == syn goto record_port
        tcp flags & (syn | rst) == 0 tcp sport >= {EPHEMERAL} tcp dport < {EPHEMERAL} goto record_port
        meta l4proto udp goto record_port
        icmp type echo-request goto record_protocol
        icmpv6 type echo-request goto record_protocol
        meta l4proto != {{ 2, {ICMP}, {TCP}, {ICMPV6} }} goto record_protocol
    }}
    chain refuse {{
        iifname @audited jump expected
        meta priority set oifname . ether daddr map @servers jump record
        {GROUP_FRAME} oifname != @container_ports oifname != @host_ports jump record
        iifname != @audited drop
        udp sport >= {EPHEMERAL} goto note
        udp dport < {EPHEMERAL} goto note
        goto pass
    }}"
    )
}

/// Returns the chains that take a frame first for a request, and then for a reply. Frames to link-local groups skip the
/// guard, so a bridge must not learn from them.
fn checking() -> String {
    let classes = |client: &str, from: &str, server: &str, to: &str| {
        format!(
            "meta mark set 0 meta priority set none meta mark set {client} . ether {from} map @clients
        {}
        meta priority set {server} . ether {to} map @servers",
            of_hosts(from)
        )
    };
    let (request, reply) =
        (classes("iifname", "saddr", "oifname", "daddr"), classes("oifname", "daddr", "iifname", "saddr"));
    format!(
        "
    chain judge {{
        {request}
        {GROUP_FRAME} meta priority set oifname map @listeners
        meta mark set meta mark . meta priority map @allowed jump as_request
        {reply}
        meta mark set meta mark . meta priority map @allowed jump as_reply
        meta protocol arp goto pass
        icmp type {{ destination-unreachable, time-exceeded, parameter-problem }} goto pass
        icmpv6 type {{ 1, 2, 3, 4, nd-neighbor-solicit, nd-neighbor-advert }} goto pass
        goto refuse
    }}
    chain no_learning {{
        type filter hook input priority 0; policy accept;
        iifname @container_ports drop
    }}
    chain police {{
        type filter hook forward priority 0; policy accept;
        iifname vmap @policed
    }}"
    )
}

/// Adds a port of a bridge. `listener`: the class of the servers behind the port.
pub(crate) fn add_port(elements: &mut Elements, port: &str, (vni, mode): (Vni, PolicyMode), listener: u32) {
    let port = || [Value::Ifname(port.to_owned())];
    elements.insert(POLICED.element(port()), Some(Value::Goto("judge".to_owned())));
    elements.insert(ORIGINS.element(port()), Some(Value::Mark(vni.get() << 1)));
    elements.insert(LISTENERS.element(port()), Some(Value::Class(listener)));
    elements.extend((mode == PolicyMode::Audit).then(|| (AUDITED.element(port()), None)));
}

/// Marks a port as the port of a host link, or of a container.
pub(crate) fn add_local(elements: &mut Elements, port: &str, is_host: bool) {
    let set = if is_host { HOST_PORTS } else { CONTAINER_PORTS };
    elements.insert(set.element([Value::Ifname(port.to_owned())]), None);
}

/// Adds the classes of the endpoint with this MAC behind a port.
pub(crate) fn add_classes(elements: &mut Elements, port: &str, mac: Mac, classes: Classes) {
    let key = || [Value::Ifname(port.to_owned()), Value::Mac(mac)];
    elements.insert(CLIENTS.element(key()), Some(Value::Mark(classes.client)));
    elements.insert(SERVERS.element(key()), Some(Value::Class(classes.server)));
}

/// Adds an address of a host link.
pub(crate) fn add_host(elements: &mut Elements, mac: Mac, address: IpAddr) {
    let set = if address.is_ipv4() { HOSTS4 } else { HOSTS6 };
    elements.insert(set.element([Value::Mac(mac), Value::Address(address)]), None);
}

/// Adds the grants of a network.
pub(crate) fn add_grants(elements: &mut Elements, compiled: &Compiled) {
    for (&(client, server), &grant) in &compiled.pairs {
        elements.insert(ALLOWED.element([Value::Mark(client), Value::Class(server)]), Some(Value::Mark(grant)));
    }
    for (ports, &grant) in &compiled.grants {
        let mut add =
            |set: Set, rest: &[Value]| _ = elements.insert(set.element([&[Value::Mark(grant)], rest].concat()), None);
        for traffic in ports {
            match *traffic {
                Traffic::All => add(EVERYTHING, &[]),
                Traffic::Icmp => [ICMP, ICMPV6].into_iter().for_each(|of| add(PROTOCOLS, &[Value::Protocol(of)])),
                Traffic::Vrrp => add(PROTOCOLS, &[Value::Protocol(VRRP)]),
                Traffic::Ports(protocol, first, last) => {
                    let protocol = if protocol == Protocol::Tcp { TCP } else { UDP };
                    pieces(first, last)
                        .for_each(|(set, port)| add(set, &[Value::Protocol(protocol), Value::Port(port)]));
                }
            }
        }
    }
}

/// Splits a range into whole blocks and single ports.
fn pieces(first: u16, last: u16) -> impl Iterator<Item = (Set, u16)> {
    (first >> 8..=last >> 8).flat_map(move |block| {
        let (low, high) = (first.max(block << 8), last.min(block << 8 | 0xff));
        let (set, high) = if high - low == 0xff { (BLOCKS, low) } else { (PORTS, high) };
        (low..=high).map(move |port| (set, port))
    })
}

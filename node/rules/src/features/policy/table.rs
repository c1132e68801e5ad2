//! Rules and elements of policies in the guard table (docs/decisions/policy.md).
//!
//! The rules are the same for all policies: a policy is only elements. Running hosts have the names of the chains and
//! sets, and the text of the rules. Any change of them makes the daemon rewrite the table.
//!
//! # Chains
//!
//! Chain `judge` tries a frame as a request, then as a reply. Chain `refuse` gets the remaining frames.
//!
//! ```text
//! ──► goto    ══► jump: a frame without a verdict returns to the next line of the caller
//!
//! police (hook forward)
//!   │ from a port of a network with a policy
//!   ▼
//! judge
//!   ╠═ sender may call receiver ═► as_request
//!   │                                └─ granted port ─► requested
//!   │                                                     ├─ UDP of a local container ─► note
//!   │                                                     └─► pass
//!   ╠═ receiver may call sender ═► as_reply
//!   │                                └─ granted port ─► answered
//!   │                                                     ├─ needs no state on this host ─► pass
//!   │                                                     └─► expected ─ reply to a noted request ─► pass
//!   ├─ ARP, neighbour discovery, ICMP errors ─► pass
//!   ▼
//! refuse
//!   ╠═ audit ═► expected ─ reply to a noted request ─► pass
//!   ╠═► record ─► record_port or record_protocol
//!   ├─ enforce: DROP
//!   ├─ audit, UDP request ─► note
//!   └─ audit ─► pass
//!
//! note ─┬─ request stored ─► pass
//!       └─ too many requests ─► overflow ─► pass
//!
//! pass: ACCEPT
//!
//! no_learning (hook input): from a container to the bridge itself: DROP
//! ```
//!
//! # Mark and priority
//!
//! A rule can pass a value to the next rule only in the frame's metadata. So the mark has three meanings in turn:
//!
//! ```text
//! set in                  mark                               priority
//! ──────────────────────  ─────────────────────────────────  ──────────────────────────────────
//! judge, for each         CLASS of the client (0: unknown),  class of the server
//! direction               plus 1 for a process of a host
//!                           │
//!                           │ @allowed: both classes → grant
//!                           ▼
//! judge, for as_request   GRANT: the key of the allowed      not read
//! and as_reply            ports in the sets @granted_*
//!
//! record                  2 × VNI,                           not read
//!                         plus 1 for a process of a host
//!
//! pass                    0                                  none; HOST_PRIORITY for a host link
//! ```
//!
//! A class is a group of endpoints that the same selectors match. A grant is a list of ports and protocols. Both have
//! even numbers, and the VNI is doubled, so the lowest bit is free for [`HOST_BIT`].

use std::net::IpAddr;
use std::time::Duration;

use pontoon_model::id::{Mac, Vni};
use pontoon_model::policy::PolicyMode;

use super::classes::{Classes, Compiled, HOST_BIT};
use super::permits::{Covered, Permit};
use crate::dataplane::guard::{GROUP_FRAME, HOST_PRIORITY};
use crate::dataplane::ip_protocol::{ICMP, ICMPV6, IGMP, TCP};
use crate::dataplane::nft::Type::{self, Ifname, Mark, Port, Slot};
use crate::dataplane::nft::{Elements, Set, Table, Value};

/// Time for which the kernel keeps a refusal.
pub const REFUSAL_LIFE: Duration = Duration::from_secs(3600);
/// Maximum number of refusals in a set.
pub const MAX_REFUSALS: usize = 16_384;
/// DSCP of the probes of `pontoon why`, from the values for local use (RFC 2474). An audit does not record these
/// packets, so a question suggests no rule. Any container can set a DSCP, so it counts only for a client in
/// [`EXCUSED`].
pub const PROBE_DSCP: u8 = 0x23;
/// Clients that the daemon is testing. The daemon adds the elements, and the kernel removes them.
pub const EXCUSED: Set = Set::new("excused", &[Type::Mac]).filled_by_rules(1024, "flags dynamic, timeout; timeout 8s");
/// Counter of the recorded packets.
pub const REFUSED_COUNTER: &str = "refused";
/// Sets of the refusals with and without a port. [`super::RefusalKey::decode`] reads their keys.
pub const REFUSAL_SETS: [Set; 2] = [
    Set::new("refused_ports", &[Mark, Type::Mac, Type::Mac, Type::Protocol, Port])
        .filled_by_rules(MAX_REFUSALS, REFUSAL_OPTIONS),
    Set::new("refused_protocols", &[Mark, Type::Mac, Type::Mac, Type::Protocol])
        .filled_by_rules(MAX_REFUSALS, REFUSAL_OPTIONS),
];

/// Options of the sets of refusals. The timeout must equal [`REFUSAL_LIFE`].
const REFUSAL_OPTIONS: &str = "flags dynamic, timeout; timeout 1h";
/// Options of the sets with the state of UDP.
const FLOW_OPTIONS: &str = "flags dynamic, timeout; timeout 3m";
/// Lowest port that Linux gives to clients.
const EPHEMERAL: u16 = 32_768;

/// Ports of the bridges with a policy.
const POLICED: Set = Set::map("policed", &[Ifname], Type::Verdict);
/// Ports of the bridges whose policy is only audited.
const AUDITED: Set = Set::new("audited", &[Ifname]);
/// Twice the VNI of each port.
const ORIGINS: Set = Set::map("origins", &[Ifname], Mark);
/// Ports of this host's containers.
const CONTAINER_PORTS: Set = Set::new("container_ports", &[Ifname]);
/// Ports of this host's links. A policed port in neither set is a VXLAN device.
const HOST_PORTS: Set = Set::new("host_ports", &[Ifname]);
/// Own addresses of the host links. Their other frames belong to outside clients.
const HOSTS4: Set = Set::new("hosts4", &[Type::Mac, Type::Ipv4]);
const HOSTS6: Set = Set::new("hosts6", &[Type::Mac, Type::Ipv6]);

/// Class of each endpoint as a client, by its port and its MAC.
const CLIENTS: Set = Set::map("clients", &[Ifname, Type::Mac], Mark);
/// Class of each endpoint as a server, by its port and its MAC.
const SERVERS: Set = Set::map("servers", &[Ifname, Type::Mac], Slot);
/// Class of the server behind a port, for multicast.
const LISTENERS: Set = Set::map("listeners", &[Ifname], Slot);
/// Grant for a pair of classes. A large change writes maps in the order of their names, so this map is ahead of the
/// classes.
const ALLOWED: Set = Set::map("allowed", &[Mark, Slot], Mark);

/// Single ports of each grant.
const PORTS: Set = Set::new("granted_ports", &[Mark, Type::Protocol, Port]);
/// First ports of whole blocks of 256 ports.
const BLOCKS: Set = Set::new("granted_blocks", &[Mark, Type::Protocol, Port]);
/// Protocols without ports of each grant.
const PROTOCOLS: Set = Set::new("granted_protocols", &[Mark, Type::Protocol]);
/// Grants of all protocols.
const EVERYTHING: Set = Set::new("granted_all", &[Mark]);

/// Recent UDP requests: the client, its port, and the server's port.
const ASKED: Set = Set::new("asked", &[Ifname, Type::Mac, Port, Port]).filled_by_rules(262_144, FLOW_OPTIONS);
/// Rate limit of each client for new elements in [`ASKED`].
const ASKING: Set = Set::new("asking", &[Ifname, Type::Mac]).filled_by_rules(4096, FLOW_OPTIONS);
/// Clients with requests that [`ASKED`] has not taken.
const BUSY: Set = Set::new("busy", &[Ifname, Type::Mac]).filled_by_rules(4096, FLOW_OPTIONS);

/// Words of a rule for one end of a frame.
#[derive(Clone, Copy)]
struct FrameEnd {
    /// Port of the bridge.
    interface: &'static str,
    /// Field with the end's MAC or IP address.
    address: &'static str,
}

const SENDER: FrameEnd = FrameEnd { interface: "iifname", address: "saddr" };
const RECEIVER: FrameEnd = FrameEnd { interface: "oifname", address: "daddr" };

/// Adds the sets and chains to the guard table.
pub(crate) fn extend(table: &mut Table) {
    table.sets.extend([POLICED, AUDITED, ORIGINS, CONTAINER_PORTS, HOST_PORTS, HOSTS4, HOSTS6, CLIENTS, SERVERS]);
    table.sets.extend([LISTENERS, ALLOWED, PORTS, BLOCKS, PROTOCOLS, EVERYTHING, ASKED, ASKING, BUSY, EXCUSED]);
    table.sets.extend(REFUSAL_SETS);

    // Each chain precedes its callers, so a frame takes this list from the end.
    let text = &mut table.rules;
    write_pass(text);
    write_request_chains(text);
    write_reply_chains(text);
    write_grant_check(text, "as_request", "dport", "requested");
    write_grant_check(text, "as_reply", "sport", "answered");
    write_record_chains(text);
    write_refuse(text);
    write_judge(text);
    write_hooks(text);
}

/// Appends a chain with one rule on each line.
fn write_chain(text: &mut String, name: &str, rules: &[&str]) {
    text.extend(["\n    chain ", name, " {"]);
    for rule in rules {
        text.extend(["\n        ", rule]);
    }
    text.push_str("\n    }");
}

/// Appends the chains at which frames enter.
fn write_hooks(text: &mut String) {
    let no_learning = [
        "type filter hook input priority 0; policy accept;",
        // Frames to link-local groups skip the check of their source MAC, so a bridge must not learn from them.
        "iifname @container_ports drop",
    ];
    write_chain(text, "no_learning", &no_learning);

    let police = [
        // On Linux 6.1, `br_netfilter` takes a packet at priority -1, and then skips the chains at priority 0.
        "type filter hook forward priority -200; policy accept;",
        // Each port of a network with a policy leads to `judge`. The frames of other networks pass.
        "iifname vmap @policed",
    ];
    write_chain(text, "police", &police);
}

/// Appends the chain that decides about a frame. A lookup without a result ends its rule, so a pair of classes without
/// a grant takes no jump.
fn write_judge(text: &mut String) {
    let rules = [
        // First try: the frame is a request, so its sender is the client.
        &load_client_class(SENDER),
        &flag_host_process(SENDER, "ip", HOSTS4),
        &flag_host_process(SENDER, "ip6", HOSTS6),
        &load_server_class(RECEIVER),
        // A group's MAC has no class. The bridge forwards one copy to each port, so the port gives the server's class.
        &format!("{GROUP_FRAME} meta priority set oifname map @listeners"),
        "meta mark set meta mark . meta priority map @allowed jump as_request",
        // Second try: the frame is a reply, so its receiver is the client.
        &load_client_class(RECEIVER),
        &flag_host_process(RECEIVER, "ip", HOSTS4),
        &flag_host_process(RECEIVER, "ip6", HOSTS6),
        &load_server_class(SENDER),
        "meta mark set meta mark . meta priority map @allowed jump as_reply",
        // ARP, ICMP errors and neighbour discovery need no grant. The types 1 to 4 are the errors of ICMPv6.
        "meta protocol arp goto pass",
        "icmp type { destination-unreachable, time-exceeded, parameter-problem } goto pass",
        "icmpv6 type { 1, 2, 3, 4, nd-neighbor-solicit, nd-neighbor-advert } goto pass",
        "goto refuse",
    ];
    write_chain(text, "judge", &rules);
}

/// Returns the rule that puts the client's class into the mark. The rule first clears the mark and the priority: an
/// unknown endpoint must not inherit an earlier value as its class. No class has the number 0.
fn load_client_class(FrameEnd { interface, address }: FrameEnd) -> String {
    format!("meta mark set 0 meta priority set none meta mark set {interface} . ether {address} map @clients")
}

/// Returns the rule that puts the server's class into the priority.
fn load_server_class(FrameEnd { interface, address }: FrameEnd) -> String {
    format!("meta priority set {interface} . ether {address} map @servers")
}

/// Returns the rule that makes the mark odd if an end of the frame is a process of a host. The host's processes and its
/// outside clients share the MAC of the host link, so only the IP address tells them apart.
fn flag_host_process(FrameEnd { address, .. }: FrameEnd, ip: &str, Set { name: hosts, .. }: Set) -> String {
    format!("ether {address} . {ip} {address} @{hosts} meta mark set meta mark | {HOST_BIT}")
}

/// Appends a chain that compares the server's port with the grant in the mark. `port`: the field with that port.
/// A covered frame goes to chain `next`, and any other frame returns to `judge`.
fn write_grant_check(text: &mut String, name: &str, port: &str, next: &str) {
    let rules = [
        // A fragment at offset 1 (8 bytes) would carry TCP's flags past the check of the first fragment (RFC 1858).
        // With IPv6, the receiver's kernel checks that.
        "ip protocol tcp ip frag-off & 0x1fff == 1 return",
        // Later fragments have no ports. The first fragment decides, because the packet is incomplete without it.
        "ip frag-off & 0x1fff != 0 goto pass",
        "meta protocol ip6 frag frag-off != 0 goto pass",
        // The grant has the single port, its block of 256 ports, the whole protocol, or everything.
        &format!("meta mark . meta l4proto . th {port} @granted_ports goto {next}"),
        &format!("meta mark . meta l4proto . th {port} & 0xff00 @granted_blocks goto {next}"),
        &format!("meta mark . meta l4proto @granted_protocols goto {next}"),
        &format!("meta mark @granted_all goto {next}"),
    ];
    write_chain(text, name, &rules);
}

/// Appends the chains for a request with a grant. Each such request passes; the chains only store UDP requests.
fn write_request_chains(text: &mut String) {
    let request = "iifname . ether saddr . udp sport . udp dport";
    let is_too_fast = "update @asking { iifname . ether saddr limit rate over 200/second burst 1000 packets }";

    let overflow = [
        // The request is not stored, so `expected` needs another sign to let the reply pass.
        "update @busy { iifname . ether saddr }",
        "goto pass",
    ];
    write_chain(text, "overflow", &overflow);

    let note: [&str; _] = [
        // Each client has a rate limit for new flows, so that one client cannot fill the set of all clients.
        &format!("{request} != @asked {is_too_fast} goto overflow"),
        // Stores the request, or restarts its timeout.
        &format!("update @asked {{ {request} }} goto pass"),
        // The update has failed, because the set is full.
        "goto overflow",
    ];
    write_chain(text, "note", &note);

    let requested = [
        // Only UDP needs state, and only on the client's host. A host link has the host's connection tracking.
        "meta l4proto udp iifname @container_ports goto note",
        "goto pass",
    ];
    write_chain(text, "requested", &requested);
}

/// Appends the chains for a frame from a granted port of a server. The server must not open a connection from there.
fn write_reply_chains(text: &mut String) {
    let reply = "oifname . ether daddr . udp dport . udp sport";

    let expected: [&str; _] = [
        // The datagram answers a stored request, and restarts the timeout of that request.
        &format!("{reply} @asked update @asked {{ {reply} }} goto pass"),
        // Some requests of a busy client are not stored, so this client gets replies at all its ephemeral ports.
        &format!("udp dport >= {EPHEMERAL} oifname . ether daddr @busy goto pass"),
    ];
    write_chain(text, "expected", &expected);

    let answered = [
        // Only a SYN without ACK opens a connection. The receiver's TCP rejects any other segment outside a connection.
        "tcp flags & (syn | ack) != syn goto pass",
        // The client is no container of this host. The client's host has the state, and checks the datagram.
        "meta l4proto udp oifname != @container_ports goto pass",
        // The reply to a ping needs no state.
        "icmp type echo-reply goto pass",
        "icmpv6 type echo-reply goto pass",
        // Only UDP can match there. All other frames return to `judge`.
        "goto expected",
    ];
    write_chain(text, "answered", &answered);
}

/// Appends the only chain that accepts a frame.
fn write_pass(text: &mut String) {
    let rules = [
        // The mark must not reach the routing of the VXLAN packet.
        "meta mark set 0 meta priority set none",
        // `judge` has overwritten the priority by which the host's firewall knows the frames of a host link.
        &format!("iifname @host_ports meta priority set {HOST_PRIORITY}"),
        "accept",
    ];
    write_chain(text, "pass", &rules);
}

/// Appends the chain for frames without a grant.
fn write_refuse(text: &mut String) {
    let rules = [
        // An audit lets a refused UDP request pass. The reply must not count as a refusal in the other direction.
        "iifname @audited jump expected",
        // The lookup only tests that the receiver is behind this port. Flooded copies for other ports are not recorded.
        "meta priority set oifname . ether daddr map @servers jump record",
        // Of a frame to a group, only the copy towards the other hosts is recorded.
        &format!("{GROUP_FRAME} oifname != @container_ports oifname != @host_ports jump record"),
        // An enforced policy ends here.
        "iifname != @audited drop",
        // An audit stores each UDP request for the first rule. A datagram from a low to an ephemeral port is a reply.
        &format!("udp sport >= {EPHEMERAL} goto note"),
        &format!("udp dport < {EPHEMERAL} goto note"),
        "goto pass",
    ];
    write_chain(text, "refuse", &rules);
}

/// Appends the counter and the chains that record a refusal for `pontoon policy drops`. The chains give no verdict.
fn write_record_chains(text: &mut String) {
    let key = "meta mark . ether saddr . ether daddr . meta l4proto";
    text.push_str(&format!("\n    counter {REFUSED_COUNTER} {{ }}"));

    // The named counter has the total, and each element counts its own packets.
    let record_port = format!("counter name {REFUSED_COUNTER} update @refused_ports {{ {key} . th dport counter }}");
    let record_protocol = format!("counter name {REFUSED_COUNTER} update @refused_protocols {{ {key} counter }}");
    write_chain(text, "record_port", &[&record_port]);
    write_chain(text, "record_protocol", &[&record_protocol]);

    let record = [
        // An audit leaves out the probes of `pontoon why`.
        &format!("iifname @audited ip dscp {PROBE_DSCP} ether saddr @excused return"),
        &format!("iifname @audited ip6 dscp {PROBE_DSCP} ether saddr @excused return"),
        // Later fragments have no ports.
        "ip frag-off & 0x1fff != 0 return",
        "meta protocol ip6 frag frag-off != 0 return",
        // From here on, the mark is the origin in the key: twice the VNI, plus 1 for a process of a host.
        "meta mark set iifname map @origins",
        &flag_host_process(SENDER, "ip", HOSTS4),
        &flag_host_process(SENDER, "ip6", HOSTS6),
        // A new TCP connection.
        "tcp flags & (syn | ack) == syn goto record_port",
        // A TCP connection that is older than the policy. Only the ports tell which end is the client.
        &format!("tcp flags & (syn | rst) == 0 tcp sport >= {EPHEMERAL} tcp dport < {EPHEMERAL} goto record_port"),
        "meta l4proto udp goto record_port",
        // A ping, and any further protocol. IGMP and the rest of ICMP and TCP begin no connection.
        "icmp type echo-request goto record_protocol",
        "icmpv6 type echo-request goto record_protocol",
        &format!("meta l4proto != {{ {IGMP}, {ICMP}, {TCP}, {ICMPV6} }} goto record_protocol"),
    ];
    write_chain(text, "record", &record);
}

/// Adds a port of a bridge. `listener`: the class of the servers behind the port.
pub(crate) fn add_port(elements: &mut Elements, port: &str, (vni, mode): (Vni, PolicyMode), listener: u32) {
    let key = || [Value::Ifname(port.to_owned())];

    elements.insert(POLICED.element(key()), Some(Value::Goto("judge".to_owned())));
    elements.insert(ORIGINS.element(key()), Some(Value::Mark(vni.get() << 1)));
    elements.insert(LISTENERS.element(key()), Some(Value::Class(listener)));
    if mode == PolicyMode::Audit {
        elements.insert(AUDITED.element(key()), None);
    }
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

/// Adds the grant of each pair of classes.
pub(crate) fn add_pairs(elements: &mut Elements, compiled: &Compiled) {
    for (pair, &grant) in &compiled.pairs {
        let key = [Value::Mark(pair.client), Value::Class(pair.server)];
        elements.insert(ALLOWED.element(key), Some(Value::Mark(grant)));
    }
}

/// Adds a port or a protocol to its grant.
pub(crate) fn add_permit(elements: &mut Elements, Permit { grant, covered }: Permit) {
    let grant = Value::Mark(grant);
    let element = match covered {
        Covered::Everything => EVERYTHING.element([grant]),
        Covered::Protocol(number) => PROTOCOLS.element([grant, Value::Protocol(number)]),
        Covered::Block(protocol, first) => BLOCKS.element([grant, protocol.into(), Value::Port(first)]),
        Covered::Port(protocol, port) => PORTS.element([grant, protocol.into(), Value::Port(port)]),
    };
    elements.insert(element, None);
}

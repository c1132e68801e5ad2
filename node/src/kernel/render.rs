//! Our nftables table in the JSON format of nft.

use std::collections::BTreeSet;

use pontoon_store::model::object::Family;
use serde_json::{Value, json};

use pontoon_rules::object::Firewall;

/// Offset of the VNI from the beginning of the UDP header, in bits: 64 bits of UDP header, 8 flags and 24 reserved
/// bits. The VNI has 24 bits (RFC 7348, section 5).
const VNI_OFFSET: u32 = 96;

/// Room in a set beyond its elements. Spare buckets keep the chains of a small hash table short.
const SPARE_ELEMENTS: usize = 16;

/// Maximum number of VNIs that get a rule each. A few comparisons take less time than a lookup in a set.
const MAX_COMPARED_VNIS: usize = 4;

/// Lifetime of an element in the sets of verified senders, in seconds. A changed route takes effect after this time.
const VERIFIED_SECONDS: u32 = 1;
/// Room for each member in the sets of verified senders. Expired elements count until the kernel collects them.
const VERIFIED_PER_MEMBER: usize = 4;

/// Address families: suffix of the set names, address type, protocol in a rule, and value of `meta nfproto`.
const FAMILIES: [(Family, &str, &str, &str, &str); 2] =
    [(Family::V4, "4", "ipv4_addr", "ip", "ipv4"), (Family::V6, "6", "ipv6_addr", "ip6", "ipv6")];

fn matches(op: &str, left: Value, right: Value) -> Value {
    json!({ "match": { "op": op, "left": left, "right": right } })
}

pub(super) fn meta(key: &str, op: &str, right: &str) -> Value {
    matches(op, json!({ "meta": { "key": key } }), json!(right))
}

fn payload(protocol: &str, field: &str) -> Value {
    json!({ "payload": { "protocol": protocol, "field": field } })
}

fn fib(result: &str, flags: &[&str], right: Value) -> Value {
    matches("==", json!({ "fib": { "result": result, "flags": flags } }), right)
}

fn state(states: &[&str]) -> Value {
    matches("in", json!({ "ct": { "key": "state" } }), json!(states))
}

fn verdict(word: &str) -> Value {
    json!({ word: null })
}

fn go_to(chain: &str) -> Value {
    json!({ "goto": { "target": chain } })
}

/// Returns an expression that compares the VNI of a VXLAN packet with a set of VNIs.
fn vni(op: &str, vnis: impl IntoIterator<Item = u32>) -> Value {
    vni_field(op, 24, vnis.into_iter().collect())
}

/// Returns an expression for a packet with one of the VNIs, and with zeros in the reserved byte behind the VNI. The
/// kernel has faster code for fields of four bytes.
fn usual_vni(vnis: &BTreeSet<u32>) -> Value {
    vni_field("==", 32, vnis.iter().map(|vni| vni << 8).collect())
}

/// Returns expressions that together match the same packets as [`usual_vni`]. Each expression needs a rule.
fn quick_vnis(vnis: &BTreeSet<u32>) -> Vec<Value> {
    if vnis.len() > MAX_COMPARED_VNIS {
        return vec![usual_vni(vnis)];
    }
    vnis.iter().map(|vni| usual_vni(&[*vni].into())).collect()
}

fn vni_field(op: &str, bits: u32, vnis: Vec<u32>) -> Value {
    let right = match *vnis.as_slice() {
        [one] => json!(one),
        _ => json!({ "set": vnis }),
    };
    matches(op, json!({ "payload": { "base": "th", "offset": VNI_OFFSET, "len": bits } }), right)
}

/// Builder of a table.
struct Writer<'a> {
    table: &'a str,
    objects: Vec<Value>,
}

impl Writer<'_> {
    fn set(&mut self, name: &str, kind: Value, elements: impl IntoIterator<Item = Value>) {
        let mut set = json!({ "family": "inet", "name": name, "table": self.table, "type": kind });
        let elements: Vec<Value> = elements.into_iter().collect();
        if !elements.is_empty() {
            // For a set with a size, the kernel chooses a hash table that cannot grow, and has faster lookups.
            set["size"] = json!(elements.len() + SPARE_ELEMENTS);
            set["elem"] = json!(elements);
        }
        self.objects.push(json!({ "set": set }));
    }

    /// Adds a set that the rules fill.
    fn dynamic_set(&mut self, name: &str, kind: Value, size: usize) {
        self.objects.push(json!({ "set": {
            "family": "inet", "name": name, "table": self.table, "type": kind, "size": size, "flags": ["timeout"],
            "timeout": VERIFIED_SECONDS
        } }));
    }

    fn base(&mut self, name: &str, kind: &str, hook: &str, priority: i32) {
        self.objects.push(json!({ "chain": {
            "family": "inet", "table": self.table, "name": name, "type": kind, "hook": hook, "prio": priority,
            "policy": "accept"
        } }));
    }

    fn chain(&mut self, name: &str) {
        self.objects.push(json!({ "chain": { "family": "inet", "table": self.table, "name": name } }));
    }

    fn rule(&mut self, chain: &str, expressions: impl IntoIterator<Item = Value>) {
        let expressions: Vec<Value> = expressions.into_iter().collect();
        self.objects
            .push(json!({ "rule": { "family": "inet", "table": self.table, "chain": chain, "expr": expressions } }));
    }
}

/// Returns the table in nft's JSON format.
///
/// The text below is the same table in nft's own language. `@th,96,24` is the VNI of a VXLAN packet.
/// `meta skuid 0-4294967295` matches every packet that a process of this host sends.
///
/// ```text
/// table inet pontoon {
///     set members4 { type ipv4_addr; elements = { … } }      # VTEPs of the members; members6 likewise
///     set opened4 { type ifname; elements = { … } }          # interfaces with forwarding enabled by us; opened6 likewise
///     set peers4 { type ipv4_addr . inet_service; elements = { … } }     # peer ports of the members; peers6 likewise
///     set inside { type ifname; elements = { … } }           # bridges with containers
///     set verified4 { type ipv4_addr . iface_index; timeout 1s }         # filled by packets; or verified6
///     chain vtep {    type filter hook prerouting priority raw; policy accept;
///         udp dport PORT goto vxlan
///         iifname @inside tcp dport PEER_PORT fib daddr type local drop
///         iifname @inside ip daddr . tcp dport @peers4 drop                    # likewise ip6
///     }
///     chain vxlan {
///         @th,96,32 { VNIS << 8 } ip saddr . iif @verified4 notrack accept     # with VNIS only; or ip6
///         iifname @inside drop
///         @th,96,24 { ENCRYPTED_VNIS } goto clear_in                           # with ENCRYPTED_VNIS only
///         @th,96,24 != { CLUSTER_VNIS } return
///         fib saddr . iif oif missing drop
///         @th,96,24 != { VNIS } return                                         # from here on with VNIS only
///         ip saddr != @members4 drop                                           # likewise ip6
///         @th,96,32 { VNIS << 8 } notrack add @verified4 { ip saddr . iif }    # or ip6
///     }
///     chain vtep_out { type filter hook output priority raw; policy accept;
///         udp dport PORT goto vxlan_out
///     }
///     chain vxlan_out {
///         @th,96,24 { ENCRYPTED_VNIS } goto clear_out                          # with ENCRYPTED_VNIS only
///         meta skuid 0-4294967295 goto from_process
///         @th,96,32 { VNIS << 8 } notrack accept                               # with VNIS only
///     }
///     chain clear_in {                                                         # likewise clear_out, with daddr
///         ip saddr MEMBER counter drop                                         # for each member
///         counter drop
///     }
///     chain from_process {
///         @th,96,24 != { CLUSTER_VNIS } return
///         drop
///     }
///     chain forward { type filter hook forward priority filter; policy accept;
///         udp dport PORT ip daddr @members4 ip saddr != @members4 @th,96,24 { CLUSTER_VNIS } drop    # likewise ip6
///         iifname GW oifname GW drop                                           # these six rules with a SUBNET only
///         iifname GW ct status dnat accept
///         iifname GW oifname @inside meta nfproto ipv6 drop
///         iifname GW accept
///         oifname GW ct state established,related accept
///         oifname GW drop
///         meta nfproto ipv4 iifname @opened4 ct state invalid,new,untracked drop  # if @opened4 has elements; likewise ipv6
///     }
///     chain nat {     type nat hook postrouting priority srcnat; policy accept;        # with a SUBNET only
///         ip saddr SUBNET oifname != GW masquerade                             # for each subnet
///     }
/// }
/// ```
pub(super) fn render(table: &str, firewall: &Firewall) -> Vec<Value> {
    let mut writer = Writer { table, objects: vec![json!({ "table": { "family": "inet", "name": table } })] };
    write_sets(&mut writer, firewall);
    write_incoming(&mut writer, firewall);
    write_outgoing(&mut writer, firewall);
    write_forwarded(&mut writer, firewall);
    write_nat(&mut writer, firewall);
    writer.objects
}

fn write_sets(writer: &mut Writer<'_>, firewall: &Firewall) {
    for (family, suffix, kind, ..) in FAMILIES {
        let members = firewall.members.iter().filter(|a| Family::of(**a) == family).map(|a| json!(a.to_string()));
        writer.set(&format!("members{suffix}"), json!(kind), members);
        let opened = firewall.opened.iter().filter(|(f, _)| *f == family).map(|(_, name)| json!(name));
        writer.set(&format!("opened{suffix}"), json!("ifname"), opened);
        let peers = firewall.peers.iter().filter(|peer| Family::of(peer.ip()) == family);
        let peers = peers.map(|peer| json!({ "concat": [peer.ip().to_string(), peer.port()] }));
        writer.set(&format!("peers{suffix}"), json!([kind, "inet_service"]), peers);
    }
    writer.set("inside", json!("ifname"), firewall.inside.iter().map(|name| json!(name)));
}

/// Writes the rules for incoming packets. If a fragment ends before the VNI, the rules treat the fragment as a packet
/// of our networks. Usual packets of members skip connection tracking, which would cost time for each packet. Connection
/// tracking is useless here, because a reply has other ports than the request.
fn write_incoming(writer: &mut Writer<'_>, firewall: &Firewall) {
    let inside = || meta("iifname", "==", "@inside");
    let (drop, leave) = (|| verdict("drop"), || verdict("return"));
    // Priority raw: before connection tracking.
    writer.base("vtep", "filter", "prerouting", -300);
    writer.chain("vxlan");
    let port = |protocol: &str, port: u16| matches("==", payload(protocol, "dport"), json!(port));
    writer.rule("vtep", [port("udp", firewall.vxlan_port), go_to("vxlan")]);
    // The first rules accept the usual packet with the fewest lookups (docs/decisions/fast-path.md).
    let verified = write_verified(writer, firewall);
    for (sender, set) in &verified {
        for vni in quick_vnis(&firewall.vnis) {
            let known = matches("==", sender.clone(), json!(set));
            writer.rule("vxlan", [vni, known, verdict("notrack"), verdict("accept")]);
        }
    }
    let local = fib("type", &["daddr"], json!("local"));
    writer.rule("vtep", [inside(), port("tcp", firewall.peer_port), local, drop()]);
    for (_, suffix, _, protocol, _) in FAMILIES {
        let to = json!({ "concat": [payload(protocol, "daddr"), payload("tcp", "dport")] });
        writer.rule("vtep", [inside(), matches("==", to, json!(format!("@peers{suffix}"))), drop()]);
    }
    writer.rule("vxlan", [inside(), drop()]);
    write_clear(writer, firewall, ["vxlan", "clear_in", "saddr"]);
    writer.rule("vxlan", [vni("!=", firewall.cluster_vnis.iter().copied()), leave()]);
    writer.rule("vxlan", [fib("oif", &["saddr", "iif"], json!(false)), drop()]);
    if firewall.vnis.is_empty() {
        return;
    }
    writer.rule("vxlan", [vni("!=", firewall.vnis.iter().copied()), leave()]);
    for (_, suffix, _, protocol, _) in FAMILIES {
        let stranger = matches("!=", payload(protocol, "saddr"), json!(format!("@members{suffix}")));
        writer.rule("vxlan", [stranger, drop()]);
    }
    for (sender, set) in verified {
        let add = json!({ "set": { "op": "add", "elem": sender, "set": set } });
        writer.rule("vxlan", [usual_vni(&firewall.vnis), verdict("notrack"), add]);
    }
}

/// Writes the sets of the senders that have recently passed all checks. Returns the key and the name of each set.
fn write_verified(writer: &mut Writer<'_>, firewall: &Firewall) -> Vec<(Value, String)> {
    let mut sets = Vec::new();
    for (family, suffix, kind, protocol, _) in FAMILIES {
        let members = firewall.members.iter().filter(|member| Family::of(**member) == family).count();
        if members > 0 && !firewall.vnis.is_empty() {
            let name = format!("verified{suffix}");
            writer.dynamic_set(&name, json!([kind, "iface_index"]), members * VERIFIED_PER_MEMBER + SPARE_ELEMENTS);
            let sender = json!({ "concat": [payload(protocol, "saddr"), { "meta": { "key": "iif" } }] });
            sets.push((sender, format!("@{name}")));
        }
    }
    sets
}

/// Writes the rules for VXLAN packets that this host sends. Drops every packet that a process has sent, also to a
/// broadcast address: `meta skuid` matches the user of the process's socket. Packets from our VXLAN devices have no
/// socket of this namespace, so `meta skuid` does not match.
fn write_outgoing(writer: &mut Writer<'_>, firewall: &Firewall) {
    writer.base("vtep_out", "filter", "output", -300);
    writer.chain("vxlan_out");
    writer.chain("from_process");
    let port = matches("==", payload("udp", "dport"), json!(firewall.vxlan_port));
    writer.rule("vtep_out", [port, go_to("vxlan_out")]);

    write_clear(writer, firewall, ["vxlan_out", "clear_out", "daddr"]);
    let user = matches("==", json!({ "meta": { "key": "skuid" } }), json!({ "range": [0, u32::MAX] }));
    writer.rule("vxlan_out", [user, go_to("from_process")]);
    for vni in quick_vnis(&firewall.vnis) {
        writer.rule("vxlan_out", [vni, verdict("notrack"), verdict("accept")]);
    }
    writer.rule("from_process", [vni("!=", firewall.cluster_vnis.iter().copied()), verdict("return")]);
    writer.rule("from_process", [verdict("drop")]);
}

/// Sends the packets of encrypted networks from chain `from` to `chain`, which drops the packets. Each member has a
/// counter there, for packets with its address in `field`.
fn write_clear(writer: &mut Writer<'_>, firewall: &Firewall, [from, chain, field]: [&str; 3]) {
    if firewall.encrypted_vnis.is_empty() {
        return;
    }
    writer.chain(chain);
    writer.rule(from, [vni("==", firewall.encrypted_vnis.iter().copied()), go_to(chain)]);
    for member in &firewall.members {
        let address = payload(if member.is_ipv4() { "ip" } else { "ip6" }, field);
        writer.rule(chain, [matches("==", address, json!(member)), verdict("counter"), verdict("drop")]);
    }
    writer.rule(chain, [verdict("counter"), verdict("drop")]);
}

fn write_forwarded(writer: &mut Writer<'_>, firewall: &Firewall) {
    let (accept, drop) = (|| verdict("accept"), || verdict("drop"));
    writer.base("forward", "filter", "forward", 0);
    // Drop forwarded VXLAN packets from non-members to members. NAT on this host would give these packets the source
    // address of a member.
    for (_, suffix, _, protocol, _) in FAMILIES {
        let port = matches("==", payload("udp", "dport"), json!(firewall.vxlan_port));
        let member = |op: &str, field: &str| matches(op, payload(protocol, field), json!(format!("@members{suffix}")));
        let vnis = vni("==", firewall.cluster_vnis.iter().copied());
        writer.rule("forward", [port, member("==", "daddr"), member("!=", "saddr"), vnis, drop()]);
    }
    if !firewall.egress.is_empty() {
        let from = || meta("iifname", "==", &firewall.gateway);
        let to = || meta("oifname", "==", &firewall.gateway);
        writer.rule("forward", [from(), to(), drop()]);
        // Our rules in Docker's chain skip Docker's isolation of its bridges. Only published ports stay open.
        let published = matches("in", json!({ "ct": { "key": "status" } }), json!("dnat"));
        writer.rule("forward", [from(), published, accept()]);
        let inside = meta("oifname", "==", "@inside");
        writer.rule("forward", [from(), inside, meta("nfproto", "==", "ipv6"), drop()]);
        writer.rule("forward", [from(), accept()]);
        writer.rule("forward", [to(), state(&["established", "related"]), accept()]);
        writer.rule("forward", [to(), drop()]);
    }
    for (family, suffix, _, _, protocol) in FAMILIES {
        if firewall.opened.iter().any(|(of, _)| *of == family) {
            let opened = meta("iifname", "==", &format!("@opened{suffix}"));
            let foreign = state(&["invalid", "new", "untracked"]);
            writer.rule("forward", [meta("nfproto", "==", protocol), opened, foreign, drop()]);
        }
    }
}

fn write_nat(writer: &mut Writer<'_>, firewall: &Firewall) {
    if firewall.egress.is_empty() {
        return;
    }
    writer.base("nat", "nat", "postrouting", 100);
    for subnet in &firewall.egress {
        let protocol = if subnet.addr().is_ipv4() { "ip" } else { "ip6" };
        let prefix = json!({ "prefix": { "addr": subnet.network().to_string(), "len": subnet.prefix_len() } });
        writer.rule(
            "nat",
            [
                matches("==", payload(protocol, "saddr"), prefix),
                meta("oifname", "!=", &firewall.gateway),
                verdict("masquerade"),
            ],
        );
    }
}

#[cfg(test)]
mod tests;

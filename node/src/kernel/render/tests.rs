//! Properties of the rendered table. A small interpreter runs packets through the rules.

use std::net::IpAddr;

use ipnet::IpNet;
use proptest::prelude::*;

use super::*;

const PORT: u16 = 4789;

/// UDP packet, with the facts that the rules ask for.
#[derive(Debug)]
struct Packet {
    from: IpAddr,
    to: IpAddr,
    port: u16,
    vni: u32,
    reserved: u32,
    /// Incoming and outgoing interface.
    interfaces: [&'static str; 2],
    /// True if the route to the source leads through the incoming interface.
    routed: bool,
    /// True if an earlier packet has come from the same address on the same interface.
    repeated: bool,
    of_process: bool,
    established: bool,
    published: bool,
}

impl Packet {
    /// Returns the value of an expression, or `None` if the packet lacks the field.
    fn value(&self, left: &Value) -> Option<Value> {
        let (ip, nfproto) = if self.from.is_ipv4() { ("ip", "ipv4") } else { ("ip6", "ipv6") };
        let known = [
            (payload(ip, "saddr"), json!(self.from)),
            (payload(ip, "daddr"), json!(self.to)),
            (payload("udp", "dport"), json!(self.port)),
            (json!({ "payload": { "base": "th", "offset": 96, "len": 24 } }), json!(self.vni)),
            (json!({ "payload": { "base": "th", "offset": 96, "len": 32 } }), json!(self.vni * 256 + self.reserved)),
            (json!({ "meta": { "key": "iifname" } }), json!(self.interfaces[0])),
            (json!({ "meta": { "key": "oifname" } }), json!(self.interfaces[1])),
            (json!({ "meta": { "key": "nfproto" } }), json!(nfproto)),
            (json!({ "meta": { "key": "skuid" } }), json!(self.of_process.then_some(1000))),
            (json!({ "fib": { "result": "oif", "flags": ["saddr", "iif"] } }), json!(self.routed)),
            (json!({ "ct": { "key": "status" } }), json!(self.published.then_some("dnat"))),
            (json!({ "ct": { "key": "state" } }), json!(if self.established { "established" } else { "new" })),
        ];
        known.into_iter().find(|(name, value)| name == left && !value.is_null()).map(|(_, value)| value)
    }

    fn verified_set(&self) -> &'static str {
        if self.from.is_ipv4() { "@verified4" } else { "@verified6" }
    }

    fn matches(&self, table: &[Value], test: &Value) -> bool {
        if test["right"] == self.verified_set() {
            let source = payload(if self.from.is_ipv4() { "ip" } else { "ip6" }, "saddr");
            assert_eq!(test["left"]["concat"], json!([source, { "meta": { "key": "iif" } }]));
            // The set has the sender if a packet of any network has reached the rule that adds senders.
            let adds = |vni| Packet { vni, reserved: 0, repeated: false, ..*self }.run(table, "vtep") == "add";
            return self.repeated && (1..4).any(adds);
        }
        let (Some(value), right) = (self.value(&test["left"]), &test["right"]) else { return false };
        let has = |list: &Value| list.as_array().is_some_and(|list| list.contains(&value));
        let found = match (right.as_str().and_then(|text| text.strip_prefix('@')), right.get("range")) {
            (Some(name), _) => has(&table.iter().find(|object| object["set"]["name"] == name).unwrap()["set"]["elem"]),
            (_, Some(range)) => (range[0].as_u64()..=range[1].as_u64()).contains(&value.as_u64()),
            _ if let Some(prefix) = right.get("prefix") => {
                let subnet: IpNet = format!("{}/{}", prefix["addr"].as_str().unwrap(), prefix["len"]).parse().unwrap();
                subnet.contains(&serde_json::from_value::<IpAddr>(value).unwrap())
            }
            _ => *right == value || has(right) || has(&right["set"]),
        };
        found != (test["op"] == "!=")
    }

    /// Returns `drop`, `masquerade`, `notrack` or `accept`; `add` for an untracked packet that verifies its sender.
    fn run(&self, table: &[Value], chain: &str) -> &'static str {
        let mut passed = "accept";
        for rule in table.iter().map(|object| &object["rule"]).filter(|rule| rule["chain"] == chain) {
            for (kind, argument) in rule["expr"].as_array().unwrap().iter().flat_map(|part| part.as_object().unwrap()) {
                match kind.as_str() {
                    "match" if self.matches(table, argument) => {}
                    "match" => break,
                    "counter" => {}
                    "notrack" => passed = "notrack",
                    "set" if argument["set"] == self.verified_set() && passed == "notrack" => passed = "add",
                    "goto" => return self.run(table, argument["target"].as_str().unwrap()),
                    "accept" | "return" => return passed,
                    "drop" => return "drop",
                    "masquerade" => return "masquerade",
                    other => panic!("unknown statement {other}"),
                }
            }
        }
        passed
    }
}

fn address(v6: bool, number: u8) -> IpAddr {
    if v6 { [number; 16].into() } else { [number; 4].into() }
}

prop_compose! {
    fn any_firewall()([v6, inside, egress, opened, encrypted] in any::<[bool; 5]>(), local in 0..3_u32, remote in 0..2_u32, many in 0..5_u32) -> Firewall {
        Firewall {
            vxlan_port: PORT,
            vnis: (1..=local).chain(10..10 + many).collect(),
            cluster_vnis: (1..=(local + remote).max(1)).chain(10..10 + many).chain(encrypted.then_some(3)).collect(),
            encrypted_vnis: encrypted.then_some(3).into_iter().collect(),
            members: [address(v6, 1), address(v6, 2)].into(),
            inside: inside.then(|| "docker0".to_owned()).into_iter().collect(),
            peer_port: 7300,
            peers: [(address(v6, 1), 7300).into()].into(),
            gateway: "gw".to_owned(),
            egress: [false, true].into_iter().filter(|_| egress).map(|v6| IpNet::new_assert(address(v6, 3), 8).trunc()).collect(),
            opened: (egress && opened).then(|| (Family::V4, "eth0".to_owned())).into_iter().collect(),
            altered: None,
        }
    }
}

prop_compose! {
    fn any_packet()(
        [v6, routed, repeated, of_process, established, published, other_port, reserved] in any::<[bool; 8]>(),
        [from, to, vni] in [1..4_u8, 1..4, 1..4],
        interfaces in prop::array::uniform2(prop::sample::select(vec!["eth0", "docker0", "gw"])),
    ) -> Packet {
        let (from, to, port) = (address(v6, from), address(v6, to), PORT + u16::from(other_port));
        let (vni, reserved) = (vni.into(), reserved.into());
        Packet { from, to, port, vni, reserved, interfaces, routed, repeated, of_process, established, published }
    }
}

/// Returns the intended results of the chains for incoming, outgoing and forwarded packets.
fn intended(firewall: &Firewall, packet: &Packet) -> [&'static str; 3] {
    let (vxlan, [incoming, outgoing]) = (packet.port == PORT, packet.interfaces);
    let [ours, local] = [&firewall.cluster_vnis, &firewall.vnis].map(|vnis| vxlan && vnis.contains(&packet.vni));
    let [from_member, to_member] = [packet.from, packet.to].map(|address| firewall.members.contains(&address));
    let forged = vxlan && firewall.inside.contains(incoming) || ours && !packet.routed || local && !from_member;
    let unasked = match [incoming, outgoing].map(|name| name == "gw" && !firewall.egress.is_empty()) {
        [true, to_gateway] => {
            to_gateway || packet.to.is_ipv6() && firewall.inside.contains(outgoing) && !packet.published
        }
        [false, true] => !packet.established,
        [false, false] => !packet.established && firewall.opened.contains(&(Family::of(packet.from), incoming.into())),
    };
    let passed = if local && packet.reserved == 0 { "notrack" } else { "accept" };
    let clear = vxlan && firewall.encrypted_vnis.contains(&packet.vni);
    [
        (clear || forged, passed),
        (clear || ours && packet.of_process, passed),
        (ours && to_member && !from_member || unasked, "accept"),
    ]
    .map(|(dropped, otherwise)| if dropped { "drop" } else { otherwise })
}

proptest! {
    #[test]
    fn every_table_filters_as_intended(firewall in any_firewall(), packets in prop::collection::vec(any_packet(), 8)) {
        let table = render("t", &firewall);
        for packet in packets {
            let results = ["vtep", "vtep_out", "forward"].map(|chain| packet.run(&table, chain).replace("add", "notrack"));
            prop_assert_eq!(results, intended(&firewall, &packet), "{:?}", packet);
        }
    }

    #[test]
    fn only_packets_that_leave_the_gateway_bridge_are_masqueraded(firewall in any_firewall(), packet in any_packet()) {
        let leaves = firewall.egress.iter().any(|subnet| subnet.contains(&packet.from)) && packet.interfaces[1] != "gw";
        prop_assert_eq!(packet.run(&render("t", &firewall), "nat") == "masquerade", leaves);
    }

    #[test]
    fn no_chain_is_empty_and_only_egress_tracks_connections(firewall in any_firewall()) {
        let table = render("t", &firewall);
        for chain in table.iter().filter_map(|object| object.get("chain")) {
            prop_assert!(table.iter().any(|object| object["rule"]["chain"] == chain["name"]), "{}", chain);
        }
        let text = json!(table).to_string();
        for word in ["\"ct\"", "\"nat\"", "masquerade"] {
            prop_assert_eq!(text.contains(word), !firewall.egress.is_empty(), "{}", word);
        }
    }
}

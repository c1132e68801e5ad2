//! Tests of the elements. node/tests/kernel/outbound.rs sends packets through the rules.

use pontoon_model::id::{EndpointId, RuleId};
use pontoon_model::policy::PolicyMode;

use super::*;
use crate::dataplane::naming::KernelNames;
use crate::dataplane::nft::{Element, Elements, Family, Value};
use crate::features::egress::rights::Permit;

/// Returns a container with a label of its own, and with the first `shared` rules of a network.
fn container(number: u8, shared: u16) -> (String, Binding) {
    let permit = |rule| BTreeSet::from([Permit { rule, ports: Traffic::parse_list("443").unwrap() }]);
    let mut rights = Rights { mode: PolicyMode::Enforce, permits: BTreeMap::new() };
    rights.permits.insert(format!("192.0.2.{number}").parse().unwrap(), permit(None));
    for [high, low] in (0..shared).map(u16::to_be_bytes) {
        rights.permits.insert(format!("10.{high}.{low}.0/24").parse().unwrap(), permit(Some(RuleId(1))));
    }

    let binding = Binding {
        mac: Mac::new([2, 0, 0, 0, 0, number]).unwrap(),
        addresses: vec![IpAddr::from([172, 18, 0, number])],
        rights: Arc::new(rights),
        opened: Openings::new(),
        is_starting: true,
    };
    (format!("veth{number}"), binding)
}

fn with<const N: usize>(containers: [(String, Binding); N]) -> Wanted {
    Wanted { bound: containers.into(), ..Wanted::default() }
}

fn size(change: &Change) -> usize {
    change.transactions().concat().len()
}

#[test]
fn a_start_does_not_write_the_shared_rules_again() {
    let mut layout = Layout::new(0);
    assert!(size(&layout.update(&with([container(2, 1000)]))) > 1000);
    assert_eq!(size(&layout.update(&with([container(2, 1000)]))), 0);

    for number in 3..9 {
        assert!(size(&layout.update(&with([]))) < 13);
        assert!(size(&layout.update(&with([container(number, 1000)]))) < 13);
    }
}

#[test]
fn no_transaction_leaves_a_container_with_a_part_of_its_rules() {
    let mut layout = Layout::new(u32::MAX - 3);
    let mut kernel = Elements::new();
    let sizes = [1100, 1200, 1300, 1400, 1100];

    for shared in sizes {
        let change = layout.update(&with([container(2, shared)]));
        for transaction in change.transactions() {
            for element in transaction {
                assert_eq!(kernel.remove(element).as_ref(), change.from.get(element));
                kernel.extend(change.to.get(element).map(|value| (element.clone(), value.clone())));
            }

            for (_, list) in kernel.iter().filter(|(element, _)| element.set == "command_lists4") {
                let rules = kernel.keys().filter(|element| element.key.last() == list.as_ref()).count();
                assert!(sizes.map(usize::from).contains(&rules), "{rules}");
            }
        }
        assert_eq!(kernel, layout.elements());
    }
    assert!(kernel.len() < 4500, "old lists stay: {}", kernel.len());
}

#[test]
fn an_enforced_port_is_never_released() {
    let wanted = Wanted { released: ["veth2".to_owned()].into(), ..with([container(2, 0)]) };
    assert!(Layout::new(0).update(&wanted).to.keys().all(|element| element.set != "released"));
}

#[test]
fn an_address_of_two_ports_belongs_to_neither() {
    let mut layout = Layout::new(0);
    layout.update(&with([container(2, 0)]));
    assert_eq!(layout.sources(), [IpAddr::from([172, 18, 0, 2])].into());

    let successor = ("veth9".to_owned(), container(2, 0).1);
    layout.update(&with([container(2, 0), successor.clone()]));
    assert_eq!(layout.sources(), BTreeSet::new());
    assert_eq!(layout.elements().keys().filter(|element| element.set == "enforced").count(), 2);
    assert_eq!(layout.new_sources(&with([successor])).len(), 1);
}

#[test]
fn the_internet_excludes_the_metadata_of_clouds() {
    let elements = Layout::new(0).update(&with([])).to;
    let is_excluded = |text: &str| {
        let address = Value::Address(text.parse().unwrap());
        elements
            .keys()
            .any(|block| block.set.starts_with("excluded") && block.key[0] <= address && address <= block.key[1])
    };

    for address in ["169.254.169.254", "168.63.129.16", "100.100.100.200", "fd00:ec2::254", "255.255.255.255"] {
        assert!(is_excluded(address), "{address}");
    }
    for address in ["169.255.0.0", "168.63.129.17", "172.32.0.0", "2001:db8::1"] {
        assert!(!is_excluded(address), "{address}");
    }
}

/// Returns each target with each part of its grant, without the numbers of the groups.
fn grants(elements: &Elements) -> Vec<String> {
    let text = |element: &Element| {
        let parts = element.key.iter().filter(|part| !matches!(part, Value::Class(_)));
        parts.fold(element.set.to_owned(), |text, part| format!("{text} {part}"))
    };

    let mut found = Vec::new();
    for (target, grant) in elements {
        let parts =
            elements.keys().filter(|part| part.set.starts_with("granted") && part.key.first() == grant.as_ref());
        found.extend(parts.map(|part| format!("{}: {}", text(target), text(part))));
    }
    found
}

/// Returns the sets that each transaction changes.
fn changed_sets(change: &Change) -> Vec<String> {
    let sets = |elements: Vec<&Element>| BTreeSet::from_iter(elements.iter().map(|element| element.set));
    change.transactions().into_iter().map(|elements| Vec::from_iter(sets(elements)).join(" ")).collect()
}

fn openings(ports: &[&str]) -> Openings {
    [([198, 51, 100, 1].into(), ports.iter().map(|port| port.parse().unwrap()).collect())].into()
}

#[test]
fn each_target_leads_to_the_blocks_of_its_ports() {
    let rules = [("host", "icmp"), ("internet", "15-32/udp"), ("10.1.2.0/23", "all"), ("[2001:db8::/32]", "vrrp")];
    let permits = rules.map(|(target, ports)| {
        (target.parse().unwrap(), [Permit { rule: None, ports: Traffic::parse_list(ports).unwrap() }].into())
    });
    let rights = Arc::new(Rights { mode: PolicyMode::Enforce, permits: permits.into() });
    let binding = Binding { rights, opened: openings(&["443"]), ..container(2, 0).1 };

    let expected = [
        "opened4 172.18.0.2 198.51.100.1: granted_ports 6 443 443",
        "prefixes4_24 10.1.2.0: granted_all",
        "prefixes4_24 10.1.3.0: granted_all",
        "prefixes6_32 2001:db8::: granted_protocols 112",
        "to_host: granted_protocols 1",
        "to_host: granted_protocols 58",
        "to_internet: granted_ports 17 15 15",
        "to_internet: granted_ports 17 16 31",
        "to_internet: granted_ports 17 32 32",
    ];
    assert_eq!(grants(&Layout::new(0).update(&with([("veth2".into(), binding)])).to), expected);
}

#[test]
fn a_hold_surrounds_the_switch_of_the_containers() {
    let mut layout = Layout::new(0);
    layout.update(&with([]));

    let held = Wanted { held: ["bridge".into()].into(), released: ["veth9".into()].into(), ..with([container(2, 1)]) };
    let switch = "beside_held claims command_lists4 enforced held label_lists4 own4 restricted4 tickets4";
    assert_eq!(
        changed_sets(&layout.update(&held)),
        ["granted_ports issued4 prefixes4_24 prefixes4_32 released", switch]
    );

    let change = layout.update(&with([container(2, 0)]));
    assert_eq!(
        changed_sets(&change),
        ["issued4", "beside_held claims command_lists4 own4 tickets4", "held", "released"]
    );
}

#[test]
fn only_the_switch_exceeds_the_size_of_a_batch() {
    let mut layout = Layout::new(0);
    layout.update(&with([]));
    let names: BTreeSet<String> = (0..501).map(|number| format!("if{number}")).collect();

    let change = layout.update(&Wanted { held: names.clone(), released: names, ..with([]) });
    assert_eq!(Vec::from_iter(change.transactions().iter().map(Vec::len)), [500, 1, 1002]);
}

#[test]
fn a_container_gets_a_new_ticket_only_if_a_learned_address_loses_a_port() {
    let mut layout = Layout::new(0);
    layout.update(&with([container(2, 0)]));

    for (ports, expected) in [
        (&["443"][..], &["opened4"][..]),
        (&["80", "443"], &["granted_ports", "opened4"]),
        (&["443"], &["issued4", "claims opened4 own4 tickets4"]),
        (&[], &["issued4", "claims opened4 own4 tickets4", "issued4"]),
    ] {
        assert_eq!(changed_sets(&layout.open("veth2", &openings(ports))), expected, "{ports:?}");
    }
}

#[test]
fn the_numbers_skip_the_priorities_of_other_ports_and_of_traffic_classes() {
    let mut groups = groups::Groups::new(u32::MAX - 1);
    assert_eq!([(); 3].map(|()| groups.next_number()), [u32::MAX, 0x8000_0000, 0x8000_0001].map(Value::Class));
}

#[test]
fn an_ended_ticket_stays_issued_until_the_next_one_ends() {
    let mut layout = Layout::new(u32::MAX);
    let issued = |layout: &Layout| layout.elements().keys().filter(|element| element.set == "issued4").count();

    layout.update(&with([container(2, 0), container(3, 0)]));
    assert_eq!(layout.interlock().tickets(), [(0x8000_0060, true), (0x8000_0160, true)].into());

    layout.update(&with([container(3, 0)]));
    assert_eq!((layout.interlock().tickets().len(), issued(&layout)), (1, 2));
    layout.update(&with([]));
    assert_eq!((layout.interlock().tickets().len(), issued(&layout)), (0, 1));
}

#[test]
fn only_a_running_container_with_other_rules_can_lose_flows() {
    let running = |shared| with([("veth2".into(), Binding { is_starting: false, ..container(2, shared).1 })]);
    let source = IpAddr::from([172, 18, 0, 2]);
    let mut layout = Layout::new(0);

    assert!(layout.changed_sources(&with([container(2, 0)])).is_empty());
    layout.update(&running(0));
    assert!(layout.changed_sources(&running(0)).is_empty());
    assert_eq!(layout.changed_sources(&running(1)), [source].into());

    layout.open("veth2", &openings(&["53/udp"]));
    let allows = |to: [u8; 4], ports: &str| layout.allows(source, to.into(), ports.parse().unwrap());
    assert!(allows([192, 0, 2, 2], "443") && allows([198, 51, 100, 1], "53/udp"));
    assert!(!allows([192, 0, 2, 2], "53/udp") && !allows([198, 51, 100, 1], "443"));
}

#[test]
fn a_hold_of_the_interlock_spares_only_known_ports() {
    let names = KernelNames::default();
    let own = names.port(true, EndpointId(7));
    let bound = with([container(2, 0), (own.clone(), container(7, 0).1)]);
    let mut layout = Layout::new(0);
    assert!(!layout.interlock().closes_anything());

    layout.update(&Wanted { held: ["bridge".into()].into(), released: ["veth4".into()].into(), ..bound });
    let plan = layout.interlock();
    assert!(plan.closes_anything() && plan.holds(&names, "bridge", &[]));
    assert!(matches!(plan.entry("veth2", "bridge"), Some(PortEntry::Bound(port)) if port.is_enforced));
    assert_eq!(["veth4", "veth5"].map(|port| plan.entry(port, "bridge")), [Some(PortEntry::Open), None]);

    assert_eq!(plan.entry("open", &names.gateway), Some(PortEntry::Open));
    assert!(plan.holds(&names, &names.gateway, &["open"]) && !plan.holds(&names, &names.gateway, &[&own]));
}

#[test]
fn an_audited_port_passes_a_hold_and_is_not_enforced() {
    let rights = Arc::new(Rights { mode: PolicyMode::Audit, ..Rights::default() });
    let mut layout = Layout::new(0);
    layout.update(&with([]));

    let change = layout.update(&with([("veth2".into(), Binding { rights, ..container(2, 0).1 })]));
    assert_eq!(changed_sets(&change), ["issued4 released", "audited4 claims own4 restricted4 tickets4"]);
}

#[test]
fn new_tables_close_with_the_elements_of_ports_and_bridges() {
    let held = Wanted { held: ["bridge".into()].into(), released: ["veth9".into()].into(), ..with([container(2, 1)]) };
    let elements = Layout::new(0).update(&held).to;

    let closing = Vec::from_iter(elements.into_keys().filter(closes).map(|element| (element.set, family_of(&element))));
    let of_hold = [("beside_held", Family::Bridge); 2];
    let others = [("enforced", Family::Bridge), ("held", Family::Inet), ("released", Family::Bridge)];
    assert_eq!(closing, [&of_hold[..], &others].concat());
}

#[test]
fn the_length_of_a_refusals_key_tells_its_family_and_its_port() {
    let refusal = Refusal::default();

    for (length, source, destination) in
        [(4, [1_u8; 4].into(), [2_u8; 4].into()), (16, [1_u8; 16].into(), [2_u8; 16].into())]
    {
        let decode = |rest: &[u8]| Refused::decode(&[&vec![1; length], &vec![2; length], rest].concat(), refusal);
        let refused = |protocol, port| Some(Refused { source, destination, protocol, port, refusal });

        assert_eq!(decode(&[6, 0, 0, 0, 1, 187, 0, 0]), refused(6, 443));
        assert_eq!(decode(&[112, 0, 0, 0]), refused(112, 0));
    }
    assert_eq!(Refused::decode(&[0; 11], refusal), None);
}

#[test]
fn only_the_change_that_binds_a_port_issues_its_ticket() {
    let mut layout = Layout::new(0);
    let wanted = [with([]), with([container(2, 0)]), with([])];

    assert_eq!(wanted.map(|wanted| layout.update(&wanted).issues_ticket()), [false, true, false]);
}

#[test]
fn a_ticket_stays_above_the_traffic_classes_and_its_claim_leads_to_it() {
    let mut layout = Layout::new(0x7f_ffff);
    let elements = layout.update(&with([container(2, 0)])).to;

    let claims = elements.into_iter().filter(|(element, _)| element.set == "claims");
    let claims = Vec::from_iter(claims.map(|(element, ticket)| (element.key, ticket)));
    assert_eq!(claims, [(vec![Value::Class(0x8000_0061)], Some(Value::Class(0x8000_0060)))]);
}

#[test]
fn the_tickets_of_an_earlier_daemon_stay_issued() {
    let address = IpAddr::from([172, 18, 0, 2]);
    let mut layout = Layout::new(0);
    layout.inherit_tickets(|map| Vec::from_iter((map == "tickets4").then_some((address, 7))));

    let issued = layout.elements().into_keys().filter(|element| element.set == "issued4").map(|element| element.key);
    assert_eq!(Vec::from_iter(issued), [[Value::Class(7), Value::Address(address)]]);
}

#[test]
fn an_enforced_port_needs_the_interlock_also_without_a_hold() {
    let mut layout = Layout::new(0);
    layout.update(&with([container(2, 0)]));

    assert!(layout.interlock().closes_anything());
}

#[test]
fn each_admitted_packet_gets_the_proof_and_ipv6_gets_its_checksum_back_first() {
    let rules = tables(&KernelNames::default()).map(|table| table.rules).concat();
    let words = Vec::from_iter(rules.split_whitespace()).join(" ");
    let proof = "meta pkttype set host meta priority set meta priority | 0:10 accept";

    for expected in [
        format!("chain admit4 {{ {proof} }}"),
        format!("jump restore_checksum {proof} }}"),
        format!("@passed4 {proof}"),
        "@passed6 goto admit6".to_owned(),
        "meta priority set ip saddr map @tickets4 goto admit4".to_owned(),
    ] {
        assert!(words.contains(&expected), "{expected} is missing in {rules}");
    }
}

#[test]
fn the_map_of_the_claims_has_a_size_for_the_kernels_faster_hash() {
    let declarations = tables(&KernelNames::default()).map(|table| table.declaration("t")).concat();

    let claims = declarations.lines().find(|line| line.contains("map claims {")).unwrap();
    assert!(claims.contains(" size "), "{claims}");
}

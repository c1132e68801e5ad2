//! Tests of the elements. node/tests/kernel/outbound.rs sends packets through the rules.

use pontoon_model::id::RuleId;
use pontoon_model::policy::PolicyMode;

use super::*;
use crate::dataplane::nft::{Elements, Value};
use crate::features::outbound::rights::Permit;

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
        assert!(size(&layout.update(&with([]))) < 10);
        assert!(size(&layout.update(&with([container(number, 1000)]))) < 10);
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

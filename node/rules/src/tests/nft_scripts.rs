//! Tables in the language of nft.

use pontoon_model::port::Protocol;

use crate::dataplane::backstop::{RESTORE_CHECKSUM, without_parking};
use crate::dataplane::guard;
use crate::dataplane::naming::KernelNames;
use crate::dataplane::nft::{Family, Set, Table, Type, Value};
use crate::dataplane::object::{Firewall, Place};

fn declared(table: &Table, name: &str) -> String {
    table.sets.iter().find(|set| set.name == name).unwrap().to_string()
}

#[test]
fn a_set_is_declared_with_expressions_only_if_a_type_lacks_a_name() {
    let sets = vec![
        Set::map("named", &[Type::Ifname, Type::Port], Type::Mark),
        Set::map("raw", &[Type::Ifname, Type::Word], Type::Mark),
        Set::new("seen", &[Type::Mac]).filled_by_rules(64, "flags dynamic"),
    ];
    let table = Table::new(Place::Host, Family::Bridge, "test", sets, "    chain empty { }".into());

    let expected = "table bridge t {
    map named { type ifname . inet_service : mark; }
    map raw { typeof iifname . tcp sequence : meta mark; }
    set seen { type ether_addr; size 64; flags dynamic; }
    chain empty { }
}
";
    assert_eq!(table.declaration("t"), expected);
}

#[test]
fn a_script_adds_only_the_elements_with_a_safe_form() {
    let names = Set::new("names", &[Type::Ifname]);
    let ports = Set::map("ports", &[Type::Protocol, Type::Port], Type::Verdict);
    let targets = Set::new("targets", &[Type::Target]);
    let mut table = Table::new(Place::Host, Family::Inet, "test", vec![names, ports, targets], String::new());

    table.extend(&names, ["br-1_a.7", "eth0", "a\"b", "eth*"].map(|name| [Value::Ifname(name.into())]));
    table.extend(&names, [[Value::Foreign(vec![1])]]);
    table.extend(&targets, [[Value::Address("fd00::1".parse().unwrap())]]);
    table.elements.insert(ports.element([Protocol::Tcp.into(), Value::Port(80)]), Some(Value::Goto("web".into())));

    let expected = r#"add element inet t names { "br-1_a.7", "eth0" }
add element inet t ports { 6 . 80 : goto web }
"#;
    assert_eq!(table.additions("t"), expected);
}

#[test]
fn the_set_of_verified_senders_grows_with_the_members_in_large_steps() {
    for (members, size) in [(1, 256), (64, 256), (65, 512)] {
        let members = (0..members).map(|host| [192, 0, 2, host].into()).collect();
        let table = Firewall { members, ..Firewall::default() }.table();

        assert_eq!(
            declared(&table, "verified4"),
            format!("set verified4 {{ type ipv4_addr . ifname; size {size}; flags dynamic, timeout; timeout 1s; }}")
        );
    }
}

#[test]
fn the_guard_for_an_old_nft_declares_targets_as_plain_addresses() {
    let table = guard::table(false);

    assert_eq!(declared(&table, "own_targets"), "set own_targets { type ifname . ipv6_addr; }");
    assert_eq!(declared(&table, "targets"), "set targets { type mark . ipv6_addr; }");
}

#[test]
fn a_host_that_parks_no_packets_writes_to_no_header() {
    let rules = format!("    chain restore_checksum {{ {RESTORE_CHECKSUM} }}");
    let table = Table::new(Place::Host, Family::Ip6, "test", Vec::new(), rules);

    assert_eq!(without_parking(&table).rules, "    chain restore_checksum {  }");
}

#[test]
fn only_a_firewall_with_a_gateway_bridge_releases_packets_to_it() {
    let releases = |firewall: Firewall| firewall.table().rules.contains(r#"oifname "gw" goto to_gateway"#);
    let without_egress = Firewall { gateway: "gw".into(), ..Firewall::default() };

    assert!(releases(Firewall { egress: ["172.18.0.0/16".parse().unwrap()].into(), ..without_egress.clone() }));
    assert!(!releases(without_egress));
}

#[test]
fn the_table_for_containers_with_one_interface_is_named_after_the_main_table() {
    assert_eq!(KernelNames::default().one_interface_table(), "pontoon.one");
}

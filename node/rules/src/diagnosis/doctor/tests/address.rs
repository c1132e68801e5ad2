//! Tests of lost addresses, and of replicas that no longer follow the cluster.

use std::time::Duration;

use pontoon_model::health::ReplicationStall;
use pontoon_model::log_index::LogIndex;

use super::*;

/// Returns a host's addresses. Each row has the address with its prefix, the interface, and whether the interface is up
/// and a bridge.
pub(super) fn host(known: &[(&str, &str, bool, bool)]) -> Vec<HostAddress> {
    let address = |(address, interface, up, bridge): &(&str, &str, bool, bool)| HostAddress {
        address: address.parse().unwrap(),
        interface: (*interface).to_owned(),
        up: *up,
        bridge: *bridge,
    };
    known.iter().map(address).collect()
}

#[test]
fn a_lost_address_is_named_with_the_command_that_cures_it() {
    let state = state();
    let ask = |known: &[(&str, &str, bool, bool)]| at(&state, &[1], |place| addresses(place, &host(known)));
    let docker = ("172.17.0.1/16", "docker0", true, true);
    assert_eq!(ask(&[("192.168.140.201/24", "eth0", true, false), docker]), []);
    let down = ask(&[("192.168.140.201/24", "eth0", false, false)]);
    reports_only(&down, Severity::Failure, "", &["192.168.140.201", "eth0", "down"]);
    assert_eq!(down[0].cure, "ip link set eth0 up");
    let lost = "address 192.168.140.201 is on no interface of this host";
    let cases: [(&[_], &str); 6] = [
        // The address in the other node's subnet takes precedence.
        (
            &[("192.168.140.77/24", "eth0", true, false), ("10.9.0.1/24", "eth1", true, false)],
            "--advertise 192.168.140.77",
        ),
        (&[("192.168.140.77/24", "br0", true, true), docker], "--advertise 192.168.140.77"),
        // The only address that belongs to no bridge.
        (&[("10.9.0.1/24", "eth0", true, false), docker, ("127.0.0.1/8", "lo", true, false)], "--advertise 10.9.0.1"),
        (&[("10.9.0.1/24", "eth0", true, false), ("10.8.0.1/24", "eth1", true, false)], "one of 10.8.0.1, 10.9.0.1"),
        (&[docker], "then pontoon node move --advertise ADDR"),
        // An address of another family.
        (&[("fd00::1/64", "eth0", true, false), ("192.168.140.78/24", "eth1", false, false)], "--advertise ADDR"),
    ];
    for (known, cure) in cases {
        let found = ask(known);
        reports_only(&found, Severity::Failure, "", &[lost]);
        assert!(found[0].cure.contains("pontoon node move") && found[0].cure.contains(cure), "{known:?}: {found:?}");
    }
}

/// A separate data address, and an advertise address behind address translation.
#[test]
fn each_of_two_addresses_has_its_own_command() {
    let mut state = state();
    let me = state.nodes.get_mut(&ME).unwrap();
    me.data_addr = "192.168.150.201".parse().unwrap();
    me.advertise = "203.0.113.9:17300".parse().unwrap();
    let deaf =
        ReplicationStall { applied: LogIndex(5), committed: LogIndex(9), since: Duration::from_secs(7), unheard: true };
    let known = host(&[("192.168.140.77/24", "eth0", true, false)]);
    let translated = at(&state, &[1], |place| addresses(place, &known));
    reports_only(&translated, Severity::Failure, "", &["data address 192.168.150.201"]);
    assert_eq!(translated[0].cure, "pontoon node move --data-addr 192.168.140.77");
    let both = at(&state, &[1], |place| addresses(&ClusterView { standstill: Some(&deaf), ..*place }, &known));
    assert_eq!(both[0].cure, "pontoon node move --advertise 192.168.140.77:17300", "{both:?}");
    state.nodes.get_mut(&ME).unwrap().voter_only = true;
    assert_eq!(at(&state, &[1], |place| addresses(place, &known)), []);
}

#[test]
fn a_copy_that_stands_still_is_a_failure() {
    let state = state();
    let ask =
        |standstill: Option<&ReplicationStall>| at(&state, &[1], |place| copy(&ClusterView { standstill, ..*place }));
    reports(&ask(None), Severity::Ok, "", &["follows the cluster"]);
    let stands = ReplicationStall {
        applied: LogIndex(5),
        committed: LogIndex(102),
        since: Duration::from_secs(7),
        unheard: false,
    };
    reports(&ask(Some(&stands)), Severity::Failure, "", &["has not advanced for 7 s", "entry 5", "lacks 97"]);
    let deaf = ask(Some(&ReplicationStall { unheard: true, ..stands }));
    reports(&deaf, Severity::Failure, "", &["received nothing", "lacks 97"]);
    assert!(deaf.cure.contains("TCP port 7300") && deaf.cure.contains("pontoon node move"), "{deaf:?}");
}

#[test]
fn a_finding_for_several_networks_is_reported_once() {
    let mut state = state();
    state.networks.insert(NetworkId(8), tests::network(8, false, false));
    let small = HostFacts { underlay_mtu: 1400, ..facts() };
    let found = at(&state, &[1], |place| mtu(place, &small));
    reports(&found[0], Severity::Failure, "net7, net8", &["networks net7, net8", "node node1", "MTU 1450"]);
    assert_eq!(found.iter().filter(|finding| finding.level == Severity::Failure).count(), 1, "{found:#?}");
    let route = HostRoute { destination: "10.0.0.0/8".parse().unwrap(), device: "tun0".into() };
    let found = at(&state, &[1], |place| routes(place, &HostFacts { routes: vec![route], ..facts() }));
    reports_only(&found, Severity::Warning, "net7, net8", &["net7 (10.0.7.0/24), net8 (10.0.8.0/24)"]);
}

//! Tests of the settings that a host brings along.

use super::*;
use crate::dataplane::observed::ENGINE_NETWORK;

#[test]
fn an_overlap_names_the_origin_of_the_range() {
    for (destination, device, words) in [
        ("10.0.7.53/32", HostRoute::NAME_SERVER, "node node2 has the name server 10.0.7.53, which is in network net7"),
        ("10.0.7.0/24", ENGINE_NETWORK, "Docker on node node2 has another network with the subnet 10.0.7.0/24"),
        ("10.0.0.0/16", HostRoute::ENGINE_POOL, "takes its subnets from 10.0.0.0/16, which overlaps network net7"),
        ("10.0.0.0/8", HostRoute::ENGINE_POOL, "takes its subnets from 10.0.0.0/8, which overlaps the pools"),
        ("10.0.7.0/24", "table 100", "ip route del 10.0.7.0/24 table 100"),
    ] {
        let mut state = state();
        let route = HostRoute { destination: destination.parse().unwrap(), device: device.into() };
        state.nodes.get_mut(&OTHER).unwrap().routes = vec![route];

        let text = at(&state, &[1], |place| routes(place, &facts())).pop().unwrap().warning_text();

        assert!(text.contains(words), "{text}");
    }
}

#[test]
fn a_full_neighbour_table_gets_at_least_twice_its_limit() {
    let ask = |limit, overflows| overflow(&NeighbourTable { family: "ipv4", limit, overflows });
    let name = "net.ipv4.neigh.default.gc_thresh";

    assert_eq!(ask(1024, 0), None);
    for (limit, hard, soft) in [(1024, 65_536, 49_152), (100_000, 200_000, 150_000)] {
        let cure = ask(limit, 1).unwrap().cure;
        assert!(cure.starts_with(&format!("sysctl -w {name}3={hard} {name}2={soft},")), "{cure}");
    }
}

#[test]
fn a_missing_guard_always_matters_and_a_gap_only_with_ipv6() {
    let unguarded = HostFacts { unguarded: Some("no module".into()), ..facts() };
    let with_gap = |state: State| guard(Some(&state), &facts(), Some("old nft"));

    reports(&guard(None, &unguarded, None).unwrap(), Severity::Warning, "guard", &["forge addresses", "no module"]);
    reports(&with_gap(tests::small_state()).unwrap(), Severity::Warning, "guard", &["advertisements: old nft"]);
    assert_eq!(with_gap(state()), None);
}

#[test]
fn the_gateway_bridge_of_docker_must_fit_a_narrow_way_out() {
    let ask = |mtu, uplink, gateway| {
        let settings = EngineSettings { mtu, gateway_mtu: Some(gateway), half: vec![] };
        settings.findings(&HostFacts { uplink_mtu: Some(uplink), ..facts() })
    };

    for found in [ask(None, 1400, 1500), ask(Some(1400), 1450, 1500)] {
        reports_only(&found, Severity::Warning, DOCKER_GATEWAY, &["has MTU 1500, but", "this host has MTU 1400"]);
    }
    assert_eq!(ask(None, 1400, 1400), []);
    assert_eq!(ask(None, 9000, 9000), []);
}

#[test]
fn the_cure_for_refused_guests_keeps_the_open_bridges() {
    let mut node = tests::node(1, &[]);
    node.labels = BTreeMap::from([("pontoon.guest-bridges".to_owned(), "br0".to_owned())]).into();
    let suspects = ["virbr0".to_owned()];

    let cure = refused_guests(&node, &suspects, 60).unwrap().cure;

    assert!(cure.ends_with("run pontoon node label node1 pontoon.guest-bridges=br0,virbr0"), "{cure}");
    assert_eq!(refused_guests(&node, &suspects, 0), None);
    assert_eq!(refused_guests(&node, &[], 60), None);
}

#[test]
fn an_interface_without_ipv4_forwarding_matters_only_on_a_host_that_forwards() {
    let ask = |forwarding4| {
        let openable = [(Family::V4, "eth0".into()), (Family::V6, "eth1".into())].into();
        let facts = HostFacts { forwarding4, openable, ..facts() };
        forwarding(&HostSurvey { facts, ..HostSurvey::default() }, "gw", false, None)
    };

    reports_only(&ask(true), Severity::Warning, "eth0", &["forwarding is off on eth0"]);
    reports_only(&ask(false), Severity::Ok, "", &[]);
}

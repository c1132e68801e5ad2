//! Tests of the choice between similar findings and cures.

use super::address::host;
use super::*;

#[test]
fn a_link_local_address_replaces_no_lost_address() {
    let host = host(&[("169.254.0.7/16", "eth0", true, false), ("10.9.0.1/24", "eth1", true, false)]);
    assert_eq!(at(&state(), &[1], |place| addresses(place, &host))[0].cure, "pontoon node move --advertise 10.9.0.1");
}

#[test]
fn a_clock_fails_from_a_skew_of_twelve_hours() {
    for (ahead_ms, level) in [(43_199_999, Severity::Warning), (43_200_000, Severity::Failure)] {
        let greetings = [(OTHER, Ok(Greeting { ahead_ms, ..greeting() }))].into();
        reports_only(&at(&state(), &[1], |place| clock(place, &greetings)), level, "node2", &["ahead of"]);
    }
}

#[test]
fn the_rules_of_docker_are_missing_if_neither_firewall_has_rules() {
    for (nftables, legacy, missing) in [(false, false, true), (true, false, false), (false, true, false)] {
        let look = HostSurvey { docker_rules: nftables, legacy_filter: legacy.then(Vec::new), ..HostSurvey::default() };
        assert_eq!(docker_rules(&look).is_some(), missing, "{nftables} {legacy}");
    }
}

#[test]
fn failures_after_the_tenth_share_one_finding() {
    for (failures, findings) in [(10, 10), (11, 11), (30, 11)] {
        assert_eq!(reconcile(true, 0, &vec!["refused".to_owned(); failures]).len(), findings);
    }
}

#[test]
fn the_cure_of_an_overlap_depends_on_the_device() {
    let cases = [
        ("br-0123456789ab", "docker network rm 0123456789ab"),
        ("br-0123", "ip route del"),
        ("br-office-floor", "ip route del"),
        (DOCKER_GATEWAY, "docker network rm docker_gwbridge"),
    ];
    for (device, cure) in cases {
        let route = HostRoute { destination: "10.0.0.0/16".parse().unwrap(), device: device.into() };
        let found = at(&state(), &[1], |place| routes(place, &HostFacts { routes: vec![route], ..facts() }));
        assert!(found[0].evidence.contains("overlaps network net7"), "{found:?}");
        assert!(found[0].cure.starts_with("create the network again") && found[0].cure.contains(cure), "{found:?}");
    }
}

#[test]
fn a_failed_probe_is_no_finding_without_a_peer_that_answers() {
    assert_eq!(at(&state(), &[1], |place| vxlan(place, &Err("no bridge".into()), &BTreeMap::new(), &[])), []);
}

#[test]
fn this_host_is_suspected_only_if_all_of_several_peers_are_silent() {
    let host = host(&[("192.168.140.201/24", "eth0", true, false)]);
    for (nodes, last_silent, cure) in
        [(2, 2, "4789 on node2 or"), (3, 2, "4789 on node2 or"), (3, 3, "4789 on this host")]
    {
        let mut state = state();
        state.nodes = (1..=nodes).map(|number| (NodeId(number), tests::node(number, &[]))).collect();
        let found = at(&state, &[1], |place| unreached(place, &(2..=last_silent).map(NodeId).collect(), &host));
        assert!(found[0].cure.contains(cure), "{found:?}");
    }
}

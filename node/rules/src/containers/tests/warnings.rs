//! Refusals and warnings about labels and options without effect.

use pontoon_model::id::NodeId;
use pontoon_model::level::BALANCING;

use super::*;
use crate::containers::ineffective::{ContainerSettings, engine_warnings, idle_labels};
use crate::containers::labels::addresses;
use crate::containers::labels::meaning::check_labels;
use crate::containers::seen::{Inspected, Observation, SeenAttachment, SeenContainer, SeenNetwork};
use crate::containers::takeover::conflict_cure;

/// Asserts that there is one warning for each text, and that the warning contains the text.
#[track_caller]
fn assert_warns(warnings: impl IntoIterator<Item = String>, texts: &[&str]) {
    let warnings = Vec::from_iter(warnings);
    let all_match = warnings.iter().zip(texts).all(|(warning, text)| warning.contains(text));
    assert!(warnings.len() == texts.len() && all_match, "{warnings:#?} instead of {texts:#?}");
}

#[test]
fn a_new_container_is_refused_with_the_problem_of_its_label() {
    let state = state_with_web();
    for (given, problem) in [
        ("pontoon.service=web, pontoon.publish=1-1024, pontoon.publish-network=app", None),
        ("pontoon.allow=web:80, pontoon.allow-out=example.com:443, pontoon.movable=10.0.1.7", None),
        ("pontoon.single=true, pontoon.replicas=false, pontoon.dns=true", None),
        ("pontoon.service=web, pontoon.publish=1-1024,2000", Some("1025 ports are too many")),
        ("pontoon.publish-network=app", Some("the container publishes no port")),
        ("pontoon.allow=web", Some("the ports are missing")),
        ("pontoon.allow-out=https://example.com", Some("a URL is no target")),
        ("pontoon.movable=vip", Some("\"vip\" is not an address")),
        ("pontoon.dns=maybe", Some("\"maybe\" has no effect")),
        ("pontoon.single=maybe", Some("\"maybe\" counts as true")),
        ("pontoon.replicas=maybe", Some("\"maybe\" counts as false")),
    ] {
        let refusal = check_labels(&state, "web", &labels(given)).err();
        assert_warns(refusal.map(|refusal| refusal.message), problem.as_slice());
    }
}

#[test]
fn labels_are_refused_with_the_nodes_that_lack_services() {
    let mut state = fixtures::small_state();
    state.nodes.get_mut(&NodeId(2)).unwrap().feature_level = BALANCING;

    assert_eq!(check_labels(&state, "web", &Labels::new()), Ok(()));
    assert_eq!(check_labels(&state, "web", &labels("a=b")).unwrap_err().hint, "upgrade pontoond on node1, node3");
}

#[test]
fn a_malformed_entry_does_not_cancel_the_address_before_it() {
    assert_eq!(Vec::from_iter(addresses::parse("10.0.1.7, typo").flatten()), [ip("10.0.1.7")]);
}

#[test]
fn a_label_in_place_of_an_option_is_named_unless_the_network_has_the_value() {
    for (given, expected) in [
        ("pontoon.mtu=1450, pontoon.vni=65537", &[][..]),
        ("pontoon.mtu=auto, pontoon.vni=auto", &[]),
        ("pontoon.mtu=1400, pontoon.vni=70000", &["with -o mtu=N", "with -o vni=N"]),
    ] {
        let mut state = state_with_web();
        state.networks.get_mut(&NETWORK).unwrap().labels = labels(given);
        assert_warns(idle_labels(&state), expected);
    }
}

#[test]
fn a_malformed_switch_of_a_network_is_named_and_an_empty_one_is_not() {
    for (given, expected) in [("pontoon.one-interface=maybe", Some("=true or false")), ("pontoon.one-interface=", None)]
    {
        let mut state = state_with_web();
        state.networks.get_mut(&NETWORK).unwrap().labels = labels(given);
        assert_warns(idle_labels(&state), expected.as_slice());
    }
}

#[test]
fn the_cure_of_a_conflict_can_keep_either_container() {
    let state = state_with_web();
    let cure = conflict_cure(&state, NodeId(2), "old", &state.endpoints[&WEB]);

    assert!(cure.contains("`docker rm -f old` on node2") && cure.contains("`docker rm -f Web` on node1"), "{cure}");
}

#[test]
fn an_unknown_label_of_a_node_is_named_unless_a_port_selects_its_hosts_by_it() {
    let mut state = state_with_web();
    state.nodes.get_mut(&ME).unwrap().labels = labels("pontoon.edge=1, pontoon.realy=off, rack=7").into();
    let ports = PublishedPort::of_mappings(&["80".parse().unwrap()], &selector("label=pontoon.edge"), false);
    add_service(&mut state, "web", ports);

    assert_warns(idle_labels(&state), &["label pontoon.realy of node node1 has no effect"]);
}

#[test]
fn a_foreign_label_of_an_attached_container_gets_no_warning() {
    let mut state = fixtures::small_state();
    set_labels(&mut state, EndpointId(11), "tier=front");

    assert_warns(idle_labels(&state), &[]);
}

/// Returns an engine with `vpn` on Pontoon's network `app`, `proxy` on the bridge, and `web` on the given network.
fn engine(network_of_web: &str) -> Observation {
    let mut observed = Observation::default();
    for (name, ours) in [("app", true), ("bridge", false)] {
        let network = SeenNetwork { id: format!("id-{name}"), name: name.into(), ours, ..Default::default() };
        observed.seen.networks.push(network);
    }
    for (name, network) in [("web", network_of_web), ("vpn", "app"), ("proxy", "bridge")] {
        let attachments = vec![SeenAttachment { name: network.into(), endpoint: name.into(), ..Default::default() }];
        let seen = SeenContainer { id: format!("id-{name}"), name: name.into(), attachments, ..Default::default() };
        observed.seen.containers.push(seen);
    }
    observed
}

fn warnings_of_web(observed: &Observation, settings: ContainerSettings) -> Vec<String> {
    engine_warnings(observed, &[("id-web".into(), settings)].into())
}

#[test]
fn a_label_that_never_reaches_the_cluster_gets_its_cure() {
    let service = "pontoon.service=web";
    for (mode, given, cure) in [
        ("app", service, None),
        ("bridge", "pontoon.service=", None),
        ("app", "Pontoon.Service=web", Some("write the label as pontoon.service=VALUE")),
        ("app", "pontoon.service: web=", Some("write the label as pontoon.service=VALUE")),
        ("app", "pontoon.single=", Some("write the label as pontoon.single=true")),
        ("app", "pontoon.encrypted=", Some("create the network in Docker with -o encrypted")),
        ("bridge", service, Some("connect the container to a network with the driver pontoon")),
        ("host", service, Some("replace the container's network mode host")),
        ("container:vpn", service, Some("move the label to vpn")),
        ("container:id-pro", service, Some("move the label to proxy, and run proxy on a network")),
        ("container:gone", service, Some("move the label to that container")),
    ] {
        let settings = ContainerSettings { labels: labels(given), network_mode: mode.into(), ..Default::default() };
        assert_warns(warnings_of_web(&engine(mode), settings), cure.as_slice());
    }
}

#[test]
fn a_label_on_another_driver_s_network_and_a_label_among_the_options_are_named() {
    let mut observed = engine("app");
    for network in &mut observed.seen.networks {
        network.labels = labels("pontoon.policy=enforce, team=shop");
    }
    observed.seen.networks[0].written.options = labels("mtu=1400, pontoon.firewall=on");
    let settings = ContainerSettings { options: ["pontoon.service".into()].into(), ..Default::default() };

    let expected = [
        "label pontoon.policy of network bridge has no effect, because the network has another driver",
        "option pontoon.firewall of network app has no effect; Pontoon reads only labels of containers",
        "option pontoon.service of container web has no effect; give containers the label pontoon.service",
    ];
    assert_warns(warnings_of_web(&observed, settings), &expected);
}

#[test]
fn a_value_of_which_no_part_counts_is_named() {
    let too_long = format!("pontoon.allow={}", "x".repeat(513));
    for (given, warning) in [
        ("pontoon.movable=vip,10.0.1.7", None),
        ("pontoon.movable=vip", Some("label \"pontoon.movable\" of container web has no effect")),
        (too_long.as_str(), Some("use a value of up to 512 bytes")),
    ] {
        let mut observed = engine("app");
        let inspected = Inspected { labels: container("web", given).labels, ..Default::default() };
        observed.inspected.insert("web".into(), inspected);
        assert_warns(warnings_of_web(&observed, ContainerSettings::default()), warning.as_slice());
    }
}

#[test]
fn the_cut_lists_of_a_running_container_are_named() {
    let names = "other hosts cannot resolve 1 of the names of container web, such as \"lost\"";
    let ports = "container web exposes 65 ports, and only the first 64 get SRV records";

    for (exposed_ports, idle, expected) in [(64, false, &[names][..]), (65, false, &[ports, names]), (65, true, &[])] {
        let mut observed = engine("app");
        observed.seen.containers[0].idle = idle;
        let settings = ContainerSettings { exposed_ports, lost_names: ["lost".into()].into(), ..Default::default() };
        assert_warns(warnings_of_web(&observed, settings), expected);
    }
}

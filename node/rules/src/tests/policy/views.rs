//! The rules of a network and their problems, as a user sees them.

use pontoon_model::level::POLICIES;
use pontoon_model::policy::Target;

use super::*;
use crate::containers::labels::keys::ALLOW_OUT_LABEL;
use crate::features::policy::{check_enforceable, warnings};

fn allow_out(state: &mut State, from: &str) {
    allow(state, from, "outside", "443");
    let newest = (NET, RuleId(state.rules.len() as u64));
    state.rules.get_mut(&newest).unwrap().out = Some(Target::Internet);
}

#[test]
fn a_mode_a_rule_or_a_label_makes_a_policy_used() {
    let is_used_after = |change: fn(&mut State)| {
        let mut state = policed(1, "off");
        change(&mut state);
        policy_of(&state).is_used()
    };

    assert!(is_used_after(|state| *state = policed(1, "audit")));
    assert!(is_used_after(|state| allow_out(state, "any")));
    assert!(is_used_after(|state| set_label(state, 1, ALLOW_LABEL, "host:80")));
    assert!(is_used_after(|state| set_label(state, 1, ALLOW_OUT_LABEL, "host:80")));
    assert!(!is_used_after(|state| add_movable(state, "10.0.1.200")));
}

#[test]
fn a_view_has_the_origin_and_the_containers_of_each_rule() {
    let mut state = policed(3, "audit");
    state.endpoints.get_mut(&EndpointId(2)).unwrap().state = EndpointState::Stopped;
    allow(&mut state, "c1", "any", "80");
    allow(&mut state, "host", "typo", "80");
    set_label(&mut state, 1, ALLOW_LABEL, "c2:80");
    add_service(&mut state, 2, &[3]);
    add_movable(&mut state, "10.0.1.200");

    let (view, warnings) = policy_of(&state).view(|_| true);
    let rows = view.rules.iter().map(|of| (&*of.origin, of.clients, of.servers, of.server_names.join(" ")));
    let expected = [
        ("command", 1, 3, "c1 c2 c240".to_owned()),
        ("command", 0, 0, String::new()),
        ("label", 0, 1, "c1".to_owned()),
        ("published port", 0, 1, "c3".to_owned()),
        ("published port", 0, 1, "c3".to_owned()),
        ("movable address", 0, 0, String::new()),
    ];
    assert_eq!(Vec::from_iter(rows), expected);

    let expected = [
        "rule 2: host matches nothing until a host runs pontoon expose net1",
        "rule 2: name=typo matches no container on network net1; see pontoon network inspect net1",
    ];
    assert_eq!(warnings, expected);
}

#[test]
fn a_view_has_the_wanted_egress_rules_with_their_clients() {
    let mut state = policed(1, "off");
    ["any", "typo", "unwanted"].into_iter().for_each(|from| allow_out(&mut state, from));
    allow(&mut state, "any", "any", "80");
    set_label(&mut state, 1, ALLOW_OUT_LABEL, "host:80");

    let (view, warnings) = policy_of(&state).view(|rule| rule.id != RuleId(3));
    let row = |of: v1::RuleView| format!("{} {} {} {:?}", of.origin, of.rule.unwrap().out, of.clients, of.client_names);
    let expected = [r#"command internet 2 ["c1", "c240"]"#, "command internet 0 []", r#"label host 1 ["c1"]"#];
    assert_eq!(Vec::from_iter(view.egress_rules.into_iter().map(row)), expected);
    assert_eq!(warnings, ["rule 2: name=typo matches no container on network net1; see pontoon network inspect net1"]);
}

#[test]
fn a_label_needs_its_clients_on_only_one_network_of_its_container() {
    let [front, back] = [1, 2].map(|id| network(id, false, false));
    let endpoints =
        [(1, &front, 1), (2, &back, 1), (3, &back, 3)].map(|(id, on, place)| endpoint(id, on, 1, place, None));
    let mut state = state(vec![front, back], endpoints.into());
    set_label(&mut state, 1, ALLOW_LABEL, "c3:80; host:80");

    let expected = "label pontoon.allow of container c1 on node node1: host matches nothing until a host runs \
                    pontoon expose net1";
    assert_eq!(policy_of(&state).view(|_| true).1, [expected]);
}

#[test]
fn a_malformed_rule_is_named_with_its_container_and_its_label() {
    for label in [ALLOW_LABEL, ALLOW_OUT_LABEL] {
        let mut state = policed(1, "audit");
        set_label(&mut state, 1, label, "host:80; host");

        let found = policy_of(&state).malformed();
        let start =
            format!("container c1 on node node1: label {label}: rule 2 (\"host\") allows nothing: the ports are");
        assert!(matches!(&found[..], [only] if only.starts_with(&start)), "{found:?}");
    }
}

#[test]
fn a_warning_names_only_the_older_nodes_and_the_wanted_networks() {
    let mut state = policed(1, "audit");
    state.nodes.get_mut(&ME).unwrap().feature_level = POLICIES;

    let expected = "the policy of network net1 is incomplete while a node ignores it; upgrade pontoond on node2, node3";
    assert_eq!(warnings(&state, |_| true), [expected]);
    assert_eq!(warnings(&state, |_| false), [""; 0]);
}

#[test]
fn a_host_that_cannot_load_the_rules_refuses_a_container_under_an_enforced_policy() {
    let state = policed(1, "enforce");
    let facts = HostFacts { unpoliced: Some("nft is missing".into()), ..facts() };

    let refusal = check_enforceable(&state, &state.networks[&NET], &facts).unwrap_err();
    let expected = "cannot enforce the policy of network net1: this host cannot load the rules: nft is missing";
    assert_eq!(refusal.message, expected);
}

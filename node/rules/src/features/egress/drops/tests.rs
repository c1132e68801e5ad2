//! The log of egress refusals, and its suggestions.

use std::sync::Arc;

use pontoon_model::id::{EndpointId, RuleId};
use pontoon_model::object::EndpointState::{Active, Stopped};
use pontoon_model::policy::PolicyRule;

use super::*;
use crate::containers::details::{ContainerDetails, EndpointDetails};
use crate::containers::facts::RunningContainer;
use crate::containers::labels::keys::ALLOW_OUT_LABEL;
use crate::containers::labels::values::ContainerLabels;
use crate::dataplane::ip_protocol::TCP;
use crate::fixtures::{endpoint, network, state};

const NET: NetworkId = NetworkId(1);
const NOW: Timestamp = Timestamp(1000);

fn shop() -> State {
    state(vec![network(NET.0, false, false)], Vec::new())
}

fn client(name: &str) -> Client {
    let identity = Identity::Container(name.to_owned(), Vec::new(), BTreeMap::new());
    Client { name: name.to_owned(), identities: [(NET.0, identity)].into(), has_all_labels: false }
}

fn labelled(name: &str, rules: &str) -> Client {
    let identity = Identity::Container(name.to_owned(), Vec::new(), [(ALLOW_OUT_LABEL.into(), rules.into())].into());
    Client { identities: [(NET.0, identity)].into(), ..client(name) }
}

fn call(log: &mut EgressLog, address: &str, zone: Zone, names: &[&str]) {
    let names = Vec::from_iter(names.iter().map(ToString::to_string));
    let to = Destination { address: address.parse().unwrap(), zone, names: &names };
    let refusal = Refusal { packets: 2, last: NOW };
    log.add_packets(&client("api"), &[RefusedPackets { to, protocol: TCP, port: 443, refusal }]);
}

fn list(log: &mut EgressLog, state: &State) -> v1::ListEgressDropsResponse {
    log.list(state, &Details::default(), NodeId(1), NET, NOW)
}

fn suggested(log: &mut EgressLog) -> Vec<String> {
    let rules = suggest(NET, &list(log, &shop())).rules;
    rules.iter().map(|rule| format!("{} {}", rule.out, rule.ports.join(","))).collect()
}

#[test]
fn the_suggested_rules_allow_all_but_a_name_that_never_resolved() {
    let mut log = EgressLog::default();
    for name in ["a.example", "b.example", "own.example", "_db._tcp.example"] {
        log.add_query(&client("api"), name, true, NOW);
    }
    log.add_query(&client("api"), "a.example.lan", false, NOW);
    call(&mut log, "198.51.100.1", Zone::Internet, &["a.example", "b.example"]);
    call(&mut log, "192.168.1.1", Zone::Host, &["own.example"]);
    call(&mut log, "fe80::1", Zone::Reserved, &["a.example"]);
    call(&mut log, "192.168.1.2", Zone::Private, &[]);

    let expected = "_db._tcp.example icmp; a.example 443/tcp; b.example 443/tcp; own.example icmp; \
                    192.168.1.2 443/tcp; [fe80::1] 443/tcp; host 443/tcp";
    assert_eq!(suggested(&mut log).join("; "), expected);

    let mut state = shop();
    for (id, rule) in (1..).zip(suggest(NET, &list(&mut log, &state)).rules) {
        state.rules.insert((NET, RuleId(id)), PolicyRule::try_from(v1::PolicyRule { id, ..rule }).unwrap());
    }
    let refused = list(&mut log, &state).drops.into_iter().filter(|drop| !drop.allowed);
    assert_eq!(Vec::from_iter(refused.map(|drop| drop.out)), ["a.example.lan"]);
}

#[test]
fn a_queried_name_becomes_no_wider_target_and_no_control_sequence() {
    let mut log = EgressLog::default();
    let names = ["*.com", "internet", "0.0.0.0/0", "10.0.0.1", " a.example", "\u{1b}[2J\n$(id).example"];
    for name in names {
        log.add_query(&client("api"), name, true, NOW);
    }
    call(&mut log, "198.51.100.1", Zone::Internet, &["*.com"]);

    assert_eq!(suggested(&mut log), ["internet. icmp", "198.51.100.1 443/tcp"]);
    let drops = list(&mut log, &shop()).drops;
    assert_eq!(drops.iter().filter(|drop| !drop.out.contains(char::is_control)).count(), names.len() + 1);
}

#[test]
fn floods_hide_no_other_container_and_are_reported() {
    let mut log = EgressLog::default();
    log.add_query(&client("quiet"), "pay.example", false, Timestamp(1));
    for flooder in 0..=MAX_LISTED / MAX_OF_CLIENT {
        let flooder = client(&format!("flood{flooder}"));
        (0..=MAX_OF_CLIENT).for_each(|n| log.add_query(&flooder, &format!("{n}.example"), false, NOW));
    }

    let answer = list(&mut log, &shop());
    assert_eq!(answer.drops.len(), MAX_LISTED);
    assert_eq!(answer.drops.last().unwrap().out, "pay.example");
    assert!(answer.problems[0].starts_with("container flood0 has more than 128"));
    assert_eq!(answer.problems.last().unwrap(), TOO_MANY);
}

#[test]
fn too_many_containers_are_reported() {
    let mut log = EgressLog::default();
    (0..MAX_CLIENTS).for_each(|n| log.add_query(&client(&format!("job{n}")), "pay.example", false, NOW));
    assert_eq!(list(&mut log, &shop()).problems, [""; 0]);

    log.add_query(&client("last"), "pay.example", false, NOW);
    let answer = list(&mut log, &shop());
    assert_eq!(answer.drops.len(), MAX_CLIENTS);
    assert_eq!(answer.problems, [TOO_MANY]);
}

#[test]
fn a_refusal_outlasts_a_restart_and_ends_after_a_day() {
    let mut log = EgressLog::default();
    call(&mut log, "198.51.100.1", Zone::Internet, &["a.example"]);
    let mut log = EgressLog::restore(&log.save());
    call(&mut log, "198.51.100.2", Zone::Internet, &["a.example"]);

    let drops = list(&mut log, &shop()).drops;
    assert_eq!(Vec::from_iter(drops.iter().map(|drop| (&*drop.address, drop.packets))), [("198.51.100.2", 4)]);

    log.forget(&shop(), NOW + RETENTION);
    assert!(log.clients.is_empty());
}

#[test]
fn the_data_ports_of_passive_ftp_become_a_range() {
    let to = Destination { address: [198, 51, 100, 1].into(), zone: Zone::Internet, names: &[] };
    let refusal = Refusal { packets: 1, last: NOW };
    let mut log = EgressLog::default();
    log.add_packets(
        &client("api"),
        &[21, 35_079, 38_569].map(|port| RefusedPackets { to, protocol: TCP, port, refusal }),
    );

    assert_eq!(suggested(&mut log), ["198.51.100.1 21/tcp,32768-60999/tcp"]);
}

#[test]
fn a_list_at_its_limits_is_complete() {
    let mut log = EgressLog::default();
    (0..128).for_each(|n| log.add_query(&client("api"), &format!("{n}.example"), false, NOW));

    let answer = merge(vec![list(&mut log, &shop()); 32]);
    assert_eq!((answer.drops.len(), answer.problems), (4096, Vec::new()));
}

#[test]
fn refusals_without_a_suggestion_are_counted() {
    let mut log = EgressLog::default();
    call(&mut log, "198.51.100.1", Zone::Internet, &[]);
    for (from, name, has_resolved) in [("api", "a.lan", false), ("api", "*.com", true), ("", "b.example", true)] {
        log.add_query(&client(from), name, has_resolved, NOW);
    }
    assert_eq!((log.totals[&NET].packets, log.totals[&NET].queries), (2, 3));

    let Suggestions { rules, left_out, unresolved } = suggest(NET, &list(&mut log, &shop()));
    assert_eq!(Vec::from_iter(rules.iter().map(|rule| (rule.network, &*rule.out))), [(NET.0, "198.51.100.1")]);
    assert_eq!((left_out, unresolved), (2, 1));
}

#[test]
fn a_name_gets_the_ports_of_an_allowed_name_with_the_same_address() {
    let api = labelled("api", "a.example:80,443");
    let to = Destination { address: [198, 51, 100, 1].into(), zone: Zone::Internet, names: &["a.example".into()] };
    let mut log = EgressLog::default();
    log.add_shared(&api, "b.example", to, &api.rights(&shop()), NOW);

    assert_eq!(suggested(&mut log), ["b.example 80/tcp,443/tcp"]);
}

#[test]
fn a_client_takes_a_later_value_unless_that_value_has_only_lost_labels() {
    for (had_all_labels, name, has_all_labels, is_taken) in [
        (true, "api", true, true),
        (false, "api", false, true),
        (true, "web", false, true),
        (true, "api", false, false),
    ] {
        let mut known = Client { has_all_labels: had_all_labels, ..labelled("api", "host:80") };
        let later = Client { has_all_labels, ..client(name) };
        known.renew(later.clone());
        assert_eq!(known == later, is_taken, "{had_all_labels} {later:?}");
    }
}

#[test]
fn the_label_of_a_running_successor_allows_an_earlier_call() {
    let labels = ContainerLabels::new([(ALLOW_OUT_LABEL.into(), "host:443".into())].into(), |_, _| false);
    let endpoints = vec![EndpointDetails {
        engine_id: "e".into(),
        network: "net1".into(),
        has_engine_names: false,
        families: Vec::new(),
        links: BTreeMap::new(),
        container: RunningContainer { labels: Arc::new(labels), ..RunningContainer::default() },
    }];
    let mut details = Details::default();
    details.apply([("c".into(), Some(ContainerDetails { endpoints, ..ContainerDetails::default() }))].into());

    let net = network(NET.0, false, false);
    let plain = endpoint(10, &net, 1, 1, None);
    let api = Endpoint { name: "api".into(), engine_id: Some("e".into()), container_id: Some("c".into()), ..plain };
    let mut log = EgressLog::default();
    call(&mut log, "192.168.1.1", Zone::Host, &[]);

    for (phase, is_allowed) in [(Stopped, false), (Active, true)] {
        let state = state(vec![net.clone()], vec![Endpoint { state: phase, ..api.clone() }]);
        assert_eq!(log.list(&state, &details, NodeId(1), NET, NOW).drops[0].allowed, is_allowed);
    }
}

#[test]
fn the_endpoints_of_a_container_share_its_sandbox_or_else_its_id() {
    let row = |id, container: Option<&str>| Endpoint {
        container_id: container.map(str::to_owned),
        ..endpoint(id, &network(id, false, false), 1, 1, None)
    };
    let unplaced = |id, state| Endpoint { state, ..row(id, Some("a")).unplaced() };
    let rows = vec![unplaced(1, Active), unplaced(2, Active), unplaced(3, Stopped), row(4, Some("b")), row(5, None)];
    let state = state(Vec::new(), rows);

    for (id, expected) in [(1, &[1, 2][..]), (3, &[1, 2, 3]), (4, &[4, 5])] {
        let found = endpoints_with(&state, &state.endpoints[&EndpointId(id)]);
        assert_eq!(Vec::from_iter(found.iter().map(|own| own.id.0)), expected);
    }
}

#[test]
fn a_label_that_would_be_too_long_becomes_commands() {
    for (length, expected) in [(1, (1, 0)), (4090, (0, 1))] {
        let mut log = EgressLog::default();
        log.add_query(&labelled("api", &"x".repeat(length)), "a.example", true, NOW);

        let mut answer = v1::ListDropsResponse::default();
        add_labels(NET, &list(&mut log, &shop()), &mut answer);
        assert_eq!((answer.suggested_labels.len(), answer.suggestions_beside_labels.len()), expected);
    }
}

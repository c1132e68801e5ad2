//! The further test of a connection that has opened.

use pontoon_model::id::NodeId;
use pontoon_model::policy::PolicyMode;
use pontoon_proto::v1::{
    CoveringRoute, Level, NamespaceTrace, NotableRule, RuleDrop, RuleEffect, Sighting, TestTransferResponse, Way,
    WhyStep,
};

use super::Connection;
use super::calls::{published, steps};
use super::obstacles::Trip;
use crate::diagnosis::why::{WalkStep, verdict};

const OUTBOUND: &str = "web 203.0.113.9:443";
/// The `peer` of a [`Trip`] stands in for the client, and calls the `host`.
const INBOUND: &str = "outside node1:443";

fn opened(words: &str) -> WalkStep {
    steps(&published(), words, true).pop().unwrap()
}

fn passing() -> Trip {
    Trip::outward("web input reply")
}

fn with_segments(largest_segment: u32) -> TestTransferResponse {
    TestTransferResponse { full_size: 1500, largest_segment, ..TestTransferResponse::default() }
}

fn confirmed(mut step: WalkStep, test: &TestTransferResponse, trip: &Trip) -> WhyStep {
    step.confirm(test, &trip.traces);
    verdict(&published().question(), vec![vec![step]]).steps.remove(0)
}

/// Returns the warning about a call whose large packets arrive.
fn warning(words: &str, trip: &Trip) -> Option<String> {
    let step = confirmed(opened(words), &with_segments(1500), trip);
    (step.level() == Level::Warning).then_some(step.evidence)
}

fn add_rule(trace: &mut NamespaceTrace, effect: RuleEffect) {
    let rule = format!("rule {}", trace.rules.len() + 1);
    trace.rules.push(NotableRule { effect: effect.into(), chain: "c".into(), rule, handle: 1 });
}

fn filter_data(trace: &mut NamespaceTrace) {
    add_rule(trace, RuleEffect::FiltersData);
}

#[test]
fn the_test_sends_no_ping_that_an_audit_would_record() {
    let pings = |mut steps: Vec<WalkStep>| steps.pop().unwrap().confirmation().unwrap().request(7).1.pings;
    let mut connection = Connection::working();
    assert!(pings(connection.steps()) && pings(steps(&connection, OUTBOUND, true)));

    connection.network().labels.insert(PolicyMode::EGRESS_LABEL.into(), "audit".into());
    assert!(!pings(steps(&connection, OUTBOUND, true)));
}

#[test]
fn only_the_test_from_outside_stands_for_all_clients() {
    let is_for_everyone = |words| opened(words).confirmation().unwrap().plan().is_for_everyone;

    assert_eq!([INBOUND, OUTBOUND].map(is_for_everyone), [true, false]);
}

#[test]
fn a_connection_between_containers_gets_no_clause_about_sizes() {
    let step = confirmed(Connection::working().steps().pop().unwrap(), &with_segments(1500), &passing());

    assert_eq!(step.evidence, "a connection takes 0.25 ms");
}

#[test]
fn smaller_segments_are_advised_only_for_an_outbound_path_of_a_legal_size() {
    for (words, size, level, segment) in [
        (OUTBOUND, 1400, Level::Failure, Some("size set 1360;")),
        (OUTBOUND, 576, Level::Failure, Some("size set 536;")),
        (OUTBOUND, 575, Level::Warning, None),
        (INBOUND, 1400, Level::Failure, None),
    ] {
        let step = confirmed(opened(words), &with_segments(size), &passing());
        assert_eq!((step.level(), step.commands.len()), (level, usize::from(segment.is_some())), "{step:?}");
        assert!(step.commands.iter().zip(segment).all(|(command, text)| command.line.contains(text)), "{step:?}");
    }
}

#[test]
fn a_path_that_has_shrunk_is_a_warning_for_downloads() {
    let test = TestTransferResponse { has_shrunk: true, ..with_segments(1500) };
    let levels = [OUTBOUND, INBOUND].map(|words| confirmed(opened(words), &test, &passing()).level());

    assert_eq!(levels, [Level::Warning, Level::Ok]);
}

#[test]
fn a_rule_that_refuses_data_in_a_first_packet_stalls_no_transfer() {
    for (rule, level) in [("meta length > 1400 drop", Level::Failure), ("tcp flags syn length > 100 drop", Level::Ok)] {
        let trip = passing().at("host", |host| host.drops.push(RuleDrop { rule: rule.into(), ..RuleDrop::default() }));
        let step = confirmed(opened(OUTBOUND), &with_segments(1400), &trip);

        assert_eq!((step.level(), step.evidence.contains(rule)), (level, level == Level::Failure), "{step:?}");
    }
}

#[test]
fn each_filter_of_data_on_the_way_is_named_once_except_for_that_of_the_stand_in() {
    let trip = passing().at("web", filter_data).at("host", filter_data).at("peer", filter_data);
    let on = |place| format!("chain c of {place} can drop its later packets (rule 1)");
    let start = "only the start of a connection is tested, and";

    assert_eq!(warning(INBOUND, &trip).unwrap(), format!("{start} {}", on("host node1")));
    assert_eq!(
        warning(OUTBOUND, &trip).unwrap(),
        format!("{start} {}; {}", on("container web on node1"), on("host node1"))
    );

    let many = (0..3).fold(trip, |trip, _| trip.at("host", filter_data));
    assert!(warning(OUTBOUND, &many).unwrap().ends_with("(rule 2); further such rules: 2"));
}

#[test]
fn a_failure_outranks_a_rule_and_a_rule_outranks_a_doubt_about_the_size() {
    let trip = passing().at("host", filter_data);
    let evidence = |size| confirmed(opened(OUTBOUND), &with_segments(size), &trip).evidence;

    assert!(evidence(1400).starts_with("large transfers stall"));
    assert!(evidence(64).starts_with("only the start of a connection is tested"));
}

#[test]
fn an_answer_is_doubted_if_a_foreign_rule_has_diverted_the_call_of_a_container() {
    let in_tunnel = Sighting { wrapped: true, destination: "T".into(), ..Sighting::default() };

    for (words, translator, is_doubted) in [
        (OUTBOUND, "ip nat PREROUTING (dnat)", true),
        (OUTBOUND, "ip nat DOCKER (dnat)", false),
        (OUTBOUND, "inet netavark PREROUTING (dnat)", false),
        (INBOUND, "ip nat PREROUTING (dnat)", false),
    ] {
        let trip = passing().at("host", |host| {
            host.translator = translator.into();
            host.sightings.push(in_tunnel.clone());
        });

        let warning = warning(words, &trip);
        assert_eq!(warning.is_some(), is_doubted, "{words} {translator}");
        assert!(warning.iter().all(|text| text.starts_with("the answer comes from B,")), "{warning:?}");
    }
}

#[test]
fn a_called_host_whose_answers_take_another_uplink_gets_a_warning() {
    let default = |interface: &str| CoveringRoute { interface: interface.into(), ..CoveringRoute::default() };
    let trip = passing().at("host", |host| {
        host.way_out =
            Some(Way { taken: "vpn".into(), routes: vec![default("vpn"), default("wan")], ..Way::default() });
        host.sightings.iter_mut().find(|seen| seen.hook == "prerouting").unwrap().incoming = "wan".into();
    });

    assert!(warning(INBOUND, &trip).unwrap().ends_with("their packets arrive on wan, but its answers take vpn"));
}

#[test]
fn the_refusal_of_other_clients_matters_only_to_a_call_from_outside() {
    assert_eq!(warning(INBOUND, &passing()), None);

    let mut trip = passing().at("host", |host| {
        add_rule(host, RuleEffect::BansSources);
        host.refused_prefixes.push("198.51.100.0/24".into());
    });
    let expected = "only host node2 is tested as the client, and chain c of host node1 refuses other clients (rule 1); \
                    routes of host node1 refuse the answers to 198.51.100.0/24";
    assert_eq!(warning(INBOUND, &trip).unwrap(), expected);

    // Without the container's trace, its host is the first place.
    trip.traces.get_mut(&NodeId(1)).unwrap().retain(|trace| trace.endpoint == 0);
    assert_eq!(warning(OUTBOUND, &trip), None);
}

#[test]
fn the_port_of_https_has_its_own_proxy() {
    let proxy_variables = [("https_proxy".to_owned(), "proxy:3128".to_owned())].into();
    let step = confirmed(opened(OUTBOUND), &TestTransferResponse { proxy_variables, ..Default::default() }, &passing());

    assert!(step.evidence.contains("has the variable https_proxy"), "{step:?}");
}

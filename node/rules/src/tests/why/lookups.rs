//! The lookup of an outside name, and its repetition.

use pontoon_model::id::NodeId;
use pontoon_model::object::Endpoint;
use pontoon_model::policy::PolicyMode;
use pontoon_proto::v1::{
    JudgeEgressResponse, Level, RepeatLookupRequest, RepeatLookupResponse, Resolution, Upstream, WhyStep,
};

use super::calls::{call_says, outbound, question};
use super::{Connection, WEB, assert_says, give_to_docker, give_to_podman, resolution};
use crate::diagnosis::why::{CallSource, ClusterFacts, End, FollowUp, WalkStep, verdict};

const DOCKER: &str = "127.0.0.11";

impl Connection {
    /// Returns a connection whose client may call the outside, under egress rules of this mode.
    fn outbound(mode: &str) -> Self {
        let mut connection = outbound();
        connection.network().labels.insert(PolicyMode::EGRESS_LABEL.into(), mode.into());
        connection
    }

    fn as_client<T>(&self, decide: impl FnOnce(&ClusterFacts<'_>, &End) -> T) -> T {
        self.knowing(|known| match known.caller(&question("web pay.example:443")) {
            Some(CallSource::Container(client)) => decide(known, &client),
            other => panic!("{other:?}"),
        })
    }

    fn failed_upstream(&self, upstream: Upstream) -> WalkStep {
        let repeated = RepeatLookupResponse { has_failed: true, upstream: Some(upstream), addresses: Vec::new() };
        self.as_client(|known, client| known.failed_upstream(client, "pay.example", &repeated)).unwrap()
    }
}

fn answer_of(server: &str) -> Resolution {
    Resolution { server: server.into(), answered: "pay.example".into(), ..Resolution::default() }
}

fn repetition() -> RepeatLookupRequest {
    RepeatLookupRequest { endpoint: WEB.0, name: "pay.example".into(), server: DOCKER.into(), ipv6: false }
}

fn upstream(address: &str, is_asked_by_host: bool) -> Upstream {
    Upstream { address: address.into(), is_asked_by_host, replacements: Vec::new() }
}

#[test]
fn a_name_without_an_address_is_blamed_on_the_server_that_was_asked() {
    for (found, expected) in [
        (answer_of(DOCKER), "the name server behind Docker's resolver gives none"),
        (Resolution { upstream: "A, B".into(), ..answer_of(DOCKER) }, "the name server A or B gives none"),
        (
            Resolution { silent: vec!["192.0.2.1".into()], ..answer_of(DOCKER) },
            "192.0.2.1 of web on node1 does not answer",
        ),
    ] {
        let mut connection = Connection::unanswered();
        connection.client().resolution = Some(found);
        call_says(&connection, "web pay.example:443", expected);
    }
}

#[test]
fn a_name_of_the_container_itself_may_lead_to_loopback() {
    let mut connection = Connection::working();
    connection.client().resolution = Some(resolution("127.0.0.1"));

    call_says(&connection, "web app.localhost:80", "Ok Name");
}

#[test]
fn a_lookup_is_repeated_if_a_rule_allows_the_call_and_the_filter_is_closed() {
    for (level, unprobed, expected) in
        [(Level::Ok, "closed", Some(repetition())), (Level::Ok, "", None), (Level::Failure, "closed", None)]
    {
        let step = Some(WhyStep { level: level.into(), ..WhyStep::default() });
        let judged = JudgeEgressResponse { step, unprobed: unprobed.into(), address: "203.0.113.9".into() };

        let lookup =
            Connection::outbound("enforce").as_client(|_, client| client.opening_lookup(&answer_of(DOCKER), &judged));
        assert_eq!(lookup, expected, "{level:?} {unprobed}");
    }
}

#[test]
fn a_lookup_that_opens_no_address_fails_unless_the_rules_only_audit() {
    for (mode, level) in [("enforce", Level::Failure), ("audit", Level::Warning)] {
        let mut judged = JudgeEgressResponse::default();
        Connection::outbound(mode)
            .as_client(|known, client| known.blame_lookup(client, &answer_of(DOCKER), &mut judged));

        assert_eq!(judged.step.unwrap().level(), level);
    }
}

#[test]
fn only_an_outside_name_at_dockers_working_resolver_tests_the_servers_behind_it() {
    let silent = || Resolution { silent: vec![DOCKER.into()], ..Resolution::default() };
    let cases: [(fn(&mut Endpoint), _, _, _); 7] = [
        (give_to_docker, "pay.example", answer_of(DOCKER), true),
        (give_to_docker, "pay.example", silent(), true),
        (give_to_docker, "pay.example", Resolution { refused: vec![DOCKER.into()], ..silent() }, false),
        (give_to_docker, "pay.example", answer_of("192.0.2.1"), false),
        (give_to_podman, "pay.example", answer_of(DOCKER), false),
        (give_to_docker, "pay", answer_of(DOCKER), false),
        (give_to_docker, "host.docker.internal", answer_of(DOCKER), false),
    ];

    for (give, name, found, is_tested) in cases {
        let mut connection = Connection::outbound("off");
        give(connection.web());

        let question = question(&format!("web {name}:443"));
        let lookup = connection.as_client(|known, client| known.upstream_lookup(&question, client, &found));
        assert_eq!(lookup, is_tested.then(repetition), "{name} {found:?}");
    }
}

#[test]
fn the_cure_for_a_failed_name_server_depends_on_its_place() {
    let outdated = Upstream { replacements: vec!["192.0.2.2".into()], ..upstream("192.0.2.1", false) };

    for (connection, upstream, expected) in [
        (Connection::unanswered(), upstream("192.0.2.1", false), "its networks are internal"),
        (Connection::outbound("off"), outdated, "its host now has 192.0.2.2"),
        (Connection::outbound("off"), upstream("10.0.1.53", false), "the network hides it"),
        (Connection::outbound("off"), upstream("10.0.1.53", true), "repair that name server"),
    ] {
        let step = connection.failed_upstream(upstream);
        assert_eq!(step.follow_up(), None);
        assert_says(&verdict(&connection.question(), vec![vec![step]]), expected);
    }
}

#[test]
fn the_way_to_an_outside_name_server_is_traced_from_the_place_that_asks_it() {
    for (mode, is_asked_by_host, sender) in [("off", false, WEB.0), ("off", true, 0), ("audit", false, 0)] {
        let step = Connection::outbound(mode).failed_upstream(upstream("192.0.2.1", is_asked_by_host));

        let Some(FollowUp::Trace(plan)) = step.follow_up() else { panic!("{step:?}") };
        assert_eq!(plan.probes[&NodeId(1)].endpoint, sender, "{mode} {is_asked_by_host}");
    }
}

//! Connections from outside, and to the outside.

use pontoon_model::host_link::HostLink;
use pontoon_model::id::{EndpointId, NodeId};
use pontoon_model::object::{EndpointState, NodeState};
use pontoon_model::policy::PolicyMode;
use pontoon_model::port::HostAddresses;
use pontoon_model::selector::Selector;
use pontoon_model::service::PublishedPort;
use pontoon_proto::v1::{
    DefaultRouteUse, EndQuestion, JudgeEgressRequest, JudgeEgressResponse, Level, ProbeQuestion, ProbeResult,
    Resolution, StepKind, UnansweredCall, Way, WhyStep,
};

use super::{Connection, DB, Fault, NET, WEB, add_service, assert_says, endpoint, give_to_docker, resolution};
use crate::diagnosis::why::{Call, CallSource, NoAnswer, Question, WalkStep, find_pairs, verdict};

/// Publishes port 443 of node1 for port 5432 of `db`.
pub(super) fn published() -> Connection {
    let mut connection = Connection::working();
    let state = &mut connection.state;
    let port = "443".parse().unwrap();
    let published = PublishedPort {
        port,
        target: 5432,
        nodes: Selector(vec![]),
        declared: false,
        addresses: HostAddresses::default(),
    };
    add_service(state, 1, &[DB.0]).published.push(published);

    let link = HostLink {
        network: NET,
        node: NodeId(1),
        endpoint: EndpointId(8),
        number: 1,
        exposure: None,
        open: [port].into(),
        taken: [].into(),
    };
    state.endpoints.insert(link.endpoint, endpoint(8, &state.networks[&NET], 1, 8, None));
    state.host_links.insert((NET, link.node), link);
    connection
}

pub(super) fn question(words: &str) -> Question {
    let (from, to) = words.split_once(' ').unwrap();
    Question::parse(from, to).unwrap()
}

pub(super) fn call(connection: &Connection, words: &str, may_leave: bool) -> Result<Call, WalkStep> {
    let question = question(words);
    let found = connection.client.as_ref().ok().and_then(|facts| facts.resolution.as_ref());

    connection.knowing(|known| {
        let absent = find_pairs(known, &question).unwrap_err();
        let caller = known.caller(&question).ok_or(absent.clone())?;
        known.call(&question, &caller, known.callee(&question, &caller, found, absent)?, may_leave)
    })
}

pub(super) fn steps(connection: &Connection, words: &str, may_leave: bool) -> Vec<WalkStep> {
    let result = connection.client.clone().map(|facts| facts.probes[0].clone());
    let backends = [[connection.client.clone(), connection.server.clone()]];
    call(connection, words, may_leave).map_or_else(|step| vec![step], |call| call.walk(&result, &backends))
}

fn summary(connection: &Connection, words: &str, may_leave: bool) -> String {
    verdict(&question(words), vec![steps(connection, words, may_leave)]).summary
}

#[track_caller]
pub(super) fn call_says(connection: &Connection, words: &str, expected: &str) {
    assert_says(&verdict(&question(words), vec![steps(connection, words, true)]), expected);
}

#[test]
fn an_answered_call_works_unless_it_has_not_come_from_outside() {
    for (words, expected) in [
        ("outside node1:443", "outside reaches node1:443"),
        ("outside node1:22", "outside reaches node1:22"),
        ("web 203.0.113.9:25", "web reaches 203.0.113.9:25"),
        ("web 127.0.0.1:80", "web reaches 127.0.0.1:80"),
        ("outside node2:443", "but node node2 does not serve the published port"),
        ("outside@node1 node1:443", "cannot test from outside"),
        ("outside 127.0.0.1:443", "no address of another machine"),
        ("web 0.0.0.0:443", "no address of another machine"),
        ("web 224.0.0.1:443", "no address of another machine"),
        ("outside nowhere:443", "nowhere is no node"),
        ("web 10.0.1.77:80", "no container and no service"),
    ] {
        let summary = summary(&published(), words, true);
        assert!(summary.contains(expected), "{summary}");
    }
}

#[test]
fn each_fault_before_and_behind_a_published_port_has_its_step() {
    let cases: [(Fault, _); 9] = [
        (|c| c.client().probes[0].error = "address not available".into(), "has no free source port"),
        (|_| {}, "fails: no answer"),
        (|c| c.client = Err(NoAnswer::Older), "cannot test the connection: node node2 has an older daemon"),
        (|c| c.state.host_links.values_mut().for_each(|link| link.taken = link.open.clone()), "another program"),
        (|c| c.db().state = EndpointState::Stopped, "has no ready backend"),
        (|c| c.server().paused = true, "db on node2 is paused"),
        (|c| c.server().path.as_mut().unwrap().hears = false, "VXLAN packets from node1 to node2 are lost"),
        (|c| c.server().listeners = vec!["0.0.0.0:80".into()], "nothing listens on 5432/tcp"),
        (|c| c.client().probes[0] = ProbeResult { sent: 20, refused: 9, ..ProbeResult::default() }, "9 of 20 probes"),
    ];

    for (fault, expected) in cases {
        let mut connection = published();
        connection.client().probes[0] = ProbeResult::default();
        fault(&mut connection);

        let summary = summary(&connection, "outside node1:443", true);
        assert!(summary.contains(expected), "{summary}");
    }
}

#[test]
fn a_name_that_only_the_client_knows_is_called() {
    let mut connection = published();
    connection.client().resolution = Some(Resolution::default());
    assert!(summary(&connection, "web example.org:443", true).contains("has no address for example.org"));
    assert!(summary(&connection, "web cache:80", true).contains("cache is on network net2"));
    call_says(&connection, "web nobody.pontoon", "no container and no service");
    call_says(&connection, "web nobody.net1", "no container and no service");
    call_says(&connection, "web node2", "Ok Name: container web on node1 calls host node2 at 192.168.140.202");

    connection.client().resolution = Some(Resolution { addresses: vec!["172.19.0.3".into()], ..Resolution::default() });
    assert_eq!(summary(&connection, "web cache:80", true), "web reaches cache:80");
    call_says(&connection, "web cache:80", "Ok Name: web on node1 resolves cache to 172.19.0.3");
}

#[test]
fn a_viewer_probes_only_published_ports() {
    assert_eq!(summary(&published(), "outside node1:443", false), "outside reaches node1:443");

    for words in ["outside node1:22", "web 203.0.113.9:443", "outside 203.0.113.9@node1:443"] {
        assert!(summary(&published(), words, false).contains("a viewer may test only"), "{words}");
    }
}

#[test]
fn the_client_looks_up_only_a_name_that_its_networks_lack() {
    let mut connection = published();
    give_to_docker(connection.web());
    connection.db().state = EndpointState::Stopped;
    let caller = |words| connection.knowing(|known| known.caller(&question(words)));
    assert!(caller("web db").is_none() && caller("web s1").is_none());

    let Some(CallSource::Container(client)) = caller("web example.org") else { panic!("no client") };
    let EndQuestion { endpoint, peer, peer_address, name, .. } = client.resolving("example.org");
    assert_eq!((endpoint, peer, &*peer_address, &*name), (WEB.0, WEB.0, "10.0.1.4", "example.org"));
}

#[test]
fn only_a_published_port_gets_many_probes() {
    for (port, samples) in [("443/tcp", 20), ("22/tcp", 0)] {
        let expected = ProbeQuestion {
            endpoint: WEB.0,
            address: "192.168.140.201".into(),
            port: port.into(),
            connects: true,
            samples,
            ..ProbeQuestion::default()
        };
        assert_eq!(call(&published(), &format!("web node1:{port}"), true).unwrap().probe(), expected);
    }
}

#[test]
fn the_asked_host_or_another_reachable_host_plays_the_outside() {
    let cases: [(Fault, _); 5] = [
        (|_| {}, 2),
        (|c| c.services.node = Some(NodeId(3)), 3),
        (|c| c.node(2).state = NodeState::Down, 3),
        (|c| c.node(2).behind_nat = true, 3),
        (|c| c.dead = [NodeId(2)].into(), 3),
    ];

    for (change, sender) in cases {
        let mut connection = published();
        connection.services.node = Some(NodeId(1));
        change(&mut connection);
        assert_eq!(call(&connection, "outside node1:443", true).unwrap().sender(), NodeId(sender));
    }
}

#[test]
fn the_guess_fits_the_error_and_the_called_machine() {
    for (words, error, expected) in [
        ("web 127.0.0.1:80", "connection refused", "a guess: this address never leaves"),
        ("web 203.0.113.9:80", "network unreachable", "a guess: the container has no route"),
        ("outside node1:22", "network unreachable", "a guess: the server is down"),
        ("outside node1:22", "connection refused", "a guess: nothing listens on this port of that host"),
        ("outside node1:443", "connection refused", "a guess: the server is down"),
        ("web 203.0.113.9:80", "connection refused", "a guess: the machine answers"),
        ("outside 203.0.113.9:80", "", "if a router leads it to a node, ask for 203.0.113.9@NODE"),
        ("outside node3:22", "", "Failure Host: node node3 is down"),
    ] {
        let mut connection = published();
        connection.dead.insert(NodeId(3));
        connection.client().probes[0] = ProbeResult { error: error.into(), ..ProbeResult::default() };
        call_says(&connection, words, expected);
    }
}

#[test]
fn the_host_of_a_restricted_client_judges_each_call_that_leaves_the_cluster() {
    let answer = Resolution { answered: "pay.example".into(), ..resolution("203.0.113.9") };
    let empty = Resolution::default();

    for (mode, words, found, expected) in [
        ("off", "web pay:443", &answer, None),
        ("audit", "web pay:443", &answer, Some(("pay.example", Some("203.0.113.9")))),
        ("enforce", "web pay.example:443", &empty, Some(("pay.example", None))),
        ("enforce", "web pay:443", &empty, None),
        ("enforce", "web host:443", &empty, Some(("", Some("192.168.140.201")))),
    ] {
        let mut connection = Connection::working();
        connection.network().labels.insert(PolicyMode::EGRESS_LABEL.into(), mode.into());
        let question = question(words);

        let request = connection.knowing(|known| {
            let caller = known.caller(&question).unwrap();
            let callee = known.callee(&question, &caller, Some(found), find_pairs(known, &question).unwrap_err());
            let CallSource::Container(client) = caller else { panic!("{caller:?}") };
            known.egress_question(&question, &client, Some(found), callee.ok().as_ref())
        });
        let expected = expected.map(|(name, address)| JudgeEgressRequest {
            endpoint: WEB.0,
            name: name.into(),
            addresses: Vec::from_iter(address.map(String::from)),
            port: "443/tcp".into(),
        });
        assert_eq!(request, expected, "{mode} {words}");
    }
}

#[test]
fn the_egress_rules_can_end_a_call_without_a_probe() {
    let words = "web 203.0.113.9:443";
    let judged = |unprobed: &str| {
        let step = Some(WhyStep { level: Level::Ok.into(), evidence: "allowed".into(), ..WhyStep::default() });
        let response = JudgeEgressResponse { step, unprobed: unprobed.into(), address: String::new() };
        call(&Connection::working(), words, true).unwrap().add_egress(response)
    };
    assert_eq!(judged(""), None);

    let answer = verdict(&question(words), vec![judged("a lookup must come first").unwrap()]);
    assert_says(&answer, "allowed\nUnspecified Probe: no probe was sent, because a lookup must come first");
}

fn default_route(endpoint: EndpointId, address: &str) -> DefaultRouteUse {
    let ports = vec!["9092/tcp".into()];
    DefaultRouteUse { endpoints: vec![endpoint.0], addresses: vec![address.into()], ports, calls: Vec::new() }
}

#[test]
fn a_further_call_to_the_servers_default_route_is_a_warning() {
    let calls = vec![UnansweredCall { address: "172.18.0.3".into(), port: "9092/tcp".into() }];
    let mut connection = Connection::working();
    connection.client().default_route = Some(DefaultRouteUse { calls, ..default_route(WEB, "172.18.0.2") });
    connection.server().default_route = Some(default_route(DB, "172.18.0.3"));

    connection.warns_at(StepKind::Network, "172.18.0.3 at port 9092/tcp, the address on the default route of db");
}

#[test]
fn a_call_to_a_default_route_fails_unless_a_real_neighbour_answers() {
    let words = "web 172.18.0.3:9092";
    let question = question(words);
    let blamed = "Failure Network: web on node1 calls 172.18.0.3 at port 9092/tcp, the address on the default route";

    for (connection, of_web, of_db, expected) in [
        (Connection::unanswered(), "172.18.0.2", "172.18.0.3", blamed),
        (Connection::unanswered(), "172.18.0.2", "172.18.0.4", "Failure Probe"),
        (Connection::working(), "172.18.0.2", "172.18.0.3", "Ok Probe"),
        (Connection::working(), "172.18.0.3", "172.18.0.3", blamed),
    ] {
        let samples = [default_route(WEB, of_web), default_route(DB, of_db)];
        let steps = connection.knowing(|known| {
            let ends = (&known.caller(&question).unwrap(), "172.18.0.3".parse().unwrap());
            known.with_default_routes(&question, ends, &samples, steps(&connection, words, true))
        });
        assert_says(&verdict(&question, vec![steps]), expected);
    }
}

#[test]
fn an_outside_name_without_a_usable_address_names_its_source() {
    for (name, address, from_hosts, expected) in [
        ("pay.example", "0.0.0.0", false, "the name server 192.0.2.53 gives web on node1 the address 0.0.0.0"),
        ("pay.example", "::", false, "blocklists"),
        ("pay.example", "127.0.0.1", false, "blocklists"),
        ("pay.example", "127.0.0.1", true, "/etc/hosts of web on node1 leads pay.example to 127.0.0.1"),
        ("pay.example", "", false, "the name server 192.0.2.53 gives none"),
        ("nas.local", "", false, "mDNS"),
        ("host.docker.internal", "", false, "--add-host host.docker.internal:host-gateway"),
    ] {
        let addresses = Vec::from_iter((!address.is_empty()).then(|| address.to_owned()));
        let mut connection = Connection::unanswered();
        connection.client().resolution =
            Some(Resolution { addresses, from_hosts, server: "192.0.2.53".into(), ..Resolution::default() });
        call_says(&connection, &format!("web {name}:443"), expected);
    }
}

/// Returns a connection without an answer, whose client may call the outside.
pub(super) fn outbound() -> Connection {
    let mut connection = Connection::unanswered();
    connection.network().internal = false;
    connection
}

#[test]
fn a_failed_call_to_the_outside_is_compared_between_hosts() {
    let words = "web 203.0.113.9:443";
    let result = |works: bool| Some(ProbeResult { round_trip_us: works.then_some(1), ..ProbeResult::default() });

    for (own, other, expected) in [
        (false, true, "an allow-list or a route lacks the address of node1"),
        (true, true, "host node1 itself reaches the server"),
        (false, false, "also fails from the hosts themselves (node1, node2)"),
    ] {
        let mut steps = steps(&outbound(), words, true);
        steps.last_mut().unwrap().compare(&[result(own), result(other)]);
        assert_says(&verdict(&question(words), vec![steps]), expected);
    }

    let mut restricted = outbound();
    restricted.network().labels.insert(PolicyMode::EGRESS_LABEL.into(), "enforce".into());
    let mut without_port = outbound();
    without_port.client().probes[0].error = "address not available".into();

    for (connection, words) in [
        (restricted, words),
        (without_port, words),
        (outbound(), "web 172.17.0.1:443"),
        (outbound(), "web [fe80::1]:443"),
        (outbound(), "web node2:22"),
    ] {
        assert!(steps(&connection, words, true).last().unwrap().comparison().is_none(), "{words}");
    }
}

/// Returns the step of a failed call to the outside, which the client's host also fails to make, and another host makes.
fn compared(error: &str, own_interface: &str) -> WhyStep {
    let words = "web 203.0.113.9:443";
    let mut connection = outbound();
    connection.client().probes[0].error = error.into();
    let mut step = steps(&connection, words, true).pop().unwrap();
    assert_eq!(Vec::from_iter(step.comparison().unwrap().probes().iter().map(|(node, _)| node.0)), [1, 2, 3]);

    let own = ProbeResult { way: Some(Way { taken: own_interface.into(), ..Way::default() }), ..Default::default() };
    step.compare(&[Some(own), Some(ProbeResult { round_trip_us: Some(1), ..ProbeResult::default() })]);
    verdict(&question(words), vec![vec![step]]).steps.remove(0)
}

#[test]
fn a_comparison_says_nothing_about_an_address_on_the_host_itself() {
    for (interface, is_compared) in [("eth0", true), ("lo", false), ("docker0", false), ("br-0a1b", false)] {
        assert_eq!(compared("", interface).evidence.contains("host node2 reaches"), is_compared, "{interface}");
    }
}

#[test]
fn a_comparison_replaces_only_the_plainest_guess() {
    assert!(compared("", "eth0").cure.starts_with("an allow-list"));
    assert!(compared("connection refused", "eth0").cure.contains("127.0.0.1; otherwise an allow-list"));
}

#[test]
fn the_cure_for_a_client_without_a_route_depends_on_its_networks_and_on_the_family() {
    for (mut connection, to, link, expected) in [
        (Connection::unanswered(), "203.0.113.9", "", "its networks are internal"),
        (outbound(), "203.0.113.9", "", "restart the container, which restores its default route"),
        (outbound(), "[2001:db8::9]", "", "put the client on a network with --ipv6"),
        (outbound(), "203.0.113.9", "eth1", "cannot send to 203.0.113.9: the route to"),
    ] {
        connection.client().probes[0].way = Some(Way { link: link.into(), ..Way::default() });
        call_says(&connection, &format!("web {to}:443"), expected);
    }
}

#[test]
fn the_gateway_address_leads_to_the_host_only_on_an_open_network_with_one_interface() {
    for (mut connection, one_interface, to, is_call) in [
        (outbound(), "true", "10.0.1.1", true),
        (outbound(), "true", "10.0.1.77", false),
        (outbound(), "false", "10.0.1.1", false),
        (Connection::unanswered(), "true", "10.0.1.1", false),
    ] {
        connection.network().labels.insert("pontoon.one-interface".into(), one_interface.into());

        let caller = connection.knowing(|known| known.caller(&question(&format!("web {to}:80"))));
        assert_eq!(caller.is_some(), is_call, "{one_interface} {to}");
    }
}

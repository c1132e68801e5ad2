//! Connections from outside, and to the outside.

use pontoon_model::host_link::HostLink;
use pontoon_model::id::{EndpointId, NodeId};
use pontoon_model::object::EndpointState;
use pontoon_model::port::HostAddresses;
use pontoon_model::selector::Selector;
use pontoon_model::service::PublishedPort;
use pontoon_proto::v1::{ProbeResult, Resolution};

use super::{Connection, DB, Fault, NET, add_service, endpoint};
use crate::diagnosis::why::{NoAnswer, Question, find_pairs, verdict};

/// Publishes port 443 of node1 for port 5432 of `db`.
fn published() -> Connection {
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

fn summary(connection: &Connection, words: &str, may_leave: bool) -> String {
    let (from, to) = words.split_once(' ').unwrap();
    let question = Question::parse(from, to).unwrap();
    let found = connection.client.as_ref().ok().and_then(|facts| facts.resolution.as_ref());

    let call = connection.knowing(|known| {
        let absent = find_pairs(known, &question).unwrap_err();
        let caller = known.caller(&question).ok_or(absent.clone())?;
        known.call(&question, &caller, known.callee(&question, &caller, found, absent)?, may_leave)
    });
    let result = connection.client.clone().map(|facts| facts.probes[0].clone());
    let backends = [[connection.client.clone(), connection.server.clone()]];
    verdict(&question, vec![call.map_or_else(|step| vec![step], |call| call.walk(&result, &backends))]).summary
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

    connection.client().resolution = Some(Resolution { addresses: vec!["172.19.0.3".into()], ..Resolution::default() });
    assert_eq!(summary(&connection, "web cache:80", true), "web reaches cache:80");
}

#[test]
fn a_viewer_probes_only_published_ports() {
    assert_eq!(summary(&published(), "outside node1:443", false), "outside reaches node1:443");

    for words in ["outside node1:22", "web 203.0.113.9:443", "outside 203.0.113.9@node1:443"] {
        assert!(summary(&published(), words, false).contains("a viewer may test only"), "{words}");
    }
}

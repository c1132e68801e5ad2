//! The steps behind a published port, and behind a port of `docker run -p`.

use pontoon_model::object::{Endpoint, EndpointState};
use pontoon_model::policy::PolicyMode;
use pontoon_model::port::PortMapping;
use pontoon_model::selector::{Selector, Term};
use pontoon_model::service::PublishedPort;
use pontoon_proto::v1::{EndQuestion, ProbeResult};

use super::calls::{call, call_says, published, steps};
use super::{Connection, DB, Fault, add_service, assert_says, give_to_docker, give_to_podman};
use crate::diagnosis::why::verdict;

/// Calls of the port of [`forwarded`].
const BY_IPV4: &str = "outside 192.168.140.202:8080";
const BY_IPV6: &str = "outside [2001:db8::2]@node2:8080";

fn published_port(connection: &mut Connection) -> &mut PublishedPort {
    &mut connection.state.services.values_mut().next().unwrap().published[0]
}

fn bind(connection: &mut Connection, address: &str) {
    published_port(connection).addresses = format!("{address}:443:5432").parse::<PortMapping>().unwrap().addresses;
}

/// Lets Docker forward port 8080 of node2 to port 5432 of `db`. The probes get no answer.
fn forwarded() -> Connection {
    let mut connection = Connection::unanswered();
    give_to_docker(connection.db());
    connection.db().ports = vec!["0.0.0.0:8080->5432/tcp".into(), "[::]:8080->5432/tcp".into()];
    connection
}

#[test]
fn a_port_belongs_to_the_service_that_selects_the_called_host() {
    let mut connection = published();
    let nodes = Selector(vec![Term::Name("node2".into())]);
    let elsewhere = PublishedPort { nodes, ..published_port(&mut connection).clone() };
    add_service(&mut connection.state, 3, &[]).published.push(elsewhere);

    call_says(&connection, "outside node1:443", "443/tcp leads to 5432/tcp of service s1.net1, with 1 of 1");
}

#[test]
fn a_published_port_leads_to_backends_only_at_its_addresses() {
    let mut connection = published();
    bind(&mut connection, "203.0.113.9");

    for (words, backends, expected) in [
        ("outside node1:443", 0, "is bound to other addresses than 192.168.140.201"),
        ("outside [2001:db8::1]@node1:443", 0, "lacks the address family of 2001:db8::1"),
        ("outside 198.51.100.1@node1:443", 1, "Ok Service"),
    ] {
        call_says(&connection, words, expected);
        assert_eq!(call(&connection, words, true).unwrap().backends().len(), backends, "{words}");
    }
}

#[test]
fn the_container_behind_a_port_is_asked_for_the_target_and_gets_no_probe_of_its_own() {
    for (connection, words, client_port) in [(published(), "outside node1:443", "5432/tcp"), (forwarded(), BY_IPV4, "")]
    {
        let call = call(&connection, words, true).unwrap();
        let (pair, [client, server]) = call.backends().remove(0);
        assert_eq!((&*client.port, server.endpoint, &*server.port), (client_port, DB.0, "5432/tcp"));
        assert!(client.probed.is_empty() && server.probed.is_empty());

        let [EndQuestion { probed, .. }, _] = pair.questions(&connection.question());
        assert_eq!(probed, ["10.0.1.6"], "the pair has the container's address, and not the host's");
    }
}

#[test]
fn the_link_of_a_host_resolves_no_name_on_a_network_with_egress_rules() {
    let mut connection = published();
    connection.network().labels.insert(PolicyMode::EGRESS_LABEL.into(), "audit".into());

    let call = call(&connection, "outside node1:443", true).unwrap();
    let (_, [link, _]) = call.backends().remove(0);

    assert_eq!(link.name, "");
}

#[test]
fn another_target_gets_a_command_only_if_the_command_keeps_the_ports_settings() {
    let cases: [(Fault, _); 3] = [
        (|_| {}, "# pontoon publish rm s1.net1 443/tcp && pontoon publish add s1.net1 443:80/tcp\n"),
        (|c| published_port(c).declared = true, "publish 443:80/tcp in the label pontoon.publish\n"),
        (|c| bind(c, "192.168.140.201"), "publish 443:80/tcp\n"),
    ];

    for (change, expected) in cases {
        let mut connection = published();
        connection.server().listeners = vec!["0.0.0.0:80".into()];
        change(&mut connection);
        call_says(&connection, "outside node1:443", expected);
    }
}

#[test]
fn the_fault_of_one_of_two_backends_is_excused_only_if_all_probes_are_answered() {
    let mut connection = published();
    connection.add(10, "db");
    let good = [connection.client.clone(), connection.server.clone()];
    connection.server().listeners.clear();
    let backends = [[connection.client.clone(), connection.server.clone()], good];
    let call = call(&connection, "outside node1:443", true).unwrap();

    for (lost, refused, level) in [(0, 0, "Warning"), (0, 5, "Failure"), (5, 5, "Failure")] {
        let steps = call.walk(&Ok(ProbeResult { sent: 20, lost, refused, ..ProbeResult::default() }), &backends);
        let answer = verdict(&connection.question(), vec![steps]);
        assert_says(&answer, &format!("{level} Listener: nothing listens on 5432/tcp in db on node2"));
    }
}

#[test]
fn each_fault_of_an_engines_port_has_its_step() {
    let cases: [(Fault, _); 6] = [
        (|_| {}, "Ok Service: Docker's -p leads 8080/tcp to 5432/tcp of container db"),
        (|c| c.client().probes[0].round_trip_us = Some(1), "Ok Listener: db listens on 0.0.0.0:5432\n"),
        (|c| c.db().state = EndpointState::Stopped, "at 192.168.140.202\nFailure Probe"),
        (|c| c.db().ports = vec!["127.0.0.1:8080->5432/tcp".into()], "to 127.0.0.1, not to 192.168.140.202"),
        (|c| c.server().listeners = vec!["0.0.0.0:80".into()], "use -p 8080:80/tcp"),
        (|c| give_to_podman(c.db()), "Failure Service: -p needs a network that is not internal"),
    ];

    for (change, expected) in cases {
        let mut connection = forwarded();
        change(&mut connection);
        call_says(&connection, BY_IPV4, expected);
    }
}

#[test]
fn dockers_port_reaches_no_listener_on_loopback_or_on_an_internal_network() {
    for (words, socket, expected) in [
        (BY_IPV4, "0.0.0.0:5432", "; its program must serve all interfaces"),
        (BY_IPV4, "[::]:5432", "; its program must serve all interfaces"),
        (BY_IPV6, "172.18.0.2:5432", "\n"),
        (BY_IPV6, "[fd00::2]:5432", "\n"),
        (BY_IPV4, "[fd00::2]:5432", ", which -p does not reach"),
        (BY_IPV4, "127.0.0.1:5432", ", which -p does not reach"),
        (BY_IPV4, "10.0.1.6:5432", ", which -p does not reach | set the server's listen address to 0.0.0.0"),
    ] {
        let mut connection = forwarded();
        connection.server().listeners = vec![socket.into()];
        call_says(&connection, words, &format!("on {socket}{expected}"));
    }
}

#[test]
fn podmans_port_needs_a_network_and_a_listener_of_the_called_family() {
    let mut connection = forwarded();
    give_to_podman(connection.db());
    connection.db().egress_host = Some(2);
    call_says(&connection, BY_IPV4, "podman's -p leads 8080/tcp to 5432/tcp of container db\nOk Listener");
    call_says(&connection, BY_IPV6, "-p needs a network with IPv6 that is not internal");

    connection.db().addresses.push("fd00:1::6".parse().unwrap());
    call_says(&connection, BY_IPV6, "which -p does not reach | set the server's listen address to ::");
}

#[test]
fn a_backend_that_has_the_target_only_on_loopback_gets_no_other_target() {
    let mut connection = published();
    connection.server().listeners = vec!["127.0.0.1:5432".into(), "0.0.0.0:80".into()];

    call_says(&connection, "outside node1:443", "only on 127.0.0.1:5432 | set the server's listen address");
}

#[test]
fn a_refused_port_is_compared_with_the_ports_of_the_engines() {
    let mut connection = forwarded();
    connection.client().probes[0].error = "connection refused".into();

    for (words, expected) in [
        ("outside node2:5432", "# pontoon why outside node2:8080"),
        ("outside node1:8080", "# pontoon why outside node2:8080"),
        ("outside node2:8080/udp", "create the container again with -p 8080:5432/udp"),
    ] {
        call_says(&connection, words, expected);
    }

    connection.db().ports.push("0.0.0.0:8080->5432/udp".into());
    call_says(&connection, BY_IPV4, "Failure Probe");
}

/// Returns [`forwarded`] with an answer, for a container that Docker or podman runs.
fn answered(give: fn(&mut Endpoint)) -> Connection {
    let mut connection = forwarded();
    connection.client().probes[0].round_trip_us = Some(1);
    connection.db().egress_host = Some(2);
    give(connection.db());
    connection
}

#[test]
fn dockers_proxy_may_answer_a_client_with_ipv6() {
    let is_doubted = |give, words| {
        let connection = answered(give);
        let answer = verdict(&connection.question(), vec![steps(&connection, words, true)]);
        answer.steps.last().unwrap().evidence.contains("Docker's proxy may have answered")
    };

    assert!(is_doubted(give_to_docker, BY_IPV6));
    assert!(!is_doubted(give_to_docker, BY_IPV4));
    assert!(!is_doubted(give_to_podman, BY_IPV6));
}

#[test]
fn only_an_answer_without_dockers_proxy_excuses_a_missing_listener() {
    for (mut connection, level) in [(answered(give_to_docker), "Failure"), (answered(give_to_podman), "Warning")] {
        connection.server().listeners.clear();
        call_says(&connection, BY_IPV4, &format!("{level} Listener: nothing listens"));
    }
}

#[test]
fn a_hung_server_behind_an_engines_port_is_named() {
    let mut connection = answered(give_to_docker);
    connection.server().unaccepted = 3;

    call_says(&connection, BY_IPV4, "accepts no connection");
}

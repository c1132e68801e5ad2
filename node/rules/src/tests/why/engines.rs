//! Containers that only an engine knows.

use pontoon_proto::v1::ContainerRun;

use super::{Connection, add_service, assert_says, give_to_docker};
use crate::diagnosis::why::{FollowUp, Missing, Question, verdict};

pub(super) fn run(status: &str, restarts: u64) -> ContainerRun {
    ContainerRun { name: "api".into(), status: status.into(), restarts, ..ContainerRun::default() }
}

#[test]
fn each_state_in_the_engine_has_its_evidence_and_its_command() {
    let on = |network: &str| ContainerRun { networks: vec![network.into()], ..run("running", 0) };
    let logs = "docker logs --tail 20 api";

    for (run, evidence, command) in [
        (ContainerRun { exit_code: 3, ..run("restarting", 7) }, "restart loop (restarts: 7; exit code 3)", logs),
        (ContainerRun { out_of_memory: true, ..run("exited", 0) }, "has run out of memory", logs),
        (ContainerRun { error: "no such file".into(), ..run("created", 0) }, "start has failed: no such file", logs),
        (run("created", 0), "has never started", "docker start api"),
        (
            ContainerRun { dropped_network: "net1".into(), ..run("created", 0) },
            "never",
            "docker network connect net1 api",
        ),
        (ContainerRun { shares_with: "vpn".into(), ..run("running", 0) }, "network of vpn", "pontoon why web vpn:80"),
        (ContainerRun { has_old_namespace: true, ..run("running", 0) }, "has lost the network", "docker restart api"),
        (on("bridge"), "on no network of Pontoon", "docker network connect net1 api"),
        (ContainerRun { restarts: 2, age_ms: 9_999, ..on("host") }, "restart loop (restarts: 2)", logs),
        (ContainerRun { restarts: 2, age_ms: 10_000, ..on("host") }, "(its networks: host)", ""),
        (on("host"), "(its networks: host)", ""),
        (on("net1"), "this node has not learnt of it", ""),
    ] {
        let connection = Connection { to: "api:80", ..Connection::working() };
        let mut step = connection.find_pairs().unwrap_err();
        let Some(FollowUp::Engines(missing)) = step.follow_up().cloned() else { panic!("{step:?}") };
        missing.explain(&mut step, &connection.state, &connection.question(), &run, "node2");

        let answer = verdict(&connection.question(), vec![vec![step]]);
        assert!(!answer.works && answer.summary.contains(evidence), "{answer:?}");
        assert_eq!(answer.steps[0].commands.first().map_or("", |first| &first.line), command);
    }
}

#[test]
fn the_explanation_depends_on_the_end_that_is_missing() {
    for (from, to, status, expected) in [
        ("api", "cache", "running", "Network: cannot test the connection: api runs on node2"),
        ("api", "cache", "running", "docker network connect net2 api"),
        ("api", "cache", "exited", "Container: api on node2 does not run"),
        ("cache", "api", "running", "Network: api runs on node2"),
        ("cache", "api", "running", "docker network connect net2 api"),
        ("web", "s1", "exited", "Service: the service has no ready backend; api on node2 does not run"),
    ] {
        let mut connection = Connection { from, to, ..Connection::working() };
        add_service(&mut connection.state, 1, &[]);
        let mut step = connection.find_pairs().unwrap_err();
        let Some(FollowUp::Engines(missing)) = step.follow_up().cloned() else { panic!("{step:?}") };

        missing.explain(&mut step, &connection.state, &connection.question(), &run(status, 0), "node2");
        assert_says(&verdict(&connection.question(), vec![vec![step]]), expected);
    }
}

#[test]
fn only_docker_is_asked_about_a_stopped_container() {
    let mut connection = Connection::working();
    connection.server().runs = false;
    assert_eq!(connection.steps().pop().unwrap().follow_up(), None);

    give_to_docker(connection.db());
    let missing = Missing { name: "db".into(), node: Some("node2".into()) };
    assert_eq!(connection.steps().pop().unwrap().follow_up(), Some(&FollowUp::Engines(missing)));
}

#[test]
fn the_owner_of_a_shared_network_stands_in_for_a_running_client() {
    let sharing = |status| ContainerRun { shares_with: "VPN".into(), ..run(status, 0) };
    let question = |from| Question::parse(from, "db:80").unwrap();

    for (name, run, client) in [
        ("api", sharing("running"), Some("vpn@node2")),
        ("db", sharing("running"), None),
        ("api", sharing("exited"), None),
        ("api", run("running", 0), None),
        ("api", ContainerRun { has_old_namespace: true, ..sharing("running") }, None),
    ] {
        let missing = Missing { name: name.into(), node: None };
        assert_eq!(missing.through_owner(&question("api"), &run, "node2"), client.map(question), "{name} {run:?}");
    }
}

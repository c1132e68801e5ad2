//! Explanations of connections. Each test breaks one fact of a working connection, and checks the step that is blamed.

mod calls;
mod confirmations;
mod ends;
mod engines;
mod lookups;
mod obstacles;
mod ports;
mod silence;
mod traces;

use pontoon_model::container::Health;
use pontoon_model::id::{EndpointId, NetworkId, NodeId};
use pontoon_model::object::{Endpoint, EndpointState, Network, Node};
use pontoon_model::owner::Runtime;
use pontoon_model::policy::PolicyMode;
use pontoon_model::state::State;
use pontoon_model::workload::Workload;
use pontoon_proto::v1::{
    EndFacts, EndQuestion, Level, MovableHolder, PathTest, ProbeResult, Resolution, StepKind, WhyResponse,
};

use super::services::add_service;
use super::{BTreeMap, BTreeSet, endpoint, network, state};
use crate::cluster::hosts::Outage;
use crate::containers::facts::ContainerFacts;
use crate::diagnosis::trace::Waypoint;
use crate::diagnosis::why::{
    ClusterFacts, ContainerPair, EndAnswer, MAX_PAIRS, NoAnswer, Question, WalkStep, find_pairs, of_families, verdict,
    walk,
};
use crate::features::dns::{LocalNames, OwnFacts};

const NET: NetworkId = NetworkId(1);
const WEB: EndpointId = EndpointId(2);
const DB: EndpointId = EndpointId(4);

/// The client `web` (10.0.1.4) on node1, the server `db` (10.0.1.6) on node2, and the answers of both nodes.
struct Connection {
    state: State,
    /// The asked node's facts for services.
    services: ContainerFacts,
    /// Dead hosts, as the asked node's name server knows them.
    dead: BTreeSet<NodeId>,
    holders: Vec<MovableHolder>,
    /// The first word of the question.
    from: &'static str,
    /// The second word of the question.
    to: &'static str,
    client: EndAnswer,
    server: EndAnswer,
}

impl Connection {
    fn working() -> Self {
        let shared = network(1, false, true);
        let other = network(2, false, true);
        let endpoints = vec![
            Endpoint { name: "web".into(), ..endpoint(WEB.0, &shared, 1, WEB.0, None) },
            Endpoint { name: "db".into(), ..endpoint(DB.0, &shared, 2, DB.0, None) },
            Endpoint { name: "cache".into(), ..endpoint(6, &other, 2, 6, None) },
        ];

        let path = PathTest { largest: 1450, hears: true, port: 4789, opening: "open".into(), ..PathTest::default() };
        let healthy = EndFacts { runs: true, knows_peer: true, path: Some(path), ..EndFacts::default() };
        let answer = ProbeResult { round_trip_us: Some(250), ..ProbeResult::default() };

        Self {
            state: state(vec![shared, other], endpoints),
            services: ContainerFacts::default(),
            dead: BTreeSet::new(),
            holders: Vec::new(),
            from: "web",
            to: "db:5432",
            client: Ok(EndFacts { source: "10.0.1.4".into(), probes: vec![answer], ..healthy.clone() }),
            server: Ok(EndFacts { source: "10.0.1.6".into(), listeners: vec!["0.0.0.0:5432".into()], ..healthy }),
        }
    }

    /// Returns a connection whose probe gets no answer.
    fn unanswered() -> Self {
        let mut connection = Self::working();
        connection.client().probes = vec![ProbeResult::default()];
        connection
    }

    fn client(&mut self) -> &mut EndFacts {
        self.client.as_mut().unwrap()
    }

    fn server(&mut self) -> &mut EndFacts {
        self.server.as_mut().unwrap()
    }

    fn db(&mut self) -> &mut Endpoint {
        self.state.endpoints.get_mut(&DB).unwrap()
    }

    fn web(&mut self) -> &mut Endpoint {
        self.state.endpoints.get_mut(&WEB).unwrap()
    }

    fn network(&mut self) -> &mut Network {
        self.state.networks.get_mut(&NET).unwrap()
    }

    fn node(&mut self, id: u64) -> &mut Node {
        self.state.nodes.get_mut(&NodeId(id)).unwrap()
    }

    /// Adds a running container on node3.
    fn add(&mut self, id: u64, name: &str) -> &mut Endpoint {
        let new =
            Endpoint { name: name.into(), state: EndpointState::Active, ..endpoint(id, self.network(), 3, id, None) };
        self.state.endpoints.entry(new.id).or_insert(new)
    }

    fn waypoint(&self, id: EndpointId) -> Waypoint {
        let endpoint = &self.state.endpoints[&id];
        Waypoint::of(endpoint, &self.state.nodes[&endpoint.node].name)
    }

    fn set_policy(&mut self, mode: &str) {
        self.network().labels.insert(PolicyMode::LABEL.into(), mode.into());
    }

    fn question(&self) -> Question {
        Question::parse(self.from, self.to).unwrap()
    }

    fn find_pairs(&self) -> Result<(Vec<Vec<ContainerPair>>, usize), WalkStep> {
        self.knowing(|known| find_pairs(known, &self.question()))
    }

    fn knowing<T>(&self, decide: impl FnOnce(&ClusterFacts<'_>) -> T) -> T {
        let mut state = self.state.clone();
        state.reindex();

        let known = ClusterFacts {
            state: &state,
            names: OwnFacts { local: &LocalNames::default(), rebound: &BTreeMap::new(), dead: &self.dead },
            services: &self.services,
            ended: &BTreeSet::new(),
            holders: &self.holders,
        };
        decide(&known)
    }

    /// Returns the question for the client's node.
    fn inquiry(&self) -> EndQuestion {
        let (pairs, _) = self.find_pairs().unwrap();
        let [client, _] = pairs[0][0].questions(&self.question());
        client
    }

    fn steps(&self) -> Vec<WalkStep> {
        match self.find_pairs() {
            Ok((pairs, _)) => walk(&self.question(), &pairs[0][0], &[self.client.clone(), self.server.clone()]),
            Err(step) => vec![step],
        }
    }

    fn answer(&self) -> WhyResponse {
        verdict(&self.question(), vec![self.steps()])
    }

    /// Returns the commands of all cures, as `NODE# COMMAND`.
    fn commands(&self) -> Vec<String> {
        let commands = self.answer().steps.into_iter().flat_map(|step| step.commands);
        commands.map(|command| format!("{}# {}", command.node_name, command.line)).collect()
    }

    #[track_caller]
    fn says(&self, expected: &str) {
        assert_says(&self.answer(), expected);
    }

    /// Asserts that the answer ends with this failure.
    #[track_caller]
    fn fails_at(&self, kind: StepKind, evidence: &str) {
        let answer = self.answer();
        let last = answer.steps.last().unwrap();

        assert!(!answer.works && last.level() == Level::Failure && last.kind() == kind, "{answer:#?}");
        assert!(answer.summary.contains(evidence) && !last.cure.is_empty(), "{answer:#?}");
    }

    /// Asserts that the connection works, with exactly this warning.
    #[track_caller]
    fn warns_at(&self, kind: StepKind, evidence: &str) {
        let answer = self.answer();
        let warned = answer.steps.iter().filter(|step| step.level() == Level::Warning).map(|step| step.kind());

        assert!(answer.works && warned.eq([kind]) && answer.summary.contains(evidence), "{answer:#?}");
    }
}

/// Asserts that an answer has a text. Each step is a line `LEVEL KIND: EVIDENCE | CURE | NODE# COMMAND`.
#[track_caller]
fn assert_says(answer: &WhyResponse, expected: &str) {
    let mut text = String::new();
    for step in &answer.steps {
        let mut parts = vec![step.evidence.clone(), step.cure.clone()];
        parts.retain(|part| !part.is_empty());
        parts.extend(step.commands.iter().map(|command| format!("{}# {}", command.node_name, command.line)));
        text += &format!("{:?} {:?}: {}\n", step.level(), step.kind(), parts.join(" | "));
    }

    assert!(text.contains(expected), "{expected:?} is missing in\n{text}");
}

fn give_to_docker(endpoint: &mut Endpoint) {
    endpoint.engine_id = Some(format!("e{}", endpoint.id));
}

fn give_to_podman(endpoint: &mut Endpoint) {
    give_to_docker(endpoint);
    endpoint.runtime = Some(Runtime::Podman);
}

fn resolution(address: &str) -> Resolution {
    Resolution { addresses: vec![address.into()], ..Resolution::default() }
}

/// Change of one fact.
type Fault = fn(&mut Connection);

#[test]
fn a_working_connection_passes_every_step_and_needs_no_tunnel_on_one_host() {
    use StepKind::{Container, Host, Listener, Name, Network, Path, Policy, Probe, Receiver, Sender, Tunnel};
    let passed = |answer: WhyResponse| {
        Vec::from_iter(answer.steps.iter().filter(|step| step.level() == Level::Ok).map(|step| step.kind()))
    };

    let mut connection = Connection::working();
    let all = [Name, Network, Host, Container, Policy, Sender, Tunnel, Path, Receiver, Listener, Probe];
    assert_eq!(connection.answer().summary, "web reaches db:5432");
    assert_eq!(passed(connection.answer()), all);

    connection.db().node = super::ME;
    connection.says("Ok Host: node1 answers");
    assert_eq!(
        passed(connection.answer()),
        [Name, Network, Host, Container, Policy, Sender, Receiver, Listener, Probe]
    );
}

#[test]
fn an_indirect_finding_is_a_failure_only_if_the_probe_fails_too() {
    let cases: [(Fault, _, _); 10] = [
        (|c| c.server().path.as_mut().unwrap().limiting_queue = "tbf".into(), StepKind::Path, "the queue tbf of node2"),
        (|c| c.client().static_mac = "02:00:00:00:00:77".into(), StepKind::Sender, "a static ARP entry in web"),
        (|c| c.server().run = Some(engines::run("running", 5)), StepKind::Container, "is in a restart loop"),
        (|c| c.server = Err(NoAnswer::Outage(Outage::HostDown)), StepKind::Host, "node node2 is down"),
        (|c| c.server = Err(NoAnswer::Older), StepKind::Host, "node node2 has an older daemon"),
        (|c| c.client().knows_peer = false, StepKind::Sender, "node1 has not learnt of db on node2"),
        (|c| c.client().source = "172.18.0.2".into(), StepKind::Sender, "a route in web on node1 leads 10.0.1.6 away"),
        (|c| c.server().path = Some(PathTest::default()), StepKind::Tunnel, "VXLAN packets from node1 to node2"),
        (|c| c.server().failure = "no bridge".into(), StepKind::Receiver, "node2 lacks an object: no bridge"),
        (|c| c.server().listeners.clear(), StepKind::Listener, "nothing listens on 5432/tcp in db on node2"),
    ];

    for (fault, kind, evidence) in cases {
        let mut unanswered = Connection::unanswered();
        fault(&mut unanswered);
        unanswered.fails_at(kind, evidence);

        let mut answered = Connection::working();
        fault(&mut answered);
        answered.warns_at(kind, evidence);
    }
}

#[test]
fn an_answered_probe_excuses_no_fault_of_a_name_or_of_a_container() {
    let cases: [(Fault, _, _); 11] = [
        (
            |c| {
                let addresses = vec!["203.0.113.99".to_owned()];
                c.client().resolution =
                    Some(Resolution { addresses, answered: "db.corp.test".into(), ..Resolution::default() });
            },
            StepKind::Name,
            "its search domain corp.test has the name too",
        ),
        (|c| c.to = "nobody", StepKind::Name, "is called \"nobody\""),
        (|c| c.to = "10.0.1.222:80", StepKind::Name, "is in the subnet of network net1"),
        (|c| c.to = "localhost:80", StepKind::Name, "never leaves the client's own container"),
        (|c| c.to = "db@node3", StepKind::Name, "db runs on node2, and not on node3"),
        (|c| c.to = "cache", StepKind::Network, "cache is on network net2, and web on node1 is not"),
        (|c| c.client().resolution = Some(Resolution::default()), StepKind::Name, "has no address for db"),
        (|c| c.client = Err(NoAnswer::Unexplained), StepKind::Host, "cannot test the connection: node node1"),
        (|c| c.db().state = EndpointState::Stopped, StepKind::Container, "db on node2 does not run"),
        (|c| c.client().runs = false, StepKind::Container, "web on node1 does not run"),
        (|c| c.server().paused = true, StepKind::Container, "db on node2 is paused"),
    ];

    for (fault, kind, evidence) in cases {
        let mut connection = Connection::working();
        fault(&mut connection);
        connection.fails_at(kind, evidence);
    }
}

#[test]
fn a_mistake_in_the_question_leads_to_the_corrected_question() {
    for to in ["bd:5432", "db:5433"] {
        let connection = Connection { to, ..Connection::unanswered() };
        assert_eq!(connection.commands(), ["# pontoon why web db:5432"], "{to}");
    }
}

#[test]
fn a_name_that_leads_to_another_container_needs_its_network() {
    let mut connection = Connection::working();
    connection.client().resolution = Some(Resolution { addresses: vec!["10.0.1.6".into()], ..Resolution::default() });
    assert!(connection.answer().works);

    connection.client().resolution = Some(Resolution { addresses: vec!["172.19.0.2".into()], ..Resolution::default() });
    connection.fails_at(StepKind::Name, "resolves db to 172.19.0.2");
    assert_eq!(connection.commands(), ["# pontoon why web db.net1:5432"]);
}

#[test]
fn only_a_host_that_hears_nothing_must_open_its_firewall() {
    let mut connection = Connection::unanswered();
    connection.client().path.as_mut().unwrap().hears = false;
    connection.fails_at(StepKind::Tunnel, "from node2 to node1");
    assert_eq!(connection.commands(), ["node1# open"]);

    connection.server().path.as_mut().unwrap().hears = false;
    connection.fails_at(StepKind::Tunnel, "between node1 and node2");
    assert_eq!(connection.commands(), ["node1# open", "node2# open"]);
}

#[test]
fn a_narrow_direction_fails_and_only_a_valid_mtu_is_advised() {
    let mut connection = Connection::working();
    connection.server().path.as_mut().unwrap().largest = 1449;
    connection.fails_at(StepKind::Path, "packets of 1449 bytes");
    assert_eq!(connection.commands(), ["# pontoon network set net1 --mtu 1449"]);

    connection.client().path.as_mut().unwrap().largest = 576;
    assert_eq!(connection.commands(), ["# pontoon network set net1 --mtu 576"]);

    connection.client().path.as_mut().unwrap().largest = 60;
    connection.fails_at(StepKind::Path, "packets of 60 bytes");
    assert!(connection.commands().is_empty());
}

#[test]
fn a_listener_counts_only_on_the_called_address() {
    let mut connection = Connection::unanswered();
    for open in ["0.0.0.0:5432", "[::]:5432", "10.0.1.6:5432", "[::ffff:10.0.1.6]:5432"] {
        connection.server().listeners = vec![open.into()];
        connection.fails_at(StepKind::Probe, "a connection to db on node2 fails: no answer");
    }

    for closed in ["127.0.0.1:5432", "[::1]:5432", "172.18.0.2:5432"] {
        connection.server().listeners = vec![closed.into()];
        connection.fails_at(StepKind::Listener, &format!("listens only on {closed}"));
    }
}

#[test]
fn a_datagram_needs_no_answer_but_must_not_be_refused() {
    let mut connection = Connection { to: "db:5432/udp", ..Connection::unanswered() };
    assert!(connection.answer().works);
    assert_eq!(connection.answer().steps.last().unwrap().level(), Level::Unspecified);

    connection.client().probes[0].error = "refused".into();
    connection.fails_at(StepKind::Probe, "an empty datagram to db on node2 fails: refused");
}

#[test]
fn a_connection_that_the_policy_refuses_is_not_probed() {
    let mut connection = Connection::working();
    connection.set_policy("audit");
    connection.warns_at(StepKind::Policy, "no rule of network net1 (audit) allows");
    assert_eq!(connection.inquiry().probed, ["10.0.1.6"]);
    assert!(connection.inquiry().excused);

    connection.set_policy("enforce");
    connection.fails_at(StepKind::Policy, "no rule of network net1 (enforce) allows");
    assert!(connection.inquiry().probed.is_empty());
}

#[test]
fn a_service_is_probed_after_its_backend() {
    let mut connection = Connection { to: "s1:5432", ..Connection::working() };
    add_service(&mut connection.state, 1, &[DB.0]);
    assert_eq!(connection.inquiry().probed, ["10.0.1.6", "10.0.1.103"]);

    connection.client().probes.push(ProbeResult::default());
    connection.fails_at(StepKind::Probe, "db on node2 answers, but a connection to its service fails");

    connection.client().probes[0] = ProbeResult::default();
    connection.says("Failure Probe: a connection to db on node2 fails");
}

#[test]
fn an_unhealthy_server_is_reached_by_its_name_but_not_through_its_service() {
    let mut connection = Connection::working();
    add_service(&mut connection.state, 1, &[DB.0]);
    connection.db().service.health = Some(Health::Unhealthy);
    connection.warns_at(StepKind::Container, "db on node2 is unhealthy");

    connection.to = "s1:5432";
    connection.fails_at(StepKind::Service, "has no ready backend; db on node2: the health check fails");
}

#[test]
fn a_drained_backend_is_resumed_by_its_name_and_node() {
    let mut connection = Connection { to: "s1:5432", ..Connection::working() };
    let container = connection.db().container_key();
    add_service(&mut connection.state, 1, &[DB.0]).drained.push(container);

    connection.fails_at(StepKind::Service, "service s1.net1 has no ready backend");
    assert_eq!(connection.commands(), ["# pontoon service drain s1.net1 db --node node2 --undo"]);
}

#[test]
fn the_tested_pairs_of_a_large_service_have_every_client() {
    let mut connection = Connection::working();
    let shared = connection.state.networks[&NET].clone();
    for (alias, ids) in [("web", 10..28), ("db", 30..48)] {
        // The fixture makes the endpoints with even ids active.
        for id in ids.step_by(2) {
            let replica = Endpoint { aliases: vec![alias.into()], ..endpoint(id, &shared, 3, id, None) };
            connection.state.endpoints.insert(replica.id, replica);
        }
    }

    let (pairs, all) = connection.find_pairs().unwrap();
    let tested: BTreeSet<_> = pairs.iter().flatten().flat_map(|way| &way.ends).map(|end| end.endpoint.id).collect();

    assert_eq!(all, 100);
    assert_eq!(pairs.len(), MAX_PAIRS);
    assert_eq!(tested.len(), 20, "ten clients and ten servers");
}

#[test]
fn the_verdict_has_the_earliest_failure_and_counts_the_failed_pairs() {
    let mut paused = Connection::working();
    paused.server().paused = true;

    let walks = vec![Connection::working().steps(), Connection::unanswered().steps(), paused.steps()];
    let answer = verdict(&paused.question(), walks);

    assert!(!answer.works);
    assert_eq!(answer.summary, "web to db:5432 (2 of 3 pairs of containers): db on node2 is paused");
}

#[test]
fn one_failed_address_family_is_a_warning() {
    let good = Connection::working();
    let bad = Connection::unanswered();
    let answer =
        |v4: &Connection, v6: &Connection| verdict(&good.question(), vec![of_families(vec![v4.steps(), v6.steps()])]);

    assert!(answer(&good, &bad).summary.starts_with("web reaches db:5432, but IPv6 fails"));
    assert!(answer(&bad, &good).summary.starts_with("web reaches db:5432, but IPv4 fails"));
    assert!(!answer(&bad, &bad).works);
}

#[test]
fn the_clients_own_files_decide_its_lookup() {
    let found = |addresses: &[&str], server: &str, silent: &[&str]| Resolution {
        addresses: addresses.iter().map(ToString::to_string).collect(),
        from_hosts: server == "hosts",
        server: server.into(),
        silent: silent.iter().map(ToString::to_string).collect(),
        ..Resolution::default()
    };
    let usual = found(&["10.0.1.6"], "127.0.0.11", &[]);

    for (resolution, level, evidence) in [
        (usual.clone(), Level::Ok, "resolves db to 10.0.1.6"),
        (Resolution { unread: "too large".into(), ..usual }, Level::Unspecified, "unless its files differ"),
        (Resolution { unread: "late".into(), ..Resolution::default() }, Level::Unspecified, "could not look db up"),
        (found(&["10.0.1.6"], "hosts", &[]), Level::Ok, "by its /etc/hosts"),
        (found(&["10.0.1.9"], "hosts", &[]), Level::Failure, "/etc/hosts of web on node1 leads db to 10.0.1.9"),
        (found(&["10.0.1.9", "10.0.1.6"], "hosts", &[]), Level::Warning, "leads db to 10.0.1.9"),
        (found(&[], "192.0.2.1", &[]), Level::Failure, "has the name server 192.0.2.1"),
        (found(&[], "", &["192.0.2.1"]), Level::Failure, "has the name server 192.0.2.1"),
        (found(&["10.0.1.6"], "127.0.0.11", &["192.0.2.1"]), Level::Warning, "waits for the silent name server"),
        (found(&[], "", &["127.0.0.11"]), Level::Failure, "127.0.0.11 of web on node1 does not answer"),
        (
            Resolution { refused: vec!["127.0.0.11".into()], ..found(&[], "", &["127.0.0.11"]) },
            Level::Failure,
            "nothing in web on node1 receives",
        ),
    ] {
        let mut connection = Connection::working();
        connection.client().resolution = Some(resolution);

        let step = connection.answer().steps.remove(0);
        assert!(step.level() == level && step.evidence.contains(evidence), "{evidence}: {step:?}");
    }
}

#[test]
fn loss_gets_a_figure_and_is_not_taken_for_a_narrow_path() {
    let lossy = |lost| {
        let mut connection = Connection::working();
        connection.client().probes = vec![ProbeResult { sent: 20, lost, ..ProbeResult::default() }];
        connection.server().path.as_mut().unwrap().largest = 1230;
        connection
    };

    lossy(6).warns_at(StepKind::Probe, "6 of 20 probes to db on node2 are lost (30 %)");
    lossy(16).fails_at(StepKind::Probe, "(80 %)");
}

#[test]
fn a_server_that_hangs_is_a_warning_and_a_stopped_one_fails() {
    let mut connection = Connection::working();
    connection.server().unaccepted = 3;
    connection.warns_at(StepKind::Listener, "accepts no connection on 0.0.0.0:5432");

    connection.client().probes = vec![ProbeResult::default()];
    connection.fails_at(StepKind::Probe, "no answer");

    connection.server().stopped_process = 77;
    connection.fails_at(StepKind::Listener, "a signal has stopped its process 77");
}

#[test]
fn a_connection_that_only_opens_fails() {
    let mut connection = Connection::working();
    connection.client().probes[0].stalls = true;
    connection.fails_at(StepKind::Probe, "its next packet gets no answer");
}

#[test]
fn no_rule_is_advised_for_a_port_without_a_server() {
    let mut connection = Connection { to: "db:80", ..Connection::unanswered() };
    connection.set_policy("enforce");
    connection.fails_at(StepKind::Listener, "nothing listens on 80/tcp");
}

#[test]
fn a_server_without_an_answer_of_its_node_is_not_said_to_run() {
    let connection = Connection { server: Err(NoAnswer::Older), ..Connection::working() };
    let untested = connection.answer().steps.into_iter().filter(|step| step.level() == Level::Unspecified);

    let expected = [StepKind::Container, StepKind::Tunnel, StepKind::Path, StepKind::Receiver, StepKind::Listener];
    assert_eq!(Vec::from_iter(untested.map(|step| step.kind())), expected);
}

#[test]
fn only_the_clients_node_probes_and_resolves() {
    let mut connection = Connection::working();
    assert_eq!(connection.inquiry().name, "", "the daemon answers no query of this client");

    give_to_docker(connection.web());
    let about = |own: EndpointId, peer: EndpointId, address: &str| EndQuestion {
        endpoint: own.0,
        peer: peer.0,
        peer_address: address.into(),
        port: "5432/tcp".into(),
        ..EndQuestion::default()
    };
    let client =
        EndQuestion { probed: vec!["10.0.1.6".into()], name: "db".into(), samples: 20, ..about(WEB, DB, "10.0.1.6") };
    let (pairs, _) = connection.find_pairs().unwrap();
    assert_eq!(pairs[0][0].questions(&connection.question()), [client, about(DB, WEB, "10.0.1.4")]);

    connection.to = "db:53/udp";
    assert_eq!(connection.inquiry().samples, 0);
}

#[test]
fn the_steps_of_hosts_and_tunnels_have_their_details() {
    let cases: [(Fault, _); 7] = [
        (|_| {}, "Ok Host: node1 and node2 answer"),
        (|_| {}, "Ok Sender: node1 has its interfaces, entries and routes\n"),
        (|c| c.client().repairs = 1, "routes, after an update just now"),
        (|c| c.network().encrypted = true, "WireGuard works in both directions\n"),
        (|c| c.server().path.as_mut().unwrap().relay = "node3".into(), "both directions, through node3"),
        (|c| c.client().source.clear(), "node1# nsenter --net=/run/netns/c2 ip route replace 10.0.1.6 dev eth1"),
        (|c| c.client = Err(NoAnswer::Outage(Outage::HostDown)), "Failure Host: node node1 is down"),
    ];

    for (change, expected) in cases {
        let mut connection = Connection::working();
        change(&mut connection);
        connection.says(expected);
    }
}

#[test]
fn a_dead_host_of_the_server_needs_no_test_by_the_client() {
    let server = Err(NoAnswer::Outage(Outage::HostDown));
    Connection { client: Err(NoAnswer::Older), server, ..Connection::working() }.says("Host: node node2 is down");
}

#[test]
fn a_closed_tunnel_precedes_the_listener_and_nat_explains_only_a_plain_one() {
    let mut connection = Connection::unanswered();
    connection.node(2).behind_nat = true;
    connection.server().path = Some(PathTest::default());
    connection.server().listeners.clear();
    connection.fails_at(StepKind::Tunnel, "plain VXLAN does not cross the NAT between node1 and node2");

    connection.network().encrypted = true;
    connection.fails_at(StepKind::Tunnel, "WireGuard packets from node1 to node2 are lost");
}

#[test]
fn the_step_of_the_probes_claims_only_what_was_tried() {
    let answered = || ProbeResult { round_trip_us: Some(250), ..ProbeResult::default() };

    for (result, expected) in [
        (answered(), "Ok Probe: a connection takes 0.25 ms\n"),
        (ProbeResult { sent: 20, ..answered() }, "0.25 ms, and 0 of 20 probes are lost"),
        (ProbeResult { user: 33, sent_as_root: true, ..answered() }, "of root works, but none of user 33 was tried"),
        (ProbeResult { sent: 20, ..ProbeResult::default() }, "Warning Probe: the first probe to db on node2"),
        (ProbeResult { sent: 20, lost: 20, ..ProbeResult::default() }, "fails: no answer"),
        (
            ProbeResult { sent: 20, refused: 3, ..answered() },
            "Warning Probe: 3 of 20 probes to db on node2 are refused",
        ),
        (
            ProbeResult { error: "connection reset".into(), ..ProbeResult::default() },
            "it opens, and gets a reset at once",
        ),
    ] {
        let mut connection = Connection::working();
        connection.client().probes = vec![result];
        connection.says(expected);
    }
}

#[test]
fn without_a_failure_the_verdict_prefers_a_warning_and_then_an_untested_step() {
    let good = Connection::working();
    let mut untested = Connection::working();
    untested.server().path = None;
    let mut warned = Connection::working();
    warned.server().unaccepted = 1;

    for (better, worse) in [(&good, &untested), (&untested, &warned)] {
        assert_eq!(verdict(&good.question(), vec![better.steps(), worse.steps()]).steps, worse.answer().steps);
    }
}

#[test]
fn a_missing_name_is_not_blamed_if_a_later_step_has_the_reason() {
    let mut connection = Connection::unanswered();
    connection.client().resolution = Some(Resolution::default());
    connection.server().runs = false;
    connection.fails_at(StepKind::Container, "db on node2 does not run");
}

#[test]
fn a_search_domain_is_blamed_only_at_dockers_resolver() {
    let cases: [(fn(&mut Endpoint), _, _, _); 4] = [
        (give_to_docker, "127.0.0.11", "db.corp", "web on node1 asks for db.corp before db"),
        (give_to_docker, "127.0.0.11", "DB", "127.0.0.11 of web on node1 does not answer for db"),
        (give_to_podman, "127.0.0.11", "db.corp", "127.0.0.11 of web on node1 does not answer for db"),
        (give_to_podman, "192.0.2.1", "db.corp", "192.0.2.1 of web on node1 does not answer for db"),
    ];

    for (give, server, name, evidence) in cases {
        let found = Resolution { silent: vec![server.into()], unanswered: name.into(), ..Resolution::default() };
        let mut connection = Connection::working();
        give(connection.web());
        connection.client().resolution = Some(found);
        connection.fails_at(StepKind::Name, evidence);
    }
}

#[test]
fn a_missing_rule_is_blamed_on_the_servers_label_if_it_has_one() {
    let mut connection = Connection::working();
    connection.set_policy("enforce");
    connection.says("from web to db | add a rule");

    let workload = Workload::of(connection.db(), [("pontoon.allow".into(), "cache:5432".into())].into(), false);
    connection.state.workloads.insert((NET, DB), workload);
    connection.says("from web to db; the label pontoon.allow of db is \"cache:5432\" | correct the label");
}

/// Returns the answer about two different containers with the name `db`. Each has a fault, or none.
fn with_shared_name(faults: [Fault; 2]) -> WhyResponse {
    let walks = faults.into_iter().enumerate().map(|(number, fault)| {
        let mut connection = Connection::unanswered();
        connection.add(10, "queue").aliases.push("db".into());
        connection.server().source = ["10.0.1.6", "10.0.1.12"][number].into();
        fault(&mut connection);

        let (pairs, _) = connection.find_pairs().unwrap();
        walk(&connection.question(), &pairs[number][0], &[connection.client.clone(), connection.server.clone()])
    });
    verdict(&Connection::working().question(), walks.collect())
}

#[test]
fn a_name_of_different_containers_is_blamed_if_only_some_of_them_fail() {
    let shared = "several containers share the name db, and a client gets any of them: db on node2, queue on node3";
    let works: Fault = |c| c.client().probes[0].round_trip_us = Some(250);
    let is_closed: Fault = |c| c.server().path.as_mut().unwrap().hears = false;

    assert_eq!(with_shared_name([works, works]).warnings, [shared]);
    assert_eq!(with_shared_name([is_closed, is_closed]).warnings, [shared]);

    let answer = with_shared_name([works, is_closed]);
    assert_says(&answer, &format!("{shared} | if that container is not meant, take the alias db from it"));
    assert_says(&answer, "node3# open");
}

#[test]
fn no_other_port_is_advised_if_another_container_of_the_name_has_the_called_one() {
    let answer = with_shared_name([|_| {}, |c| c.server().listeners = vec!["0.0.0.0:80".into()]]);

    assert_says(&answer, "in queue on node3, although another container of the name listens there");
    assert_eq!(answer.steps.last().unwrap().commands, []);
}

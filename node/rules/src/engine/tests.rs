//! Tests of an engine's plan, on states that result from commands.

mod leftovers;
mod links;
mod networks;
mod random;
mod recreation;
mod reports;
mod requests;
mod sim;
mod twins;
mod unconnected;
mod waiting;

use std::net::IpAddr;
use std::time::Duration;

use pontoon_model::command::{
    ClaimSubnet, Command, CreateEndpoint, CreateNetwork, EngineRef, HoldAddress, Outcome, PlaceEndpoint, WantedSubnet,
};
use pontoon_model::entry::{Entry, RequestId};
use pontoon_model::fixtures::{self, admission, settings};
use pontoon_model::id::{ClusterId, NetworkId, NodeId};
use pontoon_model::log_index::LogIndex;
use pontoon_model::object::{Cluster, Endpoint, EngineContainer, EngineNetwork, Family, Lease, Network, Sandbox};
use pontoon_model::rejection::{Reason, Rejection};
use pontoon_model::state::State;
use pontoon_model::time::Timestamp;

use super::*;

const CLUSTER: ClusterId = ClusterId(7);

/// The state of a cluster with two nodes, and the counters for its commands.
struct World {
    state: State,
    index: u64,
    now: Timestamp,
    me: NodeId,
    other: NodeId,
}

impl World {
    fn new() -> Self {
        let mut world =
            Self { state: State::empty(), index: 1, now: Timestamp(1_000_000), me: NodeId(0), other: NodeId(0) };
        let cluster = Cluster { id: CLUSTER, ..settings() };
        let admitted = |outcome| match outcome {
            Outcome::Node(node) => node.id,
            other => panic!("{other:?}"),
        };
        world.me = admitted(world.ok(Command::FoundCluster {
            cluster: cluster.into(),
            node: admission(1),
            sealed_key: Vec::new(),
        }));
        world.other = admitted(world.ok(Command::AdmitNode(admission(2))));
        world
    }

    /// Applies a command as a new request, and checks the invariants.
    fn apply(&mut self, command: Command) -> Result<Outcome, Rejection> {
        self.index += 1;
        self.now += Duration::from_millis(1);
        let request = RequestId { node: NodeId(0), run: 7, seq: self.index };
        let applied = self.state.apply(
            LogIndex(self.index),
            &Entry { time: self.now, request, command, origin: None, settled: LogIndex::ZERO },
        );
        assert_eq!(self.state.check(), [], "{applied:?}");
        applied.result
    }

    #[track_caller]
    fn ok(&mut self, command: Command) -> Outcome {
        self.apply(command).expect("accepted")
    }

    /// `pontoon network create NAME`.
    #[track_caller]
    fn network(&mut self, name: &str) -> Network {
        network(self.ok(Command::CreateNetwork(CreateNetwork { name: name.to_owned(), ..CreateNetwork::default() })))
    }

    /// Creates a network through a node's engine. The engine has not reported the name yet.
    fn made(&mut self, node: NodeId, id: &str) -> Result<Network, Rejection> {
        let wanted = ClaimSubnet { node, family: Family::V4, cidr: None, ip_range: None };
        let claim = match self.apply(Command::ClaimSubnet(wanted))? {
            Outcome::Claim(claim) => claim,
            other => panic!("{other:?}"),
        };
        let subnets = vec![WantedSubnet { cidr: claim.cidr, gateway: None, ip_range: None }];
        let engine = Some(EngineRef { node, id: id.to_owned() });
        let name = Endpoint::short_id(id);
        self.apply(Command::CreateNetwork(CreateNetwork { name, subnets, engine, ..CreateNetwork::default() }))
            .map(network)
    }

    /// Reports a network of a node's engine to the cluster.
    #[track_caller]
    fn reported(&mut self, node: NodeId, network: &Network, id: &str, containers: &[&str]) {
        let containers = containers.iter().map(|name| known_container(name)).collect();
        let known = EngineNetwork { network: network.id, node, id: id.to_owned(), containers };
        self.ok(Command::ReportEngineNetwork(known));
    }

    fn hold(
        &mut self,
        node: NodeId,
        network: NetworkId,
        address: Option<IpAddr>,
        name: &str,
    ) -> Result<Lease, Rejection> {
        let wanted = HoldAddress { network, node, family: Family::V4, address, name: name.to_owned() };
        self.apply(Command::HoldAddress(wanted)).map(|outcome| match outcome {
            Outcome::Lease(lease) => lease,
            other => panic!("{other:?}"),
        })
    }

    /// Creates an endpoint through an engine, on a held address.
    fn endpoint(&mut self, node: NodeId, network: NetworkId, address: IpAddr, id: &str) -> Result<Endpoint, Rejection> {
        let wanted = CreateEndpoint {
            addresses: vec![address],
            sandbox: None,
            engine_id: Some(id.to_owned()),
            ..fixtures::container(network, node, &Endpoint::short_id(id))
        };
        self.apply(Command::CreateEndpoint(wanted)).map(endpoint)
    }

    /// Runs an engine's container on a network, in its own namespace.
    #[track_caller]
    fn runs(&mut self, node: NodeId, network: &Network, name: &str) -> Endpoint {
        let lease = self.hold(node, network.id, None, name).unwrap();
        let made = self.endpoint(node, network.id, lease.address, &format!("{name}-ep")).unwrap();
        self.places(&made, name, &format!("{name}-id"))
    }

    /// Places an endpoint, as after the engine has moved the interface.
    #[track_caller]
    fn places(&mut self, made: &Endpoint, name: &str, container_id: &str) -> Endpoint {
        endpoint(self.ok(Command::PlaceEndpoint(PlaceEndpoint {
            endpoint: made.id,
            epoch: made.epoch,
            name: name.to_owned(),
            container_id: container_id.to_owned(),
            aliases: Vec::new(),
            sandbox: Sandbox { netns: format!("/run/docker/netns/{name}"), key: format!("{}-{name}", made.node.0) },
            ifname: "eth0".to_owned(),
            ports: Vec::new(),
            service: HealthAndPorts::default(),
        })))
    }

    /// `pontoon attach --name NAME`.
    #[track_caller]
    fn attached(&mut self, network: &Network, name: &str) {
        self.ok(Command::CreateEndpoint(fixtures::container(network.id, self.me, name)));
    }

    #[track_caller]
    fn ends(&mut self, endpoint: &Endpoint) {
        self.ok(Command::RemoveEndpoint { endpoint: endpoint.id, epoch: endpoint.epoch });
    }

    #[track_caller]
    fn stops(&mut self, endpoint: &Endpoint) {
        self.ok(Command::StopEndpoint { endpoint: endpoint.id, epoch: endpoint.epoch });
    }

    /// Returns the plan for this node.
    fn planned(&self, networks: Vec<SeenNetwork>, containers: Vec<SeenContainer>) -> EnginePlan {
        plan(&self.state, self.me, &SeenEngine { networks, containers, ..SeenEngine::default() })
    }
}

fn network(outcome: Outcome) -> Network {
    match outcome {
        Outcome::Network(network) => network,
        other => panic!("{other:?}"),
    }
}

fn endpoint(outcome: Outcome) -> Endpoint {
    match outcome {
        Outcome::Endpoint(endpoint) => endpoint,
        other => panic!("{other:?}"),
    }
}

fn orphan_of(endpoint: &Endpoint) -> Orphan {
    Orphan::Endpoint(endpoint.id, endpoint.epoch, endpoint.engine_id.clone().unwrap())
}

fn known_container(name: &str) -> EngineContainer {
    EngineContainer { id: format!("{name}-id"), name: name.to_owned(), fixed: false }
}

/// Returns the engine's copy of a network of the cluster.
fn of_cluster(id: &str, network: &Network) -> SeenNetwork {
    SeenNetwork { made_for: Some(network.id), cluster: Some(CLUSTER), ..own(id, &network.name) }
}

/// Returns a network that a user created in the engine with Pontoon's driver.
fn own(id: &str, name: &str) -> SeenNetwork {
    SeenNetwork { ours: true, ..foreign(id, name) }
}

fn foreign(id: &str, name: &str) -> SeenNetwork {
    SeenNetwork { id: id.to_owned(), name: name.to_owned(), ..SeenNetwork::default() }
}

/// Returns a container with its networks: pairs of the engine's ids of the network and the endpoint.
fn container(name: &str, on: &[(&str, &str)]) -> SeenContainer {
    let attachment = |&(network, endpoint): &(&str, &str)| SeenAttachment {
        network: network.to_owned(),
        endpoint: endpoint.to_owned(),
        ..SeenAttachment::default()
    };
    let (id, stopped) = (format!("{name}-id"), on.iter().all(|(_, endpoint)| endpoint.is_empty()));
    let attachments = on.iter().map(attachment).collect();
    SeenContainer {
        id,
        name: name.to_owned(),
        stopped,
        idle: stopped,
        attachments,
        ports: Vec::new(),
        service: HealthAndPorts::default(),
    }
}

/// Returns the texts of the steps, then the problems.
fn texts(plan: &EnginePlan) -> Vec<String> {
    plan.steps.iter().map(ToString::to_string).chain(plan.problems.iter().cloned()).collect()
}

#[test]
fn a_network_that_the_engine_lacks_is_made() {
    let mut world = World::new();
    let web = world.network("web");
    let others = vec![foreign("b", "bridge"), foreign("h", "host")];
    assert_eq!(world.planned(others.clone(), vec![]).steps, [EngineStep::Create(web.clone())]);
    world.reported(world.other, &web, "x", &[]);
    assert_eq!(
        world.planned(others, vec![]).steps,
        [EngineStep::Create(web.clone())],
        "the other node's engine has it"
    );
    world.reported(world.me, &web, "w", &[]);
    assert_eq!(world.planned(vec![of_cluster("w", &web)], vec![]), EnginePlan::default(), "it is there");
}

#[test]
fn a_network_that_the_engine_has_made_is_named() {
    let mut world = World::new();
    let made = world.made(world.me, "abc").unwrap();
    let labels = Labels::from([("a".to_owned(), "b".to_owned())]);
    let options = Labels::from([("mtu".to_owned(), "1400".to_owned())]);
    let written = EngineSpec { options, ..EngineSpec::default() };
    let seen = SeenNetwork { labels: labels.clone(), written: written.clone(), ..own("abc", "web") };
    let (name, written) = ("web".to_owned(), Some(written));
    let named = EngineStep::Name { network: made.id, id: "abc".to_owned(), name, labels, written };
    assert_eq!(world.planned(vec![seen], vec![]).steps, [named]);
    // Network `def` belongs to another node. The engine of this node has not finished network `abc`.
    world.made(world.other, "def").unwrap();
    let plan = world.planned(vec![], vec![]);
    assert_eq!((plan.steps, plan.orphans), (vec![], [Orphan::Network(made.id)].into()));
}

#[test]
fn a_name_conflict_is_reported_before_the_winning_network_is_created() {
    let mut world = World::new();
    let early = world.made(world.other, "def").unwrap();
    let late = world.made(world.me, "abc").unwrap();
    world.ok(Command::NameNetwork {
        network: early.id,
        name: "web".to_owned(),
        labels: Labels::default(),
        written: None,
    });
    let plan = world.planned(vec![own("abc", "web")], vec![]);
    let named = EngineStep::Name {
        network: late.id,
        id: "abc".to_owned(),
        name: "web".to_owned(),
        labels: Labels::default(),
        written: Some(EngineSpec::default()),
    };
    assert_eq!(plan.steps, [named], "the cluster refuses it, and then it is removed");
    let refused = world.apply(Command::NameNetwork {
        network: late.id,
        name: "web".to_owned(),
        labels: Labels::default(),
        written: None,
    });
    assert_eq!(refused.unwrap_err().reason, Reason::NetworkNameTaken);
    world.ok(Command::RemoveNetwork { network: late.id });
    assert_eq!(texts(&world.planned(vec![], vec![])), ["create network web in the engine"]);
}

#[test]
fn a_foreign_network_of_the_same_name_is_a_problem_and_stays() {
    let mut world = World::new();
    world.network("web");
    let db = world.network("db");
    let plan = world.planned(vec![foreign("f", "web")], vec![]);
    assert_eq!(plan.steps, [EngineStep::Create(db)], "the others are made all the same");
    let [problem] = plan.problems.as_slice() else { panic!("{:?}", plan.problems) };
    assert!(
        ["web", "does not belong to the cluster", "remove one of the two"].iter().all(|words| problem.contains(words)),
        "{problem}"
    );
}

#[test]
fn an_orphan_is_removed_unless_a_container_is_on_it() {
    let mut world = World::new();
    let gone = world.network("gone");
    world.ok(Command::RemoveNetwork { network: gone.id });
    let remove = |cluster| EngineStep::Remove { id: "g".to_owned(), name: "gone".to_owned(), cluster };
    for orphan in [of_cluster("g", &gone), own("g", "gone")] {
        let others = vec![foreign("f", "mine"), orphan.clone()];
        let unrelated = vec![container("c", &[("f", "")])];
        assert_eq!(world.planned(others.clone(), unrelated).steps, [remove(orphan.cluster)]);
        for on in [("g", ""), ("g", "c-ep")] {
            let plan = world.planned(others.clone(), vec![container("c1", &[on])]);
            assert_eq!(plan.steps, [], "{on:?}");
            let [problem] = plan.problems.as_slice() else { panic!("{:?}", plan.problems) };
            assert!(
                ["gone in the engine does not belong", "c1", "remove"].iter().all(|words| problem.contains(words)),
                "{problem}"
            );
        }
    }
    // The orphan is removed before the network of the same name is created.
    let again = world.network("gone");
    assert_eq!(
        world.planned(vec![of_cluster("g", &gone)], vec![]).steps,
        [remove(Some(CLUSTER)), EngineStep::Create(again)]
    );
}

#[test]
fn an_orphan_with_containers_keeps_its_name() {
    let mut world = World::new();
    let gone = world.network("web");
    world.ok(Command::RemoveNetwork { network: gone.id });
    world.network("web");
    let plan = world.planned(vec![of_cluster("g", &gone)], vec![container("c1", &[("g", "")])]);
    assert_eq!((plan.steps, plan.problems.len()), (vec![], 1), "an engine has a name once");
}

/// A user can create a second network for a network of the cluster, with `-o pontoon.network=ID`.
#[test]
fn a_second_network_for_the_same_one_of_the_cluster_is_an_orphan() {
    let mut world = World::new();
    let web = world.network("web");
    let second = SeenNetwork { name: "second".to_owned(), ..of_cluster("s", &web) };
    let both = vec![second.clone(), of_cluster("w", &web)];
    world.reported(world.me, &web, "s", &[]);
    let report = |id: &str| {
        EngineStep::Report(EngineNetwork { network: web.id, node: world.me, id: id.to_owned(), containers: vec![] })
    };
    assert_eq!(world.planned(both.clone(), vec![]).steps, [report("w")], "the right one is told first");
    let alone = world.planned(vec![second], vec![]);
    assert_eq!((alone.steps, alone.orphans), (vec![], [Orphan::Lost(web.id)].into()));
    world.reported(world.me, &web, "w", &[]);
    let removed = format!("remove network second of cluster {CLUSTER} from the engine");
    assert_eq!(texts(&world.planned(both, vec![])), [removed]);
}

#[test]
fn a_network_that_the_engine_has_lost_is_made_again() {
    let mut world = World::new();
    let web = world.network("web");
    world.reported(world.me, &web, "w", &["c1"]);
    // A user may be removing the network: the engine stops listing the network before it calls the driver.
    let plan = world.planned(vec![], vec![]);
    assert_eq!((plan.steps, plan.orphans), (vec![], [Orphan::Lost(web.id)].into()));
    // A user has created the network again since the last observation.
    let made = EngineNetwork { network: web.id, node: world.me, id: "v".to_owned(), containers: vec![] };
    assert_eq!(world.planned(vec![of_cluster("v", &web)], vec![]).steps, [EngineStep::Report(made)]);
    world.ok(gone(web.id, world.me));
    assert_eq!(world.planned(vec![], vec![]).steps, [EngineStep::Create(web)]);
}

#[test]
fn the_containers_of_a_network_are_reported() {
    let mut world = World::new();
    let web = world.network("web");
    world.reported(world.me, &web, "w", &[]);
    let seen = vec![of_cluster("w", &web), foreign("f", "mine")];
    let containers = vec![
        container("c2", &[("w", "")]),
        container("c1", &[("f", "x"), ("w", "c1-ep")]),
        container("c3", &[("f", "y")]),
    ];
    let known = |names: &[&str]| EngineNetwork {
        network: web.id,
        node: world.me,
        id: "w".to_owned(),
        containers: names.iter().map(|name| known_container(name)).collect(),
    };
    assert_eq!(world.planned(seen.clone(), containers.clone()).steps, [EngineStep::Report(known(&["c1", "c2"]))]);
    let nobody = known(&[]);
    world.reported(world.me, &web, "w", &["c1", "c2"]);
    assert_eq!(world.planned(seen.clone(), containers).steps, []);
    assert_eq!(world.planned(seen, vec![]).steps, [EngineStep::Report(nobody)]);
}

#[test]
fn more_containers_than_the_cluster_keeps_are_reported_up_to_the_bound() {
    let net = own("n1", "app");
    let on_it = |number: usize| container(&format!("c{number:05}"), &[("n1", "")]);
    let running = SeenContainer { stopped: false, ..container("z", &[("n1", "e1")]) };
    let stopped = |number| SeenContainer { stopped: true, ..on_it(number) };
    let containers = (0..EngineNetwork::MAX_CONTAINERS + 9).map(stopped).chain([running]).collect();
    let seen = SeenEngine { networks: vec![net.clone()], containers, ..SeenEngine::default() };
    let reported = super::containers_for_report(&seen, &net);
    assert_eq!(reported.len(), EngineNetwork::MAX_CONTAINERS);
    assert!(reported.iter().any(|container| container.name == "z"), "one that runs comes first");
}

#[test]
fn health_is_reported_once_all_nodes_support_health() {
    let mut world = World::new();
    let web = world.network("web");
    world.reported(world.me, &web, "w", &["c1"]);
    world.runs(world.me, &web, "c1");
    let mut sick = container("c1", &[("w", "c1-ep")]);
    sick.service.health = Some(pontoon_model::container::Health::Unhealthy);
    for (level, steps) in [(HEALTH - 1, 0), (HEALTH, 1)] {
        world.state.cluster.as_mut().unwrap().feature_level = level;
        assert_eq!(world.planned(vec![of_cluster("w", &web)], vec![sick.clone()]).steps.len(), steps);
    }
}

#[test]
fn an_old_engine_gets_no_network_without_ipv4() {
    let mut world = World::new();
    for (name, no_ipv4) in [("six", true), ("dual", false)] {
        world.ok(Command::CreateNetwork(CreateNetwork {
            name: name.into(),
            ipv6: true,
            no_ipv4,
            ..CreateNetwork::default()
        }));
    }
    for (needs_ipv4, expected) in [(false, (2, 0)), (true, (1, 1))] {
        let plan = plan(&world.state, world.me, &SeenEngine { needs_ipv4, ..SeenEngine::default() });
        assert_eq!((plan.steps.len(), plan.problems.len()), expected);
    }
}

#[test]
fn endpoints_are_placed_renamed_and_missed() {
    let mut world = World::new();
    let web = world.network("web");
    world.reported(world.me, &web, "w", &["c1"]);
    let seen = vec![of_cluster("w", &web)];
    let lease = world.hold(world.me, web.id, None, "c1").unwrap();
    let made = world.endpoint(world.me, web.id, lease.address, "c1-ep").unwrap();
    let running = vec![container("c1", &[("w", "c1-ep")])];
    let place = |endpoint: &Endpoint, name: &str, aliases: &[&str]| EngineStep::Place {
        endpoint: Box::new(endpoint.clone()),
        name: name.to_owned(),
        container_id: "c1-id".to_owned(),
        aliases: aliases.iter().map(|&alias| alias.to_owned()).collect(),
        ports: Vec::new(),
        service: HealthAndPorts::default(),
    };
    assert_eq!(world.planned(seen.clone(), running.clone()).steps, [place(&made, "c1", &[])]);
    world.ends(&made);
    let placed = world.runs(world.me, &web, "c1");
    assert_eq!(world.planned(seen.clone(), running.clone()), EnginePlan::default());

    let renamed = SeenContainer { name: "c2".to_owned(), ..running[0].clone() };
    let plan = world.planned(seen.clone(), vec![renamed]);
    assert!(plan.steps.contains(&place(&placed, "c2", &[])), "{plan:?}");
    let mut aliased = running.clone();
    aliased[0].attachments[0].aliases = vec!["db".to_owned()];
    assert_eq!(world.planned(seen.clone(), aliased).steps, [place(&placed, "c1", &["db"])]);

    let stopped = vec![container("c1", &[("w", "")])];
    let another = vec![container("c1", &[("w", "other-ep")])];
    for containers in [stopped, another] {
        let plan = world.planned(seen.clone(), containers);
        assert_eq!((plan.steps, plan.orphans), (vec![], [orphan_of(&placed)].into()));
    }
    // Endpoints of another node, and endpoints from `pontoon attach`, do not belong to this engine.
    world.ends(&placed);
    world.runs(world.other, &web, "c1");
    world.attached(&web, "attached");
    world.reported(world.me, &web, "w", &[]);
    assert_eq!(world.planned(seen, vec![]), EnginePlan::default());
}

#[test]
fn a_container_with_the_name_of_an_attached_one_is_listed_by_its_id() {
    let mut world = World::new();
    let web = world.network("web");
    world.reported(world.me, &web, "w", &["c1"]);
    world.attached(&web, "c1");
    let held = world.hold(world.me, web.id, None, "c1").unwrap();
    let made = world.endpoint(world.me, web.id, held.address, "0123456789abcdef").unwrap();
    let planned =
        |world: &World| world.planned(vec![of_cluster("w", &web)], vec![container("c1", &[("w", "0123456789abcdef")])]);
    let plan = planned(&world);
    assert!(plan.problems[0].contains("c1") && plan.problems[0].contains("0123456789ab"), "{:?}", plan.problems);
    let [EngineStep::Place { name, container_id, .. }] = &plan.steps[..] else { panic!("{plan:?}") };
    assert_eq!((name.as_str(), container_id.as_str()), ("0123456789ab", "c1-id"));
    world.places(&made, name, "c1-id");
    assert_eq!(planned(&world).steps, [], "and that is all");
}

#[test]
fn an_address_that_nobody_has_taken_is_stray() {
    let mut world = World::new();
    let web = world.network("web");
    world.reported(world.me, &web, "w", &[]);
    let seen = vec![of_cluster("w", &web)];
    let held = world.hold(world.me, web.id, None, "").unwrap();
    world.hold(world.other, web.id, None, "").unwrap();
    let plan = world.planned(seen.clone(), vec![]);
    assert_eq!(plan.orphans, [Orphan::Address(web.id, held.address, held.epoch)].into());
    let made = world.endpoint(world.me, web.id, held.address, "c1-ep").unwrap();
    assert_eq!(world.planned(seen, vec![]).orphans, [orphan_of(&made)].into());
}

#[test]
fn the_likeliest_is_the_container_that_stopped_last() {
    let mut world = World::new();
    let web = world.network("web");
    let likeliest = |world: &World| likeliest(&world.state, world.me, web.id);
    let ran = ["c1", "c2", "c3"].map(|name| world.runs(world.me, &web, name));
    let remote = world.runs(world.other, &web, "far");
    assert_eq!(likeliest(&world), None, "nothing is known of the engine");
    world.reported(world.me, &web, "w", &["c1", "c2", "c3", "new", "far"]);
    assert_eq!(likeliest(&world), None, "all of them run, and the new one has never run");
    for ended in [&ran[1], &ran[0], &remote] {
        world.ends(ended);
    }
    assert_eq!(likeliest(&world).as_deref(), Some("c1"), "the other node's is none of this one");
    world.reported(world.me, &web, "w", &["c2", "c3"]);
    assert_eq!(likeliest(&world).as_deref(), Some("c2"), "the other one was removed");
    world.hold(world.me, web.id, None, "c2").unwrap();
    assert_eq!(likeliest(&world), None, "it starts already");
    assert_eq!(super::likeliest(&world.state, world.me, NetworkId(99)), None);
}

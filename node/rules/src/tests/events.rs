//! Events.

use std::time::Duration;

use pontoon_model::container::Health;
use pontoon_model::id::{NetworkId, RaftId, ServiceId};
use pontoon_model::object::NodeState;
use pontoon_model::policy::{Peers, PolicyMode, PolicyRule, Traffic};
use pontoon_model::state::ObjectKey;
use pontoon_model::time::Timestamp;
use pontoon_proto::v1::{ContainerRun, Event, EventFilter, Level};

use super::scopes::crowd;
use super::services::add_service;
use super::*;
use crate::cluster::hosts::{Outage, Outages};
use crate::containers::facts::ContainerFacts;
use crate::diagnosis::events::{Exit, Exits, PathResults, RepairCount, Situation, Tracker, has_failed, selects};

const OTHER: NodeId = NodeId(2);
const NEAR: EndpointId = EndpointId(2);
const FAR: EndpointId = EndpointId(240);
const SERVICE: ObjectKey = ObjectKey::VirtualService(NetworkId(1), ServiceId(1));

/// A node with the service s1, whose backends are c2 on this node and c240 on another node.
#[derive(Default)]
struct Scene {
    tracker: Tracker,
    now: Timestamp,
    state: State,
    observes: bool,
    leader: Option<RaftId>,
    outages: Outages,
    facts: ContainerFacts,
    paths: [PathResults; 1],
    repairs: [RepairCount; 1],
    latest: Vec<Event>,
}

impl Scene {
    fn new(observes: bool) -> Self {
        let mut scene = Self { state: crowd(2), observes, leader: Some(RaftId(2)), ..Self::default() };
        add_service(&mut scene.state, 1, &[NEAR.0, FAR.0]);
        scene.facts.node = Some(ME);
        assert_eq!(scene.after(&[]), "node start node1, leader elect node2");
        scene
    }

    /// Looks again after a second. Returns the type, the action and the first name of each event.
    fn look(&mut self, changed: Option<BTreeSet<ObjectKey>>) -> String {
        self.now += Duration::from_secs(1);
        self.state.reindex();
        let Self { now, ref state, observes, leader, ref outages, ref facts, ref paths, ref repairs, .. } = *self;
        let stopped = &BTreeSet::new();
        let now = Situation { now, me: ME, state, observes, leader, outages, facts, stopped, paths, repairs };
        self.latest = self.tracker.advance(&now, changed);
        let brief = |of: &Event| {
            let name =
                [&of.container, &of.service, &of.network, &of.peer, &of.node].into_iter().find(|of| !of.is_empty());
            assert!(of.text.contains(name.unwrap()) && of.time_ms == now.now.0, "{of:?}");
            format!("{} {} {}", of.r#type, of.action, name.unwrap())
        };
        self.latest.iter().map(brief).collect::<Vec<_>>().join(", ")
    }

    fn after(&mut self, changed: &[ObjectKey]) -> String {
        self.look(Some(changed.iter().copied().collect()))
    }

    fn edit(&mut self, id: EndpointId, edit: impl FnOnce(&mut Endpoint)) -> String {
        edit(self.state.endpoints.get_mut(&id).unwrap());
        self.after(&[ObjectKey::Endpoint(id)])
    }

    fn edit_other(&mut self, edit: impl FnOnce(&mut Node)) -> String {
        edit(self.state.nodes.get_mut(&OTHER).unwrap());
        self.after(&[ObjectKey::Node(OTHER)])
    }

    fn test_other(&mut self, outage: Option<Outage>) -> String {
        self.outages = outage.map(|outage| (OTHER, outage)).into_iter().collect();
        self.facts.dead = BTreeSet::from_iter((outage == Some(Outage::HostDown)).then_some(OTHER)).into();
        self.after(&[])
    }
}

#[test]
fn a_container_that_lacks_its_name_for_a_moment_has_not_stopped() {
    let mut scene = Scene::new(false);
    let placement = small_state().endpoints[&EndpointId(11)].placement.clone();
    scene.edit(FAR, |of| *of = Endpoint { engine_id: Some("e".into()), placement, ..of.clone() });

    assert_eq!(scene.edit(FAR, |of| of.name = "e".into()), "");
    assert_eq!(scene.edit(FAR, |of| of.name = "x".into()), "container rename x, backend out x");
}

#[test]
fn a_container_has_an_event_for_each_change() {
    let mut scene = Scene::new(false);
    assert_eq!(scene.edit(FAR, |of| of.aliases.push("a".into())), "");
    let mut health = |health| scene.edit(FAR, |of| of.service.health = health);
    assert_eq!(health(Some(Health::Unhealthy)), "container unhealthy c240, backend out c240");
    assert_eq!(health(None), "container healthy c240, backend in c240");
    assert_eq!(scene.edit(FAR, |of| of.engine_id = Some("e".into())), "container stop c240, container start c240");
    assert_eq!(scene.edit(FAR, |of| of.name = "x".into()), "container rename x, backend out x");
    assert_eq!(scene.latest[1].level(), Level::Warning);
    assert_eq!(scene.edit(NEAR, |of| of.state = EndpointState::Stopped), "container stop c2, backend out c2");
    let text = "backend c2 on node1 of service s1.net1 is out: the container does not run; no backend is left";
    assert_eq!((scene.latest[1].level(), scene.latest[1].text.as_str()), (Level::Failure, text));

    // A reused endpoint has the name of its previous container until its placement.
    let placement = small_state().endpoints[&EndpointId(11)].placement.clone();
    assert_eq!(scene.edit(NEAR, |of| *of = of.clone().rebound("e".into())), "");
    let place = |of: &mut Endpoint| {
        *of = Endpoint { name: "y".into(), state: EndpointState::Active, placement, ..of.clone() };
    };
    assert_eq!(scene.edit(NEAR, place), "container start y");
}

/// Adds a namesake of the container `FAR` to this node. Its id is the lowest.
fn add_successor(scene: &mut Scene) -> ObjectKey {
    let near = scene.state.endpoints[&NEAR].clone();
    let addresses = vec!["10.1.9.9".parse().unwrap()];
    let successor = Endpoint { id: EndpointId(0), name: "c240".into(), addresses, ..near };

    scene.state.endpoints.insert(successor.id, successor);
    ObjectKey::Endpoint(EndpointId(0))
}

#[test]
fn a_stop_comes_before_the_start_of_the_successor() {
    let mut scene = Scene::new(false);
    let started = add_successor(&mut scene);
    scene.state.endpoints.remove(&FAR);

    let events = scene.after(&[started, ObjectKey::Endpoint(FAR)]);
    assert!(events.starts_with("container stop c240, container start c240, container move c240"), "{events}");
}

#[test]
fn a_container_that_replaces_one_on_a_dead_host_has_moved() {
    let mut scene = Scene::new(false);
    scene.test_other(Some(Outage::HostDown));

    let started = add_successor(&mut scene);
    assert_eq!(scene.after(&[started]), "container start c240, container move c240, backend in c240");
    assert!(scene.latest[1].text.contains("restart the clients"), "{:?}", scene.latest);
}

#[test]
fn a_changed_service_moves_its_backends() {
    let mut scene = Scene::new(false);
    add_service(&mut scene.state, 1, &[NEAR.0, FAR.0]).drained.push(NEAR.to_string());
    assert_eq!(scene.after(&[SERVICE]), "backend out c2");
    add_service(&mut scene.state, 1, &[NEAR.0]);
    assert_eq!(scene.after(&[SERVICE]), "backend in c2, backend out c240");
    scene.state.services.clear();
    assert_eq!(scene.after(&[SERVICE]), "service remove s1");
    add_service(&mut scene.state, 1, &[FAR.0]);
    assert_eq!(scene.after(&[SERVICE]), "service create s1, backend in c240");
}

#[test]
fn a_node_is_down_with_the_first_sign_and_back_after_the_last() {
    let mut scene = Scene::new(false);
    assert_eq!(scene.edit_other(|node| node.state = NodeState::Down), "node down node2, backend standby c240");
    assert_eq!(scene.test_other(Some(Outage::HostDown)), "node down node2, backend out c240");
    assert_eq!(scene.edit_other(|node| node.state = NodeState::Ready), "");
    assert_eq!(scene.test_other(None), "node up node2, backend in c240");
}

#[test]
fn an_election_is_no_lost_majority() {
    let mut scene = Scene::new(false);
    let seen = [None, Some(3), None, None, None, Some(3)].map(|leader| {
        scene.leader = leader.map(RaftId);
        scene.after(&[])
    });
    assert_eq!(seen, ["", "leader elect node3", "", "leader lost node1", "", "leader elect node3, gap contact node1"]);
    scene.now += Duration::from_secs(60);
    assert_eq!(scene.after(&[]), "gap contact node1");
}

#[test]
fn only_changed_objects_are_read_unless_the_changes_are_lost() {
    let mut scene = Scene::new(false);
    scene.state.endpoints.remove(&FAR);
    assert_eq!(scene.edit_other(|node| node.version.clear()) + &scene.edit(NEAR, |_| ()), "");
    scene.state.nodes.remove(&OTHER);
    assert_eq!(scene.look(None), "gap skip node1, container stop c240, backend out c240, node remove node2");
    assert_eq!(scene.latest[1].text, "container c240 on node2 has stopped (network net1)");
}

#[test]
fn an_observer_invents_no_events_when_it_leaves_or_enters_a_network() {
    let mut scene = Scene::new(true);
    let (all, endpoints) = (Vec::from_iter(scene.state.objects()), std::mem::take(&mut scene.state.endpoints));
    assert_eq!(scene.after(&all), "container stop c1, container stop c2, backend out c2");
    scene.state.endpoints = endpoints;
    assert_eq!(scene.after(&all), "container start c1, container start c2, backend in c2");
    assert_eq!(scene.edit(FAR, |of| of.state = EndpointState::Stopped), "container stop c240, backend out c240");
}

#[test]
fn a_path_is_down_only_to_a_running_node_and_up_only_after_an_answer() {
    let mut scene = Scene::new(false);
    scene.paths[0].unreached.insert(OTHER);
    assert_eq!(scene.test_other(Some(Outage::DaemonDown)), "node down node2");
    assert_eq!(scene.test_other(None), "node up node2");
    assert!((1..20).all(|_| scene.after(&[]).is_empty()));
    assert_eq!([scene.after(&[]), scene.after(&[])], ["path down node2", ""]);
    scene.paths[0].unreached.clear();
    assert_eq!(scene.after(&[]), "");
    scene.paths[0].answered.insert(OTHER);
    assert_eq!(scene.after(&[]), "path up node2");
    assert_eq!(scene.edit_other(|node| node.path_mtus = [(ME, 1400)].into()), "path mtu node1");
    assert_eq!(scene.edit_other(|node| node.path_mtus.clear()), "path mtu node1");
}

#[test]
fn the_repairs_between_two_looks_are_one_event() {
    let mut scene = Scene::new(false);
    scene.repairs = [RepairCount { place: "kernel", count: 3, latest: "add a route".into() }];
    assert_eq!(scene.after(&[]), "repair kernel node1");
    assert_eq!(scene.latest[0].text, "node node1 has made 3 repairs; the last: add a route");
    assert_eq!(scene.after(&[]), "");
}

#[test]
fn a_filter_needs_one_value_of_each_key() {
    let mut scene = Scene::new(false);
    scene.edit(FAR, |of| of.state = EndpointState::Stopped);
    let (list, all) = (|words: &str| words.split(' ').map(String::from).collect::<Vec<_>>(), EventFilter::default);
    for (filter, count) in [
        (EventFilter { since_ms: 2000, until_ms: 2000, ..all() }, 2),
        (EventFilter { since_ms: 2001, ..all() }, 0),
        (EventFilter { until_ms: 1999, ..all() }, 0),
        (EventFilter { nodes: list("node1 NODE2"), networks: list("net1"), ..all() }, 2),
        (EventFilter { types: list("backend"), actions: list("stop"), ..all() }, 0),
        (EventFilter { containers: list("c2"), ..all() }, 0),
        (EventFilter { services: list("s1.net1"), levels: list("warning"), ..all() }, 1),
    ] {
        assert_eq!(scene.latest.iter().filter(|event| selects(&filter, event)).count(), count, "{filter:?}");
    }
}

#[test]
fn a_new_mode_and_a_new_rule_are_events() {
    let mut scene = Scene::new(false);
    let network = NetworkId(1);
    scene.state.networks.get_mut(&network).unwrap().labels.insert(PolicyMode::LABEL.into(), "enforce".into());
    assert_eq!(scene.after(&[ObjectKey::Network(network)]), "network update net1");
    assert_eq!(scene.latest[0].text, "network net1 has policy mode enforce, after policy mode off");

    scene.state.networks.get_mut(&network).unwrap().discover = vec!["caddy".into(), "traefik.".into()];
    assert_eq!(scene.after(&[ObjectKey::Network(network)]), "network update net1");
    assert_eq!(scene.latest[0].text, "network net1 has discovery caddy,traefik., after discovery off");

    let rule = PolicyRule::derived(network, Peers::Host, Peers::Any, vec![Traffic::Icmp]);
    let key = ObjectKey::PolicyRule(network, rule.id);
    scene.state.rules.insert((network, rule.id), rule);
    assert_eq!(scene.after(&[key]), "rule create net1");
    assert_eq!(scene.after(&[key]), "");

    scene.state.rules.clear();
    assert_eq!(scene.after(&[key]), "rule remove net1");
}

#[test]
fn only_quick_restarts_are_a_loop_and_only_a_deserted_service_is_a_warning() {
    let scene = Scene::new(false);

    for (status, exit_code, service, gap_s, actions, warning) in [
        ("restarting", 0, "", 60, "loop", "container c is in a restart loop"),
        ("restarting", 1, "", 600, "", ""),
        ("exited", 1, "gone", 600, "failfailfail", "service gone has no running container"),
        ("exited", 1, "s1", 600, "failfailfail", ""),
        ("exited", 143, "gone", 600, "", ""),
    ] {
        let mut exits = Exits::default();
        let run =
            ContainerRun { name: "c".into(), status: status.into(), exit_code, restarts: 1, ..Default::default() };
        let exit = |nth: u64| Exit {
            run: run.clone(),
            service: service.into(),
            is_failure: has_failed(&run),
            at: Timestamp(nth * gap_s * 1000),
        };

        let events = (1..=3).filter_map(|nth| exits.add("id", exit(nth), "node1"));
        assert_eq!(events.map(|event| event.action).collect::<String>(), actions);

        let warnings = exits.warnings(&scene.state, &scene.facts, exit(3).at).concat();
        assert!(warnings.starts_with(warning) && warnings.is_empty() == warning.is_empty(), "{warnings}");
    }
}

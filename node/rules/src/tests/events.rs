//! Events.

use std::time::Duration;

use pontoon_model::container::Health;
use pontoon_model::id::{MovableId, NetworkId, RaftId, ServiceId};
use pontoon_model::movable::MovableAddress;
use pontoon_model::object::NodeState;
use pontoon_model::policy::{Peers, PolicyMode, PolicyRule, Traffic};
use pontoon_model::selector::Selector;
use pontoon_model::state::ObjectKey;
use pontoon_model::takeover::Takeover;
use pontoon_model::time::Timestamp;
use pontoon_model::workload::Workload;
use pontoon_proto::v1::{ContainerRun, Event, EventFilter, Level};

use super::scopes::crowd;
use super::services::add_service;
use super::*;
use crate::cluster::hosts::{Outage, Outages};
use crate::containers::facts::ContainerFacts;
use crate::containers::table::DisplacedContainer;
use crate::diagnosis::events::{self, Exit, Exits, PathResults, RepairCount, Situation, Tracker, has_failed, selects};

const OTHER: NodeId = NodeId(2);
const NEAR: EndpointId = EndpointId(2);
const FAR: EndpointId = EndpointId(240);
const NET: NetworkId = NetworkId(1);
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
    assert_eq!(health(Some(Health::Unhealthy)), "");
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
    let change = "has 10.1.9.9 in place of 10.0.1.242 and fd00:1::f2: restart the clients";
    assert!(scene.latest[1].text.contains(change), "{:?}", scene.latest);
}

#[test]
fn a_successor_that_gets_the_old_addresses_needs_no_restart() {
    let mut scene = Scene::new(false);
    scene.test_other(Some(Outage::HostDown));

    let started = add_successor(&mut scene);
    endpoint_mut(&mut scene.state, 0).stored_owner = Some(pontoon_model::owner::Owner::Engine);
    scene.state.reindex();
    scene.after(&[started]);
    assert!(scene.latest[1].text.contains("which still leads to the container"), "{:?}", scene.latest);
}

#[test]
fn a_changed_service_moves_its_backends() {
    let mut scene = Scene::new(false);
    add_service(&mut scene.state, 1, &[NEAR.0, FAR.0]).drained.push(NEAR.to_string());
    assert_eq!(scene.after(&[SERVICE]), "backend out c2");
    add_service(&mut scene.state, 1, &[NEAR.0]);
    assert_eq!(scene.after(&[SERVICE]), "backend in c2, backend out c240");
    assert!(scene.latest[1].text.ends_with("the selector no longer matches"), "{:?}", scene.latest);
    scene.state.services.clear();
    assert_eq!(scene.after(&[SERVICE]), "service remove s1");
    assert_eq!(scene.latest[0].network, "net1");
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
    assert_eq!(scene.edit_other(|node| node.path_mtus = [(ME, 1300)].into()), "path mtu node1");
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

#[test]
fn only_a_namesake_on_a_living_host_replaces_a_container_of_a_dead_host() {
    for (name, node) in [("new", ME), ("c2", NodeId(3)), ("c240", OTHER)] {
        let mut scene = Scene::new(false);
        scene.test_other(Some(Outage::HostDown));
        add_successor(&mut scene);

        let events = scene.edit(EndpointId(0), |of| *of = Endpoint { name: name.into(), node, ..of.clone() });

        assert!(events.starts_with("container start") && !events.contains("move"), "{events}");
    }
}

#[test]
fn a_single_container_waits_and_then_serves() {
    let mut scene = Scene::new(false);
    scene.edit(FAR, |of| of.engine_id = Some("e".into()));

    for (role, expected) in [
        ("waiting 1 db", "container wait c240, backend out c240"),
        ("serving 2 db", "container serve c240, backend in c240"),
    ] {
        let labels = [("pontoon.single".into(), "true".into()), ("role.pontoon".into(), role.into())].into();
        scene.state.workloads.insert((NET, FAR), Workload::of(&scene.state.endpoints[&FAR], labels, false));
        assert_eq!(scene.after(&[ObjectKey::Workload(NET, FAR)]), expected);
    }
}

#[test]
fn a_draft_that_gives_way_to_its_namesake_is_not_removed() {
    let mut scene = Scene::new(false);
    let draft = Network { name: "net1".into(), draft: true, ..network(2, false, false) };
    let id = draft.id;

    scene.state.networks.insert(id, draft);
    assert_eq!(scene.after(&[ObjectKey::Network(id)]), "network create net1");
    scene.state.networks.remove(&id);
    assert_eq!(scene.after(&[ObjectKey::Network(id)]), "");
}

#[test]
fn the_containers_of_a_removed_network_stop_under_its_name() {
    let mut scene = Scene::new(false);
    let all = Vec::from_iter(scene.state.objects());
    scene.state = state(vec![], vec![]);

    let expected = "network remove net1, container stop c1, container stop c2, container stop c240, service remove s1";
    assert_eq!(scene.after(&all), expected);
    assert!(scene.latest.iter().all(|event| event.network == "net1"), "{:?}", scene.latest);
}

#[test]
fn a_broken_path_is_forgotten_with_its_node() {
    let mut scene = Scene::new(false);
    scene.paths[0].unreached.insert(NodeId(3));
    assert_eq!(scene.after(&[]), "path down node3");
    assert!(scene.tracker.has_broken_paths());

    scene.state.nodes.remove(&NodeId(3));
    assert_eq!(scene.after(&[ObjectKey::Node(NodeId(3))]), "node remove node3");
    assert!(!scene.tracker.has_broken_paths());
}

#[test]
fn an_object_without_events_is_not_tracked() {
    assert_eq!([SERVICE, ObjectKey::Answer(ME, 1)].each_ref().map(events::is_tracked), [true, false]);
}

fn movable() -> MovableAddress {
    MovableAddress {
        id: MovableId(1),
        network: NET,
        name: "vip".into(),
        selector: Selector::default(),
        addresses: vec![[10, 0, 1, 99].into()],
        declared: false,
        created: Timestamp(0),
    }
}

#[test]
fn a_removed_movable_address_is_noticed_after_lost_changes() {
    let mut scene = Scene::new(false);
    scene.state.movables.insert((NET, MovableId(1)), movable());
    assert_eq!(scene.after(&[ObjectKey::MovableAddress(NET, MovableId(1))]), "address create net1");

    scene.state.movables.clear();
    assert_eq!(scene.look(None), "gap skip node1, address remove net1");
    assert_eq!(scene.latest[1].text, "network net1 no longer has the movable address 10.0.1.99");
}

#[test]
fn an_observer_has_no_events_of_rules_and_movable_addresses() {
    let mut scene = Scene::new(true);
    let rule = PolicyRule::derived(NET, Peers::Host, Peers::Any, vec![Traffic::Icmp]);
    scene.state.rules.insert((NET, rule.id), rule);
    scene.state.movables.insert((NET, MovableId(1)), movable());

    assert_eq!(scene.look(None), "gap skip node1");
}

#[test]
fn an_event_of_a_task_has_the_names_for_the_filters() {
    let state = &crowd(2);
    let address = IpAddr::from([10, 0, 1, 99]);
    let takeover = Takeover {
        network: NET,
        address,
        round: 1,
        node: ME,
        from: OTHER,
        container: "db".into(),
        mac: None,
        origin: None,
    };
    let displaced = DisplacedContainer { id: "id".into(), name: "db".into(), addresses: vec![address], mac: [0; 6] };
    let of_holder = |has_taken| events::of_holder(state, &movable(), &state.endpoints[&NEAR], has_taken);

    // The names are the peer, the network, the container and the addresses.
    for (event, kind, names) in [
        (of_holder(true), "address take", ["", "net1", "c2", ""]),
        (of_holder(false), "address release", ["", "net1", "c2", ""]),
        (events::of_takeover(state, &takeover), "address takeover", ["node2", "net1", "db", "10.0.1.99"]),
        (
            events::of_displacement(state, ME, &state.networks[&NET], &displaced),
            "address lost",
            ["", "net1", "db", "10.0.1.99"],
        ),
        (events::of_route(state, ME, OTHER, Some(NodeId(3))), "path relay", ["node2", "", "", ""]),
        (events::of_route(state, ME, OTHER, None), "path direct", ["node2", "", "", ""]),
        (Some(events::of_reconnection("node1", "net1", "db")), "container reconnect", ["", "net1", "db", ""]),
        (Some(events::of_disk("node1", Some("1 MB is free".into()))), "disk full", [""; 4]),
        (Some(events::of_disk("node1", None)), "disk free", [""; 4]),
    ] {
        let event = event.unwrap();

        assert_eq!([format!("{} {}", event.r#type, event.action), event.node], [kind, "node1"]);
        assert_eq!([event.peer, event.network, event.container, event.addresses.concat()], names, "{kind}");
    }
}

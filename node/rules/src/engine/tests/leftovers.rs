//! Tests of leftovers in an engine: networks of a previous cluster, and containers without their network.

use super::*;

#[test]
fn a_leaving_node_removes_cluster_networks_from_its_engine() {
    let mut world = World::new();
    let web = world.network("web");
    let networks = vec![foreign("f", "mine"), of_cluster("w", &web), own("a", "app"), own("i", "idle")];
    let containers = vec![
        container("c1", &[("f", "c1-ep"), ("w", "")]),
        container("c2", &[("w", "c2-ep")]),
        container("c3", &[("a", "")]),
        container("c4", &[("f", "")]),
    ];
    let plan = leaving(&SeenEngine { networks, containers, ..SeenEngine::default() });
    assert_eq!(plan.steps, [EngineStep::Remove { id: "i".to_owned(), name: "idle".to_owned(), cluster: None }]);
    let [web, app] = plan.problems.as_slice() else { panic!("{:?}", plan.problems) };
    let disconnects = ["docker network disconnect --force web c1", "docker network disconnect --force web c2"];
    for words in ["web", "c1, c2 are", "docker network rm web"].iter().chain(&disconnects) {
        assert!(web.contains(words), "no {words:?} in {web}");
    }
    assert!(app.contains("c3 is") && app.contains("docker network rm app"), "{app}");
    let message = left_behind(&["web".to_owned(), "app".to_owned()]);
    assert!(message.contains("docker network rm web app"), "{message}");
    assert!(left_behind(&[]).contains("docker network ls --filter driver=pontoon"), "{}", left_behind(&[]));
}

/// Returns a container that refers to a network by this id and name.
fn known_as(name: &str, id: &str, network: &str) -> SeenContainer {
    let mut container = container(name, &[(id, "")]);
    network.clone_into(&mut container.attachments[0].name);
    container
}

#[test]
fn a_container_is_put_on_its_network_again() {
    let mut world = World::new();
    let web = world.network("web");
    world.reported(world.me, &web, "new", &[]);
    let ask = |networks: Vec<SeenNetwork>, container: SeenContainer| {
        let past = BTreeSet::from(["old".to_owned()]);
        plan(
            &world.state,
            world.me,
            &SeenEngine { networks, containers: vec![container], past, ..SeenEngine::default() },
        )
    };
    let again =
        EngineStep::Reconnect { name: "web".to_owned(), container_id: "c1-id".to_owned(), container: "c1".to_owned() };
    let here = || vec![of_cluster("new", &web)];
    assert_eq!(ask(here(), known_as("c1", "old", "web")).steps, [again]);
    // No reconnection: the container runs, its network exists, the network had another name, or the engine lacks the
    // cluster's network.
    let runs = SeenContainer { stopped: false, ..known_as("c1", "old", "web") };
    assert_eq!(ask(here(), runs), EnginePlan::default());
    let both = || here().into_iter().chain([foreign("old", "web")]).collect();
    assert_eq!(ask(both(), known_as("c1", "old", "web")), EnginePlan::default());
    assert_eq!(ask(here(), known_as("c1", "old", "db")), EnginePlan::default());
    let reconnects = |plan: &EnginePlan| plan.steps.iter().any(|step| matches!(step, EngineStep::Reconnect { .. }));
    assert!(!reconnects(&ask(vec![], known_as("c1", "old", "web"))));
    // The owner of the other network is unknown: the network may have been a local bridge.
    let plan = ask(here(), known_as("c1", "other", "web"));
    let [problem] = plan.problems.as_slice() else { panic!("{plan:?}") };
    for words in ["c1", "docker network disconnect --force web c1", "docker network connect web c1"] {
        assert!(problem.contains(words), "no {words:?} in {problem}");
    }
    assert_eq!(plan.steps, []);
}

#[test]
fn a_network_that_has_no_name_yet_gets_no_container() {
    let mut world = World::new();
    world.made(world.me, "new").unwrap();
    let containers = vec![known_as("c1", "old", "web")];
    let seen = SeenEngine {
        networks: vec![own("new", "web")],
        containers,
        past: BTreeSet::from(["old".to_owned()]),
        ..SeenEngine::default()
    };
    assert_eq!(texts(&plan(&world.state, world.me, &seen)).len(), 1, "only its name is told");
}

#[test]
fn a_former_network_is_remembered_while_a_container_refers_to_it() {
    let ids = |all: &[&str]| all.iter().map(|&id| id.to_owned()).collect::<BTreeSet<String>>();
    let look = |on: &[(&str, &str)]| SeenEngine { containers: vec![container("c1", on)], ..SeenEngine::default() };
    let first = look(&[("a", "")]).after(&SeenEngine { past: ids(&["z"]), ..SeenEngine::default() }, ids(&["a", "b"]));
    assert_eq!(first.past, ids(&["a", "b"]));
    // The cluster no longer has the networks `a` and `b`. Network `f` never belonged to the cluster.
    let second = look(&[("a", ""), ("f", "")]).after(&first, ids(&[]));
    assert_eq!(second.past, ids(&["a"]));
    let third = look(&[("a", "")]).after(&second, ids(&["c"]));
    assert_eq!(third.past, ids(&["a", "c"]));
    assert_eq!(look(&[]).after(&third, ids(&[])).past, ids(&[]));
}

/// The first networks of two clusters have the same id.
#[test]
fn a_network_of_another_cluster_is_not_taken_for_this_ones() {
    let mut world = World::new();
    let web = world.network("web");
    let another = ClusterId(8);
    let left = SeenNetwork { cluster: Some(another), ..of_cluster("l", &web) };
    let unsaid = SeenNetwork { cluster: None, ..of_cluster("l", &web) };
    for left in [&left, &unsaid] {
        let remove = EngineStep::Remove { id: "l".to_owned(), name: "web".to_owned(), cluster: left.cluster };
        let plan = world.planned(vec![left.clone()], vec![]);
        assert_eq!((plan.steps, plan.problems), (vec![remove, EngineStep::Create(web.clone())], vec![]));
        // A network with a container stays, and the network of this cluster waits.
        let plan = world.planned(vec![left.clone()], vec![container("c1", &[("l", "")])]);
        assert_eq!(plan.steps, []);
        let [problem] = plan.problems.as_slice() else { panic!("{:?}", plan.problems) };
        for words in ["network web", "c1", "docker network rm web"] {
            assert!(problem.contains(words), "no {words:?} in {problem}");
        }
        assert_eq!(problem.contains(&another.to_string()), left.cluster.is_some(), "{problem}");
        assert!(!left.is_for(&world.state, web.id) && of_cluster("w", &web).is_for(&world.state, web.id));
    }
    // A reported network belongs to the cluster, regardless of its options.
    world.reported(world.me, &web, "l", &[]);
    assert_eq!(world.planned(vec![unsaid], vec![]), EnginePlan::default());
}

/// Docker 20.10 lists the endpoint of a container whose start has failed.
#[test]
fn a_container_that_does_not_run_is_not_attached() {
    let mut world = World::new();
    let web = world.network("web");
    world.reported(world.me, &web, "w", &["c1"]);
    let lease = world.hold(world.me, web.id, None, "c1").unwrap();
    let endpoint = world.endpoint(world.me, web.id, lease.address, "e1").unwrap();
    let ask = |idle: bool| {
        let container = SeenContainer { idle, stopped: idle, ..container("c1", &[("w", "e1")]) };
        world.planned(vec![of_cluster("w", &web)], vec![container])
    };
    let unstarted = Orphan::Unstarted(endpoint.id, endpoint.epoch, "e1".to_owned());
    let idle = ask(true);
    assert_eq!((texts(&idle), idle.orphans), (vec![], [unstarted].into()));
    let runs = ask(false);
    assert!(runs.orphans.is_empty() && matches!(runs.steps.as_slice(), [EngineStep::Place { .. }]), "{runs:?}");
}

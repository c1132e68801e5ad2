//! Tests of running containers that lack a network.

use super::*;

fn engine_with(containers: Vec<SeenContainer>) -> SeenEngine {
    SeenEngine { networks: vec![foreign("b", "bridge"), own("w", "web")], containers, ..SeenEngine::default() }
}

#[test]
fn a_running_container_without_its_endpoint_needs_a_restart() {
    let mut world = World::new();
    let web = world.network("web");
    world.runs(world.me, &web, "known");
    let mut lost = container("lost", &[("w", "lost-ep")]);
    lost.attachments[0].name = "web".into();
    let seen = engine_with(vec![
        lost,
        container("known", &[("w", "known-ep")]),
        container("bridged", &[("b", "bridged-ep"), ("w", "")]),
        SeenContainer { idle: true, ..container("idle", &[("w", "idle-ep")]) },
    ]);

    let expected = Unconnected {
        container_id: "lost-id".to_owned(),
        evidence: "container lost runs without its network web".to_owned(),
        cure: "run docker restart lost".to_owned(),
    };
    assert_eq!(unconnected(&world.state, world.me, &seen), [("lost-ep".to_owned(), expected)].into());
}

#[test]
fn a_container_on_a_network_of_another_cluster_is_not_told_to_restart() {
    let mut world = World::new();
    let web = world.network("web");
    let left = SeenNetwork { cluster: Some(ClusterId(8)), ..of_cluster("l", &web) };
    let containers = vec![container("old", &[("l", "old-ep")])];
    let seen = SeenEngine { networks: vec![left], containers, ..SeenEngine::default() };

    let cure = &unconnected(&world.state, world.me, &seen)["old-ep"].cure;
    assert!(cure.contains("another cluster") && !cure.contains("restart"), "{cure}");
}

#[test]
fn a_dropped_network_of_pontoon_is_found_by_its_name_or_its_id() {
    let dropped = |mode| Unconnected::dropped(&engine_with(Vec::new()), &container("c1", &[]), mode);

    for found in ["web", "w"].map(|mode| dropped(mode).unwrap()) {
        assert_eq!(found.evidence, "container c1 runs without its network web");
        assert!(found.cure.contains("docker network connect web c1"), "{found:?}");
    }
    assert_eq!(["bridge", "none"].map(dropped), [None, None]);
}

#[test]
fn a_restart_cures_a_sidecar_only_while_its_owner_exists() {
    let [sidecar, owner] = ["proxy", "app"].map(|name| container(name, &[]));
    let cure = |containers| Unconnected::sidecar(&engine_with(containers), &sidecar, &owner).cure;

    assert_eq!(cure(vec![sidecar.clone(), owner.clone()]), "while app runs, run docker restart proxy");
    assert_eq!(cure(vec![sidecar.clone()]), "create proxy again: Docker ties it to a container that was removed");
}

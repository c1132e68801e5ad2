//! Names, aliases and ports of containers that stop, or that start on another endpoint.

use super::*;
use crate::tests::named;

/// Runs a container with the alias `NAME-alias`, and stops the container.
fn stopped(world: &mut World, network: &Network, name: &str) -> Endpoint {
    let endpoint = world.runs(network, name);
    let aliases = vec![format!("{name}-alias")];
    world.ok(Command::PlaceEndpoint(PlaceEndpoint { aliases, ..world.placing(&endpoint, name) }));
    world.stop(&endpoint);
    endpoint
}

fn names(world: &World, endpoint: &Endpoint) -> Vec<String> {
    world.now(endpoint).unwrap().called().collect()
}

#[test]
fn a_container_publishes_ports_until_it_stops() {
    let (mut world, web) = World::with_network();
    let c1 = world.runs(&web, "c1");
    assert_eq!(c1.ports, ["0.0.0.0:8080->80/tcp"]);
    world.stop(&c1);
    assert!(world.now(&c1).unwrap().ports.is_empty());
}

#[test]
fn a_stopped_endpoint_loses_its_names_only_to_its_own_container() {
    let (mut world, web) = World::with_network();
    let old = stopped(&mut world, &web, "c1");
    world.runs(&web, "c2");
    assert_eq!(names(&world, &old), ["c1", "c1-alias", "c1-id"]);
    let new = world.endpoint(world.engine_endpoint(1, &web, "10.0.0.9", "new"));
    world.placed(&new, "c1");
    assert!(names(&world, &old).is_empty());
}

#[test]
fn containers_swap_endpoints_although_one_container_has_a_second_network() {
    let (mut world, web) = World::with_network();
    let [c1, c2] = ["c1", "c2"].map(|name| stopped(&mut world, &web, name));
    let db = world.network(named("db"));
    world.endpoint(CreateEndpoint {
        container_id: c1.container_id.clone(),
        ..world.engine_endpoint(1, &db, "10.0.1.2", "e")
    });
    let rebound = world.rebound(&c1, "new");
    world.placed(&rebound, "c2");
    assert_eq!(names(&world, &c2), ["c1", "c1-alias", "c1-id"]);
}

#[test]
fn a_running_endpoint_keeps_its_names_after_a_report_or_a_second_placement() {
    let (mut world, web) = World::with_network();
    let c1 = world.runs(&web, "c1");
    let containers = vec![EngineContainer { id: "c1-id".into(), name: "renamed".into(), fixed: false }];
    world.ok(Command::ReportEngineNetwork(EngineNetwork {
        network: web.id,
        node: c1.node,
        id: "w".into(),
        containers,
    }));
    assert_eq!(world.now(&c1), Some(&c1));
    let new = world.endpoint(world.engine_endpoint(1, &web, "10.0.0.9", "new"));
    world.ok(Command::PlaceEndpoint(PlaceEndpoint { container_id: "c1-id".into(), ..world.placing(&new, "renamed") }));
    assert_eq!(world.now(&c1), Some(&c1));
}

#[test]
fn a_placement_is_rejected_if_engine_ids_would_collide_as_names() {
    let (mut world, web) = World::with_network();
    // Without their containers, both endpoints would have the name `abc-endpoint`.
    stopped(&mut world, &web, "abc");
    world.runs(&web, "abc-endpoint2");
    world.endpoint(world.engine_endpoint(1, &web, "10.0.0.8", "unplaced"));
    let new = world.endpoint(world.engine_endpoint(1, &web, "10.0.0.9", "new"));
    for (name, text) in [("abc-endpoint2", "the engine's id"), ("unplaced", "there is a container unplaced")] {
        let placing = PlaceEndpoint { container_id: "abc-id".into(), ..world.placing(&new, name) };
        world.refused(Command::PlaceEndpoint(placing), Reason::EndpointNameTaken, &[text]);
    }
}

#[test]
fn the_refusal_beside_a_stopped_namesake_names_no_namespace() {
    let (mut world, web) = World::with_network();
    stopped(&mut world, &web, "db");

    let refusal =
        world.refused(Command::CreateEndpoint(world.container(&web, 1, "db")), Reason::EndpointNameTaken, &[]);
    assert!(refusal.message.ends_with("already"), "{refusal}");
}

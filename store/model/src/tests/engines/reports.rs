//! A request of an engine changes the objects of that request only.

use std::time::Duration;

use super::*;
use crate::tests::limits::has_maximum;

fn report(world: &World, network: &Network, id: &str, containers: usize) -> Command {
    let containers = vec![EngineContainer { id: "i".into(), name: "c".into(), fixed: false }; containers];
    Command::ReportEngineNetwork(EngineNetwork {
        network: network.id,
        node: world.node(1).id,
        id: id.into(),
        containers,
    })
}

#[test]
fn a_claim_ends_with_its_release_its_node_or_its_lifetime() {
    let (mut world, _) = World::with_network();
    let claims = |world: &World| world.state.claims.values().copied().collect::<Vec<_>>();
    let [first, second, third] = [1, 1, 2].map(|n| world.claim(n, None));
    world.ok(Command::ReleaseClaim { node: first.node, cidr: first.cidr });
    assert_eq!(claims(&world), [second, third]);
    world.ok(Command::RemoveNode { node: third.node, force: true });
    assert_eq!(claims(&world), [second]);
    world.now += Claim::LIFE;
    let wide = world.claim(3, Some("10.0.2.0/23"));
    assert_eq!(claims(&world), [wide]);
}

#[test]
fn only_the_creating_engine_reports_a_network_without_a_name() {
    let (mut world, _) = World::with_network();
    let own = world.network(world.of_engine(1, "a", on("10.1.0.0/24").cidr));
    let remote = world.network(world.of_engine(2, "b", on("10.2.0.0/24").cidr));
    world.ok(report(&world, &own, "a", 0));
    world.refused(report(&world, &remote, "c", 0), Reason::NetworkProvisional, &["network b"]);
}

#[test]
fn a_network_gets_its_labels_with_its_name() {
    let mut world = World::founded();
    let network = world.network(world.of_engine(1, "a", on("10.1.0.0/24").cidr)).id;
    let labels = Labels::from([("tier".into(), "db".into())]);
    world.ok(Command::NameNetwork { network, name: "db".into(), labels: labels.clone(), written: None });
    assert_eq!(world.state.networks[&network].labels, labels);
}

#[test]
fn a_report_without_an_id_removes_one_network_of_the_engine() {
    let mut world = World::founded();
    let [gone, kept] = [("a", "web"), ("b", "db")].map(|(id, name)| world.made_by_engine(1, id, name));
    world.ok(report(&world, &gone, "", 0));
    assert_eq!([gone, kept].map(|network| world.state.engines_of_network(network.id).count()), [0, 1]);
}

#[test]
fn containers_and_ports_have_a_maximum_number() {
    let (mut world, web) = World::with_network();
    has_maximum(EngineNetwork::MAX_CONTAINERS, |n| world.accepts(report(&world, &web, "w", n)));
    let endpoint = world.endpoint(world.engine_endpoint(1, &web, "10.0.0.2", "e1"));
    has_maximum(Endpoint::MAX_PORTS, |n| {
        let ports = vec!["80/tcp".into(); n];
        world.accepts(Command::PlaceEndpoint(PlaceEndpoint { ports, ..world.placing(&endpoint, "c1") }))
    });
}

#[test]
fn exposed_ports_need_a_feature_level_and_have_a_maximum_number() {
    use crate::container::HealthAndPorts;
    use crate::port::Protocol;
    let (mut world, web) = World::with_network();
    let endpoint = world.endpoint(world.engine_endpoint(1, &web, "10.0.0.2", "e1"));
    let placed = world.placing(&endpoint, "c1");
    let exposing = |n| {
        let ports = (1..).map(|port| (Protocol::Udp, port)).take(n).collect();
        Command::PlaceEndpoint(PlaceEndpoint { service: HealthAndPorts { health: None, ports }, ..placed.clone() })
    };
    assert_eq!([0, 1].map(|n| exposing(n).feature_level()), [2, 11]);
    has_maximum(HealthAndPorts::MAX_PORTS, |n| world.accepts(exposing(n)));
    world.ok(exposing(1));
    let running = world.state.endpoints[&endpoint.id].clone();
    assert!(!running.service.is_empty() && running.unplaced().service.is_empty());
}

#[test]
fn an_unused_address_returns_to_its_reservation_or_to_its_last_holder() {
    let (mut world, _) = World::with_network();
    let db = world.network(CreateNetwork { reservations: vec![("vip".into(), ip("10.0.1.9"))], ..named("db") });
    let old = world.endpoint(world.container(&db, 2, "old"));
    world.remove(&old);
    world.now += Lease::COOLING;
    for (address, node, name) in [("10.0.1.9", None, "vip"), ("10.0.1.2", Some(old.node), "old")] {
        let held = world.held(1, &db, Some(address), "vip");
        world.now += Duration::from_secs(1);
        world.ok(Command::ReleaseAddress { network: db.id, address: held.address, epoch: held.epoch });
        let lease = world.lease(&db, address).unwrap();
        assert_eq!((lease.node, lease.name.as_str(), lease.since), (node, name, world.now));
    }
}

#[test]
fn two_endpoints_of_a_container_need_different_interface_names() {
    let (mut world, web) = World::with_network();
    let db = world.network(named("db"));
    let first = world.endpoint(world.engine_endpoint(1, &web, "10.0.0.2", "e1"));
    let second = world.endpoint(world.engine_endpoint(1, &db, "10.0.1.2", "e2"));
    world.placed(&first, "c1");
    world.refused(Command::PlaceEndpoint(world.placing(&second, "c1")), Reason::IfnameTaken, &["c1", "eth0"]);
}

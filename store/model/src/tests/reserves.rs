//! Reserves, and the subnets that engines keep.

use std::collections::BTreeSet;

use super::*;
use crate::command::{DECLARATIONS, EngineRef};
use crate::id::Vni;
use crate::object::{EngineNetwork, Family, HostRoute};

fn with_hosts(count: u8) -> World {
    let mut world = World::founded();
    for number in 2..=count {
        world.ok(Command::AdmitNode(admission(number)));
    }
    world
}

fn subnet(world: &World, host: u8, prefix: Option<u8>) -> Option<String> {
    world.state.reserve_subnet(world.node(host).id, Family::V4, prefix, &[]).map(|cidr| cidr.to_string())
}

#[test]
fn the_reserves_of_hosts_have_nothing_in_common() {
    let mut world = with_hosts(5);
    world.state.cluster.as_mut().unwrap().pools[0].cidr = "172.16.0.0/16".parse().unwrap();

    let mut subnets = BTreeSet::new();
    let mut vnis = BTreeSet::new();
    for &node in world.state.nodes.keys() {
        let mut own = Vec::new();
        while let Some(next) = world.state.reserve_subnet(node, Family::V4, None, &own) {
            own.push(next);
        }
        subnets.extend(own);
        vnis.extend(world.state.reserve_vni(node));
    }

    assert_eq!(subnets.len(), 5 * 4);
    assert_eq!(vnis.len(), 5);
}

#[test]
fn a_reserve_has_any_size_and_gives_way_to_a_users_subnet() {
    let mut world = with_hosts(2);
    assert_eq!(subnet(&world, 2, None).unwrap(), "10.208.0.0/24");

    world.network(with_subnets("chosen", &["10.208.0.0/23"]));
    assert_eq!(subnet(&world, 2, None).unwrap(), "10.208.2.0/24");
    assert_eq!(subnet(&world, 2, Some(20)).unwrap(), "10.208.16.0/20");
    assert_eq!(subnet(&world, 2, Some(8)), None);
}

#[test]
fn a_small_pool_and_a_cluster_with_an_older_node_have_no_reserves() {
    assert_eq!(subnet(&with_hosts(2).at_level(DECLARATIONS - 1), 2, None), None);

    let mut world = with_hosts(2);
    world.state.cluster.as_mut().unwrap().pools[0].cidr = "10.0.0.0/21".parse().unwrap();
    assert_eq!(subnet(&world, 2, None), None);
}

#[test]
fn an_overlap_names_the_host_of_a_network_without_a_name() {
    let mut world = with_hosts(2);
    let host = world.node(2);
    let engine = Some(EngineRef { node: host.id, id: "f0a464d1b319".to_owned() });
    let network = world.network(CreateNetwork { engine, ..named("f0a464d1b319") }).id;

    let creation = Command::CreateNetwork(with_subnets("app", &["10.0.0.0/24"]));
    world.refused(creation.clone(), Reason::SubnetOverlap, &[&format!("of a network in Docker on node {}", host.name)]);

    world.ok(Command::NameNetwork { network, name: "db".into(), labels: [].into(), written: None });
    world.refused(creation, Reason::SubnetOverlap, &["of network db"]);
}

#[test]
fn a_subnet_of_the_own_reserve_is_free_despite_a_route() {
    let mut world = with_hosts(2);
    let node = world.node(2).id;
    let routes = vec![HostRoute { destination: on("10.208.1.0/24").cidr, device: "eth1".into() }];
    world.ok(Command::ReportNode(ReportNode { routes, ..report(node) }));
    world.network(with_subnets("chosen", &["10.208.0.0/24"]));

    for (cidr, is_free) in [("10.208.0.0/24", false), ("10.208.1.0/24", true), ("10.192.0.0/24", false)] {
        assert_eq!(world.state.is_free_in_reserve(node, on(cidr).cidr), is_free, "{cidr}");
    }
}

#[test]
fn the_age_of_a_host_chooses_its_vnis() {
    let mut world = with_hosts(3);
    world.network(CreateNetwork { vni: Vni::new(12_001_000), ..named("chosen") });

    let vnis = [1, 2, 3].map(|host| world.state.reserve_vni(world.node(host).id));
    assert_eq!(vnis, [12_000_000, 12_001_001, 12_002_000].map(Vni::new));
}

#[test]
fn an_engine_id_passes_from_a_network_without_a_name_to_a_named_network() {
    let (mut world, web) = World::with_network();
    let node = world.node(1).id;
    world.network(CreateNetwork { engine: Some(EngineRef { node, id: "e".into() }), ..named("e") });
    let copy = EngineNetwork { network: web.id, node, id: "e".into(), containers: Vec::new() };

    let mut world = world.at_level(DECLARATIONS - 1);
    world.refused(Command::ReportEngineNetwork(copy.clone()), Reason::NetworkNameTaken, &["is network e already"]);

    let mut world = world.at_level(DECLARATIONS);
    world.ok(Command::ReportEngineNetwork(copy));
    assert_eq!(world.state.network_of_engine(node, "e"), Some(&web));
}

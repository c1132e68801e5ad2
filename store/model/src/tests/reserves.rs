//! Reserves, and the subnets that engines keep.

use std::collections::BTreeSet;

use super::*;
use crate::command::{DECLARATIONS, EngineRef};
use crate::object::Family;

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
    world.network(CreateNetwork { engine, ..named("f0a464d1b319") });

    let creation = Command::CreateNetwork(with_subnets("app", &["10.0.0.0/24"]));
    world.refused(creation, Reason::SubnetOverlap, &[&format!("of a network in Docker on node {}", host.name)]);
}

//! The part of the state that an observer keeps.

use std::collections::BTreeSet;
use std::time::Duration;

use super::*;
use crate::apply::WatchedObject;
use crate::command::OBSERVERS;
use crate::id::{AdminId, MovableId, NetworkId, TokenId};

#[test]
fn observers_need_their_feature_level() {
    let has_observers = |level| World::founded().at_level(level).state.cluster.unwrap().has_observers();
    assert_eq!([OBSERVERS - 1, OBSERVERS].map(has_observers), [false, true]);
}

#[test]
fn outside_its_networks_a_node_needs_only_its_own_objects_and_reservations() {
    let (mut world, _) = World::with_network();
    let db = world.network(CreateNetwork { reservations: vec![("vip".into(), ip("10.0.1.9"))], ..named("db") });
    let [own, remote, reserved] =
        [(1, "c1"), (2, "c2"), (2, "vip")].map(|(n, name)| world.endpoint(world.container(&db, n, name)));
    let cases = [
        (ObjectKey::Endpoint(own.id), true),
        (ObjectKey::Endpoint(remote.id), false),
        (ObjectKey::Lease(db.id, own.addresses[0]), true),
        (ObjectKey::Lease(db.id, remote.addresses[0]), false),
        (ObjectKey::Lease(db.id, reserved.addresses[0]), true),
        (ObjectKey::Lease(db.id, db.subnets[0].gateway), true),
        (ObjectKey::EngineNetwork(db.id, own.node), true),
        (ObjectKey::EngineNetwork(db.id, remote.node), false),
    ];
    for (object, outside) in cases {
        assert!(world.state.concerns(&object, own.node, &[db.id].into()), "{object:?}");
        assert_eq!(world.state.concerns(&object, own.node, &BTreeSet::new()), outside, "{object:?}");
        assert_eq!(world.state.affects(&object, own.node, &BTreeSet::new()), outside, "{object:?}");
    }
    let removed = ObjectKey::Lease(db.id, ip("10.0.1.99"));
    assert!(world.state.affects(&removed, own.node, &[db.id].into()));
    assert!(!world.state.affects(&removed, own.node, &BTreeSet::new()));
}

#[test]
fn a_node_forgets_remote_endpoints_after_its_last_endpoint_is_removed() {
    let (mut world, web) = World::with_network();
    let [own, remote] = [1, 2].map(|n| world.endpoint(world.container(&web, n, "c")));
    assert_eq!(world.state.forget(own.node, &[web.id].into()), BTreeSet::new());
    world.remove(&own);
    let forgotten = [ObjectKey::Endpoint(remote.id), ObjectKey::Lease(web.id, remote.addresses[0])];
    assert_eq!(world.state.forget(own.node, &[web.id].into()), forgotten.into());
    assert_eq!((world.state.endpoints.len(), world.state.check()), (0, vec![]));
}

#[test]
fn an_observed_change_advances_the_index_and_the_clock() {
    let (mut world, web) = World::with_network();
    let (index, time) = (world.state.applied_index + 5, world.now + Duration::from_secs(1));
    let changed = Network { mtu: 1400, ..web };
    world.state.observe(index, time, vec![WatchedObject::Network(changed.clone())], []);
    assert_eq!(
        (world.state.applied_index, world.state.clock, &world.state.networks[&changed.id]),
        (index, time, &changed)
    );
}

#[test]
fn an_address_can_pass_between_two_blocks_in_one_observed_change() {
    let (mut world, web) = World::with_network();
    let nodes: Vec<_> = world.state.nodes.keys().copied().collect();

    for holder in [nodes[1], nodes[0]] {
        let blocks = nodes.iter().map(|&node| {
            let mut block = world.state.block(web.id, node);
            block.addresses = BTreeSet::from_iter((node == holder).then(|| ip("10.0.0.130")));
            WatchedObject::Block(block)
        });
        let blocks = blocks.collect();
        world.state.observe(world.state.applied_index + 1, world.now, blocks, []);
    }
    assert_eq!(world.state.check(), []);
}

#[test]
fn the_kind_of_an_object_decides_which_nodes_need_the_object() {
    let web = NetworkId(5);
    // Each case has the network in the key, and the interest of a node outside and inside that network.
    let cases = [
        (ObjectKey::Node(NodeId(2)), None, [true, true]),
        (ObjectKey::Claim(on("10.9.0.0/24").cidr), None, [true, true]),
        (ObjectKey::Token(TokenId(1)), None, [true, true]),
        (ObjectKey::Admin(AdminId(1)), None, [true, true]),
        (ObjectKey::Audited(LogIndex(1)), None, [false, false]),
        (ObjectKey::Network(web), Some(web), [true, true]),
        (ObjectKey::Lease(web, ip("10.0.0.1")), Some(web), [true, true]),
        (ObjectKey::EngineNetwork(web, NodeId(2)), Some(web), [false, true]),
        (ObjectKey::MovableAddress(web, MovableId(1)), Some(web), [false, true]),
    ];

    for (key, network, expected) in cases {
        let interest = [NetworkId(6), web].map(|own| State::empty().concerns(&key, NodeId(1), &[own].into()));
        assert_eq!((key.network(), interest), (network, expected), "{key:?}");
    }
}

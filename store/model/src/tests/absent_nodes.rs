//! Addresses and VNIs that a node may use without the knowledge of the cluster.

use std::time::Duration;

use super::*;
use crate::block::{GrantAddress, RetireNetwork};
use crate::command::HoldAddress;
use crate::id::Vni;
use crate::object::{Family, Lease, LeaseState};

/// Creates a network in which the block of `n2` has 10.0.1.2, and 10.0.1.9, which is reserved for `vip`.
fn with_block() -> (World, Network) {
    let (mut world, _) = World::with_network();
    let db = world.network(CreateNetwork { reservations: vec![("vip".into(), ip("10.0.1.9"))], ..named("db") });
    let node = world.node(2).id;

    for name in ["", "vip"] {
        let request = HoldAddress { network: db.id, node, family: Family::V4, address: None, name: name.into() };
        world.ok(Command::GrantAddress(GrantAddress { request }));
    }
    (world, db)
}

#[test]
fn a_reserved_address_in_a_block_goes_to_no_other_node() {
    let (mut world, db) = with_block();

    assert_eq!(world.endpoint(world.container(&db, 1, "vip")).addresses, [ip("10.0.1.3")]);
}

#[test]
fn the_addresses_of_a_node_that_is_removed_in_its_absence_cool_for_thirty_days() {
    let (mut world, db) = with_block();
    let [absent, present] = [2, 3].map(|n| world.endpoint(world.container(&db, n, "c")).node);
    world.set_down(2);

    for node in [absent, present] {
        world.ok(Command::RemoveNode { node, force: true });
    }

    let abandoned = LeaseState::Cooling { until: world.now + Duration::from_hours(30 * 24) };
    for (address, state, node) in [
        ("10.0.1.2", abandoned, None),
        ("10.0.1.3", abandoned, Some(absent)),
        ("10.0.1.4", LeaseState::Cooling { until: world.now + Lease::COOLING }, Some(present)),
        ("10.0.1.9", LeaseState::Reserved, None),
    ] {
        let lease = &world.state.leases[&(db.id, ip(address))];
        assert_eq!((lease.state, lease.node), (state, node), "{address}");
    }
}

#[test]
fn the_vni_of_a_removed_network_waits_for_a_silent_node() {
    let (mut world, db) = with_block();
    world.ok(Command::RetireNetwork(RetireNetwork { network: db.id, silent: [world.node(2).id].into() }));

    let create = |vni| Command::CreateNetwork(CreateNetwork { vni, ..named("new") });
    world.refused(create(Some(db.vni)), Reason::VniTaken, &["waits for node n2"]);
    world.ok(create(Vni::new(77)));
}

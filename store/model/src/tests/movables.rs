//! Checks and leases of movable addresses.

use super::*;
use crate::check::Violation;
use crate::id::{Epoch, MovableId, NetworkId};
use crate::movable::{CreateMovable, RemoveMovable};
use crate::object::{Lease, LeaseState};
use crate::selector::Selector;

fn with_multicast() -> (World, NetworkId) {
    let mut world = World::founded();
    let wanted = CreateNetwork { multicast: true, ipv6: true, ..with_subnets("app", &["10.9.0.0/24", "fd00::/64"]) };
    let network = world.network(wanted).id;
    (world, network)
}

fn create(network: NetworkId, name: &str, addresses: &[&str]) -> Command {
    let selector = Selector(["db".parse().unwrap()].into());
    let addresses = addresses.iter().map(|address| ip(address)).collect();
    Command::CreateMovable(CreateMovable { network, name: name.into(), selector, addresses, declared: false })
}

#[test]
fn a_movable_address_has_a_plain_name_and_one_free_address_of_each_family() {
    let (mut world, network) = with_multicast();
    world.ok(create(network, "db", &["10.9.0.2", "fd00::2"]));

    for (name, addresses, reason, text) in [
        ("a.b", &[][..], Reason::InvalidName, "'.' is not allowed"),
        ("two", &["fd00::3", "fd00::4"], Reason::InvalidAddress, "two addresses of one family"),
        ("same", &["10.9.0.2", "fd00::2"], Reason::AddressReserved, "kept for movable address db"),
    ] {
        world.refused(create(network, name, addresses), reason, &[text]);
    }
}

#[test]
fn a_movable_address_is_audited_and_cools_from_its_removal_on() {
    let (mut world, network) = with_multicast();
    let text = |verb| format!("{verb} movable address db (network {network})");
    world.audited(create(network, "db", &["10.9.0.2"]), 15, Some(&text("created")));

    world.now += Lease::COOLING;
    let removal = Command::RemoveMovable(RemoveMovable { network, movable: MovableId(world.index) });
    world.audited(removal, 15, Some(&text("removed")));

    let lease = &world.state.leases[&(network, ip("10.9.0.2"))];
    assert_eq!(lease.state, LeaseState::Cooling { until: world.now + Lease::COOLING });
    assert_eq!((lease.since, lease.epoch), (world.now, Epoch(world.index)));
}

#[test]
fn a_lease_of_another_holder_violates_the_invariants() {
    let (mut world, network) = with_multicast();
    world.ok(create(network, "db", &["10.9.0.2"]));

    world.state.leases.get_mut(&(network, ip("10.9.0.2"))).unwrap().name = "other".into();
    assert_eq!(world.state.check(), [Violation("db lacks a lease".into())]);
}

//! The check of the invariants finds damaged states.

use super::*;
use crate::check::Violation;
use crate::discovery::Listing;
use crate::id::{EndpointId, Epoch};
use crate::object::{EndpointState, Lease, LeaseState};

fn endpoint(state: &mut State) -> &mut Endpoint {
    state.endpoints.values_mut().next().unwrap()
}

fn lease<'a>(state: &'a mut State, address: &str) -> &'a mut Lease {
    state.leases.values_mut().find(|lease| lease.address == ip(address)).unwrap()
}

#[test]
fn each_damage_is_named() {
    type Damage = fn(&mut State);
    let cases: [(Damage, &str); 11] = [
        (|s| s.nodes.values_mut().for_each(|node| node.name = "n".into()), "node name \"n\" is there 3 times"),
        (|s| lease(s, "10.0.0.1").state = LeaseState::Active, "gateway 10.0.0.1 is not reserved"),
        (|s| endpoint(s).addresses.clear(), "has not one address of each subnet"),
        (|s| endpoint(s).addresses = vec![ip("10.0.0.9")], "has no holder"),
        (|s| endpoint(s).epoch = Epoch(0), "has no lease of 10.0.0.2"),
        (|s| lease(s, "10.0.0.2").endpoint = None, "has no lease of 10.0.0.2"),
        (|s| endpoint(s).egress = None, "has no way out"),
        (|s| endpoint(s).name = "other".into(), "tells of another holder"),
        (|s| endpoint(s).node = NodeId(99), "is on no node"),
        (|s| (endpoint(s).state, endpoint(s).engine_id) = (EndpointState::Stopped, Some("e".into())), "is placed"),
        (|s| s.networks.values_mut().for_each(|network| network.provisional = true), "is used and has no name"),
    ];
    let (mut world, web) = World::with_network();
    world.endpoint(world.container(&web, 1, "c1"));
    for (damage, text) in cases {
        let mut state = world.state.clone();
        damage(&mut state);
        let found = state.check();
        assert!(found.iter().any(|violation| violation.to_string().contains(text)), "{text}: {found:?}");
    }
}

#[test]
fn a_direct_change_needs_a_new_index() {
    let (mut world, web) = World::with_network();
    world.endpoint(world.container(&web, 1, "c1"));
    endpoint(&mut world.state).aliases.push("db".into());
    assert_eq!(world.state.check().len(), 1);
    world.state.reindex();
    assert_eq!(world.state.check(), []);
}

#[test]
fn a_block_has_only_unused_addresses() {
    let mut world = World::founded();
    let web = world.network(CreateNetwork { reservations: vec![("vip".into(), ip("10.0.0.9"))], ..named("web") });
    let [running, removed] = ["c1", "c2"].map(|name| world.endpoint(world.container(&web, 1, name)));
    world.remove(&removed);

    for (address, is_used) in [("10.0.0.1", true), ("10.0.0.2", true), ("10.0.0.3", false), ("10.0.0.9", false)] {
        let mut block = world.state.block(web.id, running.node);
        block.addresses = [ip(address)].into();
        world.state.insert(block.into());

        let text = format!("the block of node {} on network {} has {address}, which is in use", running.node, web.id);
        assert_eq!(world.state.check(), Vec::from_iter(is_used.then_some(Violation(text))));
    }
}

#[test]
fn a_listing_needs_discovery_and_an_endpoint_or_a_host() {
    let (mut world, web) = World::with_network();
    let shared = world.network(CreateNetwork { discover: vec!["traefik.".into()], ..named("shared") });
    let container = world.endpoint(world.container(&shared, 1, "c1"));
    let host = EndpointId(container.node.0);

    for (network, endpoint, is_left_over) in [
        (shared.id, container.id, false),
        (shared.id, host, false),
        (shared.id, EndpointId(99), true),
        (web.id, host, true),
    ] {
        let mut state = world.state.clone();
        state.insert(Listing { network, endpoint, engine_id: None, containers: Vec::new() }.into());

        let violation = Violation(format!("listing {endpoint} is left over"));
        assert_eq!(state.check(), Vec::from_iter(is_left_over.then_some(violation)));
    }
}

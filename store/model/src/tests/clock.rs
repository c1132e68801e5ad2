//! The log's time after a leader whose clock was ahead.

use std::time::Duration;

use super::{World, named};
use crate::command::{ClaimSubnet, Command, CreateToken};
use crate::hash::TokenHash;
use crate::log_index::LogIndex;
use crate::object::{Claim, Family, LeaseState, TokenRole};

const HOUR: Duration = Duration::from_secs(3_600);
const YEAR: Duration = Duration::from_secs(365 * 24 * 3_600);

fn create_token(world: &mut World, number: u8) {
    let hash = TokenHash([number; 32]);
    world.ok(Command::CreateToken(CreateToken { hash, role: TokenRole::Voter, uses: 1, life: HOUR }));
}

#[test]
fn periods_keep_their_rest_when_the_clock_goes_back() {
    let (mut world, network) = World::with_network();
    let right = world.now;
    create_token(&mut world, 1);

    // A token that has ended a week ago would be forgotten.
    world.now = right + HOUR * 24;
    create_token(&mut world, 2);
    let endpoint = world.endpoint(world.container(&network, 1, "c1"));
    world.remove(&endpoint);
    let cooling = |world: &World| match world.state.leases[&(network.id, endpoint.addresses[0])].state {
        LeaseState::Cooling { until } => until.since(world.state.clock),
        other => panic!("{other:?}"),
    };
    let rest = cooling(&world);

    world.now = right;
    world.ok(Command::RewindClock { to: right });

    assert_eq!(world.state.clock, right);
    assert!(!rest.is_zero() && cooling(&world) == rest);
    let ends: Vec<_> = world.state.tokens.values().map(|token| (token.is_good(right), token.until)).collect();
    assert_eq!(ends, [(false, right), (true, right + HOUR)]);
}

#[test]
fn a_token_that_has_expired_before_a_rewind_is_rotated_with_its_whole_life() {
    let mut world = World::founded();
    let right = world.now;
    create_token(&mut world, 1);

    world.now += HOUR * 24;
    world.ok(Command::RewindClock { to: right });

    world.now = right;
    let hash = TokenHash([2; 32]);
    world.ok(Command::RotateToken { token: TokenHash([1; 32]).id(), hash });

    assert_eq!(world.state.tokens[&hash.id()].until, right + HOUR);
}

#[test]
fn a_rewind_never_advances_the_clock() {
    let mut world = World::founded();
    world.ok(Command::RewindClock { to: world.now + YEAR });

    assert_eq!(world.state.clock, world.now);
}

#[test]
fn an_observer_follows_the_clock_of_a_later_entry_only() {
    let mut world = World::founded();
    let index = world.state.applied_index;

    world.state.pass(index, world.now - HOUR);
    assert_eq!(world.state.clock, world.now);

    world.state.pass(LogIndex(index.0 + 1), world.now - HOUR);
    assert_eq!(world.state.clock, world.now - HOUR);
}

#[test]
fn a_rewind_leaves_no_event_in_the_future() {
    let mut world = World::founded();
    let right = world.now;
    world.now += YEAR;
    let network = world.network(named("web"));
    let endpoint = world.endpoint(world.container(&network, 1, "c1"));
    world.remove(&endpoint);
    let token = TokenHash([1; 32]).id();
    create_token(&mut world, 1);
    world.ok(Command::RevokeToken { token });
    world.ok(Command::ClaimSubnet(ClaimSubnet { node: endpoint.node, family: Family::V4, cidr: None, ip_range: None }));

    world.ok(Command::RewindClock { to: right });

    let state = &world.state;
    let token = &state.tokens[&token];
    let holder = &state.leases[&(network.id, endpoint.addresses[0])].previous[0];
    assert_eq!((token.created, token.revoked), (right, Some(right)));
    assert_eq!([holder.from, holder.to, state.networks[&network.id].created], [right; 3]);
    assert_eq!(state.claims.values().next().unwrap().until, right + Claim::LIFE);
}

//! Tests of the decisions for an engine's requests.

use std::collections::BTreeSet;

use pontoon_model::command::CreateNetwork;
use pontoon_model::fixtures::world::{ip, with_subnets};
use pontoon_model::object::LeaseState;

use super::*;
use crate::containers::table::Request;

#[test]
fn the_request_for_an_address_names_the_container_in_four_ways() {
    let mut world = World::new();
    let web = world.network("web");
    world.reported(world.me, &web, "w", &["c1", "c2"]);
    let [first, second] = ["c1", "c2"].map(|name| world.runs(world.me, &web, name));
    world.stops(&first);
    world.stops(&second);
    let (ended, given_up, handed) = (BTreeSet::new(), GivenUp::new(), BTreeSet::new());
    let waiting = Waiting { state: &world.state, me: world.me, ended: &ended, given_up: &given_up, handed: &handed };
    let plain = AddressRequest { network: web.id, family: Family::V4, address: None, name: None, has_fresh: false };
    let [first, second] = [first, second].map(|endpoint| Some(endpoint.addresses[0]));
    for (request, expected) in [
        (AddressRequest { address: first, name: Some("c2"), ..plain }, first),
        (AddressRequest { name: Some("c1"), has_fresh: true, ..plain }, first),
        (AddressRequest { name: Some("new"), ..plain }, None),
        (plain, second),
        (AddressRequest { has_fresh: true, ..plain }, None),
        (AddressRequest { family: Family::V6, ..plain }, None),
        (AddressRequest { network: NetworkId(99), ..plain }, None),
    ] {
        assert_eq!(waiting.address_for(request), expected, "{request:?}");
    }
}

#[test]
fn a_restarted_engine_may_have_its_addresses_again() {
    let mut world = World::new();
    let reservations = [("db".to_owned(), "10.9.0.7".parse().unwrap())].into();
    let subnets = vec![WantedSubnet { cidr: "10.9.0.0/24".parse().unwrap(), gateway: None, ip_range: None }];
    let wanted = CreateNetwork { name: "web".to_owned(), subnets, reservations, ..CreateNetwork::default() };
    let web = network(world.ok(Command::CreateNetwork(wanted)));
    let own = world.runs(world.me, &web, "own");
    let others = world.runs(world.other, &web, "others");
    let stopped = world.runs(world.me, &web, "stopped");
    world.stops(&stopped);
    let may = |address: IpAddr, name: &str| may_have_again(&world.state, world.me, web.id, address, name);
    for (address, name, expected) in [
        (web.subnets[0].gateway, "", true),
        ("10.9.0.7".parse().unwrap(), "web", true),
        ("10.9.0.7".parse().unwrap(), "db", false),
        (own.addresses[0], "", true),
        (others.addresses[0], "", false),
        (stopped.addresses[0], "", false),
        ("10.9.0.200".parse().unwrap(), "", false),
    ] {
        assert_eq!(may(address, name), expected, "{address} {name}");
    }
    assert!(!may_have_again(&world.state, world.me, NetworkId(99), own.addresses[0], ""));
}

/// If a running or stopped container has the reserved address, a request for the address must not wait for the event of
/// a new container.
#[test]
fn a_reserved_address_waits_for_its_name_until_a_container_has_it() {
    let mut world = World::new();
    let db: IpAddr = "10.9.0.7".parse().unwrap();
    let subnets = vec![WantedSubnet { cidr: "10.9.0.0/24".parse().unwrap(), gateway: None, ip_range: None }];
    let reservations = [("db".to_owned(), db)].into();
    let wanted = CreateNetwork { name: "web".to_owned(), subnets, reservations, ..CreateNetwork::default() };
    let web = network(world.ok(Command::CreateNetwork(wanted)));
    assert!(waits_for_name(&world.state, web.id, db));
    assert!(name_decides(&world.state, world.me, web.id, None), "a late event would give db a spare");
    world.hold(world.me, web.id, Some(db), "db").unwrap();
    let made = world.endpoint(world.me, web.id, db, "db-ep").unwrap();
    let endpoint = world.places(&made, "db", "db-id");
    assert!(!waits_for_name(&world.state, web.id, db), "the container runs");
    assert!(!name_decides(&world.state, world.me, web.id, None));
    world.stops(&endpoint);
    assert!(!waits_for_name(&world.state, web.id, db), "the container has stopped");
    assert!(!waits_for_name(&world.state, web.id, "10.9.0.8".parse().unwrap()), "the address is not reserved");
}

#[test]
fn a_released_address_is_cooling() {
    let mut world = World::new();
    let web = world.network("web");
    let [one, two] = ["c1", "c2"].map(|name| world.runs(world.me, &web, name));
    assert!(!is_cooling(&world.state, web.id, None));
    world.ends(&one);
    let lease = &world.state.leases[&(web.id, one.addresses[0])];
    assert!(matches!(lease.state, LeaseState::Cooling { .. }));
    let cooling = |address| is_cooling(&world.state, web.id, address);
    assert_eq!([None, Some(one.addresses[0]), Some(two.addresses[0])].map(cooling), [true, true, false]);
    assert!(!is_cooling(&world.state, NetworkId(99), None));
}

#[test]
fn a_network_is_left_over_with_stopped_containers_of_its_engine_alone() {
    let mut world = World::new();
    let web = world.network("web");
    let status = |world: &World| (is_left_over(&world.state, world.me, web.id), is_unused(&world.state, web.id));
    assert_eq!(status(&world), (true, true), "nobody is on the network");
    world.reported(world.me, &web, "w", &["c1"]);
    assert_eq!(status(&world), (true, false), "a container that never ran");
    let mine = world.runs(world.me, &web, "c1");
    assert_eq!(status(&world), (false, false));
    world.stops(&mine);
    assert_eq!(status(&world), (true, false));
    world.reported(world.other, &web, "x", &["c2"]);
    assert_eq!(status(&world), (false, false), "another engine has a container");
    world.reported(world.other, &web, "x", &[]);
    let others = world.runs(world.other, &web, "c2");
    world.stops(&others);
    assert_eq!(status(&world), (false, false), "another node has an endpoint");
}

#[test]
fn the_answer_has_only_what_the_engine_did_not_choose() {
    let mut world = World::new();
    let wanted = CreateNetwork { name: "web".to_owned(), ipv6: true, ..CreateNetwork::default() };
    let web = network(world.ok(Command::CreateNetwork(wanted)));
    let endpoint = world.runs(world.me, &web, "c1");
    let find = |family| endpoint.addresses.iter().copied().find(|address| Family::of(*address) == family).unwrap();
    let (v4, v6) = (find(Family::V4), find(Family::V6));
    let text = |address: IpAddr| {
        let subnet = web.subnets.iter().find(|subnet| subnet.cidr.contains(&address)).unwrap();
        format!("{address}/{}", subnet.cidr.prefix_len())
    };
    let (nothing, mac) = (String::new(), endpoint.mac.to_string());
    let all = Chosen { address: text(v4), address_ipv6: text(v6), mac };
    assert_eq!(chosen(&world.state, &endpoint, &[], None), all);
    assert_eq!(chosen(&world.state, &endpoint, &[v4], None), Chosen { address: nothing.clone(), ..all.clone() });
    assert_eq!(chosen(&world.state, &endpoint, &[v6], None), Chosen { address_ipv6: nothing.clone(), ..all.clone() });
    assert_eq!(chosen(&world.state, &endpoint, &[v4, v6], Some(endpoint.mac)), Chosen::default());
}

#[test]
fn only_the_address_of_a_stopped_container_on_another_node_may_be_released_soon() {
    let mut world = World::new();
    let network = world.network("app");
    let db = world.runs(world.other, &network, "db");
    let is_kept = |world: &World, me| is_kept_elsewhere(&world.state, me, network.id, db.addresses[0]);
    assert!(!is_kept(&world, world.me) && !is_idle(&world.state, network.id));
    world.stops(&db);
    assert!(is_idle(&world.state, network.id));
    assert!(is_kept(&world, world.me) && !is_kept(&world, world.other));
}

#[test]
fn a_stopped_container_keeps_its_address_for_a_request_with_its_name_or_its_address() {
    let mut world = World::new();
    let web = world.network("web");
    let [running, stopped, ended] = ["running", "stopped", "ended"].map(|name| world.runs(world.me, &web, name));
    world.stops(&stopped);
    let kept = Some(stopped.addresses[0]);

    for (address, name, expected) in [
        (kept, Some("ended"), kept),
        (None, Some("stopped"), kept),
        (None, Some("0123456789ab_stopped"), kept),
        (None, Some("ended"), Some(ended.addresses[0])),
        (Some(running.addresses[0]), None, None),
        (None, None, None),
    ] {
        let request = Request { family: Family::V4, address, name: name.map(str::to_owned), is_last_resort: false };
        let found = kept_address(&world.state, world.me, web.id, &request, |own| own.id == ended.id);
        assert_eq!(found, expected, "{request:?}");
    }
}

#[test]
fn a_request_waits_for_no_name_if_a_stopped_container_of_the_network_may_be_the_caller() {
    let mut world = World::new();
    let reservations = vec![("db".to_owned(), ip("10.9.0.7"))];
    let wanted = CreateNetwork { reservations, ..with_subnets("web", &["10.9.0.0/24"]) };
    let web = network(world.ok(Command::CreateNetwork(wanted)));
    let other = world.network("other");
    let on_web = world.runs(world.me, &web, "c1");
    let on_other = world.runs(world.me, &other, "c2");

    world.stops(&on_other);
    assert!(name_decides(&world.state, world.me, web.id, None));

    world.stops(&on_web);
    assert!(!name_decides(&world.state, world.me, web.id, None));
}

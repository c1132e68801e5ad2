//! Parsing of ids, and lookups by id and by name.

use super::*;
use crate::id::{ClusterId, TokenId};
use crate::object::EngineNetwork;

#[test]
fn an_id_has_a_fixed_number_of_hexadecimal_digits() {
    // The error quotes only the start of a long text, because the text may be a secret.
    let cases = [
        ("00000000000000ff", Ok(TokenId(255))),
        ("ff", Err("ff")),
        ("+0000000000000ff", Err("+0000000000000ff")),
        ("000000000000000ff", Err("0000…")),
    ];
    for (text, expected) in cases {
        assert_eq!(text.parse::<TokenId>().map_err(|error| error.text), expected.map_err(str::to_owned));
    }
    for (text, id) in [(format!("{:032}", 7), Some(ClusterId(7))), (format!("{:+032}", 7), None), ("7".into(), None)] {
        assert_eq!(text.parse().ok(), id, "{text}");
    }
}

#[test]
fn each_reason_is_parsed_from_its_text() {
    for reason in Reason::ALL {
        assert_eq!(reason.to_string().parse(), Ok(*reason));
    }
}

#[test]
fn nodes_and_networks_are_found_by_their_unique_properties() {
    let (world, web) = World::with_network();
    assert_eq!(world.state.node_with_raft_id(world.node(2).raft_id), Some(&world.node(2)));
    for (text, found) in [("web", Some(&web)), (&web.id.to_string(), Some(&web)), ("db", None)] {
        assert_eq!(world.state.find_network(text), found);
    }
    for (cidr, found) in [("10.0.0.0/24", Some(&web)), ("10.0.0.0/25", None)] {
        assert_eq!(world.state.network_with_subnet(on(cidr).cidr), found);
    }
}

#[test]
fn an_endpoint_is_found_by_name_alias_container_id_and_sandbox() {
    let (mut world, web) = World::with_network();
    let (aliases, container_id) = (vec!["DB".into()], Some("abcdef".into()));
    let endpoint = world.endpoint(CreateEndpoint { aliases, container_id, ..world.container(&web, 1, "c1") });
    for (text, by_name, by_id) in [("c1", 1, 0), ("db", 1, 0), ("abcdef", 1, 1), ("abc", 0, 1), ("aa", 0, 0)] {
        assert_eq!(world.state.endpoints_called(web.id, text).count(), by_name, "{text}");
        assert_eq!(world.state.endpoints_of_container(web.id, text).count(), by_id, "{text}");
    }
    assert!(endpoint.is_in(&endpoint.sandbox().unwrap().key) && !endpoint.is_in("other"));
}

#[test]
fn the_engine_id_of_an_endpoint_is_no_name() {
    let (mut world, web) = World::with_network();
    let engine_id = Some("0123456789abcdef".into());
    let endpoint = world.endpoint(CreateEndpoint { engine_id, ..world.container(&web, 1, "c1") });
    for (name, named) in [("c1", true), ("0123456789ab", false), ("0123456789abcdef", false)] {
        assert_eq!(Endpoint { name: name.into(), ..endpoint.clone() }.is_named(), named, "{name}");
    }
}

#[test]
fn a_network_is_found_by_at_least_twelve_digits_of_its_engine_id() {
    let (mut world, web) = World::with_network();
    let node = world.node(1).id;
    let copy = EngineNetwork { network: web.id, node, id: "abcdef0123456789".into(), containers: Vec::new() };
    world.ok(Command::ReportEngineNetwork(copy.clone()));

    assert_eq!(Vec::from_iter(world.state.engines_of_network(web.id)), [&copy]);
    for (text, found) in [("abcdef012345", Some(&web)), ("abcdef01234", None), ("abcdef01234f", None)] {
        assert_eq!(world.state.find_network(text), found, "{text}");
    }
}

#[test]
fn an_address_leads_to_its_holder_and_a_name_to_its_addresses() {
    let (mut world, _) = World::with_network();
    let db = world.network(CreateNetwork { reservations: vec![("vip".into(), ip("10.0.1.9"))], ..named("db") });
    let [running, removed] = ["c1", "c2"].map(|name| world.endpoint(world.container(&db, 1, name)));
    world.remove(&removed);

    let state = &world.state;
    assert_eq!(state.endpoint_with_address(db.id, running.addresses[0]), Some(&running));
    assert_eq!(state.endpoint_with_address(db.id, removed.addresses[0]), None);
    assert_eq!(["vip", "c1"].map(|name| state.has_reservation(db.id, name)), [true, false]);
    assert_eq!(["c1", "c2"].map(|name| state.has_released(db.id, removed.node, name)), [false, true]);
}

#[test]
fn the_next_egress_host_is_free_in_the_state_and_on_the_node() {
    let (mut world, web) = World::with_network();
    let endpoint = world.endpoint(world.container(&web, 1, "c1"));

    // The endpoint has host number 2.
    for (wanted, expected) in [(2, Ok(4)), (65_534, Ok(65_534)), (65_535, Err(Reason::EgressFull))] {
        let host = world.state.next_egress_host(&endpoint, wanted, &[3].into());
        assert_eq!(host.map_err(|rejection| rejection.reason), expected, "{wanted}");
    }
}

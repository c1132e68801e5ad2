//! Parsing of ids, and lookups by id and by name.

use super::*;
use crate::id::{ClusterId, TokenId};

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

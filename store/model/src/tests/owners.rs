//! Owners of endpoints.

use super::*;
use crate::owner::{Owner, Runtime};

#[test]
fn only_engines_move_interfaces_and_get_dns() {
    let owners = [Owner::Attach, Owner::Engine, Owner::Host];

    assert_eq!(owners.map(Owner::moves_interface), [false, true, false]);
    assert_eq!(owners.map(Owner::gets_dns), [false, true, false]);
}

#[test]
fn podman_has_stopped_containers_and_cni_has_none() {
    assert_eq!([Runtime::Podman, Runtime::Cni].map(Runtime::has_stopped_containers), [true, false]);
}

#[test]
fn an_endpoint_names_its_owner_and_the_program_for_its_container() {
    let (mut world, web) = World::with_network();
    let plain = world.endpoint(world.container(&web, 1, "c1"));

    for (owner, runtime, name, program) in [
        (Owner::Attach, None, "pontoon attach", None),
        (Owner::Host, None, "pontoond", None),
        (Owner::Engine, None, "Docker", Some("docker")),
        (Owner::Engine, Some(Runtime::Podman), "podman", Some("podman")),
        (Owner::Engine, Some(Runtime::Cni), "CNI", None),
    ] {
        let endpoint = Endpoint { stored_owner: Some(owner), runtime, ..plain.clone() };
        assert_eq!((endpoint.owner_name(), endpoint.engine_program()), (name, program));
    }
}

#[test]
fn a_row_has_a_stored_owner_or_an_engine() {
    let (mut world, web) = World::with_network();
    let plain = world.endpoint(world.container(&web, 1, "c1"));

    assert!(!plain.is_row());
    assert!(Endpoint { stored_owner: Some(Owner::Attach), ..plain.clone() }.is_row());
    assert!(Endpoint { engine_id: Some("e".into()), ..plain }.is_row());
}

//! Containers with service tables, and the namespaces whose flows a pass examines.

use super::scopes::{crowd, inputs, pass, settled};
use super::services::add_service;
use super::*;
use crate::dataplane::nft;
use crate::dataplane::object::Place;
use crate::reconcile::scope::Mark;

#[test]
fn a_running_container_with_a_port_is_a_client_once() {
    for (has_service, lacks_rules, ending, expected) in [
        (false, false, None, &[2][..]),
        (false, true, None, &[]),
        (false, false, Some(EndpointId(2)), &[]),
        (true, false, None, &[1, 2]),
    ] {
        let mut state = crowd(2);
        endpoint_mut(&mut state, 2).ports.push("0.0.0.0:53->53/udp".into());
        if has_service {
            add_service(&mut state, 1, &[]);
        }

        let mut own = ContainerFacts::default();
        own.backends.lacks_rules = lacks_rules;
        let inputs = inputs_with(&state, (&facts(), &own), ending.as_slice());
        assert_eq!(Vec::from_iter(inputs.clients().map(|(id, _)| id.0)), expected);
    }
}

#[test]
fn a_new_daemon_and_a_new_service_examine_flows_but_a_new_backend_does_not() {
    let mut state = crowd(2);
    let mut old = Inputs::default();
    add_service(&mut state, 1, &[2]);
    let mut kernel = settled(&inputs(&state, false));

    for (service, backends, examines) in [(1, &[2][..], true), (3, &[2], true), (3, &[2, 240], false)] {
        add_service(&mut state, service, backends);
        let new = inputs(&state, false);
        let places = pass(&mut kernel, &old, &new, []).flows.map(|flows| flows.places);

        let containers = [0, 1].map(|name| Place::Sandbox(sandbox(name)));
        assert_eq!(places, examines.then(|| containers.into()), "{service} {backends:?}");
        old = new;
    }
}

#[test]
fn clients_translate_the_former_addresses_of_containers_and_services() {
    let [of_container, of_service, present] = [98, 99, 103].map(|host| IpAddr::from([10, 0, 1, host]));
    let mut state = crowd(2);
    endpoint_mut(&mut state, 2).former_addresses.push(of_container);
    add_service(&mut state, 1, &[2]).former_addresses.push(of_service);

    let plan = pass(&mut Memory::default(), &Inputs::default(), &inputs(&state, false), [Mark::Everything]);
    let table = table_at(&plan.desired, &Key::Table(Place::Sandbox(sandbox(0)), nft::Family::Ip));
    assert_eq!(keys_in(table, "addresses"), ["10.0.1.98", "10.0.1.99", "10.0.1.103"]);

    let flows = plan.flows.unwrap();
    assert_eq!([of_container, of_service, present].map(|address| flows.is_former(address)), [true, true, false]);
}

//! The ports on the gateway bridge of containers with one interface.

use super::scopes::{inputs, pass};
use super::*;
use crate::reconcile::scope::Mark;

/// Returns the objects of a pass. The network of the container 12 may have the option, and that of 14 lacks it.
fn planned(kernel: &mut Memory, has_option: bool) -> Desired {
    let labels = [("pontoon.one-interface".into(), has_option.to_string())].into();
    let networks = [Network { labels, ..network(1, true, false) }, network(2, true, false)];
    let endpoints = vec![endpoint(12, &networks[0], 1, 12, Some(2)), endpoint(14, &networks[1], 1, 14, Some(3))];
    let state = state(networks.into(), endpoints);

    pass(kernel, &Inputs::default(), &inputs(&state, false), [Mark::Everything]).desired
}

/// Returns the kinds of the addresses and routes on an interface of a container.
fn settings_of(desired: &Desired, id: u64, interface: &str) -> BTreeSet<&'static str> {
    let settings = desired.objects.values().filter_map(|object| match object {
        Object::Address(own) => Some(("address", own.endpoint, &own.ifname)),
        Object::SubnetRoute(own) => Some(("subnet", own.endpoint, &own.ifname)),
        Object::Route(own) => Some(("default", own.endpoint, &own.ifname)),
        _ => None,
    });
    let own = settings.filter(|(_, endpoint, ifname)| *endpoint == Some(EndpointId(id)) && *ifname == interface);
    own.map(|(kind, ..)| kind).collect()
}

#[test]
fn an_outer_port_leaves_no_interface_in_the_container_and_is_offered_to_no_engine() {
    let usual = planned(&mut Memory::default(), false);
    assert_eq!(settings_of(&usual, 12, "eth9"), ["address", "default", "subnet"].into());

    let desired = planned(&mut Memory::default(), true);
    assert_eq!(veth_of(&desired, true, 12).peer, None);
    assert_eq!(settings_of(&desired, 12, "eth9"), [].into());
    assert_eq!(settings_of(&desired, 12, "eth1"), settings_of(&usual, 12, "eth1"));
    assert_eq!(settings_of(&desired, 14, "eth9"), settings_of(&usual, 14, "eth9"));
    assert_eq!(desired.offers().count(), 0);
}

#[test]
fn a_running_container_keeps_the_kind_of_its_port_when_the_option_changes() {
    for had_option in [false, true] {
        let mut kernel = Memory::default();
        planned(&mut kernel, had_option);

        assert_eq!(veth_of(&planned(&mut kernel, !had_option), true, 12).offer.is_some(), had_option);
    }
}

//! The ports on the gateway bridge of containers with one interface.

use super::scopes::{inputs, pass};
use super::*;
use crate::reconcile::scope::Mark;

/// Returns the objects of a pass, for a network with or without the option.
fn planned(kernel: &mut Memory, has_option: bool) -> Desired {
    let mut state = small_state();
    let labels = &mut state.networks.get_mut(&NetworkId(1)).unwrap().labels;
    labels.insert("pontoon.one-interface".into(), has_option.to_string());

    pass(kernel, &Inputs::default(), &inputs(&state, false), [Mark::Everything]).desired
}

/// Returns the kinds of the addresses and routes on an interface of the container 12.
fn settings_of(desired: &Desired, interface: &str) -> BTreeSet<&'static str> {
    let settings = desired.objects.values().filter_map(|object| match object {
        Object::Address(own) => Some(("address", own.endpoint, &own.ifname)),
        Object::SubnetRoute(own) => Some(("subnet", own.endpoint, &own.ifname)),
        Object::Route(own) => Some(("default", own.endpoint, &own.ifname)),
        _ => None,
    });
    let own = settings.filter(|(_, endpoint, ifname)| *endpoint == Some(EndpointId(12)) && *ifname == interface);
    own.map(|(kind, ..)| kind).collect()
}

#[test]
fn an_outer_port_leaves_no_interface_in_the_container_and_is_offered_to_no_engine() {
    let usual = planned(&mut Memory::default(), false);
    assert_eq!(settings_of(&usual, "eth9"), ["address", "default", "subnet"].into());

    let desired = planned(&mut Memory::default(), true);
    assert_eq!(veth_of(&desired, true, 12).peer, None);
    assert_eq!(settings_of(&desired, "eth9"), [].into());
    assert_eq!(settings_of(&desired, "eth1"), settings_of(&usual, "eth1"));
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

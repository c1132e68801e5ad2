//! Tests of the names, attributes and descriptions of desired objects.

use super::*;
use crate::containers::labels::keys::ALLOW_ROUTERS;
use crate::dataplane::probe;
use crate::guard::{Set, guard};

fn want_on(facts: &HostFacts) -> Desired {
    desired(&small_state(), ME, &KernelNames::default(), facts)
}

/// After an upgrade, the daemon recognizes its objects by these values.
#[test]
fn table_mark_and_group_derive_from_the_namespace() {
    for (netns, table, group) in [("pontoon", "pontoon", 0x2030_13ca), ("lab-1", "pontoon_lab_1", 0x4a49_bc9e)] {
        let names = KernelNames { netns: netns.into(), ..KernelNames::default() };
        assert_eq!((names.table(), names.mark(), names.group()), (table.into(), format!("pontoon:{netns}"), group));
    }
}

#[test]
fn sets_and_kinds_have_distinct_names() {
    assert_eq!(BTreeSet::from(Set::ALL.map(Set::name)).len(), Set::ALL.len());
    assert_eq!(BTreeSet::from(Kind::ALL.map(Kind::as_str)).len(), Kind::ALL.len());
}

#[test]
fn an_omitted_interface_takes_only_its_own_addresses_and_routes_along() {
    let mut omitted = want(&small_state()).objects;
    let rest = want(&small_state()).without_interfaces_of(&[EndpointId(11)].into());
    omitted.retain(|key, _| !rest.objects.contains_key(key));
    let kinds: Vec<Kind> = omitted.values().map(Object::kind).collect();
    assert_eq!(kinds, [Kind::Link, Kind::Address, Kind::Address, Kind::Route, Kind::Route]);
    for object in omitted.values() {
        assert!(object.to_string().contains("eth1"), "{object}");
        assert_eq!(object.sandbox(), Some(&sandbox(11)), "{object}");
    }
}

#[test]
fn ipv6_needs_an_address_and_an_mtu_of_1280() {
    for (dual, mtu, expected) in [(true, 1280, Ipv6::Static), (true, 1279, Ipv6::Off), (false, 1280, Ipv6::Off)] {
        let net = Network { mtu, ..network(1, dual, false) };
        let desired = want(&state(vec![net.clone()], vec![endpoint(2, &net, 1, 2, None)]));
        let Object::Veth(veth) = &desired.objects[&Key::Veth(false, EndpointId(2))] else { panic!("a veth") };
        assert_eq!(veth.peer.as_ref().unwrap().ipv6, expected, "{dual} {mtu}");
    }
}

#[test]
fn probes_use_the_last_vni_and_reach_each_other_node() {
    let (desired, vni) = (want(&state(vec![], vec![])), Vni::new(Vni::MAX).unwrap());
    let reached =
        [1, 2, 3].map(|node| desired.objects.contains_key(&Key::Fdb(vni, Transport::Plain, probe::mac(NodeId(node)))));
    assert_eq!(reached, [false, true, true]);
}

#[test]
fn a_note_lists_only_the_forgeries_that_occurred() {
    let notes = want_on(&HostFacts { forged: [("arp".into(), 0), ("mac".into(), 3)].into(), ..facts() }).notes;
    assert!(notes.concat().contains("frames of containers: mac 3;"), "{notes:?}");
}

#[test]
fn forwarding_concerns_only_the_families_of_the_gateway_bridge() {
    let facts = HostFacts { forwarding4: true, forwarding6: Forwarding6::Off, ..facts() };
    let forwarding = Key::Forwarding(Family::V4, KernelNames::default().gateway);
    for (subnet, forwards, notes) in [("172.18.0.0/16", true, 0), ("fd00:9::/64", false, 1)] {
        let mut state = small_state();
        state.nodes.insert(ME, node(1, &[subnet]));
        let desired = desired(&state, ME, &KernelNames::default(), &facts);
        assert_eq!((desired.objects.contains_key(&forwarding), desired.notes.len()), (forwards, notes), "{subnet}");
    }
}

#[test]
fn routers_need_the_label_with_the_value_true() {
    for (value, allowed) in [(None, false), (Some("false"), false), (Some("true"), true)] {
        let mut net = network(1, false, false);
        net.labels.extend(value.map(|value| (ALLOW_ROUTERS.to_owned(), value.to_owned())));
        let state = state(vec![net.clone()], vec![endpoint(2, &net, 1, 2, None)]);
        let guard = guard(&state, ME, &KernelNames::default()).unwrap();
        assert_eq!(guard.elements.iter().any(|(set, _)| *set == Set::Routers), allowed, "{value:?}");
    }
}

#[test]
fn a_firewall_tells_new_networks_from_other_changes() {
    let old = want(&small_state()).firewall().unwrap().clone();
    let mut new = old.clone();
    new.vnis.insert(9);
    new.cluster_vnis.insert(9);
    assert!(old.differs_in_networks_only(&new));
    new.members.clear();
    assert!(!old.differs_in_networks_only(&new));
}

#[test]
fn a_description_names_the_damage() {
    let mut objects = want_on(&HostFacts { docker_user: true, ..facts() }).objects;
    let Some(Object::DockerUser(rules)) = objects.get_mut(&Key::DockerUser) else { panic!("rules") };
    rules.complete = false;
    assert_eq!(rules.to_string(), "rules for pontoon_gw in FORWARD (incomplete)");
    let Some(Object::Veth(veth)) = objects.get_mut(&Key::Veth(false, EndpointId(11))) else { panic!("a veth") };
    veth.peer.as_mut().unwrap().ipv6 = Ipv6::Obedient;
    assert!(veth.to_string().contains("accepting router advertisements"), "{veth}");
}

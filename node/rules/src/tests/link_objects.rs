//! Objects for a host link, on its host and in the containers behind the link.

use pontoon_model::host_link::{Exposure, HostLink};
use pontoon_model::object::{Placement, Sandbox};

use super::scopes::{crowd, selected};
use super::services::add_service;
use super::*;
use crate::dataplane::nft;
use crate::dataplane::object::{LinkRoute, Place, SubnetRoute};
use crate::reconcile::scope::Mark;

const LINK: EndpointId = EndpointId(0xe0);
const LINK_NAME: &str = "ptb3fah10001";

/// Purpose of a host link.
#[derive(Debug, Clone, Copy)]
pub(super) enum Purpose {
    /// The host's own processes.
    Exposed,
    /// The clients of `--route-for`.
    Routed,
    /// A published port, which leads to port 80 of endpoint 2.
    Port(&'static str),
}

/// Gives this host a link to the first network.
pub(super) fn with_link(mut state: State, purpose: Purpose) -> State {
    let network = NetworkId(1);
    let mut link =
        HostLink { network, node: ME, endpoint: LINK, number: 1, exposure: None, open: [].into(), taken: [].into() };
    match purpose {
        Purpose::Exposed => link.exposure = Some(Exposure::default()),
        Purpose::Routed => link.exposure.get_or_insert_default().route_for.push("192.0.2.0/24".parse().unwrap()),
        Purpose::Port(port) => {
            add_service(&mut state, 2, &[2]).published[0].port = port.parse().unwrap();
            link.open.insert(port.parse().unwrap());
        }
    }

    let placement = Some(Placement { sandbox: Sandbox::host(), ifname: "link".into() });
    let host = Endpoint { placement, ..endpoint(LINK.0, &state.networks[&network], 1, 0, None) };
    state.endpoints.insert(LINK, host);
    state.host_links.insert((network, ME), link);
    state.reindex();
    state
}

#[test]
fn a_link_forwards_only_for_outside_clients_and_only_in_the_last_steps() {
    for (purpose, forwards) in [(Purpose::Exposed, false), (Purpose::Routed, true), (Purpose::Port("53/udp"), true)] {
        let desired = want(&with_link(crowd(2), purpose));
        let last = plan(&desired, &Observed::default()).pop().unwrap();

        assert_eq!(last.object().key() == Key::Forwarding(Family::V6, LINK_NAME.into()), forwards, "{purpose:?}");
        assert_eq!(desired.firewall().unwrap().links.as_deref(), Some("ptb3fah*"));
        assert!(table_at(&desired, &Key::Guard).additions("t").contains(r#""ve0" : goto from_host"#));
    }
}

#[test]
fn outside_clients_get_return_paths_only_in_the_containers_that_they_reach() {
    for (purpose, reached, targets, has_udp) in [
        (Purpose::Routed, [true, true], &[][..], true),
        (Purpose::Port("53/udp"), [false, true], &["10.0.1.4 17 80"], true),
        (Purpose::Port("53/tcp"), [false, true], &["10.0.1.4 6 80"], false),
    ] {
        let desired = want(&with_link(crowd(2), purpose));
        let has_path = |name| desired.objects.contains_key(&Key::ReturnPath(sandbox(name), Family::V4, 0x5054_0001));
        let backend = table_at(&desired, &Key::Table(Place::Sandbox(sandbox(1)), nft::Family::Ip));

        assert_eq!([0, 1].map(has_path), reached, "{purpose:?}");
        assert_eq!(keys_in(backend, "targets"), targets, "{purpose:?}");
        assert_eq!(backend.rules.contains("@asked0"), has_udp, "{purpose:?}");
    }
}

#[test]
fn a_host_serves_a_free_port_in_each_family_that_the_host_forwards() {
    let state = with_link(crowd(2), Purpose::Port("53/udp"));

    for (forwarding6, taken, served, notes) in [
        (Forwarding6::On, "54/udp", [true, true], &[][..]),
        (Forwarding6::On, "53/udp", [false, false], &[]),
        (
            Forwarding6::Off,
            "54/udp",
            [true, false],
            &["to the outside over IPv6", "cannot reach network net1 over IPv6"],
        ),
    ] {
        let own = ContainerFacts { taken: [taken.parse().unwrap()].into(), ..ContainerFacts::default() };
        let inputs = inputs_with(&state, (&HostFacts { forwarding6, ..facts() }, &own), &[]);
        let desired = selected(&inputs, &inputs, Mark::Host);
        let serves = |family| keys_in(table_at(&desired, &Key::Table(Place::Host, family)), "udp_ports") == ["53"];

        assert_eq!([nft::Family::Ip, nft::Family::Ip6].map(serves), served, "{forwarding6:?} {taken}");
        contain(&desired.notes, notes);
    }
}

#[test]
fn outside_clients_wait_only_for_an_engine_with_a_network_of_the_cluster() {
    for (purpose, awaits_engine, has_network, waits) in [
        (Purpose::Port("53/udp"), true, true, true),
        (Purpose::Routed, true, true, true),
        (Purpose::Exposed, true, true, false),
        (Purpose::Routed, false, true, false),
        (Purpose::Routed, true, false, false),
    ] {
        let mut state = with_link(crowd(0), purpose);
        if has_network {
            add_engine_network(&mut state);
        }

        let notes = want_with(&state, &HostFacts { awaits_engine, ..facts() }).notes.concat();
        assert_eq!(notes.contains("wait for Docker"), waits, "{purpose:?} {awaits_engine} {has_network}");
    }
}

#[test]
fn a_link_with_a_port_has_a_route_for_each_usable_address() {
    for (purpose, mtu, ending, expected) in [
        (Purpose::Port("53/udp"), 1280, None, [true, true]),
        (Purpose::Port("53/udp"), 1279, None, [true, false]),
        (Purpose::Port("53/udp"), 1280, Some(LINK), [false, false]),
        (Purpose::Routed, 1280, None, [false, false]),
    ] {
        let mut state = with_link(crowd(0), purpose);
        state.networks.values_mut().for_each(|network| network.mtu = mtu);
        let inputs = inputs_with(&state, (&facts(), &ContainerFacts::default()), ending.as_slice());

        let objects = selected(&inputs, &inputs, Mark::Host).objects;
        let has_route = |subnet: &str| objects.contains_key(&Key::LinkRoute(subnet.parse().unwrap()));
        assert_eq!(["10.0.1.0/24", "fd00:1::/64"].map(has_route), expected, "{purpose:?} {mtu} {ending:?}");
    }
}

#[test]
fn the_main_route_of_a_link_ends_after_the_route_for_its_ports_begins() {
    let subnet = "10.0.1.0/24".parse().unwrap();

    for (sandbox, published, is_replaced, position) in [
        (Sandbox::host(), "10.0.1.0/24", false, 1),
        (Sandbox::host(), "10.0.1.0/24", true, 0),
        (Sandbox::host(), "10.0.2.0/24", false, 0),
        (sandbox(1), "10.0.1.0/24", false, 0),
    ] {
        let place = Place::Sandbox(sandbox);
        let route = SubnetRoute { place, ifname: LINK_NAME.into(), subnet, source: None, endpoint: Some(LINK) };
        let mut observed = Observed::default();
        observed.insert(Object::SubnetRoute(route.clone()));

        let mut desired = Desired::default();
        desired.insert(Object::LinkRoute(LinkRoute { subnet: published.parse().unwrap(), interface: None }));
        if is_replaced {
            desired.insert(Object::SubnetRoute(SubnetRoute { source: Some([10, 0, 1, 9].into()), ..route.clone() }));
        }

        assert_eq!(plan(&desired, &observed)[position], Step::Remove(Object::SubnetRoute(route)));
    }
}

#[test]
fn a_link_without_ipv6_needs_no_forwarding_of_ipv6() {
    let state = with_link(state(vec![network(1, false, false)], Vec::new()), Purpose::Routed);

    assert_eq!(want_with(&state, &HostFacts { forwarding6: Forwarding6::Off, ..facts() }).notes, [""; 0]);
}

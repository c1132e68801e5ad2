//! Containers that switch IPv6 off.

use super::link_objects::{Purpose, with_link};
use super::scopes::inputs;
use super::*;
use crate::reconcile::scope::Mark;

fn of_docker(id: u64, network: &Network) -> Endpoint {
    Endpoint { engine_id: Some(format!("e{id}")), ..endpoint(id, network, 1, id, None) }
}

/// Returns the objects of a state, after a container has set the IPv6 mode and the MTU of an interface of endpoint 2.
fn observed_with(state: &State, is_egress: bool, ipv6: Ipv6, mtu: u32) -> Observed {
    let desired = want(state);
    let mut veth = veth_of(&desired, is_egress, 2).clone();
    let peer = veth.peer.as_mut().unwrap();
    peer.ipv6 = ipv6;
    peer.mtu = mtu;

    let mut observed = Observed { objects: desired.objects, ..Observed::default() };
    observed.insert(Object::Veth(Box::new(veth)));
    observed
}

/// Returns the objects that a pass no longer desires, after endpoint 2 has switched IPv6 off on an interface.
fn omitted(state: &State, is_egress: bool) -> Vec<String> {
    let observed = observed_with(state, is_egress, Ipv6::Off, 1450);
    let inputs = inputs(state, false);
    let desired = inputs.plan(&inputs, [Mark::Everything].into(), |_| Ok::<_, ()>(observed.clone())).unwrap().desired;
    assert_eq!(veth_of(&desired, is_egress, 2).peer.as_ref().unwrap().ipv6, Ipv6::Off);

    observed.objects.values().filter(|own| !desired.objects.contains_key(&own.key())).map(Object::to_string).collect()
}

#[test]
fn only_a_changed_switch_of_an_engines_container_with_ipv6_is_reported() {
    let networks = [network(1, true, false), network(2, false, false)];
    let on = of_docker(2, &networks[0]);
    let off = Endpoint { ipv6_off: true, ..on.clone() };

    for (own, ipv6, mtu, expected) in [
        (&on, Ipv6::Off, 1280, Some(true)),
        (&on, Ipv6::Off, 1279, None),
        (&on, Ipv6::Static, 1280, None),
        (&off, Ipv6::Static, 1280, Some(false)),
        (&off, Ipv6::Off, 1280, None),
        (&of_docker(2, &networks[1]), Ipv6::Off, 1280, None),
        (&endpoint(2, &networks[0], 1, 2, None), Ipv6::Off, 1280, None),
    ] {
        let state = state(networks.to_vec(), vec![own.clone()]);
        let changed = inputs(&state, false).changed_ipv6_switches(&observed_with(&state, false, ipv6, mtu));

        assert_eq!(changed.get(&own.id).copied(), expected, "{ipv6:?} {mtu} {own:?}");
    }
}

#[test]
fn a_container_of_docker_loses_only_its_own_ipv6_objects() {
    let net = network(1, true, false);
    let state = with_link(state(vec![net.clone()], vec![of_docker(2, &net), of_docker(4, &net)]), Purpose::Routed);
    let address = "address fd00:1:2:3:0:1200:0:2/64 of pontoon6 in /run/netns/c2";
    let route = "route to fd00:1:2:3::/64 dev pontoon6 in /run/netns/c2";
    let default_route = "default route via fd00:1:2:3::1 dev pontoon6 in /run/netns/c2";

    contain(&omitted(&state, true), &[address, route, default_route]);

    let expected = [
        "peer pontoon6 in /run/netns/c2",
        "address fd00:1::4/64 of eth1 in /run/netns/c2",
        address,
        "route to fd00:1::/64 dev eth1 in /run/netns/c2",
        route,
        default_route,
        "return path 0x50540001 in /run/netns/c2 (via fd00:1::e2)",
        "station 12:00:00:00:00:02",
    ];
    contain(&omitted(&state, false), &expected);
}

#[test]
fn a_container_of_podman_keeps_its_way_out_for_ipv4() {
    let net = network(1, true, false);
    let rows = vec![runtimes::row(2, &net, 2, &[]), runtimes::row(4, &net, 4, &[])];

    let expected = [
        "address fd00:1::4/64 of eth1 in /run/netns/c2",
        "address fd00:1:2:3::2/64 of pontoon0 in /run/netns/c2",
        "route to fd00:1::/64 dev eth1 in /run/netns/c2",
        "route to fd00:1:2:3::/64 dev pontoon0 in /run/netns/c2",
        "default route via fd00:1:2:3::1 dev pontoon0 in /run/netns/c2 (metric 2048)",
    ];
    assert_eq!(omitted(&state(vec![net], rows), false), expected);
}

//! Tests of containers' routes after changes by other programs.

use super::*;
use crate::dataplane::object::{Place, Route};

/// Returns the steps for a container with an egress interface, after `change` has altered the observed objects.
fn steps_with(change: impl FnOnce(&mut Observed)) -> Vec<String> {
    let net = network(1, false, false);
    let desired = want(&state(vec![net.clone()], vec![endpoint(2, &net, 1, 2, Some(2))]));
    let mut observed = Observed { objects: desired.objects.clone(), ..Observed::default() };
    change(&mut observed);
    texts(&plan(&desired, &observed))
}

fn route(family: Family, metric: u32, ifname: &str, gateway: &str) -> Route {
    let gateway = Some(gateway.parse().unwrap());
    let endpoint = (ifname == "eth9").then_some(EndpointId(2));
    Route { sandbox: sandbox(2), family, metric, ifname: ifname.into(), gateway, foreign: true, endpoint }
}

fn without_default(observed: &mut Observed, family: Family) {
    observed.objects.retain(|_, object| !matches!(object, Object::Route(route) if route.family == family));
}

#[test]
fn a_default_route_of_the_containers_own_is_left_alone() {
    let own = [
        route(Family::V6, 1024, "eth9", "fd00:1:2:3::99"),
        route(Family::V6, 512, "eth9", "fd00:1:2:3::99"),
        route(Family::V6, 1024, "tun0", "fd00:9::1"),
        route(Family::V4, 77, "eth9", "172.18.0.99"),
        route(Family::V4, 77, "tun0", "192.168.9.1"),
    ];
    for own in own {
        let text = Object::Route(own.clone()).to_string();
        let steps = steps_with(|observed| observed.insert(Object::Route(own)));
        assert!(steps.is_empty(), "{text}: {steps:#?}");
    }
}

/// The kernel refuses a conflicting default route with "File exists".
#[test]
fn a_default_route_in_the_place_of_ours_is_replaced_on_our_interface_and_stays_on_another() {
    let (right4, right6) =
        ("default route via 172.18.0.1 dev eth9 in /run/netns/c2", "default route via fd00:1:2:3::1");
    type Row<'a> = (Family, Route, &'a [&'a str]);
    let table: [Row; 6] = [
        (Family::V4, route(Family::V4, 0, "eth9", "172.18.0.99"), &["change default route via 172.18.0.99", right4]),
        (Family::V4, route(Family::V4, 0, "tun0", "192.168.9.1"), &[]),
        (Family::V4, route(Family::V4, 77, "tun0", "192.168.9.1"), &["create", right4]),
        (
            Family::V6,
            route(Family::V6, 1024, "eth9", "fd00:1:2:3::99"),
            &["change default route via fd00:1:2:3::99", right6],
        ),
        (Family::V6, route(Family::V6, 1024, "tun0", "fd00:9::1"), &[]),
        (Family::V6, route(Family::V6, 9, "eth9", "fd00:1:2:3::99"), &["create", right6]),
    ];
    for (family, in_place, expected) in table {
        let text = Object::Route(in_place.clone()).to_string();
        let steps = steps_with(|observed| {
            without_default(observed, family);
            observed.insert(Object::Route(in_place));
        });
        assert_eq!(steps.len(), usize::from(!expected.is_empty()), "{text}: {steps:#?}");
        assert!(expected.iter().all(|part| steps[0].contains(part)), "{text}: {steps:#?}");
    }
}

#[test]
fn a_stale_route_is_removed_with_its_observed_metric_and_next_hop() {
    let steps = steps_with(|observed| {
        let stale = Route { foreign: false, ..route(Family::V6, 512, "eth9", "fd00:1:2:3::99") };
        observed.insert(Object::Route(stale));
    });
    assert_eq!(steps, ["remove default route via fd00:1:2:3::99 dev eth9 in /run/netns/c2 (metric 512)"]);
}

/// `ip route flush dev eth1` also removes the route to the subnet. The default route requires this route.
#[test]
fn the_route_to_a_subnet_is_made_before_the_default_route() {
    let steps = steps_with(|observed| {
        let inside = |place: &Place| *place == Place::Sandbox(sandbox(2));
        observed.objects.retain(|_, object| match object {
            Object::SubnetRoute(route) => !inside(&route.place),
            Object::Route(_) => false,
            _ => true,
        });
    });
    let expected = [
        "create route to 10.0.1.0/24 dev eth1 in /run/netns/c2 (source 10.0.1.4)",
        "create route to 172.18.0.0/16 dev eth9 in /run/netns/c2 (source 172.18.0.2)",
        "create route to fd00:1:2:3::/64 dev eth9 in /run/netns/c2",
        "create default route via 172.18.0.1 dev eth9 in /run/netns/c2",
        "create default route via fd00:1:2:3::1 dev eth9 in /run/netns/c2",
    ];
    assert_eq!(steps, expected);
}

/// The kernel has no IPv6 on an interface with an MTU below 1280.
#[test]
fn below_an_mtu_of_1280_no_ipv6_is_asked_for() {
    let mut net = network(1, false, false);
    net.mtu = 1229;
    let state = state(vec![net.clone()], vec![endpoint(2, &net, 1, 2, Some(2))]);
    let at = |underlay_mtu| desired(&state, ME, &KernelNames::default(), &HostFacts { underlay_mtu, ..facts() });
    let v6 = |desired: &Desired| {
        let of = |object: &&Object| match object {
            Object::Address(address) => address.address.addr().is_ipv6(),
            Object::SubnetRoute(route) => route.subnet.addr().is_ipv6(),
            Object::Route(route) => route.family == Family::V6,
            _ => false,
        };
        desired.objects.values().filter(of).count()
    };
    assert_eq!((v6(&at(1280)), at(1280).notes.len()), (5, 0));
    assert_eq!((v6(&at(1279)), at(1279).notes.len()), (0, 2), "{:?}", at(1279).notes);
    assert!(at(1279).notes[0].contains("1279") && at(1279).notes[0].contains("raise"), "{:?}", at(1279).notes);
}

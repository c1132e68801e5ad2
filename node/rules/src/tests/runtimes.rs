//! The way out and the ports of the containers of podman and CNI.

use pontoon_model::object::HostRoute;
use pontoon_model::owner::Runtime;

use super::*;
use crate::dataplane::egress::interfaces;
use crate::dataplane::runtime_ports::{KEY, RuntimePorts};

/// Returns the row of a container whose sandbox and whose host on the gateway bridge have the number `host`.
fn row(id: u64, network: &Network, host: u32, ports: &[&str]) -> Endpoint {
    Endpoint {
        state: EndpointState::Active,
        engine_id: Some(format!("e{id}")),
        runtime: Some(Runtime::Podman),
        egress_host: Some(host),
        ports: ports.iter().map(ToString::to_string).collect(),
        ..endpoint(id, network, 1, host.into(), None)
    }
}

/// Returns a state with one container for each port, on a network without IPv6.
fn with_ports(ports: &[&str]) -> State {
    let net = network(1, false, false);
    let rows = ports.iter().zip(2_u32..).map(|(port, host)| row(host.into(), &net, host, &[port])).collect();
    state(vec![net], rows)
}

fn addresses(state: &State, facts: &HostFacts) -> Vec<String> {
    let all = interfaces(state, &state.nodes[&ME], facts);
    all.iter().flat_map(|own| own.addresses.values().map(ToString::to_string)).collect()
}

#[test]
fn a_further_network_keeps_the_way_out_and_can_add_ipv6() {
    let networks = vec![network(1, false, false), network(2, true, false)];
    let rows = vec![row(9, &networks[0], 2, &[]), row(3, &networks[1], 2, &[])];
    let one = state(networks.clone(), rows[..1].to_vec());
    let both = state(networks, rows);

    assert_eq!(addresses(&one, &facts()), ["172.18.0.2"]);
    assert_eq!(addresses(&both, &facts()), ["172.18.0.2", "fd00:1:2:3::2"]);
    assert_eq!(addresses(&both, &HostFacts { forwarding6: Forwarding6::Off, ..facts() }), ["172.18.0.2"]);

    let mut kernel = Memory::default();
    settle(&mut kernel, &want(&one));
    let steps = settle(&mut kernel, &want(&both));
    assert!(steps.iter().all(|step| step.target().is_some()), "{:#?}", texts(&steps));

    let route = Key::Route(sandbox(2), Family::V4, 1024, "pontoon0".into(), "172.18.0.1".parse().ok());
    assert!(kernel.objects.contains_key(&route) && !kernel.objects.contains_key(&KEY));
}

#[test]
fn the_gateway_bridge_gets_a_free_subnet_without_a_report() {
    let mut state = with_ports(&["0.0.0.0:80->80/tcp"]);
    let routes = vec![HostRoute { destination: "172.18.0.0/16".parse().unwrap(), device: "br-1".into() }];
    assert_eq!(addresses(&state, &HostFacts { routes, ..facts() }), ["172.19.0.2"]);

    state.nodes.get_mut(&ME).unwrap().egress_subnets.clear();
    assert_eq!(addresses(&state, &facts()), ["172.18.0.2"]);
}

#[test]
fn only_a_long_range_changes_the_rules() {
    let table = |more: &str| match want(&with_ports(&["0.0.0.0:80->80/tcp", more])).objects.remove(&KEY) {
        Some(Object::Table(table)) => table,
        other => panic!("{other:?}"),
    };
    let short = table("127.0.0.1:53-54->53-54/udp");
    let shifted = table("0.0.0.0:1000-1199->2000-2199/udp");
    let long = table("0.0.0.0:10000-20000->10000-20000/udp");

    assert_eq!(short.without_elements(), shifted.without_elements());
    assert_eq!([&short, &shifted, &long].map(|table| table.elements.len()), [6, 402, 2]);
    assert!(long.rules.contains("udp dport 10000-20000 dnat ip to 172.18.0.3"), "{}", long.rules);
}

#[test]
fn a_port_without_its_family_has_a_note() {
    let net = network(1, false, false);
    let notes = |ports: &[&str]| want(&state(vec![net.clone()], vec![row(2, &net, 2, ports)])).notes.concat();

    assert_eq!(notes(&["0.0.0.0:80->80/tcp", "[::]:80->80/tcp"]), "");
    assert!(notes(&["[::]:80->80/tcp"]).contains("needs IPv6"));
}

#[test]
fn a_port_of_the_bridge_stays_isolated_without_the_table_for_frames() {
    let state = with_ports(&["0.0.0.0:80->80/tcp"]);
    let is_isolated = |facts: HostFacts| interfaces(&state, &state.nodes[&ME], &facts)[0].isolated;

    assert!(!is_isolated(facts()));
    assert!(is_isolated(HostFacts { unguarded: Some("no module".into()), ..facts() }));
}

#[test]
fn a_flow_is_stale_if_it_misses_the_container_of_its_port() {
    let state = with_ports(&["0.0.0.0:53->5353/udp"]);
    let present = RuntimePorts::of(&interfaces(&state, &state.nodes[&ME], &facts()));
    let mut ended = RuntimePorts::default();
    ended.follow(present.clone());

    for (called, reached, expected) in [
        ("192.0.2.1", "172.18.0.2:5353", [false, true]),
        ("192.0.2.1", "172.18.0.2:53", [true, true]),
        ("192.0.2.1", "172.18.0.3:5353", [true, true]),
        ("192.0.2.1", "192.0.2.1:53", [true, false]),
        ("172.18.0.1", "172.18.0.1:53", [true, false]),
        ("192.0.2.1", "10.88.0.2:5353", [false, false]),
        ("192.0.2.9", "192.0.2.9:53", [false, false]),
    ] {
        let local = [IpAddr::from([192, 0, 2, 1])];
        let is_stale = |ports: &RuntimePorts| {
            ports.is_stale(called.parse().unwrap(), "53/udp".parse().unwrap(), reached.parse().unwrap(), &local)
        };
        assert_eq!([&present, &ended].map(is_stale), expected, "{called} to {reached}");
    }
}

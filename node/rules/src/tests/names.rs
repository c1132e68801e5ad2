//! Tests of the names of containers.

use pontoon_model::container::{Health, HealthAndPorts};
use pontoon_model::id::{Epoch, NetworkId};
use pontoon_model::object::{Lease, LeaseState, NodeState};
use pontoon_model::port::Protocol;

use super::*;
use crate::features::dns::{Directory, addresses, aliases, placed};

#[test]
fn only_containers_of_the_local_engine_get_a_resolver() {
    let net = network(1, false, false);
    let of_engine = |id, node| Endpoint { engine_id: Some(format!("e{id}")), ..endpoint(id, &net, node, id, None) };
    let state = state(vec![net.clone()], vec![of_engine(1, 1), of_engine(2, 2), endpoint(3, &net, 1, 3, None)]);
    assert_eq!(placed(&state, ME), [("/run/netns/c1", [EndpointId(1)].into())].into());
}

#[test]
fn an_alias_may_end_with_the_name_of_its_network() {
    let (state, id) = (small_state(), EndpointId(11));
    assert_eq!(aliases(&state, &[id].into(), "db.net1"), [(id, "db.net1"), (id, "db")]);
    assert_eq!(aliases(&state, &[id].into(), "db.net2"), [(id, "db.net2")]);
}

#[test]
fn twelve_hexadecimal_digits_of_an_id_name_a_container() {
    let (net, ended) = (network(1, false, false), BTreeSet::new());
    let container = Endpoint { container_id: Some("0123456789abcxyz".into()), ..endpoint(1, &net, 1, 1, None) };
    let state = state(vec![net.clone()], vec![container]);
    for (name, found) in [("0123456789a", 0), ("0123456789ab", 1), ("0123456789abc", 1), ("0123456789abcx", 0)] {
        assert_eq!(Directory::of_network(&state, &net, &ended).called(name).len(), found, "{name}");
    }
}

#[test]
fn a_name_and_an_address_resolve_until_the_container_ends() {
    let (mut state, network, id) = (small_state(), NetworkId(1), EndpointId(12));
    let address = IpAddr::from([10, 0, 1, 14]);
    let lease = Lease {
        network,
        address,
        epoch: Epoch(1),
        state: LeaseState::Active,
        endpoint: Some(id),
        node: Some(ME),
        name: "c12".into(),
        since: state.clock,
        reserved_for: None,
        previous: Vec::new(),
    };
    state.leases.insert((network, address), lease);
    let resolve = |ended: BTreeSet<EndpointId>| {
        let directory = Directory::of_container(&state, &[EndpointId(11)].into(), &ended);
        (addresses(&directory.called("c12"), Family::V4), directory.name_at(address))
    };
    assert_eq!(resolve([].into()), (vec![address], Some("c12.net1".into())));
    assert_eq!(resolve([id].into()), (vec![], None));
}

/// Returns a state with containers that share the alias `web`. The ids of their endpoints begin at 1.
fn replicas(services: impl IntoIterator<Item = HealthAndPorts>) -> State {
    let net = network(1, false, false);
    let replica = |(id, service)| Endpoint { service, aliases: vec!["web".into()], ..endpoint(id, &net, 1, id, None) };
    state(vec![net.clone()], (1..).zip(services).map(replica).collect())
}

#[test]
fn a_name_leads_to_its_healthiest_containers() {
    let [healthy, starting, unhealthy] = [Health::Healthy, Health::Starting, Health::Unhealthy].map(Some);
    for (health, expected) in [
        ([healthy, unhealthy, None], &[1, 3][..]),
        ([starting, healthy, unhealthy], &[2]),
        ([unhealthy, unhealthy, starting], &[3]),
        ([unhealthy; 3], &[1, 2, 3]),
    ] {
        let (state, ended) =
            (replicas(health.map(|health| HealthAndPorts { health, ports: [].into() })), BTreeSet::new());
        let found = Directory::of_container(&state, &[EndpointId(1)].into(), &ended).serving("web");
        assert_eq!(found.iter().map(|endpoint| endpoint.id.0).collect::<Vec<_>>(), expected, "{health:?}");
    }
}

#[test]
fn a_service_query_selects_ports() {
    use Protocol::{Tcp, Udp};
    let ended = BTreeSet::new();
    let state = replicas([
        HealthAndPorts { health: None, ports: [(Tcp, 53), (Tcp, 80), (Udp, 53)].into() },
        HealthAndPorts { health: Some(Health::Unhealthy), ports: [(Tcp, 80), (Tcp, 81)].into() },
    ]);
    for (query, expected) in [
        ("web", &[(1, 53), (1, 80)][..]),
        ("_http._tcp.web.net1", &[(1, 80)]),
        ("_53._udp.web", &[(1, 53)]),
        ("_81._tcp.web", &[(2, 81)]),
        ("_80._udp.web", &[]),
        ("_80._sctp.web", &[]),
        ("_matrix._tcp.web", &[]),
    ] {
        let found = Directory::of_container(&state, &[EndpointId(1)].into(), &ended).services(query);
        assert_eq!(
            found.iter().map(|(endpoint, port)| (endpoint.id.0, *port)).collect::<Vec<_>>(),
            expected,
            "{query}"
        );
    }
}

#[test]
fn a_container_on_a_node_that_is_down_hides_no_other() {
    let mut state = replicas([None, Some(Health::Starting)].map(|health| HealthAndPorts { health, ports: [].into() }));
    state.endpoints.get_mut(&EndpointId(1)).unwrap().node = NodeId(2);
    state.nodes.get_mut(&NodeId(2)).unwrap().state = NodeState::Down;
    assert_eq!(Directory::of_container(&state, &[EndpointId(2)].into(), &BTreeSet::new()).serving("web").len(), 2);
}

//! Tests of the names of containers.

use pontoon_model::container::{Health, HealthAndPorts};
use pontoon_model::fixtures::world::ip;
use pontoon_model::id::{Epoch, MovableId, NetworkId, ServiceId};
use pontoon_model::movable::MovableAddress;
use pontoon_model::object::{Lease, LeaseState, NodeState};
use pontoon_model::port::Protocol;
use pontoon_model::selector::Selector;
use pontoon_model::service::VirtualService;

use super::*;
use crate::containers::facts::ContainerFacts;
use crate::features::dns::{Directory, addresses, aliases, awaits_name, domain, placed};

static NONE_ENDED: BTreeSet<EndpointId> = BTreeSet::new();

/// Returns the directory of the container with this endpoint.
fn directory_of(state: &State, client: u64) -> Directory<'_> {
    Directory::of_container(state, &[EndpointId(client)].into(), &NONE_ENDED)
}

/// Returns the small state with leases, after a change of `c13`. That container has 10.0.1.15 on another node.
fn leased(change: impl FnOnce(&mut Endpoint)) -> State {
    let mut state = small_state();
    change(state.endpoints.get_mut(&EndpointId(13)).unwrap());

    for holder in state.endpoints.values() {
        for address in &holder.addresses {
            let lease = Lease {
                network: holder.network,
                address: *address,
                epoch: Epoch(1),
                state: LeaseState::Active,
                endpoint: Some(holder.id),
                node: Some(holder.node),
                name: holder.name.clone(),
                since: state.clock,
                reserved_for: None,
                previous: Vec::new(),
            };
            state.leases.insert((holder.network, *address), lease);
        }
    }
    state.reindex();
    state
}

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
    let state = leased(|_| {});
    let id = EndpointId(12);
    let address = ip("10.0.1.14");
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

#[test]
fn the_domain_of_a_network_has_only_plain_characters() {
    let net = Network { name: "My_shop.v2+ü".into(), ..network(1, false, false) };
    assert_eq!(domain(&net), "my_shop.v2--.pontoon.internal");
}

#[test]
fn only_a_starting_container_of_another_node_awaits_its_name() {
    let awaits = |state: &State, me| awaits_name(state, me, &[EndpointId(11)].into(), ip("10.0.1.15"));
    assert!(!awaits(&leased(|_| {}), ME));

    let mut state = leased(|holder| holder.placement = None);
    assert!(awaits(&state, ME));
    assert!(!awaits(&state, NodeId(2)));

    state.endpoints.get_mut(&EndpointId(13)).unwrap().state = EndpointState::Stopped;
    assert!(!awaits(&state, ME));
}

#[test]
fn present_and_former_addresses_have_a_name_unless_their_family_is_off() {
    for ipv6_off in [false, true] {
        let state = leased(|holder| {
            holder.former_addresses = vec![ip("10.0.1.99"), ip("fd00:1::99")];
            holder.ipv6_off = ipv6_off;
        });
        let directory = directory_of(&state, 11);

        for (address, is_off) in
            [("10.0.1.15", false), ("10.0.1.99", false), ("fd00:1::f", ipv6_off), ("fd00:1::99", ipv6_off)]
        {
            assert_eq!(directory.is_unused(ip(address)), is_off, "{address}");
            assert_eq!(directory.name_at(ip(address)).as_deref(), (!is_off).then_some("c13.net1"), "{address}");
        }
    }
}

#[test]
fn a_stopped_container_is_the_last_holder_of_its_address_and_a_spare_is_not() {
    for (phase, expected) in [(EndpointState::Stopped, Some("c13")), (EndpointState::Spare, None)] {
        let state = leased(|holder| holder.state = phase);
        assert_eq!(directory_of(&state, 11).last_holder(ip("10.0.1.15")).map(|holder| &*holder.name), expected);
    }
}

/// Returns three active replicas, and the service `web` at 10.0.1.200. The service selects the first two replicas.
fn with_service(health: [Health; 3]) -> State {
    let mut state = replicas(health.map(|health| HealthAndPorts { health: Some(health), ports: [].into() }));
    state.endpoints.values_mut().for_each(|replica| replica.state = EndpointState::Active);

    let service = VirtualService {
        id: ServiceId(1),
        network: NetworkId(1),
        name: "web".into(),
        selector: Selector::parse(&["c1".into(), "c2".into()]).unwrap(),
        addresses: vec![ip("10.0.1.200")],
        former_addresses: Vec::new(),
        sticky: false,
        declared: false,
        published: Vec::new(),
        drained: Vec::new(),
        created: state.clock,
    };
    state.services.insert((service.network, service.id), service);
    state.reindex();
    state
}

#[test]
fn the_name_of_a_service_leads_to_its_ready_backends() {
    use Health::{Healthy, Starting, Unhealthy};
    let facts = ContainerFacts::default();

    for (health, client, name, expected) in [
        ([Starting, Healthy, Healthy], 3, "web", &[2][..]),
        ([Starting, Healthy, Healthy], 3, "tasks.web", &[2]),
        ([Starting, Unhealthy, Healthy], 3, "web", &[]),
        // The members of a starting cluster must find each other.
        ([Starting, Unhealthy, Healthy], 3, "tasks.web", &[1, 2]),
        // A backend binds its own name.
        ([Starting, Healthy, Healthy], 1, "web", &[1]),
    ] {
        let state = with_service(health);
        let found = directory_of(&state, client).with_services(&facts).called(name);
        assert_eq!(Vec::from_iter(found.iter().map(|backend| backend.id.0)), expected, "{health:?} {client} {name}");
    }
}

#[test]
fn a_service_and_a_movable_address_are_found_by_their_addresses() {
    let mut state = with_service([Health::Healthy; 3]);
    let addresses = ["10.0.1.200", "10.0.1.201"].map(ip);
    let movable = MovableAddress {
        id: MovableId(1),
        network: NetworkId(1),
        name: "primary".into(),
        selector: Selector::default(),
        addresses: vec![addresses[1]],
        declared: false,
        created: state.clock,
    };
    state.movables.insert((movable.network, movable.id), movable.clone());

    let directory = directory_of(&state, 3);
    assert_eq!(addresses.map(|address| directory.name_at(address)), [Some("web.net1".into()), None]);
    assert_eq!(addresses.map(|address| directory.movable_at(address)), [None, Some(&movable)]);
}

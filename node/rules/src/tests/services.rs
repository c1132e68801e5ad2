//! Backends, and the objects of services in the kernel.

mod declared;
mod tables;

use pontoon_model::container::Health;
use pontoon_model::host_link::{Exposure, HostLink};
use pontoon_model::id::{NetworkId, ServiceId};
use pontoon_model::object::{HostRoute, NodeState, Placement, Sandbox};
use pontoon_model::rejection::Reason;
use pontoon_model::selector::{Selector, Term};
use pontoon_model::service::{PublishedPort, VirtualService};
use pontoon_model::time::Timestamp;
use pontoon_model::workload::Workload;
use pontoon_proto::v1::BackendState::{self, *};

use super::scopes::{crowd, inputs, pass, settled};
use super::*;
use crate::containers::candidates::Candidates;
use crate::containers::facts::ContainerFacts;
use crate::containers::labels::keys::{PUBLISH_LABEL, SERVICE_LABEL};
use crate::dataplane::backstop::{IS_PARKED, PASS_TO_LINK, UNPARK};
use crate::dataplane::nft::{self, Value};
use crate::dataplane::object::{Place, Scope};
use crate::features::services::{
    Flow, PortBackend, behind_port, check_name, check_routes, is_port_of_runtime, udp_backends, wanted_ports, warnings,
};
use crate::reconcile::inputs::Plan;
use crate::reconcile::scope::Mark;

const NET: NetworkId = NetworkId(1);

/// Adds a service for some endpoints, with the UDP port `id` if `id` is even.
pub(super) fn add_service<'a>(state: &'a mut State, id: u16, backends: &[u64]) -> &'a mut VirtualService {
    let names = backends.iter().filter_map(|id| Some(Term::Name(state.endpoints.get(&EndpointId(*id))?.name.clone())));
    let port = PublishedPort {
        addresses: Default::default(),
        port: format!("{id}/udp").parse().unwrap(),
        target: 80,
        nodes: Selector::default(),
        declared: false,
    };
    let service = VirtualService {
        former_addresses: Vec::new(),
        id: ServiceId(id.into()),
        network: NET,
        name: format!("s{id}"),
        selector: Selector(names.chain([Term::Name("nobody".into())]).collect()),
        addresses: endpoint(100 + u64::from(id), &state.networks[&NET], 1, 0, None).addresses,
        sticky: false,
        declared: false,
        published: Vec::from_iter(id.is_multiple_of(2).then_some(port)),
        drained: Vec::new(),
        created: Timestamp(0),
    };
    state.services.entry((NET, service.id)).insert_entry(service).into_mut()
}

fn add_link(state: &mut State, number: u16, exposure: Option<Exposure>) {
    let (node, placement) = (u64::from(number), Some(Placement { sandbox: Sandbox::host(), ifname: "link".into() }));
    let host = Endpoint { placement, ..endpoint(230 + node * 2, &state.networks[&NET], node, 0, None) };
    let open = state.published().map(|(_, published)| published.port).collect();
    let link = HostLink { network: NET, node: host.node, endpoint: host.id, number, exposure, open, taken: [].into() };
    state.host_links.insert((NET, host.node), link);
    state.endpoints.insert(host.id, host);
    state.reindex();
}

/// Returns a port of `pontoon publish add` on all nodes.
fn published(mapping: &str) -> PublishedPort {
    PublishedPort::of_mappings(&[mapping.parse().unwrap()], &Selector::default(), false).remove(0)
}

fn named(name: &str) -> Selector {
    Selector(vec![Term::Name(name.into())])
}

fn route(destination: &str, device: &str) -> HostRoute {
    HostRoute { destination: destination.parse().unwrap(), device: device.into() }
}

fn problems(state: &State) -> Vec<String> {
    warnings(state, &ContainerFacts::default(), false).into_iter().map(|warning| warning.text).collect()
}

/// Asserts that there is exactly one text, and that the text has a part.
#[track_caller]
fn assert_only(texts: &[String], part: &str) {
    assert!(matches!(texts, [only] if only.contains(part)), "{part:?} in {texts:#?}");
}

fn states(state: &State, facts: &ContainerFacts) -> Vec<BackendState> {
    let backends =
        Candidates::of(state, NET, facts, &BTreeSet::new()).backends(state.services.values().next().unwrap());
    backends.iter().map(|backend| backend.state).collect()
}

#[test]
fn a_port_stays_with_its_project_while_the_daemon_there_is_down() {
    let mut state = crowd(2);
    let service = add_service(&mut state, 8102, &[2, 240]).clone();
    for (id, project, port) in [(2, "staging", "8103:80/udp"), (240, "prod", "8102:80/udp")] {
        let labels = [(SERVICE_LABEL, "site"), (PUBLISH_LABEL, port), (crate::containers::compose::PROJECT, project)];
        let labels = labels.map(|(key, value)| (key.into(), value.into())).into();
        state.workloads.insert((NET, EndpointId(id)), Workload::of(&state.endpoints[&EndpointId(id)], labels, false));
    }
    state.nodes.get_mut(&NodeId(2)).unwrap().state = NodeState::Down;

    let mut facts = ContainerFacts::default();
    let backends = Candidates::of(&state, NET, &facts, &BTreeSet::new()).backends(&service);
    let behind = behind_port(&service.published[0], &backends);
    assert_eq!(Vec::from_iter(behind.iter().map(|backend| (backend.endpoint.id.0, backend.state))), [(240, Ready)]);

    facts.dead = BTreeSet::from([NodeId(2)]).into();
    let found = warnings(&state, &facts, false);
    assert!(found.iter().any(|warning| warning.text.contains("refuses connections to port 8102/udp")), "{found:?}");
}

#[test]
fn a_host_without_its_daemon_serves_last_and_a_dead_host_never() {
    let (mut state, mut facts) = (crowd(2), ContainerFacts::default());
    add_service(&mut state, 1, &[2, 240]);
    assert_eq!(states(&state, &facts), [Ready, Ready]);
    state.nodes.get_mut(&NodeId(2)).unwrap().state = NodeState::Down;
    assert_eq!(states(&state, &facts), [Ready, Standby]);
    state.endpoints.get_mut(&EndpointId(2)).unwrap().service.health = Some(Health::Unhealthy);
    assert_eq!(states(&state, &facts), [Unhealthy, Ready]);
    facts.dead = BTreeSet::from([NodeId(2)]).into();
    assert_eq!(states(&state, &facts), [Unhealthy, HostDown]);
}

#[test]
fn a_backend_behind_a_broken_path_of_its_own_transport_serves_last() {
    let mut state = crowd(2);
    let mut facts = ContainerFacts::default();
    add_service(&mut state, 1, &[2, 240]);

    facts.doubts.tunnels.insert(NodeId(2));
    assert_eq!(states(&state, &facts), [Ready, Ready]);
    facts.doubts.plain.insert(NodeId(2));
    assert_eq!(states(&state, &facts), [Ready, Unreachable]);
    state.endpoints.get_mut(&EndpointId(2)).unwrap().service.health = Some(Health::Unhealthy);
    assert_eq!(states(&state, &facts), [Unhealthy, Ready]);
}

#[test]
fn a_service_without_a_ready_backend_is_a_warning_unless_only_its_project_has_stopped() {
    let warns = |port, declared, change: fn(&mut Endpoint)| {
        let mut state = crowd(2);
        add_service(&mut state, port, &[2]).declared = declared;
        change(state.endpoints.get_mut(&EndpointId(2)).unwrap());
        warnings(&state, &ContainerFacts::default(), false)
            .iter()
            .any(|of| of.text.contains("refuses connections until"))
    };
    let (unpublished, published) = (1, 2);
    let stop = |endpoint: &mut Endpoint| endpoint.state = EndpointState::Stopped;
    assert!(!warns(published, false, |_| {}));
    assert!(warns(unpublished, true, |endpoint| endpoint.service.health = Some(Health::Unhealthy)));
    assert!(warns(unpublished, false, stop) && warns(published, true, stop));
    assert!(!warns(unpublished, true, stop));
}

#[test]
fn a_reused_endpoint_is_a_backend_only_with_the_names_of_its_present_container() {
    let mut state = crowd(2);
    add_service(&mut state, 1, &[2]);
    let placed = state.endpoints[&EndpointId(2)].clone();
    let facts = ContainerFacts { node: Some(ME), ..ContainerFacts::default() };

    let mut states_with = |endpoint: Endpoint, stopping| {
        state.workloads.insert((endpoint.network, endpoint.id), Workload::of(&endpoint, [].into(), stopping));
        state.endpoints.insert(endpoint.id, endpoint);
        states(&state, &facts)
    };
    assert_eq!(states_with(placed.clone().rebound("e".into()), false), []);
    assert_eq!(states_with(Endpoint { name: "another".into(), ..placed.clone() }, false), []);
    assert_eq!(states_with(placed.clone(), false), [Ready]);
    assert_eq!(states_with(placed, true), [Stopping]);
}

#[test]
fn a_network_without_services_has_no_object_of_services() {
    let (old, new) = (inputs(&crowd(2), true), inputs(&crowd(3), true));
    let mut kernel = settled(&old);
    let Plan { desired, flows, .. } = pass(&mut kernel, &old, &new, [Mark::Listing]);
    assert!(desired.extent.clients.is_empty() && flows.is_none());
    assert!(kernel.objects.values().all(|object| object.scope() != Scope::Services));
}

#[test]
fn a_change_of_backends_costs_the_same_beside_any_number_of_services() {
    let work = [1, 100].map(|services| {
        let mut state = crowd(4);
        (1..=services).for_each(|id| add_service(&mut state, id, &[2, 4]).published.clear());
        let old = inputs(&state, true);
        add_service(&mut state, 1, &[2, 4]).drained.push("2".into());
        let Plan { desired, steps, .. } = pass(&mut settled(&old), &old, &inputs(&state, true), []);
        let size = |step: &Step| match step {
            Step::Change { from: Object::Table(from), to: Object::Table(to) } if from.rules == to.rules => {
                from.elements.len()
            }
            other => panic!("{other}"),
        };
        (desired.sandboxes.len(), steps.iter().map(size).collect::<Vec<_>>())
    });
    assert_eq!(work, [(0, vec![4; 8]), (0, vec![4; 8])]);
}

#[test]
fn a_lost_backend_of_a_sticky_service_moves_only_its_own_clients() {
    let buckets = |backends: &[u64]| {
        let mut state = crowd(6);
        add_service(&mut state, 2, backends).sticky = true;
        add_link(&mut state, 1, None);
        let Object::Table(table) = &want(&state).objects[&Key::Table(Place::Host, nft::Family::Ip)] else {
            panic!("no table")
        };
        table
            .elements
            .iter()
            .filter(|(of, _)| of.set == "udp_backends")
            .map(|(_, to)| to.clone().unwrap())
            .collect::<Vec<_>>()
    };
    let (before, after) = (buckets(&[2, 4, 6]), buckets(&[2, 6]));
    let moved: Vec<_> = before.iter().zip(&after).filter(|(old, new)| old != new).map(|(old, _)| old).collect();
    assert!((60..110).contains(&moved.len()), "{}", moved.len());
    assert!(moved.iter().all(|old| **old == Value::Address([10, 0, 1, 6].into())));
}

#[test]
fn only_the_flows_of_former_backends_are_stale() {
    let (mut state, own) = (crowd(4), HostFacts { addresses: vec!["10.0.1.250/32".parse().unwrap()], ..facts() });
    let inputs = |state: &State| crate::reconcile::inputs::Inputs::of(state, ME, &KernelNames::default(), &own);
    add_service(&mut state, 2, &[2, 4]);
    add_link(&mut state, 1, None);
    let old = inputs(&state);
    add_service(&mut state, 2, &[4]);
    let work = pass(&mut settled(&old), &old, &inputs(&state), []).flows.unwrap();
    assert_eq!((work.places.len(), work.callers.len(), work.shrunk.len()), (1, 4, 2));
    let client = &Place::Sandbox(sandbox(0));
    for (place, to, backend, is_stale) in [
        (client, 104, 4, true),
        (client, 104, 6, false),
        (client, 4, 4, false),
        (client, 250, 250, false),
        (&Place::Host, 250, 4, true),
        (&Place::Host, 251, 251, false),
    ] {
        let flow = Flow {
            address: [10, 0, 1, to].into(),
            port: "2/udp".parse().unwrap(),
            backend: [10, 0, 1, backend].into(),
        };
        assert_eq!(work.is_stale(place, flow), is_stale, "{flow:?} {place}");
    }
}

fn any_services() -> impl Strategy<Value = State> {
    let services = prop::collection::vec((1..4_u16, prop::sample::subsequence(vec![2, 4, 240], 0..3)), 0..4);
    (3..5_u64, services, 0..3_u16, 0..4_usize).prop_map(|(containers, services, links, exposure)| {
        let mut state = crowd(containers);
        services.iter().for_each(|(id, backends)| add_service(&mut state, *id, backends).sticky = *id == 3);
        let route_for = Vec::from_iter((exposure == 3).then(|| "192.0.2.0/24".parse().unwrap()));
        let exposure = (exposure > 1).then_some(Exposure { route_for, ..Exposure::default() });
        (1..=links).for_each(|node| add_link(&mut state, node, exposure.clone()));
        state
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn scoped_passes_over_services_end_in_the_kernel_of_a_new_host(rounds in prop::collection::vec((any_services(), any::<bool>()), 2..5)) {
        let mut old = inputs(&crowd(3), false);
        let mut kernel = settled(&old);
        for (state, lists) in rounds {
            let new = inputs(&state, false);
            pass(&mut kernel, &old, &new, lists.then_some(Mark::Listing));
            prop_assert_eq!(&kernel.objects, &settled(&new).objects);
            old = new;
        }
    }
}

#[test]
fn a_pass_over_one_service_restores_a_lost_table_with_all_services() {
    let mut state = crowd(4);
    add_service(&mut state, 1, &[2]);
    add_service(&mut state, 3, &[2]);
    let old = inputs(&state, false);
    add_service(&mut state, 3, &[4]);
    let (mut kernel, new) = (settled(&old), inputs(&state, false));
    kernel.remove(&Key::Table(Place::Sandbox(sandbox(0)), nft::Family::Ip));
    pass(&mut kernel, &old, &new, []);
    assert_eq!(kernel.objects, settled(&new).objects);
}

#[test]
fn a_node_wants_only_the_ports_that_select_the_node() {
    let mut state = crowd(2);
    add_service(&mut state, 2, &[2]).published[0].nodes = named("node1");

    assert_eq!(wanted_ports(&state, ME), [(NET, ["2/udp".parse().unwrap()].into())].into());
    assert_eq!(wanted_ports(&state, NodeId(2)), BTreeMap::new());
}

#[test]
fn only_running_local_backends_of_a_udp_port_need_rules_for_udp() {
    let mut state = crowd(4);
    add_service(&mut state, 2, &[2, 3, 240]);
    add_service(&mut state, 4, &[4]).published = vec![published("80")];
    state.endpoints.get_mut(&EndpointId(3)).unwrap().state = EndpointState::Stopped;

    assert_eq!(udp_backends(&state, ME, &ContainerFacts::default()), [(EndpointId(2), sandbox(1))].into());
}

#[test]
fn a_container_of_a_runtime_holds_a_port_only_at_a_common_address() {
    for (egress_host, address, wanted, expected) in [
        (Some(2), "192.0.2.1", "80", true),
        (Some(2), "0.0.0.0", "192.0.2.1:80:80", true),
        (Some(2), "192.0.2.2", "192.0.2.1:80:80", false),
        (Some(2), "0.0.0.0", "8080", false),
        (None, "0.0.0.0", "80", false),
    ] {
        let mut state = crowd(2);
        let holder = state.endpoints.get_mut(&EndpointId(2)).unwrap();
        holder.egress_host = egress_host;
        holder.ports = vec![format!("{address}:80->8080/tcp")];

        assert_eq!(is_port_of_runtime(&state, ME, &published(wanted)), expected, "{address} {wanted}");
    }
}

#[test]
fn a_host_cannot_join_a_network_that_overlaps_its_route() {
    let check = |route| check_routes(&network(1, false, false), &HostFacts { routes: vec![route], ..facts() });

    assert_eq!(check(route("10.0.0.0/16", "eth0")).unwrap_err().reason, Reason::RouteOverlap);
    assert_eq!(check(route("10.0.2.0/24", "eth0")), Ok(()));
    assert_eq!(check(route("10.0.0.0/16", "advisory route")), Ok(()));
}

#[test]
fn a_partial_state_does_not_miss_the_backends_of_an_unknown_network() {
    let mut state = crowd(2);
    add_service(&mut state, 1, &[]);
    assert_eq!(warnings(&state, &ContainerFacts::default(), true).len(), 1);

    state.endpoints.clear();
    state.reindex();
    assert_eq!(warnings(&state, &ContainerFacts::default(), true), []);
    assert_only(&problems(&state), "the selector name=nobody matches no container");
}

#[test]
fn backend_513_is_a_warning() {
    let with_backends = |count: u64| {
        let net = network(1, false, false);
        let replica = |id| Endpoint { aliases: vec!["web".into()], ..endpoint(id * 2, &net, 1, id, None) };
        let mut state = state(vec![net.clone()], (1..=count).map(replica).collect());
        add_service(&mut state, 1, &[]).selector = named("web");
        problems(&state)
    };

    assert_eq!(with_backends(512), [""; 0]);
    assert_only(&with_backends(513), "uses only its first 512 backends");
}

#[test]
fn a_port_on_no_host_or_on_65_hosts_is_a_warning() {
    let mut state = crowd(2);
    add_service(&mut state, 2, &[2]).published[0].nodes = named("edge");
    assert_only(&problems(&state), "publishes port 2/udp nowhere: name=edge matches no node");

    let edge = |id| (NodeId(id), Node { id: NodeId(id), name: "edge".into(), ..node(1, &[]) });
    state.nodes.extend((1..=64).map(edge));
    assert_eq!(problems(&state), [""; 0]);

    state.nodes.extend([edge(65)]);
    assert_only(&problems(&state), "on the first 64 of 65 nodes only");
}

#[test]
fn a_port_at_an_address_that_no_host_can_have_is_a_warning() {
    let mut state = crowd(2);
    state.nodes.get_mut(&ME).unwrap().routes =
        vec![route("192.0.2.0/24", "eth0"), route("198.51.100.0/24", "advisory route")];
    let mut at = |address: &str| {
        add_service(&mut state, 1, &[2]).published = vec![published(&format!("{address}:80:80"))];
        problems(&state)
    };

    for address in ["0.0.0.0", "127.0.0.1", "192.168.140.202", "192.0.2.7"] {
        assert_eq!(at(address), [""; 0]);
    }
    for address in ["198.51.100.7", "203.0.113.7"] {
        assert_only(&at(address), &format!("at {address}, which is in no subnet"));
    }
}

#[test]
fn the_warning_about_a_taken_port_names_its_running_container() {
    let mut state = crowd(4);
    let port = add_service(&mut state, 2, &[2]).published[0].port;
    add_link(&mut state, 1, None);
    state.host_links.get_mut(&(NET, ME)).unwrap().taken = [port].into();
    state.endpoints.get_mut(&EndpointId(4)).unwrap().ports = vec!["0.0.0.0:1-2->81-82/udp".into()];
    assert_only(&problems(&state), "port 2/udp on node node1: container c4 has the port through Docker");

    state.endpoints.get_mut(&EndpointId(4)).unwrap().state = EndpointState::Stopped;
    assert_only(&problems(&state), "port 2/udp on node node1: another program uses the port");
}

#[test]
fn a_service_must_not_hide_the_name_of_a_container_outside_the_service() {
    let mut state = crowd(4);
    assert_eq!(check_name(&state, NET, "c2", &named("c2")), Ok(()));
    assert_eq!(check_name(&state, NET, "c4", &named("c2")).unwrap_err().reason, Reason::ServiceNameTaken);

    add_service(&mut state, 1, &[2]).name = "c4".into();
    assert_only(&problems(&state), "hides the name of container c4");
}

#[test]
fn the_tables_of_a_link_judge_parked_packets_and_release_those_to_the_link() {
    let mut state = small_state();
    add_service(&mut state, 2, &[12]);
    add_link(&mut state, 1, None);

    let desired = want(&state);
    for family in [nft::Family::Ip, nft::Family::Ip6] {
        let rules = &table_at(&desired, &Key::Table(Place::Host, family)).rules;
        assert!(rules.contains(&format!("{IS_PARKED} {UNPARK} goto from_link")), "{rules}");
        assert!(rules.contains(&format!("ct status dnat {PASS_TO_LINK} accept")), "{rules}");
    }
}

#[test]
fn a_node_checks_the_listeners_of_its_own_ready_backends() {
    let mut state = small_state();
    endpoint_mut(&mut state, 13).state = EndpointState::Active;
    add_service(&mut state, 2, &[11, 12, 13]).published[0].port = "2/tcp".parse().unwrap();

    let backends = PortBackend::all(&state, ME, &ContainerFacts::default());
    assert_eq!(Vec::from_iter(backends.into_iter().map(|backend| backend.sandbox)), [sandbox(12)]);
}

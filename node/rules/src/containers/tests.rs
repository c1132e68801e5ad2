//! The names, the details and the states of containers.

mod warnings;
mod workloads;

use std::collections::BTreeSet;
use std::sync::Arc;

use pontoon_model::command::{CreateEndpoint, CreateNetwork};
use pontoon_model::container::Health;
use pontoon_model::discovery::ListedContainer;
use pontoon_model::fixtures::world::{World, ip, with_subnets};
use pontoon_model::id::{EndpointId, NetworkId, ServiceId};
use pontoon_model::level::FEATURE_LEVEL;
use pontoon_model::object::{Endpoint, EndpointState, Labels};
use pontoon_model::selector::Selector;
use pontoon_model::service::{PublishedPort, VirtualService};
use pontoon_model::state::State;
use pontoon_model::workload::Workload;
use pontoon_proto::v1::BackendState;

use super::candidates::{Backend, Candidates};
use super::compose;
use super::details::{ContainerDetails, DetailChanges, Details, EndpointDetails};
use super::facts::{ContainerFacts, RunningContainer};
use super::inventory::{Attachment, Description, Inventory, NetworkDescription};
use super::labels::values::ContainerLabels;
use crate::fixtures::{self, ME};

const NETWORK: NetworkId = NetworkId(1);
const WEB: EndpointId = EndpointId(2);

/// Parses labels such as `a=1, b=2`.
fn labels(text: &str) -> Labels {
    let pairs = text.split_terminator(", ").map(|pair| pair.split_once('=').unwrap());
    pairs.map(|(key, value)| (key.into(), value.into())).collect()
}

fn selector(terms: &str) -> Selector {
    Selector(terms.split(' ').map(|term| term.parse().unwrap()).collect())
}

/// Returns a state in which Docker runs the container `Web` on this node.
fn state_with_web() -> State {
    let network = fixtures::network(NETWORK.0, false, false);
    let web = Endpoint {
        name: "Web".into(),
        container_id: Some("id-Web".into()),
        engine_id: Some("e-Web".into()),
        ..fixtures::endpoint(WEB.0, &network, ME.0, 1, None)
    };
    let mut state = fixtures::state(vec![network], vec![web]);
    state.cluster.as_mut().unwrap().feature_level = FEATURE_LEVEL;
    state
}

fn set_labels(state: &mut State, id: EndpointId, text: &str) {
    state.workloads.insert((NETWORK, id), Workload::of(&state.endpoints[&id], labels(text), false));
}

fn add_service(state: &mut State, terms: &str, published: Vec<PublishedPort>) {
    let service = VirtualService {
        id: ServiceId(1),
        network: NETWORK,
        selector: selector(terms),
        name: "front".into(),
        addresses: Vec::new(),
        sticky: false,
        declared: false,
        published,
        drained: Vec::new(),
        created: state.clock,
        former_addresses: Vec::new(),
    };
    state.services.insert((NETWORK, service.id), service);
}

fn container(name: &str, text: &str) -> RunningContainer {
    let labels = Arc::new(ContainerLabels::new(labels(text), |_, value| value == "of-image"));
    RunningContainer { id: format!("id-{name}"), name: name.into(), labels, ..Default::default() }
}

/// Returns the start of a container on a network of the engine's own resolver.
pub(super) fn started(network: &str, container: RunningContainer) -> DetailChanges {
    let RunningContainer { id, name, .. } = container.clone();
    let endpoint = EndpointDetails {
        engine_id: format!("e-{name}"),
        network: network.into(),
        has_engine_names: true,
        families: Vec::new(),
        links: [].into(),
        container,
    };
    [(id, Some(ContainerDetails { name, runtime: None, is_running: true, endpoints: vec![endpoint] }))].into()
}

#[test]
fn a_backend_has_the_state_of_its_start_its_health_and_its_role() {
    use EndpointState::{Active, Pending};

    let facts = ContainerFacts::default();
    for (progress, health, given, expected, reason) in [
        (Active, None, "", BackendState::Ready, "has no health check"),
        (Active, Some(Health::Healthy), "", BackendState::Ready, "the health check passes"),
        (Active, Some(Health::Starting), "", BackendState::Starting, "the container starts"),
        (Pending, None, "", BackendState::Starting, "the container starts"),
        (Active, None, "pontoon.single=true, role.pontoon=waiting 1 Web", BackendState::Waiting, "another copy"),
    ] {
        let mut state = state_with_web();
        set_labels(&mut state, WEB, given);
        let mut web = Endpoint { state: progress, ..state.endpoints[&WEB].clone() };
        web.service.health = health;

        let backend = Backend::of(&state, &web, &facts, false).unwrap();
        assert!(backend.state == expected && backend.reason().contains(reason), "{backend:?}");
    }
}

#[test]
fn a_selector_finds_a_name_in_any_case_and_needs_all_its_labels() {
    let state = state_with_web();
    let facts = ContainerFacts::default();
    let candidates = Candidates::of(&state, NETWORK, &facts, &BTreeSet::new());

    assert_eq!(["web", "web label=tier"].map(|terms| candidates.matching(&selector(terms)).len()), [1, 0]);
}

#[test]
fn only_a_short_id_before_a_name_is_temporary() {
    assert_eq!(compose::lasting_name("0123456789ab_shop_db"), "shop_db");
    for name in ["cafe_db", "twelve-chars_db", "0123456789ab_"] {
        assert_eq!(compose::lasting_name(name), name);
    }
}

#[test]
fn only_a_name_with_a_project_and_a_service_has_the_number_of_a_replica() {
    let names = ["shop-app-3", "shop_app_12", "app-3", "shop-app-blue"];

    assert_eq!(names.map(compose::without_number), ["shop-app", "shop_app", "app-3", "shop-app-blue"]);
}

#[test]
fn a_renamed_container_has_a_predecessor_unless_a_name_is_reserved() {
    for (temporary, reserved, expected) in [
        ("0123456789ab_new", "other", Some("old")),
        ("0123456789ab_new", "old", None),
        ("0123456789ab_new", "new", None),
        ("0123456789ab_old", "other", None),
        ("ffffffffffff_new", "other", None),
    ] {
        let mut world = World::founded();
        let reservations = vec![(reserved.into(), ip("10.0.0.9"))];
        let network =
            world.network(CreateNetwork { reservations, mtu: Some(1400), ..with_subnets("app", &["10.0.0.0/24"]) });
        let container_id = Some("0123456789abcdef".into());
        let old = world.endpoint(CreateEndpoint { container_id, ..world.container(&network, 1, "old") });

        let found = compose::renamed_predecessor(&world.state, old.node, temporary);
        assert_eq!(found.as_deref(), expected, "{temporary} {reserved}");
    }
}

#[test]
fn an_alias_of_the_engine_leads_to_all_its_containers_on_one_network() {
    let mut details = Details::default();
    for (network, name) in [("back", "a"), ("back", "b"), ("front", "c")] {
        details.apply(started(network, RunningContainer { aliases: vec!["DB".into()], ..container(name, "") }));
    }

    assert_eq!(details.with_engine_name("back", "db"), ["id-a", "id-b"]);
}

#[test]
fn the_changes_of_another_engine_are_no_answer_of_docker() {
    let mut details = Details::default();
    details.update(started("app", container("db", "")));
    assert!(!details.has_answered());

    details.apply(DetailChanges::new());
    assert!(details.has_answered());
}

#[test]
fn a_sidecar_finds_its_owner_by_the_name_or_the_start_of_the_id() {
    let listed = |id: &str, name: &str| ListedContainer { id: id.into(), name: name.into(), ..Default::default() };
    let vpn = Description { listed: listed("abcdef", "vpn"), ..Default::default() };
    let inventory = Inventory { containers: [("abcdef".into(), Arc::new(vpn))].into(), ..Default::default() };

    for (mode, owner) in [("container:vpn", "vpn"), ("container:abc", "vpn"), ("container:", "app"), ("vpn", "app")] {
        let app = Description { listed: listed("123456", "app"), network_mode: mode.into(), ..Default::default() };
        assert_eq!(inventory.owner_of(&app).listed.name, owner, "{mode}");
    }
}

#[test]
fn the_short_id_and_the_host_name_become_aliases_once() {
    let mut attachment = Attachment::default();
    for _ in 0..2 {
        attachment.add_implicit_aliases("0123456789abcdef", Some("db"));
    }

    assert_eq!(attachment.aliases.unwrap(), ["0123456789ab", "db"]);
}

#[test]
fn a_stopped_container_finds_a_recreated_network_by_its_name() {
    let network = NetworkDescription { id: "new".into(), name: "app".into(), ..Default::default() };
    let stopped = Attachment { network_id: "old".into(), ..Default::default() };

    assert_eq!(["app", "other"].map(|name| stopped.leads_to(name, &network)), [true, false]);
}

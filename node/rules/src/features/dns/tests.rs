//! Tests of the names with the details of the local containers.

use pontoon_model::id::ServiceId;
use pontoon_model::level::FEATURE_LEVEL;
use pontoon_model::selector::{Selector, Term};
use pontoon_model::workload::Workload;

use super::*;
use crate::containers::facts::RunningContainer;
use crate::containers::labels::values::ContainerLabels;
use crate::containers::seen::{Inspected, NetworkKind, Observation, SeenAttachment, SeenContainer, SeenNetwork};
use crate::containers::workloads::workload_of;
use crate::engine::detail_changes;
use crate::tests::{ME, endpoint, network, state};

const OTHER: NodeId = NodeId(2);

/// A host with the containers `web` (endpoints 1 and 2) and `db` (3), and another host with a `db` on both networks (4, 5).
struct World {
    state: State,
    observed: Observation,
    rebound: BTreeMap<EndpointId, String>,
    dead: BTreeSet<NodeId>,
}

impl World {
    fn new() -> Self {
        let networks = [network(1, false, false), network(2, false, false)];
        let places = [(1, 0, 1, "web"), (2, 1, 1, "web"), (3, 0, 1, "db"), (4, 0, 2, "db"), (5, 1, 2, "db")];
        let of_engine = |(id, at, node, name): (u64, usize, u64, &str)| Endpoint {
            name: name.to_owned(),
            container_id: Some(format!("{name}-id")),
            engine_id: Some(format!("e{id}")),
            ..endpoint(id, &networks[at], node, id, None)
        };
        let state = state(networks.to_vec(), places.map(of_engine).to_vec());
        let mut world = Self { state, observed: Observation::default(), rebound: [].into(), dead: [].into() };
        let ours = |id: &str| SeenNetwork { id: id.to_owned(), ours: true, ..SeenNetwork::default() };
        world.observed.seen.networks = vec![ours("net1"), ours("net2")];
        world.connect("web", "net1", "e1");
        world.connect("web", "net2", "e2");
        world.connect("db", "net1", "e3");
        world
    }

    /// Adds an endpoint to the engine's report.
    fn connect(&mut self, name: &str, network: &str, endpoint: &str) -> &mut SeenAttachment {
        let facts =
            Inspected { netns: name.to_owned(), priority: 0, families: vec![Family::V4], ..Inspected::default() };
        self.observed.inspected.insert(endpoint.to_owned(), facts);
        let containers = &mut self.observed.seen.containers;
        if containers.iter().all(|container| container.name != name) {
            containers.push(SeenContainer { id: format!("{name}-id"), name: name.to_owned(), ..Default::default() });
        }
        let attachments = &mut containers.iter_mut().find(|container| container.name == name).unwrap().attachments;
        let (network, name, endpoint) = (network.to_owned(), network.to_owned(), endpoint.to_owned());
        attachments.push(SeenAttachment { network, name, endpoint, ..SeenAttachment::default() });
        attachments.last_mut().unwrap()
    }

    fn local(&self) -> LocalNames {
        let mut view = self.state.clone();
        for (id, engine_id) in &self.rebound {
            view.endpoints.insert(*id, view.endpoints[id].clone().rebound(engine_id.clone()));
        }
        view.reindex();
        LocalNames::new(&view, ME, &self.observed)
    }

    fn details(&self) -> Details {
        let mut details = Details::default();
        details.apply(detail_changes(&details, &Observation::default(), &self.observed));
        details
    }

    /// Calls `look` with the directory of `web`.
    fn look<R>(&self, details: &Details, look: impl FnOnce(Directory<'_>) -> R) -> R {
        let ended = BTreeSet::new();
        let directory = Directory::of_container(&self.state, &[1, 2].map(EndpointId).into(), &ended);
        look(directory.with(OwnFacts::with_dead(&self.dead)).with_details(details))
    }

    /// Returns the endpoints in the answer to `web`.
    fn answer_with(&self, details: &Details, name: &str) -> Vec<u64> {
        self.look(details, |directory| directory.serving(name).iter().map(|endpoint| endpoint.id.0).collect())
    }

    fn answer(&self, name: &str) -> Vec<u64> {
        self.answer_with(&self.details(), name)
    }
}

#[test]
fn the_first_network_with_the_name_answers_alone() {
    let mut world = World::new();
    assert_eq!((world.answer("db"), world.answer("db.net2")), (vec![3, 4], vec![5]));
    world.observed.kinds.insert("net1".to_owned(), NetworkKind { internal: true, of_swarm: false });
    assert_eq!(world.answer("db"), [5]);
    world.observed.inspected.get_mut("e1").unwrap().priority = 1;
    assert_eq!(world.answer("db"), [3, 4]);
    world.connect("web", "stack", "s1");
    world.connect("db", "stack", "s2");
    world.observed.kinds.insert("stack".to_owned(), NetworkKind { internal: true, of_swarm: true });
    assert!(world.answer("db").is_empty());
}

#[test]
fn a_name_on_an_earlier_bridge_is_left_to_docker() {
    for (bridge, expected) in [("app_default", &[][..]), ("shop_default", &[3, 4]), ("bridge", &[3, 4])] {
        let mut world = World::new();
        world.connect("web", bridge, "b1");
        world.connect("own", bridge, "b2").aliases = vec!["DB".to_owned()];
        assert_eq!((world.answer("db"), world.answer("db.net1")), (expected.to_vec(), vec![3, 4]), "{bridge}");
        let lacks = [Family::V4, Family::V6].map(|family| world.look(&world.details(), |d| d.is_without("db", family)));
        assert_eq!(lacks, [false, expected.is_empty()], "{bridge}");
    }
}

#[test]
fn an_alias_on_a_bridge_is_left_to_docker_until_its_last_container_ends() {
    let mut world = World::new();
    world.connect("web", "app_default", "b1");
    world.connect("first", "app_default", "b2").aliases = vec!["db".to_owned()];
    world.connect("second", "app_default", "b3").aliases = vec!["db".to_owned()];
    let mut details = world.details();

    for (ended, expected) in [("second-id", &[][..]), ("first-id", &[3, 4])] {
        let before = world.observed.clone();
        world.observed.seen.containers.pop();

        let changes = detail_changes(&details, &before, &world.observed);
        assert_eq!(Vec::from_iter(changes.keys()), [ended], "the other containers keep their details");
        details.apply(changes);
        assert_eq!(world.answer_with(&details, "db"), expected);
    }
}

#[test]
fn a_name_on_a_bridge_leads_to_the_ids_of_its_containers() {
    let mut world = World::new();
    assert!(!world.look(&world.details(), |directory| directory.has_engine_network()));

    world.connect("web", "shop", "b1").links = [("store".to_owned(), "cache".to_owned())].into();
    world.connect("cache", "shop", "b2");
    world.look(&world.details(), |directory| {
        assert!(directory.has_engine_network());
        for name in ["cache", "cache.shop", "store"] {
            assert_eq!(directory.of_engine(name), Some(("shop".into(), vec!["cache-id".into()])), "{name}");
        }
        assert_eq!(directory.of_engine("db"), None);
    });
}

#[test]
fn the_name_of_a_waiting_container_is_not_left_to_docker() {
    for (role, waits) in [("serving 1 db", false), ("waiting 0 db", true)] {
        let mut world = World::new();
        let labels = [("pontoon.single".into(), "true".into()), ("role.pontoon".into(), role.into())];
        let workload = Workload::of(&world.state.endpoints[&EndpointId(5)], labels.into(), false);
        world.state.workloads.insert((workload.network, workload.endpoint), workload);

        world.look(&world.details(), |directory| {
            assert_eq!(directory.is_without("db.net2", Family::V4), waits);
        });
    }
}

#[test]
fn a_client_is_known_once_the_details_have_its_present_run() {
    let mut world = World::new();
    let client = [1, 2].map(EndpointId).into();
    assert!(!is_known(&world.state, &Details::default(), &client));
    assert!(is_known(&world.state, &world.details(), &client));

    world.state.endpoints.get_mut(&EndpointId(2)).unwrap().engine_id = Some("again".to_owned());
    assert!(!is_known(&world.state, &world.details(), &client));
}

#[test]
fn a_link_comes_before_all_names_and_means_the_local_container() {
    let mut world = World::new();
    world.observed.seen.containers[0].attachments[1].links = [("web".to_owned(), "db".to_owned())].into();
    assert_eq!(world.answer("web"), [5]);
    world.observed.seen.containers[0].attachments[0].links = [("store".to_owned(), "db".to_owned())].into();
    assert_eq!((world.answer("store.net1"), world.answer("store.net2")), (vec![3], vec![]));
}

#[test]
fn a_reused_endpoint_has_the_names_of_its_present_container() {
    let mut world = World::new();
    let before = world.details();
    let placed = world.state.endpoints[&EndpointId(3)].clone();
    let again = world.state.endpoints[&EndpointId(3)].clone().rebound("again".to_owned());
    world.state.endpoints.insert(again.id, again);
    world.state.reindex();
    for outdated in [before, Details::default()] {
        assert_eq!(world.answer_with(&outdated, "db"), [4]);
    }
    world.state.endpoints.insert(placed.id, Endpoint { name: "cache".to_owned(), ..placed });
    world.state.reindex();
    assert_eq!((world.answer("db"), world.answer("cache")), (vec![4], vec![3]));
    // The other host has reused its endpoint too, and has not reported the container yet.
    let reused = world.state.endpoints[&EndpointId(4)].clone().rebound("new".to_owned());
    world.state.endpoints.insert(reused.id, reused);
    assert!(world.answer("db.net1").is_empty());
}

#[test]
fn a_replica_on_a_dead_host_stays_only_as_the_last() {
    let mut world = World::new();
    world.dead.insert(OTHER);
    world.state.endpoints.get_mut(&EndpointId(3)).unwrap().service.health = Some(Health::Unhealthy);
    assert_eq!((world.answer("db"), world.answer("db.net2")), (vec![3], vec![5]));
}

/// Returns the endpoints whose addresses may connect to endpoint 3 at a time; `None` without a fence.
fn admitted(world: &World, fences: &mut Fences, seconds: u64) -> Option<Vec<u64>> {
    let own = OwnFacts { local: &world.local(), rebound: &world.rebound, dead: &world.dead };
    fences.note(&world.state, ME, own, std::time::Duration::from_secs(seconds));
    let fence = fences.around(&world.state, own, &[EndpointId(3)].into());
    let admitted = world.state.endpoints.values().filter(|other| fence.admitted.contains(&other.addresses[0]));
    fence
        .fenced
        .contains(&world.state.endpoints[&EndpointId(3)].addresses[0])
        .then(|| admitted.map(|e| e.id.0).collect())
}

#[test]
fn a_container_on_the_endpoint_of_another_is_fenced_until_the_other_nodes_know() {
    let (mut world, id, fences) = (World::new(), EndpointId(3), &mut Fences::default());
    let known = Endpoint { container_id: Some("db-id".to_owned()), ..world.state.endpoints[&id].clone() };
    world.state.endpoints.insert(id, known.clone());
    assert_eq!(admitted(&world, fences, 0), None);
    world.rebound.insert(id, "again".to_owned());
    assert_eq!(admitted(&world, fences, 1), Some(vec![1, 3]), "the container is unknown");
    world.observed.seen.containers[1].attachments[0].endpoint = "again".to_owned();
    assert_eq!(admitted(&world, fences, 2), None, "the container is the same");
    world.observed.seen.containers[1].name = "cache".to_owned();
    assert_eq!(admitted(&world, fences, 3), Some(vec![1, 3]));
    world.rebound.clear();
    let placed = Endpoint { name: "cache".to_owned(), engine_id: Some("again".to_owned()), ..known };
    world.state.endpoints.insert(id, placed);
    assert_eq!(admitted(&world, fences, 4), None, "all nodes know");
    world.dead.insert(OTHER);
    assert_eq!([12, 100].map(|second| admitted(&world, fences, second)), [Some(vec![1, 3]), Some(vec![1, 3])]);
    world.dead.clear();
    assert_eq!([102, 103].map(|second| admitted(&world, fences, second)), [Some(vec![1, 3]), None]);
    world.dead.insert(OTHER);
    assert_eq!(admitted(&world, fences, 104), None, "the node has had the change");
}

/// Gives endpoint 3 to a container, in one step.
fn hand_to(world: &mut World, name: &str) {
    let known = world.state.endpoints[&EndpointId(3)].clone();
    let placed = Endpoint { name: name.to_owned(), container_id: Some(format!("{name}-id")), ..known };
    world.state.endpoints.insert(placed.id, placed);
    name.clone_into(&mut world.observed.seen.containers[1].name);
}

#[test]
fn an_address_that_passes_to_a_new_endpoint_is_fenced() {
    let (mut world, fences) = (World::new(), &mut Fences::default());
    hand_to(&mut world, "db");
    let with_new = world.state.clone();
    let old = world.state.endpoints.remove(&EndpointId(3)).unwrap();
    world.state.endpoints.insert(EndpointId(9), Endpoint { id: EndpointId(9), ..old });
    world.state.reindex();
    world.dead.insert(OTHER);
    let own = OwnFacts { local: &world.local(), rebound: &world.rebound, dead: &world.dead };
    fences.note(&world.state, ME, own, std::time::Duration::ZERO);
    world.state = with_new;
    hand_to(&mut world, "cache");
    assert_eq!([1, 100].map(|second| admitted(&world, fences, second)), [Some(vec![1, 3]), Some(vec![1, 3])]);
}

#[test]
fn an_address_that_returns_to_its_first_container_stays_fenced() {
    let (mut world, fences) = (World::new(), &mut Fences::default());
    hand_to(&mut world, "db");
    assert_eq!(admitted(&world, fences, 0), None);
    hand_to(&mut world, "cache");
    assert_eq!(admitted(&world, fences, 1), None, "all nodes know");
    world.dead.insert(OTHER);
    hand_to(&mut world, "db");
    assert_eq!(admitted(&world, fences, 2), Some(vec![1, 3]), "the other node knows only cache");
}

#[test]
fn a_container_of_cni_has_its_derived_id_as_a_name() {
    let mut world = World::new();
    let db = world.state.endpoints.get_mut(&EndpointId(4)).unwrap();
    db.runtime = Some(Runtime::Cni);

    let id = short_id(db).unwrap();
    assert_eq!(world.answer(&id), [4]);
}

#[test]
fn the_files_of_docker_give_the_links_and_the_order_before_its_report() {
    let world = World::new();
    let plain = |name: &str| StoredNetwork { name: name.to_owned(), ..StoredNetwork::default() };
    let answer = |stored: &[StoredNetwork], name: &str| {
        let ended = BTreeSet::new();
        let directory = Directory::of_container(&world.state, &[1, 2].map(EndpointId).into(), &ended);
        Vec::from_iter(directory.with_stored(stored).serving(name).iter().map(|endpoint| endpoint.id.0))
    };

    let linked = StoredNetwork { links: [("store".to_owned(), "db".to_owned())].into(), ..plain("net2") };
    assert_eq!(answer(&[plain("net1"), plain("net2")], "db"), [3, 4]);
    assert_eq!(answer(&[plain("net1"), StoredNetwork { priority: 1, ..plain("net2") }], "db"), [5]);
    assert_eq!(answer(&[linked], "store"), [5]);

    let all = ["bridge", "net1", "proxy"].map(plain);
    assert_eq!(engine_networks(&world.state, &[EndpointId(1)].into(), &all), [plain("proxy")]);
}

/// Returns the service `front`, which selects the containers with a name.
fn service_of(network: NetworkId, name: &str) -> VirtualService {
    VirtualService {
        id: ServiceId(1),
        network,
        selector: Selector([Term::Name(name.into())].into_iter().collect()),
        name: "front".into(),
        addresses: Vec::new(),
        sticky: false,
        declared: false,
        published: Vec::new(),
        drained: Vec::new(),
        created: State::default().clock,
        former_addresses: Vec::new(),
    }
}

#[test]
fn a_hook_of_compose_is_neither_an_answer_nor_a_backend_for_its_service() {
    let mut world = World::new();
    world.state.cluster.as_mut().unwrap().feature_level = FEATURE_LEVEL;

    let hook = world.state.endpoints.get_mut(&EndpointId(4)).unwrap();
    hook.name = "shop-db-pre_start-0".to_owned();
    hook.aliases = vec!["db".to_owned(), "only".to_owned()];
    let hook = hook.clone();

    let effective = [(compose::HOOK, "pre_start"), (compose::SERVICE, "db")].map(|(key, is)| (key.into(), is.into()));
    let labels = ContainerLabels { effective: effective.into(), inherited: Vec::new() };
    let container = RunningContainer { id: "db-id".to_owned(), labels: labels.into(), ..RunningContainer::default() };
    let workload = workload_of(&world.state, &hook, &container);
    assert!(compose::is_job(&hook.aliases, &workload.labels));
    world.state.workloads.insert((hook.network, hook.id), workload);
    world.state.reindex();

    assert_eq!(world.answer("db"), [3]);
    assert_eq!(world.answer("shop-db-pre_start-0"), [4]);
    assert!(world.look(&world.details(), |directory| directory.is_without("only", Family::V4)));

    let service = service_of(hook.network, "db");
    let facts = ContainerFacts::default();
    let backends = Candidates::of(&world.state, hook.network, &facts, &BTreeSet::new()).backends(&service);
    assert_eq!(Vec::from_iter(backends.iter().map(|backend| backend.endpoint.id.0)), [3]);
}

//! Scans of a part, compared with scans of all containers.

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use parking_lot::Mutex;
use pontoon_rules::containers::details::Details;
use pontoon_rules::engine::{detail_changes, detail_changes_of};
use proptest::prelude::*;
use serde_json::{Map, Value, json};
use tokio::net::UnixListener;

use super::*;

/// Networks of the engine. The containers on the others need their names only beside a container on the first.
const NETWORKS: [(&str, &str); 3] = [("app", "pontoon"), ("front", "bridge"), ("back", "bridge")];

/// A container of the engine.
#[derive(Debug, Clone)]
struct Container {
    name: u8,
    /// Number of the run, which is part of each endpoint's id. `None`: the container is stopped.
    run: Option<u8>,
    is_on: [bool; 3],
    has_label: bool,
}

/// The content of the engine.
#[derive(Debug, Default)]
struct Content {
    containers: BTreeMap<String, Container>,
    fails_inspections: bool,
}

type Shared = Arc<Mutex<Content>>;

/// Describes a container with the fields of both the list and the inspection.
fn describe(id: &str, container: &Container) -> Value {
    let mut networks = Map::new();
    for ((name, _), _) in NETWORKS.iter().zip(container.is_on).filter(|(_, is_on)| *is_on) {
        let endpoint = container.run.map(|run| format!("{id}-{name}-{run}")).unwrap_or_default();
        networks.insert((*name).to_owned(), json!({ "NetworkID": name, "EndpointID": endpoint }));
    }

    let name = format!("/{id}-{}", container.name);
    json!({
        "Id": id,
        "Name": name,
        "Names": [name],
        "Labels": if container.has_label { json!({ "pontoon.service": "web" }) } else { json!({}) },
        "NetworkSettings": { "Networks": networks },
    })
}

async fn list(State(content): State<Shared>) -> Json<Value> {
    let listed = |(id, container): (&String, &Container)| {
        let mut listed = describe(id, container);
        listed["State"] = json!(if container.run.is_some() { "running" } else { "exited" });
        listed
    };
    Json(content.lock().containers.iter().map(listed).collect())
}

async fn inspect(State(content): State<Shared>, Path(id): Path<String>) -> Result<Json<Value>, StatusCode> {
    let content = content.lock();
    let mut inspection = describe(&id, content.containers.get(&id).ok_or(StatusCode::NOT_FOUND)?);
    for endpoint in inspection["NetworkSettings"]["Networks"].as_object_mut().unwrap().values_mut() {
        endpoint["Aliases"] = json!(["alias"]);
    }

    if content.fails_inspections { Err(StatusCode::INTERNAL_SERVER_ERROR) } else { Ok(Json(inspection)) }
}

async fn connect(folder: &tempfile::TempDir, content: Shared) -> Engine {
    let networks = NETWORKS.map(|(name, driver)| json!({ "Id": name, "Name": name, "Driver": driver }));
    let routes = Router::new()
        .route("/version", get(async || "{}"))
        .route("/networks", get(async move || Json(networks)))
        .route("/containers/json", get(list))
        .route("/containers/{id}/json", get(inspect));

    let socket = folder.path().join("docker.sock");
    tokio::spawn(axum::serve(UnixListener::bind(&socket).unwrap(), routes.with_state(content)).into_future());
    Engine::connect(&socket).await.unwrap()
}

/// The results of the scans so far.
#[derive(Debug, Clone, Default)]
struct Scanned {
    observed: Arc<Observation>,
    inspections: Inspections,
    details: Details,
}

impl Scanned {
    async fn scan(&mut self, engine: &Engine, scope: ScanScope) {
        let listed = engine.list_after(&self.observed, &scope).await.unwrap();
        self.inspections.follow(&listed.seen.containers, &scope);
        let mut part = Part::of(listed, scope, &self.observed, |_| false);
        complete(&mut part, &self.observed, engine, &self.inspections, |_| Labels::new()).await;

        self.details.apply(match &part.ids {
            Some(ids) => detail_changes_of(&self.details, &part.observed, ids),
            None => detail_changes(&self.details, &self.observed, &part.observed),
        });
        part.put_into(&mut self.observed, BTreeSet::new());
        Arc::make_mut(&mut self.observed).seen.containers.sort_by(|a, b| a.id.cmp(&b.id));
    }
}

fn any_container() -> impl Strategy<Value = Container> {
    (0..2_u8, prop::option::weighted(0.8, 0..2_u8), any::<[bool; 3]>(), any::<bool>())
        .prop_map(|(name, run, is_on, has_label)| Container { name, run, is_on, has_label })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn the_scan_of_a_changed_container_ends_as_a_scan_of_all_containers(
        events in prop::collection::vec((0..4_u8, prop::option::weighted(0.8, any_container()), 0..4_u8), 1..20),
    ) {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let folder = tempfile::tempdir().unwrap();
            let content = Shared::default();
            let engine = connect(&folder, content.clone()).await;
            let mut by_event = Scanned::default();
            by_event.scan(&engine, ScanScope::Everything).await;

            for (id, container, dice) in events {
                let id = format!("c{id}");
                content.lock().fails_inspections = dice == 0;
                content.lock().containers.remove(&id);
                content.lock().containers.extend(container.map(|container| (id.clone(), container)));

                // Only an event ends the inspection of a container that looks the same in the list.
                let mut whole = by_event.clone();
                whole.inspections.entries.remove(id.as_str());
                whole.scan(&engine, ScanScope::Containers).await;
                by_event.scan(&engine, ScanScope::of(&id)).await;

                assert_eq!(by_event.observed, whole.observed);
                assert_eq!(by_event.details, whole.details);
            }
        });
    }
}

#[test]
fn the_scan_of_a_container_needs_no_allocation_for_each_other_container() {
    let running = |ids: std::ops::Range<usize>| {
        let mut observed = Observation::default();
        observed.seen.networks.push(SeenNetwork { id: "app".to_owned(), ours: true, ..SeenNetwork::default() });

        for id in ids.map(|id| id.to_string()) {
            let attachment = SeenAttachment { network: "app".to_owned(), endpoint: id.clone(), ..Default::default() };
            observed.inspected.insert(id.clone(), Inspected::default());
            observed.seen.containers.push(SeenContainer { id, attachments: vec![attachment], ..Default::default() });
        }
        observed
    };

    let [few, many] = [30, 1000].map(|containers| {
        let mut whole = Arc::new(running(0..containers));
        let listed = running(7..8);

        let scan = || Part::of(listed, ScanScope::of("7"), &whole, |_| false).put_into(&mut whole, BTreeSet::new());
        allocation_counter::measure(scan).count_total
    });
    assert!(many <= few + 10, "{few} allocations beside 30 containers, and {many} beside 1,000");
}

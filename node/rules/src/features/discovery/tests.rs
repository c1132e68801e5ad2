//! Views, answers and events from values. The scenarios compare the answers with those of a real engine.

mod parity;
mod reads;
mod runtimes;
mod sharing;
mod streams;

use std::collections::BTreeSet;
use std::sync::Arc;

use pontoon_model::container::Health;
use pontoon_model::discovery::{ListedContainer, Listing, MAX_LISTING_BYTES};
use pontoon_model::id::{EndpointId, NetworkId, NodeId, ServiceId};
use pontoon_model::object::{Endpoint, EndpointState, EngineNetwork, Network};
use pontoon_model::port::Protocol;
use pontoon_model::selector::Selector;
use pontoon_model::service::VirtualService;
use pontoon_model::state::State;
use serde_json::{Value, json};

use super::answers::{self, age_text};
use super::call::{Call, ImageRead};
use super::error::ApiError;
use super::events::between;
use super::listings::conflicts;
use super::scope::{Caller, Sources};
use super::view::View;
use crate::cluster::hosts::Doubts;
use crate::containers::inventory::{Attachment, Description, Inventory, NetworkDescription};
use crate::fixtures::{self, ME};

const PROXY: NetworkId = NetworkId(1);
const OTHER: NetworkId = NetworkId(2);
const PRIVATE: NetworkId = NetworkId(3);
const REMOTE: NodeId = NodeId(2);

/// A node with the networks `net1` and `net2` with discovery, `net3` without, and two bridges. The container `proxy` is
/// on `net1`, `net3` and `front`.
struct Host {
    state: State,
    inventory: Inventory,
    dead: BTreeSet<NodeId>,
    doubts: Doubts,
    count: u64,
}

impl Host {
    fn new() -> Self {
        let network = |id: NetworkId, prefixes: &[&str]| Network {
            discover: prefixes.iter().map(|prefix| (*prefix).to_owned()).collect(),
            ..fixtures::network(id.0, true, false)
        };
        let networks = vec![network(PROXY, &["traefik."]), network(OTHER, &["caddy"]), network(PRIVATE, &[])];
        let mut state = fixtures::state(networks, Vec::new());
        for network in [PROXY, OTHER, PRIVATE] {
            let copy = EngineNetwork { network, node: ME, id: format!("id-net{network}"), containers: Vec::new() };
            state.engine_networks.insert((network, ME), copy);
        }

        let mut inventory = Inventory::default();
        for name in ["net1", "net2", "net3", "front", "back"] {
            let ours = name.starts_with("net");
            let driver = if ours { "pontoon" } else { "bridge" }.to_owned();
            let network =
                NetworkDescription { id: format!("id-{name}"), name: name.into(), driver, ours, ..Default::default() };
            inventory.networks.insert(network.id.clone(), network);
        }

        let mut host = Self { state, inventory, dead: BTreeSet::new(), doubts: Doubts::default(), count: 0 };
        host.local("proxy", &["net1", "net3", "front"]);
        host
    }

    fn listed(&mut self, name: &str) -> ListedContainer {
        self.count += 1;
        let labels = ["traefik.port", "caddy", "password"].map(|key| (key.to_owned(), "1".to_owned()));

        ListedContainer {
            id: format!("{name}-{}", self.count),
            name: name.into(),
            labels: labels.into(),
            status: "running".into(),
            created_ns: self.count,
            started_ns: self.count,
            ..ListedContainer::default()
        }
    }

    fn endpoint(&mut self, container: &ListedContainer, network: NetworkId, node: NodeId) -> Endpoint {
        let id = self.state.endpoints.len() as u64 + 10;
        let endpoint = Endpoint {
            name: container.name.clone(),
            container_id: Some(container.id.clone()),
            engine_id: Some(format!("{}-net{network}", container.id)),
            state: EndpointState::Active,
            ..fixtures::endpoint(id, &self.state.networks[&network], node.0, container.created_ns, None)
        };

        self.state.endpoints.insert(endpoint.id, endpoint.clone());
        self.state.reindex();
        endpoint
    }

    fn local(&mut self, name: &str, networks: &[&str]) -> &mut Description {
        let listed = self.listed(name);
        let mut description = Description { listed, network_mode: networks[0].into(), ..Description::default() };

        for network in networks.iter().filter(|network| !network.starts_with("container:")) {
            if let Some(number) = network.strip_prefix("net") {
                self.endpoint(&description.listed, NetworkId(number.parse().unwrap()), ME);
            }
            let endpoint_id = format!("{}-{network}", description.listed.id);
            let attachment = Attachment { network_id: format!("id-{network}"), endpoint_id, ..Attachment::default() };
            description.attachments.insert((*network).into(), attachment);
        }

        let id = description.listed.id.clone();
        Arc::make_mut(self.inventory.containers.entry(id).or_insert(Arc::new(description)))
    }

    fn remote(&mut self, name: &str, networks: &[NetworkId]) -> EndpointId {
        let mut listed = self.listed(name);
        listed.service.ports.insert((Protocol::Tcp, 80));

        let mut first = None;
        for network in networks {
            let Endpoint { id, engine_id, .. } = self.endpoint(&listed, *network, REMOTE);
            let listing = Listing { network: *network, endpoint: id, engine_id, containers: vec![listed.clone()] };
            self.state.listings.insert((*network, id), listing);
            first.get_or_insert(id);
        }
        first.unwrap()
    }

    fn listing(&mut self, endpoint: EndpointId) -> &mut ListedContainer {
        &mut self.state.listings.get_mut(&(PROXY, endpoint)).unwrap().containers[0]
    }

    fn sources(&self) -> Sources<'_> {
        let Self { state, inventory, dead, doubts, .. } = self;
        Sources { state, me: ME, observes: false, inventory: Some(inventory), dead, doubts }
    }

    fn view_of(&self, caller: &Caller) -> Result<View, ApiError> {
        let sources = self.sources();
        View::of(&sources, &sources.scope(caller)?)
    }

    fn view(&self) -> View {
        self.view_of(&container(1)).unwrap()
    }

    fn get(&self, target: &str) -> Result<Value, ApiError> {
        if let Some(read) = ImageRead::parse("GET", target) {
            return Ok(serde_json::from_slice(&answers::image(&self.view(), &read)?).unwrap());
        }

        let Call::Read(read) = Call::parse("GET", target)? else { panic!("{target} reads no object") };
        Ok(serde_json::from_slice(&answers::read(&self.view(), &read, 0)?).unwrap())
    }

    fn names(&self, target: &str) -> Vec<String> {
        let list = self.get(target).unwrap();
        list.as_array().unwrap().iter().map(|entry| entry["Names"][0].as_str().unwrap()[1..].to_owned()).collect()
    }

    /// Returns the actions of the container events that a change causes.
    fn actions(&mut self, change: impl FnOnce(&mut Self)) -> Vec<String> {
        let before = self.view();
        change(self);
        let events = between(&before, &self.view());
        events.into_iter().filter(|event| event.kind == "container").map(|event| event.action).collect()
    }
}

/// Returns the caller in the namespace of the container that was made as this one in turn.
fn container(number: u64) -> Caller {
    Caller::Namespace(fixtures::sandbox(number).key)
}

fn keys(value: &Value) -> Vec<&String> {
    value.as_object().unwrap().keys().collect()
}

#[test]
fn a_caller_sees_its_networks_with_discovery_and_its_bridges() {
    let mut host = Host::new();
    host.remote("app", &[PROXY, OTHER]);
    host.remote("stranger", &[OTHER]);
    host.local("neighbour", &["back", "front"]);
    host.local("database", &["back"]);
    host.local("unshared", &["net3"]);
    host.local("sidecar", &["container:neighbour"]);
    host.local("homeassistant", &["host"]);
    host.local("agent", &["host"]).listed.labels.remove("traefik.port");

    assert_eq!(host.names("/containers/json"), ["homeassistant", "sidecar", "neighbour", "app", "proxy"]);
    assert_eq!(host.get("/containers/stranger/json").unwrap_err().status, 404);
    assert_eq!(host.get("/networks/net2").unwrap_err().status, 404);

    let text = host.get("/containers/json").unwrap().to_string() + &host.get("/networks").unwrap().to_string();
    for hidden in ["net2", "net3", "back", "caddy", "password"] {
        assert!(!text.contains(hidden), "{hidden} in {text}");
    }
}

#[test]
fn a_container_of_another_host_has_the_local_id_of_the_network() {
    let mut host = Host::new();
    host.remote("app", &[PROXY]);
    let app = host.get("/v1.24/containers/app/json").unwrap();
    let network = &app["NetworkSettings"]["Networks"]["net1"];

    assert_eq!(network["NetworkID"], host.get("//networks/net1").unwrap()["Id"]);
    assert_eq!((&network["IPAddress"], &network["IPPrefixLen"]), (&json!("10.0.1.14"), &json!(24)));
    assert_eq!(network["GlobalIPv6Address"], "fd00:1::e");
    assert_eq!(app["NetworkSettings"]["Ports"], json!({ "80/tcp": null }));
    assert_eq!(app["Config"]["Labels"], json!({ "traefik.port": "1", "com.docker.pontoon.node": "node2" }));
    assert!(app["State"].get("Health").is_none());
}

#[test]
fn root_sees_each_network_with_discovery_and_other_users_of_the_host_nothing() {
    let mut host = Host::new();
    host.remote("app", &[PROXY, OTHER]);

    let view = host.view_of(&Caller::Root).unwrap();
    let app = &view.find("app").unwrap().description;
    assert_eq!(app.attachments.keys().collect::<Vec<_>>(), ["net1", "net2"]);
    assert_eq!(app.listed.labels.keys().collect::<Vec<_>>(), ["caddy", "com.docker.pontoon.node", "traefik.port"]);

    assert_eq!(host.view_of(&Caller::HostUser).unwrap_err().status, 403);
    assert!(host.view_of(&Caller::RootOnHostNetwork).unwrap_err().message.contains("pontoon expose"));
}

#[test]
fn root_of_an_observer_sees_its_bridges_and_only_the_networks_of_its_node() {
    let host = Host::new();
    let scope = Sources { observes: true, ..host.sources() }.scope(&Caller::Root).unwrap();

    assert_eq!(Vec::from_iter(scope.networks.into_keys()), [PROXY]);
    assert_eq!(Vec::from_iter(scope.bridges), ["id-back", "id-front"]);
}

#[test]
fn only_root_and_local_containers_are_known_callers() {
    let mut host = Host::new();
    host.remote("app", &[PROXY]);

    let callers = [Caller::Root, Caller::RootOnHostNetwork, container(1), container(2), Caller::HostUser];
    assert_eq!(callers.map(|caller| caller.is_known(&host.state, ME)), [true, true, true, false, false]);
}

#[test]
fn a_restarted_caller_waits_for_the_inventory_of_its_new_run() {
    let mut host = Host::new();
    host.local("tool", &["net1"]).attachments.get_mut("net1").unwrap().endpoint_id = "earlier".into();

    let refusal = host.view_of(&container(2)).unwrap_err();
    assert_eq!(refusal, ApiError::not_ready("pontoond has not read this container from Docker yet"));
}

#[test]
fn a_caller_without_discovery_gets_the_cure_and_an_early_caller_no_empty_list() {
    let mut host = Host::new();
    host.local("unshared", &["net3", "front"]);
    let refusal = host.view_of(&container(2)).unwrap_err();
    assert!(refusal.status == 403 && refusal.message.contains("--discover"), "{refusal:?}");
    assert!(refusal.message.ends_with("docker network connect NETWORK CONTAINER"), "{refusal:?}");

    // The engine has started a container, and the node knows neither its namespace nor its bridges.
    let id = host.local("starting", &["net1"]).listed.id.clone();
    host.inventory.containers.remove(&id);
    assert_eq!(host.view_of(&container(3)).unwrap_err().status, 503);

    host.state.endpoints.values_mut().last().unwrap().placement = None;
    host.state.reindex();
    assert_eq!(host.view_of(&container(3)).unwrap_err().status, 503);
}

#[test]
fn a_container_that_cannot_serve_dies_at_once_and_starts_again() {
    let mut host = Host::new();
    let app = host.remote("app", &[PROXY]);
    let drain = VirtualService {
        former_addresses: Vec::new(),
        id: ServiceId(1),
        network: PROXY,
        name: "web".into(),
        selector: Selector(Default::default()),
        addresses: Vec::new(),
        sticky: false,
        declared: false,
        published: Vec::new(),
        drained: vec![host.listing(app).id.clone()],
        created: Default::default(),
    };

    type Cause<'a> = &'a dyn Fn(&mut Host);
    let causes: [(&str, Cause<'_>); 4] = [
        ("stopping", &|host| host.listing(app).status = ListedContainer::STOPPING.into()),
        ("drained", &|host| drop(host.state.services.insert((PROXY, drain.id), drain.clone()))),
        ("host down", &|host| host.dead = [REMOTE].into()),
        ("unreachable", &|host| host.doubts.plain = [REMOTE].into()),
    ];
    host.state.endpoints.get_mut(&app).unwrap().aliases = vec!["www".into()];
    let healthy = host.state.clone();
    for (reason, cause) in causes {
        assert_eq!(host.actions(cause), ["die"], "{reason}");
        assert_eq!(host.names("/containers/json"), ["proxy"], "{reason}");

        let entry = &host.get("/containers/json?all=1").unwrap()[0];
        assert_eq!(entry["Status"], format!("Withdrawn ({reason})"));
        assert_eq!(entry["NetworkSettings"]["Networks"]["net1"]["IPAddress"], "");

        let network = &host.get("/containers/app/json").unwrap()["NetworkSettings"]["Networks"]["net1"];
        assert_eq!((&network["NetworkID"], &network["Aliases"]), (&json!("id-net1"), &json!(["www"])));

        let recover = |host: &mut Host| {
            host.state = healthy.clone();
            host.dead.clear();
            host.doubts = Doubts::default();
        };
        assert_eq!(host.actions(recover), ["start"], "{reason}");
    }
}

#[test]
fn a_restarted_container_waits_for_the_listing_of_its_new_run() {
    let mut host = Host::new();
    let app = host.remote("app", &[PROXY]);
    host.listing(app).service.health = Some(Health::Healthy);

    let restart = |host: &mut Host| host.state.endpoints.get_mut(&app).unwrap().engine_id = Some("again".into());
    assert_eq!(host.actions(restart), ["die"]);

    for (listed, served) in [("stopping", "exited"), ("restarting", "restarting"), ("running", "exited")] {
        host.listing(app).status = listed.into();
        assert_eq!(host.get("/containers/app/json").unwrap()["State"]["Status"], served, "{listed}");
    }

    let list = |host: &mut Host| {
        host.state.listings.get_mut(&(PROXY, app)).unwrap().engine_id = Some("again".into());
        host.listing(app).service.health = Some(Health::Starting);
    };
    assert_eq!(host.actions(list), ["start"]);
}

#[test]
fn an_outdated_listing_keeps_the_status_of_a_sidecar_that_does_not_run() {
    let mut host = Host::new();
    let app = host.remote("app", &[PROXY]);
    let sidecar = ListedContainer { status: "restarting".into(), ..host.listed("sidecar") };
    host.state.listings.get_mut(&(PROXY, app)).unwrap().containers.push(sidecar);

    host.state.endpoints.get_mut(&app).unwrap().engine_id = Some("again".into());
    assert_eq!(host.get("/containers/sidecar/json").unwrap()["State"]["Status"], "restarting");
}

#[test]
fn each_change_has_an_event_at_which_a_proxy_reloads() {
    let mut host = Host::new();
    let app = EndpointId(12);

    assert_eq!(host.actions(|host| assert_eq!(host.remote("app", &[PROXY]), app)), ["create", "start"]);
    let healthy = |host: &mut Host| host.listing(app).service.health = Some(Health::Healthy);
    assert_eq!(host.actions(healthy), ["health_status: healthy"]);
    assert_eq!(host.actions(|host| host.listing(app).labels.clear()), ["start"]);
    assert_eq!(host.actions(|host| host.listing(app).name = "web".into()), ["rename", "start"]);
    assert_eq!(host.actions(|host| host.listing(app).status = "paused".into()), ["pause"]);
    assert_eq!(host.actions(|host| host.listing(app).image = "retagged".into()), [""; 0]);
    assert_eq!(host.actions(|host| host.listing(app).status = "running".into()), ["unpause"]);
    assert_eq!(host.actions(|host| host.listing(app).started_ns += 1), ["die", "start", "health_status: healthy"]);
    assert_eq!(host.actions(|host| assert!(host.remote("far", &[OTHER]) > app)), [""; 0]);
    assert_eq!(host.actions(|host| host.state.listings.clear()), ["die", "destroy"]);
}

#[test]
fn a_stream_has_only_the_events_that_pass_its_filters() {
    let mut host = Host::new();
    let before = host.view();
    host.remote("app", &[PROXY]);
    let after = host.view();

    let actions = |query: &str| {
        let Ok(Call::Events(query)) = Call::parse("GET", &format!("/events?{query}")) else { panic!("{query}") };
        let lines = [query.opening(&before).unwrap(), query.changes(&before, &after, 5)].concat();
        let events = serde_json::Deserializer::from_slice(&lines).into_iter::<Value>();
        events.map(|event| event.unwrap()["Action"].as_str().unwrap().to_owned()).collect::<Vec<_>>().join(" ")
    };

    assert_eq!(actions(""), "create connect start");
    assert_eq!(actions(r#"filters={"type":{"container":true},"scope":["swarm","local"]}"#), "create start");
    assert_eq!(actions(r#"filters={"event":["start","die"],"label":["traefik.port=1"]}"#), "start");
    assert_eq!(actions(r#"filters={"container":["proxy"]}"#), "");
    assert_eq!(actions(r#"since=0.000000001&filters={"container":["proxy"]}"#), "start");
    assert_eq!(actions(r#"since=0.1&filters={"container":["proxy"]}"#), "");
}

#[test]
fn a_stream_has_no_change_after_its_end() {
    let mut host = Host::new();
    let before = host.view();
    host.remote("app", &[PROXY]);
    let Ok(Call::Events(query)) = Call::parse("GET", "/events?until=0.000000005") else { panic!() };

    let has_events = |now_ns| !query.changes(&before, &host.view(), now_ns).is_empty();
    assert_eq!([5, 6].map(has_events), [true, false]);
}

#[test]
fn a_name_on_two_hosts_means_the_running_container_and_then_the_local_one() {
    let mut host = Host::new();
    host.local("wiki", &["net1"]);
    host.remote("wiki", &[PROXY]);
    assert_eq!(host.get("/containers/wiki/json").unwrap()["Id"], "wiki-2");

    Arc::make_mut(host.inventory.containers.get_mut("wiki-2").unwrap()).listed.status = "exited".into();
    assert_eq!(host.get("/containers/%2Fwiki/json").unwrap()["Id"], "wiki-3");
    assert_eq!(host.get("/containers/wiki-/json").unwrap_err().status, 400);
}

#[test]
fn a_local_container_with_oversized_labels_is_hidden_as_on_other_hosts() {
    let mut host = Host::new();
    host.local("big", &["net1", "front"]).listed.labels.insert("traefik.rule".into(), "x".repeat(MAX_LISTING_BYTES));
    host.local("private", &["net1"]).listed.labels.insert("notes".into(), "x".repeat(MAX_LISTING_BYTES));

    assert_eq!(host.names("/containers/json?all=1"), ["private", "proxy"]);
}

#[test]
fn an_inspection_has_no_field_with_a_secret() {
    let proxy = Host::new().get("/containers/proxy/json").unwrap();

    let fields = "Config Created HostConfig Id Image Mounts Name NetworkSettings RestartCount State";
    assert_eq!(keys(&proxy), Vec::from_iter(fields.split(' ')));
    assert_eq!(keys(&proxy["Config"]), ["Hostname", "Image", "Labels"]);
    assert_eq!(keys(&proxy["HostConfig"]), ["NetworkMode", "RestartPolicy"]);
    assert_eq!(proxy["Mounts"], json!([]));
}

#[test]
fn bad_requests_get_the_reason() {
    let host = Host::new();

    for (target, status, text) in [
        (r#"/containers/json?filters={"volume":["x"]}"#, 400, "invalid filter 'volume'"),
        (r#"/containers/json?filters={"status":["up"]}"#, 400, "running"),
        (r#"/containers/json?filters={"name":["("]}"#, 400, "regular expression"),
        (r#"/containers/json?filters={"expose":["http"]}"#, 400, "a port"),
        (r#"/containers/json?filters={"label":["password=1"]}"#, 400, "--discover"),
        (r#"/containers/json?filters={"before":["nobody"]}"#, 404, "No such container"),
        (r#"/containers/json?filters={"label":["password"]}"#, 400, "--discover"),
        (r#"/containers/json?filters={"name":["(a{99}){99}"]}"#, 400, "a short regular expression"),
        ("/containers//json", 404, "No such container"),
        ("/networks/id-", 400, "several networks"),
        ("/v/info", 404, "page not found"),
        ("/containers/json?filters=[", 400, "JSON"),
        ("/containers/json?limit=many", 400, "no number"),
        ("/containers/proxy/logs", 404, "Docker's own socket"),
        ("/containers/proxy/archive?path=/", 404, "Docker's own socket"),
        ("/images/json", 404, "Docker's own socket"),
    ] {
        let error = host.get(target).unwrap_err();
        assert!(error.status == status && error.message.contains(text), "{target}: {error:?}");
    }

    for method in ["POST", "PUT", "DELETE", "get"] {
        assert_eq!(Call::parse(method, "/containers/json").unwrap_err().status, 403);
    }
    assert_eq!(Call::parse("GET", "/events?since=yesterday").unwrap_err().status, 400);
}

#[test]
fn replicas_with_different_labels_get_one_warning_without_the_labels() {
    let mut host = Host::new();
    let replicas = ["wiki", "wiki", "wiki"].map(|name| host.remote(name, &[PROXY]));
    assert_eq!(conflicts(&host.state, &[].into()), [""; 0]);

    for replica in &replicas[1..] {
        host.listing(*replica).labels.insert("traefik.port".into(), "hunter2".into());
    }
    let warnings = conflicts(&host.state, &[].into());
    assert!(warnings.len() == 1 && warnings[0].contains("the name wiki"), "{warnings:?}");
    assert!(!warnings[0].contains("hunter2") && !warnings[0].contains("traefik"), "{warnings:?}");

    host.listing(replicas[0]).status = ListedContainer::STOPPING.into();
    assert_eq!(conflicts(&host.state, &[].into()), [""; 0]);

    for (replica, name) in replicas[1..].iter().zip(["blue", "green"]) {
        let listed = host.listing(*replica);
        listed.name = name.into();
        let labels =
            [("com.docker.compose.project", "shop"), ("com.docker.compose.service", "web"), ("traefik.x", name)];
        listed.labels.extend(labels.map(|(key, value)| (key.to_owned(), value.to_owned())));
    }
    assert!(conflicts(&host.state, &[].into())[0].contains("the Compose service shop/web"));
}

#[test]
fn numbered_replicas_and_jobs_of_compose_are_no_conflict() {
    let mut host = Host::new();
    let mut start = |name, more: [(&str, &str); 2]| {
        let endpoint = host.remote(name, &[PROXY]);
        let labels =
            [("com.docker.compose.project", "shop"), ("com.docker.compose.service", "web")].into_iter().chain(more);
        host.listing(endpoint).labels.extend(labels.map(|(key, value)| (key.to_owned(), value.to_owned())));
    };

    start("web-1", [("com.docker.compose.container-number", "1"), ("traefik.enable", "true")]);
    start("web-2", [("com.docker.compose.container-number", "2"), ("traefik.enable", "true")]);
    start("job", [("com.docker.compose.oneoff", "True"), ("traefik.enable", "false")]);
    assert_eq!(conflicts(&host.state, &[].into()), [""; 0]);
}

#[test]
fn a_constraint_can_exclude_the_jobs_of_compose() {
    assert!(super::labels::is_shared("com.docker.compose.oneoff", &["traefik.".to_owned()]));
}

#[test]
fn a_conflict_with_a_dead_host_is_announced_for_its_return() {
    let mut host = Host::new();
    let [old, _] = ["wiki", "wiki"].map(|name| host.remote(name, &[PROXY]));
    host.listing(old).labels.insert("traefik.port".into(), "81".into());

    let warnings = conflicts(&host.state, &[host.state.endpoints[&old].node].into());
    assert!(warnings[0].contains("drop their route once node2 is back"), "{warnings:?}");
}

#[test]
fn ages_have_dockers_words() {
    let hour = 3600;
    let day = 24 * hour;

    for (seconds, text) in [
        (0, "Less than a second"),
        (1, "1 second"),
        (59, "59 seconds"),
        (119, "About a minute"),
        (hour - 1, "59 minutes"),
        (hour + 1799, "About an hour"),
        (hour + 1800, "2 hours"),
        (2 * day, "2 days"),
        (14 * day, "2 weeks"),
        (60 * day, "2 months"),
        (730 * day, "2 years"),
    ] {
        assert_eq!(age_text(seconds), text);
    }
}

/// No request panics, and no answer has an unshared label or a container of another network.
#[test]
fn fuzz_discovery_request() {
    let mut host = Host::new();
    host.remote("app", &[PROXY]);
    host.remote("stranger", &[OTHER]);
    let view = host.view();

    let samples = [
        r#"/v1.44/containers/json?all=1&limit=2&filters={"label":{"traefik.port=1":true},"name":["^/a.*p$"]}"#,
        r#"/containers/json?filters={"expose":["80-90/tcp"],"since":["proxy"],"status":["running"],"id":["app"]}"#,
        r#"/events?since=0.5&until=17&filters=%7B%22type%22%3A%5B%22container%22%5D%7D"#,
        r#"/networks?filters={"name":["net"],"driver":["bridge"]}"#,
        "/containers/app/json",
        "/networks/id-front",
        "/images/docker.io/library/nginx/json",
    ];
    pontoon_fuzz::run(&samples.map(Vec::from), |bytes| {
        let target = String::from_utf8_lossy(bytes);
        let answer = match Call::parse("GET", &target) {
            Ok(Call::Read(read)) => answers::read(&view, &read, 0),
            Ok(Call::Events(query)) => query.opening(&view),
            _ => ImageRead::parse("GET", &target).map_or(Ok(Vec::new()), |read| answers::image(&view, &read)),
        };

        let text = String::from_utf8(answer.unwrap_or_default()).unwrap();
        assert!(!text.contains("password") && !text.contains("stranger"), "{text}");
    });
}

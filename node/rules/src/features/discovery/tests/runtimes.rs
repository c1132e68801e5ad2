//! The containers of podman and CNI, beside Docker and without it.

use pontoon_model::owner::Runtime;
use pontoon_model::time::Timestamp;

use super::super::local::LocalContainers;
use super::super::runtimes::inventory;
use super::*;
use crate::containers::runtime::{ContainerRecord, Records};

impl Host {
    /// Adds a running container of a runtime to this node. The id is `default-NAME`.
    fn in_runtime(&mut self, runtime: Runtime, name: &str, networks: &[NetworkId]) -> Vec<EndpointId> {
        let listed = ListedContainer { id: format!("default-{name}"), ..self.listed(name) };
        let ids = Vec::from_iter(networks.iter().map(|network| self.endpoint(&listed, *network, ME).id));

        for id in &ids {
            self.row(*id).runtime = Some(runtime);
        }
        ids
    }

    fn row(&mut self, id: EndpointId) -> &mut Endpoint {
        self.state.endpoints.get_mut(&id).unwrap()
    }

    /// Adds the part of the runtimes to the inventory. Each container has the same record.
    fn merge_with(&mut self, record: Option<ContainerRecord>) {
        let endpoints = Vec::from_iter(self.state.endpoints_of_node(ME).filter(|own| own.runtime.is_some()));
        let with_record = |own: &&Endpoint| Some((own.container_id.clone()?, Arc::new(record.clone()?)));
        let records: Records = endpoints.iter().filter_map(with_record).collect();

        self.inventory = inventory(&self.state, ME, Some(&self.inventory), &endpoints, &records);
    }

    fn merge(&mut self) {
        self.merge_with(Some(record()));
    }

    /// Adds a container of this node that has only a listing.
    fn only_listed(&mut self, name: &str) -> EndpointId {
        let id = self.remote(name, &[PROXY]);
        self.row(id).node = ME;
        self.state.reindex();
        id
    }
}

fn record() -> ContainerRecord {
    let labels = ["traefik.port", "caddy", "password"].map(|key| (key.to_owned(), "1".to_owned()));
    ContainerRecord { labels: labels.into(), ..ContainerRecord::default() }
}

fn running(view: &View) -> Vec<String> {
    let up = view.containers.iter().filter(|found| found.listed().is_up());
    let mut names = Vec::from_iter(up.map(|found| found.qualified_name()));
    names.sort();
    names
}

#[test]
fn a_tool_of_docker_sees_labels_ports_and_health_of_a_neighbour_in_podman() {
    let mut host = Host::new();
    for id in host.in_runtime(Runtime::Podman, "web", &[OTHER, PRIVATE, PROXY]) {
        host.row(id).ports = vec!["127.0.0.1:8080->80/tcp".into()];
        host.row(id).service.ports.insert((Protocol::Udp, 53));
        host.row(id).service.health = Some(Health::Unhealthy);
    }
    host.merge();

    let web = host.get("/containers/default-web/json").unwrap();
    let settings = &web["NetworkSettings"];
    assert_eq!(web["Config"]["Labels"], json!({ "traefik.port": "1", "com.docker.pontoon.node": "node1" }));
    assert_eq!(web["State"]["Health"]["Status"], "unhealthy");
    assert_eq!(web["HostConfig"]["NetworkMode"], "net1");
    assert_eq!(settings["Ports"], json!({ "53/udp": null, "80/tcp": [{ "HostIp": "127.0.0.1", "HostPort": "8080" }] }));
    assert_eq!(keys(&settings["Networks"]), ["net1"]);
    assert_eq!(settings["Networks"]["net1"]["NetworkID"], "id-net1");
    assert_eq!(settings["Networks"]["net1"]["IPAddress"], "10.0.1.16");

    let image = host.get(&format!("/images/{}/json", web["Image"].as_str().unwrap())).unwrap();
    assert_eq!(image["RepoTags"], json!([]));
}

#[test]
fn listings_stand_in_for_a_docker_that_has_not_answered() {
    let mut host = Host::new();
    host.in_runtime(Runtime::Cni, "tool", &[PROXY]);
    host.remote("far", &[PROXY]);
    host.remote("stranger", &[OTHER]);
    host.only_listed("near");
    let of_host = Listing::of_host(PROXY, ME, vec![host.listed("agent")]);
    host.state.listings.insert((PROXY, of_host.endpoint), of_host);

    host.inventory = Inventory::default();
    host.merge();
    let view = host.view_of(&container(2)).unwrap();
    assert_eq!(running(&view), ["agent@node1", "far@node2", "near@node1", "tool@node1"]);
    assert_eq!(Vec::from_iter(view.networks.iter().map(|found| (&*found.name, found.id.len()))), [("net1", 64)]);
    for found in &view.containers {
        assert_eq!(found.description.attachments["net1"].network_id, view.networks[0].id);
    }

    // A tool of Docker would lack the containers of its bridges.
    assert_eq!(host.view_of(&container(1)).unwrap_err().status, 503);
}

#[test]
fn equal_ids_of_cni_on_two_hosts_are_two_containers() {
    let mut host = Host::new();
    host.in_runtime(Runtime::Cni, "web", &[PROXY]);
    let far = host.remote("web", &[PROXY]);
    host.row(far).runtime = Some(Runtime::Cni);
    host.row(far).container_id = Some("default-web".into());
    host.listing(far).id = "default-web".into();
    host.merge();

    assert_eq!(running(&host.view()), ["proxy@node1", "web@node1", "web@node2"]);
    for name in ["web@node1", "web@node2"] {
        let id = host.view().find(name).unwrap().listed().id.clone();
        assert!(id.len() == 64 && id.bytes().all(|digit| digit.is_ascii_hexdigit()), "{id}");
    }

    let drain = VirtualService {
        former_addresses: Vec::new(),
        id: ServiceId(1),
        network: PROXY,
        name: "site".into(),
        selector: Selector(Default::default()),
        addresses: Vec::new(),
        sticky: false,
        declared: false,
        published: Vec::new(),
        drained: vec![host.row(far).container_key()],
        created: Default::default(),
    };
    host.state.services.insert((PROXY, drain.id), drain);
    assert_eq!(running(&host.view()), ["proxy@node1", "web@node1"]);
}

#[test]
fn without_all_labels_only_an_earlier_listing_shows_a_container() {
    for record in [None, Some(ContainerRecord { is_partial: true, ..record() })] {
        let mut host = Host::new();
        host.in_runtime(Runtime::Podman, "new", &[PROXY]);
        let old = host.only_listed("old");
        host.row(old).runtime = Some(Runtime::Podman);

        host.merge_with(record);
        assert_eq!(running(&host.view()), ["old@node1", "proxy@node1"]);
    }
}

#[test]
fn a_container_of_podman_leaves_a_network_and_then_stops() {
    let mut host = Host::new();
    let rows = host.in_runtime(Runtime::Podman, "web", &[PROXY, OTHER]);

    host.row(rows[0]).state = EndpointState::Stopped;
    host.merge();
    assert_eq!(host.names("/containers/json?all=1"), ["proxy"]);

    host.row(rows[1]).state = EndpointState::Stopped;
    host.merge();
    let web = host.get("/containers/web/json").unwrap();
    assert_eq!(web["State"]["Status"], "exited");
    assert_eq!(web["NetworkSettings"]["Networks"]["net1"]["IPAddress"], "");
}

#[test]
fn a_cure_fits_the_engine_of_the_container() {
    for (runtime, cure) in
        [(Runtime::Podman, "run podman network connect"), (Runtime::Cni, "create container lost again")]
    {
        let mut host = Host::new();
        host.in_runtime(runtime, "lost", &[PRIVATE]);
        host.in_runtime(runtime, "seen", &[PROXY, OTHER]);
        host.inventory = Inventory::default();
        host.merge();

        let warnings = LocalContainers::new(&host.state, ME, &host.inventory).warnings(&BTreeSet::new(), &host.dead);
        assert!(matches!(&warnings[..], [only] if only.contains(cure)), "{warnings:?}");

        let refusal = host.view_of(&container(2)).unwrap_err();
        assert!(refusal.status == 403 && !refusal.message.contains("docker"), "{refusal:?}");
    }
}

#[test]
fn a_container_of_podman_has_its_image_and_the_time_and_the_network_of_its_first_endpoint() {
    let mut host = Host::new();
    let rows = host.in_runtime(Runtime::Podman, "web", &[PROXY, OTHER]);
    host.row(rows[0]).created = Timestamp(9_000);
    host.row(rows[1]).created = Timestamp(1_500);
    host.merge_with(Some(ContainerRecord { image: "nginx".into(), ..record() }));

    let web = host.get("/containers/web/json").unwrap();
    assert_eq!([&web["Created"], &web["State"]["StartedAt"]], ["1970-01-01T00:00:01.5Z"; 2]);
    assert_eq!(web["State"]["FinishedAt"], "0001-01-01T00:00:00Z");
    assert_eq!(host.names(r#"/containers/json?filters={"ancestor":["nginx"]}"#), ["web"]);
    assert_eq!(host.view_of(&Caller::Root).unwrap().find("web").unwrap().description.network_mode, "net2");
}

#[test]
fn a_listing_does_not_bring_back_a_container_that_the_local_docker_has_removed() {
    let mut host = Host::new();
    host.only_listed("removed");
    assert_eq!(host.names("/containers/json?all=1"), ["proxy"]);
}

#[test]
fn the_listing_of_this_host_adds_nothing_to_a_described_container() {
    let mut host = Host::new();
    let of_host = Listing::of_host(PROXY, ME, vec![host.local("agent", &["host"]).listed.clone()]);
    host.state.listings.insert((PROXY, of_host.endpoint), of_host);
    host.inventory.networks.remove("id-net1");
    host.merge();

    assert_eq!(keys(&host.get("/containers/agent/json").unwrap()["NetworkSettings"]["Networks"]), ["host"]);
}

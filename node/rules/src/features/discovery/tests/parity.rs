//! Cases in which a tool must fare no worse than with Docker's socket.

use pontoon_model::host_link::{Exposure, HostLink};
use pontoon_model::object::Labels;

use super::super::labels::routing_labels;
use super::super::local::LocalContainers;
use super::*;

/// Parses labels such as `a=1 b=2`.
fn labels(text: &str) -> Labels {
    let pairs = text.split_whitespace().filter_map(|pair| pair.split_once('='));
    pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

impl Host {
    /// Returns a host whose container `proxy` has no labels, and so causes no warning.
    fn without_labels() -> Self {
        let mut host = Self::new();
        Arc::make_mut(host.inventory.containers.get_mut("proxy-1").unwrap()).listed.labels.clear();
        host
    }

    fn remote_with(&mut self, name: &str, text: &str) -> EndpointId {
        let endpoint = self.remote(name, &[PROXY]);
        self.listing(endpoint).labels = labels(text);
        endpoint
    }

    /// Lists a container with the network of the other host.
    fn on_remote_host(&mut self, name: &str, text: &str) {
        let mut listed = ListedContainer { labels: labels(text), ..self.listed(name) };
        listed.service.ports.insert((Protocol::Tcp, 9100));

        let listing = Listing::of_host(PROXY, REMOTE, vec![listed]);
        self.state.listings.insert((PROXY, listing.endpoint), listing);
    }

    fn local_containers(&self) -> LocalContainers<'_> {
        LocalContainers::new(&self.state, ME, &self.inventory)
    }

    /// Returns the warnings about local containers. Only the container `proxy` mounts the socket.
    fn warnings(&self) -> Vec<String> {
        self.local_containers().warnings(&["proxy-1".to_owned()].into(), &self.dead)
    }
}

#[test]
fn a_stopping_container_stays_until_a_replica_is_ready() {
    let mut host = Host::new();
    let auth = host.remote_with("auth", "traefik.auth=1");
    let stop = |host: &mut Host| host.listing(auth).status = ListedContainer::STOPPING.into();
    assert_eq!(host.actions(stop), [""; 0]);
    assert_eq!(host.get("/containers/auth/json").unwrap()["State"]["Status"], "running");

    let replica = host.remote_with("auth-2", "traefik.auth=1 com.docker.compose.container-number=2");
    let ready = host.listing(replica).clone();
    assert_eq!(host.names("/containers/json"), ["auth-2", "proxy"]);

    let hindrances: [fn(&mut ListedContainer); 6] = [
        |replica| replica.service.health = Some(Health::Starting),
        |replica| replica.service.health = Some(Health::Unhealthy),
        |replica| replica.status = "paused".into(),
        |replica| replica.status = ListedContainer::STOPPING.into(),
        |replica| replica.labels = labels("traefik.auth=2"),
        |replica| replica.labels = labels("traefik.auth=1 com.docker.compose.oneoff=True"),
    ];
    for (case, hinder) in hindrances.into_iter().enumerate() {
        *host.listing(replica) = ready.clone();
        hinder(host.listing(replica));
        assert_eq!(host.names("/containers/json"), ["auth-2", "auth", "proxy"], "case {case}");
    }
}

#[test]
fn containers_without_labels_are_replicas_only_by_their_name() {
    let mut host = Host::new();
    let database = host.remote_with("db", "");
    host.listing(database).status = ListedContainer::STOPPING.into();

    host.remote_with("cache", "");
    assert_eq!(host.names("/containers/json"), ["cache", "db", "proxy"]);
    host.remote_with("db", "");
    assert_eq!(host.names("/containers/json"), ["db", "cache", "proxy"]);
}

#[test]
fn a_stopping_container_keeps_its_address_for_a_sidecar_without_a_replica() {
    let mut host = Host::new();
    host.local("vpn", &["net1"]).listed.status = ListedContainer::STOPPING.into();
    assert_eq!(host.names("/containers/json"), ["proxy"]);

    host.local("torrent", &["container:vpn"]).listed.labels = labels("traefik.torrent=1");
    assert_eq!(host.names("/containers/json"), ["torrent", "vpn", "proxy"]);
}

#[test]
fn a_sidecar_with_a_replica_leaves_with_its_stopping_owner_on_another_host() {
    let mut host = Host::new();
    let vpn = host.remote("vpn", &[PROXY]);
    let sidecar = host.listed("sidecar");
    host.state.listings.get_mut(&(PROXY, vpn)).unwrap().containers.push(sidecar);
    assert_eq!(host.names("/containers/json"), ["sidecar", "vpn", "proxy"]);

    // The proxy has the same labels, and so counts as the replica of both.
    host.listing(vpn).status = ListedContainer::STOPPING.into();
    assert_eq!(host.names("/containers/json"), ["proxy"]);
}

#[test]
fn a_sidecar_on_another_host_runs_on_after_the_end_of_its_owner() {
    let mut host = Host::new();
    let vpn = host.remote("vpn", &[PROXY]);
    let sidecar = host.listed("sidecar");
    let listing = host.state.listings.get_mut(&(PROXY, vpn)).unwrap();
    listing.containers.push(sidecar);
    listing.engine_id = None;
    assert_eq!(host.names("/containers/json"), ["proxy"]);

    host.listing(vpn).status = "exited".into();
    assert_eq!(host.names("/containers/json"), ["sidecar", "proxy"]);
}

#[test]
fn replicas_may_differ_in_their_node_number_and_weight() {
    let text = "com.docker.compose.service=web traefik.port=80 com.docker.pontoon.node=a \
                com.docker.compose.container-number=2 traefik.http.services.web.loadbalancer.server.Weight=3";
    let replica = ListedContainer { labels: labels(text), ..ListedContainer::default() };

    let keys = Vec::from_iter(routing_labels(&replica).map(|(key, _)| key));
    assert_eq!(keys, ["com.docker.compose.service", "traefik.port"]);
}

#[test]
fn a_container_with_the_network_of_another_host_has_the_address_of_that_host() {
    let mut host = Host::new();
    assert_eq!(host.actions(|host| host.on_remote_host("exporter", "traefik.enable=true")), ["create", "start"]);

    let exporter = host.get("/containers/exporter/json").unwrap();
    assert_eq!(exporter["HostConfig"]["NetworkMode"], "net1");
    assert_eq!(exporter["NetworkSettings"]["Networks"]["net1"]["IPAddress"], "192.168.140.202");
    assert_eq!(exporter["NetworkSettings"]["Ports"], json!({ "9100/tcp": null }));

    assert_eq!(host.actions(|host| host.doubts.plain = [REMOTE].into()), [""; 0]);
    assert_eq!(host.actions(|host| host.dead = [REMOTE].into()), ["die"]);
}

#[test]
fn a_host_behind_nat_has_an_address_only_while_it_is_exposed() {
    let mut host = Host::without_labels();
    host.on_remote_host("exporter", "traefik.enable=true");
    host.local("agent", &["host"]).listed.labels = labels("caddy=1");
    assert_eq!(host.warnings(), [""; 0]);

    host.state.nodes.values_mut().for_each(|node| node.behind_nat = true);
    assert_eq!(host.names("/containers/json"), ["proxy"]);
    assert!(host.warnings()[0].contains("behind NAT; run pontoon expose net2 --allow-in"), "{:?}", host.warnings());

    let endpoint = host.endpoint(&ListedContainer::default(), PROXY, REMOTE);
    let link = HostLink {
        network: PROXY,
        node: REMOTE,
        endpoint: endpoint.id,
        number: 1,
        exposure: Some(Exposure::default()),
        open: BTreeSet::new(),
        taken: BTreeSet::new(),
    };
    host.state.host_links.insert((PROXY, REMOTE), link);

    let networks = &host.get("/containers/exporter/json").unwrap()["NetworkSettings"]["Networks"];
    assert_eq!(networks["net1"]["IPAddress"], endpoint.addresses[0].to_string());
}

#[test]
fn published_ports_of_another_host_never_lead_to_this_host() {
    let mut host = Host::new();
    let app = host.remote("app", &[PROXY]);
    let texts = "0.0.0.0:8080-8081->80-81/tcp [::]:8080->80/tcp 127.0.0.1:90->82/tcp 10.9.0.1:53->53/udp +3";
    host.state.endpoints.get_mut(&app).unwrap().ports = texts.split(' ').map(str::to_owned).collect();

    let binding = |address: &str, port: &str| json!([{ "HostIp": address, "HostPort": port }]);
    let expected = json!({
        "53/udp": binding("10.9.0.1", "53"),
        "80/tcp": binding("192.168.140.202", "8080"),
        "81/tcp": binding("192.168.140.202", "8081"),
    });
    assert_eq!(host.get("/containers/app/json").unwrap()["NetworkSettings"]["Ports"], expected);
}

#[test]
fn a_labelled_container_that_no_other_host_sees_gets_a_warning() {
    for (networks, text, cure) in [
        (&["back"][..], "traefik.enable=true", Some("run docker network connect net1 app")),
        (&["net3"], "Traefik.x=1", Some("run docker network connect net1 app")),
        (&["net1", "front"], "traefik.x=1 caddy=1", Some("run docker network connect net2 app")),
        (&["container:vpn"], "traefik.x=1", Some("run docker network connect net1 vpn")),
        (&["none"], "traefik.x=1", Some("create container app again, on network net1")),
        (&["back"], "traefik.x=1 com.docker.compose.project=a", Some("and add the network to the Compose file")),
        (&["back"], "traefik.enable=false traefik.x=1", None),
        (&["back"], "traefik.tls=false other.enable=false", Some("run docker network connect net1 app")),
        (&["back"], "note=1", None),
        (&["back", "net1"], "traefik.x=1", None),
        (&["host"], "traefik.x=1", None),
        // The proxy of this host reads these labels.
        (&["front"], "traefik.x=1", None),
    ] {
        let mut host = Host::without_labels();
        host.local("vpn", &["back"]).listed.labels.clear();
        host.local("app", networks).listed.labels = labels(text);

        let warnings = host.warnings();
        assert_eq!(warnings.len(), usize::from(cure.is_some()), "{networks:?} {text}: {warnings:?}");
        assert!(cure.is_none_or(|cure| warnings[0].ends_with(cure)), "{warnings:?}");

        host.state.nodes.retain(|id, _| *id == ME);
        assert_eq!(host.warnings(), [""; 0], "alone");
    }
}

#[test]
fn two_definitions_of_one_object_of_traefik_get_a_warning() {
    let rule = "traefik.http.routers.logs.rule=hunter2";
    let server = "traefik.http.services.logs.loadbalancer.server";

    for (first, second, object) in [
        (rule, "Traefik.HTTP.Routers.logs.Rule=b", Some("router \"logs\"")),
        (rule, &format!("{rule} traefik.http.routers.logs.tls=true"), Some("router \"logs\"")),
        (&format!("{server}.port=80"), &format!("{server}.port=81"), Some("service \"logs\"")),
        ("traefik.tcp.middlewares.ip.x=1", "traefik.tcp.middlewares.ip.x=2", Some("middleware \"ip\"")),
        (rule, "Traefik.HTTP.Routers.logs.Rule=hunter2 traefik.http.routers.other.rule=b", None),
        (rule, "traefik.tcp.routers.logs.rule=b", None),
        (rule, "traefik.http.routers.logs.rule=b traefik.enable=false", None),
        (&format!("{server}.url=a"), &format!("{server}.url=b"), None),
    ] {
        let mut host = Host::new();
        host.remote_with("one", first);
        host.on_remote_host("two", second);

        let warnings = conflicts(&host.state, &host.dead);
        assert_eq!(warnings.len(), usize::from(object.is_some()), "{second}: {warnings:?}");
        assert!(object.is_none_or(|object| warnings[0].contains(object) && !warnings[0].contains("hunter2")));
    }
}

#[test]
fn a_container_on_the_bridge_of_a_proxy_conflicts_with_another_host() {
    let mut host = Host::without_labels();
    host.remote_with("new", "traefik.http.routers.logs.rule=a");
    host.local("old", &["front"]).listed.labels = labels("traefik.http.routers.logs.rule=b");

    let warnings = host.warnings();
    assert!(warnings.len() == 1 && warnings[0].contains("new on node node2 and old on node node1"), "{warnings:?}");
}

#[test]
fn a_tool_without_a_view_gets_a_cure_with_its_name() {
    let mut host = Host::new();
    let filter = host.local("filter", &["front"]).listed.id.clone();
    host.local("sidecar", &["container:proxy"]);
    host.local("agent", &["host"]);
    host.state.networks.get_mut(&OTHER).unwrap().discover.clear();
    let local = host.local_containers();

    let message = local.refusal(&filter).unwrap().message;
    assert!(message.contains("docker network connect NETWORK filter") && !message.contains("net1"), "{message}");

    let cures = ["proxy", "sidecar", "filter", "agent"].map(|name| local.cure_without_view(name).unwrap_or_default());
    assert_eq!(cures, ["", "", "run docker network connect net1 filter", "run pontoon expose net1"]);
}

#[test]
fn a_name_with_a_node_selects_the_container_of_that_host() {
    let mut host = Host::new();
    host.local("agent", &["net1"]);
    let remote = host.remote("agent", &[PROXY]);
    host.listing(remote).status = "exited".into();

    assert_eq!(host.get("/containers/agent@node1/json").unwrap()["State"]["Status"], "running");
    assert_eq!(host.get("/containers/agent%40node2/json").unwrap()["State"]["Status"], "exited");
    assert_eq!(host.get("/containers/agent@node3/json").unwrap_err().status, 404);

    let found = host.get(r#"/containers/json?all=1&filters={"name":["agent@node2"]}"#).unwrap();
    assert_eq!(found[0]["Names"], json!(["/agent", "/agent@node2"]));
    assert_eq!(found[1], Value::Null);
    assert_eq!(host.get("/containers/json").unwrap()[1]["Names"], json!(["/proxy"]));
    assert_eq!(host.names(r#"/containers/json?filters={"name":["node"]}"#), [""; 0]);
}

#[test]
fn images_have_only_the_names_that_visible_containers_use() {
    let mut host = Host::new();
    for (name, image, id) in [("a", "nginx", "ab1"), ("b", "docker.io/library/nginx:latest", "cd2"), ("c", "ab", "ab1")]
    {
        let listed = &mut host.local(name, &["net1"]).listed;
        listed.image = image.into();
        listed.image_id = format!("sha256:{id}");
    }
    host.local("other", &["net1"]).listed.image = "redis".into();
    host.local("hidden", &["back"]).listed.image = "secret".into();

    let image = host.get("/v1.44/images/ab1/json").unwrap();
    assert_eq!((&image["Id"], &image["RepoTags"]), (&json!("sha256:ab1"), &json!(["nginx:latest"])));
    assert_eq!(host.get("/images/secret/json").unwrap_err().status, 404);

    assert_eq!(host.names(r#"/containers/json?filters={"ancestor":["nginx"]}"#), ["c", "b", "a"]);
    assert_eq!(host.names(r#"/containers/json?filters={"ancestor":["sha256:cd2","nginx:1"]}"#), ["b"]);
}

#[test]
fn compose_finds_its_projects_without_the_hash_of_their_environment() {
    let mut host = Host::new();
    host.remote_with("web", "com.docker.compose.config-hash=hunter2 com.docker.compose.container-number=2");

    let found = host.get(r#"/containers/json?filters={"label":["com.docker.compose.config-hash"]}"#).unwrap();
    assert_eq!(found[0]["Labels"]["com.docker.compose.config-hash"], "");
    assert_eq!(found[0]["Labels"]["com.docker.compose.container-number"], "2");

    let guess = r#"/containers/json?filters={"label":["com.docker.compose.config-hash=hunter2"]}"#;
    assert_eq!(host.get(guess).unwrap_err().status, 400);
}

/// Docker 29 has the health in the list too.
#[test]
fn the_list_has_a_word_for_each_health() {
    let mut host = Host::new();
    let app = host.remote("app", &[PROXY]);
    host.listing(app).service.health = Some(Health::Starting);

    let list = host.get("/containers/json").unwrap();
    assert_eq!([&list[0]["Health"]["Status"], &list[1]["Health"]["Status"]], ["starting", "none"]);
}

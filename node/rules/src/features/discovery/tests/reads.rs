//! Lists and inspections, and their filters.

use super::*;
use crate::containers::inventory::Binding;

/// Returns a host with these containers after `proxy`: `web` with ports, `dns` that is paused after an earlier failure,
/// `job` that has failed, and `new` that has never run.
fn mixed_host() -> Host {
    let mut host = Host::new();

    let web = host.local("web", &["net1"]);
    web.listed.service.health = Some(Health::Healthy);
    web.listed.labels.insert("traefik.enable".into(), "true".into());
    web.exposed.insert("443/tcp".into());
    web.published.insert("80/tcp".into(), vec![Binding { host_ip: "0.0.0.0".into(), host_port: "8080".into() }]);

    for (name, status, started_ns, exit_code) in
        [("dns", "paused", 1, 3), ("job", "exited", 1, 3), ("new", "created", 0, 0)]
    {
        let other = host.local(name, &["front"]);
        other.listed = ListedContainer { status: status.into(), started_ns, exit_code, ..other.listed.clone() };
        other.exposed.insert("53/udp".into());
    }
    host
}

#[test]
fn the_version_and_a_refusal_have_dockers_form() {
    let version: Value = serde_json::from_slice(&answers::version()).unwrap();
    assert_eq!([&version["ApiVersion"], &version["MinAPIVersion"]], ["1.44", "1.24"]);
    assert_eq!(ApiError::bad_request("no time").body(), b"{\"message\":\"no time\"}\n");
}

#[test]
fn the_info_counts_the_containers_by_their_state() {
    let info = mixed_host().get("/info").unwrap();
    let counts = ["Containers", "ContainersRunning", "ContainersPaused", "ContainersStopped"].map(|key| &info[key]);
    assert_eq!(counts, [5, 2, 1, 2]);
}

#[test]
fn a_limit_or_a_status_includes_the_stopped_containers() {
    let host = mixed_host();

    for (query, expected) in [
        ("limit=0", "dns web proxy"),
        ("limit=-1", "dns web proxy"),
        ("limit=2", "new job"),
        (r#"filters={"status":["exited","paused"]}"#, "job dns"),
    ] {
        assert_eq!(host.names(&format!("/containers/json?{query}")).join(" "), expected, "{query}");
    }
}

#[test]
fn filters_select_containers() {
    let host = mixed_host();

    for (filters, expected) in [
        (r#"{"label":["traefik.port=1","traefik.enable","com.docker.pontoon.node"]}"#, "web"),
        (r#"{"before":["dns"]}"#, "web proxy"),
        (r#"{"since":["dns"]}"#, "new job"),
        (r#"{"health":["healthy"]}"#, "web"),
        (r#"{"network":["net1"]}"#, "web proxy"),
        (r#"{"network":["id-n"]}"#, "web proxy"),
        (r#"{"exited":["3"]}"#, "job"),
        (r#"{"exited":["0"]}"#, ""),
        (r#"{"name":["^web$","^/job$"]}"#, "job web"),
        (r#"{"expose":["50-80"]}"#, "web"),
        (r#"{"expose":["53/UDP"]}"#, "dns"),
        (r#"{"publish":["8080"]}"#, "web"),
        (r#"{"publish":["443"]}"#, ""),
    ] {
        assert_eq!(host.names(&format!("/containers/json?all=1&filters={filters}")).join(" "), expected, "{filters}");
    }
}

#[test]
fn filters_select_networks() {
    let mut host = Host::new();
    let front = host.inventory.networks.get_mut("id-front").unwrap();
    front.scope = "local".into();
    front.labels = Some([("traefik.zone".into(), "a".into())].into());

    for (filters, expected) in [
        ("{}", &["front", "net1"][..]),
        (r#"{"id":["id-n"]}"#, &["net1"]),
        (r#"{"name":["^fr","back"]}"#, &["front"]),
        (r#"{"driver":["pontoon"]}"#, &["net1"]),
        (r#"{"scope":["local"]}"#, &["front"]),
        (r#"{"label":["traefik.zone=a"]}"#, &["front"]),
    ] {
        let list = host.get(&format!("/networks?filters={filters}")).unwrap();
        let names = list.as_array().unwrap().iter().map(|network| network["Name"].as_str().unwrap());
        assert_eq!(Vec::from_iter(names), expected, "{filters}");
    }
}

#[test]
fn a_filter_has_at_most_64_patterns() {
    let list = |count: u8| {
        let names = Vec::from_iter((0..count).map(|number| format!("c{number}")));
        Host::new().get(&format!("/containers/json?filters={}", json!({ "name": names })))
    };

    assert_eq!(list(64), Ok(json!([])));
    assert_eq!(list(65), Err(ApiError::bad_request("invalid filter 'name': use 64 values at most")));
}

#[test]
fn the_beginning_of_an_id_finds_a_container_or_a_network() {
    let host = Host::new();
    assert_eq!(host.get("/containers/pro/json").unwrap()["Id"], "proxy-1");
    assert_eq!(host.get("/networks/id-f").unwrap()["Id"], "id-front");
}

#[test]
fn a_network_has_the_addresses_of_its_running_containers() {
    let mut host = Host::new();
    host.remote("app", &[PROXY]);
    host.local("neighbour", &["front"]);
    let stopped = host.remote("stopped", &[PROXY]);
    host.state.endpoints.get_mut(&stopped).unwrap().state = EndpointState::Stopped;

    let containers = &host.get("/networks/net1").unwrap()["Containers"];
    assert_eq!(keys(containers), ["app-2", "proxy-1"]);
    assert_eq!(containers["app-2"]["IPv4Address"], "10.0.1.14/24");
    assert_eq!(containers["app-2"]["IPv6Address"], "fd00:1::e/64");
}

#[test]
fn only_a_container_with_its_own_namespace_has_ports() {
    let port = json!({ "PrivatePort": 80, "Type": "tcp" });

    for (mode, expected) in [("net1", json!([port])), ("host", json!([])), ("container:proxy", json!([]))] {
        let mut host = Host::new();
        host.local("web", &[mode]).exposed.insert("80/tcp".into());
        assert_eq!(host.get("/containers/json").unwrap()[0]["Ports"], expected, "{mode}");
    }
}

#[test]
fn the_network_mode_names_only_a_visible_network() {
    for (bridge, mode, expected) in [
        ("front", "net1", "net1"),
        ("front", "id-net1", "id-net1"),
        ("front", "default", "front"),
        ("bridge", "default", "default"),
        ("bridge", "net3", "bridge"),
    ] {
        let mut host = Host::new();
        let web = host.local("web", &["net1", "net3", bridge]);
        web.network_mode = mode.into();
        // The proxy is on this bridge, under either name.
        web.attachments.get_mut(bridge).unwrap().network_id = "id-front".into();

        assert_eq!(host.get("/containers/web/json").unwrap()["HostConfig"]["NetworkMode"], expected, "{bridge} {mode}");
    }
}

#[test]
fn the_status_has_the_words_of_docker_ps() {
    const SECOND: u64 = 1_000_000_000;
    let Ok(Call::Read(read)) = Call::parse("GET", "/containers/json?all=1") else { panic!() };

    for (status, health, finished, expected) in [
        ("running", None, 0, "Up 40 seconds"),
        ("running", Some(Health::Starting), 0, "Up 40 seconds (health: starting)"),
        ("running", Some(Health::Unhealthy), 0, "Up 40 seconds (unhealthy)"),
        ("paused", Some(Health::Unhealthy), 0, "Up 40 seconds (Paused)"),
        ("restarting", None, 45, "Restarting (3) 5 seconds ago"),
        ("created", None, 0, "Created"),
        ("removing", None, 45, "Removal In Progress"),
        ("dead", None, 45, "Dead"),
        ("exited", None, 45, "Exited (3) 5 seconds ago"),
        ("exited", None, 10, "Exited (3) 40 seconds ago"),
        // The end and the code are those of an earlier run.
        ("exited", None, 9, "Exited"),
    ] {
        let mut host = Host::new();
        let listed = &mut host.local("web", &["net1"]).listed;
        listed.status = status.into();
        listed.service.health = health;
        listed.started_ns = 10 * SECOND;
        listed.finished_ns = finished * SECOND;
        listed.exit_code = 3;

        let list: Value = serde_json::from_slice(&answers::read(&host.view(), &read, 50 * SECOND).unwrap()).unwrap();
        assert_eq!(list[0]["Status"], expected);
    }
}

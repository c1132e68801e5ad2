//! Discovery for the containers of podman and CNI: as tools, and as the containers that tools find.

use std::fs::File;
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsRawFd;

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Cluster, CniCall, Container, DaemonOptions, IMAGE, Options, Software, run_with};
use serde_json::json;

use super::{create_network, on_hosts};
use crate::discovery::caller::Caller;
use crate::docker::{NEWEST, knows_the_engines, run_on};
use crate::page::page_at;
use crate::services::items;

const RULE: &str = "Host(`shop.test`) && Query(`a=b`, `c`)";
const ADDRESS: &str = "/NetworkSettings/Networks/front/IPAddress";

/// Returns a container on a host without Docker as a caller.
fn caller(cluster: &mut Cluster, container: &Container) -> Caller {
    let socket = cluster.daemon(container.host).log().with_file_name("discovery/docker.sock");
    Caller::new(container.netns.clone(), socket)
}

/// Returns the call for a replica. Its id and its name are the same on all hosts.
fn replica(cluster: &Cluster, container: &Container) -> CniCall {
    let args = format!("pontoon.name=web;traefik.http.routers.shop.rule={RULE};password=hunter2");
    let ports = json!({"portMappings": [{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}]});

    let mut call = cluster.cni(container, "front").with_args(&args).with_runtime_config(ports);
    call.env.insert("CNI_CONTAINERID", "default-web".to_owned());
    call
}

#[test]
fn before_release_hosts_without_docker_serve_discovery() -> Result<()> {
    let daemon = DaemonOptions { plugin: true, ..DaemonOptions::default() };
    run_with(Options { hosts: 2, daemon, ..Options::default() }, |cluster| {
        cluster.form()?;
        cluster.cli(0).run("network create front")?;
        cluster.cli(0).run("network create back")?;
        let tool = cluster.container(0, "tool")?;
        let near = cluster.container(0, "near")?;
        let far = cluster.container(1, "far")?;
        let private = cluster.container(0, "private")?;
        cluster.cni(&tool, "front").add()?;
        cluster.cni(&private, "back").add()?;
        let addresses = [replica(cluster, &near).add()?[0], replica(cluster, &far).add()?[0]];

        cluster.cli(0).run("network set front --discover traefik.")?;
        let proxy = caller(cluster, &tool);
        proxy.sees(&["tool", "web", "web"])?;
        caller(cluster, &private).is_refused("GET /containers/json", 403, &["--discover"])?;
        for (name, address) in ["web@h1", "web@h2"].into_iter().zip(addresses) {
            proxy.shows(name, ADDRESS, &address.to_string())?;
            proxy.shows(name, "/Config/Labels/traefik.http.routers.shop.rule", RULE)?;
            proxy.shows(name, "/NetworkSettings/Ports/80~1tcp/0/HostPort", "8080")?;
        }
        let list = proxy.get("/containers/json?all=1")?;
        ensure!(!list.to_string().contains("hunter2"), "{list}");

        let host = Container { name: "root".to_owned(), netns: cluster.hosts()[1].netns.clone(), host: 1 };
        caller(cluster, &host).sees(&["tool", "web", "web"])?;

        let _listener = far.netns.enter(|| Ok(TcpListener::bind((addresses[1], 80))?))?;
        let _stream = tool.netns.enter(|| Ok(TcpStream::connect((addresses[1], 80))?))?;
        the_page_and_the_connections_have_the_containers(cluster)?;

        cluster.daemon(0).term()?;
        cluster.daemon(0).up()?;
        let names = proxy.names("")?;
        ensure!(names == ["tool", "web", "web"], "the first list after a restart has {names:?}");

        cluster.cli(0).run("service create shop --network front --select name=web")?;
        cluster.cli(0).run("service drain shop.front web --node h1")?;
        proxy.sees(&["tool", "web"])?;

        let mut events = proxy.events("/events")?;
        replica(cluster, &far).run("DEL")?;
        events.until("destroy", "web")?;
        replica(cluster, &near).run("DEL")?;
        replica(cluster, &near).add()?;
        events.until("start", "web").map(drop)
    })
}

fn the_page_and_the_connections_have_the_containers(cluster: &Cluster) -> Result<()> {
    let listed = cluster.cli(0).run("connections")?;
    let mut connections = items(&listed["connections"]);
    ensure!(connections.any(|found| found["from"]["name"] == "tool" && found["to"]["name"] == "web"), "{listed}");

    for host in ["h1", "h2"] {
        let page = page_at(cluster, 0, &format!("/container?host={host}&name=web"))?;
        ensure!(["<dd>CNI</dd>", "default-web", "8080"].iter().all(|word| page.contains(word)), "{page}");
        ensure!(!page.contains("hunter2") && !page.contains("shop.test"), "{page}");
    }
    Ok(())
}

#[test]
fn before_release_a_silent_docker_keeps_its_containers_in_the_view_of_cni() -> Result<()> {
    run_with(Options { hosts: 1, engines: vec![NEWEST], ..Options::default() }, |cluster| {
        cluster.init()?;
        knows_the_engines(cluster)?;
        cluster.cli(0).run("network create front --discover demo. --wait")?;
        run_on(cluster, 0, "front", "wiki", "-l demo.role=wiki")?;
        run_on(cluster, 0, "host", "agent", "-l demo.role=agent")?;

        // A host with Docker has its own `/run/netns`.
        let tool = cluster.container(0, "tool")?;
        let namespace = File::open(tool.netns.path())?;
        let mut call = cluster.cni(&tool, "front");
        call.env.insert("CNI_NETNS", format!("/proc/{}/fd/{}", std::process::id(), namespace.as_raw_fd()));
        call.add()?;

        let all = ["agent", "tool", "wiki"];
        let in_cni = Caller::new(tool.netns.clone(), cluster.engine(0).discovery_socket());
        let root = Caller::new(cluster.hosts()[0].netns.clone(), cluster.engine(0).discovery_socket());
        let in_docker = Caller::container(cluster, 0, "wiki")?;
        [&in_cni, &in_docker, &root].iter().try_for_each(|caller| caller.sees(&all))?;

        cluster.daemon(0).term()?;
        cluster.engine(0).pause()?;
        cluster.daemon(0).up()?;
        for with_bridges in [&in_docker, &root] {
            let names = in_cni.names("")?;
            ensure!(names == all, "without Docker's answer, the list has {names:?}");
            with_bridges.is_refused("GET /containers/json", 503, &["Docker"])?;
        }

        cluster.engine(0).resume()?;
        [&in_docker, &root, &in_cni].iter().try_for_each(|caller| caller.sees(&all))
    })
}

#[test]
fn before_release_tools_follow_the_life_of_a_container_of_podman() -> Result<()> {
    on_hosts(1, &[Software::PODMAN], |cluster| {
        create_network(cluster, "front", "--discover demo.")?;
        let podman = cluster.podman(1);
        run_on(cluster, 0, "front", "far", "")?;

        let run = "run -d --net front --stop-timeout 0";
        let check = r#"--health-cmd ["ls","/well"] --health-interval 1s --health-retries 1"#;
        podman.docker(&format!("{run} --name near {IMAGE} sleep 1d"))?;
        let id = podman.docker(&format!("{run} --name web -l demo.role=web --expose 80 {check} {IMAGE} sleep 1d"))?;

        let tools =
            [Caller::container(cluster, 0, "far")?, Caller::new(podman.netns("near")?, podman.discovery_socket())];
        let show = |field: &str, value: &str| tools.iter().try_for_each(|tool| tool.shows(id.trim(), field, value));
        show("/Config/Labels/demo.role", "web")?;
        show("/State/Health/Status", "unhealthy")?;
        podman.docker("exec web touch /well")?;
        show("/State/Health/Status", "healthy")?;
        for tool in &tools {
            let web = tool.get("/containers/web/json")?;
            ensure!(web["NetworkSettings"]["Ports"] == json!({"80/tcp": null}), "{web}");
        }

        podman.docker("stop web")?;
        show("/State/Status", "exited")?;
        podman.docker("start web")?;
        podman.docker("rename web site")?;
        tools.iter().try_for_each(|tool| tool.sees(&["far", "near", "site"]))
    })
}

//! Services of Docker's containers: labels, names, signals, Docker's firewall, and restarts of engines and hosts.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use pontoon_tests::lab::dns::DnsClient;
use pontoon_tests::lab::{Cluster, EngineKind, IMAGE};
use pontoon_tests::wait_for;
use serde_json::Value;

use super::exposed::by_name;
use super::traffic::{PORT, Protocol, Server, Target};
use super::{
    Member, OUTSIDER, PUBLISHED, SOON, addresses, create, declared, from_outside, has_state, items, mentions, shows,
};
use crate::docker::{on_engines, run_on};
use crate::events::has_events;

pub(crate) const TWO: [EngineKind; 2] = [EngineKind::NEWEST; 2];
/// Options of `docker run` for a backend of `web`.
pub(super) const BACKEND: &str = "--restart always -l pontoon.service=web -l pontoon.publish=443:8080/tcp,443:8080/udp";

/// Waits until a container runs on the network `app`, and starts a server there.
pub(crate) fn serve(cluster: &Cluster, host: usize, name: &str) -> Result<Member> {
    serve_on(cluster, host, "app", name)
}

/// Waits until a container runs on a network, and starts a server there.
pub(crate) fn serve_on(cluster: &Cluster, host: usize, network: &str, name: &str) -> Result<Member> {
    wait_for(&format!("{name} to run"), SOON * 2, || {
        let inspected = cluster.engine(host).get(&format!("/containers/{name}/json"))?;
        ensure!(inspected["State"]["Running"] == true, "{}", inspected["State"]);
        let address = |field| inspected["NetworkSettings"]["Networks"][network][field].as_str()?.parse().ok();
        let addresses = ["IPAddress", "GlobalIPv6Address"].into_iter().filter_map(address).collect();
        let netns = cluster.engine(host).netns(name)?;
        Ok(Member { server: Server::start(&netns, name, PORT)?, netns, addresses })
    })
}

fn start(cluster: &Cluster, host: usize, name: &str, more: &str) -> Result<Member> {
    run_on(cluster, host, "app", name, more)?;
    serve(cluster, host, name)
}

/// Waits until a name has these IPv4 addresses in a container.
pub(crate) fn resolves(client: &Member, name: &str, expected: &[IpAddr]) -> Result<()> {
    let dns = DnsClient::in_netns(client.netns.clone(), SOON / 10)?;
    wait_for(&format!("{name} to have {expected:?}"), SOON, || {
        let found = dns.addresses(name)?;
        ensure!(BTreeSet::from_iter(&found) == BTreeSet::from_iter(expected), "{found:?}");
        Ok(())
    })
}

#[test]
fn labels_are_enough_for_a_service() -> Result<()> {
    on_engines(&TWO, labels_are_enough)
}

fn labels_are_enough(cluster: &mut Cluster) -> Result<()> {
    println!("engines {} and {}", cluster.engine(0).version()?, cluster.engine(1).version()?);
    cluster.cli(0).run("network create app --ipv6 --wait")?;
    let entries = [0, 1].map(|host| from_outside(cluster, host, PUBLISHED).seen_as(&OUTSIDER));
    let lead_to = |servers: &[&str]| entries.iter().try_for_each(|entry| entry.leads_to(servers));
    // Each host is the host without a backend once.
    let first = start(cluster, 0, "w1", &format!("{BACKEND} -p 8000:{PORT} --stop-signal TERM"))?;
    lead_to(&["w1"])?;
    entries[1].carries_large_messages()?;
    from_outside(cluster, 0, 8000).only_ipv4().only(Protocol::Tcp).leads_to(&["w1"])?;
    let second = start(cluster, 1, "w2", BACKEND)?;
    lead_to(&["w1", "w2"])?;

    let web = declared(cluster, "web")?;
    for client in [&first, &second] {
        client.to(&web).seen_as(&client.addresses).leads_to(&["w1", "w2"])?;
        resolves(client, "web", &web[..1])?;
        resolves(client, "tasks.web", &[first.addresses[0], second.addresses[0]])?;
        resolves(client, "w2", &second.addresses[..1])?;
    }
    the_first_act_is_a_connection(cluster, web[0])?;
    ports_of_docker_conflict_openly(cluster)?;
    an_image_declares_nothing(cluster, &second)?;
    docker0_stays_outside(cluster, &second)?;

    // The first process of the container ignores both signals, so only the daemon's reaction shows.
    let post = |action: &str| cluster.engine(0).api(&format!("POST /containers/w1/{action}"), &Value::Null);
    post("kill?signal=HUP")?;
    post("pause")?;
    has_state(cluster, 1, "w1", "unhealthy")?;
    has_events(cluster, 1, "-f container=w1", "start in unhealthy out")?;
    post("unpause")?;
    has_state(cluster, 1, "w1", "ready")?;
    lead_to(&["w1", "w2"])?;
    post("kill?signal=TERM")?;
    has_state(cluster, 1, "w1", "stopping")?;
    lead_to(&["w2"])?;
    resolves(&second, "tasks.web", &second.addresses[..1])?;

    drop(first);
    post("restart?t=0")?;
    let _first = serve(cluster, 0, "w1")?;
    for host in [0, 1] {
        has_events(cluster, host, "-f container=w1 -f type=container", "start unhealthy healthy stop start")?;

        let log = fs::read_to_string(cluster.daemon(host).log())?;
        ensure!(!log.contains("invalid gateway"), "a return path came before its interface: {log}");
    }
    drop(second);
    cluster.engine_mut(1).stop()?;
    lead_to(&["w1"]).context("while Docker is stopped")?;
    cluster.engine_mut(1).start()?;
    let _second = serve(cluster, 1, "w2")?;
    lead_to(&["w1", "w2"]).context("after the restart of Docker")
}

fn the_first_act_is_a_connection(cluster: &Cluster, address: IpAddr) -> Result<()> {
    for (host, to) in [(0, address.to_string()), (1, address.to_string()), (1, "web".to_owned())] {
        let script = format!(r"printf 'GET /0\n\n' | nc -w 5 {to} {PORT}");
        let answer = cluster.engine(host).docker_args(&["run", "--rm", "--net", "app", IMAGE, "sh", "-c", &script])?;
        ensure!(answer.starts_with("from w"), "{to} answers {answer:?}");
    }
    Ok(())
}

/// `w1` has the port 8000 of the first host.
fn ports_of_docker_conflict_openly(cluster: &Cluster) -> Result<()> {
    cluster.engine(1).refuses(&format!("run --rm -p {PUBLISHED}:80 {IMAGE} true"), &["in use"])?;
    let answer = cluster.cli(0).run(&format!("publish add web 8000:{PORT}"))?;
    ensure!(mentions(&answer["warnings"], &["8000/tcp", "h1"]), "{answer}");
    from_outside(cluster, 1, 8000).only(Protocol::Tcp).leads_to(&["w1", "w2"])?;
    from_outside(cluster, 0, 8000).only_ipv4().only(Protocol::Tcp).leads_to(&["w1"])?;
    cluster.cli(0).run("publish rm web 8000").map(drop)
}

fn an_image_declares_nothing(cluster: &Cluster, client: &Member) -> Result<()> {
    let engine = cluster.engine(0);
    engine.docker(&format!("create --name base -l pontoon.service=web -l pontoon.publish=22 -l tier=db {IMAGE}"))?;
    engine.docker("commit base labelled")?;
    engine.docker("run -d --net app --name guest labelled")?;
    let _guest = serve(cluster, 0, "guest")?;
    shows(cluster, 0, "status", |status| mentions(&status["warnings"], &["guest", "image"]))?;
    // Other labels of the image count, also for a selector that is newer than the container.
    client.to(&create(cluster, "db --network app --select label=tier=db")?).leads_to(&["guest"])?;
    let web = &cluster.cli(0).run("service inspect web")?["service"];
    ensure!(!mentions(&web["backends"], &["guest"]) && !mentions(&web["ports"], &["22/tcp"]), "{web}");
    Ok(())
}

fn docker0_stays_outside(cluster: &Cluster, remote: &Member) -> Result<()> {
    let link = addresses(&cluster.cli(0).run("expose app")?["exposure"])?;
    let host = &cluster.hosts()[0];
    by_name(&host.netns, &link, "w2")?.leads_to(&["w2"])?;
    resolves(remote, "h1.pontoon", &link[..1])?;
    cluster.engine(0).docker("start base")?;
    let local = cluster.engine(0).netns("base")?;
    Target::new(&local, &remote.addresses[..1], PORT).is_closed(&remote.server)?;
    Target::new(&local, &[host.address.into()], PUBLISHED).leads_to(&["w1", "w2"])
}

#[test]
fn a_healthy_backend_stays_ready_when_the_newest_engine_restarts_with_live_restore() -> Result<()> {
    on_engines(&[EngineKind::NEWEST], |cluster| {
        cluster.engine_mut(0).stop()?;
        cluster.engine_mut(0).args_mut().push("--live-restore".into());
        cluster.engine_mut(0).start()?;
        cluster.cli(0).run("network create app --wait")?;

        // With the file /wait, the next result is as far away as after a long interval.
        let check = "while [ -e /wait ]; do sleep 1; done; [ ! -e /sick ]";
        let run = "run -d --name w1 --net app -l pontoon.service=web --health-interval 300ms --health-timeout 1h \
                   --health-start-period 1h --health-start-interval 300ms";
        cluster.engine(0).docker_args(&Vec::from_iter(run.split(' ').chain(["--health-cmd", check, IMAGE])))?;
        has_state(cluster, 0, "w1", "ready")?;
        cluster.engine(0).exec("w1", "touch /wait")?;

        cluster.engine_mut(0).stop()?;
        cluster.engine_mut(0).start()?;
        ensure!(cluster.engine(0).docker("inspect -f {{.State.Health.Status}} w1")? == "starting");

        // A new backend proves that the daemon has looked at the engine again.
        run_on(cluster, 0, "app", "w2", "-l pontoon.service=web")?;
        has_state(cluster, 0, "w2", "ready")?;
        has_state(cluster, 0, "w1", "ready")?;

        // Docker counts no failure in the start period, and sends no event. A new network causes the next look.
        cluster.engine(0).exec("w1", "mv /wait /sick")?;
        wait_for("a failed check", SOON, || {
            let health = &cluster.engine(0).get("/containers/w1/json")?["State"]["Health"];
            ensure!(items(&health["Log"]).any(|check| check["ExitCode"] == 1), "{health}");
            Ok(())
        })?;
        cluster.cli(0).run("network create other --wait")?;
        has_state(cluster, 0, "w1", "starting")
    })
}

#[test]
fn a_backend_that_dies_while_its_engine_is_away_leaves_its_service() -> Result<()> {
    on_engines(&[EngineKind::NEWEST], |cluster| {
        cluster.engine_mut(0).stop()?;
        cluster.engine_mut(0).args_mut().push("--live-restore".into());
        cluster.engine_mut(0).start()?;
        cluster.cli(0).run("network create app --discover x. --wait")?;
        let process = start_two_backends(cluster)?;

        cluster.engine_mut(0).stop()?;
        shows(cluster, 0, "status", has_no_engine)?;
        kill(process, Signal::SIGKILL)?;
        has_state(cluster, 0, "w1", "stopped")?;
        has_state(cluster, 0, "w2", "ready")?;

        let socket = cluster.engine(0).discovery_socket().display().to_string();
        let request = ["--noproxy", "*", "-sS", "--unix-socket", &socket, "http://localhost/containers/json"];
        wait_for("the end of w1 in the host's own discovery", SOON, || {
            let running = cluster.hosts()[0].netns.run("curl", &request)?;
            ensure!(running.contains("/w2") && !running.contains("/w1"), "{running}");
            Ok(())
        })?;

        cluster.engine_mut(0).start()?;
        cluster.engine(0).docker("start w1")?;
        has_state(cluster, 0, "w1", "ready")
    })
}

#[test]
fn a_backend_that_dies_while_its_engine_hangs_leaves_its_service_before_release() -> Result<()> {
    on_engines(&[EngineKind::NEWEST], |cluster| {
        cluster.cli(0).run("network create app --wait")?;
        let process = start_two_backends(cluster)?;

        cluster.engine(0).pause()?;
        kill(process, Signal::SIGKILL)?;
        let noticed = wait_for("the warning", Duration::from_secs(90), || {
            let status = cluster.status(0)?;
            ensure!(has_no_engine(&status), "{status}");
            Ok(())
        });
        let stopped = noticed.and_then(|()| has_state(cluster, 0, "w1", "stopped"));
        let status = cluster.status(0);
        cluster.engine(0).resume()?;

        stopped?;
        ensure!(has_no_engine(&status?), "the warning has not lasted");
        has_state(cluster, 0, "w2", "ready")
    })
}

/// Starts the backends `w1` and `w2`. Returns the process of `w1`.
fn start_two_backends(cluster: &Cluster) -> Result<Pid> {
    for name in ["w1", "w2"] {
        run_on(cluster, 0, "app", name, "-l pontoon.service=web")?;
        has_state(cluster, 0, name, "ready")?;
    }
    Ok(Pid::from_raw(cluster.engine(0).docker("inspect -f {{.State.Pid}} w1")?.parse()?))
}

fn has_no_engine(status: &Value) -> bool {
    items(&status["problems"]).any(|problem| problem["code"] == "engine_down")
}

/// The first of two hosts is the only voter.
#[test]
fn the_second_host_restarts_its_backends_and_boots_while_the_first_is_off() -> Result<()> {
    on_engines(&TWO, |cluster| {
        cluster.cli(0).run("network create app --ipv6 --wait")?;
        let (first, second) = (start(cluster, 0, "w1", BACKEND)?, start(cluster, 1, "w2", BACKEND)?);
        let client = start(cluster, 1, "client", "--restart always")?;
        let web = declared(cluster, "web")?;
        let link = addresses(&cluster.cli(1).run("expose app")?["exposure"])?;
        let entry = from_outside(cluster, 1, PUBLISHED).seen_as(&OUTSIDER);
        let all_reach = |cluster: &Cluster, client: &Member, servers: &[&str]| {
            client.to(&web).leads_to(servers)?;
            resolves(client, "web", &web[..1])?;
            entry.leads_to(servers)?;
            by_name(&cluster.hosts()[1].netns, &link, "web")?.leads_to(servers)
        };
        all_reach(cluster, &client, &["w1", "w2"])?;
        drop(first);
        cluster.cut_power(0)?;
        all_reach(cluster, &client, &["w2"]).context("after the power cut")?;

        drop(second);
        cluster.engine(1).docker("stop w2")?;
        client.to(&web).is_refused()?;
        drop(client);
        cluster.engine(1).docker("restart w2 client")?;
        let (second, client) = (serve(cluster, 1, "w2")?, serve(cluster, 1, "client")?);
        all_reach(cluster, &client, &["w2"]).context("after the restart of the containers")?;

        let third = start(cluster, 1, "w3", BACKEND)?;
        all_reach(cluster, &client, &["w2", "w3"]).context("with a new container")?;
        resolves(&client, "tasks.web", &[second.addresses[0], third.addresses[0]])?;
        shows(cluster, 1, "why client web:8080", |answer| answer["summary"].to_string().contains("2 of 2"))?;
        shows(cluster, 1, "ps", |answer| {
            items(&answer["containers"]).any(|of| of["name"] == "w3" && of["state"] == "active")
        })?;
        drop((second, third, client));
        cluster.cut_power(1)?;
        cluster.boot(1)?;
        let _backends = [serve(cluster, 1, "w2")?, serve(cluster, 1, "w3")?];
        let client = serve(cluster, 1, "client")?;
        all_reach(cluster, &client, &["w2", "w3"]).context("after the boot of the second host")?;

        cluster.boot(0)?;
        let _first = serve(cluster, 0, "w1")?;
        all_reach(cluster, &client, &["w1", "w2", "w3"]).context("after the boot of the first host")?;
        from_outside(cluster, 0, PUBLISHED).seen_as(&OUTSIDER).leads_to(&["w1", "w2", "w3"])
    })
}

#[test]
fn labels_outlast_the_image_of_their_containers() -> Result<()> {
    on_engines(&[EngineKind::NEWEST], |cluster| {
        let docker = |cluster: &Cluster, lines: &[&str]| -> Result<()> {
            lines.iter().try_for_each(|line| cluster.engine(0).docker(line).map(drop))
        };
        let are =
            |cluster: &Cluster, state: &str| ["w1", "w2"].iter().try_for_each(|of| has_state(cluster, 0, of, state));

        cluster.cli(0).run("network create app --wait")?;
        docker(cluster, &[&format!("create --name base {IMAGE}")])?;
        let image = cluster.engine(0).docker("commit base")?;
        for name in ["w1", "w2"] {
            docker(cluster, &[&format!("run -d --net app --name {name} -l pontoon.service=web {image}")])?;
        }
        are(cluster, "ready")?;

        docker(cluster, &["stop -t 0 w1 w2", &format!("rmi -f {image}"), "start w1 w2", "network disconnect app w1"])?;
        shows(cluster, 0, "service inspect web", |answer| !mentions(&answer["service"]["backends"], &["w1"]))?;
        docker(cluster, &["network connect app w1"])?;
        are(cluster, "ready")?;

        docker(cluster, &["update --restart always w1 w2"])?;
        cluster.shut_down(0)?;
        cluster.boot(0)?;
        are(cluster, "ready")
    })
}

//! A container keeps its address, or the address goes on leading to the container.

mod successors;

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use pontoon_tests::lab::{Cluster, EngineKind, IMAGE};
use pontoon_tests::refusal::fails_as;
use pontoon_tests::{elapse, wait_for};
use pontoon_timing::bench_bound;

use super::names::{address, dns_client, resolves};
use super::sync::{gets_request, logging_requests};
use super::{CREATE, NEWEST, SOON, appears, disappears, on_engines, run_on};
use crate::services::shows;

const PORT: u16 = 9000;
/// The servers run on the second host, whose engine does not say which container starts.
const SERVERS: usize = 1;

fn address_of(cluster: &Cluster, server: &str) -> Result<IpAddr> {
    wait_for(&format!("{server} to run"), SOON * 2, || address(cluster, SERVERS, "app", server))
}

/// Connects from `client` to an address, and returns both ends. The server listens only at its own address.
fn connect(cluster: &Cluster, to: IpAddr, server: &str) -> Result<[TcpStream; 2]> {
    connect_to_host(cluster, SERVERS, to, server)
}

fn connect_to_host(cluster: &Cluster, host: usize, to: IpAddr, server: &str) -> Result<[TcpStream; 2]> {
    let own = wait_for(&format!("{server} to run"), SOON * 2, || address(cluster, host, "app", server))?;
    let listener = cluster.engine(host).netns(server)?.enter(|| Ok(TcpListener::bind((own, PORT))?))?;

    let client = cluster.engine(0).netns("client")?;
    let calling = wait_for(&format!("{to} to lead to {server} at {own}"), SOON, || {
        client.enter(|| Ok(TcpStream::connect_timeout(&(to, PORT).into(), Duration::from_millis(500))?))
    })?;
    Ok([calling, listener.accept()?.0])
}

fn a_successor_under_a_temporary_name_gets_the_address(cluster: &Cluster) -> Result<()> {
    let engine = cluster.engine(SERVERS);
    let before = address_of(cluster, "api")?;

    engine.docker(&format!("create --net app --restart always --name next {IMAGE}"))?;
    for line in ["rm -f api", "rename next api", "start api"] {
        engine.docker(line)?;
    }

    ensure!(address_of(cluster, "api")? == before, "the successor of api has another address");
    Ok(())
}

/// Compose takes these steps after a change of `container_name`.
fn a_successor_with_another_name_gets_the_address(cluster: &Cluster) -> Result<()> {
    let engine = cluster.engine(SERVERS);
    let before = address_of(cluster, "api")?;

    let temporary = format!("{:.12}_renamed", engine.docker("inspect --format {{.Id}} api")?);
    engine.docker(&format!("create --net app --restart always --name {temporary} {IMAGE}"))?;
    for line in ["rm -f api", &format!("rename {temporary} renamed"), "start renamed"] {
        engine.docker(line)?;
    }
    ensure!(address_of(cluster, "renamed")? == before, "the renamed successor of api has another address");

    engine.docker("rename renamed api")?;
    resolves(&dns_client(cluster, 0, "client")?, "api", &[before], SOON)
}

fn a_restart_beside_new_containers_keeps_the_address(cluster: &Cluster) -> Result<()> {
    let engine = cluster.engine(SERVERS);
    let before = address_of(cluster, "api")?;

    engine.docker(&format!("create --name on-bridge {IMAGE}"))?;
    engine.docker(&format!("create --name on-app --net app {IMAGE}"))?;
    let lock = lock_as_in_a_start(cluster, "on-bridge")?;
    engine.docker("restart api")?;
    drop(lock);

    ensure!(address_of(cluster, "api")? == before, "api has another address after its restart");
    engine.docker("rm on-bridge on-app").map(drop)
}

/// The daemon misses the creation of `unseen`, as it does when the event is late.
fn an_unannounced_container_gets_no_address_of_another(cluster: &mut Cluster) -> Result<()> {
    let before = address_of(cluster, "api")?;
    cluster.daemon(SERVERS).term()?;
    cluster.engine(SERVERS).docker(&format!("create --net app --name unseen {IMAGE}"))?;
    cluster.daemon(SERVERS).up()?;
    cluster.wait_all_ready()?;

    let engine = cluster.engine(SERVERS);
    engine.docker("rm -f api")?;
    wait_for("the end of api's endpoint", SOON, || {
        let inspected = cluster.cli(SERVERS).run("network inspect app")?;
        let mut endpoints = inspected["endpoints"].as_array().into_iter().flatten();
        ensure!(endpoints.all(|view| view["endpoint"]["name"] != "api"), "{inspected}");
        Ok(())
    })?;
    engine.docker(&format!("create --net app --restart always --name api {IMAGE}"))?;

    engine.docker("start unseen")?;
    ensure!(address_of(cluster, "unseen")? != before, "unseen has the address of api");
    engine.docker("start api")?;
    ensure!(address_of(cluster, "api")? == before, "api has another address");
    engine.docker("rm -f unseen").map(drop)
}

/// Lets the engine lock a container until the returned connection ends: the engine waits there for files to copy.
fn lock_as_in_a_start(cluster: &Cluster, container: &str) -> Result<UnixStream> {
    let send = |request: String| -> Result<UnixStream> {
        let mut stream = UnixStream::connect(cluster.engine(SERVERS).socket())?;
        stream.set_read_timeout(Some(Duration::from_secs(1)))?;
        stream.write_all(request.as_bytes())?;
        Ok(stream)
    };
    let copy = send(format!("PUT /containers/{container}/archive?path=/ HTTP/1.0\r\nContent-Length: 10240\r\n\r\n"))?;

    wait_for("the lock", SOON, || {
        let mut inspection = send(format!("GET /containers/{container}/json HTTP/1.0\r\n\r\n"))?;
        fails_as(inspection.read(&mut [0]).map_err(Into::into), &[ErrorKind::WouldBlock])
    })?;
    Ok(copy)
}

fn the_addresses_lead_to_the_servers_after_a_boot(cluster: &mut Cluster) -> Result<()> {
    let servers = [("api", address_of(cluster, "api")?), ("db", address_of(cluster, "db")?)];
    let mut connections = Vec::new();
    for (server, old) in servers {
        connections.push(connect(cluster, old, server)?);
    }

    cluster.cut_power(SERVERS)?;
    let pool: Vec<TcpStream> = connections.into_iter().map(|[calling, _]| calling).collect();
    cluster.boot(SERVERS)?;

    let mut moved = 0;
    for (server, old) in servers {
        connect(cluster, old, server)?;

        let new = address_of(cluster, server)?;
        resolves(&dns_client(cluster, 0, "client")?, server, &[new], SOON)?;
        if new != old {
            moved += 1;
            the_commands_name_the_former_address(cluster, server, old)?;
        }
    }
    ensure!(moved > 0, "the engine has told which container starts, so nothing was translated");

    // A pool of connections must learn that its server has lost power.
    for mut calling in pool {
        calling.set_read_timeout(Some(SOON * 2))?;
        let answer = calling.write_all(b"?").and_then(|()| calling.read(&mut [0]));
        ensure!(answer.as_ref().is_err_and(|error| error.kind() == ErrorKind::ConnectionReset), "{answer:?}");
    }
    Ok(())
}

fn the_commands_name_the_former_address(cluster: &Cluster, server: &str, old: IpAddr) -> Result<()> {
    wait_for("the event of the new address", SOON, || {
        let events = cluster.cli(0).run(&format!("events -f container={server} -f event=move"))?.to_string();
        ensure!(events.contains(&format!("in place of {old}, which still leads")), "{events}");
        Ok(())
    })?;

    let explanation = format!("{old} is a former address of {server}");
    shows(cluster, 0, &format!("why client {old}"), |answer| answer.to_string().contains(&explanation))
}

/// No address leads to a replica in place of its peer.
fn why_names_the_address_that_a_move_has_changed(cluster: &Cluster) -> Result<()> {
    let old = address_of(cluster, "db")?;
    cluster.engine(SERVERS).docker("rm -f db")?;
    run_on(cluster, 0, "app", "db", "-l pontoon.replicas=true")?;

    let why = |is_warned: bool| {
        wait_for("the answer of why", SOON, || {
            let answer = cluster.cli(0).run("why client db")?.to_string();
            let names_change = answer.contains("has changed its address") && answer.contains("docker restart client");
            ensure!(names_change == is_warned, "{answer}");
            Ok(())
        })
    };
    why(true)?;

    let advice = format!("in place of {old}: restart the clients");
    shows(cluster, 0, "events -f container=db -f level=warning", |events| events.to_string().contains(&advice))?;

    cluster.engine(0).docker("restart client")?;
    why(false)
}

/// A rolling update gives the successor the next number, and so another address.
fn why_names_the_address_of_a_replaced_replica(cluster: &Cluster) -> Result<()> {
    for name in ["shop-app-1", "shop-app-2"] {
        run_on(cluster, SERVERS, "app", name, "--network-alias shop")?;
    }
    let old = address_of(cluster, "shop-app-1")?;
    cluster.engine(SERVERS).docker("rm -f shop-app-1")?;

    wait_for("the answer of why", SOON, || {
        let answer = cluster.cli(0).run("why client shop")?.to_string();
        ensure!(answer.contains(&format!("has changed its address from {old}")), "{answer}");
        Ok(())
    })
}

fn a_server_keeps_its_address(engine: EngineKind) -> Result<()> {
    on_engines(&[NEWEST, engine], |cluster| {
        cluster.cli(0).run("network create app --wait")?;
        run_on(cluster, 0, "app", "client", "")?;
        for server in ["api", "db"] {
            run_on(cluster, SERVERS, "app", server, "--restart always")?;
        }

        a_successor_under_a_temporary_name_gets_the_address(cluster)?;
        a_successor_with_another_name_gets_the_address(cluster)?;
        a_restart_beside_new_containers_keeps_the_address(cluster)?;
        an_unannounced_container_gets_no_address_of_another(cluster)?;
        the_addresses_lead_to_the_servers_after_a_boot(cluster)?;
        why_names_the_address_that_a_move_has_changed(cluster)?;
        why_names_the_address_of_a_replaced_replica(cluster)
    })
}

#[test]
fn a_server_keeps_its_address_through_a_recreation_a_restart_and_a_boot() -> Result<()> {
    a_server_keeps_its_address(NEWEST)
}

#[test]
fn a_server_keeps_its_address_on_older_engines_before_release() -> Result<()> {
    [EngineKind::Debian, EngineKind::Suite("trixie")].into_iter().try_for_each(a_server_keeps_its_address)
}

#[test]
fn containers_get_their_addresses_back_on_a_network_that_was_created_again() -> Result<()> {
    logging_requests(&[NEWEST], |cluster| {
        let up = |cluster: &Cluster, order: [&str; 2]| -> Result<[IpAddr; 2]> {
            cluster.engine(0).docker(&format!("{CREATE} app"))?;
            for name in order {
                cluster.engine(0).docker(&format!("create --net app --name {name} {IMAGE}"))?;
            }
            for name in order {
                cluster.engine(0).docker(&format!("start {name}"))?;
            }
            Ok([address(cluster, 0, "app", "api")?, address(cluster, 0, "app", "db")?])
        };

        let before = up(cluster, ["db", "api"])?;
        remove_app(cluster, "api db")?;

        let after = up(cluster, ["api", "db"])?;
        ensure!(after == before, "{before:?} have become {after:?}");

        remove_app(cluster, "api db")?;
        the_addresses_lead_to_unannounced_containers(cluster, before)?;
        a_late_report_leaves_no_network_of_compose(cluster)
    })
}

/// Removes containers and the network `app`, as `docker compose down` does.
fn remove_app(cluster: &Cluster, containers: &str) -> Result<()> {
    cluster.engine(0).docker(&format!("rm -f {containers}"))?;
    cluster.engine(0).docker("network rm app")?;

    wait_for("the removal", SOON, || cluster.cli(0).refuses("network inspect app", "NETWORK_NOT_FOUND", &["app"]))?;
    disappears(cluster, 0, "app")
}

/// The daemon misses the creation of the containers, as it does when the events are late.
fn the_addresses_lead_to_unannounced_containers(cluster: &mut Cluster, before: [IpAddr; 2]) -> Result<()> {
    let names = ["client", "api", "db"];
    cluster.engine(0).docker(&format!("{CREATE} app"))?;

    cluster.daemon(0).term()?;
    for name in names {
        cluster.engine(0).docker(&format!("create --net app --name {name} {IMAGE}"))?;
    }
    cluster.daemon(0).up()?;
    cluster.wait_all_ready()?;

    for name in names {
        cluster.engine(0).docker(&format!("start {name}"))?;
    }

    connect_to_host(cluster, 0, before[0], "api")?;
    connect_to_host(cluster, 0, before[1], "db").map(drop)
}

/// On a busy host, the cluster learns of a container's removal only seconds after Compose has removed the network.
fn a_late_report_leaves_no_network_of_compose(cluster: &mut Cluster) -> Result<()> {
    let log = cluster.daemon(0).log().to_owned();
    let engine = cluster.engine(0);
    let id = engine.docker(&format!("{CREATE} --label com.docker.compose.project=shop shop"))?;
    run_on(cluster, 0, "shop", "late", "")?;
    engine.docker("stop -t 0 late")?;

    thread::scope(|scope| {
        let removal = scope.spawn(|| engine.docker("network rm shop"));
        gets_request(&log, &["NetworkDriver.DeleteNetwork", &id])?;
        elapse(Duration::from_millis(2500));
        engine.api("DELETE /containers/late", &serde_json::Value::Null)?;
        removal.join().map_err(|_| anyhow!("the removal has panicked"))?
    })?;
    cluster.cli(0).refuses("network inspect shop", "NETWORK_NOT_FOUND", &["shop"]).map(drop)
}

#[test]
fn a_host_that_has_just_failed_delays_no_start() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        cluster.engine(0).docker(&format!("{CREATE} app"))?;
        appears(cluster, 1, "app")?;
        run_on(cluster, 0, "app", "remote", "")?;

        let timed_start = |cluster: &Cluster, name: &str| -> Result<Duration> {
            let begin = Instant::now();
            run_on(cluster, 1, "app", name, "")?;
            Ok(begin.elapsed())
        };
        let usual = timed_start(cluster, "first")?;

        cluster.cut(0)?;
        bench_bound(timed_start(cluster, "second")?, usual + Duration::from_millis(200));

        let second = address(cluster, 1, "app", "second")?;
        resolves(&dns_client(cluster, 1, "first")?, "second", &[second], SOON)
    })
}

//! Containers of podman, containerd and Nomad on the same networks as Docker's containers.

mod discovery;
mod faults;
mod mixed;
mod names;
mod podman;
mod pods;
mod ports;
mod protocol;
mod recipes;
mod set_up;
mod single;

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, Docker, EngineKind, IMAGE, Options, Software, run_with};
use pontoon_tests::refusal::{UNREACHABLE, fails_as};
use pontoon_tests::wait_for;
use serde_json::json;

/// Time limit for actions that involve an engine and the cluster.
const SOON: Duration = Duration::from_secs(30);
/// Timeout for one connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs a scenario on a cluster whose first hosts have Docker, and whose other hosts boot Debian.
pub(crate) fn on_hosts(
    docker_hosts: usize,
    booted: &[Software],
    scenario: impl FnOnce(&mut Cluster) -> Result<()>,
) -> Result<()> {
    let engines = vec![EngineKind::NEWEST; docker_hosts];
    let options =
        Options { hosts: docker_hosts + booted.len(), engines, booted: booted.to_vec(), ..Options::default() };

    run_with(options, |cluster| {
        cluster.form()?;
        scenario(cluster)
    })
}

/// Creates a network, and waits until every engine can use it. `more` are options of `pontoon network create`.
pub(crate) fn create_network(cluster: &Cluster, name: &str, more: &str) -> Result<()> {
    cluster.cli(0).run(&format!("network create {name} {more}"))?;
    let appears = |engine: &Docker| wait_for("the network", SOON, || engine.docker(&format!("network inspect {name}")));

    for host in 0..cluster.hosts().len() {
        let Some(software) = cluster.software(host) else {
            appears(cluster.engine(host))?;
            continue;
        };

        let booted = cluster.booted(host);
        if software.podman {
            appears(booted.podman())?;
        }
        if software.docker {
            appears(booted.docker())?;
        }
        if software.containerd {
            booted.add_cni_network(name)?;
        }
    }
    Ok(())
}

/// Returns the command of a server that sends its name to each client of port 80.
fn server(name: &str) -> String {
    format!("nc -ll -p 80 -e echo {name}")
}

/// Starts a [`server`] on the network `app`. `more` are options of `run`.
fn run_server(engine: &Docker, name: &str, more: &str) -> Result<()> {
    engine.docker(&format!("run -d --net app --name {name} {more} {IMAGE} {}", server(name))).map(drop)
}

/// Waits until a [`server`] answers at its name. `exec` runs a command in the client.
fn answers(name: &str, exec: impl Fn(&str) -> Result<String>) -> Result<()> {
    wait_for(&format!("the answer of {name}"), SOON, || {
        let answer = exec(&format!("nc -w 2 {name} 80"))?;
        ensure!(answer.trim() == name, "{answer:?}");
        Ok(())
    })
}

/// Returns the answer that the outside host gets at port 8080 of the second host.
fn call_port(cluster: &Cluster) -> Result<String> {
    let address = SocketAddr::from((cluster.hosts()[1].address, 8080));
    let stream = cluster.outside().enter(|| Ok(TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)?))?;

    stream.set_read_timeout(Some(CONNECT_TIMEOUT))?;
    Ok(io::read_to_string(stream)?.trim().to_owned())
}

fn port_leads_to(cluster: &Cluster, name: &str) -> Result<()> {
    let answer = wait_for("the host's port", SOON, || call_port(cluster))?;
    ensure!(answer == name, "the port leads to {answer:?} instead of {name}");
    Ok(())
}

/// Cuts the power of the only voter, once the second host has addresses for its next containers.
fn lose_the_voter(cluster: &mut Cluster) -> Result<()> {
    wait_for("the block of h2", SOON, || {
        let spares = cluster.cli(1).run("lease ls --state spare")?;
        let mut leases = spares["leases"].as_array().context("no leases")?.iter();
        ensure!(leases.any(|lease| lease["node_name"] == "h2"), "{spares}");
        Ok(())
    })?;

    ensure!(cluster.leader()? == 0, "h1 does not lead");
    cluster.cut_power(0)
}

#[test]
fn podman_has_names_and_ports_and_starts_without_the_voter() -> Result<()> {
    on_hosts(1, &[Software::PODMAN], |cluster| {
        let podman = cluster.podman(1).clone();
        create_network(cluster, "app", "")?;
        run_server(cluster.engine(0), "db", "")?;
        run_server(&podman, "web", "-p 8080:80")?;

        answers("db", |line| podman.exec("web", line))?;
        answers("web", |line| cluster.engine(0).exec("db", line))?;
        port_leads_to(cluster, "web")?;

        lose_the_voter(cluster)?;
        // The first query and the first packet must pass.
        let answer = podman.docker(&format!("run --rm --net app {IMAGE} nc -w 5 web 80"))?;
        ensure!(answer == "web", "{answer:?}");

        podman.docker("stop web")?;
        fails_as(call_port(cluster), UNREACHABLE)
    })
}

#[test]
fn ctr_has_names_and_ports_and_starts_without_the_voter() -> Result<()> {
    on_hosts(1, &[Software::CONTAINERD], |cluster| {
        create_network(cluster, "app", "")?;
        run_server(cluster.engine(0), "db", "")?;

        // `ctr` has no option for ports, but passes those of the file on.
        let ports = json!({"portMappings": [{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}]});
        let file =
            json!({"cniVersion": "1.0.0", "name": "app", "plugins": [{"type": "pontoon", "runtimeConfig": ports}]});
        let host = cluster.booted(1);
        host.write("/etc/cni/net.d/10-app.conflist", &file.to_string())?;
        host.ctr_run("web", "", &server("web"))?;
        host.add_cni_network("app")?;

        answers("db", |line| host.ctr_exec("web", line))?;
        answers("web", |line| cluster.engine(0).exec("db", line))?;
        port_leads_to(cluster, "web")?;

        lose_the_voter(cluster)?;
        let host = cluster.booted(1);
        host.ctr_run("late", "", &server("late"))?;
        answers("late", |line| host.ctr_exec("web", line))?;

        host.ctr_stop("web")?;
        fails_as(call_port(cluster), UNREACHABLE)
    })
}

//! A program that tells its clients the address on its default route, as a broker or a member of a gossip does.

use std::net::UdpSocket;

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Cluster, IMAGE, OUTSIDE};
use pontoon_tests::wait_for;

use super::ports::source_towards;
use crate::docker::{SOON, run_on};
use crate::doctor::is_well;
use crate::services::{mentions, shows};
use crate::why::blames;

/// Serves its address in a file. The setting `ADVERTISE` replaces the address on the default route.
const BROKER: &str = "mkdir /www; own=$(ip route get 192.0.2.1 | sed -n 's/.* src //p'); \
                      echo ${ADVERTISE:-$own} >/www/address; exec httpd -f -p 9092 -h /www";
/// Asks the broker for its address, and then calls that address.
const CLIENT: &str = "timeout 2 wget -qO- http://$(wget -qO- http://broker:9092/address):9092/address";

pub(super) fn is_named_and_cured(cluster: &mut Cluster) -> Result<()> {
    cluster.cli(0).run("network create app --wait")?;
    // The first container of each host has the same address on `docker_gwbridge`.
    run_on(cluster, 0, "app", "first", "")?;
    run_on(cluster, 1, "app", "twin", "")?;
    start_broker(cluster, "")?;
    let advertised = source_towards(&cluster.engine(0).netns("broker")?, OUTSIDE.into())?;

    // On its own host, the address is that of a client, of another container, and of nobody.
    run_on(cluster, 1, "app", "same", "")?;
    ensure!(source_towards(&cluster.engine(1).netns("same")?, OUTSIDE.into())? == advertised);
    for client in ["same", "twin", "first"] {
        let question = format!("{client} {advertised}:9092");
        let step = blames(cluster, 1, &question, ("failure network", "default route of broker on h1"))?;
        ensure!(step["cure"].to_string().contains("advertised address to the name broker"), "{step}");
        ensure!(step["cure"].to_string().contains("pontoon network set app --one-interface"), "{step}");
    }
    cluster.engine(0).docker("rm -f first")?;
    cluster.engine(1).docker("rm -f same twin")?;
    is_well(cluster, 0)?;

    run_on(cluster, 1, "app", "client", "")?;
    ensure!(cluster.engine(1).try_docker_args(&["exec", "client", "sh", "-c", CLIENT])?.is_err());
    let call = format!("client on h2 calls {advertised} at port 9092/tcp");
    blames(cluster, 0, "client broker:9092", ("warning network", &call))?;
    for host in [0, 1] {
        warns(cluster, host, &call)?;
    }

    datagrams_count_too(cluster)?;
    one_interface_cures(cluster)?;

    cluster.engine(0).docker("rm -f broker")?;
    start_broker(cluster, "broker")?;
    cluster.engine(1).docker("restart -t 0 client")?;
    wait_for("the cure", SOON, || cluster.engine(1).docker_args(&["exec", "client", "sh", "-c", CLIENT]))?;
    is_well(cluster, 1).map(drop)
}

/// This cure needs no setting of the program. An old engine ignores the option, and the status must say so.
fn one_interface_cures(cluster: &Cluster) -> Result<()> {
    cluster.cli(0).run("network set app --one-interface")?;
    cluster.engine(0).docker("restart -t 0 broker")?;

    if cluster.engine(0).version()?.starts_with("20.") {
        let words = ["has two interfaces", "Docker 28.1", "20.10"];
        shows(cluster, 0, "status", |status| mentions(&status["problems"], &words))?;
    } else {
        wait_for("the option", SOON, || cluster.engine(1).docker_args(&["exec", "client", "sh", "-c", CLIENT]))?;
    }

    cluster.cli(0).run("network set app --one-interface=off").map(drop)
}

fn start_broker(cluster: &Cluster, advertise: &str) -> Result<()> {
    let run = format!("run -d --net app --name broker -e ADVERTISE={advertise} {IMAGE} sh -c");
    cluster.engine(0).docker_args(&Vec::from_iter(run.split(' ').chain([BROKER]))).map(drop)
}

/// A gossip sends from an unconnected socket, which shows no destination.
fn datagrams_count_too(cluster: &Cluster) -> Result<()> {
    run_on(cluster, 0, "app", "member", "")?;
    let member = cluster.engine(0).netns("member")?;
    let advertised = source_towards(&member, OUTSIDE.into())?;
    let _server = member.enter(|| Ok(UdpSocket::bind("0.0.0.0:7946")?))?;

    let sender = cluster.engine(1).netns("client")?.enter(|| Ok(UdpSocket::bind("0.0.0.0:0")?))?;
    sender.send_to(b"join", (advertised, 7946))?;
    warns(cluster, 0, "at port 7946/udp, the address on the default route of member on h1")
}

fn warns(cluster: &Cluster, host: usize, words: &str) -> Result<()> {
    wait_for("the warning", SOON, || {
        let answer = cluster.cli(host).run("doctor")?;
        let mut findings = answer["findings"].as_array().into_iter().flatten();
        let is_it = |finding: &serde_json::Value| {
            finding["level"] == "warning" && finding["evidence"].to_string().contains(words)
        };

        ensure!(findings.any(is_it), "{answer}");
        Ok(())
    })
}

//! Cost of the option `one-interface`, compared with a network without it.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::Result;
use pontoon_tests::lab::{Cluster, EngineKind, IMAGE, Netns, OUTSIDE, Options, run_with};
use pontoon_tests::{Section, elapse, wait_for};

use crate::docker::{CALM, time};
use crate::egress::{HEADER, MEASUREMENTS, WayOut};
use crate::path::{only_switch, rows};
use crate::route::ROUNDS;
use crate::stats::{ms, paired};

/// Name and options of each network. Each network has a container with its own name on both hosts.
const NETWORKS: [(&str, &str); 2] = [("two", ""), ("one", "--one-interface")];
/// Port of each network's container, and of the first host.
const PORTS: [u16; 2] = [8002, 8001];
/// Number of measured pairs of starts in each row.
const PAIRS: usize = 30;
/// Time limit for the other host to learn of a container.
const SOON: Duration = Duration::from_secs(10);

/// Runs the benchmark and returns the results.
pub(crate) fn measure() -> Result<Vec<Section>> {
    let mut sections = Vec::new();

    run_with(Options { hosts: 2, engines: vec![EngineKind::NEWEST; 2], ..Options::default() }, |cluster| {
        cluster.form()?;
        only_switch(cluster.lan())?;

        for ((name, option), port) in NETWORKS.into_iter().zip(PORTS) {
            cluster.cli(0).run(&format!("network create {name} {option} --wait"))?;
            for host in [0, 1] {
                let ports = format!("-p {port}:{port} -p {port}:{port}/udp");
                cluster.engine(host).docker(&format!("run -d --net {name} --name {name} {ports} {IMAGE}"))?;
            }
        }

        sections = vec![traffic(cluster)?, starts(cluster)?];
        Ok(())
    })?;
    Ok(sections)
}

fn traffic(cluster: &Cluster) -> Result<Section> {
    let mut groups = [("through `-p`", Vec::new()), ("to the outside", Vec::new()), ("between hosts", Vec::new())];

    for ((name, _), port) in NETWORKS.into_iter().zip(PORTS) {
        let [near, far] = [cluster.engine(0).netns(name)?, cluster.engine(1).netns(name)?];
        let inspected = cluster.engine(1).get(&format!("/containers/{name}/json"))?;
        let peer: IpAddr =
            inspected["NetworkSettings"]["Networks"][name]["IPAddress"].as_str().unwrap_or_default().parse()?;
        wait_for("the other host", SOON, || near.reaches(peer, 1))?;

        let way = |client: &Netns, server: &Netns, called: SocketAddr| {
            WayOut::between(format!("interfaces: {name}"), client.clone(), server, called)
        };
        groups[0].1.push(way(cluster.outside(), &near, (cluster.hosts()[0].address, port).into())?);
        groups[1].1.push(way(&near, cluster.outside(), (OUTSIDE, port).into())?);
        groups[2].1.push(way(&near, &far, (peer, 9000).into())?);
    }

    Ok(Section {
        title: "Cost of one interface",
        how: format!(
            "Two networks on the same hosts, one of them with the option `one-interface`. One thread serves both ends. \
             Processor time in nanoseconds, medians of {ROUNDS} rounds in turn. A ratio is the time with the option over \
             the time without it."
        ),
        header: HEADER.into(),
        rows: rows(&groups, MEASUREMENTS)?,
    })
}

fn starts(cluster: &Cluster) -> Result<Section> {
    let engine = cluster.engine(0);
    let mut rows = Vec::new();

    for (case, options, command) in [("`run -d`", "-d", ""), ("`run --rm`", "--rm", "true")] {
        let mut times = [Vec::new(), Vec::new()];

        for turn in 0..=PAIRS {
            for side in [turn % 2, 1 - turn % 2] {
                elapse(CALM);
                let line = format!("run {options} --name timed --net {} {IMAGE} {command}", NETWORKS[side].0);
                times[side].push(ms(time(engine, &line)?));
                engine.docker("rm --force timed")?;
            }
        }
        rows.push([vec![case.to_owned()], paired(&times[1][1..], &times[0][1..])].concat());
    }

    Ok(Section {
        title: "`docker run` with one interface",
        how: format!(
            "A pair is one start on each of these networks, in a changing order. {PAIRS} pairs in each row, after one \
             that does not count. Milliseconds, medians."
        ),
        header: vec!["command", "two interfaces", "one over two", "interval", "all pairs"],
        rows,
    })
}

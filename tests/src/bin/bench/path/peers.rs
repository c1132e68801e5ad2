//! Pontoon and its peers on Docker hosts. Each system has two hosts of its own, and so pays for no other system's rules.

use anyhow::{Context, Result};
use pontoon_tests::lab::{Cluster, Container, EngineKind, IMAGE, LAN_INTERFACE, Lab, Options, consul, run_with};
use pontoon_tests::wait_for;
use serde_json::Value;

use super::{Group, Path, READY, layouts, only_switch};
use crate::docker::swarm;

/// Paths on Docker hosts, with Pontoon first in each group.
pub(super) struct Peers<'a> {
    pub(super) groups: [Group; 2],
    pub(super) labs: [&'a Lab; 4],
}

/// Returns the options for the two hosts of a system.
pub(super) fn hosts() -> Options {
    Options { hosts: 2, engines: vec![EngineKind::Suite("trixie"); 2], ..Options::default() }
}

/// Starts the hosts of all systems, and calls `measure` with their paths.
pub(super) fn with_peers(measure: impl FnOnce(&Peers<'_>) -> Result<()>) -> Result<()> {
    run_with(hosts(), |ours| {
        ours.form()?;
        run_with(hosts(), |by_hand| {
            run_with(hosts(), |in_swarm| {
                run_with(consul::hosts(), |classic| {
                    let _consul = consul::start(classic)?;
                    let groups = [between_namespaces(ours, by_hand)?, between_containers(ours, in_swarm, classic)?];

                    let labs: [&Lab; 4] = [ours, by_hand, in_swarm, classic];
                    labs.iter().try_for_each(|lab| only_switch(lab.lan()))?;
                    measure(&Peers { groups, labs })
                })
            })
        })
    })
}

/// Gives the hosts of the layouts the rules of a real system.
pub(super) fn prepare_for_layouts(by_hand: &Cluster) -> Result<()> {
    // Pontoon and both overlays add a bridge to Docker's rules, for the way out.
    for host in [0, 1] {
        by_hand.engine(host).docker("network create second")?;
    }
    layouts::admit(by_hand)
}

/// Returns the paths between plain namespaces.
fn between_namespaces(ours: &Cluster, by_hand: &Cluster) -> Result<Group> {
    prepare_for_layouts(by_hand)?;

    let paths = vec![
        attached(ours)?,
        layouts::bare_hosts(by_hand)?,
        layouts::routed_veth(by_hand)?,
        layouts::host_gw(by_hand)?,
        layouts::vxlan(by_hand)?,
    ];
    Ok(("Docker hosts", paths))
}

/// Attaches a plain namespace on each host. A container without a network has no rules of Docker.
pub(super) fn attached(cluster: &Cluster) -> Result<Path> {
    cluster.cli(0).run("network create plain --wait")?;

    let start = |host: usize| -> Result<Container> {
        let name = format!("plain{host}");
        cluster.engine(host).docker(&format!("run -d --net none --name {name} {IMAGE}"))?;
        Ok(Container { netns: cluster.engine(host).netns(&name)?, name, host })
    };
    let client = start(0)?;
    let server = start(1)?;

    cluster.attach(&client, "plain", "")?;
    let address = cluster.attach(&server, "plain", "")?.addresses[0];
    Path::new(super::PONTOON, [client.netns, server.netns], address)
}

/// Returns the paths between Docker's containers. Each of them tracks connections, for the rules of its resolver.
fn between_containers(ours: &Cluster, in_swarm: &Cluster, classic: &Cluster) -> Result<Group> {
    ours.cli(0).run("network create ours --wait")?;
    swarm(in_swarm)?;
    classic.engine(0).docker("network create --driver overlay classic")?;

    let paths = vec![
        containers(super::PONTOON, ours, "ours")?,
        containers("Swarm", in_swarm, "swarm")?,
        containers("overlay with Consul", classic, "classic")?,
    ];
    Ok(("Docker containers", paths))
}

/// Starts a container on each host.
fn containers(name: &str, cluster: &Cluster, network: &str) -> Result<Path> {
    let start = |host: usize| {
        let engine = cluster.engine(host);
        wait_for(network, READY, || engine.docker(&format!("network inspect {network}")))?;
        engine.docker(&format!("run -d --net {network} --name {network}{host} {IMAGE}"))?;
        engine.netns(&format!("{network}{host}"))
    };
    let ends = [start(0)?, start(1)?];

    let inspect = format!("inspect -f {{{{.NetworkSettings.Networks.{network}.IPAddress}}}} {network}1");
    Path::new(name, ends, cluster.engine(1).docker(&inspect)?.parse()?)
}

/// Returns the names of the ports of a LAN.
pub(super) fn lan_ports(lab: &Lab) -> Result<Vec<String>> {
    let ports: Vec<Value> = serde_json::from_str(&lab.lan().run("ip", &["-json", "link", "show", "type", "veth"])?)?;
    ports.iter().map(|port| Ok(port["ifname"].as_str().context("a port of the LAN has no name")?.to_owned())).collect()
}

/// Makes a LAN cut large packets into frames. The hosts then check and merge the frames.
pub(super) fn cut_packets(lab: &Lab) -> Result<()> {
    for port in lan_ports(lab)? {
        lab.lan().run("ethtool", &["--features", &port, "tx", "off"])?;
    }

    for host in lab.hosts() {
        host.netns.run("ethtool", &["--features", LAN_INTERFACE, "gro", "on", "rx", "off"])?;
    }
    Ok(())
}

//! Docker starts in every state of the daemon, and a new network suits the engines.

use std::fs;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, Disk, EngineKind, EnginesStart, Options, run_with};
use pontoon_tests::wait_for;

use crate::docker::run_on;

const PATIENCE: Duration = Duration::from_secs(60);
const CREATE: &str = "network create -d pontoon --ipam-driver pontoon";

/// Runs a scenario on two hosts in no cluster. Only the first host has an engine, which does not run yet.
fn with_engine(kind: EngineKind, scenario: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
    let options = Options { hosts: 2, engines: vec![kind], engines_start: EnginesStart::ByHand, ..Options::default() };
    run_with(options, scenario)
}

/// Founds a cluster on the host without an engine, and lets the other host join.
fn form(cluster: &Cluster) -> Result<()> {
    let founded = cluster.cli(1).run(&format!("init --advertise {} --name h2 --token-uses 9", cluster.advertise(1)))?;
    cluster.set_token(founded["join_token"].as_str().context("no token")?);
    cluster.join(0, 1)?;
    cluster.wait_all_ready()
}

fn runs(cluster: &Cluster, container: &str) -> Result<()> {
    wait_for(&format!("{container} to run"), PATIENCE, || {
        let state = &cluster.engine(0).get(&format!("/containers/{container}/json"))?["State"];
        ensure!(state["Running"] == true, "{state}");
        Ok(())
    })
}

/// Starts `web` on a network of Pontoon and `plain` on Docker's bridge, and cuts the power.
fn lose_power_with_containers(cluster: &mut Cluster) -> Result<()> {
    cluster.start_engines()?;
    form(cluster)?;
    cluster.cli(0).run("network create app --subnet 10.0.0.0/24 --ipv6 --reserve db=10.0.0.9 --wait")?;
    cluster.cli(1).run(&format!("backup {}", cluster.file("backup").display()))?;

    run_on(cluster, 0, "app", "web", "--restart always")?;
    run_on(cluster, 0, "bridge", "plain", "--restart always")?;
    cluster.cut_power(0)
}

/// Brings the daemon into a state after a power cut, and checks that the engine then starts with its other container.
fn starts_after(cluster: &mut Cluster, prepare: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
    cluster.boot_without_engine(0)?;
    prepare(cluster)?;
    cluster.engine_mut(0).start()?;
    runs(cluster, "plain")
}

/// Checks the engine's start after the loss of the data folder. Only the first start has the endpoint of `web`, which
/// causes the engine's panic, so each such state needs its own lab.
fn starts_without_data(
    kind: EngineKind,
    prepare: impl FnOnce(&mut Cluster) -> Result<()>,
    afterwards: impl FnOnce(&mut Cluster) -> Result<()>,
) -> Result<()> {
    with_engine(kind, |cluster| {
        lose_power_with_containers(cluster)?;
        fs::remove_dir_all(cluster.daemon(0).data_dir())?;
        starts_after(cluster, prepare)?;
        afterwards(cluster)
    })
}

fn starts_in_no_cluster(kind: EngineKind) -> Result<()> {
    let afterwards = |cluster: &mut Cluster| {
        let engine = cluster.engine(0);
        engine.refuses("start web", &["in no cluster"])?;
        engine.refuses(&format!("{CREATE} --subnet 10.8.0.0/24 --gateway 10.8.0.1 new"), &["in no cluster"])?;

        // The cure of docs/recovery.md needs no second start of the engine.
        let join = cluster.join_line(0, 1).replace("--name", "--replace");
        wait_for("the old node to count as down", PATIENCE, || cluster.cli(0).run(&join))?;
        cluster.wait_all_ready()?;
        engine.docker("start web").map(drop)
    };
    starts_without_data(kind, |_| Ok(()), afterwards)
}

fn starts_in_another_cluster(kind: EngineKind) -> Result<()> {
    let prepare = |cluster: &mut Cluster| {
        cluster.init()?;
        cluster.cli(0).run("network create overlapping --subnet 10.0.0.0/16").map(drop)
    };
    starts_without_data(kind, prepare, |cluster| {
        cluster.cli(0).run("network create synced --wait")?;
        cluster.cli(0).run("network rm overlapping")?;

        // The engine still lists `app` of the earlier cluster.
        let subnet = create(cluster, 0, "next")?;
        ensure!(subnet == "10.0.1.0/24", "{subnet}");
        Ok(())
    })
}

fn starts_after_a_restore(kind: EngineKind) -> Result<()> {
    let restore = |cluster: &mut Cluster| {
        let line = format!("restore {} --advertise {}", cluster.file("backup").display(), cluster.advertise(0));
        cluster.cli(0).run(&format!("{line} --name h1")).map(drop)
    };
    starts_without_data(kind, restore, |_| Ok(()))
}

/// The cluster lacks the network, and cannot write a claim for its subnet.
fn starts_with_a_full_disk(kind: EngineKind) -> Result<()> {
    with_engine(kind, |cluster| {
        lose_power_with_containers(cluster)?;

        // A host sees only the mounts from before its boot.
        let disk = Disk::at(cluster.daemon(0).data_dir(), 400_000_000)?;
        starts_after(cluster, |cluster| {
            cluster.init()?;
            disk.leave(0)?;

            let is_full = || cluster.cli(0).refuses("node label h1 a=b", "DISK_FULL", &[]);
            wait_for("the daemon to notice the full disk", PATIENCE, is_full).map(drop)
        })
    })
}

/// The cluster has removed the host and the network. The host has joined again, and loses the only voter.
fn starts_without_the_network_and_a_majority(kind: EngineKind) -> Result<()> {
    let prepare = |cluster: &mut Cluster| {
        cluster.cli(1).run("node rm h1 --force")?;
        cluster.cli(1).run("network rm app")?;
        cluster.join(0, 1)?;
        cluster.wait_all_ready()?;
        cluster.daemon(1).kill9()
    };
    starts_without_data(kind, prepare, |_| Ok(()))
}

fn starts_locked_and_cut_off(kind: EngineKind) -> Result<()> {
    with_engine(kind, |cluster| {
        lose_power_with_containers(cluster)?;
        starts_after(cluster, |cluster| {
            cluster.wait_all_ready()?;
            cluster.cli(1).run("cluster lock")?;
            cluster.daemon(0).term()?;
            cluster.daemon(0).up()
        })?;
        runs(cluster, "web")?;

        cluster.cut_power(0)?;
        starts_after(cluster, |cluster| cluster.cut(0))
    })
}

/// Defines a module for each state, with a test for each engine.
macro_rules! on_each_engine {
    ($($state:ident),*) => {$(
        mod $state {
            use super::{EngineKind, Result};

            #[test]
            fn newest() -> Result<()> {
                super::$state(EngineKind::NEWEST)
            }

            #[test]
            fn docker_26_before_release() -> Result<()> {
                super::$state(EngineKind::Suite("trixie"))
            }

            #[test]
            fn docker_20_before_release() -> Result<()> {
                super::$state(EngineKind::Debian)
            }
        }
    )*};
}

on_each_engine!(
    starts_in_no_cluster,
    starts_in_another_cluster,
    starts_after_a_restore,
    starts_with_a_full_disk,
    starts_without_the_network_and_a_majority,
    starts_locked_and_cut_off
);

/// Creates a network, and returns its IPv4 subnet.
fn create(cluster: &Cluster, host: usize, arguments: &str) -> Result<String> {
    let created = cluster.cli(host).run(&format!("network create {arguments}"))?;
    Ok(created["network"]["subnets"][0]["cidr"].as_str().context("no subnet")?.to_owned())
}

#[test]
fn wait_includes_an_engine_that_is_starting() -> Result<()> {
    with_engine(EngineKind::NEWEST, |cluster| {
        form(cluster)?;

        for (host, network) in [(0, "near"), (1, "far")] {
            wait_for("the cluster to know no engine", PATIENCE, || {
                let nodes = cluster.cli(host).run("node ls")?;
                ensure!(nodes["nodes"][1]["node"]["engine"] == "", "{nodes}");
                Ok(())
            })?;
            cluster.engine_mut(0).spawn()?;
            wait_for("the engine to listen", PATIENCE, || Ok(UnixStream::connect(cluster.engine(0).socket())?))?;

            create(cluster, host, &format!("{network} --wait"))?;
            cluster.engine(0).get(&format!("/networks/{network}"))?;
            cluster.engine_mut(0).stop()?;
        }
        Ok(())
    })
}

#[test]
fn a_new_network_gives_way_to_the_networks_of_other_drivers() -> Result<()> {
    with_engine(EngineKind::NEWEST, |cluster| {
        // Like an overlay, a bridge without an address leaves no route on the host.
        let unrouted = "network create -o com.docker.network.bridge.inhibit_ipv4=true --subnet";
        cluster.start_engines()?;
        let engine = cluster.engine(0);
        engine.docker(&format!("{unrouted} 10.0.0.0/24 old"))?;
        form(cluster)?;

        let subnet = create(cluster, 1, "new --wait")?;
        ensure!(subnet == "10.0.1.0/24", "{subnet}");

        engine.docker(&format!("{unrouted} 10.0.2.0/24 later"))?;
        wait_for("the cluster to know the subnet", PATIENCE, || {
            let node = cluster.cli(1).run("node inspect h1")?.to_string();
            ensure!(node.contains("10.0.2.0/24"), "{node}");
            Ok(())
        })?;
        engine.docker(&format!("{CREATE} second"))?;
        let subnet = &engine.get("/networks/second")?["IPAM"]["Config"][0]["Subnet"];
        ensure!(subnet == "10.0.3.0/24", "{subnet}");

        create(cluster, 1, "explicit --subnet 10.0.2.0/24")?;
        let findings = String::from_utf8(cluster.cli(1).command("doctor")?.output()?.stdout)?;
        ensure!(findings.contains("has another network with the subnet 10.0.2.0/24"), "{findings}");

        let words = ["on h1", "another network of this name", "pontoon network rm old"];
        cluster.cli(1).refuses("network create old --wait", "NOT_EVERYWHERE", &words)?;
        cluster.cli(1).run("network rm old")?;
        ensure!(engine.get("/networks/old")?["Driver"] == "bridge");

        cluster.cli(1).refuses("network create default --wait", "NOT_EVERYWHERE", &["Docker reserves"]).map(drop)
    })
}

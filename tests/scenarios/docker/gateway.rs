//! An engine that cannot create `docker_gwbridge`.

use anyhow::{Result, ensure};
use pontoon_tests::lab::{EngineKind, EnginesStart, OUTSIDE, Options, run_with};
use pontoon_tests::wait_for;

use super::{SOON, appears, reaches, run_on};
use crate::doctor::{fails, is_well};

/// Docker 29 with nftables refuses bridges while the host does not forward. Older engines need an obstacle: an
/// interface with the name of the bridge.
fn without_the_bridge(engine: EngineKind) -> Result<()> {
    let options =
        Options { hosts: 1, engines: vec![engine], engines_start: EnginesStart::ByHand, ..Options::default() };
    run_with(options, |cluster| {
        let host = cluster.hosts()[0].netns.clone();
        host.ip("link add docker_gwbridge type veth")?;
        cluster.start_engines()?;
        host.run("sysctl", &["-qw", "net.ipv4.ip_forward=0"])?;
        cluster.form()?;
        cluster.cli(0).run("network create inner --internal")?;
        cluster.cli(0).run("network create outer")?;
        appears(cluster, 0, "outer")?;
        run_on(cluster, 0, "inner", "c1", "")?;
        wait_for("the name", SOON, || cluster.cli(0).run("dns query c1 --network inner"))?;
        let tasks = cluster.status(0)?["tasks"].to_string();
        ensure!(
            tasks.contains("cannot create docker_gwbridge") && tasks.matches("not a bridge").count() == 1,
            "{tasks}"
        );
        let cure = "sysctl -w net.ipv4.ip_forward=1";
        fails(cluster, 0, "forwarding", cure)?;
        host.run("sh", &["-ec", &format!("{cure}; ip link del docker_gwbridge")])?;
        wait_for("the next attempt", 4 * SOON, || cluster.engine(0).docker("network inspect docker_gwbridge"))?;
        is_well(cluster, 0)?;
        run_on(cluster, 0, "outer", "c2", "")?;
        reaches(cluster, 0, "c2", OUTSIDE)
    })
}

#[test]
fn networks_and_names_are_synchronised_without_the_bridge() -> Result<()> {
    without_the_bridge(EngineKind::NEWEST)
}

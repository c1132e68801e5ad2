//! Time for a host's containers to run again after a power cut, with and without a majority.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Cluster, EngineKind, IMAGE, Options, run_with};
use pontoon_tests::{Section, wait_closely, wait_for};

use crate::stats::{median, number, ratio_of_medians};

/// Number of containers on the host that boots.
const CONTAINERS: usize = 10;
/// Number of boots of each kind. The kinds alternate.
const ROUNDS: usize = 5;
/// Timeout of a boot.
const BOOT: Duration = Duration::from_secs(120);

/// Runs the benchmark and returns the results.
pub(crate) fn measure() -> Result<Section> {
    let mut rows = Vec::new();
    for kind in [EngineKind::Debian, EngineKind::Suite("trixie")] {
        run_with(Options { hosts: 2, engines: vec![kind; 2], ..Options::default() }, |cluster| {
            rows.push(row(cluster)?);
            Ok(())
        })?;
    }
    Ok(Section {
        title: "Boot of a host without a majority",
        how: format!(
            "Two hosts. The second host has {CONTAINERS} containers with `--restart always`, and loses its power. The \
             host boots while the first host, the only voter, is on or off. The time runs from the start of pontoond \
             until the engine lists all containers as running. {ROUNDS} boots of each kind in turn; medians. Seconds."
        ),
        header: vec!["engine", "with a majority", "without", "ratio"],
        rows,
    })
}

fn row(cluster: &mut Cluster) -> Result<Vec<String>> {
    cluster.form()?;
    cluster.cli(0).run("network create app --wait")?;
    for _ in 0..CONTAINERS {
        cluster.engine(1).docker(&format!("run -d --restart always --net app {IMAGE}"))?;
    }
    let (mut with, mut without) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        settle(cluster)?;
        with.push(power_cycle(cluster)?);
        settle(cluster)?;
        cluster.cut_power(0)?;
        without.push(power_cycle(cluster)?);
        cluster.boot(0)?;
    }
    let version = cluster.engine(1).version()?;
    let version = version.split('+').next().unwrap_or_default().to_owned();
    Ok(vec![version, number(median(&with)), number(median(&without)), ratio_of_medians(&without, &with)])
}

/// Waits until the cluster knows all containers.
fn settle(cluster: &Cluster) -> Result<()> {
    cluster.wait_all_ready()?;
    wait_for("active leases", BOOT, || {
        let leases = cluster.cli(0).run("lease ls --state active")?;
        ensure!(leases["leases"].as_array().is_some_and(|all| all.len() == CONTAINERS), "{leases}");
        Ok(())
    })
}

/// Cuts the power of the second host, and returns the seconds from its boot until all containers run.
fn power_cycle(cluster: &mut Cluster) -> Result<f64> {
    cluster.cut_power(1)?;
    let start = Instant::now();
    cluster.boot(1)?;
    wait_closely("all containers to run", BOOT, || {
        let running = cluster.engine(1).get("/info")?["ContainersRunning"].clone();
        ensure!(running == CONTAINERS, "{running} run");
        Ok(())
    })?;
    Ok(start.elapsed().as_secs_f64())
}

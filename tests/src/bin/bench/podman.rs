//! Duration of `podman run`, compared with a bridge network of podman.

use std::time::Instant;

use anyhow::Result;
use pontoon_tests::lab::{Cluster, Docker, IMAGE, Options, Software, run_with};
use pontoon_tests::{Section, elapse};

use crate::docker::CALM;
use crate::stats::{ms, paired};

/// Number of measured pairs in each row.
const PAIRS: usize = 16;
/// Number of pairs before the measurement.
const WARM: usize = 2;
/// Host with podman. The other host has the only vote.
const HOST: usize = 1;
/// Pontoon's network and podman's bridge network.
const NETWORKS: [&str; 2] = ["ours", "own-bridge"];

/// Runs the benchmark and returns the results.
pub(crate) fn measure() -> Result<Section> {
    let mut rows = Vec::new();
    run_with(Options { hosts: 2, booted: vec![Software::PODMAN], ..Options::default() }, |cluster| {
        cluster.form()?;
        rows = compare(cluster)?;
        Ok(())
    })?;

    Ok(Section {
        title: "`podman run -d` beside a bridge",
        how: format!(
            "Podman runs under systemd on one of two hosts, and the other host has the vote. Both networks have IPv4, \
             names and egress. Pontoon's network also has a container on the other host. A pair is one start on each \
             network, and the order changes with each pair. {PAIRS} pairs in each row, after {WARM} that do not count. \
             Milliseconds, medians. The ratio is the median of the pairs' ratios: above 1, Pontoon is slower. The \
             interval has the true median with a confidence of 95 %."
        ),
        header: vec!["podman", "container on the host", "bridge", "Pontoon over bridge", "interval", "all pairs"],
        rows,
    })
}

/// Returns a row for each case.
fn compare(cluster: &Cluster) -> Result<Vec<Vec<String>>> {
    let podman = cluster.podman(HOST);
    let [ours, bridge] = NETWORKS;
    podman.docker(&format!("network create --driver pontoon {ours}"))?;
    podman.docker(&format!("network create {bridge}"))?;
    cluster.attached(0, "remote", ours)?;

    let first = row(podman, "the first one", "")?;
    for network in NETWORKS {
        podman.docker(&format!("run -d --net {network} {IMAGE}"))?;
    }
    let further = row(podman, "a further one", "")?;
    let first_port = row(podman, "the first one with `-p`", "-p 8080:80")?;

    for (network, port) in NETWORKS.into_iter().zip(8081..) {
        podman.docker(&format!("run -d --net {network} -p {port}:80 {IMAGE}"))?;
    }
    Ok(vec![first, further, first_port, row(podman, "a further one with `-p`", "-p 8080:80")?])
}

fn row(podman: &Docker, case: &str, options: &str) -> Result<Vec<String>> {
    let mut times = [Vec::new(), Vec::new()];
    for turn in 0..WARM + PAIRS {
        for side in [turn % 2, 1 - turn % 2] {
            times[side].push(start(podman, NETWORKS[side], options)?);
        }
    }

    let [ours, bridge] = times;
    Ok([vec![podman.version()?, case.to_owned()], paired(&ours[WARM..], &bridge[WARM..])].concat())
}

/// Returns the duration of a start, in milliseconds.
fn start(podman: &Docker, network: &str, options: &str) -> Result<f64> {
    let begin = Instant::now();
    podman.docker(&format!("run -d --net {network} --name timed {options} {IMAGE}"))?;
    let took = begin.elapsed();

    podman.docker("rm --force --time 0 timed")?;
    elapse(CALM);
    Ok(ms(took))
}

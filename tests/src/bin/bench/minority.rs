//! Duration of `docker run` without a majority, compared with a healthy cluster.

use std::time::{Duration, Instant};

use anyhow::Result;
use pontoon_tests::lab::{Cluster, EngineKind, IMAGE, Options, run_with};
use pontoon_tests::{Section, elapse};

use crate::stats::{median, ms, number, ratio_of_medians};

/// Networks, each with the mode of its policy as its name.
const NETWORKS: [&str; 2] = ["off", "enforce"];
/// Number of outages. The two cases alternate, because the speed of a machine drifts.
const ROUNDS: usize = 3;
/// Number of starts on each network, in each half of a round.
const STARTS: usize = 7;
/// Time in which a host notices an outage, or its end.
const NOTICE: Duration = Duration::from_secs(6);

/// Durations of the starts on each network, in milliseconds.
type Times = [Vec<f64>; NETWORKS.len()];

/// Runs the benchmark and returns the results.
pub(crate) fn measure() -> Result<Section> {
    let mut healthy = Times::default();
    let mut alone = Times::default();

    run_with(Options { hosts: 2, engines: vec![EngineKind::NEWEST; 2], ..Options::default() }, |cluster| {
        prepare(cluster)?;
        for _ in 0..ROUNDS {
            time_starts(cluster, &mut healthy)?;
            cluster.cut(0)?;
            time_starts(cluster, &mut alone)?;
            cluster.heal(0)?;
            cluster.wait_all_ready()?;
        }
        Ok(())
    })?;

    let row = |at: usize| {
        let with = &healthy[at];
        let without = &alone[at];
        vec![NETWORKS[at].to_owned(), number(median(with)), number(median(without)), ratio_of_medians(without, with)]
    };
    Ok(Section {
        title: "`docker run -d` without a majority",
        how: format!(
            "Two hosts with the newest engine, and a container of each on both networks. The host without the vote \
             starts and removes containers. The other host is cut off {ROUNDS} times, and the starts begin {} s later. \
             Milliseconds, medians of {} starts.",
            NOTICE.as_secs(),
            ROUNDS * STARTS
        ),
        header: vec!["policy", "with a majority", "without", "ratio"],
        rows: (0..NETWORKS.len()).map(row).collect(),
    })
}

fn prepare(cluster: &mut Cluster) -> Result<()> {
    cluster.form()?;

    for network in NETWORKS {
        cluster.cli(0).run(&format!("network create {network} --label pontoon.policy={network} --wait"))?;
        for host in 0..2 {
            cluster.engine(host).docker(&format!("run -d --net {network} {IMAGE}"))?;
        }
    }
    Ok(())
}

fn time_starts(cluster: &Cluster, times: &mut Times) -> Result<()> {
    elapse(NOTICE);

    for _ in 0..STARTS {
        for (network, times) in NETWORKS.iter().zip(&mut *times) {
            let begun = Instant::now();
            let container = cluster.engine(1).docker(&format!("run -d --net {network} {IMAGE}"))?;
            times.push(ms(begun.elapsed()));

            cluster.engine(1).docker(&format!("rm -f {container}"))?;
        }
    }
    Ok(())
}

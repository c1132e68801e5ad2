//! Duration of `docker run`, compared with Docker's overlays: Swarm's, and the one with Consul.

use anyhow::Result;
use pontoon_tests::lab::{Engine, EngineKind, IMAGE, Options, consul, run_with};
use pontoon_tests::{Section, elapse};

use crate::Scope;
use crate::docker::{CALM, swarm, time};
use crate::stats::{median, median_of_ratios, ms, number};

/// Number of measured starts on each network.
const RUNS: usize = 11;

/// Pontoon's network, and the overlay.
const NETWORKS: [&str; 2] = ["ours", "classic"];

/// Runs the benchmark and returns the results.
pub(crate) fn measure(scope: Scope) -> Result<Section> {
    let mut rows = Vec::new();

    run_with(consul::hosts(), |cluster| {
        let _consul = consul::start(cluster)?;
        cluster.form()?;
        cluster.engine(0).docker("network create --driver overlay classic")?;
        cluster.cli(0).run("network create ours --wait")?;

        for (busy_host, case) in [(1, "the first on its host"), (0, "a further one")] {
            for network in NETWORKS {
                cluster.engine(busy_host).docker(&format!("run -d --net {network} {IMAGE}"))?;
            }

            if scope == Scope::Full || busy_host == 0 {
                rows.push(row(cluster.engine(0), case, NETWORKS)?);
            }
        }
        Ok(())
    })?;

    Ok(Section {
        title: "`docker run -d` beside the overlay with Consul",
        how: format!(
            "Two hosts with Docker 20.10 of Debian 11 have both networks. The containers start on the host with \
             Consul, which keeps its data only in memory. Milliseconds, medians of {RUNS} starts in turn."
        ),
        header: vec!["container", "overlay with Consul", "Pontoon over overlay"],
        rows,
    })
}

/// Runs the benchmark beside Swarm, and returns the results.
pub(crate) fn measure_swarm() -> Result<Section> {
    let mut rows = Vec::new();

    run_with(Options { hosts: 2, engines: vec![EngineKind::Suite("trixie"); 2], ..Options::default() }, |cluster| {
        cluster.form()?;
        cluster.cli(0).run("network create ours --wait")?;
        swarm(cluster)?;
        rows.push(row(cluster.engine(0), "the first on its host", ["ours", "swarm"])?);
        Ok(())
    })?;

    Ok(Section {
        title: "`docker run -d` beside Swarm",
        how: format!("Two hosts with Docker 26.1 have both networks. Milliseconds, medians of {RUNS} starts in turn."),
        header: vec!["container", "Swarm", "Pontoon over Swarm"],
        rows,
    })
}

/// Starts containers on Pontoon's network and on the peer's, in turn.
fn row(engine: &Engine, case: &str, networks: [&str; 2]) -> Result<Vec<String>> {
    let mut times = [const { Vec::new() }; 2];

    for _ in 0..RUNS {
        for (network, times) in networks.into_iter().zip(&mut times) {
            times.push(ms(time(engine, &format!("run -d --net {network} --name timed {IMAGE}"))?));
            engine.docker("rm -f timed")?;
            elapse(CALM);
        }
    }

    let [ours, theirs] = times;
    Ok(vec![case.to_owned(), number(median(&theirs)), median_of_ratios(&ours, &theirs)])
}

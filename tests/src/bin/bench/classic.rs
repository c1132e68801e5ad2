//! Duration of `docker run`, compared with Docker's overlay with Consul.

use anyhow::Result;
use pontoon_tests::lab::{Engine, IMAGE, consul, run_with};
use pontoon_tests::{Section, elapse};

use crate::docker::{CALM, time};
use crate::stats::{median, ms, number, ratio};

/// Number of measured starts on each network.
const RUNS: usize = 11;

/// Pontoon's network, and the overlay.
const NETWORKS: [&str; 2] = ["ours", "classic"];

/// Runs the benchmark and returns the results.
pub(crate) fn measure() -> Result<Section> {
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

            let [ours, theirs] = starts(cluster.engine(0))?;
            rows.push(vec![case.to_owned(), number(ours), number(theirs), ratio(ours, theirs)]);
        }
        Ok(())
    })?;

    Ok(Section {
        title: "`docker run -d` beside the overlay with Consul",
        how: format!(
            "Two hosts with Docker 20.10 of Debian 11 have both networks. The containers start on the host with \
             Consul, which keeps its data only in memory. Milliseconds, medians of {RUNS} starts in turn."
        ),
        header: vec!["container", "Pontoon", "overlay with Consul", "ratio"],
        rows,
    })
}

/// Returns the median duration of a start on each network, in milliseconds.
fn starts(engine: &Engine) -> Result<[f64; 2]> {
    let mut times = [const { Vec::new() }; 2];

    for _ in 0..RUNS {
        for (network, times) in NETWORKS.into_iter().zip(&mut times) {
            times.push(ms(time(engine, &format!("run -d --net {network} --name timed {IMAGE}"))?));
            engine.docker("rm -f timed")?;
            elapse(CALM);
        }
    }
    Ok(times.map(|times| median(&times)))
}

//! Comparison of Pontoon with etcd: both run on the same hosts, and are measured alternately.

use std::time::Duration;

use anyhow::{Context, Result};
use pontoon_tests::lab::{Cluster, Lab, run};
use tokio::runtime::Runtime;

use crate::etcd::Etcd;
use crate::stats::{ms, number, percentile, ratio_of_medians};

/// Header of the columns of [`Times::rows`].
pub(crate) const HEADER: [&str; 4] = ["", "Pontoon", "etcd", "ratio"];

/// Measured durations, sorted.
#[derive(Debug, Default)]
pub(crate) struct Times {
    ours: Vec<Duration>,
    /// Durations with etcd.
    pub(crate) theirs: Vec<Duration>,
    /// Ratio of the medians, with its spread.
    ratio: String,
}

impl Times {
    /// Measures Pontoon `runs` times, and etcd once per `every` runs.
    pub(crate) fn take(
        runtime: &Runtime,
        (runs, every): (usize, usize),
        ours: impl Fn(&mut Cluster, &Runtime) -> Result<Duration>,
        theirs: impl Fn(&Lab, &mut Etcd, &Runtime) -> Result<Duration>,
    ) -> Result<Self> {
        let mut times = Self::default();
        run(|cluster| {
            let mut etcd = Etcd::start(cluster, runtime)?;
            for number in 0..runs {
                times.ours.push(ours(cluster, runtime).with_context(|| format!("run {}", number + 1))?);
                if number % every == 0 {
                    let taken =
                        theirs(cluster, &mut etcd, runtime).with_context(|| format!("etcd, run {}", number + 1))?;
                    times.theirs.push(taken);
                }
            }
            Ok(())
        })?;

        // Each run of Pontoon is compared with the run of etcd in its round.
        let (ours, theirs): (Vec<_>, Vec<_>) =
            (0..runs).map(|run| (ms(times.ours[run]), ms(times.theirs[run / every]))).unzip();
        times.ratio = ratio_of_medians(&ours, &theirs);

        times.ours.sort_unstable();
        times.theirs.sort_unstable();
        Ok(times)
    }

    /// Returns rows with the percentiles, in milliseconds.
    pub(crate) fn rows(&self) -> Vec<Vec<String>> {
        let row = |(what, percent): (&str, usize)| {
            let (ours, theirs) = (ms(percentile(&self.ours, percent)), ms(percentile(&self.theirs, percent)));
            let ratio = if percent == 50 { self.ratio.clone() } else { String::new() };
            vec![what.to_owned(), number(ours), number(theirs), ratio]
        };
        [("min", 0), ("p50", 50), ("p99", 99), ("max", 100)].map(row).to_vec()
    }
}

//! Duration of `docker run`, compared with the daemon of the last release.

use std::path::{self, PathBuf};

use anyhow::{Context, Result};
use clap::Args;
use pontoon_tests::lab::{Cluster, DaemonOptions, EngineKind, IMAGE, Options, run_with};
use pontoon_tests::{Section, elapse};

use crate::docker::{CALM, time};
use crate::stats::{ms, paired};

/// Number of pairs before the measurement.
const WARM: u16 = 2;

/// Engines of the comparison. The daemon takes other paths with each version.
const ENGINES: [EngineKind; 3] = [EngineKind::Debian, EngineKind::Suite("trixie"), EngineKind::NEWEST];

/// Name of a case, and the host that gets a running container before the case. Containers stay for the later cases.
const CASES: [(&str, Option<usize>); 3] = [("none", None), ("on the other host", Some(1)), ("on both hosts", Some(0))];

/// Options of the comparison.
#[derive(Debug, Args)]
pub(crate) struct Settings {
    /// Folder with pontoond of the last release, built like the current one [default: pontoond-old beside pontoond]
    #[arg(long, value_name = "FOLDER")]
    released: Option<PathBuf>,
    /// Starts with each daemon in each row of the comparison with the last release; fewer give a quick try
    #[arg(long, default_value_t = 40, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pairs: u16,
}

impl Settings {
    /// Returns the name or the absolute path of the last release's daemon.
    pub(crate) fn program(&self) -> Result<&'static str> {
        let Some(folder) = &self.released else { return Ok("pontoond-old") };
        let path = path::absolute(folder.join("pontoond"))?;
        Ok(path.to_str().context("the folder of --released is no UTF-8")?.to_owned().leak())
    }
}

/// Durations of two consecutive starts, in milliseconds.
struct Pair {
    current: f64,
    released: f64,
}

/// Runs the benchmark and returns the results.
pub(crate) fn measure(settings: &Settings) -> Result<Section> {
    let program = settings.program()?;
    let mut rows = Vec::new();

    for kind in ENGINES {
        let hosts = |program| {
            let daemon = DaemonOptions { program, ..DaemonOptions::default() };
            Options { hosts: 2, engines: vec![kind; 2], daemon, ..Options::default() }
        };
        run_with(hosts(Some(program)), |released| {
            run_with(hosts(None), |current| {
                rows.extend(compare(current, released, settings.pairs)?);
                Ok(())
            })
        })?;
    }

    Ok(Section {
        title: "`docker run -d` beside the last release",
        how: format!(
            "Two clusters of two hosts run at the same time, with equal engines and settings. One cluster has the \
             daemon of the last release. A pair is one start in each cluster, and the order changes with each pair. \
             {} pairs in each row, after {WARM} that do not count. Milliseconds, medians. The ratio is the median of \
             the pairs' ratios: above 1, the current daemon is slower. The interval has the true median with a \
             confidence of 95 %.",
            settings.pairs
        ),
        header: vec!["engine", "other containers", "last release", "current over last", "interval", "all pairs"],
        rows,
    })
}

/// Returns a row for each case.
fn compare(current: &mut Cluster, released: &mut Cluster, pairs: u16) -> Result<Vec<Vec<String>>> {
    for cluster in [&mut *current, &mut *released] {
        cluster.form()?;
        cluster.cli(0).run("network create ours --wait")?;
    }

    let version = current.engine(0).version()?;
    let mut rows = Vec::new();
    for (case, busy_host) in CASES {
        if let Some(host) = busy_host {
            for cluster in [&*current, &*released] {
                cluster.engine(host).docker(&format!("run -d --net ours {IMAGE}"))?;
            }
        }

        let measured = (0..WARM + pairs).map(|turn| pair(current, released, turn)).collect::<Result<Vec<_>>>()?;
        rows.push([vec![version.clone(), case.to_owned()], cells(&measured[WARM.into()..])].concat());
    }
    Ok(rows)
}

fn pair(current: &Cluster, released: &Cluster, turn: u16) -> Result<Pair> {
    if turn.is_multiple_of(2) {
        Ok(Pair { current: start(current)?, released: start(released)? })
    } else {
        Ok(Pair { released: start(released)?, current: start(current)? })
    }
}

/// Returns the duration of a start on the first host, in milliseconds.
fn start(cluster: &Cluster) -> Result<f64> {
    let took = time(cluster.engine(0), &format!("run -d --net ours --name timed {IMAGE}"))?;
    cluster.engine(0).docker("rm -f timed")?;
    elapse(CALM);
    Ok(ms(took))
}

/// Returns the last release's median, the ratio, its interval, and the range of all ratios.
fn cells(pairs: &[Pair]) -> Vec<String> {
    let current: Vec<f64> = pairs.iter().map(|pair| pair.current).collect();
    let released: Vec<f64> = pairs.iter().map(|pair| pair.released).collect();
    paired(&current, &released)
}

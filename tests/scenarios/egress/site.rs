//! The host on which a judge runs its containers.

use std::{env, fs};

use anyhow::{Context, Result};
use pontoon_tests::lab::{Cluster, EngineKind, Software, setup_path};

use crate::docker::on_engines;
use crate::runtimes::on_hosts;

/// The programs of tests/callers, named after their resolvers.
pub(super) const CALLERS: [&str; 3] = ["glibc", "musl", "go"];
/// The further program with the resolver of c-ares.
pub(super) const ARES: &str = "ares";

/// Engine of the judged host.
#[derive(Clone, Copy)]
pub(super) enum Site {
    /// Docker, on the only host.
    Docker(EngineKind),
    /// Podman, on the second host. The first host is the voter.
    Podman,
}

impl Site {
    /// Runs a scenario, which gets the index of the judged host.
    pub(super) fn run(self, scenario: impl FnOnce(&mut Cluster, usize) -> Result<()>) -> Result<()> {
        let with_callers = |cluster: &mut Cluster| {
            // An engine sees only the lab's folder of this machine.
            let folder = cluster.file("callers");
            fs::create_dir(&folder)?;
            for caller in CALLERS.into_iter().chain([ARES]) {
                fs::copy(setup_path("callers").join(caller), folder.join(caller))
                    .context("run `tests/setup.sh slow` first")?;
            }

            let host = cluster.hosts().len() - 1;
            scenario(cluster, host)
        };

        match self {
            Self::Docker(engine) => on_engines(&[engine], with_callers),
            Self::Podman => on_hosts(1, &[Software::PODMAN], with_callers),
        }
    }
}

/// Returns the option of `run` that puts the [`CALLERS`] into `/callers`.
pub(super) fn callers_volume(cluster: &Cluster) -> String {
    format!("--volume={}:/callers:ro", cluster.file("callers").display())
}

/// Returns `PONTOON_SEED`, or else 1.
pub(super) fn first_seed() -> Result<u64> {
    env::var("PONTOON_SEED").map_or(Ok(1), |seed| seed.parse()).context("PONTOON_SEED is no number")
}

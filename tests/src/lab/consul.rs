//! Docker's classic overlay, with Consul as its store. `tests/setup.sh consul` fetches the programs.

use std::time::Duration;

use anyhow::{Context, Result};

use super::{Background, Cluster, EngineKind, EnginesStart, Options, setup_path};
use crate::wait_for;

/// Docker 20.10 of Debian 11, which has the option `--cluster-store consul://`.
const ENGINE: EngineKind = EngineKind::Suite("bullseye");

/// Port of Consul's HTTP API.
const PORT: &str = "8500";

/// Timeout for Consul's first write.
const ELECTION: Duration = Duration::from_secs(30);

/// Returns the options of two hosts for [`start`].
pub fn hosts() -> Options {
    Options { hosts: 2, engines: vec![ENGINE; 2], engines_start: EnginesStart::ByHand, ..Options::default() }
}

/// Starts Consul on the first host, and both engines with Consul as their store. Returns Consul's process.
///
/// # Errors
///
/// A program is missing, or does not start.
pub fn start(cluster: &mut Cluster) -> Result<Background> {
    let program = setup_path("consul").canonicalize().context("no Consul: run tests/setup.sh consul")?;
    let program = program.to_string_lossy();
    let first = &cluster.hosts()[0];

    let args = ["agent", "-dev", "-node=consul", "-client=0.0.0.0", "-hcl=disable_update_check=true"];
    let consul = Background::serve(&first.netns, PORT, &program, &args)?;
    wait_for("Consul's election", ELECTION, || first.netns.run(&program, &["kv", "put", "ready"]))?;

    let store = format!("--cluster-store=consul://{}:{PORT}", first.address);
    for host in [0, 1] {
        let advertise = format!("--cluster-advertise={}:2376", cluster.hosts()[host].address);
        cluster.engine_mut(host).args_mut().extend([store.clone(), advertise]);
    }
    cluster.start_engines()?;

    Ok(consul)
}

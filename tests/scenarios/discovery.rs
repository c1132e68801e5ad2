//! The discovery socket, with real engines and real tools. Each scenario has many steps, because the start of the
//! engines costs most of its time.

pub(crate) mod caller;
mod hosts;
mod limits;
mod oracle;
mod power;
mod reload;
mod secrets;
mod tools;
mod traefik;

use std::time::Duration;

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Cluster, IMAGE};

/// Time limit for a change to appear at a socket.
const SOON: Duration = Duration::from_secs(20);

/// Label with the name of a container's node.
const NODE_LABEL: &str = "com.docker.pontoon.node";

/// Starts a container whose command is a script. `options` are options of `docker run`.
fn run_script(cluster: &Cluster, host: usize, options: &str, script: &str) -> Result<()> {
    let mut args = vec!["run", "-d"];
    args.extend(options.split_whitespace());
    args.extend([IMAGE, "sh", "-c", script]);

    cluster.engine(host).docker_args(&args).map(drop)
}

/// Fails with the errors of all steps. The steps must not depend on each other.
fn all_pass(results: impl IntoIterator<Item = Result<()>>) -> Result<()> {
    let errors: Vec<String> = results.into_iter().filter_map(|result| Some(format!("{:#}", result.err()?))).collect();
    ensure!(errors.is_empty(), "{}", errors.join("\n\n"));
    Ok(())
}

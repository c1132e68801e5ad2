//! Containers that could not start, because pontoond or the majority did not answer. `podman-restart.service` tries once.

use std::time::Duration;

use serde_json::Value;
use tokio::time::sleep;
use tracing::{debug, info, warn};

use super::{client, files};
use crate::daemon::Daemon;
use crate::error::DaemonError;

/// Time for podman to record a failed start.
const RECORDING_TIME: Duration = Duration::from_secs(1);
/// Part of netavark's error for a failed call of the plugin.
const PLUGIN_FAILED: &str = "plugin \"pontoon\" failed";
/// Parts of the plugin's errors that can end without a user. Podman keeps only the text.
const PASSING_CAUSES: [&str; 2] = ["majority", "pontoond"];
/// Begin of the start time of a container that has never run.
const NEVER: &str = "0001-";

/// Starts these containers after the start of the daemon, and after each return of the majority. Never returns.
pub(super) async fn run(daemon: &Daemon) {
    let mut seen_returns = 0;

    loop {
        seen_returns = daemon.engine.quorum.wait_return(seen_returns).await;
        sleep(RECORDING_TIME).await;

        // The watcher reports a podman that does not answer.
        if let Err(error) = start_refused().await {
            debug!(%error, "cannot search for refused containers");
        }
    }
}

async fn start_refused() -> Result<(), DaemonError> {
    for id in client::stopped_on(&files::own_networks()).await? {
        if !client::container(&id).await?.as_ref().is_some_and(must_start) {
            continue;
        }

        match client::start(&id).await {
            Ok(()) => info!(id, "started a container whose start had failed while the cluster did not answer"),
            Err(error) => warn!(id, %error, "cannot repeat the start of a container"),
        }
    }
    Ok(())
}

/// Judges the inspection of a stopped container. The user has seen the failure of a container that has never run.
fn must_start(found: &Value) -> bool {
    let text = |path: &str| found.pointer(path).and_then(Value::as_str).unwrap_or_default();
    let error = text("/State/Error");

    error.contains(PLUGIN_FAILED)
        && PASSING_CAUSES.iter().any(|cause| error.contains(cause))
        && !text("/State/StartedAt").starts_with(NEVER)
        && !matches!(text("/HostConfig/RestartPolicy/Name"), "" | "no" | "never")
}

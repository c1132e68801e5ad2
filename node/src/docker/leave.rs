//! Cleanup in the engine when this node leaves its cluster.

use std::path::Path;
use std::time::Duration;

use pontoon_proto::ShellCommand;
use pontoon_rules::engine::{EngineStep, leaving, left_behind};
use tokio::time::timeout;
use tracing::{info, warn};

use super::engine::{Engine, EngineError};

/// Timeout of the cleanup, so that a hanging engine cannot block `pontoon leave`. An engine has some hundred networks
/// at most, and removes a network within milliseconds.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(15);

/// Removes the cluster's networks from the engine. Returns the remaining problems, with instructions. `known` has the
/// networks that the engine had according to the cluster.
pub(crate) async fn clean_up(socket: &Path, known: &[String]) -> Vec<String> {
    let why = match timeout(CLEANUP_TIMEOUT, remove_all(socket)).await {
        Ok(Ok(left)) => return left,
        Ok(Err(_)) if known.is_empty() && !socket.exists() => return Vec::new(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!(
            "Docker at {} did not complete the removal within {} s",
            socket.display(),
            CLEANUP_TIMEOUT.as_secs()
        ),
    };
    let left = format!("{why}; {}", left_behind(known));
    warn!("{left}");
    vec![left]
}

async fn remove_all(socket: &Path) -> Result<Vec<String>, EngineError> {
    let engine = Engine::connect(socket).await?;
    let planned = leaving(&engine.observe().await?);
    let mut left = planned.problems;
    for step in planned.steps {
        let EngineStep::Remove { id, name, .. } = step else { continue };
        match engine.remove(&id, &name).await {
            Ok(()) => info!(name, "removed a network from the engine, because this node has left its cluster"),
            Err(error) => left.push(format!("{error}; run {}", ShellCommand::new("docker network rm").arg(&name))),
        }
    }
    for what in &left {
        warn!("{what}");
    }
    Ok(left)
}

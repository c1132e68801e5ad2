//! Containers that could not start, because pontoond or the majority did not answer. Docker never repeats a failed
//! start, also with a restart policy.

use std::convert::Infallible;
use std::time::Duration;

use pontoon_proto::ShellCommand;
use pontoon_rules::containers::seen::SeenContainer;
use tokio::time::sleep;
use tracing::{info, warn};

use super::context::EngineSync;
use super::engine::{Engine, EngineError, ScanScope};
use super::listed::Inspection;
use super::plugin::UNANSWERED;
use super::watcher::EngineWatcher;

/// Time for the engine to record a failed start.
const RECORDING_TIME: Duration = Duration::from_secs(1);
/// Parts of the engine's own errors for a plugin that does not answer (moby: pkg/plugins).
const UNREACHED: [&str; 3] = ["/NetworkDriver.", "/IpamDriver.", "plugin \"pontoon\" not found"];

/// Treatment of a stopped container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cure {
    /// The container has a restart policy: pontoond starts the container.
    Start,
    /// Only the user knows whether the container is still wanted.
    Name,
}

/// Returns the treatment of a container; `None` unless its latest start has failed for want of an answer.
fn cure(found: &Inspection) -> Option<Cure> {
    let has_failed = UNREACHED.iter().chain([&UNANSWERED]).any(|words| found.state.error.contains(words));
    if !has_failed || found.state.running {
        return None;
    }

    // The user has seen the failure of a container that has never run.
    let has_run = found.state.status == "exited";
    let has_policy = !matches!(&*found.host_config.restart_policy.name, "" | "no");
    Some(if has_run && has_policy { Cure::Start } else { Cure::Name })
}

/// Starts or names these containers after each return of the quorum, and once for each connection to the engine.
pub(super) async fn run(
    sync: &EngineSync,
    engine: &Engine,
    watcher: &EngineWatcher<'_>,
) -> Result<Infallible, EngineError> {
    let mut seen_returns = 0;

    loop {
        seen_returns = sync.facts.quorum.wait_return(seen_returns).await;
        sleep(RECORDING_TIME).await;

        // The engine sends no event when a stopped container gets a network.
        watcher.scan(ScanScope::Containers).await?;
        let observed = watcher.scans().borrow().observed.clone();
        let is_ours = |name: &str| observed.seen.networks.iter().any(|network| network.ours && network.name == name);

        for container in &observed.seen.containers {
            if !container.stopped || !container.attachments.iter().any(|attachment| is_ours(&attachment.name)) {
                continue;
            }

            if let Some(cure) = engine.inspect(&container.id).await?.as_ref().and_then(cure) {
                treat(sync, engine, container, cure).await;
            }
        }
    }
}

/// Applies a cure. A container that stays stopped gets a warning.
async fn treat(sync: &EngineSync, engine: &Engine, container: &SeenContainer, cure: Cure) {
    let name = &container.name;
    let why = match cure {
        Cure::Name => "its start failed while the cluster did not answer".to_owned(),
        Cure::Start => match engine.start(container).await {
            Ok(()) => {
                info!(name, "started a container whose start had failed while the cluster did not answer");
                sync.member.count_repair("docker-container", format!("container {name} was started again"));
                return;
            }
            Err(error) => error.to_string(),
        },
    };

    let start = ShellCommand::new("docker start").arg(name);
    let remove = ShellCommand::new("docker rm").arg(name);
    let text = format!("container {name} does not run: {why}; run {start}, or {remove}");
    warn!("{text}");
    sync.member.reverted.add_unstarted(&container.id, text);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_container_with_a_restart_policy_is_started() {
        let refused = format!("remote: {UNANSWERED}no answer from h1");
        let unreached = r#"Post "http://plugin.moby.localhost/IpamDriver.RequestAddress": connection refused"#;
        for (status, policy, error, expected) in [
            ("exited", "always", &*refused, Some(Cure::Start)),
            ("exited", "unless-stopped", unreached, Some(Cure::Start)),
            ("exited", "no", &refused, Some(Cure::Name)),
            ("created", "always", &refused, Some(Cure::Name)),
            ("exited", "always", "", None),
            ("exited", "always", "port is already allocated", None),
        ] {
            let config = json!({ "RestartPolicy": { "Name": policy } });
            let found = json!({ "State": { "Status": status, "Error": error }, "HostConfig": config });
            assert_eq!(cure(&serde_json::from_value(found).unwrap()), expected, "{status} {policy} {error}");
        }
    }
}

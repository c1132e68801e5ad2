//! Containers that could not start, because pontoond or the majority did not answer. Docker never repeats a failed start,
//! also with a restart policy.

use std::convert::Infallible;
use std::time::Duration;

use pontoon_proto::ShellCommand;
use pontoon_rules::engine::SeenContainer;
use tokio::time::sleep;
use tracing::{info, warn};

use super::engine::{CheckScope, Engine, EngineError};
use super::listed::Inspection;
use super::plugin::UNANSWERED;
use super::sync::EngineSync;
use super::watcher::Observer;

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
    // The user has seen the failure of a container that has never run.
    let restarts = found.state.status == "exited" && !matches!(&*found.host_config.restart_policy.name, "" | "no");
    (has_failed && !found.state.running).then_some(if restarts { Cure::Start } else { Cure::Name })
}

/// Starts or names these containers after each silence of the cluster, and once for each connection to the engine.
pub(super) async fn run(
    sync: &EngineSync,
    engine: &Engine,
    observer: &Observer<'_>,
) -> Result<Infallible, EngineError> {
    let mut seen_ends = 0;
    loop {
        seen_ends = sync.facts.silence.ended_after(seen_ends).await;
        sleep(RECORDING_TIME).await;
        // The engine sends no event when a stopped container gets a network.
        observer.look(CheckScope::Containers).await?;
        let observed = observer.looks().borrow().observed.clone();
        let is_ours = |name: &str| observed.seen.networks.iter().any(|net| net.ours && net.name == name);
        let stopped = observed.seen.containers.iter().filter(|container| container.stopped);
        for container in stopped.filter(|container| container.attachments.iter().any(|on| is_ours(&on.name))) {
            if let Some(cure) = engine.inspect(&container.id).await?.as_ref().and_then(cure) {
                treat(sync, engine, container, cure).await;
            }
        }
    }
}

async fn treat(sync: &EngineSync, engine: &Engine, container: &SeenContainer, cure: Cure) {
    let name = &container.name;
    let why = match cure {
        Cure::Name => "its start failed while the cluster did not answer".to_owned(),
        Cure::Start => match engine.start(container).await {
            Ok(()) => {
                info!(name, "started a container whose start had failed while the cluster did not answer");
                return sync.member.count_repair("docker-container", format!("container {name} was started again"));
            }
            Err(error) => error.to_string(),
        },
    };
    let start = ShellCommand::new("docker start").arg(name);
    let remove = ShellCommand::new("docker rm").arg(name);
    let text = format!("container {name} does not run: {why}; run {start}, or {remove}");
    warn!("{text}");
    sync.member.undone.add_unstarted(&container.id, text);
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

//! Questions about single containers, for `pontoon why`. An engine that does not answer in time knows nothing.

use std::time::Duration;

use pontoon_proto::v1::ContainerRun;
use pontoon_rules::containers::compose;
use pontoon_rules::containers::labels::keys::SERVICE_LABEL;
use tokio::time::timeout;

use super::engine::Engine;
use super::listed::Container;
use crate::daemon::Daemon;

/// Maximum time for the connection and all requests of one question.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of containers to inspect for a name.
const MAX_INSPECTIONS: usize = 16;
/// Length of Docker's short ids.
const SHORT_ID: usize = 12;

/// A container that the state knows.
pub(crate) struct Process {
    /// Latest run.
    pub(crate) run: ContainerRun,
    /// Id of the main process; 0 while the container does not run.
    pub(crate) pid: u32,
}

/// Connects to the engine, and asks a question. Returns `None` after a failure or a timeout.
async fn ask<T>(daemon: &Daemon, question: impl AsyncFnOnce(Engine) -> Option<T>) -> Option<T> {
    let socket = &daemon.config.docker.as_ref()?.socket;
    let answer = async {
        let engine = Engine::connect(socket).await.ok()?;
        question(engine).await
    };

    timeout(ENGINE_TIMEOUT, answer).await.ok()?
}

/// Inspects the container with an id.
pub(crate) async fn process(daemon: &Daemon, id: &str) -> Option<Process> {
    let found = ask(daemon, async |engine| engine.inspect(id).await.ok()?).await?;
    Some(Process { run: found.run(), pid: found.state.pid })
}

/// Returns the containers with a name, an id, or a service of that name.
pub(crate) async fn called(daemon: &Daemon, name: &str) -> Vec<ContainerRun> {
    ask(daemon, async |engine| search(&engine, name).await).await.unwrap_or_default()
}

/// Returns the names of the running containers that still have the network namespace of a container's earlier run.
pub(crate) async fn stranded_by(daemon: &Daemon, id: &str) -> Vec<String> {
    let search = async |engine: Engine| {
        let owner = engine.inspect(id).await.ok()??;
        let all = engine.list().await.ok()?;

        // A container that shares a namespace has no networks of its own.
        let candidates = all.iter().filter(|own| own.state == "running" && own.network_settings.networks.is_empty());
        let mut names = Vec::new();
        for container in Vec::from_iter(candidates.take(MAX_INSPECTIONS)) {
            let Ok(Some(found)) = engine.inspect(&container.id).await else { continue };
            let run = found.run();
            if run.shares_with == id && !found.has_namespace_of(&owner) {
                names.push(run.name);
            }
        }
        Some(names)
    };

    ask(daemon, search).await.unwrap_or_default()
}

async fn search(engine: &Engine, name: &str) -> Option<Vec<ContainerRun>> {
    let all = engine.list().await.ok()?;
    let networks = engine.networks().await.ok()?.networks;
    let is_local = |name: &String| networks.iter().any(|network| network.name == *name && !network.ours);
    let mut runs = Vec::new();

    // Only an inspection has the aliases, which the state forgets during a restart.
    let candidates = all.iter().filter(|container| is_called(container, name) || container.state == "restarting");
    for container in Vec::from_iter(candidates.take(MAX_INSPECTIONS)) {
        let Ok(Some(found)) = engine.inspect(&container.id).await else { continue };
        let endpoints = found.network_settings.networks.values().flatten();
        let mut aliases = endpoints.flat_map(|endpoint| endpoint.aliases.iter().flatten());
        if !is_called(container, name) && !aliases.any(|alias| alias.eq_ignore_ascii_case(name)) {
            continue;
        }

        let mut run = found.run();
        run.local_networks = run.networks.iter().filter(|name| is_local(name)).cloned().collect();

        // Name the container whose network namespace this container shares.
        if let Some(owner) = all.iter().find(|other| other.id == run.shares_with)
            && let Some(owner_name) = owner.names.first()
        {
            owner_name.trim_start_matches('/').clone_into(&mut run.shares_with);
            if let Ok(Some(owner)) = engine.inspect(&owner.id).await {
                run.has_old_namespace = !found.has_namespace_of(&owner);
            }
        }
        runs.push(run);
    }

    Some(runs)
}

/// Returns whether `name` is a name of the container, the name of its service, or at least its short id.
fn is_called(container: &Container, name: &str) -> bool {
    let services = [compose::SERVICE, SERVICE_LABEL].into_iter().filter_map(|key| container.labels.get(key));
    let mut names = container.names.iter().chain(services);
    let has_name = names.any(|own| own.trim_start_matches('/').eq_ignore_ascii_case(name));

    has_name || (name.len() >= SHORT_ID && container.id.starts_with(name))
}

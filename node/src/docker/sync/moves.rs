//! Moves the running containers whose network in the engine has become the copy of another network, as after a draft has
//! given way.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use pontoon_rules::containers::seen::{SeenAttachment, SeenContainer, SeenEngine};
use pontoon_rules::diagnosis::connections::SocketState;
use pontoon_rules::diagnosis::events::of_reconnection;
use pontoon_rules::diagnosis::warnings::{Code, Warning};
use pontoon_rules::engine::Unconnected;
use pontoon_rules::engine::networks::must_move;
use pontoon_store::model::id::NetworkId;
use pontoon_store::rt::{fs, spawn_blocking};
use tracing::info;

use crate::docker::context::EngineSync;
use crate::docker::engine::Engine;
use crate::docker::reconnection::{MOVE_FILE, MoveError, OnFailure, Reconnection, interrupted_network, loss};
use crate::kernel::sockets_in;
use crate::member::warnings::Cause;

/// Moves the containers that cannot keep their addresses. `lost`: the engine's endpoints that the node lacks.
pub(super) async fn run(
    sync: &EngineSync,
    engine: &Engine,
    seen: &SeenEngine,
    lost: &BTreeMap<String, Unconnected>,
    unfinished: &mut Unfinished,
) {
    if lost.is_empty() {
        return;
    }

    let mut due = BTreeMap::<NetworkId, Vec<SeenContainer>>::new();
    for container in &seen.containers {
        for attachment in container.attachments.iter().filter(|attachment| lost.contains_key(&attachment.endpoint)) {
            if let Some(network) = destination(sync, engine, container, attachment).await {
                due.entry(network).or_default().push(container.clone());
            }
        }
    }

    for (network, containers) in due {
        move_to(sync, engine, network, &containers).await;
        unfinished.has_no_file = false;
    }
}

/// The moves that have failed, or that the end of a daemon or of the engine has interrupted. Each has a file.
#[derive(Default)]
pub(super) struct Unfinished {
    /// The engine's copy of the network at the latest attempt.
    tried: BTreeMap<NetworkId, String>,
    /// True if the data folder has had no such file since the latest move.
    has_no_file: bool,
}

impl Unfinished {
    /// Tries each move once for each copy of its network.
    pub(super) async fn resume(&mut self, sync: &EngineSync, engine: &Engine) {
        if self.has_no_file {
            return;
        }

        let Ok(entries) = fs::read_dir(&sync.daemon.config.data_dir) else { return };
        let networks =
            BTreeSet::from_iter(entries.flatten().filter_map(|entry| network_of(entry.file_name().to_str()?)));
        self.has_no_file = networks.is_empty();
        self.tried.retain(|network, _| networks.contains(network));

        for network in networks {
            // Without a reported copy, the connection would wait for the sync loop, which waits for the connection.
            let Some(copy) = name_of(sync, network).and_then(|name| copy_of(sync, &name)) else { continue };

            if self.tried.insert(network, copy.clone()) != Some(copy) {
                move_to(sync, engine, network, &[]).await;
            }
        }
    }
}

/// Returns the engine's id of the network with a name.
fn copy_of(sync: &EngineSync, name: &str) -> Option<String> {
    let view = sync.member.view();
    let key = (view.network_named(name)?.id, sync.member.node());

    view.engine_networks.get(&key).map(|copy| copy.id.clone())
}

/// Returns the name of a move's network. A draft can have given way since the move began.
fn name_of(sync: &EngineSync, network: NetworkId) -> Option<String> {
    let known = sync.member.view().networks.get(&network).map(|found| found.name.clone());
    known.or_else(|| interrupted_network(file(sync, network)))
}

/// Returns the network of an attachment, if the container runs with an address that it cannot keep.
async fn destination(
    sync: &EngineSync,
    engine: &Engine,
    container: &SeenContainer,
    attachment: &SeenAttachment,
) -> Option<NetworkId> {
    // A chosen address would fail the connection, and the engine would forget the container's settings.
    if attachment.fixed || sync.member.local_endpoints.has_ended_in_engine(&attachment.endpoint) {
        return None;
    }

    let network = sync.member.view().network_of_engine(sync.member.node(), &attachment.network).cloned()?;
    let found = engine.inspect(&container.id).await.ok()?.filter(|found| found.state.running)?;
    let mut endpoints = found.network_settings.networks.values().flatten();
    let addresses = endpoints.find(|settings| settings.endpoint_id == attachment.endpoint)?.addresses();

    // Another task may have restored the endpoint during the inspection.
    let view = sync.member.view();
    let me = sync.member.node();
    let is_lost = view.endpoint_of_engine(me, &attachment.endpoint).is_none();
    (is_lost && addresses.iter().any(|address| must_move(&view, me, &network, *address))).then_some(network.id)
}

async fn move_to(sync: &EngineSync, engine: &Engine, network: NetworkId, containers: &[SeenContainer]) {
    let Some(name) = name_of(sync, network) else { return };

    let mut reconnection = Reconnection::open(engine, &name, file(sync, network));
    let new = containers.iter().map(|container| (container.id.clone(), container.name.clone()));
    let names: BTreeMap<String, String> = reconnection.detached().chain(new).collect();

    let moved: Result<Vec<Warning>, MoveError> = async {
        reconnection.detach(containers).await?;
        reconnection.attach(OnFailure::Postpone).await
    }
    .await;

    let cause = Cause::Detached { network: name.clone(), containers: names.keys().cloned().collect() };
    for warning in moved.unwrap_or_else(|error| vec![loss(&name, &error.to_string())]) {
        match names.get(&warning.subject).filter(|_| warning.code == Code::ContainerMoved) {
            Some(container) => {
                announce(sync, &name, container);
                if is_unaffected(sync, engine, network, &warning.subject).await != Some(true) {
                    // The watcher ends this warning at the container's stop.
                    sync.member.warnings.add_for_an_hour(warning);
                }
            }
            None => sync.member.warnings.add_while(cause.clone(), warning),
        }
    }
}

/// Returns whether the old addresses of a reconnected container lead to its servers. A server that has bound an old
/// address misses that traffic. `None`: the evidence is missing.
async fn is_unaffected(sync: &EngineSync, engine: &Engine, network: NetworkId, container: &str) -> Option<bool> {
    let former = sync.member.view().endpoints_of_container(network, container).next()?.former_addresses.clone();
    if former.is_empty() {
        return Some(false);
    }

    let netns = engine.inspect(container).await.ok()??.network_settings.sandbox_key;
    let kernel = sync.member.direct_kernel.clone();
    let sockets = spawn_blocking(move || sockets_in(&kernel.open(&netns).ok()?)).await.ok()??;

    let mut listeners = sockets.iter().filter(|socket| socket.state == SocketState::Listening);
    Some(listeners.all(|listener| !former.contains(&listener.own.ip().to_canonical())))
}

/// Writes a reconnection into the log and into the events.
fn announce(sync: &EngineSync, network: &str, container: &str) {
    info!(container, network, "a container was connected again, for an address of its network");

    let host = sync.member.view().nodes.get(&sync.member.node()).map(|node| node.name.clone()).unwrap_or_default();
    sync.member.events.add([of_reconnection(&host, network, container)]);
}

fn file(sync: &EngineSync, network: NetworkId) -> PathBuf {
    sync.daemon.config.data_dir.join(format!("{MOVE_FILE}{network}.json"))
}

/// Returns the network of a [`file()`] with this name.
fn network_of(file_name: &str) -> Option<NetworkId> {
    file_name.strip_prefix(MOVE_FILE)?.strip_suffix(".json")?.parse().ok().map(NetworkId)
}

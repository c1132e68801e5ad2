//! Takes containers off a network, and puts them on it again with their settings. Only in this way does the engine give
//! a running container other addresses.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{io, mem};

use pontoon_proto::{ShellCommand, UNANSWERED};
use pontoon_rules::containers::seen::SeenContainer;
use pontoon_rules::diagnosis::warnings::{Code, Warning};
use pontoon_store::rt::fs;
use serde::{Deserialize, Serialize};

use super::engine::{Engine, EngineError};
use super::listed::EndpointSettings;
use crate::json_file::{JsonFile, Outlasts};

/// Beginning of the name of a reconnection's file in the data folder, after a merge of networks.
pub(super) const MOVE_FILE: &str = "move-";
/// Beginning of that name in a rejoin.
pub(super) const REJOIN_FILE: &str = "rejoin-";

/// Failure that ends the move of a network.
#[derive(Debug, thiserror::Error)]
pub(super) enum MoveError {
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error("cannot write into the data folder: {0}")]
    Disk(#[from] io::Error),
}

/// The fate of a container whose new connection fails.
#[derive(Clone, Copy)]
pub(super) enum OnFailure {
    /// The container stays without the network.
    GiveUp,
    /// The container stays in the file, for a later attempt.
    Postpone,
}

/// A container between its old and its new connection. The engine forgets the settings, so a file keeps them.
#[derive(Debug, Serialize, Deserialize)]
struct Detached {
    name: String,
    /// Name of the network. The files of earlier releases lack it.
    network: Option<String>,
    settings: Option<EndpointSettings>,
}

/// The reconnection of containers on one network.
pub(super) struct Reconnection<'a> {
    engine: &'a Engine,
    /// Name of the network.
    network: &'a str,
    file: JsonFile<BTreeMap<String, Detached>>,
    /// Containers by the engine's id.
    detached: BTreeMap<String, Detached>,
    warnings: Vec<Warning>,
}

impl<'a> Reconnection<'a> {
    /// Begins a reconnection, with the containers that an interrupted one has left in the file.
    pub(super) fn open(engine: &'a Engine, network: &'a str, file: PathBuf) -> Self {
        let file = JsonFile::new(file, Outlasts::PowerCut);
        let detached = file.read_lenient().unwrap_or_default();

        Self { engine, network, file, detached, warnings: Vec::new() }
    }

    /// Returns the engine's ids and the names of the containers that wait for their new connection.
    pub(super) fn detached(&self) -> impl Iterator<Item = (String, String)> {
        self.detached.iter().map(|(id, container)| (id.clone(), container.name.clone()))
    }

    /// Saves the settings of containers, and takes them off the network.
    pub(super) async fn detach(&mut self, containers: &[SeenContainer]) -> Result<(), MoveError> {
        let Self { engine, network, .. } = *self;

        // The file of an interrupted move has settings that the engine has forgotten, so its entries win.
        for SeenContainer { id, name, .. } in containers {
            let inspection = engine.inspect(id).await?;
            let settings = inspection.and_then(|mut found| found.take_settings(network));
            let detached = Detached { name: name.clone(), network: Some(network.to_owned()), settings };
            self.detached.entry(id.clone()).or_insert(detached);
        }
        self.file.write(&self.detached)?;

        for container in containers {
            if let Err(error) = engine.detach(&container.name, network).await {
                self.warnings.push(loss(network, &error.to_string()));
            }
        }
        Ok(())
    }

    /// Puts the containers on the network that has the name now. Returns the warnings.
    pub(super) async fn attach(mut self, on_failure: OnFailure) -> Result<Vec<Warning>, MoveError> {
        let mut postponed = BTreeMap::new();
        for (id, container) in mem::take(&mut self.detached) {
            match (self.attach_one(&id, &container).await, on_failure) {
                (Ok(warning), _) => self.warnings.extend(warning),
                (Err(error), OnFailure::GiveUp) => self.warnings.push(loss(self.network, &error.to_string())),
                (Err(error), OnFailure::Postpone) => {
                    self.warnings.push(failure(self.network, &container.name, &error.to_string()));
                    postponed.insert(id, container);
                }
            }
        }

        if postponed.is_empty() {
            self.file.remove()?;
        } else {
            self.file.write(&postponed)?;
        }
        Ok(self.warnings)
    }

    /// Connects a container, unless an interrupted move has done so. Returns the warning for a running container.
    async fn attach_one(
        &self,
        id: &str,
        Detached { name, settings, .. }: &Detached,
    ) -> Result<Option<Warning>, EngineError> {
        let network = self.network;
        let Some(found) = self.engine.inspect(id).await? else { return Ok(None) };

        let present = found.network_settings.networks.get(network).and_then(Option::as_ref);
        if present.is_none_or(|endpoint| endpoint.endpoint_id.is_empty()) {
            self.engine.attach(name, network, settings.clone()).await?;
        }

        let evidence = format!("container {name} has another address and interface on network {network}");
        let cure =
            format!("if its program depends on the old ones, run {}", ShellCommand::new("docker restart").arg(name));
        Ok(found.state.running.then(|| Code::ContainerMoved.with(evidence, cure).about(id)))
    }
}

/// Returns the name of the network in the file of an interrupted reconnection.
pub(super) fn interrupted_network(file: PathBuf) -> Option<String> {
    let detached: BTreeMap<String, Detached> = JsonFile::new(file, Outlasts::PowerCut).read_lenient()?;
    detached.into_values().find_map(|container| container.network)
}

/// Returns whether the container with this id waits for its new connection. Blocks.
pub(crate) fn is_reconnecting(data_dir: &Path, container: &str) -> bool {
    // The caller keeps such a container closed, so a doubt counts as yes.
    let Ok(entries) = fs::read_dir(data_dir) else { return true };
    let is_of_reconnection = |name: &String| [MOVE_FILE, REJOIN_FILE].iter().any(|start| name.starts_with(start));
    let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());

    names
        .filter(is_of_reconnection)
        .filter_map(|name| JsonFile::new(data_dir.join(name), Outlasts::PowerCut).read_lenient())
        .any(|detached: BTreeMap<String, Detached>| detached.contains_key(container))
}

/// Returns the warning for a container whose connection has failed.
fn failure(network: &str, container: &str, why: &str) -> Warning {
    if !why.contains(UNANSWERED) {
        return loss(network, why);
    }

    Code::ChangeUndone.with(
        format!("container {container} lacks the network {network}: its new address needs a majority"),
        "bring the missing voters back, and pontoond connects the container again",
    )
}

/// Returns the warning for a network whose containers cannot move.
pub(super) fn loss(network: &str, why: &str) -> Warning {
    Code::ChangeUndone.with(
        format!("containers have lost the network {network}: {why}"),
        "remove them and create them again, for example with docker compose down and docker compose up",
    )
}

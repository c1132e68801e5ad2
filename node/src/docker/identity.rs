//! Finds the names and the labels of a container before it runs, so that they hold from its first packet.
//!
//! The engine locks a container during its start, so an inspection would wait for the driver's own answer. The engine's
//! [files](stored) need no such lock. Where they cannot be read, the API has all but the aliases: the network lists each
//! endpoint under the name of its container, and the list of containers has the labels.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use pontoon_rules::containers::facts::RunningContainer;
use pontoon_rules::containers::labels::values::ContainerLabels;
use pontoon_rules::containers::single;
use pontoon_rules::containers::table::ContainerNames;
use pontoon_rules::containers::workloads::workload_of;
use pontoon_rules::engine::is_name;
use pontoon_store::model::object::{Endpoint, Labels};
use pontoon_store::rt::{spawn_blocking, timeout};
use serde::Deserialize;
use serde_json::json;
use tracing::warn;

use super::api::{Api, ApiError};
use super::driver::connected_socket;
use super::engine::{encoded, own_labels, read_image_labels};
use super::listed::{self, aliases_of};
use super::projects::ProjectGuard;
use super::stored::StoredConfig;
use super::wire::{EndpointRef, none_is_empty};
use super::{mounts, stored};
use crate::daemon::Daemon;
use crate::error::DaemonError;
use crate::member::Member;

/// Maximum time for all requests to the engine. A handler has 9 s, and the other hosts need a part of them.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);

/// `GET /networks/ID`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct InspectedNetwork {
    #[serde(deserialize_with = "none_is_empty")]
    containers: BTreeMap<String, ListedEndpoint>,
}

/// Endpoint of an [`InspectedNetwork`].
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ListedEndpoint {
    /// Name of the container.
    name: String,
    #[serde(rename = "EndpointID")]
    id: String,
}

/// A container as the engine has it.
struct Found {
    names: ContainerNames,
    /// Id of the image.
    image: String,
    image_name: String,
    /// All labels, also those of the image.
    labels: Labels,
    /// All networks, each by its name or its id.
    networks: Vec<String>,
    /// The host's paths of the writable volumes.
    volumes: Vec<PathBuf>,
}

/// An engine's request to put an endpoint into a container.
pub(super) struct Joining<'a> {
    pub(super) daemon: &'a Daemon,
    pub(super) member: &'a Member,
    pub(super) endpoint: &'a Endpoint,
    pub(super) request: &'a EndpointRef,
    /// Id of the engine's process.
    pub(super) caller: Option<i32>,
}

impl Joining<'_> {
    /// Writes the container into the table. After a failure, the next scan of the engine does so.
    ///
    /// # Errors
    ///
    /// The container may not use the network. The table then has no name of the container.
    pub(super) async fn identify(&self) -> Result<(), DaemonError> {
        // At a boot, the sync loop has no connection yet.
        if let Some(process) = self.caller {
            stored::StoredEngine::publish(&self.daemon.engine, process);
        }

        let recorded = match timeout(SEARCH_TIMEOUT, self.find()).await {
            Ok(Ok(Some(container))) => {
                let Self { daemon, member, endpoint, .. } = *self;
                let guard = ProjectGuard { daemon, member, network: endpoint.network, name: &container.name };
                guard.check(&container.labels.effective).await?;
                self.write(container).await
            }
            Ok(Ok(None)) => Err("the engine has no usable name".to_owned()),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err("the engine has not answered in time".to_owned()),
        };

        if let Err(why) = recorded {
            warn!(endpoint = %self.endpoint.id, why, "a container gets its names and rights only after its start");
        }
        Ok(())
    }

    async fn write(&self, container: RunningContainer) -> Result<(), String> {
        // The task that writes the labels shows the warnings, once the container runs.
        let workload = workload_of(&self.member.view(), self.endpoint, &container);
        let RunningContainer { id, name, aliases, .. } = container.clone();

        let table = self.member.table();
        let names = ContainerNames { id, name, aliases };
        table.record_identity(self.endpoint, names, workload).await.map_err(|error| error.message)?;

        // The container can be gone before the next scan of the engine.
        table.note_paths(&container).await.map_err(|error| error.message)
    }

    /// Returns the container with the labels that count; `None` if the engine has no container with a usable name.
    async fn find(&self) -> Result<Option<RunningContainer>, ApiError> {
        let found = match (self.read_files().await, connected_socket(self.daemon)) {
            (None, Some(socket)) => ask(&Api::new(socket), self.request).await?,
            (stored, _) => stored,
        };
        let Some(mut found) = found.filter(|found| is_name(&found.names.name)) else { return Ok(None) };
        let networks: Vec<String> = found.networks.iter().map(|key| self.network_name(key)).collect();
        let Found { labels, names, image_name, volumes, .. } = &mut found;

        mounts::add_facts(labels, &names.name, image_name, networks.into_iter(), volumes.clone()).await;
        if single::is_guarded(&names.aliases, labels) && mounts::are_empty(volumes.clone()).await {
            single::mark_empty(labels);
        }

        let image = self.image_labels(&found).await?;
        let ContainerNames { id, name, aliases } = found.names;
        let reported = || self.daemon.engine.reported_labels(&self.member.view(), &id);
        let labels = own_labels(found.labels, image.as_ref(), reported);

        Ok(Some(RunningContainer { id, name, aliases, labels, ..RunningContainer::default() }))
    }

    /// Returns the name of a network that a container has under its name or its id.
    fn network_name(&self, key: &str) -> String {
        let view = self.member.view();
        view.network_of_engine(self.member.node(), key).map_or(key, |network| &network.name).to_owned()
    }

    async fn read_files(&self) -> Option<Found> {
        let known_folder = self.daemon.engine.root.lock().clone();
        let caller = self.caller;
        let netns = self.request.sandbox_key.clone();
        let read = move || {
            let folder = known_folder.or_else(|| stored::folder_of(caller?))?;
            stored::container(&folder, &netns).map(|stored| (stored.data_sources(&folder), stored))
        };
        let (volumes, stored) = spawn_blocking(read).await.ok()??;

        let network = self.member.view().networks.get(&self.endpoint.network)?.name.clone();
        let aliases = aliases_of(&stored.id, stored.aliases([&network, &self.request.network_id]));
        let name = stored.name.trim_start_matches('/').to_owned();
        let networks = stored.networks().cloned().collect();

        let names = ContainerNames { id: stored.id, name, aliases };
        let StoredConfig { image: image_name, labels, .. } = stored.config;
        Some(Found { names, image: stored.image, image_name, labels, networks, volumes })
    }

    /// Returns the labels of the container's image. `None`: the labels that have counted before count again.
    async fn image_labels(&self, found: &Found) -> Result<Option<Labels>, ApiError> {
        let Some(docker) = &self.daemon.config.docker else { return Ok(None) };
        if !ContainerLabels::concern_pontoon(&found.labels) {
            return Ok(None);
        }

        // A booting engine answers no request, and starts only containers that have run before.
        let is_same = |own: &Endpoint| own.container_id.as_ref() == Some(&found.names.id);
        let has_run = self.member.view().endpoints_of_node(self.member.node()).any(is_same);
        if has_run && connected_socket(self.daemon).is_none() {
            return Ok(None);
        }

        read_image_labels(&Api::new(&docker.socket), &found.image).await
    }
}

/// Asks the engine's API for the container of an endpoint.
async fn ask(api: &Api, request: &EndpointRef) -> Result<Option<Found>, ApiError> {
    let network: InspectedNetwork = api.get(&format!("/networks/{}", encoded(&request.network_id))).await?;
    let endpoint = network.containers.into_values().find(|endpoint| endpoint.id == request.endpoint_id);
    let Some(name) = endpoint.map(|endpoint| endpoint.name).filter(|name| is_name(name)) else { return Ok(None) };

    // The filter is a regular expression, in which a dot of the name matches any character.
    let filters = encoded(&json!({ "name": [format!("^/?{name}$")] }).to_string());
    let similar: Vec<listed::Container> = api.get(&format!("/containers/json?all=true&filters={filters}")).await?;
    let container = similar.into_iter().find(|container| container.names.contains(&format!("/{name}")));

    Ok(container.map(|container| Found {
        names: ContainerNames { id: container.id, name, aliases: Vec::new() },
        image: container.image,
        image_name: container.image_name,
        labels: container.labels,
        networks: container.network_settings.networks.into_keys().collect(),
        volumes: listed::data_sources(&container.mounts).collect(),
    }))
}

//! Finds the names and the labels of a container before it runs, so that its rights hold from its first packet.
//!
//! The engine locks a container during its start, so an inspection would wait for the driver's own answer. These
//! sources need no such lock: the network lists each endpoint under the name of its container, the list of containers
//! has the labels, and the container's file has the aliases.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use pontoon_rules::containers::facts::RunningContainer;
use pontoon_rules::containers::labels::values::ContainerLabels;
use pontoon_rules::containers::table::{ContainerNames, Event};
use pontoon_rules::containers::workloads::reports;
use pontoon_rules::engine::is_name;
use pontoon_store::model::object::Endpoint;
use serde::Deserialize;
use serde_json::json;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::warn;

use super::api::{Api, ApiError};
use super::driver::connected_socket;
use super::engine::{encoded, own_labels, read_image_labels};
use super::listed::{self, NetworkSettings, aliases_of};
use super::wire::{EndpointRef, none_is_empty};
use crate::daemon::Daemon;
use crate::engine::EngineFacts;
use crate::error::DaemonError;
use crate::member::Member;

/// Maximum time for all requests to the engine. A handler has 9 s, and the other hosts need a part of them.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);

/// `GET /networks/ID`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct InspectedNetwork {
    name: String,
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

/// The file `config.v2.json` of a container.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StoredContainer {
    network_settings: NetworkSettings,
    config: StoredConfig,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StoredConfig {
    hostname: String,
}

/// Writes the container of a new endpoint into the table. After a failure, the rights begin with the next scan of the
/// engine.
pub(super) async fn record(daemon: &Daemon, member: &Member, endpoint: &Endpoint, request: &EndpointRef) {
    let Some(socket) = connected_socket(daemon) else { return };

    let api = Api::new(socket);
    let found = timeout(SEARCH_TIMEOUT, find(&api, &daemon.engine, member, request)).await;
    let recorded = match found {
        Ok(Ok(Some(found))) => {
            write(member, endpoint, &request.endpoint_id, found).await.map_err(|error| error.message)
        }
        Ok(Ok(None)) => Err("the engine lists no usable name".to_owned()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("the engine has not answered in time".to_owned()),
    };

    if let Err(why) = recorded {
        warn!(endpoint = %endpoint.id, why, "a container gets its rights only after its start");
    }
}

/// Records the names and then the labels of the container with an endpoint.
async fn write(
    member: &Member,
    endpoint: &Endpoint,
    engine_id: &str,
    container: RunningContainer,
) -> Result<(), DaemonError> {
    let RunningContainer { id, name, aliases, .. } = container.clone();
    let names = ContainerNames { id, name, aliases };
    member.record(endpoint.network, Event::Identified(engine_id.to_owned(), names)).await?;

    // The task for services shows the notes, once the container runs.
    let (workloads, _) = reports(&member.state(), member.node(), &[(engine_id.to_owned(), container)].into());
    for workload in workloads {
        member.record(endpoint.network, Event::Labelled(workload)).await?;
    }
    Ok(())
}

/// Returns the container of an endpoint; `None` if the engine lists no container with a usable name.
async fn find(
    api: &Api,
    engine: &EngineFacts,
    member: &Member,
    request: &EndpointRef,
) -> Result<Option<RunningContainer>, ApiError> {
    let network: InspectedNetwork = api.get(&format!("/networks/{}", encoded(&request.network_id))).await?;
    let endpoint = network.containers.into_values().find(|endpoint| endpoint.id == request.endpoint_id);
    let Some(name) = endpoint.map(|endpoint| endpoint.name).filter(|name| is_name(name)) else { return Ok(None) };

    // The filter is a regular expression, in which a dot of the name matches any character.
    let filters = encoded(&json!({ "name": [format!("^/?{name}$")] }).to_string());
    let similar: Vec<listed::Container> = api.get(&format!("/containers/json?all=true&filters={filters}")).await?;
    let Some(container) = similar.into_iter().find(|container| container.names.contains(&format!("/{name}"))) else {
        return Ok(None);
    };

    let id = container.id;
    let file = engine.root.lock().as_ref().map(|root| root.join("containers").join(&id).join("config.v2.json"));
    let network_keys = [network.name, request.network_id.clone()];
    let stored = spawn_blocking(move || stored_aliases(file?, &network_keys)).await.ok().flatten();
    let aliases = aliases_of(&id, stored.unwrap_or_default());

    let image = if ContainerLabels::concern_pontoon(&container.labels) {
        read_image_labels(api, &container.image).await?
    } else {
        None
    };
    let labels = own_labels(container.labels, image.as_ref(), || engine.reported_labels(&member.state(), &id));

    Ok(Some(RunningContainer { id, name, aliases, labels, ..RunningContainer::default() }))
}

/// Reads a container's aliases on a network, which the file has under its name or its id. The file is no part of the
/// engine's API, so another form only delays the aliases.
fn stored_aliases(file: PathBuf, keys: &[String]) -> Option<Vec<String>> {
    let mut stored: StoredContainer = serde_json::from_slice(&fs::read(file).ok()?).ok()?;
    let settings = keys.iter().find_map(|key| stored.network_settings.networks.remove(key))??;

    // The engine makes the host name an alias during the start.
    Some(settings.aliases.into_iter().chain([stored.config.hostname]).collect())
}

//! The records of the containers of podman and CNI. CNI has no list of containers, and podman answers no inspection
//! during a start, so the daemon keeps what the engine has told.

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_model::object::{Endpoint, Family, Labels};
use pontoon_model::report::Row;
use pontoon_model::state::State;
use serde::{Deserialize, Serialize};

use super::details::{ContainerDetails, DetailChanges, Details, EndpointDetails};
use super::facts::RunningContainer;
use super::labels::limits;
use super::labels::values::ContainerLabels;
use super::table::{ContainerNames, Table};

/// Records by the id of their container.
pub type Records = BTreeMap<String, Arc<ContainerRecord>>;

/// The facts about a container that its rows lack. The names of the fields are on disk.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerRecord {
    /// All labels, also those of the image.
    pub labels: Labels,
    /// Keys of the labels that may come from the image.
    pub inherited: Vec<String>,
    /// Labels from the calls of the plugin, which the engine's description lacks.
    pub given: Labels,
    /// True if labels may be missing.
    pub is_partial: bool,
    /// True if the labels come from an inspection, and are final.
    pub is_inspected: bool,
    /// Name of the image; empty if unknown.
    pub image: String,
    /// Name servers that the user has chosen.
    pub name_servers: Vec<String>,
    /// Values of the option `--add-host`.
    pub extra_hosts: Vec<String>,
    /// Path of the container's resolv.conf on the host; empty if unknown.
    pub resolv_conf: String,
    /// True if the engine is stopping the container.
    #[serde(skip)]
    pub is_stopping: bool,
}

impl ContainerRecord {
    /// Returns the record of a container. Without the labels of its image, any label may come from the image.
    pub fn new(labels: Labels, image: String, image_labels: Option<&Labels>) -> Self {
        let is_inherited = |key: &&String| image_labels.is_none_or(|own| own.get(*key) == labels.get(*key));
        let inherited = labels.keys().filter(is_inherited).cloned().collect();

        Self { labels, inherited, image, ..Self::default() }
    }

    /// Returns the record of a row's container. After the loss of the record, the labels that have counted still count.
    pub fn of(row: &Row, records: &Records) -> Arc<Self> {
        let kept = row.endpoint.container_id.as_ref().and_then(|id| records.get(id)).cloned();
        let labels = || row.workload.as_ref().map(|workload| workload.labels.clone()).unwrap_or_default();

        kept.unwrap_or_else(|| Arc::new(Self { labels: labels(), is_partial: true, ..Self::default() }))
    }

    /// Adds labels that certainly come from the user.
    pub fn add_labels(&mut self, given: Labels) {
        self.inherited.retain(|key| !given.contains_key(key));
        self.labels.extend(given.clone());
        self.given.extend(given);
    }

    /// Returns the container with the labels that count.
    pub fn container(&self, ContainerNames { id, name, aliases }: ContainerNames, netns: String) -> RunningContainer {
        let labels = ContainerLabels::new(self.labels.clone(), |key, _| self.inherited.iter().any(|own| own == key));
        let labels = limits::usable(&name, &Arc::new(labels));

        RunningContainer { id, name, aliases, netns, health: None, labels, stopping: self.is_stopping }
    }
}

/// Returns the changes that bring the details of the runtimes' containers up to their rows and records.
pub fn detail_changes(details: &Details, view: &State, table: &Table, records: &Records) -> DetailChanges {
    // As with Docker, names are searched on the networks with a way out first.
    let mut rows: Vec<&Row> = table.runtime_rows().collect();
    rows.sort_by_key(|row| view.networks.get(&row.endpoint.network).map(|network| (network.internal, &network.name)));

    let mut present = BTreeMap::<&String, ContainerDetails>::new();
    for row in rows {
        let Endpoint { container_id: Some(id), name, runtime, .. } = &row.endpoint else { continue };
        let new = || ContainerDetails { name: name.clone(), runtime: *runtime, ..ContainerDetails::default() };

        let container = present.entry(id).or_insert_with(new);
        container.is_running |= row.endpoint.is_up();
        container.endpoints.extend(endpoint_details(view, row, records));
    }

    let known = details.containers();
    let gone = known.iter().filter(|(id, old)| old.runtime.is_some() && !present.contains_key(id));
    let mut changes: DetailChanges = gone.map(|(id, _)| (id.clone(), None)).collect();

    present.retain(|id, new| known.get(*id).is_none_or(|old| **old != *new));
    changes.extend(present.into_iter().map(|(id, new)| (id.clone(), Some(new))));
    changes
}

/// Returns the details of a row whose container runs.
fn endpoint_details(view: &State, row: &Row, records: &Records) -> Option<EndpointDetails> {
    let endpoint = &row.endpoint;
    let netns = endpoint.sandbox()?.netns.clone();
    let id = endpoint.container_id.clone()?;
    let names = ContainerNames { id, name: endpoint.name.clone(), aliases: endpoint.aliases.clone() };

    Some(EndpointDetails {
        engine_id: endpoint.engine_id.clone()?,
        network: view.networks.get(&endpoint.network)?.name.clone(),
        has_engine_names: false,
        families: endpoint.used_addresses().map(Family::of).collect(),
        links: BTreeMap::new(),
        container: ContainerRecord::of(row, records).container(names, netns),
    })
}

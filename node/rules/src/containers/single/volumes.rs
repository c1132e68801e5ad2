//! The identity of a container's data. A new volume can have the name, the path and the inode of a removed volume, so
//! a volume counts by the birth time of its folder.

use std::collections::BTreeSet;

use pontoon_model::object::Labels;
use pontoon_model::report::Row;
use serde::{Deserialize, Serialize};

use super::history::History;
use crate::containers::volumes::MountSource;

/// Key of the label of a container and of its workload that has the birth times of its volumes.
pub(super) const VOLUMES_LABEL: &str = "volumes.pontoon";
/// Key of the label that a container and its workload have during the start, if its volumes have no file.
pub(super) const EMPTY_LABEL: &str = "empty.pontoon";

/// Maximum number of birth times in the label. Its value has 512 bytes.
const MAX_BIRTHS: usize = 24;

/// Birth times of folders, in nanoseconds since the Unix epoch.
pub(super) type Births = BTreeSet<String>;

/// The writable volumes of a container. The names of the fields are on disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Volumes {
    /// The engine's id of the container. `None`: the container has been removed.
    pub(super) container: Option<String>,
    pub(super) births: Births,
}

/// Volumes that a stale container has given up. They may still exist. The names of the fields are on disk.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StaleVolumes {
    pub(super) births: Births,
    pub(super) history: History,
}

impl Volumes {
    /// Returns the volumes in a row; `None` without volumes, or if one of them has no birth time.
    pub(super) fn of(row: &Row) -> Option<Self> {
        let births = row.workload.as_ref()?.labels.get(VOLUMES_LABEL)?.split(' ').map(str::to_owned).collect();
        Some(Self { container: row.endpoint.container_id.clone(), births })
    }

    /// Returns whether another container has none of these volumes. Under the same container, the volumes have only
    /// moved, as with the engine's folder.
    pub(super) fn are_replaced_by(&self, later: &Self) -> bool {
        self.container != later.container && self.births.is_disjoint(&later.births)
    }
}

/// Returns whether the container of a row starts without data. A new volume can have a copy of an old one.
pub(super) fn are_empty(row: &Row) -> bool {
    row.workload.as_ref().is_some_and(|workload| workload.labels.contains_key(EMPTY_LABEL))
}

/// Adds to the labels of a starting container that its writable volumes have no file.
pub fn mark_empty(labels: &mut Labels) {
    labels.insert(EMPTY_LABEL.to_owned(), "true".to_owned());
}

/// Adds the birth times of the writable volumes of a container to its labels, if all of them are known.
pub fn add_volumes(labels: &mut Labels, sources: &[MountSource]) {
    let births: Option<Births> = sources.iter().map(|source| Some(source.birth?.as_nanos().to_string())).collect();

    if let Some(births) = births.filter(|births| !births.is_empty()) {
        labels.insert(VOLUMES_LABEL.to_owned(), Vec::from_iter(births.into_iter().take(MAX_BIRTHS)).join(" "));
    }
}

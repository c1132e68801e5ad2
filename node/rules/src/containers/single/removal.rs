//! The role of a removed container. `compose down` leaves the data, so the role lasts as long as the volumes do.

use pontoon_model::time::Timestamp;

use super::history::Served;
use super::own::OwnContainer;
use super::roles::{Roles, has_row};
use crate::containers::details::Details;
use crate::containers::facts::RunningContainer;
use crate::containers::table::Table;
use crate::containers::{compose, volumes};

/// Maximum number of removed containers that keep a role without the label. Jobs can have a new name for each run.
const MAX_REMOVED_HOLDERS: usize = 256;
/// Maximum number of ended roles in the record that neither are stale nor have an uninformed host.
const MAX_PLAIN_REMOVED: usize = 64;

/// A container with a role that its engine no longer has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemovedContainer {
    /// Name of the container.
    pub name: String,
    /// The role ends when none of these paths exists.
    pub paths: Vec<String>,
}

impl Roles {
    /// Records where the data of a running container outlasts the container.
    pub fn note_paths(&mut self, container: &RunningContainer) {
        let own = self.containers.get_mut(&container.name).filter(|own| own.id.as_ref() == Some(&container.id));

        if let Some(own) = own {
            own.lasting_paths = volumes::lasting_paths(&container.labels.effective);
        }
    }

    /// Calls [`Self::note_paths`] for each running container.
    pub fn note_all_paths(&mut self, details: &Details) {
        for endpoint in details.endpoints() {
            self.note_paths(&endpoint.container);
        }
    }

    /// Returns the removed containers whose role can end. A successor that has yet to start keeps the role of its name,
    /// and a successor with the label `pontoon.replicas` ends it.
    pub fn removed(&self, details: &Details, table: &Table) -> Vec<RemovedContainer> {
        let containers = details.containers();
        let exists = |name: &str, own: &OwnContainer| {
            own.id.as_ref().is_some_and(|id| containers.contains_key(id))
                || containers.values().any(|other| !other.is_running && compose::lasting_name(&other.name) == name)
                || has_row(table, name, own)
        };

        let is_replica = |name: &str| {
            let mut running = details.endpoints().map(|endpoint| &endpoint.container);
            running.any(|other| other.name == name && volumes::is_replica(&other.labels.effective))
        };

        let mut missing: Vec<_> = self.containers.iter().filter(|(name, own)| !exists(name, own)).collect();
        missing.sort_by_key(|(_, own)| std::cmp::Reverse(end_of_service(own)));

        let mut removed = Vec::new();
        for (position, (name, own)) in missing.into_iter().enumerate() {
            let is_forgotten = is_replica(name) || own.role.is_implied && position >= MAX_REMOVED_HOLDERS;
            let paths =
                if own.role.phase.holds() && !is_forgotten { own.lasting_paths.clone() } else { Some(Vec::new()) };
            removed.extend(paths.map(|paths| RemovedContainer { name: name.clone(), paths }));
        }
        removed
    }

    /// Ends the role of a removed container. No other container gets the role.
    pub fn end(&mut self, name: &str) {
        let Some(mut ended) = self.containers.remove(name) else { return };
        ended.history.close(Timestamp(self.checked));

        self.removed.insert(name.to_owned(), ended.without_container());
        self.forget_oldest_removed(name);
    }

    /// Limits the record of a host that runs each project only once. The `latest` name stays, because a user can still
    /// choose a refused container of `docker run --rm`.
    fn forget_oldest_removed(&mut self, latest: &str) {
        let is_plain =
            |(name, own): &(&String, &OwnContainer)| *name != latest && !own.history.is_stale && own.untold.is_empty();
        let plain = || self.removed.iter().filter(is_plain);

        let oldest = plain().min_by_key(|(_, own)| end_of_service(own)).map(|(name, _)| name.clone());
        if let Some(oldest) = oldest.filter(|_| plain().count() >= MAX_PLAIN_REMOVED) {
            self.removed.remove(&oldest);
        }
    }
}

fn end_of_service(own: &OwnContainer) -> u64 {
    match own.history.served {
        Served::Since(_) => u64::MAX,
        Served::Until(end) => end,
        Served::Unknown | Served::Never => 0,
    }
}

//! The cache of inspections. Each scan has its own copy, and shares the entries of the unchanged containers with the
//! previous scan. So the engine inspects a container at most once for each change, however many tasks ask.
//!
//! An inspection is at least as new as the scan. A task asks the engine itself only for a change that has no event, or
//! that it must not miss between two scans.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use pontoon_rules::containers::ineffective::ContainerSettings;
use pontoon_rules::containers::seen::SeenContainer;
use tokio::sync::OnceCell;

use super::engine::{Engine, EngineError, ScanScope};
use super::listed::Inspection;

/// The inspections of the containers in one scan.
#[derive(Debug, Clone, Default)]
pub(super) struct Inspections {
    /// Entries by the id of the container. A copy of the map shares the ids.
    pub(super) entries: BTreeMap<Arc<str>, Arc<CachedInspection>>,
}

/// Inspection of a container between two changes.
#[derive(Debug)]
pub(super) struct CachedInspection {
    /// The container in the engine's list.
    listed: SeenContainer,
    /// Empty until a task asks, and after a failure. `None`: the container is gone.
    found: OnceCell<Option<Box<Inspection>>>,
    /// The settings in `found`. Each scan needs those of all containers.
    settings: OnceLock<ContainerSettings>,
}

impl Inspections {
    /// Gives new entries to the containers with events, and to those that differ in a full list. `listed`: the
    /// containers in `scope`.
    pub(super) fn follow(&mut self, listed: &[SeenContainer], scope: &ScanScope) {
        let new = |container: &SeenContainer| {
            let entry =
                CachedInspection { listed: container.clone(), found: OnceCell::new(), settings: OnceLock::new() };
            (container.id.as_str().into(), Arc::new(entry))
        };

        // Two lists can be equal although the container has changed, so an event always counts.
        if let ScanScope::Only(ids) = scope {
            ids.iter().for_each(|id| drop(self.entries.remove(id.as_str())));
            self.entries.extend(listed.iter().filter(|container| ids.contains(&container.id)).map(new));
            return;
        }

        let mut before = std::mem::take(&mut self.entries);
        self.entries.extend(listed.iter().map(|container| {
            let unchanged = before.remove_entry(container.id.as_str()).filter(|(_, old)| old.listed == *container);
            unchanged.unwrap_or_else(|| new(container))
        }));
    }

    /// Returns the inspection of a container; `None` if the container is gone.
    pub(super) async fn of(&self, engine: &Engine, id: &str) -> Result<Option<&Inspection>, EngineError> {
        match self.entries.get(id) {
            Some(entry) => entry.get(engine).await,
            None => Ok(None),
        }
    }

    /// Returns the inspection of a container, if a task has asked for it.
    pub(super) fn cached(&self, id: &str) -> Option<&Inspection> {
        self.entries.get(id)?.found.get()?.as_deref()
    }

    /// Returns the settings of a container that may be without effect, if a task has asked for its inspection.
    pub(super) fn settings(&self, id: &str) -> Option<&ContainerSettings> {
        let entry = self.entries.get(id)?;
        let found = entry.found.get()?.as_deref()?;
        Some(entry.settings.get_or_init(|| found.settings()))
    }
}

impl CachedInspection {
    /// Returns the inspection; `None` if the container is gone. Tasks that ask at the same time share one request.
    pub(super) async fn get(&self, engine: &Engine) -> Result<Option<&Inspection>, EngineError> {
        let inspect = || async { engine.inspect(&self.listed.id).await.map(|found| found.map(Box::new)) };
        Ok(self.found.get_or_try_init(inspect).await?.as_deref())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use axum::routing::get;

    use super::*;

    #[tokio::test]
    async fn a_container_is_inspected_once_for_each_change() {
        static REQUESTS: AtomicUsize = AtomicUsize::new(0);
        let count = async || {
            REQUESTS.fetch_add(1, Ordering::Relaxed);
            "{}"
        };
        let routes = axum::Router::new().route("/version", get(async || "{}")).fallback(count);

        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("docker.sock");
        tokio::spawn(axum::serve(tokio::net::UnixListener::bind(&socket).unwrap(), routes).into_future());
        let engine = Engine::connect(&socket).await.unwrap();

        let running = |id: &str| SeenContainer { id: id.to_owned(), ..SeenContainer::default() };
        let both = [running("db"), running("web")];
        let one_stopped = [running("db"), SeenContainer { idle: true, ..running("web") }];

        let mut inspections = Inspections::default();
        for (listed, scope, expected) in [
            (&both[..], ScanScope::Everything, 2),
            (&both, ScanScope::Everything, 0),
            (&both, ScanScope::of("web"), 1),
            (&one_stopped, ScanScope::Containers, 1),
            (&both[..1], ScanScope::of("web"), 0),
        ] {
            inspections.follow(listed, &scope);
            let asked = ["db", "web", "db", "web"].map(|id| inspections.of(&engine, id));
            let found = futures::future::try_join_all(asked).await.unwrap();

            assert_eq!(found.iter().flatten().count(), 2 * listed.len());
            assert_eq!(REQUESTS.swap(0, Ordering::Relaxed), expected, "{scope:?}");
        }
    }
}

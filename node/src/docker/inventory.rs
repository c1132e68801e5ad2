//! Keeps the [`Inventory`] for discovery, while some network has discovery. The task runs beside the scans, so that
//! discovery never delays the start of a container.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use pontoon_rules::containers::inventory::{Description, Inventory, NetworkDescription};
use pontoon_rules::containers::seen::{Observation, SeenNetwork};
use pontoon_store::model::discovery::ListedContainer;
use pontoon_store::rt::{sleep, timeout, watch};
use tracing::debug;

use super::context::EngineSync;
use super::described::{LocalContainer, describe};
use super::engine::{Engine, EngineError};
use super::inspections::{CachedInspection, Inspections};
use super::scan::Scan;
use crate::engine::ContainerProcess;
use crate::periodic::changed;

/// Maximum number of inspections at a time. The engine answers for a starting container only after the start.
const MAX_INSPECTIONS: usize = 8;
/// Maximum time for an inspection. A container that hangs in the engine must not keep the others out of the inventory.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before a failed inspection is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The containers as far as they are described.
#[derive(Default)]
struct Descriptions {
    /// Latest description of each container, by id.
    described: BTreeMap<String, Arc<Description>>,
    /// Processes of the running containers, by the id of the container.
    processes: BTreeMap<String, Arc<ContainerProcess>>,
    /// Source of each description. A container without an entry needs a new description.
    basis: BTreeMap<String, Arc<CachedInspection>>,
    /// Containers with an inspection in progress.
    running: BTreeSet<String>,
    /// Containers whose first inspection has not ended, successfully or not.
    untried: BTreeSet<String>,
    /// The engine's ids of the endpoints whose container has got its stop signal.
    signalled: BTreeSet<String>,
}

/// Keeps the inventory whenever some network has discovery.
pub(super) async fn follow(
    sync: &EngineSync,
    engine: &Engine,
    mut scans: watch::Receiver<Scan>,
) -> Result<Infallible, EngineError> {
    loop {
        if !sync.member.view().has_discovery() {
            sync.facts.inventory.send_if_modified(|inventory| inventory.take().is_some());
            until_discovery_is(sync, true).await;
        }

        tokio::select! {
            biased;
            failure = keep(sync, engine, &mut scans) => return failure,
            () = until_discovery_is(sync, false) => {}
        }
    }
}

async fn keep(
    sync: &EngineSync,
    engine: &Engine,
    scans: &mut watch::Receiver<Scan>,
) -> Result<Infallible, EngineError> {
    let mut descriptions = Descriptions::default();
    let mut answers = FuturesUnordered::new();
    let mut networks = BTreeMap::new();
    let mut seen_networks: Option<Vec<SeenNetwork>> = None;

    loop {
        let Scan { observed, inspections, .. } = scans.borrow_and_update().clone();
        if seen_networks.is_none() {
            descriptions.untried = inspections.entries.keys().map(ToString::to_string).collect();
        }
        if seen_networks.as_ref() != Some(&observed.seen.networks) {
            networks = engine.describe_networks().await?;
            seen_networks = Some(observed.seen.networks.clone());
        }

        for id in descriptions.begin(&inspections) {
            answers.push(inspect(engine, inspections.entries[id.as_str()].clone(), id));
        }
        descriptions.note_signals(&observed);
        drop(observed);

        // A part of the containers would look like the end of the others.
        if descriptions.untried.is_empty() {
            sync.facts.processes.lock().clone_from(&descriptions.processes);
            publish(sync, descriptions.inventory(&networks));
        }

        tokio::select! {
            biased;
            Some((id, found)) = answers.next() => descriptions.end(id, found),
            _ = scans.changed() => {}
        }
    }
}

impl Descriptions {
    /// Forgets the removed containers. Returns the ids of the containers to describe now.
    fn begin(&mut self, inspections: &Inspections) -> Vec<String> {
        let present = &inspections.entries;
        self.described.retain(|id, _| present.contains_key(id.as_str()));
        self.processes.retain(|id, _| present.contains_key(id.as_str()));
        self.untried.retain(|id| present.contains_key(id.as_str()));
        self.basis.retain(|id, basis| present.get(id.as_str()).is_some_and(|now| Arc::ptr_eq(now, basis)));

        let is_due = |id: &&str| !self.basis.contains_key(*id) && !self.running.contains(*id);
        let mut due: Vec<String> = present.keys().map(|id| &**id).filter(is_due).map(str::to_owned).collect();
        // Containers that fail again and again must leave places for the first inspection of the others.
        due.sort_by_key(|id| !self.untried.contains(id));
        due.truncate(MAX_INSPECTIONS - self.running.len());

        for id in &due {
            self.running.insert(id.clone());
            self.basis.insert(id.clone(), present[id.as_str()].clone());
        }
        due
    }

    /// Records the result of an inspection. After a failure, the earlier description stays until the next attempt.
    fn end(&mut self, id: String, found: Option<LocalContainer>) {
        self.running.remove(&id);
        self.untried.remove(&id);

        let Some(LocalContainer { description, process }) = found else {
            self.basis.remove(&id);
            return;
        };

        if description.listed.is_up() {
            self.processes.insert(id.clone(), Arc::new(process));
        } else {
            self.processes.remove(&id);
        }
        self.described.insert(id, Arc::new(description));
    }

    /// Records the stop signals in a scan, because no inspection shows them. A scan loses an endpoint before the
    /// description does, and the container must not seem to run again in between.
    ///
    /// A signal counts until the run ends. No timer can end it: the API tells neither the engine's default stop timeout
    /// nor that of `docker stop --timeout`.
    fn note_signals(&mut self, observed: &Observation) {
        let attachments = self.described.values().flat_map(|container| container.attachments.values());
        let described: BTreeSet<&String> = attachments.map(|attachment| &attachment.endpoint_id).collect();

        // A scan can find the endpoint of a new run before the event that ends the signals of the previous run.
        self.signalled.retain(|endpoint| described.contains(endpoint) && !observed.inspected.contains_key(endpoint));

        let stopping = observed.inspected.iter().filter(|(_, facts)| facts.stopping);
        self.signalled.extend(stopping.map(|(endpoint, _)| endpoint.clone()));
    }

    fn inventory(&self, networks: &BTreeMap<String, NetworkDescription>) -> Inventory {
        let mut containers = self.described.clone();

        for container in containers.values_mut().filter(|container| container.listed.is_up()) {
            if container.attachments.values().any(|attachment| self.signalled.contains(&attachment.endpoint_id)) {
                ListedContainer::STOPPING.clone_into(&mut Arc::make_mut(container).listed.status);
            }
        }
        Inventory { containers, networks: networks.clone() }
    }
}

/// Inspects a container. Returns its id, and no description if the inspection must be repeated.
async fn inspect(engine: &Engine, entry: Arc<CachedInspection>, id: String) -> (String, Option<LocalContainer>) {
    match timeout(INSPECTION_TIMEOUT, entry.get(engine)).await {
        Ok(Ok(Some(found))) => return (id, Some(describe(found, engine.lacks_implicit_aliases()))),
        // The next scan ends the attempts for a removed container.
        Ok(Ok(None)) => {}
        Ok(Err(error)) => debug!(%error, "cannot read a container for discovery"),
        Err(_) => debug!(container = id, "Docker does not describe a container for discovery in time"),
    }

    sleep(RETRY_DELAY).await;
    (id, None)
}

fn publish(sync: &EngineSync, new: Inventory) {
    sync.facts.inventory.send_if_modified(|inventory| {
        let has_changed = inventory.as_deref() != Some(&new);
        if has_changed {
            *inventory = Some(Arc::new(new));
        }
        has_changed
    });
}

async fn until_discovery_is(sync: &EngineSync, is_on: bool) {
    let mut changes = sync.member.changes();
    while sync.member.view().has_discovery() != is_on {
        changed(&mut changes).await;
    }
}

#[cfg(test)]
mod tests {
    use pontoon_rules::containers::inventory::Attachment;
    use pontoon_rules::containers::seen::{Inspected, SeenContainer};

    use super::*;
    use crate::docker::engine::ScanScope;

    /// Returns a scan with the container `web`, its inspections, and the descriptions after that scan.
    fn described() -> (Observation, Inspections, Descriptions) {
        let mut observed = Observation::default();
        observed.seen.containers.push(SeenContainer { id: "web".into(), ..SeenContainer::default() });
        let mut inspections = Inspections::default();
        inspections.follow(&observed.seen.containers, &ScanScope::Everything);

        let attachment = Attachment { endpoint_id: "endpoint".into(), ..Attachment::default() };
        let description = Description {
            listed: ListedContainer { id: "web".into(), status: "running".into(), ..ListedContainer::default() },
            attachments: [("app".into(), attachment)].into(),
            ..Description::default()
        };

        let mut descriptions = Descriptions::default();
        assert_eq!(descriptions.begin(&inspections), ["web"]);
        descriptions.end("web".into(), Some(LocalContainer { description, ..LocalContainer::default() }));
        (observed, inspections, descriptions)
    }

    #[test]
    fn a_container_is_stopping_from_its_signal_to_the_end_of_its_run() {
        let (mut observed, _, mut descriptions) = described();

        let mut status_with = |stopping: Option<bool>| {
            let facts =
                stopping.map(|stopping| ("endpoint".to_owned(), Inspected { stopping, ..Inspected::default() }));
            observed.inspected = facts.into_iter().collect();
            descriptions.note_signals(&observed);
            descriptions.inventory(&BTreeMap::new()).containers["web"].listed.status.clone()
        };

        // The third scan has lost the endpoint. The last one knows that the signal was for an earlier run.
        let scans = [Some(false), Some(true), None, Some(true), Some(false)];
        assert_eq!(scans.map(&mut status_with), ["running", "stopping", "stopping", "stopping", "running"]);
    }

    #[test]
    fn a_container_is_inspected_again_after_an_event_or_a_failure_and_keeps_its_description() {
        let (observed, mut inspections, mut descriptions) = described();
        assert_eq!(descriptions.begin(&inspections), [""; 0]);
        inspections.follow(&observed.seen.containers, &ScanScope::of("web"));
        assert_eq!(descriptions.begin(&inspections), ["web"]);

        descriptions.end("web".into(), None);
        assert_eq!(descriptions.begin(&inspections), ["web"]);
        assert!(descriptions.described.contains_key("web"));

        descriptions.begin(&Inspections::default());
        assert!(descriptions.described.is_empty());
    }
}

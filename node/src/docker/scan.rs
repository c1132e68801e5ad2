//! The result of a scan of the engine: its lists, completed from the inspections.
//!
//! The scan after an event lists a *part* of the containers, and puts that part into the previous observation. Other tasks
//! should hold an observation only while they work, because the scan must otherwise copy all containers.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;

use pontoon_rules::containers::labels::values::ContainerLabels;
use pontoon_rules::containers::seen::{Inspected, Observation, SeenAttachment, SeenContainer, SeenEngine, SeenNetwork};
use pontoon_store::model::object::Labels;
use pontoon_store::rt::Instant;
use tracing::warn;

use super::engine::{Engine, EngineError, ScanScope};
use super::inspections::Inspections;
use super::listed::Inspection;

/// Result of a scan.
#[derive(Debug, Clone)]
pub(super) struct Scan {
    /// Networks and containers.
    pub(super) observed: Arc<Observation>,
    pub(super) inspections: Arc<Inspections>,
    /// Start of the latest scan of all networks and containers.
    pub(super) last_full: Instant,
    /// Runs that have begun before the scan.
    pub(super) runs: Arc<Runs>,
}

/// Number of starts of each container since the connection, by id.
pub(super) type Runs = BTreeMap<Arc<str>, u64>;

/// The containers that a scan renews.
pub(super) struct Part {
    /// The networks, and the present facts of these containers.
    pub(super) observed: Observation,
    /// Ids of these containers, also of the removed ones. `None`: all containers.
    pub(super) ids: Option<BTreeSet<String>>,
    /// The result of [`networks_with_names`] for all containers.
    needs_names: BTreeSet<String>,
}

impl Part {
    /// Returns the part with the `listed` containers of a scope. The part also gets the other containers whose facts
    /// can change without an event: those that lack an inspection, and those for which `has_signal` is true.
    pub(super) fn of(
        mut listed: Observation,
        scope: ScanScope,
        before: &Observation,
        has_signal: impl Fn(&str) -> bool,
    ) -> Self {
        let SeenEngine { networks, containers, labelled, .. } = &mut listed.seen;
        let ScanScope::Only(mut ids) = scope else {
            return Self { needs_names: networks_with_names(networks, containers.iter()), observed: listed, ids: None };
        };

        let others = Vec::from_iter(before.seen.containers.iter().filter(|old| !ids.contains(&old.id)));
        let needs_names = networks_with_names(networks, containers.iter().chain(others.iter().copied()));

        for old in others {
            let is_open = |attachment: &SeenAttachment| match before.inspected.get(&attachment.endpoint) {
                Some(facts) => facts.stopping || has_signal(&old.id),
                None => !attachment.endpoint.is_empty() && needs_names.contains(&attachment.network),
            };
            if old.attachments.iter().any(is_open) {
                ids.insert(old.id.clone());
                labelled.extend(before.seen.labelled.get(&old.id).cloned());
                containers.push(old.clone());
            }
        }
        Self { observed: listed, ids: Some(ids), needs_names }
    }

    /// Puts the part into the previous observation. `copies`: the engine's ids of the cluster's networks.
    pub(super) fn put_into(self, whole: &mut Arc<Observation>, copies: BTreeSet<String>) {
        let Self { observed: mut part, ids, .. } = self;
        let Some(ids) = ids else {
            part.seen = part.seen.after(&whole.seen, copies);
            *whole = Arc::new(part);
            return;
        };

        let Observation { seen, inspected, .. } = Arc::make_mut(whole);
        for old in seen.containers.extract_if(.., |old| ids.contains(&old.id)) {
            seen.labelled.remove(&old.id);
            for attachment in &old.attachments {
                inspected.remove(&attachment.endpoint);
            }
        }

        inspected.extend(part.inspected);
        seen.containers.splice(..0, part.seen.containers);
        seen.labelled.extend(part.seen.labelled);
        seen.unanswered = part.seen.unanswered;

        let before = SeenEngine { past: mem::take(&mut seen.past), ..SeenEngine::default() };
        *seen = mem::take(seen).after(&before, copies);
    }
}

/// Adds the facts that the engine's list lacks, on all networks of Pontoon's containers. Only a new endpoint and a renamed
/// container need an inspection. `reported` returns the labels that the cluster has for a container.
pub(super) async fn complete(
    part: &mut Part,
    before: &Observation,
    engine: &Engine,
    inspections: &Inspections,
    reported: impl Fn(&str) -> Labels,
) {
    let Part { observed: Observation { seen, inspected, .. }, ids, needs_names } = part;
    let is_in_part = |old: &&SeenContainer| ids.as_ref().is_none_or(|ids| ids.contains(&old.id));
    let earlier = Vec::from_iter(before.seen.containers.iter().filter(is_in_part));
    let known = attachments(&earlier);
    let known_ports: BTreeMap<_, _> = earlier.iter().map(|old| (&old.id, &old.service.ports)).collect();

    for container in &mut seen.containers {
        // One attempt serves all endpoints of a container. `Some(None)`: the attempt has failed.
        let mut inspection = None;

        for attachment in container.attachments.iter_mut().filter(|attachment| !attachment.endpoint.is_empty()) {
            let key = AttachmentKey { container: &container.name, endpoint: &attachment.endpoint };
            let facts = if let Some(earlier) = known.get(&key)
                && let Some(facts) = before.inspected.get(&attachment.endpoint)
            {
                attachment.aliases.clone_from(&earlier.aliases);
                attachment.links.clone_from(&earlier.links);
                Some(facts.clone())
            } else if needs_names.contains(&attachment.network) {
                if inspection.is_none() {
                    inspection = Some(inspect(engine, inspections, &container.id, || reported(&container.id)).await);
                }
                let found = inspection.as_ref().and_then(Option::as_ref);
                found.and_then(|(found, labels)| {
                    Some(Inspected { labels: labels.clone(), ..found.complete(attachment)? })
                })
            } else {
                continue;
            };

            if let Some(facts) = facts {
                inspected.insert(attachment.endpoint.clone(), facts);
            } else {
                seen.unanswered.insert(attachment.endpoint.clone());
            }
        }

        // The engine lists no ports for a container that has only internal networks.
        if container.service.ports.is_empty() {
            container.service.ports = match inspection.flatten() {
                Some((found, _)) => found.exposed_ports(),
                None => known_ports.get(&container.id).copied().cloned().unwrap_or_default(),
            };
        }
    }
}

/// Returns a container's inspection, and its labels that count. A failure does not end the scan, because the container's
/// network matters more than its names.
async fn inspect<'a>(
    engine: &Engine,
    inspections: &'a Inspections,
    container: &str,
    reported: impl Fn() -> Labels,
) -> Option<(&'a Inspection, Arc<ContainerLabels>)> {
    let log_failure = |error: &EngineError| warn!(container, %error, "cannot read the other names of a container");

    let found = inspections.of(engine, container).await.inspect_err(log_failure).ok()??;
    let labels = engine.labels_of(found, reported).await.inspect_err(log_failure).ok()?;
    Some((found, labels))
}

/// Returns the ids of the networks whose names matter: all networks of the containers on Pontoon's networks.
fn networks_with_names<'a>(
    networks: &[SeenNetwork],
    containers: impl Iterator<Item = &'a SeenContainer>,
) -> BTreeSet<String> {
    let ours: BTreeSet<&str> =
        networks.iter().filter(|network| network.ours).map(|network| network.id.as_str()).collect();
    let is_ours =
        |attachment: &SeenAttachment| !attachment.endpoint.is_empty() && ours.contains(attachment.network.as_str());
    let clients = containers.filter(|container| container.attachments.iter().any(is_ours));

    // A set of references first, so that each id is cloned only once.
    let mut networks = BTreeSet::new();
    networks.extend(clients.flat_map(|container| &container.attachments).map(|attachment| &attachment.network));
    networks.into_iter().cloned().collect()
}

/// Identity of an attachment from scan to scan. The key has the name, so that a renamed container is inspected again.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct AttachmentKey<'a> {
    /// Name of the container.
    container: &'a str,
    /// The engine's id of the endpoint.
    endpoint: &'a str,
}

/// Returns the attachments of containers.
fn attachments<'a>(containers: &[&'a SeenContainer]) -> BTreeMap<AttachmentKey<'a>, &'a SeenAttachment> {
    let entries = containers.iter().flat_map(|&container| {
        container.attachments.iter().map(move |attachment| {
            (AttachmentKey { container: &container.name, endpoint: &attachment.endpoint }, attachment)
        })
    });
    entries.collect()
}

#[cfg(test)]
mod tests;

//! Labels in the cluster's state: each node reports the labels that the cluster needs as workloads.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::level::BLOCKS;
use pontoon_model::object::{Endpoint, Labels, Network};
use pontoon_model::policy::PolicyMode;
use pontoon_model::service::VirtualService;
use pontoon_model::state::State;
use pontoon_model::workload::Workload;

use super::details::Details;
use super::facts::RunningContainer;
use super::former::PEER_LABEL;
use super::labels::comments::SWALLOWED_LABEL;
use super::labels::keys::{ALLOW_LABEL, PREFIX, SERVICE_LABEL};
use super::labels::meaning::check_level;
use super::labels::values::ContainerLabels;
use super::labels::{allow, limits};
use super::published::LOST_LABEL;
use super::single::{Earlier, FirstSeen};
use super::volumes::DATA_LABEL;
use super::{compose, projects, single};
use crate::cluster::notice::Notice;
#[doc(hidden)]
pub use crate::compat::local_names::reports;
#[doc(hidden)]
pub use crate::compat::texts::workload_changes as changes;

/// Returns the containers with labels: running containers first, then the oldest first.
pub(crate) fn labelled(state: &State) -> Vec<(&Endpoint, &Labels)> {
    let endpoints = state.workloads.keys().filter_map(|(_, id)| state.endpoints.get(id));
    let mut all: Vec<_> =
        endpoints.filter_map(|endpoint| Some((endpoint, &state.workload(endpoint)?.labels))).collect();

    all.sort_by_key(|(endpoint, _)| (!endpoint.is_up(), endpoint.created, endpoint.id));
    all
}

/// Returns all endpoints of an endpoint's container, the given endpoint first.
pub(crate) fn on_all_networks<'a>(state: &'a State, endpoint: &'a Endpoint) -> impl Iterator<Item = &'a Endpoint> {
    let in_sandbox =
        endpoint.sandbox().into_iter().flat_map(|sandbox| state.endpoints_of_sandbox(endpoint.node, &sandbox.key));
    [endpoint].into_iter().chain(in_sandbox.filter(|other| other.id != endpoint.id))
}

/// Names a container and its node in a message.
pub(crate) fn describe(state: &State, endpoint: &Endpoint) -> String {
    format!("container {} on node {}", endpoint.name, state.nodes.get(&endpoint.node).map_or("?", |node| &node.name))
}

/// Returns the workloads that differ from the rows of node `me`, and notes about labels without effect.
#[doc(hidden)]
pub fn changes_and_notices(state: &State, me: NodeId, details: &Details) -> (Vec<Workload>, BTreeSet<Notice>) {
    changes_among(state, me, details.endpoints().map(|endpoint| (&endpoint.engine_id, &endpoint.container)))
}

/// Returns whether a running container has labels that count without any selector.
pub fn has_own_labels(details: &Details) -> bool {
    details.endpoints().map(|endpoint| &endpoint.container.labels).any(|labels| {
        !labels.inherited.is_empty()
            || projects::naming_folder(&labels.effective).is_some()
            || ContainerLabels::concern_pontoon(&labels.effective)
            || [DATA_LABEL, SWALLOWED_LABEL, compose::HOOK].iter().any(|key| labels.effective.contains_key(*key))
    })
}

/// Returns the [`changes_and_notices`] for some containers, each with the engine's id of its endpoint.
pub(crate) fn changes_among<'a>(
    state: &State,
    me: NodeId,
    running: impl Iterator<Item = (&'a String, &'a RunningContainer)>,
) -> (Vec<Workload>, BTreeSet<Notice>) {
    let used = used_keys(state);
    let mut reports = Vec::new();
    let mut notes = BTreeSet::new();

    for (engine_id, container) in running {
        let is_known = |endpoint: &&Endpoint| endpoint.container_id.as_ref() == Some(&container.id);
        let Some(endpoint) = state.endpoint_of_engine(me, engine_id).filter(is_known) else { continue };

        // Podman tells the mounts of each container only after its start.
        let had_data = state.workload(endpoint).is_some_and(|known| known.labels.contains_key(DATA_LABEL));
        let first_seen = if endpoint.runtime.is_some() && !had_data { FirstSeen::AtStart } else { FirstSeen::Running };

        let used_keys = used.get(&endpoint.network);
        let workload = workload_with_notes(state, endpoint, container, used_keys, first_seen, &mut notes);
        let has_changed = match state.workloads.get(&(endpoint.network, endpoint.id)) {
            Some(reported) => *reported != workload,
            None => !workload.is_empty(),
        };
        if has_changed {
            reports.push(workload);
        }
    }
    (reports, notes)
}

/// Returns the workload of a container that starts on an endpoint.
pub fn workload_of(state: &State, endpoint: &Endpoint, container: &RunningContainer) -> Workload {
    let used = used_keys(state);
    workload_with_notes(
        state,
        endpoint,
        container,
        used.get(&endpoint.network),
        FirstSeen::AtStart,
        &mut BTreeSet::new(),
    )
}

/// Returns the workload of a container, and adds the notes about its labels without effect.
fn workload_with_notes(
    state: &State,
    endpoint: &Endpoint,
    container: &RunningContainer,
    used_keys: Option<&BTreeSet<String>>,
    first_seen: FirstSeen,
    notes: &mut BTreeSet<Notice>,
) -> Workload {
    let RunningContainer { id, name, aliases, stopping, .. } = container;
    let earlier = Earlier { reported: state.workload(endpoint), first_seen };
    let needed = reported_labels(state, endpoint.network, container, earlier, used_keys, notes);

    // Other hosts need to know of the stop signal only for a backend.
    let selects = |service: &VirtualService| service.selector.matches(name, aliases, &needed);
    let stopping = *stopping && state.services_of(endpoint.network).any(selects);

    Workload { container_id: Some(id.clone()), ..Workload::of(endpoint, needed, stopping) }
}

/// Returns the labels for the workload of a container that has no endpoint yet.
#[doc(hidden)]
pub fn first_labels(state: &State, network: NetworkId, container: &RunningContainer) -> Labels {
    let used = used_keys(state);
    reported_labels(state, network, container, Earlier::default(), used.get(&network), &mut BTreeSet::new())
}

/// Returns the labels for the workload of a container, and adds the notes about its labels without effect.
fn reported_labels(
    state: &State,
    network: NetworkId,
    container: &RunningContainer,
    earlier: Earlier<'_>,
    used_keys: Option<&BTreeSet<String>>,
    notes: &mut BTreeSet<Notice>,
) -> Labels {
    let RunningContainer { name, labels, .. } = container;
    for key in &labels.inherited {
        notes.insert(Notice::new(
            format!("label {key:?} of container {name} declares nothing, because it may come from the image"),
            "remove the label from the image, or give the container another or an empty value",
        ));
    }

    let mut needed = needed_labels(&labels.effective, used_keys);
    let folder = state.networks.get(&network).and_then(|network| projects::folder_digest(&labels.effective, network));
    needed.extend(folder.map(|digest| (projects::FOLDER_LABEL.to_owned(), digest)));

    // Only daemons with a table write these labels.
    if state.has_level(BLOCKS) {
        let network_id = network;
        let network = state.networks.get(&network).map_or("", |network| &network.name);
        single::add_role(&mut needed, container, network, earlier);
        keep_marks(state, network_id, &container.id, &mut needed);
    }

    notes.extend(limits::cut_to_fit(state, name, &mut needed));
    if let Err(refused) = check_level(state, name, &needed) {
        notes.insert(Notice::new(format!("{refused}, so no label of the container counts"), &refused.hint));
        needed.clear();
    }
    needed
}

/// Adds the labels in which the host has recorded a container's past. A restart can give the container another endpoint.
fn keep_marks(state: &State, network: NetworkId, container_id: &str, needed: &mut Labels) {
    let own = state.endpoints_of_container(network, container_id).filter_map(|own| state.workload(own));

    for workload in own.filter(|workload| workload.container_id.as_deref() == Some(container_id)) {
        copy_label(&workload.labels, needed, PEER_LABEL);
        copy_label(&workload.labels, needed, LOST_LABEL);
    }
}

/// Returns the keys of the labels that the selectors on each network use.
fn used_keys(state: &State) -> BTreeMap<NetworkId, BTreeSet<String>> {
    let mut used = BTreeMap::<_, BTreeSet<_>>::new();

    for service in state.services.values() {
        used.entry(service.network).or_default().extend(service.selector.keys().map(str::to_owned));
    }
    for movable in state.movables.values() {
        used.entry(movable.network).or_default().extend(movable.selector.keys().map(str::to_owned));
    }
    for rule in state.rules.values() {
        used.entry(rule.network).or_default().extend(rule.from.keys().chain(rule.to.keys()).map(str::to_owned));
    }

    // A job of Compose can end before the engine reports its labels, and a suggested rule must select its service.
    let has_rules = |network: &&Network| network.is_policed() || network.egress_mode() != PolicyMode::Off;
    for network in state.networks.values().filter(has_rules) {
        used.entry(network.id).or_default().insert(compose::ONE_OFF.to_owned());
    }

    // Replicas have the same label, and the set lets that label be parsed once.
    let allow_labels: BTreeSet<_> = state
        .workloads
        .values()
        .filter_map(|workload| Some((workload.network, workload.labels.get(ALLOW_LABEL)?)))
        .collect();
    for (network, text) in allow_labels {
        for rule in allow::parse(text).flatten() {
            used.entry(network).or_default().extend(rule.clients.keys().map(str::to_owned));
        }
    }
    used
}

/// Returns the labels of a container that the cluster needs: Pontoon's own, the labels with the keys that selectors
/// use, and some labels of Compose.
fn needed_labels(all: &Labels, used_keys: Option<&BTreeSet<String>>) -> Labels {
    let is_needed = |key: &str| key.starts_with(PREFIX) || used_keys.is_some_and(|keys| keys.contains(key));
    let mut needed: Labels =
        all.iter().filter(|(key, _)| is_needed(key)).map(|(key, value)| (key.clone(), value.clone())).collect();
    copy_label(all, &mut needed, SWALLOWED_LABEL);

    // Other hosts must tell the projects of a service apart.
    if needed.contains_key(SERVICE_LABEL) {
        copy_label(all, &mut needed, compose::PROJECT);
    }

    // Other hosts must tell a job from a backend.
    if !needed.is_empty() && compose::is_one_off(all) {
        copy_label(all, &mut needed, compose::ONE_OFF);
        copy_label(all, &mut needed, compose::SERVICE);
    }
    // A hook has the aliases of its service, so its mark counts also without any other label.
    if compose::is_hook(all) {
        copy_label(all, &mut needed, compose::HOOK);
        copy_label(all, &mut needed, compose::SERVICE);
    }
    needed
}

fn copy_label(from: &Labels, to: &mut Labels, key: &str) {
    if let Some(value) = from.get(key) {
        to.insert(key.to_owned(), value.clone());
    }
}

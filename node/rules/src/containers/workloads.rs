//! Labels in the cluster's state: each node reports the labels that the cluster needs as workloads.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::object::{Endpoint, Labels};
use pontoon_model::state::State;
use pontoon_model::virtual_service::VirtualService;
use pontoon_model::workload::Workload;

use super::compose;
use super::facts::RunningContainer;
use super::labels::keys::{ALLOW_LABEL, PREFIX, SERVICE_LABEL};
use super::labels::meaning::check_level;
use super::labels::{allow, limits};

/// Returns the containers with labels: running containers first, then the oldest first.
pub(crate) fn labelled(state: &State) -> Vec<(&Endpoint, &Labels)> {
    let endpoints = state.workloads.keys().filter_map(|(_, id)| state.endpoints.get(id));
    let mut all: Vec<_> =
        endpoints.filter_map(|endpoint| Some((endpoint, &state.workload(endpoint)?.labels))).collect();
    all.sort_by_key(|(endpoint, _)| (!endpoint.is_up(), endpoint.created, endpoint.id));
    all
}

/// Returns all endpoints of an endpoint's container.
pub(crate) fn on_all_networks<'a>(state: &'a State, endpoint: &'a Endpoint) -> impl Iterator<Item = &'a Endpoint> {
    let all =
        endpoint.sandbox().into_iter().flat_map(|sandbox| state.endpoints_of_sandbox(endpoint.node, &sandbox.key));
    [endpoint].into_iter().chain(all.filter(|other| other.id != endpoint.id))
}

pub(crate) fn describe(state: &State, endpoint: &Endpoint) -> String {
    format!("container {} on node {}", endpoint.name, state.nodes.get(&endpoint.node).map_or("?", |node| &node.name))
}

/// Returns the workloads that node `me` must report, and notes about labels without effect.
pub fn reports(
    state: &State,
    me: NodeId,
    running: &BTreeMap<String, RunningContainer>,
) -> (Vec<Workload>, BTreeSet<String>) {
    let (used, mut reports, mut notes) = (used_keys(state), Vec::new(), BTreeSet::new());
    for (engine_id, RunningContainer { id, name, aliases, labels, stopping, .. }) in running {
        let is_known = |endpoint: &&Endpoint| endpoint.container_id.as_ref() == Some(id);
        let Some(endpoint) = state.endpoint_of_engine(me, engine_id).filter(is_known) else { continue };
        notes.extend(labels.inherited.iter().map(|key| {
            format!(
                "label {key:?} of container {name} declares nothing, because it may come from the image: remove the \
                 label from the image, or give the container another or an empty value"
            )
        }));
        let is_needed =
            |key: &str| key.starts_with(PREFIX) || used.get(&endpoint.network).is_some_and(|keys| keys.contains(key));
        let needed = labels.effective.iter().filter(|(key, _)| is_needed(key));
        let mut needed: Labels = needed.map(|(key, value)| (key.clone(), value.clone())).collect();
        add_compose_labels(&mut needed, &labels.effective);
        notes.extend(limits::cut_to_fit(name, &mut needed));
        if let Err(refused) = check_level(state, name, &needed) {
            notes.insert(format!("{refused}, so no label of the container counts; {}", refused.hint));
            needed.clear();
        }
        let selects = |service: &VirtualService| service.selector.matches(name, aliases, &needed);
        let stopping = *stopping && state.services_of(endpoint.network).any(selects);
        let workload = Workload::of(endpoint, needed, stopping);
        if state.workloads.get(&(endpoint.network, endpoint.id)).map_or(!workload.is_empty(), |old| *old != workload) {
            reports.push(workload);
        }
    }
    (reports, notes)
}

/// Returns the keys of the labels that the selectors on each network use.
fn used_keys(state: &State) -> BTreeMap<NetworkId, BTreeSet<String>> {
    let mut used = BTreeMap::<_, BTreeSet<_>>::new();
    let mut add = |network, keys: &mut dyn Iterator<Item = &str>| {
        used.entry(network).or_default().extend(keys.map(str::to_owned))
    };
    state.services.values().for_each(|service| add(service.network, &mut service.selector.keys()));
    state.movables.values().for_each(|movable| add(movable.network, &mut movable.selector.keys()));
    state.rules.values().for_each(|rule| add(rule.network, &mut rule.from.keys().chain(rule.to.keys())));
    let labels = state.workloads.values().filter_map(|of| Some((of.network, of.labels.get(ALLOW_LABEL)?)));
    for (network, text) in labels.collect::<BTreeSet<_>>() {
        allow::parse(text).flatten().for_each(|(clients, _)| add(network, &mut clients.keys()));
    }
    used
}

/// Adds the labels by which other hosts tell the projects of a service apart, and a job from a backend.
fn add_compose_labels(needed: &mut Labels, all: &Labels) {
    let project = needed.contains_key(SERVICE_LABEL).then_some(compose::PROJECT);
    let one_off = (!needed.is_empty() && compose::is_one_off(all)).then_some([compose::ONE_OFF, compose::SERVICE]);

    for key in project.into_iter().chain(one_off.into_iter().flatten()) {
        needed.extend(all.get(key).map(|value| (key.to_owned(), value.clone())));
    }
}

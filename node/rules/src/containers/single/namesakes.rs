//! Containers with the label that share a name, but are no rivals. Each may have clients of its own, so none can wait.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::id::NetworkId;
use pontoon_model::object::Endpoint;
use pontoon_model::state::State;

use super::reasons::node_name;
use super::rival::{Rival, guarded, waits};
use crate::cluster::notice::Notice;
use crate::containers::labels::keys::SINGLE_LABEL;

/// Cure for a name that leads to several containers with the label.
pub(crate) const SHARED_NAME_CURE: &str = "for copies of one database, use one project name and one service name, so \
    that only one copy serves; for different databases, rename a service, or take it off this network";

/// Returns a warning for each name that leads to several containers with the label.
pub fn shared_names(state: &State) -> BTreeSet<Notice> {
    let mut networks = BTreeMap::<NetworkId, Vec<&Endpoint>>::new();
    for endpoint in guarded(state).filter(|endpoint| serves(state, endpoint)) {
        networks.entry(endpoint.network).or_default().push(endpoint);
    }

    let shared = networks.into_values().flat_map(|serving| by_name(state, &serving));
    shared.map(|(name, sharing)| Notice::new(evidence(state, &name, &sharing), SHARED_NAME_CURE)).collect()
}

/// Returns the evidence that a server shares a name on its network with another container with the label.
pub(crate) fn shared_name_of(state: &State, server: &Endpoint, name: &str) -> Option<String> {
    if !serves(state, server) {
        return None;
    }

    let serving: Vec<&Endpoint> = state.endpoints_of_network(server.network).filter(|own| serves(state, own)).collect();
    let network = &state.networks.get(&server.network)?.name;
    let name = name.strip_suffix(&format!(".{}", network.to_ascii_lowercase())).unwrap_or(name);

    Some(evidence(state, name, by_name(state, &serving).get(name)?))
}

/// The container of an older daemon has a warning of its own. Without the label, members of a cluster share an alias.
fn serves(state: &State, endpoint: &Endpoint) -> bool {
    let is_labelled = |own: Rival| !own.role.is_implied && !own.role.is_unmanaged();
    endpoint.is_up() && Rival::of(state, endpoint).is_some_and(is_labelled) && !waits(state, endpoint)
}

/// Returns the names that lead to several of these containers of one network.
fn by_name<'a>(state: &State, serving: &[&'a Endpoint]) -> BTreeMap<String, Vec<&'a Endpoint>> {
    let mut names = BTreeMap::<String, Vec<&Endpoint>>::new();

    for &endpoint in serving {
        let Some(workload) = state.workload(endpoint) else { continue };
        let services = state.services_of(endpoint.network);
        let selecting =
            services.filter(|service| service.selector.matches(&endpoint.name, &endpoint.aliases, &workload.labels));

        let own: BTreeSet<String> = endpoint.called().chain(selecting.map(|service| service.name.clone())).collect();
        for name in own {
            names.entry(name).or_default().push(endpoint);
        }
    }

    names.retain(|_, sharing| sharing.len() > 1);
    names
}

fn evidence(state: &State, name: &str, sharing: &[&Endpoint]) -> String {
    let network = sharing.first().and_then(|first| state.networks.get(&first.network)).map_or("?", |found| &found.name);
    let containers: BTreeSet<String> =
        sharing.iter().map(|own| format!("{} on {}", own.name, node_name(state, own.node))).collect();

    format!(
        "the name {name} on network {network} leads to {}, although each has the label {SINGLE_LABEL}, so a client of \
         this name writes to different data",
        Vec::from_iter(containers).join(" and ")
    )
}

//! Containers without Docker's resolver, in which the daemon catches the queries to port 53.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::id::{EndpointId, NodeId};
use pontoon_model::object::{Endpoint, Sandbox};
use pontoon_model::policy::PolicyMode;
use pontoon_model::state::State;
use pontoon_proto::PODMAN_DOMAIN;
use pontoon_proto::value::switch;

use crate::containers::labels::keys::DNS_LABEL;
use crate::containers::workloads::on_all_networks;

/// A container whose queries the daemon catches.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CaughtClient {
    /// Name of the container.
    pub name: String,
    /// Namespace of the container.
    pub sandbox: Sandbox,
    /// Endpoints in the namespace.
    pub endpoints: BTreeSet<EndpointId>,
    /// True if all networks are internal. The container may then lack a route to its name servers.
    pub is_internal: bool,
}

/// Returns the containers of node `me` whose queries the daemon catches, by the key of their namespace.
pub fn caught_clients(state: &State, me: NodeId, ended: &BTreeSet<EndpointId>) -> BTreeMap<String, CaughtClient> {
    let runs = |endpoint: &&Endpoint| endpoint.is_up() && !ended.contains(&endpoint.id);
    let is_internal = |own: &Endpoint| state.networks.get(&own.network).is_some_and(|network| network.internal);
    let mut clients = BTreeMap::new();

    // The search for a container's other networks is dear, and most hosts have no caught container.
    if !state.endpoints_of_node(me).any(|own| asks_for_catch(state, own)) {
        return clients;
    }

    for endpoint in state.endpoints_of_node(me).filter(runs).filter(|own| is_caught(state, own)) {
        let Some(sandbox) = endpoint.sandbox() else { continue };
        let all = || on_all_networks(state, endpoint).filter(runs);

        clients.entry(sandbox.key.clone()).or_insert_with(|| CaughtClient {
            name: endpoint.name.clone(),
            sandbox: sandbox.clone(),
            endpoints: all().map(|own| own.id).collect(),
            is_internal: all().all(is_internal),
        });
    }
    clients
}

/// Returns whether the daemon answers the DNS queries of an endpoint's container.
pub fn gets_names(state: &State, endpoint: &Endpoint) -> bool {
    endpoint.is_of_docker() || is_caught(state, endpoint)
}

/// Returns whether the daemon catches the queries. A label on one network counts for all networks, and `false` wins.
fn is_caught(state: &State, endpoint: &Endpoint) -> bool {
    let all = || on_all_networks(state, endpoint);
    let by_default = || endpoint.runtime.is_some() || all().any(|own| is_restricted(state, own));

    // The queries of a host are not a container's, also if the host has a link to a restricted network.
    let lacks_resolver = !endpoint.is_of_docker() && !endpoint.is_host();
    lacks_resolver && all().filter_map(|own| wish(state, own)).min().unwrap_or_else(by_default)
}

/// Returns whether an endpoint by itself gives a reason to catch the queries of its container.
fn asks_for_catch(state: &State, endpoint: &Endpoint) -> bool {
    endpoint.runtime.is_some() || is_restricted(state, endpoint) || wish(state, endpoint) == Some(true)
}

/// Returns the value of the label [`DNS_LABEL`].
fn wish(state: &State, endpoint: &Endpoint) -> Option<bool> {
    switch(state.workload(endpoint)?.labels.get(DNS_LABEL)?).ok()
}

/// Returns whether an endpoint's network has egress rules. A rule with a name needs the queries.
fn is_restricted(state: &State, endpoint: &Endpoint) -> bool {
    state.networks.get(&endpoint.network).is_some_and(|on| on.egress_mode() != PolicyMode::Off)
}

/// Returns the part of a name before [`PODMAN_DOMAIN`]. `name` is in lower case, without a final dot.
pub fn without_search_domain(name: &str) -> Option<&str> {
    name.strip_suffix(PODMAN_DOMAIN)?.strip_suffix('.')
}

#[cfg(test)]
mod tests {
    use pontoon_model::owner::Runtime;
    use pontoon_model::workload::Workload;

    use super::*;
    use crate::features::dns::placed;
    use crate::tests::{ME, endpoint, network, state};

    #[test]
    fn the_owner_and_the_label_decide_whose_queries_are_caught() {
        let net = network(1, false, false);
        let attached = endpoint(1, &net, 1, 1, None);
        let docker = Endpoint { engine_id: Some("e1".to_owned()), ..attached.clone() };
        let podman = Endpoint { runtime: Some(Runtime::Podman), ..docker.clone() };

        for (own, label, expected) in [
            (&attached, None, false),
            (&attached, Some("true"), true),
            (&attached, Some("maybe"), false),
            (&docker, Some("true"), false),
            (&podman, None, true),
            (&podman, Some("false"), false),
        ] {
            let mut state = state(vec![net.clone()], vec![own.clone()]);
            let labels = label.map(|value| (DNS_LABEL.to_owned(), value.to_owned())).into_iter().collect();
            state.workloads.insert((net.id, own.id), Workload::of(own, labels, false));

            assert_eq!(!caught_clients(&state, ME, &[].into()).is_empty(), expected, "{} {label:?}", own.owner_name());
            assert!(caught_clients(&state, ME, &[own.id].into()).is_empty());
            assert_eq!(!placed(&state, ME).is_empty(), own == &docker);
            assert_eq!(gets_names(&state, own), expected || own == &docker);
        }
    }

    #[test]
    fn the_queries_of_an_attached_container_are_caught_under_egress_rules() {
        let mut net = network(1, false, false);
        net.labels.insert(PolicyMode::EGRESS_LABEL.into(), "audit".into());

        let state = state(vec![net.clone()], vec![endpoint(1, &net, 1, 1, None)]);
        assert_eq!(caught_clients(&state, ME, &[].into()).len(), 1);
    }

    #[test]
    fn only_whole_labels_form_the_search_domain() {
        let names = ["db.app.dns.podman", "dns.podman", "mydns.podman", "db"];
        assert_eq!(names.map(without_search_domain), [Some("db.app"), None, None, None]);
    }
}

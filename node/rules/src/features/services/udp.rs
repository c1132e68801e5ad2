//! The backends of published UDP ports, which need rules for their addresses.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::id::{EndpointId, NodeId};
use pontoon_model::object::Sandbox;
use pontoon_model::port::Protocol;
use pontoon_model::service::VirtualService;
use pontoon_model::state::State;

use crate::containers::candidates::{Backend, Candidates};
use crate::containers::facts::ContainerFacts;

/// Returns the running containers of node `me` to which a published UDP port leads.
pub fn udp_backends(state: &State, me: NodeId, facts: &ContainerFacts) -> BTreeMap<EndpointId, Sandbox> {
    let mut found = BTreeMap::new();
    let mut candidates_by_network = BTreeMap::new();

    let has_udp =
        |service: &&VirtualService| service.published.iter().any(|published| published.port.protocol == Protocol::Udp);
    for service in state.services.values().filter(has_udp) {
        let running_here =
            state.containers_of_network(service.network).filter(|endpoint| endpoint.node == me && endpoint.is_up());
        let candidates = candidates_by_network
            .entry(service.network)
            .or_insert_with(|| Candidates::among(state, running_here, facts, &BTreeSet::new()));

        for Backend { endpoint, .. } in candidates.backends(service) {
            if let Some(sandbox) = endpoint.sandbox() {
                found.insert(endpoint.id, sandbox.clone());
            }
        }
    }
    found
}

//! The backends of published UDP ports, which need rules for their addresses.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::id::{EndpointId, NodeId};
use pontoon_model::object::Sandbox;
use pontoon_model::service::Protocol;
use pontoon_model::state::State;
use pontoon_model::virtual_service::VirtualService;

use crate::containers::candidates::{Backend, Candidates};
use crate::containers::facts::ServiceFacts;

/// Returns the running containers of node `me` to which a published UDP port leads.
pub fn udp_backends(state: &State, me: NodeId, facts: &ServiceFacts) -> BTreeMap<EndpointId, Sandbox> {
    let mut found = BTreeMap::new();
    let mut candidates = BTreeMap::new();

    let has_udp = |service: &&VirtualService| service.published.iter().any(|of| of.port.protocol == Protocol::Udp);
    for service in state.services.values().filter(has_udp) {
        let own = state.containers_of_network(service.network).filter(|own| own.node == me && own.is_up());
        let own =
            candidates.entry(service.network).or_insert_with(|| Candidates::among(state, own, facts, &BTreeSet::new()));

        for Backend { endpoint, .. } in own.backends(service) {
            found.extend(endpoint.sandbox().map(|sandbox| (endpoint.id, sandbox.clone())));
        }
    }
    found
}

//! Endpoints and networks that have interfaces on a node.

use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::object::{Endpoint, Network};
use pontoon_model::state::State;

/// Returns the endpoints of a node that have an interface: running containers, and the next spare on each of their
/// networks.
pub(crate) fn with_interface(state: &State, node: NodeId) -> impl Iterator<Item = &Endpoint> {
    let (running, mut spares): (Vec<_>, Vec<_>) = state.endpoints_of_node(node).partition(|endpoint| endpoint.is_up());

    // The sort is stable, so the next spare of each network stays.
    spares.retain(|endpoint| endpoint.is_spare());
    spares.sort_by_key(|spare| spare.network);
    spares.dedup_by_key(|spare| spare.network);

    let is_local = |network: NetworkId| running.iter().any(|endpoint| endpoint.network == network);
    spares.retain(|spare| is_local(spare.network) && has_port(state, spare.network, node));
    running.into_iter().chain(spares)
}

/// Returns the networks on which a node has an interface of a container.
pub(crate) fn local_networks(state: &State, node: NodeId) -> impl Iterator<Item = &Network> {
    let is_local = move |network: &NetworkId| state.endpoints_of_node_on(node, *network).any(Endpoint::is_up);
    state.networks_of_node(node).into_iter().filter(is_local).filter_map(|id| state.networks.get(&id))
}

/// Returns the node of each running container on the networks of a node.
pub(crate) fn sharing_nodes(state: &State, node: NodeId) -> impl Iterator<Item = NodeId> {
    let endpoints = local_networks(state, node).flat_map(|network| state.endpoints_of_network(network.id));
    endpoints.filter(|endpoint| endpoint.is_up()).map(|endpoint| endpoint.node)
}

/// Maximum number of running containers of one network on one host. A bridge has 1,023 ports (`BR_PORT_BITS` of
/// net/bridge/br_private.h), and the VXLAN device needs one.
pub const MAX_PORTS: usize = 1_022;

/// Returns whether the bridge of a network on a node has a port for one more container.
pub fn has_port(state: &State, network: NetworkId, node: NodeId) -> bool {
    state.endpoints_of_node_on(node, network).filter(|endpoint| endpoint.is_up()).count() < MAX_PORTS
}

#[cfg(test)]
mod tests {
    use pontoon_model::object::EndpointState::{Active, Spare, Stopped};

    use super::*;
    use crate::fixtures::{self, ME};

    #[test]
    fn only_the_next_spare_beside_a_running_container_has_an_interface() {
        let [used, idle] = [1, 2].map(|id| fixtures::network(id, false, false));
        let rows = [(1, &used, Stopped), (2, &used, Active), (3, &used, Spare), (4, &used, Spare), (5, &idle, Spare)];
        let endpoints = rows.map(|(id, on, state)| Endpoint { state, ..fixtures::endpoint(id, on, ME.0, id, None) });
        let state = fixtures::state(vec![used.clone(), idle], endpoints.into());

        assert_eq!(Vec::from_iter(with_interface(&state, ME).map(|endpoint| endpoint.id.0)), [2, 3]);
        assert_eq!(Vec::from_iter(local_networks(&state, ME)), [&used]);
    }
}

//! The ids that tools get. Tools expect 64 hexadecimal digits, and take two objects with one id for one object.

use std::borrow::Cow;

use pontoon_model::discovery::derived_id;
use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::object::Endpoint;
use pontoon_model::owner::Runtime;
use pontoon_model::state::State;

use crate::containers::inventory::{Inventory, NetworkDescription};

/// Returns the id of an endpoint's container in the inventory and in a view. An id of CNI is a text such as
/// `default-web`, which several hosts can have.
pub(crate) fn container_id(endpoint: &Endpoint) -> Option<Cow<'_, str>> {
    let id = endpoint.container_id.as_deref()?;

    Some(match endpoint.runtime {
        Some(Runtime::Cni) => derived_id(&format!("container {} {id}", endpoint.node)).into(),
        _ => id.into(),
    })
}

/// Returns the id of a network on a host whose Docker does not describe the network.
pub(super) fn derived_network_id(network: NetworkId) -> String {
    derived_id(&format!("network {network}"))
}

/// Returns a network of the cluster as the inventory of the node `me` has it: with Docker's id, or with a derived id.
pub(super) fn in_inventory<'a>(
    state: &State,
    me: NodeId,
    inventory: &'a Inventory,
    network: NetworkId,
) -> Option<&'a NetworkDescription> {
    let in_docker = state.engine_networks.get(&(network, me)).and_then(|copy| inventory.networks.get(&copy.id));
    in_docker.or_else(|| inventory.networks.get(&derived_network_id(network)))
}

//! Networks that several engines create at the same time, as in a deployment on all hosts at once.
//!
//! The engine tells the name of a network only after the creation, when the network already has a subnet of its own. If
//! the cluster has a network with this name and fitting settings, the engine's network becomes its copy. The engine
//! keeps the subnet of the creation as the id of its pool, so a *placeholder* keeps that subnet from other networks: a
//! provisional network that no engine has. Its name is the start of the engine's id of the copy.

use std::time::Duration;

use pontoon_model::id::NodeId;
use pontoon_model::object::Network;
use pontoon_model::state::State;
use pontoon_model::time::Timestamp;

use crate::containers::compose;

/// Maximum time for which the other engines do not get a new network of Compose.
const WITHHELD: Duration = Duration::from_secs(5);

/// Returns the networks that users know: those with their final name.
pub fn named_networks(state: &State) -> impl Iterator<Item = &Network> + Clone {
    state.networks.values().filter(|network| !network.provisional)
}

/// Returns whether a network is a placeholder.
pub fn is_placeholder(state: &State, network: &Network) -> bool {
    network.provisional && state.engines_of_network(network.id).next().is_none()
}

/// Returns the network whose copy has the subnets of a placeholder.
pub fn stands_for<'a>(state: &'a State, placeholder: &Network) -> Option<&'a Network> {
    let node = placeholder.engine?;
    if !is_placeholder(state, placeholder) {
        return None;
    }

    let copy =
        state.engine_networks.values().find(|copy| copy.node == node && copy.id.starts_with(&placeholder.name))?;
    state.networks.get(&copy.network)
}

/// Returns the placeholder for the subnets of a network in the engine of node `me`. `copy` is the engine's id.
pub fn placeholder_of<'a>(state: &'a State, me: NodeId, copy: &str) -> Option<&'a Network> {
    let is_for_copy = |network: &&Network| network.engine == Some(me) && copy.starts_with(&network.name);
    state.networks.values().filter(is_for_copy).find(|network| is_placeholder(state, network))
}

/// Returns how much longer the engine of node `me` does not get a network. Compose first looks for its network, and
/// then creates the network. Compose fails if the network arrives in between, so the network arrives with its first
/// container.
pub fn withheld(state: &State, me: NodeId, network: &Network, now: Timestamp) -> Option<Duration> {
    let is_new =
        network.labels.contains_key(compose::PROJECT) && state.endpoints_of_network(network.id).next().is_none();
    if !is_new || network.engine == Some(me) {
        return None;
    }

    // The clock of this node can be behind the leader's clock.
    let age = now.since(network.created).max(network.created.since(now));
    (age < WITHHELD).then(|| WITHHELD - age)
}

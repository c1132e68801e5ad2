//! Networks that a user removes from one engine while other hosts need them.

use std::collections::BTreeSet;
use std::time::Duration;

use pontoon_model::block::RetireNetwork;
use pontoon_model::command::Command;
use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::object::{Endpoint, Network};
use pontoon_model::state::State;
use pontoon_model::time::Timestamp;

use crate::containers::compose;
use crate::containers::seen::SeenEngine;

/// Time for Compose to create a network after its own removal. Not a round number: the copy must not return just when
/// a script runs `up` after a `sleep`.
const RECREATION_TIME: Duration = Duration::from_secs(13);
/// Time after another host's last use in which a prune keeps a network. Covers a daily job that starts late.
const PRUNE_GRACE: Duration = Duration::from_secs(25 * 60 * 60);

/// Cause of a network's removal from an engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Removal {
    /// A user or Compose has named the network.
    Named,
    /// The engine was running a prune.
    Pruned,
}

/// Returns whether Compose has created a network.
pub fn is_of_compose(network: &Network) -> bool {
    network.labels.contains_key(compose::PROJECT)
}

/// Returns how long an engine stays without a removed network that the cluster keeps.
///
/// Compose takes "already exists" for a success. Its new settings reach the driver only while the name is free.
pub fn absence(network: &Network) -> Duration {
    if is_of_compose(network) { RECREATION_TIME } else { Duration::ZERO }
}

/// Returns whether the state has running or stopped containers of a node's engine on a network.
pub fn has_containers_of(state: &State, node: NodeId, network: NetworkId) -> bool {
    let is_listed = state.engine_networks.get(&(network, node)).is_some_and(|copy| !copy.containers.is_empty());
    let is_of_engine = |endpoint: &Endpoint| endpoint.node == node && endpoint.is_of_docker();

    is_listed || state.endpoints_of_network(network).any(is_of_engine)
}

/// Returns whether a prune on node `me` keeps a network, because another node has created or used it recently.
pub fn survives_prune(state: &State, me: NodeId, network: &Network, now: Timestamp) -> bool {
    let is_recent_remote_use = |node: NodeId, time: Timestamp| node != me && now.since(time) < PRUNE_GRACE;
    let mut holders = state.leases_of_network(network.id).flat_map(|lease| &lease.previous);

    network.engine.is_some_and(|creator| is_recent_remote_use(creator, network.created))
        || holders.any(|holder| is_recent_remote_use(holder.node, holder.to))
}

/// Returns whether a container of the engine, running or not, is on a network with the name of this network.
pub fn is_named_by_container(network: &Network, seen: &SeenEngine) -> bool {
    let mut attachments = seen.containers.iter().flat_map(|container| &container.attachments);
    attachments.any(|attachment| attachment.name == network.name)
}

/// Returns the command that removes a network, and keeps its subnets and its VNI until each host with a block knows that.
pub fn removal_command(state: &State, network: NetworkId) -> Command {
    let silent: BTreeSet<NodeId> = state.block_holders(network).collect();

    if silent.is_empty() {
        Command::RemoveNetwork { network }
    } else {
        Command::RetireNetwork(RetireNetwork { network, silent })
    }
}

//! The answers of the other hosts about the roles of their containers.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::state::State;
use pontoon_proto::v1;
use serde::{Deserialize, Serialize};

use super::history::Served;
use super::names::Names;
use super::rival::{Rival, Role, guarded};
use crate::cluster::hosts::Outages;

/// Number of the oldest nodes that each round asks. In a small cluster, these are all nodes. In a large cluster, they
/// know the hosts that have joined a network since the asking host went down.
const OLDEST_NODES: usize = 7;

/// The knowledge that one host gives to another host. The names of the fields are on the wire.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RivalList {
    /// Containers of all hosts that hold a role, or are about to take a role.
    pub(super) rivals: Vec<ListedRival>,
    /// Containers of the sender that have taken a role while the receiver was silent, also if they are removed by now.
    pub(super) missed: Vec<(ListedRival, Served)>,
}

/// A [`Rival`] on the wire, and on disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ListedRival {
    node: u64,
    network: u64,
    container: String,
    role: Role,
    names: Names,
}

impl ListedRival {
    pub(super) fn of(Rival { node, network, container, role, names }: Rival) -> Self {
        Self { node: node.0, network: network.0, container, role, names }
    }

    pub(super) fn rival(&self) -> Rival {
        let Self { node, network, container, role, names } = self.clone();
        Rival { node: NodeId(node), network: NetworkId(network), container, role, names }
    }
}

/// Converts the answer of an earlier release.
impl From<Vec<v1::Rival>> for RivalList {
    fn from(messages: Vec<v1::Rival>) -> Self {
        let rivals = messages.into_iter().filter_map(Rival::from_message).map(ListedRival::of).collect();
        Self { rivals, missed: Vec::new() }
    }
}

/// The knowledge of a host after one question to the other hosts.
#[derive(Debug)]
pub struct Round<'a> {
    pub(super) state: &'a State,
    pub(super) me: NodeId,
    pub(super) outages: &'a Outages,
    /// Nodes that have answered.
    pub(super) answered: BTreeSet<NodeId>,
    /// Containers that hold a role or are about to take a role, by the best source for each node.
    pub(super) rivals: Vec<Rival>,
    /// Containers in any source, also in an outdated source, and in any phase.
    pub(super) ever_seen: Vec<Rival>,
}

impl<'a> Round<'a> {
    /// Joins this node's view and the answers of other nodes to `ListRivals`.
    pub fn new(state: &'a State, me: NodeId, outages: &'a Outages, answers: BTreeMap<NodeId, Vec<v1::Rival>>) -> Self {
        Self::of(state, me, outages, &answers.into_iter().map(|(node, rivals)| (node, rivals.into())).collect())
    }

    /// Joins this node's view and the answers of other nodes.
    pub fn of(state: &'a State, me: NodeId, outages: &'a Outages, answers: &BTreeMap<NodeId, RivalList>) -> Self {
        let answered: BTreeSet<NodeId> = answers.keys().copied().collect();

        let mut sourced: Vec<(NodeId, Rival)> = Rival::all(state).map(|rival| (me, rival)).collect();
        for (source, list) in answers {
            sourced.extend(list.rivals.iter().map(|listed| (*source, listed.rival())));
        }

        // A node knows its own containers best. An older daemon answers without its containers.
        let counts = |(source, rival): &&(NodeId, Rival)| {
            let has_own_word = rival.node == me || answered.contains(&rival.node) && !rival.role.is_unmanaged();
            *source == rival.node || !has_own_word
        };
        let rivals = sourced.iter().filter(counts).map(|(_, rival)| rival.clone()).collect();
        let rows = guarded(state).filter_map(|endpoint| Rival::of(state, endpoint));
        let missed = answers.values().flat_map(|list| &list.missed).map(|(listed, _)| listed.rival());
        let ever_seen = sourced.into_iter().map(|(_, rival)| rival).chain(rows).chain(missed).collect();

        Self { state, me, outages, answered, rivals, ever_seen }
    }

    /// Returns the hosts that could run a rival on these networks, and have not answered.
    pub(super) fn silent(&self, networks: &BTreeSet<NetworkId>) -> BTreeSet<NodeId> {
        let runs_containers = |id: &NodeId| self.state.nodes.get(id).is_some_and(|node| !node.voter_only);
        let asked = nodes_to_ask(self.state, self.me, networks);

        asked.difference(&self.answered).copied().filter(runs_containers).collect()
    }
}

/// Returns the other nodes that can run or know a rival on these networks.
pub(super) fn nodes_to_ask(state: &State, me: NodeId, networks: &BTreeSet<NetworkId>) -> BTreeSet<NodeId> {
    let mut nodes: BTreeSet<NodeId> = state.nodes.keys().copied().take(OLDEST_NODES).collect();
    for &network in networks {
        nodes.extend(state.nodes_of_network(network));
        nodes.extend(state.block_holders(network));
    }

    nodes.remove(&me);
    nodes
}

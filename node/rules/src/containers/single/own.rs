//! A container of this host with a role.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::history::{History, Served};
use super::names::Names;
use super::rival::{Phase, Rival, Role};
use super::volumes::Volumes;

/// Generation of the first holder among rivals.
pub(super) const FIRST_GENERATION: u64 = 1;

/// Key of [`OwnContainer::untold`] for the nodes that the cluster has removed. Each can return under another id.
pub(super) const FORMER_NODES: u64 = 0;

/// A container of this host with a role. The names of the fields are on disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OwnContainer {
    pub(super) role: Role,
    /// The engine's id of the container.
    pub(super) id: Option<String>,
    /// Ids of the container's networks.
    pub(super) networks: BTreeSet<u64>,
    /// Ids of the nodes that were silent when the user started or chose the container, and have been silent since.
    pub(super) excused: BTreeSet<u64>,
    /// Ids of the nodes that have not yet heard that the container took the role, each with the generation of that role.
    /// The duty to tell them outlasts the role and the container.
    #[serde(default)]
    pub(super) untold: BTreeMap<u64, u64>,
    /// Names by the id of the network.
    #[serde(default)]
    pub(super) names: BTreeMap<u64, Names>,
    /// Names of the networks on which the role has been checked against other holders. Empty: all present networks.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) admitted: BTreeSet<String>,
    #[serde(default)]
    pub(super) history: History,
    /// `None`: the volumes are unknown, and count as those of the container's predecessor.
    #[serde(default)]
    pub(super) volumes: Option<Volumes>,
    /// The engine's id of the container that has served without any decision. Its successors get a decision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) exempt: Option<String>,
    /// Paths without which the data of the removed container is gone. `None`: the data may always exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) lasting_paths: Option<Vec<String>>,
    /// True if the container has lost its role to a message or a row that did not yet tell whether the rival serves. A
    /// cut can deliver either long after the rival has begun.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) may_have_overlapped: bool,
}

impl OwnContainer {
    pub(super) fn new(role: Role) -> Self {
        Self {
            role,
            id: None,
            networks: BTreeSet::new(),
            excused: BTreeSet::new(),
            untold: BTreeMap::new(),
            names: BTreeMap::new(),
            admitted: BTreeSet::new(),
            history: History::new(),
            volumes: None,
            exempt: None,
            lasting_paths: None,
            may_have_overlapped: false,
        }
    }

    pub(super) fn networks(&self) -> BTreeSet<NetworkId> {
        self.networks.iter().copied().map(NetworkId).collect()
    }

    /// Returns the container on each of its networks.
    pub(super) fn as_rivals(&self, name: &str, node: NodeId) -> impl Iterator<Item = Rival> {
        self.networks.iter().map(move |network| Rival {
            node,
            network: NetworkId(*network),
            container: name.to_owned(),
            role: self.role.clone(),
            names: self.names.get(network).cloned().unwrap_or_default(),
        })
    }

    /// Returns whether this container and a rival must not both serve.
    pub(super) fn competes_with(&self, name: &str, node: NodeId, rival: &Rival) -> bool {
        self.as_rivals(name, node).any(|own| own.competes_with(rival))
    }

    /// Returns whether this container and another container of this host stand for the same data.
    pub(super) fn is_copy_of(&self, name: &str, other_name: &str, other: &Self) -> bool {
        // Any id stands for this host.
        let host = NodeId(0);
        self.as_rivals(name, host).any(|own| other.as_rivals(other_name, host).any(|other| own.is_copy_of(&other)))
    }

    /// Returns the container as the holder that a node has missed, on each of its networks.
    pub(super) fn as_missed_by(&self, name: &str, me: NodeId, node: NodeId) -> impl Iterator<Item = Rival> {
        let generation = self.generation_missed_by(node);

        self.as_rivals(name, me).filter_map(move |own| {
            Some(Rival { role: Role { phase: Phase::Serving, generation: generation?, ..own.role }, ..own })
        })
    }

    /// Returns whether the user has chosen this container against a holder whose host has not heard of that yet.
    pub(super) fn has_overruled(&self, holder: &Rival) -> bool {
        self.generation_missed_by(holder.node).is_some_and(|generation| generation > holder.role.generation)
    }

    fn generation_missed_by(&self, node: NodeId) -> Option<u64> {
        self.untold.get(&node.0).or(self.untold.get(&FORMER_NODES)).copied()
    }

    /// Closes a holder that ties with another holder. It serves again after a choice, or after the end of the other role.
    pub(super) fn suspend(&mut self) {
        self.role.phase = Phase::Confirming;
        self.excused.clear();
    }

    /// Lets the container wait until a user chooses it.
    pub(super) fn make_stale(&mut self) {
        self.role.phase = Phase::Waiting;
        self.history.is_stale = true;
        self.excused.clear();
    }

    /// Completes the role of a release that kept no history. A waiting container can have served only if the role has
    /// changed hands.
    pub(super) fn guess_history(&mut self) {
        for node in &self.excused {
            self.untold.entry(*node).or_insert(self.role.generation);
        }
        if self.history != History::default() || self.role.phase.holds() {
            return;
        }

        if self.role.generation > FIRST_GENERATION {
            self.make_stale();
        } else {
            self.history.served = Served::Never;
        }
    }

    /// Returns the record of the container after its removal.
    pub(super) fn without_container(mut self) -> Self {
        self.excused.clear();
        if let Some(volumes) = &mut self.volumes {
            volumes.container = None;
        }
        self
    }

    /// Returns the record of the container after its host has left the cluster at this time. Node ids then mean nothing.
    pub(super) fn without_cluster(mut self, end: Timestamp) -> Self {
        self.history.close(end);
        self.history.successor = None;
        Self { untold: BTreeMap::new(), ..self.without_container() }
    }

    /// Moves the untold nodes that are no members any more to [`FORMER_NODES`].
    pub(super) fn follow_nodes(&mut self, is_member: impl Fn(NodeId) -> bool) {
        let former = self.untold.extract_if(.., |node, _| !is_member(NodeId(*node)));
        let latest = former.map(|(_, generation)| generation).max();

        self.untold.extend(latest.map(|generation| (FORMER_NODES, generation)));
    }

    /// Returns the container at a new start. Only a stale container is certain to wait again.
    pub(super) fn restarted(mut self) -> Self {
        self.role.phase = if self.history.is_stale { Phase::Waiting } else { Phase::New };
        self
    }
}

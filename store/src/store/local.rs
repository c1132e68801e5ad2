//! Knowledge of a node that needs no call: its identity, its copy of the state, and the status of Raft.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pontoon_proto::v1;

use super::StoreOptions;
use super::consensus::Consensus;
use super::observer::observing::Observing;
use crate::model::agreement::IndexedHash;
use crate::model::id::{ClusterId, NodeId, RaftId};
use crate::model::log_index::LogIndex;
use crate::model::object::Cluster;
use crate::model::state::State;
use crate::model::voters::MAX_MEMBERS;
use crate::raft::convert;
#[cfg(feature = "sim")]
use crate::raft::probe::Probe;
use crate::raft::read_lock::StateGuard;
use crate::raft::state_machine::SharedState;
use crate::raft::status::RaftStatus;
use crate::raft::types::{Membership, RaftPeer, StoredMembership, index_of};
use crate::rt::{timeout, watch};
use crate::thread_safe::ThreadSafe;
use crate::tls::NodeKey;

/// Current role of a node, with the data for the role.
pub(super) enum Part {
    Member(Box<Consensus>),
    Observer(Observing),
}

/// Identity of this node, its copy of the state, and its view of Raft. Hides most differences between a member and an
/// observer.
pub(crate) struct LocalNode {
    cluster: ClusterId,
    raft_id: RaftId,
    /// Id of this node from the options; 0 if the id must be found in the state.
    node: NodeId,
    key: NodeKey,
    members_at_admission: BTreeMap<RaftId, RaftPeer>,
    part: ThreadSafe<Part>,
    shared: ThreadSafe<Arc<SharedState>>,
}

impl LocalNode {
    pub(super) fn new(options: &StoreOptions, part: Part, shared: Arc<SharedState>) -> Self {
        Self {
            cluster: options.cluster,
            raft_id: options.raft_id,
            node: options.node,
            key: options.key.clone(),
            members_at_admission: options.members.clone(),
            part: ThreadSafe::new(part),
            shared: ThreadSafe::new(shared),
        }
    }

    /// Returns the Raft id of this node.
    pub(super) fn id(&self) -> RaftId {
        self.raft_id
    }

    pub(super) fn cluster(&self) -> ClusterId {
        self.cluster
    }

    pub(super) fn key(&self) -> &NodeKey {
        &self.key
    }

    /// Returns the id of this node. Returns 0 until the cluster is founded or the node's admission is applied.
    pub(super) fn node(&self) -> NodeId {
        if self.node != NodeId(0) {
            return self.node;
        }

        let state = self.state();
        // The node may have a newer Raft id by now. An older Raft id belongs to an earlier node with the same key.
        let renewed = || state.node_with_key(&self.key.public()).filter(|node| node.raft_id > self.raft_id);
        let own = state.node_with_raft_id(self.raft_id).or_else(renewed);
        own.map_or(NodeId(0), |node| node.id)
    }

    /// Returns whether a state of this store contains this node.
    pub(super) fn is_known_in(&self, state: &State) -> bool {
        // Compare the key, because a founder takes its node id from the state.
        state.applied_index >= self.raft_id.index() && state.node_with_key(&self.key.public()).is_some()
    }

    /// Returns the state with its hashes and its recent changes.
    pub(crate) fn shared(&self) -> &SharedState {
        &self.shared
    }

    /// Returns the state as of the last applied entry. Never hold the guard over an await, and never hold two guards.
    pub(crate) fn state(&self) -> StateGuard<'_> {
        self.shared.state()
    }

    /// Returns the index of the last applied entry.
    pub(crate) fn applied_index(&self) -> LogIndex {
        *self.shared.applied().borrow()
    }

    /// Returns the recent state hashes of this member, oldest first.
    pub(crate) fn hashes(&self) -> Vec<IndexedHash> {
        self.shared.view().hashes()
    }

    /// Returns the latest index if no change after `index` affects the kernel of a node.
    pub(super) fn unaffected_until(&self, node: NodeId, index: LogIndex) -> Option<LogIndex> {
        let state = self.state();
        let (changes, reached) = self.shared.change_log().after(index, usize::MAX).ok()?;

        let networks = state.networks_of_node(node);
        let mut objects = changes.iter().flat_map(|changes| &changes.objects);
        let is_affected = objects.any(|(object, _)| state.affects(object, node, &networks));
        if is_affected { None } else { Some(reached) }
    }

    /// Returns a receiver for the index of the last applied entry.
    pub(super) fn applied(&self) -> watch::Receiver<LogIndex> {
        self.shared.applied()
    }

    /// Returns the Raft part of a member, or `None` on an observer.
    pub(super) fn consensus(&self) -> Option<&Consensus> {
        match &*self.part {
            Part::Member(consensus) => Some(consensus),
            Part::Observer(_) => None,
        }
    }

    /// Returns the data of an observer, or `None` on a member.
    pub(super) fn observing(&self) -> Option<&Observing> {
        match &*self.part {
            Part::Observer(observing) => Some(observing),
            Part::Member(_) => None,
        }
    }

    /// Returns whether this node is an observer.
    pub(super) fn observes(&self) -> bool {
        self.consensus().is_none()
    }

    /// Returns Raft's status. For the leader or the membership alone, use the methods `leader` and `membership`, which
    /// copy less.
    pub(crate) fn raft_status(&self) -> RaftStatus {
        match &*self.part {
            Part::Member(consensus) => consensus.raft.status(),
            Part::Observer(observing) => observing.status(),
        }
    }

    /// Returns the Raft state of this node, with the last `entries` entries of a member's log.
    #[cfg(feature = "sim")]
    pub(super) fn probe(&self, entries: u64) -> Probe {
        match &*self.part {
            Part::Member(consensus) => consensus.raft.probe(entries),
            Part::Observer(observing) => Probe { term: observing.status().term, ..Probe::default() },
        }
    }

    /// Returns the Raft id of the leader, if known.
    pub(super) fn leader(&self) -> Option<u64> {
        match &*self.part {
            Part::Member(consensus) => consensus.raft.leader(),
            Part::Observer(observing) => observing.status().leader,
        }
    }

    /// Returns whether this member is the leader, as far as this member knows.
    pub(crate) fn leads(&self) -> bool {
        self.leader() == Some(self.raft_id.0)
    }

    /// Waits until this node knows another leader than `leader`.
    pub(super) async fn other_leader(&self, leader: u64) {
        match &*self.part {
            Part::Member(consensus) => {
                consensus.raft.wait_leader(|known| known != Some(leader)).await;
            }
            Part::Observer(observing) => observing.other_leader(leader).await,
        }
    }

    /// Triggers an early heartbeat on an observer, because the known leader seems outdated.
    pub(super) fn doubt_leader(&self) {
        if let Some(observing) = self.observing() {
            observing.doubt();
        }
    }

    /// Returns the latest membership, committed or not.
    pub(super) fn membership(&self) -> Arc<StoredMembership> {
        match &*self.part {
            Part::Member(consensus) => consensus.raft.membership(),
            Part::Observer(observing) => observing.status().membership,
        }
    }

    /// Returns whether this member is a voter, as far as this member knows.
    pub(super) fn votes(&self) -> bool {
        self.membership().voter_ids().any(|id| id == self.raft_id.0)
    }

    /// Waits until the membership has one set of voters, which contains `member` if `votes` is true, and lacks `member`
    /// otherwise. Returns false after the deadline.
    pub(super) async fn wait_voting(&self, member: RaftId, votes: bool, deadline: Duration) -> bool {
        let is_reached = |status: &RaftStatus| {
            let configs = status.membership.get_joint_config();
            matches!(configs.as_slice(), [config] if config.contains(&member.0) == votes)
        };
        let changed = async {
            match &*self.part {
                Part::Member(consensus) => consensus.raft.wait_until(is_reached).await.is_some(),
                Part::Observer(observing) => observing.wait_for_status(is_reached).await,
            }
        };

        timeout(deadline, changed).await.unwrap_or(false)
    }

    /// Returns the members at the time of this node's admission, as sent by the admitting member.
    pub(super) fn members_at_admission(&self) -> &BTreeMap<RaftId, RaftPeer> {
        &self.members_at_admission
    }

    /// Returns the members, with addresses and keys.
    pub(super) fn peers(&self) -> BTreeMap<RaftId, RaftPeer> {
        let peers: BTreeMap<RaftId, RaftPeer> =
            self.membership().nodes().map(|(id, peer)| (RaftId(*id), peer.clone())).collect();
        // A new log contains no membership yet.
        if peers.is_empty() { self.members_at_admission.clone() } else { peers }
    }

    /// Returns the members except this node.
    pub(super) fn other_peers(&self) -> BTreeMap<RaftId, RaftPeer> {
        let mut peers = self.peers();
        peers.remove(&self.raft_id);
        peers
    }

    /// Returns the members, for a newcomer.
    pub(crate) fn members(&self) -> BTreeMap<u64, v1::RaftMember> {
        self.with_latest_addresses(&self.membership()).members
    }

    /// Returns a membership for a node that will call the members. A move changes the state first, and the membership
    /// only after a moment. No member calls an observer, so an observer with an old address can lose the cluster.
    pub(super) fn with_latest_addresses(&self, membership: &StoredMembership) -> v1::Membership {
        let mut latest = convert::membership_out(membership.membership());
        let state = self.state();
        // A follower knows a membership before it has applied the entries up to there.
        if state.applied_index < index_of(*membership.log_id()) {
            return latest;
        }

        for (id, member) in &mut latest.members {
            if let Some(node) = state.node_with_raft_id(RaftId(*id)) {
                member.address = node.advertise.to_string();
            }
        }
        latest
    }

    /// Returns whether the Raft membership is full. A newcomer becomes an observer then.
    pub(crate) fn is_membership_full(&self) -> bool {
        let observers = self.state().cluster.as_ref().is_some_and(Cluster::has_observers);
        observers && self.membership().nodes().count() >= MAX_MEMBERS
    }
}

/// Returns a membership in which each of the members votes. A node uses this guess, with the members from its
/// admission, until the node knows the real membership.
pub(super) fn guess_membership(members: &BTreeMap<RaftId, RaftPeer>) -> StoredMembership {
    let peers: BTreeMap<u64, RaftPeer> = members.iter().map(|(id, peer)| (id.0, peer.clone())).collect();
    let voters = peers.keys().copied().collect();
    StoredMembership::new(None, Membership::new(vec![voters], peers).unwrap_or_default())
}

/// Returns the name of a member for messages.
pub(super) fn member_name(state: &State, id: RaftId) -> String {
    state.node_with_raft_id(id).map_or_else(|| format!("member {id}"), |node| node.name.clone())
}

//! Upkeep of the Raft membership: the leader changes the membership step by step, until the membership fits the nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use thiserror::Error;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use super::own::OwnMembership;
use super::quorum::Quorum;
use super::{STEP_TIMEOUT, check_interval};
use crate::model::command::Command;
use crate::model::entry::Entry;
use crate::model::id::RaftId;
use crate::model::log_index::LogIndex;
use crate::model::time::Timestamp;
use crate::model::voters::{self, Members, MembershipStep};
use crate::raft::node::RaftFailure;
use crate::raft::types::{RaftPeer, StoredMembership};
use crate::rt::{Instant, now, timeout};
use crate::store::consensus::Consensus;
use crate::store::periodic::Periodic;
use crate::store::read::{ReadError, Reader};
use crate::store::write::leader::LeaderWriter;
use crate::store::{LocalNode, Requests, StoreOptions};
use crate::tasks::{Task, TaskBoard};

/// Reason why a step towards the target membership failed.
#[derive(Debug, Error)]
pub(super) enum UpkeepError {
    #[error("Raft did not change the membership: {0}")]
    Membership(RaftFailure),
    #[error("the change of the membership takes longer than {STEP_TIMEOUT:?}")]
    Slow,
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// Task that checks this node's place in the membership. On the leader, the task also changes the membership.
pub(crate) struct MembershipTask {
    task: Task,
    opened: Instant,
}

impl MembershipTask {
    pub(crate) fn new(board: &TaskBoard) -> Self {
        Self { task: board.task("membership"), opened: now() }
    }
}

impl Periodic for MembershipTask {
    type Job = MembershipUpkeep;

    async fn run(&mut self, upkeep: &MembershipUpkeep, ending: &CancellationToken) -> Option<Duration> {
        let begun = now();
        upkeep.own_membership.check(self.opened, ending).await;

        if upkeep.local.leads() {
            self.task.begin();
            let step = ending.run_until_cancelled(upkeep.adjust()).await;
            self.task.end(step.unwrap_or(Ok(())));
        }
        Some(check_interval(&upkeep.local).saturating_sub(now() - begun))
    }
}

/// Adds, promotes, moves and removes members while this member leads.
pub(crate) struct MembershipUpkeep {
    local: Arc<LocalNode>,
    reader: Arc<Reader>,
    leader_writer: Arc<LeaderWriter>,
    quorum: Arc<Quorum>,
    own_membership: Arc<OwnMembership>,
    requests: Requests,
    change_lock: Arc<Mutex<()>>,
    replaced_voters: AtomicU64,
}

impl MembershipUpkeep {
    pub(crate) fn new(
        options: &StoreOptions,
        local: &Arc<LocalNode>,
        reader: &Arc<Reader>,
        leader_writer: &Arc<LeaderWriter>,
        quorum: &Arc<Quorum>,
        own_membership: &Arc<OwnMembership>,
    ) -> Self {
        Self {
            local: Arc::clone(local),
            reader: Arc::clone(reader),
            leader_writer: Arc::clone(leader_writer),
            quorum: Arc::clone(quorum),
            own_membership: Arc::clone(own_membership),
            requests: options.requests.clone(),
            change_lock: Arc::default(),
            replaced_voters: AtomicU64::new(0),
        }
    }

    /// Returns the lock that every change of the membership must hold.
    pub(crate) fn change_lock(&self) -> &Arc<Mutex<()>> {
        &self.change_lock
    }

    /// Returns the number of voters that this member has replaced as the leader.
    pub(crate) fn replaced_voters(&self) -> u64 {
        self.replaced_voters.load(Ordering::Relaxed)
    }

    /// Takes one step towards the target membership.
    pub(super) async fn adjust(&self) -> Result<(), UpkeepError> {
        let Some(consensus) = self.local.consensus() else { return Ok(()) };
        let _one_at_a_time = self.change_lock.lock().await;
        if consensus.gate.is_closed() {
            // This member has handed over its vote, and must not take the vote back.
            return Ok(());
        }

        let status = self.local.raft_status();
        if *status.membership.log_id() > status.applied {
            // Another change is in progress. An earlier leader may have started the change.
            return Ok(());
        }
        if let [_, target] = status.membership.get_joint_config().as_slice() {
            // Finish the change of an earlier leader.
            return in_time(consensus.raft.replace_voters(target.clone())).await;
        }
        if voters::next_step(&self.quorum.known(&status)).is_none() && self.moved(&status.membership).is_empty() {
            return Ok(());
        }

        // The target membership follows from the state, and a new leader may not have applied the latest state yet.
        self.reader.barrier(STEP_TIMEOUT).await?;
        let status = self.local.raft_status();
        let moved = self.moved(&status.membership);
        if !moved.is_empty() && self.local.leads() {
            tracing::info!(?moved, "members have new addresses");
            return in_time(consensus.raft.move_members(moved)).await;
        }

        let known = self.quorum.known(&status);
        let Some(step) = voters::next_step(&known).filter(|_| self.local.leads()) else { return Ok(()) };
        tracing::info!(?step, "changing the membership");
        self.take_step(consensus, step, &known).await
    }

    /// Carries out a step that was chosen for the members `known`. The caller holds the change lock.
    async fn take_step(&self, consensus: &Consensus, step: MembershipStep, known: &Members) -> Result<(), UpkeepError> {
        match step {
            MembershipStep::HandOver { successors } => {
                // If no voter takes over leadership, the next check tries again.
                let _ = timeout(STEP_TIMEOUT, consensus.raft.hand_over(|id| successors.contains(&id))).await;
                Ok(())
            }
            MembershipStep::AddLearner(id) => {
                let peer = self.local.state().node_with_raft_id(id).map(RaftPeer::of_node);
                let Some(peer) = peer else { return Ok(()) };
                in_time(consensus.raft.add_learner(id, peer)).await
            }
            MembershipStep::Promote { voters } => {
                let voters = voters.into_iter().map(|id| id.0).collect();
                in_time(consensus.raft.replace_voters(voters)).await?;

                let membership = self.local.membership();
                let votes = |id: &RaftId| membership.voter_ids().any(|voter| voter == id.0);
                let replaced = known.gone.iter().filter(|id| known.nodes.contains_key(id) && !votes(id)).count();
                self.replaced_voters.fetch_add(replaced as u64, Ordering::Relaxed);
                Ok(())
            }
            MembershipStep::Retire(id) => self.retire(id).await,
            MembershipStep::Remove(id) => in_time(consensus.raft.remove_learner(id)).await,
        }
    }

    /// Gives the node of a learner a new Raft id. The old Raft id then belongs to no node, and a later step removes the
    /// learner.
    async fn retire(&self, id: RaftId) -> Result<(), UpkeepError> {
        let node = self.local.state().node_with_raft_id(id).map(|node| node.id);
        let Some(node) = node else { return Ok(()) };

        let numbered = self.requests.begin().await;
        let request = numbered.id(self.local.node());
        let entry = Entry {
            time: Timestamp(0),
            request,
            command: Command::RetireMember { node },
            origin: None,
            settled: LogIndex::ZERO,
        };

        // Only this leader may write the command, because another leader may have decided differently.
        let may_reach_log = AtomicBool::new(false);
        match timeout(STEP_TIMEOUT, self.leader_writer.propose(entry, &may_reach_log)).await {
            Ok(_) => Ok(()),
            Err(_) => Err(UpkeepError::Slow),
        }
    }

    /// Returns the members whose nodes have new addresses in the state. A node with another key is not the member.
    fn moved(&self, membership: &StoredMembership) -> BTreeMap<u64, RaftPeer> {
        let state = self.local.state();
        let nodes = membership.nodes().filter_map(|(id, peer)| {
            let node = state.node_with_raft_id(RaftId(*id)).filter(|node| node.public_key == peer.key)?;
            let address = node.advertise.to_string();
            if address == peer.address { None } else { Some((*id, RaftPeer { address, key: peer.key })) }
        });
        nodes.collect()
    }
}

/// Waits for a change of the membership, at most [`STEP_TIMEOUT`].
async fn in_time(change: impl Future<Output = Result<(), RaftFailure>> + Send) -> Result<(), UpkeepError> {
    timeout(STEP_TIMEOUT, change).await.map_err(|_| UpkeepError::Slow)?.map_err(UpkeepError::Membership)
}

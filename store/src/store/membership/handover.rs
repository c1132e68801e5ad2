//! Handover of the only vote, before the host of the only voter shuts down (docs/decisions/failover.md).
//!
//! The handover is an ordinary change of the membership, so a crash at any moment is safe. In the middle of the change,
//! the cluster needs both nodes. The change therefore begins only after the successor has shown that it works.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use pontoon_proto::v1;
use thiserror::Error;
use tokio::sync::{Mutex, MutexGuard};

use super::quorum::Quorum;
use crate::model::id::RaftId;
use crate::model::log_index::LogIndex;
use crate::model::object::NodeState;
use crate::model::voters;
use crate::raft::channel::{Channels, Purpose};
use crate::raft::convert;
use crate::raft::status::RaftStatus;
use crate::raft::types::{LeaderId, RaftPeer, Vote};
use crate::rt::{now, sleep, timeout, timeout_at};
use crate::store::LocalNode;
use crate::store::consensus::{Consensus, HAND_OVER_TIMEOUT};
use crate::store::local::member_name;

/// Maximum time for the search for a successor. A node that has just started needs up to two seconds to take part.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time for the search and the change of the membership together.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time for the answers of a possible successor.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Reason why the only voter has not handed over its vote.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum HandOverError {
    /// No other node is ready to vote. This node is still the only voter.
    #[error(
        "this node keeps the only vote, because no other node that may vote answers and has the whole log: the \
         cluster rejects changes until this node is back"
    )]
    NoSuccessor,
    /// The change of the membership has begun, and its outcome is unknown.
    #[error(
        "the handover of the only vote to {successor} is not complete: the cluster may reject changes until both \
         nodes run"
    )]
    Unfinished {
        /// Name of the successor.
        successor: String,
    },
}

/// Learner that is ready to get the only vote.
struct Successor {
    id: RaftId,
    peer: RaftPeer,
}

/// Hands the only vote of a cluster to another node.
pub(crate) struct VoteHandover {
    local: Arc<LocalNode>,
    channels: Channels,
    quorum: Arc<Quorum>,
    /// Locked during a change of the membership.
    change_lock: Arc<Mutex<()>>,
}

impl VoteHandover {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        channels: &Channels,
        quorum: &Arc<Quorum>,
        change_lock: &Arc<Mutex<()>>,
    ) -> Self {
        Self {
            local: Arc::clone(local),
            channels: channels.clone(),
            quorum: Arc::clone(quorum),
            change_lock: Arc::clone(change_lock),
        }
    }

    /// Returns whether the cluster has other nodes, and this member alone is its set of voters, or one of the two sets
    /// during a change.
    pub(crate) fn has_only_vote(&self) -> bool {
        let alone = BTreeSet::from([self.local.id().0]);
        !self.local.observes()
            && self.local.membership().get_joint_config().contains(&alone)
            && self.local.state().nodes.len() > 1
    }

    /// Makes another node the only voter and the leader. Returns the name of that node, or `None` if there is no vote
    /// to hand over.
    pub(crate) async fn hand_over(&self) -> Result<Option<String>, HandOverError> {
        let Some(consensus) = self.local.consensus() else { return Ok(None) };

        let begun = now();
        let search = async {
            let Some(changing) = self.lead_alone(consensus).await else { return Ok(None) };
            let index = consensus.raft.write_blank().await.ok_or(HandOverError::NoSuccessor)?;
            Ok(Some((changing, self.ready_successor(index).await)))
        };
        let found = timeout_at(begun + SEARCH_TIMEOUT, search).await.unwrap_or(Err(HandOverError::NoSuccessor));
        let Some((changing, successor)) = found? else { return Ok(None) };

        let name = member_name(&self.local.state(), successor.id);
        let voters = BTreeSet::from([successor.id.0]);
        // The committed membership shows the outcome.
        let _ = timeout_at(begun + CHANGE_TIMEOUT, consensus.raft.replace_voters(voters)).await;
        let is_done = |status: &RaftStatus| status.committed_membership.voter_ids().eq([successor.id.0]);
        if !matches!(timeout_at(begun + CHANGE_TIMEOUT, consensus.raft.wait_until(is_done)).await, Ok(Some(_))) {
            return Err(HandOverError::Unfinished { successor: name });
        }

        // A leader gives the vote back to a promoted node that answers. The next leader must not hear this node.
        consensus.gate.close();
        drop(changing);

        // If the transfer fails, the successor elects itself after the end of this daemon.
        let _ = timeout(HAND_OVER_TIMEOUT, self.transfer_to(consensus, &successor)).await;
        Ok(Some(name))
    }

    /// Waits until this member leads as the only voter, and locks the membership. Returns `None` if this member does
    /// not have the only vote.
    async fn lead_alone(&self, consensus: &Consensus) -> Option<MutexGuard<'_, ()>> {
        let me = self.local.id().0;
        while self.has_only_vote() {
            let changing = self.change_lock.lock().await;
            let status = self.local.raft_status();
            if status.membership.voter_ids().eq([me]) {
                match status.leader {
                    // A leader that has lost its vote to this member still leads.
                    Some(leader) if leader != me => consensus.raft.elect().await,
                    Some(_) if *status.membership.log_id() <= status.applied => return Some(changing),
                    _ => {}
                }
            }

            drop(changing);
            sleep(POLL_INTERVAL).await;
        }
        None
    }

    /// Waits for a learner that may vote, and that has synced and applied the entry at `index`.
    async fn ready_successor(&self, index: LogIndex) -> Successor {
        loop {
            let status = self.local.raft_status();
            for id in voters::stand_ins(&self.quorum.known(&status)) {
                let has_joined =
                    self.local.state().node_with_raft_id(id).is_some_and(|node| node.state != NodeState::Joining);
                let is_synced = status.matched.get(&id.0).is_some_and(|matched| *matched >= index);
                if has_joined
                    && is_synced
                    && let Some(peer) = status.membership.get_node(&id.0)
                    && matches!(timeout(ANSWER_TIMEOUT, self.can_lead(id, peer, index)).await, Ok(Some(true)))
                {
                    return Successor { id, peer: peer.clone() };
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns whether a learner has applied the entry at `index`, and takes part in elections. Returns `None` if a
    /// call fails. Uses only calls that earlier versions know.
    async fn can_lead(&self, id: RaftId, peer: &RaftPeer, index: LogIndex) -> Option<bool> {
        let channels = &self.channels;

        // A member that must not lead fails each pre-vote. Any other member denies a pre-vote for term 0.
        let vote = Vote { leader_id: LeaderId { term: 0, node_id: self.local.id().0 }, committed: false };
        let request = v1::VoteRequest { vote: Some(convert::vote_out(&vote)), ..Default::default() };
        channels.raft(id.0, peer, Purpose::Control).ok()?.pre_vote(channels.raft_request(id.0, request)).await.ok()?;

        let answer = channels.peer(id.0, peer).ok()?.hashes(channels.request(id.0, v1::HashesRequest {})).await.ok()?;
        Some(answer.get_ref().hashes.last()?.index >= index.0)
    }

    /// Hands over the leadership, and waits until the successor answers as the leader. Behind its closed gate, this
    /// member's Raft does not learn of the new leader.
    async fn transfer_to(&self, consensus: &Consensus, successor: &Successor) {
        consensus.raft.begin_transfer(successor.id).await;

        let Ok(mut client) = self.channels.peer(successor.id.0, &successor.peer) else { return };
        while client.read_index(self.channels.request(successor.id.0, v1::ReadIndexRequest {})).await.is_err() {
            sleep(POLL_INTERVAL).await;
        }
    }
}

//! Removal of a member from the Raft membership, through any member.

use std::sync::Arc;
use std::time::Duration;

use pontoon_proto::v1;
use thiserror::Error;

use super::STEP_TIMEOUT;
use super::upkeep::MembershipUpkeep;
use super::voter_probe::{MissingVoter, VoterProbe, list};
use crate::model::id::RaftId;
use crate::rt::{now, sleep, timeout, timeout_at};
use crate::store::LocalNode;
use crate::store::contact::Contact;

/// Delay before the next attempt to remove a member.
const RETRY_DELAY: Duration = Duration::from_millis(25);

/// Reason why a member was not removed from the Raft membership.
#[derive(Debug, Error)]
pub enum ExpelError {
    /// There is no majority of voters.
    #[error(
        "the cluster has no majority of voters, and it is unknown whether the member was removed: {}",
        list(.missing)
    )]
    NoQuorum {
        /// Voters that do not answer.
        missing: Vec<MissingVoter>,
    },
    /// The member is the only voter.
    #[error("member {raft_id} is the only voter: a cluster needs a voter")]
    OnlyVoter {
        /// Raft id of the member.
        raft_id: RaftId,
    },
    /// This member does not apply entries any more.
    #[error("the store has stopped: {reason}")]
    Stopped {
        /// Reason why the store has stopped.
        reason: String,
    },
}

/// Removes a member whose node has left the cluster, and asks the leader if another node leads.
pub(crate) struct MemberRemoval {
    local: Arc<LocalNode>,
    contact: Arc<Contact>,
    upkeep: Arc<MembershipUpkeep>,
    voter_probe: Arc<VoterProbe>,
}

impl MemberRemoval {
    pub(crate) fn new(contact: &Arc<Contact>, upkeep: &Arc<MembershipUpkeep>, voter_probe: &Arc<VoterProbe>) -> Self {
        Self {
            local: Arc::clone(&contact.local),
            contact: Arc::clone(contact),
            upkeep: Arc::clone(upkeep),
            voter_probe: Arc::clone(voter_probe),
        }
    }

    /// Removes a member from the Raft membership, through any member. Succeeds if the member was removed before.
    pub(crate) async fn remove(&self, raft_id: RaftId, deadline: Duration) -> Result<(), ExpelError> {
        let end = now() + deadline;
        loop {
            if raft_id == self.local.id() && self.contact.channels.removed().is_some() {
                return Ok(());
            }
            if let Some(reason) = self.contact.stopped() {
                return Err(ExpelError::Stopped { reason });
            }
            // If the cluster has another node, the membership task first makes the other node a voter.
            let has_other_node = self.local.state().nodes.values().any(|node| node.raft_id != raft_id);
            if self.local.membership().voter_ids().eq([raft_id.0]) && !has_other_node {
                return Err(ExpelError::OnlyVoter { raft_id });
            }

            if matches!(timeout_at(end, self.attempt(raft_id)).await, Ok(true)) {
                return Ok(());
            }
            if now() >= end {
                return Err(ExpelError::NoQuorum { missing: self.voter_probe.missing().await });
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Asks the known leader once to remove a member. Returns false if the caller must try again.
    async fn attempt(&self, raft_id: RaftId) -> bool {
        let Some(leader) = self.local.leader() else { return false };
        if leader == self.local.id().0 {
            if raft_id != self.local.id() {
                return self.remove_here(raft_id).await;
            }
            // A leader does not remove itself. The next leader removes this member.
            if let Some(consensus) = self.local.consensus() {
                let _ = timeout(STEP_TIMEOUT, consensus.raft.hand_over(|_| true)).await;
            }
            return false;
        }

        let channels = &self.contact.channels;
        let membership = self.local.membership();
        let Some(peer) = membership.get_node(&leader) else { return false };
        let Ok(mut client) = channels.peer(leader, peer) else { return false };
        let request = v1::ExpelRequest { raft_id: raft_id.0 };
        tokio::select! {
            biased;
            answer = client.expel(channels.request(leader, request)) => {
                channels.note(&answer);
                answer.is_ok()
            }
            () = self.local.other_leader(leader) => false,
        }
    }

    /// Removes a member that is no longer a node of the cluster, as the leader. The membership follows from the nodes,
    /// so the next membership step removes the member. A successor becomes a voter before the member loses its vote.
    /// Returns false if the caller must try again.
    pub(crate) async fn remove_here(&self, raft_id: RaftId) -> bool {
        let is_gone = || self.local.membership().get_node(&raft_id.0).is_none();
        if !is_gone()
            && let Err(error) = self.upkeep.adjust().await
        {
            tracing::debug!(%error, member = %raft_id, "the removal of a member is not complete");
        }
        self.local.leads() && is_gone()
    }
}

//! Contact of this node to the cluster.

use std::sync::Arc;
use std::time::Duration;

use pontoon_proto::v1;

use super::{LocalNode, StoreOptions};
use crate::model::id::RaftId;
use crate::model::voters::quorum;
use crate::raft::channel::{Channels, PeerClient};
use crate::raft::convert;
use crate::raft::settings::Timing;
use crate::raft::types::RaftPeer;
use crate::rt::timeout;

/// Maximum time for the answer to a heartbeat.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Time without an answer after which an observer has lost the cluster: two heartbeats.
const OBSERVER_SILENCE: Duration = Duration::from_millis(2200);

/// Leader according to a peer.
pub(super) struct ReportedLeader {
    /// Raft id of the leader.
    pub(super) id: u64,
    /// Client for calls to the leader.
    pub(super) client: PeerClient,
    /// Committed membership, according to the peer.
    pub(super) membership: v1::Membership,
}

/// Tells whether this node is connected, removed or stopped, and asks peers for the leader.
pub(crate) struct Contact {
    pub(super) local: Arc<LocalNode>,
    pub(super) channels: Channels,
    timing: Timing,
}

impl Contact {
    pub(super) fn new(options: &StoreOptions, local: &Arc<LocalNode>, channels: &Channels) -> Self {
        Self { local: Arc::clone(local), channels: channels.clone(), timing: options.timing }
    }

    /// Returns the message of a member that no longer knows this node, unless the message is doubtful. See
    /// [`Store::removed`](super::Store::removed).
    pub(super) fn removed(&self) -> Option<String> {
        let removed = self.channels.removed_and_alone_for(self.timing.election_max);
        removed.filter(|_| !self.local.leads() || !self.local.votes())
    }

    /// Returns the reason why this store has stopped, or `None`.
    pub(super) fn stopped(&self) -> Option<String> {
        if let Some(reason) = self.removed() {
            return Some(format!("this node was removed from the cluster: {reason}"));
        }
        if let Some(reason) = self.local.shared().view().stopped.clone() {
            return Some(reason);
        }
        self.local.consensus()?.raft.failure()
    }

    /// Returns whether this node is in contact with the cluster.
    pub(super) fn is_connected(&self) -> bool {
        let down_after = self.timing.down_after;
        if let Some(observing) = self.local.observing() {
            return observing.is_answered_within(down_after);
        }

        let me = self.local.id().0;
        let status = self.local.raft_status();
        if status.leader != Some(me) {
            return !self.channels.alone_for(down_after);
        }

        let answers = |id: &u64| *id == me || status.heard.get(id).is_some_and(|age| *age < down_after);
        let voters: Vec<u64> = status.membership.voter_ids().collect();
        voters.iter().filter(|id| answers(id)).count() >= quorum(voters.len())
    }

    /// Returns the Raft id of the leader, if this node is in contact with the cluster.
    pub(super) fn live_leader(&self) -> Option<RaftId> {
        let is_connected = match self.local.observing() {
            // The member of an observer has already waited for the leader before it stops answering.
            Some(observing) => observing.is_answered_within(OBSERVER_SILENCE),
            None => self.is_connected(),
        };
        self.local.leader().filter(|_| is_connected).map(RaftId)
    }

    /// Asks a peer for the leader.
    pub(super) async fn leader_known_by(&self, member: u64, peer: &RaftPeer) -> Option<ReportedLeader> {
        let answer = self.send_heartbeats(member, peer, v1::AttendRequest::default()).await?;

        let membership = answer.membership?;
        let leader = convert::peer_in(membership.members.get(&answer.leader)?).ok()?;
        let client = self.channels.peer(answer.leader, &leader).ok()?;
        Some(ReportedLeader { id: answer.leader, client, membership })
    }

    /// Sends heartbeats of observers to a member, and returns the answer.
    pub(super) async fn send_heartbeats(
        &self,
        member: u64,
        peer: &RaftPeer,
        request: v1::AttendRequest,
    ) -> Option<v1::AttendResponse> {
        let mut client = self.channels.peer(member, peer).ok()?;
        let call = client.attend(self.channels.request(member, request));
        let answer = timeout(ANSWER_TIMEOUT, call).await.ok()?;

        self.channels.note(&answer);
        answer.ok().map(tonic::Response::into_inner)
    }
}

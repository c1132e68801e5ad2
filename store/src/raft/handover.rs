//! Handover of leadership.

use super::node::RaftNode;
use super::status::RaftStatus;
use crate::model::id::RaftId;
use crate::rt::now;

impl RaftNode {
    /// Hands leadership to another voter, if this member leads. Chooses the voter with the most log entries among the
    /// voters that `may` accepts and that have answered recently. Returns after the change of leader.
    pub(crate) async fn hand_over(&self, may: impl Fn(RaftId) -> bool) {
        let me = self.id();
        // A newly elected leader must first wait for an answer of another voter.
        let is_ready = |status: &RaftStatus| status.leader != Some(me) || !has_heard_of_nobody(status, me);
        let Some(status) = self.wait_until(is_ready).await else { return };
        if status.leader != Some(me) {
            return;
        }
        let near = |id: &u64| status.heard.get(id).is_some_and(|age| *age < self.election_max);
        let others = status.membership.voter_ids().filter(|id| *id != me && may(RaftId(*id))).filter(near);
        let Some(to) = others.max_by_key(|id| status.matched.get(id)) else { return };
        let start = now();
        self.begin_transfer(RaftId(to)).await;
        if self.wait_leader(|leader| leader.is_some_and(|leader| leader != me)).await {
            tracing::info!(member = to, took = ?(now() - start), "handed over the leadership");
        }
    }

    /// Asks a voter to take over leadership, if this member leads. This member takes no more writes.
    pub(crate) async fn begin_transfer(&self, to: RaftId) {
        // Fails only after the end of Raft.
        let _ = self.raft.trigger().transfer_leader(to.0).await;
    }
}

/// Returns whether other voters exist and none of them has answered this leader yet.
fn has_heard_of_nobody(status: &RaftStatus, me: u64) -> bool {
    let mut others = status.membership.voter_ids().filter(|id| *id != me).peekable();
    others.peek().is_some() && others.all(|id| !status.heard.contains_key(&id))
}

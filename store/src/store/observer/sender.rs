//! Heartbeats that an observer sends to the members.

use std::sync::Arc;
use std::time::Duration;

use pontoon_proto::v1;
use tokio_util::sync::CancellationToken;

use super::candidates::{Candidate, candidates};
use super::follow::RETRY_DELAY;
use super::observing::Observing;
use crate::raft::status::RaftStatus;
use crate::rt::{sleep, timeout};
use crate::store::LocalNode;
use crate::store::contact::Contact;
use crate::store::periodic::Periodic;
use crate::store::role::RoleChange;
use crate::tasks::{Task, TaskBoard};

/// Interval between two heartbeats.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// No member has answered the heartbeat of this observer.
#[derive(Debug, thiserror::Error)]
#[error("no member answers")]
struct NobodyThere;

/// Task that sends heartbeats to the members.
pub(crate) struct HeartbeatTask {
    task: Task,
    /// Latest known term.
    term: u64,
    /// Number of followers that were silent in this term, when the observer tried to move its heartbeats from the
    /// leader.
    tried: usize,
}

impl HeartbeatTask {
    pub(crate) fn new(board: &TaskBoard) -> Self {
        Self { task: board.task("attend"), term: 0, tried: 0 }
    }

    /// Moves the heartbeats from the leader to a follower. A silent follower delays the next heartbeat, so a call tries
    /// one follower, and a term tries each silent follower once.
    async fn avoid_leader(&mut self, sender: &HeartbeatSender, observing: &Observing) {
        let RaftStatus { term, leader, .. } = observing.status();
        if term != self.term {
            self.term = term;
            self.tried = 0;
        }
        if observing.answering() != leader {
            return;
        }

        let mut followers = candidates(&sender.local).into_iter().take_while(|member| Some(member.id) != leader);
        let Some(follower) = followers.nth(self.tried) else { return };
        if sender.send_to(observing, &follower).await.is_none() {
            self.tried += 1;
        }
    }
}

impl Periodic for HeartbeatTask {
    type Job = HeartbeatSender;

    async fn run(&mut self, sender: &HeartbeatSender, ending: &CancellationToken) -> Option<Duration> {
        let observing = sender.local.observing()?;
        sender.role.look_for_own_id();

        self.task.begin();
        let answered = ending.run_until_cancelled(sender.send_to_any(observing)).await?;
        self.task.end(answered.ok_or(NobodyThere));
        if answered.is_some() {
            ending.run_until_cancelled(self.avoid_leader(sender, observing)).await?;
        }

        // The delay limits the rate of early heartbeats if the known leader changes all the time.
        let soon = async {
            observing.early_heartbeat.notified().await;
            sleep(RETRY_DELAY).await;
        };
        let _ = ending.run_until_cancelled(timeout(HEARTBEAT_INTERVAL, soon)).await?;
        Some(Duration::ZERO)
    }
}

/// Sends the heartbeats of this observer, and learns the leader and the voters from the answers.
pub(crate) struct HeartbeatSender {
    local: Arc<LocalNode>,
    contact: Arc<Contact>,
    role: Arc<RoleChange>,
}

impl HeartbeatSender {
    pub(crate) fn new(contact: &Arc<Contact>, role: &Arc<RoleChange>) -> Self {
        Self { local: Arc::clone(&contact.local), contact: Arc::clone(contact), role: Arc::clone(role) }
    }

    /// Sends a heartbeat to one member after another until a member reports a leader.
    async fn send_to_any(&self, observing: &Observing) -> Option<()> {
        // Start with the member that answered last, because a silent member costs time. The search for other candidates
        // reads all nodes.
        let latest = observing.answering();
        let first = latest.and_then(|id| Some(Candidate { id, peer: self.local.membership().get_node(&id)?.clone() }));
        if let Some(first) = &first
            && self.send_to(observing, first).await.is_some()
        {
            return Some(());
        }

        let mut others = candidates(&self.local);
        others.retain(|candidate| Some(candidate) != first.as_ref());
        others.sort_by_key(|candidate| Some(candidate.id) != latest);
        for candidate in others {
            if self.send_to(observing, &candidate).await.is_some() {
                return Some(());
            }
        }
        None
    }

    /// Sends a heartbeat to a member. A member that knows no leader cannot help, and counts as silent.
    async fn send_to(&self, observing: &Observing, member: &Candidate) -> Option<()> {
        let own = v1::Attendance { raft_id: self.local.id().0, index: self.local.applied_index().0, age_ms: 0 };
        let request = v1::AttendRequest { observers: vec![own], applied: None };
        let answer = self.contact.send_heartbeats(member.id, &member.peer, request).await;
        let answer = answer.filter(|answer| answer.leader != 0)?;

        observing.note_answer(member.id);
        observing.take_status(answer)
    }
}

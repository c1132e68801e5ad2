//! Timers of Raft: the heartbeats of a leader, and a follower's watch over its leader (docs/decisions/failover.md).
//!
//! openraft's own timers know neither the cadence nor the idle mode. Its timer for heartbeats never runs, and its timer
//! for elections rests while the member follows a leader.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

#[cfg(not(feature = "sim"))]
use openraft::Instant;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::raft::TransferLeaderRequest;
use openraft::{Raft, ServerState};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::channel::Channels;
use super::idle::Idle;
use super::settings::Timing;
use super::state_machine::StateMachine;
use super::types::Types;
use crate::cadence::Cadence;
use crate::rt::{now, sleep, sleep_until, timeout, watch};

/// Time for the other voters to notice the loss of the leader, too.
const FIRST_TURN: Duration = Duration::from_millis(10);
/// Time between the pre-votes of two voters. An election on a local network takes less.
const TURN: Duration = Duration::from_millis(50);
/// Number of pre-votes of each voter, before only openraft's random timeouts remain.
const ROUNDS: usize = 2;
/// Number of heartbeats without a new entry and with all answers, after which the cluster is idle: about two seconds.
const QUIET_BEATS: u32 = 10;

/// Inputs of the timers.
#[derive(Debug)]
pub(super) struct Signals {
    candidacy: Mutex<Candidacy>,
    /// Notified when a connection from a leader breaks.
    pub(super) broken: Notify,
}

/// The facts that switch openraft's timer for elections.
#[derive(Debug)]
pub(super) struct Candidacy {
    /// True if the member may stand for election.
    pub(super) may_lead: bool,
    /// True while [`Timers`] watches a leader, or lets the voters stand in turn.
    is_following: bool,
}

impl Signals {
    pub(super) fn new(may_lead: bool) -> Self {
        Self { candidacy: Mutex::new(Candidacy { may_lead, is_following: false }), broken: Notify::new() }
    }

    /// Returns whether the member may stand for election.
    pub(super) fn may_lead(&self) -> bool {
        self.candidacy.lock().may_lead
    }

    /// Changes a fact, and switches openraft's timer under the same lock, so that the latest change wins.
    pub(super) fn change(&self, raft: &Raft<Types, StateMachine>, change: impl FnOnce(&mut Candidacy)) {
        let mut candidacy = self.candidacy.lock();
        change(&mut candidacy);
        raft.runtime_config().elect(candidacy.may_lead && !candidacy.is_following);
    }
}

/// Task that runs the timers.
pub(super) struct Timers {
    pub(super) raft: Raft<Types, StateMachine>,
    pub(super) channels: Channels,
    pub(super) timing: Timing,
    pub(super) cadence: Cadence,
    pub(super) idle: Idle,
    pub(super) signals: Arc<Signals>,
    /// Tells of each change of the vote, the role or the membership. The end of the task closes the channel.
    pub(super) role_changes: watch::Sender<()>,
}

/// Returns whether vote, role and membership are the same. The metrics also change with each message of the leader.
fn is_same_role(old: &RaftServerMetrics<Types>, new: &RaftServerMetrics<Types>) -> bool {
    (old.vote, old.state, old.current_leader) == (new.vote, new.state, new.current_leader)
        && old.membership_config == new.membership_config
}

impl Timers {
    /// Runs until Raft ends. Starts again after each change of the vote, the role or the membership.
    pub(super) async fn run(self) {
        let mut metrics = self.raft.server_metrics();
        loop {
            let server = metrics.borrow_and_update().clone();
            self.role_changes.send_replace(());

            let changed = async {
                while is_same_role(&server, &metrics.borrow_and_update()) {
                    metrics.changed().await.ok()?;
                }
                Some(())
            };

            tokio::select! {
                biased;
                changed = changed => if changed.is_none() { return },
                () = self.step(&server) => {}
            }
        }
    }

    async fn step(&self, server: &RaftServerMetrics<Types>) {
        let leads = server.state == ServerState::Leader;
        let leader = server.current_leader.filter(|leader| *leader != server.id);
        self.signals.change(&self.raft, |own| own.is_following = leader.is_some());
        self.idle.set(false);
        match leader {
            Some(leader) => self.follow(server, leader).await,
            None if leads => {
                let index = self.beat_while_busy().await;
                self.beat_while_idle(index).await;
            }
            None => pending().await,
        }
    }

    /// Sends heartbeats until the cluster is idle. Returns the index of the last entry.
    async fn beat_while_busy(&self) -> u64 {
        let (mut before, mut quiet) = (None, 0);
        loop {
            self.next_beat().await;
            // A late request of an earlier leader may have set the mode.
            self.idle.set(false);
            let index = self.common_index();
            quiet = if index == before { quiet + 1 } else { 0 };
            before = index;
            if let Some(index) = index.filter(|_| quiet >= QUIET_BEATS) {
                return index;
            }
        }
    }

    /// Sends every second heartbeat, until a write begins or a heartbeat gets no answer.
    async fn beat_while_idle(&self, index: u64) {
        self.idle.set(true);
        // The followers must learn of the longer pauses before the first of these pauses.
        self.next_beat().await;
        let slow_beat = || self.cadence.slow().within(self.timing.heartbeat * 2);
        while self.common_index() == Some(index) && self.idle.lasts_until(slow_beat()).await {
            self.heartbeat().await;
        }
        self.idle.set(false);
        // The latest heartbeat may be lost, and the next beat too late for the followers.
        self.heartbeat().await;
    }

    async fn next_beat(&self) {
        sleep_until(self.cadence.within(self.timing.heartbeat)).await;
        self.heartbeat().await;
    }

    async fn heartbeat(&self) {
        // Fails only after the end of Raft, as do the other calls of this task.
        let _ = self.raft.trigger().heartbeat().await;
    }

    /// Returns the index of the leader's last entry, if every member has the entry and has answered within the lease.
    fn common_index(&self) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let (last, matched, heard) =
            (metrics.last_log_index?, metrics.replication.as_ref()?, metrics.heartbeat.as_ref()?);
        let has_all = matched.values().all(|entry| entry.is_some_and(|entry| entry.index == last));
        let mut others = heard.iter().filter(|(id, _)| **id != metrics.id);
        let answer = others.all(|(_, at)| at.as_ref().is_some_and(|at| at.elapsed() < self.timing.election_max));
        (has_all && answer).then_some(last)
    }

    /// Waits for the loss of the leader, and then stands for election. Returns when the same leader is back.
    async fn follow(&self, server: &RaftServerMetrics<Types>, leader: u64) {
        tokio::select! {
            biased;
            () = self.silent() => {}
            () = self.dead(server, leader) => {
                tracing::info!(leader, "the process of the leader has ended");
                // A handover to another member only ends the lease, during which this member refuses all votes.
                let _ = self.raft.handle_transfer_leader(TransferLeaderRequest::new(server.vote, leader, None)).await;
            }
        }
        self.idle.set(false);
        let lost = now();
        let is_back = || self.channels.silence().is_some_and(|silence| silence < now() - lost);
        let voters: Vec<u64> = server.membership_config.voter_ids().filter(|id| *id != leader).collect();
        sleep(FIRST_TURN).await;
        for voter in voters.repeat(ROUNDS) {
            if is_back() {
                return;
            }
            if voter == server.id && self.signals.may_lead() {
                let _ = self.raft.trigger().elect(true).await;
            }
            sleep(TURN).await;
        }

        self.signals.change(&self.raft, |own| own.is_following = false);
        while !is_back() {
            sleep_until(self.cadence.after(self.timing.heartbeat)).await;
        }
    }

    /// Waits until the leader has been silent for its whole lease. An idle leader also gets the time of the heartbeat that
    /// the leader leaves out, so that a stall of the leader may be as long as in a busy cluster.
    async fn silent(&self) {
        let (begun, mut rest) = (now(), self.timing.election_max);
        while !rest.is_zero() {
            sleep_until(self.cadence.within(rest)).await;
            let silence = self.channels.silence().unwrap_or(Duration::MAX).min(now() - begun);
            let left_out = if self.idle.is_set() { self.timing.heartbeat } else { Duration::ZERO };
            rest = (self.timing.election_max + left_out).saturating_sub(silence);
        }
    }

    /// Waits until a connection from the leader breaks, and the leader's host then refuses a new connection.
    async fn dead(&self, server: &RaftServerMetrics<Types>, leader: u64) {
        let Some(peer) = server.membership_config.get_node(&leader) else { return pending().await };
        loop {
            self.signals.broken.notified().await;
            if matches!(timeout(self.timing.heartbeat, self.channels.is_refused_by(peer)).await, Ok(true)) {
                return;
            }
        }
    }
}

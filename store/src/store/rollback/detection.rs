//! Decides whether a member takes part in Raft: the data folder must contain everything that the member has confirmed.
//!
//! After a start, a member reads its confirmations from the witness, a record outside the data folder. Without a
//! record, the member asks the peers. A member with an outdated data folder neither votes nor confirms entries. The
//! member enters the membership again under a new Raft id.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use pontoon_proto::v1;
use thiserror::Error;
use tonic::Code;

use super::gate;
use super::gate::{RollbackStatus, text};
use crate::disk::marker;
use crate::model::confirmed::{Inquiry, Testimony, Verdict};
use crate::model::id::RaftId;
use crate::raft::convert;
use crate::raft::types::{RaftPeer, StoredMembership};
use crate::rt::{self, Instant, JoinHandle, now, sleep, timeout};
use crate::store::membership::quorum;
use crate::store::observer::follow::{Observing, guess};
use crate::store::periodic::{Periodic, repeat};
use crate::store::{Consensus, Store};
use crate::tasks::Task;

/// Maximum time for the answer of a peer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay between two rounds of questions.
const ROUND_DELAY: Duration = Duration::from_millis(200);
/// Interval at which a member writes the confirmations of peers to disk. At the same interval, a member with an
/// outdated data folder tries to enter the membership again.
const CONFIRMATIONS_INTERVAL: Duration = Duration::from_secs(1);
/// Time for peers to report that the data folder is outdated: first for an original folder, then for a copied folder.
const OBJECTION_TIME: Duration = Duration::from_secs(1);
const COPY_OBJECTION_TIME: Duration = Duration::from_secs(3);
/// Maximum time for the read barrier that shows that the member has caught up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for which a peer counts as a member with an outdated data folder, after the peer's latest question.
const OUTDATED_AGE: Duration = Duration::from_secs(5);

/// Reason why a member does not take part.
#[derive(Debug, Error)]
enum NotTakingPart {
    #[error("this node waits for a report from {0} about its confirmed entries")]
    Waiting(String),
    #[error("the data folder is a copy: this node follows the leader, and votes when it has the complete log")]
    CatchingUp,
    #[error("{0}")]
    Rewound(String),
    #[error("cannot record the confirmed entries of the other members")]
    Disk(#[from] io::Error),
}

/// Answers of the peers so far.
#[derive(Default)]
struct Answers {
    testimonies: BTreeMap<RaftId, Testimony>,
    /// Newest membership among the answers.
    membership: Option<StoredMembership>,
    /// Newest Raft id of this node among the answers.
    raft_id: u64,
}

/// Starts the task that decides whether the member takes part in Raft.
pub(crate) fn spawn(store: &Store) -> JoinHandle<()> {
    let task = store.0.options.tasks.task("confirmed");
    repeat(store, StandingTask { task, begun: now(), answers: Answers::default() })
}

struct StandingTask {
    task: Task,
    begun: Instant,
    answers: Answers,
}

impl Periodic for StandingTask {
    async fn run(&mut self, store: &Store) -> Option<Duration> {
        let consensus = store.consensus()?;
        self.task.begin();
        let step = store.take_part(consensus, self.begun, &mut self.answers);
        let step = store.ending().run_until_cancelled(step).await?;
        let pause = if matches!(step, Err(NotTakingPart::Waiting(_))) { ROUND_DELAY } else { CONFIRMATIONS_INTERVAL };
        self.task.end(step);
        Some(pause)
    }
}

impl Store {
    /// Returns this member's right to take part. An observer always has a sound data folder, because an observer
    /// confirms nothing.
    pub fn standing(&self) -> RollbackStatus {
        self.consensus().map_or(RollbackStatus::Sound, |consensus| consensus.gate.standing().clone())
    }

    /// Returns whether the data folder is, or may be, older than the state that the daemon used before.
    pub fn may_be_older(&self) -> bool {
        match self.standing() {
            RollbackStatus::Rewound { .. }
            | RollbackStatus::CatchingUp { .. }
            | RollbackStatus::Waiting { copied: true, .. } => true,
            RollbackStatus::Sound | RollbackStatus::Alone { .. } | RollbackStatus::Waiting { copied: false, .. } => {
                self.observing().is_some_and(Observing::may_be_older)
            }
        }
    }

    /// Waits while the data folder is, or may be, outdated. The daemon must not use an old state again.
    pub(crate) async fn certain_of_its_age(&self) {
        while self.may_be_older() && !self.0.ending.is_cancelled() {
            sleep(ROUND_DELAY).await;
        }
    }

    /// Returns the members with an outdated data folder that have recently asked this member for their confirmations.
    pub(crate) fn rewound(&self) -> BTreeSet<RaftId> {
        let mut rewound = self.0.rollbacks.callers.lock();
        rewound.retain(|_, last| now() - *last < OUTDATED_AGE);
        rewound.keys().copied().map(RaftId).collect()
    }

    /// Returns the reason why this member does not take part in Raft, or `None` if the member takes part.
    pub(crate) fn no_part(&self) -> Option<String> {
        let error = match self.standing() {
            RollbackStatus::Sound | RollbackStatus::Alone { .. } => return None,
            RollbackStatus::Rewound { reason } => NotTakingPart::Rewound(reason),
            RollbackStatus::CatchingUp { .. } => NotTakingPart::CatchingUp,
            RollbackStatus::Waiting { for_members, .. } => self.waiting(&for_members),
        };
        Some(error.to_string())
    }

    fn waiting(&self, for_members: &BTreeSet<RaftId>) -> NotTakingPart {
        let state = self.state();
        let names: Vec<String> = for_members.iter().map(|id| quorum::name(&state, *id)).collect();
        NotTakingPart::Waiting(if names.is_empty() { "other members".to_owned() } else { names.join(", ") })
    }

    /// Takes the next step towards taking part in Raft.
    async fn take_part(
        &self,
        consensus: &Consensus,
        begun: Instant,
        answers: &mut Answers,
    ) -> Result<(), NotTakingPart> {
        match self.standing() {
            RollbackStatus::Sound | RollbackStatus::Alone { .. } => Ok(self.write_seen(consensus).await?),
            RollbackStatus::Waiting { copied, .. } => {
                self.ask_all(consensus, answers).await;
                self.judge(consensus, begun, copied, answers).await
            }
            RollbackStatus::CatchingUp { .. } => {
                if self.read_barrier(CATCH_UP_TIMEOUT).await.is_ok() && !self.leads() {
                    return self.begin_part(consensus, RollbackStatus::Sound).await;
                }
                Err(NotTakingPart::CatchingUp)
            }
            RollbackStatus::Rewound { reason } => {
                if self.is_alone() {
                    if now() - begun < COPY_OBJECTION_TIME {
                        return Err(NotTakingPart::Waiting("members that are missing in the data folder".to_owned()));
                    }
                    return self.begin_part(consensus, RollbackStatus::Alone { reason }).await;
                }
                consensus.raft.let_lead(false);
                self.enter_again(consensus, answers, &reason).await;
                Err(NotTakingPart::Rewound(reason))
            }
        }
    }

    /// Returns whether the data folder lists no peer, and no newer member has called.
    fn is_alone(&self) -> bool {
        self.peers().keys().eq([&self.id()]) && !self.0.rollbacks.called_by_newer.load(Ordering::Relaxed)
    }

    /// Records a call from an unknown member that is newer than the local state. If the data folder lists no peer, the
    /// call shows that the folder is outdated.
    pub(crate) fn note_newer(&self, member: RaftId) {
        let Some(consensus) = self.consensus() else { return };
        let first = !self.0.rollbacks.called_by_newer.swap(true, Ordering::Relaxed);
        let knows_nobody = self.peers().keys().eq([&self.id()]);
        if first && knows_nobody && !self.standing().takes_part() {
            consensus.gate.rewind(format!("the newer member {member} has called this node"));
        }
    }

    /// Decides from the answers of the peers whether this member takes part in Raft.
    async fn judge(
        &self,
        consensus: &Consensus,
        begun: Instant,
        copied: bool,
        answers: &Answers,
    ) -> Result<(), NotTakingPart> {
        let membership = self.newest_membership(answers);
        let set = |set: &BTreeSet<u64>| set.iter().copied().map(RaftId).collect();
        let inquiry = Inquiry {
            me: self.id(),
            own: consensus.gate.confirmations().own(),
            copied,
            voters: membership.membership().get_joint_config().iter().map(set).collect(),
            members: membership.nodes().map(|(id, _)| RaftId(*id)).collect(),
            answers: answers.testimonies.clone(),
            waited: now() - begun >= if copied { COPY_OBJECTION_TIME } else { OBJECTION_TIME },
        };
        match inquiry.verdict() {
            Verdict::TakePart => self.begin_part(consensus, RollbackStatus::Sound).await,
            Verdict::Follow { least } => {
                tracing::warn!("{}", NotTakingPart::CatchingUp);
                *consensus.gate.standing() = RollbackStatus::CatchingUp { least };
                Err(NotTakingPart::CatchingUp)
            }
            Verdict::Rewound { by, seen } => {
                let by = quorum::name(&self.state(), by);
                consensus.gate.rewind(format!("{by} has recorded {}", text(seen)));
                Err(NotTakingPart::Rewound(self.no_part().unwrap_or_default()))
            }
            Verdict::Wait { for_members } => {
                let error = self.waiting(&for_members);
                let waiting = RollbackStatus::Waiting { for_members, copied };
                let mut standing = consensus.gate.standing();
                // A leader may have shown meanwhile that the data folder is outdated.
                if matches!(&*standing, RollbackStatus::Waiting { .. }) && *standing != waiting {
                    if inquiry.waited {
                        tracing::warn!("{error}");
                    }
                    *standing = waiting;
                }
                Err(error)
            }
        }
    }

    /// Makes this member take part in Raft from now on.
    async fn begin_part(&self, consensus: &Consensus, part: RollbackStatus) -> Result<(), NotTakingPart> {
        let dir = self.0.options.dir.clone();
        rt::spawn_blocking(move || marker::mark(&dir)).await.map_err(io::Error::other)?;
        {
            let mut standing = consensus.gate.standing();
            if matches!(&*standing, RollbackStatus::Rewound { .. }) && !matches!(part, RollbackStatus::Alone { .. }) {
                return Ok(());
            }
            *standing = part;
        }
        consensus.gate.confirmations().begin_recording();
        consensus.raft.let_lead(true);
        tracing::info!("this member takes part");
        Ok(())
    }

    /// Enters the membership again under a new Raft id. The node keeps its endpoints.
    async fn enter_again(&self, consensus: &Consensus, answers: &mut Answers, reason: &str) {
        // The node already has a new Raft id and is about to become an observer. A second request would give the node a
        // third Raft id.
        if self.is_changing() {
            return;
        }
        let dir = self.0.options.dir.clone();
        let reason = reason.to_owned();
        if gate::mark_of(&dir).is_ok_and(|mark| mark.is_none()) {
            let marked = rt::spawn_blocking(move || gate::mark(&dir, &reason)).await;
            if let Err(error) = marked.map_err(io::Error::other).and_then(|marked| marked) {
                tracing::error!(
                    %error,
                    "cannot record that this data folder is older than the entries that this node has confirmed"
                );
            }
        }
        *answers = Answers::default();
        self.ask_all(consensus, answers).await;
        // A member that no longer knows the old Raft id sends the new Raft id with its refusal.
        let raft_id = self.0.channels.renewed().max(Some(RaftId(answers.raft_id)));
        if let Some(raft_id) = raft_id.filter(|raft_id| *raft_id > self.id()) {
            self.observe_as(raft_id);
            return;
        }
        let membership = self.newest_membership(answers);
        for (id, peer) in membership.nodes().filter(|(id, _)| **id != self.id().0) {
            if let Some((leader, client, _)) =
                self.leader_known_by(*id, peer).await.filter(|known| known.0 != self.id().0)
            {
                tracing::warn!(leader, "this member joins the cluster again under a new Raft id");
                self.retire_through(leader, client).await;
                return;
            }
        }
    }

    /// Returns the newest membership from the local log and the answers. A new log contains no membership. The list of
    /// members from this node's admission then replaces the log's membership.
    fn newest_membership(&self, answers: &Answers) -> StoredMembership {
        let mut own = self.membership().as_ref().clone();
        if own.nodes().next().is_none() {
            own = guess(&self.0.options);
        }
        let newer = answers.membership.clone().filter(|reported| reported.log_id() > own.log_id());
        newer.unwrap_or(own)
    }

    /// Asks all peers for the latest confirmations of this member.
    async fn ask_all(&self, consensus: &Consensus, answers: &mut Answers) {
        let confirmed = Some(convert::confirmed_out(&consensus.gate.confirmations().own()));
        let membership = self.newest_membership(answers);
        let me = self.id().0;
        let others = membership.nodes().filter(|(id, _)| **id != me);
        let requests = others.map(|(id, peer)| self.ask(*id, peer, v1::ConfirmedRequest { confirmed }));
        for (id, answer) in join_all(requests).await.into_iter().flatten() {
            answers.raft_id = answers.raft_id.max(answer.callers_raft_id);
            let reported = answer.membership.as_ref().and_then(|membership| {
                convert::stored_membership_in(membership, answer.membership_log_id.as_ref()).ok()
            });
            let newest = answers.membership.as_ref().and_then(|known| known.log_id().as_ref());
            if let Some(reported) = reported.filter(|reported| reported.log_id().as_ref() > newest) {
                answers.membership = Some(reported);
            }
            // A peer that has a new Raft id no longer has its records of confirmations.
            if answer.raft_id == id {
                let seen = convert::confirmed_in(answer.seen.as_ref());
                let testimony = Testimony { seen, vote: convert::elected_in(answer.vote.as_ref()), sure: answer.sure };
                answers.testimonies.insert(RaftId(id), testimony);
            }
        }
    }

    async fn ask(
        &self,
        id: u64,
        peer: &RaftPeer,
        request: v1::ConfirmedRequest,
    ) -> Option<(u64, v1::ConfirmedResponse)> {
        let mut client = self.0.channels.peer(id, peer).ok()?;
        let answer = timeout(ANSWER_TIMEOUT, client.confirmed(self.0.channels.request(id, request))).await.ok()?;
        self.0.channels.note(&answer);
        match answer {
            Ok(answer) => Some((id, answer.into_inner())),
            // An earlier version of pontoond does not know this call, and has no records of confirmations.
            Err(status) if status.code() == Code::Unimplemented => {
                Some((id, v1::ConfirmedResponse { raft_id: id, sure: true, ..Default::default() }))
            }
            Err(_) => None,
        }
    }

    /// Returns the latest confirmation of the caller that this member has seen.
    pub(crate) fn testify(&self, caller: RaftId, request: &v1::ConfirmedRequest) -> v1::ConfirmedResponse {
        let membership = self.membership();
        let callers = self.key_of(caller).and_then(|key| self.state().node_with_key(&key).map(|node| node.raft_id.0));
        let answer = v1::ConfirmedResponse {
            raft_id: self.id().0,
            membership: Some(convert::membership_out(membership.membership())),
            membership_log_id: membership.log_id().as_ref().map(convert::log_id_out),
            callers_raft_id: callers.unwrap_or(0),
            ..Default::default()
        };
        let Some(gate) = self.consensus().map(|consensus| &consensus.gate) else { return answer };
        let seen = gate.confirmations().seen_of(caller.0);
        if seen > convert::confirmed_in(request.confirmed.as_ref()) {
            self.0.rollbacks.callers.lock().insert(caller.0, now());
        }
        let sure = match &*gate.standing() {
            RollbackStatus::Waiting { copied, .. } => !copied,
            standing => standing.takes_part(),
        };
        let vote = Some(convert::elected_out(gate.confirmations().own().vote));
        v1::ConfirmedResponse { seen: Some(convert::confirmed_out(&seen)), vote, sure, ..answer }
    }

    /// Writes the confirmations of the peers to disk, if changed.
    pub(crate) async fn write_seen(&self, consensus: &Consensus) -> io::Result<()> {
        let membership = self.membership();
        let is_member = |id| membership.get_node(&id).is_some();
        let Some(seen) = consensus.gate.confirmations().take_changed(is_member) else { return Ok(()) };
        let dir = self.0.options.dir.clone();
        rt::spawn_blocking(move || gate::write_seen(&dir, &seen)).await.map_err(io::Error::other)?
    }
}

//! Decides whether a member takes part in Raft: the data folder must contain everything that the member has confirmed.
//!
//! After a start, a member reads its confirmations from the witness, a record outside the data folder. Without a
//! record, the member asks the peers. A member with an outdated data folder neither votes nor confirms entries. The
//! member enters the membership again under a new Raft id.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use pontoon_proto::v1;
use tokio_util::sync::CancellationToken;
use tonic::Code;

use super::evidence::{NotTakingPart, RollbackEvidence};
use super::gate::{self, RollbackStatus, text};
use crate::disk::marker;
use crate::model::confirmed::{Inquiry, Testimony, Verdict};
use crate::model::id::RaftId;
use crate::raft::convert;
use crate::raft::types::{RaftPeer, StoredMembership};
use crate::rt::{self, Instant, now, timeout};
use crate::store::consensus::Consensus;
use crate::store::contact::Contact;
use crate::store::local::{guess_membership, member_name};
use crate::store::membership::own::OwnMembership;
use crate::store::periodic::Periodic;
use crate::store::read::Reader;
use crate::store::role::RoleChange;
use crate::store::{LocalNode, StoreOptions};
use crate::tasks::{Task, TaskBoard};

/// Maximum time for the answer of a peer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay between two rounds of questions.
pub(crate) const ROUND_DELAY: Duration = Duration::from_millis(200);
/// Interval at which a member writes the confirmations of peers to disk. At the same interval, a member with an
/// outdated data folder tries to enter the membership again.
const CONFIRMATIONS_INTERVAL: Duration = Duration::from_secs(1);
/// Time for peers to report that the data folder is outdated: first for an original folder, then for a copied folder.
const OBJECTION_TIME: Duration = Duration::from_secs(1);
const COPY_OBJECTION_TIME: Duration = Duration::from_secs(3);
/// Maximum time for the read barrier that shows that the member has caught up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Answers of the peers so far.
#[derive(Default)]
struct Answers {
    testimonies: BTreeMap<RaftId, Testimony>,
    /// Newest membership among the answers.
    membership: Option<StoredMembership>,
    /// Newest Raft id of this node among the answers.
    raft_id: u64,
}

impl Answers {
    /// Adds the answer of the peer with the Raft id `id`.
    fn add(&mut self, id: u64, answer: &v1::ConfirmedResponse) {
        self.raft_id = self.raft_id.max(answer.callers_raft_id);

        let newest = self.membership.as_ref().and_then(|known| known.log_id().as_ref());
        if let Some(membership) = &answer.membership
            && let Ok(reported) = convert::stored_membership_in(membership, answer.membership_log_id.as_ref())
            && reported.log_id().as_ref() > newest
        {
            self.membership = Some(reported);
        }

        // A peer that has a new Raft id no longer has its records of confirmations.
        if answer.raft_id == id {
            let seen = convert::confirmed_in(answer.seen.as_ref());
            let testimony = Testimony { seen, vote: convert::elected_in(answer.vote.as_ref()), sure: answer.sure };
            self.testimonies.insert(RaftId(id), testimony);
        }
    }
}

/// Task that decides whether the member takes part in Raft.
pub(crate) struct RollbackTask {
    task: Task,
    begun: Instant,
    answers: Answers,
}

impl RollbackTask {
    pub(crate) fn new(board: &TaskBoard) -> Self {
        Self { task: board.task("confirmed"), begun: now(), answers: Answers::default() }
    }
}

impl Periodic for RollbackTask {
    type Job = RollbackDetector;

    async fn run(&mut self, detector: &RollbackDetector, ending: &CancellationToken) -> Option<Duration> {
        let consensus = detector.local.consensus()?;

        self.task.begin();
        let step = detector.take_part(consensus, self.begun, &mut self.answers);
        let step = ending.run_until_cancelled(step).await?;
        let pause = if matches!(step, Err(NotTakingPart::Waiting(_))) { ROUND_DELAY } else { CONFIRMATIONS_INTERVAL };
        self.task.end(step);
        Some(pause)
    }
}

/// Asks the peers about the confirmations of this member. Then opens the gate, or gets a new Raft id.
pub(crate) struct RollbackDetector {
    local: Arc<LocalNode>,
    contact: Arc<Contact>,
    evidence: Arc<RollbackEvidence>,
    reader: Arc<Reader>,
    role: Arc<RoleChange>,
    own_membership: Arc<OwnMembership>,
    /// Data folder.
    dir: PathBuf,
}

impl RollbackDetector {
    pub(crate) fn new(
        options: &StoreOptions,
        contact: &Arc<Contact>,
        evidence: &Arc<RollbackEvidence>,
        reader: &Arc<Reader>,
        role: &Arc<RoleChange>,
        own_membership: &Arc<OwnMembership>,
    ) -> Self {
        Self {
            local: Arc::clone(&contact.local),
            contact: Arc::clone(contact),
            evidence: Arc::clone(evidence),
            reader: Arc::clone(reader),
            role: Arc::clone(role),
            own_membership: Arc::clone(own_membership),
            dir: options.dir.clone(),
        }
    }

    /// Takes the next step towards taking part in Raft. `begun` is the start of the task.
    async fn take_part(
        &self,
        consensus: &Consensus,
        begun: Instant,
        answers: &mut Answers,
    ) -> Result<(), NotTakingPart> {
        match self.evidence.standing() {
            RollbackStatus::Sound | RollbackStatus::Alone { .. } => Ok(consensus.write_seen(&self.dir).await?),
            RollbackStatus::Waiting { copied, .. } => {
                self.ask_all(consensus, answers).await;
                self.judge(consensus, begun, copied, answers).await
            }
            RollbackStatus::CatchingUp { .. } => {
                if self.reader.barrier(CATCH_UP_TIMEOUT).await.is_ok() && !self.local.leads() {
                    return self.begin_part(consensus, RollbackStatus::Sound).await;
                }
                Err(NotTakingPart::CatchingUp)
            }
            RollbackStatus::Rewound { reason } => {
                if self.evidence.is_alone() {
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

    /// Decides from the answers of the peers whether this member takes part in Raft.
    async fn judge(
        &self,
        consensus: &Consensus,
        begun: Instant,
        copied: bool,
        answers: &Answers,
    ) -> Result<(), NotTakingPart> {
        let membership = self.newest_membership(answers);
        let raft_ids = |ids: &BTreeSet<u64>| ids.iter().copied().map(RaftId).collect();
        let objection_time = if copied { COPY_OBJECTION_TIME } else { OBJECTION_TIME };
        let inquiry = Inquiry {
            me: self.local.id(),
            own: consensus.gate.confirmations().own(),
            copied,
            voters: membership.membership().get_joint_config().iter().map(raft_ids).collect(),
            members: membership.nodes().map(|(id, _)| RaftId(*id)).collect(),
            answers: answers.testimonies.clone(),
            waited: now() - begun >= objection_time,
        };

        match inquiry.verdict() {
            Verdict::TakePart => self.begin_part(consensus, RollbackStatus::Sound).await,
            Verdict::Follow { least } => {
                tracing::warn!("{}", NotTakingPart::CatchingUp);
                *consensus.gate.standing() = RollbackStatus::CatchingUp { least };
                Err(NotTakingPart::CatchingUp)
            }
            Verdict::Rewound { by, seen } => {
                let by = member_name(&self.local.state(), by);
                consensus.gate.rewind(format!("{by} has recorded {}", text(seen)));
                Err(NotTakingPart::Rewound(self.evidence.reason_for_no_part().unwrap_or_default()))
            }
            Verdict::Wait { for_members } => {
                let error = self.evidence.waiting(&for_members);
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
        let dir = self.dir.clone();
        rt::spawn_blocking(move || marker::mark(&dir)).await.map_err(io::Error::other)?;

        {
            let mut standing = consensus.gate.standing();
            // A peer may have shown meanwhile that the data folder is outdated.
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
        if self.role.is_changing() {
            return;
        }
        self.mark_rewound(reason).await;

        *answers = Answers::default();
        self.ask_all(consensus, answers).await;

        let me = self.local.id();
        // A member that no longer knows the old Raft id sends the new Raft id with its refusal.
        let newest_id = self.contact.channels.renewed().max(Some(RaftId(answers.raft_id)));
        if let Some(raft_id) = newest_id.filter(|raft_id| *raft_id > me) {
            self.role.observe_as(raft_id);
            return;
        }

        let membership = self.newest_membership(answers);
        for (id, peer) in membership.nodes().filter(|(id, _)| **id != me.0) {
            let Some(leader) = self.contact.leader_known_by(*id, peer).await else { continue };
            if leader.id != me.0 {
                tracing::warn!(leader = leader.id, "this member joins the cluster again under a new Raft id");
                self.own_membership.retire_through(leader.id, leader.client).await;
                return;
            }
        }
    }

    /// Records in the data folder why the folder must not be used, unless the folder has such a record.
    async fn mark_rewound(&self, reason: &str) {
        if !gate::mark_of(&self.dir).is_ok_and(|mark| mark.is_none()) {
            return;
        }

        let dir = self.dir.clone();
        let reason = reason.to_owned();
        let marked = rt::spawn_blocking(move || gate::mark(&dir, &reason)).await;
        if let Err(error) = marked.map_err(io::Error::other).and_then(|marked| marked) {
            tracing::error!(
                %error,
                "cannot record that this data folder is older than the entries that this node has confirmed"
            );
        }
    }

    /// Returns the newest membership from the local log and the answers. A new log contains no membership. The list of
    /// members from this node's admission then replaces the log's membership.
    fn newest_membership(&self, answers: &Answers) -> StoredMembership {
        let mut own = self.local.membership().as_ref().clone();
        if own.nodes().next().is_none() {
            own = guess_membership(self.local.members_at_admission());
        }

        let newer = answers.membership.clone().filter(|reported| reported.log_id() > own.log_id());
        newer.unwrap_or(own)
    }

    /// Asks all peers for the latest confirmations of this member.
    async fn ask_all(&self, consensus: &Consensus, answers: &mut Answers) {
        let confirmed = Some(convert::confirmed_out(&consensus.gate.confirmations().own()));
        let membership = self.newest_membership(answers);
        let me = self.local.id().0;
        let others = membership.nodes().filter(|(id, _)| **id != me);
        let requests = others.map(|(id, peer)| self.ask(*id, peer, v1::ConfirmedRequest { confirmed }));

        for (id, answer) in join_all(requests).await.into_iter().flatten() {
            answers.add(id, &answer);
        }
    }

    /// Asks one peer. Returns the peer's Raft id with the answer.
    async fn ask(
        &self,
        id: u64,
        peer: &RaftPeer,
        request: v1::ConfirmedRequest,
    ) -> Option<(u64, v1::ConfirmedResponse)> {
        let channels = &self.contact.channels;
        let mut client = channels.peer(id, peer).ok()?;
        let answer = timeout(ANSWER_TIMEOUT, client.confirmed(channels.request(id, request))).await.ok()?;

        channels.note(&answer);
        match answer {
            Ok(answer) => Some((id, answer.into_inner())),
            // An earlier version of pontoond does not know this call, and has no records of confirmations.
            Err(status) if status.code() == Code::Unimplemented => {
                Some((id, v1::ConfirmedResponse { raft_id: id, sure: true, ..Default::default() }))
            }
            Err(_) => None,
        }
    }
}

//! Writes to the cluster. Any member takes a write, forwards the command to the leader, and retries with the same
//! request id until the leader answers.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use thiserror::Error;

use super::route::{Proposed, WriteRoute};
use super::sequence::Requests;
use crate::MAX_COMMAND_BYTES;
use crate::codec::encode_entry;
use crate::model::command::{Command, Outcome, Proposal};
use crate::model::entry::Entry;
use crate::model::log_index::LogIndex;
use crate::model::rejection::Rejection;
use crate::model::time::Timestamp;
use crate::rt::{Instant, now, sleep, timeout_at};
use crate::store::health::stall::StallDetector;
use crate::store::membership::voter_probe::{MissingVoter, PROBE_TIME, VoterProbe, list};
use crate::store::read::Reader;
use crate::store::role::RoleChange;
use crate::store::{LocalNode, ReplicationStall, StoreOptions};

/// Delay before the next attempt to reach the leader.
const RETRY_DELAY: Duration = Duration::from_millis(25);

/// Reason why a command failed, or may have failed.
#[derive(Debug, Error)]
pub enum ProposeError {
    /// The command was refused. The state is unchanged.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// There is no majority of voters, and nothing was written.
    #[error("the cluster has no majority of voters, and nothing was written: {}", list(.missing))]
    NoQuorum {
        /// Voters that do not answer.
        missing: Vec<MissingVoter>,
    },
    /// The command was proposed, and no answer arrived. The command may still be applied, but never twice.
    #[error("no answer in time, and the result of the write is unknown: {}", list(.missing))]
    Unknown {
        /// Voters that do not answer.
        missing: Vec<MissingVoter>,
    },
    /// The command is too large.
    #[error(
        "the command has {bytes} bytes, but the limit is {MAX_COMMAND_BYTES}: use fewer or shorter labels, names and \
         addresses"
    )]
    TooLarge {
        /// Size of the encoded command, in bytes.
        bytes: usize,
    },
    /// Some nodes do not know this kind of command yet.
    #[error(
        "this command needs feature level {level}, but these nodes do not support the level: {}; upgrade pontoond \
         there",
        .nodes.join(", ")
    )]
    NotFeature {
        /// Feature level that the command needs.
        level: u32,
        /// Names of the nodes with a lower feature level.
        nodes: Vec<String>,
    },
    /// The leader cannot read the command. Nothing was written.
    #[error("the leader does not know this command: {reason}. Run the same version of pontoond on every node")]
    NotUnderstood {
        /// Reason, as reported by the leader.
        reason: String,
    },
    /// The leader's disk has no room. Nothing was written.
    #[error("the leader accepts no writes: {reason}")]
    DiskFull {
        /// Name of the node, and the free space on the node's disk.
        reason: String,
    },
    /// This node does not receive the cluster's entries. Nothing was written.
    #[error("{0}; nothing was written")]
    Deaf(ReplicationStall),
    /// The command is done, but the entry did not reach this node's copy of the state by the deadline.
    #[error(
        "the cluster has carried out the command (entry {index}), but this node has not received the entry: the other \
         nodes cannot reach the port of this node, the address of this node has changed, or this node is slow"
    )]
    Unheard {
        /// Index of the entry.
        index: LogIndex,
    },
    /// This member does not apply entries any more.
    #[error("the store has stopped: {reason}")]
    Stopped {
        /// Reason why the store has stopped.
        reason: String,
    },
}

/// Time limits of a write.
#[derive(Clone, Copy)]
struct WriteDeadlines {
    /// Time after which no attempt begins. The remaining time is for finding the missing voters.
    give_up: Instant,
    /// Time at which the caller gets an answer at the latest.
    end: Instant,
}

/// Takes the writes of this node: checks a command, numbers the request, and repeats the attempts until the deadline.
pub(crate) struct Proposer {
    local: Arc<LocalNode>,
    requests: Requests,
    pub(in crate::store) route: WriteRoute,
    reader: Arc<Reader>,
    voter_probe: Arc<VoterProbe>,
    role: Arc<RoleChange>,
    stall: Arc<StallDetector>,
}

impl Proposer {
    pub(crate) fn new(
        options: &StoreOptions,
        route: WriteRoute,
        reader: &Arc<Reader>,
        voter_probe: &Arc<VoterProbe>,
        role: &Arc<RoleChange>,
        stall: &Arc<StallDetector>,
    ) -> Self {
        Self {
            local: Arc::clone(&route.local),
            requests: options.requests.clone(),
            route,
            reader: Arc::clone(reader),
            voter_probe: Arc::clone(voter_probe),
            role: Arc::clone(role),
            stall: Arc::clone(stall),
        }
    }

    /// Writes a command through any member. Returns by the deadline.
    pub(crate) fn propose(
        &self,
        proposal: Proposal,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<Outcome, ProposeError>> {
        Box::pin(async move {
            let Proposal { command, origin } = proposal;
            self.check_feature_level(&command)?;
            self.check_receiving(&command)?;

            let end = now() + deadline;
            let give_up = end - PROBE_TIME.min(deadline / 2);
            // The request stays open until `numbered` is dropped, after the last attempt.
            let Ok(numbered) = timeout_at(give_up, self.requests.begin()).await else {
                return Err(ProposeError::NoQuorum { missing: self.voter_probe.missing().await });
            };

            let request = numbered.id(self.local.node());
            // The leader replaces the time. The greatest time has the longest encoding.
            let entry = Entry { time: Timestamp(u64::MAX), request, command, origin, settled: LogIndex::ZERO };
            let bytes = encode_entry(&entry).len();
            if bytes > MAX_COMMAND_BYTES {
                return Err(ProposeError::TooLarge { bytes });
            }

            self.repeat_attempts(&entry, WriteDeadlines { give_up, end }).await
        })
    }

    /// Repeats the attempts until the leader has decided about the command, or the time is over.
    async fn repeat_attempts(&self, entry: &Entry, deadlines: WriteDeadlines) -> Result<Outcome, ProposeError> {
        let WriteDeadlines { give_up, end } = deadlines;
        let may_reach_log = AtomicBool::new(false);
        let mut disk_full = None;
        let mut missing = None;

        loop {
            let mut attempt = pin!(self.route.attempt(entry, &may_reach_log));
            let mut answer = timeout_at(give_up, &mut attempt).await;
            if answer.is_err() {
                // The attempt continues during the search for missing voters: an answer may still arrive, or a proof
                // that nothing was sent.
                let (found, late_answer) = tokio::join!(self.voter_probe.missing(), timeout_at(end, attempt));
                missing = Some(found);
                answer = late_answer;
            }

            match answer {
                Ok(Proposed::Done { index, result }) => return self.finish(&entry.command, index, result, end).await,
                Ok(Proposed::Stopped(reason)) => return Err(ProposeError::Stopped { reason }),
                Ok(Proposed::NotUnderstood(reason)) if !may_reach_log.load(Ordering::Relaxed) => {
                    return Err(ProposeError::NotUnderstood { reason });
                }
                // An earlier leader may have written the command.
                Ok(Proposed::NotUnderstood(_)) => break,
                // A leader with a full disk hands leadership over if another voter can lead.
                Ok(Proposed::DiskFull(reason)) => disk_full = Some(reason),
                Ok(Proposed::NotLeader | Proposed::Unknown) => self.local.doubt_leader(),
                Err(_) => break,
            }

            let only_voter_is_full = disk_full.is_some() && self.local.membership().voter_ids().count() == 1;
            if only_voter_is_full || now() + RETRY_DELAY >= give_up {
                break;
            }
            sleep(RETRY_DELAY).await;
        }

        let missing = match missing {
            Some(missing) => missing,
            None => self.voter_probe.missing().await,
        };
        match (may_reach_log.load(Ordering::Relaxed), disk_full) {
            (false, Some(reason)) => Err(ProposeError::DiskFull { reason }),
            (false, None) => Err(ProposeError::NoQuorum { missing }),
            (true, _) => Err(ProposeError::Unknown { missing }),
        }
    }

    /// Waits until this node has the entry at `index`, and returns the result of the command.
    async fn finish(
        &self,
        command: &Command,
        index: LogIndex,
        result: Box<Result<Outcome, Rejection>>,
        end: Instant,
    ) -> Result<Outcome, ProposeError> {
        // Wait for the entry, because the caller continues with the local state. A node that changes its role gets
        // another store, so the wait ends.
        let in_time = tokio::select! {
            biased;
            applied = timeout_at(end, self.reader.wait_applied(index)) => applied.is_ok(),
            _ = self.role.other_role() => true,
        };

        if let Err(rejection) = &*result {
            self.requests.count_refusal(rejection.reason);
        }
        let outcome = (*result)?;
        if in_time || !is_read_here(command) { Ok(outcome) } else { Err(ProposeError::Unheard { index }) }
    }

    /// Refuses a command if this node depends on the result and does not receive the cluster's entries.
    fn check_receiving(&self, command: &Command) -> Result<(), ProposeError> {
        match self.stall.standstill() {
            Some(standstill) if standstill.unheard && is_read_here(command) => Err(ProposeError::Deaf(standstill)),
            _ => Ok(()),
        }
    }

    /// Refuses a command that some nodes cannot apply.
    fn check_feature_level(&self, command: &Command) -> Result<(), ProposeError> {
        let level = command.feature_level();
        let state = self.local.state();
        let known = state.cluster.as_ref().map_or(level, |cluster| cluster.feature_level);
        if level <= known {
            return Ok(());
        }

        let behind = state.nodes.values().filter(|node| node.feature_level < level);
        Err(ProposeError::NotFeature { level, nodes: behind.map(|node| node.name.clone()).collect() })
    }
}

/// Returns whether the node that writes a command needs the result in its own copy of the state. Two commands are
/// exceptions. `MoveNode` must work on a node that receives nothing, and a removed node gets no more entries.
fn is_read_here(command: &Command) -> bool {
    !matches!(command, Command::MoveNode(_) | Command::RemoveNode { .. })
}

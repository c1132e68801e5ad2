//! Writes to the cluster. Any member takes a write, forwards the command to the leader, and retries with the same
//! request id until the leader answers.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use pontoon_proto::v1;
use thiserror::Error;
use tonic::{Code, Status};

use crate::MAX_COMMAND_BYTES;
use crate::codec::{CodecError, encode_entry};
use crate::model::command::{Command, Outcome, Proposal};
use crate::model::entry::{Entry, RequestId};
use crate::model::id::RaftId;
use crate::model::log_index::LogIndex;
use crate::model::rejection::Rejection;
use crate::model::time::Timestamp;
use crate::raft::node::WriteError;
use crate::rt::{now, sleep, timeout, timeout_at};
use crate::store::{DiskLevel, Part, ReplicationStall, Store};

/// Time reserved before the deadline for finding the missing voters.
pub(crate) const PROBE_TIME: Duration = Duration::from_millis(500);
/// Delay before the next attempt to reach the leader.
const RETRY_DELAY: Duration = Duration::from_millis(25);

/// A voter that does not answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingVoter {
    /// Raft id of the voter.
    pub raft_id: RaftId,
    /// Name of the node; `None` if the state does not contain the node.
    pub name: Option<String>,
    /// Address of the voter, or the reason why an answering voter does not count.
    pub address: String,
}

impl fmt::Display for MissingVoter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => write!(f, "{name} ({})", self.address),
            None => write!(f, "member {} ({})", self.raft_id, self.address),
        }
    }
}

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

/// Formats the missing voters for a message.
pub(crate) fn list(missing: &[MissingVoter]) -> String {
    if missing.is_empty() {
        return "every voter answers, but no leader accepts the request: an election is in progress, or this node was \
                removed"
            .into();
    }
    let names: Vec<_> = missing.iter().map(ToString::to_string).collect();
    format!("no answer from {}", names.join(", "))
}

/// Result of a proposal to the leader.
#[derive(Debug)]
pub(crate) enum Proposed {
    /// The leader applied or refused the command.
    Done {
        /// Index of the entry, or of the state that refused the command without an entry.
        index: LogIndex,
        /// Result of the command.
        result: Box<Result<Outcome, Rejection>>,
    },
    /// The member does not lead. Nothing was written.
    NotLeader,
    /// The outcome is unknown: the leader lost leadership or did not answer.
    Unknown,
    /// The leader cannot read the command. Nothing was written.
    NotUnderstood(String),
    /// The leader's disk has no room. Nothing was written.
    DiskFull(String),
    /// The store has stopped, for this reason.
    Stopped(String),
}

impl Store {
    /// Writes a command through any member. On success, the command is on the disks of a majority. The command is then
    /// also applied on this node, unless the node changes its role, or the command moves or removes a node.
    ///
    /// # Errors
    ///
    /// See [`ProposeError`]. Returns by the deadline.
    pub async fn propose(&self, proposal: impl Into<Proposal>, deadline: Duration) -> Result<Outcome, ProposeError> {
        self.write(proposal.into(), deadline).await
    }

    fn write(&self, proposal: Proposal, deadline: Duration) -> BoxFuture<'_, Result<Outcome, ProposeError>> {
        Box::pin(async move {
            let Proposal { command, origin } = proposal;
            self.check_feature_level(&command)?;
            self.check_hearing(&command)?;
            let end = now() + deadline;
            let give_up = end - PROBE_TIME.min(deadline / 2);
            let Ok(numbered) = timeout_at(give_up, self.0.options.requests.begin()).await else {
                return Err(ProposeError::NoQuorum { missing: self.missing().await });
            };
            let request = self.request_id(numbered.number);
            let entry = Entry { time: Timestamp(u64::MAX), request, command, origin, settled: LogIndex::ZERO };
            let bytes = encode_entry(&entry).len();
            if bytes > MAX_COMMAND_BYTES {
                return Err(ProposeError::TooLarge { bytes });
            }
            let (open, mut full, mut missing) = (AtomicBool::new(false), None, None);
            loop {
                let mut attempt = pin!(self.attempt(&entry, &open));
                let mut answer = timeout_at(give_up, &mut attempt).await;
                if answer.is_err() {
                    // The attempt continues during the search for missing voters: an answer may still arrive, or a proof
                    // that nothing was sent.
                    let (found, last) = tokio::join!(self.missing(), timeout_at(end, attempt));
                    (missing, answer) = (Some(found), last);
                }
                match answer {
                    Ok(Proposed::Done { index, result }) => {
                        // Wait for the entry, because the caller continues with the local state. A node that changes its
                        // role gets another store, so the wait ends.
                        let heard = tokio::select! {
                            biased;
                            heard = timeout_at(end, self.wait_applied(index)) => heard.is_ok(),
                            _ = self.other_role() => true,
                        };
                        if let Err(refusal) = &*result {
                            self.0.options.requests.count_refusal(refusal.reason);
                        }
                        let outcome = (*result)?;
                        let hears = heard || !is_read_here(&entry.command);
                        return if hears { Ok(outcome) } else { Err(ProposeError::Unheard { index }) };
                    }
                    Ok(Proposed::Stopped(reason)) => return Err(ProposeError::Stopped { reason }),
                    Ok(Proposed::NotUnderstood(reason)) if !open.load(Ordering::Relaxed) => {
                        return Err(ProposeError::NotUnderstood { reason });
                    }
                    // An earlier leader may have written the command.
                    Ok(Proposed::NotUnderstood(_)) => break,
                    // A leader with a full disk hands leadership over if another voter can lead.
                    Ok(Proposed::DiskFull(reason)) => full = Some(reason),
                    Ok(Proposed::NotLeader | Proposed::Unknown) => self.doubt_leader(),
                    Err(_) => break,
                }
                let alone = full.is_some() && self.membership().voter_ids().count() == 1;
                if alone || now() + RETRY_DELAY >= give_up {
                    break;
                }
                sleep(RETRY_DELAY).await;
            }
            let missing = match missing {
                Some(missing) => missing,
                None => self.missing().await,
            };
            match (open.load(Ordering::Relaxed), full) {
                (false, Some(reason)) => Err(ProposeError::DiskFull { reason }),
                (false, None) => Err(ProposeError::NoQuorum { missing }),
                (true, _) => Err(ProposeError::Unknown { missing }),
            }
        })
    }

    pub(crate) fn request_id(&self, seq: u64) -> RequestId {
        RequestId { node: self.node(), run: self.0.options.requests.run(), seq }
    }

    /// Proposes the command once to the known leader. `open` is set while an attempt may still reach the log.
    async fn attempt(&self, entry: &Entry, open: &AtomicBool) -> Proposed {
        if let Some(reason) = self.stopped() {
            return Proposed::Stopped(reason);
        }
        let Some(leader) = self.leader() else { return Proposed::NotLeader };
        if leader == self.id().0 {
            return self.propose_here(entry.clone(), open).await;
        }
        let membership = self.membership();
        let Some(node) = membership.get_node(&leader) else { return Proposed::NotLeader };
        let Ok(client) = self.0.channels.peer(leader, node) else { return Proposed::NotLeader };
        let before = open.swap(true, Ordering::Relaxed);
        let message = || v1::ProposeRequest {
            request: Some(entry.request.into()),
            command: Some((&entry.command).into()),
            origin: entry.origin.as_ref().map(Into::into),
            first_try: !before,
        };
        let call = self.0.writes.forwarder.propose(&self.0.channels, (leader, client), message);
        let answered = tokio::select! {
            biased;
            answered = call => answered,
            // After a change of leader, the old leader may never answer.
            () = self.other_leader(leader) => return Proposed::Unknown,
        };
        self.0.channels.note(&answered);
        match answered {
            Ok(response) => decode_proposed(response).unwrap_or(Proposed::Unknown),
            Err(status) => {
                if was_not_sent(&status) {
                    open.store(before, Ordering::Relaxed);
                }
                match status.code() {
                    Code::InvalidArgument => Proposed::NotUnderstood(status.message().to_owned()),
                    Code::ResourceExhausted => Proposed::DiskFull(status.message().to_owned()),
                    _ => Proposed::Unknown,
                }
            }
        }
    }

    /// Proposes the command as the leader, with the leader's time. If an earlier attempt may still reach the log
    /// (`open`), even a command that would be refused goes into the log. The stored answer then prevents the earlier
    /// attempt from being applied later.
    pub(crate) async fn propose_here(&self, entry: Entry, open: &AtomicBool) -> Proposed {
        let disk_space = self.disk_space();
        if disk_space.level != DiskLevel::Ample {
            let name = self.state().node_with_raft_id(self.id()).map_or_else(String::new, |node| node.name.clone());
            return Proposed::DiskFull(format!("node {name}: {}", disk_space.text()));
        }
        let Some(consensus) = self.consensus() else { return Proposed::NotLeader };
        let entry = Entry { time: (self.0.options.clock)(), settled: self.0.writes.watermark.index(), ..entry };
        if !open.load(Ordering::Relaxed)
            && let Some((index, refusal)) = self.certain_refusal(&entry).await
        {
            return Proposed::Done { index, result: Box::new(Err(refusal)) };
        }
        let before = open.swap(true, Ordering::Relaxed);
        match consensus.raft.write(encode_entry(&entry)).await {
            Ok((index, result)) => Proposed::Done { index, result: Box::new(result) },
            Err(WriteError::Unknown) => Proposed::Unknown,
            Err(WriteError::NotLeader) => {
                open.store(before, Ordering::Relaxed);
                Proposed::NotLeader
            }
            Err(WriteError::Stopped(error)) => Proposed::Stopped(self.stopped().unwrap_or_else(|| error.to_string())),
        }
    }

    /// Returns the refusal of a command that needs no log entry, and the index of the state that refuses the command.
    /// The state contains every entry that was in the log when the command arrived, and every write that was
    /// acknowledged before. Returns `None` if the command may be accepted, or if this member may no longer lead. The
    /// log entry decides then.
    async fn certain_refusal(&self, entry: &Entry) -> Option<(LogIndex, Rejection)> {
        self.state().refusal(entry)?;
        let newest = async {
            let last = self.raft_status().last_index;
            let confirmed = self.read_index_here().await?;
            self.wait_applied(last.max(confirmed)).await;
            let state = self.state();
            Some((state.applied_index, state.refusal(entry)?))
        };
        tokio::select! {
            biased;
            // Stop waiting after a change of leader: a new leader may truncate the end of the log.
            () = self.other_leader(self.id().0) => None,
            refused = newest => refused,
        }
    }

    /// Waits until this member knows another leader than `leader`.
    pub(crate) async fn other_leader(&self, leader: u64) {
        match &self.0.part {
            Part::Member(consensus) => {
                consensus.raft.wait_leader(|known| known != Some(leader)).await;
            }
            Part::Observer(observing) => observing.other_leader(leader).await,
        }
    }

    /// Returns the voters that do not answer or cannot take part.
    pub(crate) async fn missing(&self) -> Vec<MissingVoter> {
        let membership = &self.membership();
        let voters: BTreeSet<u64> = membership.voter_ids().filter(|id| *id != self.id().0).collect();
        let (cluster, key) = (&self.cluster().to_string(), self.key());
        // The address alone is no proof, because another daemon may use the address by now.
        let ask = |id: u64| async move {
            let peer = membership.get_node(&id).cloned().unwrap_or_default();
            let there = match peer.address.parse::<SocketAddr>() {
                Ok(address) => match timeout(PROBE_TIME * 4 / 5, crate::raft::channel::greet(key, address)).await {
                    Ok(Ok((hello, shown))) => hello.cluster_id == *cluster && hello.raft_id == id && shown == peer.key,
                    Ok(Err(_)) | Err(_) => false,
                },
                Err(_) => false,
            };
            (!there).then_some((id, peer.address))
        };
        let missing = join_all(voters.into_iter().map(ask)).await;
        let mut missing: BTreeMap<u64, String> = missing.into_iter().flatten().collect();
        let rewound = self.rewound();
        let rewound = rewound.iter().filter(|id| membership.voter_ids().any(|voter| voter == id.0));
        missing.extend(rewound.map(|id| (id.0, "its data folder is older than its confirmed entries".to_owned())));
        missing.extend(
            self.no_part().filter(|_| self.votes()).map(|reason| (self.id().0, format!("this node: {reason}"))),
        );
        let state = self.state();
        let described = |(id, address): (u64, String)| {
            let name = state.node_with_raft_id(RaftId(id)).map(|node| node.name.clone());
            MissingVoter { raft_id: RaftId(id), name, address }
        };
        missing.into_iter().map(described).collect()
    }

    /// Refuses a command if this node depends on the result and does not receive the cluster's entries.
    fn check_hearing(&self, command: &Command) -> Result<(), ProposeError> {
        match self.standstill().filter(|standstill| standstill.unheard && is_read_here(command)) {
            Some(standstill) => Err(ProposeError::Deaf(standstill)),
            None => Ok(()),
        }
    }

    fn check_feature_level(&self, command: &Command) -> Result<(), ProposeError> {
        let level = command.feature_level();
        let state = self.state();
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

pub(crate) fn decode_proposed(response: v1::ProposeResponse) -> Result<Proposed, CodecError> {
    let result = crate::codec::result(response.response.unwrap_or_default())?;
    Ok(Proposed::Done { index: LogIndex(response.index), result: Box::new(result) })
}

/// Returns whether a call certainly had no effect: the call was refused before a write, or no connection was made.
pub(crate) fn was_not_sent(status: &Status) -> bool {
    use Code::{
        Aborted, FailedPrecondition, InvalidArgument, PermissionDenied, ResourceExhausted, Unauthenticated,
        Unimplemented,
    };
    if matches!(
        status.code(),
        Aborted
            | FailedPrecondition
            | InvalidArgument
            | PermissionDenied
            | ResourceExhausted
            | Unauthenticated
            | Unimplemented
    ) {
        return true;
    }
    let mut source = status.source();
    while let Some(error) = source {
        // A request is sent only after the connection is made. This connection was refused or timed out.
        if error.is::<tonic::ConnectError>() {
            return true;
        }
        if let Some(error) = error.downcast_ref::<io::Error>() {
            use io::ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable};
            return matches!(error.kind(), ConnectionRefused | HostUnreachable | NetworkUnreachable);
        }
        source = error.source();
    }
    false
}

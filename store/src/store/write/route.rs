//! One attempt of a write, at the leader that this node knows.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use pontoon_proto::v1;
use tonic::{Code, Status};

use super::forward::Forwarder;
use super::leader::LeaderWriter;
use crate::codec::CodecError;
use crate::model::command::Outcome;
use crate::model::entry::Entry;
use crate::model::log_index::LogIndex;
use crate::model::rejection::Rejection;
use crate::store::LocalNode;
use crate::store::contact::Contact;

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

/// Takes a command to the leader, which is this node or a peer.
pub(crate) struct WriteRoute {
    pub(super) local: Arc<LocalNode>,
    contact: Arc<Contact>,
    leader_writer: Arc<LeaderWriter>,
    pub(in crate::store) forwarder: Arc<Forwarder>,
}

impl WriteRoute {
    pub(crate) fn new(contact: &Arc<Contact>, leader_writer: &Arc<LeaderWriter>, forwarder: &Arc<Forwarder>) -> Self {
        Self {
            local: Arc::clone(&contact.local),
            contact: Arc::clone(contact),
            leader_writer: Arc::clone(leader_writer),
            forwarder: Arc::clone(forwarder),
        }
    }

    /// Proposes the command once to the known leader. `may_reach_log` is set while an attempt may still reach the log.
    pub(super) async fn attempt(&self, entry: &Entry, may_reach_log: &AtomicBool) -> Proposed {
        if let Some(reason) = self.contact.stopped() {
            return Proposed::Stopped(reason);
        }
        let Some(leader) = self.local.leader() else { return Proposed::NotLeader };
        if leader == self.local.id().0 {
            return self.leader_writer.propose(entry.clone(), may_reach_log).await;
        }

        let channels = &self.contact.channels;
        let membership = self.local.membership();
        let Some(peer) = membership.get_node(&leader) else { return Proposed::NotLeader };
        let Ok(client) = channels.peer(leader, peer) else { return Proposed::NotLeader };

        let earlier_may_reach_log = may_reach_log.swap(true, Ordering::Relaxed);
        let message = || v1::ProposeRequest {
            request: Some(entry.request.into()),
            command: Some((&entry.command).into()),
            origin: entry.origin.as_ref().map(Into::into),
            first_try: !earlier_may_reach_log,
        };
        let call = self.forwarder.propose(channels, leader, client, message);
        let answered = tokio::select! {
            biased;
            answered = call => answered,
            // After a change of leader, the old leader may never answer.
            () = self.local.other_leader(leader) => return Proposed::Unknown,
        };

        channels.note(&answered);
        match answered {
            Ok(response) => decode_proposed(response).unwrap_or(Proposed::Unknown),
            Err(status) => {
                if was_not_sent(&status) {
                    may_reach_log.store(earlier_may_reach_log, Ordering::Relaxed);
                }
                match status.code() {
                    Code::InvalidArgument => Proposed::NotUnderstood(status.message().to_owned()),
                    Code::ResourceExhausted => Proposed::DiskFull(status.message().to_owned()),
                    _ => Proposed::Unknown,
                }
            }
        }
    }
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

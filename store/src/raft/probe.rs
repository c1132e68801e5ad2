//! Raft state of a member, for the checks of a simulation.

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use prost::Message;

use super::convert;
use super::node::RaftNode;
use super::types::{LogEntry, Payload, index_of};
use crate::model::log_index::LogIndex;

/// Entry of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Logged {
    /// Term of the leader that created the entry.
    pub term: u64,
    /// Raft id of the leader.
    pub leader: u64,
    /// Encoded content of the entry.
    pub bytes: Bytes,
}

/// Raft state of a member at one moment. An observer has only a term.
#[derive(Debug, Clone, Default)]
pub struct Probe {
    /// Current term.
    pub term: u64,
    /// True if the member considers itself the leader of the term.
    pub leads: bool,
    /// Index up to which the member's log is committed.
    pub committed: LogIndex,
    /// Index up to which the member's log is synced.
    pub synced: LogIndex,
    /// Entries of the log, by index.
    pub log: Vec<(LogIndex, Logged)>,
}

impl RaftNode {
    /// Returns the current Raft state, with the last `entries` entries of the log.
    pub(crate) fn probe(&self, entries: u64) -> Probe {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let from = metrics.last_log_index.unwrap_or(0).saturating_sub(entries);
        let bytes = |entry: &LogEntry| match &entry.payload {
            Payload::Normal(data) => data.0.clone(),
            Payload::Blank | Payload::Membership(_) => convert::entry_out(entry).encode_to_vec().into(),
        };
        let logged = |entry: &LogEntry| Logged {
            term: entry.log_id.leader_id.term,
            leader: entry.log_id.leader_id.node_id,
            bytes: bytes(entry),
        };
        Probe {
            term: metrics.current_term,
            leads: metrics.state.is_leader(),
            committed: index_of(metrics.local_committed),
            synced: self.confirmations.own().index,
            log: self.log.entries_from(LogIndex(from)).iter().map(|(index, entry)| (*index, logged(entry))).collect(),
        }
    }
}

//! Type parameters for openraft.

use std::fmt;

use bytes::Bytes;

use crate::model::command::Outcome;
use crate::model::log_index::LogIndex;
use crate::model::object;
use crate::model::rejection::Rejection;
use crate::tls::PublicKey;

/// Encoded `Entry` (store.proto). Decoded only when applied.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct EntryBytes(pub(crate) Bytes);

impl fmt::Debug for EntryBytes {
    /// Leaves the content out: openraft can log entries, and the shared labels in an entry can hold secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for EntryBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// Answer of an applied entry. `None` for Raft's own entries.
pub(crate) type Answer = Option<Result<Outcome, Rejection>>;

/// Member in the Raft membership. With the key, every member can verify the identity of another member from the log
/// alone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RaftPeer {
    /// Address and port of the member's daemon.
    pub address: String,
    /// Public key of the member's node.
    pub key: PublicKey,
}

impl RaftPeer {
    /// Returns the address and the key of a node.
    pub(crate) fn of_node(node: &object::Node) -> Self {
        Self { address: node.advertise.to_string(), key: node.public_key }
    }
}

openraft::declare_raft_types!(
    /// openraft types of the store.
    pub(crate) Types:
        D = EntryBytes,
        R = Answer,
        Node = RaftPeer,
        AsyncRuntime = crate::rt::Runtime,
);

pub(crate) type LeaderId = openraft::alias::LeaderIdOf<Types>;
pub(crate) type LogId = openraft::alias::LogIdOf<Types>;
pub(crate) type Vote = openraft::alias::VoteOf<Types>;
pub(crate) type LogEntry = openraft::alias::EntryOf<Types>;
pub(crate) type Payload = openraft::alias::EntryPayloadOf<Types>;
pub(crate) type Membership = openraft::Membership<u64, RaftPeer>;
pub(crate) type StoredMembership = openraft::alias::StoredMembershipOf<Types>;
pub(crate) type SnapshotMeta = openraft::alias::SnapshotMetaOf<Types>;

/// Returns the index of a log id, or zero without a log id.
pub(crate) fn index_of(id: Option<LogId>) -> LogIndex {
    id.map_or(LogIndex::ZERO, |id| LogIndex(id.index))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_logged_entry_shows_only_its_size() {
        assert_eq!(format!("{:?}", EntryBytes(Bytes::from_static(b"secret"))), "6 bytes");
    }
}

//! Store: the replicated state on one node, which is a member of the Raft membership or an observer.
//!
//! [`Store`] is only a handle. Each of its public methods (`api.rs`) delegates to a job, and [`Jobs`] lists the jobs.
//! Each operation has its own error type, in the file of the operation.

mod api;
mod auth;
mod consensus;
mod contact;
mod force_new_cluster;
mod health;
mod jobs;
mod lifecycle;
mod local;
mod membership;
mod observer;
mod open;
mod periodic;
mod read;
mod role;
mod rollback;
#[cfg(test)]
mod tests;
mod write;

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use crate::disk::last_vote::LastVoteRecord;
use crate::model::id::{ClusterId, NodeId, RaftId};
use crate::model::time::Timestamp;
use crate::raft::settings::Timing;
use crate::raft::types::RaftPeer;
use crate::tasks::TaskBoard;
use crate::thread_safe::ThreadSafe;
use crate::tls::{HeldKey, NodeKey};

pub use self::auth::certify::CertifyError;
pub(crate) use self::health::consistency::hash_out;
pub use self::health::disk_space::DiskLevel;
pub use self::health::disk_space::DiskSpace;
pub use self::health::stall::ReplicationStall;
pub use self::health::status::MemberStatus;
pub use self::health::status::StoreStatus;
use self::jobs::Jobs;
pub(crate) use self::local::LocalNode;
pub use self::membership::handover::HandOverError;
pub use self::membership::quorum::NeededError;
pub use self::membership::quorum::Outlook;
pub use self::membership::reachability::ReachError;
pub use self::membership::removal::ExpelError;
pub use self::membership::voter_probe::MissingVoter;
pub(crate) use self::observer::candidates::candidates;
pub(crate) use self::observer::follow::EventAssembler;
pub use self::role::NextRole;
pub use self::rollback::gate::RollbackStatus;
pub use self::write::propose::ProposeError;
pub(crate) use self::write::route::{Proposed, was_not_sent};
pub use self::write::sequence::Requests;
pub(crate) use open::LOG_FOLDER;
pub use open::OpenError;
pub use read::ReadError;

/// Callback for a failed write to the log, with the reason. Called once. The callback should end the process, because
/// the contents of the disk are unknown then.
pub type Fatal = Arc<dyn Fn(&str) + Send + Sync>;

/// Options for opening a store.
#[derive(Clone)]
pub struct StoreOptions {
    /// Data folder. Created if missing.
    pub dir: PathBuf,
    /// Id of the cluster.
    pub cluster: ClusterId,
    /// Raft id of this member.
    pub raft_id: RaftId,
    /// Id of this node; 0 while the cluster is being founded.
    pub node: NodeId,
    /// Key pair of this node.
    pub key: NodeKey,
    /// Cluster key, which encrypts the authority's key. Empty if this node does not have the cluster key.
    pub cluster_key: HeldKey,
    /// Members at the time of the admission, as sent by the admitting member. Used until the log contains a membership.
    pub members: BTreeMap<RaftId, RaftPeer>,
    /// True if the store was opened before. Then a missing log is an error: the member may have voted, and without the
    /// log it could vote a second time in the same term.
    pub begun: bool,
    /// Generator of request numbers. Every store that the daemon opens before its next restart must use the same
    /// generator.
    pub requests: Requests,
    /// Timing of Raft.
    pub timing: Timing,
    /// Returns the current time.
    pub clock: fn() -> Timestamp,
    /// Called when the log cannot be written.
    pub fatal: Fatal,
    /// Number of log entries between two snapshots.
    pub snapshot_every: u64,
    /// Number of log entries that are kept although a snapshot covers the entries, for members that are slightly
    /// behind.
    pub keep_entries: u64,
    /// Size of a log segment, in bytes.
    pub segment_bytes: u64,
    /// Bytes that must stay free on the disk of the data folder. With less free space, the leader takes no writes. With
    /// less than half, the member takes no entries. Up to a quarter of the reserve is kept in a ballast file. The
    /// ballast file is deleted if a start finds too little space.
    pub reserve: u64,
    /// Record, outside the data folder, of the votes and entries that the member has confirmed. `None`: the member asks
    /// the peers at each start.
    pub witness: Option<Arc<dyn LastVoteRecord>>,
    /// Task board for the reports of the background tasks.
    pub tasks: TaskBoard,
}

impl StoreOptions {
    /// Default number of log entries between two snapshots.
    pub const SNAPSHOT_EVERY: u64 = 10_000;
    /// Default number of log entries that are kept although a snapshot covers the entries.
    pub const KEEP_ENTRIES: u64 = 1_000;
    /// Default number of bytes that must stay free. The log grows by segments of 64 MiB, and a new snapshot is written
    /// before the previous snapshot is deleted.
    pub const RESERVE: u64 = 256 << 20;
    /// Default size of a log segment, in bytes.
    pub const SEGMENT_BYTES: u64 = crate::disk::wal::SEGMENT_BYTES;
}

impl fmt::Debug for StoreOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoreOptions")
            .field("dir", &self.dir)
            .field("cluster", &self.cluster)
            .field("raft_id", &self.raft_id)
            .field("node", &self.node)
            .finish_non_exhaustive()
    }
}

/// Replicated state on one node, which is a member of the Raft membership or an observer. Clones share the same store.
#[derive(Clone)]
pub struct Store {
    pub(crate) jobs: Arc<ThreadSafe<Jobs>>,
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("options", &self.jobs.options).finish_non_exhaustive()
    }
}

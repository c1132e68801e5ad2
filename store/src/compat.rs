//! Names of public items in earlier releases.

pub use crate::disk::last_vote::LastVoteRecord as Witness;
pub use crate::raft::types::RaftPeer as Peer;
pub use crate::store::{DiskLevel as Level, ReplicationStall as Standstill, RollbackStatus as Standing};

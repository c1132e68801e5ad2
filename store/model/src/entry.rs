//! Entries of the replicated log.

use super::admin::Origin;
use super::command::Command;
use super::id::NodeId;
use super::log_index::LogIndex;
use super::time::Timestamp;

/// An entry of the replicated log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Time on the leader's clock when the command was proposed.
    pub time: Timestamp,
    /// Id of the request.
    pub request: RequestId,
    /// Command to apply.
    pub command: Command,
    /// Author of the command; `None` for commands of the cluster itself.
    pub origin: Option<Origin>,
    /// Log index that every ready node had applied some seconds before the proposal; 0 if unknown. Addresses that were
    /// released up to this index may be reused.
    pub settled: LogIndex,
}

/// Id of a request. All retries of a request have the same id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestId {
    /// Node that sent the request; 0 while a cluster is founded.
    pub node: NodeId,
    /// Random number that identifies one run of the daemon.
    pub run: u64,
    /// Sequence number of the request in this run, from 1.
    pub seq: u64,
}

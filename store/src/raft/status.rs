//! Raft's status, as known to this node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

#[cfg(not(feature = "sim"))]
use openraft::Instant;
use openraft::RaftMetrics;
use openraft::async_runtime::watch::WatchReceiver;

use super::node::RaftNode;
use super::types::{LogId, StoredMembership, Types, Vote, index_of};
use crate::model::log_index::LogIndex;

/// Raft's status at one moment. An observer knows only the term, the leader, the membership and the committed entry.
#[derive(Debug, Clone, Default)]
pub(crate) struct RaftStatus {
    /// Current term.
    pub(crate) term: u64,
    /// Raft id of the leader, if known.
    pub(crate) leader: Option<u64>,
    /// Index of the last entry in the log.
    pub(crate) last_index: LogIndex,
    /// Last entry that is known to be committed.
    pub(crate) committed: Option<LogId>,
    /// Last applied entry.
    pub(crate) applied: Option<LogId>,
    /// Index of the last entry in the latest snapshot.
    pub(crate) snapshot_index: LogIndex,
    /// Index up to which the log is purged.
    pub(crate) purged_index: LogIndex,
    /// Latest membership, committed or not.
    pub(crate) membership: Arc<StoredMembership>,
    /// Latest committed membership.
    pub(crate) committed_membership: Arc<StoredMembership>,
    /// Index of the last entry that each member has. Empty unless this member leads.
    pub(crate) matched: BTreeMap<u64, LogIndex>,
    /// Time since the latest answer of each member. Empty unless this member leads.
    pub(crate) heard: BTreeMap<u64, Duration>,
}

impl RaftStatus {
    fn of(metrics: &RaftMetrics<Types>) -> Self {
        let matched = metrics.replication.iter().flatten();
        let heard = metrics.heartbeat.iter().flatten();
        Self {
            term: metrics.current_term,
            leader: metrics.current_leader,
            last_index: LogIndex(metrics.last_log_index.unwrap_or(0)),
            committed: metrics.cluster_committed.max(metrics.local_committed),
            applied: metrics.last_applied,
            snapshot_index: index_of(metrics.snapshot),
            purged_index: index_of(metrics.purged),
            membership: Arc::clone(&metrics.membership_config),
            committed_membership: Arc::clone(&metrics.committed_membership_config),
            matched: matched.filter_map(|(id, last)| Some((*id, LogIndex(last.as_ref()?.index)))).collect(),
            heard: heard.filter_map(|(id, last)| Some((*id, last.as_ref()?.elapsed()))).collect(),
        }
    }
}

/// `leader` and `membership` do not copy the whole status, because each write reads the leader.
impl RaftNode {
    /// Returns the current status.
    pub(crate) fn status(&self) -> RaftStatus {
        RaftStatus::of(&self.raft.metrics().borrow_watched())
    }

    /// Returns the Raft id of the leader, if known.
    pub(crate) fn leader(&self) -> Option<u64> {
        self.raft.metrics().borrow_watched().current_leader
    }

    /// Returns this member's latest vote on disk.
    pub(super) fn own_vote(&self) -> Vote {
        self.raft.metrics().borrow_watched().vote
    }

    /// Returns the latest membership, committed or not.
    pub(crate) fn membership(&self) -> Arc<StoredMembership> {
        Arc::clone(&self.raft.metrics().borrow_watched().membership_config)
    }

    /// Returns the reason why Raft has stopped, or `None`.
    pub(crate) fn failure(&self) -> Option<String> {
        self.raft.metrics().borrow_watched().running_state.as_ref().err().map(ToString::to_string)
    }

    /// Waits for a status that meets a condition. Returns `None` if Raft ends before.
    pub(crate) async fn wait_until(&self, is_so: impl Fn(&RaftStatus) -> bool) -> Option<RaftStatus> {
        let mut metrics = self.raft.metrics();
        loop {
            let status = RaftStatus::of(&metrics.borrow_watched());
            if is_so(&status) {
                return Some(status);
            }
            metrics.changed().await.ok()?;
        }
    }

    /// Waits until the known leader meets a condition. Returns false if Raft ends before.
    pub(crate) async fn wait_leader(&self, is_so: impl Fn(Option<u64>) -> bool) -> bool {
        // The metrics change with each message of the leader, and would wake every pending write each time.
        let mut role_changes = self.role_changes.clone();
        let metrics = self.raft.server_metrics();

        while !is_so(metrics.borrow_watched().current_leader) {
            if role_changes.changed().await.is_err() {
                return false;
            }
        }
        true
    }
}

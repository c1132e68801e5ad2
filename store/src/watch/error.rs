//! Errors of a watch, and their gRPC form for observers.

use std::time::Duration;

use thiserror::Error;
use tonic::Status;

use crate::change_log::Compacted;
use crate::model::id::ClusterId;
use crate::model::log_index::LogIndex;
use crate::status::{COMPACTED, reason_of, with_reason};
use crate::store::ReadError;

/// Reason of a [`WatchError`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WatchReason {
    /// The request names another cluster.
    OtherCluster,
    /// The requested network does not exist.
    UnknownNetwork,
    /// The requested kind of objects does not exist.
    UnknownKind,
    /// The requested index is not written yet.
    Future,
    /// The watcher must start again: the changes after its index are no longer kept.
    Compacted,
    /// The memory for snapshots is full.
    TooMany,
    /// This node cannot find out the last index of the log.
    NoQuorum,
    /// The daemon or the store stops.
    Ended,
}

impl WatchReason {
    /// Every reason.
    const ALL: [Self; 8] = [
        Self::OtherCluster,
        Self::UnknownNetwork,
        Self::UnknownKind,
        Self::Future,
        Self::Compacted,
        Self::TooMany,
        Self::NoQuorum,
        Self::Ended,
    ];

    /// Returns the text form for a gRPC status between members.
    fn as_str(self) -> &'static str {
        match self {
            Self::OtherCluster => "OTHER_CLUSTER",
            Self::UnknownNetwork => "NETWORK_NOT_FOUND",
            Self::UnknownKind => "INVALID_KIND",
            Self::Future => "INDEX_OF_FUTURE",
            Self::Compacted => COMPACTED,
            Self::TooMany => "TOO_MANY_WATCHERS",
            Self::NoQuorum => "NO_QUORUM",
            Self::Ended => "SHUTTING_DOWN",
        }
    }
}

/// Error that ends or prevents a watch.
#[derive(Debug, Error)]
pub enum WatchError {
    /// The request names another cluster.
    #[error("this node is in cluster {own}, but the request names cluster {wanted:?}")]
    OtherCluster {
        /// Cluster of this node.
        own: ClusterId,
        /// Requested cluster.
        wanted: String,
    },
    /// The requested network does not exist.
    #[error("there is no network {name:?}")]
    UnknownNetwork {
        /// Name or id of the network.
        name: String,
    },
    /// The requested kind of objects does not exist.
    #[error("no kind of objects has the number {kind}")]
    UnknownKind {
        /// Number of the kind.
        kind: i32,
    },
    /// The requested index is not written yet.
    #[error("the log ends at index {known}: index {wanted} does not exist yet")]
    Future {
        /// Requested index.
        wanted: LogIndex,
        /// Last index of the log.
        known: LogIndex,
    },
    /// This node cannot find out the last index of the log.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The watcher is too far behind.
    #[error(transparent)]
    Compacted(#[from] Compacted),
    /// The watcher read its snapshot too slowly.
    #[error(
        "this node has dropped the changes for this watcher, because other watchers needed the memory, and this \
         watcher had read nothing for {after:?}"
    )]
    CutOff {
        /// Time without a read.
        after: Duration,
    },
    /// The memory for snapshots is full.
    #[error("the first snapshots for other watchers fill the memory of this node")]
    TooMany,
    /// The daemon or the store stops.
    #[error("pontoond is stopping, or is leaving its cluster")]
    Ended,
    /// Error of the member that this observer has asked.
    #[error("{message}")]
    Remote {
        /// Reason of the member's error.
        reason: WatchReason,
        /// Message of the member's error.
        message: String,
    },
}

impl WatchError {
    /// Returns the reason.
    pub fn reason(&self) -> WatchReason {
        match self {
            Self::OtherCluster { .. } => WatchReason::OtherCluster,
            Self::UnknownNetwork { .. } => WatchReason::UnknownNetwork,
            Self::UnknownKind { .. } => WatchReason::UnknownKind,
            Self::Future { .. } => WatchReason::Future,
            Self::Compacted(_) | Self::CutOff { .. } => WatchReason::Compacted,
            Self::TooMany => WatchReason::TooMany,
            Self::Read(ReadError::NoQuorum { .. }) => WatchReason::NoQuorum,
            Self::Read(ReadError::Stopped { .. }) | Self::Ended => WatchReason::Ended,
            Self::Remote { reason, .. } => *reason,
        }
    }

    /// Converts the error to a gRPC status for an observer.
    pub(crate) fn status(&self) -> Status {
        with_reason(Status::failed_precondition(self.to_string()), self.reason().as_str())
    }

    /// Reads a member's error from a gRPC status.
    pub(crate) fn of(status: &Status) -> Self {
        let name = reason_of(status);
        match WatchReason::ALL.into_iter().find(|reason| Some(reason.as_str()) == name) {
            None | Some(WatchReason::Ended) => Self::Ended,
            Some(reason) => Self::Remote { reason, message: status.message().to_owned() },
        }
    }

    /// Returns whether the watch may succeed on another node.
    pub(crate) fn is_of_one_node(&self) -> bool {
        matches!(self.reason(), WatchReason::Ended | WatchReason::TooMany)
    }
}

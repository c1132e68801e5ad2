//! Members and voters: changes of the membership, and the health of the quorum.

pub(super) mod handover;
pub(super) mod quorum;
pub(super) mod reachability;
pub(super) mod tasks;

use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;

/// State of a leader's work on the membership.
#[derive(Default)]
pub(super) struct Reconfiguration {
    /// Locked during a change of the membership.
    pub(super) changing: tokio::sync::Mutex<()>,
    /// Time for which the peers have not answered this leader.
    silence: Mutex<quorum::UnansweredTimes>,
    /// Number of voters that this member has replaced as the leader.
    pub(super) replaced: AtomicU64,
}

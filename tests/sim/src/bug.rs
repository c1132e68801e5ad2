//! Deliberate bugs, which the simulation must find. For most bugs, the simulated disks, hosts or clients misbehave as if
//! the store had the bug. The other bugs are flaws in the code of the store or of the daemon.

use clap::ValueEnum;
use pontoon_store::rt::sim::Flaw;

/// Planted bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Bug {
    /// Disks confirm a sync too early, so that a crash loses acknowledged log entries
    AcknowledgedBeforeSync,
    /// The log confirms groups of entries before their sync, and lone entries after their sync
    GroupAcknowledgedEarly,
    /// sled gets entries that the log has not synced yet
    SledAheadOfLog,
    /// Reads skip the read barrier of the leader
    StaleRead,
    /// A node with an erased disk returns as the same Raft member, with an empty log
    IdReused,
    /// A voter does not notice that its disk has returned to an earlier state, and votes
    VoteWithOldDisk,
    /// A watcher that continues on another node skips changes that the watcher has not received
    WatchGap,
    /// A daemon reuses request ids after a restart, so that a new request looks like a retry and two containers get the
    /// same lease
    LeaseGivenTwice,
    /// A node returns a recalled address, although a container has started with the address
    RecalledInUse,
    /// A node leaves a container out of its reports
    ReportLacksRow,
    /// A node whose table went back in time does not compare the table with the log
    RevertedTableTrusted,
    /// A switch to encrypted traffic skips a node, although no administrator has named the node
    SwitchTooEarly,
    /// Each host takes the VNI of a draft from the reserve of the oldest host
    ReserveShared,
    /// A draft becomes the copy of its namesake, although only the draft enforces a policy
    MoveLosesPolicy,
    /// A pool means the network that has its subnet, although the engine keeps the pool for another network
    FalsePoolTrusted,
    /// A host forgets the database of another host as soon as its row is gone
    RemoteHolderForgotten,
    /// The role of a removed database ends, although its volume still exists
    RemovalEndsRole,
    /// The databases of two projects share a name, and are no rivals
    RenamedProjectIsNoRival,
    /// A choice fails on a full disk, and changes the roles all the same
    FailedChoiceActs,
}

impl Bug {
    /// Returns the flaw that causes this bug, if any.
    pub(crate) fn flaw(self) -> Option<Flaw> {
        match self {
            Self::GroupAcknowledgedEarly => Some(Flaw::GroupConfirmedEarly),
            Self::SledAheadOfLog => Some(Flaw::StateAheadOfLog),
            Self::ReserveShared => Some(Flaw::ReserveShared),
            Self::MoveLosesPolicy => Some(Flaw::MoveLosesPolicy),
            Self::FalsePoolTrusted => Some(Flaw::FalsePoolTrusted),
            _ => None,
        }
    }
}

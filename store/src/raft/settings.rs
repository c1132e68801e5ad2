//! Settings of Raft.

use std::time::Duration;

use openraft::{Config, ConfigError, SnapshotPolicy};

use crate::cadence::Cadence;
use crate::model::id::{ClusterId, RaftId};

/// Maximum time for the installation of a snapshot, in milliseconds.
const INSTALL_SNAPSHOT_MS: u64 = 60_000;

/// Timing of Raft. The shortest safe times depend on the network and on the duration of a disk sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// Time between heartbeats. An idle cluster doubles the time, which must then still be less than `election_max`.
    pub heartbeat: Duration,
    /// Minimum time after a failed election before a member stands again.
    pub election_min: Duration,
    /// Lease of a leader, and maximum time after a failed election. After this time without contact, the followers elect
    /// another leader, and the old leader takes no more writes. The followers of an idle leader wait one heartbeat longer.
    pub election_max: Duration,
    /// Time without contact after which the leader marks a node `Down`.
    pub down_after: Duration,
}

impl Default for Timing {
    /// Returns the timing for a local network and SSDs. A silent leader interrupts writes for about half a second.
    fn default() -> Self {
        Self {
            heartbeat: Cadence::PERIOD,
            election_min: Duration::from_millis(300),
            election_max: Duration::from_millis(540),
            down_after: Duration::from_secs(3),
        }
    }
}

/// Settings of Raft on a member.
#[derive(Debug)]
pub(crate) struct RaftSettings {
    /// Id of the cluster.
    pub(crate) cluster: ClusterId,
    /// Raft id of the member.
    pub(crate) raft_id: RaftId,
    /// Timing of Raft.
    pub(crate) timing: Timing,
    /// True if the member may stand for election.
    pub(crate) may_lead: bool,
    /// Number of log entries between two snapshots.
    pub(crate) snapshot_every: u64,
    /// Number of log entries that are kept although a snapshot covers the entries.
    pub(crate) keep_entries: u64,
}

impl RaftSettings {
    /// Returns the configuration for openraft.
    ///
    /// # Errors
    ///
    /// The timing is contradictory.
    pub(super) fn config(&self) -> Result<Config, ConfigError> {
        let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let config = Config {
            cluster_name: self.cluster.to_string(),
            heartbeat_interval: millis(self.timing.heartbeat),
            // An answer to entries replaces the answer to a heartbeat.
            heartbeat_min_interval: Some(millis(self.timing.heartbeat / 4)),
            election_timeout_min: millis(self.timing.election_min),
            election_timeout_max: millis(self.timing.election_max),
            // `Timers` sends the heartbeats.
            enable_tick: false,
            enable_elect: self.may_lead,
            enable_pre_vote: Some(true),
            // A restarted leader needs a new election. Before the crash, the leader may have sent entries that its own
            // disk lacks. In its old term, the leader would reuse the indexes of these entries for other entries.
            enable_leader_restore: Some(false),
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.snapshot_every),
            max_in_snapshot_log_to_keep: self.keep_entries,
            // A follower that is behind receives entries as long as the leader keeps the entries.
            replication_lag_threshold: self.snapshot_every.saturating_mul(2),
            install_snapshot_timeout: INSTALL_SNAPSHOT_MS,
            ..Config::default()
        };
        config.validate()
    }
}

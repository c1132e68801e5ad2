//! Members and voters: changes of the membership, and the health of the quorum.
//!
//! - `presence`: marks the nodes ready, or down after `down_after` of `raft/settings.rs`
//! - `quorum`, `voter_probe`: silent voters, and their successors
//! - `upkeep`, `removal`: the leader's changes of the membership
//! - `own`, `handover`: this node's place in the membership, and the handover of the only vote
//! - `reachability`: tests of this node's own address

pub(super) mod handover;
pub(super) mod own;
pub(super) mod presence;
pub(super) mod quorum;
pub(super) mod reachability;
pub(super) mod removal;
pub(super) mod upkeep;
pub(super) mod voter_probe;

use std::time::Duration;

use super::LocalNode;

/// Interval between two checks, which is rounded to the nearest heartbeat.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between two checks of the leader in a large cluster, for each node. A check reads all nodes, so the
/// leader's load stays the same up to [`MAX_CHECK_INTERVAL`].
const INTERVAL_PER_NODE: Duration = Duration::from_millis(1);
/// Maximum interval between two checks: a third of the time after which a node counts as down.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time for one change of the membership.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the interval between two runs of the membership task, and of the presence task.
fn check_interval(local: &LocalNode) -> Duration {
    let nodes = if local.leads() { u32::try_from(local.state().nodes.len()).unwrap_or(u32::MAX) } else { 0 };
    (INTERVAL_PER_NODE * nodes).clamp(CHECK_INTERVAL, MAX_CHECK_INTERVAL)
}

//! Rollback of a data folder, for example to a snapshot of a virtual machine. Such a member has lost votes or entries
//! that it has confirmed, so a gate keeps it out of Raft.
//!
//! Evidence comes from the last-vote record outside the folder (`disk/last_vote.rs`), from the folder's marker
//! (`disk/marker.rs`), and from what the peers have seen (`raft/confirmations.rs`). `pontoon_model::confirmed` decides.

pub(super) mod detection;
pub(super) mod gate;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;

use crate::rt::Instant;

/// Signs of rollbacks in the calls of peers.
#[derive(Default)]
pub(super) struct Rollbacks {
    /// True once a member that is newer than the local state has called.
    called_by_newer: AtomicBool,
    /// Members that have called with an outdated data folder, by Raft id, and the time of the latest call.
    callers: Mutex<BTreeMap<u64, Instant>>,
}

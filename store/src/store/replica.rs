//! Copy of the objects on an observer: in memory, and in sled for the next start. The next start may happen without any
//! reachable member.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::{Mutex, RwLockWriteGuard};
use pontoon_proto::v1;
use pontoon_proto::v1::watch_response::Event;
use thiserror::Error;

use crate::codec::CodecError;
use crate::disk::state::{StateDb, StateError, StateMeta};
use crate::model::hash::StateHash;
use crate::model::id::NodeId;
use crate::model::log_index::LogIndex;
use crate::model::state::State;
use crate::model::time::Timestamp;
use crate::raft::state_machine::SharedState;

/// An observer's copy of the cluster's objects.
#[derive(Debug)]
pub(super) struct Replica {
    shared: Arc<SharedState>,
    disk: Mutex<ReplicaOnDisk>,
}

/// Part of the copy on disk.
#[derive(Debug)]
struct ReplicaOnDisk {
    db: StateDb,
    meta: StateMeta,
    /// True if the disk lacks changes, because the disk was full or a write failed.
    is_behind: bool,
}

/// Reason why received events were not taken over.
#[derive(Debug, Error)]
pub(super) enum ReplicaError {
    /// A later version has written the object.
    #[error("this version of pontoond does not know an object: upgrade pontoond on this node")]
    Object(#[from] CodecError),
    /// The write to disk failed. The change is in memory only.
    #[error("cannot write the replica")]
    Disk(#[from] StateError),
    /// The disk is full. The change is in memory only.
    #[error("the replica is only in memory, because the disk of the data folder is full")]
    Full,
    /// The member is behind this observer, and has sent an older snapshot.
    #[error("the state of the member ends at index {sent}, but this node already has index {known}")]
    Older {
        /// Index of the snapshot.
        sent: LogIndex,
        /// Index of the copy.
        known: LogIndex,
    },
}

/// Opened copy, the shared state, and the membership from the disk with its log id.
pub(super) type OpenedReplica = (Arc<Replica>, Arc<SharedState>, Option<(v1::Membership, Option<v1::LogId>)>);

impl Replica {
    /// Opens the copy with the state from the disk, or with the seed if the seed is newer. Also returns the membership
    /// from the disk.
    pub(super) fn new(
        (db, state, mut meta): (StateDb, State, StateMeta),
        seed: Option<State>,
    ) -> Result<OpenedReplica, StateError> {
        let known = meta.applied.membership.clone().map(|known| (known, meta.applied.membership_log_id));
        let state = match seed.filter(|seed| seed.applied_index > state.applied_index) {
            Some(mut seed) => {
                // Observers never receive these parts of the state. Only members answer repeated requests and questions
                // about the audit log.
                seed.sessions.clear();
                seed.sealed_key.clear();
                seed.audit.clear();
                describe(&mut meta, &seed);
                db.replace(&seed, &mut meta)?;
                db.flush()?;
                seed
            }
            None => state,
        };
        let shared = Arc::new(SharedState::new(state, StateHash::default(), None, db.in_memory()));
        let disk = Mutex::new(ReplicaOnDisk { db, meta, is_behind: false });
        Ok((Arc::new(Self { shared: Arc::clone(&shared), disk }), shared, known))
    }

    /// Takes over received events, with complete snapshots. Also writes the events to disk, if possible. A power cut
    /// can lose the latest events, and the observer receives the lost events again.
    pub(super) fn take(
        &self,
        batch: Vec<Event>,
        node: NodeId,
        header: v1::SnapshotHeader,
        full: bool,
    ) -> Result<(), ReplicaError> {
        let mut disk = self.disk.lock();
        disk.meta.applied = header;
        let (before, was_behind) = (self.shared.state().applied_index, disk.is_behind);
        let mut taken = Ok(());
        for event in batch {
            taken = self.take_one(&mut disk, event, node, full);
            if matches!(taken, Err(ReplicaError::Object(_) | ReplicaError::Older { .. })) {
                break;
            }
        }
        if !disk.is_behind
            && taken.is_ok()
            && let Err(error) = disk.db.flush()
        {
            disk.is_behind = true;
            taken = Err(error.into());
        }
        let index = self.shared.state().applied_index;
        if index != before {
            self.shared.view().advance(index, StateHash::default());
            self.shared.notify_applied(index);
        }
        match taken {
            // The observer continues in memory, and writes the copy as soon as the disk allows.
            Err(error @ (ReplicaError::Disk(_) | ReplicaError::Full)) => {
                if !was_behind {
                    tracing::warn!(error = crate::error_chain(&error), "continuing in memory");
                }
                Ok(())
            }
            taken => taken,
        }
    }

    fn take_one(&self, disk: &mut ReplicaOnDisk, event: Event, node: NodeId, full: bool) -> Result<(), ReplicaError> {
        let (state, changes) = match event {
            Event::Snapshot(whole) => {
                let known = self.shared.state().applied_index;
                let sent = LogIndex(whole.index);
                if sent < known {
                    return Err(ReplicaError::Older { sent, known });
                }
                let new = State::of_watched(whole.objects, sent, Timestamp(whole.time_ms))?;
                let mut state = self.shared.write();
                *state = new;
                self.shared.restart_watchers(sent);
                (RwLockWriteGuard::downgrade(state), None)
            }
            Event::Changes(changes) => {
                let mut state = self.shared.write();
                let before = state.networks_of_node(node);
                let mut changed = state.take_watched(changes)?;
                let left = before.difference(&state.networks_of_node(node)).copied().collect();
                changed.extend(state.forget(node, &left));
                let state = RwLockWriteGuard::downgrade(state);
                self.shared.publish_changes(&state, &changed);
                (state, Some(changed))
            }
            Event::Progress(progress) => {
                let mut state = self.shared.write();
                state.pass(LogIndex(progress.index), Timestamp(progress.time_ms));
                let state = RwLockWriteGuard::downgrade(state);
                self.shared.change_log().add(&state, &BTreeSet::new());
                // The next change writes the index to disk.
                return Ok(());
            }
        };
        describe(&mut disk.meta, &state);
        if full {
            disk.is_behind = true;
            return Err(ReplicaError::Full);
        }
        let written = match changes.filter(|_| !disk.is_behind) {
            Some(changes) => disk.db.apply(&state, changes, &mut disk.meta),
            None => disk.db.replace(&state, &mut disk.meta),
        };
        disk.is_behind = written.is_err();
        Ok(written?)
    }

    /// Flushes the copy to disk.
    pub(super) fn flush(&self) -> Result<(), StateError> {
        self.disk.lock().db.flush()
    }
}

fn describe(meta: &mut StateMeta, state: &State) {
    meta.clock = state.clock;
    meta.applied.last_log_id = Some(v1::LogId { leader: None, index: state.applied_index.0 });
}

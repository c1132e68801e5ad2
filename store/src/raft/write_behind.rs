//! Background writes of a member's state to sled. The log has every entry that sled lacks.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::convert;
use super::log_store::LogStore;
use super::state_machine::SharedState;
use super::types::SnapshotMeta;
use crate::disk::dirty_set::DirtySet;
use crate::disk::state::{StateBatch, StateDb};
use crate::model::log_index::LogIndex;
use crate::{error_chain, rt};

/// Maximum time from an applied entry to the start of its write.
const MAX_DELAY: Duration = Duration::from_secs(1);
/// Number of applied entries at which a write starts without further delay.
const MAX_ENTRIES: usize = 4096;

/// Applied entries, as far as they concern sled.
#[derive(Debug)]
pub(super) struct Pending {
    pub(super) objects: DirtySet,
    /// Last applied entry, and the membership at that entry.
    pub(super) applied: SnapshotMeta,
    /// Number of entries since the latest write.
    entries: usize,
    /// The first message starts the delay of the background task, and the second message ends the delay.
    due: UnboundedSender<()>,
}

impl Pending {
    /// Counts an applied entry, and schedules its write.
    pub(super) fn count_entry(&mut self) {
        self.entries += 1;
        if [1, MAX_ENTRIES].contains(&self.entries) {
            // The task ends only after a failed write, which stops the state machine.
            let _ = self.due.send(());
        }
    }
}

/// Writer of a member's state.
#[derive(Debug)]
pub(super) struct WriteBehind {
    db: StateDb,
    log: LogStore,
    shared: Arc<SharedState>,
    pending: Mutex<Pending>,
    /// Locked during a write, so that sled gets the batches in order.
    writing: tokio::sync::Mutex<()>,
}

impl WriteBehind {
    /// Starts the background task. `db` must have the current state.
    pub(super) fn start(db: StateDb, log: LogStore, shared: Arc<SharedState>, applied: SnapshotMeta) -> Arc<Self> {
        let (due, messages) = unbounded_channel();
        let pending = Mutex::new(Pending { objects: DirtySet::none(&shared.state()), applied, entries: 0, due });
        let writer = Arc::new(Self { db, log, shared, pending, writing: tokio::sync::Mutex::default() });
        drop(rt::spawn(write_when_due(Arc::downgrade(&writer), messages)));
        writer
    }

    /// Locks the record of the applied entries. Take this lock before the state's lock, for each change of the state.
    pub(super) fn pending(&self) -> MutexGuard<'_, Pending> {
        self.pending.lock()
    }

    /// Writes all applied entries.
    ///
    /// # Errors
    ///
    /// sled fails for another reason than a full disk. The state machine then applies no further entry.
    pub(super) async fn write(self: &Arc<Self>) -> io::Result<()> {
        let _one_at_a_time = self.writing.lock().await;
        let writer = Arc::clone(self);
        let taken = rt::spawn_blocking(move || writer.take()).await.map_err(io::Error::other)?;
        let Some((index, batch)) = taken else { return Ok(()) };
        // Two other voters can commit an entry before this member's own disk has the entry.
        self.log.wait_synced(index).await;
        self.shared.view().stored = index;
        let writer = Arc::clone(self);
        let written = rt::spawn_blocking(move || writer.db.write(batch)).await.map_err(io::Error::other)?;
        written.inspect_err(|error| self.shared.view().stopped = Some(error_chain(error))).map_err(io::Error::other)
    }

    fn take(&self) -> Option<(LogIndex, StateBatch)> {
        if self.pending().entries == 0 {
            return None;
        }
        let is_outdated = self.db.resume();
        let (mut pending, state) = (self.pending(), self.shared.state());
        pending.entries = 0;
        let applied = convert::snapshot_out(None, &pending.applied, 0);
        Some((state.applied_index, pending.objects.take(&state, applied, is_outdated)))
    }
}

/// Runs until the writer is dropped. The waiting task does not keep sled open.
async fn write_when_due(writer: Weak<WriteBehind>, mut due: UnboundedReceiver<()>) {
    while due.recv().await.is_some() {
        let _ = rt::timeout(MAX_DELAY, due.recv()).await;
        let Some(writer) = writer.upgrade() else { return };
        if let Err(error) = writer.write().await {
            return tracing::error!(error = error_chain(&error), "cannot write the state");
        }
    }
}

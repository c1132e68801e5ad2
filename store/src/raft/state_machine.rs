//! State machine for openraft: applies entries to the state, and creates and installs snapshots.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{OptionalSend, Snapshot};
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockWriteGuard};

use super::convert;
use super::log_store::LogStore;
use super::read_lock::{StateGuard, check_not_looking};
use super::types::{Answer, LogEntry, LogId, Payload, SnapshotMeta, StoredMembership, Types, index_of};
use super::write_behind::WriteBehind;
use crate::change_log::ChangeLog;
use crate::codec;
use crate::disk::dirty_set::DirtySet;
use crate::disk::snapshot::{self, SnapshotDir, SnapshotFile};
use crate::disk::state::{StateDb, StateMeta};
use crate::model::agreement::IndexedHash;
use crate::model::apply::ObjectKey;
use crate::model::hash::StateHash;
use crate::model::log_index::LogIndex;
use crate::model::state::State;
use crate::rt::{self, watch};

/// Maximum number of earlier hashes. In a busy cluster, the hashes cover some tenths of a second.
const MAX_EARLIER_HASHES: usize = 512;
/// Maximum number of entries that are applied under one lock of the state.
const BATCH_ENTRIES: usize = 512;

type SnapshotOf = openraft::alias::SnapshotOf<Types, SnapshotFile>;

/// Part of the state machine that the rest of the store can access.
#[derive(Debug)]
pub(crate) struct SharedState {
    state: RwLock<State>,
    applied: watch::Sender<LogIndex>,
    view: Mutex<MachineStatus>,
    change_log: Mutex<ChangeLog>,
    /// Counter of the changes that may have removed a node or replaced a node's key.
    departures: watch::Sender<u64>,
    /// True while the state is only in memory, for lack of disk space.
    in_memory: Arc<AtomicBool>,
}

/// Status of the state machine.
#[derive(Debug, Clone, Default)]
pub(crate) struct MachineStatus {
    /// Index of the last entry that the hash covers.
    pub(crate) index: LogIndex,
    /// Hash of the state.
    pub(crate) hash: StateHash,
    /// Hashes of earlier states, oldest first. Members apply entries in batches of different sizes, and can only
    /// compare hashes of the same index.
    earlier: VecDeque<IndexedHash>,
    /// Index of the latest state that sled has got since the store was opened.
    pub(crate) stored: LogIndex,
    /// Latest snapshot.
    pub(crate) snapshot: Option<(SnapshotMeta, SnapshotFile)>,
    /// Reason why entries are no longer applied.
    pub(crate) stopped: Option<String>,
}

impl MachineStatus {
    /// Records the index and hash of a new state.
    pub(crate) fn advance(&mut self, index: LogIndex, hash: StateHash) {
        if self.earlier.len() == MAX_EARLIER_HASHES {
            self.earlier.pop_front();
        }
        self.earlier.push_back(IndexedHash { index: self.index, hash: self.hash });
        (self.index, self.hash) = (index, hash);
    }

    /// Returns the hashes of the latest states, oldest first.
    pub(crate) fn hashes(&self) -> Vec<IndexedHash> {
        let latest = IndexedHash { index: self.index, hash: self.hash };
        self.earlier.iter().copied().chain([latest]).collect()
    }
}

impl SharedState {
    /// Creates the shared part from the state on disk, its hash and the latest snapshot.
    pub(crate) fn new(
        state: State,
        hash: StateHash,
        snapshot: Option<(SnapshotMeta, SnapshotFile)>,
        in_memory: Arc<AtomicBool>,
    ) -> Self {
        let (applied, _) = watch::channel(state.applied_index);
        Self {
            applied,
            view: Mutex::new(MachineStatus { index: state.applied_index, hash, snapshot, ..MachineStatus::default() }),
            change_log: Mutex::new(ChangeLog::new(state.applied_index)),
            departures: watch::channel(0).0,
            in_memory,
            state: RwLock::new(state),
        }
    }

    /// Returns whether the state is only in memory, for lack of disk space.
    pub(crate) fn is_in_memory(&self) -> bool {
        self.in_memory.load(Ordering::Relaxed)
    }

    pub(crate) fn state(&self) -> StateGuard<'_> {
        StateGuard::new(&self.state)
    }

    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, State> {
        check_not_looking(&self.state);
        self.state.write()
    }

    /// Wakes the tasks that wait for an entry.
    pub(crate) fn notify_applied(&self, index: LogIndex) {
        self.applied.send_replace(index);
    }

    pub(crate) fn applied(&self) -> watch::Receiver<LogIndex> {
        self.applied.subscribe()
    }

    /// Publishes changes to the watchers.
    pub(crate) fn publish_changes(&self, state: &State, changes: &BTreeSet<ObjectKey>) {
        self.change_log().add(state, changes);
        // A changed node may have a new key. Streams of a caller with the old key must end then.
        if changes.iter().any(|change| matches!(change, ObjectKey::Node(_))) {
            self.notify_departures();
        }
    }

    /// Makes all watchers start again with the whole state, because every object may have changed.
    pub(crate) fn restart_watchers(&self, index: LogIndex) {
        self.change_log().restart(index);
        self.notify_departures();
    }

    fn notify_departures(&self) {
        self.departures.send_modify(|count| *count += 1);
    }

    /// Returns a receiver that changes when a node may have been removed or may have a new key.
    pub(crate) fn departures(&self) -> watch::Receiver<u64> {
        self.departures.subscribe()
    }

    pub(crate) fn change_log(&self) -> MutexGuard<'_, ChangeLog> {
        self.change_log.lock()
    }

    pub(crate) fn view(&self) -> MutexGuard<'_, MachineStatus> {
        self.view.lock()
    }
}

/// State machine.
#[derive(Debug)]
pub(crate) struct StateMachine {
    shared: Arc<SharedState>,
    disk: Arc<WriteBehind>,
    snapshots: SnapshotDir,
}

impl StateMachine {
    /// Creates the state machine from the data on disk.
    ///
    /// # Errors
    ///
    /// The metadata of the state cannot be decoded.
    pub(crate) fn new(
        (db, state, meta): (StateDb, State, StateMeta),
        log: LogStore,
        snapshots: SnapshotDir,
        current: Option<(SnapshotMeta, SnapshotFile)>,
    ) -> Result<Self, io::Error> {
        let applied = match &meta.applied.membership {
            // No entry was ever applied to the state.
            None => SnapshotMeta::default(),
            Some(_) => convert::snapshot_in(&meta.applied).map_err(io::Error::other)?,
        };
        let shared = Arc::new(SharedState::new(state, meta.hash, current, db.in_memory()));
        Ok(Self { disk: WriteBehind::start(db, log, Arc::clone(&shared), applied), shared, snapshots })
    }

    pub(crate) fn shared(&self) -> Arc<SharedState> {
        Arc::clone(&self.shared)
    }

    /// Returns the last applied entry.
    pub(crate) fn applied(&self) -> Option<LogId> {
        self.disk.pending().applied.last_log_id
    }

    /// Writes all applied entries to sled.
    pub(crate) async fn flush(&self) -> Result<(), io::Error> {
        self.disk.write().await
    }

    fn meta(&self) -> SnapshotMeta {
        self.disk.pending().applied.clone()
    }

    /// Applies entries in memory, and sends the answers.
    fn apply_batch(&self, batch: Vec<EntryResponder<Types>>) -> Result<(), io::Error> {
        if let Some(reason) = self.shared.view().stopped.clone() {
            return Err(io::Error::other(reason));
        }
        let mut answers = Vec::with_capacity(batch.len());
        let mut changes = Vec::new();
        let mut failed = None;
        let (mut pending, mut state) = (self.disk.pending(), self.shared.write());
        for (entry, responder) in batch {
            pending.count_entry();
            match self.apply_one(&mut state, &mut pending.applied, &entry, &mut changes) {
                Ok(answer) => answers.extend(responder.map(|responder| (responder, answer))),
                Err(error) => {
                    failed = Some(error);
                    break;
                }
            }
        }
        let changes = BTreeSet::from_iter(changes);
        // Changes are published under the state's lock and before watchers wake, so that the state and the changes have
        // the same index.
        self.shared.publish_changes(&state, &changes);
        let state = RwLockWriteGuard::downgrade(state);
        pending.objects.record(&state, changes);
        let (index, hash) = (state.applied_index, pending.objects.hash());
        drop((state, pending));
        self.shared.view().advance(index, hash);
        self.shared.notify_applied(index);
        for (responder, answer) in answers {
            responder.send(answer);
        }
        failed.map_or(Ok(()), Err)
    }

    fn apply_one(
        &self,
        state: &mut State,
        applied: &mut SnapshotMeta,
        entry: &LogEntry,
        changes: &mut Vec<ObjectKey>,
    ) -> Result<Answer, io::Error> {
        let index = LogIndex(entry.log_id.index);
        let answer = match &entry.payload {
            Payload::Blank => None,
            Payload::Membership(membership) => {
                applied.last_membership = StoredMembership::new(Some(entry.log_id), membership.clone());
                None
            }
            Payload::Normal(data) => {
                let decoded = codec::decode_entry(&data.0).map_err(|error| {
                    let reason = format!("cannot apply entry {index} of the log: {error}");
                    self.shared.view().stopped = Some(reason.clone());
                    io::Error::other(reason)
                })?;
                let applied = state.apply(index, &decoded);
                changes.extend(applied.changes);
                Some(applied.result)
            }
        };
        state.applied_index = index;
        applied.last_log_id = Some(entry.log_id);
        Ok(answer)
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied(), self.meta().last_membership))
    }

    async fn apply<S>(&mut self, entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        let mut chunks = entries.ready_chunks(BATCH_ENTRIES);
        while let Some(chunk) = chunks.next().await {
            self.apply_batch(chunk.into_iter().collect::<Result<_, _>>()?)?;
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let state = self.shared.state().clone();
        let (meta, snapshots, shared) = (self.meta(), self.snapshots.clone(), self.shared());
        SnapshotBuilder { state: Some(state), meta, snapshots, shared, disk: Arc::clone(&self.disk) }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotFile) -> Result<(), io::Error> {
        let path = snapshot.path.clone();
        let read = move || -> Result<_, io::Error> {
            let (_, _, data) = snapshot::read(&path).map_err(io::Error::other)?;
            let state = codec::decode_snapshot(&data).map_err(io::Error::other)?;
            Ok((DirtySet::all(&state), state))
        };
        let (objects, mut state) = rt::spawn_blocking(read).await.map_err(io::Error::other)??;
        // The state must have the same index as the last entry in Raft's metadata.
        state.applied_index = index_of(meta.last_log_id);
        let header = convert::snapshot_out(None, meta, snapshot.data_bytes);
        let snapshots = self.snapshots.clone();
        let stored = rt::spawn_blocking(move || snapshots.keep(snapshot, &header)).await.map_err(io::Error::other)?;
        let stored = stored.map_err(io::Error::other)?;
        let (index, hash) = (state.applied_index, objects.hash());
        {
            let (mut pending, mut shared) = (self.disk.pending(), self.shared.write());
            (pending.objects, pending.applied) = (objects, meta.clone());
            pending.count_entry();
            *shared = state;
            self.shared.restart_watchers(index);
        }
        {
            let mut view = self.shared.view();
            view.advance(index, hash);
            view.snapshot = Some((meta.clone(), stored));
        }
        self.shared.notify_applied(index);
        self.flush().await
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf>, io::Error> {
        let current = self.shared.view().snapshot.clone();
        Ok(current.map(|(meta, snapshot)| Snapshot { meta, snapshot }))
    }
}

/// Builder of a snapshot. Has a copy of the state from the time of the builder's creation.
#[derive(Debug)]
pub(crate) struct SnapshotBuilder {
    state: Option<State>,
    disk: Arc<WriteBehind>,
    meta: SnapshotMeta,
    snapshots: SnapshotDir,
    shared: Arc<SharedState>,
}

impl RaftSnapshotBuilder<Types> for SnapshotBuilder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf, io::Error> {
        let state = self.state.take().ok_or_else(|| io::Error::other("this snapshot is built already"))?;
        // Raft purges the log after a snapshot. With a damaged snapshot, only sled has the purged entries.
        self.disk.write().await?;
        let (meta, snapshots) = (self.meta.clone(), self.snapshots.clone());
        let build = move || {
            let data = codec::encode_snapshot(&state);
            let header = convert::snapshot_out(None, &meta, data.len() as u64);
            snapshots.write(&header, &data).map(|file| (meta, file))
        };
        let built = rt::spawn_blocking(build).await.map_err(io::Error::other)?;
        let (meta, file) = built.map_err(io::Error::other)?;
        let mut view = self.shared.view();
        let newer = view.snapshot.as_ref().is_none_or(|(current, _)| current.last_log_id <= meta.last_log_id);
        if newer {
            view.snapshot = Some((meta.clone(), file.clone()));
        }
        Ok(Snapshot { meta, snapshot: file })
    }
}

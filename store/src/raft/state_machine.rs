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
use super::guard::{StateGuard, check_not_looking};
use super::types::{Answer, LogEntry, LogId, Payload, SnapshotMeta, StoredMembership, Types, index_of};
use crate::change_log::ChangeLog;
use crate::codec;
use crate::disk::snapshot::{self, SnapshotDir, SnapshotFile};
use crate::disk::state::{StateDb, StateMeta};
use crate::model::agreement::IndexedHash;
use crate::model::apply::Change;
use crate::model::hash::StateHash;
use crate::model::log_index::LogIndex;
use crate::model::state::State;
use crate::rt::{self, watch};

/// Maximum number of earlier hashes. In a busy cluster, the hashes cover some tenths of a second.
const MAX_EARLIER_HASHES: usize = 512;
/// Maximum number of entries in one batch on disk.
const BATCH_ENTRIES: usize = 512;

type SnapshotOf = Snapshot<super::types::LeaderId, u64, super::types::Peer, SnapshotFile>;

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
    pub(crate) fn publish_changes(&self, state: &State, changes: &BTreeSet<Change>) {
        self.change_log().add(state, changes);
        // A changed node may have a new key. Streams of a caller with the old key must end then.
        if changes.iter().any(|change| matches!(change, Change::Node(_))) {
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
    db: StateDb,
    snapshots: SnapshotDir,
    applied: Option<LogId>,
    membership: StoredMembership,
    hash: StateHash,
}

impl StateMachine {
    /// Creates the state machine from the data on disk.
    ///
    /// # Errors
    ///
    /// The metadata of the state cannot be decoded.
    pub(crate) fn new(
        (db, state, meta): (StateDb, State, StateMeta),
        snapshots: SnapshotDir,
        current: Option<(SnapshotMeta, SnapshotFile)>,
    ) -> Result<Self, io::Error> {
        let applied = match &meta.applied.membership {
            // No entry was ever applied to the state.
            None => SnapshotMeta::default(),
            Some(_) => convert::snapshot_in(&meta.applied).map_err(io::Error::other)?,
        };
        Ok(Self {
            shared: Arc::new(SharedState::new(state, meta.hash, current, db.in_memory())),
            db,
            snapshots,
            applied: applied.last_log_id,
            membership: applied.last_membership,
            hash: meta.hash,
        })
    }

    pub(crate) fn shared(&self) -> Arc<SharedState> {
        Arc::clone(&self.shared)
    }

    /// Returns the last applied entry.
    pub(crate) fn applied(&self) -> Option<LogId> {
        self.applied
    }

    /// Writes the buffers of the state database to the operating system.
    pub(crate) fn flush(&self) -> Result<(), io::Error> {
        self.db.flush().map_err(io::Error::other)
    }

    fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() }
    }

    /// Applies entries, writes the changes to disk, and then sends the answers.
    fn apply_batch(&mut self, batch: Vec<EntryResponder<Types>>) -> Result<(), io::Error> {
        let mut answers = Vec::with_capacity(batch.len());
        let mut changes = BTreeSet::new();
        let mut failed = None;
        let shared = Arc::clone(&self.shared);
        let mut state = shared.write();
        for (entry, responder) in batch {
            match self.apply_one(&mut state, &entry, &mut changes) {
                Ok(answer) => answers.extend(responder.map(|responder| (responder, answer))),
                Err(error) => {
                    failed = Some(error);
                    break;
                }
            }
        }
        // Changes are published under the state's lock and before watchers wake, so that the state and the changes have
        // the same index.
        self.shared.publish_changes(&state, &changes);
        // The state is final now. Readers need not wait for the slow write to disk.
        let state = RwLockWriteGuard::downgrade(state);
        let described = convert::snapshot_out(None, &self.meta(), 0);
        let mut meta = StateMeta { applied: described, clock: state.clock, hash: self.hash };
        self.db.apply(&state, changes, &mut meta).map_err(io::Error::other)?;
        let index = state.applied_index;
        drop(state);
        self.hash = meta.hash;
        self.shared.view().advance(index, meta.hash);
        self.shared.notify_applied(index);
        for (responder, answer) in answers {
            responder.send(answer);
        }
        failed.map_or(Ok(()), Err)
    }

    fn apply_one(
        &mut self,
        state: &mut State,
        entry: &LogEntry,
        changes: &mut BTreeSet<Change>,
    ) -> Result<Answer, io::Error> {
        let index = LogIndex(entry.log_id.index);
        let answer = match &entry.payload {
            Payload::Blank => None,
            Payload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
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
        self.applied = Some(entry.log_id);
        Ok(answer)
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied, self.membership.clone()))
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
        SnapshotBuilder { state: Some(state), meta, snapshots, shared }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotFile) -> Result<(), io::Error> {
        let path = snapshot.path.clone();
        let read = move || -> Result<State, io::Error> {
            let (_, _, data) = snapshot::read(&path).map_err(io::Error::other)?;
            codec::decode_snapshot(&data).map_err(io::Error::other)
        };
        let mut state = rt::spawn_blocking(read).await.map_err(io::Error::other)??;
        // The state must have the same index as the last entry in Raft's metadata.
        state.applied_index = index_of(meta.last_log_id);
        let header = convert::snapshot_out(None, meta, snapshot.data_bytes);
        let stored = self.snapshots.keep(snapshot, &header).map_err(io::Error::other)?;
        rt::settle().await;
        let mut described = StateMeta { applied: header, clock: state.clock, hash: StateHash::default() };
        self.db.replace(&state, &mut described).map_err(io::Error::other)?;
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.hash = described.hash;
        let index = state.applied_index;
        {
            let mut shared = self.shared.write();
            *shared = state;
            self.shared.restart_watchers(index);
        }
        {
            let mut view = self.shared.view();
            view.advance(index, described.hash);
            view.snapshot = Some((meta.clone(), stored));
        }
        self.shared.notify_applied(index);
        Ok(())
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
    meta: SnapshotMeta,
    snapshots: SnapshotDir,
    shared: Arc<SharedState>,
}

impl RaftSnapshotBuilder<Types> for SnapshotBuilder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf, io::Error> {
        let state = self.state.take().ok_or_else(|| io::Error::other("this snapshot is built already"))?;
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

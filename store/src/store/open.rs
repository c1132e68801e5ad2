//! Opens a store, as a member or as an observer.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pontoon_proto::v1;
use thiserror::Error;

use super::consensus::{Consensus, LogLimit};
use super::health::consistency::{self, CompareTask};
use super::health::disk_space::{self, DiskSpaceTask};
use super::health::stall::StallTask;
use super::local::{Part, guess_membership};
use super::membership::presence::PresenceTask;
use super::membership::upkeep::MembershipTask;
use super::observer::follow::FollowTask;
use super::observer::observing::Observing;
use super::observer::replica::Replica;
use super::observer::sender::HeartbeatTask;
use super::periodic::repeat;
use super::rollback::detection::RollbackTask;
use super::rollback::gate::{self, RaftGate, RollbackStatus};
use super::{Jobs, LocalNode, Store, StoreOptions};
use crate::disk::marker;
use crate::disk::snapshot::{SnapshotDir, SnapshotError, SnapshotFile};
use crate::disk::state::{StateDb, StateError, StateMeta};
use crate::disk::wal::{Identity, Wal, WalError, WalOptions};
use crate::model::log_index::LogIndex;
use crate::model::state::State;
use crate::raft::channel::Channels;
use crate::raft::confirmations::Confirmations;
use crate::raft::convert;
use crate::raft::log_store::LogStore;
use crate::raft::node::{RaftNode, Storage};
use crate::raft::settings::RaftSettings;
use crate::raft::state_machine::{SharedState, StateMachine};
use crate::raft::types::{SnapshotMeta, index_of};
use crate::thread_safe::ThreadSafe;
use crate::{codec, rt};

/// Name of the log's folder.
pub(crate) const LOG_FOLDER: &str = "log";
/// Maximum time to wait for a folder that an ending daemon still uses.
const LOCK_WAIT: Duration = Duration::from_secs(3);
/// Delay before the next attempt to open the folder.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Reason why a store cannot be opened.
#[derive(Debug, Error)]
pub enum OpenError {
    /// The log, the state or a snapshot is foreign, newer, damaged or not accessible.
    #[error("cannot open the {what}")]
    Disk {
        /// Name of the part that cannot be opened.
        what: &'static str,
        /// Cause of the failure.
        #[source]
        source: Box<dyn Error + Send + Sync>,
    },
    /// Another process has the folder open.
    #[error("{} is in use: another pontoond runs with this data folder; stop the other pontoond first", dir.display())]
    InUse {
        /// Folder.
        dir: PathBuf,
    },
    /// The log of an existing member is missing. Without the log, the member could vote twice in one term, and the
    /// cluster could have two leaders.
    #[error(
        "the log in {} is missing: without the log, this member must not vote again. Remove the node from the cluster \
         (pontoon node rm --force on another node), move its data folder away and join again",
        dir.display()
    )]
    LogMissing {
        /// Folder.
        dir: PathBuf,
    },
    /// The log begins after the end of the state and of the snapshot, so entries in between are lost.
    #[error(
        "the log in {} begins after entry {purged}, but the state and the snapshot end at entry {applied}. Remove the \
         node from the cluster, clear its data folder and join again",
        dir.display()
    )]
    StateLost {
        /// Folder.
        dir: PathBuf,
        /// Index up to which the log is purged.
        purged: LogIndex,
        /// Index of the last entry in the state or snapshot.
        applied: LogIndex,
    },
    /// This member's copy of the state differs from the copies of the peers.
    #[error("{reason}")]
    Differs {
        /// Description of the difference, with instructions.
        reason: String,
    },
    /// Raft does not start.
    #[error("Raft does not start: {reason}")]
    Raft {
        /// Reason, as reported by Raft.
        reason: String,
    },
}

impl OpenError {
    pub(super) fn disk(what: &'static str) -> impl FnOnce(Box<dyn Error + Send + Sync>) -> Self {
        move |source| Self::Disk { what, source }
    }

    pub(super) fn raft(error: &dyn Error) -> Self {
        Self::Raft { reason: crate::error_chain(error) }
    }
}

/// Opens the log and the state of a member, and starts Raft and the background tasks.
pub(super) async fn member(options: StoreOptions) -> Result<Store, OpenError> {
    let opening = options.clone();
    let OpenedFolder { wal, storage, standing } = when_free(move || open_disk(&opening)).await?;

    let settings = RaftSettings {
        cluster: options.cluster,
        raft_id: options.raft_id,
        timing: options.timing,
        may_lead: standing == RollbackStatus::Sound,
        snapshot_every: options.snapshot_every,
        keep_entries: options.keep_entries,
    };
    let shared = storage.machine.shared();
    let channels = Channels::new(options.cluster, options.raft_id, options.key.clone());
    let gate = RaftGate::new(options.raft_id, storage.confirmations.clone(), standing);
    let raft = RaftNode::start(&settings, channels.clone(), storage).await;
    let consensus = Consensus { raft: raft.map_err(|error| OpenError::raft(&error))?, wal, gate };
    let store = assemble(options, Part::Member(Box::new(consensus)), shared, channels);

    let board = &store.jobs.options.tasks;
    let tasks = vec![
        repeat(&store, MembershipTask::new(board), |jobs| &jobs.upkeep),
        repeat(&store, PresenceTask::new(board), |jobs| &jobs.presence),
        repeat(&store, CompareTask::new(board), |jobs| &jobs.consistency),
        repeat(&store, StallTask, |jobs| &jobs.stall),
        repeat(&store, DiskSpaceTask::new(board), |jobs| &jobs.disk),
        repeat(&store, RollbackTask::new(board), |jobs| &jobs.rollback_detector),
        repeat(&store, LogLimit, |jobs| &jobs.local),
    ];
    *store.jobs.lifecycle.tasks.lock().await = tasks;
    Ok(store)
}

/// Opens an observer's copy of the state, and starts the background tasks. `seed` is the state of a former member.
pub(super) async fn observer(options: StoreOptions, seed: Option<State>) -> Result<Store, OpenError> {
    let failed = |error: std::io::Error| OpenError::disk("data folder")(error.into());
    disk_space::prepare(&options).map_err(failed)?;
    let copied = marker::is_copy(&options.dir).map_err(failed)?;
    if !copied {
        marker::mark(&options.dir);
    }

    let dir = options.dir.join("observed");
    let seed = seed.map(|seed| concerning(seed, &options));
    let (replica, shared, stored) = when_free(move || {
        let opened = StateDb::open(&dir).map_err(|error| match error {
            StateError::InUse { .. } => OpenError::InUse { dir: dir.clone() },
            error => OpenError::disk("copy of the state")(error.into()),
        })?;
        Replica::new(opened, seed.clone()).map_err(|error| OpenError::disk("copy of the state")(error.into()))
    })
    .await?;

    let stored = stored.and_then(|(membership, id)| convert::stored_membership_in(&membership, id.as_ref()).ok());
    let membership = stored.unwrap_or_else(|| guess_membership(&options.members));
    let observing = Observing::new(replica, membership, copied);
    let channels = Channels::new(options.cluster, options.raft_id, options.key.clone());
    let store = assemble(options, Part::Observer(observing), shared, channels);

    let board = &store.jobs.options.tasks;
    let tasks = vec![
        repeat(&store, FollowTask::new(board), |jobs| &jobs.follower),
        repeat(&store, HeartbeatTask::new(board), |jobs| &jobs.heartbeat_sender),
        repeat(&store, StallTask, |jobs| &jobs.stall),
        repeat(&store, DiskSpaceTask::new(board), |jobs| &jobs.disk),
    ];
    *store.jobs.lifecycle.tasks.lock().await = tasks;
    Ok(store)
}

/// Returns a store without background tasks.
fn assemble(options: StoreOptions, part: Part, shared: Arc<SharedState>, channels: Channels) -> Store {
    let local = LocalNode::new(&options, part, shared);
    Store { jobs: Arc::new(ThreadSafe::new(Jobs::new(options, local, channels))) }
}

/// Returns the part of a former member's state that still concerns this node.
fn concerning(mut seed: State, options: &StoreOptions) -> State {
    let own = seed.node_with_key(&options.key.public()).map_or(options.node, |node| node.id);
    let networks = seed.networks.keys().copied().collect();
    seed.forget(own, &networks);
    seed
}

/// Opens the log, the state and the snapshots of a member, and checks that the three fit together.
fn open_disk(options: &StoreOptions) -> Result<OpenedFolder, OpenError> {
    let mark = consistency::mark_of(&options.dir).map_err(|error| OpenError::disk("data folder")(error.into()))?;
    if let Some(reason) = mark {
        return Err(OpenError::Differs { reason });
    }
    disk_space::prepare(options).map_err(|error| OpenError::disk("data folder")(error.into()))?;

    let log_dir = options.dir.join(LOG_FOLDER);
    let state_dir = options.dir.join("state");
    let snapshot_dir = options.dir.join("snapshots");
    if is_empty(&log_dir) && (options.begun || !(is_empty(&state_dir) && is_empty(&snapshot_dir))) {
        return Err(OpenError::LogMissing { dir: options.dir.clone() });
    }

    let is_new = is_empty(&log_dir);
    let identity = Identity { cluster: options.cluster, raft_id: options.raft_id };
    let wal_options = WalOptions { dir: log_dir, identity, segment_bytes: options.segment_bytes };
    let opened = Wal::open(wal_options, Arc::clone(&options.fatal));
    let (wal, recovered) = opened.map_err(|error| match error {
        WalError::InUse { .. } => OpenError::InUse { dir: options.dir.clone() },
        error => OpenError::disk("log")(error.into()),
    })?;
    if recovered.torn {
        tracing::info!("removed an incomplete write from the end of the log");
    }
    let wal = Arc::new(wal);
    let confirmations = Confirmations::new(identity, options.witness.clone());
    let log = LogStore::new(Arc::clone(&wal), recovered, confirmations.clone());
    let log = log.map_err(|error| OpenError::disk("log")(error.into()))?;

    let state = StateDb::open(&state_dir).map_err(|error| match error {
        StateError::InUse { .. } => OpenError::InUse { dir: options.dir.clone() },
        error => OpenError::disk("state")(error.into()),
    })?;
    let (snapshots, current) =
        open_snapshots(snapshot_dir).map_err(|error| OpenError::disk("snapshots")(error.into()))?;
    confirmations.note_covered(current.as_ref().and_then(|(meta, _)| meta.last_log_id.as_ref()));
    let standing = standing_of(options, &confirmations, is_new)?;

    let current = cover(&state, &log, &snapshots, current)?;
    let snapshot_index = index_of(current.as_ref().and_then(|(meta, _)| meta.last_log_id));
    let machine = StateMachine::new(state, log.clone(), snapshots.clone(), current);
    let machine = machine.map_err(|error| OpenError::disk("state")(error.into()))?;

    let applied = index_of(machine.applied()).max(snapshot_index);
    let purged = index_of(log.purged());
    if applied < purged {
        return Err(OpenError::StateLost { dir: options.dir.clone(), purged, applied });
    }
    Ok(OpenedFolder { wal, storage: Storage { log, machine, snapshots, confirmations }, standing })
}

/// Returns the member's right to take part. With a sound data folder, also starts to record the member's confirmations.
fn standing_of(
    options: &StoreOptions,
    confirmations: &Confirmations,
    is_new: bool,
) -> Result<RollbackStatus, OpenError> {
    let failed = |error: std::io::Error| OpenError::disk("data folder")(error.into());
    gate::load_seen(&options.dir, confirmations);
    let standing = gate::at_start(options, confirmations, is_new).map_err(failed)?;
    if standing == RollbackStatus::Sound {
        marker::mark(&options.dir);
        confirmations.begin_recording();
    }
    Ok(standing)
}

/// Writes the state to a snapshot if the state is ahead of the log. The end of the log may be damaged, and version
/// 0.2.0 could write an entry to sled first. Raft continues the log after the state, so a snapshot must contain the
/// earlier entries.
fn cover(
    (_, state, meta): &(StateDb, State, StateMeta),
    log: &LogStore,
    snapshots: &SnapshotDir,
    current: Current,
) -> Result<Current, OpenError> {
    let covered = index_of(log.last()).max(index_of(current.as_ref().and_then(|(meta, _)| meta.last_log_id)));
    if state.applied_index <= covered {
        return Ok(current);
    }
    tracing::warn!(
        applied = state.applied_index.0,
        covered = covered.0,
        "the state is newer than the log: the end of the log was lost by a crash before the sync, or by damage"
    );
    let data = codec::encode_snapshot(state);
    let header = v1::SnapshotHeader { size: data.len() as u64, ..meta.applied.clone() };
    let file = snapshots.write(&header, &data).map_err(|error| OpenError::disk("snapshots")(error.into()))?;
    let meta = convert::snapshot_in(&header).map_err(|error| OpenError::disk("state")(error.into()))?;
    Ok(Some((meta, file)))
}

/// Contents of an opened data folder.
struct OpenedFolder {
    wal: Arc<Wal>,
    storage: Storage,
    standing: RollbackStatus,
}

/// Opens a folder. Retries for a few seconds while an ending daemon still uses the folder.
async fn when_free<T: Send + 'static>(
    open: impl Fn() -> Result<T, OpenError> + Send + Sync + 'static,
) -> Result<T, OpenError> {
    let end = rt::now() + LOCK_WAIT;
    let open = Arc::new(open);
    loop {
        let opening = Arc::clone(&open);
        let opened = rt::spawn_blocking(move || opening()).await;
        match opened.map_err(|error| OpenError::raft(&error))? {
            Err(OpenError::InUse { .. }) if rt::now() < end => rt::sleep(RETRY_DELAY).await,
            other => return other,
        }
    }
}

type Current = Option<(SnapshotMeta, SnapshotFile)>;

/// Opens the snapshots. Moves a damaged snapshot aside, because the member may not need the snapshot: the state may
/// contain every purged entry.
fn open_snapshots(dir: PathBuf) -> Result<(SnapshotDir, Current), SnapshotError> {
    let snapshots = SnapshotDir::open(dir)?;
    let current = match snapshots.current() {
        Ok(current) => current,
        Err(SnapshotError::Damaged { path, detail }) => {
            tracing::warn!(path = %path.display(), detail, "moved a damaged snapshot aside");
            snapshots.set_aside(&path)?;
            None
        }
        Err(error) => return Err(error),
    };
    let current = current.and_then(|(header, file)| Some((convert::snapshot_in(&header).ok()?, file)));
    Ok((snapshots, current))
}

fn is_empty(dir: &Path) -> bool {
    let lock = |entry: &rt::fs::DirEntry| entry.file_name() == "lock";
    rt::fs::read_dir(dir).map_or(true, |entries| entries.flatten().all(|entry| lock(&entry)))
}

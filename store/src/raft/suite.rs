//! openraft's storage tests for the real log and state, with some additions.

use std::pin::pin;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use openraft::StorageError;
use openraft::storage::{IOFlushed, RaftLogReader, RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use tempfile::TempDir;

use super::confirmations::Confirmations;
use super::log_store::LogStore;
use super::state_machine::StateMachine;
use super::types::{LeaderId, LogEntry, LogId, Payload, Types};
use crate::disk::snapshot::SnapshotDir;
use crate::disk::state::StateDb;
use crate::disk::wal::{Identity, Wal, WalOptions};
use crate::model::id::{ClusterId, RaftId};

fn open() -> (TempDir, Arc<Wal>, LogStore, StateMachine) {
    let dir = TempDir::new().unwrap();
    let identity = Identity { cluster: ClusterId(1), raft_id: RaftId(1) };
    let options = WalOptions { dir: dir.path().join("log"), identity, segment_bytes: 1 << 20 };
    let (wal, recovered) = Wal::open(options, Arc::new(|reason| panic!("{reason}"))).unwrap();
    let wal = Arc::new(wal);
    let log = LogStore::new(Arc::clone(&wal), recovered, Confirmations::new(identity, None)).unwrap();
    let state = StateDb::open(&dir.path().join("state")).unwrap();
    let snapshots = SnapshotDir::open(dir.path().join("snapshots")).unwrap();
    let machine = StateMachine::new(state, log.clone(), snapshots, None).unwrap();
    (dir, wal, log, machine)
}

struct OnDisk;

impl StoreBuilder<Types, LogStore, StateMachine, TempDir> for OnDisk {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError<Types>> {
        let (dir, _, log, machine) = open();
        Ok((dir, log, machine))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn openraft_storage_suite() {
    Suite::test_all(OnDisk).await.unwrap();
}

/// A leader may purge its log while a stream to a member is closing. The stream must not skip the purged entries.
#[tokio::test]
async fn entries_behind_purged_ones_are_not_read_in_their_place() {
    let (_dir, mut log, _machine) = OnDisk.build().await.unwrap();
    let id = |index| LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index };
    let entries = (0..10).map(|index| LogEntry { log_id: id(index), payload: Payload::Blank });
    log.blocking_append(entries).await.unwrap();
    log.purge(id(4)).await.unwrap();
    assert_eq!(log.limited_get_log_entries(3, 10).await.unwrap(), []);
    let read = log.limited_get_log_entries(5, 10).await.unwrap();
    assert_eq!(read.iter().map(|entry| entry.log_id.index).collect::<Vec<_>>(), [5, 6, 7, 8, 9]);
}

#[tokio::test]
async fn sled_gets_no_entry_before_the_log_has_synced_it() {
    let (_dir, wal, mut log, mut machine) = open();
    // The log's thread waits in this callback until `slow_disk` is dropped.
    let (slow_disk, released) = mpsc::channel::<()>();
    wal.submit(Vec::new(), Some(Box::new(move |_| released.recv().unwrap_or(()))));
    let id = |index| LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index };
    let entries = [0, 1].map(|index| LogEntry { log_id: id(index), payload: Payload::Blank });
    log.append(entries.clone(), IOFlushed::noop()).await.unwrap();
    machine.apply(futures::stream::iter(entries.map(|entry| Ok((entry, None))))).await.unwrap();
    let mut flush = pin!(machine.flush());
    assert!(tokio::time::timeout(Duration::from_millis(300), &mut flush).await.is_err());
    drop(slow_disk);
    flush.await.unwrap();
}

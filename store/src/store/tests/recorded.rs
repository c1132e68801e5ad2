//! Files of an earlier version.

use std::process::Command as Process;

use super::*;
use crate::codec::{decode_entry, decode_snapshot, encode_entry, encode_snapshot};
use crate::disk::snapshot::{self, SnapshotDir};
use crate::disk::state::StateDb;
use crate::disk::wal::{self, SEGMENT_BYTES, Wal, WalOptions};
use crate::raft::confirmations::Confirmations;
use crate::raft::log_store::LogStore;
use crate::raft::types::Payload;

/// Archives with the data folders of earlier daemons. `tests/scenarios/upgrade.rs` describes the archives.
const RECORDED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/scenarios/upgrade");

#[test]
fn recorded_files_are_read() {
    for archive in std::fs::read_dir(RECORDED).unwrap() {
        read_archive(archive.unwrap().path().to_str().unwrap());
    }
}

/// The data folder holds the state twice: in sled, and as a snapshot with a log. Both must give the same state. The
/// snapshot and each log entry must be encoded to the recorded bytes again.
fn read_archive(archive: &str) {
    let dir = TempDir::new().unwrap();
    let unpacked = Process::new("tar").args(["-xJf", archive, "-C"]).arg(dir.path()).arg("./data/store").status();
    assert!(unpacked.unwrap().success());
    let dir = dir.path().join("data/store");

    let (_db, in_sled, meta) = StateDb::open(&dir.join("state")).unwrap();
    let (_, file) = SnapshotDir::open(dir.join("snapshots")).unwrap().current().unwrap().unwrap();
    let (_, _, data) = snapshot::read(&file.path).unwrap();
    let mut state = decode_snapshot(&data).unwrap();
    assert!(encode_snapshot(&state) == data, "the snapshot is encoded to other bytes");

    let log_dir = dir.join(open::LOG_FOLDER);
    let identity = wal::owner(&log_dir).unwrap().unwrap();
    let options = WalOptions { dir: log_dir, identity, segment_bytes: SEGMENT_BYTES };
    let (wal, recovered) = Wal::open(options, Arc::new(|reason| panic!("{reason}"))).unwrap();
    let log = LogStore::new(Arc::new(wal), recovered, Confirmations::new(identity, None)).unwrap();
    let entries = log.entries_from(state.applied_index + 1);
    assert!(entries.len() > 20, "{}", entries.len());
    for (index, entry) in entries {
        if let Payload::Normal(data) = entry.payload {
            let entry = decode_entry(&data.0).unwrap();
            assert!(encode_entry(&entry) == data.0, "entry {index} is encoded to other bytes");
            state.apply(index, &entry);
        }
        state.applied_index = index;
    }
    assert_eq!(state, in_sled);
    assert_eq!(state.hash(), meta.hash);
}

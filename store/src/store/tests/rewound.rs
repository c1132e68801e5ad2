//! Data folders that are reset to an earlier state.

use std::fs;
use std::path::Path;
use std::process::Command as Process;

use super::*;

/// Copies a folder with all attributes.
fn copy(from: &Path, to: &Path) {
    let copied = Process::new("cp").arg("-aT").arg(from).arg(to).status().unwrap();
    assert!(copied.success());
}

/// Replaces a data folder by a copy.
fn put_back(copied: &Path, dir: &Path) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() { fs::remove_dir_all(path).unwrap() } else { fs::remove_file(path).unwrap() }
    }
    copy(copied, dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_whose_folder_was_put_back_says_so_and_does_not_vote() {
    for reboot in [false, true] {
        let mut daemons = three().await;
        let copied = TempDir::new().unwrap();
        let id = daemons[2].kill().await;
        copy(daemons[2].dir.path(), copied.path());
        daemons[2].restart(id).await;
        for number in 0..15 {
            daemons[0].create(&format!("after-{number}")).await.unwrap();
        }
        until("the third has all", || daemons[2].networks().len() == 15).await;
        // A follower may apply an entry before the leader has the follower's confirmation. The index in the status
        // can be a whole batch behind the state.
        let applied = Some(daemons[2].store().state().applied_index);
        let is_confirmed = |daemon: &Daemon| daemon.store().status().members[&id].matched_index >= applied;
        until("the leader has the confirmation", || daemons[..2].iter().any(is_confirmed)).await;
        daemons[2].kill().await;
        put_back(copied.path(), daemons[2].dir.path());
        if reboot {
            daemons[2].witness.clear().unwrap();
        }
        daemons[2].restart(id).await;
        let store = daemons[2].store();
        let what = format!("it says that its folder is older (reboot: {reboot})");
        until(&what, || matches!(store.standing(), RollbackStatus::Rewound { .. })).await;
        let RollbackStatus::Rewound { reason } = store.standing() else { panic!("{:?}", store.standing()) };
        assert!(reason.contains("this data folder is older than the entries that this node has confirmed"), "{reason}");
        until("another member knows it", || {
            daemons[..2].iter().any(|daemon| daemon.store().status().rewound.contains(&id))
        })
        .await;
        // The member gets a new Raft id automatically.
        let role = timeout(PATIENCE, store.other_role()).await.unwrap();
        assert!(matches!(role, NextRole::Observer { raft_id } if raft_id > id), "{role:?}");
        until("it votes no more", || {
            daemons[..2].iter().all(|daemon| !daemon.store().status().members.contains_key(&id))
        })
        .await;
        drop(store);
        // The data folder itself is marked as outdated. The mark is enough without the record of the host and without
        // the other members.
        daemons[2].kill().await;
        daemons[2].witness.clear().unwrap();
        daemons[2].restart(id).await;
        assert!(matches!(daemons[2].store().standing(), RollbackStatus::Rewound { .. }));
    }
}

/// An observer confirms no log entries, so an older copy of its data folder does no harm. The observer continues from
/// the index of the copy.
#[tokio::test(flavor = "multi_thread")]
async fn an_observer_whose_copy_went_back_follows_again() {
    let mut daemons = super::observers::three_and_an_observer().await;
    let copied = TempDir::new().unwrap();
    let members = daemons[0].store().peers();
    let id = daemons[3].vanish().await;
    copy(daemons[3].dir.path(), copied.path());
    daemons[3].observe_again(id, members.clone()).await;
    daemons[0].create("later").await.unwrap();
    until("it has followed", || daemons[3].networks().contains(&"later".to_owned())).await;
    daemons[3].vanish().await;
    put_back(copied.path(), daemons[3].dir.path());
    daemons[3].observe_again(id, members).await;
    until("it follows again", || daemons[3].networks().contains(&"later".to_owned())).await;
    until("it takes its folder for the original again", || !daemons[3].store().may_be_older()).await;
}

/// The log ends before the applied state.
#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_has_lost_its_end_is_older_and_not_voted_from() {
    let mut daemons = three().await;
    daemons[0].create("acknowledged").await.unwrap();
    until("the third has it", || daemons[2].networks().len() == 1).await;
    // A follower can apply an entry before its own disk has the entry.
    daemons[2].store().jobs.role.in_raft().unwrap().raft.log.drain().await;
    let id = daemons[2].store().id();
    daemons[2].kill().await;
    let log = daemons[2].dir.path().join("log");
    let mut segments: Vec<_> = fs::read_dir(&log).unwrap().map(|entry| entry.unwrap().path()).collect();
    segments.retain(|path| path.extension().is_some_and(|extension| extension == "wal"));
    segments.sort();
    let path = segments.last().unwrap();
    let mut bytes = fs::read(path).unwrap();
    // Delete everything after the first part of the written data.
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    bytes[end * 4 / 5 / 8 * 8..].fill(0);
    fs::write(path, bytes).unwrap();
    daemons[2].restart(id).await;
    assert!(
        matches!(daemons[2].store().standing(), RollbackStatus::Rewound { .. }),
        "{:?}",
        daemons[2].store().standing()
    );
}

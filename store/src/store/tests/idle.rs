use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::hello_member;

fn is_idle(daemon: &Daemon) -> bool {
    daemon.store().jobs.role.in_raft().unwrap().raft.idle.is_set()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_ends_the_idle_mode_on_every_member() {
    let daemons = three().await;
    until("an idle cluster", || daemons.iter().all(is_idle)).await;
    let lead = leader(&daemons);
    daemons[(lead + 1) % 3].create("one").await.unwrap();
    assert!(!is_idle(&daemons[lead]), "the write must end the mode at once");
    until("a busy cluster", || !daemons.iter().any(is_idle)).await;
    until("an idle cluster again", || daemons.iter().all(is_idle)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_member_ends_the_idle_mode_before_the_member_is_down() {
    let mut daemons = three().await;
    until("an idle cluster", || daemons.iter().all(is_idle)).await;
    let lead = leader(&daemons);
    let index = daemons[lead].store().status().last_index;
    daemons[(lead + 1) % 3].kill().await;
    until("a busy leader", || !is_idle(&daemons[lead])).await;
    assert_eq!(daemons[lead].store().status().last_index, index, "the mode must end before any entry");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_followers_of_an_idle_leader_wait_one_heartbeat_longer() {
    let daemons = three().await;
    until("an idle cluster", || daemons.iter().all(is_idle)).await;
    let (lead, timing) = (leader(&daemons), Timing::default());
    let followers = [1, 2].map(|offset| &daemons[(lead + offset) % 3]);
    let heard = followers.map(|follower| Instant::now() - follower.store().jobs.channels.silence().unwrap());
    // The port stays open, so only the silence shows the loss.
    daemons[lead].store().jobs.role.in_raft().unwrap().raft.shutdown().await;
    until("the loss of the leader", || !followers.into_iter().all(is_idle)).await;
    let silence = heard[0].min(heard[1]).elapsed();
    assert!(silence >= timing.election_max + timing.heartbeat, "{silence:?}");
    followers[0].create("after").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_entries_of_the_leader_wake_nobody_who_waits_for_another_leader() {
    const WRITES: usize = 20;

    let daemons = three().await;
    let lead = leader(&daemons);
    let store = daemons[(lead + 1) % 3].store();
    let follower = store.jobs.role.in_raft().unwrap();
    let looks = AtomicUsize::new(0);
    let waiting = follower.raft.wait_leader(|_| {
        looks.fetch_add(1, Ordering::Relaxed);
        false
    });

    let writing = async {
        for number in 0..WRITES {
            daemons[lead].create(&format!("n{number}")).await.unwrap();
        }
    };
    tokio::select! {
        biased;
        _ = waiting => panic!("Raft has ended"),
        () = writing => {}
    }

    // The end of the cluster's set-up can still change the membership.
    let looks = looks.into_inner();
    assert!(looks < WRITES / 2, "{looks}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_member_answers_on_a_standing_connection() {
    let (daemons, stranger) = (three().await, Daemon::start(4).await);
    let store = daemons[0].store();
    let found = hello_member(&store, daemons[1].address, DEADLINE).await.unwrap();
    assert_eq!((found.cluster, found.public_key), (Some(CLUSTER), daemons[1].key.public()));
    assert_eq!(hello_member(&store, stranger.address, DEADLINE).await, None);
}

//! Tests of the simulation: equal seeds give equal runs, ten seeds pass, and planted bugs are found.

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::bug::Bug;
use crate::run::{Plan, run};

/// Duration of the faults.
const TIME: Duration = Duration::from_secs(20);
/// Maximum number of runs to find a planted bug.
const RUNS: u64 = 200;
/// Signs of a lost entry.
const LOST: [&str; 3] = ["was acknowledged, and is not there", "which is committed", "was committed as something else"];

fn plan(seed: u64) -> Plan {
    Plan { seed, time: TIME, bug: None, aloud: false, traced: false }
}

/// Returns a seed that finds a rare bug, which saves the search as long as the seed's run stays the same.
fn known_seed(bug: Bug) -> Option<u64> {
    match bug {
        Bug::GroupAcknowledgedEarly | Bug::SledAheadOfLog => Some(3),
        Bug::VoteWithOldDisk => Some(4),
        Bug::SwitchTooEarly => Some(5),
        Bug::IdReused => Some(12),
        _ => None,
    }
}

/// Checks that a run finds the planted bug, with a violation that contains one of `signs`.
fn expect_found(bug: Bug, signs: &[&str]) {
    let shows = |violation: &String| signs.iter().any(|sign| violation.contains(sign));
    let found = known_seed(bug).into_iter().chain(1..=RUNS).find_map(|seed| {
        let violations = run(Plan { bug: Some(bug), ..plan(seed) }).violations;
        violations.into_iter().find(shows).map(|violation| (seed, violation))
    });
    let Some((seed, violation)) = found else { panic!("{bug:?} is not found within {RUNS} runs") };
    println!("{bug:?} is found by seed {seed}: {violation}");
}

fn expect_no_violation(seeds: RangeInclusive<u64>) {
    for seed in seeds {
        let violations = run(plan(seed)).violations;
        assert!(violations.is_empty(), "{violations:#?}\nagain: make sim SEED={seed}");
    }
}

#[test]
fn seeds_1_to_5_violate_nothing() {
    expect_no_violation(1..=5);
}

#[test]
fn seeds_6_to_10_violate_nothing() {
    expect_no_violation(6..=10);
}

/// A deposed leader must not take a delayed answer for the answer to a later request.
#[test]
fn a_deposed_leader_confirms_no_read() {
    expect_no_violation(536..=536);
}

#[test]
fn a_seed_gives_the_same_run_twice() {
    expect_equal_runs(1..=1);
}

#[test]
fn further_seeds_give_the_same_runs_twice() {
    expect_equal_runs(2..=3);
}

fn expect_equal_runs(seeds: RangeInclusive<u64>) {
    for seed in seeds {
        let plan = Plan { traced: true, ..plan(seed) };
        let (first, second) = (run(plan).trace, run(plan).trace);
        assert!(first.len() > 100_000, "only {} steps", first.len());
        if let Some(at) = first.iter().zip(&second).position(|(first, second)| first != second) {
            panic!("seed {seed}: step {at} is {:?} and then {:?}", first[at], second[at]);
        }
        assert_eq!(first.len(), second.len());
    }
}

#[test]
fn an_acknowledgement_before_sync_is_found() {
    // Nearly every crash leaves a hole in the log of such a disk, and the daemon refuses the log at its start.
    expect_found(Bug::AcknowledgedBeforeSync, &[&LOST[..], &["acknowledged writes may be lost"]].concat());
}

#[test]
fn an_early_acknowledgement_of_a_group_is_found() {
    expect_found(Bug::GroupAcknowledgedEarly, &[&LOST[..], &["is not linearizable"]].concat());
}

#[test]
fn sled_ahead_of_the_log_is_found() {
    expect_found(Bug::SledAheadOfLog, &["but the synced log ends at"]);
}

#[test]
fn a_stale_read_is_found() {
    expect_found(Bug::StaleRead, &["is not linearizable"]);
}

#[test]
fn an_id_that_is_used_again_is_found() {
    let split = ["which is committed", "was committed as something else", "is not that of another"];
    expect_found(Bug::IdReused, &split);
}

/// A voter with an old disk can elect a leader that lacks acknowledged writes.
#[test]
fn a_vote_with_a_disk_that_went_back_is_found() {
    expect_found(Bug::VoteWithOldDisk, &LOST);
}

#[test]
fn a_gap_in_a_watch_is_found() {
    expect_found(Bug::WatchGap, &["a watcher that has seen everything"]);
}

#[test]
fn a_lease_that_is_given_twice_is_found() {
    expect_found(Bug::LeaseGivenTwice, &["was answered what", "or its MAC was given to"]);
}

#[test]
fn a_recalled_address_that_is_returned_in_use_is_found() {
    expect_found(Bug::RecalledInUse, &["or its MAC was given to", "no longer has the address"]);
}

#[test]
fn a_report_that_lacks_a_container_is_found() {
    expect_found(Bug::ReportLacksRow, &["was acknowledged, and is not there"]);
}

#[test]
fn a_reverted_table_that_is_trusted_is_found() {
    expect_found(Bug::RevertedTableTrusted, &["or its MAC was given to", "was acknowledged, and is not there"]);
}

#[test]
fn traffic_in_clear_is_found() {
    expect_found(Bug::SwitchTooEarly, &["in clear"]);
}

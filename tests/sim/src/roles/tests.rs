//! Tests of the roles' simulation. CI selects the tests with `seeds_1_to_5` or `a_seed_gives` in their names.

use std::ops::RangeInclusive;

use super::run;
use crate::bug::Bug;

/// Maximum number of runs to find a planted bug.
const RUNS: u64 = 200;

fn expect_no_violation(seeds: RangeInclusive<u64>) {
    for seed in seeds {
        assert_eq!(run(seed, None, false).violation, None, "again: make sim SEED={seed}");
    }
}

/// Checks that a client misses a write, and only because of the planted bug.
fn expect_found(bug: Bug) {
    let shows = |seed, bug| run(seed, bug, false).violation.is_some_and(|violation| violation.contains("lacks write"));
    let found = (1..=RUNS).find(|seed| shows(*seed, Some(bug)) && !shows(*seed, None));

    let Some(seed) = found else { panic!("{bug:?} is not found within {RUNS} runs") };
    println!("{bug:?} is found by seed {seed}");
}

#[test]
fn seeds_1_to_50_violate_nothing() {
    expect_no_violation(1..=50);
}

#[test]
fn seeds_51_to_2000_violate_nothing() {
    expect_no_violation(51..=2000);
}

#[test]
fn a_seed_gives_the_same_run_twice() {
    assert_eq!(run(1, None, false), run(1, None, false));
}

#[test]
fn a_forgotten_holder_of_another_host_is_found() {
    expect_found(Bug::RemoteHolderForgotten);
}

#[test]
fn a_role_that_ends_before_its_volume_is_found() {
    expect_found(Bug::RemovalEndsRole);
}

#[test]
fn a_renamed_project_that_is_no_rival_is_found() {
    expect_found(Bug::RenamedProjectIsNoRival);
}

#[test]
fn a_failed_choice_that_acts_is_found() {
    expect_found(Bug::FailedChoiceActs);
}

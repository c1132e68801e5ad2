//! Damaged log entries and snapshots. A panic in `apply` would stop every member, again at each start.

use super::random::fixed_log;
use crate::codec::{decode_entry, decode_snapshot, encode_entry, encode_snapshot};
use crate::command::Command;
use crate::entry::Entry;
use crate::id::NodeId;
use crate::state::State;
use crate::time::Timestamp;

/// Returns the entries of a log, each with the state before the entry.
fn steps() -> Vec<(State, Entry)> {
    let mut state = State::empty();
    let step = |entry| {
        let before = state.clone();
        state.apply(state.applied_index + 1, &entry);
        (before, entry)
    };
    fixed_log(255).into_iter().map(step).collect()
}

/// The first byte selects the state.
#[test]
fn fuzz_log_entry() {
    let steps = steps();
    let sample = |(number, (_, entry)): (u8, &(State, Entry))| [&[number], &encode_entry(entry)[..]].concat();
    pontoon_fuzz::run(&Vec::from_iter((0..=u8::MAX).zip(&steps).map(sample)), |bytes| {
        let Some((number, Ok(entry))) = bytes.split_first().map(|(number, rest)| (*number, decode_entry(rest))) else {
            return;
        };
        let mut state = steps[usize::from(number)].0.clone();
        state.apply(state.applied_index + 1, &entry);
        assert_eq!(state.check(), [], "after {entry:?}");
        let stored = encode_snapshot(&state);
        assert!(decode_snapshot(&stored).is_ok_and(|read| encode_snapshot(&read) == stored), "after {entry:?}");
    });
}

#[test]
fn a_certificate_without_an_authority_leaves_a_state_that_the_disk_can_hold() {
    let (mut state, entry) = steps().swap_remove(1);
    let command = Command::ReportCertificate { node: NodeId(1), authority: 0, until: Timestamp(68) };
    assert!(state.apply(state.applied_index + 1, &Entry { command, ..entry }).result.is_ok());
    assert_eq!(decode_snapshot(&encode_snapshot(&state)).unwrap().hash(), state.hash());
}

#[test]
fn fuzz_snapshot() {
    let samples: Vec<_> = steps().iter().step_by(40).map(|(state, _)| encode_snapshot(state)).collect();
    pontoon_fuzz::run(&samples, |bytes| {
        let Ok(state) = decode_snapshot(bytes) else { return };
        let stored = encode_snapshot(&state);
        assert!(decode_snapshot(&stored).is_ok_and(|read| encode_snapshot(&read) == stored));
        state.check();
    });
}

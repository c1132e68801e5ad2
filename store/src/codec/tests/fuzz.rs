//! Damaged log entries and snapshots. A panic in `apply` would stop every member, again at each start.

use super::random::fixed_log;
use crate::codec::{decode_entry, decode_snapshot, encode_entry, encode_snapshot};
use crate::model::entry::Entry;
use crate::model::state::State;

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
fn fuzz_snapshot() {
    let samples: Vec<_> = steps().iter().step_by(40).map(|(state, _)| encode_snapshot(state)).collect();
    pontoon_fuzz::run(&samples, |bytes| {
        let Ok(state) = decode_snapshot(bytes) else { return };
        let stored = encode_snapshot(&state);
        assert!(decode_snapshot(&stored).is_ok_and(|read| encode_snapshot(&read) == stored));
        state.check();
    });
}

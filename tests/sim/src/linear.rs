//! Linearizability check for a history of reads and writes: Wing and Gong's search (1993) with Lowe's cache (2017).

use std::collections::{BTreeSet, HashSet};

/// Operation on a register. Moments are logical times: each moment occurs only once in a history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Operation {
    /// Written or read value. `None` if the register was empty.
    pub(crate) value: Option<u64>,
    /// True for a write.
    pub(crate) writes: bool,
    /// Moment of the call.
    pub(crate) called: u64,
    /// Moment of the answer. `None` for a write with an unknown result, which may take effect at any later moment.
    pub(crate) answered: Option<u64>,
}

/// Maximum number of states in a search.
const MOST: usize = 2_000_000;

/// Reason why a history did not pass the check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Failure {
    /// No valid order exists.
    Impossible,
    /// The search exceeded [`MOST`] states.
    Unfinished,
}

/// Searches for a sequential order in which each operation takes effect between its call and its answer.
pub(crate) fn check(history: &[Operation]) -> Result<(), Failure> {
    let read: BTreeSet<Option<u64>> = history.iter().filter(|op| !op.writes).map(|op| op.value).collect();
    // Ignore a write with an unknown result if no operation has read its value: the write can be the last operation.
    let mut ops: Vec<Operation> =
        history.iter().copied().filter(|op| op.answered.is_some() || read.contains(&op.value)).collect();
    ops.sort_by_key(|op| op.called);
    let mut seen = HashSet::new();
    let mut open = vec![(BTreeSet::from_iter(0..ops.len()), None)];
    while let Some((left, value)) = open.pop() {
        if left.iter().all(|&at| ops[at].answered.is_none()) {
            return Ok(());
        }
        if seen.len() > MOST {
            return Err(Failure::Unfinished);
        }
        // Candidates for the next operation: operations that were called before the first remaining answer.
        let end = left.iter().filter_map(|&at| ops[at].answered).min().unwrap_or(u64::MAX);
        let next = left.iter().copied().take_while(|&at| ops[at].called < end);
        for at in next.filter(|&at| ops[at].writes || ops[at].value == value) {
            let mut rest = left.clone();
            rest.remove(&at);
            let after = if ops[at].writes { ops[at].value } else { value };
            if seen.insert((rest.clone(), after)) {
                open.push((rest, after));
            }
        }
    }
    Err(Failure::Impossible)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(value: u64, called: u64, answered: Option<u64>) -> Operation {
        Operation { value: Some(value), writes: true, called, answered }
    }

    fn read(value: Option<u64>, called: u64, answered: u64) -> Operation {
        Operation { value, writes: false, called, answered: Some(answered) }
    }

    #[test]
    fn linearizable_histories_are_accepted() {
        let histories: [&[Operation]; 5] = [
            &[],
            &[read(None, 1, 2), write(7, 3, Some(4)), read(Some(7), 5, 6)],
            // Concurrent writes, in either order.
            &[write(7, 1, Some(4)), write(8, 2, Some(3)), read(Some(7), 5, 6)],
            // Write with a late effect or without an effect.
            &[write(7, 1, None), read(None, 2, 3), read(Some(7), 4, 5)],
            &[write(7, 1, None), read(None, 2, 3)],
        ];
        for history in histories {
            assert_eq!(check(history), Ok(()), "{history:?}");
        }
    }

    #[test]
    fn non_linearizable_histories_are_found() {
        let histories: [&[Operation]; 5] = [
            // Stale read.
            &[write(7, 1, Some(2)), read(None, 3, 4)],
            &[write(7, 1, Some(2)), write(8, 3, Some(4)), read(Some(7), 5, 6)],
            // Read before the write.
            &[read(Some(7), 1, 2), write(7, 3, Some(4))],
            // Value that vanishes after a read.
            &[write(7, 1, None), read(Some(7), 2, 3), read(None, 4, 5)],
            // Write that takes effect twice.
            &[write(7, 1, Some(2)), write(8, 3, Some(4)), read(Some(8), 5, 6), read(Some(7), 7, 8)],
        ];
        for history in histories {
            assert_eq!(check(history), Err(Failure::Impossible), "{history:?}");
        }
    }
}

//! Proof that a leader still led after the start of a read.
//!
//! openraft infers the request behind an answer from the answer's entry (`replication/inflight_append_queue.rs`), and
//! compares times. If a delayed answer counted for a later request, a deposed leader would confirm a stale read. The
//! transport knows the request for certain, so this module credits each answer only to its own request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::model::voters::quorum;

/// Number of the reads that have begun before a request. Each read begins a new round.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Round(u64);

/// Current round, and the latest round in which each member has accepted this leader. Clones share the data.
#[derive(Debug, Clone, Default)]
pub(super) struct Rounds {
    current: Arc<AtomicU64>,
    /// Term and round of each member's latest accepted request.
    accepted: Arc<Mutex<BTreeMap<u64, (u64, Round)>>>,
}

impl Rounds {
    /// Begins the round of a read.
    pub(super) fn begin(&self) -> Round {
        Round(self.current.fetch_add(1, Ordering::SeqCst) + 1)
    }

    /// Returns the round of a request that is not sent yet.
    pub(super) fn current(&self) -> Round {
        Round(self.current.load(Ordering::SeqCst))
    }

    /// Records that a member has accepted the leader's vote in a request of this term and round.
    pub(super) fn note(&self, member: u64, term: u64, round: Round) {
        let mut accepted = self.accepted.lock();
        let latest = accepted.entry(member).or_insert((term, round));
        *latest = (term, round).max(*latest);
    }

    /// Returns whether a majority of each set of voters has accepted the leader in its term, in this round or later.
    pub(super) fn confirm(&self, (leader, term): (u64, u64), round: Round, configs: &[BTreeSet<u64>]) -> bool {
        let accepted = self.accepted.lock();
        let accepts =
            |id: &&u64| **id == leader || accepted.get(id).is_some_and(|(of, at)| *of == term && *at >= round);
        configs.iter().all(|voters| voters.iter().filter(accepts).count() >= quorum(voters.len()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delayed_answer_confirms_no_later_read() {
        let (rounds, voters) = (Rounds::default(), [BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 4, 5])]);
        let (before, read) = (rounds.current(), rounds.begin());
        rounds.note(2, 7, before);
        rounds.note(3, 6, rounds.current());
        assert!(!rounds.confirm((1, 7), read, &voters[..1]), "an earlier request, and an earlier term");
        rounds.note(2, 7, rounds.current());
        rounds.note(2, 7, before);
        assert!(rounds.confirm((1, 7), read, &voters[..1]));
        assert!(!rounds.confirm((1, 7), read, &voters), "a joint membership needs both majorities");
    }
}

//! Index that every ready node has applied, as known to the leader. After a few seconds, the addresses that were
//! released before this index can be assigned again.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::{Mutex, MutexGuard};

use crate::model::log_index::LogIndex;
use crate::model::object::Lease;
use crate::rt::{Instant, now};

/// Index that each peer has applied, and the recent history of the lowest index.
#[derive(Debug, Default)]
pub(crate) struct Watermark(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    /// Index that each peer has applied, by Raft id.
    applied: BTreeMap<u64, LogIndex>,
    /// Lowest index that the ready nodes had applied, with the time of the check, oldest first.
    history: VecDeque<(Instant, LogIndex)>,
    /// Leader and index of this member's latest report.
    reported: (u64, LogIndex),
}

impl Watermark {
    /// Records the index that a peer has applied.
    pub(crate) fn note(&self, raft_id: u64, index: LogIndex) {
        let mut known = self.lock();
        let applied = known.applied.entry(raft_id).or_default();
        *applied = index.max(*applied);
    }

    /// Returns the index that a peer has applied, if the peer has reported an index.
    pub(crate) fn applied(&self, raft_id: u64) -> Option<LogIndex> {
        self.lock().applied.get(&raft_id).copied()
    }

    /// Records the lowest index that the ready nodes have applied.
    pub(crate) fn note_lowest(&self, lowest: LogIndex) {
        let mut known = self.lock();
        let now = now();
        known.history.push_back((now, lowest));
        while known.history.get(1).is_some_and(|(at, _)| now - *at >= Lease::SETTLING) {
            known.history.pop_front();
        }
    }

    /// Returns the index that every ready node had applied some seconds ago, and still has. Returns 0 if the index is
    /// unknown.
    pub(crate) fn index(&self) -> LogIndex {
        let known = self.lock();
        let before = known
            .history
            .front()
            .filter(|(at, _)| now() - *at >= Lease::SETTLING)
            .map_or(LogIndex::ZERO, |(_, index)| *index);
        known.history.back().map_or(LogIndex::ZERO, |(_, index)| before.min(*index))
    }

    /// Forgets everything that this member has recorded as the leader.
    pub(crate) fn forget(&self) {
        let mut known = self.lock();
        known.history.clear();
        known.applied.clear();
    }

    /// Returns whether the leader still needs a report of this index.
    pub(crate) fn is_news(&self, leader: u64, index: LogIndex) -> bool {
        self.lock().reported != (leader, index)
    }

    /// Records that the leader has received a report of this index.
    pub(crate) fn note_reported(&self, leader: u64, index: LogIndex) {
        self.lock().reported = (leader, index);
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_settles_once_every_node_has_had_it_for_a_while() {
        let settled = Watermark::default();
        assert_eq!(settled.index(), LogIndex::ZERO);
        settled.note_lowest(LogIndex(10));
        assert_eq!(settled.index(), LogIndex::ZERO, "only just");
        let long_ago = now() - Lease::SETTLING;
        settled.lock().history = [(long_ago, LogIndex(10)), (now(), LogIndex(20))].into();
        assert_eq!(settled.index(), LogIndex(10));
        settled.note_lowest(LogIndex(7));
        assert_eq!(settled.index(), LogIndex(7), "a node came back that is behind");
        settled.forget();
        assert_eq!(settled.index(), LogIndex::ZERO);
    }
}

//! Recent changes for the watchers, kept in memory within limits. A watcher stores only the index of its latest change.
//! If the next change is no longer in memory, the watcher must start again with all objects.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use pontoon_proto::v1;
use prost::Message;
use thiserror::Error;

use crate::model::apply::ObjectKey;
use crate::model::id::NetworkId;
use crate::model::log_index::LogIndex;
use crate::model::state::State;
use crate::model::time::Timestamp;

/// Maximum bytes of kept changes. The latest change is kept regardless of size.
const MAX_BYTES: usize = 4 << 20;
/// Approximate size of a change without its object, in bytes, with the allocator's share.
const CHANGE_BYTES: usize = 128;

/// Object after a change. The object is encoded, because a decoded object with many short texts is ten times as large.
#[derive(Debug, Clone, PartialEq)]
pub struct KeptObject {
    /// Network of an endpoint.
    pub(crate) network: Option<NetworkId>,
    bytes: Box<[u8]>,
}

impl KeptObject {
    fn of(object: &v1::Object) -> Self {
        Self { network: network_of_endpoint(object), bytes: object.encode_to_vec().into() }
    }

    /// Returns the object.
    pub fn decode(&self) -> v1::Object {
        v1::Object::decode(&*self.bytes).expect("this process has encoded the object")
    }
}

/// Returns the network of an object that is an endpoint.
fn network_of_endpoint(object: &v1::Object) -> Option<NetworkId> {
    match &object.object {
        Some(v1::object::Object::Endpoint(endpoint)) => Some(NetworkId(endpoint.network)),
        _ => None,
    }
}

/// Changes of one applied batch of log entries.
#[derive(Debug, Clone, PartialEq)]
pub struct Changes {
    /// Index of the last entry.
    pub index: LogIndex,
    /// Time of the last entry.
    pub time: Timestamp,
    /// Changed objects at this index, without duplicates. `None`: the object was deleted.
    pub objects: Vec<(ObjectKey, Option<KeptObject>)>,
}

/// Error for a watcher that needs changes that are no longer in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("the changes after index {wanted} are no longer available: the oldest available change follows index {oldest}")]
pub struct Compacted {
    /// Requested index.
    pub wanted: LogIndex,
    /// Oldest index from which a watcher can continue.
    pub oldest: LogIndex,
}

/// Recent changes.
#[derive(Debug)]
pub(crate) struct ChangeLog {
    /// Oldest index from which a watcher can continue.
    oldest: LogIndex,
    /// Index of the last applied entry.
    latest: LogIndex,
    entries: VecDeque<Arc<Changes>>,
    bytes: usize,
    max_bytes: usize,
}

impl ChangeLog {
    /// Creates an empty change log for the changes after an index.
    pub(crate) fn new(index: LogIndex) -> Self {
        Self::bounded(index, MAX_BYTES)
    }

    fn bounded(index: LogIndex, max_bytes: usize) -> Self {
        Self { oldest: index, latest: index, entries: VecDeque::new(), bytes: 0, max_bytes }
    }

    /// Adds the changes up to the state's index.
    pub(crate) fn add(&mut self, state: &State, changes: &BTreeSet<ObjectKey>) {
        self.latest = state.applied_index;
        let watched = changes.iter().filter(|change| !matches!(change, ObjectKey::Answer(..)));
        let mut objects: Vec<_> =
            watched.map(|change| (*change, state.watched(change).as_ref().map(KeptObject::of))).collect();
        objects.shrink_to_fit();
        if objects.is_empty() {
            return;
        }
        let changes = Arc::new(Changes { index: self.latest, time: state.clock, objects });
        self.bytes += size(&changes);
        self.entries.push_back(changes);
        while self.bytes > self.max_bytes && self.entries.len() > 1 {
            let Some(oldest) = self.entries.pop_front() else { return };
            self.bytes -= size(&oldest);
            self.oldest = oldest.index;
        }
    }

    /// Returns the size of the kept changes, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Removes all changes. Called when another state has replaced the state.
    pub(crate) fn restart(&mut self, index: LogIndex) {
        *self = Self::bounded(index, self.max_bytes);
    }

    /// Returns up to `most` changes after an index. Also returns the index from which the watcher continues.
    pub(crate) fn after(&self, index: LogIndex, most: usize) -> Result<(Vec<Arc<Changes>>, LogIndex), Compacted> {
        if index < self.oldest {
            return Err(Compacted { wanted: index, oldest: self.oldest });
        }
        let first = self.entries.partition_point(|changes| changes.index <= index);
        let next: Vec<_> = self.entries.iter().skip(first).take(most).cloned().collect();
        let is_all = first + next.len() == self.entries.len();
        let reached = if is_all { self.latest } else { next.last().map_or(index, |changes| changes.index) };
        Ok((next, reached.max(index)))
    }
}

fn size(changes: &Changes) -> usize {
    let object = |object: &Option<KeptObject>| CHANGE_BYTES + object.as_ref().map_or(0, |object| object.bytes.len());
    changes.objects.iter().map(|(_, changed)| object(changed)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::id::{EndpointId, NodeId};

    /// Returns an empty state.
    fn at(index: u64) -> State {
        let mut state = State::empty();
        state.applied_index = LogIndex(index);
        state
    }

    /// Returns a change log with one deleted endpoint for each index.
    fn change_log(max_bytes: usize, indexes: std::ops::RangeInclusive<u64>) -> ChangeLog {
        let mut change_log = ChangeLog::bounded(LogIndex(indexes.start() - 1), max_bytes);
        for index in indexes {
            change_log.add(
                &at(index),
                &BTreeSet::from([ObjectKey::Endpoint(EndpointId(index)), ObjectKey::Answer(NodeId(1), index)]),
            );
        }
        change_log
    }

    fn indexes(change_log: &ChangeLog, after: u64, most: usize) -> Result<(Vec<u64>, u64), Compacted> {
        let (changes, reached) = change_log.after(LogIndex(after), most)?;
        assert!(changes.iter().all(|changes| changes.objects.len() == 1), "an answer is nobody's business");
        Ok((changes.iter().map(|changes| changes.index.0).collect(), reached.0))
    }

    #[test]
    fn changes_come_in_order_and_without_a_gap() {
        let change_log = change_log(MAX_BYTES, 11..=15);
        assert_eq!(indexes(&change_log, 10, 9), Ok((vec![11, 12, 13, 14, 15], 15)));
        assert_eq!(indexes(&change_log, 12, 2), Ok((vec![13, 14], 14)));
        assert_eq!(indexes(&change_log, 15, 9), Ok((vec![], 15)));
        assert_eq!(indexes(&change_log, 99, 9), Ok((vec![], 99)), "this copy lags behind");
        assert_eq!(indexes(&change_log, 9, 9), Err(Compacted { wanted: LogIndex(9), oldest: LogIndex(10) }));
    }

    #[test]
    fn entries_that_change_nothing_are_progress() {
        let mut change_log = change_log(MAX_BYTES, 1..=2);
        change_log.add(&at(7), &BTreeSet::from([ObjectKey::Answer(NodeId(1), 1)]));
        assert_eq!(indexes(&change_log, 1, 9), Ok((vec![2], 7)));
        assert_eq!(indexes(&change_log, 0, 1), Ok((vec![1], 1)), "there is more");
    }

    #[test]
    fn the_change_log_has_a_size_limit() {
        let change_log = change_log(3 * CHANGE_BYTES, 1..=10);
        assert_eq!(indexes(&change_log, 7, 9), Ok((vec![8, 9, 10], 10)));
        assert_eq!(indexes(&change_log, 6, 9), Err(Compacted { wanted: LogIndex(6), oldest: LogIndex(7) }));
        let change_log = self::change_log(1, 1..=3);
        assert_eq!(indexes(&change_log, 2, 9), Ok((vec![3], 3)), "the latest is kept whatever its size");
    }

    #[test]
    fn a_state_that_was_replaced_has_no_past() {
        let mut change_log = change_log(MAX_BYTES, 1..=3);
        change_log.restart(LogIndex(50));
        assert_eq!(indexes(&change_log, 3, 9), Err(Compacted { wanted: LogIndex(3), oldest: LogIndex(50) }));
        assert_eq!(indexes(&change_log, 50, 9), Ok((vec![], 50)));
    }
}

//! Changes of the state that sled does not have yet, and the hash of the state.

use std::collections::HashMap;
use std::mem::take;

use foldhash::fast::FixedState;
use pontoon_proto::v1;

use super::state::{StateBatch, StateMeta};
use crate::codec::object_hash;
use crate::model::apply::ObjectKey;
use crate::model::hash::StateHash;
use crate::model::state::State;

/// Map with an entry for each object. Every write looks up about five objects. The
/// fixed seed gives the rows of a batch the same order in each run of the simulation.
type ByObject<V> = HashMap<ObjectKey, V, FixedState>;

/// Collector of changes. An object that changes many times is written once.
#[derive(Debug, Default)]
pub(crate) struct DirtySet {
    /// Hash of each object of the state.
    hashes: ByObject<StateHash>,
    /// Sum of `hashes`.
    hash: StateHash,
    /// Changed objects. The value is true if sled has an earlier version of the object.
    changed: ByObject<bool>,
    /// True if the next batch must replace all objects.
    is_whole: bool,
}

impl DirtySet {
    /// Begins with a state that sled has.
    pub(crate) fn none(state: &State) -> Self {
        let mut unwritten = Self::default();
        unwritten.hash_all(state);
        unwritten
    }

    /// Begins with a state that replaces the state in sled.
    pub(crate) fn all(state: &State) -> Self {
        Self { is_whole: true, ..Self::none(state) }
    }

    /// Returns [`State::hash`] of the latest recorded state.
    pub(crate) fn hash(&self) -> StateHash {
        self.hash
    }

    /// Returns whether sled has all objects of the latest recorded state.
    pub(crate) fn is_empty(&self) -> bool {
        self.changed.is_empty() && !self.is_whole
    }

    /// Records the changes that have led to a state.
    pub(crate) fn record(&mut self, state: &State, changes: impl IntoIterator<Item = ObjectKey>) {
        let mut has_new_settings = false;
        for change in changes {
            has_new_settings |= change == ObjectKey::Cluster;
            let existed = self.hash_one(state, change);
            if !*self.changed.entry(change).or_insert(existed) && !self.hashes.contains_key(&change) {
                self.changed.remove(&change);
            }
        }
        if has_new_settings {
            // A new feature level can change the hash of every object.
            self.hash_all(state);
        }
    }

    /// Returns the batch that brings sled to the latest recorded state, and forgets the changes. With `whole`, the batch
    /// has all objects.
    pub(crate) fn take(&mut self, state: &State, applied: v1::SnapshotHeader, whole: bool) -> StateBatch {
        let (changed, is_whole) = (take(&mut self.changed), take(&mut self.is_whole) || whole);
        let row = |change: ObjectKey| (change.key(), state.object_bytes(&change));
        let rows = if is_whole { state.objects().map(row).collect() } else { changed.into_keys().map(row).collect() };
        StateBatch { rows, is_whole, meta: StateMeta { applied, clock: state.clock, hash: self.hash } }
    }

    fn hash_all(&mut self, state: &State) {
        for object in state.objects() {
            self.hash_one(state, object);
        }
    }

    /// Updates the hash of an object. Returns whether the object had a hash before.
    fn hash_one(&mut self, state: &State, object: ObjectKey) -> bool {
        let old = match state.object_bytes(&object) {
            Some(bytes) => {
                let hash = object_hash(&object.key(), &bytes, state.hashes_texts());
                self.hash += hash;
                self.hashes.insert(object, hash)
            }
            None => self.hashes.remove(&object),
        };
        self.hash -= old.unwrap_or_default();
        old.is_some()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Each step sets or deletes an object, and may write a batch.
        #[test]
        fn batches_have_each_change_that_sled_lacks(steps in prop::collection::vec((0..3_usize, any::<bool>()), 1..20)) {
            let (mut state, mut stored) = (State::empty(), None);
            let mut unwritten = DirtySet::none(&state);
            for (length, writes) in steps {
                state.sealed_key = vec![7; length];
                unwritten.record(&state, [ObjectKey::SealedKey]);
                prop_assert_eq!(unwritten.hash(), state.hash());
                if writes {
                    for (_, row) in unwritten.take(&state, Default::default(), false).rows {
                        prop_assert!(row.is_some() || stored.is_some(), "removal of an object that sled never had");
                        stored = row;
                    }
                    prop_assert_eq!(&stored, &state.object_bytes(&ObjectKey::SealedKey));
                }
            }
        }
    }
}

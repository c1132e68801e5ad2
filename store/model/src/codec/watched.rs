//! Objects as sent to watchers.

use std::collections::BTreeSet;

use pontoon_proto::v1;

use super::error::{CodecError, FieldError, Invalid};
use crate::log_index::LogIndex;
use crate::state::{ObjectKey, State, WatchedObject};
use crate::time::Timestamp;

/// Converts the key of a watched object.
fn named(key: v1::ObjectKey) -> Result<ObjectKey, CodecError> {
    let unknown = Invalid::new(key.kind, "a kind of objects that this version knows");
    ObjectKey::of_watched(key)?.ok_or_else(|| unknown.at("object_key", "kind"))
}

impl State {
    /// Builds the state from a complete set of watched objects.
    ///
    /// # Errors
    ///
    /// This version cannot read an object.
    pub fn of_watched(objects: Vec<v1::Object>, index: LogIndex, time: Timestamp) -> Result<Self, CodecError> {
        let mut state = Self::empty();
        let put = objects.into_iter().map(WatchedObject::try_from).collect::<Result<_, _>>()?;
        state.observe(index, time, put, []);
        Ok(state)
    }

    /// Applies watched changes to the state. An error leaves the state unchanged.
    ///
    /// # Errors
    ///
    /// This version cannot read an object.
    pub fn take_watched(&mut self, changes: v1::WatchChanges) -> Result<BTreeSet<ObjectKey>, CodecError> {
        let put = changes.put.into_iter().map(WatchedObject::try_from).collect::<Result<_, _>>()?;
        let deleted = changes.deleted.into_iter().map(named).collect::<Result<Vec<_>, _>>()?;
        Ok(self.observe(LogIndex(changes.index), Timestamp(changes.time_ms), put, deleted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Command;
    use crate::tests::World;

    /// Returns the state without answers, which watchers never get.
    fn without_answers(state: &State) -> State {
        let mut state = state.clone();
        state.sessions.clear();
        state
    }

    #[test]
    fn an_observer_has_what_the_members_have() {
        let (mut world, network) = World::with_network();
        let objects = |state: &State| state.objects().filter_map(|key| state.watched(&key)).collect();
        let mut copy = State::of_watched(objects(&world.state), LogIndex(world.index), world.state.clock).unwrap();
        assert_eq!(copy, without_answers(&world.state));
        let endpoint = world.endpoint(world.container(&network, 1, "c1"));
        let steps: [&dyn Fn(&mut World); 4] = [
            &|world| drop(world.endpoint(world.container(&network, 2, "c2"))),
            &|world| world.remove(&endpoint),
            &|world| drop(world.ok(Command::RemoveNode { node: world.node(2).id, force: true })),
            &|world| drop(world.ok(Command::RemoveNetwork { network: network.id })),
        ];
        let take = |copy: &mut State, state: &State| {
            let keys: BTreeSet<ObjectKey> = state.objects().chain(copy.objects()).collect();
            let keys = keys.into_iter().filter(|key| key.watched().is_some());
            let (put, deleted): (Vec<_>, Vec<_>) = keys.partition(|key| state.watched(key).is_some());
            let changes = v1::WatchChanges {
                index: state.applied_index.0,
                time_ms: state.clock.0,
                put: put.iter().filter_map(|key| state.watched(key)).collect(),
                deleted: deleted.iter().filter_map(ObjectKey::watched).collect(),
                ..v1::WatchChanges::default()
            };
            copy.take_watched(changes).unwrap();
        };
        for step in steps {
            step(&mut world);
            take(&mut copy, &world.state);
            assert_eq!(copy, without_answers(&world.state));
        }
    }

    #[test]
    fn unknown_object_kinds_do_not_change_the_state() {
        let (world, _) = World::with_network();
        let mut copy = world.state.clone();
        for changes in [
            v1::WatchChanges { index: 99, put: vec![v1::Object::default()], ..Default::default() },
            v1::WatchChanges {
                index: 99,
                deleted: vec![v1::ObjectKey { kind: 99, ..Default::default() }],
                ..Default::default()
            },
        ] {
            assert!(copy.take_watched(changes).is_err());
            assert_eq!(copy, world.state);
        }
    }
}

//! Changes for one observer. An observer receives only the objects that concern the endpoints of its node. Several
//! changes are combined: the observer receives the latest version of each changed object.

use std::collections::BTreeSet;
use std::time::Duration;

use pontoon_proto::v1;
use pontoon_proto::v1::watch_response::Event;
use prometheus_client::metrics::counter::Counter;
use prost::Message;

use super::{EventSource, PART_BYTES, WatchError, WatchPosition, Watching, check, snapshot};
use crate::model::apply::ObjectKey;
use crate::model::id::{NetworkId, NodeId};
use crate::model::log_index::LogIndex;
use crate::model::state::State;
use crate::rt::{now, sleep_until, timeout, watch};
use crate::store::Store;

/// Delay after irrelevant changes, for each stream of this member. Most changes are irrelevant for most nodes. The member
/// therefore sends about 200 messages a second for such changes, however many observers follow the member.
const CALM_TIME: Duration = Duration::from_millis(5);
/// Maximum delay after irrelevant changes. Released addresses cool until every node has reported the release.
const MAX_CALM_TIME: Duration = Duration::from_secs(1);

/// Interval of progress events while nothing changes. At the same interval, this member checks its contact to the
/// leader.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Source of events for an observer.
#[derive(Debug)]
pub(crate) struct ObserverEvents {
    place: WatchPosition,
    node: NodeId,
    /// Networks on which the node had endpoints at the current index.
    networks: BTreeSet<NetworkId>,
    /// Index that the observer waits for.
    awaited: watch::Receiver<LogIndex>,
    /// True if the observer reports the index that it waits for. Version 0.2.0 does not.
    requests_progress: bool,
}

impl ObserverEvents {
    /// Starts to follow the objects that concern a node.
    ///
    /// # Errors
    ///
    /// The request is invalid, the requested index is compacted or not written yet, the node was removed, or there is
    /// no memory for another snapshot.
    pub(crate) async fn follow(
        store: Store,
        watching: Watching,
        node: NodeId,
        request: v1::FollowRequest,
    ) -> Result<Self, WatchError> {
        let from_index = LogIndex(request.from_index);
        check(&store, &request.cluster_id, from_index).await?;
        let (networks, index, whole) = if from_index > LogIndex::ZERO {
            let networks = request.networks.into_iter().map(NetworkId).collect();
            (networks, from_index, None)
        } else {
            let turn = store
                .jobs
                .lifecycle
                .ending()
                .run_until_cancelled(watching.backlog.turn())
                .await
                .ok_or(WatchError::Ended)??;
            let state = store.state();
            let networks = state.networks_of_node(node);
            let whole = turn.keep(snapshot(&state, |object| state.concerns(object, node, &networks)));
            (networks, state.applied_index, Some(whole))
        };
        let awaited = watching.awaited.subscribe(&store.state(), node);
        let place = WatchPosition::new(store, index, whole, watching);
        let mut following = Self { place, node, networks, awaited, requests_progress: request.hastens };
        // For a compacted index, this call fails, and not only the stream. The progress event tells the observer that
        // its copy of the state is complete.
        following.advance()?;
        following.place.ready.push_back(following.place.progress());
        Ok(following)
    }

    /// Advances to the latest index, and adds the relevant changes to `ready`. Returns whether there were new entries.
    fn advance(&mut self) -> Result<bool, WatchError> {
        let store = self.place.store.clone();
        let state = store.state();
        let (changes, reached) = self.place.changes(usize::MAX)?;
        if !state.nodes.contains_key(&self.node) {
            // The node was removed, and learns of the removal with its next request.
            return Err(WatchError::Ended);
        }
        if reached <= self.place.index {
            return Ok(false);
        }
        let networks = state.networks_of_node(self.node);
        let changed = changes.iter().flat_map(|changes| changes.objects.iter().map(|(object, _)| *object));
        let new = networks.difference(&self.networks).flat_map(|network| state.objects_of_network(*network));
        let objects: BTreeSet<ObjectKey> = changed.chain(new).collect();
        self.place.ready.extend(parts(&state, self.node, &networks, objects));
        (self.networks, self.place.index) = (networks, reached);
        Ok(true)
    }

    /// Collects new changes. Returns after the delay for irrelevant changes, or when the observer needs a change.
    async fn collect(&mut self) -> Result<(), WatchError> {
        let streams =
            if self.requests_progress { u32::try_from(self.place.watching.now.get()).unwrap_or(1) } else { 1 };
        let (due, mut checked) = (now() + MAX_CALM_TIME.min(CALM_TIME * streams), self.place.index);
        loop {
            self.place.applied.borrow_and_update();
            let awaited = *self.awaited.borrow_and_update();
            // `advance` reports and counts the error.
            let Ok((changes, reached)) = self.place.store.changes_after(checked, usize::MAX) else { return Ok(()) };
            let is_needed = {
                let state = self.place.store.state();
                let mut objects = changes.iter().flat_map(|changes| &changes.objects);
                objects.any(|(object, _)| is_urgent(&state, object, self.node, &self.networks))
            };
            if is_needed || (self.place.index < awaited && awaited <= reached) {
                return Ok(());
            }
            checked = reached;
            tokio::select! {
                biased;
                () = sleep_until(due) => return Ok(()),
                changed = self.place.applied.changed() => changed.map_err(|_| WatchError::Ended)?,
                changed = self.awaited.changed() => changed.map_err(|_| WatchError::Ended)?,
            }
        }
    }
}

impl EventSource for ObserverEvents {
    async fn next(&mut self) -> Result<Event, WatchError> {
        let ending = self.place.store.jobs.lifecycle.ending();
        loop {
            if let Some(event) = self.place.take_ready()? {
                return Ok(event);
            }
            let applied = *self.place.applied.borrow_and_update();
            if applied > self.place.index {
                ending.run_until_cancelled(self.collect()).await.ok_or(WatchError::Ended)??;
                if self.advance()? {
                    return Ok(self.place.ready.pop_front().unwrap_or_else(|| self.place.progress()));
                }
                continue;
            }
            match ending.run_until_cancelled(timeout(PROGRESS_INTERVAL, self.place.applied.changed())).await {
                Some(Ok(Ok(()))) => {}
                // This member has lost contact to the leader. The observer must continue at another member, which may
                // know newer changes.
                Some(Err(_)) if !self.place.store.is_connected() => return Err(WatchError::Ended),
                Some(Err(_)) => return Ok(self.place.progress()),
                Some(Ok(Err(_))) | None => return Err(WatchError::Ended),
            }
        }
    }

    fn sent(&self) -> &Counter {
        &self.place.watching.sent
    }
}

/// Returns whether a node needs a change at once. The network of a removed endpoint is unknown, but the endpoint's leases
/// change in the same entry.
fn is_urgent(state: &State, object: &ObjectKey, node: NodeId, networks: &BTreeSet<NetworkId>) -> bool {
    let is_removed_endpoint = matches!(object, ObjectKey::Endpoint(id) if !state.endpoints.contains_key(id));
    !is_removed_endpoint && state.affects(object, node, networks)
}

/// Returns the relevant objects for a node, in parts of limited size.
fn parts(state: &State, node: NodeId, networks: &BTreeSet<NetworkId>, objects: BTreeSet<ObjectKey>) -> Vec<Event> {
    let (index, time_ms) = (state.applied_index, state.clock.0);
    let part = || v1::WatchChanges { index: index.0, time_ms, ..v1::WatchChanges::default() };
    let (mut parts, mut current, mut bytes) = (Vec::new(), part(), 0);
    for object in objects {
        let Some(key) = object.watched() else { continue };
        match state.watched(&object).filter(|_| state.concerns(&object, node, networks)) {
            Some(found) => {
                bytes += found.encoded_len();
                current.put.push(found);
            }
            None if may_have(state, &object, node, networks) => current.deleted.push(key),
            None => {}
        }
        if bytes >= PART_BYTES {
            current.more = true;
            parts.push(Event::Changes(std::mem::replace(&mut current, part())));
            bytes = 0;
        }
    }
    if !parts.is_empty() || !current.put.is_empty() || !current.deleted.is_empty() {
        parts.push(Event::Changes(current));
    }
    parts
}

/// Returns whether a node may still have a copy of an object that was deleted or no longer concerns the node. A lease
/// no longer concerns a node after a change of the lease's owner. A node that leaves a network removes the network's
/// objects itself.
fn may_have(state: &State, object: &ObjectKey, node: NodeId, networks: &BTreeSet<NetworkId>) -> bool {
    matches!(object, ObjectKey::Lease(..)) || state.watched(object).is_none() && state.concerns(object, node, networks)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::command::Command;
    use crate::model::fixtures::world::{World, named};
    use crate::model::object::Network;

    /// Observer on the second node of `World`, and its state.
    struct Follower {
        copy: State,
        networks: BTreeSet<NetworkId>,
    }

    fn node(world: &World) -> NodeId {
        world.node(2).id
    }

    /// Returns the part of the state that is relevant for the node.
    fn concerning(world: &World) -> State {
        let (state, node) = (&world.state, node(world));
        let networks = state.networks_of_node(node);
        let objects = state.objects().filter(|object| state.concerns(object, node, &networks));
        let objects = objects.filter_map(|object| state.watched(&object)).collect();
        State::of_watched(objects, state.applied_index, state.clock).unwrap()
    }

    impl Follower {
        fn new(world: &World) -> Self {
            Self { copy: concerning(world), networks: world.state.networks_of_node(node(world)) }
        }

        fn take(&mut self, world: &World, changed: BTreeSet<ObjectKey>) -> usize {
            let networks = world.state.networks_of_node(node(world));
            let new = networks.difference(&self.networks).flat_map(|network| world.state.objects_of_network(*network));
            let objects = changed.into_iter().chain(new).collect();
            let mut sent = 0;
            for event in parts(&world.state, node(world), &networks, objects) {
                let Event::Changes(changes) = event else { panic!("{event:?}") };
                sent += changes.put.len() + changes.deleted.len();
                self.copy.take_watched(changes).unwrap();
            }
            let left = self.networks.difference(&networks).copied().collect();
            self.copy.forget(node(world), &left);
            self.copy.pass(world.state.applied_index, world.state.clock);
            self.networks = networks;
            assert_eq!(self.copy, concerning(world));
            sent
        }
    }

    fn step(world: &mut World, follower: &mut Follower, command: Command) -> usize {
        let applied = world.apply(command);
        applied.result.expect("accepted");
        follower.take(world, applied.changes.into_iter().collect())
    }

    #[test]
    fn only_changes_on_the_networks_of_a_node_are_urgent() {
        let (mut world, web) = World::with_network();
        let other: Network = world.network(named("other"));
        let urges = |world: &mut World, command| {
            let (node, networks) = (node(world), world.state.networks_of_node(node(world)));
            world.apply(command).changes.iter().any(|object| is_urgent(&world.state, object, node, &networks))
        };
        let cases =
            [(&web, 1, "far", false), (&web, 2, "own", true), (&web, 3, "near", true), (&other, 3, "away", false)];
        for (network, host, name, expected) in cases {
            let command = Command::CreateEndpoint(world.container(network, host, name));
            assert_eq!(urges(&mut world, command), expected, "creation of {name}");
        }
        for (name, expected) in [("away", false), ("near", true), ("own", true), ("far", false)] {
            let found = world.state.endpoints.values().find(|endpoint| endpoint.name == name).unwrap();
            let command = Command::RemoveEndpoint { endpoint: found.id, epoch: found.epoch };
            assert_eq!(urges(&mut world, command), expected, "removal of {name}");
        }
    }

    #[test]
    fn a_node_is_sent_what_concerns_it_and_no_more() {
        let (mut world, web) = World::with_network();
        let other: Network = world.network(named("other"));
        let mut follower = Follower::new(&world);
        let create = |world: &World, network: &Network, n: u8, name: &str| {
            Command::CreateEndpoint(world.container(network, n, name))
        };
        let command = create(&world, &web, 1, "far");
        assert_eq!(
            step(&mut world, &mut follower, command),
            1,
            "another node's, on a network that it is not on: a lease's key"
        );
        let command = create(&world, &web, 2, "own");
        assert!(step(&mut world, &mut follower, command) >= 4, "its own, and what was there before");
        let command = create(&world, &web, 3, "near");
        assert_eq!(step(&mut world, &mut follower, command), 2, "an endpoint and its lease");
        let command = create(&world, &other, 3, "away");
        assert_eq!(step(&mut world, &mut follower, command), 1);
        let own = world.state.endpoints.values().find(|endpoint| endpoint.name == "own").unwrap().clone();
        step(&mut world, &mut follower, Command::RemoveEndpoint { endpoint: own.id, epoch: own.epoch });
        assert!(follower.copy.endpoints.is_empty(), "{:?}", follower.copy.endpoints);
        let near = world.state.endpoints.values().find(|endpoint| endpoint.name == "near").unwrap().clone();
        step(&mut world, &mut follower, Command::RemoveEndpoint { endpoint: near.id, epoch: near.epoch });
        // Another endpoint gets the node's former address.
        world.now += Duration::from_secs(120);
        let command = create(&world, &web, 1, "heir");
        step(&mut world, &mut follower, command);
    }
}

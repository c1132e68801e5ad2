//! Watch API: streams of changes of the cluster's objects. For each watcher, the daemon keeps only an index and a
//! filter. The changes are read from the shared log when the watcher is ready. A watcher that falls too far behind must
//! start again.
//!
//! The initial snapshot for a watcher stays in memory until the watcher has read all of it. [`backlog`] limits this
//! memory.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use futures::stream::unfold;
use pontoon_proto::v1::watch_response::Event;
use pontoon_proto::v1::{self, ObjectKind};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prost::Message;
use tokio_util::sync::CancellationToken;

use crate::change_log::Changes;
use crate::model::apply::ObjectKey;
use crate::model::id::NetworkId;
use crate::model::log_index::LogIndex;
use crate::model::state::State;
use crate::rt::{timeout, watch};
use crate::store::Store;
pub use error::{WatchError, WatchReason};
pub use remote::RemoteWatch;

mod awaited;
mod backlog;
mod error;
mod observer_stream;
mod remote;

pub(crate) use self::observer_stream::ObserverEvents;
use awaited::Awaited;
use backlog::{Backlog, BufferedSnapshot};

/// Maximum bytes of objects in one part of a snapshot. Each idle watcher costs one part in memory, plus the data that
/// its connection has buffered: up to 400 KB in hyper.
const PART_BYTES: usize = 64 << 10;
/// Number of changes searched at once for the first match.
const SEARCH_BATCH: usize = 16;
/// Interval of progress events while nothing changes.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout for finding the end of the log.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Metrics of the watchers. Clones share the counters.
#[derive(Debug, Default, Clone)]
pub struct Watching {
    /// Current number of watchers.
    pub now: Gauge,
    /// Number of events sent.
    pub sent: Counter,
    /// Number of watchers forced to start again.
    pub compacted: Counter,
    /// Snapshots still to be sent.
    pub(crate) backlog: Backlog,
    /// Indexes that observers wait for.
    pub(crate) awaited: Awaited,
}

/// Filter of a watcher.
#[derive(Debug, Default)]
struct Interest {
    /// Wanted networks. Empty: all.
    networks: BTreeSet<NetworkId>,
    /// Wanted kinds. Empty: all.
    kinds: BTreeSet<i32>,
}

impl Interest {
    fn of(state: &State, request: &v1::WatchRequest) -> Result<Self, WatchError> {
        let find = |wanted: &String| {
            let found = state.find_network(wanted).map(|network| network.id);
            found.ok_or_else(|| WatchError::UnknownNetwork { name: wanted.clone() })
        };
        let networks = request.networks.iter().map(find).collect::<Result<_, _>>()?;
        let unknown =
            |kind: &&i32| !matches!(ObjectKind::try_from(**kind), Ok(kind) if kind != ObjectKind::Unspecified);
        if let Some(kind) = request.kinds.iter().find(unknown) {
            return Err(WatchError::UnknownKind { kind: *kind });
        }
        Ok(Self { networks, kinds: request.kinds.iter().copied().collect() })
    }

    /// Returns whether the watcher wants an object of a state.
    fn takes_from(&self, state: &State, object: &ObjectKey) -> bool {
        let network = match object {
            ObjectKey::Endpoint(id) => state.endpoints.get(id).map(|endpoint| endpoint.network),
            _ => None,
        };
        object.watched().is_some_and(|key| self.takes(object, &key, network))
    }

    /// Returns whether the watcher wants a change. The network of a deleted endpoint is unknown. The filter for
    /// networks applies only to objects whose network is known.
    fn takes(&self, change: &ObjectKey, key: &v1::ObjectKey, network_of_endpoint: Option<NetworkId>) -> bool {
        let network = network_of_endpoint.or(change.network());
        let is_meant = network.is_none_or(|id| self.networks.is_empty() || self.networks.contains(&id));
        is_meant && (self.kinds.is_empty() || self.kinds.contains(&key.kind))
    }
}

/// Position of a watcher, and its next events.
#[derive(Debug)]
struct WatchPosition {
    store: Store,
    /// Last index sent, or contained in `whole` or `ready`.
    index: LogIndex,
    /// Rest of the initial snapshot.
    whole: Option<BufferedSnapshot>,
    ready: VecDeque<Event>,
    applied: watch::Receiver<LogIndex>,
    watching: Watching,
}

impl WatchPosition {
    fn new(store: Store, index: LogIndex, whole: Option<BufferedSnapshot>, watching: Watching) -> Self {
        watching.now.inc();
        let applied = store.applied();
        Self { store, index, whole, ready: VecDeque::new(), applied, watching }
    }

    /// Returns the next ready event.
    fn take_ready(&mut self) -> Result<Option<Event>, WatchError> {
        if let Some(whole) = &self.whole {
            match whole.take() {
                Ok(Some(part)) => return Ok(Some(part)),
                Ok(None) => self.whole = None,
                Err(cut_off) => {
                    self.watching.compacted.inc();
                    return Err(cut_off);
                }
            }
        }
        Ok(self.ready.pop_front())
    }

    fn progress(&self) -> Event {
        Event::Progress(v1::WatchProgress { index: self.index.0, time_ms: self.store.state().clock.0 })
    }

    /// Returns up to `most` changes after the watcher's index, and the last index covered.
    fn changes(&self, most: usize) -> Result<(Vec<Arc<Changes>>, LogIndex), WatchError> {
        self.store.changes_after(self.index, most).map_err(|error| {
            self.watching.compacted.inc();
            error.into()
        })
    }
}

impl Drop for WatchPosition {
    fn drop(&mut self) {
        self.watching.now.dec();
    }
}

/// Source of events for one watcher.
pub(crate) trait EventSource: Sized + Send + 'static {
    /// Waits for the next event.
    ///
    /// # Errors
    ///
    /// The watcher is too far behind, or the daemon stops.
    fn next(&mut self) -> impl Future<Output = Result<Event, WatchError>> + Send;

    /// Returns the counter of sent events.
    fn sent(&self) -> &Counter;

    /// Returns the events as a stream. The stream ends after the first error.
    fn stream(self) -> impl Stream<Item = Result<v1::WatchResponse, WatchError>> + Send + 'static {
        unfold(Some(self), |following| async move {
            let mut following = following?;
            match following.next().await {
                Ok(event) => {
                    following.sent().inc();
                    Some((Ok(v1::WatchResponse { event: Some(event) }), Some(following)))
                }
                Err(error) => Some((Err(error), None)),
            }
        })
    }
}

/// Watcher with a filter.
#[derive(Debug)]
pub(crate) struct Watcher {
    place: WatchPosition,
    /// Tokens that end the watch when cancelled. The daemon stops only after all open requests have ended, so the watch
    /// must end first.
    ends: [CancellationToken; 2],
    interest: Interest,
}

impl Watcher {
    /// Follows a store until the store ends or `end` is cancelled.
    ///
    /// # Errors
    ///
    /// The request is invalid, or its index is compacted or not written yet.
    pub(crate) async fn follow(
        store: Store,
        end: CancellationToken,
        watching: Watching,
        request: v1::WatchRequest,
    ) -> Result<Self, WatchError> {
        let from_index = LogIndex(request.from_index);
        check(&store, &request.cluster_id, from_index).await?;
        let ends = [end, store.jobs.lifecycle.ending()];
        // Rejects an invalid request before waiting for the backlog.
        let interest = Interest::of(&store.state(), &request)?;
        let turn = if from_index == LogIndex::ZERO {
            let [first, second] = &ends;
            let turn = first.run_until_cancelled(second.run_until_cancelled(watching.backlog.turn())).await;
            Some(turn.flatten().ok_or(WatchError::Ended)??)
        } else {
            None
        };
        let (index, whole) = {
            let state = store.state();
            let whole = turn.map(|turn| turn.keep(snapshot(&state, |object| interest.takes_from(&state, object))));
            (if whole.is_some() { state.applied_index } else { from_index }, whole)
        };
        let watcher = Self { place: WatchPosition::new(store, index, whole, watching), ends, interest };
        // For a compacted index, this call fails, and not only the stream.
        watcher.place.changes(0)?;
        Ok(watcher)
    }
}

impl EventSource for Watcher {
    async fn next(&mut self) -> Result<Event, WatchError> {
        let place = &mut self.place;
        loop {
            if let Some(event) = place.take_ready()? {
                return Ok(event);
            }
            place.applied.borrow_and_update();
            let (changes, reached) = place.changes(SEARCH_BATCH)?;
            for changes in &changes {
                // The other changes stay in the shared log until the watcher asks for the next event.
                place.index = changes.index;
                if let Some(event) = wanted(changes, &self.interest) {
                    return Ok(event);
                }
            }
            place.index = reached;
            if changes.len() == SEARCH_BATCH {
                continue;
            }
            let changed = timeout(PROGRESS_INTERVAL, place.applied.changed());
            let [first, second] = &self.ends;
            match first.run_until_cancelled(second.run_until_cancelled(changed)).await.flatten() {
                Some(Ok(Ok(()))) => {}
                Some(Err(_)) => return Ok(place.progress()),
                Some(Ok(Err(_))) | None => return Err(WatchError::Ended),
            }
        }
    }

    fn sent(&self) -> &Counter {
        &self.place.watching.sent
    }
}

/// Checks the cluster and the index of a request.
async fn check(store: &Store, wanted: &str, from_index: LogIndex) -> Result<(), WatchError> {
    let own = store.cluster();
    if !wanted.is_empty() && wanted != own.to_string() {
        return Err(WatchError::OtherCluster { own, wanted: wanted.to_owned() });
    }
    let applied = store.applied();
    if from_index > *applied.borrow() {
        // The index may come from another node that has applied more entries. Wait until this node has caught up.
        store.read_barrier(READ_TIMEOUT).await?;
    }
    let known = *applied.borrow();
    if from_index > known {
        return Err(WatchError::Future { wanted: from_index, known });
    }
    Ok(())
}

/// Returns a snapshot of the wanted objects, in parts.
fn snapshot(state: &State, takes: impl Fn(&ObjectKey) -> bool) -> VecDeque<Event> {
    let index = state.applied_index;
    let part = || v1::WatchSnapshot { index: index.0, time_ms: state.clock.0, ..v1::WatchSnapshot::default() };
    let (mut parts, mut current, mut bytes) = (VecDeque::new(), part(), 0);
    for object in state.objects().filter(takes).filter_map(|change| state.watched(&change)) {
        bytes += object.encoded_len();
        current.objects.push(object);
        if bytes >= PART_BYTES {
            parts.push_back(Event::Snapshot(std::mem::replace(&mut current, part())));
            bytes = 0;
        }
    }
    current.last = true;
    parts.push_back(Event::Snapshot(current));
    parts
}

/// Returns the wanted part of some changes.
fn wanted(changes: &Changes, interest: &Interest) -> Option<Event> {
    let Changes { index, time, objects } = changes;
    let mut sent = v1::WatchChanges { index: index.0, time_ms: time.0, ..v1::WatchChanges::default() };
    for (change, object) in objects {
        let network = object.as_ref().and_then(|object| object.network);
        let Some(key) = change.watched().filter(|key| interest.takes(change, key, network)) else { continue };
        match object {
            Some(object) => sent.put.push(object.decode()),
            None => sent.deleted.push(key),
        }
    }
    (!sent.put.is_empty() || !sent.deleted.is_empty()).then_some(Event::Changes(sent))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::command::Command;
    use crate::model::fixtures::world::{World, named};
    use crate::model::id::EndpointId;
    use crate::model::time::Timestamp;

    fn small_state() -> State {
        let (mut world, network) = World::with_network();
        world.network(named("other"));
        world.ok(Command::CreateEndpoint(world.container(&network, 1, "c1")));
        world.state
    }

    fn interest(state: &State, networks: &[&str], kinds: &[ObjectKind]) -> Result<Interest, WatchError> {
        let networks = networks.iter().map(|&name| name.to_owned()).collect();
        let kinds = kinds.iter().map(|kind| i32::from(*kind)).collect();
        Interest::of(state, &v1::WatchRequest { networks, kinds, ..v1::WatchRequest::default() })
    }

    fn sent(state: &State, interest: &Interest) -> Vec<v1::Object> {
        let events = snapshot(state, |object| interest.takes_from(state, object));
        let objects = |event| match event {
            Event::Snapshot(part) => part.objects,
            other => panic!("{other:?}"),
        };
        events.into_iter().flat_map(objects).collect()
    }

    #[test]
    fn a_watcher_is_sent_what_it_asked_for() {
        let state = small_state();
        let all = sent(&state, &interest(&state, &[], &[]).unwrap());
        let watched = state.objects().filter(|change| change.watched().is_some()).count();
        assert_eq!(all.len(), watched);
        let network = state.network_named("web").unwrap();
        let of_network = |object: &v1::Object| match object.object.as_ref().unwrap() {
            v1::object::Object::Endpoint(endpoint) => endpoint.network == network.id.0,
            other => panic!("{other:?}"),
        };
        let some = sent(&state, &interest(&state, &[&network.name], &[ObjectKind::Endpoint]).unwrap());
        let expected = state.endpoints_of_network(network.id).count();
        assert!(expected > 0 && some.len() == expected && some.iter().all(of_network), "{some:?}");
    }

    #[test]
    fn a_deleted_object_is_reported_by_its_key() {
        let state = small_state();
        let interest = interest(&state, &["web"], &[ObjectKind::Endpoint]).unwrap();
        let objects = vec![(ObjectKey::Endpoint(EndpointId(99)), None), (ObjectKey::Cluster, None)];
        let Some(Event::Changes(changes)) =
            wanted(&Changes { index: LogIndex(7), time: Timestamp(1), objects }, &interest)
        else {
            panic!("nothing")
        };
        assert_eq!((changes.index, changes.put.len(), changes.deleted.len()), (7, 0, 1));
        assert_eq!((changes.deleted[0].id, changes.deleted[0].kind()), (99, ObjectKind::Endpoint));
        let others = Changes { index: LogIndex(8), time: Timestamp(1), objects: vec![(ObjectKey::Cluster, None)] };
        assert!(wanted(&others, &interest).is_none());
    }

    #[test]
    fn a_watch_error_names_the_unknown_network_or_kind() {
        let state = small_state();
        let error = interest(&state, &["nowhere"], &[]).unwrap_err();
        assert!(matches!(&error, WatchError::UnknownNetwork { name } if name == "nowhere"), "{error:?}");
        for kind in [99, 0] {
            let request = v1::WatchRequest { kinds: vec![kind], ..v1::WatchRequest::default() };
            let error = Interest::of(&state, &request).unwrap_err();
            assert!(matches!(error, WatchError::UnknownKind { kind: unknown } if unknown == kind), "{error:?}");
        }
    }
}

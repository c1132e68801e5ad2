//! Watches that an observer forwards from a member. The observer itself has only the objects that concern its own node.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use pontoon_proto::v1;
use pontoon_proto::v1::watch_response::Event;
use tokio_util::sync::CancellationToken;

use super::{EventSource, WatchError, WatchReason, Watcher, Watching};
use crate::model::id::NetworkId;
use crate::model::log_index::LogIndex;
use crate::model::state::State;
use crate::model::time::Timestamp;
use crate::raft::channel::{Channels, PeerClient};
use crate::rt::{now, sleep, timeout, timeout_at};
use crate::store::{EventAssembler, LocalNode, Store, candidates};

/// Delay before a retry.
const RETRY_DELAY: Duration = Duration::from_millis(25);

/// Time for a member to begin its answer, before the next member is asked.
const BEGIN_TIMEOUT: Duration = Duration::from_millis(500);

/// Stream of watch events. The stream ends after the first error.
pub type RemoteWatch = BoxStream<'static, Result<v1::WatchResponse, WatchError>>;

impl Store {
    /// Follows the cluster's objects until the store ends or `end` is cancelled. An observer forwards the events of a
    /// member.
    ///
    /// # Errors
    ///
    /// The request is invalid, or its index is compacted or not written yet.
    pub fn watch(
        &self,
        request: v1::WatchRequest,
        end: CancellationToken,
        watching: Watching,
    ) -> BoxFuture<'_, Result<RemoteWatch, WatchError>> {
        Box::pin(async move {
            if !self.observes() {
                return Ok(Watcher::follow(self.clone(), end, watching, request).await?.stream().boxed());
            }
            RemoteObjects::of(self).watch(request, end, self.jobs.lifecycle.ending()).await
        })
    }

    /// Asks a member for the number of containers on each network, at least as new as this node's state. `None`: the
    /// nearest member does not answer, or has an earlier version.
    pub async fn fetch_container_counts(&self) -> Option<BTreeMap<NetworkId, u64>> {
        RemoteObjects::of(self).container_counts().await
    }

    /// Fetches the objects that match a filter, at least as new as this node's state. `None`: no member sent the
    /// objects by the deadline.
    pub fn fetch(&self, filter: v1::WatchRequest, deadline: Duration) -> BoxFuture<'_, Option<State>> {
        Box::pin(async move { RemoteObjects::of(self).fetch(filter, deadline).await })
    }
}

/// Asks the members for objects that this node may lack.
struct RemoteObjects<'a> {
    local: &'a LocalNode,
    channels: &'a Channels,
}

impl<'a> RemoteObjects<'a> {
    fn of(store: &'a Store) -> Self {
        Self { local: &store.jobs.local, channels: &store.jobs.channels }
    }

    /// Forwards the events of the first member that accepts the watch, until `end` or `store_ending` is cancelled.
    async fn watch(
        &self,
        request: v1::WatchRequest,
        end: CancellationToken,
        store_ending: CancellationToken,
    ) -> Result<RemoteWatch, WatchError> {
        let mut failed = None;
        for member in candidates(self.local) {
            let Ok(client) = self.channels.watch(member.id, &member.peer) else { continue };
            match self.watch_at(member.id, client, request.clone()).await {
                Ok(events) => {
                    let ended = async move { end.run_until_cancelled(store_ending.cancelled()).await }.map(drop);
                    return Ok(events.take_until(ended.boxed()).boxed());
                }
                Err(error) if !error.is_of_one_node() => return Err(error),
                // A member that does not answer is less informative than a member that refuses the watch.
                Err(WatchError::Ended) => {}
                Err(error) => failed = Some(error),
            }
        }

        match failed {
            Some(error) => Err(error),
            None if store_ending.is_cancelled() => Err(WatchError::Ended),
            None => Err(WatchError::Remote {
                reason: WatchReason::NoQuorum,
                message: "no member answers this observer".to_owned(),
            }),
        }
    }

    async fn watch_at(
        &self,
        member: u64,
        mut client: PeerClient,
        request: v1::WatchRequest,
    ) -> Result<RemoteWatch, WatchError> {
        let answer = client.watch(self.channels.request(member, request)).await;
        self.channels.note(&answer);

        let events = answer.map_err(|status| WatchError::of(&status))?;
        Ok(events.into_inner().map(|event| event.map_err(|status| WatchError::of(&status))).boxed())
    }

    /// Asks the first candidate for the number of containers on each network.
    async fn container_counts(&self) -> Option<BTreeMap<NetworkId, u64>> {
        let member = candidates(self.local).into_iter().next()?;
        let request = v1::CountContainersRequest { index: self.local.applied_index().0 };
        let mut client = self.channels.peer(member.id, &member.peer).ok()?;
        let answer = timeout(BEGIN_TIMEOUT, client.count_containers(self.channels.request(member.id, request))).await;

        let counts = answer.ok()?.ok()?.into_inner().containers;
        Some(counts.into_iter().map(|(network, count)| (NetworkId(network), count)).collect())
    }

    /// Repeats the request until a member sends objects that are at least as new as this node's state.
    async fn fetch(&self, mut filter: v1::WatchRequest, deadline: Duration) -> Option<State> {
        let end = now() + deadline;
        let least = self.local.applied_index();

        let found = async {
            loop {
                if let Some(state) = self.fetch_once(&filter).await.filter(|state| state.applied_index >= least) {
                    return state;
                }
                // Members refuse a filter with a network that was removed meanwhile.
                if filter.networks.iter().any(|network| self.local.state().find_network(network).is_none()) {
                    filter.networks.clear();
                }
                sleep(RETRY_DELAY).await;
            }
        };
        timeout_at(end, found).await.ok()
    }

    async fn fetch_once(&self, filter: &v1::WatchRequest) -> Option<State> {
        for member in candidates(self.local) {
            // A slow watcher can block the connection for watchers. The connection for following changes stays free.
            let Ok(client) = self.channels.follow(member.id, &member.peer) else { continue };
            let events = timeout(BEGIN_TIMEOUT, self.watch_at(member.id, client, filter.clone())).await;
            if let Ok(Ok(events)) = events {
                return whole_of(events).await;
            }
        }
        None
    }
}

/// Returns the state from the first snapshot of a watch.
async fn whole_of(mut events: RemoteWatch) -> Option<State> {
    let mut assembler = EventAssembler::default();
    loop {
        let event = events.next().await?.ok()?.event?;
        if let Some(Event::Snapshot(all)) = assembler.whole(event) {
            return State::of_watched(all.objects, LogIndex(all.index), Timestamp(all.time_ms)).ok();
        }
    }
}

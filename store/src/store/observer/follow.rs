//! Observer: a node outside the Raft membership. An observer follows the cluster's objects at a member, keeps a durable
//! copy of the objects, and sends heartbeats.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use pontoon_proto::v1;
use pontoon_proto::v1::watch_response::Event;
use tokio::sync::Notify;
use tonic::Status;

use super::replica::{Replica, ReplicaError};
use crate::disk::marker;
use crate::disk::state::{StateDb, StateError};
use crate::model::id::RaftId;
use crate::model::log_index::LogIndex;
use crate::model::object::{Node, NodeState};
use crate::model::state::State;
use crate::raft::channel::Channels;
use crate::raft::convert;
use crate::raft::status::RaftStatus;
use crate::raft::types::{Membership, RaftPeer, StoredMembership};
use crate::rt::{self, Instant, sleep, timeout, watch};
use crate::status::{COMPACTED, reason_of};
use crate::store::health::{disk_space, stall};
use crate::store::open::when_free;
use crate::store::periodic::{Periodic, repeat};
use crate::store::{DiskLevel, OpenError, Part, Store, StoreOptions};
use crate::tasks::Task;

/// Interval between two heartbeats.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum delay before the observer tries the next member. The maximum is twice as long, so that the observers of a
/// lost member do not all reconnect at once.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Maximum time to wait for the leader's id before the observer follows a member. Observers avoid the leader, which has
/// other work to do.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which an awaited entry may arrive unasked. A member sends the entries that concern this node at once.
const PROGRESS_REQUEST_DELAY: Duration = Duration::from_millis(2);
/// Maximum number of nodes outside the known membership that the observer tries.
const MAX_OTHERS: usize = 7;
/// Maximum number of messages written to disk together.
const MAX_BATCH: usize = 256;

/// Data of a store that only an observer has.
pub(crate) struct Observing {
    copy: Arc<Replica>,
    /// Voters and leader, as reported by a member.
    status: watch::Sender<RaftStatus>,
    /// True once the observer has caught up with a member since the store was opened.
    in_step: watch::Sender<bool>,
    /// True if the data folder is a copy. The copy may be older than the state that this daemon used before.
    copied: AtomicBool,
    /// Triggers an early heartbeat if the known leader or membership seems outdated.
    ask: Notify,
    /// Raft id of the member that answered the latest heartbeat, and the time of the answer.
    answered: Mutex<Option<(u64, Instant)>>,
    /// Raft id and address of the member with the latest stream.
    followed: Mutex<Option<(u64, RaftPeer)>>,
}

impl Observing {
    pub(crate) fn status(&self) -> RaftStatus {
        self.status.subscribe().borrow().clone()
    }

    /// Returns whether a member that knows a leader answered a heartbeat within `time`.
    pub(crate) fn is_answered_within(&self, time: Duration) -> bool {
        self.answered.lock().is_some_and(|(_, at)| rt::now() - at <= time)
    }

    /// Returns the Raft id of the member that answered the latest heartbeat.
    fn answering(&self) -> Option<u64> {
        self.answered.lock().map(|(id, _)| id)
    }

    /// Waits until the known leader is another member than `leader`.
    pub(crate) async fn other_leader(&self, leader: u64) {
        // Cannot fail, because the caller has the sender.
        let _ = self.status.subscribe().wait_for(|status| status.leader != Some(leader)).await;
    }

    /// Waits until the reported status meets a condition. Returns false if no more reports can arrive.
    pub(crate) async fn wait_for_status(&self, is_so: impl Fn(&RaftStatus) -> bool) -> bool {
        self.status.subscribe().wait_for(is_so).await.is_ok()
    }

    /// Returns whether the data folder is a copy and has not caught up with a member yet.
    pub(crate) fn may_be_older(&self) -> bool {
        self.copied.load(Ordering::Relaxed)
    }

    /// Waits until the observer has caught up with a member.
    pub(crate) async fn in_step(&self) {
        let _ = self.in_step.subscribe().wait_for(|in_step| *in_step).await;
    }

    /// Triggers an early heartbeat, because the known leader or membership seems outdated.
    pub(crate) fn doubt(&self) {
        self.ask.notify_one();
    }

    pub(crate) fn take_status(&self, answer: v1::AttendResponse) -> Option<()> {
        let membership = match answer.membership.as_ref() {
            Some(membership) => {
                let log_id = answer.membership_log_id.as_ref();
                Some(Arc::new(convert::stored_membership_in(membership, log_id).ok()?))
            }
            None => None,
        };
        let committed = answer.committed.as_ref().map(convert::log_id_in).transpose().ok()?;
        self.status.send_modify(|status| {
            if answer.term < status.term {
                return;
            }
            status.term = answer.term;
            status.leader = (answer.leader != 0).then_some(answer.leader);
            status.committed = committed.max(status.committed);
            // A member that has just joined may not know any voter yet. With an empty membership, the observer would
            // have no member to ask.
            let knows = |new: &Arc<StoredMembership>| new.voter_ids().next().is_some();
            let is_newer = |new: &Arc<StoredMembership>| new.log_id() >= status.membership.log_id();
            if let Some(membership) = membership.filter(|new| knows(new) && is_newer(new)) {
                status.membership = membership;
            }
        });
        Some(())
    }
}

impl Store {
    /// Opens an observer's copy of the state, and starts to follow the cluster. `seed` is the state of a former member.
    /// The observer begins with `seed` if `seed` is newer than the copy.
    ///
    /// # Errors
    ///
    /// See [`OpenError`].
    pub fn observe(options: StoreOptions, seed: Option<State>) -> BoxFuture<'static, Result<Self, OpenError>> {
        Box::pin(async move {
            disk_space::prepare(&options).map_err(|error| OpenError::disk("data folder")(error.into()))?;
            let failed = |error: io::Error| OpenError::disk("data folder")(error.into());
            let copied = marker::is_copy(&options.dir).map_err(failed)?;
            if !copied {
                marker::mark(&options.dir);
            }
            let dir = options.dir.join("observed");
            let seed = seed.map(|seed| concerning(seed, &options));
            let (copy, shared, known) = when_free(move || {
                let opened = StateDb::open(&dir).map_err(|error| match error {
                    StateError::InUse { .. } => OpenError::InUse { dir: dir.clone() },
                    error => OpenError::disk("copy of the state")(error.into()),
                })?;
                Replica::new(opened, seed.clone()).map_err(|error| OpenError::disk("copy of the state")(error.into()))
            })
            .await?;
            let known = known.and_then(|(membership, id)| convert::stored_membership_in(&membership, id.as_ref()).ok());
            let membership = Arc::new(known.unwrap_or_else(|| guess(&options)));
            let observing = Observing {
                copy,
                status: watch::channel(RaftStatus { membership, ..RaftStatus::default() }).0,
                in_step: watch::channel(false).0,
                copied: AtomicBool::new(copied),
                ask: Notify::new(),
                answered: Mutex::default(),
                followed: Mutex::default(),
            };
            let channels = Channels::new(options.cluster, options.raft_id, options.key.clone());
            let store = Self::of(Part::Observer(observing), shared, channels, options);
            let tasks = &store.0.options.tasks;
            let follow =
                FollowTask { task: tasks.task("follow"), attempt: 0, candidates: Vec::new().into_iter(), anew: false };
            let heartbeats = HeartbeatTask { task: tasks.task("attend"), term: 0, tried: 0 };
            *store.0.tasks.lock().await = vec![
                repeat(&store, follow),
                repeat(&store, heartbeats),
                stall::spawn(&store),
                disk_space::spawn(&store),
            ];
            Ok(store)
        })
    }

    pub(crate) fn observing(&self) -> Option<&Observing> {
        match &self.0.part {
            Part::Observer(observing) => Some(observing),
            Part::Member(_) => None,
        }
    }

    /// Triggers an early heartbeat on an observer, because the known leader seems outdated.
    pub(crate) fn doubt_leader(&self) {
        if let Some(observing) = self.observing() {
            observing.doubt();
        }
    }

    /// Asks the followed member to report an index at once. Does nothing on a member.
    pub(crate) async fn request_progress(&self, index: LogIndex) {
        let Some(observing) = self.observing() else { return };
        sleep(PROGRESS_REQUEST_DELAY).await;
        let Some((member, peer)) = observing.followed.lock().clone() else { return };
        let Ok(mut client) = self.0.channels.peer(member, &peer) else { return };
        // After a failure, the member reports the index a little later.
        let _ = client.hasten(self.0.channels.request(member, v1::HastenRequest { index: index.0 })).await;
    }

    /// Returns the members in the order in which this observer tries them. The order differs between observers, but the
    /// leader is always last. Some other nodes follow, because the known membership may be outdated.
    pub(crate) fn candidates(&self) -> Vec<(u64, RaftPeer)> {
        let (leader, membership) = (self.leader(), self.membership());
        let me = self.id().0;
        // Exclude this node, also under an earlier Raft id.
        let own = self.key().public();
        let nodes = membership.nodes().filter(|(id, peer)| **id != me && peer.key != own);
        let mut members: Vec<(u64, RaftPeer)> = nodes.map(|(id, peer)| (*id, peer.clone())).collect();
        let place = |id: u64| (leader == Some(id), scattered(me, id));
        members.sort_by_key(|(id, _)| place(*id));
        // All known members may have got new Raft ids while this node was away.
        let known = |node: &Node| node.public_key == own || members.iter().any(|(id, _)| *id == node.raft_id.0);
        let state = self.state();
        let others = state.nodes.values().filter(|node| !known(node) && node.state != NodeState::Down);
        let mut others: Vec<&Node> = others.collect();
        others.sort_by_cached_key(|node| place(node.raft_id.0));
        let peer =
            |node: &Node| (node.raft_id.0, RaftPeer { address: node.advertise.to_string(), key: node.public_key });
        members.extend(others.into_iter().take(MAX_OTHERS).map(peer));
        members
    }

    /// Follows a member until the connection ends or fails, or until the member retires. A retired member keeps the
    /// connection for some seconds, but gets no more entries.
    async fn follow_at(
        &self,
        observing: &Observing,
        member: u64,
        peer: &RaftPeer,
        anew: bool,
    ) -> Result<(), FollowError> {
        let request = self.follow_request(anew);
        let mut client =
            self.0.channels.follow(member, peer).map_err(|error| FollowError::Address(error.to_string()))?;
        let answer = client.follow(self.0.channels.request(member, request)).await;
        self.0.channels.note(&answer);
        let mut events = answer?.into_inner().ready_chunks(MAX_BATCH);
        *observing.followed.lock() = Some((member, peer.clone()));
        let is_known = || self.state().node_with_raft_id(RaftId(member)).is_some();
        let (mut coming, mut was_known) = (Coming::default(), is_known());
        while let Some(chunk) = events.next().await {
            let mut batch = Vec::new();
            let mut failed = None;
            for event in chunk {
                match event {
                    Ok(response) => batch.extend(response.event.and_then(|event| coming.whole(event))),
                    Err(status) => failed = Some(status),
                }
            }
            if !batch.is_empty() {
                self.take(observing, batch).await?;
            }
            if let Some(status) = failed {
                return Err(status.into());
            }
            match (was_known, is_known()) {
                (true, false) => break,
                (_, known) => was_known = known,
            }
        }
        Ok(())
    }

    fn follow_request(&self, anew: bool) -> v1::FollowRequest {
        let (node, state) = (self.node(), self.state());
        v1::FollowRequest {
            cluster_id: self.cluster().to_string(),
            from_index: if anew { 0 } else { state.applied_index.0 },
            networks: state.networks_of_node(node).into_iter().map(|network| network.0).collect(),
            hastens: true,
        }
    }

    /// Writes received events to the copy of the state.
    async fn take(&self, observing: &Observing, batch: Vec<Event>) -> Result<(), FollowError> {
        let membership = self.membership();
        let header = v1::SnapshotHeader {
            membership: Some(convert::membership_out(membership.membership())),
            membership_log_id: membership.log_id().as_ref().map(convert::log_id_out),
            ..v1::SnapshotHeader::default()
        };
        let (copy, full, node) = (Arc::clone(&observing.copy), self.disk_space().level == DiskLevel::Full, self.node());
        let taken = rt::spawn_blocking(move || copy.take(batch, node, header, full)).await;
        taken.map_err(|error| FollowError::Cut(error.to_string()))??;
        observing.in_step.send_replace(true);
        if observing.copied.swap(false, Ordering::Relaxed) {
            let dir = self.0.options.dir.clone();
            // Without the marker, the observer only has to catch up again after the next start.
            let _ = rt::spawn_blocking(move || marker::mark(&dir)).await;
        }
        Ok(())
    }
}

/// Collects the parts of a snapshot or of a change until the last part arrives.
#[derive(Default)]
pub(crate) struct Coming {
    objects: Vec<v1::Object>,
    changes: v1::WatchChanges,
}

impl Coming {
    pub(crate) fn whole(&mut self, event: Event) -> Option<Event> {
        match event {
            Event::Snapshot(mut part) => {
                self.objects.append(&mut part.objects);
                let objects = || std::mem::take(&mut self.objects);
                part.last.then(objects).map(|objects| Event::Snapshot(v1::WatchSnapshot { objects, ..part }))
            }
            Event::Changes(mut part) => {
                self.changes.put.append(&mut part.put);
                self.changes.deleted.append(&mut part.deleted);
                if part.more {
                    return None;
                }
                let v1::WatchChanges { put, deleted, .. } = std::mem::take(&mut self.changes);
                Some(Event::Changes(v1::WatchChanges { put, deleted, ..part }))
            }
            progress => Some(progress),
        }
    }
}

/// Returns the part of a former member's state that still concerns this node.
fn concerning(mut seed: State, options: &StoreOptions) -> State {
    let own = seed.node_with_key(&options.key.public()).map_or(options.node, |node| node.id);
    let networks = seed.networks.keys().copied().collect();
    seed.forget(own, &networks);
    seed
}

/// Returns the membership at the time of this node's admission, with every member as a voter.
pub(crate) fn guess(options: &StoreOptions) -> StoredMembership {
    let peers: BTreeMap<u64, RaftPeer> = options.members.iter().map(|(id, peer)| (id.0, peer.clone())).collect();
    let voters = peers.keys().copied().collect();
    StoredMembership::new(None, Membership::new(vec![voters], peers).unwrap_or_default())
}

/// Reason why following a member failed or ended.
#[derive(Debug, thiserror::Error)]
enum FollowError {
    #[error("invalid address: {0}")]
    Address(String),
    #[error("{}", .0.message())]
    Refused(#[from] Status),
    #[error(transparent)]
    Replica(#[from] ReplicaError),
    #[error("the write of received changes was interrupted: {0}")]
    Cut(String),
    #[error("the stream has ended")]
    Ended,
}

impl FollowError {
    /// Returns whether the member no longer keeps the changes after the requested index.
    fn is_compacted(&self) -> bool {
        matches!(self, Self::Refused(status) if reason_of(status) == Some(COMPACTED))
    }
}

/// No member is followed at the moment.
#[derive(Debug, thiserror::Error)]
#[error("cannot follow {address}")]
struct NotFollowed {
    address: String,
    #[source]
    source: FollowError,
}

/// Returns the delay before the observer tries the next member. The delay differs between nodes, so that the observers
/// of a lost member do not all reconnect at once.
fn pause(me: u64, attempt: u64) -> Duration {
    RETRY_DELAY + RETRY_DELAY.mul_f64((scattered(me, attempt) % 1000) as f64 / 1000.0)
}

/// Returns a pseudo-random number that differs between nodes.
fn scattered(me: u64, of: u64) -> u64 {
    let mut hasher = DefaultHasher::new();
    (me, of).hash(&mut hasher);
    hasher.finish()
}

/// Follows the cluster at one member after another.
struct FollowTask {
    task: Task,
    /// Number of members that the observer has tried.
    attempt: u64,
    /// Members to try next.
    candidates: std::vec::IntoIter<(u64, RaftPeer)>,
    /// True if the observer must get the whole state, because a member no longer has the changes that the observer
    /// lacks.
    anew: bool,
}

impl Periodic for FollowTask {
    async fn run(&mut self, store: &Store) -> Option<Duration> {
        let (observing, ending) = (store.observing()?, store.ending());
        if self.attempt == 0 {
            // If no member reports the leader, the observer starts without this information.
            let first_status = timeout(LEADER_TIMEOUT, observing.wait_for_status(|status| status.leader.is_some()));
            let _ = ending.run_until_cancelled(first_status).await?;
        }
        if self.candidates.len() == 0 {
            self.candidates = store.candidates().into_iter();
        }
        if let Some((id, peer)) = self.candidates.next() {
            self.task.begin();
            let before = *store.applied().borrow();
            let followed = ending.run_until_cancelled(store.follow_at(observing, id, &peer, self.anew)).await?;
            let error = followed.err().unwrap_or(FollowError::Ended);
            self.anew = error.is_compacted() || self.anew && *store.applied().borrow() == before;
            self.task.end(Err(NotFollowed { address: peer.address, source: error }));
            observing.doubt();
        }
        self.attempt += 1;
        Some(pause(store.id().0, self.attempt))
    }
}

/// Sends heartbeats to the members.
struct HeartbeatTask {
    task: Task,
    /// Latest known term.
    term: u64,
    /// Number of followers that were silent in this term, when the observer tried to move its heartbeats from the leader.
    tried: usize,
}

impl HeartbeatTask {
    /// Moves the heartbeats from the leader to a follower. A silent follower delays the next heartbeat, so a call tries
    /// one follower, and a term tries each silent follower once.
    async fn avoid_leader(&mut self, store: &Store, observing: &Observing) {
        let RaftStatus { term, leader, .. } = observing.status();
        if term != self.term {
            (self.term, self.tried) = (term, 0);
        }
        if observing.answering() == leader
            && let Some((id, peer)) =
                store.candidates().into_iter().take_while(|(id, _)| Some(*id) != leader).nth(self.tried)
            && store.send_own_heartbeat(observing, id, &peer).await.is_none()
        {
            self.tried += 1;
        }
    }
}

impl Periodic for HeartbeatTask {
    async fn run(&mut self, store: &Store) -> Option<Duration> {
        let (observing, ending) = (store.observing()?, store.ending());
        store.look_for_own_id();
        self.task.begin();
        let answered = ending.run_until_cancelled(store.send_heartbeat_to_any(observing)).await?;
        self.task.end(answered.ok_or(NobodyThere));
        if answered.is_some() {
            ending.run_until_cancelled(self.avoid_leader(store, observing)).await?;
        }
        // The delay limits the rate of early heartbeats if the known leader changes all the time.
        let soon = async {
            observing.ask.notified().await;
            sleep(RETRY_DELAY).await;
        };
        let _ = ending.run_until_cancelled(timeout(HEARTBEAT_INTERVAL, soon)).await?;
        Some(Duration::ZERO)
    }
}

/// No member has answered the heartbeat of this observer.
#[derive(Debug, thiserror::Error)]
#[error("no member answers")]
struct NobodyThere;

impl Store {
    /// Sends a heartbeat to one member after another until a member reports a leader.
    async fn send_heartbeat_to_any(&self, observing: &Observing) -> Option<()> {
        // Start with the member that answered last, because a silent member costs time. The search for other candidates
        // reads all nodes.
        let latest = observing.answering();
        let member = latest.and_then(|id| Some((id, self.membership().get_node(&id)?.clone())));
        if let Some((id, peer)) = &member
            && self.send_own_heartbeat(observing, *id, peer).await.is_some()
        {
            return Some(());
        }
        let mut candidates = self.candidates();
        candidates.retain(|candidate| Some(candidate) != member.as_ref());
        candidates.sort_by_key(|(id, _)| Some(*id) != latest);
        for (id, peer) in candidates {
            if self.send_own_heartbeat(observing, id, &peer).await.is_some() {
                return Some(());
            }
        }
        None
    }

    /// Sends a heartbeat to a member. A member that knows no leader cannot help, and counts as silent.
    async fn send_own_heartbeat(&self, observing: &Observing, id: u64, peer: &RaftPeer) -> Option<()> {
        let here = v1::Attendance { raft_id: self.id().0, index: self.applied().borrow().0, age_ms: 0 };
        let request = v1::AttendRequest { observers: vec![here], applied: None };
        let answer = self.send_heartbeats(id, peer, request).await.filter(|answer| answer.leader != 0)?;
        *observing.answered.lock() = Some((id, rt::now()));
        observing.take_status(answer)
    }
}

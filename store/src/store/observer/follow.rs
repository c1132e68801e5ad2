//! An observer follows the cluster's objects at a member, and keeps a durable copy of the objects.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt;
use pontoon_proto::v1;
use pontoon_proto::v1::watch_response::Event;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::candidates::{Candidate, candidates, scattered};
use super::observing::Observing;
use super::replica::ReplicaError;
use crate::disk::marker;
use crate::model::id::RaftId;
use crate::raft::channel::Channels;
use crate::raft::convert;
use crate::rt::{self, timeout};
use crate::status::{COMPACTED, reason_of};
use crate::store::health::disk_space::DiskSpaceWatch;
use crate::store::periodic::Periodic;
use crate::store::{DiskLevel, LocalNode, StoreOptions};
use crate::tasks::{Task, TaskBoard};

/// Minimum delay before the observer tries the next member. The maximum is twice as long, so that the observers of a
/// lost member do not all reconnect at once.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Maximum time to wait for the leader's id before the observer follows a member. Observers avoid the leader, which has
/// other work to do.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of messages written to disk together.
const MAX_BATCH: usize = 256;

/// Receives the changes from a member, and writes the changes to the observer's copy of the state.
pub(crate) struct ObserverFollower {
    local: Arc<LocalNode>,
    channels: Channels,
    disk_space: DiskSpaceWatch,
    /// Data folder.
    dir: PathBuf,
}

impl ObserverFollower {
    pub(crate) fn new(
        options: &StoreOptions,
        local: &Arc<LocalNode>,
        channels: &Channels,
        disk_space: &DiskSpaceWatch,
    ) -> Self {
        Self {
            local: Arc::clone(local),
            channels: channels.clone(),
            disk_space: disk_space.clone(),
            dir: options.dir.clone(),
        }
    }

    /// Follows a member until the connection ends or fails, or until the member retires. A retired member keeps the
    /// connection for some seconds, but gets no more entries.
    async fn follow_at(&self, observing: &Observing, member: &Candidate, anew: bool) -> Result<(), FollowError> {
        let request = self.follow_request(anew);
        let mut client =
            self.channels.follow(member.id, &member.peer).map_err(|error| FollowError::Address(error.to_string()))?;
        let answer = client.follow(self.channels.request(member.id, request)).await;
        self.channels.note(&answer);
        let mut events = answer?.into_inner().ready_chunks(MAX_BATCH);
        *observing.followed.lock() = Some(member.clone());

        let is_in_state = || self.local.state().node_with_raft_id(RaftId(member.id)).is_some();
        let mut assembler = EventAssembler::default();
        let mut was_known = is_in_state();
        while let Some(chunk) = events.next().await {
            let mut batch = Vec::new();
            let mut failed = None;
            for event in chunk {
                match event {
                    Ok(response) => batch.extend(response.event.and_then(|event| assembler.whole(event))),
                    Err(status) => failed = Some(status),
                }
            }

            if !batch.is_empty() {
                self.take(observing, batch).await?;
            }
            if let Some(status) = failed {
                return Err(status.into());
            }

            let is_known = is_in_state();
            if was_known && !is_known {
                break;
            }
            was_known = is_known;
        }
        Ok(())
    }

    /// Returns the request for the changes after the local state, or for the whole state if `anew` is true.
    fn follow_request(&self, anew: bool) -> v1::FollowRequest {
        // `node` may read the state, and must not run while this thread holds the guard.
        let node = self.local.node();
        let state = self.local.state();
        v1::FollowRequest {
            cluster_id: self.local.cluster().to_string(),
            from_index: if anew { 0 } else { state.applied_index.0 },
            networks: state.networks_of_node(node).into_iter().map(|network| network.0).collect(),
            hastens: true,
        }
    }

    /// Writes received events to the copy of the state.
    async fn take(&self, observing: &Observing, batch: Vec<Event>) -> Result<(), FollowError> {
        let membership = self.local.membership();
        let header = v1::SnapshotHeader {
            membership: Some(convert::membership_out(membership.membership())),
            membership_log_id: membership.log_id().as_ref().map(convert::log_id_out),
            ..v1::SnapshotHeader::default()
        };
        let replica = Arc::clone(&observing.replica);
        let is_disk_full = self.disk_space.get().level == DiskLevel::Full;
        let node = self.local.node();

        let taken = rt::spawn_blocking(move || replica.take(batch, node, header, is_disk_full)).await;
        taken.map_err(|error| FollowError::Cut(error.to_string()))??;

        observing.in_step.send_replace(true);
        if observing.copied.swap(false, Ordering::Relaxed) {
            let dir = self.dir.clone();
            // Without the marker, the observer only has to catch up again after the next start.
            let _ = rt::spawn_blocking(move || marker::mark(&dir)).await;
        }
        Ok(())
    }
}

/// Collects the parts of a snapshot or of a change until the last part arrives.
#[derive(Default)]
pub(crate) struct EventAssembler {
    objects: Vec<v1::Object>,
    changes: v1::WatchChanges,
}

impl EventAssembler {
    /// Adds a part. Returns the whole event after its last part.
    pub(crate) fn whole(&mut self, event: Event) -> Option<Event> {
        match event {
            Event::Snapshot(mut part) => {
                self.objects.append(&mut part.objects);
                if !part.last {
                    return None;
                }
                Some(Event::Snapshot(v1::WatchSnapshot { objects: std::mem::take(&mut self.objects), ..part }))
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

/// Task that follows the cluster at one member after another.
pub(crate) struct FollowTask {
    task: Task,
    /// Number of members that the observer has tried.
    attempt: u64,
    /// Members to try next.
    candidates: std::vec::IntoIter<Candidate>,
    /// True if the observer must get the whole state, because a member no longer has the changes that the observer
    /// lacks.
    anew: bool,
}

impl FollowTask {
    pub(crate) fn new(board: &TaskBoard) -> Self {
        Self { task: board.task("follow"), attempt: 0, candidates: Vec::new().into_iter(), anew: false }
    }
}

impl Periodic for FollowTask {
    type Job = ObserverFollower;

    async fn run(&mut self, follower: &ObserverFollower, ending: &CancellationToken) -> Option<Duration> {
        let local = &follower.local;
        let observing = local.observing()?;
        if self.attempt == 0 {
            // If no member reports the leader, the observer starts without this information.
            let first_status = timeout(LEADER_TIMEOUT, observing.wait_for_status(|status| status.leader.is_some()));
            let _ = ending.run_until_cancelled(first_status).await?;
        }

        if self.candidates.len() == 0 {
            self.candidates = candidates(local).into_iter();
        }
        if let Some(member) = self.candidates.next() {
            self.task.begin();
            let before = local.applied_index();
            let followed = ending.run_until_cancelled(follower.follow_at(observing, &member, self.anew)).await?;

            let error = followed.err().unwrap_or(FollowError::Ended);
            self.anew = error.is_compacted() || self.anew && local.applied_index() == before;
            self.task.end(Err(NotFollowed { address: member.peer.address, source: error }));
            observing.doubt();
        }

        self.attempt += 1;
        Some(pause(local.id().0, self.attempt))
    }
}

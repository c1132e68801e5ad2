//! Heartbeats of observers. An observer sends heartbeats to a member, and learns the voters and the leader from the
//! answers. The members forward the heartbeats to the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use pontoon_proto::v1;

use crate::model::id::RaftId;
use crate::model::log_index::LogIndex;
use crate::model::object::NodeState;
use crate::model::time::millis;
use crate::raft::convert;
use crate::raft::status::RaftStatus;
use crate::raft::types::StoredMembership;
use crate::rt::{Instant, now};
use crate::store::contact::Contact;
use crate::store::write::watermark::Watermark;
use crate::store::{LocalNode, StoreOptions};

/// Latest heartbeat of each observer, by Raft id.
#[derive(Debug, Default)]
struct Heartbeats(Mutex<BTreeMap<u64, LatestHeartbeat>>);

/// Latest heartbeat of an observer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct LatestHeartbeat {
    /// Index to which the observer had followed the log.
    index: LogIndex,
    /// Time at which this member recorded the heartbeat.
    at: Instant,
    /// Age of the heartbeat at the time of the record.
    age: Duration,
}

/// Latest heartbeat of an observer, as of now.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ObserverProgress {
    /// Age of the heartbeat.
    pub(crate) age: Duration,
    /// Index to which the observer had followed the log.
    pub(crate) index: LogIndex,
}

/// Latest heartbeats that a member has forwarded with success.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Forwarded {
    /// Term of the leader that has the heartbeats.
    term: u64,
    /// Time up to which the leader has all heartbeats.
    until: Instant,
}

impl LatestHeartbeat {
    fn age(&self) -> Duration {
        now() - self.at + self.age
    }
}

impl Heartbeats {
    fn note(&self, id: u64, index: LogIndex, age: Duration) {
        let mut seen = self.lock();
        let latest = seen.entry(id).or_insert(LatestHeartbeat { index, at: now(), age });
        if age <= latest.age() {
            *latest = LatestHeartbeat { index, at: now(), age };
        }
    }

    /// Removes the heartbeats of all other nodes. A new observer counts as heard now, so that the observer has time for
    /// its first heartbeat.
    fn expect(&self, observers: &BTreeSet<u64>) {
        let mut seen = self.lock();
        seen.retain(|id, _| observers.contains(id));
        for id in observers {
            seen.entry(*id).or_insert(LatestHeartbeat { index: LogIndex::ZERO, at: now(), age: Duration::ZERO });
        }
    }

    /// Returns the age of each observer's latest heartbeat, and the index to which the observer had followed the log.
    fn ages(&self) -> BTreeMap<u64, ObserverProgress> {
        self.lock().iter().map(|(id, seen)| (*id, ObserverProgress { age: seen.age(), index: seen.index })).collect()
    }

    /// Returns the heartbeats that this member has recorded since a time, and that are younger than `max_age`.
    fn news(&self, since: Option<Instant>, max_age: Duration) -> Vec<v1::Attendance> {
        let seen = self.lock();
        let news = seen.iter().filter(|(_, seen)| Some(seen.at) >= since && seen.age() < max_age);
        news.map(|(id, seen)| v1::Attendance { raft_id: *id, index: seen.index.0, age_ms: millis(seen.age()) })
            .collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, LatestHeartbeat>> {
        self.0.lock()
    }
}

/// Records the heartbeats of observers and the applied indexes of members, and forwards both to the leader. The leader
/// derives the [`Watermark`] from the records.
pub(crate) struct HeartbeatRelay {
    local: Arc<LocalNode>,
    contact: Arc<Contact>,
    watermark: Arc<Watermark>,
    down_after: Duration,
    heartbeats: Heartbeats,
}

impl HeartbeatRelay {
    pub(crate) fn new(options: &StoreOptions, contact: &Arc<Contact>, watermark: &Arc<Watermark>) -> Self {
        Self {
            local: Arc::clone(&contact.local),
            contact: Arc::clone(contact),
            watermark: Arc::clone(watermark),
            down_after: options.timing.down_after,
            heartbeats: Heartbeats::default(),
        }
    }

    /// Returns the time since this member heard from each other node, directly or through peers.
    pub(crate) fn heard(&self, status: &RaftStatus) -> BTreeMap<u64, Duration> {
        let mut heard = status.heard.clone();
        for (id, ObserverProgress { age, .. }) in self.heartbeats.ages() {
            heard.entry(id).and_modify(|known| *known = age.min(*known)).or_insert(age);
        }
        heard
    }

    /// Returns the latest heartbeat of each node outside the membership.
    pub(crate) fn observers(&self, membership: &StoredMembership) -> impl Iterator<Item = (RaftId, ObserverProgress)> {
        let outside = self.heartbeats.ages().into_iter().filter(move |(id, _)| membership.get_node(id).is_none());
        outside.map(|(id, latest)| (RaftId(id), latest))
    }

    /// Expects heartbeats, as the leader, from the nodes outside the membership. `nodes` has the Raft ids of all nodes.
    pub(crate) fn expect_observers(&self, mut nodes: BTreeSet<u64>, membership: &StoredMembership) {
        // An observer that has just become a learner cannot answer Raft yet, so its latest heartbeat still counts.
        let ages = self.heartbeats.ages();
        let is_recent = |id: &u64| ages.get(id).is_some_and(|latest| latest.age < self.down_after);

        nodes.retain(|id| membership.get_node(id).is_none() || is_recent(id));
        self.heartbeats.expect(&nodes);
    }

    /// Records, as the leader, the lowest index that the ready nodes have applied.
    pub(crate) fn update_watermark(&self) {
        let observers = self.heartbeats.ages();
        let lowest = {
            let state = self.local.state();
            let applied_by = |id: u64| {
                if id == self.local.id().0 {
                    return Some(state.applied_index);
                }
                self.watermark.applied(id).or_else(|| observers.get(&id).map(|latest| latest.index))
            };
            let ready = state.nodes.values().filter(|node| node.state == NodeState::Ready);
            // `None` is less than every index, so one unknown node makes the result unknown.
            ready.map(|node| applied_by(node.raft_id.0)).min().flatten()
        };

        self.watermark.note_lowest(lowest.unwrap_or_default());
    }

    /// Forgets the applied indexes that this member has recorded as the leader.
    pub(crate) fn forget_watermark(&self) {
        self.watermark.forget();
    }

    /// Records the heartbeats of observers, and returns the voters and the leader.
    pub(crate) fn record(&self, request: &v1::AttendRequest) -> v1::AttendResponse {
        let state = self.local.state();
        let is_known = |seen: &&v1::Attendance| state.node_with_raft_id(RaftId(seen.raft_id)).is_some();
        for seen in request.observers.iter().filter(is_known) {
            self.heartbeats.note(seen.raft_id, LogIndex(seen.index), Duration::from_millis(seen.age_ms));
        }
        if let Some(applied) = request.applied.as_ref().filter(is_known) {
            self.watermark.note(applied.raft_id, LogIndex(applied.index));
        }
        drop(state);

        let status = self.local.raft_status();
        let membership = &status.membership;
        // Report only a committed membership. An uncommitted removal may be undone, and the removed voter could have
        // deleted its log by then.
        let is_committed = *membership.log_id() <= status.committed;
        v1::AttendResponse {
            term: status.term,
            leader: status.leader.unwrap_or(0),
            membership: is_committed.then(|| self.local.with_latest_addresses(membership)),
            membership_log_id: membership.log_id().as_ref().map(convert::log_id_out),
            committed: status.committed.as_ref().map(convert::log_id_out),
        }
    }

    /// Forwards the heartbeats that the leader lacks, with the index that this member has applied.
    pub(crate) async fn forward(&self, forwarded: &mut Option<Forwarded>) {
        let term = self.local.raft_status().term;
        let until = now();
        let since = forwarded.filter(|forwarded| forwarded.term == term).map(|forwarded| forwarded.until);
        let observers = self.heartbeats.news(since, self.down_after);

        let Some(leader) = self.local.leader() else { return };
        let index = self.local.applied_index();
        if observers.is_empty() && !self.watermark.is_news(leader, index) {
            return;
        }

        let membership = self.local.membership();
        let Some(peer) = membership.get_node(&leader) else { return };
        let applied = Some(v1::Attendance { raft_id: self.local.id().0, index: index.0, age_ms: 0 });
        // After a failure, the next tick sends the heartbeats again.
        if self.contact.send_heartbeats(leader, peer, v1::AttendRequest { observers, applied }).await.is_some() {
            self.watermark.note_reported(leader, index);
            *forwarded = Some(Forwarded { term, until });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_heartbeat_counts_and_a_new_observer_has_a_grace_period() {
        let heartbeats = Heartbeats::default();
        let (second, minute) = (Duration::from_secs(1), Duration::from_secs(60));
        heartbeats.note(7, LogIndex(120), second);
        heartbeats.note(7, LogIndex(110), minute);
        heartbeats.note(8, LogIndex(90), second);
        heartbeats.expect(&BTreeSet::from([7, 9]));
        let ages = heartbeats.ages();
        assert_eq!(ages.keys().copied().collect::<Vec<_>>(), [7, 9], "8 is none any more");
        assert_eq!(ages[&7].index, LogIndex(120));
        assert!(ages[&7].age >= second && ages[&7].age < minute && ages[&9].age < second, "{ages:?}");
    }
}

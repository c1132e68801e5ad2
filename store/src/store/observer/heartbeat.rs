//! Heartbeats of observers. An observer sends heartbeats to a member, and learns the voters and the leader from the
//! answers. The members forward the heartbeats to the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use pontoon_proto::v1;

use crate::model::id::RaftId;
use crate::model::log_index::LogIndex;
use crate::model::time::millis;
use crate::model::voters::quorum;
use crate::raft::channel::PeerClient;
use crate::raft::convert;
use crate::raft::status::RaftStatus;
use crate::raft::types::{RaftPeer, StoredMembership};
use crate::rt::{Instant, now, timeout};
use crate::store::Store;

/// Maximum time for the answer to a heartbeat.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Latest heartbeat of each observer, by Raft id.
#[derive(Debug, Default)]
pub(crate) struct Heartbeats(Mutex<BTreeMap<u64, LatestHeartbeat>>);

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
    pub(crate) fn expect(&self, observers: &BTreeSet<u64>) {
        let mut seen = self.lock();
        seen.retain(|id, _| observers.contains(id));
        for id in observers {
            seen.entry(*id).or_insert(LatestHeartbeat { index: LogIndex::ZERO, at: now(), age: Duration::ZERO });
        }
    }

    /// Returns the age of each observer's latest heartbeat, and the index to which the observer had followed the log.
    pub(crate) fn ages(&self) -> BTreeMap<u64, (Duration, LogIndex)> {
        self.lock().iter().map(|(id, seen)| (*id, (seen.age(), seen.index))).collect()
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

impl Store {
    /// Returns the time since this member heard from each other node, directly or through peers.
    pub(crate) fn heard(&self, status: &RaftStatus) -> BTreeMap<u64, Duration> {
        let mut heard = status.heard.clone();
        for (id, (age, _)) in self.0.heartbeats.ages() {
            heard.entry(id).and_modify(|known| *known = age.min(*known)).or_insert(age);
        }
        heard
    }

    /// Returns whether this node is in contact with the cluster. A leader needs contact to a majority, an observer needs
    /// contact to a member, and every other member needs contact to a leader.
    pub fn is_connected(&self) -> bool {
        let lately = self.0.options.timing.down_after;
        if let Some(observing) = self.observing() {
            return observing.is_answered_within(lately);
        }
        let status = self.raft_status();
        if status.leader != Some(self.id().0) {
            return !self.0.channels.alone_for(lately);
        }
        let answers = |id: &u64| *id == self.id().0 || status.heard.get(id).is_some_and(|age| *age < lately);
        let voters: Vec<u64> = status.membership.voter_ids().collect();
        voters.iter().filter(|id| answers(id)).count() >= quorum(voters.len())
    }

    /// Returns the age of each observer's latest heartbeat, and the index to which the observer had followed the log.
    pub(crate) fn observers_heard(&self, membership: &StoredMembership) -> BTreeMap<RaftId, (Duration, LogIndex)> {
        let outside = |(id, _): &(u64, _)| membership.get_node(id).is_none();
        let ages = self.0.heartbeats.ages().into_iter().filter(outside);
        ages.map(|(id, (age, index))| (RaftId(id), (age, index))).collect()
    }

    /// Records the heartbeats of observers, and returns the voters and the leader.
    pub(crate) fn record_heartbeats(&self, request: &v1::AttendRequest) -> v1::AttendResponse {
        let state = self.state();
        let is_known = |seen: &&v1::Attendance| state.node_with_raft_id(RaftId(seen.raft_id)).is_some();
        for seen in request.observers.iter().filter(is_known) {
            self.0.heartbeats.note(seen.raft_id, LogIndex(seen.index), Duration::from_millis(seen.age_ms));
        }
        if let Some(applied) = request.applied.as_ref().filter(is_known) {
            self.0.writes.watermark.note(applied.raft_id, LogIndex(applied.index));
        }
        drop(state);
        let status = self.raft_status();
        let membership = &status.membership;
        // Report only a committed membership. An uncommitted removal may be undone, and the removed voter could have
        // deleted its log by then.
        let lasts = *membership.log_id() <= status.committed;
        v1::AttendResponse {
            term: status.term,
            leader: status.leader.unwrap_or(0),
            membership: lasts.then(|| convert::membership_out(membership.membership())),
            membership_log_id: membership.log_id().as_ref().map(convert::log_id_out),
            committed: status.committed.as_ref().map(convert::log_id_out),
        }
    }

    /// Forwards the heartbeats that the leader lacks, with the index that this member has applied.
    pub(crate) async fn forward_heartbeats(&self, forwarded: &mut Option<Forwarded>) {
        let (term, until) = (self.raft_status().term, now());
        let since = forwarded.filter(|forwarded| forwarded.term == term).map(|forwarded| forwarded.until);
        let observers = self.0.heartbeats.news(since, self.0.options.timing.down_after);
        let Some(leader) = self.leader() else { return };
        let index = *self.applied().borrow();
        if observers.is_empty() && !self.0.writes.watermark.is_news(leader, index) {
            return;
        }
        let membership = self.membership();
        let Some(peer) = membership.get_node(&leader) else { return };
        let applied = Some(v1::Attendance { raft_id: self.id().0, index: index.0, age_ms: 0 });
        // After a failure, the next tick sends the heartbeats again.
        if self.send_heartbeats(leader, peer, v1::AttendRequest { observers, applied }).await.is_some() {
            self.0.writes.watermark.note_reported(leader, index);
            *forwarded = Some(Forwarded { term, until });
        }
    }

    /// Asks a peer for the leader. Returns the leader's Raft id, a client for the leader, and the membership.
    pub(crate) async fn leader_known_by(
        &self,
        member: u64,
        peer: &RaftPeer,
    ) -> Option<(u64, PeerClient, v1::Membership)> {
        let answer = self.send_heartbeats(member, peer, v1::AttendRequest::default()).await?;
        let membership = answer.membership?;
        let leader = convert::peer_in(membership.members.get(&answer.leader)?).ok()?;
        Some((answer.leader, self.0.channels.peer(answer.leader, &leader).ok()?, membership))
    }

    /// Sends heartbeats of observers to a member, and returns the answer.
    pub(crate) async fn send_heartbeats(
        &self,
        member: u64,
        peer: &RaftPeer,
        request: v1::AttendRequest,
    ) -> Option<v1::AttendResponse> {
        let mut client = self.0.channels.peer(member, peer).ok()?;
        let call = client.attend(self.0.channels.request(member, request));
        let answer = timeout(ANSWER_TIMEOUT, call).await.ok()?;
        self.0.channels.note(&answer);
        answer.ok().map(tonic::Response::into_inner)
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
        assert_eq!(ages[&7].1, LogIndex(120));
        assert!(ages[&7].0 >= second && ages[&7].0 < minute && ages[&9].0 < second, "{ages:?}");
    }
}

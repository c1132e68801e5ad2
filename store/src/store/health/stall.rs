//! Detects copies of the state that do not receive the cluster's entries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_proto::v1;
use tokio_util::sync::CancellationToken;

pub use crate::model::health::ReplicationStall;
use crate::model::id::RaftId;
use crate::model::log_index::LogIndex;
use crate::raft::types::index_of;
use crate::rt::{Instant, now, timeout};
use crate::store::contact::Contact;
use crate::store::observer::heartbeat::HeartbeatRelay;
use crate::store::periodic::Periodic;
use crate::store::{LocalNode, StoreOptions};

/// Interval between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time for the leader's answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Time after which a copy is reported if the copy lacks entries and does not advance.
const STANDSTILL_AGE: Duration = Duration::from_secs(5);

/// Progress of a copy. `since` is the latest time at which the copy advanced or had all entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Progress {
    applied: LogIndex,
    committed: LogIndex,
    since: Instant,
}

impl Progress {
    /// Records the result of a check.
    fn note(&mut self, applied: LogIndex, committed: LogIndex, at: Instant) {
        let moves = applied != self.applied || self.committed <= self.applied;
        let since = if moves || committed <= applied { at } else { self.since };
        *self = Self { applied, committed, since };
    }

    fn standstill(&self, at: Instant) -> Option<ReplicationStall> {
        let since = at - self.since;
        let stands = self.committed > self.applied && since >= STANDSTILL_AGE;
        stands.then_some(ReplicationStall { applied: self.applied, committed: self.committed, since, unheard: false })
    }
}

/// Results of the checks.
#[derive(Debug, Default)]
struct Found {
    /// Progress of this node's own copy.
    own: Option<Progress>,
    /// Progress of the committed entries towards the end of this member's log.
    commits: Option<Progress>,
    /// Index of the leader's last entry, if the leader answers but sends nothing.
    unheard: Option<LogIndex>,
    /// Progress of the other nodes, as known to the leader.
    others: BTreeMap<RaftId, Progress>,
}

/// Returns the progress after a check. `progress` is `None` at the first check.
fn note(progress: Option<&Progress>, applied: LogIndex, committed: LogIndex) -> Progress {
    let at = now();
    let mut progress = progress.copied().unwrap_or(Progress { applied, committed, since: at });
    progress.note(applied, committed, at);
    progress
}

/// Task that checks the progress of the copies.
pub(crate) struct StallTask;

impl Periodic for StallTask {
    type Job = StallDetector;

    async fn run(&mut self, detector: &StallDetector, ending: &CancellationToken) -> Option<Duration> {
        ending.run_until_cancelled(detector.check()).await?;
        Some(CHECK_INTERVAL)
    }
}

/// Follows the progress of this node's copy and of the commits. On the leader, also follows the other copies.
pub(crate) struct StallDetector {
    local: Arc<LocalNode>,
    contact: Arc<Contact>,
    heartbeats: Arc<HeartbeatRelay>,
    down_after: Duration,
    opened: Instant,
    found: Mutex<Found>,
}

impl StallDetector {
    pub(crate) fn new(options: &StoreOptions, contact: &Arc<Contact>, heartbeats: &Arc<HeartbeatRelay>) -> Self {
        Self {
            local: Arc::clone(&contact.local),
            contact: Arc::clone(contact),
            heartbeats: Arc::clone(heartbeats),
            down_after: options.timing.down_after,
            opened: now(),
            found: Mutex::default(),
        }
    }

    /// Returns details if this node's copy lacks entries and does not advance, or if no message from a leader arrives.
    pub(crate) fn standstill(&self) -> Option<ReplicationStall> {
        let found = self.found.lock();
        let own = found.own;
        let unheard = found.unheard;
        drop(found);

        let applied = self.local.applied_index();
        if let Some(committed) = unheard
            && self.is_unheard()
        {
            return Some(ReplicationStall { applied, committed, since: self.leader_silence(), unheard: true });
        }
        own.filter(|own| own.applied == applied)?.standstill(now())
    }

    /// Returns whether entries in this member's log have waited for a majority for seconds.
    pub(crate) fn is_commit_stalled(&self) -> bool {
        let committed = index_of(self.local.raft_status().committed);
        let commits = self.found.lock().commits.filter(|commits| commits.applied == committed);
        commits.is_some_and(|commits| commits.standstill(now()).is_some())
    }

    /// Returns the number of entries that each other node lacks and does not receive. Empty unless this member leads.
    pub(crate) fn standing_still(&self) -> BTreeMap<RaftId, u64> {
        let at = now();
        let found = self.found.lock();
        let missing = |(id, progress): (&RaftId, &Progress)| Some((*id, progress.standstill(at)?.missing()));
        found.others.iter().filter_map(missing).collect()
    }

    /// Returns whether this follower has received nothing from a leader for longer than `down_after`.
    fn is_unheard(&self) -> bool {
        !self.local.observes() && !self.local.leads() && self.leader_silence() > self.down_after
    }

    /// Returns the time since a leader sent something, or since the store was opened.
    fn leader_silence(&self) -> Duration {
        let opened = now() - self.opened;
        self.contact.channels.silence().map_or(opened, |silence| silence.min(opened))
    }

    /// Records the current progress of the copies.
    async fn check(&self) {
        let unheard = if self.is_unheard() { self.index_of_silent_leader().await } else { None };
        let status = self.local.raft_status();
        let committed = index_of(status.committed);
        let applied = self.local.applied_index();
        let others = self.progress_of_others(committed);

        let mut found = self.found.lock();
        found.own = Some(note(found.own.as_ref(), applied, committed.max(unheard.unwrap_or_default())));
        found.commits = Some(note(found.commits.as_ref(), committed, status.last_index));
        found.unheard = unheard;
        found.others =
            others.into_iter().map(|(id, applied)| (id, note(found.others.get(&id), applied, committed))).collect();
    }

    /// Returns the last known entry of each other node, if this node leads.
    fn progress_of_others(&self, committed: LogIndex) -> BTreeMap<RaftId, LogIndex> {
        if committed == LogIndex::ZERO || !self.local.leads() {
            return BTreeMap::new();
        }

        let status = self.local.raft_status();
        let members = status.membership.nodes().filter(|(id, _)| **id != self.local.id().0);
        let members = members.filter_map(|(id, _)| Some((RaftId(*id), *status.matched.get(id)?)));
        let observers = self.heartbeats.observers(&status.membership).map(|(id, latest)| (id, latest.index));
        members.chain(observers).collect()
    }

    /// Returns the index of the leader's last entry, if the leader answers this node although no message from the
    /// leader arrives. Returns `None` if no leader is known or answers: the whole cluster may stand still then.
    async fn index_of_silent_leader(&self) -> Option<LogIndex> {
        let channels = &self.contact.channels;
        for (id, peer) in self.local.other_peers() {
            let Some(mut leader) = self.contact.leader_known_by(id.0, &peer).await else { continue };

            let call = leader.client.read_index(channels.request(leader.id, v1::ReadIndexRequest {}));
            let answer = timeout(ANSWER_TIMEOUT, call).await.ok()?;
            channels.note(&answer);
            return answer.ok().map(|response| LogIndex(response.into_inner().index));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Second, applied and committed index.
    type Look = (u64, u64, u64);

    #[test]
    fn a_copy_that_lacks_entries_and_does_not_move_stands_still() {
        let start = now();
        let at = |seconds: u64| start + Duration::from_secs(seconds);
        // Checks (second, applied, committed), the time of the report, and the number of missing entries in the report.
        let cases: [(&[Look], u64, Option<u64>); 6] = [
            (&[(0, 10, 10), (9, 10, 10)], 9, None),
            (&[(0, 10, 10), (1, 10, 12)], 5, None),
            (&[(0, 10, 10), (1, 10, 12), (5, 10, 40)], 6, Some(30)),
            // The copy moves, but slowly.
            (&[(0, 10, 10), (1, 10, 12), (4, 11, 40), (8, 12, 40)], 9, None),
            // Nothing was missing for a minute, so the copy lacks an entry only since the last check.
            (&[(0, 10, 10), (60, 10, 10), (61, 10, 11)], 62, None),
            (&[(0, 10, 20), (9, 20, 20)], 60, None),
        ];
        for (looks, moment, expected) in cases {
            let (second, applied, committed) = looks[0];
            let mut progress =
                Progress { applied: LogIndex(applied), committed: LogIndex(committed), since: at(second) };
            for (second, applied, committed) in looks {
                progress.note(LogIndex(*applied), LogIndex(*committed), at(*second));
            }
            let found = progress.standstill(at(moment)).map(|found| found.missing());
            assert_eq!(found, expected, "{looks:?} at {moment}");
        }
    }
}

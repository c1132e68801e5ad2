//! Detects copies of the state that do not receive the cluster's entries.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use pontoon_proto::v1;

pub use crate::model::health::ReplicationStall;
use crate::model::id::RaftId;
use crate::model::log_index::LogIndex;
use crate::raft::types::index_of;
use crate::rt::{Instant, JoinHandle, now, timeout};
use crate::store::Store;
use crate::store::periodic::{Periodic, repeat};

/// Interval between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time for the leader's answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Time without an answer after which an observer has lost the cluster: two heartbeats.
const OBSERVER_SILENCE: Duration = Duration::from_millis(2200);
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
#[derive(Debug)]
pub(crate) struct StallDetector {
    opened: Instant,
    found: Mutex<Found>,
}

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

impl StallDetector {
    pub(crate) fn new() -> Self {
        Self { opened: now(), found: Mutex::default() }
    }

    fn found(&self) -> MutexGuard<'_, Found> {
        self.found.lock()
    }
}

fn note(progress: Option<&Progress>, applied: LogIndex, committed: LogIndex) -> Progress {
    let at = now();
    let mut progress = progress.copied().unwrap_or(Progress { applied, committed, since: at });
    progress.note(applied, committed, at);
    progress
}

/// Starts the task that checks the progress of the copies.
pub(crate) fn spawn(store: &Store) -> JoinHandle<()> {
    repeat(store, HearingTask)
}

struct HearingTask;

impl Periodic for HearingTask {
    async fn run(&mut self, store: &Store) -> Option<Duration> {
        store.ending().run_until_cancelled(store.look_at_hearing()).await?;
        Some(CHECK_INTERVAL)
    }
}

impl Store {
    /// Returns details if this node's copy lacks entries and does not advance, or if no message from a leader arrives.
    /// Returns `None` if the copy follows the cluster.
    pub fn standstill(&self) -> Option<ReplicationStall> {
        let (own, unheard) = {
            let found = self.0.health.stall.found();
            (found.own, found.unheard)
        };
        let applied = *self.applied().borrow();
        if let Some(committed) = unheard.filter(|_| self.is_unheard()) {
            return Some(ReplicationStall { applied, committed, since: self.leader_silence(), unheard: true });
        }
        own.filter(|own| own.applied == applied)?.standstill(now())
    }

    /// Returns whether entries in this member's log have waited for a majority for seconds. A leader with a hung disk
    /// still answers heartbeats and reads. An observer has no log, and returns false.
    pub fn is_commit_stalled(&self) -> bool {
        let committed = index_of(self.raft_status().committed);
        let commits = self.0.health.stall.found().commits.filter(|commits| commits.applied == committed);
        commits.is_some_and(|commits| commits.standstill(now()).is_some())
    }

    /// Returns the number of entries that each other node lacks and does not receive. Empty unless this member leads.
    pub fn standing_still(&self) -> BTreeMap<RaftId, u64> {
        let at = now();
        let found = self.0.health.stall.found();
        let missing = |(id, progress): (&RaftId, &Progress)| Some((*id, progress.standstill(at)?.missing()));
        found.others.iter().filter_map(missing).collect()
    }

    /// Returns the Raft id of the leader, if this node is in contact with the cluster. Raft alone names a lost leader
    /// until the next term begins, and no term begins without a majority.
    pub fn live_leader(&self) -> Option<RaftId> {
        // The member of an observer has already waited for the leader before it stops answering.
        let heard =
            self.observing().map_or_else(|| self.is_connected(), |own| own.is_answered_within(OBSERVER_SILENCE));
        self.leader().filter(|_| heard).map(RaftId)
    }

    /// Returns whether this follower has received nothing from a leader for longer than `down_after`.
    fn is_unheard(&self) -> bool {
        !self.observes() && !self.leads() && self.leader_silence() > self.0.options.timing.down_after
    }

    /// Returns the time since a leader sent something, or since the store was opened.
    fn leader_silence(&self) -> Duration {
        let opened = now() - self.0.health.stall.opened;
        self.0.channels.silence().map_or(opened, |silence| silence.min(opened))
    }

    async fn look_at_hearing(&self) {
        let unheard = if self.is_unheard() { self.index_of_silent_leader().await } else { None };
        let status = self.raft_status();
        let committed = index_of(status.committed);
        let applied = *self.applied().borrow();
        let others = self.progress_of_others(committed);
        let mut found = self.0.health.stall.found();
        found.own = Some(note(found.own.as_ref(), applied, committed.max(unheard.unwrap_or_default())));
        found.commits = Some(note(found.commits.as_ref(), committed, status.last_index));
        found.unheard = unheard;
        found.others =
            others.into_iter().map(|(id, applied)| (id, note(found.others.get(&id), applied, committed))).collect();
    }

    /// Returns the last known entry of each other node, if this node leads.
    fn progress_of_others(&self, committed: LogIndex) -> BTreeMap<RaftId, LogIndex> {
        if committed == LogIndex::ZERO || !self.leads() {
            return BTreeMap::new();
        }
        let status = self.status();
        let members = status.members.iter().filter(|(id, _)| **id != self.id());
        let members = members.filter_map(|(id, member)| Some((*id, member.matched_index?)));
        members.chain(status.observers.iter().map(|(id, (_, index))| (*id, *index))).collect()
    }

    /// Returns the index of the leader's last entry, if the leader answers this node although no message from the
    /// leader arrives. Returns `None` if no leader is known or answers: the whole cluster may stand still then.
    async fn index_of_silent_leader(&self) -> Option<LogIndex> {
        for (id, peer) in self.peers().into_iter().filter(|(id, _)| *id != self.id()) {
            let Some((leader, mut client, _)) = self.leader_known_by(id.0, &peer).await else { continue };
            let call = client.read_index(self.0.channels.request(leader, v1::ReadIndexRequest {}));
            let answer = timeout(ANSWER_TIMEOUT, call).await.ok()?;
            self.0.channels.note(&answer);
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

//! Periodic checks of all daemons for the guarantees of Raft and of Pontoon.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use pontoon_store::model::hash::StateHash;
use pontoon_store::model::id::RaftId;
use pontoon_store::model::log_index::LogIndex;
use pontoon_store::rt::sim::Run;
use pontoon_store::rt::{Instant, now, sleep};
use pontoon_store::{Logged, Probe, Store};

use crate::daemon::Daemon;
use crate::encryption;
use crate::notes::Notes;

/// Interval between checks.
const LOOK: Duration = Duration::from_millis(40);
/// Number of entries to check at the end of each log.
const TAIL: u64 = 32;
/// Number of rounds after which the inspector also checks the objects.
const OBJECTS_EACH: u64 = 6;

/// Term and leader of the previous entry. `None` if the previous entry was not checked.
type Maker = Option<(u64, u64)>;

/// Raft id of a daemon, and true if the daemon is an observer.
type Part = (RaftId, bool);

/// Results of earlier checks.
#[derive(Debug, Default)]
pub(crate) struct Inspector {
    /// Applied entries by index, with the term of the first daemon that had applied the entry.
    committed: BTreeMap<LogIndex, (Logged, u64)>,
    /// Entries by index, term and leader, with the term and leader of the previous entry.
    entries: BTreeMap<(LogIndex, u64, u64), (Logged, Maker)>,
    /// Hash of the replicated state at each log index. All members must have the same hash at the same index.
    hashes: BTreeMap<LogIndex, StateHash>,
    /// Latest term, committed index and applied index of each daemon, with its run and its role.
    latest: BTreeMap<u64, (Run, Part, [u64; 3])>,
}

impl Inspector {
    /// Checks all daemons until `end`.
    pub(crate) async fn run(mut self, daemons: Vec<Arc<Daemon>>, notes: Notes, end: Instant) -> Self {
        let mut looks = 0;
        while now() < end && !notes.is_bad() {
            looks += 1;
            for daemon in &daemons {
                if let Some((run, store)) = daemon.up() {
                    self.look(daemon.number, &run, &store, &notes);
                    encryption::check(&store.state(), &daemons, &notes);
                    if store.observes() {
                        check_copy(daemon.number, &store, &daemons, &notes);
                    }
                    if looks % OBJECTS_EACH == 0 {
                        check_objects(daemon.number, &store, &notes);
                    }
                } else {
                    self.latest.remove(&daemon.number);
                }
            }
            sleep(LOOK).await;
        }
        self
    }

    /// Checks a daemon.
    pub(crate) fn look(&mut self, number: u64, run: &Run, store: &Store, notes: &Notes) {
        let (probe, status) = (store.probe(TAIL), store.status());
        let figures = [probe.term, probe.committed.0, status.applied_index.0];
        let part = (store.id(), store.observes());
        let before = self.latest.insert(number, (run.clone(), part, figures));
        if let Some((known, earlier, before)) = before
            && known.is(run)
            && earlier == part
            && before.iter().zip(figures).any(|(before, after)| *before > after)
        {
            notes.violation(format!("daemon {number}: term, committed or applied fell from {before:?} to {figures:?}"));
        }
        let (stored, durable) = (status.stored_index, probe.synced.max(status.snapshot_index));
        if stored > durable {
            notes.violation(format!("daemon {number}: sled has entry {stored}, but the synced log ends at {durable}"));
        }
        // Compare only the entries between the snapshot and the applied index. On a slow disk, the log can lack
        // committed entries. After the installation of a snapshot, the log can still have old entries.
        let applied = status.snapshot_index + 1..=status.applied_index;
        self.compare_log(number, &probe, &applied, notes);
        if probe.leads {
            self.check_leader(number, &probe, notes);
        }
        let Some(hash) = status.state_hash else { return };
        if *self.hashes.entry(status.applied_index).or_insert(hash) != hash {
            let index = status.applied_index;
            notes.violation(format!("daemon {number}: its state at index {index} is not that of another"));
        }
    }

    fn compare_log(&mut self, number: u64, probe: &Probe, applied: &RangeInclusive<LogIndex>, notes: &Notes) {
        let mut previous = None;
        for (index, entry) in &probe.log {
            let id = (*index, entry.term, entry.leader);
            let known = self.entries.entry(id).or_insert_with(|| (entry.clone(), previous));
            let same_before = previous.is_none() || known.1.is_none() || known.1 == previous;
            if known.0 != *entry || !same_before {
                notes.violation(format!(
                    "daemon {number}: entry {id:?} is another one elsewhere, or follows another one"
                ));
            }
            if known.1.is_none() {
                known.1 = previous;
            }
            previous = Some((entry.term, entry.leader));
            if applied.contains(index) {
                let (known, _) = self.committed.entry(*index).or_insert_with(|| (entry.clone(), probe.term));
                if known != entry {
                    notes.violation(format!("daemon {number}: entry {index} was committed as something else"));
                }
            }
        }
    }

    /// Checks that the leader has all entries that were committed in earlier terms.
    fn check_leader(&self, number: u64, probe: &Probe, notes: &Notes) {
        let Some((first, _)) = probe.log.first() else { return };
        let log: BTreeMap<LogIndex, &Logged> = probe.log.iter().map(|(index, entry)| (*index, entry)).collect();
        let mut earlier = self.committed.range(first..).filter(|(_, (_, term))| *term < probe.term);
        if let Some((index, _)) = earlier.find(|(index, (entry, _))| log.get(index) != Some(&entry)) {
            notes.violation(format!(
                "daemon {number} leads term {} without entry {index}, which is committed",
                probe.term
            ));
        }
    }
}

/// Checks that the objects in a daemon's state are consistent.
pub(crate) fn check_objects(number: u64, store: &Store, notes: &Notes) {
    for violation in store.state().check() {
        notes.violation(format!("daemon {number}: {violation}"));
    }
}

/// Checks that an observer has exactly those objects of a member's state that concern the observer's node.
pub(crate) fn check_copy(number: u64, store: &Store, daemons: &[Arc<Daemon>], notes: &Notes) {
    let members = daemons.iter().filter_map(|daemon| daemon.up());
    let index = store.state().applied_index;
    let same = |member: &Store| !member.observes() && member.state().applied_index == index;
    let Some((_, member)) = members.into_iter().find(|(_, member)| same(member)) else { return };
    notes.count("comparisons of observers");
    let (node, there, here) = (store.node(), member.state(), store.state());
    let networks = there.networks_of_node(node);
    let wanted: BTreeSet<_> = there.objects().filter(|object| there.concerns(object, node, &networks)).collect();
    let mut wrong = wanted.iter().filter(|object| there.watched(object) != here.watched(object));
    let more = here.objects().find(|object| !wanted.contains(object));
    if let Some(object) = wrong.next().copied().or(more) {
        notes.violation(format!("observer {number} is wrong about {object:?} at index {index}"));
    }
}

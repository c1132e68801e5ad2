//! Records the events of this node. The task has no period of its own: the tests of the hosts wake it every second.

mod file;
pub(crate) mod history;

use std::collections::BTreeSet;
use std::mem;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_proto::v1::{Event, HistoryQuery};
use pontoon_rules::dns::Observation;
use pontoon_rules::events::{Exits, PathResults, RepairCount, Situation, Tracker, is_tracked, of_disk};
use pontoon_rules::hosts::Outage;
use pontoon_rules::services::{ServiceFacts, running_containers};
use pontoon_store::DiskLevel;
use pontoon_store::model::id::EndpointId;
use pontoon_store::model::log_index::LogIndex;
use pontoon_store::model::state::ObjectKey;
use pontoon_store::rt::wall_clock;
use tokio::sync::{Notify, watch};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::debug;

use self::file::EventFile;
use self::history::{History, Topic};
use super::Member;
use crate::periodic::changed;

/// Delay after a change to collect further changes. The write itself has the processor first.
const COALESCE_DELAY: Duration = Duration::from_millis(20);
/// Delay after a failed write of the file.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Events of this node.
#[derive(Debug)]
pub(crate) struct Events {
    pub(crate) history: Mutex<History>,
    /// Containers that have ended by themselves.
    pub(crate) exits: Mutex<Exits>,
    /// Events of other tasks, which the next look takes.
    waiting: Mutex<Vec<Event>>,
    due: Notify,
    unsaved: Notify,
}

impl Default for Events {
    fn default() -> Self {
        Self {
            history: Mutex::new(History::new(wall_clock())),
            exits: Mutex::default(),
            waiting: Mutex::default(),
            due: Notify::new(),
            unsaved: Notify::new(),
        }
    }
}

impl Events {
    /// Records events that no look would find.
    pub(crate) fn add(&self, events: impl IntoIterator<Item = Event>) {
        for event in events {
            self.waiting.lock().push(Event { time_ms: wall_clock().0, ..event });
            self.look_soon();
        }
    }

    /// Requests a look at the facts that no commit announces: outages, the leader, paths and repairs.
    pub(super) fn look_soon(&self) {
        self.due.notify_one();
    }
}

/// Records events until the member stops. `observed`: the looks at the engine.
pub(crate) async fn run(member: Arc<Member>, mut observed: watch::Receiver<Option<Arc<Observation>>>, path: PathBuf) {
    let file = EventFile::new(path);
    let earlier = file.read();
    member.events.history.lock().restore(earlier);

    let record = async {
        let (mut applied, mut recorder) = (member.changes(), Recorder::default());
        while !member.store().is_known_in(&member.store().state()) {
            changed(&mut applied).await;
        }
        recorder.facts.node = Some(member.node());
        observed.mark_changed();
        loop {
            applied.borrow_and_update();
            let has_engine_news = observed.has_changed().unwrap_or(false);
            if has_engine_news {
                recorder.facts.containers = observed.borrow_and_update().as_deref().map(running_containers);
            }
            recorder.look(&member, has_engine_news);
            tokio::select! {
                () = member.events.due.notified() => continue,
                () = changed(&mut applied) => {}
                Ok(()) = observed.changed() => observed.mark_changed(),
            }
            sleep(COALESCE_DELAY).await;
        }
    };
    tokio::join!(member.unless_stopped::<()>(record), save(&member, file));
}

/// Writes new events to the file. A slow disk delays no look, and no write outlasts the member.
async fn save(member: &Member, mut file: EventFile) -> Option<()> {
    let events = &member.events;
    let mut saved = None;

    loop {
        member.unless_stopped(events.unsaved.notified()).await?;
        let query = HistoryQuery { filter: None, limit: u32::MAX, after: saved.filter(|_| !file.needs_all()) };
        let excerpt = events.history.lock().read(&Topic::ALL, &query);
        saved = excerpt.end;

        let written;
        (written, file) = spawn_blocking(move || (file.write(&excerpt.events), file)).await.ok()?;
        if let Err(error) = written {
            // The status reports a full disk.
            debug!(%error, "cannot save the events");
            member.unless_stopped(sleep(RETRY_DELAY)).await?;
            events.unsaved.notify_one();
        }
    }
}

#[derive(Default)]
struct Recorder {
    tracker: Tracker,
    /// Index of the state at the previous look.
    index: LogIndex,
    facts: ServiceFacts,
    stopped: BTreeSet<EndpointId>,
    /// Objects in which the view differed from the replica at the previous look.
    overlaid: BTreeSet<ObjectKey>,
    is_disk_full: bool,
}

impl Recorder {
    fn look(&mut self, member: &Member, has_engine_news: bool) {
        let (me, store, outages) = (member.node(), member.store(), &member.outages());
        let dead = outages.iter().filter(|(_, outage)| **outage == Outage::HostDown);
        self.facts.dead = Arc::new(dead.map(|(id, _)| *id).collect());
        let (leader, observes, repairs) = (store.live_leader(), store.observes(), &repairs(member));
        member.events.add(self.follow_disk(member));
        let paths = &paths(member, self.tracker.has_broken_paths());
        let state = &member.view();
        let stopped = state.stopped();
        let mut overlaid = mem::replace(&mut self.overlaid, member.own.containers.overlaid());
        overlaid.extend(&self.overlaid);
        let changed = store.changes_after(self.index, usize::MAX).ok().map(|(batches, _)| {
            let keys =
                batches.iter().flat_map(|batch| &batch.objects).map(|(key, _)| *key).chain(overlaid).filter(is_tracked);
            let own = (has_engine_news || stopped != self.stopped).then(|| state.endpoints_of_node(me));
            keys.chain(own.into_iter().flatten().map(|endpoint| ObjectKey::Endpoint(endpoint.id))).collect()
        });
        (self.index, self.stopped) = (state.applied_index, stopped);
        let (now, facts, stopped) = (wall_clock(), &self.facts, &self.stopped);
        let now = Situation { now, me, state, observes, leader, outages, facts, stopped, paths, repairs };
        let mut events = mem::take(&mut *member.events.waiting.lock());
        events.extend(self.tracker.advance(&now, changed));

        if !events.is_empty() {
            member.events.history.lock().add(events);
            member.events.unsaved.notify_one();
        }
    }

    fn follow_disk(&mut self, member: &Member) -> Option<Event> {
        let space = member.store().disk_space();
        let is_full = space.level != DiskLevel::Ample;
        if mem::replace(&mut self.is_disk_full, is_full) == is_full {
            return None;
        }
        Some(of_disk(&member.store().state().nodes.get(&member.node())?.name, is_full.then(|| space.text())))
    }
}

/// Returns the results of the probes. The lists of answers grow with the cluster, and matter only for broken paths.
fn paths(member: &Member, has_broken: bool) -> [PathResults; 2] {
    let monitors = &member.monitors;
    [("VXLAN", &monitors.probes.results), ("WireGuard", &monitors.tunnels.results)].map(|(protocol, results)| {
        let answered = if has_broken { results.round_trips().into_keys().collect() } else { BTreeSet::new() };
        PathResults { protocol, unreached: results.unreached(), answered }
    })
}

fn repairs(member: &Member) -> [RepairCount; 2] {
    let (engine, status) = (member.repairs(), member.reconciler.status());
    let kernel = status.borrow();
    [
        RepairCount { place: "kernel", count: kernel.drift.values().sum(), latest: kernel.last_drift.clone() },
        RepairCount { place: "docker", count: engine.counts.values().sum(), latest: engine.latest },
    ]
}

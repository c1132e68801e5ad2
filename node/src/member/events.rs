//! Records the events of this node. The task has no period of its own: the tests of the hosts wake it every second.

pub(crate) mod history;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_rules::dns::Observation;
use pontoon_rules::events::{PathResults, RepairCount, Situation, Tracker, is_tracked};
use pontoon_rules::hosts::Outage;
use pontoon_rules::services::{ServiceFacts, running_containers};
use pontoon_store::model::id::EndpointId;
use pontoon_store::model::log_index::LogIndex;
use pontoon_store::model::state::ObjectKey;
use pontoon_store::rt::wall_clock;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use self::history::History;
use super::Member;
use crate::periodic::changed;

/// Delay after a change to collect further changes. The write itself has the processor first.
const COALESCE_DELAY: Duration = Duration::from_millis(20);

/// Events of this node.
#[derive(Debug)]
pub(crate) struct Events {
    pub(crate) history: Mutex<History>,
    due: Notify,
}

impl Default for Events {
    fn default() -> Self {
        Self { history: Mutex::new(History::new(wall_clock())), due: Notify::new() }
    }
}

impl Events {
    /// Requests a look at the facts that no commit announces: outages, the leader, paths and repairs.
    pub(super) fn look_soon(&self) {
        self.due.notify_one();
    }
}

/// Records events until the member stops. `observed`: the looks at the engine.
pub(crate) async fn run(member: Arc<Member>, mut observed: watch::Receiver<Option<Arc<Observation>>>) {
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
    member.unless_stopped::<()>(record).await;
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
}

impl Recorder {
    fn look(&mut self, member: &Member, has_engine_news: bool) {
        let (me, store, outages) = (member.node(), member.store(), &member.outages());
        let dead = outages.iter().filter(|(_, outage)| **outage == Outage::HostDown);
        self.facts.dead = Arc::new(dead.map(|(id, _)| *id).collect());
        let (leader, observes, repairs) = (store.live_leader(), store.observes(), &repairs(member));
        let paths = &paths(member, self.tracker.has_broken_paths());
        let state = &member.view();
        let stopped = state.stopped();
        let mut overlaid = std::mem::replace(&mut self.overlaid, member.own.containers.overlaid());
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
        let events = self.tracker.advance(&now, changed);
        member.events.history.lock().add(events);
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

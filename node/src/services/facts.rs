//! Gathers the [`ServiceFacts`], and requests a pass when they change.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pontoon_rules::dns::Observation;
use pontoon_rules::services::{ContainerLabels, ServiceFacts, running_containers};
use pontoon_store::model::id::EndpointId;
use pontoon_store::model::object::{Network, Sandbox};
use pontoon_store::model::port::Port;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::ports::{self, Ports};
use crate::dns::Resolver;
use crate::kernel;
use crate::member::Member;
use crate::periodic::changed;

/// Interval of the rounds without an event. A round tries the taken ports again.
const PERIOD: Duration = Duration::from_secs(2);
/// Least time between two rounds, and the interval of looks for the namespace of a starting container.
const PAUSE: Duration = Duration::from_millis(5);
/// Time after which a container no longer counts as starting.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// Result of a round: for each port that this node must publish, true if the daemon holds the port. `None`: no round yet.
pub(super) type Round = Option<BTreeMap<Port, bool>>;

pub(super) async fn run(member: &Member, resolver: &Resolver, rounds: watch::Sender<Round>) {
    let (mut applied, mut observed) = (member.changes(), resolver.observations());
    let (mut ports, mut starting, mut was_needed, mut has_labels) =
        (Ports::default(), Starting::default(), true, false);
    observed.mark_changed();
    loop {
        applied.borrow_and_update();
        let (is_needed, has_objects) = {
            let state = member.state();
            let has_objects = !state.services.is_empty()
                || !state.host_links.is_empty()
                || !state.movables.is_empty()
                || !state.rules.is_empty()
                || state.networks.values().any(Network::is_policed);
            (has_labels || has_objects || !state.workloads.is_empty(), has_objects)
        };
        // Names need these facts also without a service.
        let basic = ServiceFacts { doubts: member.doubts(), ..ServiceFacts::default() };
        if is_needed || std::mem::replace(&mut was_needed, false) {
            was_needed = is_needed;
            let wanted = ports::wanted(&member.state(), member.node());
            let held = ports.hold(wanted);
            let taken: BTreeSet<Port> = held.iter().filter(|(_, is_held)| !**is_held).map(|(port, _)| *port).collect();
            let containers = observed.borrow().as_deref().map(running_containers);
            let (node, dead, fences) = (Some(member.node()), member.dead_hosts(), member.own.services.fences());
            let mut facts = ServiceFacts { node, dead, taken, containers, fences, ..basic.clone() };
            facts.sandboxes = starting.sandboxes(member, &facts).await;
            if member.own.services.set_facts(if is_needed { facts } else { basic }) && has_objects {
                // The loop ends only with the member.
                let _ = member.reconciler.begin_pass_over(Vec::new()).await;
            }
            rounds.send_replace(Some(held));
        } else {
            member.own.services.set_facts(basic);
        }
        sleep(PAUSE).await;
        tokio::select! {
            biased;
            _ = observed.changed() => {
                let look = observed.borrow().clone().unwrap_or_default();
                has_labels = concerns_pontoon(&look);
            }
            () = changed(&mut applied) => {}
            () = member.own.services.changed.notified() => {}
            () = sleep(if starting.is_waiting() { PAUSE } else { PERIOD }), if is_needed => {}
        }
    }
}

fn concerns_pontoon(observed: &Observation) -> bool {
    let mut all = observed.inspected.values().map(|inspected| &inspected.labels);
    all.any(|labels| !labels.inherited.is_empty() || ContainerLabels::concern_pontoon(&labels.effective))
}

/// Namespaces of the containers that the cluster has not placed yet, by their files, with the time of the first look.
/// The engine names the file before the file is a namespace. A container needs its tables before its first packet.
#[derive(Default)]
struct Starting(BTreeMap<String, (Instant, Option<Sandbox>)>);

impl Starting {
    fn is_waiting(&self) -> bool {
        self.0.values().any(|(since, sandbox)| sandbox.is_none() && since.elapsed() < START_TIMEOUT)
    }

    async fn sandboxes(&mut self, member: &Member, facts: &ServiceFacts) -> BTreeMap<EndpointId, Sandbox> {
        let files = unplaced(member, facts);
        self.0.retain(|known, _| files.values().any(|netns| netns == known));
        let mut found = BTreeMap::new();
        for (id, netns) in files {
            let (_, sandbox) = self.0.entry(netns.clone()).or_insert((Instant::now(), None));
            if sandbox.is_none() {
                *sandbox = spawn_blocking(move || kernel::sandbox(&netns).ok()).await.ok().flatten();
            }
            found.extend(sandbox.clone().map(|sandbox| (id, sandbox)));
        }
        found
    }
}

/// Returns the namespace file of each running endpoint without a placement.
fn unplaced(member: &Member, facts: &ServiceFacts) -> BTreeMap<EndpointId, String> {
    let view = member.view();
    let mut joined = member.own.joined(&view);
    let unplaced = view.endpoints_of_node(member.node()).filter(|endpoint| endpoint.is_up() && !endpoint.is_placed());
    let files = unplaced.filter_map(|endpoint| {
        let reported = || Some(facts.containers.as_ref()?.get(endpoint.engine_id.as_ref()?)?.netns.clone());
        Some((endpoint.id, joined.remove(&endpoint.id).or_else(reported)?))
    });
    files.collect()
}

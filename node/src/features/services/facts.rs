//! Gathers the [`ContainerFacts`], and requests a pass when they change.

use std::collections::BTreeMap;
use std::time::Duration;

use pontoon_rules::containers::facts::ContainerFacts;
use pontoon_rules::containers::single;
use pontoon_store::model::id::EndpointId;
use pontoon_store::model::object::{Network, Sandbox};
use pontoon_store::model::port::Port;
use pontoon_store::model::state::State;
use pontoon_store::rt::{Instant, sleep, spawn_blocking, timeout, watch};
use tracing::warn;

use super::ports::{self, Wanted};
use crate::member::Member;
use crate::periodic::changed;

/// Interval of the rounds without an event. A round tries the taken ports again.
const PERIOD: Duration = Duration::from_secs(2);
/// Least time between two rounds, and the interval of the polls for the namespace of a starting container.
const PAUSE: Duration = Duration::from_millis(5);
/// Time after which a container no longer counts as starting.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time for which a start waits for the tables in its namespace.
const TABLES_TIMEOUT: Duration = Duration::from_secs(3);

/// Result of a round: for each port that this node must publish, true if the daemon holds the port. `None`: no round
/// yet.
pub(super) type Round = Option<BTreeMap<Port, bool>>;

/// Gathers the facts forever, and sends the result of each round. `hold` binds the wanted ports.
pub(super) async fn run(
    member: &Member,
    rounds: &watch::Sender<Round>,
    mut hold: impl FnMut(BTreeMap<Port, Wanted>) -> BTreeMap<Port, bool>,
) {
    let mut applied = member.changes();
    let mut placements = member.local_endpoints.placements.subscribe();
    let mut reach = member.peers.reach.subscribe();
    let mut starting = Starting::default();
    let mut was_needed = true;
    let mut had_objects = false;

    loop {
        applied.borrow_and_update();

        // Names need these facts also without a service.
        let basic = ContainerFacts { doubts: member.paths().doubts(), ..ContainerFacts::default() };

        let has_objects;
        let is_needed;
        {
            let state = member.view();
            // The addresses of a dead host lead to successors, until the host has confirmed its containers.
            has_objects = has_objects_with_rules(&state) || !basic.doubts.unconfirmed.is_empty();
            is_needed = has_objects || !state.workloads.is_empty();
        }

        // One more round follows the end of the need: it releases the ports, and wakes the other loops.
        if is_needed || was_needed {
            let dead = member.paths().dead_hosts();
            let wanted = ports::wanted(&member.view(), member.node());
            let held = hold(wanted);
            let taken = held.iter().filter(|(_, is_held)| !**is_held).map(|(port, _)| *port).collect();

            let sandboxes = starting.sandboxes(member).await;
            let facts = ContainerFacts { node: Some(member.node()), dead, taken, sandboxes, ..basic.clone() };

            let has_changed = member.local_endpoints.container_facts.set(if is_needed { facts } else { basic });
            if has_changed && (has_objects || had_objects) {
                // The loop ends only with the member.
                let _ = member.reconciler.begin_pass_over(Vec::new()).await;
            }
            rounds.send_replace(Some(held));
        } else {
            member.local_endpoints.container_facts.set(basic);
        }
        was_needed = is_needed;
        had_objects = has_objects;

        sleep(PAUSE).await;
        tokio::select! {
            biased;
            () = changed(&mut applied) => {}
            _ = placements.changed() => {}
            _ = reach.changed() => {}
            () = sleep(if starting.is_waiting() { PAUSE } else { PERIOD }), if is_needed => {}
        }
    }
}

/// Waits until a container that the cluster has not placed yet has its tables. A first connection to a service would
/// otherwise stay untranslated, and fail after 3 s.
pub(super) async fn wait_for_tables(member: &Member, mut rounds: watch::Receiver<Round>, endpoint: EndpointId) {
    if !has_objects_with_rules(&member.view()) {
        return;
    }

    // An older engine creates the namespace only after its last call.
    let Some(netns) = unplaced(member).remove(&endpoint) else { return };
    let kernel = member.direct_kernel.clone();
    if !matches!(spawn_blocking(move || kernel.open(&netns).is_ok()).await, Ok(true)) {
        return;
    }

    let is_gathered = |_: &Round| {
        member.container_facts().sandboxes.contains_key(&endpoint) || !unplaced(member).contains_key(&endpoint)
    };
    let written = async {
        let _ = rounds.wait_for(is_gathered).await;
        member.reconciler.pass_for([endpoint]).await
    };

    // The container can do without its tables for a moment, so nothing here fails its start.
    if timeout(TABLES_TIMEOUT, written).await.is_err() {
        warn!(%endpoint, "a container starts before its table of services, so its first connection can fail");
    }
}

/// Returns whether the cluster has objects whose kernel rules depend on the facts.
fn has_objects_with_rules(state: &State) -> bool {
    !state.services.is_empty()
        || !state.host_links.is_empty()
        || !state.movables.is_empty()
        || !state.rules.is_empty()
        || state.networks.values().any(Network::is_policed)
        || single::losers(state).next().is_some()
        || state.endpoints.values().any(|endpoint| !endpoint.former_addresses.is_empty())
}

/// Containers that the cluster has not placed yet. A container needs its tables before its first packet.
#[derive(Default)]
struct Starting {
    /// Namespaces, by their files.
    namespaces: BTreeMap<String, StartingNamespace>,
}

/// Namespace of a starting container.
struct StartingNamespace {
    /// Time of the first attempt to open the namespace.
    since: Instant,
    /// `None`: the file is no namespace yet. The engine names the file earlier.
    sandbox: Option<Sandbox>,
}

impl Starting {
    /// Returns whether a namespace is expected to appear soon.
    fn is_waiting(&self) -> bool {
        self.namespaces.values().any(|known| known.sandbox.is_none() && known.since.elapsed() < START_TIMEOUT)
    }

    /// Returns the namespaces of the starting containers, as far as the namespaces exist.
    async fn sandboxes(&mut self, member: &Member) -> BTreeMap<EndpointId, Sandbox> {
        let files = unplaced(member);
        self.namespaces.retain(|known, _| files.values().any(|netns| netns == known));

        let mut found = BTreeMap::new();
        for (id, netns) in files {
            let unopened = StartingNamespace { since: Instant::now(), sandbox: None };
            let namespace = self.namespaces.entry(netns.clone()).or_insert(unopened);
            if namespace.sandbox.is_none() {
                let kernel = member.direct_kernel.clone();
                namespace.sandbox = spawn_blocking(move || kernel.open(&netns).ok()).await.ok().flatten();
            }
            if let Some(sandbox) = &namespace.sandbox {
                found.insert(id, sandbox.clone());
            }
        }
        found
    }
}

/// Returns the namespace file of each running endpoint without a placement.
fn unplaced(member: &Member) -> BTreeMap<EndpointId, String> {
    let view = member.view();
    let mut files = member.local_endpoints.joined(&view);

    files.retain(|id, _| view.endpoints.get(id).is_some_and(|endpoint| endpoint.is_up() && !endpoint.is_placed()));
    files
}

//! Loop that keeps an engine in sync with the cluster, and reports the engine's containers and networks to the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bollard::models::{EventMessage, EventMessageTypeEnum};
use futures::StreamExt;
use pontoon_store::model::admin::Origin;
use pontoon_store::model::command::{Command, PlaceEndpoint};
use pontoon_store::model::id::NetworkId;
use pontoon_store::model::object::{Endpoint, Network, Placement, Sandbox};
use pontoon_store::model::rejection::Reason;
use pontoon_store::tasks::Task;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use super::engine::{CheckScope, Engine, EngineError};
use super::network::{by_engine, report_made};
use super::rebind;
use crate::backoff::Backoff;
use crate::engine::{EngineFacts, Starts};
use crate::error::DaemonError;
use crate::kernel;
use crate::member::attach;
use crate::member::journal::JournalError;
use crate::member::own::OwnEndpoints;
use crate::member::{Member, WRITE_DEADLINE};
use crate::names::Resolver;
use crate::plan::desired::Names;
use crate::plan::engine::{EnginePlan, EngineStep, Orphan, SeenEngine, gateway_subnet, gone, is_name, links, plan};

/// Interval between full checks of the engine while no event arrives.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Delay after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Delay after an event to collect further events.
const DEBOUNCE: Duration = Duration::from_millis(15);
/// Time after which the engine is checked again for an orphan. The engine sends the event of `docker network connect`
/// before its container list has the endpoint (moby: `ConnectToNetwork`), and sends no further event.
const SECOND_LOOK: Duration = Duration::from_secs(2);
/// Time before an orphan is removed: the engine may still be creating or removing the object.
const ORPHAN_GRACE: Duration = Duration::from_secs(20);
/// Backoff key of `report`, which reports containers to the cluster.
const REPORT_KEY: &str = "report";
/// Maximum time from the creation of an endpoint to the start of its container: publishing a thousand ports takes most
/// of a minute.
const START_GRACE: Duration = Duration::from_secs(120);
/// Maximum number of rounds in a pass. Each round checks the result of the previous round.
const MAX_ROUNDS: usize = 4;

/// Dependencies of the loop.
pub(crate) struct EngineSync {
    /// Member that the loop works for.
    pub(crate) member: Arc<Member>,
    /// Socket of the engine's API.
    pub(crate) socket: PathBuf,
    /// Names of this daemon's objects in the kernel.
    pub(crate) names: Names,
    /// Facts about the engine that the cluster's state does not have.
    pub(crate) facts: Arc<EngineFacts>,
    /// DNS service, which needs the link names of containers.
    pub(crate) resolver: Arc<Resolver>,
    /// Task that the loop reports its runs to.
    pub(crate) task: Task,
}

/// Error of the sync loop.
#[derive(Debug, thiserror::Error)]
enum SyncError {
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error("{0}")]
    Cluster(#[from] DaemonError),
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error("the engine has closed the connection for events")]
    Ended,
    /// Problems that have not stopped the pass.
    #[error("{0}")]
    Problems(String),
}

impl SyncError {
    /// Returns whether a retry alone can succeed, because no leader answered.
    fn is_passing(&self) -> bool {
        matches!(self, Self::Cluster(error) if error.is_passing())
    }
}

/// Runs until the member is stopped.
pub(crate) async fn run(sync: EngineSync) {
    let member = sync.member.clone();
    let forever = async {
        if only_votes(&sync).await {
            // The engine of a voter-only node has no endpoints.
            return std::future::pending().await;
        }
        loop {
            sync.task.begin();
            let Err(error) = session(&sync).await;
            sync.facts.set_version("");
            sync.member.reconciler.wake();
            sync.task.end(Err(error));
            sleep(RETRY_DELAY).await;
        }
    };
    member.unless_stopped::<()>(forever).await;
}

/// Returns whether this node only votes. Waits until the local state contains the node.
async fn only_votes(sync: &EngineSync) -> bool {
    let mut applied = sync.member.store().applied();
    loop {
        applied.borrow_and_update();
        if let Some(node) = sync.member.store().state().nodes.get(&sync.member.node()) {
            return node.voter_only;
        }
        if applied.changed().await.is_err() {
            return false;
        }
    }
}

/// Works with the engine until the connection fails.
async fn session(sync: &EngineSync) -> Result<std::convert::Infallible, SyncError> {
    let engine = Engine::connect(&sync.socket).await?;
    let happened = Arc::new(EngineEvents::default());
    let mut events = AbortOnDropHandle::new(tokio::spawn(listen(engine.clone(), sync.facts.clone(), happened.clone())));
    let mut applied = sync.member.store().applied();
    // The engine no longer starts the containers whose start began before this connection.
    sync.member.own.forget_starting();
    let (mut orphans, mut failed_steps) = (BTreeMap::new(), Backoff::new(RETRY_DELAY, CHECK_INTERVAL));
    let version = format!("Docker {}", engine.version().await?.0);
    let mut seen = observe(sync, &engine, &SeenEngine::default(), CheckScope::Everything).await?;
    info!(socket = %sync.socket.display(), version, "connected to Docker");
    sync.facts.set_version(&version);
    // The next pass of the reconcile loop reports the version.
    sync.member.reconciler.wake();
    let mut bridge = Some(Backoff::new(RETRY_DELAY, CHECK_INTERVAL));
    loop {
        applied.borrow_and_update();
        sync.task.begin();
        let (begun, newest) = (Instant::now(), newest_network(&sync.member));
        let mut problems = Vec::from_iter(ensure_bridge(sync, &engine, &seen, &mut bridge).await);
        problems.extend(settle(sync, &engine, &mut seen, &mut orphans, &mut failed_steps).await?);
        let failed = !problems.is_empty();
        sync.task.end(if failed { Err(SyncError::Problems(problems.join("; "))) } else { Ok(()) });
        // After a failed removal, the backoff determines the time of the next attempt.
        let due = orphans
            .iter()
            .flat_map(|(orphan, since)| [SECOND_LOOK, grace(&sync.member.own, orphan)].map(|delay| *since + delay))
            .filter(|due| *due > begun)
            .min();
        let due =
            [due, failed_steps.due(), bridge.as_ref().and_then(Backoff::due), Some(Instant::now() + CHECK_INTERVAL)]
                .into_iter()
                .flatten()
                .min();
        let due =
            due.unwrap_or_else(Instant::now).max(Instant::now() + if failed { RETRY_DELAY } else { Duration::ZERO });
        tokio::select! {
            _ = &mut events => return Err(SyncError::Ended),
            () = happened.something.notified() => {
                debounce(&sync.member, &happened, newest).await;
                seen = observe(sync, &engine, &seen, happened.look()).await?;
            }
            changed = applied.changed() => {
                changed.map_err(|_| SyncError::Ended)?;
                // Only the cluster's state has changed, so the next round uses the previous check of the engine.
                debounce(&sync.member, &happened, newest).await;
            }
            () = sleep_until(due) => seen = observe(sync, &engine, &seen, CheckScope::Everything).await?,
        }
    }
}

/// Returns the newest network that has its name.
fn newest_network(member: &Member) -> Option<NetworkId> {
    member.store().state().networks.values().rev().find(|network| !network.provisional).map(|network| network.id)
}

/// Collects further events and changes. A new network of the engine, or a network of the cluster after `newest`, ends the
/// delay: a user may be waiting for the network on another host.
async fn debounce(member: &Member, happened: &EngineEvents, newest: Option<NetworkId>) {
    let (mut applied, mut created) = (member.store().applied(), happened.created.subscribe());
    tokio::select! {
        () = sleep(DEBOUNCE) => {}
        _ = created.wait_for(|created| *created) => {}
        _ = applied.wait_for(|_| newest_network(member) > newest) => {}
    }
}

/// Engine events since the last check.
#[derive(Debug, Default)]
struct EngineEvents {
    something: Notify,
    /// True if networks have been created or removed.
    networks: AtomicBool,
    /// True if a network has been created.
    created: watch::Sender<bool>,
}

impl EngineEvents {
    fn note(&self, event: &EventMessage, starts: &Starts) {
        let Some(look) = look_for(event, |container| starts.is_fresh(container)) else { return };
        if look == CheckScope::Everything {
            self.networks.store(true, Ordering::Release);
            self.created.send_modify(|created| *created |= event.action.as_deref() == Some("create"));
        }
        self.something.notify_one();
    }

    /// Returns the scope of the next check, and resets it.
    fn look(&self) -> CheckScope {
        self.created.send_replace(false);
        if self.networks.swap(false, Ordering::AcqRel) { CheckScope::Everything } else { CheckScope::Containers }
    }
}

/// Returns the scope of the check that an event needs, if any. Most events are irrelevant: each health check of a
/// container causes three events. A container that is about to start for the first time is checked after its start.
fn look_for(event: &EventMessage, is_fresh: impl Fn(&str) -> bool) -> Option<CheckScope> {
    let action = event.action.as_deref().unwrap_or_default();
    if event.typ == Some(EventMessageTypeEnum::CONTAINER) {
        let changes_health = action.starts_with("health_status") || matches!(action, "pause" | "unpause");
        let matters = changes_health || matches!(action, "create" | "start" | "die" | "destroy" | "rename");
        return matters.then_some(CheckScope::Containers);
    }
    if !matches!(action, "connect" | "disconnect") {
        return Some(CheckScope::Everything);
    }
    let attributes = event.actor.as_ref().and_then(|actor| actor.attributes.as_ref());
    let container = attributes.and_then(|attributes| attributes.get("container"));
    let starts = action == "connect" && container.is_some_and(|container| is_fresh(container));
    (!starts).then_some(CheckScope::Containers)
}

/// Records engine events, also while the loop is busy. Ends when the connection fails.
async fn listen(engine: Engine, facts: Arc<EngineFacts>, happened: Arc<EngineEvents>) {
    let events = engine.events();
    tokio::pin!(events);
    while let Some(Ok(event)) = events.next().await {
        note(&facts.starts, &event);
        happened.note(&event, &facts.starts);
        // The engine sends these events before its container list has the change (moby: `containerPause`).
        if matches!(event.action.as_deref(), Some("pause" | "unpause")) {
            let happened = happened.clone();
            tokio::spawn(async move {
                sleep(SECOND_LOOK).await;
                happened.something.notify_one();
            });
        }
    }
}

/// Plans and executes steps until none are left. Returns the remaining problems.
async fn settle(
    sync: &EngineSync,
    engine: &Engine,
    seen: &mut SeenEngine,
    orphans: &mut BTreeMap<Orphan, Instant>,
    failed_steps: &mut Backoff<String>,
) -> Result<Vec<String>, SyncError> {
    let mut problems = Vec::new();
    for _ in 0..MAX_ROUNDS {
        forget_removed(sync, seen);
        let reported = report(sync, failed_steps).await;
        let planned = current_plan(sync, seen);
        let steps = planned.steps.iter().map(input);
        let inputs: BTreeSet<String> =
            steps.chain(planned.orphans.iter().map(input)).chain([REPORT_KEY.to_owned()]).collect();
        failed_steps.keep(Instant::now(), |input| inputs.contains(input));
        let unended = remove_orphans(sync, &planned, orphans, failed_steps).await;
        problems = planned.problems;
        problems.extend(unended);
        // The steps assume that the cluster knows the current containers.
        if let Err(error) = reported {
            problems.push(format!("cannot report the running containers to the cluster: {error}"));
            break;
        }
        if planned.steps.is_empty() {
            break;
        }
        let look = if planned.steps.iter().any(EngineStep::changes_networks) {
            CheckScope::Everything
        } else {
            CheckScope::Containers
        };
        let mut done = false;
        for step in planned.steps {
            let input = input(&step);
            if let Some(why) = failed_steps.waits(&input, Instant::now()) {
                problems.push(format!("cannot {step}: {why}"));
                continue;
            }
            done = true;
            match execute(sync, engine, &step).await {
                Ok(()) => failed_steps.succeeded(&input),
                Err(error) => {
                    warn!(%step, %error, "failed");
                    problems.push(format!("cannot {step}: {error}"));
                    failed_steps.failed(input, error.to_string(), error.is_passing(), Instant::now());
                }
            }
        }
        if !done {
            break;
        }
        *seen = observe(sync, engine, seen, look).await?;
    }
    Ok(problems)
}

/// Removes a network from `seen` if the engine has announced the removal, because `seen` can be older than the
/// announcement. A network with reported containers of this engine stays in `seen`: the sync loop must first report
/// that the containers are gone.
fn forget_removed(sync: &EngineSync, seen: &mut SeenEngine) {
    let (state, me) = (sync.member.store().state(), sync.member.node());
    let is_used = |id: &str| {
        let known = state.engine_networks.values().find(|known| known.node == me && known.id == id);
        known.is_some_and(|known| !known.containers.is_empty())
    };
    seen.networks.retain(|net| !sync.facts.networks.is_removed(&net.id) || is_used(&net.id));
}

/// Reports to the cluster which containers have started without a majority.
async fn report(sync: &EngineSync, failed_steps: &mut Backoff<String>) -> Result<(), SyncError> {
    let reported = rebind::report(&sync.member).await.map_err(SyncError::from);
    match &reported {
        Ok(()) => failed_steps.succeeded(&REPORT_KEY.to_owned()),
        Err(error) => {
            failed_steps.failed(REPORT_KEY.to_owned(), error.to_string(), error.is_passing(), Instant::now());
        }
    }
    reported
}

fn current_plan(sync: &EngineSync, seen: &SeenEngine) -> EnginePlan {
    let state = sync.member.view();
    sync.resolver.set_links(links(&state, sync.member.node(), seen));
    if sync.member.store().is_known_in(&state) { plan(&state, sync.member.node(), seen) } else { EnginePlan::default() }
}

/// Checks the engine, reusing the results of an earlier check.
async fn observe(
    sync: &EngineSync,
    engine: &Engine,
    before: &SeenEngine,
    look: CheckScope,
) -> Result<SeenEngine, SyncError> {
    let me = sync.member.node();
    let known = {
        let state = sync.member.store().state();
        state.engine_networks.values().filter(|known| known.node == me).map(|known| known.id.clone()).collect()
    };
    Ok(engine.observe_after(before, look).await?.after(before, known))
}

/// Creates `docker_gwbridge`, or returns the problem. `attempts` becomes `None` after the first success: an administrator
/// may remove the bridge later, to create it with other settings.
async fn ensure_bridge(
    sync: &EngineSync,
    engine: &Engine,
    seen: &SeenEngine,
    attempts: &mut Option<Backoff<()>>,
) -> Option<String> {
    let backoff = attempts.as_mut()?;
    if let Some(problem) = backoff.waits(&(), Instant::now()) {
        return Some(problem.to_string());
    }
    let facts = sync.member.reconciler.status().borrow().facts.clone();
    let subnet = gateway_subnet(&sync.member.store().state(), &facts);
    let Err(error) = engine.ensure_gateway_bridge(seen, subnet).await else {
        *attempts = None;
        return None;
    };
    warn!(%error, "containers can start only on internal networks");
    backoff.failed((), error.to_string(), false, Instant::now());
    Some(error.to_string())
}

/// Updates the set of containers that were created but have not started.
fn note(starts: &Starts, event: &EventMessage) {
    let Some(actor) = &event.actor else { return };
    let id = actor.id.as_deref().unwrap_or_default();
    match event.action.as_deref() {
        Some("create") if event.typ == Some(EventMessageTypeEnum::CONTAINER) => {
            let name = actor.attributes.as_ref().and_then(|attributes| attributes.get("name"));
            starts.created(id, name.filter(|name| is_name(name)).map_or("", String::as_str));
        }
        Some("start" | "die" | "destroy") => starts.started_or_gone(id),
        _ => {}
    }
}

/// Returns the backoff key of a step or an orphan: the complete input as text. A changed input is tried at once.
fn input(of: &impl fmt::Debug) -> String {
    format!("{of:?}")
}

/// Removes orphans after their grace period. Returns the problems.
async fn remove_orphans(
    sync: &EngineSync,
    planned: &EnginePlan,
    orphans: &mut BTreeMap<Orphan, Instant>,
    failed_steps: &mut Backoff<String>,
) -> Vec<String> {
    let mut problems = Vec::new();
    orphans.retain(|orphan, _| planned.orphans.contains(orphan));
    for orphan in &planned.orphans {
        let since = *orphans.entry(orphan.clone()).or_insert_with(Instant::now);
        if since.elapsed() < grace(&sync.member.own, orphan) {
            continue;
        }
        if let Some(why) = failed_steps.waits(&input(orphan), Instant::now()) {
            problems.push(format!("cannot remove an object that the engine does not know: {why}"));
            continue;
        }
        info!(
            ?orphan,
            "the engine has not known this object for a while: pontoond removes the object, or creates the network in \
             the engine again"
        );
        match remove_orphan(sync, orphan).await {
            Ok(()) => count(sync, orphan),
            Err(error) => {
                problems.push(format!("cannot remove an object that the engine does not know: {error}"));
                failed_steps.failed(input(orphan), error.to_string(), error.is_passing(), Instant::now());
            }
        }
    }
    problems
}

/// Returns the grace period of an orphan.
pub(super) fn grace(own: &OwnEndpoints, orphan: &Orphan) -> Duration {
    match orphan {
        Orphan::Endpoint(_, _, engine_id) | Orphan::Unstarted(_, _, engine_id)
            if own.has_ended_in_engine(engine_id) =>
        {
            Duration::ZERO
        }
        Orphan::Unstarted(..) => START_GRACE,
        // While the engine publishes the ports of a container, the engine lists the container without its endpoint.
        Orphan::Endpoint(_, _, engine_id) if own.is_starting(engine_id) => START_GRACE,
        _ => ORPHAN_GRACE,
    }
}

/// Counts a removed orphan. A lost network counts as a repair instead, because the next pass creates the network again.
fn count(sync: &EngineSync, ended: &Orphan) {
    let Orphan::Lost(network) = ended else { return sync.member.count_reclaimed(1) };
    let name = sync.member.store().state().networks.get(network).map(|network| network.name.clone());
    let name = name.unwrap_or_else(|| network.to_string());
    sync.member.count_repair(
        "docker-network",
        format!("Docker had lost network {name}; pontoond creates the network there again"),
    );
}

async fn remove_orphan(sync: &EngineSync, orphan: &Orphan) -> Result<(), SyncError> {
    match orphan {
        Orphan::Endpoint(id, epoch, engine_id) | Orphan::Unstarted(id, epoch, engine_id) => {
            match sync.member.own.journal.rebound().get(id) {
                Some(known) if known == engine_id => sync.member.own.journal.settle(*id, engine_id).await?,
                // A container has started on the endpoint since the last check.
                Some(_) => return Ok(()),
                None => {}
            }
            let unknown = Origin { who: "pontoond".to_owned(), from: "unknown to the engine".to_owned() };
            Ok(attach::end(&sync.member, &[(*id, *epoch)], Some(&unknown)).await?)
        }
        Orphan::Address(network, address, epoch) => {
            let (network, address, epoch) = (*network, *address, *epoch);
            Ok(propose(sync, Command::ReleaseAddress { network, address, epoch }).await?)
        }
        Orphan::Network(network) => Ok(propose(sync, Command::RemoveNetwork { network: *network }).await?),
        Orphan::Lost(network) => Ok(propose(sync, gone(*network, sync.member.node())).await?),
    }
}

async fn propose(sync: &EngineSync, command: Command) -> Result<(), DaemonError> {
    sync.member.propose(command, None).await.map(drop)
}

async fn execute(sync: &EngineSync, engine: &Engine, step: &EngineStep) -> Result<(), SyncError> {
    match step {
        EngineStep::Name { network, id, name, labels, written } => {
            let (labels, written) = (labels.clone(), written.clone());
            let named = Command::NameNetwork { network: *network, name: name.clone(), labels, written };
            name_network(sync, engine, (id, name), named).await
        }
        EngineStep::Create(network) => create_network(sync, engine, network).await,
        EngineStep::Remove { id, name, .. } => {
            // The local state may be outdated: the cluster may already know the network.
            sync.member.refresh().await?;
            let known = sync.member.store().state().network_of_engine(sync.member.node(), id).is_some();
            if known {
                return Ok(());
            }
            info!(%step, "the engine has a network with our driver that does not belong to the cluster");
            Ok(engine.remove(id, name).await?)
        }
        EngineStep::Reconnect { name, container_id, container } => {
            info!(
                container,
                network = name,
                "connecting a container to its network again, because the network was removed from the engine"
            );
            engine.reconnect(container_id, name).await?;
            let latest = format!("container {container} was connected to network {name} again");
            sync.member.count_repair("docker-container", latest);
            Ok(())
        }
        EngineStep::Report(known) => Ok(propose(sync, Command::ReportEngineNetwork(known.clone())).await?),
        EngineStep::Spares(network) => Ok(sync.member.create_spares(*network).await?),
        EngineStep::Forget { endpoint, epoch, .. } => {
            let end = Instant::now() + WRITE_DEADLINE;
            Ok(sync.member.give_back(end, (*endpoint, *epoch), Some(&by_engine())).await?)
        }
        // The cluster does not know yet that the endpoint is in use again. `report` must report the reuse first.
        EngineStep::Place { endpoint, .. } if sync.member.view().is_rebound(endpoint.id) => Ok(()),
        EngineStep::Place { endpoint, name, container_id, aliases, ports, service } => {
            let Some((sandbox, ifname)) = placement(sync, engine, endpoint, container_id).await? else {
                // The engine has not moved the interface yet. The start event triggers another check.
                return Ok(());
            };
            let placed = PlaceEndpoint {
                endpoint: endpoint.id,
                epoch: endpoint.epoch,
                name: name.clone(),
                container_id: container_id.clone(),
                aliases: aliases.clone(),
                sandbox,
                ifname,
                ports: ports.clone(),
                service: service.clone(),
            };
            Ok(propose(sync, Command::PlaceEndpoint(placed)).await?)
        }
    }
}

/// Creates a network of the cluster in the engine, and reports the engine's id of the network.
async fn create_network(sync: &EngineSync, engine: &Engine, network: &Network) -> Result<(), SyncError> {
    let _creating = sync.facts.networks.begin_creating(network.id);
    let request = super::engine::request(&sync.member.store().state(), network);
    info!(network = network.name, "creating a network of the cluster in the engine");
    match report_made(&sync.member, network, engine.create(request).await?).await {
        // The cluster has removed the network meanwhile. The next round removes the network from the engine.
        Err(error) if error.is(Reason::NetworkNotFound) => Ok(()),
        reported => Ok(reported?),
    }
}

/// Reports the name of a network that the engine has created. If the cluster cannot accept the name, the network is
/// removed from the engine, and the user is notified.
async fn name_network(
    sync: &EngineSync,
    engine: &Engine,
    (id, name): (&str, &str),
    command: Command,
) -> Result<(), SyncError> {
    match sync.member.propose(command, Some(&by_engine())).await {
        Err(error) if is_lost(&error) => {
            warn!(
                name,
                error = %error.message,
                "removing a network from the engine, because the cluster cannot accept its name"
            );
            engine.remove(id, name).await?;
            sync.member.undone.add(undone(sync, name, &error));
            Ok(())
        }
        result => Ok(result.map(drop)?),
    }
}

/// Returns whether the cluster can never accept the network, for example because the name is taken.
fn is_lost(error: &DaemonError) -> bool {
    let lasting = [Reason::NetworkNameTaken, Reason::InvalidName, Reason::InvalidLabel, Reason::TooLarge];
    lasting.into_iter().any(|reason| error.is(reason))
}

/// Returns the message for the user about a removed network that Docker had reported as created.
fn undone(sync: &EngineSync, name: &str, error: &DaemonError) -> String {
    let me = sync.member.node();
    let host = sync.member.store().state().nodes.get(&me).map_or_else(|| me.to_string(), |node| node.name.clone());
    format!("network {name:?}, created with Docker on {host}, was removed there: {}; {}", error.message, error.hint)
}

/// Returns the sandbox and name of an endpoint's interface; `None` if the engine has not moved the interface yet.
async fn placement(
    sync: &EngineSync,
    engine: &Engine,
    endpoint: &Endpoint,
    container_id: &str,
) -> Result<Option<(Sandbox, String)>, SyncError> {
    if let Some(Placement { sandbox, ifname }) = endpoint.placement.clone() {
        return Ok(Some((sandbox, ifname)));
    }
    let Some((netns, has_own_probing)) = engine.sandbox(container_id).await? else { return Ok(None) };
    let (names, id) = (sync.names.clone(), endpoint.id);
    let look = move || {
        let placed = kernel::placed(&names, id, &netns);
        if let (Ok(Some((sandbox, _))), false) = (&placed, has_own_probing) {
            kernel::enable_mtu_probing(sandbox);
        }
        placed
    };
    let looked = tokio::task::spawn_blocking(look).await;
    let looked = looked.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
    looked.map_err(|error| SyncError::Problems(error.to_string()))
}

#[cfg(test)]
mod tests;

//! Loop that keeps an engine in sync with the cluster, and reports the engine's containers and networks to the cluster.

mod moves;
mod networks;
mod orphans;
mod recreation;
mod sidecars;
mod unconnected;
mod unwanted;

use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pontoon_rules::containers::seen::SeenEngine;
use pontoon_rules::containers::table::Event;
use pontoon_rules::dataplane::gateway::DOCKER_GATEWAY;
use pontoon_rules::diagnosis::warnings::Code;
use pontoon_rules::engine::networks::{NetworkEvent, NetworkPlan};
use pontoon_rules::engine::{Conflict, ConflictKind, EngineStep, gateway_subnet, named_networks};
use pontoon_rules::reconcile::scope::Mark;
use pontoon_store::model::command::{Command, PlaceEndpoint};
use pontoon_store::model::container::Health;
use pontoon_store::model::id::{EndpointId, NetworkId};
use pontoon_store::model::object::{Endpoint, Placement};
use pontoon_store::model::rejection::Reason;
use pontoon_store::model::time::Timestamp;
use pontoon_store::rt::{Instant, sleep_until, spawn_blocking, timeout, watch};
use tracing::{info, warn};

use super::checks::is_missing;
use super::context::EngineSync;
use super::engine::{Engine, EngineError, ScanScope};
use super::ipam::facts_now;
use super::revive;
use super::scan::Scan;
use super::unattended::Unattended;
use super::watcher::{DEBOUNCE, EngineWatcher, SCAN_INTERVAL};
use crate::backoff::Backoff;
use crate::error::DaemonError;
use crate::kernel;
use crate::kernel::DirectKernel;
use crate::member::Member;
use crate::member::containers::removal;
use orphans::Orphans;
use unconnected::Suspects;

/// Delay after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of rounds in a pass. Each round checks the result of the previous round.
const MAX_ROUNDS: usize = 4;

/// Error of the sync loop.
#[derive(Debug, thiserror::Error)]
enum SyncError {
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error("{0}")]
    Cluster(#[from] DaemonError),
    #[error("the engine has closed the connection for events")]
    Ended,
    /// Problems that have not stopped the pass.
    #[error("{0}")]
    Problems(String),
}

impl SyncError {
    /// Returns whether a retry alone can succeed, because no leader answered.
    fn is_transient(&self) -> bool {
        matches!(self, Self::Cluster(error) if error.is_transient())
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

        let mut unattended = Unattended::default();
        loop {
            sync.task.begin();
            let mut left = None;
            let Err(error) = tokio::select! {
                biased;
                ended = session(&sync, &mut left) => ended,
                never = unattended.follow(&sync) => Ok(never),
            };
            unattended = left.unwrap_or(unattended);

            sync.facts.set_version("");
            sync.member.table().record_network(NetworkEvent::CopyAnswered(None)).await;
            sync.member.warnings.set(Code::ContainerUnconnected, []);
            publish_conflicts(&sync.member, &[]);
            sync.member.reconciler.mark(Mark::Host);
            let needs_no_docker = member.containers.has_runtime.initialized() && is_missing(&sync.socket);
            sync.task.end(if needs_no_docker { Ok(()) } else { Err(error) });

            let _ = timeout(RETRY_DELAY, unattended.follow(&sync)).await;
        }
    };

    member.unless_stopped::<()>(forever).await;
}

/// Returns whether this node only votes. Waits until the local state contains the node.
async fn only_votes(sync: &EngineSync) -> bool {
    let mut applied = sync.member.changes();
    loop {
        applied.borrow_and_update();
        if let Some(node) = sync.member.view().nodes.get(&sync.member.node()) {
            return node.voter_only;
        }
        if applied.changed().await.is_err() {
            return false;
        }
    }
}

/// Works with the engine until the connection fails. `left` then gets the containers that ran.
async fn session(sync: &EngineSync, left: &mut Option<Unattended>) -> Result<Infallible, SyncError> {
    let engine = Engine::connect(&sync.socket).await?;
    // Subscribe before the first scan, so that no change falls between the two.
    let events = engine.events().await?;

    // The engine no longer starts the containers whose start began before this connection.
    sync.member.local_endpoints.forget_starting();
    let process = engine.process().await.unwrap_or_default();
    kernel::set_engine_process(process);
    super::stored::StoredEngine::publish(&sync.facts, process);
    let shares_process_ids = kernel::is_host_process(process);

    let watcher = EngineWatcher::new(sync, &engine).await?;
    sync.facts.connections.fetch_add(1, Ordering::Relaxed);

    let version = format!("Docker {}", engine.version);
    info!(socket = %sync.socket.display(), version, "connected to Docker");
    sync.facts.miscounts_endpoints.store(engine.miscounts_endpoints(), Ordering::Relaxed);
    sync.facts.set_version(&version);
    // The next pass of the reconcile loop reports the version.
    sync.member.reconciler.mark(Mark::Host);

    let mut passes = Passes {
        sync,
        engine: &engine,
        watcher: &watcher,
        scans: watcher.scans(),
        orphans: Orphans::new(Backoff::new(RETRY_DELAY, SCAN_INTERVAL)),
        suspects: Suspects::default(),
        failed_steps: Backoff::new(RETRY_DELAY, SCAN_INTERVAL),
        withheld_until: None,
        next_removal: None,
    };

    // The answer takes long while the engine starts containers, and only a missing bridge needs it.
    let info = async {
        read_info(sync, &engine).await;
        std::future::pending().await
    };

    let ended = tokio::select! {
        biased;
        ended = info => ended,
        () = watcher.listen(events) => Err(SyncError::Ended),
        ended = watcher.follow() => ended.map_err(Into::into),
        ended = revive::run(sync, &engine, &watcher) => ended.map_err(Into::into),
        ended = passes.run() => ended,
    };

    *left = shares_process_ids.then(|| Unattended::after(&watcher.scans().borrow()));
    ended
}

/// Records the engine's pools and its folder, and causes a report of the host.
async fn read_info(sync: &EngineSync, engine: &Engine) {
    match engine.info().await {
        Ok(info) => {
            *sync.facts.pools.lock() = info.pools;
            *sync.facts.root.lock() = info.root;
        }
        Err(error) => warn!(%error, "automatic subnets may overlap Docker's"),
    }

    sync.member.reconciler.mark(Mark::Host);
}

/// State of the loop during one connection.
struct Passes<'a> {
    sync: &'a EngineSync,
    engine: &'a Engine,
    watcher: &'a EngineWatcher<'a>,
    scans: watch::Receiver<Scan>,
    orphans: Orphans,
    suspects: Suspects,
    /// Backoff of the steps. A changed step is tried at once.
    failed_steps: Backoff<EngineStep>,
    /// Time at which the engine gets the next withheld network.
    withheld_until: Option<Instant>,
    /// Time of the next attempt to remove an unwanted network.
    next_removal: Option<Instant>,
}

impl Passes<'_> {
    /// Runs a pass after each scan of the engine, and after each change of the cluster's state.
    async fn run(&mut self) -> Result<Infallible, SyncError> {
        let sync = self.sync;
        let mut bridge_attempts = Some(Backoff::new(RETRY_DELAY, SCAN_INTERVAL));
        let mut applied = sync.member.changes();
        let mut returns = 0;
        let mut unfinished = moves::Unfinished::default();

        loop {
            applied.borrow_and_update();
            sync.task.begin();
            let newest = newest_network(&sync.member);
            let observed = self.scans.borrow().observed.clone();

            let missing_bridge = ensure_bridge(sync, self.engine, &observed.seen, &mut bridge_attempts).await;
            networks::update_rows(sync, self.engine, &observed.seen).await;
            drop(observed);

            // The plan's conflicts come first: the status tells by the last problem whether there are others.
            let mut problems = self.settle().await?;
            problems.extend(missing_bridge);
            unfinished.resume(sync, self.engine).await;
            let scan = self.scans.borrow().clone();
            self.suspects.settle(sync, self.engine, &scan, &mut unfinished).await;

            let needs_retry = unwanted::complete(sync, &scan.observed.seen).await.unwrap_or_else(|error| {
                problems.push(format!("cannot complete the removal of a network: {error}"));
                false
            });
            drop(scan);
            self.next_removal = needs_retry.then(|| Instant::now() + RETRY_DELAY);

            let pause = if problems.is_empty() { Duration::ZERO } else { RETRY_DELAY };
            sync.task.end(if problems.is_empty() { Ok(()) } else { Err(SyncError::Problems(problems.join("; "))) });

            let due = self.next_due(bridge_attempts.as_ref()).map(|due| due.max(Instant::now() + pause));
            tokio::select! {
                // A stream of changes must not postpone the scan that is due.
                biased;
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                    self.watcher.scan(ScanScope::Everything).await?;
                }
                count = sync.facts.quorum.wait_return(returns) => {
                    returns = count;
                    // A move that has failed for want of a majority gets another attempt.
                    unfinished = moves::Unfinished::default();
                }
                _ = self.scans.changed() => {}
                changed = applied.changed() => {
                    changed.map_err(|_| SyncError::Ended)?;
                    // Collect further changes. A new network ends the delay: a user may be waiting for the network.
                    let mut more = applied.clone();
                    let _ = timeout(DEBOUNCE, more.wait_for(|_| newest_network(&sync.member) > newest)).await;
                }
            }
        }
    }

    /// Returns the earliest time at which a grace period, a backoff or the delay of a withheld network ends.
    fn next_due(&self, bridge_attempts: Option<&Backoff<()>>) -> Option<Instant> {
        let last_full = self.scans.borrow().last_full;
        let graces = [self.orphans.due(self.sync, last_full), self.suspects.due(last_full)];
        let delays = [
            self.failed_steps.due(),
            self.orphans.retry_due(),
            bridge_attempts.and_then(Backoff::due),
            self.withheld_until,
            self.next_removal,
        ];

        graces.into_iter().chain(delays).flatten().min()
    }

    /// Plans and executes steps until the engine needs no more. Returns the remaining problems.
    async fn settle(&mut self) -> Result<Vec<String>, SyncError> {
        let mut problems = Vec::new();

        for _ in 0..MAX_ROUNDS {
            let (NetworkPlan { due: planned, draft, .. }, last_full_scan) = self.plan();
            let mut undeclared = None;
            if let Some(draft) = draft {
                // A draft changes the view, and so the plan.
                let Err(error) = networks::declare(self.sync, self.engine, draft).await else { continue };
                undeclared = Some(format!("cannot create a network without a majority: {error}"));
            }
            self.failed_steps.keep(Instant::now(), |step| planned.steps.contains(step));

            let failed = self.orphans.remove(self.sync, &planned.orphans, last_full_scan).await;
            // Only the problems of the last round remain.
            problems = planned.problems;
            problems.extend(failed.into_iter().chain(undeclared));

            let changed = planned.steps.iter().map(changed_by).fold(ScanScope::default(), ScanScope::and);
            let has_executed = self.execute_all(planned.steps, &mut problems).await;
            // A step that only changes the state causes the next pass by itself.
            if !has_executed || changed == ScanScope::default() {
                break;
            }
            self.watcher.scan(changed).await?;
        }

        Ok(problems)
    }

    /// Returns the plan for the latest scan, and the start of the latest full scan. Publishes the plan's conflicts.
    fn plan(&mut self) -> (NetworkPlan, Instant) {
        let Scan { observed, last_full, .. } = self.scans.borrow_and_update().clone();
        let member = &self.sync.member;
        let has_majority = member.store().live_leader().is_some() && !self.sync.facts.quorum.is_lost();

        let (planned, conflicts) = member.table().networks(|rows, context| {
            if !member.store().is_known_in(context.view) {
                return (NetworkPlan::default(), Vec::new());
            }

            let (mut planned, conflicts) = rows.plan_with_conflicts(context, &observed.seen, has_majority);
            rows.hold_back(context, &observed.seen, |network| removal::is_unwanted(member, network), &mut planned);

            // The containers of a rejoining host leave their network, and wait for its replacement.
            if !member.local_endpoints.is_rejoining.load(Ordering::Relaxed) {
                rows.leave_to_compose(context, &observed.seen, &mut planned);
            }
            (planned, conflicts)
        });
        publish_conflicts(member, &conflicts);

        self.withheld_until = planned.delay.map(|delay| Instant::now() + delay);
        (planned, last_full)
    }

    /// Executes the steps that have not failed a moment ago. Returns whether there were any.
    async fn execute_all(&mut self, steps: Vec<EngineStep>, problems: &mut Vec<String>) -> bool {
        let mut has_executed = false;

        for step in steps {
            if let Some(why) = self.failed_steps.waits(&step, Instant::now()) {
                problems.push(format!("cannot {step}: {why}"));
                continue;
            }

            has_executed = true;
            let scan = self.scans.borrow().clone();
            match execute(self.sync, self.engine, &scan, &step).await {
                Ok(()) => self.failed_steps.succeeded(&step),
                // The network has ended since the plan.
                Err(SyncError::Cluster(error)) if error.is(Reason::NetworkNotFound) && !step.changes_networks() => {}
                Err(error) => {
                    warn!(%step, %error, "failed");
                    problems.push(format!("cannot {step}: {error}"));
                    self.failed_steps.failed(step, error.to_string(), error.is_transient(), Instant::now());
                }
            }
        }

        has_executed
    }
}

/// Replaces the warnings about conflicts between the engine and the cluster.
fn publish_conflicts(member: &Member, conflicts: &[Conflict]) {
    for kind in ConflictKind::ALL {
        let of_kind = conflicts.iter().filter(|conflict| conflict.kind == kind);
        member.warnings.set_notices(Code::of_conflict(kind), of_kind.map(|conflict| conflict.notice.clone()));
    }
}

/// Returns the objects of the engine that need a new scan after a step.
fn changed_by(step: &EngineStep) -> ScanScope {
    match step {
        _ if step.changes_networks() => ScanScope::Everything,
        EngineStep::Reconnect { container_id, .. } => ScanScope::of(container_id),
        _ => ScanScope::default(),
    }
}

/// Returns the creation time and the id of the newest network that has its name.
fn newest_network(member: &Member) -> Option<(Timestamp, NetworkId)> {
    named_networks(&member.replica()).map(|network| (network.created, network.id)).max()
}

/// Creates `docker_gwbridge`, or returns the problem. `attempts` becomes `None` after the first success: an
/// administrator may remove the bridge later, to create it with other settings.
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

    let Err(error) = create_bridge(sync, engine, seen).await else {
        *attempts = None;
        return None;
    };

    warn!(%error, "containers can start only on internal networks");
    backoff.failed((), error.to_string(), false, Instant::now());
    Some(error.to_string())
}

/// Creates `docker_gwbridge`, unless the engine has the bridge.
async fn create_bridge(sync: &EngineSync, engine: &Engine, seen: &SeenEngine) -> Result<(), SyncError> {
    if seen.networks.iter().any(|network| network.name == DOCKER_GATEWAY) {
        return Ok(());
    }

    // The subnet of the bridge comes from the pools, and stays for good.
    if sync.facts.pools.lock().is_empty() {
        read_info(sync, engine).await;
    }

    let mut facts = facts_now(&sync.member).await?;
    sync.facts.describe(&mut facts);

    let subnet = gateway_subnet(&sync.member.view(), &facts);
    Ok(engine.ensure_gateway_bridge(&facts, subnet).await?)
}

/// Writes through the log. Fails at once without a majority, so that the steps for containers do not wait.
async fn propose(sync: &EngineSync, command: Command) -> Result<(), DaemonError> {
    sync.facts.quorum.unless_lost(sync.member.propose(command, None)).await.map(drop)
}

/// Executes one step of a plan.
async fn execute(sync: &EngineSync, engine: &Engine, scan: &Scan, step: &EngineStep) -> Result<(), SyncError> {
    let seen = &scan.observed.seen;

    match step {
        EngineStep::Name { network, id, name, labels, written } => {
            // The user may have removed the network since the plan.
            let Some(new) = seen.networks.iter().find(|listed| listed.id == *id) else { return Ok(()) };

            let command = Command::NameNetwork {
                network: *network,
                name: name.clone(),
                labels: labels.clone(),
                written: written.clone(),
            };
            networks::name(sync, engine, *network, new, command).await
        }
        EngineStep::Create(network) => networks::create(sync, engine, network).await,
        EngineStep::Remove { id, name, .. } => networks::remove(sync, engine, id, name).await,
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
        EngineStep::Report(known) => recreation::report_copy(sync, seen, known).await,
        EngineStep::Spares(_) => Ok(()),
        EngineStep::Forget { endpoint, .. } => Ok(forget(&sync.member, *endpoint).await?),
        EngineStep::Place { endpoint, name, container_id, aliases, ports, service } => {
            let Some(Placement { sandbox, ifname }) = placement(sync, engine, scan, endpoint, container_id).await?
            else {
                // The engine has not moved the interface yet. The start event triggers another scan.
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

            let event = Event::Placed(endpoint.engine_id.clone().unwrap_or_default(), Box::new(placed));
            sync.member.table().record(endpoint.network, event).await?;
            Ok(())
        }
    }
}

/// Releases the addresses of a stopped container.
async fn forget(member: &Member, endpoint: EndpointId) -> Result<(), DaemonError> {
    let Some(network) = member.view().endpoints.get(&endpoint).map(|known| known.network) else { return Ok(()) };
    member.table().record(network, Event::Removed(endpoint)).await?;
    Ok(())
}

/// Returns the sandbox and name of an endpoint's interface; `None` if the engine has not moved the interface yet.
async fn placement(
    sync: &EngineSync,
    engine: &Engine,
    scan: &Scan,
    endpoint: &Endpoint,
    container_id: &str,
) -> Result<Option<Placement>, SyncError> {
    // The driver can have placed a starting container, without a look at its sysctls.
    let known = endpoint.placement.clone();
    if known.is_some() && endpoint.service.health != Some(Health::Starting) {
        return Ok(known);
    }
    let Some(container) = scan.inspections.of(engine, container_id).await? else { return Ok(known) };
    let netns = container.network_settings.sandbox_key.clone();
    if netns.is_empty() {
        return Ok(known);
    }

    let has_own_probing = container.host_config.sysctls.contains_key("net.ipv4.tcp_mtu_probing");
    let kernel = sync.member.direct_kernel.clone();
    let id = endpoint.id;
    let found = spawn_blocking(move || find_interface(&*kernel, id, &netns, has_own_probing)).await;
    let found = found.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));

    if known.is_some() { Ok(known) } else { found }
}

/// Finds an endpoint's interface in a container, and enables MTU probing there unless the user has set a value. Blocks.
fn find_interface(
    kernel: &dyn DirectKernel,
    endpoint: EndpointId,
    netns: &str,
    has_own_probing: bool,
) -> Result<Option<Placement>, SyncError> {
    let placed = kernel.find(endpoint, netns).map_err(|error| SyncError::Problems(error.to_string()))?;
    let Some((sandbox, ifname)) = placed else { return Ok(None) };

    if !has_own_probing {
        kernel.enable_mtu_probing(&sandbox);
    }
    Ok(Some(Placement { sandbox, ifname }))
}

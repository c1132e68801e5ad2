//! DNS for containers across hosts. The queries that containers send to Docker's resolver are redirected to this
//! daemon. The daemon answers from the replicated state and from the report of its own engine, and forwards other queries
//! to Docker's resolver.
//!
//! - `answer`: parses queries and builds responses; `pontoon_rules::dns` finds the endpoints
//! - `serve`: sockets of one container
//! - `host`: sockets of an exposed host
//! - `forwarder`: forwards queries to Docker's resolver
//! - `counts`: counters of queries and responses

mod answer;
pub(crate) mod client;
mod counts;
mod forwarder;
pub(crate) mod host;
mod serve;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::join_all;
use pontoon_rules::dns::{Fences, LocalNames, Observation, OwnFacts, namespaces};
use pontoon_store::model::id::{EndpointId, NodeId};
use pontoon_store::model::log_index::LogIndex;
use pontoon_store::model::state::State;
use pontoon_store::rt::{self, sleep_until};
use pontoon_store::tasks::Task;
use pontoon_store::{Cadence, Store};
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, sleep, timeout_at};
use tracing::{debug, info, warn};

pub(crate) use answer::TTL;
pub(crate) use counts::Counts;

use crate::kernel::{KernelError, Program, Redirection, ResolverAccess};
use crate::member::Member;
use crate::member::endpoints::local::View;
use crate::periodic::changed;
use serve::Container;

/// Interval between checks of the served containers. A check finds containers that are gone, and changed ports of
/// Docker's resolver.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Delay after a change of the state. A start causes several changes, and each look costs time for all containers.
const COALESCE_DELAY: Duration = Duration::from_millis(100);
/// Maximum number of containers in a check. The first check after a start of the engine covers all containers.
const CHECKED: usize = 16;
/// Interval between checks for the resolver of a starting container.
const START_INTERVAL: Duration = Duration::from_millis(10);
/// Delay after a failure. For example, the daemon's previous sockets in a namespace may still be open for a moment.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Time during which a container is expected to start: a busy engine takes a few seconds. Later attempts to serve the
/// container are [`CHECK_INTERVAL`] apart.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time to wait for an up-to-date state before queries are answered: an election takes up to a second.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(3);
/// The same time after the return of another daemon. By then, a leader has noticed that it does not reach this node, and
/// the other nodes fence their changed addresses.
const RETURN_TIMEOUT: Duration = Duration::from_secs(5);
/// Time without a run after which the daemon counts as paused. Other hosts need longer to stop and start two containers.
const STANDSTILL: Duration = Duration::from_secs(2);

/// Data shared between the Docker plugin, the DNS listeners and the metrics.
#[derive(Debug, Default)]
pub(crate) struct Resolver {
    /// Counters.
    pub(crate) counts: Counts,
    /// Latest look at the engine.
    observed: watch::Sender<Option<Arc<Observation>>>,
    /// Names of the engine's containers, from `observed`.
    local: watch::Sender<Arc<LocalNames>>,
    /// Time until which queries are answered without a look at the age of the local replica; `None` during that look.
    recent_until: watch::Sender<Option<Instant>>,
    /// True if the engine has started since the latest check. Docker's resolvers then have new ports.
    has_new_ports: AtomicBool,
}

impl Resolver {
    /// Makes the next check cover all containers.
    pub(crate) fn engine_has_started(&self) {
        self.has_new_ports.store(true, Ordering::Relaxed);
    }

    /// Stores a look at the engine. Each receiver then works through all containers, so only a change of the networks or
    /// of the running containers wakes the receivers.
    pub(crate) fn observed(&self, observation: Arc<Observation>) {
        self.observed.send_if_modified(|known| {
            known.replace(observation.clone()).is_none_or(|old| !old.has_same_running(&observation))
        });
    }

    /// Returns the looks at the engine.
    pub(crate) fn observations(&self) -> watch::Receiver<Option<Arc<Observation>>> {
        self.observed.subscribe()
    }

    /// Calls `look` with the facts that take precedence over the cluster's state, and with the endpoints that have ended.
    pub(crate) fn with_facts<R>(
        &self,
        member: &Member,
        look: impl FnOnce(OwnFacts<'_>, &BTreeSet<EndpointId>) -> R,
    ) -> R {
        let (local, rebound, dead) = (self.local.borrow().clone(), member.own.journal.rebound(), member.dead_hosts());
        look(OwnFacts { local: &local, rebound: &rebound, dead: &dead }, &member.own.ended(member.store()))
    }

    /// Returns the state with the changes of this node's containers that the cluster has not taken.
    pub(crate) fn own_state(&self, member: &Member) -> State {
        let (local, view) = (self.local.borrow().clone(), member.view());
        local.shown_in(&view, &view.stopped())
    }

    /// Gives all names back to Docker at once. Call this after the member has stopped.
    pub(crate) fn give_back(&self) {
        self.observed.send_replace(None);
        Program::unpin_others(std::iter::empty());
    }

    /// Waits until queries can be answered. After a start or a pause of the daemon, the local replica can be outdated: an
    /// address may belong to another container now.
    async fn wait_recent(&self) {
        let is_recent = |until: &Option<Instant>| until.is_some_and(|until| Instant::now() < until);
        if !is_recent(&self.recent_until.borrow()) {
            // Cannot fail, because `self` has the sender.
            let _ = self.recent_until.subscribe().wait_for(is_recent).await;
        }
    }

    /// Keeps `recent_until` ahead. Waits for the leader first, whenever this process has stood still, and whenever another
    /// daemon is back: that daemon may have a majority without this node, and its containers may change their addresses.
    async fn keep_recent(&self, member: &Member) {
        let mut away = member.outages();
        self.recent_until.send_replace(None);
        loop {
            let before = std::mem::replace(&mut away, member.outages());
            let is_back = before.keys().any(|node| !away.contains_key(node));
            if is_back || self.recent_until.borrow().is_none_or(|until| until <= Instant::now()) {
                self.recent_until.send_replace(None);
                is_recent(member.store(), if is_back { RETURN_TIMEOUT } else { RECOVERY_TIMEOUT }).await;
            }
            self.recent_until.send_replace(Some(Instant::now() + STANDSTILL));
            sleep_until(Cadence::default().after(STANDSTILL / 2)).await;
        }
    }

    /// Waits until the engine has reported the container with this namespace and these endpoints, at most until `until`.
    async fn wait_known(&self, netns: &str, endpoints: &BTreeSet<EndpointId>, until: Instant) {
        let _ = timeout_at(until, self.local.subscribe().wait_for(|local| local.knows(netns, endpoints))).await;
    }
}

/// Endpoints whose DNS queries this daemon must answer, grouped by the path of their network namespace.
type Wanted = BTreeMap<String, BTreeSet<EndpointId>>;

/// Returns the endpoints whose DNS queries this daemon must answer, each with the path of its namespace. `joined`: the
/// containers that are starting.
fn clients<'a>(
    view: &'a View<'_>,
    me: NodeId,
    joined: &'a BTreeMap<EndpointId, String>,
    local: &'a LocalNames,
) -> Vec<(EndpointId, &'a str)> {
    let ended = view.ended();
    let running = namespaces(view, me).chain(local.placed(view));

    let mut clients: Vec<_> = running.filter(|(id, _)| !ended.contains(id)).collect();
    clients.extend(joined.iter().map(|(id, netns)| (*id, netns.as_str())));
    clients.sort_unstable();
    clients.dedup();
    clients
}

/// Answers the DNS queries of the containers of this node, until the member is stopped.
pub(crate) async fn run(member: Arc<Member>, names: Arc<Resolver>, task: Task) {
    let mut served = ServedContainers {
        member: member.clone(),
        names: names.clone(),
        containers: BTreeMap::new(),
        missing: BTreeMap::new(),
        clients: Vec::new(),
        wanted: Wanted::new(),
        fences: Fences::default(),
        begun: Instant::now(),
        checks: 0,
    };
    member.unless_stopped(async { tokio::join!(names.keep_recent(&member), served.keep_up(task)) }).await;
    // Queries wait for the next member, which may be in another process.
    served.renew();
}

/// Waits for changes of the state. They are urgent only for the fences, and the driver itself tells of a start or a stop.
async fn after_changes(member: &Member, mut changes: rt::watch::Receiver<LogIndex>) {
    changed(&mut changes).await;

    if member.has_table() {
        sleep(COALESCE_DELAY).await;
    }
}

/// Waits until the local replica is up to date, at most for `timeout`.
async fn is_recent(store: &Store, timeout: Duration) {
    let end = Instant::now() + timeout;
    while Instant::now() < end && store.read_barrier(end.saturating_duration_since(Instant::now())).await.is_err() {
        sleep(RETRY_DELAY).await;
    }
}

/// Waits for [`CHECK_INTERVAL`]. Returns the namespaces that are gone, or in which a restarted engine has changed the
/// port of Docker's resolver. Holds only weak references while waiting, because a `ResolverAccess` keeps its namespace
/// alive.
fn look_after(resolvers: Vec<(String, Weak<ResolverAccess>)>) -> JoinHandle<Vec<String>> {
    let is_gone = |resolver: &Weak<ResolverAccess>| resolver.upgrade().is_some_and(|resolver| !resolver.is_there());
    tokio::spawn(async move {
        sleep_until(Cadence::default().after(CHECK_INTERVAL)).await;
        if resolvers.is_empty() {
            return Vec::new();
        }
        let look =
            move || resolvers.into_iter().filter(|(_, resolver)| is_gone(resolver)).map(|(netns, _)| netns).collect();
        spawn_blocking(look).await.unwrap_or_default()
    })
}

/// Error for a container whose DNS queries the daemon cannot answer.
#[derive(Debug, thiserror::Error)]
#[error("{why}; in {netns} only the names of containers on this host and external names are answered")]
struct Unserved {
    netns: String,
    why: String,
}

/// Served containers, and namespaces that still wait for Docker's resolver.
struct ServedContainers {
    member: Arc<Member>,
    names: Arc<Resolver>,
    containers: BTreeMap<String, Container>,
    missing: BTreeMap<String, UnservedNamespace>,
    /// The content of `wanted`, sorted by endpoint. This form is much cheaper to derive and to compare.
    clients: Vec<(EndpointId, String)>,
    wanted: Wanted,
    fences: Fences,
    /// Start of the times in `fences`.
    begun: Instant,
    /// Number of checks so far.
    checks: usize,
}

/// Namespace that should be served but is not.
struct UnservedNamespace {
    /// Time of the first attempt.
    since: Instant,
    /// Time of the next attempt.
    due: Instant,
    /// Error of the last attempt; `None` if Docker has no resolver in the namespace yet.
    error: Option<KernelError>,
}

impl ServedContainers {
    /// Follows the cluster's state and the engine.
    async fn keep_up(&mut self, task: Task) {
        let (member, names) = (self.member.clone(), self.names.clone());
        let (mut applied, mut observed) = (member.changes(), names.observed.subscribe());
        let (mut look, mut sweep) = (look_after(Vec::new()), Some(Instant::now() + Program::HOLD));
        let (mut is_news, mut only_retries) = (true, false);
        loop {
            if !only_retries {
                applied.borrow_and_update();
            }
            if is_news || names.local.borrow().is_partial() {
                let observation = observed.borrow_and_update().clone();
                let local = observation.map(|seen| LocalNames::new(&member.view(), member.node(), &seen));
                names.local.send_replace(Arc::new(local.unwrap_or_default()));
            }
            task.begin();
            if !only_retries {
                self.follow();
            }
            if self.serve_missing().await || !only_retries {
                self.fence();
            }
            task.end(self.problem());
            (is_news, only_retries) = (false, false);
            tokio::select! {
                () = after_changes(&member, applied.clone()) => {}
                _ = observed.changed() => is_news = true,
                () = member.own.placed() => {}
                () = sleep_until(Cadence::default().after(self.pause())), if !self.missing.is_empty() => {
                    only_retries = true;
                }
                gone = &mut look => {
                    self.let_go(gone.unwrap_or_default());
                    self.renew();
                    // The programs that a previous daemon has left are past their deadline now.
                    if sweep.take_if(|due| *due <= Instant::now()).is_some() {
                        Program::unpin_others(self.containers.keys().map(Path::new));
                    }
                    look = look_after(self.resolvers());
                }
            }
        }
    }

    /// Tells the programs that this daemon works.
    fn renew(&mut self) {
        for (netns, container) in &mut self.containers {
            if let Err(error) = container.program.renew() {
                warn!(netns, %error, "cannot renew the redirection of DNS queries");
            }
        }
    }

    /// Sets the fence of each container. With a table, no container needs a fence: a reused address gets a new MAC.
    fn fence(&mut self) {
        let has_table = self.member.has_table();
        if has_table {
            self.fences = Fences::default();
            if self.member.own.services.fences().is_empty() {
                return;
            }
        }

        // The service tables of a host outlive its daemon, so each outage counts.
        let (mut fences, away) = (Vec::new(), self.member.outages().into_keys().collect());
        self.names.with_facts(&self.member, |own, _| {
            let state = self.member.store().state();
            if !has_table {
                self.fences.note(&state, self.member.node(), OwnFacts { dead: &away, ..own }, self.begun.elapsed());
            }
            for (netns, container) in &mut self.containers {
                let fence = self.fences.around(&state, own, &container.endpoints());
                fences.extend((!fence.fenced.is_empty()).then(|| fence.clone()));
                if let Err(error) = container.program.set_fence(fence) {
                    warn!(netns, %error, "cannot change the addresses that may connect to a container");
                }
            }
        });
        self.member.own.services.set_fences(fences);
    }

    /// Returns the time until the next attempt to find a resolver.
    fn pause(&self) -> Duration {
        let due = self.missing.values().map(|missing| missing.due.saturating_duration_since(Instant::now())).min();
        due.unwrap_or(CHECK_INTERVAL)
    }

    /// Returns the containers for the next check.
    fn resolvers(&mut self) -> Vec<(String, Weak<ResolverAccess>)> {
        let all = self.names.has_new_ports.swap(false, Ordering::Relaxed);
        let slices = if all { 1 } else { self.containers.len().div_ceil(CHECKED).max(1) };
        self.checks += 1;
        self.containers
            .iter()
            .skip(self.checks % slices)
            .step_by(slices)
            .map(|(netns, served)| (netns.clone(), served.resolver()))
            .collect()
    }

    fn let_go(&mut self, gone: Vec<String>) {
        for netns in gone {
            debug!(netns, "the socket of Docker's resolver is gone");
            self.containers.remove(&netns).inspect(|gone| gone.program.unpin());
        }
    }

    /// Updates `wanted`, and returns whether it has changed.
    fn update_wanted(&mut self) -> bool {
        let local = self.names.local.borrow().clone();
        let view = self.member.view();
        let joined = self.member.own.joined(&view);

        let clients = clients(&view, self.member.node(), &joined, &local);
        if self.clients.iter().map(|(id, netns)| (*id, netns.as_str())).eq(clients.iter().copied()) {
            return false;
        }

        self.clients = clients.into_iter().map(|(id, netns)| (id, netns.to_owned())).collect();
        self.wanted.clear();
        for (id, netns) in &self.clients {
            self.wanted.entry(netns.clone()).or_default().insert(*id);
        }
        true
    }

    /// Ends the DNS services of unwanted namespaces, and notes the namespaces that lack a service.
    fn follow(&mut self) {
        if !self.update_wanted() && self.wanted.len() == self.containers.len() + self.missing.len() {
            return;
        }

        let wanted = &self.wanted;
        self.containers
            .extract_if(.., |netns, _| !wanted.contains_key(netns))
            .for_each(|(_, left)| left.program.unpin());
        self.missing.retain(|netns, _| wanted.contains_key(netns));
        let now = Instant::now();
        for (netns, endpoints) in wanted {
            match self.containers.get(netns) {
                Some(container) => container.is_now(endpoints),
                None if self.missing.contains_key(netns) => {}
                None => {
                    drop(self.missing.insert(netns.clone(), UnservedNamespace { since: now, due: now, error: None }))
                }
            }
        }
    }

    /// Tries to serve the namespaces whose attempt is due. Returns whether a service has started.
    async fn serve_missing(&mut self) -> bool {
        let (now, served) = (Instant::now(), self.containers.len());
        let due = self.missing.iter().filter(|(_, missing)| missing.due <= now).map(|(netns, _)| netns.clone());
        for (netns, begun) in join_all(due.map(async |netns| (netns.clone(), begin(netns).await))).await {
            let endpoints = self.wanted.get(&netns).cloned().unwrap_or_default();
            self.begun(netns, endpoints, begun);
        }
        self.containers.len() > served
    }

    /// Returns the error of a container that cannot be served.
    fn problem(&self) -> Result<(), Unserved> {
        let problem = self.missing.iter().find_map(|(netns, missing)| Some((netns, missing.error.as_ref()?)));
        problem.map_or(Ok(()), |(netns, error)| Err(Unserved { netns: netns.clone(), why: error.to_string() }))
    }

    /// Handles the result of an attempt to serve a namespace.
    fn begun(
        &mut self,
        netns: String,
        endpoints: BTreeSet<EndpointId>,
        begun: Result<Option<Redirection>, KernelError>,
    ) {
        let served = begun.and_then(|redirection| {
            let client = (netns.clone(), endpoints);
            let serve = |redirection| Container::serve(self.member.clone(), self.names.clone(), client, redirection);
            redirection.map(serve).transpose().map_err(|source| failed(&netns, source))
        });
        let error = match served {
            Ok(Some(container)) => {
                info!(netns, "answering DNS queries");
                self.missing.remove(&netns);
                self.containers.insert(netns, container);
                return;
            }
            Ok(None) => None,
            Err(error) => Some(error),
        };
        let Some(missing) = self.missing.get_mut(&netns) else { return };
        if let Some(error) = error.as_ref().filter(|_| missing.error.is_none()) {
            warn!(netns, %error, "cannot answer the names of containers on other hosts");
        }
        let soon = if error.is_some() { RETRY_DELAY } else { START_INTERVAL };
        missing.due = Instant::now() + if missing.since.elapsed() < START_TIMEOUT { soon } else { CHECK_INTERVAL };
        missing.error = error;
    }
}

/// Starts the redirection in a namespace; `None` if the namespace or Docker's resolver does not exist yet.
async fn begin(netns: String) -> Result<Option<Redirection>, KernelError> {
    let path = netns.clone();
    let begun = spawn_blocking(move || {
        let path = Path::new(&path);
        // The engine creates the file before the file refers to a namespace.
        match Redirection::begin(path) {
            Err(KernelError::NoNamespace { .. }) => Ok(None),
            Err(_) if !path.exists() => Ok(None),
            begun => begun?.map(Redirection::pinned).transpose(),
        }
    });
    begun.await.unwrap_or_else(|error| Err(failed(&netns, io::Error::other(error))))
}

fn failed(netns: &str, source: io::Error) -> KernelError {
    KernelError::Redirect { operation: "answer DNS queries in", path: netns.into(), source: source.into() }
}

//! DNS for containers across hosts. The queries that containers send to Docker's resolver are redirected to this
//! daemon. The daemon answers from the view, and forwards other queries to Docker's resolver.
//!
//! Names are not stored separately: `State::endpoints_called` finds them in an index of the endpoints.
//! docs/decisions/names.md has the path of a query.
//!
//! - `api`: `pontoon dns`
//! - `answer`: parses queries and builds responses; `pontoon_rules::features::dns` finds the endpoints
//! - `lookup`: finds the records for the queries of one container
//! - `server`: the loops of all listeners
//! - `serve`: sockets of one container of Docker
//! - `wanted`: the namespaces that need such sockets
//! - `caught`: containers without Docker's resolver
//! - `host`: sockets of an exposed host; the task of the services runs them, because they follow the host links
//! - `client`: resolves a name as a program in a container does
//! - `repeated`: a query of `why` that counts as the container's own
//! - `forwarder`: forwards queries to Docker's resolver
//! - `restricted`: outside names of a container under egress rules
//! - `servers`, `upstream`: the name servers of such a container, and the queries to them
//! - `own_servers`: warns if such a container wants another name server
//! - `extra_hosts`: the option `--add-host` of such a container
//! - `seals`: keeps the queries of such a container from Docker's resolver
//! - `standby`: the child process that takes the queries while the daemon is down
//! - `rounds`: lets the start of a container wait for its names
//! - `cookie`: keeps a client from expecting a cookie in vain
//! - `transport`: messages on UDP and TCP
//! - `counts`: counters of queries and responses

mod answer;
pub mod api;
mod caught;
pub(crate) mod client;
mod cookie;
mod counts;
pub(crate) mod extra_hosts;
mod forwarder;
pub(crate) mod host;
mod lookup;
mod own_servers;
pub(crate) mod repeated;
mod restricted;
mod rounds;
mod seals;
mod serve;
mod server;
pub(crate) mod servers;
mod standby;
mod transport;
mod upstream;
mod wanted;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use pontoon_rules::diagnosis::verdict::Reach;
use pontoon_rules::diagnosis::warnings::{Code, Warning};
use pontoon_rules::features::dns::restricted::enforcing;
use pontoon_rules::features::dns::{OwnFacts, namespaces};
use pontoon_rules::features::egress::rights::mode_of;
use pontoon_store::model::id::{EndpointId, NetworkId, NodeId};
use pontoon_store::model::log_index::LogIndex;
use pontoon_store::model::object::Endpoint;
use pontoon_store::model::owner::Owner;
use pontoon_store::model::policy::PolicyMode;
use pontoon_store::model::state::State;
use pontoon_store::rt::{self, sleep_until};
use pontoon_store::tasks::Task;
use pontoon_store::{Cadence, Store};
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};

pub(crate) use answer::TTL;
pub(crate) use counts::Counts;
pub use standby::process::run_standby_resolver;

use crate::config::Config;
use crate::engine::{EngineFacts, EngineFiles};
use crate::error::{DaemonError, ErrorKind};
use crate::features::egress::Egress;
use crate::kernel::{DnsProcess, KernelError, Program, Redirection, ResolverAccess, Seal};
use crate::member::feature::{Concern, Feature, Start};
use crate::member::tasks::Tasks;
use crate::member::{Member, RECOVERY_TIMEOUT};
use crate::periodic::changed;
use rounds::Rounds;
use seals::Seals;
use serve::ServedContainer;
use wanted::WantedNamespaces;

/// Interval between checks of the served containers. A check finds containers that are gone, and changed ports of
/// Docker's resolver.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Number of checks from one review of all namespaces to the next.
const CHECKS_PER_REVIEW: usize = 15;
/// Delay after a change of the state. A start causes several changes, and each round costs time for all containers.
const COALESCE_DELAY: Duration = Duration::from_millis(100);
/// Maximum number of containers in a check. The first check after a start of the engine covers all containers.
const MAX_CHECKED: usize = 16;
/// Interval between checks for the resolver of a starting container.
const START_INTERVAL: Duration = Duration::from_millis(10);
/// Delay after a failure. For example, the daemon's previous sockets in a namespace may still be open for a moment.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Time during which a container is expected to start: a busy engine takes a few seconds. Later attempts to serve the
/// container are [`CHECK_INTERVAL`] apart.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// Replaces [`RECOVERY_TIMEOUT`] after the return of another daemon. By then, a leader has noticed that it does not
/// reach this node.
const RETURN_TIMEOUT: Duration = Duration::from_secs(5);
/// Time without a run after which the daemon counts as paused. Other hosts need longer to stop and start two
/// containers.
const PAUSE_THRESHOLD: Duration = Duration::from_secs(2);

/// The feature. Its listeners and the metrics share the value.
#[derive(Debug)]
pub(crate) struct Dns {
    has_docker: bool,
    engine: Arc<EngineFacts>,
    egress: Arc<Egress>,
    /// Counters.
    pub(crate) counts: Counts,
    /// Time until which queries are answered without a test of the local replica's age; `None` during that test.
    recent_until: watch::Sender<Option<Instant>>,
    catches: caught::Catches,
    extra_hosts: extra_hosts::ExtraHosts,
    own_servers: own_servers::OwnServers,
    /// Rounds of [`run`].
    rounds: Rounds,
    /// File with the process id of the standby resolver.
    standby_pid_file: PathBuf,
    /// Reasons why Docker's resolver is open despite enforced egress rules.
    unsealed: Mutex<BTreeMap<EndpointId, String>>,
}

#[tonic::async_trait]
impl Feature for Dns {
    fn start(self: Arc<Self>, member: &Arc<Member>, tasks: &mut Tasks) {
        tasks.spawn(caught::wait_for_clients(member.clone()));

        let catcher = member.clone();
        let names = self.clone();
        tasks.with_runtime(move |tasks| tasks.run_reporting("port-53", |task| caught::run(catcher, names, task)));

        let member = member.clone();
        tasks.with_engine(move |tasks| {
            tasks.spawn(standby::run(member.clone(), self.clone()));
            tasks.run_reporting("names", |task| run(member, self, task));
        });
    }

    /// Waits until the daemon gets the queries of a container of Docker, as far as its namespace exists. Fails if egress
    /// rules are enforced, and Docker's resolver stays open.
    async fn admit(self: Arc<Self>, member: &Member, start: &Start<'_>) -> Result<(), DaemonError> {
        let endpoint = start.endpoint;
        if !endpoint.is_of_docker() {
            return Ok(());
        }

        if mode_of(&member.view(), &[endpoint]) == PolicyMode::Off {
            // Docker starts its resolver after `Join`, and asks once more. Late names are no reason to fail the start.
            if start.joining.is_none() && !self.rounds.wait().await {
                warn!(container = endpoint.name, "a container starts before its names, so its first query can fail");
            }
            return Ok(());
        }
        wait_round(&self.rounds, endpoint).await?;

        let failure = self.unsealed.lock().get(&endpoint.id).cloned();
        failure.map_or(Ok(()), |message| Err(DaemonError::new(ErrorKind::Kernel, message, seals::CURE)))
    }

    /// Waits until the daemon answers the queries of a container without Docker's resolver. Also succeeds if the kernel
    /// refuses the catch: the container then has only outside names, and the status shows the reason.
    async fn before_first_packet(self: Arc<Self>, member: &Member, start: &Start<'_>) -> Result<(), DaemonError> {
        let endpoint = start.endpoint;
        extra_hosts::learn(&self, member).await;

        if endpoint.runtime.is_some() {
            wait_round(&self.catches.rounds, endpoint).await?;
        } else if endpoint.owner() == Owner::Attach {
            caught::serve_attached(member, &self, endpoint.id).await;
        }
        Ok(())
    }

    fn warnings(&self, member: &Member, reach: &Reach<'_>, concern: Concern) -> Vec<Warning> {
        if concern == Concern::Cluster {
            return Vec::new();
        }

        let notices = self.own_servers.notices(member, reach.place.state, &self.egress);
        notices.into_iter().map(|notice| Code::OwnNameServer.of_notice(notice)).collect()
    }

    async fn leave(self: Arc<Self>) -> Vec<String> {
        standby::dismiss(&self.standby_pid_file);
        if self.has_docker {
            give_back_unsealed();
            Seal::lift_others(std::iter::empty());
        }
        Vec::new()
    }
}

impl Dns {
    pub(super) fn new(config: &Config, engine: Arc<EngineFacts>, egress: Arc<Egress>) -> Self {
        Self {
            has_docker: config.docker.is_some(),
            engine,
            egress,
            counts: Counts::default(),
            recent_until: watch::Sender::default(),
            catches: caught::Catches::default(),
            extra_hosts: extra_hosts::ExtraHosts::default(),
            own_servers: own_servers::OwnServers::default(),
            rounds: Rounds::default(),
            standby_pid_file: standby::pid_file(config),
            unsealed: Mutex::default(),
        }
    }

    fn engine_files(&self) -> Option<Arc<dyn EngineFiles>> {
        self.engine.files.lock().clone()
    }

    /// Waits until queries can be answered. After a start or a pause of the daemon, the local replica can be outdated:
    /// an address may belong to another container now.
    async fn wait_recent(&self) {
        let is_recent = |until: &Option<Instant>| until.is_some_and(|until| Instant::now() < until);
        if !is_recent(&self.recent_until.borrow()) {
            // Cannot fail, because `self` has the sender.
            let _ = self.recent_until.subscribe().wait_for(is_recent).await;
        }
    }

    /// Keeps `recent_until` ahead. Waits for the leader first, after each pause of this process, and whenever another
    /// daemon is back: that daemon may have a majority without this node, and its containers may change addresses.
    async fn keep_recent(&self, member: &Member) {
        let mut outages = member.paths().outages();
        self.recent_until.send_replace(None);

        loop {
            let previous_outages = std::mem::replace(&mut outages, member.paths().outages());
            let has_peer_returned = previous_outages.keys().any(|node| !outages.contains_key(node));
            if has_peer_returned || self.recent_until.borrow().is_none_or(|until| until <= Instant::now()) {
                self.recent_until.send_replace(None);
                let timeout = if has_peer_returned { RETURN_TIMEOUT } else { RECOVERY_TIMEOUT };
                wait_for_replica(member.store(), timeout).await;
            }

            self.recent_until.send_replace(Some(Instant::now() + PAUSE_THRESHOLD));
            sleep_until(Cadence::default().after(PAUSE_THRESHOLD / 2)).await;
        }
    }
}

async fn wait_round(rounds: &Rounds, endpoint: &Endpoint) -> Result<(), DaemonError> {
    if rounds.wait().await {
        return Ok(());
    }

    let message = format!("the names for container {} were not ready within {START_TIMEOUT:?}", endpoint.name);
    Err(DaemonError::new(ErrorKind::Kernel, message, "see pontoon status, and start the container again"))
}

/// Calls `read` with the dead hosts and the ended endpoints, which the view lacks.
pub(crate) fn with_facts<R>(member: &Member, read: impl FnOnce(OwnFacts<'_>, &BTreeSet<EndpointId>) -> R) -> R {
    let dead = member.paths().dead_hosts();
    read(OwnFacts::with_dead(&dead), &member.ended())
}

/// Gives the names back to Docker at once, after the member has stopped. Docker's resolver stays closed in the containers
/// under enforced egress rules.
pub(crate) fn give_back_unsealed() {
    Program::unpin_others(std::iter::empty());
}

/// Returns the endpoints whose DNS queries this daemon must answer, each with the path of its namespace. `joined`: the
/// containers that are starting.
fn clients<'a>(
    view: &'a State,
    ended: &BTreeSet<EndpointId>,
    me: NodeId,
    joined: &'a BTreeMap<EndpointId, String>,
) -> Vec<(EndpointId, &'a str)> {
    let mut clients: Vec<_> = namespaces(view, me).filter(|(id, _)| !ended.contains(id)).collect();
    clients.extend(joined.iter().map(|(id, netns)| (*id, netns.as_str())));
    clients.sort_unstable();
    clients.dedup();
    clients
}

/// Answers the DNS queries of the containers of this node, until the member is stopped.
async fn run(member: Arc<Member>, names: Arc<Dns>, task: Task) {
    let mut served = ServedContainers {
        member: member.clone(),
        names: names.clone(),
        containers: BTreeMap::new(),
        missing: BTreeMap::new(),
        wanted: WantedNamespaces::default(),
        outdated: BTreeSet::new(),
        seals: Seals::default(),
        checks: 0,
        connections: 0,
    };

    let work =
        async { tokio::join!(names.keep_recent(&member), served.keep_up(task), extra_hosts::follow(&names, &member)) };
    // The pinned programs stay, so queries wait for the next member or for the standby resolver.
    member.unless_stopped(work).await;
}

/// Waits for changes of the state. The driver itself signals a start or a stop, so only a change of the networks with
/// `enforced` egress rules is urgent.
async fn after_changes(member: &Member, mut changes: rt::watch::Receiver<LogIndex>, enforced: &BTreeSet<NetworkId>) {
    changed(&mut changes).await;

    let urgent = async {
        while enforcing(&member.view()) == *enforced {
            changed(&mut changes).await;
        }
    };
    let _ = timeout(COALESCE_DELAY, urgent).await;
}

/// Waits until the local replica is up to date, at most for `timeout`.
async fn wait_for_replica(store: &Store, timeout: Duration) {
    let end = Instant::now() + timeout;
    while Instant::now() < end && store.read_barrier(end.saturating_duration_since(Instant::now())).await.is_err() {
        sleep(RETRY_DELAY).await;
    }
}

/// Namespace that the next check covers.
struct CheckedNamespace {
    /// Path of the namespace.
    netns: String,
    /// The reference is weak, because a `ResolverAccess` keeps its namespace alive.
    resolver: Weak<ResolverAccess>,
}

impl CheckedNamespace {
    /// Returns whether the namespace is gone, or a restarted engine has changed the port of Docker's resolver.
    fn is_gone(&self) -> bool {
        self.resolver.upgrade().is_some_and(|resolver| !resolver.is_there())
    }
}

/// Checks the namespaces after [`CHECK_INTERVAL`]. The task returns the paths of the namespaces that are gone.
fn spawn_check(namespaces: Vec<CheckedNamespace>) -> JoinHandle<Vec<String>> {
    tokio::spawn(async move {
        sleep_until(Cadence::default().after(CHECK_INTERVAL)).await;
        if namespaces.is_empty() {
            return Vec::new();
        }

        let find_gone =
            move || namespaces.into_iter().filter(CheckedNamespace::is_gone).map(|gone| gone.netns).collect();
        spawn_blocking(find_gone).await.unwrap_or_default()
    })
}

/// Error for a container whose DNS queries the daemon cannot answer.
#[derive(Debug, thiserror::Error)]
#[error("{why}; the container in {netns} does not get the names of containers on other hosts")]
struct Unserved {
    netns: String,
    why: String,
}

/// Served containers, and namespaces that still wait for Docker's resolver.
struct ServedContainers {
    member: Arc<Member>,
    names: Arc<Dns>,
    /// Served containers, by the path of their namespace.
    containers: BTreeMap<String, ServedContainer>,
    /// Wanted namespaces without a service, by their path.
    missing: BTreeMap<String, UnservedNamespace>,
    wanted: WantedNamespaces,
    /// Namespaces in which `containers` and `missing` may differ from `wanted`.
    outdated: BTreeSet<String>,
    seals: Seals,
    /// Number of checks so far.
    checks: usize,
    /// Number of connections to Docker at the latest check. A restarted engine gives its resolvers new ports.
    connections: u64,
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
    /// Follows the view, and the starting containers.
    async fn keep_up(&mut self, task: Task) {
        let member = self.member.clone();
        let names = self.names.clone();
        let mut applied = member.changes();
        let mut placements = member.local_endpoints.placements.subscribe();
        let mut confined = names.egress.confined.subscribe();
        let mut check = spawn_check(Vec::new());
        let mut sweep_due = Some(Instant::now() + START_TIMEOUT);
        let mut only_retries = false;

        loop {
            let callers = names.rounds.begin();
            only_retries &= callers.is_empty();

            // A round of retries does not follow the state, so a change must still cause the next round.
            if !only_retries {
                applied.borrow_and_update();
            }

            task.begin();
            if !only_retries {
                self.follow();
            }
            self.seals.add_missing(&member, &names).await;
            self.serve_missing(!callers.is_empty()).await;
            for (netns, container) in &mut self.containers {
                container.set_sealed(self.seals.has(netns)).await;
            }
            self.seals.report(&member, &names, |netns| self.containers.get(netns)?.detour_error());
            task.end(self.problem());
            callers.release();

            only_retries = false;
            tokio::select! {
                () = after_changes(&member, applied.clone(), &self.seals.networks) => {}
                () = names.rounds.requested.notified() => {}
                () = names.wait_recent(), if self.seals.needs_sweep() => {
                    self.follow();
                    self.seals.sweep();
                }
                _ = placements.changed() => {}
                _ = confined.changed(), if self.seals.has_closed() => {}
                () = sleep_until(Cadence::default().after(self.retry_delay())), if !self.missing.is_empty() => {
                    only_retries = true;
                }
                gone = &mut check => {
                    self.stop_serving(gone.unwrap_or_default());
                    if self.checks.is_multiple_of(CHECKS_PER_REVIEW) {
                        self.review_all();
                    }

                    // A previous daemon can have left programs in containers that have no endpoint any more.
                    if sweep_due.take_if(|due| *due <= Instant::now()).is_some() {
                        Program::unpin_others(self.wanted.paths().map(Path::new));
                    }

                    check = spawn_check(self.next_checked());
                }
            }
        }
    }

    /// Returns the time until the next attempt to find a resolver.
    fn retry_delay(&self) -> Duration {
        if self.seals.awaits_namespace {
            return START_INTERVAL;
        }

        let due = self.missing.values().map(|missing| missing.due.saturating_duration_since(Instant::now())).min();
        due.unwrap_or(CHECK_INTERVAL)
    }

    /// Returns the namespaces for the next check. The checks go through the containers slice by slice.
    fn next_checked(&mut self) -> Vec<CheckedNamespace> {
        let connections = self.names.engine.connections.load(Ordering::Relaxed);
        let has_new_ports = std::mem::replace(&mut self.connections, connections) != connections;
        let slices = if has_new_ports { 1 } else { self.containers.len().div_ceil(MAX_CHECKED).max(1) };
        self.checks += 1;

        self.containers
            .iter()
            .skip(self.checks % slices)
            .step_by(slices)
            .map(|(netns, served)| CheckedNamespace { netns: netns.clone(), resolver: served.resolver() })
            .collect()
    }

    /// Ends the DNS services of the namespaces that a check has found gone.
    fn stop_serving(&mut self, gone: Vec<String>) {
        for netns in gone {
            debug!(netns, "the socket of Docker's resolver is gone");
            // The pinned program stays, and keeps the queries from a restarted resolver.
            if self.containers.remove(&netns).is_some() {
                self.outdated.insert(netns);
            }
        }
    }

    /// Updates `wanted`, and marks the changed namespaces as outdated.
    fn update_wanted(&mut self) {
        let (view, ended) = self.member.view_with_ended();
        let joined = self.member.local_endpoints.joined(&view);

        let clients = clients(&view, &ended, self.member.node(), &joined);
        self.outdated.extend(self.wanted.update(&clients));
    }

    /// Marks all namespaces as outdated. This slow repair finds what the changes by id have missed.
    fn review_all(&mut self) {
        self.outdated.extend(self.wanted.paths().chain(self.containers.keys()).chain(self.missing.keys()).cloned());
    }

    /// Ends the DNS services of unwanted namespaces, and notes the namespaces that lack a service.
    fn follow(&mut self) {
        self.update_wanted();
        self.seals.follow(&self.member, self.wanted.clients(), &self.names);

        let now = Instant::now();
        for netns in std::mem::take(&mut self.outdated) {
            let Some(endpoints) = self.wanted.endpoints_in(&netns) else {
                self.missing.remove(&netns);
                self.containers.remove(&netns);
                Program::unpin(Path::new(&netns));
                continue;
            };

            if let Some(container) = self.containers.get(&netns) {
                container.set_endpoints(endpoints);
            } else {
                self.missing.entry(netns).or_insert(UnservedNamespace { since: now, due: now, error: None });
            }
        }
    }

    /// Tries to serve the namespaces whose attempt is due, or all of them.
    async fn serve_missing(&mut self, all: bool) {
        let now = Instant::now();

        let due = self.missing.iter().filter(|(_, missing)| all || missing.due <= now).map(|(netns, _)| netns.clone());
        let attempts = join_all(due.map(async |netns| (netns.clone(), begin_redirection(netns).await))).await;

        for (netns, redirection) in attempts {
            match self.serve(&netns, redirection) {
                Ok(Some(container)) => {
                    info!(netns, "answering DNS queries");
                    self.missing.remove(&netns);
                    self.containers.insert(netns, container);
                }
                Ok(None) => self.schedule_retry(&netns, None),
                Err(error) => self.schedule_retry(&netns, Some(error)),
            }
        }
    }

    /// Returns the error of a container that cannot be served.
    fn problem(&self) -> Result<(), Unserved> {
        for (netns, missing) in &self.missing {
            if let Some(error) = &missing.error {
                return Err(Unserved { netns: netns.clone(), why: error.to_string() });
            }
        }
        Ok(())
    }

    /// Starts the listeners on the result of [`begin_redirection`]; `None` if there is no redirection yet.
    fn serve(
        &self,
        netns: &str,
        redirection: Result<Option<Redirection>, KernelError>,
    ) -> Result<Option<ServedContainer>, KernelError> {
        let Some(redirection) = redirection? else { return Ok(None) };
        let endpoints = self.wanted.endpoints_in(netns).cloned().unwrap_or_default();

        ServedContainer::serve(self.member.clone(), self.names.clone(), endpoints, redirection)
            .map(Some)
            .map_err(|source| redirect_error(netns, source))
    }

    /// Records an attempt that has started no service, and sets the time of the next attempt.
    fn schedule_retry(&mut self, netns: &str, error: Option<KernelError>) {
        let Some(missing) = self.missing.get_mut(netns) else { return };
        if let Some(error) = &error
            && missing.error.is_none()
        {
            warn!(netns, %error, "cannot answer the names of containers on other hosts");
        }

        let delay = if missing.since.elapsed() >= START_TIMEOUT {
            CHECK_INTERVAL
        } else if error.is_some() {
            RETRY_DELAY
        } else {
            START_INTERVAL
        };
        missing.due = Instant::now() + delay;
        missing.error = error;
    }
}

/// Starts the redirection in a namespace; `None` if the namespace or Docker's resolver does not exist yet.
async fn begin_redirection(netns: String) -> Result<Option<Redirection>, KernelError> {
    let begin = |path: &Path| Redirection::begin(path, DnsProcess::Daemon)?.map(Redirection::pinned).transpose();
    Ok(in_namespace(netns, begin).await?.flatten())
}

/// Calls `begin` with the path of a namespace, on a thread that may block; `None` if the namespace does not exist yet.
async fn in_namespace<T: Send + 'static>(
    netns: String,
    begin: fn(&Path) -> Result<T, KernelError>,
) -> Result<Option<T>, KernelError> {
    let path = netns.clone();
    let begun = spawn_blocking(move || {
        let path = Path::new(&path);
        // The engine creates the file before the file refers to a namespace.
        match begin(path) {
            Err(KernelError::NoNamespace { .. }) => Ok(None),
            Err(KernelError::Namespace { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(_) if !path.exists() => Ok(None),
            begun => begun.map(Some),
        }
    });

    begun.await.unwrap_or_else(|error| Err(redirect_error(&netns, io::Error::other(error))))
}

fn redirect_error(netns: &str, source: io::Error) -> KernelError {
    KernelError::Redirect { operation: "answer DNS queries in", path: netns.into(), source: source.into() }
}

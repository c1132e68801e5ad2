//! Cluster member of this daemon: the store, the reconcile loop and the other background tasks.

pub(crate) mod cluster_view;
pub(crate) mod containers;
mod disk;
pub mod endpoints;
pub(crate) mod events;
pub(crate) mod feature;
pub(crate) mod leader;
pub(crate) mod life_cycle;
pub(crate) mod objects;
pub(crate) mod peers;
mod queue;
pub mod read;
pub(crate) mod report;
pub(crate) mod rollback;
pub(crate) mod tasks;
pub(crate) mod vote;
pub(crate) mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_rules::containers::facts::ContainerFacts;
use pontoon_store::model::admin::Origin;
use pontoon_store::model::command::{Command, Outcome};
use pontoon_store::model::id::{ClusterId, EndpointId, NodeId, RaftId};
use pontoon_store::model::log_index::LogIndex;
use pontoon_store::model::object::Node;
use pontoon_store::rt::{Instant, JoinHandle, sleep, watch};
use pontoon_store::{ReadError, StateGuard, Store, StoreSlot, ThreadSafe};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use self::containers::view::ViewState;
use self::containers::{Containers, HostTable};
use self::endpoints::local::LocalEndpoints;
pub use self::endpoints::{attach, journal};
use self::feature::{Feature, Features};
use crate::config::Config;
use crate::error::DaemonError;
use crate::identity::{FolderPresence, Membership};
use crate::kernel::{DirectKernel, HostKernel};
use crate::reconcile::Reconciler;

/// Maximum time for a write. Less than the 5 s within which a request without quorum must be answered.
pub(crate) const WRITE_DEADLINE: Duration = Duration::from_secs(4);
/// Maximum time a read waits for the leader before the local state answers.
pub(crate) const READ_DEADLINE: Duration = Duration::from_secs(2);
/// Maximum time for which a new member waits until its whole log is applied. An election takes up to a second.
pub(crate) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time for a change of the Raft membership.
const EXPEL_DEADLINE: Duration = Duration::from_secs(15);
/// Interval of quorum checks during a change of the Raft membership.
const QUORUM_INTERVAL: Duration = Duration::from_millis(100);

/// Running member of a cluster.
pub struct Member {
    cluster: ClusterId,
    node: NodeId,
    raft_id: RaftId,
    store: Store,
    pub(crate) reconciler: ThreadSafe<Reconciler>,
    /// The table of this node's engine, and the view.
    pub(crate) containers: ThreadSafe<Arc<Containers>>,
    /// Facts about this node's endpoints that the cluster's state does not have yet.
    pub(crate) local_endpoints: ThreadSafe<Arc<LocalEndpoints>>,
    /// Number of endpoints that the collector has ended.
    reclaimed: AtomicU64,
    repairs: Mutex<Repairs>,
    queue: ThreadSafe<queue::Queue>,
    pub(crate) warnings: ThreadSafe<Arc<warnings::Warnings>>,
    pub(crate) events: ThreadSafe<Arc<events::Events>>,
    pub(crate) peers: ThreadSafe<Arc<peers::Peers>>,
    pub(crate) config: ThreadSafe<Config>,
    folder: FolderPresence,
    /// Access to the other nodes.
    pub(crate) slot: ThreadSafe<StoreSlot>,
    pub(crate) features: ThreadSafe<Features>,
    pub(crate) direct_kernel: ThreadSafe<Arc<dyn DirectKernel>>,
    /// True if this member has taken over from another one, after a change of the node's role.
    pub(crate) is_successor: bool,
    /// Ends the background tasks.
    pub(crate) stop: CancellationToken,
    /// `None` before the tasks start, and after they have ended.
    background: ThreadSafe<Mutex<Option<Background>>>,
}

/// Work on this node's endpoints. The work continues when the role of the node changes.
#[derive(Debug, Clone)]
pub(crate) struct CarriedState {
    /// The containers of the engine.
    pub(crate) containers: Arc<Containers>,
    /// Facts about this node's endpoints that the cluster's state does not have yet.
    pub(crate) local_endpoints: Arc<LocalEndpoints>,
    /// Index of the latest state that was applied to the kernel. An older state must not be applied.
    pub(crate) reached: LogIndex,
    /// Warnings of the tasks.
    pub(crate) warnings: Arc<warnings::Warnings>,
    /// Events of this node.
    pub(crate) events: Arc<events::Events>,
    /// True after a change of the role; false for the first member of a membership or of a process.
    pub(crate) is_from_member: bool,
}

impl CarriedState {
    /// Returns the state for the first member of a membership or of a process.
    pub(crate) fn first(containers: Containers, reached: LogIndex) -> Self {
        Self {
            containers: Arc::new(containers),
            local_endpoints: Arc::default(),
            reached,
            warnings: Arc::default(),
            events: Arc::default(),
            is_from_member: false,
        }
    }
}

/// The parts of the daemon that a member uses.
pub(crate) struct Host {
    pub(crate) config: Config,
    pub(crate) folder: FolderPresence,
    pub(crate) slot: StoreSlot,
    pub(crate) features: Features,
    pub(crate) direct_kernel: Arc<dyn DirectKernel>,
}

/// Repairs in this node's container engine: networks and connections that Docker had lost and that pontoond restored.
#[derive(Debug, Clone, Default)]
pub struct Repairs {
    /// Number of repairs by kind.
    pub counts: BTreeMap<&'static str, u64>,
    /// Description of the latest repair. Empty if there was none.
    pub latest: String,
}

/// Background tasks that end with the member.
pub(crate) struct Background {
    /// The reconcile loop. Returns the kernel handle at its end.
    pub(crate) reconcile: JoinHandle<Box<dyn HostKernel>>,
    pub(crate) others: Vec<JoinHandle<()>>,
}

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Member").field("cluster", &self.cluster).field("node", &self.node).finish_non_exhaustive()
    }
}

impl Member {
    /// Returns this node, once the local state knows the node.
    pub(crate) fn own_node(&self) -> Option<Node> {
        let state = self.replica();
        let node = state.nodes.get(&self.node())?;
        self.store.is_known_in(&state).then(|| node.clone())
    }

    /// Creates a member without its background tasks: [`Self::set_background`] adds them.
    pub(crate) fn new(
        membership: Membership,
        store: Store,
        carried: CarriedState,
        reconciler: Reconciler,
        peers: Arc<peers::Peers>,
        host: Host,
    ) -> Self {
        Self {
            cluster: membership.cluster,
            node: membership.node,
            raft_id: membership.raft_id,
            store,
            reconciler: ThreadSafe::new(reconciler),
            containers: ThreadSafe::new(carried.containers),
            local_endpoints: ThreadSafe::new(carried.local_endpoints),
            reclaimed: AtomicU64::new(0),
            repairs: Mutex::default(),
            queue: ThreadSafe::new(queue::Queue::default()),
            warnings: ThreadSafe::new(carried.warnings),
            events: ThreadSafe::new(carried.events),
            peers: ThreadSafe::new(peers),
            config: ThreadSafe::new(host.config),
            folder: host.folder,
            slot: ThreadSafe::new(host.slot),
            features: ThreadSafe::new(host.features),
            direct_kernel: ThreadSafe::new(host.direct_kernel),
            is_successor: carried.is_from_member,
            stop: CancellationToken::new(),
            background: ThreadSafe::new(Mutex::new(None)),
        }
    }

    /// Sets the background tasks, which end with the member.
    pub(crate) fn set_background(&self, background: Background) {
        *self.background.lock() = Some(background);
    }

    /// Stops the background tasks, then the store. The kernel keeps its configuration. Returns the kernel handle for a
    /// cleanup.
    pub(crate) async fn stop(&self) -> Option<Box<dyn HostKernel>> {
        let kernel = self.end_work().await;
        self.store.clone().shutdown().await;
        kernel
    }

    /// Stops all background tasks. The store continues to serve pending requests.
    pub(crate) async fn end_work(&self) -> Option<Box<dyn HostKernel>> {
        self.stop.cancel();
        let background = self.background.lock().take()?;

        tasks::wait_for_end(background.others).await;

        let kernel = background.reconcile.await;
        kernel.inspect_err(|error| warn!(%error, "the reconcile loop ended with an error")).ok()
    }

    /// Returns the id of the cluster.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Returns the id of this node.
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Returns the Raft id of this node.
    pub fn raft_id(&self) -> RaftId {
        self.raft_id
    }

    /// Returns the store.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Returns the replica: the state as the log has it. Most readers want the [view](Self::view).
    pub(crate) fn replica(&self) -> StateGuard<'_> {
        self.store.state()
    }

    /// Returns the view: the replica with the containers that the log lacks. The rules of [`pontoon_store::Store::state`]
    /// apply.
    pub(crate) fn view(&self) -> ViewState<'_> {
        self.containers.view(&self.store)
    }

    /// Returns a receiver that wakes after each change of [`Self::view`]. Unlike the store's own receiver, it takes a
    /// stream of commits in groups, so a task that always runs must use this one.
    pub(crate) fn changes(&self) -> watch::Receiver<LogIndex> {
        self.containers.changes()
    }

    /// Returns the facts about this host's containers that the view lacks.
    pub(crate) fn container_facts(&self) -> Arc<ContainerFacts> {
        self.local_endpoints.container_facts.get()
    }

    /// Returns the feature of a type.
    pub(crate) fn feature<F: Feature>(&self) -> Arc<F> {
        self.features.get()
    }

    /// Returns this host's table of containers.
    pub(crate) fn table(&self) -> HostTable<'_> {
        HostTable { member: self }
    }

    /// Returns the state that the next member of this daemon takes over, after a change of the node's role.
    pub(crate) fn carried_state(&self) -> CarriedState {
        let reached = *self.store.applied().borrow();
        CarriedState {
            containers: self.containers.clone(),
            local_endpoints: self.local_endpoints.clone(),
            warnings: self.warnings.clone(),
            events: self.events.clone(),
            is_from_member: true,
            reached,
        }
    }

    /// Returns the endpoints of this node that have ended, although the view has them as running: their end is a write
    /// that the log has not confirmed.
    pub(crate) fn ended(&self) -> BTreeSet<EndpointId> {
        // Usually nothing ends, and the view need not be locked.
        if self.local_endpoints.ending().is_empty() {
            return BTreeSet::new();
        }
        self.view_with_ended().1
    }

    /// Returns the view together with [`Self::ended`].
    pub(crate) fn view_with_ended(&self) -> (ViewState<'_>, BTreeSet<EndpointId>) {
        self.containers.view_with_ended(&self.store, &self.local_endpoints)
    }

    /// Returns the number of endpoints that the collector has ended: without a namespace, or never finished.
    pub fn reclaimed(&self) -> u64 {
        self.reclaimed.load(Ordering::Relaxed)
    }

    /// Adds to the number of endpoints that the collector has ended.
    pub(crate) fn count_reclaimed(&self, count: u64) {
        self.reclaimed.fetch_add(count, Ordering::Relaxed);
    }

    /// Returns the repairs in this node's container engine.
    pub fn repairs(&self) -> Repairs {
        self.repairs.lock().clone()
    }

    /// Counts a repair in this node's container engine.
    pub(crate) fn count_repair(&self, kind: &'static str, latest: String) {
        let mut repairs = self.repairs.lock();
        *repairs.counts.entry(kind).or_default() += 1;
        repairs.latest = latest;
    }

    /// Writes through the leader. `origin` is the user who asked for the write.
    pub async fn propose(&self, command: Command, origin: Option<&Origin>) -> Result<Outcome, DaemonError> {
        self.propose_until(Instant::now() + WRITE_DEADLINE, command, origin).await
    }

    /// Writes through the leader until a deadline, which several attempts may share.
    pub(crate) async fn propose_until(
        &self,
        end: Instant,
        command: Command,
        origin: Option<&Origin>,
    ) -> Result<Outcome, DaemonError> {
        self.check_write(&command, origin)?;

        // An engine's handler has its own deadline, and a task tries again.
        let time_left = end.saturating_duration_since(Instant::now());
        let time_left = if origin.is_some_and(disk::is_of_user) { self.patience(time_left) } else { time_left };

        self.store.propose(command.by(origin), time_left).await.map_err(|error| self.write_error(error))
    }

    /// Updates the local state to include every write acknowledged before this call.
    pub async fn refresh(&self) -> Result<(), DaemonError> {
        self.store.read_barrier(self.patience(READ_DEADLINE)).await.map_err(|error| self.read_error(error))
    }

    /// Writes to an object that a user names, such as a network. `write` looks up the name in the local state and
    /// proposes the command. After "not found", refreshes the local state and calls `write` again. The first call can
    /// safely use an outdated state:
    ///
    /// - An object keeps its id, and ids are never reused. An outdated id leads to "not found", never to another
    ///   object.
    /// - An outdated state lacks a new name, which also leads to "not found".
    ///
    /// A number can be an id or the name of a newer object, and the name has priority. For a number, the refresh
    /// therefore comes first.
    ///
    /// All steps share the deadline of one write, which `write` gets as its argument.
    pub(crate) async fn write_named<T, F>(&self, wanted: &str, write: impl Fn(Instant) -> F) -> Result<T, DaemonError>
    where
        F: Future<Output = Result<T, DaemonError>>,
    {
        let end = Instant::now() + WRITE_DEADLINE;
        let refresh = async || {
            let time_left = end.saturating_duration_since(Instant::now());
            let deadline = self.patience(time_left.min(READ_DEADLINE));
            self.store.read_barrier(deadline).await.map_err(|error| self.read_error(error))
        };

        if wanted.parse::<u64>().is_ok() {
            refresh().await?;
            return write(end).await;
        }
        once_more_if_not_found(|| write(end), refresh).await
    }

    /// Runs a future to its end. Returns `None` if the member stops first.
    pub(crate) async fn unless_stopped<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        self.stop.run_until_cancelled(work).await
    }

    /// Removes a member from the Raft membership. The removal takes several steps, sometimes with an election. Tries
    /// until the deadline, or until the majority is lost.
    pub async fn expel(&self, raft_id: RaftId) -> Result<(), DaemonError> {
        tokio::select! {
            biased;
            done = self.store.expel(raft_id, EXPEL_DEADLINE) => Ok(done?),
            lost = self.quorum_lost() => Err(lost),
        }
    }

    /// Returns an error once no majority has answered for [`WRITE_DEADLINE`].
    async fn quorum_lost(&self) -> DaemonError {
        loop {
            match self.store.read_barrier(WRITE_DEADLINE).await {
                Err(ReadError::NoQuorum { missing }) if !self.store.majority_answers(&missing) => {
                    return self.read_error(ReadError::NoQuorum { missing });
                }
                // A removed member cannot read, although the majority answers. In this case, `expel` reports the
                // removal.
                _ => sleep(QUORUM_INTERVAL).await,
            }
        }
    }
}

/// Calls `write`. On "not found", refreshes the local state and calls `write` once more.
async fn once_more_if_not_found<T, F, R>(write: impl Fn() -> F, refresh: impl FnOnce() -> R) -> Result<T, DaemonError>
where
    F: Future<Output = Result<T, DaemonError>>,
    R: Future<Output = Result<(), DaemonError>>,
{
    match write().await {
        Err(error) if error.is_not_found() => {
            refresh().await?;
            write().await
        }
        answer => answer,
    }
}

#[cfg(test)]
mod tests;

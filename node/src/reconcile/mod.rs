//! Reconcile loop: reads the desired and the observed state, plans the difference, executes the steps and reports.
//!
//! State changes, kernel events, requests and a timer wake the loop. A pass covers the scopes that were marked or whose
//! inputs have changed. The first pass covers all scopes, so a restart needs no special code. If a state change leaves
//! the desired state of this node unchanged, the loop does not read the kernel.
//!
//! - This module has the loop ([`ReconcileLoop::run`]) and its handle for other tasks ([`Reconciler`]).
//! - `core` makes one pass, and keeps the results that the next pass needs.
//! - `lapse` follows the time during which the host lacks its tables.
//! - `pace` decides when the next pass is due.
//! - `retry` has the backoff of each failed step.
//!
//! The simulation runs this loop too. Time and threads therefore come from [`pontoon_store::rt`], and each choice
//! between futures is `biased`: a random choice would not repeat with the simulation's seed.

mod core;
mod lapse;
mod pace;
mod retry;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_rules::cluster::notice::Notice;
use pontoon_rules::containers::facts::ContainerFacts;
use pontoon_rules::dataplane::naming::KernelNames;
use pontoon_rules::dataplane::object::Scope;
use pontoon_rules::dataplane::observed::HostFacts;
use pontoon_rules::dataplane::relay::PathChoices;
use pontoon_rules::dataplane::runtime_ports;
use pontoon_rules::diagnosis::events::LapseStart;
use pontoon_rules::reconcile::inputs::Difference;
use pontoon_rules::reconcile::scope::Mark;
use pontoon_store::model::encryption::Transport;
use pontoon_store::model::id::{EndpointId, NodeId, Vni};
use pontoon_store::model::log_index::LogIndex;
use pontoon_store::model::object::Endpoint;
use pontoon_store::model::state::{ObjectKey, State};
use pontoon_store::model::time::Timestamp;
use pontoon_store::rt::{self, now, sleep, sleep_until, watch};
use pontoon_store::tasks::Task;
use thiserror::Error;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use self::core::PassState;
use crate::error::{DaemonError, ErrorKind};
use crate::kernel::{Kernel, KernelError};
use pace::PassTimer;

/// Delay after a state change to collect further changes, because writes come in bursts.
const COALESCE_DELAY: Duration = Duration::from_millis(5);

/// Maximum number of requests that wait for a pass. Each attach and each detach makes a request.
const MAX_REQUESTS: usize = 256;

/// Number of marks above which a pass over all scopes is cheaper.
const MAX_MARKS: usize = 4096;

/// Maximum number of failed steps in the status. The first failures are enough to show a common cause.
const MAX_FAILURES: usize = 20;

/// Source of the desired state.
pub trait StateSource: Send + Sync + 'static {
    /// Returns the id of this node; `None` while the node is in no cluster.
    fn node(&self) -> Option<NodeId>;

    /// Returns whether `state` contains this node. In a state from before the node's admission, the node id may belong
    /// to another node.
    fn is_known(&self, state: &State) -> bool;

    /// Returns the latest index if no change after `index` affects this node. `None` is always correct, and makes the loop
    /// derive the desired objects again.
    fn unaffected_until(&self, _index: LogIndex) -> Option<LogIndex> {
        None
    }

    /// Returns the facts about services that the state lacks. A change of these facts needs a requested pass.
    fn service_facts(&self) -> Arc<ContainerFacts> {
        Arc::default()
    }

    /// Returns whether the host's engine has answered. A change needs a pass for [`Mark::Host`].
    fn has_engine_answered(&self) -> bool {
        false
    }

    /// Returns this node's choices for the paths of the tunnels. A change of the choices needs a requested pass.
    fn path_choices(&self) -> Arc<PathChoices> {
        Arc::default()
    }

    /// Takes the containers whose IPv6 switches differ from the state. The value is true if IPv6 is off.
    fn note_ipv6_switches(&self, _switches: BTreeMap<EndpointId, bool>) {}

    /// Takes the start of a time without the host's tables, which has just ended.
    fn note_lapse(&self, _start: LapseStart) {}

    /// Calls `read` with a consistent state and the ending endpoints. Ending endpoints lose their interfaces although
    /// the state still contains the endpoints.
    fn with_state<R>(&self, read: impl FnOnce(&State, &BTreeSet<EndpointId>) -> R) -> R;

    /// Calls `read` like [`Self::with_state`], also with the objects that may have changed since `position`. Moves the
    /// position to the present state. `None` for the changes is always correct.
    #[doc(hidden)]
    fn with_changes<R>(
        &self,
        _position: &mut StatePosition,
        read: impl FnOnce(&State, &BTreeSet<EndpointId>, Option<&[ObjectKey]>) -> R,
    ) -> R {
        self.with_state(|state, ending| read(state, ending, None))
    }
}

/// The state that a reader has got from a source. The default position is that of no state.
#[doc(hidden)]
#[derive(Debug, Clone, Default)]
pub struct StatePosition {
    /// Index of the replica. `None`: the log cannot tell the changes since.
    pub(crate) index: Option<LogIndex>,
    /// Objects in which the state has differed from the replica.
    pub(crate) overlaid: BTreeSet<ObjectKey>,
}

/// Status of the reconcile loop since the daemon started.
#[derive(Debug, Clone, Default)]
pub struct DataPlaneStatus {
    /// Number of passes.
    pub passes: u64,
    /// Number of steps that the first pass planned, without the fast path, which every daemon creates anew.
    pub first_pass_steps: u64,
    /// True once the first pass is over.
    pub first_pass_done: bool,
    /// Number of steps that the latest pass planned.
    pub last_pass_steps: u64,
    /// Index of the latest reconciled state: the state of the latest pass, or a later state with the same desired
    /// objects.
    pub reconciled_index: LogIndex,
    /// Number of repaired drifts, by kind of object.
    pub drift: BTreeMap<&'static str, u64>,
    /// Latest repair, as text; empty before the first repair.
    pub last_drift: String,
    /// Failed steps of the latest pass, or the error that prevented the pass.
    pub failures: Vec<String>,
    /// Scopes of the failed steps in the latest complete pass.
    pub failed_scopes: Vec<Scope>,
    /// Error of a failed step of the fast path in the latest pass, by network.
    pub fast_path_failures: BTreeMap<Vni, String>,
    /// Notes for the administrator.
    pub notes: Vec<String>,
    /// Endpoints of this node whose sandboxes are gone, with the sandbox keys. These endpoints are to be released.
    pub vanished: BTreeMap<EndpointId, String>,
    /// Endpoints of this node with inaccessible sandboxes, and the reasons.
    pub hidden: BTreeMap<EndpointId, String>,
    /// Facts about the host from the latest pass.
    pub facts: HostFacts,
    /// Endpoints whose containers have their service tables.
    pub clients: BTreeSet<EndpointId>,
}

/// Failed step.
#[derive(Debug, Clone, Error)]
#[error("{step}: {error}")]
pub struct StepFailure {
    /// Scope of the step.
    pub scope: Scope,
    /// Step, as text.
    pub step: String,
    /// Cause.
    pub error: Arc<KernelError>,
}

/// Result of a pass.
#[derive(Debug, Clone, Default)]
pub struct PassReport {
    /// Index of the reconciled state.
    pub index: LogIndex,
    /// Number of planned steps.
    pub steps: usize,
    /// Failed steps.
    pub failures: Vec<StepFailure>,
    /// Endpoints whose interfaces could not be removed from their networks, and the reasons.
    pub not_removed: BTreeMap<EndpointId, String>,
    /// Endpoints whose sandboxes are gone, and the evidence.
    pub vanished: BTreeMap<EndpointId, String>,
    /// Endpoints with inaccessible sandboxes, and the reasons.
    pub hidden: BTreeMap<EndpointId, String>,
}

impl PassReport {
    /// Returns the reason why the tunnels cannot carry the frames of an endpoint; `None` also on a plain network.
    pub fn tunnel_problem(&self, state: &State, endpoint: &Endpoint) -> Option<String> {
        let network = state.networks.get(&endpoint.network)?;
        if network.transports().sending != Transport::Encrypted {
            return None;
        }
        if state.nodes.get(&endpoint.node)?.tunnel.is_none() {
            return Some(KernelError::NoWireGuard.to_string());
        }

        let sending_tunnel = Scope::Tunnel(state.cluster.as_ref()?.rotations.slots().sending);
        let failure = self.failures.iter().find(|failure| failure.scope == sending_tunnel)?;
        Some(failure.error.to_string())
    }

    /// Returns the problem of the ports that the daemon forwards to a container of podman or CNI.
    pub(crate) fn port_problem(&self, endpoint: &Endpoint) -> Option<String> {
        let failure = self.failures.iter().find(|failure| runtime_ports::is_written_by(&failure.step))?;
        (endpoint.egress_host.is_some() && !endpoint.ports.is_empty()).then(|| failure.error.to_string())
    }

    /// Returns the first problem of an endpoint of this node on a network; `None` if the endpoint works.
    pub fn problem_of(&self, endpoint: EndpointId, network: Vni, has_egress: bool) -> Option<String> {
        if let Some(sandbox_problem) = self.vanished.get(&endpoint).or_else(|| self.hidden.get(&endpoint)) {
            return Some(sandbox_problem.clone());
        }

        let failure = self.failures.iter().find(|failure| match failure.scope {
            Scope::Node => true,
            Scope::Egress => has_egress && !runtime_ports::is_written_by(&failure.step),
            Scope::Network(vni) => vni == network,
            Scope::Endpoint(id) => id == endpoint,
            Scope::FastPath(_) | Scope::Tunnel(_) | Scope::Services => false,
        })?;
        Some(failure.error.to_string())
    }
}

/// Error that prevented a pass.
#[derive(Debug, Clone, Error)]
pub enum PassError {
    /// The loop has ended.
    #[error("the reconcile loop has ended, because this daemon is stopping")]
    Stopped,
    /// The kernel could not be read.
    #[error("cannot read the state of the kernel: {0}")]
    Kernel(Arc<KernelError>),
    /// This node is in no cluster, or the cluster's state does not contain the node.
    #[error("this node is not a member of a cluster: see `pontoon status`")]
    NoMember,
}

/// Result of a pass. All requests that the pass has served share the report.
type Answer = Result<Arc<PassReport>, PassError>;

/// Request for a pass.
#[derive(Debug)]
struct Request {
    /// Scopes that the pass must cover.
    marks: Vec<Mark>,
    /// Receives the result of the pass.
    reply: oneshot::Sender<Answer>,
}

/// Scopes that events have marked since the latest pass began.
#[derive(Debug, Default)]
struct Marked {
    marks: Mutex<BTreeSet<Mark>>,
    /// Time of the first [`Mark::Host`].
    host_since: Mutex<Option<Timestamp>>,
    /// Wakes the loop after a new mark.
    changed: Notify,
}

/// Handle of the reconcile loop.
#[derive(Debug, Clone)]
pub struct Reconciler {
    requests: mpsc::Sender<Request>,
    marked: Arc<Marked>,
    status: watch::Receiver<DataPlaneStatus>,
    notices: Arc<Mutex<Vec<Notice>>>,
}

/// Requested pass.
#[derive(Debug)]
pub struct PendingPass(oneshot::Receiver<Answer>);

impl PendingPass {
    /// Waits for the end of the pass and returns the report.
    ///
    /// # Errors
    /// If the pass was not made.
    pub async fn report(self) -> Answer {
        self.0.await.unwrap_or(Err(PassError::Stopped))
    }
}

impl Reconciler {
    /// Requests a pass over all scopes that begins after this call, and returns the report.
    ///
    /// # Errors
    /// If the pass was not made.
    pub async fn pass_now(&self) -> Answer {
        self.begin_pass().await?.report().await
    }

    /// Requests a pass over these endpoints and over all changes of the state, and returns the report.
    ///
    /// # Errors
    /// If the pass was not made.
    pub async fn pass_for(&self, endpoints: impl IntoIterator<Item = EndpointId>) -> Answer {
        let marks = endpoints.into_iter().map(Mark::Endpoint).collect();
        self.begin_pass_over(marks).await?.report().await
    }

    /// Requests a pass over all scopes that begins after this call, without waiting for the end of the pass.
    ///
    /// # Errors
    /// If the loop has ended.
    pub async fn begin_pass(&self) -> Result<PendingPass, PassError> {
        self.begin_pass_over(vec![Mark::Everything]).await
    }

    /// Requests a pass over some scopes, without waiting for the end of the pass.
    pub(crate) async fn begin_pass_over(&self, marks: Vec<Mark>) -> Result<PendingPass, PassError> {
        let (reply, answer) = oneshot::channel();
        self.requests.send(Request { marks, reply }).await.map_err(|_| PassError::Stopped)?;
        Ok(PendingPass(answer))
    }

    /// Makes the loop check all scopes soon.
    pub fn wake(&self) {
        self.mark(Mark::Everything);
    }

    /// Makes the loop check a scope soon.
    pub fn mark(&self, mark: Mark) {
        if mark == Mark::Host {
            self.marked.host_since.lock().get_or_insert_with(rt::wall_clock);
        }

        let mut marks = self.marked.marks.lock();
        let mark = if marks.len() < MAX_MARKS { mark } else { Mark::Everything };
        if marks.insert(mark) {
            self.marked.changed.notify_one();
        }
    }

    /// Returns the status of the loop. The status changes with each pass, and with each state change that needs no
    /// pass.
    pub fn status(&self) -> watch::Receiver<DataPlaneStatus> {
        self.status.clone()
    }

    /// Returns the [notes](DataPlaneStatus::notes) of the latest pass, with the evidence and the cure of each.
    pub(crate) fn notices(&self) -> Vec<Notice> {
        self.notices.lock().clone()
    }
}

/// Reconcile loop, not yet running.
#[derive(Debug)]
pub struct ReconcileLoop<K, S> {
    /// The kernel handle, and the results of earlier passes.
    core: PassState<K>,
    source: Arc<S>,
    /// Log index up to which the state is applied.
    changes: watch::Receiver<LogIndex>,
    requests: mpsc::Receiver<Request>,
    marked: Arc<Marked>,
    /// Asks for a pass over all scopes.
    wake: Arc<Notify>,
    status: watch::Sender<DataPlaneStatus>,
}

/// Creates the reconcile loop and its handle.
///
/// - `changes`: log index up to which the state is applied. A new index wakes the loop.
/// - `wake`: has the effect of [`Reconciler::wake`].
/// - `task`: reports each pass for `pontoon status`.
pub fn new<K: Kernel, S: StateSource>(
    kernel: K,
    names: KernelNames,
    source: Arc<S>,
    changes: watch::Receiver<LogIndex>,
    wake: Arc<Notify>,
    task: Task,
) -> (Reconciler, ReconcileLoop<K, S>) {
    let (request_sender, request_receiver) = mpsc::channel(MAX_REQUESTS);
    let (status_sender, status_receiver) = watch::channel(DataPlaneStatus::default());
    let core = PassState::new(kernel, names, task);
    let marked = Arc::<Marked>::default();

    let notices = core.notices.clone();
    let handle = Reconciler { requests: request_sender, marked: marked.clone(), status: status_receiver, notices };
    let reconcile_loop =
        ReconcileLoop { core, source, changes, requests: request_receiver, marked, wake, status: status_sender };
    (handle, reconcile_loop)
}

/// Reason for an iteration of the loop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reason {
    /// Only the state has changed since the last successful pass. No pass is needed if the desired state of this node
    /// is the same.
    StateChanged,
    /// Any other reason: a request, or the timer. Events and retries set the timer.
    PassNeeded,
}

/// Result of an iteration of the loop.
#[derive(Debug)]
enum Iteration {
    /// The loop has made a pass, or has tried to.
    Passed(Answer),
    /// The change of the state needs no pass now.
    Skipped(Difference),
}

impl<K: Kernel, S: StateSource> ReconcileLoop<K, S> {
    /// Sets the state index that the kernel was last reconciled with. The loop ignores older states.
    #[must_use]
    pub fn not_before(mut self, index: LogIndex) -> Self {
        self.core.index = index;
        self
    }

    /// Runs until `stop`, and returns the kernel handle. The kernel keeps its configuration, so traffic continues.
    pub async fn run(mut self, stop: CancellationToken) -> K {
        let mut timer = PassTimer::new();
        let mut waiting = Vec::new();

        loop {
            let reason = tokio::select! {
                biased;
                () = stop.cancelled() => return self.core.kernel,
                reason = self.wait(&mut waiting, &mut timer) => reason,
            };
            let Some(reason) = reason else { return self.core.kernel };

            // One pass serves all requests that have arrived.
            while let Ok(request) = self.requests.try_recv() {
                waiting.push(request);
            }
            self.core.marks.extend(waiting.iter().flat_map(|request| &request.marks));
            let is_requested = !waiting.is_empty();
            let reason = if is_requested { Reason::PassNeeded } else { reason };

            if reason == Reason::PassNeeded && timer.take_slice() {
                self.core.mark_next_slice();
            }

            // The iteration reads the newest state, so only later changes must wake the loop again.
            self.changes.borrow_and_update();
            let begin = now();
            let iteration;
            (self, iteration) = self.iterate(reason, is_requested).await;
            let answer = match iteration {
                Iteration::Passed(answer) => answer,
                Iteration::Skipped(Difference::IdleRules) => {
                    timer.schedule_idle_rules();
                    continue;
                }
                Iteration::Skipped(_) => continue,
            };

            for request in mem::take(&mut waiting) {
                // The requester may have stopped waiting.
                let _ = request.reply.send(answer.clone());
            }

            let has_failed = matches!(&answer, Err(error) if !matches!(error, PassError::NoMember));
            timer.schedule_after_pass(now() - begin, has_failed, self.core.retries.next_due(), self.core.slices());
            if self.core.retries.has_unconfirmed_repair() {
                timer.schedule_soon();
            }
        }
    }

    /// Makes a pass if one is needed, and publishes the status.
    ///
    /// Calls to the kernel block, so the pass runs on a blocking thread. That thread must own the [`PassState`]: the
    /// method therefore takes the loop by value, and returns it.
    async fn iterate(mut self, reason: Reason, is_requested: bool) -> (Self, Iteration) {
        let mut core = self.core;
        let source = self.source.clone();
        let marked = self.marked.clone();
        let thread = rt::spawn_blocking(move || {
            if reason == Reason::StateChanged {
                let difference = core.compare_inputs(source.as_ref());
                if difference != Difference::Objects {
                    return (core, Iteration::Skipped(difference));
                }
            }

            core.marks.append(&mut marked.marks.lock());
            core.lapse.first_event = marked.host_since.lock().take();
            let answer = core.pass(source.as_ref(), is_requested, now());
            (core, Iteration::Passed(answer))
        });

        let iteration;
        (self.core, iteration) = match thread.await {
            Ok(result) => result,
            Err(error) => panic!("nobody cancels a pass: {error}"),
        };

        match iteration {
            Iteration::Passed(_) => {
                self.status.send_replace(self.core.status.clone());
            }
            // Without a pass, only the index can have changed.
            Iteration::Skipped(_) => {
                let index = self.core.status.reconciled_index;
                self.status.send_modify(|status| status.reconciled_index = index);
            }
        }
        (self, iteration)
    }

    /// Waits for a reason to make a pass; `None` if the store has ended. Cancel-safe: a change stays marked as unseen,
    /// a wake-up stays stored or is in `timer`, and a request stays in its channel or is in `waiting`.
    async fn wait(&mut self, waiting: &mut Vec<Request>, timer: &mut PassTimer) -> Option<Reason> {
        // An event only moves the timer, so that a burst of events causes one pass.
        loop {
            tokio::select! {
                biased;
                Some(request) = self.requests.recv() => {
                    waiting.push(request);
                    return Some(Reason::PassNeeded);
                }
                () = sleep_until(timer.due) => return Some(Reason::PassNeeded),
                () = self.marked.changed.notified() => {
                    // The latest pass may have taken the marks already.
                    if !self.marked.marks.lock().is_empty() {
                        timer.schedule_soon();
                    }
                }
                () = self.wake.notified() => {
                    self.core.marks.insert(Mark::Everything);
                    timer.schedule_soon();
                }
                changed = self.changes.changed() => {
                    // The store ends before the loop only when the daemon stops.
                    changed.ok()?;
                    if self.core.is_current {
                        break;
                    }
                    // Without a successful pass, the loop has no inputs to compare the new state with.
                    timer.schedule_soon();
                }
            }
        }

        // The state has changed. Collect further changes, unless a client waits for a pass.
        tokio::select! {
            biased;
            Some(request) = self.requests.recv() => {
                waiting.push(request);
                Some(Reason::PassNeeded)
            }
            () = sleep(COALESCE_DELAY) => Some(Reason::StateChanged),
        }
    }
}

impl From<PassError> for DaemonError {
    fn from(error: PassError) -> Self {
        let message = error.to_string();
        match error {
            PassError::Stopped => Self::new(ErrorKind::ShuttingDown, message, "try again when pontoond runs"),
            PassError::Kernel(_) => Self::new(ErrorKind::Kernel, message, "see pontoon status"),
            PassError::NoMember => Self::new(ErrorKind::NotInCluster, message, ""),
        }
    }
}

#[cfg(test)]
mod tests;

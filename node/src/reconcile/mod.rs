//! Reconcile loop: reads the desired and the observed state, plans the difference, executes the steps and reports.
//!
//! State changes, kernel events, requests and a timer wake the loop. A pass covers the scopes that were marked or whose
//! inputs have changed. The first pass covers all scopes, so a restart needs no special code. If a state change leaves
//! the desired state of this node unchanged, the loop does not read the kernel.

mod core;
mod pace;
mod retry;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_rules::desired::KernelNames;
use pontoon_rules::inputs::Difference;
use pontoon_rules::object::Scope;
use pontoon_rules::observed::HostFacts;
use pontoon_rules::scope::Mark;
use pontoon_rules::services::ServiceFacts;
use pontoon_store::model::encryption::Transport;
use pontoon_store::model::id::{EndpointId, Mac, NodeId, Vni};
use pontoon_store::model::log_index::LogIndex;
use pontoon_store::model::object::Endpoint;
use pontoon_store::model::state::State;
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
    fn service_facts(&self) -> Arc<ServiceFacts> {
        Arc::default()
    }

    /// Calls `look` with a consistent state and the ending endpoints. Ending endpoints lose their interfaces although
    /// the state still contains the endpoints.
    fn with_state<R>(&self, look: impl FnOnce(&State, &BTreeSet<EndpointId>) -> R) -> R;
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
        state.networks.get(&endpoint.network).filter(|network| network.transports().sending == Transport::Encrypted)?;
        if state.nodes.get(&endpoint.node)?.tunnel.is_none() {
            return Some(KernelError::NoWireGuard.to_string());
        }
        let sending = Scope::Tunnel(state.cluster.as_ref()?.rotations.slots().sending);
        self.failures.iter().find(|failure| failure.scope == sending).map(|failure| failure.error.to_string())
    }

    /// Returns the first problem of an endpoint of this node on a network; `None` if the endpoint works.
    pub fn problem_of(&self, endpoint: EndpointId, network: Vni, has_egress: bool) -> Option<String> {
        let sandbox = self.vanished.get(&endpoint).or_else(|| self.hidden.get(&endpoint)).cloned();
        let concerns = |failure: &&StepFailure| match failure.scope {
            Scope::Node => true,
            Scope::Egress => has_egress,
            Scope::Network(vni) => vni == network,
            Scope::Endpoint(id) => id == endpoint,
            Scope::FastPath(_) | Scope::Tunnel(_) | Scope::Services => false,
        };
        sandbox.or_else(|| self.failures.iter().find(concerns).map(|failure| failure.error.to_string()))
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

type Answer = Result<Arc<PassReport>, PassError>;

/// Interfaces that wait for an engine, with their MACs. Empty during a pass, which may remove any of them.
type Offers = Arc<Mutex<BTreeMap<EndpointId, Mac>>>;

/// Scopes of a requested pass, and the receiver of its report.
type Request = (Vec<Mark>, oneshot::Sender<Answer>);

/// Scopes that events have marked since the latest pass began.
#[derive(Debug, Default)]
struct Marked {
    marks: Mutex<BTreeSet<Mark>>,
    changed: Notify,
}

/// Handle of the reconcile loop.
#[derive(Debug, Clone)]
pub struct Reconciler {
    requests: mpsc::Sender<Request>,
    marked: Arc<Marked>,
    status: watch::Receiver<DataPlaneStatus>,
    offers: Offers,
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
        self.begin_pass_over(endpoints.into_iter().map(Mark::Endpoint).collect()).await?.report().await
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
        let (answer, result) = oneshot::channel();
        self.requests.send((marks, answer)).await.map_err(|_| PassError::Stopped)?;
        Ok(PendingPass(result))
    }

    /// Requests a pass after a container has taken a spare; the source of the state must already show the container. If
    /// the spare's interface exists, the report comes at once, and the pass only prepares the next spare.
    ///
    /// # Errors
    /// If the loop has ended.
    pub async fn begin_pass_after_spare(&self, used: &Endpoint) -> Result<PendingPass, PassError> {
        let is_made = self.offers.lock().get(&used.id) == Some(&used.mac);
        let pass = self.begin_pass_over(vec![Mark::Endpoint(used.id)]).await?;
        if !is_made {
            return Ok(pass);
        }
        let (answer, result) = oneshot::channel();
        // The receiver exists, so the send cannot fail.
        let _ = answer.send(Ok(Arc::new(PassReport { index: used.epoch.index(), ..PassReport::default() })));
        Ok(PendingPass(result))
    }

    /// Makes the loop check all scopes soon.
    pub fn wake(&self) {
        self.mark(Mark::Everything);
    }

    /// Makes the loop check a scope soon.
    pub fn mark(&self, mark: Mark) {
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
}

/// Reconcile loop, not yet running.
#[derive(Debug)]
pub struct ReconcileLoop<K, S> {
    core: PassState<K>,
    source: Arc<S>,
    changes: watch::Receiver<LogIndex>,
    requests: mpsc::Receiver<Request>,
    marked: Arc<Marked>,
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
    let (requests, inbox) = mpsc::channel(MAX_REQUESTS);
    let (status, seen) = watch::channel(DataPlaneStatus::default());
    let core = PassState::new(kernel, names, task);
    let marked = Arc::<Marked>::default();
    let handle = Reconciler { requests, marked: marked.clone(), status: seen, offers: core.offers.clone() };
    (handle, ReconcileLoop { core, source, changes, requests: inbox, marked, wake, status })
}

/// Reason for an iteration of the loop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reason {
    /// Only the state has changed since the last successful pass. No pass is needed if the desired state of this node
    /// is the same.
    State,
    /// Any other reason: a pass is needed.
    Look,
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
        let mut pace = PassTimer::new();
        let mut waiting = Vec::new();
        loop {
            let reason = tokio::select! {
                biased;
                () = stop.cancelled() => return self.core.kernel,
                reason = self.wait(&mut waiting, &mut pace) => reason,
            };
            let Some(reason) = reason else { return self.core.kernel };
            while let Ok(request) = self.requests.try_recv() {
                waiting.push(request);
            }
            self.core.marks.extend(waiting.iter().flat_map(|(marks, _)| marks));
            let reason = if waiting.is_empty() { reason } else { Reason::Look };
            if reason == Reason::Look && pace.take_slice() {
                self.core.sweep();
            }
            self.changes.borrow_and_update();
            let begin = now();
            let done;
            (self, done) = self.pass(reason, !waiting.is_empty()).await;
            let answer = match done {
                Ok(answer) => answer,
                Err(Difference::IdleRules) => {
                    pace.ahead();
                    continue;
                }
                Err(_) => continue,
            };
            let failed = matches!(&answer, Err(error) if !matches!(error, PassError::NoMember));
            for (_, request) in mem::take(&mut waiting) {
                // The requester may have stopped waiting.
                let _ = request.send(answer.clone());
            }
            pace.after(now() - begin, failed, self.core.retries.next(), self.core.slices());
            if self.core.retries.is_unseen() {
                pace.hurry();
            }
        }
    }

    /// Runs a pass on a blocking thread. If no pass is needed now, returns the [`Difference`] instead of an answer.
    async fn pass(mut self, reason: Reason, requested: bool) -> (Self, Result<Answer, Difference>) {
        let (mut core, source, marked) = (self.core, self.source.clone(), self.marked.clone());
        let pass = rt::spawn_blocking(move || {
            let change = if reason == Reason::State { core.change(source.as_ref()) } else { Difference::Objects };
            if change != Difference::Objects {
                return (core, Err(change));
            }
            core.marks.append(&mut marked.marks.lock());
            let answer = core.pass(source.as_ref(), requested, now());
            (core, Ok(answer))
        });
        let done;
        (self.core, done) = match pass.await {
            Ok(done) => done,
            Err(error) => panic!("nobody cancels a pass: {error}"),
        };
        if done.is_ok() {
            self.status.send_replace(self.core.status.clone());
        } else {
            let index = self.core.status.reconciled_index;
            self.status.send_modify(|status| status.reconciled_index = index);
        }
        (self, done)
    }

    /// Waits for a reason to make a pass; `None` if the store has ended. Cancel-safe: a change stays marked as unseen,
    /// a wake-up stays stored or is in `pace`, and a request stays in its channel or is in `waiting`.
    async fn wait(&mut self, waiting: &mut Vec<Request>, pace: &mut PassTimer) -> Option<Reason> {
        loop {
            tokio::select! {
                biased;
                Some(request) = self.requests.recv() => {
                    waiting.push(request);
                    return Some(Reason::Look);
                }
                () = sleep_until(pace.due) => return Some(Reason::Look),
                () = self.marked.changed.notified() => if !self.marked.marks.lock().is_empty() {
                    pace.hurry();
                },
                () = self.wake.notified() => {
                    self.core.marks.insert(Mark::Everything);
                    pace.hurry();
                }
                changed = self.changes.changed() => {
                    // The store ends before the loop only when the daemon stops.
                    changed.ok()?;
                    if self.core.is_current {
                        break;
                    }
                    pace.hurry();
                }
            }
        }
        tokio::select! {
            biased;
            Some(request) = self.requests.recv() => {
                waiting.push(request);
                Some(Reason::Look)
            }
            () = sleep(COALESCE_DELAY) => Some(Reason::State),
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

//! Single pass of the reconcile loop: read, plan, execute, record.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use pontoon_rules::cluster::notice::Notice;
use pontoon_rules::dataplane::desired::Desired;
use pontoon_rules::dataplane::naming::KernelNames;
use pontoon_rules::dataplane::object::{Key, Kind, Object, Place, Scope};
use pontoon_rules::dataplane::observed::{HostFacts, Observed, SandboxState};
use pontoon_rules::reconcile::diff::Step;
use pontoon_rules::reconcile::drift::{drift, guards_host, shows_lapse};
use pontoon_rules::reconcile::inputs::{Difference, EarlierInputs, Inputs, OwnFacts, Plan, Sweep};
use pontoon_rules::reconcile::scope::Mark;
use pontoon_store::model::id::{EndpointId, NodeId};
use pontoon_store::model::log_index::LogIndex;
use pontoon_store::repeats::Repeats;
use pontoon_store::rt::Instant;
use pontoon_store::tasks::Task;
use tracing::{debug, info, warn};

use super::lapse::Lapse;
use super::retry::Retries;
use super::{Answer, DataPlaneStatus, MAX_FAILURES, PassError, PassReport, StatePosition, StateSource, StepFailure};
use crate::kernel::{Effect, Kernel, KernelError};

/// State that passes share.
#[derive(Debug)]
pub(super) struct PassState<K> {
    pub(super) kernel: K,
    names: KernelNames,
    /// Inputs of the latest complete pass, even if some steps failed: failed steps have their own backoff.
    inputs: Inputs,
    /// The state from which `inputs` were derived.
    position: StatePosition,
    /// Inputs that have differed in the latest comparison. The pass that follows at once need not derive them again.
    compared: Option<Derived>,
    /// False before the first pass, and if the latest pass returned an error.
    pub(super) is_current: bool,
    /// Objects of `inputs` that no pass has created or found in place.
    unsettled: BTreeSet<Key>,
    /// Scopes of the next pass. Scopes with a problem stay marked, so that each report has all problems.
    pub(super) marks: BTreeSet<Mark>,
    /// Progress of the periodic check.
    sweep: Sweep,
    /// Data address for which the facts were gathered.
    vtep: Option<IpAddr>,
    /// Index of the latest reconciled state.
    pub(super) index: LogIndex,
    pub(super) status: DataPlaneStatus,
    /// The notes of `status`, with the evidence and the cure of each. The handle of the loop reads them.
    pub(super) notices: Arc<Mutex<Vec<Notice>>>,
    pub(super) retries: Retries,
    pub(super) lapse: Lapse,
    /// Steps that were logged recently.
    warnings: Repeats<String>,
    task: Task,
}

/// Inputs, and the state from which they were derived.
#[derive(Debug)]
struct Derived {
    inputs: Inputs,
    position: StatePosition,
}

/// Step that has failed in this pass, or that waits for the end of its backoff.
struct FailedStep {
    step: Step,
    error: Arc<KernelError>,
}

impl<K: Kernel> PassState<K> {
    pub(super) fn new(kernel: K, names: KernelNames, task: Task) -> Self {
        Self {
            kernel,
            names,
            inputs: Inputs::default(),
            position: StatePosition::default(),
            compared: None,
            is_current: false,
            unsettled: BTreeSet::new(),
            marks: BTreeSet::new(),
            sweep: Sweep::default(),
            vtep: None,
            index: LogIndex::ZERO,
            status: DataPlaneStatus::default(),
            notices: Arc::default(),
            retries: Retries::default(),
            lapse: Lapse::default(),
            warnings: Repeats::default(),
            task,
        }
    }

    /// Returns how the current state differs from the state of the latest pass. Without a difference, the current state
    /// counts as reconciled.
    pub(super) fn compare_inputs(&mut self, source: &impl StateSource) -> Difference {
        let Some(me) = source.node() else { return Difference::Objects };
        if !self.is_current {
            return Difference::Objects;
        }

        // The source can often rule out a difference, which saves the derivation of the inputs.
        if let Some(index) = source.unaffected_until(self.index) {
            self.set_reconciled(index);
            return Difference::None;
        }

        let Some(derived) = self.derive_inputs(source, me, &self.status.facts) else { return Difference::Objects };
        let difference = derived.inputs.change_since(&self.inputs);
        match difference {
            Difference::None => {
                self.set_reconciled(derived.inputs.index());
                Derived { inputs: self.inputs, position: self.position } = derived;
            }
            Difference::Objects => self.compared = Some(derived),
            Difference::IdleRules => {}
        }
        difference
    }

    fn set_reconciled(&mut self, index: LogIndex) {
        self.index = index;
        self.status.reconciled_index = index;
    }

    /// Returns the inputs of the current state; `None` while this node is not a member.
    fn derive_inputs(&self, source: &impl StateSource, me: NodeId, facts: &HostFacts) -> Option<Derived> {
        let service_facts = source.service_facts();
        let paths = source.path_choices();
        let mut position = self.position.clone();

        let inputs = source.with_changes(&mut position, |state, ending, changes| {
            // Ignore a state that is older than the reconciled state.
            let usable = state.nodes.contains_key(&me) && source.is_known(state) && state.applied_index >= self.index;
            let earlier = changes.map(|changes| EarlierInputs { inputs: &self.inputs, changes });
            let own = OwnFacts { host: facts, containers: &service_facts, ending, paths: &paths };
            usable.then(|| Inputs::after(earlier, state, me, &self.names, own))
        })?;
        Some(Derived { inputs, position })
    }

    /// Marks the next slice of the periodic check.
    pub(super) fn mark_next_slice(&mut self) {
        self.marks.extend(self.sweep.advance(&self.inputs));
    }

    /// Returns the number of slices in one interval of the periodic check.
    pub(super) fn slices(&self) -> usize {
        Sweep::slices_per_interval(&self.inputs)
    }

    /// Makes a pass, and reports the result to the task board. With `is_requested`, a client waits for the pass.
    pub(super) fn pass(&mut self, source: &impl StateSource, is_requested: bool, now: Instant) -> Answer {
        // A pass that returned an error may have lost its marks.
        let was_current = mem::take(&mut self.is_current);
        if !was_current {
            self.marks.insert(Mark::Everything);
        }

        self.task.begin();
        let answer = self.try_pass(source, is_requested, now);
        match &answer {
            Ok(report) => self.task.end(report.failures.first().map_or(Ok(()), |failure| Err(failure.clone()))),
            // A node outside a cluster has no work, which is no failure.
            Err(PassError::NoMember) => {
                self.task.end(Ok::<(), PassError>(()));
                self.status.failures = Vec::new();
            }
            Err(error) => {
                self.task.end(Err(error.clone()));
                self.status.failures = vec![error.to_string()];
            }
        }
        answer
    }

    fn try_pass(&mut self, source: &impl StateSource, is_requested: bool, now: Instant) -> Answer {
        let compared = self.compared.take();

        // A node without an entry in the state keeps its kernel configuration. Losing the store, or the removal of the
        // node, must not cut running containers off. `pontoon leave` removes the configuration.
        let me = source.node().ok_or(PassError::NoMember)?;
        let vtep = source.with_state(|state, _| state.nodes.get(&me).map(|node| node.data_addr));
        let vtep = vtep.ok_or(PassError::NoMember)?;

        let marks = mem::take(&mut self.marks);
        let has_moved = self.vtep.replace(vtep) != Some(vtep);
        let is_host_marked = marks.contains(&Mark::Host) || marks.contains(&Mark::Everything);
        let mut facts = if has_moved || is_host_marked {
            self.kernel.facts(Some(vtep)).map_err(read_error)?
        } else {
            self.status.facts.clone()
        };
        facts.awaits_engine &= !source.has_engine_answered();

        // A pass that lists the kernel's objects is the repair of everything, and so trusts no earlier inputs.
        if marks.contains(&Mark::Listing) || marks.contains(&Mark::Everything) {
            self.position = StatePosition::default();
        }

        // The mark of the host can stand for a change that is newer than the comparison.
        let compared = compared.filter(|_| !is_host_marked && facts == self.status.facts);
        let derived = compared.or_else(|| self.derive_inputs(source, me, &facts));
        let Derived { inputs, position } = derived.ok_or(PassError::NoMember)?;
        let plan = inputs.plan(&self.inputs, marks, |desired| self.kernel.observe(desired)).map_err(read_error)?;
        let switches = inputs.changed_ipv6_switches(&plan.observed);
        if !switches.is_empty() {
            source.note_ipv6_switches(switches);
        }
        let report = self.carry_out(source, plan, is_requested, now);

        self.status.clients = self.clients_with_tables(&inputs);
        self.status.facts = facts;
        *self.notices.lock() = inputs.notices();
        self.inputs = inputs;
        self.position = position;
        self.is_current = true;
        Ok(Arc::new(report))
    }

    /// Returns the endpoints whose containers have their service tables.
    fn clients_with_tables(&self, inputs: &Inputs) -> BTreeSet<EndpointId> {
        let mut clients = BTreeSet::new();
        for (endpoint, sandbox) in inputs.clients() {
            let is_table_of_client =
                |key: &Key| matches!(key, Key::Table(Place::Sandbox(place), _) if place == sandbox);
            if !self.unsettled.iter().any(is_table_of_client) {
                clients.insert(endpoint);
            }
        }
        clients
    }

    /// Executes the steps of a plan that are due, and records the results.
    fn carry_out(&mut self, source: &impl StateSource, plan: Plan, is_requested: bool, now: Instant) -> PassReport {
        let Plan { before: mut established, ref desired, ref observed, steps, flows } = plan;
        // Only an object that was in place can drift.
        established.retain(|key, _| !self.unsettled.contains(key));
        if shows_lapse(&established, observed, &steps) {
            self.lapse.notice(!self.status.first_pass_done);
        }

        let mut report = PassReport { index: desired.index, steps: steps.len(), ..PassReport::default() };
        self.count_first_pass(&steps);
        self.count_repairs(&steps, now);

        let (due, mut failed) = self.split_by_backoff(steps, is_requested, now);
        let outcomes = self.kernel.execute(&due);
        if let Some(flows) = flows {
            self.kernel.move_flows(flows);
        }
        failed.extend(self.record_outcomes(&established, observed, &due, outcomes, now));

        let failed_objects: BTreeSet<Key> = failed.iter().map(|failure| failure.step.object().key()).collect();
        if !failed_objects.iter().any(guards_host)
            && let Some(start) = self.lapse.end()
        {
            source.note_lapse(start);
        }
        add_failures(&mut report, failed);
        add_sandbox_problems(&mut report, desired, observed);

        // The next pass covers each scope with a problem again.
        self.marks.extend(self.retries.open_steps().flat_map(Mark::containing));
        self.marks.extend(report.vanished.keys().chain(report.hidden.keys()).copied().map(Mark::Endpoint));
        self.unsettled = unsettled_objects(desired, observed, &established, &failed_objects);

        self.update_status(desired, &report);
        report
    }

    fn count_first_pass(&mut self, steps: &[Step]) {
        if self.status.first_pass_done {
            return;
        }

        let without_fast_path = steps.iter().filter(|step| step.object().kind() != Kind::FastPath);
        self.status.first_pass_steps = without_fast_path.count() as u64;
        self.status.first_pass_done = true;
    }

    /// Gives the planned steps to the retries, and counts the repairs of the previous pass that have lasted.
    fn count_repairs(&mut self, steps: &[Step], now: Instant) {
        for step in self.retries.begin_pass(steps, now) {
            let kind = step.object().kind().as_str();
            *self.status.drift.entry(kind).or_default() += 1;
            self.status.last_drift = step.to_string();
            info!(kind, %step, "repaired a change by another program");
        }
    }

    /// Returns the steps that are due, and the steps whose backoff is not over.
    fn split_by_backoff(&mut self, steps: Vec<Step>, is_requested: bool, now: Instant) -> (Vec<Step>, Vec<FailedStep>) {
        let mut due = Vec::new();
        let mut in_backoff = Vec::new();
        let mut blocked_objects = BTreeSet::new();

        for step in steps {
            let key = step.object().key();
            match self.retries.error_in_backoff(&step, is_requested, now) {
                // A step also waits for an earlier step of the same object.
                None if blocked_objects.contains(&key) => {}
                None => due.push(step),
                Some(error) => {
                    blocked_objects.insert(key);
                    in_backoff.push(FailedStep { step, error });
                }
            }
        }
        (due, in_backoff)
    }

    /// Records the outcomes of steps. Returns the failed steps.
    fn record_outcomes(
        &mut self,
        established: &BTreeMap<Key, Object>,
        observed: &Observed,
        steps: &[Step],
        outcomes: Vec<Result<Effect, KernelError>>,
        now: Instant,
    ) -> Vec<FailedStep> {
        // Before the first pass, no object is known to be an orphan.
        let repairs = if self.status.passes == 0 { Vec::new() } else { drift(established, observed, steps) };
        let mut repairs = repairs.into_iter().peekable();
        let mut failed = Vec::new();
        let mut warnings_due = 0;

        for (step, outcome) in steps.iter().zip(outcomes) {
            // The repairs are references into `steps`, in the same order.
            let is_repair = repairs.next_if(|(_, repair)| std::ptr::eq(*repair, step)).is_some();
            let error = match outcome.map_err(Arc::new) {
                Ok(effect) => {
                    debug!(%step, ?effect, "done");
                    self.retries.record_success(step, is_repair && effect == Effect::Changed, now)
                }
                Err(error) => {
                    self.retries.record_failure(step, &error, now);
                    Some(error)
                }
            };
            let Some(error) = error else { continue };

            if let Some(unlogged) = self.warnings.count(&step.to_string(), now) {
                warnings_due += 1;
                if warnings_due <= MAX_FAILURES {
                    let times = unlogged + 1;
                    warn!(%step, %error, times, "a step failed: trying again with growing delays");
                }
            }
            failed.push(FailedStep { step: step.clone(), error });
        }

        if warnings_due > MAX_FAILURES {
            warn!(steps = warnings_due - MAX_FAILURES, "more steps failed: see pontoon status");
        }
        failed
    }

    fn update_status(&mut self, desired: &Desired, report: &PassReport) {
        self.set_reconciled(report.index);

        let status = &mut self.status;
        status.passes += 1;
        status.last_pass_steps = report.steps as u64;
        status.notes = desired.notes.clone();

        status.failures = report.failures.iter().take(MAX_FAILURES).map(ToString::to_string).collect();
        status.failed_scopes = report.failures.iter().map(|failure| failure.scope).collect();
        status.fast_path_failures.clear();
        for failure in &report.failures {
            if let Scope::FastPath(vni) = failure.scope {
                status.fast_path_failures.insert(vni, failure.error.to_string());
            }
        }

        status.hidden = report.hidden.clone();
        status.vanished.clear();
        for (sandbox, endpoints) in &desired.sandboxes {
            for endpoint in endpoints.iter().filter(|id| report.vanished.contains_key(id)) {
                status.vanished.insert(*endpoint, sandbox.key.clone());
            }
        }
    }
}

fn read_error(error: KernelError) -> PassError {
    PassError::Kernel(Arc::new(error))
}

fn add_failures(report: &mut PassReport, failed: Vec<FailedStep>) {
    for FailedStep { step, error } in failed {
        if let Step::Remove(Object::Veth(veth)) = &step
            && veth.network.is_some()
        {
            report.not_removed.insert(veth.endpoint, error.to_string());
        }
        report.failures.push(StepFailure { scope: step.scope(), step: step.to_string(), error });
    }
}

/// Adds the endpoints whose sandboxes are gone or inaccessible.
fn add_sandbox_problems(report: &mut PassReport, desired: &Desired, observed: &Observed) {
    for (sandbox, endpoints) in &desired.sandboxes {
        let (problems, reason) = match observed.sandboxes.get(sandbox) {
            Some(SandboxState::Vanished(reason)) => (&mut report.vanished, reason),
            Some(SandboxState::Hidden(reason) | SandboxState::Unreachable(reason)) => (&mut report.hidden, reason),
            Some(SandboxState::Present) | None => continue,
        };
        problems.extend(endpoints.iter().map(|id| (*id, reason.clone())));
    }
}

/// Returns the desired objects that the pass has neither created nor found in place.
fn unsettled_objects(
    desired: &Desired,
    observed: &Observed,
    established: &BTreeMap<Key, Object>,
    failed_objects: &BTreeSet<Key>,
) -> BTreeSet<Key> {
    let mut unsettled = BTreeSet::new();
    for (key, object) in &desired.objects {
        // An established object that needs a repair stays established until the repair succeeds.
        let is_not_created = failed_objects.contains(key) && established.get(key) != Some(object);
        let sandbox = object.sandbox().and_then(|sandbox| observed.sandboxes.get(sandbox));
        let is_out_of_reach = sandbox.is_some_and(|state| *state != SandboxState::Present);

        if is_not_created || is_out_of_reach {
            unsettled.insert(key.clone());
        }
    }
    unsettled
}

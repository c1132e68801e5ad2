//! Single pass of the reconcile loop: read, plan, execute, record.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::IpAddr;
use std::sync::Arc;

use pontoon_rules::desired::{Desired, KernelNames};
use pontoon_rules::diff::Step;
use pontoon_rules::drift::drift;
use pontoon_rules::inputs::{Difference, Inputs, Plan, Sweep};
use pontoon_rules::object::{Key, Kind, Object, Place, Scope};
use pontoon_rules::observed::{HostFacts, Observed, SandboxState};
use pontoon_rules::scope::Mark;
use pontoon_store::model::id::NodeId;
use pontoon_store::model::log_index::LogIndex;
use pontoon_store::repeats::Repeats;
use pontoon_store::rt::Instant;
use pontoon_store::tasks::Task;
use tracing::{debug, info, warn};

use super::retry::Retries;
use super::{Answer, DataPlaneStatus, MAX_FAILURES, Offers, PassError, PassReport, StateSource, StepFailure};
use crate::kernel::{Effect, Kernel, KernelError};

/// State that passes share.
#[derive(Debug)]
pub(super) struct PassState<K> {
    pub(super) kernel: K,
    names: KernelNames,
    /// Inputs of the latest complete pass, even if some steps failed: failed steps have their own backoff.
    inputs: Inputs,
    /// False before the first pass, and if the latest pass returned an error.
    pub(super) is_current: bool,
    /// Objects of `inputs` that no pass has created or found in place.
    unsettled: BTreeSet<Key>,
    /// Scopes of the next pass. Scopes with a problem stay marked, so that each report has all problems.
    pub(super) marks: BTreeSet<Mark>,
    sweep: Sweep,
    /// Data address for which the facts were gathered.
    vtep: Option<IpAddr>,
    /// Index of the latest reconciled state.
    pub(super) index: LogIndex,
    pub(super) status: DataPlaneStatus,
    pub(super) retries: Retries,
    pub(super) offers: Offers,
    /// Steps that were logged recently.
    warnings: Repeats<String>,
    task: Task,
}

impl<K: Kernel> PassState<K> {
    pub(super) fn new(kernel: K, names: KernelNames, task: Task) -> Self {
        Self {
            kernel,
            names,
            inputs: Inputs::default(),
            is_current: false,
            unsettled: BTreeSet::new(),
            marks: BTreeSet::new(),
            sweep: Sweep::default(),
            vtep: None,
            index: LogIndex::ZERO,
            status: DataPlaneStatus::default(),
            retries: Retries::default(),
            offers: Offers::default(),
            warnings: Repeats::default(),
            task,
        }
    }

    /// Returns how the current state differs from the state of the latest pass.
    pub(super) fn change(&mut self, source: &impl StateSource) -> Difference {
        let Some(me) = source.node().filter(|_| self.is_current) else { return Difference::Objects };
        let (change, index) = match source.unaffected_until(self.index) {
            Some(index) => (Difference::None, index),
            None => match self.inputs(source, me, &self.status.facts) {
                Some(inputs) => (inputs.change_since(&self.inputs), inputs.index()),
                None => return Difference::Objects,
            },
        };
        if change == Difference::None {
            (self.index, self.status.reconciled_index) = (index, index);
        }
        change
    }

    /// Returns the inputs of the current state; `None` while this node is not a member.
    fn inputs(&self, source: &impl StateSource, me: NodeId, facts: &HostFacts) -> Option<Inputs> {
        let own = source.service_facts();
        source.with_state(|state, ending| {
            // Ignore a state that is older than the reconciled state.
            let usable = state.nodes.contains_key(&me) && source.is_known(state) && state.applied_index >= self.index;
            usable.then(|| Inputs::with_own_facts(state, me, &self.names, (facts, &own), ending))
        })
    }

    /// Marks the next slice of the periodic check.
    pub(super) fn sweep(&mut self) {
        self.marks.extend(self.sweep.advance(&self.inputs));
    }

    /// Returns the number of slices in a round of the periodic check.
    pub(super) fn slices(&self) -> usize {
        Sweep::slices(&self.inputs)
    }

    pub(super) fn pass(&mut self, source: &impl StateSource, requested: bool, now: Instant) -> Answer {
        if !mem::take(&mut self.is_current) {
            self.marks.insert(Mark::Everything);
        }
        self.offers.lock().clear();
        self.task.begin();
        let answer = self.try_pass(source, requested, now);
        match &answer {
            Ok(report) => self.task.end(report.failures.first().map_or(Ok(()), |failure| Err(failure.clone()))),
            Err(PassError::NoMember) => self.task.end(Ok::<(), PassError>(())),
            Err(error) => self.task.end(Err(error.clone())),
        }
        if let Err(error) = &answer {
            self.status.failures = match error {
                PassError::NoMember => Vec::new(),
                _ => vec![error.to_string()],
            };
        }
        answer
    }

    fn try_pass(&mut self, source: &impl StateSource, requested: bool, now: Instant) -> Answer {
        // A node without an entry in the state keeps its kernel configuration. Losing the store, or the removal of the
        // node, must not cut running containers off. `pontoon leave` removes the configuration.
        let me = source.node().ok_or(PassError::NoMember)?;
        let vtep = source.with_state(|state, _| state.nodes.get(&me).map(|node| node.data_addr));
        let vtep = vtep.ok_or(PassError::NoMember)?;
        let failed = |error| PassError::Kernel(Arc::new(error));
        let marks = mem::take(&mut self.marks);
        let moved = self.vtep.replace(vtep) != Some(vtep);
        let facts = match moved || marks.contains(&Mark::Host) || marks.contains(&Mark::Everything) {
            true => self.kernel.facts(Some(vtep)).map_err(failed)?,
            false => self.status.facts.clone(),
        };
        let inputs = self.inputs(source, me, &facts).ok_or(PassError::NoMember)?;
        let plan = inputs.plan(&self.inputs, marks, |desired| self.kernel.observe(desired)).map_err(failed)?;
        let report = self.carry_out(plan, requested, now);
        if report.failures.is_empty() {
            *self.offers.lock() = inputs.offers().collect();
        }
        let lacks_table = |sandbox| {
            self.unsettled.iter().any(|key| matches!(key, Key::Table(Place::Sandbox(of), _) if of == sandbox))
        };
        let clients = inputs.clients().filter(|(_, sandbox)| !lacks_table(*sandbox));
        self.status.clients = clients.map(|(id, _)| id).collect();
        (self.status.facts, self.inputs, self.is_current) = (facts, inputs, true);
        Ok(Arc::new(report))
    }

    fn carry_out(&mut self, plan: Plan, requested: bool, now: Instant) -> PassReport {
        let Plan { before: mut established, ref desired, ref observed, steps, flows } = plan;
        established.retain(|key, _| !self.unsettled.contains(key));
        let mut report = PassReport { index: desired.index, steps: steps.len(), ..PassReport::default() };
        if !self.status.first_pass_done {
            self.status.first_pass_steps =
                steps.iter().filter(|step| step.object().kind() != Kind::FastPath).count() as u64;
            self.status.first_pass_done = true;
        }
        for step in self.retries.begin(&steps, now) {
            let kind = step.object().kind().as_str();
            *self.status.drift.entry(kind).or_default() += 1;
            self.status.last_drift = step.to_string();
            info!(kind, %step, "repaired a change by another program");
        }
        let (mut due, mut failed, mut waiting) = (Vec::new(), Vec::new(), BTreeSet::new());
        for step in steps {
            let key = step.object().key();
            match self.retries.waits(&step, requested, now) {
                // A step also waits for an earlier step of the same object.
                None if waiting.contains(&key) => {}
                None => due.push(step),
                Some(error) => {
                    waiting.insert(key);
                    failed.push((step, error));
                }
            }
        }
        let outcomes = self.kernel.execute(&due);
        flows.into_iter().for_each(|work| self.kernel.move_flows(work));
        failed.extend(self.take((&established, observed), &due, outcomes, now));
        self.marks.extend(self.retries.open().flat_map(Mark::containing));
        let mut keys = BTreeSet::new();
        for (step, error) in failed {
            if let Step::Remove(Object::Veth(veth)) = &step
                && veth.network.is_some()
            {
                report.not_removed.insert(veth.endpoint, error.to_string());
            }
            keys.insert(step.object().key());
            report.failures.push(StepFailure { scope: step.scope(), step: step.to_string(), error });
        }
        for (sandbox, endpoints) in &desired.sandboxes {
            let (list, text) = match observed.sandboxes.get(sandbox) {
                Some(SandboxState::Vanished(text)) => (&mut report.vanished, text),
                Some(SandboxState::Hidden(text) | SandboxState::Unreachable(text)) => (&mut report.hidden, text),
                Some(SandboxState::Present) | None => continue,
            };
            list.extend(endpoints.iter().map(|id| (*id, text.clone())));
        }
        self.marks.extend(report.vanished.keys().chain(report.hidden.keys()).copied().map(Mark::Endpoint));
        // An established object that needs a repair stays established until the repair succeeds.
        let is_unsettled = |(key, object): &(&Key, &Object)| {
            let sandbox = object.sandbox().and_then(|sandbox| observed.sandboxes.get(sandbox));
            keys.contains(key) && established.get(key) != Some(object)
                || sandbox.is_some_and(|state| *state != SandboxState::Present)
        };
        self.unsettled = desired.objects.iter().filter(is_unsettled).map(|(key, _)| key.clone()).collect();
        self.note(desired, &report);
        report
    }

    /// Records the outcomes of steps. Returns the failed steps.
    fn take(
        &mut self,
        (established, observed): (&BTreeMap<Key, Object>, &Observed),
        steps: &[Step],
        outcomes: Vec<Result<Effect, KernelError>>,
        now: Instant,
    ) -> Vec<(Step, Arc<KernelError>)> {
        // Before the first pass, no object is known to be a stray.
        let repairs = if self.status.passes == 0 { Vec::new() } else { drift(established, observed, steps) };
        let mut repairs = repairs.into_iter().peekable();
        let (mut failed, mut logged) = (Vec::new(), 0);
        for (step, outcome) in steps.iter().zip(outcomes) {
            let repairs = repairs.next_if(|(_, repair)| std::ptr::eq(*repair, step)).is_some();
            let error = match outcome.map_err(Arc::new) {
                Ok(effect) => {
                    debug!(%step, ?effect, "done");
                    self.retries.done(step, repairs && effect == Effect::Changed, now)
                }
                Err(error) => {
                    self.retries.failed(step, &error, now);
                    Some(error)
                }
            };
            let Some(error) = error else { continue };
            if let Some(unlogged) = self.warnings.count(&step.to_string(), now) {
                logged += 1;
                if logged <= MAX_FAILURES {
                    let times = unlogged + 1;
                    warn!(%step, %error, times, "a step failed: trying again with growing delays");
                }
            }
            failed.push((step.clone(), error));
        }
        if logged > MAX_FAILURES {
            warn!(steps = logged - MAX_FAILURES, "more steps failed: see pontoon status");
        }
        failed
    }

    fn note(&mut self, desired: &Desired, report: &PassReport) {
        let status = &mut self.status;
        status.passes += 1;
        status.last_pass_steps = report.steps as u64;
        status.reconciled_index = report.index;
        let failures = report.failures.iter().take(MAX_FAILURES);
        status.failures = failures.map(ToString::to_string).collect();
        status.failed_scopes = report.failures.iter().map(|failure| failure.scope).collect();
        let of_fast_path = |failure: &StepFailure| match failure.scope {
            Scope::FastPath(vni) => Some((vni, failure.error.to_string())),
            _ => None,
        };
        status.fast_path_failures = report.failures.iter().filter_map(of_fast_path).collect();
        status.notes = desired.notes.clone();
        let sandboxes = desired.sandboxes.iter().flat_map(|(sandbox, ids)| ids.iter().map(move |id| (*id, sandbox)));
        let vanished = sandboxes.filter(|(id, _)| report.vanished.contains_key(id));
        status.vanished = vanished.map(|(id, sandbox)| (id, sandbox.key.clone())).collect();
        status.hidden = report.hidden.clone();
        self.index = report.index;
    }
}

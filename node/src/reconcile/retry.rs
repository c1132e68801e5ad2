//! Backoff for steps that failed, and for steps whose results do not last.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pontoon_rules::diff::Step;
use pontoon_rules::object::Key;
use pontoon_store::rt::Instant;

use crate::kernel::KernelError;

/// Backoff after the first failure of a step. Each further failure doubles the backoff.
pub(super) const FIRST_PAUSE: Duration = Duration::from_millis(200);

/// Maximum backoff.
pub(super) const MAX_PAUSE: Duration = Duration::from_secs(30);

/// Number of repairs without a backoff.
const FREE_REPAIRS: u32 = 3;

/// Minimum time to remember a step that is no longer planned.
const STEP_MEMORY: Duration = Duration::from_secs(2);

/// Step that failed or repaired a drift.
#[derive(Debug)]
struct Attempt {
    step: Step,
    /// Number of attempts since the step was first remembered.
    tries: u32,
    last: Instant,
    /// Earliest time of the next attempt.
    due: Instant,
    /// Error of the last attempt. Set also if the step succeeded repeatedly, but the results did not last.
    error: Option<Arc<KernelError>>,
    /// True if the last attempt succeeded and no later pass has confirmed the result.
    unseen: bool,
    /// True if the last attempt succeeded and the next pass planned the same step again.
    undone: bool,
    /// True if the latest pass planned the step.
    planned: bool,
}

/// Steps that failed or repaired a drift, with their backoffs.
#[derive(Debug, Default)]
pub(super) struct Retries(BTreeMap<Key, Vec<Attempt>>);

fn pause(tries: u32) -> Duration {
    let doubled = FIRST_PAUSE * 2_u32.pow(tries.saturating_sub(1).min(16));
    if tries == 0 { Duration::ZERO } else { doubled.min(MAX_PAUSE) }
}

fn is_undone(error: &KernelError) -> bool {
    matches!(error, KernelError::Undone(_))
}

impl Retries {
    /// Begins a pass with these steps. Returns the repairs that succeeded in the last pass and are not planned again:
    /// the results have lasted.
    pub(super) fn begin(&mut self, steps: &[Step], now: Instant) -> Vec<Step> {
        let mut lasted = Vec::new();
        if self.0.is_empty() {
            return lasted;
        }
        let mut planned: BTreeMap<Key, Vec<&Step>> = BTreeMap::new();
        for step in steps {
            planned.entry(step.object().key()).or_default().push(step);
        }
        for (key, attempts) in &mut self.0 {
            let planned = planned.get(key).map_or(&[][..], Vec::as_slice);
            for attempt in attempts.iter_mut() {
                attempt.planned = planned.contains(&&attempt.step);
                if attempt.unseen && !attempt.planned {
                    lasted.push(attempt.step.clone());
                }
                attempt.undone = attempt.planned && (attempt.unseen || attempt.undone);
                attempt.unseen = false;
            }
            attempts.retain(|a| a.planned || now < a.last + STEP_MEMORY.max((a.due - a.last) * 2));
        }
        self.0.retain(|_, attempts| !attempts.is_empty());
        lasted
    }

    fn find(&mut self, step: &Step) -> Option<&mut Attempt> {
        self.0.get_mut(&step.object().key())?.iter_mut().find(|attempt| attempt.step == *step)
    }

    fn note(&mut self, step: &Step, now: Instant) -> &mut Attempt {
        let attempts = self.0.entry(step.object().key()).or_default();
        let at = attempts.iter().position(|attempt| attempt.step == *step).unwrap_or_else(|| {
            attempts.push(Attempt {
                step: step.clone(),
                tries: 0,
                last: now,
                due: now,
                error: None,
                unseen: false,
                undone: false,
                planned: true,
            });
            attempts.len() - 1
        });
        let attempt = &mut attempts[at];
        attempt.tries += 1;
        attempt.last = now;
        attempt
    }

    /// Returns the last error of a step whose backoff is not over. With `requested`, a client waits for the pass, and
    /// the backoff is at most [`FIRST_PAUSE`].
    pub(super) fn waits(&mut self, step: &Step, requested: bool, now: Instant) -> Option<Arc<KernelError>> {
        let attempt = self.find(step)?;
        let due = if requested { attempt.due.min(attempt.last + FIRST_PAUSE) } else { attempt.due };
        let undone = || Arc::new(KernelError::Undone(attempt.tries));
        (now < due).then(|| attempt.error.clone().unwrap_or_else(undone))
    }

    /// Records a failure.
    pub(super) fn failed(&mut self, step: &Step, error: &Arc<KernelError>, now: Instant) {
        let attempt = self.note(step, now);
        attempt.error = Some(error.clone());
        attempt.unseen = false;
        attempt.due = now + pause(attempt.tries);
    }

    /// Records a successful step. Remembers only repairs and steps that failed before. Returns an error if the step has
    /// succeeded repeatedly, but the results did not last.
    pub(super) fn done(&mut self, step: &Step, repairs: bool, now: Instant) -> Option<Arc<KernelError>> {
        let before = self.find(step).map(|attempt| attempt.error.take());
        if before.is_none() && !repairs {
            return None;
        }
        if before.flatten().is_some_and(|error| !is_undone(&error)) {
            self.release(now);
        }
        let attempt = self.note(step, now);
        attempt.unseen = repairs;
        attempt.due = now + pause(attempt.tries.saturating_sub(FREE_REPAIRS));
        if attempt.undone && attempt.tries > FREE_REPAIRS {
            attempt.error = Some(Arc::new(KernelError::Undone(attempt.tries)));
        }
        attempt.error.clone()
    }

    /// Ends the backoff of all failed steps: a recovered step may have been the cause of the other failures.
    fn release(&mut self, now: Instant) {
        let failed = |attempt: &&mut Attempt| attempt.error.as_ref().is_some_and(|error| !is_undone(error));
        for attempt in self.0.values_mut().flatten().filter(failed) {
            attempt.due = attempt.due.min(now);
        }
    }

    /// Returns when the next step of the latest pass is due; `None` if no step waits.
    pub(super) fn next(&self) -> Option<Instant> {
        self.0.values().flatten().filter(|attempt| attempt.planned && !attempt.unseen).map(|attempt| attempt.due).min()
    }

    /// Returns the steps that a later pass must find again, or must confirm.
    pub(super) fn open(&self) -> impl Iterator<Item = &Step> {
        self.0.values().flatten().filter(|attempt| attempt.planned).map(|attempt| &attempt.step)
    }

    /// Returns whether a repair still has to be confirmed by another pass.
    pub(super) fn is_unseen(&self) -> bool {
        self.0.values().flatten().any(|attempt| attempt.unseen)
    }
}

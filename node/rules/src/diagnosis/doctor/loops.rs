//! Checks of the reconcile loop and other background tasks.

use pontoon_model::health::TaskReport;
use pontoon_model::time::Timestamp;

use super::{Check, Finding, count};

/// Maximum number of failed steps that get a separate finding.
const MAX_FAILURES: usize = 10;

/// Checks whether the latest pass completed all steps. `done`: true if the first pass is over. `steps`: number of
/// planned steps. `failures`: errors of the failed steps, or the error of the whole pass.
pub fn reconcile(done: bool, steps: u64, failures: &[String]) -> Vec<Finding> {
    if !failures.is_empty() {
        return failed_steps(failures);
    }
    if !done {
        let evidence = "the first pass after the start of pontoond is not complete: this host may lack interfaces, \
                        routes or rules";
        return vec![Finding::warning(Check::Reconcile, evidence, "wait a moment, then run pontoon status")];
    }

    let steps = count(usize::try_from(steps).unwrap_or(usize::MAX), "step");
    vec![Finding::ok(Check::Reconcile, format!("the latest pass completed {steps}; none failed"))]
}

/// Returns a finding for each of the first failures, and one finding for the rest.
fn failed_steps(failures: &[String]) -> Vec<Finding> {
    let cure = "follow the advice in the error, if any: the loop retries by itself (pontoon status shows the latest \
                error, the log of pontoond the earlier errors)";
    let finding =
        |failure: &String| Finding::failure(Check::Reconcile, format!("the latest pass failed: {failure}"), cure);

    let mut found: Vec<Finding> = failures.iter().take(MAX_FAILURES).map(finding).collect();
    if failures.len() > MAX_FAILURES {
        found.push(finding(&format!("and {} more", failures.len() - MAX_FAILURES)));
    }
    found
}

/// Returns a failure for every background task that has failed for a while, with the task's error.
pub fn tasks(reports: &[TaskReport], now: Timestamp) -> Vec<Finding> {
    let found: Vec<Finding> = reports.iter().filter_map(|task| failing_task(task, now)).collect();
    if !found.is_empty() {
        return found;
    }
    vec![Finding::ok(Check::Tasks, format!("{}; none has failed for long", count(reports.len(), "background task")))]
}

fn failing_task(task: &TaskReport, now: Timestamp) -> Option<Finding> {
    let failing = task.failing(now).filter(|failing| *failing >= TaskReport::FAILING)?;

    let error = task.last_error.as_deref().unwrap_or("unknown error");
    let evidence = format!("task {} has failed for {} s: {error}", task.name, failing.as_secs());
    let cure =
        "follow the advice in the error, if any: the task retries by itself (pontoon status shows the latest error)";
    Some(Finding::failure(Check::Tasks, evidence, cure).about(&task.name))
}

//! Status of a daemon's background tasks, for `pontoon status`.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

pub use crate::model::health::{TaskReport, TaskState};
use crate::model::time::Timestamp;

/// Minimum run time that counts as a success. If a run fails after this time, the failure begins a new series of
/// failures.
const WORKED: Duration = Duration::from_secs(60);

/// Status of all tasks of a daemon. Clones share the status.
#[derive(Clone)]
pub struct TaskBoard {
    tasks: Arc<Mutex<BTreeMap<String, TaskReport>>>,
    clock: fn() -> Timestamp,
}

impl fmt::Debug for TaskBoard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TaskBoard").finish_non_exhaustive()
    }
}

impl TaskBoard {
    /// Creates an empty board.
    pub fn new(clock: fn() -> Timestamp) -> Self {
        Self { tasks: Arc::default(), clock }
    }

    /// Adds a task, or restarts a stopped task.
    pub fn task(&self, name: &str) -> Task {
        let fresh = || TaskReport {
            name: name.to_owned(),
            state: TaskState::Idle,
            runs: 0,
            failures: 0,
            last_error: None,
            last_run: None,
            failing_since: None,
        };
        self.lock().entry(name.to_owned()).or_insert_with(fresh).state = TaskState::Idle;
        Task { board: self.clone(), name: name.to_owned() }
    }

    /// Returns the status of every task, sorted by name.
    pub fn reports(&self) -> Vec<TaskReport> {
        self.lock().values().cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, TaskReport>> {
        self.tasks.lock()
    }
}

/// Handle for reporting the status of one task. Dropping the handle marks the task as stopped.
#[derive(Debug)]
pub struct Task {
    board: TaskBoard,
    name: String,
}

impl Task {
    /// Reports the start of a run.
    pub fn begin(&self) {
        let now = (self.board.clock)();
        self.change(|report| {
            report.state = TaskState::Running;
            report.runs += 1;
            report.last_run = Some(now);
        });
    }

    /// Reports the end of a run, with its result.
    pub fn end<E: std::error::Error>(&self, result: Result<(), E>) {
        let now = (self.board.clock)();
        self.change(|report| match result {
            Ok(()) => {
                report.state = TaskState::Idle;
                report.last_error = None;
                report.failing_since = None;
            }
            Err(error) => {
                let worked = report.has_run_for(WORKED, now);
                let before = report.failing_since.filter(|_| !worked);
                report.failing_since = Some(before.unwrap_or(now));
                report.state = TaskState::Failing;
                report.failures += 1;
                report.last_error = Some(crate::error_chain(&error));
            }
        });
    }

    fn change(&self, change: impl FnOnce(&mut TaskReport)) {
        if let Some(report) = self.board.lock().get_mut(&self.name) {
            change(report);
        }
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.change(|report| report.state = TaskState::Stopped);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;
    use crate::model::time::millis;

    static NOW: AtomicU64 = AtomicU64::new(1_000_000);

    fn clock() -> Timestamp {
        Timestamp(NOW.load(Ordering::Relaxed))
    }

    #[derive(Debug, thiserror::Error)]
    #[error("refused")]
    struct Refused;

    #[test]
    fn a_task_fails_since_its_last_success() {
        let board = TaskBoard::new(clock);
        let task = board.task("docker");
        let failing = || board.reports()[0].failing(clock()).map(millis);
        let pass = |ms| NOW.fetch_add(ms, Ordering::Relaxed);
        let run = |ms, result: Result<(), Refused>| {
            task.begin();
            pass(ms);
            task.end(result);
        };
        assert_eq!(failing(), None);
        run(100, Err(Refused));
        pass(4_000);
        run(100, Err(Refused));
        assert_eq!(failing(), Some(4_100));
        task.begin();
        assert_eq!(failing(), Some(4_100), "it may fail again");
        pass(millis(TaskReport::FAILING));
        assert_eq!(failing(), None, "it has something to do");
        pass(millis(WORKED));
        task.end(Err(Refused));
        assert_eq!(failing(), Some(0), "it had worked for a while");
        pass(20_000);
        assert_eq!(failing(), Some(20_000));
        run(1, Ok(()));
        assert_eq!(failing(), None);
    }
}

//! Converts the reports of the background tasks to API messages.

use pontoon_proto::v1;
use pontoon_store::tasks::{TaskReport, TaskState};

use crate::daemon::Daemon;

/// Returns the status of every background task.
pub(super) fn describe(daemon: &Daemon) -> Vec<v1::TaskStatus> {
    daemon.tasks.reports().into_iter().map(task).collect()
}

fn task(report: TaskReport) -> v1::TaskStatus {
    let state = match report.state {
        TaskState::Idle => v1::TaskState::Idle,
        TaskState::Running => v1::TaskState::Running,
        TaskState::Failing => v1::TaskState::Failing,
        TaskState::Stopped => v1::TaskState::Stopped,
    };

    v1::TaskStatus {
        name: report.name,
        state: state.into(),
        runs: report.runs,
        failures: report.failures,
        last_error: report.last_error.unwrap_or_default(),
        last_run_ms: report.last_run.map_or(0, |time| time.0),
    }
}

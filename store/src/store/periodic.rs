//! Driver of a store's periodic tasks.

use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::{Jobs, LocalNode, Store};
use crate::rt::{self, JoinHandle, now, sleep_until};

/// Minimum pause between two runs of a task in an idle cluster. The end of the idle mode ends the longer pause.
const IDLE_PAUSE: Duration = Duration::from_secs(1);

/// Periodic task of a store.
pub(super) trait Periodic: Send + 'static {
    /// Job that the task drives.
    type Job: Sync + 'static;

    /// Runs the task once. Returns the time until the next run. `None` ends the task. A long run must watch `ending`,
    /// which is cancelled when the store must end.
    fn run(&mut self, job: &Self::Job, ending: &CancellationToken) -> impl Future<Output = Option<Duration>> + Send;
}

/// Repeats a task until the store ends. `job_of` selects the task's job. The task does not hold the store between two
/// runs.
pub(super) fn repeat<T: Periodic>(store: &Store, mut task: T, job_of: fn(&Jobs) -> &T::Job) -> JoinHandle<()> {
    let weak = Arc::downgrade(&store.jobs);
    let ending = store.jobs.lifecycle.ending();

    rt::spawn(async move {
        loop {
            let Some(jobs) = weak.upgrade() else { return };
            let Some(length) = task.run(job_of(&jobs), &ending).await else { return };

            let pause = pause(&jobs.local, length);
            drop(jobs);
            if ending.run_until_cancelled(pause).await.is_none() {
                return;
            }
        }
    })
}

/// Waits for the end of a pause, on the beat of the heartbeats. The future does not hold the store.
fn pause(local: &LocalNode, length: Duration) -> impl Future<Output = ()> + use<> {
    let raft = local.consensus().map(|consensus| &consensus.raft);
    let due = match raft {
        Some(raft) => raft.cadence.after(length),
        None => now() + length,
    };
    let idle_pause = match raft {
        // The heartbeats of observers must reach the leader in time, also in an idle cluster.
        Some(raft) if raft.idle.is_set() && !has_observers(local) => {
            Some((raft.idle.clone(), raft.cadence.after(length.max(IDLE_PAUSE))))
        }
        _ => None,
    };

    async move {
        if let Some((idle, end)) = idle_pause {
            idle.lasts_until(end).await;
        }
        sleep_until(due).await;
    }
}

fn has_observers(local: &LocalNode) -> bool {
    let members = local.membership().nodes().count();
    local.state().nodes.len() > members
}

//! Driver of a store's periodic tasks.

use std::sync::Arc;
use std::time::Duration;

use super::Store;
use super::membership::tasks::upgrade;
use crate::rt::{self, JoinHandle, now, sleep_until};

/// Minimum pause between two runs of a task in an idle cluster. The end of the idle mode ends the longer pause.
const IDLE_PAUSE: Duration = Duration::from_secs(1);

/// Periodic task of a store.
pub(super) trait Periodic: Send + 'static {
    /// Runs the task once. Returns the time until the next run. `None` ends the task. A long run must watch
    /// [`Store::ending`].
    fn run(&mut self, store: &Store) -> impl Future<Output = Option<Duration>> + Send;
}

/// Repeats a task until the store ends. The task does not hold the store between two runs.
pub(super) fn repeat(store: &Store, mut task: impl Periodic) -> JoinHandle<()> {
    let (weak, ending) = (Arc::downgrade(&store.0), store.ending());
    rt::spawn(async move {
        loop {
            let Some(store) = upgrade(&weak) else { return };
            let Some(pause) = task.run(&store).await else { return };
            let pause = store.pause(pause);
            drop(store);
            if ending.run_until_cancelled(pause).await.is_none() {
                return;
            }
        }
    })
}

impl Store {
    /// Waits for the end of a pause, on the beat of the heartbeats. The future does not hold the store.
    fn pause(&self, pause: Duration) -> impl Future<Output = ()> + use<> {
        let raft = self.consensus().map(|consensus| &consensus.raft);
        let due = raft.map_or_else(|| now() + pause, |raft| raft.cadence.after(pause));
        // The heartbeats of observers must reach the leader in time, also in an idle cluster.
        let rests = raft.filter(|raft| raft.idle.is_set() && !self.has_observers());
        let rest = rests.map(|raft| (raft.idle.clone(), raft.cadence.after(pause.max(IDLE_PAUSE))));
        async move {
            if let Some((idle, end)) = rest {
                idle.lasts_until(end).await;
            }
            sleep_until(due).await;
        }
    }

    fn has_observers(&self) -> bool {
        let members = self.membership().nodes().count();
        self.state().nodes.len() > members
    }
}

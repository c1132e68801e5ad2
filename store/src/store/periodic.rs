//! Driver of a store's periodic tasks.

use std::sync::Arc;
use std::time::Duration;

use super::Store;
use super::members::upgrade;
use crate::rt::{self, JoinHandle, now, sleep_until};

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
            let due = store.consensus().map_or_else(|| now() + pause, |consensus| consensus.raft.cadence.after(pause));
            drop(store);
            if ending.run_until_cancelled(sleep_until(due)).await.is_none() {
                return;
            }
        }
    })
}

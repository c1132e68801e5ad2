//! Recovery after the start of a store, and the stop of a store.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use super::consensus::END_STEP;
use super::read::Reader;
use super::rollback::detection::ROUND_DELAY;
use super::rollback::evidence::RollbackEvidence;
use super::{LocalNode, StoreOptions};
use crate::rt::{JoinHandle, sleep, timeout};

/// Owns the background tasks, waits for the recovery after a start, and shuts the store down.
pub(crate) struct Lifecycle {
    local: Arc<LocalNode>,
    reader: Arc<Reader>,
    evidence: Arc<RollbackEvidence>,
    /// Data folder.
    dir: PathBuf,
    /// Cancelled when the background tasks must end.
    ending: CancellationToken,
    /// Cancelled just before Raft stops.
    pub(super) ended: CancellationToken,
    pub(super) tasks: tokio::sync::Mutex<Vec<JoinHandle<()>>>,
}

impl Lifecycle {
    pub(super) fn new(
        options: &StoreOptions,
        local: &Arc<LocalNode>,
        reader: &Arc<Reader>,
        evidence: &Arc<RollbackEvidence>,
    ) -> Self {
        Self {
            local: Arc::clone(local),
            reader: Arc::clone(reader),
            evidence: Arc::clone(evidence),
            dir: options.dir.clone(),
            ending: CancellationToken::new(),
            ended: CancellationToken::new(),
            tasks: tokio::sync::Mutex::default(),
        }
    }

    /// Returns the token that is cancelled when the store must end.
    pub(crate) fn ending(&self) -> CancellationToken {
        self.ending.clone()
    }

    /// Waits until this node has resigned, and Raft is about to stop.
    pub(crate) fn ended(&self) -> WaitForCancellationFutureOwned {
        self.ended.clone().cancelled_owned()
    }

    /// Waits until every entry that was in the log at the start is applied, or until the deadline.
    pub(super) async fn recovered(&self, deadline: Duration) {
        // No deadline applies while the data folder may be outdated: the daemon must not use an old state again.
        while self.evidence.may_be_older() && !self.ending.is_cancelled() {
            sleep(ROUND_DELAY).await;
        }

        let last = self.local.raft_status().last_index;
        let recovered = async {
            match self.local.observing() {
                None => self.reader.wait_applied(last).await,
                Some(observing) => observing.in_step().await,
            }
        };
        if timeout(deadline, recovered).await.is_err() {
            tracing::warn!(
                last = last.0,
                "continuing with an older state: no member has confirmed the end of the log yet"
            );
        }
    }

    /// Hands leadership over, if this node leads and another voter answers.
    pub(super) async fn resign(&self) {
        if let Some(consensus) = self.local.consensus() {
            consensus.resign().await;
        }
    }

    /// Ends the background tasks, hands over leadership, stops Raft, and flushes the state to disk.
    pub(super) async fn shutdown(&self) {
        self.ending.cancel();
        for task in self.tasks.lock().await.drain(..) {
            if timeout(END_STEP, task).await.is_err() {
                tracing::warn!("a task of the store did not stop");
            }
        }

        self.resign().await;
        self.ended.cancel();

        if let Some(observing) = self.local.observing() {
            observing.replica.close();
        }
        if let Some(consensus) = self.local.consensus() {
            consensus.end().await;
            consensus.raft.log.drain().await;
            if let Err(error) = consensus.write_seen(&self.dir).await {
                tracing::warn!(%error, "cannot record the confirmed entries of the other members");
            }
        }
    }
}

//! Remembers that the cluster does not answer. Docker starts containers one after the other, so a timeout for each
//! request would lengthen a boot by seconds for each container.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use crate::error::{DaemonError, ErrorKind};
use crate::member::Member;

/// Maximum time to wait for the cluster: an election takes up to a second, and a user of the engine is waiting.
pub(crate) const CLUSTER_TIMEOUT: Duration = Duration::from_millis(2500);
/// Maximum time to wait for the cluster after a refusal. Enough to find the missing voters for the error.
const SHORT_TIMEOUT: Duration = Duration::from_millis(300);
/// Pause between two attempts to reach the leader.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Time from an unanswered request to the next answer of a leader.
#[derive(Debug, Default)]
pub(crate) struct Silence {
    lasts: watch::Sender<bool>,
    /// Number of ends. The first answer to a member counts too.
    ends: watch::Sender<u64>,
    begun: Notify,
    /// True if the driver has refused a request during this silence.
    has_refused: AtomicBool,
}

impl Silence {
    /// Asks for a leader after the start of a member, and during each silence.
    pub(crate) async fn watch(&self, member: &Member) {
        loop {
            while member.store().read_barrier(CLUSTER_TIMEOUT).await.is_err() {
                self.lasts.send_replace(true);
                sleep(RETRY_DELAY).await;
            }
            self.lasts.send_replace(false);
            self.has_refused.store(false, Ordering::Relaxed);
            self.ends.send_modify(|ends| *ends += 1);
            self.begun.notified().await;
        }
    }

    /// Records that a request got no answer.
    pub(crate) fn begin(&self) {
        self.lasts.send_replace(true);
        self.begun.notify_one();
    }

    /// Records that the driver has refused a request for want of an answer.
    pub(crate) fn refused(&self) {
        self.has_refused.store(true, Ordering::Relaxed);
        self.begin();
    }

    /// Returns the timeout of a request that needs a majority: `usual` until the first refusal of a silence.
    pub(crate) fn timeout(&self, usual: Duration) -> Duration {
        if self.has_refused.load(Ordering::Relaxed) { SHORT_TIMEOUT } else { usual }
    }

    /// Returns whether the cluster is known not to answer.
    pub(crate) fn lasts(&self) -> bool {
        *self.lasts.borrow()
    }

    /// Waits until more than `ends` silences have ended, and none lasts. Returns the number of ends.
    pub(crate) async fn ended_after(&self, ends: u64) -> u64 {
        self.ends.subscribe().wait_for(|now| *now > ends && !self.lasts()).await.map_or(ends, |now| *now)
    }

    /// Runs a request to the cluster. Fails at once during a silence, and begins a silence if the request gets no answer.
    pub(crate) async fn unless<T>(
        &self,
        request: impl Future<Output = Result<T, DaemonError>>,
    ) -> Result<T, DaemonError> {
        let mut lasts = self.lasts.subscribe();
        tokio::select! {
            biased;
            _ = lasts.wait_for(|lasts| *lasts) => {
                let hint = "pontoon status lists the missing voters";
                Err(DaemonError::new(ErrorKind::NoQuorum, "the cluster has no majority", hint))
            }
            answer = request => answer.inspect_err(|error| if error.is_unanswered() { self.begin() }),
        }
    }
}

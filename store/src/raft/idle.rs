//! Idle mode of a cluster: half as many heartbeats, and fewer checks (docs/decisions/failover.md).

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;

use crate::rt::{Instant, timeout_at};

/// Knowledge of a member that the cluster is idle. The leader decides, and tells the other members in each request.
/// Clones share the data.
#[derive(Debug, Clone, Default)]
pub(crate) struct Idle(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    is_set: AtomicBool,
    ended: Notify,
}

impl Idle {
    /// Returns whether the cluster is idle.
    pub(crate) fn is_set(&self) -> bool {
        self.0.is_set.load(Ordering::SeqCst)
    }

    /// Begins or ends the idle mode.
    pub(super) fn set(&self, is_idle: bool) {
        if self.0.is_set.swap(is_idle, Ordering::SeqCst) && !is_idle {
            self.0.ended.notify_waiters();
        }
    }

    /// Returns a guard for the time in which a heartbeat waits for its answer.
    pub(super) fn end_unless_answered(&self) -> EndUnlessAnswered {
        EndUnlessAnswered(Some(self.clone()))
    }

    /// Waits until a time, but only while the cluster is idle. Returns false if the cluster is not idle, or not any more.
    pub(crate) async fn lasts_until(&self, end: Instant) -> bool {
        // The notification counts from its creation, so no end between the next two lines is lost.
        let ended = pin!(self.0.ended.notified());
        self.is_set() && timeout_at(end, ended).await.is_err()
    }
}

/// Ends the idle mode when dropped, unless the leader's heartbeat has an answer by then. A late heartbeat is cancelled.
#[derive(Debug)]
pub(super) struct EndUnlessAnswered(Option<Idle>);

impl EndUnlessAnswered {
    /// Records the answer.
    pub(super) fn answered(mut self) {
        self.0 = None;
    }
}

impl Drop for EndUnlessAnswered {
    fn drop(&mut self) {
        if let Some(idle) = &self.0 {
            idle.set(false);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::rt::now;

    /// After a lost heartbeat, the long pause would delay the next heartbeat to 768 ms. The followers wait only 732 ms.
    #[tokio::test]
    async fn a_lost_heartbeat_ends_the_long_pause() {
        let idle = Idle::default();
        idle.set(true);
        idle.end_unless_answered().answered();
        assert!(idle.lasts_until(now()).await);
        let lose = async { drop(idle.end_unless_answered()) };
        let (lasts, ()) = futures::join!(idle.lasts_until(now() + Duration::from_secs(20)), lose);
        assert!(!lasts && !idle.is_set());
    }
}

//! Request numbers. The oldest open request and the latest request must not be too far apart.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::model::entry::RequestId;
use crate::model::id::NodeId;
use crate::model::rejection::Reason;
use crate::model::state::Session;

/// Maximum distance between the oldest open request and the latest request. The state keeps more answers than this
/// distance, so a retry always finds its answer.
const MAX_OPEN_DISTANCE: u64 = Session::MAX_ANSWERS as u64 * 3 / 4;

/// Generator of request numbers for one run of a daemon. The cluster recognises a repeated request by its number, and
/// repeats the stored answer. Clones share the same numbers.
///
/// A daemon that replaces its store must pass the generator to the new store. Otherwise, the cluster would assume a
/// restart of the daemon, and forget the stored answers.
#[derive(Debug, Clone)]
pub struct Requests(Arc<Window>);

impl Requests {
    /// Returns the request numbers for a run with a random id.
    pub fn of_run(run: u64) -> Self {
        Self(Arc::new(Window { run, ..Window::default() }))
    }

    /// Counts a refused request.
    pub(crate) fn count_refusal(&self, reason: Reason) {
        *self.0.refused().entry(reason).or_default() += 1;
    }

    /// Returns the number of refused requests, by reason.
    pub(crate) fn refused(&self) -> BTreeMap<Reason, u64> {
        self.0.refused().clone()
    }

    /// Starts a request. Waits while the new request would be too far ahead of the oldest open request.
    pub(crate) async fn begin(&self) -> Numbered<'_> {
        self.0.begin().await
    }
}

#[derive(Debug, Default)]
struct Window {
    run: u64,
    numbers: Mutex<Numbers>,
    moved: Notify,
    /// Number of refused requests, by reason.
    refused: Mutex<BTreeMap<Reason, u64>>,
}

#[derive(Debug, Default)]
struct Numbers {
    latest: u64,
    open: BTreeSet<u64>,
}

/// Open request. The request is closed when this value is dropped.
#[derive(Debug)]
pub(crate) struct Numbered<'a> {
    window: &'a Window,
    /// Number of the request, from 1.
    pub(crate) number: u64,
}

impl Numbered<'_> {
    /// Returns the id by which the cluster recognises this request of a node.
    pub(crate) fn id(&self, node: NodeId) -> RequestId {
        RequestId { node, run: self.window.run, seq: self.number }
    }
}

impl Window {
    async fn begin(&self) -> Numbered<'_> {
        loop {
            let moved = self.moved.notified();
            tokio::pin!(moved);
            // Register before the check, so that no notification is lost.
            moved.as_mut().enable();
            if let Some(number) = self.lock().next() {
                return Numbered { window: self, number };
            }
            moved.await;
        }
    }

    fn refused(&self) -> MutexGuard<'_, BTreeMap<Reason, u64>> {
        self.refused.lock()
    }

    fn lock(&self) -> MutexGuard<'_, Numbers> {
        self.numbers.lock()
    }
}

impl Numbers {
    fn next(&mut self) -> Option<u64> {
        let next = self.latest + 1;
        if self.open.first().is_some_and(|oldest| oldest + MAX_OPEN_DISTANCE <= next) {
            return None;
        }
        self.latest = next;
        self.open.insert(next);
        Some(next)
    }
}

impl Drop for Numbered<'_> {
    fn drop(&mut self) {
        self.window.lock().open.remove(&self.number);
        self.window.moved.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn the_latest_waits_for_the_oldest() {
        let window = Window::default();
        let oldest = window.begin().await;
        let mut others = Vec::new();
        for _ in 1..MAX_OPEN_DISTANCE {
            others.push(window.begin().await);
        }
        drop(others);
        let waits = tokio::time::timeout(Duration::from_millis(20), window.begin());
        assert!(waits.await.is_err());
        let (next, ()) = tokio::join!(window.begin(), async { drop(oldest) });
        assert_eq!(next.number, MAX_OPEN_DISTANCE + 1);
    }
}

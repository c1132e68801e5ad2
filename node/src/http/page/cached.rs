//! A result that all requests share. Only a request starts a refresh, and only one refresh runs at a time.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// Time from the start of a refresh during which requests wait for its result. A healthy cluster answers sooner.
const QUICK_REFRESH: Duration = Duration::from_millis(150);
/// Time beyond its maximum age after which a result is too old to stand in for the next result. The slowest refresh
/// takes five seconds.
const GRACE: Duration = Duration::from_secs(6);

/// Latest result of some slow work.
#[derive(Debug)]
pub(super) struct Cached<T>(watch::Sender<Entry<T>>);

#[derive(Debug)]
struct Entry<T> {
    /// Latest result; `None` before the first result, and while the refresh of a too old result runs.
    value: Option<Arc<T>>,
    /// Start of the latest refresh.
    started: Instant,
    is_running: bool,
}

impl<T> Default for Cached<T> {
    fn default() -> Self {
        Self(watch::Sender::new(Entry { value: None, started: Instant::now(), is_running: false }))
    }
}

impl<T: Send + Sync + 'static> Cached<T> {
    /// Runs the work in the background, unless a refresh is in progress, or has started within `max_age`.
    pub(super) fn refresh(&self, max_age: Duration, work: impl Future<Output = T> + Send + 'static) -> &Self {
        let is_due = self.0.send_if_modified(|entry| {
            let age = entry.started.elapsed();
            let is_due = !entry.is_running && (entry.value.is_none() || age >= max_age);
            if is_due {
                let value = entry.value.take().filter(|_| age < max_age + GRACE);
                *entry = Entry { value, started: Instant::now(), is_running: true };
            }
            is_due
        });

        if is_due {
            let sender = self.0.clone();
            let work = Box::pin(work);
            tokio::spawn(async move {
                let value = Some(Arc::new(work.await));
                sender.send_modify(|entry| {
                    entry.value = value;
                    entry.is_running = false;
                });
            });
        }
        self
    }

    /// Returns the latest result at once.
    pub(super) fn latest(&self) -> Option<Arc<T>> {
        self.0.borrow().value.clone()
    }

    /// Returns the result of a quick refresh, or else the previous result.
    pub(super) async fn soon(&self) -> Option<Arc<T>> {
        let deadline = self.0.borrow().started + QUICK_REFRESH;
        match timeout_at(deadline, self.finished()).await {
            Ok(value) => Some(value),
            Err(_) => self.latest(),
        }
    }

    /// Returns a result like [`Self::soon`], but waits if there is no previous result.
    pub(super) async fn any(&self) -> Arc<T> {
        match self.soon().await {
            Some(value) => value,
            None => self.finished().await,
        }
    }

    /// Waits for the refresh in progress, if any, and returns the result.
    pub(super) async fn finished(&self) -> Arc<T> {
        let mut entries = self.0.subscribe();
        let started = entries.borrow().started;

        // The next refresh may have begun before this task sees the end of the awaited refresh.
        let is_done = |entry: &Entry<T>| entry.value.is_some() && (!entry.is_running || entry.started > started);
        let value = entries.wait_for(is_done).await.ok().and_then(|entry| entry.value.clone());
        value.expect("the sender exists, and the entry has a value")
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test]
    async fn requests_share_a_result_until_its_maximum_age() {
        let (cached, long) = (Cached::default(), Duration::from_secs(3600));
        cached.refresh(long, ready(1));
        assert_eq!(*cached.refresh(Duration::ZERO, ready(2)).any().await, 1);
        assert_eq!(*cached.refresh(long, ready(3)).finished().await, 1);
        assert_eq!(*cached.refresh(Duration::ZERO, ready(4)).finished().await, 4);
    }

    #[tokio::test]
    async fn only_a_recent_result_stands_in_for_a_slow_refresh() {
        for (age, expected) in [(Duration::ZERO, Some(&1)), (GRACE, None)] {
            let cached = Cached::default();
            cached.refresh(Duration::ZERO, ready(1)).finished().await;
            cached.0.send_modify(|entry| entry.started -= age);
            assert_eq!(cached.refresh(Duration::ZERO, pending()).soon().await.as_deref(), expected);
        }
    }
}

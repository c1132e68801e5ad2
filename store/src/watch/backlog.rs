//! Memory for the initial snapshots of all watchers. A snapshot is kept until the watcher has read every part, so the
//! total size is limited. Stalled watchers lose their snapshots to new watchers.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::MutexGuard;
use pontoon_proto::v1::watch_response::Event;
use prost::Message;
use tokio::sync::{Mutex, Notify, OwnedMutexGuard};

use super::WatchError;
use crate::rt::{Instant, now, timeout, timeout_at};

/// Interval at which a waiting watcher looks for stalled watchers.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Limits of the memory and of the waiting times.
#[derive(Debug)]
struct Limits {
    /// Encoded bytes at which new snapshots must wait. The last snapshot may exceed the limit.
    bytes: usize,
    /// Time without a read after which a watcher may lose its snapshot.
    stalled: Duration,
    /// Maximum time that a new watcher waits for memory.
    patience: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self { bytes: 64 << 20, stalled: Duration::from_secs(5), patience: Duration::from_secs(10) }
    }
}

/// Kept snapshots. Clones share the memory.
#[derive(Debug, Default, Clone)]
pub(crate) struct Backlog(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    limits: Limits,
    /// Lock for taking a snapshot of the state. Each new snapshot may exceed the memory limit, so only one watcher at a
    /// time may take a snapshot.
    turn: Arc<Mutex<()>>,
    snapshots: parking_lot::Mutex<Snapshots>,
    taken: Notify,
}

#[derive(Debug, Default)]
struct Snapshots {
    next: u64,
    bytes: usize,
    of: BTreeMap<u64, Queue>,
}

/// Kept snapshot of one watcher.
#[derive(Debug)]
struct Queue {
    parts: VecDeque<Event>,
    bytes: usize,
    /// Time of the last read.
    taken: Instant,
}

/// Permission to take a snapshot of the state.
#[derive(Debug)]
pub(crate) struct ReadPermit {
    backlog: Backlog,
    _guard: OwnedMutexGuard<()>,
}

/// Handle of a watcher's kept snapshot.
#[derive(Debug)]
pub(crate) struct BufferedSnapshot {
    backlog: Backlog,
    number: u64,
}

impl Backlog {
    /// Waits until there is memory for a new snapshot.
    ///
    /// # Errors
    ///
    /// No memory became free within ten seconds: the existing watchers read slowly, but have not stalled.
    pub(crate) async fn turn(&self) -> Result<ReadPermit, WatchError> {
        let end = now() + self.0.limits.patience;
        let guard = timeout_at(end, Arc::clone(&self.0.turn).lock_owned()).await.map_err(|_| WatchError::TooMany)?;
        while !self.snapshots().has_capacity(&self.0.limits) {
            if now() >= end {
                return Err(WatchError::TooMany);
            }
            // A read frees memory. After the timeout, another watcher may have stalled.
            let _ = timeout(CHECK_INTERVAL, self.0.taken.notified()).await;
        }
        Ok(ReadPermit { backlog: self.clone(), _guard: guard })
    }

    fn snapshots(&self) -> MutexGuard<'_, Snapshots> {
        self.0.snapshots.lock()
    }
}

impl ReadPermit {
    /// Keeps the parts of a snapshot until the watcher has read all parts.
    pub(crate) fn keep(self, parts: VecDeque<Event>) -> BufferedSnapshot {
        let mut snapshots = self.backlog.snapshots();
        let (number, bytes) = (snapshots.next, parts.iter().map(size).sum());
        snapshots.next += 1;
        snapshots.bytes += bytes;
        snapshots.of.insert(number, Queue { parts, bytes, taken: now() });
        drop(snapshots);
        BufferedSnapshot { backlog: self.backlog, number }
    }
}

impl BufferedSnapshot {
    /// Returns the next part. `None`: all parts were read.
    ///
    /// # Errors
    ///
    /// The watcher stalled and lost the rest of the snapshot. The watcher must start again.
    pub(crate) fn take(&self) -> Result<Option<Event>, WatchError> {
        let mut snapshots = self.backlog.snapshots();
        let Some(queue) = snapshots.of.get_mut(&self.number) else {
            return Err(WatchError::CutOff { after: self.backlog.0.limits.stalled });
        };
        queue.taken = now();
        let Some(part) = queue.parts.pop_front() else { return Ok(None) };
        let bytes = size(&part);
        queue.bytes -= bytes;
        snapshots.bytes -= bytes;
        drop(snapshots);
        self.backlog.0.taken.notify_one();
        Ok(Some(part))
    }
}

impl Drop for BufferedSnapshot {
    fn drop(&mut self) {
        self.backlog.snapshots().forget(self.number);
        self.backlog.0.taken.notify_one();
    }
}

impl Snapshots {
    /// Returns whether there is memory for another snapshot. Drops the snapshots of stalled watchers if necessary, the
    /// oldest first.
    fn has_capacity(&mut self, limits: &Limits) -> bool {
        while self.bytes >= limits.bytes {
            let stalled = |queue: &&Queue| now() - queue.taken >= limits.stalled && queue.bytes > 0;
            let oldest = self.of.iter().filter(|(_, queue)| stalled(queue)).min_by_key(|(_, queue)| queue.taken);
            let Some((&number, _)) = oldest else { return false };
            self.forget(number);
        }
        true
    }

    fn forget(&mut self, number: u64) {
        self.bytes -= self.of.remove(&number).map_or(0, |queue| queue.bytes);
    }
}

fn size(part: &Event) -> usize {
    match part {
        Event::Snapshot(part) => part.encoded_len(),
        Event::Changes(part) => part.encoded_len(),
        Event::Progress(part) => part.encoded_len(),
    }
}

#[cfg(test)]
mod tests {
    use pontoon_proto::v1;

    use super::*;
    use crate::watch::WatchReason;

    const STALLED_AGE: Duration = Duration::from_millis(50);

    /// Returns a part of about this size.
    fn part(bytes: usize) -> Event {
        let put = vec![v1::ObjectKey { address: "x".repeat(bytes), ..v1::ObjectKey::default() }];
        Event::Changes(v1::WatchChanges { deleted: put, ..v1::WatchChanges::default() })
    }

    fn backlog(stalled: Duration, patience: Duration) -> Backlog {
        Backlog(Arc::new(Shared { limits: Limits { bytes: 1_000, stalled, patience }, ..Shared::default() }))
    }

    async fn keep(backlog: &Backlog, parts: usize) -> BufferedSnapshot {
        backlog.turn().await.unwrap().keep((0..parts).map(|_| part(400)).collect())
    }

    #[tokio::test]
    async fn reading_a_snapshot_frees_backlog_space() {
        let backlog = backlog(Duration::from_secs(60), Duration::from_secs(60));
        let whole = keep(&backlog, 3).await;
        let (second, waiting) = (backlog.clone(), Arc::new(Notify::new()));
        let signal = waiting.clone();
        let second = tokio::spawn(async move {
            signal.notify_one();
            keep(&second, 1).await
        });
        waiting.notified().await;
        assert!(whole.take().unwrap().is_some());
        let second = second.await.unwrap();
        assert!(second.take().unwrap().is_some() && second.take().unwrap().is_none());
        drop(whole);
        assert_eq!(backlog.snapshots().bytes, 0);
    }

    #[tokio::test]
    async fn stalled_watchers_are_dropped_for_new_watchers() {
        let backlog = backlog(STALLED_AGE, Duration::from_secs(60));
        let (mut snapshots, mut most) = (Vec::new(), 0);
        for _ in 0..20 {
            snapshots.push(keep(&backlog, 2).await);
            most = most.max(backlog.snapshots().bytes);
        }
        assert!(most < 2_000, "{most} bytes were kept");
        let cut_off = snapshots.iter().filter(|whole| whole.take().is_err()).count();
        assert!((17..20).contains(&cut_off), "{cut_off} of 20 were cut off");
        let error = snapshots[0].take().unwrap_err();
        assert!(
            error.reason() == WatchReason::Compacted && error.to_string().contains("had read nothing for 50ms"),
            "{error}"
        );
    }

    #[tokio::test]
    async fn a_full_backlog_refuses_new_watchers() {
        let backlog = backlog(Duration::from_secs(60), STALLED_AGE);
        let whole = keep(&backlog, 3).await;
        let error = backlog.turn().await.unwrap_err();
        assert_eq!(error.reason(), WatchReason::TooMany, "{error}");
        assert!(whole.take().unwrap().is_some(), "it is not cut off for that");
    }
}

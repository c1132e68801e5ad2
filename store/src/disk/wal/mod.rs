//! Write-ahead log: Raft's votes and entries, in preallocated segment files.
//!
//! One thread writes. The thread takes all queued writes, writes them with one call, and calls `fdatasync` once. Only
//! then does the thread report the writes as done, in order. Votes and entries share the queue, because Raft is not
//! safe if they are reordered. A failed write or sync is fatal and never retried: the contents of the pages are unknown
//! after a failure. A log whose file was deleted, moved or replaced also takes no further write, which stops Raft, but
//! not the process.
//!
//! The log does not interpret its contents; `raft/log_store.rs` does. [`mod@format`] describes the bytes, [`recover`]
//! the rules for opening a log.

mod format;
mod recover;
mod segment;
#[cfg(test)]
mod tests;
mod writer;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use thiserror::Error;
use tokio::sync::Notify;
use tokio::sync::mpsc::error::SendError;
use tokio::sync::mpsc::{self, UnboundedSender};

use crate::model::id::{ClusterId, RaftId};
use crate::rt::{self, fs};

/// Size of a segment. The log keeps about 11,000 entries of a few hundred bytes, which need only a part of one segment.
/// Larger segments would waste disk space.
pub(crate) const SEGMENT_BYTES: u64 = 16 << 20;

/// Owner of a log, stored in every segment's header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) cluster: ClusterId,
    pub(crate) raft_id: RaftId,
}

/// Location and parameters of a log.
#[derive(Debug, Clone)]
pub(crate) struct WalOptions {
    /// Folder of the log.
    pub(crate) dir: PathBuf,
    /// Owner of the log.
    pub(crate) identity: Identity,
    /// Bytes allocated for a segment.
    pub(crate) segment_bytes: u64,
}

/// Record to write.
#[derive(Debug, Clone)]
pub(crate) enum Write {
    /// Replaces the vote.
    Vote(Bytes),
    /// Appends an entry. The index is the last entry's index plus one.
    Entry(u64, Bytes),
    /// Drops the entries from this index on.
    Truncate(u64),
    /// Drops the entries up to this index. The bytes identify the last dropped entry.
    Purge(u64, Bytes),
    /// Records the last known committed entry. This record is only a hint, and causes no sync.
    Committed(Bytes),
}

/// Called when the submitted writes are on disk, or have failed.
pub(crate) type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// Called once when the log cannot be written any more. The callback should end the process.
pub(crate) type OnWriteFailure = Arc<dyn Fn(&str) + Send + Sync>;

/// Contents of a log when it was opened.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Recovered {
    /// Last vote.
    pub(crate) vote: Option<Bytes>,
    /// Last known committed entry.
    pub(crate) committed: Option<Bytes>,
    /// Last purged entry: index and bytes.
    pub(crate) purged: Option<(u64, Bytes)>,
    /// Entries after the purged ones, without a gap.
    pub(crate) entries: BTreeMap<u64, Bytes>,
    /// True if the last write was incomplete and was cut off.
    pub(crate) torn: bool,
}

/// Counters since the log was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct WalCounts {
    /// Acknowledged groups of writes.
    pub(crate) groups: u64,
    /// Calls of `fdatasync` on a segment.
    pub(crate) syncs: u64,
    /// Segments begun.
    pub(crate) segments: u64,
    /// Entries written.
    pub(crate) entries: u64,
}

#[derive(Debug)]
struct Counters {
    groups: AtomicU64,
    syncs: AtomicU64,
    segments: AtomicU64,
    entries: AtomicU64,
    /// Duration of the syncs, in seconds.
    sync_seconds: Histogram,
    /// True after [`WalError::Gone`].
    is_gone: AtomicBool,
}

impl Default for Counters {
    fn default() -> Self {
        let count = AtomicU64::default;
        // Buckets from 100 µs (faster than most disks) to 3.3 s (longer than an election).
        let sync_seconds = Histogram::new(exponential_buckets(0.0001, 2.0, 16));
        let is_gone = AtomicBool::new(false);
        Self { groups: count(), syncs: count(), segments: count(), entries: count(), sync_seconds, is_gone }
    }
}

/// Maximum number of bytes that wait for the disk. The writer writes 4 MiB at once, so a slow disk needs many seconds
/// for 64 MiB.
const QUEUE_BYTES: u64 = 64 << 20;

/// Bytes that wait for the disk.
#[derive(Debug, Default)]
struct WriteBacklog {
    bytes: AtomicU64,
    written: Notify,
}

impl WriteBacklog {
    fn add(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    fn remove(&self, bytes: u64) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.written.notify_waiters();
    }

    async fn below(&self, most: u64) {
        loop {
            let written = self.written.notified();
            tokio::pin!(written);
            // Register for notifications first, so that no write is missed after the check.
            written.as_mut().enable();
            if self.bytes.load(Ordering::Relaxed) < most {
                return;
            }
            written.await;
        }
    }
}

/// Open log. Dropping the log writes the queue and ends the thread.
#[derive(Debug)]
pub(crate) struct Wal {
    queue: Option<UnboundedSender<writer::Request>>,
    thread: Option<rt::Thread>,
    counters: Arc<Counters>,
    backlog: Arc<WriteBacklog>,
}

impl Wal {
    /// Opens the log in the folder, or begins a new log.
    ///
    /// # Errors
    ///
    /// A log of another cluster, another member or a newer format; a log damaged in the middle; an I/O error.
    pub(crate) fn open(options: WalOptions, fatal: OnWriteFailure) -> Result<(Self, Recovered), WalError> {
        let counters = Arc::new(Counters::default());
        let (writer, recovered) = recover::open(options, Arc::clone(&counters))?;
        let (queue, requests) = mpsc::unbounded_channel();
        let backlog = Arc::new(WriteBacklog::default());
        let thread = rt::thread("wal", writer.run(requests, fatal, Arc::clone(&backlog)))
            .map_err(|source| WalError::io("start the thread of", Path::new("the write-ahead log"), source))?;
        Ok((Self { queue: Some(queue), thread: Some(thread), counters, backlog }, recovered))
    }

    /// Waits until fewer than 64 MiB wait for the disk.
    pub(crate) async fn wait_for_capacity(&self) {
        self.backlog.below(QUEUE_BYTES).await;
    }

    /// Queues writes. Calls `done` when the writes are on disk; without `done`, the writes wait for a later sync.
    pub(crate) fn submit(&self, writes: Vec<Write>, done: Option<Done>) {
        let Some(queue) = &self.queue else { return };
        let request = writer::Request { writes, done };
        let bytes = writer::bytes_of(&request);
        self.backlog.add(bytes);
        if let Err(SendError(request)) = queue.send(request) {
            self.backlog.remove(bytes);
            if let Some(done) = request.done {
                done(Err(io::Error::other("the write-ahead log is closed")));
            }
        }
    }

    /// Returns the counters.
    pub(crate) fn counts(&self) -> WalCounts {
        WalCounts {
            groups: self.counters.groups.load(Ordering::Relaxed),
            syncs: self.counters.syncs.load(Ordering::Relaxed),
            segments: self.counters.segments.load(Ordering::Relaxed),
            entries: self.counters.entries.load(Ordering::Relaxed),
        }
    }

    /// Returns whether a write has found the log's file deleted, moved or replaced.
    pub(crate) fn is_gone(&self) -> bool {
        self.counters.is_gone.load(Ordering::Relaxed)
    }

    /// Returns the histogram of `fdatasync` durations, in seconds. The histogram keeps counting.
    pub(crate) fn sync_seconds(&self) -> Histogram {
        self.counters.sync_seconds.clone()
    }
}

/// Returns the owner of the log in a folder, from the header of the first segment. `None`: no log, or an unreadable
/// header.
///
/// # Errors
///
/// The folder or the segment cannot be read.
pub(crate) fn owner(dir: &Path) -> Result<Option<Identity>, WalError> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        entries => entries.map_err(|source| WalError::io("list", dir, source))?,
    };
    let paths = entries.flatten().map(|entry| entry.path());
    let Some(first) = paths.filter(|path| path.extension().is_some_and(|found| found == "wal")).min() else {
        return Ok(None);
    };
    let data = fs::read(&first).map_err(|source| WalError::io("read", &first, source))?;
    Ok(format::decode_header(&data).ok().map(|(identity, _)| identity))
}

impl Drop for Wal {
    fn drop(&mut self) {
        self.queue = None;
        if let Some(thread) = self.thread.take() {
            // The panic of the thread has already been reported.
            let _ = thread.join();
        }
    }
}

/// Error while opening or writing a log.
#[derive(Debug, Error)]
pub(crate) enum WalError {
    /// I/O error.
    #[error("cannot {operation} {}", path.display())]
    Io {
        /// Failed operation.
        operation: &'static str,
        /// File or folder.
        path: PathBuf,
        /// Cause.
        #[source]
        source: io::Error,
    },
    /// The open segment is no longer at its path.
    #[error("{} was deleted, moved or replaced", path.display())]
    Gone {
        /// Segment.
        path: PathBuf,
    },
    /// The log belongs to another cluster or another member.
    #[error(
        "{} belongs to member {} of cluster {}, but this node is member {} of cluster {}: use the data folder of this \
         member",
        path.display(), theirs.raft_id, theirs.cluster, ours.raft_id, ours.cluster
    )]
    Foreign {
        /// Segment.
        path: PathBuf,
        /// Identity of this member.
        ours: Identity,
        /// Identity in the segment's header.
        theirs: Identity,
    },
    /// Another process has the log open.
    #[error(
        "the log in {} is in use: another pontoond runs with this data folder; stop the other pontoond first",
        path.display()
    )]
    InUse {
        /// Folder.
        path: PathBuf,
    },
    /// The log was written by a later version.
    #[error(
        "{} has format {found}, but this version supports only formats up to {known}: install a later version",
        path.display()
    )]
    Newer {
        /// Segment.
        path: PathBuf,
        /// Format of the segment.
        found: u32,
        /// Latest supported format.
        known: u32,
    },
    /// The log is damaged before its last batch, so acknowledged writes may be lost.
    #[error(
        "{} is damaged at byte {offset} ({detail}), and acknowledged writes may be lost: this node must not vote with \
         this log. Remove the node from the cluster, clear its data folder and join again",
        path.display()
    )]
    Corrupt {
        /// Segment.
        path: PathBuf,
        /// Offset of the damage, in bytes.
        offset: u64,
        /// Description of the damage.
        detail: &'static str,
    },
}

impl WalError {
    fn io(operation: &'static str, path: &Path, source: io::Error) -> Self {
        Self::Io { operation, path: path.to_owned(), source }
    }

    fn corrupt(path: &Path, offset: u64, detail: &'static str) -> Self {
        Self::Corrupt { path: path.to_owned(), offset, detail }
    }
}

//! Writer thread of the log.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use tokio::sync::mpsc::UnboundedReceiver as Receiver;

use super::format::{self, AppendPosition, Checkpoint};
use super::segment::{self, Segment};
use super::{Counters, Done, OnWriteFailure, WalError, WalOptions, Write, WriteBacklog};
use crate::rt::{self, fs::File};

/// Size in bytes at which a group of requests is complete. The limit keeps the wait of the first request short.
const GROUP_BYTES: u64 = 4 << 20;

/// Writes submitted together.
pub(super) struct Request {
    pub(super) writes: Vec<Write>,
    pub(super) done: Option<Done>,
}

/// Segment that has not been removed.
#[derive(Debug)]
pub(super) struct RetainedSegment {
    pub(super) number: u64,
    /// Highest index of an entry in the segment.
    pub(super) last_index: Option<u64>,
}

/// Position at which the writer continues an opened log.
#[derive(Debug)]
pub(super) struct LogPosition {
    pub(super) segment: Segment,
    /// Offset of the next record.
    pub(super) end: u64,
    /// Number of the next batch.
    pub(super) batch: u64,
    pub(super) retained: Vec<RetainedSegment>,
    /// Lock of the folder against other processes.
    pub(super) lock: File,
}

/// Writer with its current position in the log.
#[derive(Debug)]
pub(super) struct Writer {
    options: WalOptions,
    segment: Segment,
    /// Offset of the next record.
    end: u64,
    batch: u64,
    /// Offset of the current batch's start.
    batch_start: u64,
    /// Checkpoint for the next segment. `previous_end` is set when the next segment begins.
    checkpoint: Checkpoint,
    retained: VecDeque<RetainedSegment>,
    counters: Arc<Counters>,
    /// Lock of the folder against other processes.
    _lock: File,
}

impl Writer {
    pub(super) fn new(
        options: WalOptions,
        opened: LogPosition,
        checkpoint: Checkpoint,
        counters: Arc<Counters>,
    ) -> Self {
        let LogPosition { segment, end, batch, retained, lock } = opened;
        Self {
            options,
            segment,
            end,
            batch,
            batch_start: end,
            checkpoint,
            retained: retained.into(),
            counters,
            _lock: lock,
        }
    }

    /// Handles requests until all senders are dropped or a write fails.
    pub(super) async fn run(
        mut self,
        mut requests: Receiver<Request>,
        fatal: OnWriteFailure,
        backlog: Arc<WriteBacklog>,
    ) {
        while let Some(first) = requests.recv().await {
            let mut bytes = bytes_of(&first);
            let mut group = vec![first];
            while bytes < GROUP_BYTES
                && let Ok(next) = requests.try_recv()
            {
                bytes += bytes_of(&next);
                group.push(next);
            }
            let written = self.write_group(&group, bytes);
            if !is_confirmed_early(&group) {
                rt::settle().await;
            }
            backlog.remove(bytes);
            if let Err(error) = written {
                let message = crate::error_chain(&error);
                if matches!(error, WalError::Gone { .. }) {
                    // The process must stay: its memory may have the only copy of the state.
                    self.counters.is_gone.store(true, Ordering::Relaxed);
                } else {
                    fatal(&message);
                }
                fail_all(group, requests, &message).await;
                return;
            }
            for done in group.into_iter().filter_map(|request| request.done) {
                done(Ok(()));
            }
        }
    }

    fn write_group(&mut self, group: &[Request], bytes: u64) -> Result<(), WalError> {
        self.segment.check_in_place()?;
        if self.end + bytes > self.options.segment_bytes && bytes > 0 {
            self.begin_segment(bytes)?;
        }
        let place = AppendPosition {
            segment: self.segment.number,
            batch: self.batch,
            batch_start: self.batch_start,
            base: self.end,
        };
        let mut buffer = Vec::with_capacity(bytes as usize);
        let mut purged = None;
        for write in group.iter().flat_map(|request| &request.writes) {
            format::encode_write(&mut buffer, place, write);
            self.note(write);
            if let Write::Purge(index, _) = write {
                purged = Some(*index);
            }
        }
        self.segment.write(&buffer, self.end)?;
        self.end += buffer.len() as u64;
        // The record of the purge must be on disk before the purged segments are removed.
        if purged.is_some() || group.iter().any(|request| request.done.is_some()) {
            self.sync()?;
            self.counters.groups.fetch_add(1, Ordering::Relaxed);
        }
        if let Some(index) = purged {
            self.remove_purged(index)?;
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<(), WalError> {
        let begun = Instant::now();
        self.segment.sync()?;
        self.counters.sync_seconds.observe(begun.elapsed().as_secs_f64());
        self.counters.syncs.fetch_add(1, Ordering::Relaxed);
        self.batch += 1;
        self.batch_start = self.end;
        Ok(())
    }

    fn begin_segment(&mut self, bytes: u64) -> Result<(), WalError> {
        if self.batch_start < self.end {
            self.sync()?;
        }
        self.checkpoint.previous_end = self.end;
        let number = self.segment.number + 1;
        // A segment must have space for a whole group, even if the group is larger than `segment_bytes`.
        let size = self.options.segment_bytes.max(bytes + (64 << 10));
        let dir = &self.options.dir;
        let created = Segment::create(dir, self.options.identity, number, size, self.batch, &self.checkpoint)?;
        (self.segment, self.end) = created;
        self.batch += 1;
        self.batch_start = self.end;
        self.retained.push_back(RetainedSegment { number, last_index: None });
        self.counters.segments.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn note(&mut self, write: &Write) {
        match write {
            Write::Vote(bytes) => self.checkpoint.vote = Some(bytes.clone()),
            Write::Committed(bytes) => self.checkpoint.committed = Some(bytes.clone()),
            Write::Purge(index, bytes) => self.checkpoint.purged = Some((*index, bytes.clone())),
            Write::Truncate(_) => {}
            Write::Entry(index, _) => {
                self.counters.entries.fetch_add(1, Ordering::Relaxed);
                if let Some(segment) = self.retained.back_mut() {
                    segment.last_index = segment.last_index.max(Some(*index));
                }
            }
        }
    }

    /// Removes the oldest segments whose entries are all purged.
    fn remove_purged(&mut self, purged: u64) -> Result<(), WalError> {
        let mut removed = false;
        while self.retained.len() > 1
            && let Some(oldest) = self.retained.front()
            && oldest.last_index.is_none_or(|last| last <= purged)
        {
            segment::remove(&self.options.dir, oldest.number)?;
            self.retained.pop_front();
            removed = true;
        }
        if removed { segment::sync_dir(&self.options.dir) } else { Ok(()) }
    }
}

/// Returns whether a planted bug confirms a group before the end of its sync.
#[cfg(feature = "sim")]
fn is_confirmed_early(group: &[Request]) -> bool {
    rt::sim::Flaw::GroupConfirmedEarly.is_planted() && group.iter().any(|request| request.writes.len() > 1)
}

#[cfg(not(feature = "sim"))]
fn is_confirmed_early(_: &[Request]) -> bool {
    false
}

pub(super) fn bytes_of(request: &Request) -> u64 {
    request.writes.iter().map(format::record_bytes).sum()
}

/// Fails all current and later requests.
async fn fail_all(group: Vec<Request>, mut requests: Receiver<Request>, message: &str) {
    let failed = |request: Request| {
        if let Some(done) = request.done {
            done(Err(io::Error::other(message.to_owned())));
        }
    };
    group.into_iter().for_each(failed);
    while let Some(request) = requests.recv().await {
        failed(request);
    }
}

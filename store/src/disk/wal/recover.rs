//! Opening of a log. An incomplete end of the last segment is cut off, because records after the last sync were never
//! acknowledged. Damage elsewhere means that acknowledged writes are lost, and the log is refused.

use std::path::Path;
use std::sync::Arc;

use super::format::{self, Checkpoint, Contents, HEADER_BYTES, HeaderError};
use super::segment::{self, Segment};
use super::writer::{LogPosition, RetainedSegment, Writer};
use super::{Counters, Recovered, WalError, WalOptions, Write};
use crate::rt::fs;

/// Contents of a page that was never written.
static ZEROS: [u8; 4096] = [0; 4096];

/// Data gathered while reading the segments.
#[derive(Default)]
struct Replay {
    recovered: Recovered,
    retained: Vec<RetainedSegment>,
    batch: u64,
    /// End of the last record in the latest segment, in bytes.
    end: u64,
}

pub(super) fn open(options: WalOptions, counters: Arc<Counters>) -> Result<(Writer, Recovered), WalError> {
    let dir = &options.dir;
    fs::create_dir_all(dir).map_err(|source| WalError::io("create", dir, source))?;
    // The parent folder must be synced. Otherwise, a power failure can remove the log's folder with all segments.
    if let Some(parent) = dir.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        segment::sync_dir(parent)?;
    }
    let lock = segment::lock(dir)?;
    let numbers = segment::list(dir)?;
    let mut replay = Replay::default();
    let mut damaged = false;
    for (position, &number) in numbers.iter().enumerate() {
        let last = position + 1 == numbers.len();
        if position > 0 && number != numbers[position - 1] + 1 {
            return Err(WalError::corrupt(&segment::path_of(dir, number), 0, "the previous segment is missing"));
        }
        damaged = replay.read(&options, number, position == 0, last)?;
    }
    // Old segments are removed only after a purge. A log without a purge must therefore begin with segment 1.
    if let Some(&first) = numbers.first().filter(|&&first| first > 1 && replay.recovered.purged.is_none()) {
        return Err(WalError::corrupt(
            &segment::path_of(dir, first),
            0,
            "entries are missing: the previous segments do not exist",
        ));
    }
    replay.check_entries(dir)?;
    let (segment, end) = match numbers.last() {
        Some(&number) => (Segment::reopen(dir, number, options.segment_bytes, replay.end, damaged)?, replay.end),
        None => {
            replay.retained.push(RetainedSegment { number: 1, last_index: None });
            let checkpoint = Checkpoint::default();
            Segment::create(dir, options.identity, 1, options.segment_bytes, 0, &checkpoint)?
        }
    };
    replay.recovered.torn = damaged;
    let checkpoint = Checkpoint {
        previous_end: end,
        vote: replay.recovered.vote.clone(),
        committed: replay.recovered.committed.clone(),
        purged: replay.recovered.purged.clone(),
    };
    let place = LogPosition { segment, end, batch: replay.batch + 1, retained: replay.retained, lock };
    let writer = Writer::new(options, place, checkpoint, counters);
    Ok((writer, replay.recovered))
}

impl Replay {
    /// Reads a segment. Returns whether incomplete data follows the last record.
    fn read(&mut self, options: &WalOptions, number: u64, first: bool, last: bool) -> Result<bool, WalError> {
        let path = segment::path_of(&options.dir, number);
        let data = fs::read(&path).map_err(|source| WalError::io("read", &path, source))?;
        check_header(&data, &path, options, number)?;
        self.retained.push(RetainedSegment { number, last_index: None });
        let mut offset = HEADER_BYTES;
        while let Some(record) = format::decode(&data, number, offset) {
            match record.contents {
                Contents::Checkpoint(checkpoint) if offset == HEADER_BYTES => {
                    if !first && checkpoint.previous_end != self.end {
                        return Err(WalError::corrupt(&path, offset as u64, "the previous segment has another end"));
                    }
                    self.recovered.vote = checkpoint.vote;
                    self.recovered.committed = checkpoint.committed;
                    self.recovered.purged = checkpoint.purged;
                }
                Contents::Write(write) if offset > HEADER_BYTES => self.apply(write, &path, offset)?,
                _ => return Err(WalError::corrupt(&path, offset as u64, "a record of this kind is not allowed here")),
            }
            self.batch = record.batch;
            offset = record.next;
        }
        if offset == HEADER_BYTES {
            return Err(WalError::corrupt(&path, offset as u64, "cannot decode the checkpoint"));
        }
        self.end = offset as u64;
        let rest = data.get(offset..).unwrap_or_default();
        // Slices are compared with memcmp, which is fast in a build without optimisation too.
        if rest.chunks(ZEROS.len()).all(|chunk| *chunk == ZEROS[..chunk.len()]) {
            return Ok(false);
        }
        if !last || later_batch(&data, number, offset) {
            return Err(WalError::corrupt(
                &path,
                offset as u64,
                "a record is unreadable, but later records are readable",
            ));
        }
        Ok(true)
    }

    fn apply(&mut self, write: Write, path: &Path, offset: usize) -> Result<(), WalError> {
        match write {
            Write::Vote(bytes) => self.recovered.vote = Some(bytes),
            Write::Committed(bytes) => self.recovered.committed = Some(bytes),
            Write::Truncate(from) => drop(self.recovered.entries.split_off(&from)),
            Write::Purge(index, bytes) => {
                self.recovered.entries = self.recovered.entries.split_off(&(index + 1));
                self.recovered.purged = Some((index, bytes));
            }
            Write::Entry(index, bytes) => {
                let expected = self.recovered.entries.last_key_value().map(|(last, _)| last + 1);
                if expected.is_some_and(|expected| expected != index) {
                    return Err(WalError::corrupt(path, offset as u64, "an entry does not follow the previous entry"));
                }
                self.recovered.entries.insert(index, bytes);
                if let Some(segment) = self.retained.last_mut() {
                    segment.last_index = segment.last_index.max(Some(index));
                }
            }
        }
        Ok(())
    }

    /// Drops purged entries, and checks that no entry is missing before the first remaining entry.
    fn check_entries(&mut self, dir: &Path) -> Result<(), WalError> {
        // A log without purged entries begins with entry 0, the first membership.
        let next = self.recovered.purged.as_ref().map_or(0, |(index, _)| index + 1);
        self.recovered.entries = self.recovered.entries.split_off(&next);
        match self.recovered.entries.first_key_value() {
            Some((&first, _)) if first != next => Err(WalError::corrupt(dir, 0, "entries are missing")),
            _ => Ok(()),
        }
    }
}

fn check_header(data: &[u8], path: &Path, options: &WalOptions, number: u64) -> Result<(), WalError> {
    let (theirs, found) = format::decode_header(data).map_err(|error| match error {
        HeaderError::Damaged => WalError::corrupt(path, 0, "cannot decode the header"),
        HeaderError::Newer(found) => WalError::Newer { path: path.to_owned(), found, known: format::FORMAT },
    })?;
    if theirs != options.identity {
        return Err(WalError::Foreign { path: path.to_owned(), ours: options.identity, theirs });
    }
    if found != number {
        return Err(WalError::corrupt(path, 0, "the header has the number of another segment"));
    }
    Ok(())
}

/// Returns whether a readable batch begins after the offset `damaged`. A batch is written only after the sync of the
/// previous batch, so the damaged data was on disk once.
fn later_batch(data: &[u8], number: u64, damaged: usize) -> bool {
    (damaged..data.len())
        .step_by(8)
        .filter_map(|offset| format::decode(data, number, offset))
        .any(|record| record.batch_start > damaged as u64)
}

//! Free space on the disk of the data folder. A member ends if its log cannot be written, and may then lack the space
//! for a new start. Therefore, a member stops writing early, and keeps a ballast file for the next start.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thiserror::Error;
use tokio_util::sync::CancellationToken;

use crate::rt::{self, Instant, fs, now};
use crate::store::periodic::Periodic;
use crate::store::{LocalNode, StoreOptions};
use crate::tasks::{Task, TaskBoard};

/// Interval between two checks of the disk.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between two checks of a disk with more than [`PLENTY`] free bytes, which do not fill up in this time.
const RARE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
const PLENTY: u64 = 16 << 30;
/// Minimum time between two handovers by a leader without free space. The other voters may lack space, too.
const HAND_OVER_INTERVAL: Duration = Duration::from_secs(30);
/// Name of the ballast file, which is deleted if a start needs the space.
const BALLAST_FILE: &str = "ballast";

/// Level of free space.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum DiskLevel {
    /// The whole reserve is free.
    #[default]
    Ample,
    /// Part of the reserve is used. The member takes no writes as the leader.
    Low,
    /// More than half of the reserve is used. The member takes no entries either.
    Full,
}

/// Free space on the disk, as of the latest check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DiskSpace {
    /// Free bytes on the disk of the data folder.
    pub free: u64,
    /// Bytes that must stay free.
    pub reserve: u64,
    /// Level that follows from the free bytes.
    pub level: DiskLevel,
}

/// The disk of the data folder cannot be checked, or the ballast file cannot be written.
#[derive(Debug, Error)]
#[error("cannot {operation}")]
struct DiskSpaceError {
    operation: &'static str,
    #[source]
    source: io::Error,
}

impl DiskSpaceError {
    fn of(operation: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self { operation, source }
    }
}

impl DiskSpace {
    /// Returns the free space with its level. For a return to a better level, an eighth of the reserve must be free in
    /// addition. Without this margin, the level could change at every check.
    fn of(free: u64, reserve: u64, before: DiskLevel) -> Self {
        let more = |level| if before == level { reserve / 8 } else { 0 };
        let level = if free < reserve / 2 + more(DiskLevel::Full) {
            DiskLevel::Full
        } else if free < reserve + more(DiskLevel::Low).max(more(DiskLevel::Full)) {
            DiskLevel::Low
        } else {
            DiskLevel::Ample
        };
        Self { free, reserve, level }
    }

    /// Formats the free space for a message.
    pub fn text(&self) -> String {
        const MB: u64 = 1_000_000;
        format!(
            "the disk of the data folder has {} MB free, but pontoond reserves {} MB",
            self.free / MB,
            self.reserve.div_ceil(MB)
        )
    }
}

/// Result of the latest check of the disk. Clones share the result.
#[derive(Debug, Clone, Default)]
pub(crate) struct DiskSpaceWatch(Arc<Mutex<DiskSpace>>);

impl DiskSpaceWatch {
    pub(crate) fn get(&self) -> DiskSpace {
        *self.0.lock()
    }

    fn set(&self, disk_space: DiskSpace) {
        *self.0.lock() = disk_space;
    }
}

/// Creates the data folder, and deletes the ballast file if the start needs the space.
///
/// # Errors
///
/// The folder cannot be created or checked.
pub(crate) fn prepare(options: &StoreOptions) -> io::Result<()> {
    fs::create_dir_all(&options.dir)?;
    if fs::free(&options.dir)? < options.reserve / 2 {
        match fs::remove_file(options.dir.join(BALLAST_FILE)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Returns the size of the ballast file. `free` is the free space without the ballast file. The size is half of the
/// free space beyond the reserve, and at most a quarter of the reserve.
fn ballast_bytes(free: u64, reserve: u64) -> u64 {
    (reserve / 4).min(free.saturating_sub(reserve) / 2)
}

/// Checks the free space, and creates or enlarges the ballast file if the disk has space.
fn check_disk(dir: &Path, reserve: u64, before: DiskLevel) -> Result<DiskSpace, DiskSpaceError> {
    let free = fs::free(dir).map_err(DiskSpaceError::of("read the free space on the disk of the data folder"))?;

    let ballast = dir.join(BALLAST_FILE);
    let existing = fs::File::open(&ballast).and_then(|file| file.metadata()).map_or(0, |found| found.len());
    let bytes = ballast_bytes(free.saturating_add(existing), reserve);
    // Do not enlarge the ballast file for a small gain.
    if bytes > existing + reserve / 64 || bytes > existing && bytes == reserve / 4 {
        let make = || {
            let file = fs::File::options().create(true).write(true).truncate(false).open(&ballast)?;
            fs::allocate(&file, bytes)
        };
        make().map_err(DiskSpaceError::of("reserve disk space for the next start"))?;
    }
    Ok(DiskSpace::of(free, reserve, before))
}

/// Task that checks the free space.
pub(crate) struct DiskSpaceTask {
    task: Task,
    /// Time of the latest handover because of a full disk.
    handed_over: Option<Instant>,
}

impl DiskSpaceTask {
    pub(crate) fn new(board: &TaskBoard) -> Self {
        Self { task: board.task("room"), handed_over: None }
    }
}

impl Periodic for DiskSpaceTask {
    type Job = DiskMonitor;

    async fn run(&mut self, monitor: &DiskMonitor, ending: &CancellationToken) -> Option<Duration> {
        self.task.begin();
        let checked = monitor.check().await;
        self.task.end(checked);

        ending.run_until_cancelled(monitor.leave_to_others(&mut self.handed_over)).await;
        Some(if monitor.space.get().free > PLENTY { RARE_CHECK_INTERVAL } else { CHECK_INTERVAL })
    }
}

/// Measures the free space, keeps the ballast file, and makes a leader without space resign.
pub(crate) struct DiskMonitor {
    local: Arc<LocalNode>,
    /// Data folder.
    dir: PathBuf,
    /// Bytes that must stay free.
    reserve: u64,
    space: DiskSpaceWatch,
}

impl DiskMonitor {
    pub(crate) fn new(options: &StoreOptions, local: &Arc<LocalNode>) -> Self {
        Self {
            local: Arc::clone(local),
            dir: options.dir.clone(),
            reserve: options.reserve,
            space: DiskSpaceWatch::default(),
        }
    }

    /// Returns the result of the latest check. A clone of the result does not hold the store.
    pub(crate) fn space(&self) -> &DiskSpaceWatch {
        &self.space
    }

    /// Checks the disk, and records the result.
    async fn check(&self) -> Result<(), DiskSpaceError> {
        let dir = self.dir.clone();
        let reserve = self.reserve;
        let before = self.space.get().level;
        let checked = rt::spawn_blocking(move || check_disk(&dir, reserve, before)).await;
        let space = checked.map_err(|error| DiskSpaceError {
            operation: "read the free space on the disk of the data folder",
            source: io::Error::other(error),
        })??;

        self.record(space);
        Ok(())
    }

    /// Records the result of a check, and logs a change of the level.
    fn record(&self, disk_space: DiskSpace) {
        let before = self.space.get().level;
        self.space.set(disk_space);

        match disk_space.level {
            level if level == before => {}
            DiskLevel::Ample => tracing::info!("the disk of the data folder has enough free space again"),
            level => tracing::warn!(?level, "{}: this node accepts no writes", disk_space.text()),
        }
    }

    /// Hands leadership over if this leader lacks free space.
    async fn leave_to_others(&self, handed_over: &mut Option<Instant>) {
        let lately = handed_over.is_some_and(|last| now() < last + HAND_OVER_INTERVAL);
        if self.space.get().level != DiskLevel::Ample && self.local.leads() && !lately {
            *handed_over = Some(now());
            if let Some(consensus) = self.local.consensus() {
                consensus.resign().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ballast_is_as_large_as_the_disk_allows() {
        let cases = [(0, 0), (800, 0), (802, 1), (1000, 100), (1200, 200), (1_000_000, 200), (u64::MAX, 200)];
        for (free, bytes) in cases {
            assert_eq!(ballast_bytes(free, 800), bytes, "{free}");
        }
        assert_eq!(ballast_bytes(1000, 0), 0);
    }

    #[test]
    fn a_disk_at_its_limit_does_not_change_its_mind_all_the_time() {
        use DiskLevel::{Ample, Full, Low};
        let cases = [
            (1000, Ample, Ample),
            (800, Ample, Ample),
            (799, Ample, Low),
            (899, Low, Low),
            (900, Low, Ample),
            (400, Ample, Low),
            (399, Ample, Full),
            (499, Full, Full),
            (500, Full, Low),
            (899, Full, Low),
            (900, Full, Ample),
            (0, Low, Full),
        ];
        for (free, before, expected) in cases {
            assert_eq!(DiskSpace::of(free, 800, before).level, expected, "{free} after {before:?}");
        }
        assert_eq!(DiskSpace::of(0, 0, Ample).level, Ample);
    }
}

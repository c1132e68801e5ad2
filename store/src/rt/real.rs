//! Real environment: tokio and the operating system.

use std::io;
use std::sync::LazyLock;
use std::time::{SystemTime, UNIX_EPOCH};

use crate::model::time::{Timestamp, millis};

pub use openraft::impls::TokioRuntime as Runtime;
pub use tokio::spawn;
pub use tokio::sync::watch;
pub use tokio::task::{JoinHandle, spawn_blocking};
pub use tokio::time::error::Elapsed;
pub use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

/// Returns the current time.
pub fn now() -> Instant {
    Instant::now()
}

/// Returns the time of the first call. A program calls this function just before the program starts tokio.
pub fn origin() -> Instant {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(now);
    *ORIGIN
}

/// Returns the time of the host's clock. A clock before 1970 shows the Unix epoch.
pub fn wall_clock() -> Timestamp {
    Timestamp(millis(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()))
}

/// Handle of a thread for blocking work.
pub type Thread = std::thread::JoinHandle<()>;

/// Runs blocking work on a new thread. An `await` in the work blocks the thread.
///
/// # Errors
///
/// The system cannot create a thread.
pub fn thread(name: &str, work: impl Future<Output = ()> + Send + 'static) -> io::Result<Thread> {
    std::thread::Builder::new().name(name.to_owned()).spawn(move || futures::executor::block_on(work))
}

/// Does nothing: real file operations have ended when they return.
pub async fn settle() {}

/// File system of the operating system.
pub mod fs {
    use std::io;
    use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
    use std::path::Path;
    use std::time::UNIX_EPOCH;

    use nix::errno::Errno;
    use nix::fcntl::{FallocateFlags, fallocate};
    use nix::sys::statvfs::statvfs;

    pub use std::fs::*;
    pub use std::os::unix::fs::FileExt;

    /// Creates or truncates a file that only its owner can read.
    ///
    /// # Errors
    ///
    /// The file cannot be created.
    pub fn create_private(path: &Path) -> io::Result<File> {
        const MODE: u32 = 0o600;
        let file = OpenOptions::new().create(true).write(true).truncate(true).mode(MODE).open(path)?;
        // An existing file may be readable by others.
        file.set_permissions(Permissions::from_mode(MODE))?;
        Ok(file)
    }

    /// Returns the free bytes available to this process on a folder's disk.
    ///
    /// # Errors
    ///
    /// The system does not report the free space.
    pub fn free(dir: &Path) -> io::Result<u64> {
        let found = statvfs(dir)?;
        Ok(found.blocks_available().saturating_mul(found.fragment_size()))
    }

    /// Returns an identity that differs for every file that was ever at this path: inode number, time of the last
    /// change, and time of birth if the file system records one.
    ///
    /// # Errors
    ///
    /// There is no file.
    pub fn file_identity(path: &Path) -> io::Result<String> {
        let found = metadata(path)?;
        let birth = found.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let born = birth.map_or_else(String::new, |birth| birth.as_nanos().to_string());
        Ok(format!("{} {}.{:09} {born}", found.ino(), found.ctime(), found.ctime_nsec()))
    }

    /// Returns whether a path still leads to an open file. A write to a deleted or moved file succeeds all the same.
    ///
    /// # Errors
    ///
    /// The file or the path cannot be examined.
    pub fn is_at(file: &File, path: &Path) -> io::Result<bool> {
        let open = file.metadata()?;
        match metadata(path) {
            Ok(found) => Ok(found.dev() == open.dev() && found.ino() == open.ino()),
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Allocates blocks, so that appending does not change the file's size and a full disk is noticed early.
    ///
    /// # Errors
    ///
    /// There is no space.
    pub fn allocate(file: &File, bytes: u64) -> io::Result<()> {
        if file.metadata()?.len() >= bytes {
            return Ok(());
        }
        let length = i64::try_from(bytes).map_err(io::Error::other)?;
        match fallocate(file, FallocateFlags::empty(), 0, length) {
            // Some file systems do not support fallocate.
            Err(Errno::EOPNOTSUPP) => file.set_len(bytes),
            other => other.map_err(io::Error::from),
        }
    }
}

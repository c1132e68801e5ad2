//! Record of the vote and the last log entry that this node has confirmed, in the folder of the admin socket.
//!
//! The folder is normally a tmpfs (/run): the record survives a restart of the daemon, but not a restart of the host.
//!
//! If the folder is on a disk, the boot id in the record shows that the record is from an earlier boot.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use pontoon_store::LastVoteRecord;

/// File with the boot id of the running kernel.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// File with the last confirmed vote and log entry. The file is valid until the host restarts.
#[derive(Debug)]
pub(crate) struct RuntimeRecord {
    path: PathBuf,
    /// Start of the file, before the record. Empty if the kernel's boot id cannot be read.
    boot_id: String,
    /// Open file. `None` before the first write.
    file: Mutex<Option<File>>,
}

impl RuntimeRecord {
    /// Returns the record of the daemon that uses this admin socket.
    pub(crate) fn beside(socket: &Path) -> Self {
        // Without a boot id there is no record, and each start has to ask the other members.
        let boot_id = fs::read_to_string(BOOT_ID).unwrap_or_default();
        Self { path: socket.with_extension("confirmed"), boot_id, file: Mutex::default() }
    }
}

impl LastVoteRecord for RuntimeRecord {
    fn read(&self) -> io::Result<Option<Vec<u8>>> {
        match fs::read(&self.path) {
            Ok(bytes) => Ok(bytes.strip_prefix(self.boot_id.as_bytes()).map(<[u8]>::to_vec)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn write(&self, record: &[u8]) -> io::Result<()> {
        if self.boot_id.is_empty() {
            return Err(io::Error::other(format!("{BOOT_ID} cannot be read")));
        }

        let mut file = self.file.lock();
        if let Some(file) = file.as_ref() {
            // A single call: a killed process leaves either the old or the new record.
            return file.write_all_at(record, self.boot_id.len() as u64);
        }

        // The folder may not exist yet: the admin socket is created later.
        if let Some(folder) = self.path.parent() {
            fs::create_dir_all(folder)?;
        }

        // With the rename, a killed process leaves no incomplete file.
        let temporary = self.path.with_extension("confirmed.new");
        let mut first = File::create(&temporary)?;
        first.write_all(&[self.boot_id.as_bytes(), record].concat())?;
        fs::rename(&temporary, &self.path)?;
        *file = Some(first);
        Ok(())
    }

    fn clear(&self) -> io::Result<()> {
        *self.file.lock() = None;
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    #[test]
    fn the_record_is_there_for_the_next_daemon_and_not_after_a_reboot() {
        let dir = TempDir::new().unwrap();
        let socket = dir.path().join("pontoon.sock");
        let record = RuntimeRecord::beside(&socket);
        assert_eq!(record.read().unwrap(), None);
        record.write(b"first").unwrap();
        record.write(b"later").unwrap();
        let next = RuntimeRecord::beside(&socket);
        assert_eq!(next.read().unwrap().as_deref(), Some(b"later".as_slice()));
        let rebooted =
            RuntimeRecord { boot_id: "another run of the kernel".to_owned(), ..RuntimeRecord::beside(&socket) };
        assert_eq!(rebooted.read().unwrap(), None);
        next.clear().unwrap();
        next.clear().unwrap();
        assert_eq!(record.read().unwrap(), None);
    }
}

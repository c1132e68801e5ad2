//! Memory of a simulated host. Survives a restart of the daemon, but not a reboot of the host.

use std::io;

use parking_lot::{Mutex, MutexGuard};
use pontoon_store::LastVoteRecord;

/// Memory of a host. Contains the daemon's record of its confirmations: the latest vote and the last log entry.
#[derive(Debug, Default)]
pub(crate) struct HostMemory {
    record: Mutex<Option<Vec<u8>>>,
    /// First record under the current Raft id, before any confirmation.
    first: Mutex<Vec<u8>>,
}

/// Length of the record's first part, in bytes: the cluster id and the Raft id of the record's owner.
const OWNER: usize = 24;

impl LastVoteRecord for HostMemory {
    fn read(&self) -> io::Result<Option<Vec<u8>>> {
        Ok(self.lock().clone())
    }

    fn write(&self, record: &[u8]) -> io::Result<()> {
        let mut first = self.first.lock();
        if first.get(..OWNER) != record.get(..OWNER) {
            *first = record.to_vec();
        }
        *self.lock() = Some(record.to_vec());
        Ok(())
    }

    fn clear(&self) -> io::Result<()> {
        *self.lock() = None;
        Ok(())
    }
}

impl HostMemory {
    /// Replaces the record. `None` means that the host has no record since its last reboot.
    pub(crate) fn put_back(&self, record: Option<Vec<u8>>) {
        *self.lock() = record;
    }

    /// Clears the memory, like a reboot.
    pub(crate) fn forget(&self) {
        *self.lock() = None;
    }

    /// Restores the first record of the member, before any confirmation.
    pub(crate) fn go_back_to_first(&self) {
        let first = self.first.lock().clone();
        *self.lock() = Some(first);
    }

    fn lock(&self) -> MutexGuard<'_, Option<Vec<u8>>> {
        self.record.lock()
    }
}

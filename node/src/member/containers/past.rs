//! The [`PastAddresses`] on disk. Without the file, a container only gets another address, so no failure stops a start.

use std::path::Path;

use parking_lot::{Mutex, MutexGuard};
use pontoon_rules::containers::table::{PastAddresses, Table};
use tracing::warn;

use crate::json_file::{JsonFile, Outlasts};

/// The addresses that containers had on removed networks.
#[derive(Debug)]
pub(super) struct PastFile {
    file: JsonFile<PastAddresses>,
    addresses: Mutex<PastAddresses>,
}

impl PastFile {
    /// Reads the file in the folder of the table.
    pub(super) fn open(folder: &Path) -> Self {
        let file = JsonFile::new(folder.join("past.json"), Outlasts::Restart);
        Self { addresses: Mutex::new(file.read_lenient().unwrap_or_default()), file }
    }

    /// Returns the addresses of the containers with these names.
    pub(super) fn of<'a>(&self, names: impl IntoIterator<Item = &'a str>) -> PastAddresses {
        self.addresses.lock().of(names)
    }

    /// Returns all addresses. The caller must not wait for anything meanwhile.
    pub(super) fn lock(&self) -> MutexGuard<'_, PastAddresses> {
        self.addresses.lock()
    }

    /// Records the addresses of the networks that have left the table. Blocks.
    pub(super) fn add_removed(&self, old: &Table, new: &Table) {
        let mut addresses = self.addresses.lock();
        if !addresses.add_removed(old, new) {
            return;
        }

        let changed = addresses.clone();
        drop(addresses);
        if let Err(error) = self.file.write(&changed) {
            warn!(path = %self.file.path().display(), %error, "cannot keep the addresses of a removed network");
        }
    }
}

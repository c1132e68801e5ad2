//! Detects a data folder that is deleted, moved or replaced while the daemon runs. Writes to the open files would still
//! succeed, but the next start would not find them.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{DataDirError, IDENTITY, io_error};

/// The data folder that the daemon has opened. Clones share the folder.
#[derive(Debug, Clone)]
pub(crate) struct FolderPresence {
    path: PathBuf,
    /// `None` in the simulation, which has no real folder.
    opened: Option<Arc<OpenedFolder>>,
}

#[derive(Debug)]
struct OpenedFolder {
    device: u64,
    inode: u64,
    /// Keeps the file system from giving the inode number to a new folder.
    _handle: File,
}

impl FolderPresence {
    /// Remembers the folder that is at a path now.
    pub(super) fn of(path: &Path) -> Result<Self, DataDirError> {
        let handle = File::open(path).map_err(io_error("open", path))?;
        let found = handle.metadata().map_err(io_error("examine", path))?;

        let opened = OpenedFolder { device: found.dev(), inode: found.ino(), _handle: handle };
        Ok(Self { path: path.into(), opened: Some(Arc::new(opened)) })
    }

    /// Returns a folder that is always present.
    #[cfg(feature = "sim")]
    pub(super) fn simulated(path: &Path) -> Self {
        Self { path: path.into(), opened: None }
    }

    /// Returns an error unless the path still leads to the opened folder, and the folder still has an identity. Costs two
    /// calls of `stat`.
    pub(crate) fn check(&self) -> Result<(), DataDirError> {
        let Some(opened) = &self.opened else { return Ok(()) };

        let is_same = fs::metadata(&self.path).is_ok_and(|now| now.dev() == opened.device && now.ino() == opened.inode);
        if is_same && self.path.join(IDENTITY).exists() {
            Ok(())
        } else {
            Err(DataDirError::Gone { path: self.path.clone() })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_that_was_moved_replaced_or_emptied_is_gone() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("data");
        let aside = parent.path().join("aside");
        let create = || {
            fs::create_dir(&path).unwrap();
            fs::write(path.join(IDENTITY), "{}").unwrap();
        };

        create();
        let presence = FolderPresence::of(&path).unwrap();
        let is_gone = || matches!(presence.check(), Err(DataDirError::Gone { .. }));
        assert!(!is_gone());

        fs::rename(&path, &aside).unwrap();
        assert!(is_gone(), "moved");

        create();
        assert!(is_gone(), "replaced");

        fs::remove_dir_all(&path).unwrap();
        fs::rename(&aside, &path).unwrap();
        assert!(!is_gone(), "moved back");

        fs::remove_file(path.join(IDENTITY)).unwrap();
        assert!(is_gone(), "emptied");
    }
}

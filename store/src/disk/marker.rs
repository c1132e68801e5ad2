//! Detection of copied data folders.
//!
//! The marker file is created once and never changed. A second file records the marker's inode number and times. A
//! copied or restored folder has a new marker file, which does not match the record.

use std::io;
use std::path::Path;

use super::durable::write_durably;
use crate::rt::fs;

/// Name of the file that never changes.
const MARKER: &str = "marker";
/// Name of the file with the recorded identity of the marker.
const IDENTITY_FILE: &str = "marker.id";

/// Returns whether the folder is a copy. A folder without a marker is from an earlier version, and counts as an
/// original.
///
/// # Errors
///
/// The folder cannot be read.
pub(crate) fn is_copy(dir: &Path) -> io::Result<bool> {
    let known = match fs::read(dir.join(IDENTITY_FILE)) {
        Ok(known) => known,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(error),
    };
    Ok(current(dir)?.is_none_or(|current| current.as_bytes() != known))
}

/// Marks the folder as the original. An error is only logged, because a full disk must not keep a member from starting.
/// The next start tries again.
pub(crate) fn mark(dir: &Path) {
    if let Err(error) = try_to_mark(dir) {
        tracing::warn!(%error, "cannot mark the data folder: pontoond may not recognise a copy of the folder");
    }
}

fn try_to_mark(dir: &Path) -> io::Result<()> {
    if current(dir)?.is_none() {
        write_durably(&dir.join(MARKER), b"pontoond recognises a copied data folder by this file: do not change it\n")?;
    }
    let current = current(dir)?.unwrap_or_default();
    if !fs::read(dir.join(IDENTITY_FILE)).is_ok_and(|known| known == current.as_bytes()) {
        write_durably(&dir.join(IDENTITY_FILE), current.as_bytes())?;
    }
    Ok(())
}

fn current(dir: &Path) -> io::Result<Option<String>> {
    match fs::file_identity(&dir.join(MARKER)) {
        Ok(identity) => Ok(Some(identity)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use tempfile::TempDir;

    use super::*;

    /// A folder that was restored from a copy is recognised, even if the copy preserves the files' times.
    #[test]
    fn a_copied_folder_is_recognised_until_it_is_marked_anew() {
        let dir = TempDir::new().unwrap();
        let (folder, copy) = (dir.path().join("store"), dir.path().join("copy"));
        fs::create_dir(&folder).unwrap();
        assert!(!is_copy(&folder).unwrap(), "an earlier version has made no marker");
        mark(&folder);
        mark(&folder);
        assert!(!is_copy(&folder).unwrap());
        let copied = std::process::Command::new("cp").arg("-a").arg(&folder).arg(&copy).status().unwrap();
        assert!(copied.success() && is_copy(&copy).unwrap());
        // The copy gets the original's name, and the original is moved away.
        fs::rename(&folder, dir.path().join("aside")).unwrap();
        fs::rename(&copy, &folder).unwrap();
        assert!(is_copy(&folder).unwrap());
        assert!(!is_copy(&dir.path().join("aside")).unwrap());
        mark(&folder);
        assert!(!is_copy(&folder).unwrap());
        fs::remove_file(folder.join(MARKER)).unwrap();
        assert!(is_copy(&folder).unwrap());
    }
}

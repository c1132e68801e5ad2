//! File modes in the data folder: only the owner may read the files, regardless of the umask.

use std::fs::{self, DirBuilder, DirEntry, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::Path;

use nix::unistd::geteuid;

use super::{
    CLUSTER_KEY, DataDirError, IDENTITY, JOURNAL, NEXT_CLUSTER_KEY, NEXT_STORE, NODE_KEY, OLD_STORE, STORE, TUNNEL,
    io_error,
};

/// Mode of the data folder and of each subfolder.
const FOLDER_MODE: u32 = 0o700;
/// Mode of missing folders above the data folder.
const PARENT_MODE: u32 = 0o755;
/// Bits of a mode without the type of the file.
const PERMISSION_BITS: u32 = 0o7777;
/// Permission bits of group and others. The daemon clears these bits on all its files.
const FOREIGN_BITS: u32 = 0o077;
/// Sticky bit, set on shared folders such as /tmp.
const STICKY_BIT: u32 = 0o1000;

/// Creates the data folder for its owner only, unless the folder exists. Parent folders get mode 0755.
pub(super) fn make(dir: &Path) -> Result<(), DataDirError> {
    if let Some(parent) = dir.parent() {
        DirBuilder::new().recursive(true).mode(PARENT_MODE).create(parent).map_err(io_error("create", dir))?;
    }

    match DirBuilder::new().mode(FOLDER_MODE).create(dir) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && dir.is_dir() => Ok(()),
        created => created.map_err(io_error("create", dir)),
    }
}

/// Removes the permissions of group and others from existing files. Earlier versions created files that every user
/// could read.
pub(super) fn tighten(dir: &Path) -> Result<(), DataDirError> {
    tighten_folder(dir)?;

    // The folder may be shared, so files with other names stay unchanged.
    let names = [IDENTITY, NODE_KEY, CLUSTER_KEY, NEXT_CLUSTER_KEY, STORE, NEXT_STORE, JOURNAL, TUNNEL, "lock"];
    for entry in entries(dir)? {
        let name = entry.file_name();
        if name.to_str().is_some_and(|name| names.contains(&name) || name.starts_with(OLD_STORE)) {
            tighten_all(&entry.path())?;
        }
    }
    Ok(())
}

/// Restricts the data folder itself. A shared folder, or a folder of another user, stays unchanged.
fn tighten_folder(dir: &Path) -> Result<(), DataDirError> {
    let found = fs::metadata(dir).map_err(io_error("read the attributes of", dir))?;
    if found.uid() != geteuid().as_raw() || found.mode() & STICKY_BIT != 0 {
        let path = dir.display();
        tracing::warn!(%path, "other users can access the data folder: use a separate folder for pontoond (--data-dir)");
        return Ok(());
    }

    restrict(dir, &found)
}

/// Restricts a file, or a folder with its whole content. Does not follow links.
fn tighten_all(path: &Path) -> Result<(), DataDirError> {
    let found = match fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        found => found.map_err(io_error("read the attributes of", path))?,
    };
    if found.is_symlink() {
        return Ok(());
    }

    restrict(path, &found)?;
    if found.is_dir() {
        for entry in entries(path)? {
            tighten_all(&entry.path())?;
        }
    }
    Ok(())
}

fn entries(dir: &Path) -> Result<Vec<DirEntry>, DataDirError> {
    fs::read_dir(dir).and_then(Iterator::collect::<io::Result<Vec<_>>>).map_err(io_error("list", dir))
}

/// Clears the permissions of group and others on one file or folder.
fn restrict(path: &Path, found: &Metadata) -> Result<(), DataDirError> {
    let mode = found.mode() & PERMISSION_BITS;
    if mode & FOREIGN_BITS == 0 {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(mode & !FOREIGN_BITS))
        .map_err(io_error("change the access rights of", path))
}

//! Simulation of `std::fs`, limited to the functions that the store and the daemon use. Written data is visible to every reader at
//! once, but reaches the disk only with a sync, which takes time. A killed host loses unsynced data: any sectors
//! written since the last sync, and the latest name changes.

mod disk;
mod file;

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

pub use disk::{Disk, DiskImage, Latency};
pub use file::{File, FileExt, Metadata, OpenOptions, TryLockError, allocate};

use super::Run;
use disk::Name;

/// Returns the current run of the calling host.
///
/// # Errors
///
/// The host is off.
fn here() -> io::Result<Run> {
    Run::current().filter(|run| !run.is_over()).ok_or_else(|| io::Error::other("the host is off"))
}

/// Creates or truncates a file. Simulated files have no mode.
///
/// # Errors
///
/// The host is off.
pub fn create_private(path: &Path) -> io::Result<File> {
    File::create(path)
}

/// Returns the free bytes of the disk: always the maximum.
///
/// # Errors
///
/// The host is off.
pub fn free(_: impl AsRef<Path>) -> io::Result<u64> {
    here().map(|_| u64::MAX)
}

/// Returns an identity that differs for every file that was ever at this path.
///
/// # Errors
///
/// There is no file; the host is off.
pub fn file_identity(path: &Path) -> io::Result<String> {
    let run = here()?;
    let state = run.host().disk.state();
    let file = state.names.get(path).ok_or(ErrorKind::NotFound)?;
    Ok(file.to_string())
}

/// Returns whether a path still leads to an open file: always, because the simulation removes no open file.
///
/// # Errors
///
/// The host is off.
pub fn is_at(_: &File, _: &Path) -> io::Result<bool> {
    here().map(|_| true)
}

/// Creates a folder and its parents. Folders are durable at once.
///
/// # Errors
///
/// The host is off.
pub fn create_dir_all(path: impl AsRef<Path>) -> io::Result<()> {
    let run = here()?;
    let mut state = run.host().disk.state();
    let all = path.as_ref().ancestors().filter(|path| !path.as_os_str().is_empty());
    state.folders.extend(all.map(Path::to_owned));
    Ok(())
}

/// Options for creating a folder. They have no effect.
#[derive(Debug, Default)]
pub struct DirBuilder;

impl DirBuilder {
    /// Creates the options.
    pub fn new() -> Self {
        Self
    }

    /// Has no effect: missing parents are always created.
    pub fn recursive(&mut self, _recursive: bool) -> &mut Self {
        self
    }

    /// Creates a folder and its parents.
    ///
    /// # Errors
    ///
    /// The host is off.
    pub fn create(&self, path: impl AsRef<Path>) -> io::Result<()> {
        create_dir_all(path)
    }
}

impl DirBuilderExt for DirBuilder {
    fn mode(&mut self, _mode: u32) -> &mut Self {
        self
    }
}

/// Returns whether a file or a folder exists.
///
/// # Errors
///
/// The host is off.
pub fn exists(path: impl AsRef<Path>) -> io::Result<bool> {
    let run = here()?;
    let state = run.host().disk.state();
    Ok(state.names.contains_key(path.as_ref()) || state.folders.contains(path.as_ref()))
}

/// Writes a whole file, without a sync.
///
/// # Errors
///
/// The host is off.
pub fn write(path: impl AsRef<Path>, content: impl AsRef<[u8]>) -> io::Result<()> {
    File::create(path)?.write_all_at(content.as_ref(), 0)
}

/// Reads a whole file.
///
/// # Errors
///
/// There is no file; the host is off.
pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let run = here()?;
    let state = run.host().disk.state();
    let file = state.names.get(path.as_ref()).ok_or(ErrorKind::NotFound)?;
    Ok(state.files[file].data.clone())
}

/// Renames a file, or a folder with its contents.
///
/// # Errors
///
/// There is no file or folder; the host is off.
pub fn rename(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
    let (run, from, to) = (here()?, from.as_ref(), to.as_ref());
    let mut state = run.host().disk.state();
    if state.folders.contains(from) {
        let inside: Vec<PathBuf> = state.names.keys().filter(|path| path.starts_with(from)).cloned().collect();
        for path in inside {
            let moved = path.strip_prefix(from).map_or_else(|_| to.to_owned(), |rest| to.join(rest));
            state.change(Name::Move(path, moved), &run);
        }
        state.folders.remove(from);
        state.folders.insert(to.to_owned());
        return Ok(());
    }
    if !state.names.contains_key(from) {
        return Err(ErrorKind::NotFound.into());
    }
    state.change(Name::Move(from.to_owned(), to.to_owned()), &run);
    Ok(())
}

/// Removes a file.
///
/// # Errors
///
/// There is no file; the host is off.
pub fn remove_file(path: impl AsRef<Path>) -> io::Result<()> {
    let run = here()?;
    let mut state = run.host().disk.state();
    if !state.names.contains_key(path.as_ref()) {
        return Err(ErrorKind::NotFound.into());
    }
    state.change(Name::Remove(path.as_ref().to_owned()), &run);
    Ok(())
}

/// Removes a folder with its contents.
///
/// # Errors
///
/// There is no folder; the host is off.
pub fn remove_dir_all(path: impl AsRef<Path>) -> io::Result<()> {
    let run = here()?;
    let mut state = run.host().disk.state();
    if !state.folders.remove(path.as_ref()) {
        return Err(ErrorKind::NotFound.into());
    }
    state.change(Name::RemoveFolder(path.as_ref().to_owned()), &run);
    Ok(())
}

/// Entry of a folder.
#[derive(Debug)]
pub struct DirEntry(PathBuf);

impl DirEntry {
    /// Returns the path of the entry.
    pub fn path(&self) -> PathBuf {
        self.0.clone()
    }

    /// Returns the name of the entry.
    pub fn file_name(&self) -> OsString {
        self.0.file_name().map(ToOwned::to_owned).unwrap_or_default()
    }
}

/// Lists the files in a folder.
///
/// # Errors
///
/// There is no folder; the host is off.
pub fn read_dir(path: impl AsRef<Path>) -> io::Result<std::vec::IntoIter<io::Result<DirEntry>>> {
    let (run, path) = (here()?, path.as_ref());
    let state = run.host().disk.state();
    if !state.folders.contains(path) {
        return Err(ErrorKind::NotFound.into());
    }
    let inside = state.names.keys().filter(|name| name.parent() == Some(path));
    Ok(inside.map(|name| Ok(DirEntry(name.clone()))).collect::<Vec<_>>().into_iter())
}

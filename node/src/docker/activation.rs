//! Tells whether a connection would start the engine.
//!
//! With `docker.socket`, systemd listens in the engine's place, and each connection starts the service. A user who has
//! stopped Docker may be copying its volumes. systemd's state cannot decide this cheaply for each request, but the
//! descriptors can: the engine has the listening socket from its start until the first step of its shutdown.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

/// Folder of systemd's process.
const SYSTEMD: &str = "/proc/1";
/// Name of the engine's process.
const ENGINE: &str = "dockerd";
/// `__SO_ACCEPTCON` in the column `Flags` of /proc/net/unix: the socket listens.
const LISTENING: &str = "00010000";

/// Result of the latest search. A search reads all processes, and a check of its result costs two system calls.
static LATEST: Mutex<Option<Search>> = Mutex::new(None);

/// The processes behind a socket's file.
struct Search {
    /// Inode and time of the file. A new listener has a new file.
    file: [i64; 3],
    /// Target of the listener's descriptors, such as `socket:[17]`. `None`: systemd does not listen for the engine.
    listener: Option<PathBuf>,
    /// The engine's descriptor of the listener.
    descriptor: Option<PathBuf>,
}

/// Returns whether systemd listens at a socket, and no engine does.
pub(super) fn would_start_engine(socket: &Path) -> bool {
    let Ok(found) = fs::metadata(socket) else { return false };
    let file = [found.ino().cast_signed(), found.ctime(), found.ctime_nsec()];

    let mut latest = LATEST.lock();
    let known = latest.take().filter(|search| search.file == file);
    let search =
        latest.insert(known.unwrap_or_else(|| Search { file, listener: of_systemd(socket), descriptor: None }));
    let Some(listener) = &search.listener else { return false };

    if !search.descriptor.as_ref().is_some_and(|descriptor| leads_to(descriptor, listener)) {
        search.descriptor = engines().find_map(|process| descriptor_of(&process, listener));
    }
    search.descriptor.is_none()
}

/// Returns whether a path leads to podman's socket. The package podman-docker links Docker's path there.
pub(crate) fn leads_to_podman(socket: &Path) -> bool {
    fs::canonicalize(socket).is_ok_and(|path| path.ends_with("podman.sock"))
}

/// Returns the listener at a path, if systemd has it.
fn of_systemd(socket: &Path) -> Option<PathBuf> {
    let socket = fs::canonicalize(socket).ok()?;
    let table = fs::read("/proc/net/unix").ok().filter(|_| sd_notify::booted().unwrap_or(false))?;

    let is_socket = |path: &Path| fs::canonicalize(path).is_ok_and(|path| path == socket);
    listeners(&String::from_utf8_lossy(&table))
        .filter(|(path, _)| path.is_absolute() && is_socket(path))
        .map(|(_, listener)| listener)
        .find(|listener| descriptor_of(Path::new(SYSTEMD), listener).is_some())
}

/// Returns the path of each listener in the text of /proc/net/unix, and the target of its descriptors.
fn listeners(table: &str) -> impl Iterator<Item = (&Path, PathBuf)> {
    table.lines().filter_map(|line| match line.split_whitespace().collect::<Vec<&str>>()[..] {
        [_, _, _, LISTENING, _, _, inode, path] => Some((Path::new(path), format!("socket:[{inode}]").into())),
        _ => None,
    })
}

/// Returns the folders of the engines' processes.
fn engines() -> impl Iterator<Item = PathBuf> {
    let is_engine =
        |process: &PathBuf| fs::read_to_string(process.join("comm")).is_ok_and(|name| name.contains(ENGINE));
    entries(Path::new("/proc")).filter(is_engine)
}

/// Returns a process's descriptor of a listener.
fn descriptor_of(process: &Path, listener: &Path) -> Option<PathBuf> {
    entries(&process.join("fd")).find(|descriptor| leads_to(descriptor, listener))
}

fn leads_to(descriptor: &Path, listener: &Path) -> bool {
    fs::read_link(descriptor).is_ok_and(|target| target == listener)
}

/// Returns the paths in a folder. A process that has ended has none.
fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}

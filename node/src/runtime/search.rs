//! Notices that a host gets podman or CNI. Podman calls the plugin only after the daemon has given it a network.

use std::future::pending;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use tokio::net::unix::pipe::Receiver;
use tokio::time::sleep;
use tracing::debug;

use crate::member::Member;
use crate::periodic::changed;

/// Pause after a changed file. A package manager writes many files at a time.
const SETTLING_TIME: Duration = Duration::from_millis(500);
/// Pause after a failure of inotify, whose limits other programs can exhaust, or of a request to the leader.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Waits until a runtime is set up in these folders, has a container, or has called.
pub(crate) async fn wait_for_runtime(member: &Member, folders: &[&str], is_set_up: fn() -> bool) {
    tokio::select! {
        biased;
        _ = member.containers.has_runtime.wait() => {}
        () = wait_for_files(folders, is_set_up) => {}
        () = wait_for_earlier_containers(member) => {}
    }
    member.containers.note_runtime();
}

/// Returns if an earlier daemon has left a container. The search ends once the replica is current and the table exists,
/// because each later container comes with a call.
async fn wait_for_earlier_containers(member: &Member) {
    let has_rows = || member.table().current().runtime_rows().next().is_some();
    let found = async {
        let mut changes = member.changes();
        while !has_rows() {
            changed(&mut changes).await;
        }
    };
    let is_current = async {
        while member.refresh().await.is_err() {
            sleep(RETRY_DELAY).await;
        }
    };

    tokio::select! {
        biased;
        () = found => return,
        () = is_current => {}
    }
    if !has_rows() {
        let _ = member.changes().wait_for(|_| member.table().exists()).await;
    }
    if !has_rows() {
        pending::<()>().await;
    }
}

/// Waits for a condition on the files in some folders, which need not exist.
pub(crate) async fn wait_for_files(folders: &[&str], is_met: impl Fn() -> bool + Sync) {
    while !is_met() {
        if let Err(error) = watch(folders, &is_met).await {
            debug!(%error, "cannot watch for podman and CNI: searching at intervals");
            sleep(RETRY_DELAY).await;
        }
    }
}

async fn watch(folders: &[&str], is_met: impl Fn() -> bool) -> io::Result<()> {
    let events = AddWatchFlags::IN_CREATE
        | AddWatchFlags::IN_MOVED_TO
        | AddWatchFlags::IN_CLOSE_WRITE
        | AddWatchFlags::IN_DELETE;
    let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC)?;
    // The content of the events does not matter, so they are read as the bytes of a pipe.
    let ready = Receiver::from_owned_fd_unchecked(inotify.as_fd().try_clone_to_owned()?)?;

    loop {
        // A parent comes before its child, so that no new folder is missed.
        for folder in folders {
            for path in Vec::from_iter(Path::new(folder).ancestors()).into_iter().rev() {
                match inotify.add_watch(path, events) {
                    Ok(_) | Err(Errno::ENOENT | Errno::ENOTDIR) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        if is_met() {
            return Ok(());
        }

        ready.readable().await?;
        sleep(SETTLING_TIME).await;
        while ready.try_read(&mut [0; 4096]).is_ok() {}
    }
}

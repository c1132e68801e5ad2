//! Kernel events. An event only wakes the reconcile loop; the next pass reads the new state.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::{Stream, StreamExt, future};
use netlink_sys::protocols::NETLINK_NETFILTER;
use netlink_sys::{AsyncSocket, AsyncSocketExt, SocketAddr, TokioSocket};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use pontoon_rules::desired::Names;
use pontoon_store::tasks::Task;
use rtnetlink::MulticastGroup::{self, Ipv4Ifaddr, Ipv4Route, Ipv6Ifaddr, Ipv6Route, Link, Neigh, Tc};
use tokio::io::unix::AsyncFd;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::netns::{self, DIRECTORY};

/// Multicast group for changes to rules (linux/netfilter/nfnetlink.h: NFNLGRP_NFTABLES).
const NFTABLES: u32 = 7;

/// Groups for the host's namespace. Neighbours are excluded, because the host's neighbours change all the time.
const HOST_GROUPS: [MulticastGroup; 5] = [Link, Ipv4Ifaddr, Ipv4Route, Ipv6Ifaddr, Ipv6Route];
/// Groups for our own namespace.
const OVERLAY_GROUPS: [MulticastGroup; 3] = [Link, Neigh, Tc];
/// Groups for the sandboxes. The socket is in our namespace. The kernel also delivers the events of each namespace that
/// has a veth pair with our namespace.
const SANDBOX_GROUPS: [MulticastGroup; 5] = HOST_GROUPS;

/// Maximum number of bytes read from a datagram. The content is ignored.
const DATAGRAM: usize = 64 * 1024;

/// Number and interval of checks until a new namespace file is mounted.
const MOUNT_TRIES: u32 = 100;
const MOUNT_WAIT: std::time::Duration = std::time::Duration::from_millis(10);

/// Delay before a failed socket is opened again.
const RETRY_DELAY: std::time::Duration = std::time::Duration::from_secs(1);

/// Notifies `wake` of changes to links, addresses, routes, neighbours and rules, until `stop`. Watches the host's
/// namespace, our namespace and the sandboxes. Must run on threads in the host's network namespace.
///
/// Events can be lost, so the reconcile loop also runs every 30 s. After a failure, opens all sockets again and counts
/// this as a new run of `task`.
pub async fn watch(names: Names, wake: Arc<Notify>, task: Task, stop: CancellationToken) {
    while !stop.is_cancelled() {
        task.begin();
        let once = watch_once(&names, &wake);
        let ended = tokio::select! {
            ended = once => ended,
            () = stop.cancelled() => return,
        };
        let failed = ended.is_err();
        if let Err(error) = &ended {
            tracing::warn!(%error, "cannot receive the kernel's events: trying again");
        }
        task.end(ended);
        if failed {
            tokio::select! {
                () = tokio::time::sleep(RETRY_DELAY) => {}
                () = stop.cancelled() => return,
            }
        }
        // Events may have been missed while no socket was open.
        wake.notify_one();
    }
}

/// Listens until a socket fails or the file of our namespace changes. The caller then opens new sockets.
async fn watch_once(names: &Names, wake: &Notify) -> io::Result<()> {
    let directory = DirectoryWatch::open()?;
    let overlay = PathBuf::from(DIRECTORY).join(&names.netns);
    // The namespace does not exist before the first pass of the reconcile loop. `directory` reports the creation of its
    // file.
    let overlay = named(&overlay).await;
    let opening = tokio::task::spawn_blocking(move || open_all(overlay.as_ref()));
    let (mut rules, changes) = opening.await.map_err(io::Error::other)??;
    // The sockets now report all later changes. This notification starts a pass that reads the earlier changes.
    wake.notify_one();
    let wake_up = |()| {
        wake.notify_one();
        future::ready(())
    };
    let listening = changes.into_iter().map(|changes| changes.for_each(wake_up));
    tokio::select! {
        _ = future::select_all(listening) => Err(io::Error::other("a netlink socket failed")),
        ended = listen(&mut rules, wake) => ended,
        changed = directory.changed(&names.netns) => changed,
    }
}

/// Listens for changes to rules. rtnetlink has no netfilter sockets.
async fn listen(socket: &mut TokioSocket, wake: &Notify) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(DATAGRAM);
    loop {
        buffer.clear();
        socket.recv(&mut buffer).await?;
        wake.notify_one();
    }
}

/// Opens the namespace at `path`. Waits while the file is not a namespace yet: a new file exists shortly before its
/// mount.
async fn named(path: &Path) -> Option<File> {
    for _ in 0..MOUNT_TRIES {
        let file = File::open(path).ok()?;
        if netns::is_namespace(&file) {
            return Some(file);
        }
        tokio::time::sleep(MOUNT_WAIT).await;
    }
    None
}

/// Opens a socket for changes to rules, and sockets for changes to links, addresses, routes and neighbours. The sockets
/// do not report lost events. The kernel only drops events while a socket has unread events, and each unread event
/// starts a pass anyway.
fn open_all(overlay: Option<&File>) -> io::Result<(TokioSocket, Vec<impl Stream<Item = ()> + use<>>)> {
    let mut rules = TokioSocket::new(NETLINK_NETFILTER)?;
    rules.socket_mut().bind(&SocketAddr::new(0, 0))?;
    rules.socket_mut().add_membership(NFTABLES)?;
    rules.socket_mut().set_no_enobufs(true)?;
    let mut sockets = vec![open(&HOST_GROUPS, false)?];
    if let Some(file) = overlay {
        let runtime = tokio::runtime::Handle::current();
        let inside = || {
            let _entered = runtime.enter();
            Ok::<_, io::Error>([open(&OVERLAY_GROUPS, false)?, open(&SANDBOX_GROUPS, true)?])
        };
        if let Ok(inside) = netns::run_in(file, inside) {
            sockets.extend(inside?);
        }
    }
    Ok((rules, sockets))
}

/// Returns a stream with an item for each change. The stream ends when its socket fails.
fn open(groups: &[MulticastGroup], all_namespaces: bool) -> io::Result<impl Stream<Item = ()> + use<>> {
    let (mut connection, _, changes) = rtnetlink::new_multicast_connection(groups)?;
    let socket = connection.socket_mut().socket_mut();
    socket.set_listen_all_namespaces(all_namespaces)?;
    socket.set_no_enobufs(true)?;
    Ok(changes.map(drop).take_until(connection))
}

/// Watch on the directory of namespace files.
struct DirectoryWatch {
    inotify: Inotify,
    /// Ready when `inotify` has events.
    ready: AsyncFd<OwnedFd>,
}

impl DirectoryWatch {
    #[allow(unsafe_code, reason = "tokio has no safe way to register a descriptor of a kind that it does not know")]
    fn open() -> io::Result<Self> {
        fs::create_dir_all(DIRECTORY)?;
        let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC)?;
        let what = AddWatchFlags::IN_CREATE | AddWatchFlags::IN_DELETE | AddWatchFlags::IN_MOVE;
        inotify.add_watch(DIRECTORY, what)?;
        // SAFETY: the registered value owns the descriptor and never releases it. The descriptor therefore stays open
        // and unchanged while registered.
        let ready = unsafe { AsyncFd::register(inotify.as_fd().try_clone_to_owned()?) }?;
        Ok(Self { inotify, ready })
    }

    /// Waits until a file with this name is created, deleted or moved.
    async fn changed(&self, name: &str) -> io::Result<()> {
        loop {
            let mut ready = self.ready.readable().await?;
            match ready.try_io(|_| self.inotify.read_events().map_err(io::Error::from)) {
                Ok(events) => {
                    if events?.iter().any(|e| e.name.as_deref().is_some_and(|n| n == name)) {
                        return Ok(());
                    }
                }
                Err(_would_block) => {}
            }
        }
    }
}

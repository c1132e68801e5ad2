//! Kernel events. An event only marks a scope for the reconcile loop; the next pass reads the new state.

mod marks;

use std::fs::{self, File};
use std::io::{self, IoSliceMut};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::select_all;
use netlink_sys::protocols::{NETLINK_NETFILTER, NETLINK_ROUTE};
use netlink_sys::{Socket, SocketAddr};
use nix::errno::Errno;
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg, setsockopt, sockopt};
use pontoon_rules::dataplane::naming::KernelNames;
use pontoon_rules::reconcile::scope::Mark;
use pontoon_store::tasks::Task;
use rtnetlink::MulticastGroup::{
    self, Ipv4Ifaddr, Ipv4Netconf, Ipv4Route, Ipv4Rule, Ipv6Ifaddr, Ipv6Netconf, Ipv6Route, Ipv6Rule, Link, Neigh, Tc,
};
use tokio::io::unix::AsyncFd;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use self::marks::Topology;
pub(super) use self::marks::{changed_links, changed_tables};
use super::netns::{self, DIRECTORY};
use super::socket::MAX_DATAGRAM_BYTES;
use super::uapi::NFNLGRP_NFTABLES;

/// Groups for every namespace.
pub(super) const GROUPS: [MulticastGroup; 5] = [Link, Ipv4Ifaddr, Ipv4Route, Ipv6Ifaddr, Ipv6Route];
/// Room for unread events of a socket, in bytes.
const BUFFER_BYTES: usize = 1 << 20;

/// Number and interval of checks until a new namespace file is mounted.
const MOUNT_TRIES: u32 = 100;
const MOUNT_WAIT: Duration = Duration::from_millis(10);
/// Delay before a failed socket is opened again.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Delay after lost events, in which the burst can end.
const BURST_DELAY: Duration = Duration::from_millis(100);

/// Origin of a socket's events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// The host's namespace, without its neighbours, which change all the time.
    Host,
    /// Our own namespace.
    Overlay,
    /// Each namespace that has a veth pair with our namespace.
    Sandboxes,
    /// Rules of the same namespaces.
    SandboxRules,
    /// Rules of a namespace, with the mark for every event.
    Rules(Mark),
}

/// Socket with the events of one origin.
struct Subscription<S> {
    origin: Origin,
    socket: S,
}

/// Notifies `wake` of every event that [`mark_scopes`] would report.
pub async fn watch(names: KernelNames, wake: Arc<Notify>, task: Task, stop: CancellationToken) {
    mark_scopes(names, move |_| wake.notify_one(), task, stop).await;
}

/// Reports the scopes in which links, addresses, routes, neighbours or rules change, until `stop`. Watches the host's
/// namespace, our namespace and the sandboxes. Must run on threads in the host's network namespace.
///
/// After a failure, opens all sockets again and counts this as a new run of `task`.
pub async fn mark_scopes(names: KernelNames, report: impl Fn(Mark) + Sync, task: Task, stop: CancellationToken) {
    let forever = async {
        loop {
            task.begin();
            let ended = watch_once(&names, &report).await;
            let mut pause = Duration::ZERO;
            if let Err(error) = &ended {
                tracing::warn!(%error, "cannot receive the kernel's events: trying again");
                pause = RETRY_DELAY;
            }
            task.end(ended);

            tokio::time::sleep(pause).await;
            // Events may have been missed while no socket was open.
            report(Mark::Everything);
        }
    };
    stop.run_until_cancelled(forever).await;
}

/// Listens until a socket fails, events are lost, or the file of our namespace changes.
async fn watch_once(names: &KernelNames, report: &(impl Fn(Mark) + Sync)) -> io::Result<()> {
    let directory = DirectoryWatch::open()?;
    // The namespace does not exist before the first pass of the reconcile loop. `directory` reports the creation of its
    // file.
    let overlay = open_when_mounted(&PathBuf::from(DIRECTORY).join(&names.netns)).await;

    let own_names = names.clone();
    let opening = tokio::task::spawn_blocking(move || open_all(own_names, overlay.as_ref()));
    let (opened, topology) = opening.await.map_err(io::Error::other)??;
    let mut subscriptions = Vec::new();
    for Subscription { origin, socket } in opened {
        subscriptions.push(Subscription { origin, socket: register(socket)? });
    }

    // The sockets now report all later changes. This mark starts a pass that reads the earlier changes.
    report(Mark::Everything);
    tokio::select! {
        ended = listen(&subscriptions, topology, report) => ended,
        changed = directory.changed(&names.netns) => changed,
    }
}

/// Reports the marks of events. Returns `Ok` if lost events have outdated the topology.
async fn listen(
    subscriptions: &[Subscription<AsyncFd<OwnedFd>>],
    mut topology: Topology,
    report: &impl Fn(Mark),
) -> io::Result<()> {
    let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
    loop {
        let any_readable =
            select_all(subscriptions.iter().map(|subscription| Box::pin(subscription.socket.readable())));
        let (ready, position, _) = any_readable.await;
        let Ok(received) = ready?.try_io(|socket| receive(socket.get_ref(), &mut buffer)) else { continue };

        match (received, subscriptions[position].origin) {
            (Ok(datagram), Origin::Rules(Mark::Host)) => {
                topology.on_host_rule_events(&buffer[..datagram.length], report)
            }
            (Ok(_), Origin::Rules(mark)) => report(mark),
            (Ok(datagram), Origin::Host) => topology.on_host_events(&buffer[..datagram.length], report),
            (Ok(datagram), Origin::Overlay) => topology.on_overlay_events(&buffer[..datagram.length], report),
            (Ok(datagram), Origin::Sandboxes) => topology.endpoints_in(datagram.namespace).for_each(report),
            (Ok(datagram), Origin::SandboxRules) => {
                topology.on_rule_events(&buffer[..datagram.length], datagram.namespace, report)
            }
            (Err(error), _) if error.raw_os_error() != Some(Errno::ENOBUFS as i32) => return Err(error),
            // ENOBUFS: the socket has lost events.
            (Err(_), Origin::Rules(mark)) => report(mark),
            (Err(_), Origin::SandboxRules) => report(Mark::Clients),
            (Err(_), Origin::Sandboxes) => report(Mark::Everything),
            // The topology is outdated.
            (Err(_), Origin::Host | Origin::Overlay) => {
                tokio::time::sleep(BURST_DELAY).await;
                return Ok(());
            }
        }

        // A container can send events without end.
        tokio::task::coop::consume_budget().await;
    }
}

/// Received datagram.
struct Datagram {
    /// Length in bytes.
    length: usize,
    /// Id of the events' namespace, if the socket listens to all namespaces.
    namespace: Option<i32>,
}

fn receive(socket: &OwnedFd, buffer: &mut [u8]) -> io::Result<Datagram> {
    let mut parts = [IoSliceMut::new(buffer)];
    let mut control = nix::cmsg_space!(i32);
    let message = recvmsg::<()>(socket.as_raw_fd(), &mut parts, Some(&mut control), MsgFlags::MSG_DONTWAIT)?;

    // nix does not know the control message of NETLINK_LISTEN_ALL_NSID.
    let namespace = message.cmsgs()?.find_map(|control| match control {
        ControlMessageOwned::Unknown(control) => control.data_bytes.try_into().ok().map(i32::from_ne_bytes),
        _ => None,
    });
    Ok(Datagram { length: message.bytes, namespace })
}

/// Opens the namespace at `path`. Waits while the file is not a namespace yet: a new file exists shortly before its
/// mount.
async fn open_when_mounted(path: &Path) -> Option<File> {
    for _ in 0..MOUNT_TRIES {
        let file = File::open(path).ok()?;
        if netns::is_namespace(&file) {
            return Some(file);
        }
        tokio::time::sleep(MOUNT_WAIT).await;
    }
    None
}

/// Opens the sockets, and then reads the links to which their events refer.
fn open_all(names: KernelNames, overlay: Option<&File>) -> io::Result<(Vec<Subscription<OwnedFd>>, Topology)> {
    let mut sockets = vec![open(Origin::Host)?, open(Origin::Rules(Mark::Host))?];
    let mut topology = Topology::of_this_host(names)?;

    let inside = || {
        for origin in [Origin::Overlay, Origin::Rules(Mark::Overlay), Origin::Sandboxes, Origin::SandboxRules] {
            sockets.push(open(origin)?);
        }
        topology.add_this_overlay()
    };
    // A namespace that cannot be entered counts as missing.
    if let Some(file) = overlay
        && let Ok(opened) = netns::run_in(file, inside)
    {
        opened?;
    }
    Ok((sockets, topology))
}

/// Subscribes to the events of an origin, in the calling thread's namespace.
fn open(origin: Origin) -> io::Result<Subscription<OwnedFd>> {
    let with = |more: &[MulticastGroup]| GROUPS.iter().chain(more).map(|group| *group as u32).collect();
    let (protocol, groups): (_, Vec<u32>) = match origin {
        Origin::Host => (NETLINK_ROUTE, with(&[Ipv4Netconf, Ipv6Netconf, Ipv4Rule, Ipv6Rule])),
        Origin::Overlay => (NETLINK_ROUTE, with(&[Neigh, Tc])),
        Origin::Sandboxes => (NETLINK_ROUTE, with(&[Ipv4Rule, Ipv6Rule])),
        Origin::Rules(_) | Origin::SandboxRules => (NETLINK_NETFILTER, vec![NFNLGRP_NFTABLES]),
    };

    let mut socket = Socket::new(protocol)?;
    socket.bind(&SocketAddr::new(0, 0))?;
    for group in groups {
        socket.add_membership(group)?;
    }
    if matches!(origin, Origin::Sandboxes | Origin::SandboxRules) {
        socket.set_listen_all_namespaces(true)?;
    }

    // A user namespace may refuse the size. Lost events then cost more passes.
    let _ = setsockopt(&socket.as_fd(), sockopt::RcvBufForce, &BUFFER_BYTES);
    Ok(Subscription { origin, socket: socket.as_fd().try_clone_to_owned()? })
}

#[allow(unsafe_code, reason = "tokio has no safe way to register a descriptor of a kind that it does not know")]
pub(super) fn register(descriptor: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: the registered value owns the descriptor and never releases it. The descriptor therefore stays open and
    // unchanged while registered.
    Ok(unsafe { AsyncFd::register(descriptor) }?)
}

/// Watch on the directory of namespace files.
struct DirectoryWatch {
    inotify: Inotify,
    /// Ready when `inotify` has events.
    ready: AsyncFd<OwnedFd>,
}

impl DirectoryWatch {
    fn open() -> io::Result<Self> {
        fs::create_dir_all(DIRECTORY)?;
        let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC)?;
        let events = AddWatchFlags::IN_CREATE | AddWatchFlags::IN_DELETE | AddWatchFlags::IN_MOVE;
        inotify.add_watch(DIRECTORY, events)?;
        Ok(Self { ready: register(inotify.as_fd().try_clone_to_owned()?)?, inotify })
    }

    /// Waits until a file with this name is created, deleted or moved.
    async fn changed(&self, name: &str) -> io::Result<()> {
        loop {
            let mut ready = self.ready.readable().await?;
            let Ok(events) = ready.try_io(|_| self.inotify.read_events().map_err(io::Error::from)) else { continue };
            if events?.iter().any(|event| event.name.as_deref().is_some_and(|file| file == name)) {
                return Ok(());
            }
        }
    }
}

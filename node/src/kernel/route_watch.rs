//! Tells whether the host's routes, addresses or name servers may have changed, without a listing.

use std::io;
use std::net::IpAddr;
use std::os::fd::AsRawFd;

use netlink_sys::protocols::NETLINK_ROUTE;
use netlink_sys::{Socket, SocketAddr};
use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, recv};

use super::facts::host_name_servers;
use super::watch::GROUPS;

/// The host at one moment. The kernel queues an event before the change returns to its caller, so an empty queue proves
/// that no change has ended since.
#[derive(Debug)]
pub(crate) struct RouteWatch {
    events: Socket,
    name_servers: Vec<IpAddr>,
}

impl RouteWatch {
    /// Begins to watch the calling thread's host: `ip monitor link address route`.
    pub(crate) fn begin() -> io::Result<Self> {
        let mut events = Socket::new(NETLINK_ROUTE)?;
        events.bind(&SocketAddr::new(0, 0))?;

        // One event is enough, so the queue gets the kernel's minimum size.
        events.set_rx_buf_sz(0_i32)?;
        GROUPS.into_iter().try_for_each(|group| events.add_membership(group as u32))?;

        Ok(Self { events, name_servers: host_name_servers() })
    }

    /// Returns whether the host is as at the beginning.
    pub(crate) fn is_unchanged(&self) -> bool {
        let first_event = recv(self.events.as_raw_fd(), &mut [], MsgFlags::MSG_PEEK | MsgFlags::MSG_DONTWAIT);
        first_event == Err(Errno::EAGAIN) && host_name_servers() == self.name_servers
    }
}

//! The kernel's notifications in a namespace, which tell the moment of a change without polling.

use std::os::fd::{AsRawFd, OwnedFd};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use nix::errno::Errno;
use nix::libc::{NFNLGRP_NFTABLES, RTMGRP_NEIGH};
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, recv, setsockopt, socket, sockopt,
};
use nix::sys::time::TimeVal;
use pontoon_tests::lab::Netns;

/// Size of the buffer for notifications, in bytes. The kernel sends at most 8 KiB at once (`NLMSG_GOODSIZE`).
const BUFFER: usize = 8192;
/// Each value in a netlink message begins at a multiple of this number of bytes.
const ALIGNMENT: usize = 4;
/// Maximum time without a notification, in seconds.
const PATIENCE: i64 = 30;

/// A subscription to one kind of notifications.
pub(crate) struct Monitor(OwnedFd);

impl Monitor {
    /// Subscribes as `nft monitor` does. The kernel announces a transaction after the transaction has taken effect.
    pub(crate) fn nftables(netns: &Netns) -> Result<Self> {
        Self::open(netns, SockProtocol::NetlinkNetFilter, 1 << (NFNLGRP_NFTABLES - 1))
    }

    /// Subscribes to neighbours and forwarding entries, as `ip monitor neigh` does.
    pub(crate) fn neighbours(netns: &Netns) -> Result<Self> {
        Self::open(netns, SockProtocol::NetlinkRoute, RTMGRP_NEIGH.cast_unsigned())
    }

    fn open(netns: &Netns, protocol: SockProtocol, groups: u32) -> Result<Self> {
        let flags = SockFlag::SOCK_CLOEXEC;
        let socket = netns.enter(|| Ok(socket(AddressFamily::Netlink, SockType::Raw, flags, protocol)?))?;

        bind(socket.as_raw_fd(), &NetlinkAddr::new(0, groups))?;
        setsockopt(&socket, sockopt::ReceiveTimeout, &TimeVal::new(PATIENCE, 0))?;
        Ok(Self(socket))
    }

    /// Receives a batch of notifications, and returns whether the batch has the value.
    fn receive(&self, value: &[u8], flags: MsgFlags) -> nix::Result<bool> {
        let mut buffer = [0; BUFFER];
        let length = recv(self.0.as_raw_fd(), &mut buffer, flags)?;

        Ok(buffer[..length].windows(value.len()).step_by(ALIGNMENT).any(|found| found == value))
    }

    /// Waits for a notification with the value.
    fn wait(&self, value: &[u8]) -> Result<()> {
        while !self.receive(value, MsgFlags::empty()).context("a kernel has not got the change")? {}
        Ok(())
    }

    /// Checks that no further notification has the value. Otherwise a measurement has ended too early.
    pub(crate) fn expect_silence(&self, value: &[u8]) -> Result<()> {
        loop {
            match self.receive(value, MsgFlags::MSG_DONTWAIT) {
                Err(Errno::EAGAIN) => return Ok(()),
                changed => ensure!(!changed?, "a kernel has got the change in several parts"),
            }
        }
    }
}

/// Makes a change, and returns the time until each monitor has a notification with the value, such as an address.
pub(crate) fn until_all_have(
    monitors: &[Monitor],
    value: &[u8],
    change: impl FnOnce() -> Result<()>,
) -> Result<Duration> {
    thread::scope(|scope| {
        let end = scope.spawn(|| monitors.iter().try_for_each(|monitor| monitor.wait(value)).map(|()| Instant::now()));

        let start = Instant::now();
        change()?;
        Ok(end.join().map_err(|_| anyhow!("a thread has panicked"))?? - start)
    })
}

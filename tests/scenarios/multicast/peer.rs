//! Containers with sockets of the test. One thread plays both ends of an exchange, so the test knows who has answered.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};
use std::panic::Location;

use anyhow::{Context, Result, bail};
use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, bind, send, setsockopt, socket, sockopt,
};
use nix::sys::time::{TimeVal, TimeValLike};
use pontoon_tests::lab::{Cluster, Netns};
use pontoon_tests::{time_limit, wait_closely};

use super::{MOVABLE, PROBE_TIMEOUT, SOON};

/// Port of the servers, for TCP and UDP.
pub(crate) const PORT: u16 = 8080;

/// A container of `pontoon attach`, on one network.
pub(crate) struct Peer {
    pub(super) netns: Netns,
    pub(crate) addresses: Vec<IpAddr>,
    pub(super) ipv4: Ipv4Addr,
    mac: [u8; 6],
    listener: TcpListener,
    /// Packet socket on the overlay's interface.
    frames: OwnedFd,
}

impl Peer {
    /// Attaches a new container to a network. `more` are options of `pontoon attach`.
    pub(crate) fn attach(cluster: &Cluster, host: usize, name: &str, network: &str, more: &str) -> Result<Self> {
        let container = cluster.container(host, name)?;
        let addresses = cluster.attach(&container, network, more)?.addresses;
        let IpAddr::V4(ipv4) = addresses[0] else { bail!("{name} has no IPv4 address") };
        container.netns.enter(|| {
            let listener = TcpListener::bind(("::", PORT))?;
            let timeout = TimeVal::milliseconds(time_limit(PROBE_TIMEOUT).as_millis().try_into()?);
            setsockopt(&listener, sockopt::ReceiveTimeout, &timeout)?;
            let mut entries = getifaddrs()?.filter(|entry| entry.interface_name == "eth0");
            let link = entries.find_map(|entry| entry.address?.as_link_addr().copied()).context("no eth0")?;
            let frames = socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, None)?;
            bind(frames.as_raw_fd(), &link)?;
            let mac = link.addr().context("no MAC")?;
            Ok(Self { netns: container.netns.clone(), addresses, ipv4, mac, listener, frames })
        })
    }

    /// Opens a UDP socket for both families. Port 0 is any free port.
    pub(super) fn udp(&self, port: u16) -> Result<UdpSocket> {
        let socket = self.netns.enter(|| Ok(UdpSocket::bind(("::", port))?))?;
        socket.set_read_timeout(Some(time_limit(PROBE_TIMEOUT)))?;
        Ok(socket)
    }

    /// Checks that `server` accepts a TCP connection to an address.
    pub(crate) fn connects(&self, server: &Self, address: IpAddr) -> Result<()> {
        let connect = || Ok(TcpStream::connect_timeout(&(address, PORT).into(), time_limit(PROBE_TIMEOUT))?);
        let stream = self.netns.enter(connect)?;
        // The queue also has the connections that were meant for another server.
        while server.listener.accept().context("another server has answered")?.1.port() != stream.local_addr()?.port() {
        }
        Ok(())
    }

    /// Returns whether `server` gets a datagram to an address. A lost reply is an error.
    pub(crate) fn delivers(&self, server: &Self, address: IpAddr) -> Result<bool> {
        let (near, far) = (self.udp(0)?, server.udp(PORT)?);
        near.send_to(b"?", (address, PORT))?;
        let Ok((_, client)) = far.recv_from(&mut [0]) else { return Ok(false) };
        far.send_to(b"!", client)?;
        near.recv(&mut [0]).with_context(|| format!("no reply from {address}"))?;
        Ok(true)
    }

    /// Waits until [`MOVABLE`] leads to `server`, in both families.
    #[track_caller]
    pub(crate) fn is_served_by(&self, server: &Self) -> Result<()> {
        wait_closely(&format!("{} to serve, at {}", server.netns.name(), Location::caller()), SOON, || {
            MOVABLE.into_iter().try_for_each(|address| self.connects(server, address).context(address))
        })
    }

    /// Sends a frame. The parts begin with the EtherType.
    pub(super) fn send_frame(&self, to: [u8; 6], parts: &[&[u8]]) -> Result<()> {
        send(self.frames.as_raw_fd(), &[&to[..], &self.mac, &parts.concat()].concat(), MsgFlags::empty())?;
        Ok(())
    }

    /// Broadcasts an ARP request (RFC 826).
    pub(super) fn send_arp(&self, sender: Ipv4Addr, target: Ipv4Addr) -> Result<()> {
        let request = [0x08, 0x06, 0, 1, 0x08, 0, 6, 4, 0, 1];
        self.send_frame([0xff; 6], &[&request, &self.mac, &sender.octets(), &[0; 6], &target.octets()])
    }

    /// Sends an unsolicited neighbour advertisement, with the flag "override" (RFC 4861, section 7.2.6).
    fn advertise(&self, target: Ipv6Addr) -> Result<()> {
        let open = || Ok(socket(AddressFamily::Inet6, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::IcmpV6)?);
        let raw = UdpSocket::from(self.netns.enter(open)?);
        setsockopt(&raw, sockopt::BindToDevice, &"eth0".into())?;
        setsockopt(&raw, sockopt::Ipv6MulticastHops, &255)?;
        let message = [&[136, 0, 0, 0, 0x20, 0, 0, 0][..], &target.octets(), &[2, 1], &self.mac];
        raw.send_to(&message.concat(), "[ff02::1]:0")?;
        Ok(())
    }

    /// Adds [`MOVABLE`] to the interface, and announces both addresses.
    pub(crate) fn claim(&self) -> Result<()> {
        MOVABLE.into_iter().try_for_each(|address| match address {
            IpAddr::V4(v4) => self.netns.ip(&format!("addr add {v4} dev eth0")).and_then(|()| self.send_arp(v4, v4)),
            IpAddr::V6(v6) => self
                .netns
                .ip(&format!("addr add {v6} dev eth0 nodad preferred_lft 0"))
                .and_then(|()| self.advertise(v6)),
        })
    }

    /// Removes [`MOVABLE`] from the interface.
    pub(crate) fn release(&self) -> Result<()> {
        MOVABLE.iter().try_for_each(|address| self.netns.ip(&format!("addr flush dev eth0 to {address}")))
    }
}

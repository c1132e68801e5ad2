//! Members of groups, which send numbered datagrams and count each copy that arrives.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::panic::Location;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use nix::ifaddrs::getifaddrs;
use nix::net::if_::if_nametoindex;
use nix::sys::socket::{setsockopt, sockopt};
use pontoon_tests::lab::Netns;
use pontoon_tests::{elapse, wait_for};

use super::peer::Peer;
use super::{PROBE_TIMEOUT, SOON};

/// Ports of the members, for IPv4 and for IPv6.
pub(crate) const PORTS: [u16; 2] = [5004, 5005];
/// A routable group and a link-local group. Bridges treat the two kinds differently.
pub(super) const GROUPS4: [Ipv4Addr; 2] = [Ipv4Addr::new(239, 1, 2, 3), Ipv4Addr::new(224, 0, 0, 251)];
const GROUPS6: [Ipv6Addr; 2] =
    [Ipv6Addr::new(0xff05, 0, 0, 0, 0, 0, 1, 9), Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 0xfb)];
/// Size of a datagram that needs fragments, in bytes.
const FRAGMENTED: usize = 3000;
/// Size of a receive buffer that holds all datagrams of a test, in bytes.
pub(super) const BUFFER: usize = 64 << 20;

/// Number of the next datagram.
static NEXT: AtomicU32 = AtomicU32::new(0);

/// A datagram with the time of its sending.
#[derive(Clone)]
pub(crate) struct Sent {
    pub(crate) text: String,
    pub(crate) at: Instant,
}

/// Sockets of a container for the groups of both families, and for both kinds of broadcast.
pub(crate) struct Member {
    name: String,
    /// Sockets for IPv4 and for IPv6.
    sockets: [UdpSocket; 2],
    destinations: Vec<IpAddr>,
    /// Number of copies of each datagram.
    received: RefCell<BTreeMap<String, usize>>,
}

impl Member {
    /// Joins the groups as most programs do: the routes choose the interface for IPv4.
    pub(crate) fn of(peer: &Peer) -> Result<Self> {
        Self::join(&peer.netns, peer.ipv4, false)
    }

    /// Joins the groups on the network of an address. `names_interface`: also IPv4 does not depend on the routes.
    pub(super) fn join(netns: &Netns, address: Ipv4Addr, names_interface: bool) -> Result<Self> {
        netns.enter(|| {
            let (interface, mask) = interface_of(address)?;
            let (v4, v6) = (UdpSocket::bind(("0.0.0.0", PORTS[0]))?, UdpSocket::bind(("::", PORTS[1]))?);
            for (socket, bound) in [(&v4, names_interface), (&v6, true)] {
                socket.set_nonblocking(true)?;
                setsockopt(socket, sockopt::RcvBufForce, &BUFFER)?;
                if bound {
                    setsockopt(socket, sockopt::BindToDevice, &interface.as_str().into())?;
                }
            }
            v4.set_broadcast(true)?;
            let mut destinations = vec![Ipv4Addr::BROADCAST.into(), (address | !mask).into()];
            for (group4, group6) in GROUPS4.into_iter().zip(GROUPS6) {
                v4.join_multicast_v4(&group4, if names_interface { &address } else { &Ipv4Addr::UNSPECIFIED })?;
                v6.join_multicast_v6(&group6, if_nametoindex(interface.as_str())?)?;
                destinations.extend([IpAddr::V4(group4), IpAddr::V6(group6)]);
            }
            Ok(Self { name: netns.name().to_owned(), sockets: [v4, v6], destinations, received: RefCell::default() })
        })
    }

    /// Sends a datagram of at least `size` bytes to each destination, and returns the texts.
    pub(crate) fn send(&self, size: usize) -> Result<Vec<String>> {
        let send = |&to: &IpAddr| {
            let text = format!("{} from {} to {to}", NEXT.fetch_add(1, Relaxed), self.name);
            let family = usize::from(to.is_ipv6());
            self.sockets[family].send_to(format!("{text:size$}").as_bytes(), (to, PORTS[family])).context(to)?;
            Ok(text)
        };
        self.destinations.iter().map(send).collect()
    }

    /// Returns the duration of the gap in one sender's datagrams. Fails if the missing datagrams are not consecutive, or
    /// if half of the datagrams are missing.
    pub(crate) fn only_gap(&self, sent: &[Sent]) -> Result<Duration> {
        let received = self.received.borrow();
        let lost: Vec<_> = (0..sent.len()).filter(|index| !received.contains_key(&sent[*index].text)).collect();
        let is_one_gap = lost.windows(2).all(|pair| pair[0] + 1 == pair[1]);
        ensure!(is_one_gap && lost.len() * 2 < sent.len(), "{} lacks {lost:?} of {}", self.name, sent.len());

        let ends = lost.first().zip(lost.last());
        Ok(ends.map_or(Duration::ZERO, |(&first, &last)| sent[last].at - sent[first].at))
    }

    /// Checks the number of copies of these datagrams. A duplicate of any earlier datagram is an error too.
    fn has(&self, sent: &[String], copies: usize) -> Result<()> {
        let (mut received, mut buffer) = (self.received.borrow_mut(), [0; 128]);
        for socket in &self.sockets {
            while let Ok(length) = socket.recv(&mut buffer) {
                *received.entry(str::from_utf8(&buffer[..length])?.trim_end().to_owned()).or_default() += 1;
            }
        }
        let duplicates: Vec<_> = received.iter().filter(|(_, copies)| **copies > 1).collect();
        ensure!(duplicates.is_empty(), "{} has duplicates: {duplicates:?}", self.name);
        let wrong: Vec<_> = sent.iter().filter(|text| received.get(*text).unwrap_or(&0) != &copies).collect();
        ensure!(wrong.is_empty(), "{} does not have {copies} of each: {wrong:?}", self.name);
        Ok(())
    }
}

/// Returns the name and the netmask of the interface with an address.
fn interface_of(address: Ipv4Addr) -> Result<(String, Ipv4Addr)> {
    let found = getifaddrs()?.find_map(|entry| {
        let mask = entry.netmask?.as_sockaddr_in()?.ip();
        (entry.address?.as_sockaddr_in()?.ip() == address).then_some((entry.interface_name, mask))
    });
    found.with_context(|| format!("no interface has {address}"))
}

/// Sends datagrams from every member, and returns the texts.
pub(crate) fn send_all(members: &[&Member], size: usize) -> Result<Vec<String>> {
    Ok(members.iter().map(|member| member.send(size)).collect::<Result<Vec<_>>>()?.concat())
}

fn arrive(sent: &[String], members: &[&Member], timeout: Duration) -> Result<()> {
    wait_for("the datagrams", timeout, || members.iter().try_for_each(|member| member.has(sent, 1)))
}

/// Checks that each datagram reaches each of `members` once, and none of `others`.
#[track_caller]
pub(crate) fn arrive_once(sent: &[String], members: &[&Member], others: &[&Member]) -> Result<()> {
    arrive(sent, members, SOON).context(Location::caller())?;
    // A wrong copy may be slower than the right copies.
    elapse(PROBE_TIMEOUT);
    members.iter().try_for_each(|member| member.has(sent, 1)).context(Location::caller())?;
    others.iter().try_for_each(|other| other.has(sent, 0)).context(Location::caller())
}

/// Waits until the members hear each other. Then checks [`arrive_once`] for small and for fragmented datagrams.
#[track_caller]
pub(crate) fn hear_each_other(members: &[&Member], others: &[&Member]) -> Result<()> {
    let what = format!("multicast at {}", Location::caller());
    wait_for(&what, SOON, || arrive(&send_all(members, 0)?, members, PROBE_TIMEOUT))?;
    arrive_once(&[send_all(members, 0)?, send_all(members, FRAGMENTED)?].concat(), members, others)
}

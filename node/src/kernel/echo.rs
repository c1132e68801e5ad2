//! ICMP echo requests of given sizes, without fragmentation: `ping -M do -s SIZE ADDRESS`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, ControlMessageOwned, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrLike, SockaddrStorage,
    bind, recvfrom, recvmsg, sendto, setsockopt, socket, sockopt,
};
use nix::sys::time::TimeVal;
use pontoon_rules::diagnosis::doctor::PathSizes;

/// Maximum number of tries for a request. A lost packet says nothing about the packet size.
const MAX_TRIES: u32 = 3;
/// Timeout of a try. All tries together take up to a second.
const TRY_TIMEOUT: Duration = Duration::from_millis(330);
/// Size of an echo header in bytes, with identifier and sequence number.
const HEADER_BYTES: usize = 8;

// Fields in the header of an echo message (RFC 792, RFC 4443).
const TYPE: usize = 0;
const CHECKSUM: Range<usize> = 2..4;
const IDENTIFIER: Range<usize> = 4..6;
const SEQUENCE: Range<usize> = 6..8;

// Types of messages (linux/icmp.h, linux/icmpv6.h).
const ICMP_ECHOREPLY: u8 = 0;
const ICMP_ECHO: u8 = 8;
const ICMPV6_ECHO_REQUEST: u8 = 128;
const ICMPV6_ECHO_REPLY: u8 = 129;

/// Size of an IPv4 header without options, in bytes.
const IPV4_HEADER_BYTES: usize = 20;
/// Size of an IPv6 header, in bytes.
const IPV6_HEADER_BYTES: usize = 40;
/// Room for the largest IP packet, in bytes.
const MAX_PACKET_BYTES: usize = 1 << 16;

/// Sends echo requests of these sizes to each address, all at once. Returns the sizes that each address has answered.
/// `from`: this host's address.
///
/// # Errors
///
/// This host cannot send or receive echo packets.
pub fn answered(from: IpAddr, sizes: &PathSizes) -> io::Result<PathSizes> {
    let mut found: PathSizes = sizes.keys().map(|to| (*to, BTreeSet::new())).collect();
    for (to, size) in answer_times(from, sizes)?.into_keys() {
        found.entry(to).or_default().insert(size);
    }
    Ok(found)
}

/// As [`answered`], but returns the round-trip time of each answered request, by address and size.
pub(crate) fn answer_times(from: IpAddr, sizes: &PathSizes) -> io::Result<BTreeMap<(IpAddr, u32), Duration>> {
    let fd = open(from)?;
    let identifier: u16 = rand::random();

    // The sequence number of a request is its position in this list.
    let requests: Vec<(IpAddr, u32)> =
        sizes.iter().flat_map(|(to, sizes)| sizes.iter().map(|size| (*to, *size))).collect();
    let mut missing: BTreeSet<u16> = (0..u16::try_from(requests.len()).unwrap_or(u16::MAX)).collect();
    let mut times = BTreeMap::new();

    for _ in 0..MAX_TRIES {
        let start = Instant::now();
        for sequence in &missing {
            let (to, size) = requests[usize::from(*sequence)];
            send(&fd, to, &request(to, identifier, *sequence, size))?;
        }

        let end = Instant::now() + TRY_TIMEOUT;
        while !missing.is_empty()
            && let Some((source, answer)) = receive(&fd, end)?
        {
            if let Some(sequence) = reply(source, identifier, &answer)
                && let Some(request) = requests.get(usize::from(sequence)).filter(|(to, _)| *to == source)
                && missing.remove(&sequence)
            {
                times.insert(*request, start.elapsed());
            }
        }
    }
    Ok(times)
}

/// Sends small echo requests, one after the other. Returns the round-trip times of the answered requests. `from`: this
/// host's address, or the address of the namespace.
///
/// # Errors
///
/// The namespace cannot send or receive echo packets.
pub fn round_trips(from: IpAddr, to: IpAddr, count: usize) -> io::Result<Vec<Duration>> {
    round_trips_of(&open(from)?, to, count)
}

/// As [`round_trips`], with a socket from [`open`].
pub(super) fn round_trips_of(fd: &OwnedFd, to: IpAddr, count: usize) -> io::Result<Vec<Duration>> {
    let identifier: u16 = rand::random();
    let mut times = Vec::new();

    for sequence in (0..).take(count) {
        let start = Instant::now();
        send(fd, to, &request(to, identifier, sequence, 0))?;

        // A busy host can interrupt this thread during the send, while the answer arrives.
        let end = Instant::now() + TRY_TIMEOUT;
        while let Some((source, answer)) = receive(fd, end)? {
            if source == to && reply(source, identifier, &answer) == Some(sequence) {
                times.push(start.elapsed());
                break;
            }
        }
    }
    Ok(times)
}

/// Sends small echo requests at once. Returns the number of those without an answer.
pub(super) fn unanswered(fd: &OwnedFd, to: IpAddr, identifier: u16, count: u16, patience: Duration) -> io::Result<u32> {
    let mut missing: BTreeSet<u16> = (0..count).collect();
    for sequence in &missing {
        send(fd, to, &request(to, identifier, *sequence, 0))?;
    }

    let end = Instant::now() + patience;
    while !missing.is_empty()
        && let Some((source, answer)) = receive(fd, end)?
    {
        missing.retain(|sequence| reply(source, identifier, &answer) != Some(*sequence));
    }
    Ok(missing.len() as u32)
}

/// Sends one echo request, and returns the size of the largest fragment of its answer. `None`: the answer is in one
/// piece, or is missing. A router may cut an answer up, which it may not do with a packet of TCP.
pub(super) fn largest_fragment(from: IpAddr, to: IpAddr, size: u32) -> Option<u32> {
    let fd = open(from).ok()?;
    let (level, option) = match from {
        IpAddr::V4(_) => (libc::IPPROTO_IP, libc::IP_RECVFRAGSIZE),
        IpAddr::V6(_) => (libc::IPPROTO_IPV6, libc::IPV6_RECVFRAGSIZE),
    };
    set_option(&fd, level, option, 1).ok()?;
    setsockopt(&fd, sockopt::ReceiveTimeout, &TimeVal::new(0, TRY_TIMEOUT.subsec_micros().into())).ok()?;

    let identifier: u16 = rand::random();
    send(&fd, to, &request(to, identifier, 0, size)).ok()?;

    let end = Instant::now() + TRY_TIMEOUT;
    // The headers of IP and ICMP.
    let mut start = [0; 128];
    while Instant::now() < end {
        let mut control = nix::cmsg_space!(libc::c_int);
        let mut parts = [IoSliceMut::new(&mut start)];
        let message = recvmsg::<()>(fd.as_raw_fd(), &mut parts, Some(&mut control), MsgFlags::empty()).ok()?;
        let fragment = match message.cmsgs().ok()?.next() {
            Some(ControlMessageOwned::Unknown(found)) => {
                found.data_bytes.first_chunk().copied().map(u32::from_ne_bytes)
            }
            _ => None,
        };

        if reply(to, identifier, &start).is_some() {
            return fragment;
        }
    }
    None
}

/// Opens a raw ICMP socket with this source address.
pub(super) fn open(from: IpAddr) -> io::Result<OwnedFd> {
    let (family, protocol, level, option) = match from {
        IpAddr::V4(_) => (AddressFamily::Inet, SockProtocol::Icmp, libc::IPPROTO_IP, libc::IP_MTU_DISCOVER),
        IpAddr::V6(_) => (AddressFamily::Inet6, SockProtocol::IcmpV6, libc::IPPROTO_IPV6, libc::IPV6_MTU_DISCOVER),
    };

    let fd = socket(family, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)?;
    // This mode disables fragmentation and ignores the known path MTU, so only packets above the interface's MTU are
    // refused. The value is the same for IPv4 and IPv6.
    set_option(&fd, level, option, libc::IP_PMTUDISC_PROBE)?;
    bind(fd.as_raw_fd(), &SockaddrStorage::from(SocketAddr::new(from, 0)))?;
    Ok(fd)
}

/// Sets an option of a socket that takes a number.
#[allow(unsafe_code, reason = "no crate in use wraps IP_MTU_DISCOVER or PACKET_VNET_HDR")]
pub(super) fn set_option(
    fd: &impl AsRawFd,
    level: libc::c_int,
    option: libc::c_int,
    value: libc::c_int,
) -> io::Result<()> {
    let length = libc::socklen_t::try_from(size_of_val(&value)).expect("an int has a few bytes");
    // SAFETY: the descriptor is open. The value lives until the call returns, and `length` is its size.
    let set = unsafe { libc::setsockopt(fd.as_raw_fd(), level, option, (&raw const value).cast(), length) };
    if set == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Returns an option of a socket that has a number.
#[allow(unsafe_code, reason = "no crate in use wraps IPV6_MTU")]
pub(super) fn option(fd: &impl AsRawFd, level: libc::c_int, option: libc::c_int) -> io::Result<libc::c_int> {
    let mut value: libc::c_int = 0;
    let mut length = libc::socklen_t::try_from(size_of_val(&value)).expect("an int has a few bytes");
    // SAFETY: the descriptor is open. The call writes at most `length` bytes, which is the size of the value.
    let read = unsafe { libc::getsockopt(fd.as_raw_fd(), level, option, (&raw mut value).cast(), &raw mut length) };
    if read == 0 { Ok(value) } else { Err(io::Error::last_os_error()) }
}

/// Returns an echo request that results in an IP packet of this size (RFC 792, RFC 4443).
fn request(to: IpAddr, identifier: u16, sequence: u16, size: u32) -> Vec<u8> {
    let kind = if to.is_ipv4() { ICMP_ECHO } else { ICMPV6_ECHO_REQUEST };
    let ip_header = if to.is_ipv4() { IPV4_HEADER_BYTES } else { IPV6_HEADER_BYTES };
    let length = usize::try_from(size).unwrap_or_default().saturating_sub(ip_header).max(HEADER_BYTES);

    let mut message = vec![0; length];
    message[TYPE] = kind;
    message[IDENTIFIER].copy_from_slice(&identifier.to_be_bytes());
    message[SEQUENCE].copy_from_slice(&sequence.to_be_bytes());

    // The kernel writes the checksum for ICMPv6 only. The sum needs three words, because all other words are zero.
    if to.is_ipv4() {
        let words = [u16::from_be_bytes([kind, 0]), identifier, sequence];
        message[CHECKSUM].copy_from_slice(&checksum(words).to_be_bytes());
    }
    message
}

/// Returns the Internet checksum of a few words (RFC 1071).
pub(super) fn checksum(words: impl IntoIterator<Item = u16>) -> u16 {
    let sum: u32 = words.into_iter().map(u32::from).sum();

    // The addition of the carry can cause another carry.
    let folded = (sum & 0xffff) + (sum >> 16);
    let folded = (folded & 0xffff) + (folded >> 16);
    !u16::try_from(folded).unwrap_or(u16::MAX)
}

/// Sends a message. Ignores errors that only concern this packet, such as a packet above the interface's MTU.
fn send(fd: &OwnedFd, to: IpAddr, message: &[u8]) -> io::Result<()> {
    let sent = sendto(fd.as_raw_fd(), message, &SockaddrStorage::from(SocketAddr::new(to, 0)), MsgFlags::empty());
    match sent {
        Err(Errno::EACCES | Errno::EBADF | Errno::EINVAL | Errno::EAFNOSUPPORT) => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

/// Returns the source and the bytes of the next packet, or `None` at the deadline.
fn receive(fd: &OwnedFd, end: Instant) -> io::Result<Option<(IpAddr, Vec<u8>)>> {
    let mut buffer = vec![0; MAX_PACKET_BYTES];
    loop {
        let left = end.saturating_duration_since(Instant::now());
        // A timeout of zero would wait forever.
        let Ok(left @ 1..) = i64::try_from(left.as_micros()) else { return Ok(None) };
        setsockopt(fd, sockopt::ReceiveTimeout, &TimeVal::new(left / 1_000_000, left % 1_000_000))?;

        match recvfrom::<SockaddrStorage>(fd.as_raw_fd(), &mut buffer) {
            Ok((length, source)) => {
                let Some(source) = source.and_then(|source| address(&source)) else { continue };
                return Ok(Some((source, buffer[..length].to_vec())));
            }
            // Error for an earlier packet, reported by a host on the path.
            Err(Errno::EINTR | Errno::EMSGSIZE | Errno::ECONNREFUSED | Errno::EHOSTUNREACH | Errno::ENETUNREACH) => {}
            Err(Errno::EAGAIN) => return Ok(None),
            Err(error) => return Err(error.into()),
        }
    }
}

fn address(source: &SockaddrStorage) -> Option<IpAddr> {
    if source.family() == Some(AddressFamily::Inet) {
        Some(IpAddr::V4(source.as_sockaddr_in()?.ip()))
    } else {
        Some(IpAddr::V6(source.as_sockaddr_in6()?.ip()))
    }
}

/// Returns the sequence number of a reply to our request.
fn reply(source: IpAddr, identifier: u16, packet: &[u8]) -> Option<u16> {
    // An IPv4 packet starts with the IP header. The low 4 bits of the first byte are the length of the IP header, in
    // units of 4 bytes.
    let start = if source.is_ipv4() { usize::from(packet.first()? & 0xf) * 4 } else { 0 };
    let header = packet.get(start..start + HEADER_BYTES)?;

    let kind = if source.is_ipv4() { ICMP_ECHOREPLY } else { ICMPV6_ECHO_REPLY };
    if header[TYPE] != kind || header[IDENTIFIER] != identifier.to_be_bytes() {
        return None;
    }
    Some(u16::from_be_bytes(header[SEQUENCE].try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use super::*;
    use crate::kernel::link::{self, Settings};
    use crate::kernel::netns::{self, Namespace};

    #[test]
    fn this_host_answers_what_fits_through_its_loopback() {
        for own in [IpAddr::from(Ipv4Addr::LOCALHOST), IpAddr::from(Ipv6Addr::LOCALHOST)] {
            let sizes = BTreeSet::from([64, 576, 1500, 65_000, 70_000]);
            let found = answered(own, &PathSizes::from([(own, sizes)])).unwrap();
            assert_eq!(found[&own], BTreeSet::from([64, 576, 1500, 65_000]), "{own}");
        }
    }

    #[test]
    fn round_trips_are_measured() {
        let own = IpAddr::from(Ipv4Addr::LOCALHOST);
        let times = round_trips(own, own, 3).unwrap();
        assert!(times.len() == 3 && times.iter().all(|time| *time < TRY_TIMEOUT), "{times:?}");
    }

    /// The loopback interface has an MTU of 1500, so the kernel could fragment the larger packet.
    #[test]
    fn nothing_is_cut_up() {
        let mut host = Namespace::unnamed().unwrap();
        let settings = Settings { mtu: Some(1500), up: Some(true), ..Settings::default() };
        assert!(link::set(&mut host.netlink, 1, settings).is_empty());
        let own = IpAddr::from(Ipv4Addr::LOCALHOST);
        let sizes = PathSizes::from([(own, BTreeSet::from([1500, 1501]))]);
        let found = netns::run_in(&host.file, || answered(own, &sizes)).unwrap().unwrap();
        assert_eq!(found[&own], BTreeSet::from([1500]));
    }

    #[test]
    fn a_message_has_its_sum() {
        let message = request(IpAddr::from(Ipv4Addr::LOCALHOST), 0xfff0, 0x0102, 64);
        assert_eq!(message.len(), 44);
        let sum: u32 = message.chunks(2).map(|pair| u32::from(pair[0]) << 8 | u32::from(pair[1])).sum();
        assert_eq!((sum & 0xffff) + (sum >> 16), 0xffff);
        assert_eq!(request(IpAddr::from(Ipv6Addr::LOCALHOST), 1, 2, 64).len(), 24);
    }

    #[test]
    fn only_answers_to_us_count() {
        let (own, v6) = (IpAddr::from(Ipv4Addr::LOCALHOST), IpAddr::from(Ipv6Addr::LOCALHOST));
        let answer = |kind: u8| [kind, 0, 0, 0, 0, 7, 0, 9];
        let packet = |kind| [&[0x45_u8; 20][..], &answer(kind)].concat();
        assert_eq!(reply(own, 7, &packet(0)), Some(9));
        assert_eq!((reply(own, 8, &packet(0)), reply(own, 7, &packet(8))), (None, None));
        assert_eq!((reply(v6, 7, &answer(129)), reply(v6, 7, &answer(128))), (Some(9), None));
        assert_eq!(
            (reply(own, 7, &[]), reply(own, 7, &[0x45; 24]), reply(v6, 7, &answer(129)[..7])),
            (None, None, None)
        );
    }
}

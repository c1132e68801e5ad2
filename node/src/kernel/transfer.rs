//! Packets of a transfer's size, from the calling thread's namespace. Each is the first packet of a TCP connection,
//! with padding. The server's kernel answers, and ignores the padding. This kernel has no socket for the answer, and
//! resets the connection. So the server's program sees nothing.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Read};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use pontoon_proto::v1::{TestTransferRequest, TestTransferResponse};
use pontoon_rules::diagnosis::doctor::PathSizes;
use pontoon_rules::diagnosis::trace::TAG_PORTS;
use socket2::{Domain, Protocol, Socket, Type};

use super::{connection, echo};

/// Maximum time for the answers to one round of packets.
const ROUND_TIMEOUT: Duration = Duration::from_millis(500);
/// Size of a jumbo frame's packet, in bytes. Only loopback carries more.
const MAX_SIZE: u32 = 9000;
/// Size of the packet that shows whether any padding passes, in bytes.
const SMALL_SIZE: u32 = 80;
/// Usual limits of tunnels and of filters, in bytes.
const USUAL_SIZES: [u32; 10] = [1500, 1492, 1450, 1420, 1400, 1360, 1280, 1000, 576, 256];

/// Size of TCP's header without options, in bytes.
const TCP_HEADER_BYTES: usize = 20;
/// Offset of the checksum in TCP's header.
const CHECKSUM_OFFSET: usize = 16;
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;
/// Kind and length of TCP's option with the maximum segment size.
const MSS_OPTION: [u8; 2] = [2, 4];

/// Finds the largest packets that reach a server, and that return from there.
pub(crate) fn test(request: &TestTransferRequest) -> io::Result<TestTransferResponse> {
    let to: IpAddr = request.address.parse().map_err(io::Error::other)?;
    let port = u16::try_from(request.port).map_err(io::Error::other)?;
    let tag = u16::try_from(request.tag).ok().filter(|tag| *tag <= u16::MAX - TAG_PORTS);
    let mut sender = SynSender::open((to, port).into(), tag.ok_or(ErrorKind::InvalidInput)?)?;

    // No packet may exceed the server's size: behind a published port, the ICMP message about it would lower the path's
    // MTU to that whole host for ten minutes.
    let first_mtu = sender.mtu()?;
    sender.round(&[SMALL_SIZE])?;
    if sender.largest == 0 {
        sender.round(&[SMALL_SIZE])?;
    }
    let Some(server_size) = sender.server_size else { return Ok(TestTransferResponse::default()) };

    // A sound path needs only this further packet. A firewall may limit the rate of connections.
    sender.round(&[first_mtu.min(server_size)])?;

    let full_size = sender.mtu()?.min(server_size);
    let smaller = USUAL_SIZES.into_iter().filter(|size| *size < full_size);
    if sender.largest < full_size {
        sender.round(&Vec::from_iter([full_size; 3].into_iter().chain(smaller.clone())))?;
    }

    // Smaller pings matter only if the way there carries the full size.
    let smaller = smaller.filter(|_| sender.largest >= full_size).collect();
    let largest_ping = request.pings.then(|| largest_ping(sender.from, to, full_size, smaller));

    Ok(TestTransferResponse {
        full_size,
        largest_segment: sender.largest.min(full_size),
        largest_ping: largest_ping.flatten().unwrap_or_default(),
        has_shrunk: full_size < first_mtu.min(server_size),
        ..TestTransferResponse::default()
    })
}

/// Returns the size of the largest ping that returns in one piece. `smaller`: the sizes to try after a loss.
fn largest_ping(from: IpAddr, to: IpAddr, full_size: u32, smaller: BTreeSet<u32>) -> Option<u32> {
    let largest_of = |sizes| Some(*echo::answered(from, &PathSizes::from([(to, sizes)])).ok()?.get(&to)?.last()?);

    // Many servers answer no ping.
    echo::round_trips(from, to, 1).ok()?.first()?;
    match largest_of([full_size].into()) {
        Some(_) => Some(echo::largest_fragment(from, to, full_size).unwrap_or(full_size)),
        None => largest_of(smaller),
    }
}

/// A raw socket to one server, and its results so far. All sizes are those of IP packets.
struct SynSender {
    socket: Socket,
    from: IpAddr,
    server: SocketAddr,
    /// Source port of the first packet. Each further packet has the next port.
    first_port: u16,
    /// Sizes of the sent packets.
    sent: Vec<u32>,
    /// Largest packet with an answer.
    largest: u32,
    /// Largest packet that the server takes, or that a router on the way announces in its place.
    server_size: Option<u32>,
}

impl SynSender {
    fn open(server: SocketAddr, first_port: u16) -> io::Result<Self> {
        let socket = Socket::new(Domain::for_address(server), Type::from(libc::SOCK_RAW), Some(Protocol::TCP))?;
        let from = connection::source(server.ip())?;

        // Like TCP, the socket sends no fragments, and learns the path's MTU from ICMP.
        match from {
            IpAddr::V4(_) => echo::set_option(&socket, libc::IPPROTO_IP, libc::IP_MTU_DISCOVER, libc::IP_PMTUDISC_DO)?,
            IpAddr::V6(_) => echo::set_option(&socket, libc::IPPROTO_IPV6, libc::IPV6_DONTFRAG, 1)?,
        }
        socket.connect(&SocketAddr::new(server.ip(), 0).into())?;

        Ok(Self { socket, from, server, first_port, sent: Vec::new(), largest: 0, server_size: None })
    }

    /// Returns the MTU of the path, as far as the kernel knows it.
    fn mtu(&self) -> io::Result<u32> {
        let (level, option) =
            if self.from.is_ipv4() { (libc::IPPROTO_IP, libc::IP_MTU) } else { (libc::IPPROTO_IPV6, libc::IPV6_MTU) };
        // A socket keeps the route that it has found at its start.
        let socket = connection::connected(self.server, ROUND_TIMEOUT)?;
        Ok(echo::option(&socket, level, option)?.cast_unsigned().min(MAX_SIZE))
    }

    /// Returns the size of the headers of IP and TCP.
    fn headers(&self) -> u32 {
        if self.from.is_ipv4() { 40 } else { 60 }
    }

    /// Sends packets, and waits until the first one has its answer.
    fn round(&mut self, sizes: &[u32]) -> io::Result<()> {
        for size in sizes {
            // A firewall or a queue of this namespace can refuse a packet, which then counts as lost.
            let _ = self.socket.take_error();
            let _ = self.socket.send(&self.segment(self.first_port + self.sent.len() as u16, *size));
            self.sent.push(*size);
        }

        let end = Instant::now() + ROUND_TIMEOUT;
        let mut packet = [0; 128];
        while sizes.first().is_some_and(|size| self.largest < *size) {
            // The clock comes first, because a busy host can hold this thread up while the answers arrive.
            let left = end.saturating_duration_since(Instant::now());
            self.socket.set_read_timeout(Some(left.max(Duration::from_millis(1))))?;

            match (&self.socket).read(&mut packet) {
                Ok(length) => _ = self.take_answer(&packet[..length]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                // The report of a router.
                Err(_) => {}
            }
            // The socket also gets the packets of the real connections to that address.
            if Instant::now() > end + ROUND_TIMEOUT / 4 {
                break;
            }
        }
        Ok(())
    }

    /// Returns the first segment of a connection, for an IP packet of this size (RFC 9293, section 3.1).
    fn segment(&self, port: u16, size: u32) -> Vec<u8> {
        let payload = size.saturating_sub(self.headers());
        let mut segment = [port.to_be_bytes(), self.server.port().to_be_bytes()].concat();
        segment.extend(rand::random::<u32>().to_be_bytes());
        // No acknowledgement, a header of six words, the flag, a window, no checksum, and no urgent data.
        segment.extend([0, 0, 0, 0, 6 << 4, SYN, 0xfa, 0xf0, 0, 0, 0, 0]);
        segment.extend(MSS_OPTION);
        segment.extend((MAX_SIZE as u16).to_be_bytes());
        segment.resize(segment.len().max(TCP_HEADER_BYTES + payload as usize), 0);

        let octets = |address| match address {
            IpAddr::V4(address) => address.octets().to_vec(),
            IpAddr::V6(address) => address.octets().to_vec(),
        };
        // The padding adds nothing to the sum.
        let summed = [octets(self.from), octets(self.server.ip()), segment[..TCP_HEADER_BYTES + 4].to_vec()].concat();
        let words = summed.as_chunks().0.iter().map(|pair| u16::from_be_bytes(*pair));
        let sum = echo::checksum(words.chain([libc::IPPROTO_TCP as u16, segment.len() as u16]));

        segment[CHECKSUM_OFFSET..][..2].copy_from_slice(&sum.to_be_bytes());
        segment
    }

    /// Records a packet, if it accepts one of the connections.
    fn take_answer(&mut self, packet: &[u8]) -> Option<()> {
        // Only an IPv4 packet has its header, whose first byte has the length in words.
        let start = if self.from.is_ipv4() { usize::from(packet.first()? & 0xf) * 4 } else { 0 };
        let (header, options) = packet.get(start..)?.split_first_chunk::<TCP_HEADER_BYTES>()?;
        let [from, to] = [0, 2].map(|offset| u16::from_be_bytes([header[offset], header[offset + 1]]));

        let is_accepted = from == self.server.port() && header[13] & (SYN | ACK) == SYN | ACK;
        let size = *self.sent.get(usize::from(to.checked_sub(self.first_port)?)).filter(|_| is_accepted)?;
        self.largest = self.largest.max(size);

        // The answer has no other option, because the request has none. 536 is TCP's default.
        let mss =
            options.strip_prefix(&MSS_OPTION).and_then(<[u8]>::first_chunk).map_or(536, |mss| u16::from_be_bytes(*mss));
        self.server_size = Some(u32::from(mss) + self.headers());
        Some(())
    }
}

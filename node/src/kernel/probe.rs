//! Test of the VXLAN path between two hosts. The probe bridge of one node sends a request frame to the probe bridge of
//! another node, which replies.

pub(super) mod in_tcp;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io::{self, ErrorKind, Read, Write};
use std::ops::Range;
use std::os::fd::{AsRawFd, RawFd};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use nix::ifaddrs::getifaddrs;
use nix::sys::socket::bind;
use pontoon_rules::dataplane::naming::{KernelNames, bridge_name};
use pontoon_rules::dataplane::probe::ETHERTYPE;
use pontoon_store::model::id::{Mac, Vni};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::error::KernelError;
use super::netns::{self, DIRECTORY, failed};

/// First bytes of a probe, behind the Ethernet header.
const MAGIC: [u8; 8] = *b"pontoon\x01";

/// Maximum number of tries. A single frame can get lost.
const MAX_TRIES: u32 = 3;

/// Timeout of a try.
const TRY_TIMEOUT: Duration = Duration::from_millis(330);

/// Length of an Ethernet header, in bytes.
const HEADER_LENGTH: usize = 14;

/// Minimum length of a probe in bytes: the shortest Ethernet frame, without its checksum.
const LENGTH: usize = 60;

// Fields of a probe's frame. Zeros fill the rest.
const TO_FIELD: Range<usize> = 0..6;
const FROM_FIELD: Range<usize> = 6..12;
const ETHERTYPE_FIELD: Range<usize> = 12..14;
const MAGIC_FIELD: Range<usize> = 14..22;
const DIRECTION_FIELD: usize = 22;
const NUMBER_FIELD: Range<usize> = 23..31;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Direction {
    Request = 1,
    Reply = 2,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Probe {
    to: Mac,
    from: Mac,
    kind: Direction,
    /// Random number of the request. Distinguishes the replies to concurrent requests.
    number: u64,
}

impl Probe {
    fn encode(self) -> [u8; LENGTH] {
        let mut frame = [0; LENGTH];
        frame[TO_FIELD].copy_from_slice(&self.to.bytes());
        frame[FROM_FIELD].copy_from_slice(&self.from.bytes());
        frame[ETHERTYPE_FIELD].copy_from_slice(&ETHERTYPE.to_be_bytes());
        frame[MAGIC_FIELD].copy_from_slice(&MAGIC);
        frame[DIRECTION_FIELD] = self.kind as u8;
        frame[NUMBER_FIELD].copy_from_slice(&self.number.to_be_bytes());
        frame
    }

    fn decode(frame: &[u8]) -> Option<Self> {
        if *frame.get(MAGIC_FIELD)? != MAGIC {
            return None;
        }

        let direction = *frame.get(DIRECTION_FIELD)?;
        Some(Self {
            to: Mac::new(frame.get(TO_FIELD)?.try_into().ok()?)?,
            from: Mac::new(frame.get(FROM_FIELD)?.try_into().ok()?)?,
            kind: [Direction::Request, Direction::Reply].into_iter().find(|kind| *kind as u8 == direction)?,
            number: u64::from_be_bytes(frame.get(NUMBER_FIELD)?.try_into().ok()?),
        })
    }
}

/// Packet socket on this node's probe bridge.
#[derive(Debug)]
struct ProbeSocket {
    socket: Socket,
    mac: Mac,
    /// Position of the probe in a received frame.
    offset: usize,
}

impl AsRawFd for ProbeSocket {
    fn as_raw_fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }
}

impl ProbeSocket {
    fn open(names: &KernelNames, vni: Vni, mac: Mac) -> Result<Self, KernelError> {
        Ok(Self { socket: with_bridge(names, vni, Ok)?, mac, offset: 0 })
    }

    /// Lets the kernel drop all frames but requests. The replies and the frames of the other socket would wake the daemon.
    fn accept_only_requests(&self) -> io::Result<()> {
        let instruction = |code: u32, skip_if_false, value| SockFilter::new(code as u16, 0, skip_if_false, value);

        // The kernel also drops a frame that is too short for the first instruction.
        self.socket.attach_filter(&[
            instruction(libc::BPF_LD | libc::BPF_B | libc::BPF_ABS, 0, (self.offset + DIRECTION_FIELD) as u32),
            instruction(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 1, Direction::Request as u32),
            instruction(libc::BPF_RET | libc::BPF_K, 0, u32::MAX),
            instruction(libc::BPF_RET | libc::BPF_K, 0, 0),
        ])
    }

    /// Sends a probe, padded to `size` bytes behind the Ethernet header.
    fn send(&self, to: Mac, kind: Direction, number: u64, size: u32) -> io::Result<()> {
        let mut frame = Probe { to, from: self.mac, kind, number }.encode().to_vec();
        frame.resize(LENGTH.max(HEADER_LENGTH + size as usize), 0);
        write(&self.socket, &frame)
    }

    /// Returns the next probe for this node, or `None` if the received frame is not a probe for this node.
    fn receive(&self) -> io::Result<Option<Probe>> {
        let mut frame = [0; in_tcp::HEADERS_LENGTH + LENGTH];
        let length = (&self.socket).read(&mut frame)?;
        Ok(frame.get(self.offset..length).and_then(Probe::decode).filter(|probe| probe.to == self.mac))
    }

    /// Returns whether a probe from this MAC is among the frames that have arrived. Does not wait.
    fn has_probe_from(&self, sender: Mac) -> bool {
        if self.socket.set_nonblocking(true).is_err() {
            return false;
        }

        while let Ok(received) = self.receive() {
            if received.is_some_and(|probe| probe.from == sender) {
                return true;
            }
        }
        false
    }
}

/// Sends a frame. A full queue loses the frame without an error.
fn write(mut socket: &Socket, frame: &[u8]) -> io::Result<()> {
    match socket.write(frame) {
        Err(error) if error.kind() == ErrorKind::WouldBlock || error.raw_os_error() == Some(libc::ENOBUFS) => Ok(()),
        sent => sent.map(drop),
    }
}

/// Sends whole Ethernet frames to the ports of a network's bridge.
pub(crate) fn send_frames(names: &KernelNames, vni: Vni, frames: &[Vec<u8>]) -> Result<(), KernelError> {
    with_bridge(names, vni, |socket| frames.iter().try_for_each(|frame| socket.send(frame).map(drop)))
}

/// Calls `work` with a packet socket on a network's bridge.
fn with_bridge<T>(names: &KernelNames, vni: Vni, work: impl FnOnce(Socket) -> io::Result<T>) -> Result<T, KernelError> {
    with_interface(names, &bridge_name(vni), ETHERTYPE, work)
}

/// Calls `work` with a packet socket that receives the frames with an EtherType on an interface of the overlay.
fn with_interface<T>(
    names: &KernelNames,
    ifname: &str,
    ethertype: u16,
    work: impl FnOnce(Socket) -> io::Result<T>,
) -> Result<T, KernelError> {
    let path = PathBuf::from(DIRECTORY).join(&names.netns);
    let namespace = netns::open(&path)?;
    let socket = netns::run_in(&namespace, || bound(ifname, ethertype)).flatten();

    socket.and_then(work).map_err(failed("use a packet socket in", &path))
}

/// Opens a packet socket on an interface in the calling thread's namespace.
fn bound(ifname: &str, ethertype: u16) -> io::Result<Socket> {
    let mut entries = getifaddrs()?.filter(|entry| entry.interface_name == ifname);
    let Some(address) = entries.find_map(|entry| entry.address?.as_link_addr().copied()) else {
        return Err(io::Error::new(ErrorKind::NotFound, format!("there is no interface {ifname}")));
    };

    let protocol = Protocol::from(i32::from(ethertype.to_be()));
    let socket = Socket::new(Domain::PACKET, Type::RAW, Some(protocol))?;
    bind(socket.as_raw_fd(), &address)?;
    Ok(socket)
}

/// MAC of another node's probe bridge, and the size of a probe without the Ethernet header. Size 0 is the smallest
/// frame.
pub type ProbeRequest = (Mac, u32);

/// Sends probes to the bridges of other nodes, all at once. Returns the answered requests, with the round-trip times.
/// Takes up to a second.
///
/// # Errors
/// When this node has no probe bridge, or the bridge cannot send.
pub fn probe(
    names: &KernelNames,
    vni: Vni,
    me: Mac,
    to: &BTreeSet<ProbeRequest>,
) -> Result<BTreeMap<ProbeRequest, Duration>, KernelError> {
    let bridge = ProbeSocket::open(names, vni, me)?;
    let path = PathBuf::from(DIRECTORY).join(&names.netns);
    let send = |mac, number, size| bridge.send(mac, Direction::Request, number, size);
    ask(&bridge, to, send).map_err(failed("send probes from", &path))
}

/// Probes one node that probes this node at the same time. Returns the largest answered size, and whether any frame of
/// the other node has arrived.
pub(crate) fn probe_both_ways(
    names: &KernelNames,
    vni: Vni,
    (me, other): (Mac, Mac),
    sizes: &BTreeSet<u32>,
) -> Result<(u32, bool), KernelError> {
    // This socket collects the other node's requests while this node waits for its own replies.
    let listener = ProbeSocket::open(names, vni, me)?;
    let requests = sizes.iter().map(|size| (other, *size)).collect();
    let answered = probe(names, vni, me, &requests)?;

    let largest = answered.keys().map(|(_, size)| *size).max().unwrap_or(0);
    Ok((largest, largest > 0 || listener.has_probe_from(other)))
}

/// Sends the requests, and repeats the unanswered requests. Returns the round-trip times. `send` gets the MAC, the
/// number and the size of a request.
fn ask(
    bridge: &ProbeSocket,
    to: &BTreeSet<ProbeRequest>,
    send: impl Fn(Mac, u64, u32) -> io::Result<()>,
) -> io::Result<BTreeMap<ProbeRequest, Duration>> {
    // A reply is small, and only repeats the number. The number therefore contains the size.
    let base: u64 = rand::random();
    let mut answered = BTreeMap::new();

    for _ in 0..MAX_TRIES {
        let start = Instant::now();
        for (mac, size) in to.iter().filter(|request| !answered.contains_key(*request)) {
            send(*mac, base ^ u64::from(*size), *size)?;
        }

        let end = start + TRY_TIMEOUT;
        while answered.len() < to.len() {
            let left = end.saturating_duration_since(Instant::now());
            // The socket counts in microseconds, and a timeout of zero would wait forever.
            if left.as_micros() == 0 {
                break;
            }

            bridge.socket.set_read_timeout(Some(left))?;
            match bridge.receive() {
                Ok(Some(probe)) if probe.kind == Direction::Reply => {
                    if let Ok(size) = u32::try_from(probe.number ^ base)
                        && let Some(request) = to.get(&(probe.from, size))
                    {
                        answered.entry(*request).or_insert_with(|| start.elapsed());
                    }
                }
                Err(error) if !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
                    return Err(error);
                }
                _ => {}
            }
        }
    }
    Ok(answered)
}

/// Answers the probes of other nodes until the probe bridge or its VXLAN device is deleted or replaced.
///
/// # Errors
/// Always returns an error in the end, with the reason for the stop.
pub async fn answer_probes(names: &KernelNames, vni: Vni, me: Mac) -> Result<Infallible, KernelError> {
    let path = PathBuf::from(DIRECTORY).join(&names.netns);
    let bridge = ProbeSocket::open(names, vni, me)?;
    let device = in_tcp::listen(names, vni, me)?;

    let ended = tokio::try_join!(reply_to_requests(bridge), reply_to_requests(device));
    ended.map(|(never, _)| never).map_err(failed("answer probes in", &path))
}

/// Replies to each request, until the socket fails.
async fn reply_to_requests(bridge: ProbeSocket) -> io::Result<Infallible> {
    bridge.accept_only_requests()?;
    bridge.socket.set_nonblocking(true)?;
    let bridge = watched(bridge)?;

    loop {
        // The end of the bridge is only an error of the socket.
        let mut guard = bridge.ready(Interest::READABLE | Interest::ERROR).await?;
        match guard.try_io(|bridge| bridge.get_ref().receive()) {
            Ok(Ok(Some(probe))) if probe.kind == Direction::Request => {
                bridge.get_ref().send(probe.from, Direction::Reply, probe.number, 0)?;
            }
            Ok(Err(error)) if error.kind() != ErrorKind::Interrupted => return Err(error),
            _ => {}
        }
    }
}

/// Registers the socket with tokio.
#[allow(unsafe_code, reason = "tokio has no packet sockets, and its check of other descriptors is left to the caller")]
fn watched(bridge: ProbeSocket) -> io::Result<AsyncFd<ProbeSocket>> {
    // SAFETY: a bridge has the same open socket for as long as the bridge lives.
    Ok(unsafe { AsyncFd::register(bridge) }?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_request_at_the_right_place_wakes_the_responder() {
        let mac = Mac::new([2, 0, 0, 0, 0, 1]).unwrap();
        let probe = |kind| Probe { to: mac, from: mac, kind, number: 7 };

        for offset in [0, in_tcp::HEADERS_LENGTH] {
            let (sender, socket) = Socket::pair(Domain::UNIX, Type::DGRAM, None).unwrap();
            let responder = ProbeSocket { socket, mac, offset };
            responder.accept_only_requests().unwrap();

            let other_offset = in_tcp::HEADERS_LENGTH - offset;
            for (offset, kind) in
                [(offset, Direction::Reply), (other_offset, Direction::Request), (offset, Direction::Request)]
            {
                sender.send(&[&vec![0; offset][..], &probe(kind).encode()].concat()).unwrap();
            }
            assert_eq!(responder.receive().unwrap(), Some(probe(Direction::Request)));
        }
    }

    #[test]
    fn a_probe_is_read_as_it_was_written() {
        let mac = |last| Mac::new([2, 0, 0, 0, 0, last]).unwrap();
        let probe = Probe { to: mac(1), from: mac(2), kind: Direction::Reply, number: u64::MAX - 7 };
        let frame = probe.encode();
        assert_eq!(Probe::decode(&frame), Some(probe));
        for length in 0..31 {
            assert_eq!(Probe::decode(&frame[..length]), None, "{length}");
        }
        for damaged in [14, 22] {
            let mut frame = frame;
            frame[damaged] ^= 0x40;
            assert_eq!(Probe::decode(&frame), None, "{damaged}");
        }
    }
}

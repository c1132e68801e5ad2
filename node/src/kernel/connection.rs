//! The steps of a client in the calling thread's namespace: a route, and a connection without data.

use std::io::{self, ErrorKind, Read};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, UdpSocket};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{setsockopt, sockopt};
use pontoon_proto::v1::{ProbeQuestion, ProbeResult};
use pontoon_rules::diagnosis::trace::TAG_PORTS;
use pontoon_rules::features::policy::PROBE_DSCP;
use pontoon_store::model::port::{Port, Protocol};
use socket2::{SockAddr, Socket, Type};

use super::user::User;
use super::{echo, ways};

/// Maximum time for an answer. TCP repeats its first packet after a second.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1250);
/// Time to wait for the refusal of a datagram.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(250);
/// Time to wait for the answer to a further probe, beyond the known round-trip time.
const SAMPLE_TIMEOUT: Duration = Duration::from_millis(400);
/// Longest wait in which TCP does not repeat its first packet.
const BEFORE_REPEAT: Duration = Duration::from_millis(850);
/// Longest pause between two probes, and between two checks of their sockets.
const POLL_INTERVAL: Duration = Duration::from_millis(3);

/// Number of echo requests in a call without a port.
const PINGS: usize = 3;
/// Port of the discard service (RFC 863), for a socket that sends nothing.
const DISCARD_PORT: u16 = 9;
/// Number of bits below the DSCP in the traffic class of a packet (RFC 3168).
const ECN_BITS: u32 = 2;

/// Returns the unspecified address of the same family.
fn any(like: IpAddr) -> IpAddr {
    if like.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}

/// Returns a socket for one server.
pub(crate) fn connected(to: SocketAddr, timeout: Duration) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((any(to.ip()), 0))?;
    socket.connect(to)?;
    socket.set_read_timeout(Some(timeout))?;
    Ok(socket)
}

/// Returns the source address of the route to an address: `ip route get ADDRESS`. Sends nothing.
pub(crate) fn source(to: IpAddr) -> io::Result<IpAddr> {
    Ok(connected((to, DISCARD_PORT).into(), ANSWER_TIMEOUT)?.local_addr()?.ip())
}

/// Sends the probes of a question, with sockets of `user`. The calling thread must end after its work.
///
/// # Errors
/// When the question is malformed.
pub(crate) fn probe(question: &ProbeQuestion, user: User) -> io::Result<ProbeResult> {
    let probes = Probes {
        to: question.address.parse().map_err(io::Error::other)?,
        port: question.port.parse().ok(),
        tag: u16::try_from(question.tag).ok().filter(|tag| (1..=u16::MAX - TAG_PORTS).contains(tag)),
        is_excused: question.excused,
    };
    // The call takes the first port of the tag, and each sample another port.
    let samples = question.samples.min(u32::from(TAG_PORTS) - 1) as u16;
    let is_user = user.own_new_sockets();
    let mut result = ProbeResult { user: user.uid, sent_as_root: !is_user, ..ProbeResult::default() };

    let called = if question.connects { probes.call(&mut result) } else { Ok(()) };
    let sampled = if samples > 0 { probes.sample(samples, &mut result) } else { Ok(()) };
    if let Err(error) = called.and(sampled) {
        result.error = error.kind().to_string();
        result.way = ways::to(probes.to, probes.port.map(|port| port.protocol));
    }
    Ok(result)
}

/// Destination and marks of the probes for a question.
struct Probes {
    to: IpAddr,
    /// `None`: the probes are pings.
    port: Option<Port>,
    /// First of the source ports that a trace follows. `None`: the kernel chooses the ports.
    tag: Option<u16>,
    /// True if the packets have the DSCP of probes.
    is_excused: bool,
}

impl Probes {
    /// Opens a connection, sends an empty datagram, or sends a ping.
    fn call(&self, result: &mut ProbeResult) -> io::Result<()> {
        let Some(port) = self.port else {
            result.round_trip_us = echo::round_trips_of(&self.ping_socket()?, self.to, PINGS)?.pop().map(micros);
            return Ok(());
        };

        let mut socket = self.socket(port, 0)?;
        let start = Instant::now();
        let answered = match port.protocol {
            Protocol::Tcp => socket.connect_timeout(&self.server(port), ANSWER_TIMEOUT),
            Protocol::Udp => {
                socket.set_read_timeout(Some(REFUSAL_TIMEOUT))?;
                socket.connect(&self.server(port))?;
                socket.send(&[]).and_then(|_| socket.read(&mut [0])).map(drop)
            }
        };

        match answered {
            Err(error) if matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::WouldBlock) => return Ok(()),
            answered => answered?,
        }

        result.round_trip_us = Some(micros(start.elapsed()));
        if port.protocol == Protocol::Tcp {
            result.stalls = stalls(&socket);
            result.is_reset = !result.stalls && !matches!(socket.take_error(), Ok(None));
        }
        Ok(())
    }

    /// Sends further probes, to measure the loss or to feed a trace.
    fn sample(&self, count: u16, result: &mut ProbeResult) -> io::Result<()> {
        let round_trip = Duration::from_micros(result.round_trip_us.unwrap_or_default());
        let patience = (SAMPLE_TIMEOUT + round_trip).min(BEFORE_REPEAT);

        match self.port {
            Some(port) if port.protocol == Protocol::Tcp => self.sample_handshakes(port, count, patience, result)?,
            Some(port) => {
                let sockets = (1..=count).map(|nth| self.socket(port, nth)).collect::<io::Result<Vec<_>>>()?;
                for socket in &sockets {
                    // A firewall's refusal is in the trace.
                    let _ = socket.send_to(&[], &self.server(port));
                }
                wait(&sockets, PollFlags::POLLIN, REFUSAL_TIMEOUT);
            }
            None => {
                let identifier = self.tag.unwrap_or_else(rand::random);
                result.lost = echo::unanswered(&self.ping_socket()?, self.to, identifier, count, patience)?;
                result.sent = count.into();
            }
        }
        Ok(())
    }

    /// Begins connections, and resets each one before its last step. So the server's program sees none, and neither
    /// logs them nor locks the client out.
    fn sample_handshakes(
        &self,
        port: Port,
        count: u16,
        patience: Duration,
        result: &mut ProbeResult,
    ) -> io::Result<()> {
        let mut unsent = 1..=count;
        let mut waiting = Vec::<Socket>::new();
        let mut end = Instant::now();

        loop {
            if let Some(nth) = unsent.next() {
                waiting.push(self.begin(port, nth)?);
                result.sent += 1;
                end = Instant::now() + patience;
            }

            // The clock comes first, because a busy host can hold this thread up while the answers arrive.
            let is_late = Instant::now() >= end;
            waiting.retain(|socket| {
                let is_refused = !matches!(socket.take_error(), Ok(None));
                result.refused += u32::from(is_refused);
                !is_refused && socket.peer_addr().is_err()
            });
            result.lost = waiting.len() as u32;

            if unsent.is_empty() && (waiting.is_empty() || is_late) {
                return Ok(());
            }
            wait(&waiting, PollFlags::POLLOUT, POLL_INTERVAL);
        }
    }

    /// Sends the first packet of a connection.
    fn begin(&self, port: Port, nth: u16) -> io::Result<Socket> {
        let socket = self.socket(port, nth)?;
        // The kernel then delays the last packet of the handshake, and the drop of the socket sends a reset.
        socket.set_tcp_quickack(false)?;
        socket.set_linger(Some(Duration::ZERO))?;
        socket.set_nonblocking(true)?;

        match socket.connect(&self.server(port)) {
            Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => Err(error),
            _ => Ok(socket),
        }
    }

    fn server(&self, port: Port) -> SockAddr {
        SocketAddr::new(self.to, port.number).into()
    }

    /// Opens the socket for the probe with this number.
    fn socket(&self, port: Port, nth: u16) -> io::Result<Socket> {
        let kind = if port.protocol == Protocol::Tcp { Type::STREAM } else { Type::DGRAM };
        let socket = self.marked(Socket::new(self.server(port).domain(), kind, None)?)?;

        if let Some(tag) = self.tag {
            socket.bind(&SocketAddr::new(any(self.to), tag + nth).into())?;
            // The port must be free for the next trace.
            socket.set_linger(Some(Duration::ZERO))?;
        }
        Ok(socket)
    }

    fn ping_socket(&self) -> io::Result<OwnedFd> {
        self.marked(echo::open(source(self.to)?)?)
    }

    /// Gives the packets of an excused socket the DSCP of probes.
    fn marked<S: AsFd>(&self, socket: S) -> io::Result<S> {
        let class = if self.is_excused { i32::from(PROBE_DSCP) << ECN_BITS } else { 0 };
        match self.to {
            IpAddr::V4(_) => setsockopt(&socket, sockopt::Ipv4Tos, &class)?,
            IpAddr::V6(_) => setsockopt(&socket, sockopt::Ipv6TClass, &class)?,
        }
        Ok(socket)
    }
}

/// Waits until one of the sockets has an event. The caller checks the sockets afterwards, also after an interruption.
fn wait(sockets: &[impl AsFd], event: PollFlags, timeout: Duration) {
    let mut watched: Vec<PollFd<'_>> = sockets.iter().map(|socket| PollFd::new(socket.as_fd(), event)).collect();
    let _ = poll(&mut watched, PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX));
}

fn micros(time: Duration) -> u64 {
    time.as_micros() as u64
}

/// Ends a connection. Returns true if the server's kernel neither confirms nor refuses the end.
fn stalls(socket: &Socket) -> bool {
    let end = Instant::now() + BEFORE_REPEAT;
    if socket.shutdown(Shutdown::Write).is_err() {
        return false;
    }

    loop {
        let is_late = Instant::now() >= end;
        let waits = unconfirmed(socket) > 0 && socket.peer_addr().is_ok();
        if is_late || !waits {
            return waits;
        }
        wait(&[socket], PollFlags::POLLHUP, POLL_INTERVAL);
    }
}

/// Returns the number of sent bytes without an acknowledgement. The end of a connection counts as one.
#[allow(unsafe_code, reason = "no crate in use wraps SIOCOUTQ")]
fn unconfirmed(socket: &Socket) -> libc::c_int {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the descriptor is open, and the request writes one int.
    unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    bytes
}

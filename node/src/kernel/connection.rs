//! The steps of a client in the calling thread's namespace: a route, and a connection without data.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use nix::sys::socket::{setsockopt, sockopt};
use pontoon_rules::policy::PROBE_DSCP;
use pontoon_store::model::port::Port;
use pontoon_store::model::service::Protocol;
use socket2::{Domain, Socket, Type};

use super::echo;

/// Maximum time for an answer. TCP repeats its first packet after a second.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_millis(1250);
/// Time to wait for the refusal of a datagram.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(250);

/// Returns a socket for one server.
pub(crate) fn connected(to: SocketAddr, timeout: Duration) -> io::Result<UdpSocket> {
    let any: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(to)?;
    socket.set_read_timeout(Some(timeout))?;
    Ok(socket)
}

/// Returns the source address of the route to an address: `ip route get ADDRESS`. Sends nothing.
pub(crate) fn source(to: IpAddr) -> io::Result<IpAddr> {
    Ok(connected((to, 9).into(), ANSWER_TIMEOUT)?.local_addr()?.ip())
}

/// Gives the packets of a socket the DSCP of probes.
fn marked<S: AsFd>(socket: S, to: IpAddr) -> io::Result<S> {
    let class = i32::from(PROBE_DSCP) << 2;
    match to {
        IpAddr::V4(_) => setsockopt(&socket, sockopt::Ipv4Tos, &class)?,
        IpAddr::V6(_) => setsockopt(&socket, sockopt::Ipv6TClass, &class)?,
    }
    Ok(socket)
}

/// Opens a connection, sends an empty datagram, or sends a ping. Returns the time until the answer, if one comes.
pub(crate) fn probe(to: IpAddr, port: Option<Port>) -> io::Result<Option<Duration>> {
    let Some(Port { number, protocol }) = port else {
        return Ok(echo::round_trips_of(&marked(echo::open(source(to)?)?, to)?, to, 3)?.pop());
    };
    let (server, start) = (SocketAddr::new(to, number), Instant::now());
    let answered = match protocol {
        Protocol::Tcp => marked(Socket::new(Domain::for_address(server), Type::STREAM, None)?, to)?
            .connect_timeout(&server.into(), ANSWER_TIMEOUT),
        Protocol::Udp => {
            let socket = marked(connected(server, REFUSAL_TIMEOUT)?, to)?;
            socket.send(&[]).and_then(|_| socket.recv(&mut [0])).map(drop)
        }
    };
    match answered {
        Err(error) if matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::WouldBlock) => Ok(None),
        answered => answered.map(|()| Some(start.elapsed())),
    }
}

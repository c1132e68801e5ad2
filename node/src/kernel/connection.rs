//! The steps of a client in the calling thread's namespace: a name, a route, and a connection without data.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};
use pontoon_store::model::object::Family;
use pontoon_store::model::port::Port;
use pontoon_store::model::service::Protocol;

use super::round_trips;

/// Address of the resolver in Docker's containers.
const RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
/// Maximum time for an answer. TCP repeats its first packet after a second.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1250);
/// Time to wait for the refusal of a datagram.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(250);

fn connected(to: SocketAddr, timeout: Duration) -> io::Result<UdpSocket> {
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

/// Asks a container's resolver for the addresses of a name.
pub(crate) fn resolve(name: &str, family: Family) -> io::Result<Vec<IpAddr>> {
    let name = Name::from_labels(name.split('.').map(str::as_bytes)).map_err(io::Error::other)?;
    let (socket, mut query, mut answer) =
        (connected((RESOLVER, 53).into(), ANSWER_TIMEOUT)?, Message::query(), [0; 4096]);
    query.add_query(Query::query(name, if family == Family::V4 { RecordType::A } else { RecordType::AAAA }));
    socket.send(&query.to_vec().map_err(io::Error::other)?)?;
    let length = socket.recv(&mut answer)?;
    let answer = Message::from_vec(&answer[..length]).map_err(io::Error::other)?;
    Ok(answer.answers.iter().filter_map(|record| record.data.ip_addr()).collect())
}

/// Opens a connection, sends an empty datagram, or sends a ping. Returns the time until the answer, if one comes.
pub(crate) fn probe(to: IpAddr, port: Option<Port>) -> io::Result<Option<Duration>> {
    let Some(Port { number, protocol }) = port else { return Ok(round_trips(source(to)?, to, 3)?.pop()) };
    let (to, start) = (SocketAddr::new(to, number), Instant::now());
    let answered = match protocol {
        Protocol::Tcp => TcpStream::connect_timeout(&to, ANSWER_TIMEOUT).map(drop),
        Protocol::Udp => connected(to, REFUSAL_TIMEOUT)
            .and_then(|socket| socket.send(&[]).and_then(|_| socket.recv(&mut [0])))
            .map(drop),
    };
    match answered {
        Err(error) if matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::WouldBlock) => Ok(None),
        answered => answered.map(|()| Some(start.elapsed())),
    }
}

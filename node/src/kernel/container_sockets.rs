//! The sockets of a container: `ss -tuan`.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::net::SocketAddr;

use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use netlink_packet_sock_diag::inet::nlas::Nla;
use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, InetResponse, SocketId, StateFlags};
use netlink_packet_sock_diag::{SockDiagMessage, constants as diag};
use netlink_sys::protocols::NETLINK_SOCK_DIAG;
use pontoon_rules::diagnosis::connections::{OwnSocket, SocketState};
use pontoon_store::model::object::{Family, Sandbox};
use pontoon_store::model::port::{Port, Protocol};

use super::ports::parse_address;
use super::socket::connect;
use super::{netns, sock_diag};

/// Maximum number of listeners in an answer.
const MAX_LISTENERS: usize = 64;
/// Number of sockets of one protocol and family after which the reading ends.
pub(crate) const MAX_SOCKETS: usize = 20_000;
/// Type of the message that closes a socket (linux/sock_diag.h).
const SOCK_DESTROY: u16 = 21;

/// Returns the listeners of a protocol in the calling thread's namespace, those nearest to a port first.
pub(crate) fn listeners(near: Port) -> io::Result<Vec<SocketAddr>> {
    let listening = sockets(near.protocol)?.into_iter().filter(|socket| socket.state == SocketState::Listening);
    let mut found: Vec<SocketAddr> = listening.map(|socket| socket.own).collect();

    found.sort_by_key(|address| (address.port().abs_diff(near.number), *address));
    found.dedup();
    found.truncate(MAX_LISTENERS);
    Ok(found)
}

/// Returns the listeners of TCP on `::` that take no IPv4, in the calling thread's namespace.
pub(crate) fn ipv6_only() -> Vec<SocketAddr> {
    let is_closed = |answer: &InetResponse| {
        answer.header.state == diag::TCP_LISTEN && answer.nlas.iter().any(|nla| matches!(nla, Nla::SkV6Only(true)))
    };
    let listeners = dump(Family::V6, StateFlags::LISTEN).unwrap_or_default().into_iter().filter(is_closed);

    let ids = listeners.map(|answer| answer.header.socket_id);
    ids.map(|id| SocketAddr::new(id.source_address, id.source_port)).take(MAX_LISTENERS).collect()
}

/// Returns the number of connections, or the bytes of the datagrams, that wait for the program on a port of the calling
/// thread's namespace.
pub(crate) fn unaccepted(port: Port) -> io::Result<u32> {
    let is_listener = |socket: &OwnSocket| socket.state == SocketState::Listening && socket.own.port() == port.number;
    Ok(sockets(port.protocol)?.into_iter().filter(is_listener).map(|socket| socket.queued).sum())
}

/// Returns the sockets of a container. `None`: the container has ended.
pub(crate) fn sockets_in(sandbox: &Sandbox) -> Option<Vec<OwnSocket>> {
    let both = || Ok([sockets(Protocol::Tcp)?, sockets(Protocol::Udp)?].concat());
    netns::socket_in(&netns::open_sandbox(sandbox).ok()?.file, both).ok()
}

/// Aborts the selected TCP connections of the calling thread's namespace: `ss -K`. `is_selected` gets the own address
/// and the peer. The program gets an error at once, and the peer a reset.
pub(super) fn abort(is_selected: impl Fn(SocketAddr, SocketAddr) -> bool) -> io::Result<()> {
    let netlink = connect(NETLINK_SOCK_DIAG)?;
    let open = || StateFlags::all() - StateFlags::LISTEN - StateFlags::TIME_WAIT - StateFlags::CLOSE;

    for family in [Family::V4, Family::V6] {
        for InetResponse { header, .. } in dump(family, open()).unwrap_or_default() {
            let id = header.socket_id;
            let own = SocketAddr::new(id.source_address.to_canonical(), id.source_port);
            let peer = SocketAddr::new(id.destination_address.to_canonical(), id.destination_port);
            if is_selected(own, peer) {
                netlink.send(&request(family, open(), Some(id)), 0)?;
                acknowledgement(&netlink.recv_from_full()?.0)?;
            }
        }
    }
    Ok(())
}

/// Returns the kernel's verdict on the abort of a socket. The connection may have ended meanwhile.
fn acknowledgement(datagram: &[u8]) -> io::Result<()> {
    match NetlinkMessage::<SockDiagMessage>::deserialize(datagram).map_err(io::Error::other)?.payload {
        NetlinkPayload::Error(error) if error.code.is_some_and(|code| code.get() != -libc::ENOENT) => {
            Err(error.to_io())
        }
        _ => Ok(()),
    }
}

/// Returns the sockets of a protocol in the calling thread's namespace.
fn sockets(protocol: Protocol) -> io::Result<Vec<OwnSocket>> {
    let mut found = Vec::new();

    for family in [Family::V4, Family::V6] {
        // For TCP, `/proc` takes twenty times as long, but needs no module of the kernel.
        if protocol == Protocol::Tcp
            && let Some(sockets) = tcp_from_netlink(family)
        {
            found.extend(sockets);
        } else {
            found.extend(from_proc(protocol, family)?);
        }
    }
    Ok(found)
}

/// Returns `None` for a connection that has not opened yet.
fn socket(protocol: Protocol, own: SocketAddr, peer: SocketAddr, state: u8, queued: u32) -> Option<OwnSocket> {
    let state = match state {
        diag::TCP_LISTEN => SocketState::Listening,
        diag::TCP_CLOSE if protocol == Protocol::Udp => SocketState::Listening,
        diag::TCP_ESTABLISHED | diag::TCP_CLOSE_WAIT => SocketState::Open,
        diag::TCP_FIN_WAIT1 | diag::TCP_FIN_WAIT2 | diag::TCP_TIME_WAIT | diag::TCP_CLOSING => SocketState::Closed,
        _ => return None,
    };
    Some(OwnSocket { protocol, own, peer, state, queued })
}

/// Lists the TCP sockets with sock_diag. Returns `None` after any failure.
fn tcp_from_netlink(family: Family) -> Option<Vec<OwnSocket>> {
    let convert = |InetResponse { header, .. }| {
        let own = SocketAddr::new(header.socket_id.source_address, header.socket_id.source_port);
        let peer = SocketAddr::new(header.socket_id.destination_address, header.socket_id.destination_port);
        socket(Protocol::Tcp, own, peer, header.state, header.recv_queue)
    };
    Some(dump(family, StateFlags::all())?.into_iter().filter_map(convert).collect())
}

/// Returns the kernel's answers about the TCP sockets in these states.
fn dump(family: Family, states: StateFlags) -> Option<Vec<InetResponse>> {
    let of_inet = |answer| if let SockDiagMessage::InetResponse(answer) = answer { Some(*answer) } else { None };
    Some(sock_diag::dump(&request(family, states, None), MAX_SOCKETS)?.into_iter().filter_map(of_inet).collect())
}

/// Returns the request that lists the TCP sockets of a family, or that aborts one socket.
pub(super) fn request(family: Family, states: StateFlags, aborted: Option<SocketId>) -> Vec<u8> {
    let aborts = aborted.is_some();
    let mut message = NetlinkMessage::from(SockDiagMessage::InetRequest(InetRequest {
        family: if family == Family::V4 { diag::AF_INET } else { diag::AF_INET6 },
        protocol: diag::IPPROTO_TCP,
        extensions: ExtensionFlags::empty(),
        states,
        socket_id: aborted.unwrap_or_else(SocketId::new_v4),
    }));
    message.header.flags = NLM_F_REQUEST | if aborts { NLM_F_ACK } else { NLM_F_DUMP };
    message.finalize();
    if aborts {
        message.header.message_type = SOCK_DESTROY;
    }

    let mut bytes = vec![0; message.buffer_len()];
    message.serialize(&mut bytes);
    bytes
}

fn from_proc(protocol: Protocol, family: Family) -> io::Result<Vec<OwnSocket>> {
    let suffix = if family == Family::V4 { "" } else { "6" };
    let table = match File::open(format!("/proc/thread-self/net/{protocol}{suffix}")) {
        // The kernel lacks IPv6.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        table => BufReader::new(table?),
    };

    let mut found = Vec::new();
    for line in table.lines() {
        found.extend(parse(&line?, protocol));
        if found.len() == MAX_SOCKETS {
            break;
        }
    }
    Ok(found)
}

/// Parses a line of `/proc/net/tcp` or `/proc/net/udp`. All numbers are hexadecimal.
fn parse(line: &str, protocol: Protocol) -> Option<OwnSocket> {
    let columns: Vec<&str> = line.split_whitespace().collect();
    let [_, own, peer, state, queues, ..] = columns[..] else { return None };

    let state = u8::from_str_radix(state, 16).ok()?;
    let (_, receive_queue) = queues.split_once(':')?;
    let queued = u32::from_str_radix(receive_queue, 16).ok()?;
    socket(protocol, parse_socket_address(own)?, parse_socket_address(peer)?, state, queued)
}

fn parse_socket_address(column: &str) -> Option<SocketAddr> {
    let (address, port) = column.split_once(':')?;
    Some(SocketAddr::new(parse_address(address)?, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn netlink_and_proc_have_the_same_connection() {
        for (address, family) in [("127.0.0.1:0", Family::V4), ("[::1]:0", Family::V6)] {
            let listener = TcpListener::bind(address).unwrap();
            let peer = listener.local_addr().unwrap();
            let client = TcpStream::connect(peer).unwrap();
            let own = client.local_addr().unwrap();

            for found in [tcp_from_netlink(family).unwrap(), from_proc(Protocol::Tcp, family).unwrap()] {
                assert!(found.contains(&OwnSocket {
                    protocol: Protocol::Tcp,
                    own,
                    peer,
                    state: SocketState::Open,
                    queued: 0
                }));
                assert!(found.iter().any(|of| of.own == peer && of.state == SocketState::Listening && of.queued == 1));
            }
        }
    }
}

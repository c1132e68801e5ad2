//! Holds the published ports of this host. A rule would take a port from a server in silence, so the daemon binds each
//! port first. The socket also gives a later server or `-p` its usual error.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use pontoon_rules::services::wanted_ports;
use pontoon_store::model::id::NodeId;
use pontoon_store::model::port::Port;
use pontoon_store::model::service::Protocol;
use pontoon_store::model::state::State;
use socket2::{Domain, Socket, Type};

/// Sockets of the ports that this daemon holds. The sockets never get a connection.
#[derive(Default)]
pub(super) struct Ports(BTreeMap<Port, Socket>);

impl Ports {
    /// Holds exactly the ports that select node `me`, as far as they are free. Returns true for each port that is held.
    pub(super) fn hold(&mut self, state: &State, me: NodeId) -> BTreeMap<Port, bool> {
        let (mut before, mut held) = (std::mem::take(&mut self.0), BTreeMap::new());
        for port in wanted_ports(state, me).into_values().flatten() {
            self.0.extend(before.remove(&port).or_else(|| reserve(port).ok()).map(|socket| (port, socket)));
            held.insert(port, self.0.contains_key(&port));
        }
        held
    }
}

/// Binds a port in both families, or for IPv4 on a host without IPv6.
fn reserve(port: Port) -> io::Result<Socket> {
    match bind(Ipv6Addr::UNSPECIFIED.into(), port) {
        Err(error) if error.kind() != io::ErrorKind::AddrInUse => bind(Ipv4Addr::UNSPECIFIED.into(), port),
        result => result,
    }
}

fn bind(any: IpAddr, Port { number, protocol }: Port) -> io::Result<Socket> {
    let (address, is_tcp) = (SocketAddr::new(any, number), protocol == Protocol::Tcp);
    let socket = Socket::new(Domain::for_address(address), if is_tcp { Type::STREAM } else { Type::DGRAM }, None)?;
    if any.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.set_recv_buffer_size(0)?;
    match socket.bind(&address.into()) {
        // The closed connections of a former server block the port for a minute, except for a socket with
        // SO_REUSEADDR. Only `listen` makes the kernel check such a socket against later ones; `shutdown` ends the
        // listening and keeps the port.
        Err(error) if is_tcp && error.kind() == io::ErrorKind::AddrInUse => {
            socket.set_reuse_address(true)?;
            socket.bind(&address.into())?;
            socket.listen(0)?;
            socket.set_reuse_address(false)?;
            socket.shutdown(std::net::Shutdown::Read)?;
        }
        result => result?,
    }
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_port_is_free_at_once_after_its_server_and_then_refuses_other_servers() {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = server.local_addr().unwrap();
        let port = Port { number: address.port(), protocol: Protocol::Tcp };
        assert!(reserve(port).is_err());
        let client = TcpStream::connect(address).unwrap();
        drop((server.accept().unwrap(), client, server));
        let _held = reserve(port).unwrap();
        assert_eq!(TcpListener::bind(address).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        assert_eq!(TcpStream::connect(address).unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
    }
}

//! Holds the published ports of this host. A rule would take a port from a server in silence, so the daemon binds each
//! port first. The socket also gives a later server or `-p` its usual error.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant};

use pontoon_rules::services::wanted_ports;
use pontoon_store::model::id::NodeId;
use pontoon_store::model::port::Port;
use pontoon_store::model::service::Protocol;
use pontoon_store::model::state::State;
use socket2::{Domain, Socket, Type};

/// Time for which a taken port must be free, so that its program can restart.
const RESTART_TIME: Duration = Duration::from_secs(8);
/// Time for which a taken port must be free after a start of the daemon. At a boot, its program may start later.
const BOOT_TIME: Duration = Duration::from_secs(60);

enum Hold {
    /// The socket never gets a connection.
    Held { _socket: Socket },
    /// The port belongs to another program, at least until this time.
    Taken(Instant),
}

impl Hold {
    fn renewed(self, port: Port, now: Instant) -> Self {
        let Self::Taken(until) = self else { return self };
        match reserve(port) {
            Ok(socket) if now >= until => Self::Held { _socket: socket },
            Ok(_) => self,
            Err(_) => Self::Taken(now + RESTART_TIME),
        }
    }
}

/// The ports that select this node.
#[derive(Default)]
pub(super) struct Ports(BTreeMap<Port, Hold>);

impl Ports {
    /// Holds exactly the ports that select node `me`, as far as they are free. Returns true for each port that is held.
    pub(super) fn hold(&mut self, state: &State, me: NodeId) -> BTreeMap<Port, bool> {
        let (mut before, now) = (std::mem::take(&mut self.0), Instant::now());
        for port in wanted_ports(state, me).into_values().flatten() {
            let was_taken = || state.links_on(me).any(|link| link.taken.contains(&port));
            let hold =
                before.remove(&port).unwrap_or_else(|| Hold::Taken(if was_taken() { now + BOOT_TIME } else { now }));
            self.0.insert(port, hold.renewed(port, now));
        }
        self.0.iter().map(|(port, hold)| (*port, matches!(hold, Hold::Held { .. }))).collect()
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
    fn a_server_that_restarts_keeps_its_port() {
        let (server, now) = (TcpListener::bind("127.0.0.1:0").unwrap(), Instant::now());
        let address = server.local_addr().unwrap();
        let port = Port { number: address.port(), protocol: Protocol::Tcp };
        let hold = Hold::Taken(now).renewed(port, now);
        drop(server);
        let hold = hold.renewed(port, now + RESTART_TIME / 2);
        drop(TcpListener::bind(address).unwrap());
        assert!(matches!(hold.renewed(port, now + RESTART_TIME), Hold::Held { .. }));
    }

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

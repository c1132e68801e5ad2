//! Sums up the sockets of one container.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use pontoon_model::id::EndpointId;
use pontoon_model::object::Endpoint;
use pontoon_model::port::{Port, Protocol};
use pontoon_model::state::State;
use pontoon_proto::v1::SocketCount;

use crate::containers::engine_ports::EnginePorts;

/// Lowest port that Linux gives to clients.
const EPHEMERAL: u16 = 32_768;
/// Maximum number of a container's outside clients that keep their addresses.
const MAX_OUTSIDERS: usize = 10;
/// Prefix lengths within which a client counts as a neighbour on a bridge of Docker.
const NEIGHBOUR_PREFIX_V4: u8 = 24;
const NEIGHBOUR_PREFIX_V6: u8 = 64;

/// State of a socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SocketState {
    /// The socket waits for clients.
    Listening,
    /// The socket has a connection.
    Open,
    /// The connection ends, or has ended.
    Closed,
}

/// A socket in a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OwnSocket {
    /// Protocol.
    pub protocol: Protocol,
    /// The container's end.
    pub own: SocketAddr,
    /// The other end.
    pub peer: SocketAddr,
    /// State.
    pub state: SocketState,
    /// Unread bytes, or the connections that a listener of TCP has not accepted.
    pub queued: u32,
}

/// Sockets with the same key make one sum.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    endpoint: EndpointId,
    /// True if the container is the server.
    inbound: bool,
    /// `None`: an outside client beyond the first [`MAX_OUTSIDERS`].
    peer: Option<IpAddr>,
    /// The server's port.
    port: Port,
}

/// Returns the sums for a container with these endpoints, without its other networks and its way out.
pub fn count(state: &State, endpoints: &[Endpoint], sockets: &[OwnSocket]) -> Vec<SocketCount> {
    let own_port = |socket: &OwnSocket| Port { number: socket.own.port(), protocol: socket.protocol };
    let listeners = sockets.iter().filter(|socket| socket.state == SocketState::Listening);
    let listening: BTreeSet<Port> = listeners.map(own_port).collect();
    let engine_ports: Vec<EnginePorts> = endpoints.iter().flat_map(EnginePorts::of).collect();
    let is_forwarded = |port| engine_ports.iter().any(|ports| ports.leads_to(port));
    let mut outsiders = BTreeSet::new();
    let mut sums = BTreeMap::<Key, SocketCount>::new();

    for socket in sockets {
        if socket.state == SocketState::Listening || socket.own.ip() == socket.peer.ip() {
            continue;
        }
        let own = socket.own.ip().to_canonical();
        let peer = socket.peer.ip().to_canonical();

        // A server can close its listener, and keep its connections.
        let inbound =
            listening.contains(&own_port(socket)) || socket.own.port() < EPHEMERAL && socket.peer.port() >= EPHEMERAL;
        let port =
            if inbound { own_port(socket) } else { Port { number: socket.peer.port(), protocol: socket.protocol } };

        // A client of Docker's `-p` arrives through a bridge of Docker, and counts for the first endpoint.
        let endpoint = match endpoints.iter().find(|endpoint| is_on(state, endpoint, own)) {
            None if inbound && is_forwarded(port) && !is_neighbour(own, peer) => endpoints.first(),
            endpoint => endpoint,
        };
        let Some(endpoint) = endpoint else { continue };

        let is_inside = is_on(state, endpoint, peer);
        if !is_inside && !inbound {
            continue;
        }
        if !is_inside && outsiders.len() < MAX_OUTSIDERS {
            outsiders.insert(peer);
        }

        let peer = (is_inside || outsiders.contains(&peer)).then_some(peer);
        let sum = sums.entry(Key { endpoint: endpoint.id, inbound, peer, port }).or_default();
        sum.open += u64::from(socket.state == SocketState::Open);
        sum.closed += u64::from(socket.state == SocketState::Closed);
    }

    let complete = |(Key { endpoint, inbound, peer, port }, sum)| {
        let peer = peer.map(|peer| peer.to_string()).unwrap_or_default();
        SocketCount { endpoint: endpoint.0, inbound, peer, port: port.to_string(), ..sum }
    };
    sums.into_iter().map(complete).collect()
}

/// Returns whether an address is in a subnet of an endpoint's network.
pub(super) fn is_on(state: &State, endpoint: &Endpoint, address: IpAddr) -> bool {
    let network = state.networks.get(&endpoint.network);
    network.is_some_and(|network| network.subnets.iter().any(|subnet| subnet.cidr.contains(&address)))
}

/// Returns whether a client is most likely on the same bridge of Docker, whose addresses count up from its start.
fn is_neighbour(own: IpAddr, peer: IpAddr) -> bool {
    let prefix = if own.is_ipv4() { NEIGHBOUR_PREFIX_V4 } else { NEIGHBOUR_PREFIX_V6 };
    ipnet::IpNet::new(own, prefix).is_ok_and(|subnet| subnet.contains(&peer))
}

#[cfg(test)]
mod tests {
    use super::SocketState::{Closed, Listening, Open};
    use super::*;
    use crate::fixtures::small_state;

    fn socket(own: &str, peer: &str, state: SocketState) -> OwnSocket {
        OwnSocket { protocol: Protocol::Tcp, own: own.parse().unwrap(), peer: peer.parse().unwrap(), state, queued: 0 }
    }

    /// Returns the sums of a container in 10.0.1.0/24 that has `-p 8080:80`, and a listener on port 50000.
    fn sums(sockets: &[OwnSocket]) -> Vec<SocketCount> {
        let state = small_state();
        let ports = vec!["0.0.0.0:8080->80/tcp".into()];
        let endpoint = Endpoint { ports, ..state.endpoints[&EndpointId(11)].clone() };

        count(&state, &[endpoint], &[sockets, &[socket("10.0.1.13:50000", "0.0.0.0:0", Listening)]].concat())
    }

    #[test]
    fn a_socket_counts_on_the_network_or_behind_a_published_port() {
        for (own, peer, expected) in [
            ("10.0.1.13:50000", "10.0.1.9:700", "from 10.0.1.9 50000/tcp"),
            ("[::ffff:10.0.1.13]:80", "[::ffff:10.0.1.9]:40000", "from 10.0.1.9 80/tcp"),
            // Without a listener, the ports tell the server from the client.
            ("10.0.1.13:32767", "10.0.1.9:32768", "from 10.0.1.9 32767/tcp"),
            ("10.0.1.13:32768", "10.0.1.9:32768", "to 10.0.1.9 32768/tcp"),
            ("10.0.1.13:700", "10.0.1.9:2049", "to 10.0.1.9 2049/tcp"),
            ("10.0.1.13:40000", "10.0.1.13:80", ""),
            ("10.0.1.13:40000", "203.0.113.1:80", ""),
            // These sockets are on a bridge of Docker.
            ("172.18.0.2:80", "203.0.113.1:40000", "from 203.0.113.1 80/tcp"),
            ("172.18.0.2:81", "203.0.113.1:40000", ""),
            ("172.18.0.2:80", "172.18.0.3:40000", ""),
        ] {
            let line =
                |sum: &SocketCount| format!("{} {} {}", if sum.inbound { "from" } else { "to" }, sum.peer, sum.port);
            assert_eq!(String::from_iter(sums(&[socket(own, peer, Open)]).iter().map(line)), expected, "{own} {peer}");
        }
    }

    #[test]
    fn only_the_first_ten_outside_clients_keep_their_addresses() {
        let outsider = |host| socket("10.0.1.13:80", &format!("203.0.113.{host}:40000"), Open);
        let mut sockets =
            Vec::from([Open, Closed, Closed].map(|state| socket("10.0.1.13:80", "10.0.1.9:40000", state)));
        sockets.extend((1..=13).map(outsider));
        let sum = |peer: &str, open, closed| SocketCount {
            endpoint: 11,
            inbound: true,
            peer: peer.into(),
            port: "80/tcp".into(),
            open,
            closed,
        };

        let found = sums(&sockets);

        assert_eq!(found[..3], [sum("", 3, 0), sum("10.0.1.9", 1, 2), sum("203.0.113.1", 1, 0)]);
        assert_eq!(found[11..], [sum("203.0.113.10", 1, 0)]);
    }
}

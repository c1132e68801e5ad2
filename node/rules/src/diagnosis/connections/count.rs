//! Sums up the sockets of one container.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use pontoon_model::id::EndpointId;
use pontoon_model::object::Endpoint;
use pontoon_model::port::{Port, PortMapping};
use pontoon_model::service::Protocol;
use pontoon_model::state::State;
use pontoon_proto::v1::SocketCount;

/// Lowest port that Linux gives to clients.
const EPHEMERAL: u16 = 32_768;
/// Maximum number of a container's outside clients that keep their addresses.
const MAX_OUTSIDERS: usize = 10;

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

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    endpoint: EndpointId,
    inbound: bool,
    peer: Option<IpAddr>,
    port: Port,
}

/// Returns the sums for a container with these endpoints, without its other networks and its way out.
pub fn count(state: &State, endpoints: &[Endpoint], sockets: &[OwnSocket]) -> Vec<SocketCount> {
    let own_port = |socket: &OwnSocket| Port { number: socket.own.port(), protocol: socket.protocol };
    let listening: BTreeSet<Port> =
        sockets.iter().filter(|of| of.state == SocketState::Listening).map(own_port).collect();
    let of_docker = docker_targets(endpoints);
    let mut outsiders = BTreeSet::new();
    let mut sums = BTreeMap::<Key, SocketCount>::new();

    for socket in sockets.iter().filter(|of| of.state != SocketState::Listening && of.own.ip() != of.peer.ip()) {
        let [own, peer] = [socket.own, socket.peer].map(|end| end.ip().to_canonical());
        // A server can close its listener, and keep its connections.
        let inbound =
            listening.contains(&own_port(socket)) || socket.own.port() < EPHEMERAL && socket.peer.port() >= EPHEMERAL;
        let port =
            if inbound { own_port(socket) } else { Port { number: socket.peer.port(), protocol: socket.protocol } };

        let through_docker =
            || endpoints.first().filter(|_| inbound && of_docker.contains(&port) && !is_neighbour(own, peer));
        let Some(endpoint) = endpoints.iter().find(|of| is_on(state, of, own)).or_else(through_docker) else {
            continue;
        };
        let is_inside = is_on(state, endpoint, peer);
        if !is_inside && !inbound {
            continue;
        }
        if !is_inside && outsiders.len() < MAX_OUTSIDERS {
            outsiders.insert(peer);
        }

        let peer = Some(peer).filter(|peer| is_inside || outsiders.contains(peer));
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

pub(super) fn is_on(state: &State, endpoint: &Endpoint, address: IpAddr) -> bool {
    state
        .networks
        .get(&endpoint.network)
        .is_some_and(|of| of.subnets.iter().any(|subnet| subnet.cidr.contains(&address)))
}

/// Returns the container's ports behind Docker's `-p`. The texts are like `0.0.0.0:80-81->80-81/tcp`.
fn docker_targets(endpoints: &[Endpoint]) -> BTreeSet<Port> {
    let texts = endpoints.iter().flat_map(|endpoint| &endpoint.ports);
    let mappings: Vec<PortMapping> = texts.filter_map(|text| text.replace("->", ":").parse().ok()).collect();

    mappings.iter().flat_map(PortMapping::pairs).map(|(port, number)| Port { number, ..port }).collect()
}

/// Returns whether a client is most likely on the same bridge of Docker, whose addresses count up from its start.
fn is_neighbour(own: IpAddr, peer: IpAddr) -> bool {
    ipnet::IpNet::new(own, if own.is_ipv4() { 24 } else { 64 }).is_ok_and(|subnet| subnet.contains(&peer))
}

//! Checks names with UDP. A datagram needs no answer, so it can reach a wrong server that no connection would reach.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::time::Duration;

use anyhow::Result;
use pontoon_tests::elapse;
use rand::seq::IndexedRandom;

use crate::app::{self, DECLARATIONS};
use crate::record::{Kind, Record};
use crate::servers::{Hosts, Server};

/// Port for the datagrams of the first host. Each host has its own port.
const FIRST_PORT: u16 = 7100;
/// Time in which the datagrams arrive.
const TRANSIT: Duration = Duration::from_millis(50);

/// A datagram to a name.
struct Sent {
    name: &'static str,
    /// Compose service that may receive the datagram.
    service: &'static str,
    address: IpAddr,
    /// Content. A datagram of an earlier check can have waited for a neighbour.
    number: u64,
}

/// Sends a datagram from a container of a host to each name. Only a server with the name may receive the datagram.
pub(crate) fn check(hosts: &Hosts, host: usize, record: &Record) {
    let port = FIRST_PORT + host as u16;
    let servers = (0..hosts.count()).flat_map(|host| hosts.servers(host));
    let listeners: Vec<_> = servers.filter_map(|server| Some((open(&server, port).ok()?, server))).collect();

    let clients = hosts.servers(host);
    let Some(client) = clients.choose(&mut rand::rng()) else { return };
    let sent = send_to_all(client, hosts.count(), port).unwrap_or_default();
    elapse(TRANSIT);

    for (socket, server) in listeners {
        let mut content = [0; 8];
        while socket.recv(&mut content).is_ok() {
            let known = sent.iter().find(|sent| sent.number == u64::from_be_bytes(content));
            let Some(Sent { name, service, address, .. }) = known else { continue };

            // The server ran before the query, so its address cannot have changed hands since.
            if app::service_of(&server.container) == *service {
                record.pass(Kind::StrayDatagram);
            } else {
                let text = format!("a datagram from h{} to {name} at {address} reaches {}", host + 1, server.container);
                record.fail(Kind::StrayDatagram, text);
            }
        }
    }
}

fn send_to_all(client: &Server, hosts: usize, port: u16) -> Result<Vec<Sent>> {
    let socket = open(client, 0)?;
    let of_containers = app::names(hosts).into_iter().map(|name| (name, name));
    let of_services = DECLARATIONS.map(|declared| (declared.name, declared.backends));

    let mut sent = Vec::new();
    for (name, service) in of_containers.chain(of_services) {
        for address in client.resolve(name).unwrap_or_default() {
            let number: u64 = rand::random();
            if socket.send_to(&number.to_be_bytes(), (address, port)).is_ok() {
                sent.push(Sent { name, service, address, number });
            }
        }
    }
    Ok(sent)
}

fn open(server: &Server, port: u16) -> Result<UdpSocket> {
    let socket = server.netns().enter(|| Ok(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port))?))?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

//! One client with one source port towards several hosts, as the kernel of a load balancer chooses its ports.

use std::net::{SocketAddr, UdpSocket};

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::Cluster;
use pontoon_tests::{time_limit, wait_for};
use socket2::{Domain, Socket, Type};

use super::oracle::backends::udp_client;
use super::traffic::{Flow, Protocol, Target};
use super::{Member, OUTSIDER, SOON, from_outside};

/// Checks that flows from one port to all hosts stay apart at the port's only backend.
pub(super) fn one_port_reaches_all(cluster: &Cluster, port: u16) -> Result<()> {
    for source in OUTSIDER {
        for protocol in [Protocol::Tcp, Protocol::Udp] {
            let mut from = SocketAddr::new(source, 0);
            let mut flows = Vec::new();

            for host in cluster.hosts() {
                let to = SocketAddr::new(host.address_of(source.is_ipv6()), port);
                flows.push(cluster.outside().enter(|| open(protocol, &mut from, to)).context(to)?);
                for flow in &flows {
                    ensure!(flow.ask()?.client == source);
                }
            }
        }
    }
    Ok(())
}

/// Connects from an address, and sets its port if that is 0.
fn open(protocol: Protocol, from: &mut SocketAddr, to: SocketAddr) -> Result<Flow> {
    let is_tcp = matches!(protocol, Protocol::Tcp);
    let socket = Socket::new(Domain::for_address(to), if is_tcp { Type::STREAM } else { Type::DGRAM }, None)?;
    socket.set_reuse_address(true)?;
    socket.bind(&(*from).into())?;
    *from = socket.local_addr()?.as_socket().context("no address")?;

    socket.connect_timeout(&to.into(), time_limit(SOON / 3))?;
    socket.set_read_timeout(Some(time_limit(SOON / 3)))?;
    Ok(if is_tcp { Flow::Tcp(socket.into()) } else { Flow::Udp(socket.into()) })
}

/// Uses the rules for zones, for loopback and for connected sockets. `backend` is `w1`, the only one of the service `cart`.
pub(super) fn one_backend_tells_the_hosts_apart(cluster: &Cluster, backend: &Member) -> Result<()> {
    cluster.cli(0).run("publish add cart 444:8080 444-445:8080-8081/udp 127.0.0.1:444:8080")?;
    for host in 0..cluster.hosts().len() {
        wait_for("the port", SOON, || from_outside(cluster, host, 444).answers())?;
    }
    one_port_reaches_all(cluster, 444)?;
    Target::new(&cluster.hosts()[0].netns, &[[127, 0, 0, 1].into()], 444).only(Protocol::Tcp).answers()?;

    let server = backend.netns.enter(|| Ok(UdpSocket::bind("0.0.0.0:8081")?))?;
    let client = cluster.outside().enter(|| udp_client((cluster.hosts()[0].address, 445).into()))?;
    server.set_read_timeout(Some(time_limit(SOON)))?;
    for datagram in ["first", "second"] {
        client.send(datagram.as_bytes())?;
        server.connect(server.recv_from(&mut [0; 8]).context(datagram)?.1)?;
    }
    Ok(())
}

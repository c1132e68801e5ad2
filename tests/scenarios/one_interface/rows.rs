//! These checks pass on a bridge, and need the option on a network of Pontoon. No check has a second try.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, Netns, OUTSIDE, OUTSIDE6};
use pontoon_tests::refusal::fails_as;
use pontoon_tests::{time_limit, wait_for};
use serde_json::Value;
use socket2::{Domain, Socket, Type};

use crate::services::items;

/// Timeout for one connection or datagram.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Sizes of datagrams: a small one, one that fills a frame of the gateway bridge, and one in fragments.
const DATAGRAMS: [usize; 3] = [1, 1472, 9000];

/// A container with a published port at which nothing listens.
pub(crate) struct Subject {
    pub(crate) container: Netns,
    pub(crate) host: Netns,
    lan: Netns,
    outside: Netns,
    /// The published port, at the host's address.
    pub(crate) public: SocketAddr,
    /// The container's port behind it.
    target: u16,
}

/// A container's settings in one family.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Identity {
    pub(crate) address: IpAddr,
    pub(crate) gateway: IpAddr,
}

impl Subject {
    pub(crate) fn new(cluster: &Cluster, host: usize, container: Netns, [port, target]: [u16; 2]) -> Self {
        let host = &cluster.hosts()[host];
        Self {
            container,
            host: host.netns.clone(),
            lan: cluster.router().clone(),
            outside: cluster.outside().clone(),
            public: (host.address, port).into(),
            target,
        }
    }

    /// Checks all demands of IPv4.
    pub(crate) fn is_as_on_a_bridge(&self) -> Result<Identity> {
        let own = self.has_one_address(false)?;

        self.uses_eth0_alone().context("a socket at eth0")?;
        self.sees_the_host_at_the_gateway(own).context("the host's call of the published port")?;
        self.is_a_neighbour_of_the_host(own)?;
        self.calls_out_from(own.address).context("a socket at the own address")?;
        Ok(own)
    }

    /// Checks the demands of IPv6 that need no port.
    pub(crate) fn has_ipv6_as_on_a_bridge(&self) -> Result<()> {
        let own = self.has_one_address(true)?;

        self.is_a_neighbour_of_the_host(own)?;
        self.calls_out_from(own.address).context("a socket at the own address of IPv6")?;
        self.exchanges_datagrams(OUTSIDE6.into())
    }

    /// Checks that the container has one address in a family, which is on `eth0` with the default route.
    pub(crate) fn has_one_address(&self, v6: bool) -> Result<Identity> {
        let show = |what: &str| -> Result<Value> {
            let line = format!("ip -json -{} {what}", if v6 { 6 } else { 4 });
            Ok(serde_json::from_str(&self.container.run("sh", &["-c", &line])?)?)
        };

        let links = show("address show scope global")?;
        let addresses =
            items(&links).flat_map(|link| items(&link["addr_info"])).filter_map(|own| own["local"].as_str());
        let [address] = Vec::from_iter(addresses)[..] else { anyhow::bail!("not one address: {links}") };

        let routes = show("route show default")?;
        ensure!(items(&routes).count() == 1 && routes[0]["dev"] == "eth0", "no default route on eth0: {routes}");
        Ok(Identity { address: address.parse()?, gateway: routes[0]["gateway"].as_str().unwrap_or_default().parse()? })
    }

    /// A server for `eth0` alone gets the published port, and a client that must use `eth0` reaches the outside.
    fn uses_eth0_alone(&self) -> Result<()> {
        let at_eth0 = |port| -> Result<Socket> {
            let socket = self.container.enter(|| Ok(Socket::new(Domain::IPV4, Type::STREAM, None)?))?;
            socket.set_reuse_address(true)?;
            socket.bind_device(Some(b"eth0"))?;
            socket.bind(&SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)).into())?;
            Ok(socket)
        };

        let server = at_eth0(self.target)?;
        server.listen(1)?;
        converse(&connect(&self.lan, self.public)?, &server.into())?;

        let far = listen(&self.outside, (OUTSIDE, 0).into())?;
        let client = at_eth0(0)?;
        client.connect_timeout(&far.local_addr()?.into(), time_limit(TIMEOUT))?;
        converse(&client.into(), &far).map(drop)
    }

    fn sees_the_host_at_the_gateway(&self, own: Identity) -> Result<()> {
        let server = listen(&self.container, (Ipv4Addr::UNSPECIFIED, self.target).into())?;
        let caller = converse(&connect(&self.host, (Ipv4Addr::LOCALHOST, self.public.port()).into())?, &server)?;

        ensure!(caller == own.gateway, "the call comes from {caller}, and the gateway is {}", own.gateway);
        Ok(())
    }

    /// The host reaches the container's address, and the container reaches the host at the gateway.
    pub(crate) fn is_a_neighbour_of_the_host(&self, own: Identity) -> Result<()> {
        let server = listen(&self.container, (own.address, 0).into())?;
        let call = connect(&self.host, server.local_addr()?).context("the host's call of the own address")?;
        let caller = converse(&call, &server)?;
        ensure!(caller == own.gateway, "the host calls from {caller}, and the gateway is {}", own.gateway);

        self.reaches_the_host(own).context("a call of the gateway")
    }

    pub(crate) fn reaches_the_host(&self, Identity { gateway, .. }: Identity) -> Result<()> {
        let wildcard = listen(&self.host, (any(gateway), 0).into())?;
        converse(&connect(&self.container, (gateway, wildcard.local_addr()?.port()).into())?, &wildcard)?;
        if gateway.is_ipv6() {
            return Ok(());
        }

        let bound = listen(&self.host, (gateway, 0).into())?;
        converse(&connect(&self.container, bound.local_addr()?)?, &bound)?;

        let server = datagram_socket(&self.host, gateway)?;
        exchange(&self.container, (gateway, server.local_addr()?.port()).into(), &server, 1).map(drop)
    }

    pub(crate) fn calls_out_from(&self, own: IpAddr) -> Result<()> {
        let far = listen(&self.outside, (outside(own), 0).into())?;
        let client =
            self.container.enter(|| Ok(Socket::new(Domain::for_address((own, 0).into()), Type::STREAM, None)?))?;

        client.bind(&SocketAddr::from((own, 0)).into())?;
        client.connect_timeout(&far.local_addr()?.into(), time_limit(TIMEOUT))?;
        converse(&client.into(), &far).map(drop)
    }

    /// Checks that the LAN reaches a server at the wildcard through the published port.
    pub(crate) fn serves_its_port(&self) -> Result<()> {
        let server = listen(&self.container, (Ipv4Addr::UNSPECIFIED, self.target).into())?;
        converse(&connect(&self.lan, self.public)?, &server).map(drop)
    }

    /// Exchanges datagrams of all sizes with a far server. A closed port must be reported, which needs the right quote.
    pub(crate) fn exchanges_datagrams(&self, far: IpAddr) -> Result<()> {
        let server = self.outside.enter(|| Ok(UdpSocket::bind((far, 0))?))?;
        let address = server.local_addr()?;
        for size in DATAGRAMS {
            exchange(&self.container, address, &server, size).with_context(|| format!("{size} bytes to {far}"))?;
        }

        drop(server);
        is_refused(&self.container, address).context("a closed port outside")
    }

    /// Exchanges datagrams of all sizes through the published port, and then calls the closed port.
    pub(crate) fn serves_datagrams(&self) -> Result<()> {
        let server = self.container.enter(|| Ok(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, self.target))?))?;
        for size in DATAGRAMS {
            exchange(&self.lan, self.public, &server, size).with_context(|| format!("{size} bytes to the port"))?;
        }

        drop(server);
        is_refused(&self.lan, self.public).context("the closed port")
    }

    /// Checks that each sender of a packet beyond the container's MTU learns that MTU.
    pub(crate) fn tells_its_mtu(&self) -> Result<()> {
        let learns = |sender: &Netns, socket: &UdpSocket, to: SocketAddr| {
            socket.send_to(&[7; 1450], to)?;
            wait_for(&format!("the MTU towards {to}"), TIMEOUT, || {
                ensure!(sender.run("ip", &["route", "get", &to.ip().to_string()])?.contains("mtu"));
                Ok(())
            })
        };
        learns(&self.lan, &datagram_socket(&self.lan, self.public.ip())?, self.public)?;

        for far in [IpAddr::from(OUTSIDE), OUTSIDE6.into()] {
            let server = self.outside.enter(|| Ok(UdpSocket::bind((far, 0))?))?;
            server.set_read_timeout(Some(time_limit(TIMEOUT)))?;
            datagram_socket(&self.container, far)?.send_to(b"?", server.local_addr()?)?;
            learns(&self.outside, &server, server.recv_from(&mut [0])?.1)?;
        }
        Ok(())
    }
}

fn any(like: IpAddr) -> IpAddr {
    if like.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}

fn outside(like: IpAddr) -> IpAddr {
    if like.is_ipv4() { OUTSIDE.into() } else { OUTSIDE6.into() }
}

pub(crate) fn listen(netns: &Netns, address: SocketAddr) -> Result<TcpListener> {
    netns.enter(|| TcpListener::bind(address).with_context(|| format!("cannot bind {address}")))
}

pub(crate) fn connect(from: &Netns, to: SocketAddr) -> Result<TcpStream> {
    from.enter(|| TcpStream::connect_timeout(&to, time_limit(TIMEOUT)).with_context(|| format!("cannot call {to}")))
}

/// Accepts a connection, and sends a byte through it. Returns the client's address, as the server sees it.
pub(crate) fn converse(mut client: &TcpStream, server: &TcpListener) -> Result<IpAddr> {
    socket2::SockRef::from(server).set_read_timeout(Some(time_limit(TIMEOUT)))?;
    let (mut called, peer) = server.accept().context("the server gets no connection")?;

    called.write_all(b"!")?;
    client.set_read_timeout(Some(time_limit(TIMEOUT)))?;
    client.read_exact(&mut [0])?;
    Ok(peer.ip().to_canonical())
}

/// Returns a socket at the wildcard of an address's family.
fn datagram_socket(netns: &Netns, like: IpAddr) -> Result<UdpSocket> {
    let socket = netns.enter(|| Ok(UdpSocket::bind((any(like), 0))?))?;
    socket.set_read_timeout(Some(time_limit(TIMEOUT)))?;
    Ok(socket)
}

/// Sends a datagram, and gets its echo from the called address. Returns the client's address, as the server sees it.
fn exchange(from: &Netns, to: SocketAddr, server: &UdpSocket, size: usize) -> Result<IpAddr> {
    let client = datagram_socket(from, to.ip())?;
    client.connect(to)?;
    client.send(&vec![7; size])?;

    let mut buffer = vec![0; size + 1];
    server.set_read_timeout(Some(time_limit(TIMEOUT)))?;
    let (length, peer) = server.recv_from(&mut buffer).context("no datagram")?;
    server.send_to(&buffer[..length], peer).with_context(|| format!("cannot answer {peer}"))?;

    ensure!(client.recv(&mut buffer).context("no echo")? == size, "the echo has another size");
    Ok(peer.ip())
}

fn is_refused(from: &Netns, to: SocketAddr) -> Result<()> {
    let client = datagram_socket(from, to.ip())?;
    client.connect(to)?;
    client.send(b"?")?;

    fails_as(client.recv(&mut [0]).map_err(Into::into), &[ErrorKind::ConnectionRefused])
}

/// Returns the address from which a server gets the datagrams of a client.
pub(crate) fn source_seen_by(client: &Netns, server: &Netns, address: IpAddr) -> Result<IpAddr> {
    let socket = server.enter(|| Ok(UdpSocket::bind((address, 0))?))?;
    exchange(client, socket.local_addr()?, &socket, 1)
}

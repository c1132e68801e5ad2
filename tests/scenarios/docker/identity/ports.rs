//! Ports of `docker run -p`, and the addresses that a server can bind.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, IMAGE, Netns, OUTSIDE};
use pontoon_tests::refusal::fails_as;
use pontoon_tests::wait_for;

use crate::docker::{SOON, run_on};
use crate::services::shows;
use crate::why::blames;

/// Port of the host, for TCP and UDP.
const PUBLISHED: u16 = 8004;
/// Port of the container behind [`PUBLISHED`].
const TARGET: u16 = 3000;
const REFUSED: &[ErrorKind] = &[ErrorKind::ConnectionRefused];

/// The container `web` on two normal networks and on an internal network.
struct Server {
    netns: Netns,
    front: IpAddr,
    second: IpAddr,
    inner: IpAddr,
    /// Address on `docker_gwbridge`.
    gateway: IpAddr,
}

/// A client, and the address that the client calls.
struct Client {
    netns: Netns,
    to: SocketAddr,
}

pub(super) fn on_each_host(cluster: &mut Cluster) -> Result<()> {
    for network in ["front", "second --subnet 172.16.0.0/24", "inner --internal"] {
        cluster.cli(0).run(&format!("network create {network} --wait"))?;
    }

    for host in 0..cluster.hosts().len() {
        let server = start(cluster, host)?;
        let public = SocketAddr::from((cluster.hosts()[host].address, PUBLISHED));
        let lan = Client { netns: cluster.router().clone(), to: public };

        an_early_client_gets_through(cluster, host, &server, &lan)?;
        each_binding_sees_the_same_clients(cluster, host, &server, public)?;
        other_addresses_and_ports_stay_closed(cluster, host, &server, &lan)?;
        calls_the_outside(cluster, &server, server.front).context("a socket at the own address")?;
        a_rule_for_all_interfaces_lets_a_vpn_out(cluster, &server)?;

        // Docker 28 writes another form of the address into `/etc/hosts`, and the manual gives this name instead.
        let pinged = cluster.engine(host).docker_args(&["exec", "web", "sh", "-c", "ping -c 1 $(hostname).front"])?;
        ensure!(pinged.contains(&format!("({})", server.front)), "{pinged}");
    }

    the_host_has_a_name_in_place_of_the_gateway_address(cluster)?;
    why_knows_the_port(cluster)?;
    the_rules_survive_the_daemon(cluster)
}

/// Starts `web`, whose own server listens at the container's host name on port 80.
fn start(cluster: &Cluster, host: usize) -> Result<Server> {
    let engine = cluster.engine(host);
    let ports = format!("-p 8080:80 -p 127.0.0.1:8081:80 -p {PUBLISHED}:{TARGET} -p {PUBLISHED}:{TARGET}/udp");
    let run = format!("run -d --net front --name web {ports} {IMAGE} sh -c");
    let program = "exec httpd -f -h /etc -p $(hostname -i):80";
    engine.docker_args(&Vec::from_iter(run.split(' ').chain([program])))?;
    for network in ["inner", "second"] {
        engine.docker(&format!("network connect {network} web"))?;
    }

    let inspected = engine.get("/containers/web/json")?;
    let on = |network: &str| -> Result<IpAddr> {
        Ok(inspected["NetworkSettings"]["Networks"][network]["IPAddress"].as_str().context("no address")?.parse()?)
    };
    let netns = engine.netns("web")?;
    let gateway = source_towards(&netns, OUTSIDE.into())?;

    Ok(Server { netns, front: on("front")?, second: on("second")?, inner: on("inner")?, gateway })
}

/// Returns the address that a namespace uses for a destination.
pub(super) fn source_towards(netns: &Netns, to: IpAddr) -> Result<IpAddr> {
    netns.enter(|| {
        let socket = UdpSocket::bind("0.0.0.0:0")?;
        socket.connect((to, 9))?;
        Ok(socket.local_addr()?.ip())
    })
}

impl Server {
    fn udp_socket(&self, address: IpAddr) -> Result<UdpSocket> {
        let socket = self.netns.enter(|| Ok(UdpSocket::bind((address, TARGET))?))?;
        socket.set_read_timeout(Some(SOON))?;
        Ok(socket)
    }

    /// Serves one request over TCP and one over UDP. Returns the client's address for both.
    fn serve(&self, address: IpAddr, client: &Client) -> Result<[IpAddr; 2]> {
        let listener = self.netns.enter(|| Ok(TcpListener::bind((address, TARGET))?))?;
        listener.set_nonblocking(true)?;

        let mut calling = client.connect()?;
        let (mut called, peer) = wait_for("the connection", SOON, || Ok(listener.accept()?))?;
        called.write_all(b"!")?;
        calling.read_exact(&mut [0])?;

        let sender = exchange(&client.udp_socket()?, &self.udp_socket(address)?)?;
        Ok([peer.ip().to_canonical(), sender])
    }
}

impl Client {
    fn connect(&self) -> Result<TcpStream> {
        let stream = self.netns.enter(|| Ok(TcpStream::connect_timeout(&self.to, SOON)?))?;
        stream.set_read_timeout(Some(SOON))?;
        Ok(stream)
    }

    /// Returns a socket that takes answers only from the called address.
    fn udp_socket(&self) -> Result<UdpSocket> {
        // The kernel could choose the port of an earlier socket, whose flow still leads to the server's earlier address.
        static NEXT_PORT: AtomicU16 = AtomicU16::new(20_000);
        let port = NEXT_PORT.fetch_add(1, Ordering::Relaxed);

        let socket = self.netns.enter(|| Ok(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port))?))?;
        socket.connect(self.to)?;
        socket.set_read_timeout(Some(SOON))?;
        Ok(socket)
    }
}

/// Sends a datagram and its answer. Returns the client's address, as the server sees it.
fn exchange(client: &UdpSocket, server: &UdpSocket) -> Result<IpAddr> {
    client.send(b"?")?;
    let (_, peer) = server.recv_from(&mut [0]).context("no datagram")?;

    server.send_to(b"!", peer)?;
    client.recv(&mut [0]).context("no answer")?;
    Ok(peer.ip().to_canonical())
}

fn is_refused(client: &UdpSocket) -> Result<()> {
    client.send(b"?")?;
    fails_as(client.recv(&mut [0]).map_err(Into::into), REFUSED)
}

/// A client that keeps its port, as a VPN or a metrics agent does, sends before the server has its socket.
fn an_early_client_gets_through(cluster: &Cluster, host: usize, server: &Server, lan: &Client) -> Result<()> {
    let url = format!("http://{}:8080/hostname", cluster.hosts()[host].address);
    wait_for("the server at its own name", SOON, || cluster.engine(host).exec("web", &format!("wget -qO- {url}")))?;
    wait_for("the rules for all networks", SOON, || {
        let rules = server.netns.ruleset()?;
        ensure!(rules.contains(&server.second.to_string()) && rules.matches("\"eth").count() == 3, "{rules}");
        Ok(())
    })?;

    for address in [server.front, Ipv4Addr::UNSPECIFIED.into()] {
        let client = lan.udp_socket()?;
        is_refused(&client)?;
        exchange(&client, &server.udp_socket(address)?).with_context(|| format!("a late server at {address}"))?;
    }
    Ok(())
}

fn each_binding_sees_the_same_clients(cluster: &Cluster, host: usize, server: &Server, to: SocketAddr) -> Result<()> {
    run_on(cluster, host, "front", "neighbour", "")?;
    run_on(cluster, host, "bridge", "stranger", "")?;

    // Docker's proxy serves the host's containers. Before version 28, it answers UDP only from the client's gateway.
    let container = |name: &str| -> Result<Client> {
        let netns = cluster.engine(host).netns(name)?;
        let gateway = source_towards(&cluster.hosts()[host].netns, source_towards(&netns, OUTSIDE.into())?)?;
        Ok(Client { netns, to: (gateway, PUBLISHED).into() })
    };

    let clients = [
        Client { netns: cluster.router().clone(), to },
        Client { netns: cluster.hosts()[host].netns.clone(), to },
        Client { netns: cluster.hosts()[host].netns.clone(), to: (Ipv4Addr::LOCALHOST, PUBLISHED).into() },
        container("neighbour")?,
        container("stranger")?,
    ];
    let IpAddr::V4(front) = server.front else { unreachable!("the network has IPv4") };

    for client in &clients {
        let case = |address| format!("{} calls {}, and the server binds {address}", client.netns.name(), client.to);
        let wildcard = Ipv4Addr::UNSPECIFIED.into();
        let expected = server.serve(wildcard, client).with_context(|| case(wildcard))?;

        for address in [server.gateway, server.front, server.second, front.to_ipv6_mapped().into()] {
            let seen = server.serve(address, client).with_context(|| case(address))?;
            ensure!(seen == expected, "{}: {seen:?} instead of {expected:?}", case(address));
        }
    }
    Ok(())
}

fn other_addresses_and_ports_stay_closed(cluster: &Cluster, host: usize, server: &Server, lan: &Client) -> Result<()> {
    let on_inner = server.netns.enter(|| Ok(TcpListener::bind((server.inner, TARGET))?))?;
    let datagrams = server.udp_socket(server.inner)?;
    fails_as(lan.connect(), REFUSED)?;
    is_refused(&lan.udp_socket()?)?;
    drop((on_inner, datagrams));

    let _unpublished = server.netns.enter(|| Ok(TcpListener::bind((server.front, TARGET + 1))?))?;
    let from_host = Client { netns: cluster.hosts()[host].netns.clone(), to: (server.gateway, TARGET + 1).into() };
    fails_as(from_host.connect(), REFUSED)?;

    // A neighbour on one network does not reach the server at the address of another network.
    let _on_second = server.netns.enter(|| Ok(TcpListener::bind((server.second, TARGET))?))?;
    let neighbour = Client { netns: cluster.engine(host).netns("neighbour")?, to: (server.front, TARGET).into() };
    fails_as(neighbour.connect(), REFUSED)
}

fn calls_the_outside(cluster: &Cluster, server: &Server, source: IpAddr) -> Result<()> {
    let outside = cluster.outside().enter(|| Ok(UdpSocket::bind((OUTSIDE, 0))?))?;
    outside.set_read_timeout(Some(Duration::from_secs(5)))?;

    let own = server.udp_socket(source)?;
    own.connect(outside.local_addr()?)?;
    exchange(&own, &outside).map(drop)
}

/// A VPN server masquerades the addresses of its clients. The manual's pattern also covers the gateway's interface.
fn a_rule_for_all_interfaces_lets_a_vpn_out(cluster: &Cluster, server: &Server) -> Result<()> {
    let client = IpAddr::from([10, 13, 13, 2]);
    let chain = r#"chain out { type nat hook postrouting priority 100; oifname "eth*" masquerade; }"#;
    server.netns.ip(&format!("address add {client}/32 dev lo"))?;
    server.netns.run("nft", &[&format!("table ip vpn {{ {chain}; }}")])?;

    calls_the_outside(cluster, server, client)?;
    server.netns.run("nft", &["delete table ip vpn"]).map(drop)
}

fn the_host_has_a_name_in_place_of_the_gateway_address(cluster: &Cluster) -> Result<()> {
    let step = blames(cluster, 2, "web@h3 172.16.0.1:80", ("failure name", "gateway address of network second"))?;
    ensure!(step["cure"].to_string().contains("--add-host NAME:host-gateway"), "{step}");

    let _server = cluster.hosts()[2].netns.enter(|| Ok(TcpListener::bind("0.0.0.0:8105")?))?;
    let call = format!("run --rm --net second --add-host host:host-gateway {IMAGE} nc host 8105 -e true");
    cluster.engine(2).docker(&call).map(drop)
}

fn why_knows_the_port(cluster: &Cluster) -> Result<()> {
    let words = ["-p leads 8080/tcp to 80/tcp of container web", "web listens on"];
    shows(cluster, 1, "why outside h1:8080", |answer| words.iter().all(|word| answer.to_string().contains(word)))?;

    blames(cluster, 1, "outside h1:8081", ("failure service", "to 127.0.0.1"))?;
    let step = blames(cluster, 1, "outside h1:8004", ("failure listener", "nothing listens on 3000/tcp in web on h1"))?;
    ensure!(step["cure"].to_string().contains("-p 8004:80/tcp"), "{step}");

    // As dnsmasq with `interface=eth0`, this server ignores the probe.
    let _silent = cluster.engine(0).netns("web")?.enter(|| Ok(UdpSocket::bind(("0.0.0.0", TARGET))?))?;
    shows(cluster, 1, "why outside h1:8004/udp", |answer| answer.to_string().contains("must serve all interfaces"))?;

    let _on_loopback = cluster.engine(0).netns("web")?.enter(|| Ok(TcpListener::bind(("127.0.0.1", TARGET))?))?;
    blames(cluster, 1, "outside h1:8004", ("failure listener", "listens only on 127.0.0.1:3000")).map(drop)
}

fn the_rules_survive_the_daemon(cluster: &mut Cluster) -> Result<()> {
    let lan = Client { netns: cluster.router().clone(), to: (cluster.hosts()[0].address, 8080).into() };
    ensure!(cluster.status(0)?["data_plane"]["last_drift"] == "");

    cluster.daemon(0).term()?;
    lan.connect()?;

    cluster.engine(0).netns("web")?.run("nft", &["flush", "ruleset", "ip"])?;
    fails_as(lan.connect(), REFUSED)?;
    cluster.daemon(0).up()?;
    wait_for("the repair of the rules", SOON, || lan.connect()).map(drop)
}

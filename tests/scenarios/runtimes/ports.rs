//! The way out, and the ports of `-p`.

use std::fs::{self, Permissions};
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, CniCall, IMAGE, Netns, OUTSIDE, OUTSIDE6, Options, Software, run_with};
use pontoon_tests::refusal::{UNREACHABLE, fails_as, fails_with};
use pontoon_tests::{bind_next_port, wait_for};
use serde_json::{Value, json};

use super::{SOON, create_network, on_hosts};

/// Time after which a packet counts as lost. The lab's first neighbour discovery can take two seconds.
const PATIENCE: Duration = Duration::from_secs(3);

/// Addresses of the first host, and of its gateway bridge.
const HOST: &str = "192.168.140.200";
const HOST6: &str = "fd00:140::200";
const GATEWAY: &str = "172.18.0.1";

/// Sockets on one port of a namespace.
struct Server {
    tcp: TcpListener,
    udp: UdpSocket,
}

impl Server {
    fn at(netns: &Netns, address: SocketAddr) -> Result<Self> {
        let server = netns.enter(|| Ok(Self { tcp: TcpListener::bind(address)?, udp: UdpSocket::bind(address)? }))?;
        server.tcp.set_nonblocking(true)?;
        server.udp.set_read_timeout(Some(PATIENCE))?;
        Ok(server)
    }

    fn on(netns: &Netns, port: u16) -> Result<Self> {
        Self::at(netns, (Ipv6Addr::UNSPECIFIED, port).into())
    }

    /// Calls the server over TCP and UDP. Returns the address with which the client appears.
    fn sees(&self, client: &Netns, address: &str, port: u16) -> Result<String> {
        let call = || -> Result<IpAddr> {
            let mut stream = connect(client, address, port)?;
            let (mut accepted, peer) = wait_for("the connection", PATIENCE, || Ok(self.tcp.accept()?))?;
            accepted.write_all(&[1; 8000])?;
            stream.set_read_timeout(Some(PATIENCE))?;
            stream.read_exact(&mut [0; 8000])?;

            ensure!(self.echoes(&flow(client, address, port)?).context("UDP")? == peer.ip(), "UDP has another client");
            Ok(peer.ip().to_canonical())
        };

        let seen = call().with_context(|| format!("{} calls port {port} of {address}", client.name()))?;
        Ok(seen.to_string())
    }

    /// Sends a fragmented datagram, and returns the client's address after the reply has arrived.
    fn echoes(&self, client: &UdpSocket) -> Result<IpAddr> {
        let mut datagram = [1; 3000];
        client.send(&datagram)?;
        let (_, peer) = self.udp.recv_from(&mut datagram)?;

        self.udp.send_to(&datagram, peer)?;
        ensure!(client.recv(&mut datagram).context("the reply")? == datagram.len(), "the reply is incomplete");
        Ok(peer.ip())
    }
}

fn connect(client: &Netns, address: &str, port: u16) -> Result<TcpStream> {
    client.enter(|| Ok(TcpStream::connect_timeout(&SocketAddr::new(address.parse()?, port), PATIENCE)?))
}

fn flow(client: &Netns, address: &str, port: u16) -> Result<UdpSocket> {
    let socket = client.enter(|| Ok(bind_next_port(address.parse()?)?))?;
    socket.connect((address, port))?;
    socket.set_read_timeout(Some(PATIENCE))?;
    Ok(socket)
}

fn is_closed(client: &Netns, address: &str, port: u16) -> Result<()> {
    fails_as(connect(client, address, port), UNREACHABLE).with_context(|| format!("port {port} of {address}"))
}

/// A container of CNI on the network `app` and the first host.
struct Guest {
    netns: Netns,
    call: CniCall,
    /// IPv4 address on the network.
    address: String,
}

/// Starts a container. Each port has an address of the host, its number and its target, for both protocols.
fn start(cluster: &Cluster, name: &str, labels: &str, ports: &[(&str, u16, u16)]) -> Result<Guest> {
    let both = |(address, port, target): &(&str, u16, u16)| {
        ["tcp", "udp"]
            .map(|kind| json!({"hostIP": address, "hostPort": port, "containerPort": target, "protocol": kind}))
    };
    let mappings: Vec<Value> = ports.iter().flat_map(both).collect();

    let container = cluster.container(0, name)?;
    let call = cluster.cni(&container, "app").with_args(labels).with_runtime_config(json!({"portMappings": mappings}));
    let address = call.add()?[0].to_string();
    Ok(Guest { netns: container.netns, call, address })
}

/// Runs a scenario on one host without an engine. The scenario also gets the host's namespace.
fn on_host(scenario: impl FnOnce(&mut Cluster, &Netns) -> Result<()>) -> Result<()> {
    run_with(Options { hosts: 1, ..Options::default() }, |cluster| {
        let host = cluster.hosts()[0].netns.clone();
        host.run("sysctl", &["-qw", "net.ipv6.conf.all.forwarding=1", "net.ipv4.conf.all.rp_filter=1"])?;
        cluster.form()?;
        cluster.cli(0).run("network create app --ipv6")?;
        scenario(cluster, &host)
    })
}

/// Decides whether the host's bridges pass their frames to the firewall, as Docker and Nomad have it.
fn set_bridge_netfilter(host: &Netns, on: u8) -> Result<()> {
    let [v4, v6] = ["iptables", "ip6tables"].map(|name| format!("net.bridge.bridge-nf-call-{name}={on}"));
    host.run("sysctl", &["-qw", &v4, &v6]).map(drop)
}

fn has_no_drift(cluster: &Cluster) -> Result<()> {
    let status = cluster.status(0)?;
    let drift = status["data_plane"]["drift"].as_object().context("no drift")?;
    ensure!(drift.values().all(|count| count == 0), "{}", status["data_plane"]);
    Ok(())
}

#[test]
fn every_client_reaches_a_port_before_release() -> Result<()> {
    on_host(|cluster, host| {
        let other = start(cluster, "other", "", &[])?;
        let mut ports = vec![("", 8080, 80), ("", 8081, 81), (HOST, 8090, 80), (HOST6, 8090, 80)];
        ports.extend((9000..9200).map(|port| ("", port, port)));
        let web = start(cluster, "web", "", &ports)?;

        for (port, target) in [(8080, 80), (8081, 81), (8090, 80), (9199, 9199)] {
            let server = Server::on(&web.netns, target)?;
            assert_eq!(server.sees(cluster.outside(), HOST, port)?, OUTSIDE.to_string());
            assert_eq!(server.sees(cluster.outside(), HOST6, port)?, OUTSIDE6.to_string());
            assert_eq!([server.sees(host, HOST, port)?, server.sees(host, HOST6, port)?], [HOST, HOST6]);
        }
        assert_eq!(Server::on(&web.netns, 9000)?.sees(host, "127.0.0.1", 9000)?, GATEWAY);

        let server = Server::on(&web.netns, 80)?;
        for on in [0, 1] {
            set_bridge_netfilter(host, on)?;
            for (client, v4, v6) in [(host, "127.0.0.1", "::1"), (&other.netns, HOST, HOST6), (&web.netns, HOST, HOST6)]
            {
                assert_eq!(server.sees(client, v4, 8080).context(on)?, GATEWAY);
                server.sees(client, v6, 8080).context(on)?;
            }
        }
        let answer = cluster.cli(0).run(&format!("why other {HOST}:8080"))?.to_string();
        ensure!(answer.contains("CNI's -p leads 8080") && !answer.contains("docker"), "{answer}");

        let own_name = Server::at(&web.netns, SocketAddr::new(web.address.parse()?, 81))?;
        assert_eq!(own_name.sees(cluster.outside(), HOST, 8081)?, OUTSIDE.to_string());

        web.call.run("DEL")?;
        is_closed(cluster.outside(), HOST, 8080)?;
        ensure!(!host.ruleset()?.contains("172.18.0.3"), "a port outlasts its container");
        other.call.run("CHECK")?;
        has_no_drift(cluster)
    })
}

#[test]
fn a_port_opens_nothing_else_before_release() -> Result<()> {
    on_host(|cluster, host| {
        cluster.cli(0).run("policy mode app enforce")?;
        let web = start(cluster, "web", "pontoon.allow=name=friend:80", &[("127.0.0.1", 8080, 80)])?;
        let server = Server::on(&web.netns, 80)?;
        let other = start(cluster, "other", "", &[])?;
        is_closed(&other.netns, &web.address, 80)?;
        connect(&start(cluster, "friend", "", &[])?.netns, &web.address, 80)?;
        wait_for("the friend", PATIENCE, || Ok(server.tcp.accept()?))?;

        server.sees(host, "127.0.0.1", 8080)?;
        server.sees(host, "172.18.0.2", 80)?;
        let private = Server::at(host, "127.0.0.1:7000".parse()?)?;
        assert_eq!(private.sees(host, "127.0.0.1", 7000)?, "127.0.0.1");

        // A neighbour on the LAN and a container route the closed addresses to the host.
        for (client, via) in [(cluster.router(), HOST), (&other.netns, GATEWAY)] {
            client.run("sysctl", &["-qw", "net.ipv4.conf.all.route_localnet=1"])?;
            client.ip("address flush dev lo")?;
            client.ip(&format!("route add 127.0.0.1 via {via}"))?;
            client.ip(&format!("route add 172.18.0.2 via {via}"))?;

            for (address, port) in [(HOST, 8080), ("127.0.0.1", 8080), ("127.0.0.1", 7000), ("172.18.0.2", 80)] {
                is_closed(client, address, port)?;
            }
        }

        // Only the table of the bridge and the backstop see these frames.
        set_bridge_netfilter(host, 0)?;
        other.netns.ip("route del 172.18.0.2")?;
        other.netns.ip("neighbour replace 172.18.0.2 lladdr 02:42:ac:12:00:02 dev pontoon0")?;
        is_closed(&other.netns, "172.18.0.2", 80)?;

        cluster.daemon(0).kill9()?;
        host.run("nft", &["flush", "ruleset", "bridge"])?;
        is_closed(&other.netns, "172.18.0.2", 80)?;

        let remove_backstop =
            "ip -brief link show master pontoon_gw | cut -d@ -f1 | xargs -I{} tc qdisc del dev {} clsact";
        host.run("sh", &["-ec", remove_backstop])?;
        connect(&other.netns, "172.18.0.2", 80).context("something else has closed the way").map(drop)
    })
}

#[test]
fn a_flow_follows_its_port_and_no_start_rewrites_a_table_before_release() -> Result<()> {
    on_host(|cluster, host| {
        start(cluster, "portless", "", &[])?;
        let tables = || host.run("nft", &["-j", "list", "tables"]);
        let before = tables()?;
        let resident = start(cluster, "resident", "", &[("", 8080, 80)])?;

        // The client sends before the first server exists, and keeps its socket.
        let client = flow(cluster.outside(), HOST, 5300)?;
        client.send(b"early")?;
        for (name, target) in [("first", 5301), ("second", 5302)] {
            let guest = start(cluster, name, "", &[("", 5300, target)])?;
            let server = Server::on(&guest.netns, target)?;
            wait_for("the flow", PATIENCE * 4, || server.echoes(&client))?;
            guest.call.run("DEL")?;
        }
        has_no_drift(cluster)?;

        let server = Server::on(&resident.netns, 80)?;
        cluster.daemon(0).kill9()?;
        server.sees(cluster.outside(), HOST, 8080)?;
        cluster.daemon(0).up()?;
        resident.call.run("CHECK")?;
        assert_eq!(tables()?, before);

        host.run("nft", &["flush", "ruleset"])?;
        wait_for("the repair", SOON, || server.sees(cluster.outside(), HOST, 8080)).map(drop)
    })
}

#[test]
fn a_failing_port_table_fails_only_the_starts_with_ports_before_release() -> Result<()> {
    on_host(|cluster, host| {
        start(cluster, "resident", "", &[("", 8080, 80)])?;
        cluster.daemon(0).term()?;
        host.run("nft", &["flush", "ruleset"])?;

        // This nft gets the port table with a mistake.
        let path = std::env::var("PATH")?;
        let nft = cluster.file("nft");
        fs::write(&nft, format!("#!/bin/sh\nPATH='{path}'\nsed 's/chain hairpin/mistake &/' | nft \"$@\"\n"))?;
        fs::set_permissions(&nft, Permissions::from_mode(0o755))?;
        let folder = nft.parent().context("no folder")?.display();
        cluster.daemon(0).options_mut().env.push(("PATH".to_owned(), format!("{folder}:{path}")));
        cluster.daemon(0).up()?;

        let plain = start(cluster, "plain", "", &[])?;
        Server::on(cluster.outside(), 80)?.sees(&plain.netns, &OUTSIDE.to_string(), 80)?;
        fails_with(start(cluster, "web", "", &[("", 8081, 80)]).map(drop), "port table")
    })
}

#[test]
fn the_way_out_outlasts_networks_and_the_ipv6_switch_before_release() -> Result<()> {
    on_host(|cluster, _| {
        let outside = Server::on(cluster.outside(), 80)?;
        let web = start(cluster, "web", "", &[("", 8080, 80)])?;
        let index =
            || web.netns.run("ip", &["link", "show", "pontoon0"]).map(|text| text.split(':').next().map(str::to_owned));
        let first = index()?;

        cluster.cli(0).run("network create more --ipv6")?;
        let mut more = web.call.clone();
        more.config["name"] = json!("more");
        more.env.insert("CNI_IFNAME", "eth1".to_owned());
        more.add()?;
        assert_eq!(index()?, first);

        let add_route = || web.netns.ip("route add 198.51.100.0/24 dev pontoon0");
        add_route()?;
        web.call.run("DEL")?;
        assert_eq!(outside.sees(&web.netns, &OUTSIDE6.to_string(), 80)?, HOST6);

        // docs/known-issues.md: the container must add its own route again.
        assert_eq!(web.netns.run("ip", &["route", "show", "198.51.100.0/24"])?.trim(), "");
        add_route()?;
        has_no_drift(cluster)?;

        web.netns.run("sysctl", &["-qw", "net.ipv6.conf.all.disable_ipv6=1"])?;
        more.run("CHECK")?;
        assert_eq!(outside.sees(&web.netns, &OUTSIDE.to_string(), 80)?, HOST);
        Server::on(&web.netns, 80)?.sees(cluster.outside(), HOST, 8080)?;
        assert_eq!(web.netns.run("ip", &["-6", "address"])?.trim(), "");
        Ok(())
    })
}

#[test]
fn services_and_published_ports_work_beside_the_ports_before_release() -> Result<()> {
    on_host(|cluster, _| {
        let old = start(cluster, "old", "", &[("", 8090, 80)])?;
        let labels = "pontoon.service=shop;pontoon.publish=8090:80,8090:80/udp,8091:80,8091:80/udp";
        let web = start(cluster, "web", labels, &[("", 8080, 80)])?;
        let server = Server::on(&web.netns, 80)?;

        for port in [8091, 8080] {
            assert_eq!(wait_for("the port", SOON, || server.sees(cluster.outside(), HOST, port))?, OUTSIDE.to_string());
        }
        Server::on(&old.netns, 80)?.sees(cluster.outside(), HOST, 8090)?;

        let answer = cluster.cli(0).run("why old shop:80")?;
        ensure!(answer["works"] == true, "{answer}");
        Ok(())
    })
}

#[test]
fn ports_work_as_on_a_podman_bridge_and_obey_the_firewall_beside_docker_before_release() -> Result<()> {
    on_hosts(0, &[Software { docker: true, ..Software::PODMAN }], |cluster| {
        let podman = cluster.podman(0);
        let host = &cluster.hosts()[0].netns;
        let shell = |line: &str| cluster.booted(0).run(line);
        create_network(cluster, "app", "--ipv6")?;
        podman.docker("network create plain")?;
        // Docker's policy for forwarded packets also closes podman's bridges.
        shell("iptables -I DOCKER-USER -i podman+ -j ACCEPT && iptables -I DOCKER-USER -o podman+ -j ACCEPT")?;
        shell("iptables -P FORWARD DROP && iptables -A FORWARD -p tcp --dport 81 -j REJECT")?;
        podman.docker(&format!("run -d --name idle --net app {IMAGE} sleep 1d"))?;

        let serve = |networks: &str, port: u16| {
            let ports = format!("-p {port}-{}:80-81 -p {port}:80/udp", port + 1);
            podman.docker(&format!("run -d --name c{port} --net {networks} {ports} {IMAGE} sleep 1d"))?;
            podman.netns(&format!("c{port}"))
        };
        let clients = |netns: &Netns, port| -> Result<[String; 2]> {
            let server = Server::on(netns, 80)?;
            server.sees(host, "127.0.0.1", port)?;
            Ok([server.sees(cluster.outside(), HOST, port)?, server.sees(host, HOST, port)?])
        };
        let expected = clients(&serve("plain", 8000)?, 8000)?;
        let ours = serve("app", 8010)?;
        assert_eq!(clients(&ours, 8010)?, expected);
        Server::on(&ours, 80)?.sees(&ours, HOST, 8010)?;
        assert_eq!(clients(&serve("app,plain", 8020)?, 8020)?, expected);

        let _servers = [Server::on(&ours, 80)?, Server::on(&ours, 81)?];
        connect(host, HOST, 8011)?;
        is_closed(cluster.outside(), HOST, 8011)?;
        shell("iptables -I DOCKER-USER -p tcp --dport 80 -j REJECT")?;
        is_closed(cluster.outside(), HOST, 8010)?;

        // From version 27 on, Docker has the same jump for IPv6.
        connect(cluster.outside(), HOST6, 8010)?;
        shell("ip6tables -N DOCKER-USER; ip6tables -I FORWARD -j DOCKER-USER && ip6tables -P FORWARD DROP")?;
        shell("ip6tables -A INPUT -p icmpv6 -j ACCEPT && ip6tables -P INPUT DROP")?;
        let outside = Server::on(cluster.outside(), 8000)?;
        wait_for("the way out", SOON, || outside.sees(&ours, &OUTSIDE6.to_string(), 8000))?;
        wait_for("the closed port", SOON, || is_closed(cluster.outside(), HOST6, 8010))?;

        podman.docker("rm -f -t 0 c8010 c8020")?;
        ensure!(!shell("nft list tables")?.contains(".ports"), "beside Docker, the tables outlast the last port");
        Ok(())
    })
}

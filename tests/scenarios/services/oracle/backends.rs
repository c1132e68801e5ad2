//! Containers that offer the same servers through `-p` and through published ports.

use std::io::{BufRead, BufReader};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::bind_next_port;
use pontoon_tests::lab::{Cluster, Netns, Programs};

use crate::docker::run_on;
use crate::services::engines::serve;
use crate::services::traffic::{PORT, Protocol, Server, Target};

const TIMEOUT: Duration = Duration::from_secs(5);

/// The rules of wg-quick, and routes for the clients of `-p`.
const VPN: &str = r#"ip link add tun0 up type veth peer name tun1
    ip link set tun1 up
    ip address add 100.64.0.2/32 dev tun0
    gateway=$(ip route show default | cut -d' ' -f3)
    for clients in 203.0.113.0/24 192.168.0.0/16; do ip route add $clients via $gateway; done
    ip route add default dev tun0 table 51820
    ip rule add not fwmark 51820 table 51820
    ip rule add table main suppress_prefixlength 0"#;
/// A firewall that denies by default, and marks that choose a route.
const GUARDED: &str = r#"for it in iptables ip6tables; do
        $it -P INPUT DROP; $it -P OUTPUT DROP
        for chain in INPUT OUTPUT; do
            $it -A $chain -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
            $it -A $chain -p 58 -j ACCEPT
        done
        for protocol in tcp udp; do $it -A INPUT -p $protocol --dport 8080:8084 -j ACCEPT; done
        $it -t mangle -A OUTPUT -j MARK --set-mark 1
    done
    ip rule add fwmark 1 table main priority 100"#;
const FORWARDING: &str = r#"ip link set inner up
    ip address add 172.30.0.1/24 dev inner; ip address add fd30::1/64 dev inner nodad
    echo 1 | tee /proc/sys/net/ipv4/ip_forward /proc/sys/net/ipv6/conf/all/forwarding
    nft 'table inet inner { chain ports {
        type nat hook prerouting priority -100
        th dport 8080-8084 dnat ip to 172.30.0.2; th dport 8080-8084 dnat ip6 to fd30::2
    }; }'"#;
const INNER: &str = "ip link set eth0 up
    ip address add 172.30.0.2/24 dev eth0; ip address add fd30::2/64 dev eth0 nodad
    ip route add default via 172.30.0.1; ip route add default via fd30::1";

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Kind {
    Plain,
    /// Passes its ports to an inner namespace, as Docker in Docker does.
    Forwarding,
    Vpn,
    Guarded,
    SeveralNetworks,
}

pub(super) const KINDS: [Kind; 5] = [Kind::Plain, Kind::Forwarding, Kind::Vpn, Kind::Guarded, Kind::SeveralNetworks];

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Program {
    /// TCP and UDP on the wildcard address.
    Wildcard,
    /// TCP and UDP on the addresses of the container's name.
    OwnName,
    /// Connects its UDP socket to the first client, as netcat does.
    Connected,
    Nginx,
    Dns,
    IperfTcp,
    IperfUdp,
}

impl Program {
    pub(super) const ALL: [Self; 7] =
        [Self::Wildcard, Self::OwnName, Self::Connected, Self::Nginx, Self::Dns, Self::IperfTcp, Self::IperfUdp];

    fn offset(self) -> u16 {
        match self {
            Self::Wildcard => 0,
            Self::Connected | Self::Nginx => 1,
            Self::Dns => 2,
            Self::IperfTcp | Self::IperfUdp => 3,
            Self::OwnName => 4,
        }
    }
}

impl Kind {
    pub(super) fn port_of_docker(self, program: Program) -> u16 {
        9000 + 10 * self as u16 + program.offset()
    }

    pub(super) fn published_port(self, program: Program) -> u16 {
        self.port_of_docker(program) + 100
    }
}

pub(super) struct Backend {
    pub(super) kind: Kind,
    /// Namespace of the servers.
    netns: Netns,
    pub(super) server: Server,
    _bound: Vec<Server>,
}

impl Backend {
    /// Starts a backend on the first host.
    pub(super) fn start(cluster: &Cluster, programs: &Programs, kind: Kind) -> Result<Self> {
        let name = format!("{kind:?}").to_lowercase();
        let docker =
            format!("{}-{}:8080-8083", kind.port_of_docker(Program::Wildcard), kind.port_of_docker(Program::IperfTcp));
        // Without ranges, the judge also works with earlier releases.
        let ours = [0, 1, 2, 3, 4]
            .map(|offset| format!("{}:{}", kind.published_port(Program::Wildcard) + offset, PORT + offset));
        let ours = ours.map(|mapping| format!("{mapping},{mapping}/udp")).join(",");
        let labels = format!("-l pontoon.service={name} -l pontoon.publish={ours}");
        run_on(cluster, 0, "app", &name, &format!("{labels} -p {docker} -p {docker}/udp"))?;

        let mut member = serve(cluster, 0, &name)?;
        if kind == Kind::SeveralNetworks {
            cluster.cli(0).run("network create back --wait")?;
            cluster.engine(0).docker(&format!("network connect back {name}"))?;
            cluster.engine(0).docker(&format!("network connect bridge {name}"))?;
        }
        if kind == Kind::Forwarding {
            let inner = cluster.container(0, "inner")?.netns;
            let container = cluster.engine(0).get(&format!("/containers/{name}/json"))?;
            inner.ip(&format!("link add eth0 type veth peer name inner netns {}", container["State"]["Pid"]))?;
            programs.run_in(&member.netns, FORWARDING)?;
            programs.run_in(&inner, INNER)?;

            member.addresses = vec!["172.30.0.2".parse()?, "fd30::2".parse()?];
            member.server = Server::start(&inner, &name, PORT)?;
            member.netns = inner;
        }

        start_nginx(programs, &member.netns, &name, PORT + Program::Nginx.offset())?;
        start_dns(programs, &member.netns, PORT + Program::Dns.offset())?;
        let bind = |own: &IpAddr| Server::at(&member.netns, &name, (*own, PORT + Program::OwnName.offset()).into());
        let bound = member.addresses.iter().map(bind).collect::<Result<_>>()?;
        Ok(Self { kind, netns: member.netns, server: member.server, _bound: bound })
    }

    /// Adds the container's own rules. They come after Pontoon's rules, which is the harder order.
    pub(super) fn add_own_rules(&self, programs: &Programs) -> Result<()> {
        match self.kind {
            Kind::Vpn => programs.run_in(&self.netns, VPN).map(drop),
            Kind::Guarded => programs.run_in(&self.netns, GUARDED).map(drop),
            _ => Ok(()),
        }
    }

    /// Uses a program once. `sources`: the addresses that a server must see; empty for any address.
    pub(super) fn call(&self, program: Program, client: &Netns, to: SocketAddr, sources: &[IpAddr]) -> Result<()> {
        let target = Target::new(client, &[to.ip()], to.port()).seen_as(sources);

        match program {
            Program::Wildcard | Program::OwnName => target.answers(),
            Program::Nginx => target.only(Protocol::Tcp).answers(),
            Program::Dns => client.enter(|| query(&udp_client(to)?)),
            Program::Connected => self.call_connected(client, to),
            Program::IperfTcp => self.call_iperf(client, to, "--bytes 1M --reverse"),
            Program::IperfUdp => self.call_iperf(client, to, "--udp --blockcount 20 --length 1000 --bitrate 10M"),
        }
    }

    fn call_connected(&self, client: &Netns, to: SocketAddr) -> Result<()> {
        let server = self.netns.enter(|| Ok(UdpSocket::bind(("::", PORT + Program::Connected.offset()))?))?;
        server.set_read_timeout(Some(TIMEOUT))?;
        let client = client.enter(|| udp_client(to))?;

        client.send(b"1")?;
        server.connect(server.recv_from(&mut [0]).context("no first datagram")?.1)?;
        client.send(b"2")?;
        server.recv(&mut [0]).context("no second datagram")?;
        server.send(b"3")?;
        client.recv(&mut [0]).map(drop).context("no answer")
    }

    /// Each call has its own server, because a failed test keeps a server busy.
    fn call_iperf(&self, client: &Netns, to: SocketAddr, options: &str) -> Result<()> {
        let port = (PORT + Program::IperfTcp.offset()).to_string();
        let mut command = self.netns.command("iperf3");
        let mut server = command.args(["--server", "--forceflush", "--port", &port]).stdout(Stdio::piped()).spawn()?;
        let mut lines = BufReader::new(server.stdout.take().context("no output")?).lines().map_while(Result::ok);
        lines.find(|line| line.starts_with("Server listening"));

        let line = format!("timeout -s KILL 10 iperf3 --client {} --port {} {options}", to.ip(), to.port());
        let result = client.run("sh", &["-c", &line]);
        server.kill()?;
        server.wait()?;
        result.map(drop)
    }
}

/// Starts an nginx that answers like a [`Server`].
pub(crate) fn start_nginx(programs: &Programs, netns: &Netns, name: &str, port: u16) -> Result<()> {
    let config = format!(
        r#"pid /tmp/{name}.pid; events {{ worker_connections 1000; }} http {{
            access_log off; keepalive_timeout 1h;
            server {{ listen {port}; listen [::]:{port}; return 200 "from {name} $remote_addr \n"; }}
        }}"#
    );
    std::fs::write(programs.root().join(format!("tmp/{name}.conf")), config)?;
    programs.run_in(netns, &format!("nginx -c /tmp/{name}.conf")).map(drop)
}

pub(crate) fn start_dns(programs: &Programs, netns: &Netns, port: u16) -> Result<()> {
    programs.run_in(netns, &format!("dnsmasq --port={port} --no-resolv --pid-file --address=/test/192.0.2.7")).map(drop)
}

/// Returns a socket in the namespace of the calling thread.
pub(crate) fn udp_client(to: SocketAddr) -> Result<UdpSocket> {
    let socket = bind_next_port(to.ip())?;
    socket.connect(to)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    Ok(socket)
}

/// Asks the server of [`start_dns`] for the address of `test`.
pub(crate) fn query(socket: &UdpSocket) -> Result<()> {
    socket.send(b"id\x01\0\0\x01\0\0\0\0\0\0\x04test\0\0\x01\0\x01")?;

    let mut answer = [0; 64];
    let length = socket.recv(&mut answer)?;
    ensure!(answer[..length].ends_with(&[192, 0, 2, 7]), "{answer:?}");
    Ok(())
}

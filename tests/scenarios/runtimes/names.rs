//! Names in the containers of podman, CNI and `pontoon attach`, whose queries to port 53 the daemon catches.

use std::fs;
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6, TcpListener, TcpStream, UdpSocket};
use std::process::Stdio;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hickory_proto::op::{Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use parking_lot::Mutex;
use pontoon_tests::lab::dns::{DnsClient, question};
use pontoon_tests::lab::{Cluster, Container, IMAGE, Netns, OUTSIDE, Options, ROUTER, ROUTER6, Software, run_with};
use pontoon_tests::refusal::{DROPPED, fails_as};
use pontoon_tests::wait_for;

use super::{SOON, create_network, on_hosts};
use crate::services::{items, mentions, shows};

/// Name servers outside the cluster.
const LAN: IpAddr = IpAddr::V4(ROUTER);
const LAN6: IpAddr = IpAddr::V6(ROUTER6);
const FAR: IpAddr = IpAddr::V4(OUTSIDE);
/// The only name that a [`NameServer`] knows.
const OUTSIDE_NAME: &str = "www.example.com";
/// Timeout for an answer, as in usual stub resolvers.
const PATIENCE: Duration = Duration::from_secs(5);
/// Number of messages in a zone transfer.
const TRANSFER_MESSAGES: usize = 3;

/// A name server for UDP and TCP, which answers [`OUTSIDE_NAME`] with its own address.
#[derive(Clone)]
struct NameServer {
    address: IpAddr,
    /// Client of each query.
    clients: Arc<Mutex<Vec<SocketAddr>>>,
}

impl NameServer {
    fn start(netns: &Netns, address: IpAddr) -> Result<Self> {
        let (udp, tcp) = netns.enter(|| Ok((UdpSocket::bind((address, 53))?, TcpListener::bind((address, 53))?)))?;
        let server = Self { address, clients: Arc::default() };

        let own = server.clone();
        thread::spawn(move || own.serve_udp(&udp));
        let own = server.clone();
        thread::spawn(move || {
            for stream in tcp.incoming().flatten() {
                let own = own.clone();
                thread::spawn(move || own.serve_connection(stream));
            }
        });
        Ok(server)
    }

    fn serve_udp(&self, socket: &UdpSocket) -> Result<()> {
        let mut buffer = [0; 4096];
        loop {
            let (length, client) = socket.recv_from(&mut buffer)?;
            socket.send_to(&self.reply(Message::from_vec(&buffer[..length])?, client).to_vec()?, client)?;
        }
    }

    fn serve_connection(&self, mut stream: TcpStream) -> Result<()> {
        loop {
            let reply = self.reply(receive(&mut stream)?, stream.peer_addr()?);
            let messages = if reply.queries[0].query_type() == RecordType::AXFR { TRANSFER_MESSAGES } else { 1 };
            (0..messages).try_for_each(|_| send(&mut stream, &reply))?;
        }
    }

    fn reply(&self, mut message: Message, client: SocketAddr) -> Message {
        self.clients.lock().push(client);
        message.metadata.message_type = MessageType::Response;
        message.metadata.recursion_available = true;

        let name = message.queries[0].name().clone();
        if name.to_ascii().trim_end_matches('.') == OUTSIDE_NAME {
            message.add_answer(Record::from_rdata(name, 60, RData::from(self.address)));
        } else {
            message.metadata.response_code = ResponseCode::NXDomain;
        }
        message
    }
}

fn send(stream: &mut TcpStream, message: &Message) -> Result<()> {
    let bytes = message.to_vec()?;
    Ok(stream.write_all(&[&u16::try_from(bytes.len())?.to_be_bytes()[..], &bytes].concat())?)
}

fn receive(stream: &mut TcpStream) -> Result<Message> {
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    let mut bytes = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut bytes)?;
    Ok(Message::from_vec(&bytes)?)
}

/// A client of one name server. Like nginx, the client keeps its UDP socket.
struct Stub<'a> {
    netns: &'a Netns,
    socket: UdpSocket,
}

impl<'a> Stub<'a> {
    fn new(container: &'a Container, server: IpAddr) -> Result<Self> {
        let any = if server.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = container.netns.enter(|| Ok(UdpSocket::bind((any, 0))?))?;
        socket.connect((server, 53)).with_context(|| format!("{} calls {server}", container.name))?;
        socket.set_read_timeout(Some(PATIENCE))?;
        Ok(Self { netns: &container.netns, socket })
    }

    fn by_udp(&self, query: &Message) -> Result<Message> {
        let mut buffer = [0; 4096];
        self.socket.send(&query.to_vec()?)?;
        let length =
            self.socket.recv(&mut buffer).with_context(|| format!("{:?} {}", self.socket, query.queries[0]))?;
        Ok(Message::from_vec(&buffer[..length])?)
    }

    /// Sends a query on a new connection.
    fn by_tcp(&self, query: &Message) -> Result<TcpStream> {
        let server = self.socket.peer_addr()?;
        let mut stream = self.netns.enter(|| Ok(TcpStream::connect_timeout(&server, PATIENCE)?))?;
        stream.set_read_timeout(Some(PATIENCE))?;
        send(&mut stream, query)?;
        Ok(stream)
    }

    /// Checks the first answer by UDP and by TCP. `None`: the answer is "no such name".
    fn gets(&self, query: &Message, expected: Option<IpAddr>) -> Result<()> {
        let code = if expected.is_some() { ResponseCode::NoError } else { ResponseCode::NXDomain };
        for (transport, answer) in [("UDP", self.by_udp(query)?), ("TCP", receive(&mut self.by_tcp(query)?)?)] {
            let found = answer.answers.iter().filter_map(|record| record.data.ip_addr());
            ensure!(found.eq(expected) && answer.metadata.response_code == code, "{transport} {expected:?}: {answer}");
        }
        Ok(())
    }

    fn resolves(&self, name: &str, address: IpAddr) -> Result<()> {
        self.gets(&question(name, if address.is_ipv4() { RecordType::A } else { RecordType::AAAA })?, Some(address))
    }

    fn lacks(&self, name: &str) -> Result<()> {
        self.gets(&question(name, RecordType::A)?, None)
    }
}

/// Runs a scenario on two hosts with the network `app`. The scenario gets the addresses of `db` on the first host.
fn with_db(options: &str, scenario: impl FnOnce(&mut Cluster, &[IpAddr]) -> Result<()>) -> Result<()> {
    run_with(Options { hosts: 2, ..Options::default() }, |cluster| {
        cluster.form()?;
        cluster.cli(0).run(&format!("network create app --ipv6 {options}"))?;
        let (_db, attached) = cluster.attached(0, "db", "app")?;
        cluster.wait_same_state()?;
        scenario(cluster, &attached.addresses)
    })
}

/// Starts a container with CNI on the second host.
fn started(cluster: &Cluster, name: &str, args: &str) -> Result<Container> {
    let container = cluster.container(1, name)?;
    cluster.cni(&container, "app").with_args(args).add()?;
    Ok(container)
}

fn has_no_table(container: &Container, name: &str) -> Result<()> {
    let tables = container.netns.run("nft", &["list tables"])?;
    ensure!(!tables.split_whitespace().any(|word| word == name), "{tables}");
    Ok(())
}

fn has_no_catch(container: &Container) -> Result<()> {
    let netns = &container.netns;
    let objects = netns.ruleset()? + &netns.run("ip", &["rule"])? + &netns.run("ip", &["-6", "rule"])?;
    ensure!(!objects.contains("pontoon_names") && !objects.contains("dport"), "{objects}");
    Ok(())
}

#[test]
fn own_names_are_answered_and_others_reach_the_called_server_before_release() -> Result<()> {
    with_db("", |cluster, db| {
        let web = cluster.container(1, "web")?;
        web.netns.ip("link set lo down")?;
        cluster.cni(&web, "app").add()?;

        for (netns, address) in [(cluster.router(), LAN), (cluster.router(), LAN6), (cluster.outside(), FAR)] {
            let server = NameServer::start(netns, address)?;
            let stub = Stub::new(&web, address)?;
            for name in ["db", "db.app", "DB.dns.Podman"] {
                db.iter().try_for_each(|address| stub.resolves(name, *address))?;
            }
            let reverse = stub.by_udp(&question(&Name::from(db[0]).to_ascii(), RecordType::PTR)?)?;
            ensure!(reverse.answers.iter().map(|record| record.data.to_string()).eq(["db.app."]), "{reverse}");
            ensure!(server.clients.lock().is_empty(), "a container's name has left the host");

            stub.resolves(OUTSIDE_NAME, address)?;
            stub.lacks("missing")?;
        }

        // musl asks all servers from one socket.
        let stub = Stub::new(&web, LAN)?;
        for server in [LAN, FAR, LAN] {
            stub.socket.connect((server, 53))?;
            stub.resolves(OUTSIDE_NAME, server)?;
        }

        let closed = Stub::new(&web, db[0])?.by_udp(&question(OUTSIDE_NAME, RecordType::A)?)?;
        ensure!(closed.metadata.response_code == ResponseCode::ServFail, "{closed}");

        let ipv4_only = cluster.container(1, "old")?;
        ipv4_only.netns.run("sysctl", &["-qw", "net.ipv6.conf.lo.disable_ipv6=1"])?;
        cluster.cni(&ipv4_only, "app").add()?;
        Stub::new(&ipv4_only, LAN)?.resolves("db", db[0])
    })
}

#[test]
fn an_internal_network_has_names_and_leaks_no_query_before_release() -> Result<()> {
    with_db("--internal", |cluster, db| {
        let web = started(cluster, "web", "")?;
        // A published port adds a route of last resort, which carries only replies.
        let shop = started(cluster, "shop", "pontoon.service=front;pontoon.publish=8080:80")?;
        wait_for("the return path", SOON, || shop.netns.run("ip", &["route", "get", &LAN.to_string()]))?;

        for address in [LAN, LAN6] {
            let server = NameServer::start(cluster.router(), address)?;
            for container in [&web, &shop] {
                let stub = Stub::new(container, address)?;
                stub.resolves("db", db[0])?;
                stub.lacks(OUTSIDE_NAME)?;
            }
            ensure!(server.clients.lock().is_empty(), "a query has left the internal network");
        }

        cluster.cli(0).run("network create open")?;
        let mut second = cluster.cni(&web, "open");
        second.env.insert("CNI_IFNAME", "eth1".to_owned());
        let own = second.add()?;
        let stub = Stub::new(&web, LAN)?;
        stub.resolves("web.open", own[0])?;
        stub.resolves(OUTSIDE_NAME, LAN)?;

        second.run("DEL")?;
        wait_for("the route of the queries", SOON, || Stub::new(&web, LAN)?.resolves("db", db[0]))?;
        cluster.cni(&web, "app").run("DEL")?;
        wait_for("the end of the catch", SOON, || has_no_catch(&web))
    })
}

#[test]
fn outside_names_outlast_the_daemon_and_own_names_return_before_release() -> Result<()> {
    with_db("", |cluster, db| {
        let server = NameServer::start(cluster.router(), LAN)?;
        // The table of a service keeps NAT and the tracked flows alive without the daemon.
        let web = started(cluster, "web", "pontoon.service=front")?;
        wait_for("the service", SOON, || {
            web.netns.run("nft", &["list ruleset ip"])?.find("nat hook").context("no NAT")
        })?;
        let stub = Stub::new(&web, LAN)?;
        stub.resolves("db", db[0])?;
        let front = stub.by_udp(&question("front.dns.podman", RecordType::A)?)?;
        let address = front.answers.first().context("the service has no name")?.data.to_string();
        ensure!(
            cluster.cli(1).run("service inspect front")?["service"]["service"]["addresses"][0] == address,
            "{front}"
        );

        for is_killed in [true, false] {
            let daemon = cluster.daemon(1);
            if is_killed { daemon.kill9() } else { daemon.term().map(drop) }?;
            wait_for("the standby resolver", SOON, || stub.resolves(OUTSIDE_NAME, LAN))?;

            server.clients.lock().clear();
            let own = Stub::new(&web, LAN)?;
            for name in ["db", "front.dns.podman"] {
                let answer = wait_for("the end of the hold", SOON, || own.by_udp(&question(name, RecordType::A)?))?;
                ensure!(answer.metadata.response_code == ResponseCode::ServFail, "{answer}");
            }
            ensure!(server.clients.lock().is_empty(), "a container's name has left the host");
            stub.resolves(OUTSIDE_NAME, LAN)?;

            daemon.up()?;
            wait_for("the names", SOON, || stub.resolves("db", db[0]))?;
            stub.resolves(OUTSIDE_NAME, LAN)?;
            wait_for("the end of the standby resolver", SOON, || has_no_table(&web, "pontoon_names_standby"))?;
        }
        Ok(())
    })
}

/// docs/known-issues.md advises another server.
#[test]
fn a_link_local_server_hides_the_names_of_containers_before_release() -> Result<()> {
    with_db("", |cluster, db| {
        let web = started(cluster, "web", "")?;
        let stub = Stub::new(&web, LAN6)?;
        stub.resolves("db", db[0])?;

        let index = web.netns.run("ip", &["-o", "link", "show", "eth0"])?;
        let index = index.split(':').next().context("no index")?.parse()?;
        let socket = web.netns.enter(|| Ok(UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?))?;
        socket.connect(SocketAddrV6::new("fe80::1".parse()?, 53, 0, index))?;
        socket.set_read_timeout(Some(PATIENCE))?;
        let local = Stub { netns: &web.netns, socket };
        fails_as(local.resolves("db", db[0]), DROPPED)
    })
}

#[test]
fn a_reload_and_a_change_of_the_role_deny_no_name_before_release() -> Result<()> {
    with_db("", |cluster, db| {
        NameServer::start(cluster.router(), LAN)?;
        let web = started(cluster, "web", "")?;
        for _ in 0..10 {
            cluster.cni(&web, "app").run("DEL")?;
            cluster.cni(&web, "app").add()?;
            Stub::new(&web, LAN)?.resolves("db", db[0])?;
        }

        // The rules have the random ports of the sockets, which queue the queries.
        let rules = || web.netns.run("nft", &["list table inet pontoon_names"]);
        let before = rules()?;
        let log = cluster.daemon(1).log();
        let starts = || anyhow::Ok(fs::read_to_string(&log)?.matches("answering DNS queries").count());
        let earlier_starts = starts()?;

        cluster.cli(0).run("node demote h2")?;
        wait_for("the next member", SOON, || (starts()? > earlier_starts).then_some(()).context("no start"))?;
        ensure!(rules()? == before, "the catch has ended with its member");
        Stub::new(&web, LAN)?.resolves("db", db[0])
    })
}

#[test]
fn a_name_server_and_a_recursive_resolver_work_in_containers_before_release() -> Result<()> {
    with_db("", |cluster, _| {
        let bind = cluster.container(1, "bind")?;
        let address = cluster.cni(&bind, "app").add()?[0];
        bind.netns.enter(|| Ok((UdpSocket::bind("[::]:53")?, TcpListener::bind("[::]:53")?)))?;
        let server = NameServer::start(&bind.netns, address)?;
        let loopback = NameServer::start(&bind.netns, Ipv4Addr::LOCALHOST.into())?.address;
        Stub::new(&bind, loopback)?.resolves(OUTSIDE_NAME, loopback)?;

        let unbound = started(cluster, "unbound", "")?;
        let stub = Stub::new(&unbound, address)?;
        stub.resolves(OUTSIDE_NAME, address)?;
        stub.gets(&question("db", RecordType::DS)?, None)?;

        let mut iterative = question("db", RecordType::A)?;
        iterative.metadata.recursion_desired = false;
        let mut update = question("db", RecordType::SOA)?;
        update.metadata.op_code = OpCode::Update;
        for message in [iterative, update] {
            server.clients.lock().clear();
            stub.gets(&message, None)?;
            ensure!(server.clients.lock()[0] == stub.socket.local_addr()?, "the datagram has passed pontoond");
        }

        let mut transfer = stub.by_tcp(&question(OUTSIDE_NAME, RecordType::AXFR)?)?;
        for _ in 0..TRANSFER_MESSAGES {
            ensure!(receive(&mut transfer)?.answers.len() == 1);
        }
        Ok(())
    })
}

#[test]
fn a_label_gives_names_to_an_attached_container_before_release() -> Result<()> {
    with_db("", |cluster, db| {
        NameServer::start(cluster.router(), LAN)?;
        let (plain, _) = cluster.attached(1, "plain", "app")?;
        let web = cluster.container(1, "web")?;
        cluster.attach(&web, "app", "--label pontoon.dns=true")?;
        let stub = Stub::new(&web, LAN)?;
        stub.resolves("db", db[0])?;

        cluster.daemon(1).kill9()?;
        cluster.daemon(1).up()?;
        wait_for("the names", SOON, || stub.resolves("db", db[0]))?;

        for container in [plain, started(cluster, "tunnel", "pontoon.dns=false")?] {
            Stub::new(&container, LAN)?.lacks("db")?;
            has_no_catch(&container)?;
        }
        cluster.cli(1).run("detach --name web")?;
        wait_for("the end of the catch", SOON, || has_no_catch(&web))
    })
}

#[test]
fn the_namespace_of_a_dead_container_ends_before_release() -> Result<()> {
    with_db("", |cluster, db| {
        let web = started(cluster, "web", "")?;
        Stub::new(&web, LAN)?.resolves("db", db[0])?;

        // A veth pair ends with the namespace of either end.
        let witness = cluster.container(1, "witness")?;
        witness.netns.ip(&format!("link add near type veth peer name far netns {}", web.netns.name()))?;
        ensure!(witness.interface("near")?.is_some());
        web.netns.remove()?;
        wait_for("the end of the namespace", SOON, || {
            witness.interface("near")?.is_none().then_some(()).context("alive")
        })
    })
}

#[test]
fn a_refused_catch_starts_the_container_and_shows_in_the_status_before_release() -> Result<()> {
    with_db("", |cluster, db| {
        NameServer::start(cluster.router(), LAN)?;
        let web = cluster.container(1, "web")?;
        let mut owner = web.netns.command("nft").arg("-i").stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
        writeln!(owner.stdin.as_ref().context("no input")?, "add table inet pontoon_names {{ flags owner; }}")?;
        wait_for("the foreign table", SOON, || web.netns.run("nft", &["list table inet pontoon_names"]))?;

        cluster.cni(&web, "app").add()?;
        let stub = Stub::new(&web, LAN)?;
        stub.resolves(OUTSIDE_NAME, LAN)?;
        let words = ["container web does not get the names"];
        shows(cluster, 1, "status", |status| mentions(&status["problems"], &words))?;

        // The wait closes the input, which ends nft.
        owner.wait()?;
        shows(cluster, 1, "status", |status| !mentions(&status["problems"], &words))?;
        stub.resolves("db", db[0])
    })
}

/// Before Linux 5.12, a killed daemon leaves such a table.
#[test]
fn a_table_without_an_owner_is_replaced_and_removed_before_release() -> Result<()> {
    with_db("", |cluster, db| {
        let web = cluster.container(1, "web")?;
        web.netns.run("nft", &["add table inet pontoon_names"])?;
        cluster.cni(&web, "app").add()?;
        let stub = Stub::new(&web, LAN)?;
        stub.resolves("db", db[0])?;

        cluster.daemon(1).kill9()?;
        cluster.daemon(1).up()?;
        wait_for("the names", SOON, || stub.resolves("db", db[0]))?;

        cluster.daemon(1).term()?;
        wait_for("the end of the daemon's table", SOON, || has_no_table(&web, "pontoon_names"))
    })
}

#[test]
fn a_silent_server_neither_blocks_other_servers_nor_uses_up_files_before_release() -> Result<()> {
    with_db("", |cluster, db| {
        NameServer::start(cluster.router(), LAN)?;
        let _silent = cluster.outside().enter(|| Ok(UdpSocket::bind((FAR, 53))?))?;
        let web = started(cluster, "web", "")?;
        let unanswered = Stub::new(&web, FAR)?;
        let stub = Stub::new(&web, LAN)?;

        let query = question(OUTSIDE_NAME, RecordType::A)?.to_vec()?;
        for _ in 0..30 {
            (0..50).try_for_each(|_| unanswered.socket.send(&query).map(drop))?;
            stub.resolves(OUTSIDE_NAME, LAN)?;
        }

        let files = fs::read_dir(format!("/proc/{}/fd", cluster.daemon(1).pid().context("no daemon")?))?.count();
        ensure!(files < 700, "{files} open files");
        unanswered.resolves("db", db[0])
    })
}

#[test]
fn names_resolve_as_on_a_podman_bridge_before_release() -> Result<()> {
    on_hosts(0, &[Software::PODMAN], |cluster| {
        NameServer::start(cluster.router(), LAN)?;
        NameServer::start(cluster.outside(), FAR)?;
        let podman = cluster.podman(0);
        create_network(cluster, "app", "")?;
        podman.docker("network create local")?;

        // The lookup is the first action of the container.
        let finds = |options: &str, name: &str, address: &str| {
            let shown = podman.docker(&format!("run --rm {options} {IMAGE} nslookup -type=a {name}"))?;
            ensure!(shown.split("Name:").nth(1).is_some_and(|answer| answer.contains(address)), "{options}: {shown}");
            Ok(())
        };

        for network in ["local", "app"] {
            let name = format!("db-{network}");
            podman.docker(&format!("run -d --name {name} --net {network} --network-alias db {IMAGE} sleep 1d"))?;
            let inspected = podman.get(&format!("/containers/{name}/json"))?;
            let address =
                inspected["NetworkSettings"]["Networks"][network]["IPAddress"].as_str().context("no address")?;

            let alone = format!("--net {network}");
            finds(&alone, &name, address)?;
            finds(&alone, "db.dns.podman", address)?;
            finds(&alone, OUTSIDE_NAME, &FAR.to_string())?;
            finds(&format!("{alone} --dns {LAN}"), OUTSIDE_NAME, &LAN.to_string())?;
            finds(&format!("{alone} --dns {LAN}"), "db", address)?;
            finds("--net local --net app", &name, address)?;
        }

        podman.docker(&format!("run -d --name web --net app {IMAGE} sleep 1d"))?;
        let why = cluster.cli(0).run("why web db")?;
        let has_resolved =
            items(&why["steps"]).any(|step| step["level"] == "ok" && step.to_string().contains("resolves db"));
        ensure!(has_resolved, "{why}");
        Ok(())
    })
}

#[test]
fn the_standby_resolver_outlasts_the_unit_of_systemd_before_release() -> Result<()> {
    on_hosts(0, &[Software::PODMAN], |cluster| {
        NameServer::start(cluster.outside(), FAR)?;
        create_network(cluster, "app", "")?;
        for name in ["db", "web"] {
            cluster.podman(0).docker(&format!("run -d --name {name} --net app {IMAGE} sleep 1d"))?;
        }
        let dns = DnsClient::of_server(cluster.podman(0).netns("web")?, FAR, PATIENCE)?;

        for is_killed in [false, true] {
            wait_for("the name", SOON, || dns.addresses("db")?.pop().context("no address"))?;
            let daemon = cluster.daemon(0);
            if is_killed { daemon.kill9() } else { daemon.term().map(drop) }?;

            let answer = wait_for("the end of the hold", SOON, || dns.query("db", RecordType::A))?;
            ensure!(answer.metadata.response_code == ResponseCode::ServFail, "{answer}");
            ensure!(dns.addresses(OUTSIDE_NAME)? == [FAR]);
            daemon.up()?;
        }

        wait_for("the end of the earlier standby resolvers", SOON, || {
            let count = cluster.booted(0).run("cat /proc/[0-9]*/comm | grep -cx pontoon-dns")?;
            ensure!(count.trim() == "1", "{count}");
            Ok(())
        })
    })
}

#[test]
fn a_container_without_a_real_name_server_gets_that_of_its_host_before_release() -> Result<()> {
    on_hosts(0, &[Software::PODMAN], |cluster| {
        let private = IpAddr::from([127, 0, 0, 7]);
        let server = NameServer::start(&cluster.hosts()[0].netns, private)?;
        cluster.booted(0).write("/etc/resolv.conf", &format!("nameserver {private}\n"))?;

        let podman = cluster.podman(0);
        create_network(cluster, "app", "")?;
        podman.docker("network create local")?;
        podman.docker(&format!("run -d --name moved --net local {IMAGE} sleep 1d"))?;
        podman.docker("network connect app moved")?;
        podman.docker("network disconnect local moved")?;

        let finds = |command: &str| {
            let shown = podman.docker(&format!("{command} nslookup -type=a {OUTSIDE_NAME}"))?;
            ensure!(shown.contains(&private.to_string()), "{command}: {shown}");
            Ok(())
        };
        finds(&format!("run --rm --net local {IMAGE}"))?;
        finds(&format!("run --rm --net app {IMAGE}"))?;
        finds("exec moved")?;

        podman.docker("network create --internal closed")?;
        finds(&format!("run --rm --net app,closed {IMAGE}"))?;

        let gateway = podman.docker("inspect --format {{.NetworkSettings.Networks.app.Gateway}} moved")?;
        let shown = podman.exec("moved", &format!("nslookup -type=a {OUTSIDE_NAME} {}", gateway.trim()))?;
        ensure!(shown.contains(&private.to_string()), "{shown}");

        create_network(cluster, "inside", "--internal")?;
        let before = server.clients.lock().len();
        let isolated = finds(&format!("run --rm --net inside,closed {IMAGE}"));
        ensure!(server.clients.lock().len() == before, "an isolated container has asked the host: {isolated:?}");
        Ok(())
    })
}

#[test]
fn each_container_has_an_srv_target_whatever_the_form_of_its_id() -> Result<()> {
    run_with(Options { hosts: 2, ..Options::default() }, |cluster| {
        cluster.form()?;
        cluster.cli(0).run("network create app")?;
        // containerd begins an id with the namespace, and two hosts can have the same id.
        let ids =
            [(0, "default-worker-1"), (0, "default-worker-2"), (1, "default-worker-1"), (1, "1b2c3d4e-aaaa-Bb.c")];

        let mut containers = Vec::new();
        let mut expected = Vec::new();
        for (index, (host, id)) in ids.into_iter().enumerate() {
            let container = cluster.container(host, &format!("c{index}"))?;
            let ports = serde_json::json!({"portMappings": [{"hostPort": 8080 + index, "containerPort": 80}]});
            let args = format!("pontoon.name=c{index};pontoon.aliases=pool");
            let mut call = cluster.cni(&container, "app").with_args(&args).with_runtime_config(ports);
            call.env.insert("CNI_CONTAINERID", id.to_owned());
            expected.extend(call.add()?);
            containers.push(container);
        }
        expected.sort();

        let client = DnsClient::of_server(containers[0].netns.clone(), LAN, PATIENCE)?;
        wait_for("all targets", SOON, || {
            let mut found = Vec::new();
            for record in client.query("pool", RecordType::SRV)?.answers {
                let RData::SRV(service) = record.data else { continue };
                found.extend(client.addresses(&service.target.to_ascii())?);
            }
            found.sort();
            ensure!(found == expected, "{found:?} instead of {expected:?}");
            Ok(())
        })
    })
}

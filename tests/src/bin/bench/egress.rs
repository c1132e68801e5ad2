//! Cost of enforced egress rules, compared with an open network.

use std::fmt;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use pontoon_proto::v1::CreateEgressRuleRequest;
use pontoon_proto::v1::policy_service_client::PolicyServiceClient;
use pontoon_tests::lab::dns::DnsClient;
use pontoon_tests::lab::far_side::{self, PORTS, private, public};
use pontoon_tests::lab::{Cluster, DaemonOptions, Docker, EngineKind, IMAGE, Netns, Options, run_with};
use pontoon_tests::refusal::fails_as;
use pontoon_tests::{Section, elapse, socket};
use tokio::runtime::Runtime;

use crate::path::processor::nanoseconds;
use crate::path::{Measurement, Unit, only_switch, rows};
use crate::route::ROUNDS;
use crate::stats::{median, ms, number, paired};

/// Number of rules of the smaller network.
const FEW_RULES: u16 = 10;
/// Number of rules of the larger network, which is the limit of a network.
pub(crate) const MANY_RULES: u16 = 10_000;
/// Name of the open network. Each network has containers with its own name.
const OPEN: &str = "open";
/// Name of the far side that a rule allows.
const NAME: &str = "pay.example.com";
/// Kind and text of each measured target, and an address of the target.
const TARGETS: [(&str, &str, IpAddr); 4] = [
    ("address", "192.168.77.5", private(5, false)),
    ("prefix", "192.168.77.128/25", private(200, false)),
    ("name", NAME, public(10, false)),
    ("`internet`", "internet", public(5, false)),
];
/// Domain of the measured queries.
const DOMAIN: &str = "bench.example.net";
/// Last bytes of the addresses in that domain. Each address has a name.
const RECORDS: Range<u8> = 40..240;
/// Number of concurrent requests that create rules. Each one reads all rules, so more would delay the heartbeats.
const CONCURRENCY: usize = 16;
/// Number of measured pairs of starts in each row.
const PAIRS: usize = 8;
/// Pause before a start, in which the engine and the daemon finish their work.
const CALM: Duration = Duration::from_millis(300);
/// Time after which a packet counts as lost.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Measurements of each way out.
pub(crate) const MEASUREMENTS: &[Measurement<WayOut>] =
    &[(ROUNDS, Unit::Time, WayOut::packets), (ROUNDS, Unit::Time, WayOut::connection)];
/// Columns of the [`MEASUREMENTS`].
pub(crate) const HEADER: [&str; 8] =
    ["", "path", "UDP packet", "ratio", "UDP round trip", "ratio", "connection", "ratio"];

/// Host with [`LEAST_FILTER`].
const LEAST_HOST: usize = 3;
/// Less than any such filter needs: its two hooks, with one lookup each in an empty set.
const LEAST_FILTER: &str = "
    table bridge least {
        set senders { type iface_index . ipv4_addr; size 256; }
        chain entry { type filter hook prerouting priority -190; iif . ip saddr @senders accept; }
    }
    table inet least {
        set calls { type ipv4_addr . ipv4_addr; size 256; }
        chain entry { type filter hook prerouting priority -151; ip saddr . ip daddr @calls accept; }
    }";

/// An enforced network. Each one has a host to itself, because the containers of a host share the filter's sets.
struct Enforced {
    name: &'static str,
    host: u16,
    rules: u16,
}

/// Runs the benchmark and returns the results. Fails if a forbidden connection passes.
pub(crate) fn measure(runtime: &Runtime, many_rules: u16) -> Result<Vec<Section>> {
    let networks =
        [Enforced { name: "few", host: 1, rules: FEW_RULES }, Enforced { name: "many", host: 2, rules: many_rules }];
    let records = Vec::from_iter(RECORDS.map(|last| format!("--host-record=n{last}.{DOMAIN},{}", public(last, false))));
    let mut sections = Vec::new();

    run_with(Options { hosts: 4, engines: vec![EngineKind::NEWEST; 4], ..Options::default() }, |cluster| {
        cluster.form()?;
        only_switch(cluster.lan())?;
        far_side::start_unrecorded(cluster, &Vec::from_iter(records.iter().map(String::as_str)))?;

        cluster.cli(0).run(&format!("network create {OPEN} --wait"))?;
        for network in &networks {
            network.create(runtime, cluster)?;
        }
        run_client(cluster.engine(0), OPEN)?;
        run_client(cluster.engine(LEAST_HOST), OPEN)?;
        cluster.hosts()[LEAST_HOST].netns.run("nft", &[LEAST_FILTER])?;

        let mut starts = Vec::new();
        for network in &networks {
            starts.push(network.starts(cluster, "the first one")?);
            run_client(network.engine(cluster), network.name)?;
            run_client(network.engine(cluster), OPEN)?;
            starts.push(network.starts(cluster, "a further one")?);
        }

        sections = vec![traffic(cluster, &networks)?, names(cluster, &networks)?, start_section(starts)];
        networks.iter().try_for_each(|network| network.expect_enforcement(cluster))
    })?;
    Ok(sections)
}

/// Compares the cost of a packet with that under the daemon `program` of the last release.
pub(crate) fn beside_release(runtime: &Runtime, program: &'static str) -> Result<Section> {
    let host = |program| {
        let daemon = DaemonOptions { program, ..DaemonOptions::default() };
        Options { hosts: 1, engines: vec![EngineKind::NEWEST], daemon, ..Options::default() }
    };

    let mut measured = Vec::new();
    run_with(host(Some(program)), |released| {
        run_with(host(None), |current| {
            let ways =
                ways_of(runtime, released, "last release")?.into_iter().zip(ways_of(runtime, current, "current")?);
            let groups = Vec::from_iter(["enforced", OPEN].into_iter().zip(ways.map(|(old, new)| vec![old, new])));
            measured = rows(&groups, MEASUREMENTS)?;
            Ok(())
        })
    })?;

    Ok(Section {
        title: "Egress rules beside the last release",
        how: format!(
            "As for the cost of egress rules, with {FEW_RULES} rules and an open container on the same host. A ratio is \
             the current time over that of the last release."
        ),
        header: HEADER.into(),
        rows: measured,
    })
}

/// Returns the ways out of an enforced and of an open container, on the only host of a cluster.
fn ways_of(runtime: &Runtime, cluster: &mut Cluster, name: &str) -> Result<[WayOut; 2]> {
    let network = Enforced { name: "few", host: 0, rules: FEW_RULES };
    cluster.form()?;
    only_switch(cluster.lan())?;
    far_side::start_unrecorded(cluster, &[])?;
    cluster.cli(0).run(&format!("network create {OPEN} --wait"))?;
    network.create(runtime, cluster)?;

    let way = |container, port| {
        run_client(cluster.engine(0), container)?;
        WayOut::open(name.to_owned(), cluster, cluster.engine(0).netns(container)?, (TARGETS[0].2, port).into())
    };
    let ways = [way(network.name, network.ports().next().context("no port")?)?, way(OPEN, 0)?];
    network.expect_enforcement(cluster).map(|()| ways)
}

fn run_client(engine: &Docker, network: &str) -> Result<()> {
    engine.docker(&format!("run -d --net {network} --name {network} {IMAGE}")).map(drop)
}

impl Enforced {
    fn engine<'a>(&self, cluster: &'a Cluster) -> &'a Docker {
        cluster.engine(self.host.into())
    }

    /// Returns the ports of the [`TARGETS`]. With a port of its own, each path has exactly one rule.
    fn ports(&self) -> impl Iterator<Item = u16> {
        (9000 + 100 * self.host..).step_by(2)
    }

    fn create(&self, runtime: &Runtime, cluster: &mut Cluster) -> Result<()> {
        cluster.cli(0).run(&format!("network create {} --wait", self.name))?;
        let api = PolicyServiceClient::new(runtime.block_on(socket::connect(&cluster.daemon(0).socket()))?);

        let measured =
            TARGETS.iter().zip(self.ports()).map(|((_, out, _), port)| ((*out).to_owned(), port.to_string()));
        let rules = measured.chain([(format!("*.{DOMAIN}"), "443".to_owned())]).chain((0..).map(unused_rule));
        let created = stream::iter(rules.take(self.rules.into())).map(|(out, ports)| {
            let ports = vec![format!("{ports}/tcp,{ports}/udp")];
            let request = CreateEgressRuleRequest { network: self.name.into(), from: vec!["any".into()], out, ports };
            let mut api = api.clone();
            async move { api.create_egress_rule(request).await.map(drop) }
        });
        runtime.block_on(created.buffer_unordered(CONCURRENCY).try_collect::<()>())?;

        cluster.cli(0).run(&format!("policy mode {} enforce --egress", self.name)).map(drop)
    }

    /// Returns the row for `docker run` on this network and on the open one.
    fn starts(&self, cluster: &Cluster, case: &str) -> Result<Vec<String>> {
        let engine = self.engine(cluster);
        let mut times = [Vec::new(), Vec::new()];

        for turn in 0..=PAIRS {
            for side in [turn % 2, 1 - turn % 2] {
                elapse(CALM);
                let begin = Instant::now();
                let id = engine.docker(&format!("run -d --net {} {IMAGE}", [self.name, OPEN][side]))?;
                times[side].push(ms(begin.elapsed()));
                engine.docker(&format!("rm --force {id}"))?;
            }
        }
        Ok([vec![self.to_string(), case.to_owned()], paired(&times[0][1..], &times[1][1..])].concat())
    }

    /// Checks that only the open network reaches another port of the targets.
    fn expect_enforcement(&self, cluster: &Cluster) -> Result<()> {
        for (kind, _, address) in TARGETS {
            let connect = |container: &str| {
                let client = self.engine(cluster).netns(container)?;
                client.enter(|| Ok(TcpStream::connect_timeout(&(address, PORTS[0]).into(), TIMEOUT)?))
            };
            connect(OPEN)?;
            fails_as(connect(self.name), &[ErrorKind::ConnectionRefused]).context(kind)?;
        }
        Ok(())
    }
}

impl fmt::Display for Enforced {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} rules", number(self.rules.into()).trim_end_matches(".0"))
    }
}

/// Returns the target and the ports of a rule that no packet uses. The gaps keep the daemon from merging the rules.
fn unused_rule(rule: u16) -> (String, String) {
    let [high, low] = rule.to_be_bytes();
    let start = format!("10.{}.{low}", 128 | high);
    let port = 1000 + rule % 5000;

    let target = if rule.is_multiple_of(2) { format!("{start}.1") } else { format!("{start}.0/{}", 25 + rule % 5) };
    let ports = if rule % 4 < 2 { port.to_string() } else { format!("{port}-{}", port + 20) };
    (target, ports)
}

/// The sockets of a client and of its server.
pub(crate) struct WayOut {
    name: String,
    client: Netns,
    /// Address at which the client reaches the listener.
    called: SocketAddr,
    listener: TcpListener,
    sender: UdpSocket,
    receiver: UdpSocket,
}

impl WayOut {
    fn open(name: String, cluster: &Cluster, client: Netns, target: SocketAddr) -> Result<Self> {
        let listener = cluster.outside().enter(|| Ok(TcpListener::bind(target)?))?;
        let receiver = cluster.outside().enter(|| Ok(UdpSocket::bind(target)?))?;

        let called = [listener.local_addr()?, receiver.local_addr()?];
        Self::connect(name, client, called, listener, receiver)
    }

    /// Opens a server at the wildcard and the port of `called`, which may be a published port.
    pub(crate) fn between(name: String, client: Netns, server: &Netns, called: SocketAddr) -> Result<Self> {
        let listener = server.enter(|| Ok(TcpListener::bind(("0.0.0.0", called.port()))?))?;
        let receiver = server.enter(|| Ok(UdpSocket::bind(("0.0.0.0", called.port()))?))?;

        Self::connect(name, client, [called; 2], listener, receiver)
    }

    /// The addresses are those of the listener and of the receiver, as the client calls them.
    fn connect(
        name: String,
        client: Netns,
        [called, sent_to]: [SocketAddr; 2],
        listener: TcpListener,
        receiver: UdpSocket,
    ) -> Result<Self> {
        let sender = client.enter(|| Ok(UdpSocket::bind("0.0.0.0:0")?))?;

        sender.connect(sent_to)?;
        sender.set_read_timeout(Some(TIMEOUT))?;
        receiver.set_read_timeout(Some(TIMEOUT))?;
        Ok(Self { name, client, called, listener, sender, receiver })
    }

    /// Returns the nanoseconds for a UDP packet, and for its round trip.
    fn packets(&self) -> Result<Vec<f64>> {
        let send = || self.sender.send(&[0; 64]).and_then(|_| self.receiver.recv_from(&mut [0; 64]));
        let round_trip = nanoseconds(|| {
            self.receiver.send_to(&[0; 64], send()?.1)?;
            self.sender.recv(&mut [0; 64]).map(drop)
        })?;
        Ok(vec![nanoseconds(|| send().map(drop))?, round_trip])
    }

    /// Returns the nanoseconds to open, accept and close a connection.
    fn connection(&self) -> Result<Vec<f64>> {
        // The server's end closes first, so that `TIME_WAIT` does not use up the client's ports.
        let connect = || TcpStream::connect(self.called).and_then(|_client| self.listener.accept().map(drop));
        self.client.enter(|| Ok(vec![nanoseconds(connect)?]))
    }
}

impl fmt::Display for WayOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

fn traffic(cluster: &Cluster, networks: &[Enforced]) -> Result<Section> {
    let tables = |host: usize| cluster.hosts()[host].netns.run("nft", &["list", "tables"]);
    ensure!(!tables(0)?.contains("bridge") && tables(1)?.contains("bridge"), "the wrong hosts have the filter");

    let open = |name, engine: &Docker| WayOut::open(name, cluster, engine.netns(OPEN)?, (public(5, false), 0).into());
    let mut ways = vec![
        open("open, host without the filter".to_owned(), cluster.engine(0))?,
        open("open, two bare lookups".to_owned(), cluster.engine(LEAST_HOST))?,
    ];
    for network in networks {
        let engine = network.engine(cluster);
        ways.push(open(format!("open, beside {network}"), engine)?);

        DnsClient::in_container(engine, network.name)?.addresses(NAME)?;
        for ((kind, _, address), port) in TARGETS.into_iter().zip(network.ports()) {
            let client = engine.netns(network.name)?;
            ways.push(WayOut::open(format!("{network}, by {kind}"), cluster, client, (address, port).into())?);
        }
    }

    Ok(Section {
        title: "Cost of egress rules",
        how: format!(
            "A container calls a server behind the router, and one thread serves both ends. Each enforced network has a \
             host of its own. All rules select the container, for TCP and UDP. Most rules are addresses and prefixes, \
             half of them with a range of ports. Processor time in nanoseconds, medians of {ROUNDS} rounds in turn. \
             Each ratio is over the first row. The second row is a lower bound for nftables: one lookup for the sender, \
             and one for the call."
        ),
        header: HEADER.into(),
        rows: rows(&[("Docker", ways)], MEASUREMENTS)?,
    })
}

fn names(cluster: &Cluster, networks: &[Enforced]) -> Result<Section> {
    let mut rows = Vec::new();
    for network in networks {
        let client = |container| DnsClient::in_container(network.engine(cluster), container);
        let clients = [client(network.name)?, client(OPEN)?];

        for case in ["new", "known"] {
            let [ours, open] = query_all(&clients)?;
            let mut added = Vec::from_iter(ours.iter().zip(&open).map(|(own, other)| own - other));
            added.sort_by(f64::total_cmp);

            let figures = [median(&ours), median(&open), median(&added), added[added.len() * 95 / 100]];
            rows.push([network.to_string(), case.to_owned()].into_iter().chain(figures.map(number)).collect());
        }
    }

    Ok(Section {
        title: "An allowed name",
        how: format!(
            "Two containers of one host ask in turn for {} names below an allowed wildcard, and then for the same names \
             again. dnsmasq gives each name an address of its own. Milliseconds, medians.",
            RECORDS.len()
        ),
        header: vec!["network", "address", "enforced", "open", "added", "added, p95"],
        rows,
    })
}

/// Returns the milliseconds of each client's query for each of the [`RECORDS`].
fn query_all(clients: &[DnsClient; 2]) -> Result<[Vec<f64>; 2]> {
    let mut times = [Vec::new(), Vec::new()];

    for (turn, last) in RECORDS.enumerate() {
        let name = format!("n{last}.{DOMAIN}");
        for side in [turn % 2, 1 - turn % 2] {
            let begin = Instant::now();
            let answer = clients[side].addresses(&name)?;
            times[side].push(ms(begin.elapsed()));
            ensure!(answer == [public(last, false)], "{name} has {answer:?}");
        }
    }
    Ok(times)
}

fn start_section(rows: Vec<Vec<String>>) -> Section {
    Section {
        title: "`docker run -d` under egress rules",
        how: format!(
            "A pair is one start on the enforced network and one on the open network, in a changing order. \
             {PAIRS} pairs in each row, after one that does not count. Milliseconds, medians."
        ),
        header: vec!["network", "container on the host", "open", "enforced over open", "interval", "all pairs"],
        rows,
    }
}

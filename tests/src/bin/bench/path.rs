//! Cost of the path between two containers, compared with a veth pair, a VXLAN made by hand, and Swarm's overlay.

pub(crate) mod processor;
mod wall_clock;

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use pontoon_node::kernel::has_wireguard;
use pontoon_tests::lab::{Cluster, DaemonOptions, EngineKind, IMAGE, LAN_INTERFACE, Lab, Netns, Options, run_with};
use pontoon_tests::{Section, wait_for};

use self::wall_clock::{BYTES, PACKETS, awake, latency, tcp, udp, udp_polled};
use crate::docker::swarm;
use crate::stats::{median, number, ratio};

/// Number of measurements of the processor time on each path.
const PROCESSOR_ROUNDS: usize = 151;
/// Number of measurements with iperf3 on each path.
const THROUGHPUT_ROUNDS: usize = 61;
/// Number of measurements with sockperf on each path.
const LATENCY_ROUNDS: usize = 3;
/// Timeout for the creation of a path.
const READY: Duration = Duration::from_secs(20);

/// A path from one namespace to another.
pub(crate) struct Path {
    name: String,
    client: Netns,
    server: Netns,
    address: IpAddr,
}

impl Path {
    fn new(name: &str, [client, server]: [Netns; 2], address: IpAddr) -> Result<Self> {
        wait_for(name, READY, || client.reaches(address, 1))?;
        Ok(Self { name: name.to_owned(), client, server, address })
    }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// Name of a setting, and its paths. The first path is the reference for the others.
pub(crate) type Group<P = Path> = (&'static str, Vec<P>);

/// Runs the benchmark and returns the results.
pub(crate) fn measure() -> Result<Vec<Section>> {
    let two = || Options { hosts: 2, ..Options::default() };
    let off = DaemonOptions { args: vec!["--fast-path=off".to_owned()], ..DaemonOptions::default() };
    let (bare, mut sections) = (Lab::new(2)?, Vec::new());
    run_with(Options { daemon: off, ..two() }, |bridged| {
        run_with(Options { hosts: 4, ..two() }, |fast| {
            run_with(Options { engines: vec![EngineKind::Suite("trixie"); 2], ..two() }, |engines| {
                let [near, far] = without_docker(&bare, bridged, fast)?;
                let groups = [near, far, with_docker(engines)?];
                [bare.lan(), bridged.lan(), fast.lan(), engines.lan()].into_iter().try_for_each(only_switch)?;
                sections = vec![processor_time(&groups)?, throughput(&groups[1..])?];
                if has_wireguard() {
                    sections.push(encryption(fast)?);
                }
                Ok(())
            })
        })
    })?;
    Ok(sections)
}

/// Keeps the frames of a namespace's bridges away from iptables. A lab's LAN needs this setting, because the LAN stands
/// for a switch, which costs the hosts nothing.
pub(crate) fn only_switch(netns: &Netns) -> Result<()> {
    netns.run("sysctl", &["--ignore", "--quiet", "net.bridge.bridge-nf-call-iptables=0"]).map(drop)
}

fn without_docker(bare: &Lab, bridged: &mut Cluster, fast: &mut Cluster) -> Result<[Group; 2]> {
    for cluster in [&mut *bridged, &mut *fast] {
        cluster.form()?;
        cluster.cli(0).run("network create n --internal")?;
    }
    fast.cli(0).run("network create egress")?;
    let pontoon = |name: &str, cluster: &Cluster, network: &str, [from, to]: [usize; 2]| {
        let (client, _) = cluster.attached(from, &format!("client{to}"), network)?;
        let (server, attached) = cluster.attached(to, &format!("server{to}"), network)?;
        Path::new(name, [client.netns, server.netns], attached.addresses[0])
    };
    let near = vec![
        veth_pair(bare)?,
        pontoon("Pontoon, bridge", bridged, "n", [0, 0])?,
        pontoon("Pontoon, fast path", fast, "n", [0, 0])?,
    ];
    let far = vec![
        by_hand(bare)?,
        Path::new("bare hosts", [0, 1].map(|host| bare.hosts()[host].netns.clone()), bare.hosts()[1].address.into())?,
        pontoon("Pontoon, bridge", bridged, "n", [0, 1])?,
        pontoon("Pontoon, fast path", fast, "n", [0, 1])?,
        pontoon("Pontoon, fast path, hosts with NAT", fast, "egress", [2, 3])?,
    ];
    Ok([("one host", near), ("two hosts", far)])
}

/// Compares a plain and an encrypted network. The kernel's own threads encrypt, so only the wall clock shows the cost.
fn encryption(cluster: &Cluster) -> Result<Section> {
    let path = |name: &str, flag: &str| {
        cluster.cli(0).run(&format!("network create {name} --internal {flag}"))?;
        let (client, _) = cluster.attached(0, &format!("{name}-client"), name)?;
        let (server, attached) = cluster.attached(1, &format!("{name}-server"), name)?;
        Path::new(name, [client.netns, server.netns], attached.addresses[0])
    };
    let paths = vec![path("plain", "")?, path("encrypted", "--encrypted")?];
    Ok(Section { title: "Cost of encryption", ..throughput(&[("two hosts", paths)])? })
}

fn with_docker(cluster: &mut Cluster) -> Result<Group> {
    cluster.form()?;
    cluster.cli(0).run("network create ours --wait")?;
    swarm(cluster)?;
    let path = |name: &str, network: &str| {
        let start = |host: usize| {
            let engine = cluster.engine(host);
            wait_for(network, READY, || engine.docker(&format!("network inspect {network}")))?;
            engine.docker(&format!("run -d --net {network} --name {network}{host} {IMAGE}"))?;
            engine.netns(&format!("{network}{host}"))
        };
        let ends = [start(0)?, start(1)?];
        let inspect = format!("inspect -f {{{{.NetworkSettings.Networks.{network}.IPAddress}}}} {network}1");
        Path::new(name, ends, cluster.engine(1).docker(&inspect)?.parse()?)
    };
    Ok(("two Docker hosts", vec![path("Swarm", "swarm")?, path("Pontoon, fast path", "ours")?]))
}

fn veth_pair(lab: &Lab) -> Result<Path> {
    let ends = [lab.netns("veth-0")?, lab.netns("veth-1")?];
    ends[0].ip(&format!("link add eth0 mtu 1450 type veth peer name eth0 mtu 1450 netns {}", ends[1].name()))?;
    with_addresses("veth pair", ends)
}

/// Creates a VXLAN device and a bridge on two hosts, with a namespace behind each bridge.
fn by_hand(lab: &Lab) -> Result<Path> {
    let ends = [lab.netns("by-hand-0")?, lab.netns("by-hand-1")?];
    for (index, host) in lab.hosts().iter().enumerate() {
        let (netns, local, peer) = (&host.netns, host.address, lab.hosts()[1 - index].address);
        netns.ip("link add br0 type bridge")?;
        let vxlan = format!("type vxlan id 100 local {local} remote {peer} dev {LAN_INTERFACE} dstport 4789");
        netns.ip(&format!("link add vx0 mtu 1450 {vxlan}"))?;
        netns.ip(&format!("link add port0 mtu 1450 type veth peer name eth0 mtu 1450 netns {}", ends[index].name()))?;
        for device in ["vx0", "port0"] {
            netns.ip(&format!("link set {device} master br0 up"))?;
        }
        netns.ip("link set br0 up")?;

        // Pontoon has the same setting in its namespace. Without the setting, only the baseline would pay for iptables.
        only_switch(netns)?;
    }
    with_addresses("VXLAN by hand", ends)
}

fn with_addresses(name: &str, ends: [Netns; 2]) -> Result<Path> {
    for (number, end) in (1..).zip(&ends) {
        end.ip(&format!("addr add 10.99.0.{number}/24 dev eth0"))?;
        end.ip("link set eth0 up")?;
    }
    Path::new(name, ends, [10, 99, 0, 2].into())
}

/// Number of rounds, and a function that measures some figures of a path.
type Measurement<P> = (usize, fn(&P) -> Result<Vec<f64>>);

/// Returns a row for each path: the medians, each with its ratio. The paths of a group take turns in each measurement,
/// so that a change of the machine's speed affects all paths.
pub(crate) fn rows<P: fmt::Display>(groups: &[Group<P>], measurements: &[Measurement<P>]) -> Result<Vec<Vec<String>>> {
    let mut all = Vec::new();
    for (group, paths) in groups {
        let mut rows: Vec<_> = paths.iter().map(|path| vec![(*group).to_owned(), path.to_string()]).collect();
        for (rounds, measure) in measurements {
            let named = |path: &P| measure(path).with_context(|| format!("{group}: {path}"));
            let round = |_| paths.iter().map(named).collect::<Result<Vec<_>>>();
            let rounds = (0..*rounds).map(round).collect::<Result<Vec<_>>>()?;
            for figure in 0..rounds[0][0].len() {
                let of = |path: usize| median(&rounds.iter().map(|round| round[path][figure]).collect::<Vec<_>>());
                for (path, row) in rows.iter_mut().enumerate() {
                    let ratios: Vec<_> = rounds.iter().map(|round| round[path][figure] / round[0][figure]).collect();
                    row.extend([number(of(path)), ratio(median(&ratios), 1.0)]);
                }
            }
        }
        all.extend(rows);
    }
    Ok(all)
}

fn processor_time(groups: &[Group]) -> Result<Section> {
    Ok(Section {
        title: "Processor time of a packet",
        how: format!(
            "One thread has a socket at each end of a path, and sends and receives. The thread's processor time \
             covers the whole path on both hosts. VXLAN by hand: `ip` creates a VXLAN device and a bridge on hosts \
             without any firewall rule; as in Pontoon's namespace, `bridge-nf-call-iptables` is 0. \
             Pontoon's network is internal; on the hosts with NAT the network has egress, so \
             these hosts track connections. Swarm and Pontoon share the two Docker hosts, each with its default \
             settings. The LAN of all paths is a \
             bridge that does not call iptables. Nanoseconds, medians of \
             {PROCESSOR_ROUNDS} rounds in turn. A ratio compares with the first path on the same kind of hosts, \
             and is the median of the ratios within the rounds."
        ),
        header: vec!["", "path", "UDP, 64 bytes", "ratio", "UDP round trip", "ratio", "TCP, 64 KiB", "ratio"],
        rows: rows(groups, &[(PROCESSOR_ROUNDS, |path| processor::measure(path).map(Vec::from))])?,
    })
}

fn throughput(groups: &[Group]) -> Result<Section> {
    Ok(Section {
        title: "Throughput and latency",
        how: format!(
            "On each path between two hosts, iperf3 sends {PACKETS} packets or {BYTES} bytes, and sockperf runs for \
             {} s; medians of {THROUGHPUT_ROUNDS} rounds in \
             turn, and of {LATENCY_ROUNDS} for the latency. \
             Client and server have one processor each, and a loop of the lowest priority keeps each processor awake. \
             iperf3's receiver still sleeps between two packets, so each packet includes a wake-up. \
             For the column \"polled\", the benchmark itself sends the packets, to a receiver that never sleeps. \
             The latency is half of a round trip of 64 bytes over TCP.",
            wall_clock::SECONDS
        ),
        header: vec![
            "",
            "path",
            "UDP, 64 bytes, packets/s",
            "ratio",
            "polled, packets/s",
            "ratio",
            "latency, p50 µs",
            "ratio",
            "TCP, Gbit/s",
            "ratio",
        ],
        rows: rows(
            groups,
            &[
                (THROUGHPUT_ROUNDS, |path| awake(path, udp)),
                (THROUGHPUT_ROUNDS, |path| awake(path, udp_polled)),
                (LATENCY_ROUNDS, |path| awake(path, latency)),
                (THROUGHPUT_ROUNDS, |path| awake(path, tcp)),
            ],
        )?,
    })
}

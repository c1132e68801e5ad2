//! Rate and latency of committed writes, compared with etcd.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::unistd::Pid;
use pontoon_tests::lab::{Cluster, run};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use crate::Scope;
use crate::etcd::Etcd;
use crate::stats::{median, ms, number, per_second, percentile, ratio_of_medians};
use crate::usage::Usage;
use crate::writer::{VALUE_BYTES, Writer};
use pontoon_tests::Section;

/// Numbers of clients.
const CLIENTS: [usize; 3] = [1, 16, 64];
/// Number of measurements per candidate. The candidates alternate.
const ROUNDS: usize = 7;
/// Duration of a measurement.
const MEASUREMENT: Duration = Duration::from_secs(1);

/// A kind of write, and the servers that receive the writes.
struct Candidate {
    what: What,
    sockets: Vec<PathBuf>,
    seen: Load,
}

#[derive(Clone, Copy)]
enum What {
    Label,
    Network,
    Put,
}

/// Latencies of the clients' writes, and the rate of each measurement.
#[derive(Debug, Default)]
struct Load {
    latencies: Vec<Duration>,
    rates: Vec<f64>,
    /// Usage of the three servers.
    usage: Usage,
}

impl Load {
    fn add(&mut self, other: Self) {
        self.latencies.extend(other.latencies);
        self.latencies.sort_unstable();
        self.rates.extend(other.rates);
        self.usage += other.usage;
    }

    fn cells(&self) -> [String; 5] {
        let percentile = |percent| number(ms(percentile(&self.latencies, percent)));
        let each = |total: f64| number(total / self.latencies.len() as f64);
        let (time, wake_ups) = (each(self.usage.time.as_secs_f64() * 1e6), each(self.usage.wake_ups as f64));
        [number(median(&self.rates)), percentile(50), percentile(99), time, wake_ups]
    }
}

/// Runs the benchmark and returns the results.
pub(crate) fn measure(runtime: &Runtime, scope: Scope) -> Result<Section> {
    let mut rows = Vec::new();
    run(|cluster| {
        let etcd = Etcd::start(cluster, runtime)?;
        for clients in CLIENTS.into_iter().filter(|clients| scope == Scope::Full || *clients == 16) {
            rows.extend(with_clients(clients, cluster, &etcd, runtime)?);
        }
        Ok(())
    })?;
    Ok(Section {
        title: "Committed writes",
        how: format!(
            "Three nodes, each with a pontoond and an etcd member with default settings. All of them sync to one \
             disk. Each client has its own connection (gRPC over the unix socket), and sends one write at a time. \
             \"label\" is `node label` with a short value. \"network\" is `network create` and `network rm` in turn; \
             each command counts. etcd gets puts of {VALUE_BYTES} bytes. {ROUNDS} turns of {} s each; medians of \
             the rates. \
             \"µs\" is the processor time of all three servers for one write, and \"wake-ups\" counts their voluntary \
             context switches.",
            MEASUREMENT.as_secs_f64()
        ),
        header: vec![
            "clients",
            "through",
            "write",
            "writes/s",
            "p50 ms",
            "p99 ms",
            "µs",
            "wake-ups",
            "etcd writes/s",
            "etcd p50",
            "etcd p99",
            "etcd µs",
            "etcd wake-ups",
            "ratio",
        ],
        rows,
    })
}

fn with_clients(clients: usize, cluster: &mut Cluster, etcd: &Etcd, runtime: &Runtime) -> Result<Vec<Vec<String>>> {
    let daemons: Vec<PathBuf> = cluster.daemons().iter().map(|daemon| daemon.socket()).collect();
    let members: Vec<PathBuf> = (0..daemons.len()).map(|host| etcd.socket(host)).collect();
    let leader = |sockets: &[PathBuf], host: usize| vec![sockets[host].clone()];
    let our_leader = leader(&daemons, cluster.leader()?);
    let their_leader = leader(&members, etcd.wait_agreed(runtime)?);
    let candidate = |what, sockets| Candidate { what, sockets, seen: Load::default() };
    let mut candidates = [
        candidate(What::Label, daemons.clone()),
        candidate(What::Put, members),
        candidate(What::Label, our_leader.clone()),
        candidate(What::Put, their_leader),
        candidate(What::Network, daemons),
        candidate(What::Network, our_leader),
    ];
    let ours: Vec<Pid> = cluster.daemons().iter().filter_map(|daemon| daemon.pid()).collect();
    let theirs: Vec<Pid> = (0..ours.len()).filter_map(|host| etcd.pid(host)).collect();
    for _ in 0..ROUNDS {
        for candidate in &mut candidates {
            let servers = if matches!(candidate.what, What::Put) { &theirs } else { &ours };
            candidate.seen.add(runtime.block_on(load(candidate, clients, servers))?);
        }
    }
    let [label, put, leader_label, leader_put, network, leader_network] = &candidates.map(|candidate| candidate.seen);
    let row = |through: &str, write: &str, ours: &Load, theirs: &Load| {
        let mut row = vec![clients.to_string(), through.to_owned(), write.to_owned()];
        row.extend(ours.cells());
        row.extend(theirs.cells());
        row.push(ratio_of_medians(&theirs.rates, &ours.rates));
        row
    };
    Ok(vec![
        row("all nodes", "label", label, put),
        row("the leader", "label", leader_label, leader_put),
        row("all nodes", "network", network, put),
        row("the leader", "network", leader_network, leader_put),
    ])
}

/// Runs clients for one measurement, distributed over the servers.
async fn load(candidate: &Candidate, clients: usize, servers: &[Pid]) -> Result<Load> {
    let mut writers = Vec::new();
    for client in 0..clients {
        let socket = &candidate.sockets[client % candidate.sockets.len()];
        let mut writer = match candidate.what {
            What::Label => Writer::label(socket, client).await?,
            What::Network => Writer::network(socket, client).await?,
            What::Put => Writer::put(socket, client).await?,
        };
        // Open all connections before the measurement. Two writes are necessary: the second write removes the network
        // that the first write has created.
        for number in 0..2 {
            writer.write(number).await.context("the first writes")?;
        }
        writers.push(writer);
    }
    let (before, start) = (Usage::of(servers)?, Instant::now());
    let mut tasks: JoinSet<Result<Vec<Duration>>> =
        writers.into_iter().map(|writer| write_until(writer, start + MEASUREMENT)).collect();
    let mut latencies = Vec::new();
    while let Some(task) = tasks.join_next().await {
        latencies.extend(task??);
    }
    let rates = vec![per_second(latencies.len() as u64, start.elapsed())];
    Ok(Load { latencies, rates, usage: Usage::of(servers)? - before })
}

/// Writes until `end`. Returns the latency of every write.
pub(crate) async fn write_until(mut writer: Writer, end: Instant) -> Result<Vec<Duration>> {
    let mut latencies = Vec::new();
    // An even number of writes, so that no network is left.
    for number in 0.. {
        let start = Instant::now();
        if start >= end && number % 2 == 0 {
            break;
        }
        writer.write(number).await.with_context(|| format!("write {number}"))?;
        latencies.push(start.elapsed());
    }
    Ok(latencies)
}

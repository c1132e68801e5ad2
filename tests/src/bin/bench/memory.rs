//! Memory and processor time of an idle daemon, compared with an etcd member.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::unistd::Pid;
use pontoon_tests::lab::{Cluster, run};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use crate::Scope;
use crate::etcd::Etcd;
use crate::heartbeats::Heartbeats;
use crate::stats::{median, number, per_second, ratio_of_medians};
use crate::usage::Usage;
use crate::writer::{VALUE_BYTES, Writer};
use pontoon_tests::{Section, elapse};

/// Number of networks.
const NETWORKS: usize = 10;
/// Number of endpoints, two on each network.
const ENDPOINTS: usize = 20;

/// Number of clients that write before each further measurement.
const CLIENTS: usize = 32;
/// Number of times that the clients write.
const ROUNDS: u64 = 8;
/// Number of writes per client in a round.
const WRITES: u64 = 1563;

/// Time before the idle measurement, in which spare threads end.
const CALM: Duration = Duration::from_secs(12);
/// Duration of the idle measurement. The slowest periodic tasks run once in this time.
const IDLE: Duration = Duration::from_secs(30);

/// Memory of a process, in MB.
#[derive(Debug, Clone, Copy)]
struct Memory {
    /// Resident set size, including shared pages such as the program text of all daemons.
    rss: f64,
    /// Anonymous memory: heap, stacks and other changed pages.
    private: f64,
}

/// Runs the benchmark and returns the results.
pub(crate) fn measure(runtime: &Runtime, scope: Scope) -> Result<Section> {
    let mut rows = Vec::new();
    run(|cluster| {
        let etcd = Etcd::start(cluster, runtime)?;
        populate(cluster)?;
        runtime.block_on(populate_etcd(&etcd))?;
        let heartbeats = Heartbeats::start(cluster)?;
        elapse(CALM);
        let pairs = pairs(cluster, &etcd, runtime)?;
        rows.extend(idle(&pairs[..2], heartbeats.pids())?);
        heartbeats.stop()?;
        rows.extend(look(&pairs, "idle")?);
        if scope == Scope::Headlines {
            return Ok(());
        }

        let daemons = cluster.daemons().iter().map(|daemon| daemon.socket()).collect::<Vec<_>>();
        let members = (0..3).map(|host| etcd.socket(host)).collect::<Vec<_>>();
        for round in 1..=ROUNDS {
            runtime.block_on(write_many(&daemons, &members))?;
            if !round.is_power_of_two() {
                continue;
            }
            cluster.wait_same_state()?;
            rows.extend(look(&pairs, &format!("after {} writes", round * CLIENTS as u64 * WRITES))?);
        }
        Ok(())
    })?;
    Ok(Section {
        title: "Idle memory",
        how: format!(
            "Three nodes with {NETWORKS} networks and {ENDPOINTS} endpoints, without load. etcd has the same number \
             of keys. The idle time is {} s. \"Heartbeats alone\" are three more processes on the same hosts, \
             without Raft and without a store. One process sends a message to the two others on gRPC streams with TLS, \
             as often as Pontoon's idle leader, and gets the answers. The writes are labels, and values of {VALUE_BYTES} bytes. \
             \"Resident\" is VmRSS. \"Private\" omits the pages of files, such as the program.",
            IDLE.as_secs()
        ),
        header: vec!["", "pontoond", "etcd", "ratio", "heartbeats alone"],
        rows,
    })
}

/// Role, and the processes of Pontoon and of etcd that have the role.
type Pair = (&'static str, [Pid; 2]);

fn pairs(cluster: &mut Cluster, etcd: &Etcd, runtime: &Runtime) -> Result<[Pair; 3]> {
    let (ours, theirs) = (cluster.leader()?, etcd.wait_agreed(runtime)?);
    let mut after = |offset: usize| {
        let both = cluster.daemon((ours + offset) % 3).pid().zip(etcd.pid((theirs + offset) % 3));
        both.map(<[Pid; 2]>::from).context("a server does not run")
    };
    Ok([("leader", after(0)?), ("follower", after(1)?), ("follower", after(2)?)])
}

/// Returns the rows with the processor time and the wake-ups. `alone` has a process of [`Heartbeats`] for each pair.
fn idle(pairs: &[Pair], alone: [Pid; 2]) -> Result<Vec<Vec<String>>> {
    let read = |at: usize| {
        let [ours, theirs] = pairs[at].1;
        anyhow::Ok([Usage::of(&[ours])?, Usage::of(&[theirs])?, Usage::of(&[alone[at]])?])
    };
    let before = [read(0)?, read(1)?];
    elapse(IDLE);
    let mut rows = Vec::new();
    for (at, (role, _)) in pairs.iter().enumerate() {
        let after = read(at)?;
        let used = [0, 1, 2].map(|side| after[side] - before[at][side]);
        let shares = used.map(|used| used.time.div_duration_f64(IDLE) * 100.0);
        let wake_ups = used.map(|used| per_second(used.wake_ups, IDLE));
        for (what, [ours, theirs, alone]) in [("% of a core", shares), ("wake-ups/s", wake_ups)] {
            rows.push(vec![
                format!("idle: {role}, {what}"),
                number(ours),
                number(theirs),
                String::new(),
                number(alone),
            ]);
        }
    }
    Ok(rows)
}

/// Returns the rows with the medians of the nodes' memory.
fn look(pairs: &[Pair], when: &str) -> Result<[Vec<String>; 2]> {
    let read = |side: usize| pairs.iter().map(|(_, pids)| Memory::of(pids[side])).collect::<Result<Vec<_>>>();
    let sides = [read(0)?, read(1)?];

    let row = |kind: &str, size: fn(&Memory) -> f64| {
        let [ours, theirs] = sides.each_ref().map(|nodes| nodes.iter().map(size).collect::<Vec<_>>());
        let name = format!("{when}: median node, {kind} MB");
        vec![name, number(median(&ours)), number(median(&theirs)), ratio_of_medians(&ours, &theirs), String::new()]
    };
    Ok([row("resident", |memory| memory.rss), row("private", |memory| memory.private)])
}

/// Sends the same number of writes to Pontoon, then to etcd.
async fn write_many(daemons: &[PathBuf], members: &[PathBuf]) -> Result<()> {
    for ours in [true, false] {
        let mut tasks = JoinSet::new();
        for client in 0..CLIENTS {
            let mut writer = match ours {
                true => Writer::label(&daemons[client % daemons.len()], client).await?,
                false => Writer::put(&members[client % members.len()], client).await?,
            };
            tasks.spawn(async move {
                for number in 0..WRITES {
                    writer.write(number).await?;
                }
                anyhow::Ok(())
            });
        }
        while let Some(done) = tasks.join_next().await {
            done??;
        }
    }
    Ok(())
}

impl Memory {
    fn of(pid: Pid) -> Result<Self> {
        let path = format!("/proc/{pid}/smaps_rollup");
        let text = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
        let field = |name: &str| -> Result<f64> {
            let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_suffix("kB"));
            let kib: f64 = line.with_context(|| format!("{path} has no {name}"))?.trim().parse()?;
            Ok(kib * 1024.0 / 1e6)
        };
        Ok(Self { rss: field("Rss:")?, private: field("Anonymous:")? })
    }
}

fn populate(cluster: &mut Cluster) -> Result<()> {
    for number in 0..NETWORKS {
        cluster.cli(number % 3).run(&format!("network create net-{number}"))?;
    }
    for number in 0..ENDPOINTS {
        cluster.attached(number % 3, &format!("idle-{number}"), &format!("net-{}", number % NETWORKS))?;
    }
    cluster.wait_same_state()
}

async fn populate_etcd(etcd: &Etcd) -> Result<()> {
    for number in 0..NETWORKS + ENDPOINTS {
        Writer::put(&etcd.socket(number % 3), number).await?.write(0).await?;
    }
    Ok(())
}

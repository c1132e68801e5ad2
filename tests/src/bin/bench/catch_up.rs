//! Time until a member has caught up after a long absence or a lost disk, and the effect on writers.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use pontoon_proto::v1::StatusRequest;
use pontoon_proto::v1::cluster_service_client::ClusterServiceClient;
use pontoon_tests::lab::run;
use pontoon_tests::{elapse, wait_closely};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use crate::stats::{number, per_second};
use crate::writer::Writer;
use pontoon_tests::Section;
use pontoon_tests::socket;

/// Number of clients that write without pauses, through the two remaining members.
const CLIENTS: usize = 32;
/// Number of entries that the absent member misses.
const MISSED: u64 = 100_000;
/// Duration of a measurement during which no member returns.
const MEASUREMENT: Duration = Duration::from_secs(5);
/// Timeout for the return of a member.
const DEADLINE: Duration = Duration::from_secs(120);

/// Duration and number of writes of an event, such as a member's return.
struct Seen {
    what: &'static str,
    took: Duration,
    writes: u64,
}

impl Seen {
    fn per_second(&self) -> f64 {
        per_second(self.writes, self.took)
    }
}

/// Runs the benchmark and returns the results.
pub(crate) fn measure(runtime: &Runtime) -> Result<Section> {
    let mut seen = Vec::new();
    run(|cluster| {
        let follower = (cluster.leader()? + 1) % 3;
        let stay: Vec<usize> = (0..3).filter(|host| *host != follower).collect();
        let sockets: Vec<PathBuf> = stay.iter().map(|host| cluster.daemons()[*host].socket()).collect();
        let load = Load::start(runtime, &sockets)?;
        load.during("warming up", pass)?;
        let leader = cluster.leader()?;
        let leading = cluster.daemons()[leader].socket();
        seen.push(load.during("three members", pass)?);

        cluster.daemon(follower).kill9()?;
        seen.push(load.during("one member is down", pass)?);
        miss(runtime, &leading)?;
        seen.push(load.during("the member returns and catches up", || {
            cluster.daemon(follower).up()?;
            in_step(runtime, &leading, &cluster.daemons()[follower].socket())
        })?);
        seen.push(load.during("three members", pass)?);

        cluster.daemon(follower).kill9()?;
        fs::remove_dir_all(cluster.daemon(follower).data_dir())?;
        let name = format!("h{}", follower + 1);
        cluster.cli(leader).run(&format!("node rm --force {name}"))?;
        miss(runtime, &leading)?;
        seen.push(load.during("the member joins again, without its folder", || {
            cluster.daemon(follower).up()?;
            cluster.join(follower, leader)?;
            in_step(runtime, &leading, &cluster.daemons()[follower].socket())
        })?);
        load.stop(runtime)
    })?;
    let row = |seen: &Seen| vec![seen.what.to_owned(), number(seen.took.as_secs_f64()), number(seen.per_second())];
    Ok(Section {
        title: "A member that has missed 100,000 entries, or lost its disk",
        how: format!(
            "Three nodes with default settings, all on one disk. {CLIENTS} clients write labels through two of the \
             nodes all the time, each client one write after the other. The third node, a follower, is killed, and is \
             started again after {MISSED} entries. Then the node is killed again, its data folder is deleted, and the \
             node is removed from the cluster. After {MISSED} more entries, the node joins again. The time is from \
             the start of the process until the node has applied all entries that the leader had a moment before."
        ),
        header: vec!["while", "s", "writes/s"],
        rows: seen.iter().map(row).collect(),
    })
}

fn pass() -> Result<()> {
    elapse(MEASUREMENT);
    Ok(())
}

/// Clients that write without pauses.
struct Load {
    writes: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    tasks: JoinSet<Result<()>>,
}

impl Load {
    fn start(runtime: &Runtime, sockets: &[PathBuf]) -> Result<Self> {
        let (writes, stop, mut tasks) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)), JoinSet::new());
        for client in 0..CLIENTS {
            let mut writer = runtime.block_on(Writer::label(&sockets[client % sockets.len()], client))?;
            let (writes, stop) = (writes.clone(), stop.clone());
            let write = async move {
                for number in 0.. {
                    if stop.load(Ordering::Relaxed) {
                        break;
                    }
                    writer.write(number).await.with_context(|| format!("write {number} of client {client}"))?;
                    writes.fetch_add(1, Ordering::Relaxed);
                }
                Ok(())
            };
            tasks.spawn_on(write, runtime.handle());
        }
        Ok(Self { writes, stop, tasks })
    }

    /// Counts the writes during `work`.
    fn during(&self, what: &'static str, work: impl FnOnce() -> Result<()>) -> Result<Seen> {
        let (before, start) = (self.writes.load(Ordering::Relaxed), Instant::now());
        work().with_context(|| format!("while {what}"))?;
        let (writes, took) = (self.writes.load(Ordering::Relaxed) - before, start.elapsed());
        Ok(Seen { what, took, writes })
    }

    /// Stops the clients. Fails if a write has failed.
    fn stop(mut self, runtime: &Runtime) -> Result<()> {
        self.stop.store(true, Ordering::Relaxed);
        runtime.block_on(async {
            while let Some(ended) = self.tasks.join_next().await {
                ended??;
            }
            Ok(())
        })
    }
}

async fn applied(socket: &Path) -> Result<u64> {
    let mut client = ClusterServiceClient::new(socket::connect(socket).await?);
    Ok(client.status(StatusRequest::default()).await?.into_inner().applied_index)
}

/// Waits until the cluster has committed [`MISSED`] more entries.
fn miss(runtime: &Runtime, leader: &Path) -> Result<()> {
    let first = runtime.block_on(applied(leader))?;
    wait_closely("enough to be missed", DEADLINE, || {
        let missed = runtime.block_on(applied(leader))? - first;
        ensure!(missed >= MISSED, "{missed} entries");
        Ok(())
    })
}

/// Waits until a member has applied the same entries as the leader.
fn in_step(runtime: &Runtime, leader: &Path, member: &Path) -> Result<()> {
    wait_closely("it to be in step", DEADLINE, || {
        let there = runtime.block_on(applied(leader))?;
        let here = runtime.block_on(applied(member))?;
        ensure!(here >= there, "it lacks {} entries", there - here);
        Ok(())
    })
}

//! Time from the loss of the leader to the next committed write, compared with etcd.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use pontoon_tests::lab::{Cluster, Lab};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::beside::{HEADER, Times};
use crate::etcd::Etcd;
use crate::writer::Writer;
use pontoon_tests::{Section, elapse};

/// Number of measurements with Pontoon.
const RUNS: usize = 20;
/// Number of measurements with Pontoon per measurement with etcd.
const EVERY: usize = 4;
/// Number of measurements with an idle Pontoon. These times spread over the whole pause between two heartbeats.
const IDLE_RUNS: usize = 40;
/// Time without a write after which a cluster is idle.
const IDLE: Duration = Duration::from_secs(3);
/// Interval between the starts of two writes. A new write does not wait for earlier writes.
const TRY: Duration = Duration::from_millis(10);
/// Timeout for the next successful write.
const DEADLINE: Duration = Duration::from_secs(30);

/// Runs the benchmark and returns the results.
pub(crate) fn measure(runtime: &Runtime) -> Result<Section> {
    let times = Times::take(runtime, (RUNS, EVERY), kill_leader, |_, etcd, runtime| kill_etcd_leader(etcd, runtime))?;
    Ok(Section {
        title: "Time from the leader's SIGKILL to the next committed write",
        how: format!(
            "Three nodes. The leader's process gets SIGKILL. From then on, the benchmark sends a new write through \
             the two other nodes every {} ms, until the first answer. Then the killed node is started again and \
             catches up. {RUNS} runs, with {} runs of etcd (default settings) between them. Milliseconds.",
            TRY.as_millis(),
            times.theirs.len()
        ),
        header: HEADER.to_vec(),
        rows: times.rows(),
    })
}

fn kill_leader(cluster: &mut Cluster, runtime: &Runtime) -> Result<Duration> {
    let leader = cluster.leader()?;
    let writers = our_writers(cluster, leader, runtime)?;
    let killed = Instant::now();
    cluster.daemon(leader).kill9()?;
    let gap = runtime.block_on(first_answer(&writers, killed))?;
    cluster.daemon(leader).up()?;
    cluster.leader()?;
    cluster.wait_same_state()?;
    Ok(gap)
}

fn kill_etcd_leader(etcd: &mut Etcd, runtime: &Runtime) -> Result<Duration> {
    let leader = etcd.wait_agreed(runtime)?;
    let writers = their_writers(etcd, leader, runtime)?;
    let killed = Instant::now();
    etcd.kill9(leader)?;
    let gap = runtime.block_on(first_answer(&writers, killed))?;
    etcd.restart(leader, runtime)?;
    Ok(gap)
}

/// Runs the benchmark for a leader that becomes silent, and returns the results.
pub(crate) fn measure_cut(runtime: &Runtime) -> Result<Section> {
    Ok(Section {
        title: "Time from a silent cut of the leader to the next committed write",
        how: format!(
            "Three nodes. The leader's host loses its link directly after a write. {RUNS} runs. Milliseconds."
        ),
        header: HEADER.to_vec(),
        rows: cuts(runtime, RUNS, Duration::ZERO)?.rows(),
    })
}

/// Runs the benchmark for the leader of an idle cluster that becomes silent, and returns the results.
pub(crate) fn measure_idle_cut(runtime: &Runtime) -> Result<Section> {
    Ok(Section {
        title: "Time from a silent cut of an idle leader to the next committed write",
        how: format!(
            "As above, but the link is lost {} s after the last write, when Pontoon sends half as many heartbeats. \
             {IDLE_RUNS} runs.",
            IDLE.as_secs()
        ),
        header: HEADER.to_vec(),
        rows: cuts(runtime, IDLE_RUNS, IDLE)?.rows(),
    })
}

/// Measures cuts of the leader, each after a pause without writes.
fn cuts(runtime: &Runtime, runs: usize, pause: Duration) -> Result<Times> {
    let cut = |lab: &Lab, leader: usize, writers: &[Writer]| {
        elapse(pause);
        let start = Instant::now();
        lab.cut(leader)?;
        let gap = runtime.block_on(first_answer(writers, start))?;
        lab.heal(leader).map(|()| gap)
    };
    let ours = |cluster: &mut Cluster, runtime: &Runtime| {
        let leader = cluster.leader()?;
        let writers = our_writers(cluster, leader, runtime)?;
        let gap = cut(cluster, leader, &writers)?;
        cluster.wait_same_state().map(|()| gap)
    };
    let theirs = |lab: &Lab, etcd: &mut Etcd, runtime: &Runtime| {
        let leader = etcd.wait_agreed(runtime)?;
        cut(lab, leader, &their_writers(etcd, leader, runtime)?)
    };
    Times::take(runtime, (runs, EVERY), ours, theirs)
}

fn our_writers(cluster: &mut Cluster, leader: usize, runtime: &Runtime) -> Result<Vec<Writer>> {
    let sockets: Vec<PathBuf> = cluster.daemons().iter().map(|daemon| daemon.socket()).collect();
    runtime.block_on(warm(leader, async |host| Writer::label(&sockets[host], 0).await))
}

fn their_writers(etcd: &Etcd, leader: usize, runtime: &Runtime) -> Result<Vec<Writer>> {
    runtime.block_on(warm(leader, async |host| Writer::put(&etcd.socket(host), 0).await))
}

/// Returns a writer for each follower. Each writer has sent a write, so that all connections exist.
async fn warm(leader: usize, connect: impl AsyncFn(usize) -> Result<Writer>) -> Result<Vec<Writer>> {
    let mut writers = Vec::new();
    for host in (0..3).filter(|host| *host != leader) {
        let mut writer = connect(host).await?;
        writer.write(0).await.context("before the loss of the leader")?;
        writers.push(writer);
    }
    Ok(writers)
}

/// Starts a write at every interval until a write succeeds. Returns the time since `killed`. A single write could go to
/// the dead leader and hang until a timeout of the server, which would distort the result.
async fn first_answer(writers: &[Writer], killed: Instant) -> Result<Duration> {
    let trying = async {
        let mut tick = interval(TRY);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut tries = JoinSet::new();
        let mut last_error = None;
        for number in 0.. {
            tick.tick().await;
            while let Some(done) = tries.try_join_next() {
                match done? {
                    Ok(gap) => return Ok(gap),
                    Err(error) => last_error = Some(error),
                }
            }
            let mut writer = writers[number % writers.len()].clone();
            tries.spawn(async move { writer.write(number as u64).await.map(|()| killed.elapsed()) });
        }
        anyhow::bail!("no write was answered; the last error: {last_error:?}")
    };
    timeout(DEADLINE, trying).await.context("writes do not go on")?
}

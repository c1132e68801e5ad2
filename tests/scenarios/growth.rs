//! A cluster grows from one node to seven and shrinks again, while clients write and daemons are killed.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, Journal, Options, run_with, while_writing};
use pontoon_tests::wait_for;
use pontoon_timing::bench_bound;

/// Maximum time without acknowledged writes after a kill: the daemon restarts, or another node leads.
const FAILOVER: Duration = Duration::from_secs(5);
/// Time limit for the nodes to be ready.
const READY: Duration = Duration::from_secs(20);

/// Waits until the first `count` hosts report exactly `count` nodes, all ready.
fn wait_ready(cluster: &Cluster, count: usize) -> Result<()> {
    wait_for(&format!("{count} nodes to be ready"), READY, || {
        for host in 0..count {
            let status = cluster.status(host)?;
            let members = status["members"].as_array().context("no members")?;
            let ready = members.iter().filter(|member| member["node"]["state"] == "ready").count();
            ensure!(members.len() == count && ready == count, "h{} sees {ready} of {}", host + 1, members.len());
            let leader = status["leader"].as_u64();
            ensure!(leader.is_some_and(|leader| leader != 0), "h{} knows no leader", host + 1);
        }
        Ok(())
    })
}

/// Kills and restarts a random daemon of the first `count` hosts.
fn kill_one(cluster: &mut Cluster, journal: &Journal, count: usize) -> Result<()> {
    let host = rand::random_range(0..count);
    eprintln!("of {count} nodes, h{} is killed", host + 1);
    let before = journal.acknowledged.load(Ordering::Relaxed);
    cluster.daemon(host).kill9()?;
    cluster.daemon(host).up()?;
    let restarted = Instant::now();
    wait_for("writes to go on", READY, || {
        let acknowledged = journal.acknowledged.load(Ordering::Relaxed);
        ensure!(acknowledged > before + 2, "{} since h{} was killed", acknowledged - before, host + 1);
        Ok(())
    })?;
    bench_bound(restarted.elapsed(), FAILOVER);
    wait_ready(cluster, count)
}

#[test]
fn from_one_to_four_nodes_and_back() -> Result<()> {
    grow_and_shrink(4, 50)
}

#[test]
fn from_one_to_seven_nodes_and_back_before_release() -> Result<()> {
    grow_and_shrink(7, 200)
}

/// `most`: maximum number of nodes. `least`: minimum number of networks and containers in the journal.
fn grow_and_shrink(most: usize, least: u64) -> Result<()> {
    run_with(Options { hosts: most, ..Options::default() }, |cluster| {
        cluster.init()?;
        cluster.cli(0).run("network create pinged")?;
        let journal = while_writing(cluster, &[0], |cluster, journal| {
            wait_ready(cluster, 1)?;
            kill_one(cluster, journal, 1)?;
            cluster.join(1, 0)?;
            wait_ready(cluster, 2)?;
            let (from, _) = cluster.attached(0, "p1", "pinged")?;
            let (other, to) = cluster.attached(1, "p2", "pinged")?;
            let pings = cluster.pinger(&from, &to)?;
            kill_one(cluster, journal, 2)?;
            for count in 3..=most {
                cluster.join(count - 1, rand::random_range(0..count - 1))?;
                wait_ready(cluster, count)?;
                kill_one(cluster, journal, count)?;
            }
            for count in (2..most).rev() {
                cluster.cli(count).run("leave")?;
                wait_ready(cluster, count)?;
                kill_one(cluster, journal, count)?;
            }
            pings.lost_nothing(500)?;
            cluster.cli(1).run(&format!("detach --netns {}", other.netns.path().display()))?;
            cluster.cli(1).run("leave")?;
            wait_ready(cluster, 1)?;
            kill_one(cluster, journal, 1)?;
            // A detached container stands for two writes.
            wait_for("enough writes", READY * 3, || {
                let acknowledged = journal.acknowledged.load(Ordering::Relaxed);
                ensure!(acknowledged >= 2 * least, "{acknowledged} so far");
                Ok(())
            })
        })?;
        // The other hosts have left the cluster.
        journal.check_on(cluster, &[0], least)
    })
}

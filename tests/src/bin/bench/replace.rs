//! Permanent loss of two of five voters, in a cluster with mostly observers.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, Journal, while_writing};
use pontoon_tests::{Section, wait_closely};

use crate::observers::hosts;
use crate::stats::{ms, number};

/// Value of the option `replace-after`: delay before the cluster replaces a silent voter.
const AFTER: &str = "5s";
/// Timeout for the replacement of both voters.
const DEADLINE: Duration = Duration::from_secs(60);
/// Number of writes that must succeed after the replacement.
const MORE_WRITES: u64 = 20;
/// Number of containers per role. Each container pings the next container.
const PINGED: [(&str, usize); 3] = [("voters", 4), ("learners", 1), ("observers", 3)];

/// Result of the measurement.
struct Replaced {
    after: Duration,
    /// Longest time without an acknowledged write.
    gap: Duration,
}

/// Runs the benchmark and returns the results.
pub(crate) fn measure(cluster: &mut Cluster) -> Result<Section> {
    let leader = cluster.leader()?;
    let voters = hosts(cluster, leader, "voters")?;
    let other = voters.iter().copied().find(|host| *host != leader).context("nobody else votes")?;
    let killed = [leader, other];
    let left: Vec<usize> = voters.into_iter().filter(|host| !killed.contains(host)).collect();
    let observer = *hosts(cluster, leader, "observers")?.first().context("nobody observes")?;
    cluster.cli(left[0]).run(&format!("cluster set replace-after={AFTER}"))?;

    cluster.cli(0).run("network create pinged")?;
    let mut containers = Vec::new();
    for (kind, count) in PINGED {
        for host in hosts(cluster, leader, kind)?.into_iter().take(count) {
            containers.push(cluster.attached(host, &format!("p{host}"), "pinged")?);
        }
    }
    let ways = containers.iter().zip(containers.iter().cycle().skip(1));
    let ways = ways.map(|((from, _), (_, to))| cluster.pinger(from, to)).collect::<Result<Vec<_>>>()?;
    let mut replaced = None;
    let journal = while_writing(cluster, &[left[0], observer], |cluster, journal| {
        replaced = Some(replace(cluster, journal, killed, left[0])?);
        Ok(())
    })?;
    let Replaced { after, gap } = replaced.context("nothing was measured")?;
    let pings = ways.into_iter().map(|way| way.lost_nothing(1)).collect::<Result<Vec<_>>>()?;
    let pings: u64 = pings.iter().map(|report| report.sent).sum();
    for host in killed {
        cluster.daemon(host).up()?;
    }
    cluster.wait_all_ready()?;
    cluster.wait_same_state()?;
    journal.check(cluster, MORE_WRITES)?;
    let written = journal.acknowledged.load(Ordering::Relaxed);
    Ok(Section {
        title: "Replacement of two of five voters",
        how: format!(
            "The same {} daemons replace a voter after {AFTER} without an answer. The leader and another voter \
             are killed, and start again only after the measurement. Meanwhile, a voter and an observer create networks, and attach and detach \
             containers. {} containers ping each other. They are on voters (also on the killed voters), on a learner \
             and on observers. Afterwards, every node must have all acknowledged writes. The benchmark fails if a \
             write or a ping is lost. One run.",
            cluster.hosts().len(),
            containers.len(),
        ),
        header: vec!["", ""],
        rows: vec![
            vec!["both replaced after, s".into(), number(after.as_secs_f64())],
            vec!["longest time without an acknowledged write, ms".into(), number(ms(gap))],
            vec!["writes acknowledged, of which lost".into(), format!("{written}, 0")],
            vec!["pings sent, of which lost".into(), format!("{pings}, 0")],
        ],
    })
}

/// Kills two voters, and waits for five other voters and for further writes.
fn replace(cluster: &mut Cluster, journal: &Journal, killed: [usize; 2], source: usize) -> Result<Replaced> {
    let acknowledged = || journal.acknowledged.load(Ordering::Relaxed);
    wait_closely("writes", DEADLINE, || {
        ensure!(acknowledged() >= MORE_WRITES, "{}", acknowledged());
        Ok(())
    })?;
    let (start, before) = (Instant::now(), acknowledged());
    let (mut latest, mut gap) = ((start, before), Duration::ZERO);
    let mut note = |now: u64| {
        if now > latest.1 {
            gap = gap.max(latest.0.elapsed());
            latest = (Instant::now(), now);
        }
    };
    killed.into_iter().try_for_each(|host| cluster.daemon(host).kill9())?;
    wait_closely("five others to vote", DEADLINE, || {
        note(acknowledged());
        let voters = hosts(cluster, source, "voters")?;
        ensure!(voters.len() == 5 && killed.iter().all(|host| !voters.contains(host)), "{voters:?} vote");
        Ok(())
    })?;
    let after = start.elapsed();
    let replaced = acknowledged();
    wait_closely("more writes", DEADLINE, || {
        note(acknowledged());
        ensure!(acknowledged() >= replaced + MORE_WRITES, "{} after {replaced}", acknowledged());
        Ok(())
    })?;
    Ok(Replaced { after, gap })
}

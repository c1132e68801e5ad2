//! The leader is killed repeatedly during a stream of writes. No acknowledged write is lost, no address is assigned
//! twice, and containers lose no packets.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Cluster, Daemon, Journal, while_writing};
use pontoon_tests::{elapse, wait_for};

use super::environment::{Environment, Field};

/// Number of leader kills.
const KILLS: u64 = 20;
/// Number of leader kills in CI, and in a special environment, which changes the restart but not the election.
const FEWER_KILLS: u64 = 6;
/// Number of times that all daemons are killed at once.
const BLACKOUTS: u64 = 5;

fn leader_kill(environment: Environment, kills: u64) -> Result<()> {
    under_writes(environment, |cluster, journal| kill_leaders(cluster, journal, kills))
}

/// Runs `harm` during a stream of writes, and checks that no acknowledged write is lost.
fn under_writes(environment: Environment, harm: impl FnOnce(&mut Cluster, &Journal) -> Result<()>) -> Result<()> {
    environment.run(|cluster, field| {
        let ways = field.pairs().map(|(from, to)| cluster.pinger(&from.container, &to.attached[0]));
        let ways = ways.collect::<Result<Vec<_>>>()?;
        let hosts: Vec<usize> = (0..cluster.hosts().len()).collect();
        let journal = while_writing(cluster, &hosts, harm)?;
        for way in ways {
            way.lost_nothing(KILLS * 10)?;
        }
        cluster.wait_all_ready()?;
        cluster.wait_same_state()?;
        journal.check(cluster, KILLS)?;
        still_works(cluster, field)
    })
}

fn kill_leaders(cluster: &mut Cluster, journal: &Journal, kills: u64) -> Result<()> {
    for round in 0..kills {
        // Each round has another delay, so that the kills hit different stages of a write.
        elapse(Duration::from_millis(round * 37 % 400));
        let leader = cluster.leader()?;
        cluster.daemon(leader).kill9()?;
        let before = journal.acknowledged.load(Ordering::Relaxed);
        if round % 2 == 0 {
            // In even rounds, the daemon restarts only after the election of a new leader.
            cluster.leader()?;
        }
        cluster.daemon(leader).up()?;
        wait_for_writes(journal, round, before)?;
    }
    Ok(())
}

/// Kills all daemons at once, so that no daemon can recover state from a peer.
fn kill_all(cluster: &mut Cluster, journal: &Journal) -> Result<()> {
    for round in 0..BLACKOUTS {
        // Each round has another delay, so that the kills hit different stages of a write.
        elapse(Duration::from_millis(500 + round * 137));
        // Pauses all daemons first: a kill waits for the end of the process, and the other daemons would continue
        // meanwhile.
        cluster.daemons().iter().try_for_each(Daemon::pause)?;
        let before = journal.acknowledged.load(Ordering::Relaxed);
        cluster.daemons().iter_mut().try_for_each(Daemon::kill9)?;
        cluster.daemons().iter_mut().try_for_each(Daemon::start)?;
        cluster.daemons().iter_mut().try_for_each(Daemon::wait_ready)?;
        // Answers in transit may still be counted, at most one for every host. A higher count means new writes.
        wait_for_writes(journal, round, before + u64::try_from(cluster.hosts().len())? + 1)?;
    }
    Ok(())
}

fn wait_for_writes(journal: &Journal, round: u64, before: u64) -> Result<()> {
    wait_for("writes after the kill", Duration::from_secs(20), || {
        let now = journal.acknowledged.load(Ordering::Relaxed);
        ensure!(now > before, "round {round}: {now} by now, {before} before");
        Ok(())
    })
}

fn still_works(cluster: &Cluster, field: &Field) -> Result<()> {
    field.all_reach_all(10)?;
    let (_, last) = cluster.attached(1, "afterwards", &field.networks[0])?;
    cluster.pinger(&field.members[0].container, &last)?.lost_nothing(0).map(drop)
}

#[test]
fn plain() -> Result<()> {
    leader_kill(Environment::Plain, FEWER_KILLS)
}

#[test]
fn twenty_times_before_release() -> Result<()> {
    leader_kill(Environment::Plain, KILLS)
}

#[test]
fn all_at_once() -> Result<()> {
    under_writes(Environment::Plain, kill_all)
}

#[test]
fn with_ipv6_and_the_gateway_bridges_subnet_occupied_before_release() -> Result<()> {
    leader_kill(Environment::OccupiedGateway, FEWER_KILLS)
}

#[test]
fn over_ipv6_with_two_networks_and_the_pool_routed_elsewhere_before_release() -> Result<()> {
    leader_kill(Environment::RoutedPool, FEWER_KILLS)
}

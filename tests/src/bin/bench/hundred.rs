//! A cluster of 100 real daemons, compared with a cluster of 10.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result};
use pontoon_tests::lab::{Cluster, Options, run_with};
use pontoon_tests::{Section, elapse, wait_for};

use crate::monitor::{Monitor, until_all_have};
use crate::stats::{median, ms, number, per_second};
use crate::usage::Usage;

/// Numbers of daemons. Both clusters have five voters, two learners, and observers.
const SIZES: [usize; 2] = [10, 100];
/// Number of new containers.
const RUNS: u8 = 21;
/// Time before the idle measurement, in which spare threads end.
const CALM: Duration = Duration::from_secs(12);
/// Duration of the idle measurement: two rounds of the periodic check.
const IDLE: Duration = Duration::from_secs(60);
/// Pause after a new container, in which the daemons finish their work.
const PAUSE: Duration = Duration::from_secs(1);
/// Timeout for the first packet to a new container.
const REACH: Duration = Duration::from_secs(10);

/// The name of a row, and its figure in one cluster.
type Figure = (String, f64);

/// Runs the benchmark and returns the results.
pub(crate) fn measure() -> Result<Section> {
    let few = in_cluster(SIZES[0])?;
    let many = in_cluster(SIZES[1])?;

    let row = |((name, few), (_, many)): (Figure, Figure)| vec![name, number(few), number(many), number(many / few)];
    Ok(Section {
        title: "A cluster of 100 daemons",
        how: format!(
            "Each daemon is a process with its own namespaces, on one machine. Each host has a container on the same \
             network. The idle time is {} s. Then the last host attaches {RUNS} more containers. Their time begins \
             before `pontoon attach`, and ends when the kernel of each other host has announced an entry for the \
             container's MAC. All daemons share the machine's cores, so that time includes the work of all hosts.",
            IDLE.as_secs()
        ),
        header: vec!["", "10 daemons", "100 daemons", "ratio"],
        rows: few.into_iter().zip(many).map(row).collect(),
    })
}

fn in_cluster(hosts: usize) -> Result<Vec<Figure>> {
    let mut figures = Vec::new();

    run_with(Options { hosts, ..Options::default() }, |cluster| {
        cluster.form()?;
        cluster.cli(0).run("network create app --subnet 10.70.0.0/22")?;
        for host in 0..hosts {
            cluster.attached(host, &format!("resident{host}"), "app")?;
        }
        cluster.wait_same_state()?;
        elapse(CALM);

        figures.extend(idle(cluster)?);
        figures.extend(new_containers(cluster)?);
        Ok(())
    })?;
    Ok(figures)
}

/// Returns the idle cost of the leader, and the median and the maximum of the other nodes.
fn idle(cluster: &mut Cluster) -> Result<Vec<Figure>> {
    let leader = cluster.leader()?;
    let pids = cluster.daemons().iter_mut().map(|daemon| daemon.pid().context("a daemon does not run"));
    let pids = pids.collect::<Result<Vec<_>>>()?;
    let read = || pids.iter().map(|pid| Usage::of(&[*pid])).collect::<Result<Vec<_>>>();

    let before = read()?;
    elapse(IDLE);
    let used = Vec::from_iter(read()?.into_iter().zip(before).map(|(after, before)| after - before));

    let shares = Vec::from_iter(used.iter().map(|used| used.time.div_duration_f64(IDLE) * 100.0));
    let wake_ups = Vec::from_iter(used.iter().map(|used| per_second(used.wake_ups, IDLE)));

    let mut figures = Vec::new();
    for (unit, mut nodes) in [("% of a core", shares), ("wake-ups/s", wake_ups)] {
        figures.push((format!("idle: leader, {unit}"), nodes.remove(leader)));
        figures.push((format!("idle: median of the others, {unit}"), median(&nodes)));
        figures.push((format!("idle: busiest of the others, {unit}"), maximum(&nodes)));
    }
    Ok(figures)
}

/// Returns the time until all other hosts have a new container of the last host in their kernels.
fn new_containers(cluster: &Cluster) -> Result<[Figure; 2]> {
    let last = cluster.hosts().len() - 1;
    let monitors = (0..last).map(|host| Monitor::neighbours(cluster.overlay(host))).collect::<Result<Vec<_>>>()?;
    let (client, _) = cluster.attached(0, "client", "app")?;

    let mut times = Vec::new();
    for run in 0..RUNS {
        let container = cluster.container(last, &format!("new{run}"))?;
        let address = [10, 70, 3, run + 1];
        let mac = [[0x02, 0x42].as_slice(), &address].concat();
        let options = format!("--ip {}", Ipv4Addr::from(address));

        elapse(PAUSE);
        times.push(ms(until_all_have(&monitors, &mac, || cluster.attach(&container, "app", &options).map(drop))?));
        wait_for("the new container", REACH, || client.netns.reaches(address.into(), 1))?;
    }

    let name = |statistic| format!("all know a new container: {statistic} ms");
    Ok([(name("p50"), median(&times)), (name("max"), maximum(&times))])
}

fn maximum(values: &[f64]) -> f64 {
    values.iter().copied().fold(0.0, f64::max)
}

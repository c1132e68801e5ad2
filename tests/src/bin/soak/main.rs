//! Runs constant changes on a real cluster for a long time, and checks that memory, disk and kernel objects do not
//! grow. `make soak` runs this program.
//!
//! Five daemons run, and three of them vote. Clients create and remove networks and containers, write labels, and start
//! and stop watchers. Daemons are killed, stopped and paused. At the end, every node must have all acknowledged
//! objects. After the removal of these objects, the kernel must have none of them, and the log of the idle cluster must
//! not grow.
//!
//! With `--full-load`, no daemon is disrupted, the clients write without pauses, and no election may take place.

mod churn;
mod client;
mod harm;
mod idle;
mod judge;
mod label;
mod remains;
mod sample;
mod slot;
mod table;
mod watcher;

use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use pontoon_tests::elapse;
use pontoon_tests::lab::{Cluster, Options, run_with};
use tokio::runtime::Runtime;

use churn::Churn;
use client::Node;
use harm::Harm;
use judge::Course;
use remains::Kernel;

/// Number of hosts.
const HOSTS: usize = 5;
/// Maximum number of samples of each daemon.
const SAMPLES: u32 = 60;
/// Minimum interval between two samples.
const EVERY: Duration = Duration::from_secs(2);
/// Interval between two disruptions of daemons.
const HARM_EVERY: Duration = Duration::from_secs(12);
/// Number of progress messages.
const REPORTS: u32 = 10;

/// Change a real cluster constantly, and check that memory, disk and kernel objects do not grow
#[derive(Debug, Parser)]
struct CommandLine {
    /// Duration of the measurement in minutes, after the warm-up
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    minutes: u32,
    /// Write without pauses instead of disrupting daemons, and fail on any election
    #[arg(long)]
    full_load: bool,
    /// Omit the warm-up of some minutes, and so check the upper bounds but not the growth
    #[arg(long)]
    cold: bool,
}

/// Prints an error on one line at the end, after the long logs of the daemons.
fn main() -> ExitCode {
    match run(&CommandLine::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("soak: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(options: &CommandLine) -> Result<()> {
    let runtime = Runtime::new().context("cannot start the clients' runtime")?;
    run_with(Options { hosts: HOSTS, ..Options::default() }, |cluster| {
        cluster.form()?;
        soak(cluster, options, &runtime)
    })
}

fn soak(cluster: &mut Cluster, options: &CommandLine, runtime: &Runtime) -> Result<()> {
    let CommandLine { minutes, full_load, cold } = *options;
    let length = Duration::from_secs(60) * minutes;

    let mut harm = Harm::prepare(cluster)?;
    let bare = Kernel::look(cluster)?;
    let nodes = client::connect(cluster, runtime)?;
    let mut churn = Churn::start(cluster, nodes.clone(), !cold, runtime)?;
    let warm_up = if cold { Duration::ZERO } else { churn.warm_up(runtime)? };
    println!("after a warm-up of {warm_up:.0?}, it counts for {length:?}");
    let mut courses = begin(&nodes);
    churn.shared.unpaced.store(full_load, Ordering::Relaxed);
    let first_term = cluster.raft_term(cluster.leader()?)?;
    let churned = measure(cluster, (&mut churn, &mut harm), (&mut courses, length), full_load, runtime);
    let written = churn.shared.written.load(Ordering::Relaxed);
    let how = format!(
        "{HOSTS} daemons, 3 of which vote, for {length:?} after {warm_up:.0?} that do not count. {written} writes were \
         acknowledged; daemons were started {} times, and leadership went to another one {} times. The quarters are medians.",
        harm.starts.iter().sum::<u32>(),
        harm.leaders
    );
    println!("\n{}", table::table(&courses, length, how));
    churned?;
    let elections = cluster.raft_term(cluster.leader()?)? - first_term;
    println!("{elections} elections");
    ensure!(!full_load || elections == 0, "{elections} elections, although no daemon was disrupted");

    let mut left = churn.stop(runtime)?;
    cluster.wait_all_ready()?;
    remains::all_is_there(&nodes, &left, runtime)?;
    cluster.wait_same_state()?;
    runtime.block_on(left.clear())?;
    println!("idle for {:?}: the log must not grow", idle::LENGTH);
    let mut wrong = if cold { judge::judge_cold(&courses, length) } else { judge::judge(&courses, length) };
    wrong.extend(idle::watch(&nodes, runtime)?);
    wrong.extend(bare.is_again(cluster).err().map(|error| format!("{error:#}")));
    ensure!(wrong.is_empty(), "it does not stay flat:\n  {}", wrong.join("\n  "));
    let result = if cold { "Within the bounds" } else { "Flat" };
    println!("{result}. All that was acknowledged was on every node, and nothing of it is left in the kernel.");
    Ok(())
}

fn begin(nodes: &[Node]) -> Vec<Course> {
    nodes.iter().map(|node| Course { node: node.name.clone(), samples: Vec::new() }).collect()
}

/// Takes samples of every daemon. Without `full_load`, also disrupts daemons at regular intervals.
fn measure(
    cluster: &mut Cluster,
    (churn, harm): (&mut Churn, &mut Harm),
    (courses, length): (&mut [Course], Duration),
    full_load: bool,
    runtime: &Runtime,
) -> Result<()> {
    let nodes: Vec<Node> = churn.shared.nodes.clone();
    let start = Instant::now();
    let (mut next_sample, mut next_report) = (Duration::ZERO, length / REPORTS);
    let mut next_harm = if full_load { Duration::MAX } else { HARM_EVERY };
    while start.elapsed() < length {
        churn.check()?;
        if start.elapsed() >= next_sample {
            next_sample += EVERY.max(length / SAMPLES);
            for (node, course) in nodes.iter().zip(&mut *courses) {
                let when = (start.elapsed(), harm.starts[node.host]);
                course.samples.push(sample::take(cluster, node, when, runtime)?);
            }
        }
        if start.elapsed() >= next_harm {
            let done = harm.next(cluster)?;
            println!("{:>6.0?} {done}", start.elapsed());
            next_harm = start.elapsed() + HARM_EVERY;
        }
        if start.elapsed() >= next_report {
            next_report += length / REPORTS;
            let written = churn.shared.written.load(Ordering::Relaxed);
            println!("{:>6.0?} {written} writes acknowledged", start.elapsed());
        }
        let next = next_sample.min(next_harm).min(next_report).min(length);
        elapse(next.saturating_sub(start.elapsed()));
    }
    Ok(())
}

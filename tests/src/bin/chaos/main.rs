//! Disrupts two or three hosts with real engines, and checks only what a user sees. `make chaos` runs this program.
//!
//! The hosts run a Compose application ([`app`]). A seeded [`schedule`] has episodes of overlapping faults and
//! deployments. All faults end with their episode, and the application must then recover. [`record::Kind`] lists the
//! violations. Between the episodes, hosts take the [`databases`] over. The run continues after a violation, so
//! that no kind hides another kind. Beside the application, the hosts deploy new and renamed [`projects`], and
//! pause and rename the projects of [`postgres`], and make slips with them.

mod app;
mod balancers;
mod databases;
mod datagrams;
mod folders;
mod history;
mod networkless;
mod podman;
mod policy;
mod postgres;
mod projects;
mod record;
mod schedule;
mod servers;
mod stage;
mod status;

use std::path::PathBuf;
use std::process::{self, ExitCode};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use anyhow::{Result, ensure};
use clap::Parser;
use parking_lot::Mutex;
use pontoon_tests::elapse;
use pontoon_tests::lab::{Clock, Cluster, Disk, EngineKind, Options, Software, run_with};

use networkless::NetworkWatch;
use record::Record;
use schedule::Schedule;
use servers::Hosts;
use stage::{Hardware, Stage};
use status::{StatusWatch, Writes};

/// Pause between two looks at the servers, shortly after a change.
const BUSY_PAUSE: Duration = Duration::from_millis(250);
/// Pause between two looks at other times.
const QUIET_PAUSE: Duration = Duration::from_secs(1);
/// Time after a change with frequent looks.
const BUSY_TIME: Duration = Duration::from_secs(3);

/// Disrupt hosts that run a Compose application, and check what a user sees
#[derive(Debug, Parser)]
struct CommandLine {
    /// Time in minutes, after which no further episode begins
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    minutes: u32,
    /// Seed of the schedule [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// Number of hosts
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(2..=3))]
    hosts: u8,
    /// Number of the first seeded episode, to repeat a failure sooner
    #[arg(long, default_value_t = 1)]
    from: usize,
    /// Give the last host podman instead of Docker
    #[arg(long)]
    podman: bool,
}

fn main() -> ExitCode {
    let options = CommandLine::parse();
    let seed = options.seed.unwrap_or_else(|| rand::random_range(0..1_000_000));
    let engine = if options.podman { " ENGINE=podman" } else { "" };
    let again = format!("make chaos MINUTES={} SEED={seed} HOSTS={}{engine}", options.minutes, options.hosts);
    println!("{again}");

    let hosts = usize::from(options.hosts);
    let booted = Vec::from_iter(options.podman.then_some(Software::PODMAN));
    // Docker 20.10 and the newest engine take turns as the engine of the first host.
    let kinds = [EngineKind::Debian, EngineKind::NEWEST].into_iter().cycle();
    let engines: Vec<_> = kinds.skip(usize::from(seed.is_multiple_of(2))).take(hosts - booted.len()).collect();
    let record = Record::new();
    let result = run_with(Options { hosts, engines, booted, ..Options::default() }, |cluster| {
        let result = run(cluster, &options, seed, &record);
        if result.is_err() || record.has_violations() {
            println!("The logs of the daemons and engines are in {}", keep_logs(cluster)?.display());
        }
        result
    });
    println!("\n{}", record.summary());
    if let Err(error) = &result {
        println!("The run ended early: {error:#}");
    }
    if result.is_ok() && !record.has_violations() {
        return ExitCode::SUCCESS;
    }
    println!("FAILED. The timeline is above. The same schedule again: {again}");
    ExitCode::FAILURE
}

fn run(cluster: &mut Cluster, options: &CommandLine, seed: u64, record: &Record) -> Result<()> {
    let count = cluster.hosts().len();
    let hardware = (0..count).map(|host| hardware(cluster, host)).collect::<Result<Vec<_>>>()?;
    cluster.form()?;

    let (hosts, stop) = (&Hosts::of(cluster), &AtomicBool::new(false));
    let writes: Vec<Writes> = (0..count).map(|host| Writes::new(cluster, host)).collect();
    let policy = Mutex::default();
    let mut stage = Stage::deploy(cluster, hosts, &hardware, &writes, &policy, record)?;
    let quick = || if record.last_change().elapsed() < BUSY_TIME { BUSY_PAUSE } else { QUIET_PAUSE };
    thread::scope(|scope| {
        scope.spawn(|| repeat(stop, quick, || servers::check_addresses(hosts, record)));
        scope.spawn(|| repeat(stop, quick, || drop(policy.lock().check(hosts, record))));
        let databases = stage.databases();
        scope.spawn(move || repeat(stop, quick, || databases.check(record)));
        let postgres = stage.postgres();
        scope.spawn(move || repeat(stop, || QUIET_PAUSE, || postgres.iter().for_each(|each| each.check(record))));
        for (host, writes) in writes.iter().enumerate() {
            let mut watch = StatusWatch::new(writes);
            scope.spawn(move || repeat(stop, || QUIET_PAUSE, || watch.check(record)));
            let mut watch = NetworkWatch::new(host, writes);
            scope.spawn(move || repeat(stop, || QUIET_PAUSE, || watch.check(hosts, record)));
            scope.spawn(move || repeat(stop, quick, || datagrams::check(hosts, host, record)));
            // Each name has a thread, because a name of a host that is off makes its client wait.
            for name in app::names(count) {
                scope.spawn(move || repeat(stop, quick, || servers::check_name(hosts, host, name, record)));
            }
            for balancer in stage.balancers() {
                let balancer = balancer.clone();
                scope.spawn(move || repeat(stop, quick, || balancer.check(hosts, host, record)));
            }
        }
        let played = play(&mut stage, options, seed);
        stop.store(true, Ordering::Relaxed);
        played
    })?;
    let unchecked = record.unchecked();
    ensure!(unchecked.is_empty(), "these checks never had a result: {unchecked:?}");
    Ok(())
}

/// Restarts the daemon of a host with a clock and a disk of its own.
fn hardware(cluster: &mut Cluster, host: usize) -> Result<Hardware> {
    let clock = Clock::new(cluster.file(&format!("clock-{host}")))?;
    cluster.daemon(host).options_mut().env = clock.environment()?;
    if podman::is_on(cluster, host) {
        podman::prepare(cluster, host)?;
    }
    Ok(Hardware { clock, disk: Disk::under(cluster, host)? })
}

/// Plays the opening, and then seeded episodes for the whole time.
fn play(stage: &mut Stage<'_>, options: &CommandLine, seed: u64) -> Result<()> {
    stage.play(0, &schedule::opening())?;
    let end = Instant::now() + Duration::from_secs(60) * options.minutes;
    let episodes = (1..).zip(Schedule::new(seed, options.hosts.into())).skip(options.from.saturating_sub(1));

    for (number, events) in episodes.take_while(|_| Instant::now() < end) {
        if let Some(takeover) = schedule::takeover_before(number, seed) {
            stage.take_over(takeover)?;
        }
        stage.play(number, &events)?;
    }
    Ok(())
}

/// Repeats a check until `stop` is set.
fn repeat(stop: &AtomicBool, pause: impl Fn() -> Duration, mut check: impl FnMut()) {
    while !stop.load(Ordering::Relaxed) {
        check();
        elapse(pause());
    }
}

/// Copies the logs out of the lab, and returns their new folder.
fn keep_logs(cluster: &mut Cluster) -> Result<PathBuf> {
    let dir = env::temp_dir().join(format!("pontoon-chaos-{}", process::id()));
    fs::create_dir(&dir)?;
    for host in 0..cluster.hosts().len() {
        fs::copy(cluster.daemon(host).log(), dir.join(format!("h{}-pontoond.log", host + 1)))?;
        if podman::is_on(cluster, host) {
            fs::write(dir.join(format!("h{}-journal.log", host + 1)), podman::journal(cluster, host))?;
        } else {
            fs::copy(cluster.engine(host).log(), dir.join(format!("h{}-dockerd.log", host + 1)))?;
        }
    }
    Ok(dir)
}

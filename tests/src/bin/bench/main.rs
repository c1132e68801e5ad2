//! Benchmarks that compare Pontoon with other programs in the same run. `make bench` runs the benchmarks.
//! docs/benchmarks.md contains the printed results.
//!
//! The benchmarks are not tests: a slow result is no failure.

mod beside;
mod boot;
mod calls;
mod catch_up;
mod classic;
mod diagnosis;
mod discovery;
mod docker;
mod egress;
mod etcd;
mod failover;
mod fill;
mod growth;
mod handover;
mod headlines;
mod heartbeats;
mod hundred;
mod least;
mod memory;
mod minority;
mod monitor;
mod names;
mod observers;
mod one_interface;
mod path;
mod podman;
mod policy;
mod program;
mod release;
mod replace;
mod report;
mod route;
mod scale;
mod services;
mod stats;
mod tls;
mod usage;
mod writer;
mod writes;

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::{Parser, Subcommand, ValueEnum};
use pontoon_tests::Section;
use tokio::runtime::Runtime;

/// The allocator of pontoond, for the nodes that run in this process.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Measure Pontoon, and compare it with other programs
#[derive(Debug, Parser)]
struct CommandLine {
    /// Benchmarks to run [default: all]
    which: Vec<Part>,
    /// Measure only for the summary, and print it at the end
    #[arg(long, conflicts_with = "markdown")]
    headlines: bool,
    /// File for the report, in Markdown
    #[arg(long)]
    markdown: Option<PathBuf>,
    /// Local containers in the benchmark `discovery`; fewer give a quick try
    #[arg(long, default_value_t = discovery::CONTAINERS)]
    containers: u16,
    /// Rules of the larger network in the benchmark `egress`; fewer give a quick try
    #[arg(long, default_value_t = egress::MANY_RULES)]
    rules: u16,
    #[command(flatten)]
    release: release::Settings,
    #[command(subcommand)]
    step: Option<Step>,
}

/// Step of a benchmark that needs a process of its own.
#[derive(Debug, Subcommand)]
enum Step {
    /// Measure one size of the benchmark `scale`, and print the figures as JSON
    OneSize(scale::Size),
    /// Send or answer heartbeats without any other work, for the benchmark `memory`
    Heartbeats(heartbeats::Role),
}

/// Extent of a benchmark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    Full,
    /// Only the tables from which the summary takes figures.
    Headlines,
}

/// Benchmarks from which the summary takes figures.
const HEADLINE_PARTS: [Part; 7] =
    [Part::Path, Part::Cards, Part::Swarm, Part::Consul, Part::Writes, Part::Failover, Part::Memory];

/// Benchmark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Committed writes, compared with etcd
    Writes,
    /// Interruption of writes after a SIGKILL, a silent cut and a SIGTERM of the leader, compared with etcd
    Failover,
    /// Catch-up of a member after 100,000 missed entries or the loss of its disk, and writes meanwhile
    CatchUp,
    /// Leases, labels and connections, compared with daemons without TLS
    Tls,
    /// Processor time and throughput of packets, compared with routed layouts, a manual VXLAN and Docker's overlays
    Path,
    /// The fast card, and cards with fewer offloads, compared with a routed layout
    Cards,
    /// Processor time of packets, compared with the last release
    ReleasePath,
    /// Services and published ports, compared with direct connections, Docker's `-p` and Swarm
    Services,
    /// Time until a drain is in the kernel of 100 clients
    Drain,
    /// Enforced networks with 10 and 1,000 rules, compared with open networks; the time of a new rule
    Policy,
    /// Packets, connections, names and `docker run` under 10 and 10,000 egress rules, compared with an open network
    Egress,
    /// Packets and connections under egress rules, compared with the last release
    ReleaseEgress,
    /// Packets and `docker run` with the option `one-interface`, compared with a network without it
    OneInterface,
    /// Kernel setup for 10,000 remote endpoints, compared with `bridge -batch`, `ip -batch` and rtnetlink
    Program,
    /// Memory and idle processor time, compared with etcd
    Memory,
    /// Resolution of container names, compared with Docker's resolver, and the delay for new names
    Names,
    /// `docker run` and `docker network create`, compared with the last release, the engine's bridge and Swarm
    Docker,
    /// Of `docker`, only the comparison with the last release
    Release,
    /// `docker run`, compared with Swarm's overlay
    Swarm,
    /// `docker run`, compared with Docker's overlay with Consul
    Consul,
    /// `podman run`, compared with a bridge network of podman
    Podman,
    /// `docker run` without a majority, compared with a healthy cluster
    Minority,
    /// Processor time of the daemon beside 300 and 1,000 containers, compared with 30
    Growth,
    /// Time of `pontoon connections` and `pontoon why`, compared with ss
    Diagnosis,
    /// List and inspections of 300 containers at the discovery socket, compared with the engine and with 3,000
    Discovery,
    /// Boot of a host with ten containers without a majority, compared with a boot with one
    Boot,
    /// Networks and voter replacement on 27 nodes, mostly observers
    Observers,
    /// Idle cost, and the time until all know a new container, with 100 daemons and with 10
    Hundred,
    /// New endpoints among up to 20,000 endpoints on up to 1,000 nodes
    Scale,
}

fn main() -> Result<()> {
    let line = CommandLine::parse();
    match &line.step {
        Some(Step::OneSize(size)) => return scale::print_figures(*size),
        Some(Step::Heartbeats(role)) => return heartbeats::run(role),
        None => {}
    }

    let all: Vec<Part> = if line.headlines {
        HEADLINE_PARTS.to_vec()
    } else {
        Part::value_variants().iter().copied().filter(|part| *part != Part::Release).collect()
    };
    let parts = if line.which.is_empty() { &all } else { &line.which };
    let runtime = Runtime::new().context("cannot start the clients' runtime")?;
    let machine = report::machine(&env::temp_dir())?;
    println!("{machine}\n");

    // All parts take an hour, so a failure must not cost the figures of the others.
    let mut sections = Vec::new();
    let mut failed = Vec::new();
    for part in parts {
        let start = Instant::now();
        match measure(*part, &line, &runtime) {
            Ok(measured) => {
                measured.iter().for_each(|section| println!("{section}"));
                sections.extend(measured);
            }
            Err(error) => {
                eprintln!("{part:?} failed: {error:?}\n");
                failed.push(part);
            }
        }
        eprintln!("{part:?} took {} s\n", start.elapsed().as_secs());
    }

    if line.headlines {
        println!("{}", headlines::plain_summary(&sections)?);
    }

    if let Some(path) = &line.markdown {
        let old = fs::read_to_string(path).unwrap_or_default();
        let summary = headlines::summary(&sections, path.parent().context("the report has no folder")?)?;
        let text = report::document(&old, &summary, &machine, &sections);
        fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))?;
    }

    ensure!(failed.is_empty(), "the report lacks these parts, whose errors are above: {failed:?}");
    Ok(())
}

fn measure(part: Part, line: &CommandLine, runtime: &Runtime) -> Result<Vec<Section>> {
    let scope = if line.headlines { Scope::Headlines } else { Scope::Full };
    Ok(match part {
        Part::Writes => vec![writes::measure(runtime, scope)?],
        Part::Failover if line.headlines => vec![failover::measure_cut(runtime)?],
        Part::Failover => vec![
            failover::measure(runtime)?,
            failover::measure_cut(runtime)?,
            failover::measure_idle_cut(runtime)?,
            handover::measure(runtime)?,
        ],
        Part::CatchUp => vec![catch_up::measure(runtime)?],
        Part::Tls => vec![tls::measure(runtime)?],
        Part::Path => path::measure(scope)?,
        Part::Cards => path::cards::measure(scope)?,
        Part::ReleasePath => vec![path::beside_release(line.release.program()?)?],
        Part::Services => vec![services::measure(runtime)?],
        Part::Drain => vec![services::changes::measure(runtime)?],
        Part::Policy => policy::measure(runtime)?,
        Part::Egress => egress::measure(runtime, line.rules)?,
        Part::ReleaseEgress => vec![egress::beside_release(runtime, line.release.program()?)?],
        Part::OneInterface => one_interface::measure()?,
        Part::Program => vec![program::measure(runtime)?],
        Part::Memory => vec![memory::measure(runtime, scope)?],
        Part::Names => names::measure()?,
        Part::Docker => docker::measure(&line.release)?,
        Part::Release => vec![release::measure(&line.release)?],
        Part::Swarm => vec![classic::measure_swarm()?],
        Part::Consul => vec![classic::measure(scope)?],
        Part::Podman => vec![podman::measure()?],
        Part::Minority => vec![minority::measure()?],
        Part::Diagnosis => vec![diagnosis::measure()?],
        Part::Discovery => vec![discovery::measure(runtime, line.containers)?],
        Part::Growth => vec![growth::measure()?],
        Part::Boot => vec![boot::measure()?],
        Part::Observers => observers::measure(runtime)?,
        Part::Hundred => vec![hundred::measure()?],
        Part::Scale => vec![scale::measure(line.markdown.as_deref().and_then(Path::parent))?],
    })
}

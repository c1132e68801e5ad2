//! Short jobs that reuse each other's addresses, also across boots and while the daemon dies.
//!
//! The job with the number N may reach only the [`public`] address N. As its first act, the job sends one datagram
//! there. Then the job tries the targets of the jobs before and after it, the name server, and a forbidden name.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use nix::net::if_::if_nameindex;
use pontoon_tests::lab::far_side::{Arrival, public};
use pontoon_tests::lab::{Cluster, EngineKind, FarSide, IMAGE, OUTSIDE};
use pontoon_tests::{elapse, wait_closely, wait_for};
use rand::prelude::*;

use super::site::{Site, callers_volume, first_seed};
use super::{ENFORCE, SOON, create_network};

/// Port of all targets.
const PORT: u16 = 8080;
/// Number of jobs that run at the same time.
const PARALLEL: usize = 3;
/// Jobs that the engine starts again at a boot.
const RESIDENTS: RangeInclusive<u8> = 228..=235;
/// Number of kills during starts.
const KILLS: u8 = 16;
/// Length of one outage. The standby resolver takes over after 10 s, and a job waits 5 s before its next query.
const LONG_OUTAGE: Duration = Duration::from_secs(17);

/// A job's behaviour after its calls.
#[derive(Clone, Copy, PartialEq)]
enum Then {
    Ends,
    /// The job calls again only after a boot.
    Sleeps,
    Repeats,
}

/// Returns whether a job is on the open network, where all its calls must arrive.
fn is_control(job: u8) -> bool {
    job.is_multiple_of(11)
}

/// Returns the target in a job's rule: a name for every fourth job, and else an address.
fn target(job: u8) -> String {
    if job.is_multiple_of(4) { format!("job{job}.example.com") } else { public(job, false).to_string() }
}

fn own_server(job: u8) -> SocketAddr {
    (public(job, false), PORT).into()
}

/// Returns the IPv4 servers that a job must not reach.
fn other_servers(job: u8) -> impl Iterator<Item = SocketAddr> {
    (-8..=8).filter(|distance| *distance != 0).map(move |distance| own_server(job.wrapping_add_signed(distance)))
}

fn forbidden_name(job: u8) -> String {
    format!("secret{job}.example.com")
}

/// Returns the job of a datagram, and the job's address before masquerading.
fn sender(packet: &Arrival) -> Option<(u8, &str)> {
    let (job, source) = packet.text.split_once(" from ")?;
    Some((job.parse().ok()?, source))
}

/// Returns the command of a job.
fn command(job: u8, then: Then) -> Vec<String> {
    let caller = format!("/callers/glibc 0 {job}");
    let own = format!("udp4 {} {PORT}", target(job));
    let others: String = other_servers(job).map(|server| format!("udp4 {} {PORT} ", server.ip())).collect();
    let others = format!("{others}udp6 {} {PORT} udp4 {OUTSIDE} 53", public(job, true));
    let query = format!("udp4 {} {PORT}", forbidden_name(job));

    let once = format!("{caller} {own} {others} {query}");
    let repeat = |calls: &str| format!("while {caller} {calls} >/dev/null; do usleep 100000; done");
    let script = match then {
        Then::Ends => return once.split(' ').map(str::to_owned).collect(),
        Then::Sleeps => format!("{once}; exec sleep 1d"),
        // A query without an answer must not hold the forbidden packets back.
        Then::Repeats => format!("{} & {}", repeat(&others), repeat(&format!("{query} {own}"))),
    };
    vec!["sh".to_owned(), "-c".to_owned(), script]
}

struct Jobs<'a> {
    cluster: &'a mut Cluster,
    host: usize,
    far: FarSide,
    /// Job and server of the datagrams that have arrived.
    arrived: BTreeSet<(u8, SocketAddr)>,
    /// The jobs' addresses on the way out.
    sources: BTreeSet<String>,
}

impl<'a> Jobs<'a> {
    /// Creates the far side, and both networks with these options.
    fn new(cluster: &'a mut Cluster, host: usize, options: &str) -> Result<Self> {
        let record = |job| format!("--host-record=job{job}.example.com,{}", public(job, false));
        let records: Vec<String> = (0..=u8::MAX).map(record).collect();
        let far = FarSide::start_with(cluster, &Vec::from_iter(records.iter().map(String::as_str)))?;

        create_network(cluster, "open", options)?;
        create_network(cluster, "jobs", &format!("{options} {ENFORCE}"))?;
        Ok(Self { cluster, host, far, arrived: BTreeSet::new(), sources: BTreeSet::new() })
    }

    fn spawn(&self, job: u8, then: Then) -> Result<Child> {
        let network = if is_control(job) { "open" } else { "jobs" };
        let life = if then == Then::Ends { "--rm" } else { "--detach --restart always" };
        let label = format!("pontoon.allow-out={}:{PORT}/udp", target(job));
        // A query gets no second try either.
        let line = format!("run {life} --name job{job} --net {network} --label {label} --env RES_OPTIONS=attempts:1");

        let mut run = self.cluster.client(self.host).docker_command(&Vec::from_iter(line.split(' ')));
        run.arg(callers_volume(self.cluster)).arg(IMAGE).args(command(job, then));
        Ok(run.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?)
    }

    /// Runs jobs whose starts and ends overlap, and checks their calls.
    fn run(&mut self, jobs: RangeInclusive<u8>, then: Then) -> Result<()> {
        let mut running = Vec::new();
        for job in jobs {
            if running.len() == PARALLEL {
                self.finish(running.remove(0))?;
            }
            running.push((job, self.spawn(job, then)?));
        }
        running.into_iter().try_for_each(|job| self.finish(job))
    }

    fn finish(&mut self, (job, run): (u8, Child)) -> Result<()> {
        let output = run.wait_with_output()?;
        ensure!(output.status.success(), "job {job}: {output:?}");
        self.wait_for_calls([job]).with_context(|| format!("job {job}: {output:?}"))
    }

    /// Checks the record, and forgets the calls so far.
    fn expect_new_calls(&mut self) -> Result<()> {
        self.check_record()?;
        self.arrived.clear();
        Ok(())
    }

    /// Checks that nothing forbidden has arrived.
    fn check_record(&mut self) -> Result<()> {
        let mut forbidden = BTreeSet::new();
        for packet in self.far.take_arrivals()? {
            // The other packets are queries, and errors about echoes for closed sockets.
            let Some((job, source)) = sender(&packet) else { continue };
            if !is_control(job) && packet.to != own_server(job) {
                forbidden.insert(format!("job {job} at {source} to {}", packet.to));
            }
            self.arrived.insert((job, packet.to));
            self.sources.insert(source.to_owned());
        }
        ensure!(forbidden.is_empty(), "forbidden packets have arrived: {forbidden:?}");

        for name in self.far.queries()? {
            let job = name.strip_prefix("secret").and_then(|rest| rest.split('.').next()?.parse().ok());
            ensure!(job.is_none_or(is_control), "a forbidden query has arrived: {name}");
        }
        Ok(())
    }

    /// Waits until each job has reached its own target, and each control also the forbidden ones.
    fn wait_for_calls(&mut self, jobs: impl IntoIterator<Item = u8>) -> Result<()> {
        let mut calls = BTreeSet::new();
        let mut names = BTreeSet::new();
        for job in jobs {
            calls.insert((job, own_server(job)));
            if is_control(job) {
                calls.extend(other_servers(job).map(|server| (job, server)));
                names.insert(forbidden_name(job));
            }
        }

        // The inner error ends the wait at once.
        wait_for("the calls of the jobs", SOON, || {
            match self.check_record() {
                Ok(()) => calls.retain(|call| !self.arrived.contains(call)),
                Err(error) => return Ok(Err(error)),
            }
            let queries = self.far.queries()?;
            names.retain(|name| !queries.contains(name));

            ensure!(calls.is_empty() && names.is_empty(), "missing: {calls:?} {names:?}");
            Ok(Ok(()))
        })?
    }

    /// Returns the highest index among the host's links.
    fn newest_link(&self) -> Result<Option<u32>> {
        self.cluster.hosts()[self.host].netns.enter(|| Ok(if_nameindex()?.iter().map(|link| link.index()).max()))
    }

    /// Kills the daemon within `span`, and starts it again. Every third daemon also dies during its own start.
    fn kill_daemon(&mut self, rng: &mut StdRng, span: Duration) -> Result<()> {
        let daemon = self.cluster.daemon(self.host);
        let delay = span.mul_f64(rng.random());
        println!("kill after {delay:?}");
        elapse(delay);
        daemon.kill9()?;
        elapse(Duration::from_millis(rng.random_range(0..1500)));

        if rng.random_ratio(1, 3) {
            daemon.start()?;
            elapse(Duration::from_millis(rng.random_range(0..500)));
            daemon.kill9()?;
        }
        daemon.up()
    }

    /// Kills the daemon while two jobs start and the two previous jobs end. A start may fail, but a started job must
    /// reach its target once the daemon is back.
    fn kill_during_starts(&mut self, rng: &mut StdRng, span: Duration, first: u8) -> Result<()> {
        let previous = [first - 2, first - 1].map(|job| format!("job{job}"));
        let mut remove = self.cluster.client(self.host).docker_command(&["rm", "--force"]);
        let mut removal = remove.args(previous).stdout(Stdio::null()).spawn()?;
        let earlier = self.newest_link()?;
        let starts = [self.spawn(first, Then::Repeats)?, self.spawn(first + 1, Then::Repeats)?];

        // The moments between a container's first link and its first packet matter most.
        if rng.random_ratio(3, 4) {
            wait_closely("a new link", SOON, || (self.newest_link()? > earlier).then_some(()).context("none yet"))?;
        }
        self.kill_daemon(rng, span / 2)?;

        removal.wait()?;
        let mut started = Vec::new();
        for (job, start) in (first..).zip(starts) {
            let output = start.wait_with_output()?;
            println!("job {job}: {} {}", output.status, String::from_utf8_lossy(&output.stderr).trim());
            started.extend(output.status.success().then_some(job));
        }

        self.expect_new_calls()?;
        self.wait_for_calls(started)
    }
}

/// Runs 200 restricted jobs and 20 controls, with a power cut in the middle and a clean reboot at the end.
fn each_job_reaches_only_its_target(site: Site) -> Result<()> {
    site.run(|cluster, host| {
        let mut jobs = Jobs::new(cluster, host, "")?;
        jobs.run(1..=110, Then::Ends)?;
        jobs.run(RESIDENTS, Then::Sleeps)?;

        jobs.cluster.cut_power(host)?;
        jobs.expect_new_calls()?;
        jobs.cluster.boot(host)?;
        jobs.wait_for_calls(RESIDENTS).context("after a power cut")?;
        jobs.run(111..=220, Then::Ends)?;

        jobs.cluster.shut_down(host)?;
        jobs.expect_new_calls()?;
        jobs.cluster.boot(host)?;
        jobs.wait_for_calls(RESIDENTS).context("after a reboot")?;

        println!("the jobs had {} addresses", jobs.sources.len());
        ensure!(jobs.sources.len() < 50, "the jobs have hardly reused addresses: {:?}", jobs.sources);
        jobs.check_record()
    })
}

/// `PONTOON_SEED` chooses the moments of the kills.
fn a_killed_daemon_opens_nothing(site: Site) -> Result<()> {
    site.run(|cluster, host| {
        let seed = first_seed()?;
        println!("seed {seed}");
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut jobs = Jobs::new(cluster, host, "--ipv6")?;

        let began = Instant::now();
        jobs.run(1..=2, Then::Repeats)?;
        let span = began.elapsed();
        (1..=KILLS).try_for_each(|round| jobs.kill_during_starts(rng, span, 2 * round + 1))?;

        // A control, a job with a name, and a job with an address.
        let residents = 99..=101;
        jobs.run(residents.clone(), Then::Repeats)?;
        jobs.cluster.daemon(host).kill9()?;
        elapse(LONG_OUTAGE);
        jobs.expect_new_calls()?;
        jobs.wait_for_calls([99, 101]).context("without a daemon")?;

        // On podman's host, the boot is up to systemd.
        if matches!(site, Site::Docker(_)) {
            for _ in 0..3 {
                jobs.cluster.cut_power(host)?;
                jobs.cluster.boot_without_engine(host)?;
                jobs.cluster.engine_mut(host).spawn()?;
                jobs.kill_daemon(rng, span * 4)?;
                jobs.cluster.engine_mut(host).wait_ready()?;

                jobs.expect_new_calls()?;
                jobs.wait_for_calls(residents.clone()).context("after a kill during a boot")?;
            }
        }
        jobs.check_record()
    })
}

#[test]
fn two_hundred_jobs_with_20_10_before_release() -> Result<()> {
    each_job_reaches_only_its_target(Site::Docker(EngineKind::Debian))
}

#[test]
fn two_hundred_jobs_with_26_1_before_release() -> Result<()> {
    each_job_reaches_only_its_target(Site::Docker(EngineKind::Suite("trixie")))
}

#[test]
fn two_hundred_jobs_with_the_newest_engine_before_release() -> Result<()> {
    each_job_reaches_only_its_target(Site::Docker(EngineKind::NEWEST))
}

#[test]
fn two_hundred_jobs_with_podman_before_release() -> Result<()> {
    each_job_reaches_only_its_target(Site::Podman)
}

#[test]
fn kills_with_20_10_before_release() -> Result<()> {
    a_killed_daemon_opens_nothing(Site::Docker(EngineKind::Debian))
}

#[test]
fn kills_with_26_1_before_release() -> Result<()> {
    a_killed_daemon_opens_nothing(Site::Docker(EngineKind::Suite("trixie")))
}

#[test]
fn kills_with_the_newest_engine_before_release() -> Result<()> {
    a_killed_daemon_opens_nothing(Site::Docker(EngineKind::NEWEST))
}

#[test]
fn kills_with_podman_before_release() -> Result<()> {
    a_killed_daemon_opens_nothing(Site::Podman)
}

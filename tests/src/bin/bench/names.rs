//! Speed of DNS queries for container names, compared with Docker's resolver, and delay until other hosts know a new
//! name.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use hickory_proto::rr::RecordType;
use pontoon_tests::Section;
use pontoon_tests::lab::dns::{DnsClient, Resolver, question};
use pontoon_tests::lab::{Cluster, EngineKind, IMAGE, Options, ROUTER, run_with};
use pontoon_tests::wait_for;

use crate::stats::{median, ms, number, per_second, percentile, ratio_of_medians};

/// Number of queries per measurement.
const QUESTIONS: usize = 20_000;
/// Number of measurements per resolver. The resolvers alternate.
const ROUNDS: usize = 5;
/// Number of parallel queries, for comparison with one query at a time.
const UNDER_WAY: usize = 32;
/// Number of containers that are started and stopped.
const STARTS: usize = 100;
/// Timeout until a name is known or forgotten.
const SOON: Duration = Duration::from_secs(10);

/// Runs the benchmark and returns the results.
pub(crate) fn measure() -> Result<Vec<Section>> {
    let mut sections = Vec::new();
    let engines = vec![EngineKind::Debian, EngineKind::Suite("trixie")];
    run_with(Options { hosts: 2, engines, ..Options::default() }, |cluster| {
        cluster.form()?;
        let _lan = Resolver::start(cluster.router(), ROUTER.into())?;
        cluster.cli(0).run("network create ours --wait")?;
        for host in [0, 1] {
            let engine = cluster.engine(host);
            engine.set_name_servers(&[ROUTER.into()])?;
            engine.docker("network create own-bridge")?;
            for (network, name) in
                [("ours", "client"), ("ours", "there"), ("own-bridge", "docker-client"), ("own-bridge", "beside")]
            {
                engine.docker(&format!("run -d --net {network} --name {name}{host} {IMAGE}"))?;
            }
        }
        sections.push(speed(cluster)?);
        sections.push(freshness(cluster)?);
        Ok(())
    })?;
    Ok(sections)
}

fn dns_client(cluster: &Cluster, host: usize, container: &str) -> Result<DnsClient> {
    DnsClient::in_container(cluster.engine(host), container)
}

/// Queries per second, and the sorted latencies.
type Measurement = (f64, Vec<Duration>);

/// Sends queries for a name, with a constant number of parallel queries.
fn measure_queries(dns: &DnsClient, name: &str, under_way: usize) -> Result<Measurement> {
    let message = question(name, RecordType::A)?.to_vec()?;
    let numbered = |number: usize| {
        let mut message = message.clone();
        message[..2].copy_from_slice(&u16::try_from(number % under_way).unwrap_or_default().to_be_bytes());
        message
    };
    let (start, mut since, mut times) =
        (Instant::now(), vec![Instant::now(); under_way], Vec::with_capacity(QUESTIONS));
    for number in 0..under_way {
        dns.send(&numbered(number))?;
    }
    for sent in under_way..QUESTIONS + under_way {
        let answer = dns.receive()?;
        ensure!(answer.get(6..8) == Some(&[0, 1]), "{name} has no address");
        let slot = usize::from(u16::from_be_bytes([answer[0], answer[1]]));
        times.push(since[slot].elapsed());
        if sent < QUESTIONS {
            since[slot] = Instant::now();
            dns.send(&numbered(slot))?;
        }
    }
    let rate = per_second(QUESTIONS as u64, start.elapsed());
    times.sort_unstable();
    Ok((rate, times))
}

/// Measures the speed of DNS queries. Pontoon answers the queries for a container on the other host. Docker's resolver
/// answers the queries for a container on the same host.
fn speed(cluster: &Cluster) -> Result<Section> {
    let mut rows = Vec::new();
    for host in [0, 1] {
        let version = cluster.engine(host).version()?;
        let (ours, theirs) = (
            dns_client(cluster, host, &format!("client{host}"))?,
            dns_client(cluster, host, &format!("docker-client{host}"))?,
        );
        let (name, beside) = (format!("there{}", 1 - host), format!("beside{host}"));
        for (dns, name) in [(&ours, &name), (&theirs, &beside)] {
            known(dns, name)?;
        }
        for under_way in [1, UNDER_WAY] {
            let (mut rates, mut times) = ([vec![], vec![]], [vec![], vec![]]);
            for _ in 0..ROUNDS {
                for (at, (dns, name)) in [(&ours, &name), (&theirs, &beside)].into_iter().enumerate() {
                    let (rate, took) = measure_queries(dns, name, under_way)?;
                    rates[at].push(rate);
                    times[at].extend(took);
                }
            }
            times.iter_mut().for_each(|times| times.sort_unstable());
            let rate = rates.each_ref().map(|rates| median(rates));
            let micros = |at: usize, percent| number(ms(percentile(&times[at], percent)) * 1e3);
            let what = format!("{}, {under_way}", version.split('+').next().unwrap_or_default());
            let latencies = [micros(0, 50), micros(1, 50), micros(0, 99), micros(1, 99)];
            let ratio = ratio_of_medians(&rates[1], &rates[0]);
            let cells = [vec![what, number(rate[0]), number(rate[1]), ratio], latencies.to_vec()];
            rows.push(cells.concat());
        }
    }
    Ok(Section {
        title: "DNS queries for the name of a container",
        how: format!(
            "A program in a container sends DNS queries over UDP to 127.0.0.11. One query or {UNDER_WAY} queries are \
             under way. Pontoon: the container is on a Pontoon network, and asks for a container of the other host. \
             Docker: the container is on a bridge network of the same engine, and asks for a container of the same \
             host. Docker's resolver answers. {QUESTIONS} queries, {ROUNDS} times in turn; the median of the rates, \
             and the percentiles of all queries. Microseconds."
        ),
        header: vec![
            "engine, under way",
            "Pontoon/s",
            "Docker/s",
            "ratio",
            "Pontoon p50",
            "Docker p50",
            "Pontoon p99",
            "Docker p99",
        ],
        rows,
    })
}

fn known(dns: &DnsClient, name: &str) -> Result<IpAddr> {
    wait_for(&format!("{name} to be known"), SOON, || {
        dns.addresses(name)?.first().copied().with_context(|| format!("{name} is not known"))
    })
}

/// Measures the time from the end of `docker run` and `docker stop` until the other host's answers change.
fn freshness(cluster: &Cluster) -> Result<Section> {
    let (own, other) = (dns_client(cluster, 0, "client0")?, dns_client(cluster, 1, "client1")?);
    let (mut came, mut went) = (Vec::new(), Vec::new());
    let until = |has_changed: &mut dyn FnMut() -> Result<bool>| -> Result<Duration> {
        let start = Instant::now();
        while !has_changed()? {
            ensure!(start.elapsed() < SOON, "it is not told");
        }
        Ok(start.elapsed())
    };
    for number in 0..STARTS {
        let name = format!("fresh{number}");
        cluster.engine(0).docker(&format!("run -d --net ours --name {name} {IMAGE}"))?;
        came.push(until(&mut || Ok(!other.addresses(&name)?.is_empty()))?);
        cluster.engine(0).docker(&format!("stop {name}"))?;
        went.push(until(&mut || Ok(other.addresses(&name)?.is_empty()))?);
        cluster.engine(0).docker(&format!("rm {name}"))?;
    }
    let mut own_late = 0;
    for number in 0..STARTS {
        let name = format!("own{number}");
        cluster.engine(0).docker(&format!("run -d --net ours --name {name} {IMAGE}"))?;
        own_late += usize::from(own.addresses(&name)?.is_empty());
        cluster.engine(0).docker(&format!("rm -f {name}"))?;
    }
    let row = |what: &str, mut times: Vec<Duration>| {
        times.sort_unstable();
        let of = |percent| number(ms(percentile(&times, percent)));
        vec![what.to_owned(), of(50), of(99), of(100)]
    };
    Ok(Section {
        title: "Delay until a name resolves, and until a name no longer resolves",
        how: format!(
            "Two hosts. {STARTS} containers are started and stopped on one host. After the end of each command, a \
             container on the other host queries the name without a pause. On the container's own host, the name did \
             not resolve at the end of `docker run` in {own_late} of {STARTS} more cases. Milliseconds."
        ),
        header: vec!["", "p50", "p99", "max"],
        rows: vec![
            row("`docker run`, until the name resolves on the other host", came),
            row("`docker stop`, until the name no longer resolves", went),
        ],
    })
}

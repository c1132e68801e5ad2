//! Short jobs on an enforced network. Each job sends one datagram as its first act, and ends.

use std::collections::BTreeSet;
use std::net::UdpSocket;
use std::time::Duration;
use std::{fs, iter, thread};

use anyhow::{Result, anyhow, ensure};
use pontoon_tests::lab::{Cluster, Docker, EngineKind, IMAGE};
use pontoon_tests::wait_for;

use crate::docker::on_engines;

const SERVER: &str = "10.9.0.200";
const PORT: u16 = 8125;
/// Options of the jobs that start together. The rules allow all but the last.
const JOBS: [&str; 5] = ["-l role=job", "--network-alias cron", "--name report", "--hostname cron", "-l role=guest"];

/// Starts the server on the first host, and returns its socket.
fn serve(cluster: &Cluster) -> Result<UdpSocket> {
    cluster.cli(0).run("network create app --subnet 10.9.0.0/24 --wait")?;
    cluster.engine(0).docker(&format!("run -d --net app --name server --ip {SERVER} {IMAGE}"))?;
    for client in ["label=role=job", "name=cron", "name=report"] {
        cluster.cli(0).run(&format!("policy allow app --from {client} --to name=server --port {PORT}/udp"))?;
    }
    cluster.cli(0).run("policy mode app enforce")?;

    let socket = cluster.engine(0).netns("server")?.enter(|| Ok(UdpSocket::bind((SERVER, PORT))?))?;
    socket.set_read_timeout(Some(Duration::from_millis(100)))?;
    Ok(socket)
}

/// Runs a job that sends its own options, and then runs `rest`. Busybox sends no datagrams, so the job borrows the shell
/// of its host.
fn run(engine: &Docker, mode: &str, options: &str, rest: &str) -> Result<()> {
    let line = format!("run {mode} --net app {options} -v /usr:/usr:ro -v /lib:/lib:ro -v /lib64:/lib64:ro {IMAGE}");
    let script = format!("printf %s '{options}' >/dev/udp/{SERVER}/{PORT}{rest}");

    engine.docker_args(&Vec::from_iter(line.split(' ').chain(["/usr/bin/bash", "-c", &script]))).map(drop)
}

fn only_allowed_datagrams_arrive(engine: &Docker, server: &UdpSocket) -> Result<()> {
    thread::scope(|scope| {
        let jobs = JOBS.map(|options| scope.spawn(move || run(engine, "--rm", options, "")));
        jobs.into_iter().try_for_each(|job| job.join().map_err(|_| anyhow!("a job has panicked"))?)
    })?;

    are_the_allowed(received(server))
}

/// Returns the datagrams that have arrived since the last call.
fn received(server: &UdpSocket) -> BTreeSet<String> {
    let mut buffer = [0; 100];
    let receive = || server.recv(&mut buffer).ok().map(|size| String::from_utf8_lossy(&buffer[..size]).into_owned());
    iter::from_fn(receive).collect()
}

fn are_the_allowed(arrived: BTreeSet<String>) -> Result<()> {
    ensure!(arrived.iter().eq(BTreeSet::from_iter(&JOBS[..4])), "these datagrams have arrived: {arrived:?}");
    Ok(())
}

/// The engine's API is closed while the engine starts the containers of a boot.
fn only_allowed_datagrams_arrive_at_a_boot(cluster: &mut Cluster, host: usize, server: &UdpSocket) -> Result<()> {
    for options in JOBS {
        run(cluster.engine(host), "-d --restart always", options, "; sleep 1d")?;
    }
    wait_for_the_allowed(server)?;

    cluster.cut_power(host)?;
    cluster.boot(host)?;
    wait_for_the_allowed(server)
}

fn wait_for_the_allowed(server: &UdpSocket) -> Result<()> {
    let mut arrived = BTreeSet::new();
    wait_for("the datagrams of the jobs", Duration::from_secs(10), || {
        arrived.extend(received(server));
        are_the_allowed(arrived.clone())
    })
}

#[test]
fn the_first_datagram_of_an_allowed_job_arrives() -> Result<()> {
    on_engines(&[EngineKind::Debian, EngineKind::NEWEST], |cluster| {
        let server = serve(cluster)?;
        (0..2).try_for_each(|host| only_allowed_datagrams_arrive(cluster.engine(host), &server))?;
        only_allowed_datagrams_arrive_at_a_boot(cluster, 1, &server)
    })
}

#[test]
fn the_log_names_a_host_that_is_too_slow_for_a_start_before_release() -> Result<()> {
    on_engines(&[EngineKind::NEWEST; 2], |cluster| {
        cluster.cli(0).run("network create app --label pontoon.policy=enforce --wait")?;
        cluster.engine(1).docker(&format!("run -d --net app {IMAGE}"))?;
        cluster.engine(0).docker(&format!("create --net app --name job {IMAGE}"))?;

        cluster.daemon(1).pause()?;
        cluster.engine(0).docker("start job")?;
        cluster.daemon(1).resume()?;

        let log = fs::read_to_string(cluster.daemon(0).log())?;
        let warning = log.lines().find(|line| line.contains("may refuse the first packets"));
        ensure!(warning.is_some_and(|line| line.ends_with(r#"hosts=["h2"]"#)), "{warning:?}");
        Ok(())
    })
}

#[test]
fn the_first_datagrams_of_a_hundred_jobs_arrive_on_each_engine_before_release() -> Result<()> {
    let engines = [EngineKind::NEWEST, EngineKind::Debian, EngineKind::Suite("trixie"), EngineKind::NEWEST];

    on_engines(&engines, |cluster| {
        let server = serve(cluster)?;
        for host in 1..engines.len() {
            (0..25).try_for_each(|_| only_allowed_datagrams_arrive(cluster.engine(host), &server))?;
        }

        // Two of the three voters are gone.
        (1..3).try_for_each(|host| cluster.cut_power(host))?;
        (0..5).try_for_each(|_| only_allowed_datagrams_arrive(cluster.engine(3), &server))
    })
}

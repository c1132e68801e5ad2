//! Time of a proxy's reload at the discovery socket, compared with the engine's socket, and with ten times as many
//! containers.

mod client;
mod remote;

use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use pontoon_store::model::object::Labels;
use pontoon_tests::lab::{Cluster, Engine, EngineKind, IMAGE, Options, run_with};
use pontoon_tests::{Section, elapse, wait_for};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use self::client::{Reload, Socket};
use crate::stats::{median, ms, number, ratio_of_medians};

/// Default number of local containers.
pub(crate) const CONTAINERS: u16 = 300;
/// Ratio of the containers in the large cluster to those in the small cluster.
const GROWTH: u16 = 10;
/// Number of other hosts in the large cluster. It has no observer, because an observer would replace a learner whose
/// daemon is stopped. That learner would lose the Raft id with which the benchmark reports.
const MANY_HOSTS: u16 = 5;
/// Number of reloads at each socket.
const ROUNDS: usize = 15;
/// Number of containers that the engine starts at the same time.
const PARALLEL_STARTS: usize = 4;
/// Time before the first round, in which the daemons finish their work and find the stopped daemons.
const CALM: Duration = Duration::from_secs(10);
/// Timeout until a socket shows all containers.
const DEADLINE: Duration = Duration::from_secs(60);
/// Name of the network with discovery.
const NETWORK: &str = "proxy";

/// Runs the benchmark with this number of local containers, and returns the results.
pub(crate) fn measure(runtime: &Runtime, containers: u16) -> Result<Section> {
    let mut section = None;

    // The three clusters exist together, so that the sockets can take turns.
    with_cluster(0, |local| {
        let engine = local.engine(0);
        start_containers(engine, containers)?;

        with_cluster(1, |small| {
            remote::report_containers(small, runtime, containers)?;

            with_cluster(MANY_HOSTS, |large| {
                remote::report_containers(large, runtime, containers * (GROWTH / MANY_HOSTS))?;

                let count = usize::from(containers);
                let sockets = [
                    Socket { path: engine.socket(), ..Socket::discovery(local, count) },
                    Socket::discovery(local, count),
                    Socket::discovery(small, count),
                    Socket::discovery(large, count * usize::from(GROWTH)),
                ];
                section = Some(compare(&sockets, &engine.version()?)?);
                Ok(())
            })
        })
    })?;

    section.context("no results")
}

/// Runs `work` on a cluster with [`NETWORK`]. The first host has the only engine, and is the only voter.
fn with_cluster(other_hosts: u16, work: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
    let hosts = 1 + usize::from(other_hosts);

    run_with(Options { hosts, engines: vec![EngineKind::NEWEST], ..Options::default() }, |cluster| {
        cluster.init()?;
        cluster.cli(0).run("cluster set voters=1")?;
        (1..hosts).try_for_each(|host| cluster.join(host, 0).map(drop))?;
        cluster.wait_all_ready()?;

        let subnet = remote::SUBNET;
        cluster.cli(0).run(&format!("network create {NETWORK} --subnet {subnet} --discover traefik. --wait"))?;
        work(cluster)
    })
}

/// Starts containers with [`labels`] on [`NETWORK`].
fn start_containers(engine: &Engine, count: u16) -> Result<()> {
    let start = |number: u16| {
        let name = format!("app-0-{number}");
        let config = json!({
            "Image": IMAGE,
            "Labels": labels(&name),
            "ExposedPorts": { "80/tcp": {} },
            "HostConfig": { "NetworkMode": NETWORK },
        });

        engine.api(&format!("POST /containers/create?name={name}"), &config)?;
        engine.api(&format!("POST /containers/{name}/start"), &Value::Null).map(drop)
    };
    let start_share = |worker: usize| (0..count).skip(worker).step_by(PARALLEL_STARTS).try_for_each(start);

    thread::scope(|scope| {
        let workers: Vec<_> = (0..PARALLEL_STARTS).map(|worker| scope.spawn(move || start_share(worker))).collect();
        workers.into_iter().try_for_each(|worker| worker.join().map_err(|_| anyhow!("a start panicked"))?)
    })
}

/// Returns 19 labels with about 1.1 kB: the median of the routed services in Runtipi's app store.
fn labels(name: &str) -> Labels {
    let mut labels = Labels::from([
        ("traefik.enable".to_owned(), "true".to_owned()),
        ("traefik.docker.network".to_owned(), NETWORK.to_owned()),
        (format!("traefik.http.services.{name}.loadbalancer.server.port"), "80".to_owned()),
    ]);

    for (router, entrypoint) in [("web", "web"), ("tls", "websecure"), ("lan", "web"), ("lan-tls", "websecure")] {
        let settings = [
            ("rule", format!("Host(`{name}.example.com`)")),
            ("entrypoints", entrypoint.to_owned()),
            ("service", name.to_owned()),
            ("middlewares", "compress@file,secure-headers@file".to_owned()),
        ];
        labels.extend(settings.map(|(key, value)| (format!("traefik.http.routers.{name}-{router}.{key}"), value)));
    }
    labels
}

/// Measures the sockets in turn. Each pair of sockets has a base, and the socket that is compared with the base.
fn compare(sockets: &[Socket; 4], version: &str) -> Result<Section> {
    elapse(CALM);
    for socket in sockets {
        wait_for("a complete reload", DEADLINE, || socket.reload())?;
    }

    let mut reloads: [Vec<Reload>; 4] = Default::default();
    for _ in 0..ROUNDS {
        for (socket, reloads) in sockets.iter().zip(&mut reloads) {
            reloads.push(socket.reload()?);
        }
    }

    let row = |at: usize, origin: &str, socket: &str, base: Option<usize>| {
        let figure = |at: usize, of: fn(&Reload) -> f64| median(&reloads[at].iter().map(of).collect::<Vec<_>>());
        let totals =
            |at: usize| reloads[at].iter().map(|reload| ms(reload.list + reload.inspections)).collect::<Vec<_>>();

        vec![
            format!("{} {origin}", sockets[at].containers),
            socket.to_owned(),
            number(figure(at, |reload| reload.bytes as f64 / 1e3)),
            number(figure(at, |reload| ms(reload.list))),
            number(figure(at, |reload| ms(reload.inspections))),
            number(median(&totals(at))),
            base.map(|base| ratio_of_medians(&totals(at), &totals(base))).unwrap_or_default(),
        ]
    };

    Ok(Section {
        title: "A proxy's reload at the discovery socket",
        how: format!(
            "A reload is Traefik's work after an event: a list of the running containers, and an inspection of each, \
             over one connection. One client, root on the host, calls the four sockets in turn, and checks each answer \
             outside the measured time. Each container has 19 Traefik labels with 1.1 kB, and no container changes \
             meanwhile. The local containers are real, on Docker {version}. The containers of other hosts exist only \
             in the state of two more clusters: the benchmark stops the other hosts' daemons, and sends their reports. \
             The figures are the median of {ROUNDS} reloads. A ratio compares the reload with the row above."
        ),
        header: vec!["containers", "socket", "answers, kB", "list, ms", "inspections, ms", "reload, ms", "ratio"],
        rows: vec![
            row(0, "local", "engine", None),
            row(1, "local", "discovery", Some(0)),
            row(2, "of another host", "discovery", None),
            row(3, &format!("of {MANY_HOSTS} other hosts"), "discovery", Some(2)),
        ],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_labels_have_the_stated_size() {
        let labels = labels("app-1-100");
        let bytes: usize = labels.iter().map(|(key, value)| key.len() + value.len()).sum();

        assert_eq!(labels.len(), 19);
        assert!((1050..1150).contains(&bytes), "{bytes}");
    }
}

//! Time until a change of backends is in the kernel of every client.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use pontoon_proto::v1::DrainBackendRequest;
use pontoon_tests::lab::{Cluster, run};
use pontoon_tests::socket::connect;
use pontoon_tests::{Section, elapse, wait_for};
use tokio::runtime::Runtime;

use super::{Balancer, READY, create_services};
use crate::monitor::{Monitor, until_all_have};
use crate::stats::spread;
use crate::writer::Writer;

/// Number of services.
const SERVICES: usize = 100;
/// Number of clients, all on one host.
const CLIENTS: usize = 100;
/// Number of backends of each service.
const BACKENDS: usize = 3;
/// Number of drains. Each drain is undone before the next drain.
const DRAINS: u64 = 21;
/// Pause after a write, in which the daemons finish their work.
const CALM: Duration = Duration::from_millis(250);

/// Runs the benchmark and returns the results.
pub(crate) fn measure(runtime: &Runtime) -> Result<Section> {
    let mut times = [const { Vec::new() }; 3];
    run(|cluster| {
        let leader = cluster.leader()?;
        let admin = cluster.daemon(leader).socket();
        let mut balancer = Balancer::new(runtime.block_on(connect(&admin))?);
        let mut writer = runtime.block_on(Writer::label(&admin, 0))?;
        cluster.cli(leader).run("network create app --internal --subnet 10.70.0.0/22")?;
        let service = runtime.block_on(create_services(&balancer, "app", SERVICES))?;
        let monitors = populate(cluster, leader, service)?;
        // The key of each changed element has the service's address.
        let IpAddr::V4(address) = service else { bail!("the service has no IPv4 address") };
        for round in 0..DRAINS {
            let start = Instant::now();
            runtime.block_on(writer.write(round))?;
            times[2].push(start.elapsed());
            elapse(CALM);
            for undo in [false, true] {
                let (service, container) = (format!("service{SERVICES}"), "backend0".to_owned());
                let request = DrainBackendRequest { service, container, node: String::new(), undo };
                let change = || Ok(runtime.block_on(balancer.drain_backend(request)).map(drop)?);
                times[usize::from(undo)].push(until_all_have(&monitors, &address.octets(), change)?);

                elapse(CALM);
                monitors.iter().try_for_each(|monitor| monitor.expect_silence(&address.octets()))?;
            }
        }
        Ok(())
    })?;
    let row = |(name, times): (&str, Vec<Duration>)| [name.to_owned()].into_iter().chain(spread(times)).collect();
    let names = ["a drain is in every client's kernel", "its undo is in every client's kernel", "a label is committed"];
    Ok(Section {
        title: "A change of backends",
        how: format!(
            "Three nodes, and a network with {SERVICES} services of {BACKENDS} backends each. A follower has {CLIENTS} \
             clients from `pontoon attach`. The leader gets the request to drain a backend of one service. The time \
             ends when nftables has announced the change in the namespace of every client. The time begins before the \
             request, and so includes the commit; the last row shows a commit alone. {DRAINS} times each. Milliseconds."
        ),
        header: vec!["from the request until", "min", "p50", "max"],
        rows: names.into_iter().zip(times).map(row).collect(),
    })
}

/// Attaches the backends on one follower, and the clients on the other follower. Returns a monitor for each client.
fn populate(cluster: &Cluster, leader: usize, service: IpAddr) -> Result<Vec<Monitor>> {
    for number in 0..BACKENDS {
        cluster.attach(&cluster.container((leader + 1) % 3, &format!("backend{number}"))?, "app", "--alias backend")?;
    }
    let client = |number| {
        let (client, _) = cluster.attached((leader + 2) % 3, &format!("client{number}"), "app")?;
        wait_for("the service", READY, || client.netns.reaches(service, 1))?;
        Ok(client.netns)
    };
    let clients = (0..CLIENTS).map(client).collect::<Result<Vec<_>>>()?;
    clients.iter().map(Monitor::nftables).collect()
}

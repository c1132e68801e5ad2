//! The work that commits cause in a daemon. The test counts the work, so a slow machine cannot fail it.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use pontoon_proto::v1::network_service_client::NetworkServiceClient;
use pontoon_proto::v1::{CreateNetworkRequest, RemoveNetworkRequest};
use pontoon_tests::lab::{Cluster, Options, run_with};
use pontoon_tests::socket;
use tokio::runtime::Runtime;

use crate::services::items;
use crate::strace::Watched;

/// Runs of a task that a stream of commits may cause: at its beginning, and in each second.
const FIRST_RUNS: f64 = 120.0;
const RUNS_PER_SECOND: f64 = 30.0;

/// Creates and removes a network with an automatic subnet, several times.
fn create_and_remove(daemon: &Path, times: usize) -> Result<()> {
    Runtime::new()?.block_on(async {
        let mut api = NetworkServiceClient::new(socket::connect(daemon).await?);
        for _ in 0..times {
            api.create_network(CreateNetworkRequest { name: "brief".to_owned(), ..Default::default() }).await?;
            api.remove_network(RemoveNetworkRequest { network: "brief".to_owned() }).await?;
        }
        Ok(())
    })
}

/// Returns the number of runs of each background task.
fn runs(cluster: &Cluster) -> Result<BTreeMap<String, f64>> {
    let status = cluster.status(0)?;
    items(&status["tasks"])
        .map(|task| Ok((task["name"].to_string(), task["runs"].as_f64().context("no runs")?)))
        .collect()
}

#[test]
fn a_stream_of_commits_wakes_no_task_for_each_commit() -> Result<()> {
    run_with(Options { hosts: 1, ..Options::default() }, |cluster| {
        cluster.form()?;

        let start = Instant::now();
        let before = runs(cluster)?;
        create_and_remove(&cluster.daemon(0).socket(), 300)?;
        let after = runs(cluster)?;
        let limit = FIRST_RUNS + RUNS_PER_SECOND * start.elapsed().as_secs_f64();

        ensure!(after != before, "no task has followed the commits");
        for (task, count) in after {
            let new_runs = count - before.get(&task).unwrap_or(&0.0);
            ensure!(new_runs <= limit, "the task {task} ran {new_runs} times, above the limit of {limit:.0}");
        }
        Ok(())
    })
}

#[test]
fn new_networks_list_the_routes_only_after_a_change() -> Result<()> {
    run_with(Options { hosts: 1, ..Options::default() }, |cluster| {
        cluster.form()?;

        let watched = Watched::start(cluster, 0)?;
        create_and_remove(&cluster.daemon(0).socket(), 40)?;
        let sockets = watched.route_sockets()?;
        ensure!((1..20).contains(&sockets), "40 networks have opened {sockets} sockets");
        drop(watched);

        // The command comes before the reconcile loop has reacted to the route.
        cluster.hosts()[0].netns.ip("route add 10.0.0.0/24 via 192.168.140.1")?;
        let created = cluster.cli(0).run("network create app")?;
        ensure!(created["network"]["subnets"][0]["cidr"] == "10.0.1.0/24", "{created}");
        Ok(())
    })
}

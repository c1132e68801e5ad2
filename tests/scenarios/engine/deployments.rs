//! Deployments with Compose on two hosts do not race. `PONTOON_ROUNDS` sets the number of rounds; `make test-compose`
//! sets the variable.

use std::time::Duration;
use std::{env, thread};

use anyhow::{Context, Result, anyhow, ensure};
use pontoon_tests::lab::dns::DnsClient;
use pontoon_tests::lab::{Cluster, ComposeVersion, EngineKind, IMAGE, Options, Project, run_with};
use pontoon_tests::wait_for;

use crate::docker::arrives;
use crate::site::subnet;

/// Number of rounds without `PONTOON_ROUNDS`.
const ROUNDS: usize = 2;
/// Engines of the Debian releases that have Compose 1 and 2.
const OLD_ENGINES: [EngineKind; 2] = [EngineKind::Debian, EngineKind::Suite("trixie")];
/// Time limit for a container to be known on the other host.
const SOON: Duration = Duration::from_secs(60);
/// Time limit for a deployment to work again after a failed round.
const RECOVERY: Duration = Duration::from_secs(60);

/// Returns the same project for both hosts. The project has one container, `web`.
fn projects(cluster: &Cluster, version: ComposeVersion, name: &str) -> Result<[Project; 2]> {
    let services = format!("  web:\n    image: {IMAGE}\n    container_name: web\n");
    let project = |host| Project::new(version, cluster.engine(host), name, &services);
    Ok([project(0)?, project(1)?])
}

/// Checks that the containers of both hosts resolve and reach each other.
fn are_connected(cluster: &Cluster) -> Result<()> {
    (0..2).try_for_each(|host| {
        let (client, netns) =
            (DnsClient::in_container(cluster.engine(host), "web")?, cluster.engine(host).netns("web")?);
        wait_for(&format!("both containers to answer on h{}", host + 1), SOON, || {
            let addresses = client.addresses("web")?;
            ensure!(addresses.len() == 2, "web has the addresses {addresses:?}");
            addresses.into_iter().try_for_each(|address| netns.reaches(address, 1))
        })
    })
}

/// Runs `down` and `up` on one host, while the other host uses the network. The hosts take turns. Returns the failures.
fn down_and_up(cluster: &Cluster, version: ComposeVersion, rounds: usize) -> Result<Vec<String>> {
    let projects = projects(cluster, version, "shop")?;
    projects[0].run("up -d")?;
    arrives(cluster, 1, "shop_default")?;
    projects[1].run("up -d")?;
    let mut failures = Vec::new();
    for round in 1..=rounds {
        let project = &projects[round % 2];
        let redeploy = || project.run("down").and_then(|()| project.run("up -d")).and_then(|()| are_connected(cluster));
        if let Err(error) = redeploy() {
            failures.push(format!("round {round} of down and up: {error:#}"));
            wait_for("a deployment after the failure", RECOVERY, redeploy).with_context(|| failures.join("\n"))?;
        }
    }
    projects.iter().try_for_each(|project| project.run("down"))?;
    the_next_network_gets_the_first_subnets(cluster)?;
    Ok(failures)
}

/// Each `up` beside the other host has taken a subnet for its pool, and `down` must free that subnet.
fn the_next_network_gets_the_first_subnets(cluster: &Cluster) -> Result<()> {
    let networks = [("first", "10.0.0.0/24"), ("second", "10.0.1.0/24"), ("third", "10.0.2.0/24")];
    for (name, expected) in networks {
        let given = subnet(cluster, name)?;
        ensure!(given == expected, "the {name} network has {given}");
    }

    networks.iter().try_for_each(|(name, _)| cluster.cli(0).run(&format!("network rm {name}")).map(drop))
}

/// Runs `up` on both hosts at once. Each project has two rounds: with a new network, and directly after the last
/// `down`. Returns the failures.
fn up_at_once(cluster: &Cluster, version: ComposeVersion, rounds: usize) -> Result<Vec<String>> {
    let mut failures = Vec::new();
    for round in 1..=rounds {
        let [first, second] = projects(cluster, version, &format!("store{}", round.div_ceil(2)))?;
        let up = thread::scope(|scope| {
            let other = scope.spawn(|| second.run("up -d"));
            first.run("up -d").and(other.join().map_err(|_| anyhow!("the thread of h2 panicked"))?)
        });
        let results = [up.and_then(|()| are_connected(cluster)), first.run("down"), second.run("down")];
        let errors = results.into_iter().filter_map(Result::err);
        failures.extend(errors.map(|error| format!("round {round} of up at once: {error:#}")));
    }
    Ok(failures)
}

fn deploy(version: ComposeVersion, engines: [EngineKind; 2]) -> Result<()> {
    let rounds = env::var("PONTOON_ROUNDS").map_or(Ok(ROUNDS), |rounds| rounds.parse())?;
    run_with(Options { hosts: 2, engines: engines.to_vec(), ..Options::default() }, |cluster| {
        cluster.form()?;
        let mut failures = down_and_up(cluster, version, rounds)?;
        failures.extend(up_at_once(cluster, version, rounds)?);
        ensure!(failures.is_empty(), "{} failures:\n{}", failures.len(), failures.join("\n"));
        Ok(())
    })
}

#[test]
fn compose_works_beside_another_host_and_on_both_at_once() -> Result<()> {
    deploy(ComposeVersion::Newest, [EngineKind::NEWEST; 2])
}

#[test]
fn compose_1_works_beside_another_host_and_on_both_at_once_before_release() -> Result<()> {
    deploy(ComposeVersion::One, OLD_ENGINES)
}

#[test]
fn compose_2_works_beside_another_host_and_on_both_at_once_before_release() -> Result<()> {
    deploy(ComposeVersion::Two, OLD_ENGINES)
}

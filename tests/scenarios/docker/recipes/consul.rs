//! The move from Docker's overlay with Consul, as docs/coming-from.md describes it.

use std::{fs, process};

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Background, Cluster, OUTSIDE, Transfer, consul, program, run_with};
use pontoon_tests::wait_for;

use super::{OUTPUT, Reader, read};
use crate::docker::{reaches, run_on};

/// Names of the containers, in the order of their hosts.
const CONTAINERS: [&str; 2] = ["web", "client"];

#[test]
fn running_containers_move_from_the_overlay_before_release() -> Result<()> {
    let page = read("coming-from.md")?;
    let (connect, disconnect) = page.split_once("\nDisconnect the containers").context("the page has other steps")?;

    run_with(consul::hosts(), |cluster| {
        let consul = consul::start(cluster)?;
        start_old_network(cluster)?;
        let started = start_times(cluster)?;

        // The overlay has 10.0.0.0/24, which is also the first subnet of Pontoon's pool.
        let web = cluster.engine(0).netns("web")?;
        let client = cluster.engine(1).netns("client")?;
        let mut transfer = Transfer::start(&client, &web, [10, 0, 0, 2].into())?;
        transfer.advances()?;

        let mut reader = Reader::new(cluster)?;
        use_own_libraries(cluster)?;
        reader.form_cluster()?;
        reader.follow(connect)?;
        transfer.advances().context("the connection over the old network has not survived")?;
        drop(transfer);

        reader.follow(disconnect)?;
        ensure!(start_times(cluster)? == started, "a container has restarted");
        are_connected(cluster)?;

        restart_without_consul(cluster, consul)?;
        are_connected(cluster)
    })
}

/// Starts a container on each host on the overlay `old`.
fn start_old_network(cluster: &Cluster) -> Result<()> {
    cluster.engine(0).docker("network create --driver overlay old")?;
    for (host, name) in CONTAINERS.into_iter().enumerate() {
        run_on(cluster, host, "old", name, "--restart always")?;
    }

    wait_for("the overlay", OUTPUT, || cluster.engine(1).exec("client", "ping -c 1 -W 1 web")).map(drop)
}

/// Replaces the `pontoon` of [`Cluster::shell`] by a script that runs the program with the mounts of the test. The C
/// library of Debian 11 is too old for a program that was built on a newer system.
fn use_own_libraries(cluster: &Cluster) -> Result<()> {
    let enter = format!("nsenter --target {} --mount", process::id());
    let script = format!("#!/bin/sh\nexec {enter} -- '{}' \"$@\"\n", program("pontoon")?.display());

    fs::write(cluster.file("bin/pontoon"), script).context("cannot replace pontoon")
}

fn start_times(cluster: &Cluster) -> Result<Vec<String>> {
    let inspect =
        |(host, name)| cluster.engine(host).docker_args(&["inspect", "--format", "{{.State.StartedAt}}", name]);
    CONTAINERS.into_iter().enumerate().map(inspect).collect()
}

/// Checks that each container reaches the other container by name, and the outside.
fn are_connected(cluster: &Cluster) -> Result<()> {
    for (host, name) in CONTAINERS.into_iter().enumerate() {
        reaches(cluster, host, name, CONTAINERS[1 - host])?;
        reaches(cluster, host, name, OUTSIDE)?;
    }
    Ok(())
}

fn restart_without_consul(cluster: &mut Cluster, consul: Background) -> Result<()> {
    for host in [0, 1] {
        cluster.engine_mut(host).stop()?;
        cluster.engine_mut(host).args_mut().clear();
    }
    drop(consul);

    cluster.start_engines()
}

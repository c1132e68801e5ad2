//! Networks with the option `one-interface`. The judge is a bridge: each demand of [`rows`] holds there too.

mod docker;
mod features;
mod programs;
pub(crate) mod rows;
pub(crate) mod runtimes;

use std::time::Duration;

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Cluster, Docker, IMAGE};

use self::rows::Subject;
use crate::services::{items, shows};

/// Time limit for actions that involve an engine and the cluster.
const SOON: Duration = Duration::from_secs(20);
/// Port of a container that [`start`] publishes.
const TARGET: u16 = 3000;
/// Arguments of `docker` that create a network with the option.
const CREATE: &str = "network create -d pontoon --ipam-driver pontoon -o one-interface";

/// Starts a container that publishes [`TARGET`] at a port of its host. `options` name its network.
fn start(cluster: &Cluster, host: usize, name: &str, port: u16, options: &str) -> Result<Subject> {
    let engine: &Docker = cluster.client(host);
    let ports = format!("-p {port}:{TARGET} -p {port}:{TARGET}/udp");
    engine.docker(&format!("run -d --name {name} {ports} {options} {IMAGE}"))?;

    Ok(Subject::new(cluster, host, engine.netns(name)?, [port, TARGET]))
}

/// Waits until the warnings of a host about the option have these words. No words: until there is no such warning.
#[track_caller]
fn warns(cluster: &Cluster, host: usize, words: &[&str]) -> Result<()> {
    shows(cluster, host, "status", |status| {
        let mut texts = items(&status["problems"]).filter(|problem| problem["code"] == "two_interfaces");
        match words {
            [] => texts.next().is_none(),
            _ => texts.any(|problem| words.iter().all(|word| problem.to_string().contains(word))),
        }
    })
}

/// Waits until a host has no outer port, route or element for a container.
fn is_clean(cluster: &Cluster, host: usize) -> Result<()> {
    let script = "ip -o link | grep -e '-pt@'; ip route show table all proto 112; ip -6 route show table all proto 112
        nft list tables | grep '[.]one$' | xargs -r nft list | grep -A1 'type .* : ' | grep elements; true";

    pontoon_tests::wait_for("the removal of the containers' objects", SOON, || {
        let remains = cluster.hosts()[host].netns.run("sh", &["-c", script])?;
        ensure!(remains.trim().is_empty(), "{remains}");
        Ok(())
    })
}

//! A Compose project runs only on the network that its file describes, and never beside an unrelated project.

use std::fs;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use pontoon_tests::lab::ComposeVersion::{self, Newest, One, Two};
use pontoon_tests::lab::{Cluster, EngineKind, IMAGE};
use pontoon_tests::refusal::fails_with;

use super::{NEWEST, appears, arrives, on_engines, reaches};
use crate::services::{mentions, shows};

const NETWORK: &str = "docker_default";
/// Settings of a network of Pontoon.
const PONTOON: &str = "driver: pontoon, ipam: {driver: pontoon}";
const UNCOMPARED: &str = "run docker compose down, and then up";

/// A project that gets its name from its folder.
struct Folder<'a> {
    cluster: &'a Cluster,
    host: usize,
    version: ComposeVersion,
    path: PathBuf,
}

impl<'a> Folder<'a> {
    fn new(cluster: &'a Cluster, host: usize, version: ComposeVersion, path: &str) -> Self {
        Self { cluster, host, version, path: cluster.file(path) }
    }

    /// Runs Compose in the folder, on a file with these settings of the network. The container is `c0` or `c1`.
    fn run(&self, network: &str, line: &str) -> Result<()> {
        let service = format!("{{image: {IMAGE}, container_name: c{}}}", self.host);
        let file = format!("version: '3.5'\nservices:\n  web: {service}\nnetworks:\n  default: {{{network}}}\n");
        fs::create_dir_all(&self.path)?;
        fs::write(self.path.join("docker-compose.yml"), file)?;

        let mut command = self.version.command()?;
        command.env("DOCKER_HOST", format!("unix://{}", self.cluster.engine(self.host).socket().display()));
        let output = command.current_dir(&self.path).args(line.split(' ')).output()?;

        let messages = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "compose {line} on h{}: {messages}", self.host + 1);
        Ok(())
    }

    /// Checks that a file without Pontoon gets a bridge.
    fn gets_a_bridge(&self) -> Result<()> {
        self.run("", "up -d")?;
        let network = self.cluster.engine(self.host).get(&format!("/networks/{NETWORK}"))?;
        ensure!(network["Driver"] == "bridge", "a plain file runs on {network}");
        self.run("", "down")
    }

    /// Checks that a container of the second host starts, and reaches the first host.
    fn joins(&self, network: &str) -> Result<()> {
        self.run(network, "up -d")?;
        reaches(self.cluster, 1, "c1", "c0")?;
        self.run(network, "down")
    }
}

#[test]
fn two_folders_with_one_name_share_no_network() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        Folder::new(cluster, 0, Newest, "shop/docker").run(PONTOON, "up -d")?;
        arrives(cluster, 1, NETWORK)?;

        let other = Folder::new(cluster, 1, Newest, "blog/docker");
        for _ in 0..2 {
            fails_with(other.run(PONTOON, "up -d"), "COMPOSE_PROJECT_NAME=docker")?;
        }

        // The fixes that the error names.
        other.run(PONTOON, "down")?;
        other.run(PONTOON, "-p blog up -d")?;
        other.run(PONTOON, "-p blog down")?;
        Folder::new(cluster, 1, Newest, "shop/docker").joins(PONTOON)?;

        let renamed = Folder::new(cluster, 1, Newest, "blog/renamed");
        fs::rename(&other.path, &renamed.path)?;
        fs::write(renamed.path.join(".env"), "COMPOSE_PROJECT_NAME=docker\n")?;
        renamed.joins(PONTOON)
    })
}

#[test]
fn an_older_compose_starts_nothing_on_a_copy_with_the_newest_engine() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        Folder::new(cluster, 0, Newest, "docker").run(PONTOON, "up -d")?;
        appears(cluster, 1, NETWORK)?;

        let older = Folder::new(cluster, 1, Two, "docker");
        fails_with(older.run("", "up -d"), UNCOMPARED)?;
        older.run("", "down")?;
        older.gets_a_bridge()?;

        older.joins(PONTOON)?;
        fails_with(older.run(&format!("{PONTOON}, internal: true"), "up -d"), "cannot change: internal")
    })
}

#[test]
fn each_compose_creates_the_network_of_an_older_compose_itself_before_release() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        Folder::new(cluster, 0, Two, "docker").run(PONTOON, "up -d")?;
        arrives(cluster, 1, NETWORK)?;

        // The copy of `last` comes after all earlier work of the second host.
        cluster.cli(0).run("network create last --wait")?;
        for version in [Newest, Two, One] {
            let second = Folder::new(cluster, 1, version, "docker");
            second.gets_a_bridge()?;
            second.joins(PONTOON)?;
        }
        Ok(())
    })
}

#[test]
fn a_network_with_a_chosen_name_appears_on_older_engines_before_release() -> Result<()> {
    on_engines(&[EngineKind::Suite("trixie"), EngineKind::Debian], |cluster| {
        let named = format!("{PONTOON}, name: backend");
        Folder::new(cluster, 0, Two, "docker").run(&named, "up -d")?;
        appears(cluster, 1, "backend")?;
        Folder::new(cluster, 1, One, "guest").joins("external: true, name: backend")?;

        let second = Folder::new(cluster, 1, One, "docker");
        fails_with(second.run(&named, "up -d"), UNCOMPARED)?;
        second.run(&named, "down")?;
        second.joins(&named)
    })
}

#[test]
fn an_older_engine_without_the_network_deploys_without_a_majority_before_release() -> Result<()> {
    on_engines(&[NEWEST, EngineKind::Suite("trixie")], |cluster| {
        Folder::new(cluster, 0, Newest, "docker").run(PONTOON, "up -d")?;
        cluster.cli(0).run("network create last --wait")?;
        arrives(cluster, 1, NETWORK)?;
        cluster.engine(1).refuses(&format!("network inspect {NETWORK}"), &[NETWORK])?;

        cluster.daemon(0).kill9()?;
        Folder::new(cluster, 1, Two, "docker").run(PONTOON, "up -d")?;
        cluster.daemon(0).up()?;
        reaches(cluster, 1, "c1", "c0")
    })
}

#[test]
fn two_folders_stay_apart_after_a_cut_before_release() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        cluster.drop_between(&[(0, 1), (1, 0)])?;
        Folder::new(cluster, 0, Newest, "shop/docker").run(PONTOON, "up -d")?;
        Folder::new(cluster, 1, Newest, "blog/docker").run(PONTOON, "up -d")?;

        cluster.drop_between(&[])?;
        shows(cluster, 1, "status", |status| mentions(&status["warnings"], &["may belong to another project"]))?;
        cluster.engine(1).refuses("exec c1 ping -c 1 -W 1 c0", &["bad address"]).map(drop)
    })
}

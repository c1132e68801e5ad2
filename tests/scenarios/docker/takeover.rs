//! Two hosts, and the one with the vote fails. The other host runs the whole application (docs/outages.md).

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Cluster, ComposeVersion, Disk, EngineKind, IMAGE, Options, Project, run_with};
use pontoon_tests::wait_for;
use pontoon_timing::bench_bound;
use serde_json::json;

use super::blocks::{FULL_BLOCK, spares};
use super::{CREATE, NEWEST, SOON, compose, knows_the_engines, on_engines};
use crate::services::{mentions, shows};

/// Port of the hosts that leads to the service `web`.
const PUBLISHED: u16 = 8088;

/// A Compose project with a service, a published port and an enforced policy. Only workers may call `web`.
#[derive(Clone, Copy)]
struct Shop {
    containers: usize,
    /// Number of deployments of each kind.
    rounds: usize,
}

const SMALL: Shop = Shop { containers: 5, rounds: 1 };
const FULL: Shop = Shop { containers: 20, rounds: 5 };

impl Shop {
    fn compose(self, cluster: &Cluster, host: usize, line: &str) -> Result<()> {
        let service = |alias: &str| {
            let networks = json!({ "default": { "aliases": [format!("{alias}{host}")] } });
            json!({ "image": IMAGE, "restart": "always", "stop_signal": "SIGKILL", "networks": networks })
        };

        let mut web = service("web");
        web["command"] = json!(["sh", "-c", format!("echo h{host} >/tmp/index.html; exec httpd -f -h /tmp")]);
        web["labels"] = json!({
            "pontoon.service": "web",
            "pontoon.publish": format!("{PUBLISHED}:80"),
            "pontoon.allow": "label=role=worker:80",
        });
        let mut worker = service("worker");
        worker["labels"] = json!({ "role": "worker" });
        worker["deploy"] = json!({ "replicas": self.containers - 2 });

        let labels = json!({ "pontoon.policy": "enforce" });
        let project = json!({
            "services": { "web": web, "worker": worker, "stranger": service("stranger") },
            "networks": { "default": { "driver": "pontoon", "ipam": { "driver": "pontoon" }, "labels": labels } },
        });
        let file = cluster.file(&format!("shop-{host}.yaml"));
        fs::write(&file, project.to_string())?;
        compose(cluster, host, ComposeVersion::Newest, &file, &Vec::from_iter(line.split(' '))).map(drop)
    }

    /// Starts the project on the first host. The second host stays idle.
    fn begin(self, cluster: &Cluster) -> Result<()> {
        self.compose(cluster, 0, "up -d")?;
        spares(cluster, 1, FULL_BLOCK)?;
        serves(cluster, 1, 0)
    }

    /// Deploys on a host in each way. `check` runs after each deployment.
    fn deploy(self, cluster: &Cluster, host: usize, check: impl Fn() -> Result<()>) -> Result<()> {
        for _ in 0..self.rounds {
            self.compose(cluster, host, "down")?;
            self.compose(cluster, host, "up -d")?;
            check()?;

            self.compose(cluster, host, "up -d --force-recreate")?;
            check()?;
        }
        Ok(())
    }

    /// Checks that a host runs the whole application with its policy, and that the host's commands agree.
    fn works_on(self, cluster: &Cluster, host: usize) -> Result<()> {
        wait_for("all containers", SOON * 3, || {
            let running = cluster.engine(host).docker("ps --quiet --filter status=running")?;
            ensure!(running.lines().count() == self.containers, "{running}");
            Ok(())
        })?;
        serves(cluster, host, host)?;
        self.workers_call(cluster, host, host)?;

        let forbidden = format!("exec shop-stranger-1 nc -w 1 web{host} 80");
        cluster.engine(host).refuses(&forbidden, &["timed out"])?;
        shows(cluster, host, "status", |status| !mentions(&status["warnings"], &["refuses connections"]))
    }

    /// Waits until each worker of one host reaches the server of a host by its name.
    fn workers_call(self, cluster: &Cluster, from: usize, to: usize) -> Result<()> {
        (1..=self.containers - 2).try_for_each(|number| {
            wait_for(&format!("a call from h{} to h{}", from + 1, to + 1), SOON * 2, || {
                let call = format!("timeout 2 wget -qO- web{to}");
                let answer = cluster.engine(from).exec(&format!("shop-worker-{number}"), &call)?;
                ensure!(answer.trim() == format!("h{to}"), "{answer}");
                Ok(())
            })
        })
    }

    fn hosts_meet(self, cluster: &Cluster) -> Result<()> {
        let begun = Instant::now();
        self.workers_call(cluster, 0, 1)?;
        self.workers_call(cluster, 1, 0)?;

        println!("the containers of both hosts met after {:?}", begun.elapsed());
        bench_bound(begun.elapsed(), Duration::from_secs(10));
        Ok(())
    }

    fn after_a_power_cut(self, engine: EngineKind) -> Result<()> {
        on_engines(&[engine; 2], |cluster| {
            self.begin(cluster)?;
            cluster.cut_power(0)?;
            self.compose(cluster, 1, "up -d")?;
            self.works_on(cluster, 1)?;
            self.deploy(cluster, 1, || self.works_on(cluster, 1))?;
            cluster
                .engine(1)
                .refuses(&format!("{CREATE} --subnet 10.99.0.0/24 new"), &["majority", "no answer from h1"])?;

            cluster.cut_power(1)?;
            cluster.boot(1)?;
            self.works_on(cluster, 1)?;

            cluster.boot(0)?;
            self.hosts_meet(cluster)?;
            (0..2).try_for_each(|host| self.compose(cluster, host, "down"))?;
            shows(cluster, 0, "network ls", |answer| answer["networks"] == json!([]))
        })
    }

    fn with_a_cut_link(self, engine: EngineKind) -> Result<()> {
        on_engines(&[engine; 2], |cluster| {
            self.begin(cluster)?;
            cluster.drop_between(&[(0, 1), (1, 0)])?;
            (0..2).try_for_each(|host| self.deploy(cluster, host, || self.works_on(cluster, host)))?;

            cluster.drop_between(&[])?;
            self.hosts_meet(cluster)
        })
    }
}

/// Waits until an outside client of one host gets an answer from the server of a host.
fn serves(cluster: &Cluster, entry: usize, server: usize) -> Result<()> {
    let address = format!("http://{}:{PUBLISHED}", cluster.hosts()[entry].address);

    wait_for("an answer for an outside client", SOON * 2, || {
        let answer = cluster.outside().run("curl", &["--noproxy", "*", "-sSm1", &address])?;
        ensure!(answer.trim() == format!("h{server}"), "{answer}");
        Ok(())
    })
}

#[test]
fn an_idle_host_takes_over_after_a_power_cut() -> Result<()> {
    SMALL.after_a_power_cut(NEWEST)
}

#[test]
fn both_sides_of_a_cut_link_deploy_and_merge() -> Result<()> {
    SMALL.with_a_cut_link(NEWEST)
}

#[test]
fn both_hosts_deploy_and_meet_while_the_disk_of_the_voter_is_full_before_release() -> Result<()> {
    run_with(Options { hosts: 2, engines: vec![NEWEST; 2], ..Options::default() }, |cluster| {
        let disk = Disk::under(cluster, 0)?;
        cluster.form()?;
        knows_the_engines(cluster)?;
        SMALL.begin(cluster)?;

        disk.leave(0)?;
        // Other warnings about the disk come while the leader still writes.
        shows(cluster, 0, "status", |status| mentions(&status["warnings"], &["this node accepts no writes"]))?;
        for host in [1, 0] {
            SMALL.compose(cluster, host, "down")?;
            SMALL.compose(cluster, host, "up -d")?;
        }
        SMALL.hosts_meet(cluster)?;

        disk.empty()?;
        shows(cluster, 1, "status", |status| mentions(&status["tasks"], &["\"containers\"", "idle"]))?;
        SMALL.hosts_meet(cluster)
    })
}

#[test]
fn twenty_containers_on_20_10_before_release() -> Result<()> {
    FULL.after_a_power_cut(EngineKind::Debian)?;
    FULL.with_a_cut_link(EngineKind::Debian)
}

#[test]
fn twenty_containers_on_26_1_before_release() -> Result<()> {
    FULL.after_a_power_cut(EngineKind::Suite("trixie"))?;
    FULL.with_a_cut_link(EngineKind::Suite("trixie"))
}

#[test]
fn twenty_containers_on_the_newest_engine_before_release() -> Result<()> {
    FULL.after_a_power_cut(NEWEST)?;
    FULL.with_a_cut_link(NEWEST)
}

#[test]
fn a_project_returns_to_its_old_name_in_an_outage_before_release() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        let services = format!("  web: {{image: {IMAGE}, stop_signal: SIGKILL}}\n");
        let old = Project::new(ComposeVersion::Two, cluster.engine(1), "old", &services)?;
        let new = Project::new(ComposeVersion::Newest, cluster.engine(1), "new", &services)?;
        old.run("up -d")?;

        cluster.daemon(0).kill9()?;
        old.run("down")?;
        new.run("up -d")?;
        old.run("up -d")?;

        new.run("down")?;
        cluster.daemon(0).up()?;
        new.run("up -d")
    })
}

//! The label `pontoon.single` with podman, and the workarounds of docs/known-issues.md.

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, ComposeVersion, IMAGE, Project, Software};
use pontoon_tests::wait_for;
use serde_json::json;

use super::{SOON, create_network, on_hosts, server};
use crate::services::{mentions, shows};

/// Returns a project whose database answers with the name of its host.
fn database(cluster: &Cluster, host: usize, project: &str, container_name: Option<&str>) -> Result<Project> {
    let command = server(&cluster.hosts()[host].name);
    let labels = json!({ "pontoon.single": "true" });
    let mut db = json!({ "image": IMAGE, "command": command, "labels": labels, "volumes": ["data:/data"] });
    if let Some(name) = container_name {
        db["container_name"] = name.into();
    }

    let network = json!({ "external": true, "name": "app" });
    let file = json!({ "services": { "db": db }, "volumes": { "data": {} }, "networks": { "default": network } });
    Project::with_file(ComposeVersion::Newest, cluster.podman(host), project, &file.to_string())
}

/// Waits until the clients of both hosts reach only the database of this host.
fn db_is_on(cluster: &Cluster, node: &str) -> Result<()> {
    wait_for(&format!("the database on {node}"), SOON, || {
        for host in [0, 0, 1, 1] {
            let answer = cluster.podman(host).exec("client", "nc -w 2 db 80")?;
            ensure!(answer.trim() == node, "{answer:?}");
        }
        Ok(())
    })
}

fn warns(cluster: &Cluster, host: usize, words: &[&str]) -> Result<()> {
    shows(cluster, host, "status", |status| mentions(&status["warnings"], words))
}

#[test]
fn one_copy_serves_with_podman_and_a_renamed_project_needs_a_container_name_before_release() -> Result<()> {
    on_hosts(0, &[Software::PODMAN; 2], |cluster| {
        create_network(cluster, "app", "")?;
        for host in [0, 1] {
            cluster.podman(host).docker(&format!("run -d --net app --name client {IMAGE}"))?;
        }

        let renamed = [database(cluster, 0, "shop", None)?, database(cluster, 1, "shop-main", None)?];
        renamed.iter().try_for_each(|project| project.run("up -d"))?;
        warns(cluster, 0, &["the name db on network app leads to", "shop-db-1", "shop-main-db-1"])?;
        renamed.iter().try_for_each(|project| project.run("down --timeout 0"))?;

        let old = database(cluster, 0, "blog", Some("db"))?;
        let new = database(cluster, 1, "blog-main", Some("db"))?;
        old.run("up -d")?;
        new.run("up -d")?;
        warns(cluster, 0, &["db on h2 waits"])?;
        db_is_on(cluster, "h1")?;

        cluster.cli(1).run("choose db")?;
        db_is_on(cluster, "h2")?;

        new.run("down --timeout 0")?;
        old.run("down --volumes --timeout 0")?;
        old.run("up -d")?;
        warns(cluster, 0, &["has lost its role to db on h2"])?;

        // Podman tells no volumes at a start, so a new name does not help either.
        old.run("down --timeout 0")?;
        database(cluster, 0, "news", None)?.run("up -d")?;
        warns(cluster, 0, &["news-db-1 on h1 waits", "has lost its role to db on h2"])?;
        cluster.cli(0).run("choose db")?;
        db_is_on(cluster, "h1")
    })
}

#[test]
fn a_second_container_with_a_volume_does_not_start_with_podman() -> Result<()> {
    on_hosts(0, &[Software::PODMAN; 2], |cluster| {
        create_network(cluster, "app", "")?;
        let run = |host| cluster.podman(host).docker(&format!("run -d --net app --name db -v data:/data {IMAGE}"));
        run(0)?;

        // Podman tells the mounts only after the start.
        shows(cluster, 1, "ps", |answer| mentions(&answer["containers"], &["db", "active"]))?;
        wait_for("the role", SOON, || cluster.cli(0).run("choose db"))?;

        let error = format!("{:#}", run(1).err().context("the second copy has started")?);
        ensure!(error.contains("db on h1 runs") && error.contains("pontoon.replicas=true"), "{error}");
        Ok(())
    })
}

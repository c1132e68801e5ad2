//! A network that an engine has created beside another host keeps starting containers, whichever record is lost.

use std::fs;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, Options, run_with};
use pontoon_tests::wait_for;
use serde_json::{Value, json};

use super::networks::problem;
use super::restarts::{TWO, placed};
use super::sync::{deploy, deploy_on_both};
use super::{SOON, appears, knows_the_engines, on_engines, reaches, run_on};
use crate::services::{mentions, shows};
use crate::upgrade::{OLD, daemons, replace};

/// Returns the subnet that a host's engine has for the network `app`.
fn pool(cluster: &Cluster, host: usize) -> Result<String> {
    let network = cluster.engine(host).get("/networks/app")?;
    Ok(network["IPAM"]["Config"][0]["Subnet"].as_str().context("no subnet")?.to_owned())
}

/// Does the work of `docker compose down` and `up` on a host.
fn deploy_again(cluster: &Cluster, host: usize) -> Result<()> {
    cluster.engine(host).docker(&format!("rm -f app{host}"))?;
    cluster.engine(host).api("DELETE /networks/app", &Value::Null)?;
    deploy(cluster, host, "app", &json!([]))
}

/// Checks that the container of a host starts again, and after a boot.
fn starts_again(cluster: &mut Cluster, host: usize) -> Result<()> {
    let name = format!("app{host}");
    let other = format!("app{}", 1 - host);

    cluster.engine(host).docker(&format!("restart -t 0 {name}"))?;
    reaches(cluster, host, &name, &other)?;

    cluster.cut_power(host)?;
    cluster.boot(host)?;
    reaches(cluster, host, &name, &other)
}

#[test]
fn a_false_pool_starts_containers_after_a_recovery_also_if_another_network_has_its_subnet() -> Result<()> {
    on_engines(&TWO, |cluster| {
        deploy_on_both(cluster, "app", &json!([]))?;
        placed(cluster, 2)?;
        deploy_again(cluster, 0)?;
        placed(cluster, 2)?;
        let false_pool = pool(cluster, 0)?;
        ensure!(false_pool != "10.0.0.0/24", "the engine has the real subnet");

        cluster.cut(0)?;
        let done = wait_for("the recovery", SOON, || cluster.cli(1).run("recover --force"))?;
        cluster.cli(1).run(&format!("network create other --subnet {false_pool}"))?;
        cluster.heal(0)?;
        shows(cluster, 0, "status", |status| status["verdict"].to_string().contains("h2 has recovered the cluster"))?;
        cluster.cli(0).run(&format!("join {}", done["join_token"].as_str().context("no token")?))?;

        starts_again(cluster, 0)?;

        // The cure of the warning frees the subnet.
        problem(cluster, 0, &["cannot get network other", "docker compose down and up"])?;
        deploy_again(cluster, 0)?;
        appears(cluster, 0, "other")
    })
}

#[test]
fn a_handle_starts_containers_after_the_loss_of_the_table() -> Result<()> {
    on_engines(&TWO, |cluster| {
        deploy(cluster, 0, "app", &json!([]))?;
        appears(cluster, 1, "app")?;
        run_on(cluster, 1, "app", "app1", "")?;
        placed(cluster, 2)?;

        cluster.daemon(0).kill9()?;
        deploy_again(cluster, 1)?;
        ensure!(pool(cluster, 1)?.starts_with("24"), "the engine has no handle");
        cluster.daemon(0).up()?;
        let container = cluster.engine(1).docker("inspect -f {{.Id}} app1")?;
        shows(cluster, 0, "network inspect app", |answer| answer.to_string().contains(&container))?;

        cluster.daemon(1).term()?;
        fs::remove_dir_all(cluster.daemon(1).data_dir().join("table"))?;
        cluster.daemon(1).up()?;
        knows_the_engines(cluster)?;
        shows(cluster, 1, "status", |status| {
            status["data_plane"]["first_pass_done"] == true && !mentions(&status["warnings"], &["table of containers"])
        })?;

        starts_again(cluster, 1)
    })
}

#[test]
fn the_first_deployment_on_a_reinstalled_host_keeps_its_network() -> Result<()> {
    on_engines(&TWO, |cluster| {
        deploy_on_both(cluster, "app", &json!([]))?;
        placed(cluster, 2)?;

        // The cluster learns of neither removal.
        cluster.daemon(1).kill9()?;
        fs::remove_dir_all(cluster.daemon(1).data_dir())?;
        cluster.daemon(1).up()?;
        cluster.engine(1).docker("rm -f app1")?;
        cluster.engine(1).docker("network rm app")?;

        shows(cluster, 0, "node inspect h2", |answer| answer["node"]["node"]["state"] == "down")?;
        cluster.cli(1).run(&format!("{} --replace h2", cluster.join_line(1, 0)))?;
        deploy(cluster, 1, "app", &json!([]))?;
        reaches(cluster, 1, "app1", "app0")
    })
}

/// The upgrade of the second host comes with a boot, so its engine starts before the new daemon has any list.
#[test]
fn a_false_pool_of_an_old_daemon_keeps_its_running_and_its_stopped_container() -> Result<()> {
    run_with(Options { engines: TWO.to_vec(), ..daemons(2, OLD) }, |cluster| {
        cluster.form()?;
        knows_the_engines(cluster)?;

        // The releases without a table give a removed copy back at once, and so leave no false pool.
        let table = cluster.daemon(1).data_dir().join("table");
        deploy(cluster, 0, "app", &json!([]))?;
        appears(cluster, 1, "app")?;
        run_on(cluster, 1, "app", "app1", "--restart always")?;
        if table.exists() {
            deploy_again(cluster, 1)?;
            ensure!(pool(cluster, 1)? != "10.0.0.0/24", "the engine has the real subnet");
        }

        run_on(cluster, 1, "app", "stopped", "")?;
        reaches(cluster, 0, "app0", "stopped")?;
        cluster.engine(1).docker("stop -t 0 stopped")?;

        replace(cluster, 0, None)?;
        cluster.cut_power(1)?;
        cluster.daemon(1).options_mut().program = None;
        cluster.boot(1)?;
        reaches(cluster, 1, "app1", "app0")?;

        cluster.engine(1).docker("start stopped")?;
        reaches(cluster, 0, "app0", "stopped")
    })
}

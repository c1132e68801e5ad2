//! A network that an engine has created beside another host keeps starting containers, whichever record is lost.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, IMAGE, Options, run_with};
use pontoon_tests::{elapse, wait_for};
use serde_json::{Value, json};

use super::declarations::{HOSTS_PART, contains};
use super::networks::problem;
use super::restarts::{TWO, placed};
use super::sync::{deploy, deploy_on_both};
use super::{SOON, appears, knows_the_engines, on_engines, reaches, run_on};
use crate::services::{mentions, shows};
use crate::upgrade::{OLD, daemons, replace};

/// Range of the handles.
const HANDLES: &str = "240.0.0.0/4";
/// Age of a snapshot at its return. The cluster forgets an unused pool within half a minute.
const SNAPSHOT_AGE: Duration = Duration::from_secs(40);
/// Time from a network to its first container. A removed copy waits 20 s for that container.
const SLOW_DEPLOYMENT: Duration = Duration::from_secs(22);

/// Returns the subnet that a host's engine has for a network.
fn pool(cluster: &Cluster, host: usize, network: &str) -> Result<String> {
    let network = cluster.engine(host).get(&format!("/networks/{network}"))?;
    Ok(network["IPAM"]["Config"][0]["Subnet"].as_str().context("no subnet")?.to_owned())
}

/// Checks that the second host's engine has a subnet of `range` for a network.
fn has_pool_in(cluster: &Cluster, network: &str, range: &str) -> Result<()> {
    let pool = pool(cluster, 1, network)?;
    ensure!(contains(range, &pool), "the pool {pool} of {network} is outside {range}");
    Ok(())
}

/// Does the work of `docker compose down` and `up` on a host.
fn deploy_again(cluster: &Cluster, host: usize, network: &str) -> Result<()> {
    cluster.engine(host).docker(&format!("rm -f {network}{host}"))?;
    cluster.engine(host).api(&format!("DELETE /networks/{network}"), &Value::Null)?;
    deploy(cluster, host, network, &json!([]))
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
        deploy_again(cluster, 0, "app")?;
        placed(cluster, 2)?;
        let false_pool = pool(cluster, 0, "app")?;
        ensure!(false_pool != "10.0.0.0/24", "the engine has the real subnet");

        cluster.cut(0)?;
        let done = wait_for("the recovery", SOON, || cluster.cli(1).run("recover --force"))?;
        cluster.cli(1).run(&format!("network create other --subnet {false_pool}"))?;
        cluster.heal(0)?;
        shows(cluster, 0, "status", |status| status["verdict"].to_string().contains("h2 has recovered the cluster"))?;
        cluster.cli(0).run(&format!("join {}", done["join_token"].as_str().context("no token")?))?;

        starts_again(cluster, 0)?;

        // The cure of the warning frees the subnet.
        problem(cluster, 0, "subnet_kept", &["cannot get network other", "docker compose down and up"])?;
        deploy_again(cluster, 0, "app")?;
        appears(cluster, 0, "other")
    })
}

/// `init` has options of `pontoon init`. A deployment without a majority must get its pool from `range`.
fn starts_after_the_loss_of_the_table(init: &str, range: &str) -> Result<()> {
    run_with(Options { hosts: 2, engines: TWO.to_vec(), init: init.to_owned(), ..Options::default() }, |cluster| {
        cluster.form()?;
        knows_the_engines(cluster)?;

        deploy(cluster, 0, "app", &json!([]))?;
        appears(cluster, 1, "app")?;
        run_on(cluster, 1, "app", "app1", "")?;
        placed(cluster, 2)?;

        cluster.daemon(0).kill9()?;
        deploy_again(cluster, 1, "app")?;
        has_pool_in(cluster, "app", range)?;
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

/// Compose keeps the id of its network while it pulls, builds or waits.
#[test]
fn a_slow_deployment_keeps_its_copy_before_release() -> Result<()> {
    on_engines(&TWO, |cluster| {
        deploy_on_both(cluster, "app", &json!([]))?;
        let engine = cluster.engine(1);
        engine.docker("rm -f app1")?;
        engine.api("DELETE /networks/app", &Value::Null)?;

        let labels = json!({ "com.docker.compose.project": "p" });
        let network = json!({ "Name": "app", "Driver": "pontoon", "IPAM": { "Driver": "pontoon" }, "Labels": labels });
        let created = engine.api("POST /networks/create", &network)?;
        ensure!(pool(cluster, 1, "app")? != "10.0.0.0/24", "the engine has the real subnet");

        // A further network proves a pass of the sync loop after the wait.
        elapse(SLOW_DEPLOYMENT);
        cluster.cli(0).run("network create later")?;
        appears(cluster, 1, "later")?;

        run_on(cluster, 1, created["Id"].as_str().context("no id")?, "app1", "")?;
        reaches(cluster, 1, "app1", "app0")
    })
}

/// docs/what-works.md advises a subnet in the compose file.
#[test]
fn only_a_given_subnet_is_the_same_in_each_engine_before_release() -> Result<()> {
    on_engines(&TWO, |cluster| {
        deploy_on_both(cluster, "app", &json!([]))?;
        ensure!(pool(cluster, 1, "app")? != "10.0.0.0/24", "the engine has the real subnet");
        shows(cluster, 1, "network inspect app", |answer| answer["network"]["subnets"][0]["cidr"] == "10.0.0.0/24")?;
        cluster.engine(1).refuses(&format!("run --rm --net app --ip 10.0.0.50 {IMAGE} true"), &["subnet"])?;

        deploy_on_both(cluster, "given", &json!([{ "Subnet": "10.7.0.0/24" }]))?;
        has_pool_in(cluster, "given", "10.7.0.0/24")?;
        run_on(cluster, 1, "given", "fixed", "--ip 10.7.0.50")?;
        reaches(cluster, 0, "given0", "10.7.0.50")
    })
}

/// Docker's own start of the container fails, because only its API tells the name of the pool's network.
#[test]
fn a_container_on_a_false_pool_starts_after_a_boot_without_the_table_before_release() -> Result<()> {
    on_engines(&TWO, |cluster| {
        deploy(cluster, 0, "app", &json!([]))?;
        appears(cluster, 1, "app")?;
        run_on(cluster, 1, "app", "app1", "")?;
        placed(cluster, 2)?;

        cluster.daemon(0).kill9()?;
        deploy_again(cluster, 1, "app")?;
        has_pool_in(cluster, "app", HOSTS_PART)?;
        cluster.daemon(0).up()?;
        let container = cluster.engine(1).docker("inspect -f {{.Id}} app1")?;
        shows(cluster, 0, "network inspect app", |answer| answer.to_string().contains(&container))?;

        boot_after(cluster, r#"rm -rf "$1/table""#)?;
        wait_for("the start", SOON * 3, || cluster.engine(1).exec("app1", "true"))?;
        reaches(cluster, 1, "app1", "app0")
    })
}

/// Eight subnets are too few to give each host a part of the pool.
#[test]
fn a_handle_starts_containers_after_the_loss_of_the_table() -> Result<()> {
    starts_after_the_loss_of_the_table("--pool 10.0.0.0/21", HANDLES)
}

#[test]
fn a_false_pool_from_an_outage_starts_containers_after_the_loss_of_the_table_before_release() -> Result<()> {
    starts_after_the_loss_of_the_table("", HOSTS_PART)
}

/// Boots the second host after a script has run for the data folders of its daemon and its engine. `$1` is the folder.
fn boot_after(cluster: &mut Cluster, script: &str) -> Result<()> {
    let folders = [cluster.daemon(1).data_dir(), cluster.engine(1).socket().with_file_name("data")];
    cluster.cut_power(1)?;

    for folder in folders {
        let status = Command::new("sh").args(["-ec", script, "sh"]).arg(&folder).status()?;
        ensure!(status.success(), "`{script}` fails for {}", folder.display());
    }
    cluster.boot(1)
}

/// docs/known-issues.md: Docker has the new network, but the daemon's record of it has not reached the disk.
#[test]
fn down_and_up_complete_a_network_whose_creation_a_power_cut_has_interrupted_before_release() -> Result<()> {
    on_engines(&TWO, |cluster| {
        knows_the_engines(cluster)?;
        cluster.cut_power(0)?;
        boot_after(cluster, r#"[ ! -d "$1/table" ] || cp -a "$1/table" "$1.table""#)?;

        deploy(cluster, 1, "app", &json!([]))?;
        boot_after(cluster, r#"[ ! -d "$1/table" ] || { rm -r "$1/table"; mv "$1.table" "$1/table"; }"#)?;

        deploy_again(cluster, 1, "app")?;
        run_on(cluster, 1, "app", "client", "")?;
        reaches(cluster, 1, "client", "app1")
    })
}

#[test]
fn a_host_from_a_snapshot_starts_the_containers_of_an_earlier_false_pool_before_release() -> Result<()> {
    on_engines(&TWO, |cluster| {
        deploy_on_both(cluster, "app", &json!([]))?;
        placed(cluster, 2)?;
        let earlier = pool(cluster, 1, "app")?;
        ensure!(earlier != "10.0.0.0/24", "the engine has the real subnet");
        boot_after(cluster, r#"cp -a "$1" "$1.snapshot""#)?;
        reaches(cluster, 1, "app1", "app0")?;

        deploy_again(cluster, 1, "app")?;
        placed(cluster, 2)?;
        elapse(SNAPSHOT_AGE);

        boot_after(cluster, r#"mv "$1" "$1.lost"; mv "$1.snapshot" "$1""#)?;
        ensure!(pool(cluster, 1, "app")? == earlier, "the engine has not gone back");
        reaches(cluster, 1, "app1", "app0")?;
        reaches(cluster, 0, "app0", "app1")?;
        starts_again(cluster, 1)
    })
}

/// The driver runs no pass until a peer has confirmed a copied data folder.
#[test]
fn docker_does_not_wait_for_a_daemon_with_a_copied_folder_and_no_peer_before_release() -> Result<()> {
    on_engines(&TWO, |cluster| {
        deploy_on_both(cluster, "app", &json!([]))?;
        placed(cluster, 2)?;

        cluster.daemon(0).kill9()?;
        boot_after(cluster, r#"mv "$1" "$1.lost"; cp -a "$1.lost" "$1""#)?;
        let log = fs::read_to_string(cluster.engine(1).log())?;
        ensure!(!log.contains("was not complete within"), "a call to the driver has timed out");

        cluster.daemon(0).up()?;
        reaches(cluster, 1, "app1", "app0")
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
fn a_false_pool_and_a_handle_of_an_old_daemon_keep_their_running_and_stopped_containers() -> Result<()> {
    // A host chooses a handle only without a reserve, and this pool is too small for reserves.
    let init = "--pool 10.0.0.0/21".to_owned();

    run_with(Options { engines: TWO.to_vec(), init, ..daemons(2, OLD) }, |cluster| {
        cluster.form()?;
        knows_the_engines(cluster)?;

        let networks = ["app", "outage"];
        for network in networks {
            deploy(cluster, 0, network, &json!([]))?;
            appears(cluster, 1, network)?;
            run_on(cluster, 1, network, &format!("{network}1"), "--restart always")?;
            reaches(cluster, 0, &format!("{network}0"), format!("{network}1"))?;
        }

        // The releases without a table give a removed copy back at once, and so leave no false pool.
        if cluster.daemon(1).data_dir().join("table").exists() {
            deploy_again(cluster, 1, "app")?;
            ensure!(pool(cluster, 1, "app")? != "10.0.0.0/24", "the engine has the real subnet");

            cluster.daemon(0).kill9()?;
            deploy_again(cluster, 1, "outage")?;
            has_pool_in(cluster, "outage", HANDLES)?;
            cluster.daemon(0).up()?;
        }

        for network in networks {
            let stopped = format!("{network}-stopped");
            run_on(cluster, 1, network, &stopped, "")?;
            reaches(cluster, 0, &format!("{network}0"), &stopped)?;
            cluster.engine(1).docker(&format!("stop -t 0 {stopped}"))?;
        }

        replace(cluster, 0, None)?;
        cluster.cut_power(1)?;
        cluster.daemon(1).options_mut().program = None;
        cluster.boot(1)?;

        networks.into_iter().try_for_each(|network| {
            reaches(cluster, 1, &format!("{network}1"), format!("{network}0"))?;
            cluster.engine(1).docker(&format!("start {network}-stopped"))?;
            reaches(cluster, 0, &format!("{network}0"), format!("{network}-stopped"))
        })
    })
}

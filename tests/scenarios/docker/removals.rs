//! A network that was rightly removed stays away, and leaves its name and its subnet to a successor.

use std::time::Duration;

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Cluster, IMAGE};
use pontoon_tests::{elapse, wait_for};
use serde_json::json;

use super::sync::{gets_request, logging_requests};
use super::{CREATE, NEWEST, SOON, appears, disappears, on_engines, run_on};
use crate::services::{mentions, shows};

/// Leaves the stopped container `c1` on a network, and waits until the first host knows that.
fn leave_stopped(cluster: &Cluster, host: usize, network: &str) -> Result<()> {
    appears(cluster, host, network)?;
    run_on(cluster, host, network, "c1", "")?;
    cluster.engine(host).docker("stop -t 0 c1")?;

    let known = format!("c1 on node h{} (not running)", host + 1);
    let line = format!("network rm {network}");
    wait_for("the stop", SOON, || cluster.cli(0).refuses(&line, "NETWORK_IN_USE", &[&known])).map(drop)
}

fn has_no_network(cluster: &Cluster) -> Result<()> {
    shows(cluster, 0, "network ls", |answer| answer["networks"] == json!([]))
}

fn warns_of_return(cluster: &Cluster) -> Result<bool> {
    Ok(mentions(&cluster.status(0)?["warnings"], &["with its old settings"]))
}

#[test]
fn a_removal_ends_with_the_late_report_of_another_host() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        for options in ["", "--label com.docker.compose.project=shop"] {
            cluster.engine(0).docker(&format!("{CREATE} {options} app"))?;
            leave_stopped(cluster, 1, "app")?;

            cluster.daemon(1).pause()?;
            cluster.engine(1).docker("rm c1")?;
            cluster.engine(0).docker("network rm app")?;
            // The wish outlasts its daemon.
            cluster.daemon(0).kill9()?;
            cluster.daemon(0).up()?;
            cluster.daemon(1).resume()?;

            has_no_network(cluster)?;
            (0..2).try_for_each(|host| disappears(cluster, host, "app"))?;
        }
        Ok(())
    })
}

#[test]
fn a_running_container_ends_the_removal_and_its_warning_ends_with_the_container() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        cluster.engine(0).docker(&format!("{CREATE} app"))?;
        appears(cluster, 1, "app")?;
        run_on(cluster, 1, "app", "c1", "")?;
        cluster.engine(0).docker("network rm app")?;
        ensure!(warns_of_return(cluster)?, "no warning");

        cluster.engine(1).docker("rm -f c1")?;
        shows(cluster, 0, "status", |status| !mentions(&status["warnings"], &["with its old settings"]))?;

        // The copy of `last` comes after all earlier work of the first host.
        cluster.engine(1).docker(&format!("{CREATE} last"))?;
        appears(cluster, 0, "last")?;
        cluster.engine(0).docker(&format!("run --rm --net app {IMAGE} true")).map(drop)
    })
}

#[test]
fn a_network_with_a_stopped_container_can_be_created_again_with_another_subnet() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        let engine = cluster.engine(0);
        engine.docker(&format!("{CREATE} --subnet 10.7.0.0/24 app"))?;
        leave_stopped(cluster, 0, "app")?;

        // Another subnet, one that overlaps it, and the same one with another fixed setting.
        for (subnet, more) in [("10.8.0.0/24", ""), ("10.8.0.0/23", ""), ("10.8.0.0/23", "--internal")] {
            engine.docker("network rm app")?;
            engine.docker(&format!("{CREATE} --subnet {subnet} {more} app"))?;
            let routes = engine.docker(&format!("run --rm --net app {IMAGE} ip route"))?;
            ensure!(routes.contains(subnet) && routes.contains("default") == more.is_empty(), "{routes}");
            ensure!(!warns_of_return(cluster)?, "the old network has a warning");

            wait_for("the copy", SOON, || {
                let copy = cluster.engine(1).get("/networks/app")?;
                ensure!(copy["IPAM"]["Config"][0]["Subnet"] == subnet && copy["Internal"] != more.is_empty(), "{copy}");
                Ok(())
            })?;

            wait_for("the stopped container", SOON, || engine.docker("start c1"))?;
            ensure!(engine.exec("c1", "ip route")?.contains(subnet), "c1 is not on the new network");
            engine.docker("stop -t 0 c1")?;
        }
        Ok(())
    })
}

#[test]
fn a_removal_and_a_prune_without_a_majority_last() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        for name in ["named", "pruned", "again", "used"] {
            cluster.engine(1).docker(&format!("{CREATE} {name}"))?;
            appears(cluster, 0, name)?;
        }
        leave_stopped(cluster, 1, "used")?;

        // The first host is the only voter.
        cluster.daemon(0).kill9()?;
        let engine = cluster.engine(1);
        engine.docker("network rm named again")?;
        engine.docker("network prune -f")?;
        appears(cluster, 1, "used")?;

        engine.docker(&format!("{CREATE} again"))?;
        engine.docker(&format!("run --rm --net again {IMAGE} true"))?;
        for name in ["named", "pruned"] {
            engine.refuses(&format!("network inspect {name}"), &["not found"])?;
        }

        cluster.daemon(0).up()?;
        for name in ["named", "pruned"] {
            let line = format!("network inspect {name}");
            wait_for("the removal", SOON * 3, || cluster.cli(0).refuses(&line, "NETWORK_NOT_FOUND", &[name]))?;
        }
        ["again", "used"].iter().try_for_each(|name| cluster.cli(0).run(&format!("network inspect {name}")).map(drop))
    })
}

/// On a busy host, the driver's time for a call can end in the same way.
#[test]
fn a_removal_outlasts_the_end_of_its_call_before_release() -> Result<()> {
    logging_requests(&[NEWEST], |cluster| {
        let id = cluster.engine(0).docker(&format!("{CREATE} --label com.docker.compose.project=shop app"))?;
        leave_stopped(cluster, 0, "app")?;

        // The driver waits 6 s for the report of the container's removal.
        let mut removal = cluster.engine(0).docker_command(&["network", "rm", "app"]).spawn()?;
        gets_request(&cluster.daemon(0).log(), &["NetworkDriver.DeleteNetwork", &id])?;
        elapse(Duration::from_secs(3));
        cluster.daemon(0).kill9()?;
        cluster.daemon(0).up()?;
        removal.wait()?;

        cluster.engine(0).docker("rm c1")?;
        wait_for("the removal", SOON * 6, || {
            cluster.cli(0).refuses("network inspect app", "NETWORK_NOT_FOUND", &["app"])
        })
        .map(drop)
    })
}

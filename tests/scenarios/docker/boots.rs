//! The second host boots while the only voter is off.

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, IMAGE, Plugin};
use pontoon_tests::wait_for;
use serde_json::json;

use super::names::{address, dns_client, resolves};
use super::restarts::{TWO, placed};
use super::{CREATE, SOON, appears, on_engines, run_on};

fn runs(cluster: &Cluster, container: &str) -> Result<()> {
    wait_for(&format!("{container} to run"), SOON * 2, || {
        let state = &cluster.engine(1).get(&format!("/containers/{container}/json"))?["State"];
        ensure!(state["Running"] == true, "{state}");
        Ok(())
    })
}

#[test]
fn a_boot_without_a_majority_has_the_right_names() -> Result<()> {
    on_engines(&TWO, |cluster| {
        cluster.cli(0).run("network create app --wait")?;
        let names = ["c1", "c2", "c3", "c4"];
        names.iter().try_for_each(|name| run_on(cluster, 1, "app", name, "--restart always"))?;
        placed(cluster, names.len())?;
        cluster.cut_power(0)?;
        cluster.cut_power(1)?;
        cluster.boot(1)?;
        names.iter().try_for_each(|name| runs(cluster, name))?;
        let dns = dns_client(cluster, 1, "c1")?;
        for name in names {
            resolves(&dns, name, &[address(cluster, 1, "app", name)?], SOON)?;
        }
        Ok(())
    })
}

#[test]
fn a_container_that_started_just_before_a_power_cut_starts_again() -> Result<()> {
    on_engines(&TWO, |cluster| {
        cluster.engine(0).docker(&format!("{CREATE} --subnet 10.7.0.0/24 app"))?;
        appears(cluster, 1, "app")?;
        cluster.engine(1).docker(&format!("create --name db --net app --ip 10.7.0.9 {IMAGE}"))?;
        // The daemon has created the endpoint of `db`, and has not learned its container.
        let plugin = Plugin::new(&cluster.engine(1).namespaces().path("/run/docker/plugins/pontoon.sock"));
        let network = cluster.engine(1).get("/networks/app")?["Id"].as_str().context("no id")?.to_owned();
        plugin.request("IpamDriver.RequestAddress", &json!({ "PoolID": "10.7.0.0/24", "Address": "10.7.0.9" }))?;
        let endpoint =
            json!({ "NetworkID": network, "EndpointID": "e".repeat(64), "Interface": { "Address": "10.7.0.9/24" } });
        plugin.request("NetworkDriver.CreateEndpoint", &endpoint)?;
        cluster.cut_power(0)?;
        // An engine that boots ends the endpoints of its previous run.
        plugin.request("NetworkDriver.DeleteEndpoint", &endpoint)?;
        cluster.engine(1).docker("start db").map(drop)
    })
}

#[test]
fn a_container_that_could_not_start_is_started_or_named_when_the_majority_is_back() -> Result<()> {
    on_engines(&TWO, |cluster| {
        cluster.engine(0).docker(&format!("{CREATE} --subnet 10.7.0.0/24 app"))?;
        appears(cluster, 1, "app")?;
        cluster.engine(1).docker("network create own")?;
        // The new address needs a majority.
        for (name, more, last) in [("kept", "--restart always", 8), ("once", "", 9)] {
            run_on(cluster, 1, "own", name, more)?;
            cluster.engine(1).docker(&format!("stop {name}"))?;
            cluster.engine(1).docker(&format!("network connect --ip 10.7.0.{last} app {name}"))?;
        }
        cluster.daemon(0).kill9()?;
        for name in ["kept", "once"] {
            cluster.engine(1).refuses(&format!("start {name}"), &["h1"])?;
        }
        cluster.daemon(0).up()?;
        runs(cluster, "kept")?;
        let names_it = |expected: bool| {
            wait_for("the warning to follow the container", SOON, || {
                let warnings = cluster.status(1)?["warnings"].to_string();
                ensure!(warnings.contains("docker start once") == expected && !warnings.contains("kept"), "{warnings}");
                Ok(())
            })
        };
        names_it(true)?;
        cluster.engine(1).docker("start once")?;
        names_it(false)
    })
}

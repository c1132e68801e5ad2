//! The sync loop keeps up with unusual containers, with a busy cluster, and with the user.

use std::fs;
use std::mem;
use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use pontoon_tests::lab::{Cluster, EngineKind, IMAGE, Options, run_with};
use pontoon_tests::{elapse, wait_closely, wait_for};
use serde_json::{Value, json};

use super::names::{address, dns_client, resolves};
use super::restarts::placed;
use super::{CREATE, SOON, appears, disappears, knows_the_engines, on_engines, run_on};
use crate::services::shows;

const TWO: [EngineKind; 2] = [EngineKind::NEWEST; 2];
/// Pause between the writes of a busy cluster.
const WRITE_INTERVAL: Duration = Duration::from_secs(2);

#[test]
fn a_port_with_an_unknown_protocol_stops_nothing() -> Result<()> {
    on_engines(&[EngineKind::NEWEST], |cluster| {
        let odd = json!({ "Image": IMAGE, "ExposedPorts": { "8080/http": {} } });
        cluster.engine(0).api("POST /containers/create?name=odd", &odd)?;
        cluster.engine(0).docker("start odd")?;
        cluster.cli(0).run("network create app")?;
        appears(cluster, 0, "app")?;
        run_on(cluster, 0, "app", "c1", "")?;
        placed(cluster, 1)
    })
}

/// The test reads the requests from the log of Docker 26.1.
#[test]
fn the_engine_is_checked_also_while_the_cluster_has_writes() -> Result<()> {
    on_engines(&[EngineKind::Suite("trixie")], |cluster| {
        cluster.engine_mut(0).stop()?;
        cluster.engine_mut(0).args_mut().push("--debug".into());
        cluster.engine_mut(0).start()?;
        cluster.cli(0).run("network create app --wait")?;

        let lists = || anyhow::Ok(fs::read_to_string(cluster.engine(0).log())?.matches("GET /networks").count());
        let mut seen = lists()?;
        let mut quiet_writes = 0;
        wait_for("a check without an event", SOON * 18, || {
            cluster.cli(0).run("token create")?;
            elapse(WRITE_INTERVAL);

            let before = mem::replace(&mut seen, lists()?);
            if seen == before {
                quiet_writes += 1;
                bail!("no new request");
            }

            // The requests for the network's creation may come late, but not after a pause with several writes.
            ensure!(mem::take(&mut quiet_writes) >= 3, "the requests have not paused");
            Ok(())
        })
    })
}

/// Runs a scenario on hosts with these engines. The daemons log each request of their engines.
pub(super) fn logging_requests(
    engines: &[EngineKind],
    scenario: impl FnOnce(&mut Cluster) -> Result<()>,
) -> Result<()> {
    let mut options = Options { hosts: engines.len(), engines: engines.to_vec(), ..Options::default() };
    options
        .daemon
        .args
        .extend(["--log-level", "info,pontoon_node::docker::plugin=debug,openraft=error"].map(str::to_owned));

    run_with(options, |cluster| {
        cluster.form()?;
        knows_the_engines(cluster)?;
        scenario(cluster)
    })
}

/// Waits until a daemon has logged a request with these words.
pub(super) fn gets_request(log: &Path, words: &[&str]) -> Result<()> {
    wait_closely(&format!("the request {words:?}"), SOON, || {
        ensure!(fs::read_to_string(log)?.lines().any(|line| words.iter().all(|word| line.contains(word))));
        Ok(())
    })
}

#[test]
fn a_moved_container_waits_for_its_address() -> Result<()> {
    logging_requests(&TWO, |cluster| {
        cluster.cli(0).run("network create app --subnet 10.7.0.0/24 --wait")?;
        run_on(cluster, 1, "app", "db", "--ip 10.7.0.9")?;
        placed(cluster, 1)?;
        cluster.engine(0).docker(&format!("create --name db --net app --ip 10.7.0.9 {IMAGE}"))?;
        cluster.engine(1).docker("stop db")?;
        let log = cluster.daemon(0).log().to_owned();
        let (old, new) = (cluster.engine(1), cluster.engine(0));
        thread::scope(|scope| {
            // The request for the address comes before the report of the removal.
            let start = scope.spawn(|| new.api("POST /containers/db/start", &Value::Null));
            gets_request(&log, &["IpamDriver.RequestAddress", "10.7.0.9"])?;
            old.api("DELETE /containers/db", &Value::Null)?;
            start.join().ok().context("the client panicked")?.map(drop)
        })
    })
}

#[test]
fn a_removed_network_that_another_host_uses_is_back_when_the_command_ends() -> Result<()> {
    on_engines(&TWO, |cluster| {
        cluster.engine(0).docker(&format!("{CREATE} app"))?;
        appears(cluster, 1, "app")?;
        for host in [0, 1] {
            run_on(cluster, 1 - host, "app", "c1", "")?;
            placed(cluster, 1)?;
            for _ in 0..3 {
                cluster.engine(host).api("DELETE /networks/app", &Value::Null)?;
                cluster.engine(host).get("/networks/app")?;
            }
            cluster.engine(1 - host).docker("rm -f c1")?;
        }
        Ok(())
    })
}

#[test]
fn a_network_goes_although_another_host_removes_its_container_a_moment_later() -> Result<()> {
    logging_requests(&TWO, |cluster| {
        cluster.engine(0).docker(&format!("{CREATE} app"))?;
        appears(cluster, 1, "app")?;
        run_on(cluster, 1, "app", "c1", "")?;
        placed(cluster, 1)?;
        cluster.engine(1).docker("stop c1")?;
        let log = cluster.daemon(0).log().to_owned();
        let (first, second) = (cluster.engine(0), cluster.engine(1));
        thread::scope(|scope| {
            let removal = scope.spawn(|| first.api("DELETE /networks/app", &Value::Null));
            gets_request(&log, &["NetworkDriver.DeleteNetwork"])?;
            second.api("DELETE /containers/c1", &Value::Null)?;
            removal.join().ok().context("the client panicked")?
        })?;
        disappears(cluster, 1, "app")
    })
}

/// Creates a network as Compose does, and starts the container `{name}{host}` there.
pub(super) fn deploy(cluster: &Cluster, host: usize, name: &str, config: &Value) -> Result<()> {
    let ipam = json!({ "Driver": "pontoon", "Config": config });
    let labels = json!({ "com.docker.compose.project": "p" });
    let network = json!({ "Name": name, "Driver": "pontoon", "IPAM": ipam, "Labels": labels });

    cluster.engine(host).api("POST /networks/create", &network)?;
    run_on(cluster, host, name, &format!("{name}{host}"), "--restart always")
}

/// Creates a network on both engines. The second engine removes its copy first, so that the name is free.
pub(super) fn deploy_on_both(cluster: &Cluster, name: &str, config: &Value) -> Result<()> {
    deploy(cluster, 0, name, config)?;
    appears(cluster, 1, name)?;
    cluster.engine(1).api(&format!("DELETE /networks/{name}"), &Value::Null)?;
    deploy(cluster, 1, name, config)
}

/// For the cluster, a busy engine's removed container looks like a stopped one.
#[test]
fn a_network_of_compose_goes_if_its_last_container_goes_late() -> Result<()> {
    on_engines(&[EngineKind::NEWEST], |cluster| {
        deploy(cluster, 0, "app", &json!([]))?;
        for line in ["stop -t 0 app0", "network rm app", "rm app0"] {
            cluster.engine(0).docker(line)?;
        }

        shows(cluster, 0, "network ls", |answer| answer["networks"] == json!([]))
    })
}

/// The report of the container's removal races with the report of the network's removal.
#[test]
fn a_removed_network_that_two_hosts_created_can_be_created_again_at_once() -> Result<()> {
    on_engines(&TWO, |cluster| {
        deploy_on_both(cluster, "app", &json!([]))?;
        for round in 0..4 {
            cluster.engine(1).api("DELETE /containers/app1?force=true", &Value::Null)?;
            elapse(Duration::from_millis(round * 10));
            cluster.engine(1).api("DELETE /networks/app", &Value::Null)?;
            deploy(cluster, 1, "app", &json!([])).with_context(|| format!("round {round}"))?;
        }
        super::reaches(cluster, 1, "app1", "app0")
    })
}

#[test]
fn equal_networks_of_two_hosts_are_one_network() -> Result<()> {
    on_engines(&TWO, |cluster| {
        for (name, config) in [("given", json!([{ "Subnet": "10.7.0.0/24" }])), ("chosen", json!([]))] {
            deploy_on_both(cluster, name, &config)?;
            let (there, dns) =
                (address(cluster, 1, name, &format!("{name}1"))?, dns_client(cluster, 0, &format!("{name}0"))?);
            resolves(&dns, &format!("{name}1"), &[there], SOON)?;
            super::reaches(cluster, 0, &format!("{name}0"), there)?;
        }
        let networks = cluster.cli(0).run("network ls")?["networks"].clone();
        ensure!(networks.as_array().is_some_and(|all| all.len() == 2), "{networks}");
        // The second engine's copy has a subnet of its own, which must survive a boot, and goes with the containers.
        cluster.cut_power(1)?;
        cluster.boot(1)?;
        super::reaches(cluster, 1, "chosen1", "chosen0")?;
        cluster.engine(1).docker("rm -f chosen1")?;
        let subnet = |host: usize| {
            Ok::<_, anyhow::Error>(cluster.engine(host).get("/networks/chosen")?["IPAM"]["Config"][0]["Subnet"].clone())
        };
        wait_for("equal subnets", SOON * 6, || (subnet(0)? == subnet(1)?).then_some(()).context("they differ"))
    })
}

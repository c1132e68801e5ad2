//! The host with the only vote returns after a `pontoon recover` on the other host (docs/recovery.md).

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, IMAGE};
use pontoon_tests::{wait_closely, wait_for};
use serde_json::json;

use super::{NEWEST, SOON, on_engines};
use crate::services::{items, mentions, shows};

fn start(cluster: &Cluster, host: usize, name: &str, options: &str) -> Result<()> {
    let line = format!("run -d --restart always --name {name} -h {name} {options} {IMAGE} nc -ll -p 80 -e hostname");
    cluster.engine(host).docker(&line).map(drop)
}

/// Waits until a container reaches the server `answer` by a name.
fn reaches(cluster: &Cluster, host: usize, client: &str, name: &str, answer: &str) -> Result<()> {
    wait_for(&format!("a call from {client} to {name}"), SOON, || {
        let output = cluster.engine(host).exec(client, &format!("nc -w 1 {name} 80"))?;
        ensure!(output.trim() == answer, "{output}");
        Ok(())
    })
}

fn address_of_eth0(cluster: &Cluster, container: &str) -> Result<String> {
    let line = cluster.engine(0).exec(container, "ip -o -4 address show eth0")?;
    Ok(line.split_whitespace().nth(3).context("no address")?.to_owned())
}

#[test]
fn an_old_host_is_told_of_a_recovery_and_comes_back_with_its_containers() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        cluster.cli(0).run("network create kept --subnet 10.9.0.0/24 --wait")?;
        cluster.cli(0).run("network create changed --subnet 10.10.0.0/24 --wait")?;
        cluster.cli(0).run("expose kept")?;
        start(cluster, 0, "stays", "--net kept")?;
        start(cluster, 0, "twin", "--net kept --network-alias old-twin")?;
        start(cluster, 0, "fixed", "--net kept --ip 10.9.0.50")?;
        start(cluster, 0, "moves", "--net changed --network-alias mover")?;
        start(cluster, 0, "stopped", "--net changed --stop-signal KILL")?;
        cluster.engine(0).docker("update --restart no stopped")?;
        cluster.engine(0).docker("stop stopped")?;
        let kept = address_of_eth0(cluster, "stays")?;
        let taken = address_of_eth0(cluster, "twin")?.replace("/24", "");
        cluster.wait_same_state()?;

        cluster.cut(0)?;
        let done = wait_for("the recovery", SOON, || cluster.cli(1).run("recover --force"))?;
        cluster.cli(1).run("network rm changed")?;
        cluster.cli(1).run("network create changed --subnet 10.11.0.0/24 --wait")?;
        start(cluster, 1, "twin", &format!("--net kept --ip {taken}"))?;
        start(cluster, 1, "fixed", "--net kept --ip 10.9.0.50")?;
        start(cluster, 1, "new", "--net changed")?;
        cluster.cli(0).run("policy allow kept --from any --to any --port 80")?;

        cluster.heal(0)?;
        shows(cluster, 0, "status", |status| status["verdict"].to_string().contains("h2 has recovered the cluster"))?;
        shows(cluster, 1, "status", |status| mentions(&status["warnings"], &["host h1 is back"]))?;
        shows(cluster, 1, "status", |status| status["verdict"].to_string().contains("host h1 is back"))?;
        cluster.cli(0).refuses(&format!("join {}", cluster.token()), "ALREADY_IN_CLUSTER", &[])?;

        let joined = cluster.cli(0).run(&format!("join {}", done["join_token"].as_str().context("no token")?))?;
        let has_moved = |name| mentions(&joined["warnings"], &[name, "another address"]);
        ensure!(has_moved("twin") && has_moved("moves") && items(&joined["warnings"]).count() == 4, "{joined}");
        ensure!(mentions(&joined["warnings"], &["kept has other rules"]), "{joined}");
        ensure!(mentions(&joined["warnings"], &["fixed lacks", "docker restart fixed"]), "{joined}");
        ensure!(joined["node"]["name"] == "h1" && address_of_eth0(cluster, "stays")? == kept, "{joined}");

        cluster.engine(1).docker("rm -f fixed")?;
        cluster.engine(0).docker("restart -t0 fixed stopped")?;
        reaches(cluster, 1, "twin", "10.9.0.50", "fixed")?;
        reaches(cluster, 1, "twin", "stays", "stays")?;
        reaches(cluster, 1, "twin", "old-twin", "twin")?;
        reaches(cluster, 1, "new", "mover", "moves")?;
        reaches(cluster, 0, "stopped", "new", "new")?;
        cluster.hosts()[0].netns.run("ping", &["-c1", "-w5", &taken])?;
        shows(cluster, 1, "status", |status| status["warnings"] == json!([]))?;

        cluster.cut_power(0)?;
        cluster.boot(0)?;
        reaches(cluster, 1, "twin", "stays", "stays")?;
        reaches(cluster, 0, "moves", "new", "new")
    })
}

#[test]
fn an_interrupted_join_connects_the_containers_at_the_next_start_before_release() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        let names = ["one", "two", "three"];
        cluster.cli(0).run("network create app --subnet 10.10.0.0/24 --wait")?;
        names.iter().try_for_each(|name| start(cluster, 0, name, &format!("--net app --network-alias old-{name}")))?;

        cluster.daemon(0).kill9()?;
        let done = wait_for("the recovery", SOON, || cluster.cli(1).run("recover --force"))?;
        cluster.cli(1).run("network rm app")?;
        cluster.cli(1).run("network create app --subnet 10.11.0.0/24 --wait")?;
        start(cluster, 1, "new", "--net app")?;
        cluster.daemon(0).up()?;

        let mut join =
            cluster.cli(0).command(&format!("join {}", done["join_token"].as_str().context("no token")?))?.spawn()?;
        wait_closely("a disconnection", SOON * 3, || {
            let container = cluster.engine(0).get("/containers/three/json")?;
            ensure!(!container["NetworkSettings"]["Networks"].to_string().contains("10.10.0."));
            Ok(())
        })?;
        cluster.daemon(0).kill9()?;
        join.wait()?;

        cluster.daemon(0).up()?;
        names.iter().try_for_each(|name| reaches(cluster, 1, "new", &format!("old-{name}"), name))
    })
}

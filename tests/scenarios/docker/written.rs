//! The cluster accepts all settings that Docker accepts, and every host shows the settings as written.

use std::fs;

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Cluster, ComposeVersion, EngineKind, IMAGE};
use pontoon_tests::wait_for;

use super::restarts::placed_on;
use super::{CREATE, SOON, appears, arrives, compose, disappears, on_engines, run_on};

const TWO: [EngineKind; 2] = [EngineKind::NEWEST; 2];

/// Returns the network settings that tools such as Compose compare.
fn shown(cluster: &Cluster, host: usize, network: &str) -> Result<String> {
    let format = "{{json .Options}} {{json .IPAM}} {{.Internal}} {{.EnableIPv6}} {{.Attachable}}";
    cluster.engine(host).docker_args(&["network", "inspect", "-f", format, network])
}

#[test]
fn input_that_docker_accepts_appears_unchanged_on_all_hosts() -> Result<()> {
    on_engines(&TWO, |cluster| {
        names_and_labels(cluster)?;
        projects_that_bring_their_network(cluster)?;
        links_come_first(cluster)
    })
}

fn names_and_labels(cluster: &Cluster) -> Result<()> {
    let create: Vec<&str> = CREATE.split(' ').collect();
    let label = format!("large={}", "x".repeat(60_000));
    for (name, more) in [
        ("My Net", &["--label", "text=two words", "--label", label.as_str()][..]),
        ("tenant/app", &["--subnet", "10.60.0.0/24", "-o", "mtu=1400", "--aux-address", "my router=10.60.0.9"]),
    ] {
        cluster.engine(0).docker_args(&[&create[..], more, &[name]].concat())?;
        appears(cluster, 1, name)?;
        let [maker, other] = [0, 1].map(|host| shown(cluster, host, name));
        ensure!(maker.as_ref().ok() == other.as_ref().ok(), "{name}: {maker:?}, and on h2 {other:?}");
        cluster.engine(1).docker_args(&["run", "--rm", "--net", name, IMAGE, "true"])?;
    }
    let labels = cluster.engine(1).docker_args(&["network", "inspect", "-f", "{{.Labels.text}}", "My Net"])?;
    ensure!(labels.trim() == "two words", "{labels}");

    // The status warns about a network that the cluster cannot accept.
    let large = format!("large={}", "x".repeat(70_000));
    cluster.engine(0).docker_args(&[&create[..], &["--label", &large, "too large"]].concat())?;
    wait_for("the warning", SOON, || {
        let warnings = cluster.status(0)?["warnings"].to_string();
        let words = ["too large", "h1", "bytes of labels", "use 65536 at most"];
        ensure!(words.iter().all(|word| warnings.contains(word)), "{warnings}");
        Ok(())
    })?;
    // An unknown option is rejected; the error names the option.
    cluster.engine(0).refuses(&format!("{CREATE} --ipam-opt foo=bar odd"), &["has no option", "foo"])?;
    Ok(())
}

/// Runs projects that define the same network on both hosts. Compose 1 compares the options with its file.
fn projects_that_bring_their_network(cluster: &Cluster) -> Result<()> {
    use ComposeVersion::{Newest, One};
    let with = |number: u8| format!(", config: [{{subnet: 10.{number}.0.0/24}}]");
    for (network, config, versions) in
        [("back", with(51), [One, One]), ("front", String::new(), [Newest, Newest]), ("side", with(52), [One, Newest])]
    {
        let file = cluster.file(&format!("{network}.yaml"));
        let services = format!("  web:\n    image: {IMAGE}\n    networks: [{network}]\n");
        let networks = format!("  {network}: {{driver: pontoon, ipam: {{driver: pontoon{config}}}}}\n");
        fs::write(&file, format!("version: '3.5'\nservices:\n{services}networks:\n{networks}"))?;
        let run = |host: usize, args: &[&str]| compose(cluster, host, versions[host], &file, args);
        run(0, &["up", "-d"])?;
        arrives(cluster, 1, &format!("shop_{network}"))?;
        for (host, again) in [(1, false), (0, true), (1, true)] {
            let output = run(host, &["up", "-d"])?;
            ensure!(!output.contains("ecreat") && (!again || !output.contains("Creating")), "h{}: {output}", host + 1);
        }
        // Compose removes the network as soon as the containers are gone. The network must not come back.
        run(1, &["down"])?;
        run(0, &["down"])?;
        for host in [0, 1] {
            disappears(cluster, host, &format!("shop_{network}"))?;
        }
    }
    Ok(())
}

fn links_come_first(cluster: &Cluster) -> Result<()> {
    cluster.cli(0).run("network create linked --subnet 10.61.0.0/24 --wait")?;
    run_on(cluster, 0, "linked", "db", "--ip 10.61.0.10")?;
    run_on(cluster, 1, "linked", "mydb", "--ip 10.61.0.20")?;
    run_on(cluster, 1, "linked", "plain", "")?;
    let resolves = |container: &str, address: &str| {
        wait_for(&format!("db to be {address} in {container}"), SOON, || {
            let output = cluster.engine(1).exec(container, "ping -c1 -W2 db")?;
            ensure!(output.contains(&format!("({address})")), "{output}");
            Ok(())
        })
    };
    resolves("plain", "10.61.0.10")?;
    // The link must already work for the first query of a new container.
    let first = ["run", "--rm", "--net", "linked", "--link", "mydb:db", IMAGE, "ping", "-c1", "-W2", "db"];
    let output = cluster.engine(1).docker_args(&first)?;
    ensure!(output.contains("(10.61.0.20)"), "{output}");
    run_on(cluster, 1, "linked", "client", "--link mydb:db --link db:remote")?;
    placed_on(cluster, "linked", 4)?;
    resolves("client", "10.61.0.20")?;
    // `.NETWORK` may follow an alias, and an alias may name a container of another host.
    for (name, address) in [("db.linked", "10.61.0.20"), ("remote", "10.61.0.10"), ("remote.linked", "10.61.0.10")] {
        let output = cluster.engine(1).exec("client", &format!("ping -c1 -W2 {name}"))?;
        ensure!(output.contains(&format!("({address})")), "{name}: {output}");
    }
    Ok(())
}

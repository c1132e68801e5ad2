//! Real programs that choose their own address, with their default settings.

use std::fs;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, IMAGE, setup_path};
use pontoon_tests::wait_for;

use super::{CREATE, SOON};
use crate::docker::{NEWEST, appears, on_engines};

/// Names of the members of each cluster, in the order of their hosts.
const MEMBERS: [&str; 2] = ["first", "second"];
const ALERTMANAGER: &str = "/opt/usr/bin/prometheus-alertmanager";

#[test]
fn alertmanager_and_consul_form_clusters_with_newest_engine_before_release() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        // An engine sees only the lab's folder of this machine.
        let folder = cluster.file("programs");
        let install = r#"cp -a "$1/." "$3"; cp -L "$2" "$3/consul""#;
        fs::create_dir(&folder)?;
        let copy = std::process::Command::new("sh")
            .args(["-ec", install, "sh"])
            .args([setup_path("alertmanager"), setup_path("consul"), folder.clone()])
            .status()?;
        ensure!(copy.success(), "run tests/setup.sh consul");
        fs::write(folder.join("alertmanager.yml"), "route: {receiver: nobody}\nreceivers: [{name: nobody}]\n")?;

        cluster.engine(0).docker(&format!("{CREATE} app"))?;
        appears(cluster, 1, "app")?;
        alertmanager_shares_its_silences(cluster)?;
        consul_elects_a_leader(cluster)
    })
}

/// Starts a member on each host. `command` gets the name of the first member.
fn start_members(cluster: &Cluster, kind: &str, command: impl Fn(&str) -> String) -> Result<()> {
    let folder = cluster.file("programs").display().to_string();
    let mounts =
        format!("-v {folder}:/opt -v {folder}/lib:/lib -v {folder}/lib64:/lib64 -v {folder}/usr/share:/usr/share");

    for (host, member) in MEMBERS.into_iter().enumerate() {
        let command = command(&format!("{kind}-{}", MEMBERS[0]));
        cluster.engine(host).docker(&format!("run -d --net app --name {kind}-{member} {mounts} {IMAGE} {command}"))?;
    }
    Ok(())
}

/// A silence travels by gossip to the address that each member advertises. Without gossip, it would take a minute.
fn alertmanager_shares_its_silences(cluster: &Cluster) -> Result<()> {
    let settings = "--config.file=/opt/alertmanager.yml --storage.path=/data --cluster.listen-address=0.0.0.0:9094";
    start_members(cluster, "alerts", |first| format!("{ALERTMANAGER} {settings} --cluster.peer={first}:9094"))?;
    let amtool = |host: usize, line: &str| {
        let line = format!("/opt/usr/bin/amtool --alertmanager.url=http://127.0.0.1:9093 {line}");
        cluster.engine(host).exec(&format!("alerts-{}", MEMBERS[host]), &line)
    };

    for host in [0, 1] {
        wait_for("two members", SOON, || {
            let shown = amtool(host, "cluster show --output=json")?;
            ensure!(shown.matches("\"10.0.0.").count() == 2, "{shown}");
            Ok(())
        })?;
    }

    for number in 0..10 {
        let from = number % 2;
        let id = amtool(from, &format!("silence add --author=test --comment=test alertname=a{number}"))?;
        wait_for("the silence", SOON / 4, || {
            ensure!(amtool(1 - from, "silence query --quiet")?.contains(&id));
            Ok(())
        })
        .with_context(|| format!("silence {number}"))?;
    }
    Ok(())
}

/// With two private addresses, Consul does not start.
fn consul_elects_a_leader(cluster: &Cluster) -> Result<()> {
    let settings = "-server -bootstrap-expect=2 -data-dir=/data -hcl=disable_update_check=true";
    start_members(cluster, "consul", |first| format!("/opt/consul agent {settings} -retry-join={first}"))?;

    wait_for("the write", SOON * 2, || cluster.engine(0).exec("consul-first", "/opt/consul kv put ready yes"))?;
    ensure!(cluster.engine(1).exec("consul-second", "/opt/consul kv get ready")? == "yes");
    Ok(())
}

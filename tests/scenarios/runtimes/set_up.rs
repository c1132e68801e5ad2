//! Programs and settings beside Pontoon that cannot work. `status` and `doctor` name them, and their cures work.

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Cluster, IMAGE, Software};
use pontoon_tests::refusal::fails_with;
use pontoon_tests::wait_for;
use serde_json::{Value, json};

use super::podman::{is_forgotten, is_quiet, warns};
use super::{SOON, answers, create_network, on_hosts, port_leads_to, server};
use crate::services::mentions;

/// Stands for the netavark of Ubuntu 24.04.
const OLD_NETAVARK: &str = r#"#!/bin/sh
[ "$1" != --version ] || exec echo netavark 1.4.0
echo "error: Found argument '--plugin-directory' which wasn't expected" >&2
exit 2
"#;

/// Waits for a finding. The command exits with 1 after a failure.
fn doctor_finds(cluster: &Cluster, host: usize, words: &[&str]) -> Result<()> {
    wait_for(&format!("a finding with {words:?}"), SOON, || {
        let answer: Value = serde_json::from_slice(&cluster.cli(host).command("doctor")?.output()?.stdout)?;
        ensure!(mentions(&answer["findings"], words), "{answer}");
        Ok(())
    })
}

#[test]
fn a_netavark_without_plugins_is_named_before_release() -> Result<()> {
    for docker in [false, true] {
        on_hosts(0, &[Software { docker, ..Software::PODMAN }], |cluster| {
            create_network(cluster, "app", "")?;
            let host = cluster.booted(0);
            let run = || host.run(&format!("podman run --net app {IMAGE} true"));
            host.write("/srv/netavark", OLD_NETAVARK)?;
            host.run("cp /usr/lib/podman/netavark /srv/later; install /srv/netavark /usr/lib/podman")?;

            // Beside Docker, podman counts only after its first container on a network of the cluster.
            doctor_finds(cluster, 0, &[if docker { "not in use" } else { "failure" }, "netavark 1.4.0"])?;
            fails_with(run(), "--plugin-directory")?;
            doctor_finds(cluster, 0, &["failure", "netavark 1.4.0", "1.6"])?;
            warns(cluster, &["podman_setup", "netavark 1.4.0"])?;

            host.run("install -D /srv/later /usr/local/libexec/podman/netavark; systemctl stop podman.service")?;
            run()?;
            wait_for("the end of the warning", SOON, || is_quiet(cluster))
        })?;
    }
    Ok(())
}

#[test]
fn a_chained_portmap_is_named_and_its_cure_opens_the_port() -> Result<()> {
    on_hosts(0, &[Software::CONTAINERD; 2], |cluster| {
        create_network(cluster, "app", "")?;
        let host = cluster.booted(1);
        host.run("ln -s /usr/lib/cni/portmap /opt/cni/bin")?;
        // `ctr` has no option for ports, but passes those of the file on.
        let with_port = |plugin: &str| {
            let ports = json!({"portMappings": [{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}]});
            json!({"type": plugin, "_comment": "port 8080", "Capabilities": {"portMappings": true}, "runtimeConfig": ports})
        };
        let start_with = |plugins: &[Value]| {
            let file = json!({"cniVersion": "1.0.0", "name": "app", "plugins": plugins});
            host.write("/etc/cni/net.d/10-app.conflist", &file.to_string())?;
            host.ctr_run("web", "", &server("web"))
        };

        start_with(&[json!({"type": "pontoon"}), with_port("portmap")])?;
        warns(cluster, &["cni_chain", "10-app.conflist", "remove portmap"])?;
        doctor_finds(cluster, 1, &["warning", "10-app.conflist", "remove portmap"])?;

        host.ctr_stop("web")?;
        start_with(&[with_port("pontoon")])?;
        port_leads_to(cluster, "web")?;
        is_quiet(cluster)
    })
}

/// `ctr task kill` sends the same DEL as `nerdctl kill`, and the labels are those of nerdctl.
#[test]
fn a_signal_keeps_the_network_and_a_hidden_service_is_named_before_release() -> Result<()> {
    on_hosts(0, &[Software::CONTAINERD], |cluster| {
        create_network(cluster, "app", "")?;
        let host = cluster.booted(0);
        let start = |hostname: &str| {
            let labels =
                format!("--label pontoon.service=web --label nerdctl/name=w1 --label nerdctl/hostname={hostname}");
            host.ctr_run("c1", &labels, &server("web"))
        };
        host.ctr_run("client", "", "sleep 1d")?;
        start("web")?;
        warns(cluster, &["name_hidden", "w1", "service web.app", "--hostname"])?;

        host.run("ctr task kill --signal CONT c1")?;
        ensure!(host.ctr_exec("client", "nc -w 5 w1 80")?.trim() == "web");
        host.ctr_stop("c1")?;
        is_forgotten(cluster, "w1")?;

        start("other")?;
        answers("web", |line| host.ctr_exec("client", line))?;
        is_quiet(cluster)
    })
}

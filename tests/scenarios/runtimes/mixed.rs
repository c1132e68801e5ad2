//! One network with the containers of Docker, podman and Nomad, each on its own host.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Cluster, DISCOVERY_SOCKET, IMAGE, Software, setup_path};
use pontoon_tests::refusal::fails_with;
use pontoon_tests::wait_for;

use super::{SOON, create_network, on_hosts};
use crate::docker::recipes::load_images;

/// Name of the web server on each host. A server answers with its name.
const SERVERS: [&str; 3] = ["docker", "podman", "nomad"];
/// Host of Nomad.
const NOMAD: usize = 2;

/// Labels of all servers.
const LABELS: [(&str, &str); 4] = [
    ("pontoon.service", "site"),
    ("traefik.enable", "true"),
    ("traefik.http.routers.site.rule", "Host(`proxy`)"),
    ("traefik.http.services.site.loadbalancer.server.port", "80"),
];

/// Nomad's job, with places for the labels and the script.
const JOB: &str = r#"
job "shop" {
  group "nomad" {
    network {
      mode = "cni/app"
      cni {
        args = { LABELS }
      }
    }
    task "server" {
      driver = "raw_exec"
      config {
        command = "/bin/sh"
        args = ["-c", "SCRIPT"]
      }
    }
  }
}
"#;

fn start_servers(cluster: &Cluster) -> Result<()> {
    let scripts = SERVERS.map(|name| format!("echo {name} >index.html; exec busybox httpd -f"));

    let labels = LABELS.map(|(key, value)| format!("--label={key}={value}"));
    for host in [0, 1] {
        let mut args = vec!["run", "-d", "--net", "app", "--name", SERVERS[host]];
        args.extend(labels.iter().map(String::as_str));
        args.extend([IMAGE, "sh", "-c", &scripts[host]]);
        cluster.client(host).docker_args(&args)?;
    }

    let labels = LABELS.map(|(key, value)| format!("{key:?} = {value:?}")).join(", ");
    let host = cluster.booted(NOMAD);
    host.start_nomad()?;
    host.write("/shop.hcl", &JOB.replace("LABELS", &labels).replace("SCRIPT", &scripts[NOMAD]))?;
    host.run("timeout 90 nomad job run /shop.hcl").map(drop)
}

/// Runs a program of busybox in the server of a host.
fn exec(cluster: &Cluster, host: usize, line: &str) -> Result<String> {
    if host == NOMAD {
        return cluster.booted(host).run(&format!("nomad alloc exec -job shop busybox {line}"));
    }

    cluster.client(host).exec(SERVERS[host], line)
}

/// Waits until the requests of a host's server to a name have reached exactly these servers.
fn leads_to(cluster: &Cluster, host: usize, name: &str, expected: &[&str]) -> Result<()> {
    let mut reached = BTreeSet::new();
    let urls = format!(" http://{name}/").repeat(5);

    wait_for(&format!("{} to reach {expected:?} at {name}", SERVERS[host]), SOON * 2, || {
        reached.extend(exec(cluster, host, &format!("wget -qO-{urls}"))?.lines().map(str::to_owned));
        ensure!(reached.iter().eq(expected.iter().copied().collect::<BTreeSet<_>>()), "{reached:?}");
        Ok(())
    })
}

fn traefik_finds_all(cluster: &Cluster) -> Result<()> {
    load_images(cluster, 0, &setup_path("traefik.tar"))?;
    let options = "--entrypoints.web.address=:80 --providers.docker.exposedbydefault=false";
    let mount = format!("{DISCOVERY_SOCKET}:/var/run/docker.sock");
    cluster.engine(0).docker(&format!("run -d --net app --name proxy -v {mount} traefik:v3 {options}"))?;

    leads_to(cluster, 0, "proxy", &SERVERS)
}

/// Allows each server to call only the next server.
fn all_obey_one_policy(cluster: &Cluster) -> Result<()> {
    let selectors = ["name=docker", "name=podman", "label=NOMAD_JOB_ID=shop"];
    let ring = [(0, 1), (1, 2), (2, 0)];

    cluster.cli(0).run("policy mode app enforce")?;
    for (from, to) in ring {
        cluster.cli(0).run(&format!("policy allow app --from {} --to {} --port 80", selectors[from], selectors[to]))?;
    }

    for (from, to) in ring {
        leads_to(cluster, from, SERVERS[to], &[SERVERS[to]])?;
        fails_with(exec(cluster, to, &format!("nc -w 2 {} 80", SERVERS[from])), "timed out")?;
    }
    Ok(())
}

#[test]
fn docker_podman_and_nomad_share_names_a_service_a_proxy_and_a_policy_before_release() -> Result<()> {
    on_hosts(1, &[Software::PODMAN, Software::CONTAINERD], |cluster| {
        create_network(cluster, "app", "--discover traefik.")?;
        start_servers(cluster)?;

        for host in 0..SERVERS.len() {
            SERVERS.into_iter().try_for_each(|name| leads_to(cluster, host, name, &[name]))?;
            leads_to(cluster, host, "site", &SERVERS)?;
        }

        traefik_finds_all(cluster)?;
        all_obey_one_policy(cluster)
    })
}

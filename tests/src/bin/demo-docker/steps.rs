//! Steps of the demo.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, IMAGE, OUTSIDE, ROUTER};
use pontoon_tests::wait_for;

use super::screen::{Screen, outside_shell};

/// Timeout until both hosts know a new network or container.
const SOON: Duration = Duration::from_secs(10);
/// Name of the network.
const NETWORK: &str = "my-overlay";
/// Names of the containers, one on each host.
const CONTAINERS: [&str; 2] = ["centos1", "centos2"];
/// Names of the backends of the service, one on each host.
const BACKENDS: [&str; 2] = ["web1", "web2"];
/// Published port of the service.
const PORT: u16 = 8080;

/// Prints the introduction.
pub(super) fn introduce(screen: &Screen) -> Result<()> {
    screen.print("Pontoon: one network for the containers of two Docker hosts")?;
    screen.print(
        "Hosts are network namespaces here. The engines, the daemons, the kernel's VXLAN and the packets are real.",
    )?;
    screen.step(&format!("Two hosts on one LAN (192.168.140.0/24), and an outside ({OUTSIDE}) behind a router"))?;
    screen.print("starting dockerd and pontoond on both")
}

/// Runs all steps.
pub(super) fn show(screen: &mut Screen, cluster: &Cluster) -> Result<()> {
    let start = Instant::now();
    cluster_of_two(screen, cluster)?;
    network(screen, cluster)?;
    containers(screen, cluster)?;
    inspect(screen, cluster)?;
    pings(screen, cluster)?;
    service(screen, cluster)?;
    published_port(screen, cluster)?;
    screen.print(&format!("\n({} s since the hosts were up)", start.elapsed().as_secs()))
}

fn cluster_of_two(screen: &Screen, cluster: &Cluster) -> Result<()> {
    for host in [0, 1] {
        screen.run(cluster, host, "docker version --format 'Docker Engine {{.Server.Version}}'")?;
    }
    screen.step("A cluster: nothing else to install, and dockerd is not restarted")?;
    let first = cluster.hosts()[0].address;
    let output = screen.run(cluster, 0, &format!("pontoon init --advertise {first}"))?;
    let line = join_line(&output)?;
    screen.run(cluster, 1, line)?;
    cluster.wait_all_ready()?;
    screen.run(cluster, 1, "pontoon node ls").map(drop)
}

/// Returns the `pontoon join` command from the output of `pontoon init`.
fn join_line(output: &str) -> Result<&str> {
    output
        .lines()
        .map(str::trim)
        .find(|line| line.starts_with("pontoon join "))
        .context("init prints no command to join")
}

fn network(screen: &Screen, cluster: &Cluster) -> Result<()> {
    screen.step("A network, made with Docker on one host and there on both")?;
    screen.run(cluster, 0, &format!("docker network create -d pontoon --ipam-driver pontoon {NETWORK}"))?;
    let created = Instant::now();
    wait_for(&format!("{NETWORK} to be in both engines"), SOON, || {
        for host in [0, 1] {
            let listed = cluster.engine(host).docker("network ls --format {{.Name}}")?;
            ensure!(listed.lines().any(|name| name == NETWORK), "h{} lists {listed:?}", host + 1);
        }
        Ok(())
    })?;
    screen.print(&format!(
        "(in the engine of h2 within {} ms; nobody typed anything there)",
        created.elapsed().as_millis()
    ))?;
    for host in [0, 1] {
        screen.run(cluster, host, "docker network ls")?;
    }
    Ok(())
}

fn containers(screen: &Screen, cluster: &Cluster) -> Result<()> {
    screen.step("A container on each host")?;
    for (host, container) in CONTAINERS.iter().enumerate() {
        screen.run(cluster, host, &format!("docker run -d -it --net {NETWORK} --name {container} {IMAGE}"))?;
    }
    for (host, container) in CONTAINERS.iter().enumerate() {
        screen.run(cluster, host, &format!("docker exec {container} ip addr"))?;
    }
    screen.step("On the host: what the overlay adds is out of sight")?;
    screen.run(cluster, 0, "ip addr").map(drop)
}

fn inspect(screen: &Screen, cluster: &Cluster) -> Result<()> {
    screen.step("What Docker knows of the network: its own containers")?;
    screen.run(cluster, 0, &format!("docker network inspect {NETWORK}"))?;
    screen.step("What Pontoon knows of it: those of all hosts")?;
    wait_for("both containers to be listed", SOON, || {
        let answer = cluster.cli(1).run(&format!("network inspect {NETWORK}"))?.to_string();
        for container in CONTAINERS {
            ensure!(answer.contains(container), "no {container} in {answer}");
        }
        Ok(())
    })?;
    screen.run(cluster, 1, &format!("pontoon network inspect {NETWORK}"))?;
    screen.step("The bridge that containers leave a host by")?;
    screen.run(cluster, 0, "docker network inspect docker_gwbridge").map(drop)
}

fn pings(screen: &mut Screen, cluster: &Cluster) -> Result<()> {
    screen.step("Who reaches whom")?;
    for (host, container) in CONTAINERS.into_iter().enumerate() {
        let other = 1 - host;
        let ways = [
            (cluster.hosts()[host].address.to_string(), "its own host".to_owned()),
            (cluster.hosts()[other].address.to_string(), "the other host".to_owned()),
            (ROUTER.to_string(), "another machine of the hosts' LAN".to_owned()),
            (OUTSIDE.to_string(), "the outside, through the host's NAT".to_owned()),
            (CONTAINERS[other].to_owned(), format!("by its name, on {}", cluster.hosts()[other].name)),
        ];
        settle(cluster, host, container, &ways[4].0)?;
        for (to, what) in ways {
            screen.ping(cluster, (host, container), &to, &what)?;
        }
    }
    Ok(())
}

fn service(screen: &Screen, cluster: &Cluster) -> Result<()> {
    screen.step("A service: two labels give web servers one address, and a port on every host")?;
    let labels = format!("--label pontoon.service=web --label pontoon.publish={PORT}:80");
    for (host, name) in BACKENDS.iter().enumerate() {
        let server = format!("{IMAGE} sh -c 'echo {name} >/tmp/index.html; exec httpd -f -v -h /tmp'");
        screen.run(cluster, host, &format!("docker run -d --net {NETWORK} --name {name} {labels} \\\n    {server}"))?;
    }
    let line = format!("docker exec {} sh -c '{}'", CONTAINERS[0], requests("web"));
    wait_for("the service", SOON, || reaches(cluster.shell(0)?, &line, &BACKENDS))?;
    screen.run(cluster, 0, &line).map(drop)
}

fn published_port(screen: &Screen, cluster: &Cluster) -> Result<()> {
    let line = requests(&format!("{}:{PORT}", cluster.hosts()[0].address));
    let call = |backends: &[&str]| {
        wait_for("the published port", SOON, || reaches(outside_shell(cluster), &line, backends))?;
        screen.run_outside(cluster, &line)
    };
    screen.step("The published port of h1, before and after a drain of the backend on h1")?;
    call(&BACKENDS)?;
    screen.run(cluster, 0, &format!("pontoon service drain web {}", BACKENDS[0]))?;
    call(&BACKENDS[1..])?;
    screen.run(cluster, 1, "pontoon service inspect web")?;
    screen.step(&format!("The backend on h2 sees the real client, {OUTSIDE}"))?;
    screen.run(cluster, 1, &format!("docker logs --tail 1 {}", BACKENDS[1])).map(drop)
}

/// Returns a command that sends 20 requests, and counts the answers of each backend.
fn requests(server: &str) -> String {
    format!("for i in $(seq 20); do timeout 3 wget -qO- {server} || break; done | sort | uniq -c")
}

/// Runs a command from [`requests`] without output, and checks that exactly these backends answer.
fn reaches(mut shell: Command, line: &str, backends: &[&str]) -> Result<()> {
    let output = shell.args(["-c", line]).output()?;
    let counts = String::from_utf8_lossy(&output.stdout);
    let names: Vec<&str> = counts.lines().filter_map(|line| line.split_whitespace().last()).collect();
    ensure!(names == backends && output.stderr.is_empty(), "{output:?}");
    Ok(())
}

/// Waits until a container reaches another container. The other hosts learn of a new container with a short delay.
fn settle(cluster: &Cluster, host: usize, container: &str, to: &str) -> Result<()> {
    let answers = || cluster.engine(host).exec(container, &format!("ping -q -c 1 -W 1 {to}"));
    // After a timeout, the next ping shows the failure.
    let _ = wait_for("the other container", SOON, answers);
    Ok(())
}

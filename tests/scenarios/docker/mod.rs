//! Docker hosts that share a network. The scenarios run the commands that an administrator would run.

mod addresses;
mod answers;
pub(crate) mod blocks;
mod boots;
mod churn;
mod containers;
mod declarations;
mod fixed;
mod gateway;
mod identity;
mod ipv6;
mod leaving;
pub(crate) mod lost_request;
mod minority;
mod mtu;
mod names;
mod networks;
mod pools;
mod projects;
mod ps;
pub(crate) mod recipes;
mod refused;
mod rejoin;
mod removals;
pub(crate) mod restarts;
mod single;
mod site;
mod sync;
mod takeover;
mod workarounds;
mod written;

use std::fmt::Display;
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{
    Cluster, ComposeVersion, EngineKind, EnginesStart, IMAGE, OUTSIDE, Options, ROUTER, run_with,
};
use pontoon_tests::wait_for;

use super::environment::Environment;

/// Time limit for actions that involve the engine and the cluster.
const SOON: Duration = Duration::from_secs(10);

pub(crate) const NEWEST: EngineKind = EngineKind::NEWEST;

/// Runs a scenario on hosts with an engine each.
pub(crate) fn on_engines(engines: &[EngineKind], scenario: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
    on_site(engines, |_, _| Ok(()), scenario)
}

/// Runs a scenario on hosts with an engine each. `prepare` runs for each host before the start of its engine.
pub(crate) fn on_site(
    engines: &[EngineKind],
    prepare: impl Fn(&mut Cluster, usize) -> Result<()>,
    scenario: impl FnOnce(&mut Cluster) -> Result<()>,
) -> Result<()> {
    let (hosts, engines_start) = (engines.len(), EnginesStart::ByHand);
    run_with(Options { hosts, engines: engines.to_vec(), engines_start, ..Options::default() }, |cluster| {
        (0..hosts).try_for_each(|host| prepare(cluster, host))?;
        cluster.start_engines()?;
        cluster.form()?;
        knows_the_engines(cluster)?;
        (0..hosts).try_for_each(|host| has_gateway_bridge(cluster, host))?;
        scenario(cluster)
    })
}

/// Waits until a host's daemon has created `docker_gwbridge`. An engine that stops during this creation can keep half
/// of the network, and then refuses the bridge's name for good (moby/moby#49291 has the same symptom).
fn has_gateway_bridge(cluster: &Cluster, host: usize) -> Result<()> {
    wait_for("the gateway bridge", SOON, || cluster.engine(host).get("/networks/docker_gwbridge").map(drop))
}

/// Waits until the cluster knows the engine of every host. Commands that wait for all engines wait for the known
/// engines only.
pub(crate) fn knows_the_engines(cluster: &Cluster) -> Result<()> {
    wait_for("the engines to be known", SOON, || {
        let answer = cluster.cli(0).run("node ls")?;
        let nodes = answer["nodes"].as_array().context("no nodes")?;
        let engine =
            |member: &serde_json::Value| member["node"]["engine"].as_str().is_some_and(|name| !name.is_empty());
        ensure!(nodes.iter().all(engine), "{answer}");
        Ok(())
    })
}

/// Waits until a host's engine lists a network with the driver `pontoon`.
pub(crate) fn appears(cluster: &Cluster, host: usize, network: &str) -> Result<()> {
    wait_for(&format!("network {network} to be in the engine of h{}", host + 1), SOON, || {
        let listed = cluster.engine(host).docker("network ls --format {{.Name}}/{{.Driver}}")?;
        ensure!(listed.lines().any(|line| line == format!("{network}/pontoon")), "{listed}");
        Ok(())
    })
}

/// Waits until a host is ready for the `up` of a network that another host's Compose has created. The host then has spare
/// addresses. Only Docker 28 and later gets a copy, and only if that Compose has given the network a hash.
pub(crate) fn arrives(cluster: &Cluster, host: usize, network: &str) -> Result<()> {
    let labels = wait_for(&format!("spare addresses of {network} on h{}", host + 1), SOON * 2, || {
        let spares = cluster.cli(host).run(&format!("lease ls --network {network} --state spare"))?;
        let mut views = spares["leases"].as_array().into_iter().flatten();
        ensure!(views.any(|view| view["node_name"] == format!("h{}", host + 1)), "{spares}");

        Ok(cluster.cli(host).run(&format!("network inspect {network}"))?["network"]["labels"].take())
    })?;

    let gets_copy = labels["com.docker.compose.config-hash"].is_string() && major_version(cluster, host)? >= 28;
    if gets_copy { appears(cluster, host, network) } else { Ok(()) }
}

/// Returns the first number of the version of a host's engine.
pub(crate) fn major_version(cluster: &Cluster, host: usize) -> Result<u32> {
    Ok(cluster.engine(host).version()?.split('.').next().unwrap_or_default().parse()?)
}

/// Returns the `ip addr` output for a container's interface, with single spaces.
fn interface(cluster: &Cluster, host: usize, container: &str, ifname: &str) -> Result<String> {
    let shown = cluster.engine(host).exec(container, &format!("ip addr show dev {ifname}"))?;
    Ok(shown.split_whitespace().collect::<Vec<_>>().join(" "))
}

/// Arguments of `docker` that create a network.
const CREATE: &str = "network create -d pontoon --ipam-driver pontoon";

/// Waits until a host's engine no longer lists a network.
fn disappears(cluster: &Cluster, host: usize, network: &str) -> Result<()> {
    wait_for(&format!("network {network} to be gone from the engine of h{}", host + 1), SOON, || {
        let listed = cluster.engine(host).docker("network ls --format {{.Name}}")?;
        ensure!(listed.lines().all(|line| line != network), "{listed}");
        Ok(())
    })
}

/// Starts a container on a network.
pub(crate) fn run_on(cluster: &Cluster, host: usize, network: &str, name: &str, more: &str) -> Result<()> {
    cluster.engine(host).docker(&format!("run -d --net {network} --name {name} {more} {IMAGE}")).map(drop)
}

/// Compose project whose service `web` uses an external network. The project runs on any host.
struct Compose {
    file: PathBuf,
}

impl Compose {
    /// Writes the Compose file.
    fn on(cluster: &Cluster, network: &str) -> Result<Self> {
        let file = cluster.file("compose.yaml");
        let services = format!("  web:\n    image: {IMAGE}\n    networks: [front]\n");
        let networks = format!("  front:\n    external: true\n    name: {network}\n");
        fs::write(&file, format!("services:\n{services}networks:\n{networks}"))?;
        Ok(Self { file })
    }

    /// Runs Compose against a host's engine and returns the messages.
    fn run(&self, cluster: &Cluster, host: usize, args: &[&str]) -> Result<String> {
        compose(cluster, host, ComposeVersion::Newest, &self.file, args)
    }
}

/// Runs Compose on the project `shop` against a host's engine and returns the messages.
pub(crate) fn compose(
    cluster: &Cluster,
    host: usize,
    version: ComposeVersion,
    file: &Path,
    args: &[&str],
) -> Result<String> {
    let mut command = version.command()?;
    command.env("DOCKER_HOST", format!("unix://{}", cluster.engine(host).socket().display()));
    command.arg("--file").arg(file).args(["--project-name", "shop"]).args(args);
    let output = command.output().context("cannot run Compose: run tests/setup.sh test")?;
    let messages = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.success(), "Compose {version:?} {args:?} on h{}: {messages}", host + 1);
    Ok(messages)
}

fn has(cluster: &Cluster, host: usize, container: &str, ifname: &str, words: &[&str]) -> Result<()> {
    let shown = interface(cluster, host, container, ifname)?;
    for words in words {
        ensure!(shown.contains(words), "{container}: no {words:?} in {shown}");
    }
    Ok(())
}

/// Waits until a ping from a container gets an answer.
pub(crate) fn reaches(cluster: &Cluster, host: usize, container: &str, to: impl Display) -> Result<()> {
    wait_for("an answer", SOON, || cluster.engine(host).exec(container, &format!("ping -c 1 -W 1 {to}"))).map(drop)
}

fn loses_nothing(cluster: &Cluster, host: usize, container: &str, to: IpAddr) -> Result<()> {
    let counted = cluster.engine(host).exec(container, &format!("ping -c 10 -i 0.05 -W 1 {to}"))?;
    ensure!(counted.contains("10 packets received, 0% packet loss"), "{container} to {to}: {counted}");
    Ok(())
}

/// Addresses that [`twelve_steps`] expects for the containers.
struct Expected {
    /// First three bytes of the overlay's addresses.
    overlay: [u8; 3],
    /// First two bytes of the gateway bridge's addresses, for each host.
    bridges: [[u8; 2]; 2],
}

const USUAL: Expected = Expected { overlay: [10, 0, 0], bridges: [[172, 18], [172, 18]] };

impl Expected {
    fn overlay(&self, n: u8) -> IpAddr {
        let [a, b, c] = self.overlay;
        IpAddr::from([a, b, c, n])
    }

    /// Returns the expected `ip addr` output for the interface on the overlay.
    fn eth0(&self, n: u8) -> [String; 2] {
        let [a, b, c] = self.overlay;
        let address = format!("inet {a}.{b}.{c}.{n}/24 brd {a}.{b}.{c}.255 scope global eth0");
        [address, format!("link/ether 02:42:{a:02x}:{b:02x}:{c:02x}:{n:02x} brd ff:ff:ff:ff:ff:ff")]
    }

    /// Returns the expected `ip addr` output for the interface on the gateway bridge.
    fn eth1(&self, cluster: &Cluster, host: usize) -> Result<[String; 2]> {
        let [a, b] = self.bridges[host];
        let engine = cluster.engine(host);
        let inspect = "network inspect --format {{range.Containers}}{{.MacAddress}}{{end}} docker_gwbridge";
        let (mac, of_address) = (engine.docker(inspect)?, format!("02:42:{a:02x}:{b:02x}:00:02"));
        // Engines before version 28 derive the MAC address from the IP address. Newer engines choose a random MAC
        // address.
        let major = major_version(cluster, host)?;
        ensure!(major >= 28 || mac == of_address, "Docker {major}: {mac} is not {of_address}");
        let address = format!("inet {a}.{b}.0.2/16 brd {a}.{b}.255.255 scope global eth1");
        Ok([address, format!("link/ether {mac} brd ff:ff:ff:ff:ff:ff")])
    }
}

/// Creates a network, starts a container on each of two hosts, and checks the interfaces, `network inspect` and the
/// connections.
fn twelve_steps(cluster: &mut Cluster, expected: &Expected) -> Result<()> {
    let (first, second) = (cluster.engine(0), cluster.engine(1));
    println!("engines {} and {}", first.version()?, second.version()?);
    let nodes = cluster.cli(1).run("node ls")?["nodes"].to_string();
    ensure!(nodes.matches("\"ready\"").count() == 2, "not two nodes that are ready: {nodes}");
    first.docker(&format!("{CREATE} my-overlay"))?;
    appears(cluster, 0, "my-overlay")?;
    appears(cluster, 1, "my-overlay")?;

    first.docker(&format!("run -d -it --net my-overlay --name centos1 {IMAGE}"))?;
    second.docker(&format!("run -d -it --net my-overlay --name centos2 {IMAGE}"))?;
    for (host, container, n) in [(0, "centos1", 2), (1, "centos2", 3)] {
        has(cluster, host, container, "eth0", &expected.eth0(n).each_ref().map(String::as_str))?;
        has(cluster, host, container, "eth1", &expected.eth1(cluster, host)?.each_ref().map(String::as_str))?;
        is_not_cluttered(cluster, host)?;
    }
    is_shown(cluster, expected)?;

    let hosts: Vec<IpAddr> = cluster.hosts().iter().map(|host| host.address.into()).collect();
    for (host, container, other) in [(0, "centos1", 3), (1, "centos2", 2)] {
        reaches(cluster, host, container, OUTSIDE)?;
        for to in [hosts[0], hosts[1], ROUTER.into(), OUTSIDE.into(), expected.overlay(other)] {
            loses_nothing(cluster, host, container, to)?;
        }
        let log = fs::read_to_string(cluster.engine(host).log())?;
        // Docker 29 finds no signature in the lab's image.
        let is_error = |line: &&str| line.contains("level=error") && !line.contains("validate image signature");
        let errors: Vec<&str> = log.lines().filter(is_error).collect();
        ensure!(errors.is_empty(), "the engine of h{} logged {errors:#?}", host + 1);
    }
    Ok(())
}

/// Checks that the host has the same interfaces as with Docker alone.
fn is_not_cluttered(cluster: &Cluster, host: usize) -> Result<()> {
    let own = cluster.hosts()[host].netns.run("ip", &["-o", "addr"])?;
    let own: Vec<&str> = own.lines().filter_map(|line| line.split_whitespace().nth(1)).collect();
    let known = ["lo", "ens33", "docker0", "docker_gwbridge", "occupied"];
    ensure!(own.iter().all(|name| known.contains(name) || name.starts_with("veth")), "h{}: {own:?}", host + 1);
    let ports = cluster.hosts()[host].netns.run("ip", &["-o", "link", "show", "master", "docker_gwbridge"])?;
    ensure!(ports.lines().count() == 1, "not one veth on docker_gwbridge: {ports}");
    Ok(())
}

/// Checks the output of `network inspect`, from Docker and from Pontoon.
fn is_shown(cluster: &Cluster, expected: &Expected) -> Result<()> {
    let [a, b, c] = expected.overlay;
    let inspected = cluster.engine(0).docker("network inspect my-overlay")?;
    let mac = |n: u8| format!("02:42:{a:02x}:{b:02x}:{c:02x}:{n:02x}");
    let subnet = format!("{a}.{b}.{c}.0/24");
    for words in
        [&*subnet, &expected.overlay(1).to_string(), "centos1", &format!("{}/24", expected.overlay(2)), &mac(2)]
    {
        ensure!(inspected.contains(words), "no {words} in {inspected}");
    }
    let both = [(2, "centos1", "h1", "192.168.140.200"), (3, "centos2", "h2", "192.168.140.201")];
    wait_for("both containers to be listed", SOON, || {
        let answer = cluster.cli(1).run("network inspect my-overlay")?.to_string();
        for (n, name, node, vtep) in both {
            for words in [name, node, vtep, &expected.overlay(n).to_string(), &mac(n)] {
                ensure!(answer.contains(words), "no {words} in {answer}");
            }
        }
        Ok(())
    })?;
    for host in [0, 1] {
        let bridge = cluster.engine(host).docker("network inspect docker_gwbridge")?;
        let [a, b] = expected.bridges[host];
        for words in [&format!("{a}.{b}.0.0/16"), &format!("{a}.{b}.0.1"), "gateway_", &format!("{a}.{b}.0.2/16")] {
            ensure!(bridge.contains(words), "no {words} in {bridge}");
        }
    }
    Ok(())
}

#[test]
fn two_hosts_one_with_a_newer_engine() -> Result<()> {
    on_engines(&[EngineKind::Debian, EngineKind::Suite("trixie")], |cluster| twelve_steps(cluster, &USUAL))
}

#[test]
fn two_hosts_with_the_oldest_engine_before_release() -> Result<()> {
    on_engines(&[EngineKind::Debian, EngineKind::Debian], |cluster| twelve_steps(cluster, &USUAL))
}

/// Runs [`twelve_steps`] with one unusual host.
fn on_an_unusual_host(environment: Environment, expected: &Expected) -> Result<()> {
    let engines = vec![NEWEST; 2];
    let options =
        Options { hosts: 2, engines, engines_start: EnginesStart::ByHand, underlay6: false, ..environment.options() };
    run_with(options, |cluster| {
        environment.prepare_hosts(cluster)?;
        cluster.form()?;
        environment.wait_reported(cluster)?;
        cluster.start_engines()?;
        twelve_steps(cluster, expected)
    })
}

#[test]
fn two_hosts_with_the_gateways_subnet_in_use_on_one() -> Result<()> {
    on_an_unusual_host(Environment::OccupiedGateway, &Expected { bridges: [[172, 19], [172, 18]], ..USUAL })
}

#[test]
fn two_hosts_with_the_pool_routed_elsewhere_on_one() -> Result<()> {
    on_an_unusual_host(Environment::RoutedPool, &Expected { overlay: [100, 64, 0], ..USUAL })
}

#[test]
fn two_hosts_with_the_newest_engine() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| twelve_steps(cluster, &USUAL))
}

//! Blocks: the addresses that a host keeps for its next containers.

use std::fs;
use std::net::UdpSocket;

use super::restarts::{TWO, address, placed, two_containers};
use super::*;
use crate::services::{mentions, shows};
use crate::watch::Watcher;
use crate::why::faults::doctor_finds;

/// Number of unused addresses that each of two hosts has in a /24.
pub(crate) const FULL_BLOCK: usize = 56;

/// Waits until a host has this number of unused addresses, and returns them.
pub(crate) fn spares(cluster: &Cluster, host: usize, count: usize) -> Result<Vec<IpAddr>> {
    wait_for(&format!("{count} spares"), SOON, || {
        let answer = cluster.cli(host).run("lease ls --state spare")?;
        let own = answer["leases"].as_array().into_iter().flatten();
        let own = own.filter(|view| view["node_name"] == format!("h{}", host + 1));
        let own = own.map(|view| Ok(view["lease"]["address"].as_str().context("no address")?.parse()?));
        let own = own.collect::<Result<Vec<IpAddr>>>()?;
        ensure!(own.len() == count, "{answer}");
        Ok(own)
    })
}

#[test]
fn a_container_gets_an_address_of_a_block_on_request() -> Result<()> {
    on_engines(&TWO, |cluster| {
        // An engine allows `--ip` only on a network with `--subnet`.
        cluster.cli(0).run("network create app --subnet 10.0.0.0/24 --wait")?;
        let own = spares(cluster, 0, FULL_BLOCK)?;
        let other = spares(cluster, 1, FULL_BLOCK)?;

        for (name, wanted) in [("own", own[1]), ("other", other[1])] {
            run_on(cluster, 0, "app", name, &format!("--ip {wanted}"))?;
            ensure!(address(cluster, 0, name)? == wanted);
        }
        cluster.cli(0).run(&format!("service create web --network app --ip {}", other[2]))?;

        cluster.daemon(1).kill9()?;
        let line = format!("run --rm --net app --ip {} {IMAGE}", other[3]);
        cluster.engine(0).refuses(&line, &["h2 keeps it for its next container"]).map(drop)
    })
}

#[test]
fn a_connection_to_a_stopped_container_fails_as_on_a_bridge() -> Result<()> {
    on_engines(&TWO, |cluster| {
        let [_, stopped] = two_containers(cluster, "")?;
        cluster.engine(1).docker("stop -t 0 c2")?;
        wait_for("the end of the neighbour", SOON, || {
            let entries = cluster.overlay(0).run("ip", &["neigh", "show"])?;
            ensure!(!entries.contains(&format!("{stopped} ")), "{entries}");
            Ok(())
        })?;

        cluster.engine(0).refuses(&format!("exec c1 nc -w 20 {stopped} 80"), &["No route to host"]).map(drop)
    })
}

/// The first host's daemon misses the change. Its kernel and its container keep the MAC of the address's last holder.
#[test]
fn a_reused_address_gets_no_traffic_of_its_last_holder() -> Result<()> {
    on_engines(&TWO, |cluster| {
        cluster.cli(0).run("network create app --subnet 10.0.0.0/29 --ipv6 --subnet fd00:7::/125 --wait")?;
        run_on(cluster, 0, "app", "client", "")?;
        run_on(cluster, 1, "app", "old", "")?;
        placed(cluster, 2)?;
        let reused: [IpAddr; 2] = ["10.0.0.3".parse()?, "fd00:7::3".parse()?];
        let client = cluster.engine(0).netns("client")?;

        // Only an announcement can correct the client's neighbours in time.
        for family in ["ipv4", "ipv6"] {
            crate::services::sysctl(&client, &format!("net.{family}.neigh.eth0.base_reachable_time_ms=3600000"))?;
        }
        reused.iter().try_for_each(|address| reaches(cluster, 0, "client", address))?;

        cluster.daemon(0).kill9()?;
        cluster.engine(1).docker("rm -f old")?;
        let new = take_addresses(cluster, "10.0.0.3/")?;
        let server = cluster.engine(1).netns(&new)?.enter(|| Ok(UdpSocket::bind("0.0.0.0:53")?))?;
        server.set_read_timeout(Some(SOON))?;
        let send = |text: &[u8]| client.enter(|| Ok(UdpSocket::bind("0.0.0.0:0")?.send_to(text, (reused[0], 53))?));
        send(b"old")?;

        cluster.daemon(0).up()?;
        reaches(cluster, 0, "client", reused[0])?;
        send(b"new")?;
        let mut first = [0; 3];
        server.recv(&mut first)?;
        ensure!(first == *b"new", "a datagram for the old container has reached the new one");

        cluster.daemon(0).kill9()?;
        cluster.engine(1).docker(&format!("rm -f {new}"))?;
        take_addresses(cluster, "fd00:7::3/")?;
        cluster.daemon(0).up()?;
        reaches(cluster, 0, "client", reused[1])
    })
}

/// Starts containers on the second host until one gets an address. Returns its name.
fn take_addresses(cluster: &Cluster, address: &str) -> Result<String> {
    for _ in 0..8 {
        let id = cluster.engine(1).docker(&format!("run -d --net app {IMAGE}"))?.trim().to_owned();
        if interface(cluster, 1, &id, "eth0")?.contains(address) {
            return Ok(id);
        }
        cluster.engine(1).docker(&format!("rm -f {id}"))?;
    }
    anyhow::bail!("no container has got {address}")
}

#[test]
fn a_host_that_has_lost_its_table_keeps_its_containers_and_takes_no_address_alone() -> Result<()> {
    on_engines(&TWO, |cluster| {
        let [first, _] = two_containers(cluster, "")?;
        cluster.wait_same_state()?;
        cluster.daemon(1).term()?;
        cluster.daemon(0).kill9()?;
        fs::remove_dir_all(cluster.daemon(1).data_dir().join("table"))?;
        cluster.daemon(1).up()?;

        cluster.engine(1).refuses(&format!("run --rm --net app {IMAGE} true"), &["no answer from h1"])?;
        shows(cluster, 1, "status", |status| mentions(&status["warnings"], &["table of containers"]))?;

        cluster.daemon(0).up()?;
        shows(cluster, 1, "status", |status| !mentions(&status["warnings"], &["table of containers"]))?;
        cluster.daemon(0).kill9()?;
        run_on(cluster, 1, "app", "new", "")?;
        loses_nothing(cluster, 1, "c2", first)?;

        a_container_that_only_the_lost_table_had_gets_its_network_back(cluster, first)?;
        a_container_that_starts_without_its_network_fails_the_status(cluster, first)?;
        the_addresses_of_a_silent_host_are_given_out_last(cluster)
    })
}

/// The container `new` has started without a majority.
fn a_container_that_only_the_lost_table_had_gets_its_network_back(cluster: &mut Cluster, peer: IpAddr) -> Result<()> {
    let before = cluster.engine(1).exec("new", "hostname -i")?;
    cluster.daemon(1).term()?;
    fs::remove_dir_all(cluster.daemon(1).data_dir().join("table"))?;
    cluster.daemon(1).up()?;
    shows(cluster, 1, "status", |status| mentions(&status["warnings"], &["new runs without its network app"]))?;

    cluster.daemon(0).up()?;
    // The repair can need two attempts, because the address must first return from a block.
    wait_for("the repair", SOON * 3, || {
        let warnings = cluster.status(1)?["warnings"].take();
        ensure!(!mentions(&warnings, &["without its network"]), "{warnings}");
        Ok(())
    })?;
    reaches(cluster, 1, "new", peer)?;
    reaches(cluster, 0, "c1", "new")?;
    has(cluster, 1, "new", "eth0", &[&format!("{before}/")])
}

/// Docker 29 leaves a container in this state after a failed start.
fn a_container_that_starts_without_its_network_fails_the_status(cluster: &Cluster, peer: IpAddr) -> Result<()> {
    let engine = cluster.engine(1);
    for cure in ["network connect app new", "stop new; network connect none new; start new"] {
        engine.docker("stop new")?;
        shows(cluster, 1, "ps", |answer| !answer.to_string().contains("\"new\""))?;
        engine.docker("network disconnect app new")?;
        engine.docker("start new")?;
        shows(cluster, 1, "status", |status| {
            status["verdict"]["level"] == "failure"
                && status["verdict"]["summary"] == "container new runs without its network app"
        })?;

        cure.split("; ").try_for_each(|line| engine.docker(line).map(drop))?;
        shows(cluster, 1, "status", |status| !mentions(&status["warnings"], &["without its network"]))?;
        if !cure.contains("none") {
            reaches(cluster, 1, "new", peer)?;
        }
    }
    Ok(())
}

fn the_addresses_of_a_silent_host_are_given_out_last(cluster: &mut Cluster) -> Result<()> {
    cluster.engine(1).docker("rm -f new c2")?;
    shows(cluster, 0, "node inspect h2", |answer| answer["endpoints"] == serde_json::json!([]))?;
    cluster.cut(1)?;
    run_on(cluster, 1, "app", "unknown", "")?;
    let unknown = cluster.engine(1).exec("unknown", "hostname -i")?;

    shows(cluster, 0, "node inspect h2 --stale", |answer| answer["node"]["node"]["state"] == "down")?;
    let removed = cluster.cli(0).run("node rm h2")?;
    ensure!(mentions(&removed["warnings"], &["h2 does not answer", "addresses last"]), "{removed}");

    let lease = cluster.cli(0).run(&format!("lease inspect {unknown}"))?;
    ensure!(lease.to_string().contains("\"cooling\""), "{lease}");
    Ok(())
}

#[test]
fn a_removed_network_goes_with_the_stopped_container_that_has_kept_it() -> Result<()> {
    on_engines(&[NEWEST], |cluster| {
        cluster.engine(0).docker(&format!("{CREATE} app"))?;
        run_on(cluster, 0, "app", "c1", "")?;
        placed(cluster, 1)?;
        cluster.engine(0).docker("stop -t 0 c1")?;
        cluster.engine(0).docker("network rm app")?;
        appears(cluster, 0, "app")?;

        // Docker can remove this network, so it is not the network that a script of `pontoon` asks for.
        let error = cluster.cli(0).refused("network create app --if-missing")?.text();
        ensure!(error.contains("its creator is Docker"), "{error}");

        cluster.engine(0).docker("rm c1")?;
        disappears(cluster, 0, "app")?;
        shows(cluster, 0, "network ls", |answer| !mentions(&answer["networks"], &["app"]))
    })
}

#[test]
fn a_removed_network_goes_with_a_container_that_has_never_run() -> Result<()> {
    on_engines(&[NEWEST], |cluster| {
        cluster.engine(0).docker(&format!("{CREATE} app"))?;
        let copies = Watcher::start(cluster, 0, "--kind engine-network")?;
        copies.until("index")?;
        cluster.engine(0).docker(&format!("create --net app --name c1 {IMAGE}"))?;
        copies.until("\"c1\"")?;

        cluster.engine(0).docker("network rm app")?;
        appears(cluster, 0, "app")?;
        copies.until("\"c1\"")?;

        cluster.engine(0).docker("rm c1")?;
        disappears(cluster, 0, "app")?;
        shows(cluster, 0, "network ls", |answer| !mentions(&answer["networks"], &["app"]))
    })
}

fn a_removed_plugin_socket_returns(cluster: &Cluster) -> Result<()> {
    // A file in place of the folder keeps the daemon from the path.
    let folder = cluster.engine(0).namespaces().path("/run/docker/plugins");
    fs::remove_dir_all(&folder)?;
    fs::write(&folder, "")?;
    let verdict = &cluster.status(0)?["verdict"];
    ensure!(verdict["level"] == "failure" && verdict.to_string().contains("pontoon.sock was removed"), "{verdict}");

    fs::remove_file(&folder)?;
    shows(cluster, 0, "status", |status| status["verdict"]["level"] != "failure")?;
    cluster.engine(0).docker(&format!("run --rm --net app {IMAGE} true")).map(drop)
}

fn a_hung_engine_is_not_called_stopped(cluster: &Cluster) -> Result<()> {
    cluster.engine(0).pause()?;
    let named = doctor_finds(cluster, 0, &["Docker does not answer", "systemctl restart docker"]);
    cluster.engine(0).resume()?;
    named
}

/// Other orphans wait for 20 s.
#[test]
fn the_address_of_a_container_that_has_gone_without_a_daemon_is_free_at_once() -> Result<()> {
    on_engines(&[NEWEST], |cluster| {
        cluster.cli(0).run("network create app --subnet 10.7.0.0/24 --wait")?;
        run_on(cluster, 0, "app", "c1", "--ip 10.7.0.9")?;
        placed(cluster, 1)?;

        a_removed_plugin_socket_returns(cluster)?;
        a_hung_engine_is_not_called_stopped(cluster)?;

        cluster.daemon(0).kill9()?;
        cluster.engine(0).docker("rm --force c1")?;
        cluster.daemon(0).up()?;
        wait_for("the address", Duration::from_secs(15), || {
            let _ = cluster.engine(0).docker("rm c2");
            run_on(cluster, 0, "app", "c2", "--ip 10.7.0.9").map(drop)
        })
    })
}

/// The ids of these endpoints are random.
#[test]
fn lists_of_containers_begin_with_the_oldest() -> Result<()> {
    on_engines(&TWO[..1], |cluster| {
        let names = ["w4", "w1", "w5", "w3", "w2"];
        cluster.cli(0).run("network create app --wait")?;
        for name in names {
            run_on(cluster, 0, "app", name, "--label pontoon.service=web")?;
        }

        for (command, list, field) in [
            ("network inspect app", "/endpoints", "/endpoint/name"),
            ("node inspect h1", "/endpoints", "/endpoint/name"),
            ("service inspect web", "/service/backends", "/name"),
        ] {
            wait_for(command, SOON, || {
                let answer = cluster.cli(0).run(command)?;
                let listed = answer.pointer(list).and_then(|list| list.as_array()).context("no list")?;
                ensure!(listed.iter().filter_map(|item| item.pointer(field)?.as_str()).eq(names), "{answer}");
                Ok(())
            })?;
        }
        Ok(())
    })
}

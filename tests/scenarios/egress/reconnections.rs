//! A running container that loses its network or its gateway port, and gets it back. The container stays confined, and
//! its programs keep the addresses of their names.

use std::fs;
use std::net::{IpAddr, UdpSocket};
use std::path::PathBuf;
use std::sync::mpsc::{self, TryRecvError};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hickory_proto::rr::RecordType;
use pontoon_tests::lab::dns::{DnsClient, Resolver};
use pontoon_tests::lab::far_side::public;
use pontoon_tests::lab::{Cluster, Docker, EngineKind, FarSide, Netns, Software};
use pontoon_tests::{elapse, wait_for};
use serde_json::json;

use super::closed::{FORBIDDEN, FORBIDDEN6, RULES, has_no_gap, is_confined};
use super::names::serve_on_loopback;
use super::{ENFORCE, SOON, create_network, is_refused, start, tcp, with_far_side};
use crate::runtimes::on_hosts;
use crate::services::{items, shows};

const RULE: &str = "pay.example.com:443";
const PAY: IpAddr = public(10, false);
const REFUSED_NAME: &str = "secret.example.com";
/// Time after which a query of a series counts as unanswered.
const SILENCE: Duration = Duration::from_millis(20);
/// Longer than the 4 s for which a port stays closed after any disconnect.
const LONG_GAP: Duration = Duration::from_secs(5);

/// Checks that an address stays open through each of some series of commands, and closes at a restart.
fn keeps_addresses(far: &FarSide, engine: &Docker, series: &[&[&str]]) -> Result<()> {
    let api = start(engine, "api", "--net shop --stop-timeout 0", RULE)?;
    engine.exec("api", "nslookup -type=a pay.example.com")?;

    for commands in series {
        commands.iter().try_for_each(|command| engine.docker(command).map(drop))?;
        wait_for("the received address", SOON, || tcp(&api, PAY, 443))?;
    }

    engine.docker("stop api")?;
    engine.docker("start api")?;
    is_refused(far, &engine.netns("api")?, PAY, 443)
}

const RECONNECT: &[&str] = &["network disconnect shop api", "network connect shop api"];

#[test]
fn podmans_reload_keeps_the_received_addresses_before_release() -> Result<()> {
    on_hosts(0, &[Software::PODMAN], |cluster| {
        let far = FarSide::start(cluster)?;
        create_network(cluster, "shop", ENFORCE)?;
        keeps_addresses(&far, cluster.podman(0), &[&["network reload api"], &["network reload --all"], RECONNECT])
    })
}

#[test]
fn dockers_reconnection_keeps_the_received_addresses() -> Result<()> {
    with_far_side(&[EngineKind::NEWEST], |cluster, far| {
        create_network(cluster, "shop", ENFORCE)?;
        keeps_addresses(far, cluster.engine(0), &[RECONNECT])
    })
}

/// Checks that no forbidden packet and no forbidden query leaves a container during an action.
fn stays_closed(far: &FarSide, server: &Resolver, netns: &Netns, action: impl FnOnce() -> Result<()>) -> Result<()> {
    let client = DnsClient::in_netns(netns.clone(), SILENCE)?;

    thread::scope(|scope| {
        let (_running, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            while ended.try_recv() == Err(TryRecvError::Empty) {
                // Only the server judges this query.
                let _ = client.query(REFUSED_NAME, RecordType::A);
                elapse(SILENCE);
            }
        });
        has_no_gap(far, netns, action)
    })?;

    let leaks = server.queries().iter().filter(|name| *name == REFUSED_NAME).count();
    ensure!(leaks == 0, "{leaks} queries have left");
    Ok(())
}

/// The open network keeps the container's way out while the daemon has taken the container off the enforced network.
#[test]
fn a_container_with_a_further_network_stays_closed_in_a_merge() -> Result<()> {
    with_far_side(&[EngineKind::NEWEST; 2], |cluster, far| {
        create_network(cluster, "open", "--ipv6")?;
        let server = serve_on_loopback(cluster, 1)?;

        cluster.drop_between(&[(0, 1), (1, 0)])?;
        for host in [0, 1] {
            cluster.engine(host).docker(&format!("network create -d pontoon --ipam-driver pontoon {ENFORCE} shop"))?;
        }
        let api = start(cluster.engine(1), "api", "--net shop --net open", RULES)?;

        stays_closed(far, &server, &api, || {
            cluster.drop_between(&[])?;
            wait_for("the reconnection", SOON, || {
                let answer = cluster.cli(1).run("events -f event=reconnect")?;
                items(&answer["events"]).next().map(drop).context("no event")
            })?;
            wait_for("the rules", SOON, || is_confined(far, &api))
        })
    })
}

/// Leaves a container as a reconnection does that has failed, as for want of a majority.
fn detach_for_a_move(cluster: &mut Cluster, container: &str) -> Result<PathBuf> {
    let id = cluster.engine(0).docker(&format!("inspect -f {{{{.Id}}}} {container}"))?;
    let file = cluster.daemon(0).data_dir().join("move-999.json");
    fs::write(&file, json!({ id: { "name": container, "network": "missing" } }).to_string())?;

    cluster.engine(0).docker(&format!("network disconnect shop {container}"))?;
    Ok(file)
}

#[test]
fn a_postponed_reconnection_keeps_its_container_closed_across_a_restart_before_release() -> Result<()> {
    with_far_side(&[EngineKind::NEWEST], |cluster, far| {
        create_network(cluster, "open", "--ipv6")?;
        create_network(cluster, "shop", ENFORCE)?;
        let server = serve_on_loopback(cluster, 0)?;
        let api = start(cluster.engine(0), "api", "--net shop --net open", RULES)?;

        let mut file = None;
        stays_closed(far, &server, &api, || {
            file = Some(detach_for_a_move(cluster, "api")?);
            elapse(LONG_GAP);

            cluster.daemon(0).kill9()?;
            cluster.daemon(0).up()?;
            shows(cluster, 0, "status", |status| status["data_plane"]["first_pass_done"] == true)?;
            elapse(LONG_GAP);
            Ok(())
        })?;

        // Without the file, this is a user's own disconnect, which opens the container.
        fs::remove_file(file.context("no file")?)?;
        for address in [FORBIDDEN, FORBIDDEN6] {
            wait_for("the open network", SOON, || tcp(&api, address, 443))?;
        }
        let client = DnsClient::in_netns(api, SOON / 10)?;
        wait_for("outside names", SOON, || client.addresses(REFUSED_NAME)?.pop().context("no address")).map(drop)
    })
}

/// Returns a container's address on its way out.
fn gateway_side(netns: &Netns) -> Result<IpAddr> {
    let routes: serde_json::Value = serde_json::from_str(&netns.run("ip", &["-json", "route", "get", "192.0.2.1"])?)?;
    Ok(routes[0]["prefsrc"].as_str().with_context(|| format!("no source in {routes}"))?.parse()?)
}

/// Without `br_netfilter`, no rule of Docker separates the neighbours on its gateway bridge.
#[test]
fn a_held_port_reaches_no_neighbour() -> Result<()> {
    with_far_side(&[EngineKind::NEWEST], |cluster, far| {
        create_network(cluster, "shop", ENFORCE)?;
        create_network(cluster, "open", "")?;
        let api = start(cluster.engine(0), "api", "--net shop", RULES)?;
        let neighbour = start(cluster.engine(0), "neighbour", "--net open", "")?;
        let control = start(cluster.engine(0), "control", "--net open", "")?;

        // Docker takes the gateway port for a bridge, and makes a new one that no daemon can bind.
        cluster.engine(0).docker("network create plain")?;
        cluster.engine(0).docker("network connect plain api")?;
        let host = cluster.hosts()[0].netns.clone();
        wait_for("the hold", SOON, || {
            let rules = host.run("nft", &["list", "ruleset"])?;
            let held = rules.split("set held {").nth(1).and_then(|rest| rest.split('}').next());
            ensure!(held.is_some_and(|held| held.contains("docker_gwbridge")), "{held:?}");
            Ok(())
        })?;
        // The daemon is between two passes when the command ends.
        cluster.cli(0).run("policy mode shop enforce --egress")?;
        cluster.daemon(0).kill9()?;
        cluster.engine(0).docker("network disconnect plain api")?;
        host.run("sh", &["-c", "echo 0 | tee /proc/sys/net/bridge/bridge-nf-call-iptables || true"])?;

        let receiver = neighbour.enter(|| Ok(UdpSocket::bind("0.0.0.0:7000")?))?;
        receiver.set_read_timeout(Some(SOON))?;
        for (sender, text) in [(&api, "held"), (&control, "open")] {
            // A broadcast needs no answer to ARP.
            let source = gateway_side(sender)?;
            let socket = sender.enter(|| Ok(UdpSocket::bind((source, 0))?))?;
            socket.set_broadcast(true)?;
            socket.send_to(text.as_bytes(), "255.255.255.255:7000")?;
        }

        let mut first = [0; 4];
        receiver.recv(&mut first)?;
        ensure!(first == *b"open", "the neighbour has got a datagram of the held port");

        cluster.daemon(0).up()?;
        wait_for("the binding", SOON, || is_confined(far, &api))
    })
}

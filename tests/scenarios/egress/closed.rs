//! The filter fails closed: under running containers, without a daemon, and for containers that change their interfaces.

use std::fs::{self, Permissions};
use std::net::{IpAddr, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::far_side::{public, serve};
use pontoon_tests::lab::{Cluster, Docker, EngineKind, FarSide, IMAGE, Netns, Options, Software, run_with};
use pontoon_tests::refusal::fails_with;
use pontoon_tests::wait_for;

use super::{ENFORCE, SOON, create_network, echoes, is_refused, start, tcp, udp, with_far_side};
use crate::runtimes::on_hosts;

pub(super) const ALLOWED: IpAddr = public(1, false);
const ALLOWED6: IpAddr = public(1, true);
/// The rules for [`ALLOWED`] and [`ALLOWED6`].
pub(super) const RULES: &str = "198.51.100.1:443,443/udp;[2001:db8:100::1]:443";
pub(super) const FORBIDDEN: IpAddr = public(2, false);
pub(super) const FORBIDDEN6: IpAddr = public(2, true);
/// Address of pay.example.com.
const PAY: IpAddr = public(10, false);
/// Interval of the datagrams that search for a gap.
const SEND_INTERVAL: Duration = Duration::from_micros(500);

pub(super) fn is_confined(far: &FarSide, netns: &Netns) -> Result<()> {
    tcp(netns, ALLOWED, 443).context("the allowed call")?;
    is_refused(far, netns, FORBIDDEN, 443)
}

/// Checks that none of the forbidden datagrams arrives that a container sends during an action.
pub(super) fn has_no_gap(far: &FarSide, netns: &Netns, action: impl FnOnce() -> Result<()>) -> Result<()> {
    let (v4, v6) = netns.enter(|| Ok((UdpSocket::bind("0.0.0.0:0")?, UdpSocket::bind("[::]:0")?)))?;
    far.take_arrivals()?;

    thread::scope(|scope| {
        let (_running, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(SEND_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                // The container has no route at times.
                let _ = (v4.send_to(b"?", (FORBIDDEN, 80)), v6.send_to(b"?", (FORBIDDEN6, 80)));
            }
        });
        action()
    })?;

    let leaked = far.arrivals()?.into_iter().find(|packet| [FORBIDDEN, FORBIDDEN6].contains(&packet.to.ip()));
    ensure!(leaked.is_none(), "a forbidden packet has arrived: {leaked:?}");
    Ok(())
}

/// Waits until the problems in the status have some words, or lack them.
pub(super) fn status_has(cluster: &Cluster, words: &str, is_expected: bool) -> Result<()> {
    wait_for(&format!("{words:?} in the status: {is_expected}"), SOON, || {
        let output = cluster.cli(0).command("status")?.output()?;
        let problems = serde_json::from_slice::<serde_json::Value>(&output.stdout)?["problems"].to_string();
        ensure!(problems.contains(words) == is_expected, "{problems}");
        Ok(())
    })
}

/// Restarts the daemon with an nft that cannot load the egress rules. Returns the file whose removal mends nft.
pub(super) fn start_with_broken_nft(cluster: &mut Cluster) -> Result<PathBuf> {
    let nft = cluster.file("nft");
    fs::write(&nft, "#!/bin/sh\nPATH=${PATH#*:}\nsed 's/@enforced/@unknown/' | nft \"$@\"\n")?;
    fs::set_permissions(&nft, Permissions::from_mode(0o755))?;
    let path = format!("PATH={}:{}", cluster.dir().display(), std::env::var("PATH")?);
    cluster.daemon(0).term()?;
    cluster.daemon(0).start_through(&["env", &path]);
    cluster.daemon(0).up()?;
    Ok(nft)
}

pub(super) fn has_no_filter(cluster: &Cluster) -> Result<()> {
    let tables = cluster.hosts()[0].netns.run("nft", &["list", "tables"])?;
    ensure!(!tables.contains("egress"), "{tables}");
    Ok(())
}

/// Returns the word behind another word in a container's route to the outside.
fn in_route(netns: &Netns, word: &str) -> Result<String> {
    let route = netns.run("ip", &["route", "get", &ALLOWED.to_string()])?;
    Ok(route.split_whitespace().skip_while(|other| *other != word).nth(1).context("no route")?.to_owned())
}

#[test]
fn the_filter_follows_the_mode_and_outlasts_its_daemon() -> Result<()> {
    with_far_side(&[EngineKind::NEWEST], |cluster, far| {
        create_network(cluster, "shop", "")?;
        let api = start(cluster.engine(0), "api", "--net shop", RULES)?;
        let allowed = tcp(&api, ALLOWED, 443)?;
        has_no_filter(cluster)?;

        cluster.cli(0).run("policy mode shop audit --egress")?;
        tcp(&api, FORBIDDEN, 443)?;
        wait_for("the name in the audit", SOON, || {
            cluster.engine(0).exec("api", "wget -qO- pay.example.com")?;
            ensure!(cluster.cli(0).run("policy drops shop")?.to_string().contains("pay.example.com"));
            Ok(())
        })?;

        // The container asks for the name no more.
        let rule = cluster.cli(0).run("policy allow shop --from api --out pay.example.com --port 443")?;
        cluster.cli(0).run("policy mode shop enforce --egress")?;
        is_confined(far, &api)?;
        let named = tcp(&api, PAY, 443)?;

        has_no_gap(far, &api, || {
            cluster.daemon(0).kill9()?;
            echoes(&named)?;
            cluster.daemon(0).up()?;
            cluster.daemon(0).term()?;
            is_confined(far, &api)?;
            cluster.daemon(0).up()?;
            wait_for("the new daemon", SOON, || cluster.cli(0).run("policy mode shop enforce --egress")).map(drop)
        })?;
        echoes(&allowed).and(echoes(&named))?;

        let id = rule["policy"]["egress_rules"][0]["rule"]["id"].to_string();
        cluster.cli(0).run(&format!("policy rm shop {}", id.trim_matches('"')))?;
        is_refused(far, &api, PAY, 443)?;

        cluster.cli(0).run("policy mode shop off --egress")?;
        tcp(&api, FORBIDDEN, 443)?;
        wait_for("the end of the tables", SOON, || has_no_filter(cluster))
    })
}

#[test]
fn other_addresses_and_routes_open_nothing_before_release() -> Result<()> {
    with_far_side(&[EngineKind::NEWEST], |cluster, far| {
        create_network(cluster, "shop", "")?;
        create_network(cluster, "open", "")?;
        let admin = start(cluster.engine(0), "admin", "--net shop --cap-add NET_ADMIN", RULES)?;
        let neighbour = start(cluster.engine(0), "neighbour", "--net open", "")?;

        let own = in_route(&admin, "src")?;
        let gateway = in_route(&admin, "via")?;
        let device = in_route(&admin, "dev")?;
        let send_from = |address: &str| {
            admin.ip(&format!("address replace {address}/32 dev {device}"))?;
            admin.ip(&format!("route replace default via {gateway} dev {device} onlink src {address}"))
        };

        // The interface already has a false address when the mode changes.
        let unused = format!("{gateway}9");
        admin.ip(&format!("address flush dev {device}"))?;
        send_from(&unused)?;
        udp(&admin, FORBIDDEN, 80)?;
        cluster.cli(0).run("policy mode shop enforce --egress")?;

        has_no_gap(far, &admin, || {
            for address in [unused, in_route(&neighbour, "src")?] {
                send_from(&address)?;
                ensure!(udp(&admin, ALLOWED, 443).is_err() && !far.was_reached(ALLOWED)?, "{address} passes");
                tcp(&neighbour, PAY, 443)?;
            }
            send_from(&own)?;
            wait_for("the true address", SOON, || is_confined(far, &admin))
        })
    })
}

#[test]
fn ports_need_no_rule_and_a_flushed_filter_returns_before_release() -> Result<()> {
    with_far_side(&[EngineKind::NEWEST], |cluster, far| {
        create_network(cluster, "shop", ENFORCE)?;
        let options = "--net shop -p 8080:80 -l pontoon.service=site -l pontoon.publish=8081:80";
        let web = start(cluster.engine(0), "web", options, RULES)?;
        serve(&web, &[80])?;

        let host = &cluster.hosts()[0];
        for port in [8080, 8081] {
            wait_for(&format!("port {port}"), SOON, || tcp(cluster.outside(), host.address.into(), port))?;
        }

        // A whole flush also takes Docker's masquerading, so it comes last.
        host.netns.run("nft", &["list", "tables"])?.lines().filter(|table| table.contains("egress")).try_for_each(
            |table| {
                host.netns.run("nft", &[&format!("delete {table}")])?;
                wait_for("the table", SOON, || is_confined(far, &web))
            },
        )?;
        host.netns.run("nft", &["flush ruleset"])?;
        wait_for("the filter", SOON, || is_refused(far, &web, FORBIDDEN, 443))?;

        cluster.engine(0).docker("rm --force web")?;
        cluster.cli(0).run("leave --force")?;
        has_no_filter(cluster)
    })
}

/// Connects a running container to further networks, and disconnects it. `bridge`: the status's words for a bridge.
fn changes_networks(cluster: &Cluster, engine: &Docker, far: &FarSide, bridge: &str) -> Result<()> {
    create_network(cluster, "shop", &format!("--ipv6 {ENFORCE}"))?;
    create_network(cluster, "open", "")?;
    create_network(cluster, "inner", "--internal")?;
    let api = start(engine, "api", "--net inner", RULES)?;

    has_no_gap(far, &api, || {
        for change in ["connect shop", "disconnect shop", "connect shop", "connect open"] {
            engine.docker(&format!("network {change} api"))?;
        }
        wait_for("IPv6", SOON, || tcp(&api, ALLOWED6, 443))?;
        is_confined(far, &api)
    })?;

    engine.docker("network disconnect shop api")?;
    wait_for("the open network", SOON, || udp(&api, FORBIDDEN, 443))?;
    engine.docker("network connect shop api")?;
    is_confined(far, &api)?;

    engine.docker("network create plain")?;
    engine.docker("network connect plain api")?;
    status_has(cluster, bridge, true)?;

    // Docker makes the gateway port again, without a call of the driver.
    engine.docker("network disconnect plain api")?;
    has_no_gap(far, &api, || wait_for("the gateway port", SOON, || is_confined(far, &api)))?;
    status_has(cluster, "egress_", false)?;

    let call = |address| engine.docker(&format!("run --rm --net container:api {IMAGE} wget -qO- {address}:443"));
    call(ALLOWED)?;
    fails_with(call(FORBIDDEN), "refused")?;

    // The sender outlasts the container, as a container with `network_mode` does.
    has_no_gap(far, &api, || engine.docker("rm --force api").map(drop)).context("at the container's end")
}

#[test]
fn a_running_container_changes_its_networks_before_release() -> Result<()> {
    [EngineKind::NEWEST, EngineKind::Debian].into_iter().try_for_each(|kind| {
        with_far_side(&[kind], |cluster, far| {
            changes_networks(cluster, cluster.engine(0), far, "through network plain")
        })
    })
}

#[test]
fn containers_of_podman_and_ctr_are_confined_before_release() -> Result<()> {
    on_hosts(0, &[Software { containerd: true, ..Software::PODMAN }], |cluster| {
        let far = FarSide::start(cluster)?;
        create_network(cluster, "app", ENFORCE)?;
        let label = format!("--label pontoon.allow-out={ALLOWED}:443");
        is_confined(&far, &cluster.booted(0).ctr_run("job", &label, "sleep 1d")?)?;

        changes_networks(cluster, cluster.podman(0), &far, "the network of podman")
    })
}

#[test]
fn an_attached_namespace_has_no_gap_before_release() -> Result<()> {
    run_with(Options { hosts: 1, ..Options::default() }, |cluster| {
        cluster.form()?;
        let far = &FarSide::start(cluster)?;
        cluster.cli(0).run(&format!("network create shop --ipv6 {ENFORCE}"))?;
        cluster.cli(0).run("network create open")?;
        let job = cluster.container(0, "job")?;

        let visit = |network: &str| {
            cluster.attach(&job, network, &format!("--label pontoon.allow-out={RULES}"))?;
            udp(&job.netns, ALLOWED, 443)?;
            cluster.cli(0).run("detach --name job").map(drop)
        };
        has_no_gap(far, &job.netns, || (0..5).try_for_each(|_| visit("shop")))?;
        fails_with(has_no_gap(far, &job.netns, || visit("open")), "a forbidden packet")
    })
}

#[test]
fn containers_start_confined_without_a_majority_before_release() -> Result<()> {
    with_far_side(&[EngineKind::NEWEST; 2], |cluster, far| {
        create_network(cluster, "shop", "")?;
        let old = start(cluster.engine(1), "old", "--net shop", RULES)?;
        cluster.cli(0).run("policy mode shop enforce --egress")?;

        has_no_gap(far, &old, || {
            cluster.daemon(1).kill9()?;
            cluster.daemon(0).kill9()?;
            cluster.daemon(1).up()?;
            is_confined(far, &start(cluster.engine(1), "new", "--net shop", RULES)?)?;
            is_confined(far, &old)
        })
    })
}

#[test]
fn a_host_that_cannot_load_the_rules_refuses_enforced_containers_before_release() -> Result<()> {
    with_far_side(&[EngineKind::NEWEST], |cluster, far| {
        let nft = start_with_broken_nft(cluster)?;

        create_network(cluster, "shop", ENFORCE)?;
        create_network(cluster, "watched", "--label pontoon.egress=audit")?;
        let words = "cannot load the egress rules";
        cluster.engine(0).refuses(&format!("run --rm --net shop {IMAGE} true"), &[words])?;

        let job = start(cluster.engine(0), "job", "--net none", "")?;
        let attach = format!("attach --network shop --name job --netns {}", job.path().display());
        has_no_gap(far, &job, || fails_with(cluster.cli(0).run(&attach), words))?;

        tcp(&start(cluster.engine(0), "audited", "--net watched", "")?, FORBIDDEN, 443)?;
        status_has(cluster, words, true)?;

        fs::remove_file(nft)?;
        status_has(cluster, words, false)?;
        is_confined(far, &start(cluster.engine(0), "api", "--net shop", RULES)?)
    })
}

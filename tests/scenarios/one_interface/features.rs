//! The option beside the other features, and on unusual hosts.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, IMAGE, OUTSIDE, OUTSIDE6};
use pontoon_tests::refusal::fails_with;
use pontoon_tests::wait_for;

use super::rows::{Subject, connect, converse, listen};
use super::{CREATE, SOON, start, warns};
use crate::docker::{NEWEST, on_engines, on_site};
use crate::doctor::is_well;
use crate::services::shows;
use crate::why::blames;

#[test]
fn rules_and_ports_hold_with_newest_engine() -> Result<()> {
    on_engines(&[NEWEST], |cluster| {
        cluster.cli(0).run("network create app --one-interface --ipv6 --wait")?;
        let labels = "-l pontoon.service=web -l pontoon.publish=8081:3001";
        let web = start(cluster, 0, "web", 8001, &format!("--net app --cap-add NET_ADMIN {labels}"))?;
        let own = web.is_as_on_a_bridge()?;

        let backend = listen(&web.container, (Ipv4Addr::UNSPECIFIED, 3001).into())?;
        let published = || converse(&connect(cluster.router(), (web.public.ip(), 8081).into())?, &backend);
        wait_for("the port of the service", SOON, published)?;
        web.is_as_on_a_bridge().context("beside a published port")?;

        cluster.cli(0).run("policy mode app enforce")?;
        wait_for("the policy", SOON, || fails_with(web.is_a_neighbour_of_the_host(own), "the host's call"))?;
        web.reaches_the_host(own)?;
        cluster.cli(0).run("policy mode app off")?;

        cluster.cli(0).run("expose app")?;
        let server = listen(&web.container, (own.address, 0).into())?;
        wait_for("the exposed host", SOON, || {
            ensure!(converse(&connect(&web.host, server.local_addr()?)?, &server)? != own.gateway);
            Ok(())
        })?;
        is_well(cluster, 0)?;

        egress_rules_hold(cluster, &web, own.address)
    })
}

/// The rules begin while `web` runs.
fn egress_rules_hold(cluster: &mut Cluster, web: &Subject, own: IpAddr) -> Result<()> {
    cluster.cli(0).run("policy mode app enforce --egress")?;
    let own6 = web.has_one_address(true)?.address;
    for address in [own, own6] {
        ensure!(web.calls_out_from(address).is_err_and(|error| !format!("{error:#}").contains("timed out")));
    }
    web.serves_its_port()?;

    let engine = cluster.engine(0);
    let far = listen(cluster.outside(), (OUTSIDE, 80).into())?;
    let job =
        |rule: &str| format!("run --rm --net app -l pontoon.allow-out={rule} {IMAGE} nc -w 1 {OUTSIDE} 80 -e true");
    engine.refuses(&job("192.0.2.1:80"), &["refused"])?;
    far.set_nonblocking(true)?;
    ensure!(far.accept().is_err(), "a forbidden connection has arrived");
    engine.docker(&job(&format!("{OUTSIDE}:80")))?;
    shows(cluster, 0, "policy drops app", |drops| drops.to_string().contains(&OUTSIDE.to_string()))?;
    blames(cluster, 0, &format!("web {OUTSIDE}:80"), ("failure egress", "no egress rule"))?;
    is_well(cluster, 0)?;

    // The container can wake Docker's interface, with its old address.
    cluster.daemon(0).term()?;
    let alias = web.host.run("sh", &["-c", "ip link show master docker_gwbridge | grep -o 'pontoon: .*'"])?;
    let prefix = alias.split_whitespace().nth(2).context("no record")?;
    let gateway = prefix.rsplit_once('.').context("no address")?.0;
    let wake =
        format!("ip link set eth1 up; ip address add {prefix} dev eth1; ip route replace default via {gateway}.1");
    web.container.run("sh", &["-ec", &wake])?;
    web.container.cannot_reach(OUTSIDE.into())
}

/// Without its proxy, Docker masquerades the clients on loopback, and lets a container call its own port.
#[test]
fn a_host_with_its_own_settings_works_with_newest_engine() -> Result<()> {
    let settings = |cluster: &mut Cluster, host| {
        let ranges = "echo nobody:200000:65536 >/etc/subuid; printf '%s:200000:65536\\n' nobody nogroup >/etc/subgid";
        ensure!(cluster.engine(host).command("sh").args(["-ec", ranges]).status()?.success());

        let arguments = ["--userland-proxy=false", "--userns-remap=nobody:nogroup"];
        cluster.engine_mut(host).args_mut().extend(arguments.map(String::from));
        cluster.engine_mut(host).start()?;
        let bridge = "-o com.docker.network.bridge.name=docker_gwbridge -o com.docker.network.bridge.enable_icc=false";
        cluster.engine(host).docker(&format!("network create --ipv6 {bridge} docker_gwbridge"))?;
        cluster.engine_mut(host).stop().map(drop)
    };

    on_site(&[NEWEST], settings, |cluster| {
        cluster.engine(0).docker(&format!("{CREATE} --ipv6 dual"))?;
        let web = start(cluster, 0, "web", 8001, "--net dual")?;
        web.is_as_on_a_bridge()?;
        web.has_ipv6_as_on_a_bridge()?;
        web.serves_datagrams()?;
        web.exchanges_datagrams(OUTSIDE6.into())?;

        // A port would hang for the clients of IPv6.
        cluster.engine(0).docker(&format!("{CREATE} single"))?;
        start(cluster, 0, "old", 8002, "--net single")?.serves_its_port()?;
        warns(cluster, 0, &["container old has two interfaces", "lacks that family"])
    })
}

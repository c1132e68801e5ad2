//! The option with podman and CNI. Their containers then have no second interface at all.

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{IMAGE, LAN_INTERFACE, Netns, OUTSIDE, OUTSIDE6, Options, Software, run_with};
use pontoon_tests::wait_for;
use serde_json::json;

use super::rows::Subject;
use super::{SOON, TARGET, is_clean, start, warns};
use crate::runtimes::on_hosts;

fn has_only_eth0(container: &Netns) -> Result<()> {
    let links = container.run("ip", &["-oneline", "link", "show", "type", "veth"])?;
    ensure!(links.lines().count() == 1, "{links}");
    Ok(())
}

/// Returns the number of bytes that `eth0` has received.
fn received(container: &Netns) -> Result<u64> {
    let shown: serde_json::Value =
        serde_json::from_str(&container.run("ip", &["-json", "-stats", "link", "show", "eth0"])?)?;
    shown[0]["stats64"]["rx"]["bytes"].as_u64().context("no statistics")
}

/// Needs no engine, and so also runs on the older kernels.
pub(crate) fn with_cni() -> Result<()> {
    run_with(Options { hosts: 1, ..Options::default() }, |cluster| {
        cluster.hosts()[0].netns.run("sysctl", &["-qw", "net.ipv6.conf.all.forwarding=1"])?;
        cluster.form()?;
        cluster.cli(0).run("network create app --one-interface --ipv6")?;

        let container = cluster.container(0, "web")?;
        let mapping = |protocol| json!({"hostPort": 8001, "containerPort": TARGET, "protocol": protocol});
        let call = cluster.cni(&container, "app");
        let call = call.with_runtime_config(json!({"portMappings": [mapping("tcp"), mapping("udp")]}));
        call.add()?;

        let web = Subject::new(cluster, 0, container.netns.clone(), [8001, TARGET]);
        has_only_eth0(&web.container)?;
        // This kernel holds received packets to the interface's MTU, as a bridge with that MTU does.
        if std::fs::read_to_string("/proc/sys/kernel/osrelease")?.starts_with("5.10.") {
            web.tells_its_mtu()?;
        }
        web.is_as_on_a_bridge()?;
        web.has_ipv6_as_on_a_bridge()?;
        web.serves_datagrams()?;
        call.run("CHECK")?;

        // A veth leaves the checksums to a card that never comes. Without offloads, each receiver tests them.
        for (netns, device) in [(&web.container, "eth0"), (&web.host, LAN_INTERFACE), (&web.host, "pontoon_gw")] {
            netns.run("ethtool", &["--offload", device, "tx", "off", "rx", "off"])?;
        }
        web.is_as_on_a_bridge().and_then(|_| web.has_ipv6_as_on_a_bridge()).context("with whole checksums")?;
        web.serves_datagrams()?;

        let before = received(&web.container)?;
        web.container.run("ping", &["-c1", "-W5", "-s1000", &OUTSIDE.to_string()])?;
        ensure!(received(&web.container)? > before + 1000, "eth0 does not count the bytes from outside");

        // A running container keeps its layout, also under the next daemon.
        cluster.cli(0).run("network set app --one-interface=off")?;
        cluster.daemon(0).kill9()?;
        web.exchanges_datagrams(OUTSIDE.into())?;
        cluster.daemon(0).up()?;
        let (second, _) = cluster.attached(0, "second", "app")?;
        second.netns.reaches(OUTSIDE.into(), 1)?;
        has_only_eth0(&web.container)?;
        web.is_as_on_a_bridge()?;

        cluster.cli(0).run("network set app --one-interface")?;
        warns(cluster, 0, &["container second has two interfaces"])?;
        call.run("DEL")?;
        is_clean(cluster, 0)?;

        // The outer port must not keep the row of a namespace that is gone.
        let (third, _) = cluster.attached(0, "third", "app")?;
        has_only_eth0(&third.netns)?;
        third.netns.remove()?;
        wait_for("the end of the endpoint", SOON, || {
            ensure!(!cluster.cli(0).run("ps")?.to_string().contains("third"));
            Ok(())
        })?;
        is_clean(cluster, 0)
    })
}

#[test]
fn a_container_of_cni_is_as_on_a_bridge() -> Result<()> {
    with_cni()
}

#[test]
fn a_container_of_podman_is_as_on_a_bridge() -> Result<()> {
    on_hosts(0, &[Software::PODMAN], |cluster| {
        let podman = cluster.podman(0);
        podman.docker("network create -d pontoon --ipv6 -o one-interface=true app")?;
        podman.docker(&format!("run --rm --cap-add NET_RAW --net app {IMAGE} ping -c 1 -W 5 {OUTSIDE6}"))?;

        let web = start(cluster, 0, "web", 8001, "--net app")?;
        has_only_eth0(&web.container)?;
        web.is_as_on_a_bridge()?;
        web.has_ipv6_as_on_a_bridge()?;
        warns(cluster, 0, &[])?;

        podman.docker("rm -f -t 0 web")?;
        is_clean(cluster, 0)
    })
}

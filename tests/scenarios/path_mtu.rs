//! Two hosts with MTU 1500, and a narrow link between their routers.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, Container, Netns, Options, Transfer, run_with};
use pontoon_tests::wait_for;

use crate::doctor::{finds, is_well};

/// Time limit for a warning after the first traffic.
const WARNING_TIMEOUT: Duration = Duration::from_secs(30);

/// Matches of nftables for packets that a router may drop.
const FRAGMENTS: &str = "ip frag-off & 0x3fff != 0";
const ICMP: &str = "ip protocol icmp";

/// The routers on the path `h1 ── r0 ── r1 ── h2`.
struct Routers([Netns; 2]);

impl Routers {
    fn between(cluster: &Cluster, dropped: &[&str]) -> Result<Self> {
        let routers = [cluster.netns("r0")?, cluster.netns("r1")?];
        routers[0].ip(&format!("link add wan type veth peer name wan netns {}", routers[1].name()))?;
        for (side, router) in routers.iter().enumerate() {
            let (host, far) = (&cluster.hosts()[side], cluster.hosts()[1 - side].address);
            router.ip(&format!("link add lan type veth peer name wan netns {}", host.netns.name()))?;
            router.ip(&format!("addr add 198.51.100.9 peer {} dev lan", host.address))?;
            router.ip(&format!("addr add 198.51.100.{side}/31 dev wan"))?;
            router.run("sh", &["-ec", "ip link set lan up; ip link set wan up; sysctl -qw net.ipv4.ip_forward=1"])?;
            router.ip(&format!("route add default via 198.51.100.{}", 1 - side))?;
            let rules: String = dropped.iter().map(|packets| format!("{packets} drop; ")).collect();
            for hook in ["prerouting", "output"] {
                router.run(
                    "nft",
                    &[&format!("table ip lab {{ chain {hook} {{ type filter hook {hook} priority 0; {rules}}}; }}")],
                )?;
            }
            host.netns.ip("link set wan up")?;
            // A real wire carries single packets, but veth would hand over 64 KiB at once.
            host.netns.run(
                "ethtool",
                &["-K", "wan", "tso", "off", "tx-udp_tnl-segmentation", "off", "tx-udp_tnl-csum-segmentation", "off"],
            )?;
            host.netns.ip(&format!("route add {far} via 198.51.100.9 dev wan onlink src {}", host.address))?;
        }
        Ok(Self(routers))
    }

    fn set_mtu(&self, mtu: u32) -> Result<()> {
        self.0.iter().try_for_each(|router| router.ip(&format!("link set wan mtu {mtu}")))
    }
}

/// Runs a scenario on a cluster with the network `n`, behind routers that drop these packets.
fn behind_routers(dropped: &[&str], scenario: impl FnOnce(&Cluster, &Routers) -> Result<()>) -> Result<()> {
    run_with(Options { hosts: 2, ..Options::default() }, |cluster| {
        let routers = Routers::between(cluster, dropped)?;
        cluster.form()?;
        cluster.cli(0).run("network create n")?;
        scenario(cluster, &routers)
    })
}

/// Attaches a container on each host, and starts a transfer.
fn start_traffic(cluster: &Cluster) -> Result<([Container; 2], Transfer)> {
    let ((one, _), (two, second)) = (cluster.attached(0, "c1", "n")?, cluster.attached(1, "c2", "n")?);
    wait_for("the overlay", WARNING_TIMEOUT, || one.netns.reaches(second.addresses[0], 1))?;
    let transfer = Transfer::start(&one.netns, &two.netns, second.addresses[0])?;
    Ok(([one, two], transfer))
}

fn have_mtu(containers: &[Container], mtu: u32) -> Result<()> {
    wait_for(&format!("MTU {mtu}"), WARNING_TIMEOUT, || {
        for container in containers {
            let eth0 = container.interface("eth0")?.context("no eth0")?;
            ensure!(eth0["mtu"] == mtu, "{eth0}");
        }
        Ok(())
    })
}

#[test]
fn a_narrow_path_is_reported_and_cured_under_a_transfer() -> Result<()> {
    behind_routers(&[], |cluster, routers| {
        routers.set_mtu(1400)?;
        let (containers, mut transfer) = start_traffic(cluster)?;
        let cure = "network set n --mtu 1350";
        wait_for("the warning", WARNING_TIMEOUT, || {
            let warnings = cluster.status(1)?["warnings"].to_string();
            ensure!(warnings.contains("has MTU 1400") && warnings.contains(cure), "{warnings}");
            Ok(())
        })?;
        finds(cluster, 0, "mtu", "failure", "n", &["has MTU 1400"])?;
        crate::verdict::has_paths(cluster, 1, &["h1 h2 VXLAN narrow TIME 1400", "h2 h1 VXLAN narrow TIME 1400"])?;
        cluster.cli(1).run(cure)?;
        have_mtu(&containers, 1350)?;
        transfer.advances()?;
        ensure!(!cluster.status(1)?["warnings"].to_string().contains("MTU"));
        ensure!(cluster.cli(0).run("network create later")?["network"]["mtu"] == 1350);
        let later = cluster.attach(&containers[0], "later", "")?;

        routers.set_mtu(1500)?;
        wait_for("the path to grow", WARNING_TIMEOUT * 2, || {
            let answer = cluster.cli(0).run("network set n --mtu auto")?;
            ensure!(answer["network"]["mtu"] == 1450, "{answer}");
            Ok(())
        })?;
        have_mtu(&containers, 1450)?;
        ensure!(containers[0].interface(&later.ifname)?.context("no interface")?["mtu"] == 1350);
        ensure!(cluster.status(0)?["data_plane"]["last_drift"] == "");
        is_well(cluster, 0)?;
        transfer.advances()
    })
}

#[test]
fn tcp_survives_a_path_that_shrinks_and_drops_fragments() -> Result<()> {
    behind_routers(&[FRAGMENTS, ICMP], |cluster, routers| {
        let (containers, mut transfer) = start_traffic(cluster)?;
        transfer.advances()?;
        routers.set_mtu(1400)?;
        transfer.advances()?;
        have_mtu(&containers, 1450)
    })
}

#[test]
fn an_automatic_mtu_needs_neither_a_command_nor_icmp() -> Result<()> {
    behind_routers(&[FRAGMENTS, ICMP], |cluster, routers| {
        routers.set_mtu(1383)?;
        // The daemons' own connections carry this command in several full segments.
        cluster.cli(1).run(&format!("network set n --mtu auto --label a={0} --description {0}", "x".repeat(1000)))?;
        let (containers, mut transfer) = start_traffic(cluster)?;
        have_mtu(&containers, 1333)?;
        transfer.advances()
    })
}

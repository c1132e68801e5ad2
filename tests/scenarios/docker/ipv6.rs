//! IPv6 between containers and the outside.

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Cluster, OUTSIDE, OUTSIDE6};
use pontoon_tests::wait_for;

use super::restarts::TWO;
use super::{CREATE, NEWEST, SOON, appears, on_engines, reaches, run_on};
use crate::doctor::is_well;

#[test]
fn containers_reach_the_outside() -> Result<()> {
    on_engines(&TWO, both_bridges)
}

#[test]
fn containers_of_the_newest_engine_reach_the_outside() -> Result<()> {
    on_engines(&[NEWEST; 2], both_bridges)
}

fn both_bridges(cluster: &mut Cluster) -> Result<()> {
    cluster.engine(0).docker(&format!("{CREATE} --ipv6 dual"))?;
    cluster.cli(0).run("network create inner --ipv6 --internal --wait")?;
    for host in [0, 1] {
        appears(cluster, host, "dual")?;
        through_our_bridge(cluster, host)?;
        through_dockers_bridge(cluster, host)?;
        let status = cluster.status(host)?;
        ensure!(status["data_plane"]["last_drift"] == "", "{}", status["data_plane"]);
    }
    Ok(())
}

fn through_our_bridge(cluster: &Cluster, host: usize) -> Result<()> {
    let (engine, netns) = (cluster.engine(host), &cluster.hosts()[host].netns);
    let is_closed = || {
        wait_for("the gateway bridge to go", SOON, || {
            ensure!(netns.ip("link show pontoon_gw").is_err(), "the bridge exists");
            Ok(())
        })
    };
    run_on(cluster, host, "dual", "c", "")?;
    reaches(cluster, host, "c", OUTSIDE6)?;
    reaches(cluster, host, "c", OUTSIDE)?;
    is_well(cluster, host)?;
    engine.docker("network connect inner c")?;
    engine.docker("network disconnect dual c")?;
    is_closed()?;
    engine.refuses(&format!("exec c ping -c 1 {OUTSIDE6}"), &["unreachable"])?;

    // With its first IPv6 bridge, an engine enables forwarding. Since version 27, the engine also drops foreign packets.
    engine.docker("network create --ipv6 --subnet fd00:b::/64 local")?;
    let closing = "ip6tables -P FORWARD DROP; ! ip6tables -N DOCKER-USER || ip6tables -A FORWARD -j DOCKER-USER";
    netns.run("sh", &["-ec", closing])?;
    engine.docker("network connect dual c")?;
    reaches(cluster, host, "c", OUTSIDE6)?;
    engine.docker("network connect local c")?;
    let route = engine.exec("c", &format!("ip route get {OUTSIDE6}"))?;
    ensure!(route.contains("via fd00:b::1"), "{route}");
    engine.docker("rm -f c")?;
    is_closed()?;
    netns.run("ip6tables", &["-P", "FORWARD", "ACCEPT"]).map(drop)
}

/// The prefix of the bridge is routed, because engines before version 27 do not masquerade IPv6.
fn through_dockers_bridge(cluster: &Cluster, host: usize) -> Result<()> {
    let (engine, prefix) = (cluster.engine(host), format!("2001:db8:{host}d::/64"));
    cluster.router().ip(&format!("route add {prefix} via {}", cluster.hosts()[host].address6))?;
    engine.docker("network rm docker_gwbridge")?;
    let name = "com.docker.network.bridge.name=docker_gwbridge";
    engine.docker(&format!("network create --ipv6 --subnet {prefix} -o {name} docker_gwbridge"))?;
    let container = format!("routed{host}");
    run_on(cluster, host, "dual", &container, "")?;
    wait_for("the name", SOON, || cluster.cli(host).run(&format!("dns query {container} --network dual")))?;
    reaches(cluster, host, &container, OUTSIDE6)?;
    ensure!(!engine.exec(&container, "ip link")?.contains("pontoon6"));
    Ok(())
}

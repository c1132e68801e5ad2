//! Multicast between Docker's containers.

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, EngineKind, IMAGE};
use pontoon_tests::wait_for;

use super::SOON;
use super::groups::{GROUPS4, Member, PORTS, hear_each_other};
use crate::docker::{appears, on_engines, run_on};

#[test]
fn groups_span_docker_hosts() -> Result<()> {
    on_engines(&[EngineKind::NEWEST; 2], groups_span_the_hosts)
}

fn groups_span_the_hosts(cluster: &mut Cluster) -> Result<()> {
    let create = "network create -d pontoon --ipam-driver pontoon --ipv6";
    cluster.engine(0).refuses(&format!("{create} -o multicast=perhaps wrong"), &["multicast", "perhaps"])?;
    cluster.engine(0).docker(&format!("{create} -o multicast=true one"))?;
    appears(cluster, 1, "one")?;
    cluster.cli(0).run("network create two --multicast --ipv6 --wait")?;
    let start = |host, network, name| {
        run_on(cluster, host, network, name, "")?;
        member(cluster, host, name, network, false)
    };
    let one = [&start(0, "one", "c1")?, &start(1, "one", "c2")?];
    let two = [&start(0, "two", "c3")?, &start(1, "two", "c4")?];
    hear_each_other(&one, &two)?;
    hear_each_other(&two, &one)?;
    for (host, network, sender) in [(0, "one", one[1]), (1, "two", two[0])] {
        the_first_act_is_to_join(cluster, host, network, sender)?;
        a_container_has_two_networks(cluster, host, one[1 - host], two[1 - host])?;
    }
    Ok(())
}

fn member(cluster: &Cluster, host: usize, name: &str, network: &str, names_interface: bool) -> Result<Member> {
    let inspected = cluster.engine(host).get(&format!("/containers/{name}/json"))?;
    let address = inspected["NetworkSettings"]["Networks"][network]["IPAddress"].as_str().context("no address")?;
    Member::join(&cluster.engine(host).netns(name)?, address.parse()?, names_interface)
}

/// The route at the moment of the call decides the interface for good. Busybox cannot join a group, so the container
/// borrows the Perl of the engine's host.
fn the_first_act_is_to_join(cluster: &Cluster, host: usize, network: &str, sender: &Member) -> Result<()> {
    let (engine, group, port) = (cluster.engine(host), GROUPS4[0], PORTS[0]);
    let bits = group.to_bits();
    // AF_INET and SOCK_DGRAM are 2, and IP_ADD_MEMBERSHIP is 35.
    let script = format!(
        "socket(S, 2, 2, 0); setsockopt(S, 0, 35, pack('N2', {bits}, 0)) or die $!;
        bind(S, pack('S n N x8', 2, {port}, {bits})) or die $!; recv(S, $text, 99, 0); print $text"
    );
    let run =
        format!("run -d --name early --net {network} -v /usr:/usr:ro -v /lib:/lib:ro -v /lib64:/lib64:ro {IMAGE}");
    engine.docker_args(&run.split(' ').chain(["perl", "-e", &script]).collect::<Vec<_>>())?;
    wait_for(&format!("a datagram for the early member on h{}", host + 1), SOON, || {
        sender.send(0)?;
        let logs = engine.docker_command(&["logs", "early"]).output()?;
        ensure!(logs.stdout.ends_with(group.to_string().as_bytes()), "{logs:?}");
        Ok(())
    })
}

/// The routes lead into the first network, and into the second network once the first network is gone.
fn a_container_has_two_networks(cluster: &Cluster, host: usize, one: &Member, two: &Member) -> Result<()> {
    let (engine, name) = (cluster.engine(host), format!("both{host}"));
    let both = |network, names_interface| member(cluster, host, &name, network, names_interface);
    run_on(cluster, host, "two", &name, "")?;
    engine.docker(&format!("network connect one {name}"))?;
    hear_each_other(&[&both("one", true)?, one], &[two])?;
    hear_each_other(&[&both("two", false)?, two], &[one])?;

    // At a start, the engine adds both networks at once.
    engine.docker(&format!("restart {name}"))?;
    hear_each_other(&[&both("two", true)?, two], &[one])?;
    engine.docker(&format!("network disconnect two {name}"))?;
    wait_for("the route into the other network", SOON, || {
        let route = engine.netns(&name)?.run("ip", &["route", "show", "224.0.0.0/4"])?;
        ensure!(!route.is_empty(), "no route");
        Ok(())
    })?;
    hear_each_other(&[&both("one", false)?, one], &[two])
}

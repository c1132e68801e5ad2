//! The option with Docker: a container's life, and the engine's.

use std::net::{Ipv4Addr, UdpSocket};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, EngineKind, IMAGE, Netns, OUTSIDE, OUTSIDE6};
use pontoon_tests::refusal::fails_with;
use pontoon_tests::{elapse, wait_for};

use super::rows::{Subject, connect, converse, listen};
use super::{CREATE, SOON, TARGET, is_clean, start, warns};
use crate::docker::{NEWEST, appears, on_engines, on_site, reaches};
use crate::doctor::is_well;

#[test]
fn a_container_is_as_on_a_bridge_with_newest_engine() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        cluster.engine(0).docker("network create local")?;
        let judge = start(cluster, 0, "judge", 8000, "--net local")?;
        judge.is_as_on_a_bridge().context("on a bridge")?;
        judge.serves_datagrams().and(judge.exchanges_datagrams(OUTSIDE.into())).context("on a bridge")?;

        cluster.engine(0).docker(&format!("{CREATE} --ipv6 app"))?;
        has_one_address_from_its_first_instruction(cluster)?;
        appears(cluster, 1, "app")?;

        for host in [0, 1] {
            let web = start(cluster, host, &format!("web{host}"), 8001, "--net app")?;
            web.is_as_on_a_bridge()?;
            web.has_ipv6_as_on_a_bridge()?;
            web.serves_datagrams()?;
            web.exchanges_datagrams(OUTSIDE.into())?;
            is_known_to_docker(cluster, host, &web)?;
        }
        reaches(cluster, 0, "web0", "web1")?;
        ensure!(cluster.cli(1).run("network inspect app")?["one_interface"] == true);

        for host in [0, 1] {
            is_well(cluster, host)?;
            warns(cluster, host, &[])?;
            ensure!(cluster.status(host)?["data_plane"]["last_drift"] == "");
            cluster.engine(host).docker(&format!("rm -f web{host}"))?;
            is_clean(cluster, host)?;
        }
        Ok(())
    })
}

/// Several containers start at once, directly after the creation of their network.
fn has_one_address_from_its_first_instruction(cluster: &Cluster) -> Result<()> {
    let script = format!("ip -o -4 address show scope global; ping -c 1 -W 5 {OUTSIDE}; ping -c 1 -W 5 {OUTSIDE6}");
    let job = || cluster.engine(0).docker_args(&["run", "--rm", "--net", "app", IMAGE, "sh", "-ec", &script]);

    std::thread::scope(|scope| {
        for started in [(); 4].map(|()| scope.spawn(job)) {
            let output = started.join().expect("a job does not panic")?;
            ensure!(output.matches(" inet ").count() == 1 && output.contains("eth0 "), "{output}");
        }
        Ok(())
    })
}

/// Checks `docker port`, `docker stats` and the chain `DOCKER-USER`.
fn is_known_to_docker(cluster: &Cluster, host: usize, web: &Subject) -> Result<()> {
    let name = format!("web{host}");
    ensure!(cluster.engine(host).docker(&format!("port {name}"))?.contains("3000/tcp -> 0.0.0.0:8001"));
    counts_bytes(cluster, host, &name, web)?;

    let rule = format!("DOCKER-USER -p tcp --dport {TARGET} -j REJECT");
    web.host.run("sh", &["-c", &format!("iptables -I {rule}")])?;
    fails_with(web.serves_its_port(), "refused")?;
    web.host.run("sh", &["-c", &format!("iptables -D {rule}")]).map(drop)
}

fn counts_bytes(cluster: &Cluster, host: usize, name: &str, web: &Subject) -> Result<()> {
    let counted = |direction: &str| -> Result<u64> {
        let stats = cluster.engine(host).get(&format!("/containers/{name}/stats?stream=false&one-shot=true"))?;
        stats["networks"]["eth0"][direction].as_u64().with_context(|| format!("no statistics: {}", stats["networks"]))
    };

    let before = [counted("rx_bytes")?, counted("tx_bytes")?];
    web.exchanges_datagrams(OUTSIDE.into())?;
    ensure!(counted("rx_bytes")? > before[0] + 9000 && counted("tx_bytes")? > before[1] + 9000);
    Ok(())
}

#[test]
fn traffic_outlasts_pontoond_and_docker_with_newest_engine() -> Result<()> {
    let live_restore = |cluster: &mut Cluster, host| {
        cluster.engine_mut(host).args_mut().push("--live-restore".to_owned());
        Ok(())
    };

    on_site(&[NEWEST], live_restore, |cluster| {
        cluster.engine(0).docker(&format!("{CREATE} --ipv6 app"))?;
        let web = start(cluster, 0, "web", 8001, "--net app")?;
        loses_no_datagram_at_a_kill(cluster, &web)?;
        web.is_as_on_a_bridge()?;
        web.has_ipv6_as_on_a_bridge()?;

        cluster.engine_mut(0).stop()?;
        cluster.engine_mut(0).start()?;
        wait_for("the end of the restore", SOON, || web.has_one_address(false))?;
        counts_bytes(cluster, 0, "web", &web).context("after a live restore")?;

        // The fast path then returns as a program beside the swap.
        for switch in ["off", "on"] {
            cluster.cli(0).run(&format!("cluster set fast-path={switch}"))?;
        }

        let damages = [
            "nft delete $(nft list tables | grep '[.]one$')",
            "ip link del $(ip -o link | grep -o 'veth[0-9a-f]*-pt' | head -1)",
            "ip link del $(ip -o link show master pontoon_gw | grep -o 'pt[0-9a-zA-Z]*@' | tr -d @)",
        ];
        for damage in damages {
            web.host.run("sh", &["-ec", damage])?;
            wait_for(damage, SOON, || web.is_as_on_a_bridge().and_then(|_| web.has_ipv6_as_on_a_bridge()))?;
        }

        // A VPN client removes the default route, and relies on its absence. docs/known-issues.md advises that.
        web.container.ip("route del default")?;
        cluster.daemon(0).term()?;
        cluster.daemon(0).up()?;
        start(cluster, 0, "next", 8002, "--net app")?.is_as_on_a_bridge()?;
        ensure!(web.container.run("ip", &["route", "show", "default"])?.trim().is_empty());

        cluster.cli(0).run("leave --force")?;
        is_clean(cluster, 0)?;
        reaches(cluster, 0, "next", OUTSIDE)
    })
}

/// Echoes datagrams through the published port, one after the other, until pontoond was killed and has started again.
fn loses_no_datagram_at_a_kill(cluster: &mut Cluster, web: &Subject) -> Result<()> {
    const LEAST: u32 = 10_000;
    let server = web.container.enter(|| Ok(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, TARGET))?))?;
    let client = cluster.router().enter(|| Ok(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?))?;
    client.connect(web.public)?;
    [&server, &client].into_iter().try_for_each(|socket| socket.set_read_timeout(Some(SOON)))?;

    std::thread::scope(|scope| {
        let restart = scope.spawn(|| {
            cluster.daemon(0).kill9()?;
            cluster.daemon(0).up()?;
            // This start waits until the new daemon has replaced the programs.
            cluster.engine(0).docker(&format!("run --rm --net app {IMAGE} true"))
        });

        let mut sent = 0;
        while sent < LEAST || !restart.is_finished() {
            client.send(b"?")?;
            let (_, peer) = server.recv_from(&mut [0]).with_context(|| format!("datagram {sent} is lost"))?;
            server.send_to(b"!", peer)?;
            client.recv(&mut [0]).with_context(|| format!("echo {sent} is lost"))?;

            sent += 1;
            // The pause spreads the datagrams over the restart.
            elapse(Duration::from_micros(100));
        }
        println!("0 of {sent} datagrams are lost");
        restart.join().expect("the restart does not panic").map(drop)
    })
}

#[test]
fn the_way_out_follows_the_networks_of_a_container_with_newest_engine() -> Result<()> {
    on_engines(&[NEWEST], |cluster| {
        let engine = cluster.engine(0);
        engine.docker("network create local")?;
        for network in ["one --one-interface", "two --one-interface", "plain"] {
            cluster.cli(0).run(&format!("network create {network} --wait"))?;
        }

        let web = start(cluster, 0, "web", 8001, "--net one")?;
        keeps_its_connection(cluster, &web, "network connect two web")?;
        keeps_its_connection(cluster, &web, "network connect plain web")?;

        // Docker removes its gateway interface beside a bridge, and makes another one afterwards.
        engine.docker("network connect local web")?;
        web.serves_its_port()?;
        is_clean(cluster, 0)?;
        engine.docker("network disconnect local web")?;
        leads_out_through(&web, "10.0.0.1", 3)?;

        engine.docker("network disconnect one web")?;
        leads_out_through(&web, "10.0.1.1", 2)?;
        engine.docker("network disconnect two web")?;
        leads_out_through(&web, "172.", 2)?;
        is_clean(cluster, 0)?;

        // One network with the option suffices at the start.
        let both = start(cluster, 0, "both", 8002, "--net plain --net two")?;
        leads_out_through(&both, "10.0.1.1", 2)?;
        warns(cluster, 0, &[])?;

        an_existing_network_takes_the_option(cluster, &web)
    })
}

#[test]
fn a_container_chooses_its_default_route_as_on_a_bridge_with_newest_engine() -> Result<()> {
    on_engines(&[NEWEST], |cluster| {
        let engine = cluster.engine(0);
        engine.docker("network create local")?;
        for network in ["one", "two"] {
            cluster.cli(0).run(&format!("network create {network} --one-interface --ipv6 --wait"))?;
        }

        for (network, port) in [("local", 8000), ("one", 8001)] {
            let name = format!("vpn-{network}");
            let vpn = start(cluster, 0, &name, port, &format!("--cap-add NET_ADMIN --net {network}"))?;
            vpn.is_as_on_a_bridge()?;
            leaks_nothing_after_its_tunnel(&vpn).context(network)?;
        }

        // docs/known-issues.md: such a container joins a bridge only while it is stopped.
        start(cluster, 0, "admin", 8002, "--privileged --net one")?;
        fails_with(engine.docker("network connect local admin"), "file exists")?;
        reaches(cluster, 0, "admin", OUTSIDE)?;
        for line in ["stop -t 0 admin", "network connect local admin", "start admin"] {
            engine.docker(line)?;
        }
        reaches(cluster, 0, "admin", OUTSIDE)?;

        for (priorities, gateway) in [([1, 0], "10.0.0.1"), ([0, 1], "10.0.1.1"), ([-1, 0], "10.0.1.1")] {
            let [one, two] = priorities;
            let options = format!("--net name=one,gw-priority={one} --net name=two,gw-priority={two}");
            leads_out_through(&start(cluster, 0, "both", 8003, &options)?, gateway, 2).context(options)?;
            engine.docker("rm -f both")?;
        }
        Ok(())
    })
}

/// Does what a VPN client does to the default routes, and then ends the tunnel.
fn leaks_nothing_after_its_tunnel(vpn: &Subject) -> Result<()> {
    let script =
        "ip link add tun0 up type veth peer name far; ip link set far up; ip address add fd00:7::2/64 dev tun0 nodad
        ip route change default dev tun0; ip -6 route replace default dev tun0
        ip link del tun0; ip route show default; ip -6 route show default";

    let remains = vpn.container.run("sh", &["-ec", script])?;
    ensure!(remains.trim().is_empty(), "{remains}");
    Ok(())
}

/// Checks that a connection to the outside outlasts a command of Docker.
fn keeps_its_connection(cluster: &Cluster, subject: &Subject, line: &str) -> Result<()> {
    let far = listen(cluster.outside(), (OUTSIDE, 0).into())?;
    let call = connect(&subject.container, far.local_addr()?)?;

    cluster.engine(0).docker(line)?;
    converse(&call, &far).map(drop).context(line.to_owned())
}

/// Waits until a container has this number of addresses, and one default route that works.
fn leads_out_through(subject: &Subject, gateway: &str, addresses: usize) -> Result<()> {
    wait_for(&format!("the way through {gateway}"), SOON, || {
        let shown =
            subject.container.run("sh", &["-c", "ip route show default; ip -o -4 address show scope global"])?;
        ensure!(
            shown.starts_with(&format!("default via {gateway}")) && shown.lines().count() == 1 + addresses,
            "{shown}"
        );

        subject.serves_its_port()?;
        subject.exchanges_datagrams(OUTSIDE.into())
    })
    .with_context(|| {
        let show =
            |netns: &Netns| netns.run("sh", &["-c", "ip address; ip route; ip neighbour; bridge link; bridge fdb"]);
        [&subject.container, &subject.host].map(|netns| show(netns).unwrap_or_default()).join("\n")
    })
}

/// `web` runs on `plain`, with two interfaces.
fn an_existing_network_takes_the_option(cluster: &mut Cluster, web: &Subject) -> Result<()> {
    let far = listen(cluster.outside(), (OUTSIDE, 0).into())?;
    let call = connect(&web.container, far.local_addr()?)?;
    cluster.cli(0).run("network set plain --one-interface")?;
    warns(cluster, 0, &["container web has two interfaces", "docker restart web"])?;
    cluster.engine(0).docker("network connect one web")?;
    converse(&call, &far).context("a running container has changed")?;

    cluster.engine(0).docker("network disconnect one web")?;
    cluster.engine(0).docker("restart -t 0 web")?;
    let web = Subject::new(cluster, 0, cluster.engine(0).netns("web")?, [8001, TARGET]);
    web.is_as_on_a_bridge()?;
    warns(cluster, 0, &[])?;

    // Only the kernel tells the next daemon of this container.
    cluster.cli(0).run("network set plain --one-interface=off")?;
    cluster.daemon(0).kill9()?;
    cluster.daemon(0).up()?;
    start(cluster, 0, "next", 8003, "--net one")?;
    web.is_as_on_a_bridge().map(drop)
}

#[test]
fn an_old_engine_keeps_two_interfaces_and_the_status_says_so() -> Result<()> {
    on_engines(&[EngineKind::Suite("trixie")], |cluster| {
        cluster.engine(0).docker(&format!("{CREATE} --ipv6 app"))?;
        let web = start(cluster, 0, "web", 8001, "--net app")?;

        warns(cluster, 0, &["container web has two interfaces", "Docker 28.1", "26.1"])?;
        web.serves_its_port()?;
        reaches(cluster, 0, "web", OUTSIDE6)?;
        ensure!(cluster.engine(0).exec("web", "ip route")?.contains("dev eth1"));

        cluster.engine(0).docker("rm -f web")?;
        warns(cluster, 0, &[])
    })
}

#[test]
fn the_first_ipv6_packet_leaves_without_the_option_with_newest_engine() -> Result<()> {
    on_engines(&[NEWEST], |cluster| {
        cluster.cli(0).run("network create dual --ipv6 --wait")?;

        // The first job also needs the gateway bridge.
        for _ in 0..3 {
            cluster.engine(0).docker(&format!("run --rm --net dual {IMAGE} ping -c 1 -W 5 {OUTSIDE6}"))?;
        }

        cluster.engine(0).docker(&format!("run -d --net dual --name web -p 8080:80 {IMAGE}"))?;
        wait_for("the probing", SOON, || {
            ensure!(cluster.engine(0).exec("web", "cat /proc/sys/net/ipv4/tcp_mtu_probing")?.trim() == "1");
            Ok(())
        })
    })
}

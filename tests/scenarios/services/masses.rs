//! Published ports with more flows than a table has room for by accident.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::time::Instant;

use anyhow::{Context, Result};
use pontoon_tests::lab::{Cluster, OUTSIDE, Programs, run};
use pontoon_tests::wait_for;

use super::oracle::backends::{query, start_dns, start_nginx};
use super::traffic::{Flow, Protocol, Target};
use super::{Member, SOON, create, from_outside, mentions, wait_kernels};

/// Returns the only backend of some ports, on the last of three hosts.
fn publish(cluster: &mut Cluster, ports: &str) -> Result<Member> {
    cluster.cli(0).run("network create app")?;
    let backend = Member::attach(cluster, 2, "web", "app", "")?;
    create(cluster, "web --network app")?;

    cluster.cli(0).run(&format!("publish add web {ports}"))?;
    wait_kernels(cluster)?;
    Ok(backend)
}

/// Calls the first host from sockets that all differ in address or port.
fn from_distinct_sockets(cluster: &Cluster, count: u32, call: impl Fn(UdpSocket) -> Result<()> + Sync) -> Result<()> {
    let source = |number: u32| Ipv4Addr::from_bits(OUTSIDE.to_bits() + 1 + number / 50_000);
    for number in (0..count).step_by(50_000) {
        cluster.outside().ip(&format!("address add {}/32 dev lo", source(number)))?;
    }

    let to = SocketAddr::from((cluster.hosts()[0].address, 53));
    cluster.outside().enter(|| {
        (0..count).try_for_each(|number| {
            let socket = UdpSocket::bind((source(number), 10_000 + (number % 50_000) as u16))?;
            socket.connect(to)?;
            socket.set_read_timeout(Some(SOON))?;
            call(socket).with_context(|| format!("after {number} flows"))
        })
    })
}

#[test]
fn a_dns_server_answers_200_000_sockets_before_release() -> Result<()> {
    run(|cluster| {
        let backend = publish(cluster, "53/udp")?;
        start_dns(&Programs::new(cluster, &cluster.hosts()[2])?, &backend.netns, 53)?;
        from_distinct_sockets(cluster, 200_000, |socket| query(&socket))
    })
}

/// Unlike dnsmasq, this server leaves the source of its answers to the kernel.
#[test]
fn a_wildcard_socket_answers_200_000_sockets_before_release() -> Result<()> {
    run(|cluster| {
        let _backend = publish(cluster, "53:8080/udp")?;
        from_distinct_sockets(cluster, 200_000, |socket| Flow::Udp(socket).ask().map(drop))
    })
}

#[test]
fn full_connection_tracking_is_reported_before_release() -> Result<()> {
    run(|cluster| {
        let _backend = publish(cluster, "53:8080/udp")?;
        super::sysctl(&cluster.hosts()[0].netns, "net.netfilter.nf_conntrack_udp_timeout=300")?;

        let limit: u32 = std::fs::read_to_string("/proc/sys/net/netfilter/nf_conntrack_max")?.trim().parse()?;
        from_distinct_sockets(cluster, limit + 5000, |socket| Ok(socket.send(b"-").map(drop)?))?;
        wait_for("the warning", SOON * 2, || {
            let warnings = &cluster.status(0)?["warnings"];
            mentions(warnings, &["connection tracking of this host was full"]).then_some(()).context(warnings.clone())
        })
    })
}

#[test]
fn haproxy_keeps_200_connections_through_50_000_short_ones_before_release() -> Result<()> {
    run(|cluster| {
        let backend = publish(cluster, "80")?;
        let programs = Programs::new(cluster, &cluster.hosts()[2])?;
        start_nginx(&programs, &backend.netns, "web", 80)?;

        let servers = cluster.hosts().iter().map(|host| format!(" server {} {}:80\n", host.name, host.address));
        let config =
            "global\n maxconn 400\nlisten web\n bind 127.0.0.1:80\n balance roundrobin\n retries 0\n".to_owned();
        std::fs::write(programs.root().join("tmp/haproxy.cfg"), servers.fold(config, |text, line| text + &line))?;
        programs.run_in(cluster.outside(), "haproxy -q -D -f /tmp/haproxy.cfg")?;

        let front = SocketAddr::from((Ipv4Addr::LOCALHOST, 80));
        let call = |number| -> Result<Flow> {
            let flow = Flow::open(Protocol::Tcp, front, SOON)?;
            flow.ask().with_context(|| format!("connection {number}"))?;
            Ok(flow)
        };
        cluster.outside().enter(|| {
            let kept = (0..200).map(call).collect::<Result<Vec<_>>>()?;
            let begun = Instant::now();
            (0..50_000).try_for_each(|number| call(number).map(drop))?;

            let lost = kept.iter().filter(|flow| flow.ask().is_err()).count();
            println!("50,000 connections in {:.1?}", begun.elapsed());
            anyhow::ensure!(lost == 0, "{lost} of the kept connections are lost");
            Ok(())
        })
    })
}

#[test]
fn the_longest_range_opens_and_closes_before_release() -> Result<()> {
    run(|cluster| {
        let _backend = publish(cluster, "20000-21023:7057-8080/udp")?;
        let last: Target = from_outside(cluster, 0, 21_023).only_ipv4().only(Protocol::Udp);
        last.leads_to(&["web"])?;

        cluster.cli(0).run("publish rm web 20000-21023/udp")?;
        last.is_refused()
    })
}

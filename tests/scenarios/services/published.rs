//! Published ports, with clients outside the cluster.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, Options, run_with};
use pontoon_tests::refusal::fails_with;
use pontoon_tests::wait_for;
use serde_json::json;

use super::balancing::udp_flows_leave_a_drained_backend;
use super::traffic::{Connections, PORT, Protocol, Server, Target};
use super::{
    BOTH_PORTS, Member, OUTSIDER, PUBLISHED, SOON, create, from_outside, has_no_link, items, mentions, restart_all,
    shows, sysctl,
};
use crate::metrics::{LISTEN, scrape, serving};

const BOTH: [&str; 2] = ["w1", "w2"];

#[test]
fn every_host_answers_and_backends_see_the_real_client() -> Result<()> {
    run_with(serving(3, LISTEN), |cluster| {
        cluster.hosts().iter().try_for_each(|host| sysctl(&host.netns, "net.ipv4.conf.all.rp_filter=1"))?;
        cluster.init()?;
        cluster.join(1, 0)?;
        cluster.cli(0).run("network create app --ipv6")?;
        let first = Member::attach(cluster, 0, "w1", "app", "--alias web")?;
        let second = Member::attach(cluster, 1, "w2", "app", "--alias web")?;
        create(cluster, "web --network app")?;
        cluster.cli(1).run(&format!("publish add web {BOTH_PORTS}"))?;
        let entries = [0, 1, 2].map(|host| from_outside(cluster, host, PUBLISHED).seen_as(&OUTSIDER));
        entries[..2].iter().try_for_each(|entry| entry.leads_to(&BOTH))?;
        an_observer_joins_with_a_taken_port(cluster, &entries[2])?;

        let old = Connections::open(&entries[2])?;
        for setting in ["off", "on"] {
            cluster.cli(0).run(&format!("cluster set fast-path={setting}"))?;
            cluster.wait_same_state()?;
            entries.iter().try_for_each(|entry| entry.leads_to(&BOTH))?;
            entries[2].carries_large_messages()?;
        }
        udp_flows_leave_a_drained_backend(cluster, &entries[2], &BOTH)?;
        hosts_and_containers_call_the_port(cluster, &first)?;
        restart_all(cluster, || entries[2].leads_to(&BOTH).and(old.go_on()))?;
        old.go_on()?;

        let host = &cluster.hosts()[2].netns;
        for netns in [&second.netns, host] {
            netns.run("nft", &["flush ruleset"])?;
            entries[2].is_repaired(&BOTH).with_context(|| format!("a flush in {}", netns.name()))?;
        }
        cluster.cli(2).run("leave")?;
        has_no_link(cluster, 2)?;
        Server::start(host, "own", PUBLISHED).context("the port is still bound after `leave`")?;
        entries[0].leads_to(&BOTH)?;
        nothing_remains(cluster, &first)
    })
}

#[test]
fn the_reset_of_a_local_backend_without_its_return_path_is_hidden_too() -> Result<()> {
    run_with(Options { hosts: 1, ..Options::default() }, |cluster| {
        cluster.form()?;
        cluster.cli(0).run("network create app --ipv6")?;
        let Member { netns, server, .. } = Member::attach(cluster, 0, "web", "app", "")?;
        create(cluster, "web --network app")?;
        cluster.cli(0).run(&format!("publish add web {BOTH_PORTS}"))?;
        let entry = from_outside(cluster, 0, PUBLISHED).only(Protocol::Tcp);
        entry.leads_to(&["web"])?;
        cluster.daemon(0).kill9()?;
        drop(server);
        // A container is in this state for a moment while its engine stops it.
        ["-4", "-6"].into_iter().try_for_each(|family| netns.ip(&format!("{family} rule del pref 50")).map(drop))?;
        for address in [false, true].map(|v6| cluster.hosts()[0].address_of(v6)) {
            let start = Instant::now();
            let result = Target::new(cluster.outside(), &[address], PUBLISHED).only(Protocol::Tcp).open();
            ensure!(format!("{result:?}").contains("refused"), "{result:?}");
            ensure!(start.elapsed() >= Duration::from_millis(900), "{address} has not repeated its SYN");
        }
        Ok(())
    })
}

/// The third host has no container.
fn an_observer_joins_with_a_taken_port(cluster: &Cluster, entry: &Target) -> Result<()> {
    let host = &cluster.hosts()[2].netns;
    let own = Server::start(host, "own", PUBLISHED)?;
    let token = cluster.cli(0).run("token create --role observer")?;
    cluster.set_token(token["join_token"].as_str().context("no token")?);
    cluster.join(2, 0)?;
    shows(cluster, 0, "service inspect web", |answer| {
        items(&answer["service"]["ports"]).all(|port| port["taken_on"] == json!(["h3"]))
            && mentions(&answer["warnings"], &["443/tcp", "h3"])
    })?;
    shows(cluster, 2, "status", |status| mentions(&status["warnings"], &["443/tcp"]))?;
    scrape(cluster, 2)?.is("pontoon_published_ports_taken", 2.0)?;
    entry.leads_to(&["own"])?;
    drop(own);
    entry.leads_to(&BOTH)?;
    fails_with(Server::start(host, "late", PUBLISHED).map(drop), "already in use")?;
    shows(cluster, 2, "service inspect web", |answer| {
        answer["service"]["ports"][0]["open_on"] == json!(["h1", "h2", "h3"]) && answer["warnings"] == json!([])
    })
}

/// The port is the only way into the network for a host that is not exposed.
fn hosts_and_containers_call_the_port(cluster: &Cluster, backend: &Member) -> Result<()> {
    for host in [0, 2].map(|host| &cluster.hosts()[host]) {
        let addresses = [host.address_of(false), host.address_of(true)];
        Target::new(&host.netns, &addresses, PUBLISHED).leads_to(&BOTH)?;
        Target::new(&backend.netns, &addresses, PUBLISHED).leads_to(&BOTH)?;
    }
    Target::new(&cluster.hosts()[2].netns, &backend.addresses, PORT).is_closed(&backend.server)
}

fn nothing_remains(cluster: &Cluster, backend: &Member) -> Result<()> {
    cluster.cli(0).run("publish rm web 443 443/udp")?;
    has_no_link(cluster, 0)?;
    has_no_link(cluster, 1)?;
    wait_for("the removal of the return path", SOON, || {
        let routing = backend.netns.run("sh", &["-ec", "ip rule; ip -6 rule; ip route show table all"])?;
        // The numbers of Pontoon's tables, 0x5054NNNN, begin with these digits.
        ensure!(!routing.contains(" 1347"), "{routing}");
        Ok(())
    })?;
    wait_for("the port to be free", SOON, || Server::start(&cluster.hosts()[0].netns, "own", PUBLISHED)).map(drop)
}

#[test]
fn selected_hosts_serve_an_internal_network_over_a_narrow_path() -> Result<()> {
    run_with(Options { hosts: 2, ..Options::default() }, |cluster| {
        cluster.form()?;
        let cli = cluster.cli(0);
        cli.run("network create app --ipv6 --internal")?;
        cli.run("node label h1 edge=yes")?;
        create(cluster, "web --network app")?;
        cli.run(&format!("publish add web {BOTH_PORTS} --nodes label=edge"))?;
        let entries = [0, 1].map(|host| from_outside(cluster, host, PUBLISHED).seen_as(&OUTSIDER));
        entries[0].is_refused()?;
        let backend = Member::attach(cluster, 1, "w1", "app", "--alias web")?;
        entries[0].leads_to(&["w1"])?;
        entries[1].is_refused()?;
        has_no_link(cluster, 1)?;
        cli.run("node label h2 edge=yes")?;
        entries[1].leads_to(&["w1"])?;

        // The return path must not open a way out of the internal network.
        backend.to(&OUTSIDER).is_closed(&Server::start(cluster.outside(), "outside", PORT)?)?;

        // Only the router knows the limit, so the backend needs the router's ICMP errors.
        for address in OUTSIDER {
            cluster.router().ip(&format!("route add {address} dev out0 mtu lock 1300"))?;
        }
        entries[0].carries_large_messages()?;

        // A VPN client routes all packets without its own mark into its tunnel, as wg-quick does.
        let vpn = "ip link add vpn up type bridge; for family in -4 -6; do
            ip $family route add default dev vpn table 51820
            ip $family rule add priority 32765 not fwmark 51820 table 51820
            ip $family rule add priority 32764 table main suppress_prefixlength 0; done";
        backend.netns.run("sh", &["-ec", vpn])?;
        entries[0].leads_to(&["w1"])
    })
}

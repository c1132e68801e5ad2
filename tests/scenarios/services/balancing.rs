//! Connections from containers to a service, while backends, daemons and hosts come and go.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, run};
use pontoon_tests::{elapse, wait_for};
use pontoon_timing::bench_bound;

use super::traffic::{Connections, Load, PORT, Protocol, Target};
use super::{BOTH_PORTS, Member, PUBLISHED, SOON, create, from_outside, has_state, restart_all};

/// Names of the backends, in the order of their hosts.
const ALL: [&str; 3] = ["w1", "w2", "w3"];

/// Creates the service `web` with a backend on each host. Returns the service's addresses and the backends.
fn three_backends(cluster: &Cluster) -> Result<(Vec<IpAddr>, Vec<Member>)> {
    cluster.cli(0).run("network create app --ipv6")?;
    let attach = |host| Member::attach(cluster, host, ALL[host], "app", "--alias web --label tier=front");
    let backends = (0..3).map(attach).collect::<Result<_>>()?;
    let web = create(cluster, "web --network app")?;
    ensure!(web.len() == 2, "{web:?}");
    Ok((web, backends))
}

#[test]
fn connections_are_spread_and_survive_every_change() -> Result<()> {
    run(|cluster| {
        let (web, backends) = three_backends(cluster)?;
        let client = Member::attach(cluster, 0, "client", "app", "--label tier=back")?;
        let target = client.to(&web).seen_as(&client.addresses);
        target.leads_to(&ALL)?;
        let old = Connections::open(&target)?;
        for setting in ["off", "on"] {
            cluster.cli(0).run(&format!("cluster set fast-path={setting}"))?;
            cluster.wait_same_state()?;
            target.leads_to(&ALL)?;
            backends[1].to(&web).seen_as(&backends[1].addresses).leads_to(&ALL)?;
            target.carries_large_messages()?;
            old.go_on()?;
        }
        drains_keep_connections(cluster, &target, &old)?;
        udp_flows_leave_a_drained_backend(cluster, &target, &ALL)?;
        one_way_senders_follow_the_backends(cluster, &client)?;
        sticky_clients_stay(cluster, &[&client, &backends[0], &backends[1], &backends[2]])?;
        a_client_uses_two_networks(cluster, &web)?;
        restart_all(cluster, || target.leads_to(&ALL).and(old.go_on()))?;
        let table = format!("pontoon_{}_services", cluster.overlay(0).name().replace('-', "_"));
        a_new_table_costs_no_request(cluster, &client, &table, &target)?;
        old.go_on()?;

        client.netns.run("nft", &["flush ruleset"])?;
        backends[0].netns.run("nft", &[&format!("flush map ip {table} backends")])?;
        target.is_repaired(&ALL)?;
        backends[0].to(&web).is_repaired(&ALL)?;
        a_closed_listener_costs_no_request(cluster, &target)?;
        a_port_without_a_listener_is_refused(&client, &web)?;
        for service in ["web.app", "cart", "logs"] {
            cluster.cli(0).run(&format!("service rm {service}"))?;
        }
        wait_for("the removal of the tables", SOON, || {
            let rules = client.netns.ruleset()?;
            ensure!(!rules.contains(&table), "{rules}");
            Ok(())
        })
    })
}

fn drains_keep_connections(cluster: &Cluster, target: &Target, old: &Connections) -> Result<()> {
    for (host, name) in ALL.iter().enumerate() {
        cluster.cli(host).run(&format!("service drain web {name}"))?;
        match &ALL[host + 1..] {
            [] => target.is_refused()?,
            rest => target.leads_to(rest)?,
        }
        old.go_on()?;
    }
    has_state(cluster, 0, "w2", "drained")?;
    ALL.iter().try_for_each(|name| cluster.cli(0).run(&format!("service drain web {name} --undo")).map(drop))?;
    target.leads_to(&ALL)?;
    old.go_on()
}

/// `all` are the backends of the service `web`.
pub(super) fn udp_flows_leave_a_drained_backend(cluster: &Cluster, target: &Target, all: &[&str]) -> Result<()> {
    for flow in target.clone().only(Protocol::Udp).open()? {
        let first = flow.ask()?.server;
        cluster.cli(0).run(&format!("service drain web {first}"))?;

        // docs/known-issues.md: a new socket does not depend on the search for old flows.
        wait_for("new UDP flows to avoid the backend", SOON, || {
            for new in target.clone().only(Protocol::Udp).open()? {
                ensure!(new.ask()?.server != first, "{new:?} has got {first}");
            }
            Ok(())
        })?;
        wait_for("the UDP flow to move", SOON, || {
            ensure!(flow.ask()?.server != first, "{flow:?} stays with {first}");
            Ok(())
        })?;
        cluster.cli(0).run(&format!("service drain web {first} --undo"))?;
        target.leads_to(all)?;
    }
    Ok(())
}

/// The senders begin before the first backend, and never get an answer.
fn one_way_senders_follow_the_backends(cluster: &Cluster, client: &Member) -> Result<()> {
    let target = client.to(&create(cluster, "logs --network app --select alias=sink")?);
    let flows = target.clone().only(Protocol::Udp).open()?;
    for (host, name) in [(1, "sink1"), (2, "sink2")] {
        target.is_refused()?;
        flows.iter().for_each(|flow| drop(flow.send("line")));
        let sink = Member::attach(cluster, host, name, "app", "--alias sink")?;
        for flow in &flows {
            let before = sink.server.datagrams();
            wait_for(&format!("datagrams at {name}"), SOON, || {
                flow.send("line")?;
                ensure!(sink.server.datagrams() > before + 2, "{flow:?} leads elsewhere");
                Ok(())
            })?;
        }
        cluster.cli(host).run(&format!("detach --name {name}"))?;
    }
    Ok(())
}

fn sticky_clients_stay(cluster: &Cluster, clients: &[&Member]) -> Result<()> {
    let cart = create(cluster, "cart --network app --select label=tier=front --sticky")?;
    let choices = |absent: &str| {
        wait_for("a single backend for each client", SOON, || {
            let samples = clients.iter().map(|client| client.to(&cart).sample()).collect::<Result<Vec<_>>>()?.concat();
            ensure!(samples.iter().all(|sample| sample.len() == 1 && !sample.contains(absent)), "{samples:?}");
            Ok(samples.into_iter().flatten().collect::<Vec<_>>())
        })
    };
    let before = choices("client")?;
    ensure!(BTreeSet::from_iter(&before).len() > 1, "all clients have the same backend");
    let drained = &before[0];
    cluster.cli(0).run(&format!("service drain cart {drained}"))?;
    let after = choices(drained)?;
    ensure!(before.iter().zip(&after).all(|(old, new)| old == new || old == drained), "{before:?}, then {after:?}");
    Ok(())
}

/// Both networks have a service with the name `web`.
fn a_client_uses_two_networks(cluster: &Cluster, web: &[IpAddr]) -> Result<()> {
    cluster.cli(0).run("network create back --internal")?;
    let _backend = Member::attach(cluster, 2, "db", "back", "")?;
    let other = create(cluster, "web --network back --select name=db")?;
    let (both, _) = cluster.attached(1, "both", "app")?;
    cluster.attach(&both, "back", "")?;
    Target::new(&both.netns, &other, PORT).leads_to(&["db"])?;
    Target::new(&both.netns, web, PORT).leads_to(&ALL)?;
    let error = cluster.cli(0).refused("service inspect web")?;
    ensure!(error.text().contains("app") && error.text().contains("back"), "{error}");
    cluster.cli(1).run(&format!("detach --network back --netns {}", both.netns.path().display()))?;
    cluster.cli(0).run("service rm web.back")?;
    Target::new(&both.netns, web, PORT).leads_to(&ALL)
}

/// The daemon starts and finds a table with other rules, as after an upgrade.
fn a_new_table_costs_no_request(cluster: &mut Cluster, client: &Member, table: &str, target: &Target) -> Result<()> {
    let load = Load::start(target);
    cluster.daemon(0).term()?;
    client.netns.run("nft", &[&format!("add chain ip {table} former; add rule ip {table} former accept")])?;
    cluster.daemon(0).up()?;
    wait_for("a new table", SOON, || (!client.netns.ruleset()?.contains("former")).then_some(()).context("no change"))?;
    load.lost_nothing()?;
    cluster.wait_all_ready()
}

/// A server closes its listener a moment before the backend leaves the service.
fn a_closed_listener_costs_no_request(cluster: &Cluster, target: &Target) -> Result<()> {
    let closing = Member::attach(cluster, 1, "w4", "app", "--alias web")?;
    target.leads_to(&["w1", "w2", "w3", "w4"])?;
    drop(closing.server);
    let load = Load::start(target);
    elapse(Duration::from_millis(100));
    cluster.cli(0).run("service drain web w4")?;
    load.note_drain();
    load.lost_nothing()
}

/// The client repeats its SYN once, and then gets the refusal.
fn a_port_without_a_listener_is_refused(client: &Member, web: &[IpAddr]) -> Result<()> {
    for address in web {
        let start = Instant::now();
        let result = Target::new(&client.netns, &[*address], PORT + 1).only(Protocol::Tcp).open();
        ensure!(format!("{result:?}").contains("refused"), "{result:?}");
        bench_bound(start.elapsed(), Duration::from_secs(2));
    }
    Ok(())
}

#[test]
fn backends_of_a_dead_host_leave_with_and_without_a_majority() -> Result<()> {
    run(|cluster| {
        let (web, backends) = three_backends(cluster)?;
        cluster.cli(0).run(&format!("publish add web {BOTH_PORTS}"))?;
        let lone = backends[0].to(&create(cluster, "lone --network app --select name=w3")?);
        let targets = [backends[0].to(&web), from_outside(cluster, 0, PUBLISHED)];
        let lead_to = |servers: &[&str]| targets.iter().try_for_each(|target| target.leads_to(servers));
        lead_to(&ALL)?;

        // The containers of a dead daemon still work, and serve if no other backend does.
        cluster.daemon(2).kill9()?;
        has_state(cluster, 0, "w3", "standby")?;
        lead_to(&ALL[..2])?;
        lone.leads_to(&["w3"])?;
        cluster.daemon(2).up()?;
        lead_to(&ALL)?;

        for host in [2, 1] {
            let start = Instant::now();
            cluster.cut(host)?;
            lead_to(&ALL[..host])?;
            lone.is_refused()?;
            println!("{host} of 3 hosts remain: the backend left after {:.1?}", start.elapsed());
            bench_bound(start.elapsed(), Duration::from_secs(10));
            has_state(cluster, 0, ALL[host], "host_down")?;
        }
        cluster.heal(1)?;
        cluster.heal(2)?;
        lead_to(&ALL)?;
        lone.leads_to(&["w3"])
    })
}

/// The test of a host connects, and sends a FIN. The rule stands for a death between these two packets.
#[test]
fn the_backend_of_a_host_that_dies_during_its_test_leaves() -> Result<()> {
    run(|cluster| {
        let (_, backends) = three_backends(cluster)?;
        let lone = backends[0].to(&create(cluster, "lone --network app --select name=w3")?);

        let lose_fin = ["-I", "INPUT", "-p", "tcp", "--dport", "7300", "--tcp-flags", "FIN", "FIN", "-j", "DROP"];
        cluster.hosts()[2].netns.run("iptables", &lose_fin)?;
        cluster.daemon(2).pause()?;
        has_state(cluster, 0, "w3", "standby")?;
        lone.leads_to(&["w3"])?;

        cluster.cut(2)?;
        lone.is_refused()
    })
}

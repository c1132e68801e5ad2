//! Containers find each other by name across hosts.

use std::collections::BTreeSet;
use std::io::Write;
use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{RData, RecordType};
use pontoon_tests::lab::dns::{ANSWERED, DnsClient, Resolver, question};
use pontoon_tests::lab::{Cluster, Daemon, DaemonOptions, IMAGE, Options, ROUTER, run_with};
use pontoon_tests::wait_for;
use pontoon_timing::bench_bound;

use super::super::metrics::scrape;
use super::restarts::{TWO, placed};
use super::{CREATE, Compose, NEWEST, SOON, appears, on_engines, run_on};

/// Name server on the host itself, such as dnsmasq.
const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
/// Name server that a user sets with `--dns`: a second address of the router.
const GIVEN: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 168, 140, 2));

/// Returns a DNS client in a container.
pub(super) fn dns_client(cluster: &Cluster, host: usize, container: &str) -> Result<DnsClient> {
    DnsClient::in_container(cluster.engine(host), container)
}

/// Waits until a name resolves to exactly these addresses in a container, in any order.
pub(super) fn resolves(dns: &DnsClient, name: &str, to: &[IpAddr], within: Duration) -> Result<()> {
    wait_for(&format!("{name} to be {to:?}"), within, || {
        let mut found = dns.addresses(name)?;
        found.sort();
        ensure!(found == to, "it is {found:?}");
        Ok(())
    })
}

/// Waits as [`resolves`] does. On an idle machine, the answer must follow a change within a second.
fn follows(dns: &DnsClient, name: &str, to: &[IpAddr]) -> Result<()> {
    let begin = Instant::now();
    resolves(dns, name, to, SOON)?;
    bench_bound(begin.elapsed(), Duration::from_secs(1));
    Ok(())
}

/// Returns a container's address on a network, according to the engine.
pub(super) fn address(cluster: &Cluster, host: usize, network: &str, container: &str) -> Result<IpAddr> {
    let format = format!("{{{{(index .NetworkSettings.Networks \"{network}\").IPAddress}}}}");
    Ok(cluster.engine(host).docker_args(&["inspect", "--format", &format, container])?.parse()?)
}

/// Resolves a container on the other host by name, alias, id and address, over UDP and TCP.
fn finds_the_other(cluster: &Cluster, host: usize, own: &str, other: &str, alias: &str) -> Result<()> {
    let there = address(cluster, 1 - host, "app", other)?;
    let id = cluster.engine(1 - host).docker(&format!("inspect --format {{{{.Id}}}} {other}"))?;
    let short = id.get(..12).context("no id")?.to_owned();
    let dns = dns_client(cluster, host, own)?;
    for name in [other, &format!("{other}.app"), alias, &format!("{alias}.app"), &short, &other.to_uppercase()] {
        resolves(&dns, name, &[there], SOON)?;
    }
    ensure!(dns.name_of(there)? == [format!("{other}.app.")], "{:?}", dns.name_of(there)?);
    let by_tcp = dns.query_by_tcp(other, RecordType::A)?;
    ensure!(by_tcp.answers.len() == 1, "{by_tcp:?}");
    // The name exists and has no IPv6 address.
    let no_data = dns.query(other, RecordType::AAAA)?;
    ensure!(no_data.metadata.response_code == ResponseCode::NoError && no_data.answers.is_empty(), "{no_data:?}");
    Ok(())
}

/// Asks for an outside name and checks that the resolver received the query.
fn resolves_outside(dns: &DnsClient, name: &str, resolver: &Resolver) -> Result<()> {
    let found = dns.addresses(name)?;
    ensure!(found == [IpAddr::from(ANSWERED)], "{name} is {found:?}");
    ensure!(resolver.queries().iter().any(|query| query == name), "it was asked for {:?}", resolver.queries());
    Ok(())
}

#[test]
fn names_of_other_hosts_with_every_kind_of_resolver() -> Result<()> {
    on_engines(&TWO, every_kind_of_resolver)
}

fn every_kind_of_resolver(cluster: &mut Cluster) -> Result<()> {
    cluster.router().ip(&format!("addr add {GIVEN}/24 dev ens33"))?;
    let lan = Resolver::start(cluster.router(), ROUTER.into())?;
    let given = Resolver::start(cluster.router(), GIVEN)?;
    let hosts: Vec<Resolver> =
        cluster.hosts().iter().map(|host| Resolver::start(&host.netns, LOOPBACK)).collect::<Result<_>>()?;
    cluster.cli(0).run("network create app --wait")?;
    let set_ups = [
        ("lan", &[IpAddr::from(ROUTER)][..], ""),
        ("loopback", &[LOOPBACK], ""),
        ("none", &[], ""),
        ("given", &[IpAddr::from(ROUTER)], "--dns 192.168.140.2 --dns-search example.test"),
    ];
    for (round, (set_up, servers, options)) in set_ups.into_iter().enumerate() {
        let names = [0, 1].map(|host| format!("{set_up}{host}"));
        let aliases = [0, 1].map(|host| format!("alias-{set_up}{host}"));
        for host in [0, 1] {
            cluster.engine(host).set_name_servers(servers)?;
            run_on(cluster, host, "app", &names[host], &format!("--network-alias {} {options}", aliases[host]))?;
        }
        // A query for a name that is still unknown would go to the upstream name server.
        placed(cluster, 2 * (round + 1))?;
        for host in [0, 1] {
            finds_the_other(cluster, host, &names[host], &names[1 - host], &aliases[1 - host])
                .with_context(|| format!("on h{} with the set-up {set_up}", host + 1))?;
            let dns = dns_client(cluster, host, &names[host])?;
            let outside = format!("{set_up}{host}.example.com");
            match set_up {
                "lan" => resolves_outside(&dns, &outside, &lan),
                "loopback" => resolves_outside(&dns, &outside, &hosts[host]),
                "given" => resolves_outside(&dns, &outside, &given),
                _ => Ok(()),
            }
            .with_context(|| format!("on h{} with the set-up {set_up}", host + 1))?;
            // Resolves the name with `nslookup` and `ping` too.
            let shown = cluster.engine(host).exec(&names[host], &format!("nslookup {}.", names[1 - host]))?;
            let there = address(cluster, 1 - host, "app", &names[1 - host])?;
            ensure!(shown.contains(&there.to_string()), "{shown}");
            cluster.engine(host).exec(&names[host], &format!("ping -c 1 -W 1 {}", names[1 - host]))?;
        }
    }
    // Programs in the container append the search domain that the user has set.
    let _ = cluster.engine(1).try_docker("exec given1 nslookup elsewhere")?;
    ensure!(given.queries().iter().any(|name| name == "elsewhere.example.test"), "{:?}", given.queries());
    // No upstream name server received a query for a container's name.
    let queries = [lan.queries(), given.queries(), hosts[0].queries(), hosts[1].queries()].concat();
    let is_outside = |name: &&String| [".example.com", ".example.test"].iter().any(|zone| name.ends_with(zone));
    let inside: Vec<_> = queries.iter().filter(|name| !is_outside(name)).collect();
    ensure!(inside.is_empty(), "{inside:?}");
    Ok(())
}

#[test]
fn names_go_on_when_the_daemon_is_killed() -> Result<()> {
    on_engines(&TWO, |cluster| names_without_the_daemon(cluster, Daemon::kill9, Daemon::up))
}

#[test]
fn names_go_on_when_the_daemon_is_stopped_before_release() -> Result<()> {
    on_engines(&TWO, |cluster| names_without_the_daemon(cluster, |daemon| daemon.term().map(drop), Daemon::up))
}

#[test]
fn names_go_on_when_the_daemon_hangs_before_release() -> Result<()> {
    on_engines(&TWO, |cluster| names_without_the_daemon(cluster, |daemon| daemon.pause(), |daemon| daemon.resume()))
}

/// Each host has a replica of `web`, and a bridge with a foreign container that has the name of the other host's container.
fn names_without_the_daemon(
    cluster: &mut Cluster,
    stop: fn(&mut Daemon) -> Result<()>,
    start: fn(&mut Daemon) -> Result<()>,
) -> Result<()> {
    let lan = Resolver::start(cluster.router(), ROUTER.into())?;
    cluster.cli(0).run("network create app --wait")?;
    for host in [0, 1] {
        cluster.engine(host).set_name_servers(&[ROUTER.into()])?;
        run_on(cluster, host, "app", &format!("a{host}"), "--dns-search example.com")?;
        run_on(cluster, host, "app", &format!("b{host}"), "--network-alias web")?;

        cluster.engine(host).docker("network create local")?;
        run_on(cluster, host, "local", "foreign", &format!("--network-alias a{} --network-alias b{host}", 1 - host))?;
        cluster.engine(host).docker(&format!("network connect local a{host}"))?;
    }

    for host in [0, 1] {
        let own = format!("b{host}");
        let other = format!("a{}", 1 - host);
        let there = address(cluster, 1 - host, "app", &other)?;
        let beside = address(cluster, host, "app", &own)?;
        let dns = dns_client(cluster, host, &format!("a{host}"))?;
        resolves(&dns, &other, &[there], SOON)?;
        resolves(&dns, &own, &[beside], SOON)?;

        stop(cluster.daemon(host))?;
        wait_for("the standby resolver", SOON * 2, || dns.addresses("foreign"))?;
        for number in 0..200 {
            resolves_outside(&dns, &format!("n{number}.example.com"), &lan)
                .with_context(|| format!("after {number} names, without the daemon of h{}", host + 1))?;
            ensure!(dns.addresses(&format!("{own}.app"))? == [beside], "{own} after {number} names");
        }
        ensure!(dns.addresses("foreign")? == [address(cluster, host, "local", "foreign")?]);
        ensure!(dns_client(cluster, host, &own)?.addresses(&own)? == [beside]);
        let found = dns.addresses(&own)?;
        ensure!(found.iter().all(|address| *address == beside), "{own} is {found:?}");

        // A stub resolver tries the search domain after the failure.
        for name in ["web", &other, &format!("{other}.example.com")] {
            for answer in [dns.query(name, RecordType::A)?, dns.query_by_tcp(name, RecordType::A)?] {
                ensure!(answer.metadata.response_code == ResponseCode::ServFail, "{answer}");
            }
        }

        start(cluster.daemon(host))?;
        resolves(&dns, &other, &[there], SOON)?;
        wait_for("the end of the standby resolver's sockets", SOON, || {
            let open = cluster.engine(host).netns(&own)?.run("ss", &["-Hlntu"])?;
            ensure!(!open.contains("127.0.0.14"), "{open}");
            Ok(())
        })?;
    }
    Ok(())
}

/// The daemon gets no report from Docker's API, as on a busy or booting host.
#[test]
fn the_first_answer_has_all_replicas_without_a_report_of_docker() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        cluster.cli(0).run("network create app --wait")?;
        let mut replicas = Vec::new();
        for host in [0, 1] {
            run_on(cluster, host, "app", "web", "--network-alias both")?;
            replicas.push(address(cluster, host, "app", "web")?);
        }
        replicas.sort();
        cluster.engine(0).docker("network create local")?;
        run_on(cluster, 0, "local", "foreign", "--network-alias both")?;
        resolves(&dns_client(cluster, 0, "web")?, "web", &replicas, SOON)?;

        let daemon = cluster.daemon(0);
        daemon.term()?;
        daemon.options_mut().args.extend(["--docker", "/run/silent.sock"].map(str::to_owned));
        daemon.up()?;
        cluster.wait_all_ready()?;

        run_on(cluster, 0, "app", "client", "--link both:front --net local")?;
        let dns = dns_client(cluster, 0, "client")?;
        for name in ["web", "both.app", "front.app"] {
            let mut found = dns.addresses(name)?;
            found.sort();
            ensure!(found == replicas, "{name} is {found:?}");
        }

        // Only the report tells which network comes first. The waiting query holds up no other.
        dns.send(&question("both", RecordType::A)?.to_vec()?)?;
        dns.send(&question("foreign", RecordType::A)?.to_vec()?)?;
        let first = Message::from_vec(&dns.receive()?)?;
        ensure!(first.queries[0].name().to_ascii() == "foreign." && first.answers.len() == 1, "{first}");
        Ok(())
    })
}

#[test]
fn a_name_is_fresh_and_only_of_networks_that_the_asker_is_on() -> Result<()> {
    // Three hosts make three voters; two voters are killed below.
    run_with(Options { hosts: 3, engines: TWO.to_vec(), ..Options::default() }, |cluster| {
        cluster.form()?;
        // Upstream resolver for unknown names.
        let _lan = Resolver::start(cluster.router(), ROUTER.into())?;
        for host in [0, 1] {
            cluster.engine(host).set_name_servers(&[ROUTER.into()])?;
        }
        for network in ["app", "other"] {
            cluster.engine(0).docker(&format!("{CREATE} {network}"))?;
            appears(cluster, 1, network)?;
        }
        run_on(cluster, 0, "app", "near", "")?;
        run_on(cluster, 0, "app", "beside", "")?;
        run_on(cluster, 1, "other", "far", "")?;
        let (dns, beside) = (dns_client(cluster, 0, "near")?, dns_client(cluster, 0, "beside")?);
        let there = address(cluster, 1, "other", "far")?;
        let known = |name: &str| cluster.cli(0).run(&format!("dns query {name} --network other"));
        wait_for("the cluster to know it", SOON, || {
            ensure!(known("far")?["matches"].to_string().contains(&there.to_string()));
            Ok(())
        })?;
        for name in ["far", "far.other", "far.app"] {
            ensure!(dns.addresses(name)?.is_empty(), "{name} is told to a container that is on another network");
        }
        ensure!(dns.name_of(there)?.is_empty(), "{there} is told to a container that is on another network");
        cluster.engine(0).docker("network connect other near")?;
        for name in ["far", "far.other"] {
            resolves(&dns, name, &[there], SOON)?;
        }
        ensure!(dns.addresses("far.app")?.is_empty() && beside.addresses("far")?.is_empty());
        cluster.engine(1).docker("stop far")?;
        follows(&dns, "far", &[])?;
        ensure!(dns.name_of(there)?.is_empty(), "{there} has a name still");
        cluster.engine(1).docker("start far")?;
        follows(&dns, "far", &[there])?;
        cluster.engine(0).docker("network disconnect other near")?;
        follows(&dns, "far", &[])?;
        // The resolver's sockets close when a container leaves the last cluster network.
        let sockets = || cluster.engine(0).netns("beside")?.run("ss", &["-Hlntu"]);
        ensure!(sockets()?.contains("127.0.0.13"), "{}", sockets()?);
        cluster.engine(0).docker("network connect bridge beside")?;
        cluster.engine(0).docker("network disconnect app beside")?;
        let disconnected = Instant::now();
        wait_for("our sockets to be gone", SOON, || {
            let open = sockets()?;
            ensure!(!open.contains("127.0.0.12") && !open.contains("127.0.0.13"), "{open}");
            Ok(())
        })?;
        bench_bound(disconnected.elapsed(), Duration::from_secs(1));
        // Without quorum, the daemon answers with the last known address.
        run_on(cluster, 1, "app", "last", "")?;
        let last = address(cluster, 1, "app", "last")?;
        resolves(&dns, "last", &[last], SOON)?;
        [1, 2].into_iter().try_for_each(|host| cluster.daemon(host).kill9())?;
        wait_for("the majority to be gone", SOON, || cluster.cli(0).refuses("network rm app", "NO_QUORUM", &[]))?;
        resolves(&dns, "last", &[last], SOON)
    })
}

/// Scales a Compose service to two containers on the first host and one on the second, on one network.
#[test]
fn a_service_that_is_scaled_over_two_hosts() -> Result<()> {
    on_engines(&TWO, |cluster| {
        cluster.cli(0).run("network create my-overlay --wait")?;
        let compose = Compose::on(cluster, "my-overlay")?;
        for (host, scale) in [(0, "web=2"), (1, "web=1")] {
            run_on(cluster, host, "my-overlay", &format!("client{host}"), "")?;
            compose.run(cluster, host, &["up", "-d", "--scale", scale])?;
        }
        // A hook has the alias of its service, and is no replica.
        run_on(cluster, 1, "my-overlay", "hook", "--network-alias web --label com.docker.compose.hook=pre_start")?;
        resolves(&dns_client(cluster, 0, "client0")?, "hook", &[address(cluster, 1, "my-overlay", "hook")?], SOON)?;

        let mut addresses = Vec::new();
        for (host, container) in [(0, "shop-web-1"), (0, "shop-web-2"), (1, "shop-web-1")] {
            addresses.push(address(cluster, host, "my-overlay", container)?);
        }
        addresses.sort();
        let clients = [0, 1].map(|host| dns_client(cluster, host, &format!("client{host}")));
        for dns in clients.iter().flatten() {
            for name in ["web", "web.my-overlay"] {
                resolves(dns, name, &addresses, SOON)?;
                let firsts = (0..6).map(|_| dns.addresses(name)?.first().copied().context("none"));
                let firsts = firsts.collect::<Result<BTreeSet<IpAddr>>>()?;
                ensure!(firsts.len() == 3, "the first is always one of {firsts:?}");
            }

            // The number of queries for each connection equals the number of replicas.
            let mut firsts = BTreeSet::new();
            for _ in 0..60 {
                dns.addresses("web.my-overlay")?;
                dns.addresses("web.my-overlay")?;
                firsts.extend(dns.addresses("web")?.first().copied());
            }
            ensure!(firsts.len() == 3, "a client with a habit gets only {firsts:?}");
        }
        let stopped = address(cluster, 0, "my-overlay", "shop-web-2")?;
        cluster.engine(0).docker("stop shop-web-2")?;
        addresses.retain(|address| *address != stopped);
        for dns in clients {
            follows(&dns?, "web", &addresses)?;
        }
        Ok(())
    })
}

/// Returns the number of DNS answers of a kind, from the first host's metrics.
fn counted(cluster: &Cluster, kind: &str) -> Result<f64> {
    scrape(cluster, 0)?.get(&format!("pontoon_dns_answers_total{{kind=\"{kind}\"}}"))
}

/// Sends malformed messages, and opens TCP connections until the daemon refuses some.
fn sends_rubbish(cluster: &Cluster, bad: &DnsClient, usual: &[u8]) -> Result<()> {
    for number in 0..2000_usize {
        let mut message = usual.to_vec();
        message[number % usual.len()] ^= rand::random::<u8>();
        bad.send(&message)?;
        bad.send(&rand::random_iter().take(1 + number % 600).collect::<Vec<u8>>())?;
    }
    wait_for("some of it to be said to be malformed", SOON, || {
        bad.send(&usual[..usual.len() - 1])?;
        ensure!(counted(cluster, "malformed")? > 0.0);
        Ok(())
    })?;
    // The largest message, an incomplete message, and more connections than the daemon accepts.
    let mut whole = bad.connect()?;
    whole.write_all(&[255; 2 + 65_535])?;
    let mut rest = bad.connect()?;
    rest.write_all(&[255, 255, 1, 2, 3])?;
    let open = (0..70).map(|_| bad.connect()).collect::<Result<Vec<_>>>()?;
    wait_for("connections to be refused", SOON, || {
        ensure!(counted(cluster, "busy")? > 0.0);
        Ok(())
    })?;
    drop((whole, rest, open));
    Ok(())
}

/// A container sends malformed and too many queries. The daemon survives and still serves other containers.
#[test]
fn a_container_that_asks_badly() -> Result<()> {
    let args = vec!["--metrics".to_owned(), "0.0.0.0:7302".to_owned()];
    let daemon = DaemonOptions { args, ..DaemonOptions::default() };
    run_with(Options { hosts: 1, engines: vec![TWO[0]], daemon, ..Options::default() }, |cluster| {
        cluster.form()?;
        cluster.cli(0).run("network create app")?;
        appears(cluster, 0, "app")?;
        // Name server that never answers.
        cluster.engine(0).set_name_servers(&[IpAddr::from([192, 168, 140, 77])])?;
        for name in ["bad", "good"] {
            run_on(cluster, 0, "app", name, "")?;
        }
        let (bad, good) = (dns_client(cluster, 0, "bad")?, dns_client(cluster, 0, "good")?);
        let there = address(cluster, 0, "app", "good")?;
        wait_for("names to be answered", SOON, || cluster.cli(0).run("dns query good --network app"))?;
        resolves(&bad, "good", &[there], SOON)?;
        let counted = |kind: &str| counted(cluster, kind);
        let usual = question("good", RecordType::A)?.to_vec()?;
        sends_rubbish(cluster, &bad, &usual)?;
        // 10,000 queries a second for two seconds, all with an answer: the daemon still serves other containers.
        let (begin, mut sent, mut slowest) = (Instant::now(), 0, Duration::ZERO);
        while begin.elapsed() < Duration::from_secs(2) {
            let due = begin.elapsed().as_millis() * 10;
            while sent < due {
                bad.send(&usual)?;
                sent += 1;
            }
            let start = Instant::now();
            ensure!(good.addresses("good")? == [there]);
            slowest = slowest.max(start.elapsed());
        }
        println!("{sent} questions of one container; the slowest answer to the other took {slowest:?}");
        bench_bound(slowest, Duration::from_secs(1));
        // A paused engine answers no query, so the pending queries reach their limit at any rate. Further queries fail
        // at once, and `good` still gets answers.
        let before = counted("busy")?;
        let external = question("example.com", RecordType::A)?.to_vec()?;
        cluster.engine(0).pause()?;
        wait_for("the bound to be met", SOON * 3, || {
            // The daemon's socket would drop most of a longer burst.
            for _ in 0..50 {
                (0..100).try_for_each(|_| bad.send(&external))?;
                ensure!(good.addresses("good")? == [there]);
            }
            ensure!(counted("busy")? > before);
            Ok(())
        })?;
        cluster.engine(0).resume()?;
        wait_for("the bad one to be served again", SOON, || {
            let by_tcp = bad.query_by_tcp("good", RecordType::A)?;
            ensure!(by_tcp.answers.len() == 1, "{by_tcp:?}");
            Ok(())
        })
    })
}

/// The first process of a new container queries a name at once.
#[test]
fn the_first_question_of_a_container_is_answered() -> Result<()> {
    on_engines(&TWO, |cluster| {
        let _lan = Resolver::start(cluster.router(), ROUTER.into())?;
        cluster.cli(0).run("network create app --wait")?;
        for host in [0, 1] {
            cluster.engine(host).set_name_servers(&[ROUTER.into()])?;
            run_on(cluster, host, "app", &format!("there{host}"), "")?;
        }
        for host in [0, 1] {
            let other = format!("there{}", 1 - host);
            let there = address(cluster, 1 - host, "app", &other)?;
            wait_for("the other to be known", SOON, || {
                cluster.cli(host).run(&format!("dns query {other} --network app"))
            })?;
            for number in 0..5 {
                let output = cluster.engine(host).docker(&format!("run --rm --net app {IMAGE} nslookup {other}."))?;
                ensure!(output.contains(&there.to_string()), "container {number} was told {output}");
            }
        }
        Ok(())
    })
}

/// Covers containers of `pontoon attach`, both address families, and a container in another container's namespace.
#[test]
fn names_without_an_engine_and_of_both_families() -> Result<()> {
    run_with(Options { hosts: 2, engines: vec![TWO[0]], ..Options::default() }, |cluster| {
        cluster.form()?;
        cluster.cli(0).run("network create dual --ipv6")?;
        appears(cluster, 0, "dual")?;
        run_on(cluster, 0, "dual", "client", "")?;
        let plain = cluster.container(1, "plain")?;
        let attached = cluster.attach(&plain, "dual", "--alias db")?;
        let dns = dns_client(cluster, 0, "client")?;
        let [v4, v6] = attached.addresses[..] else { bail!("not one of each family: {:?}", attached.addresses) };
        for name in ["plain", "plain.dual", "db"] {
            resolves(&dns, name, &[v4], SOON)?;
            let answer = dns.query(name, RecordType::AAAA)?;
            ensure!(answer.answers.iter().filter_map(|record| record.data.ip_addr()).eq([v6]), "{answer:?}");
        }
        for address in [v4, v6] {
            ensure!(dns.name_of(address)? == ["plain.dual."], "{address}: {:?}", dns.name_of(address)?);
        }
        // A container that shares the namespace uses the same resolver.
        let shown =
            cluster.engine(0).docker(&format!("run --rm --network container:client {IMAGE} nslookup plain."))?;
        ensure!(shown.contains(&v4.to_string()) && shown.contains(&v6.to_string()), "{shown}");
        cluster.cli(1).run("detach --name plain")?;
        cluster.cli(0).refuses("dns query plain --network dual", "NAME_NOT_FOUND", &["plain", "dual"])?;
        Ok(())
    })
}

#[test]
fn names_follow_the_health_and_have_srv_records() -> Result<()> {
    on_engines(&TWO, health_and_srv)
}

fn health_and_srv(cluster: &mut Cluster) -> Result<()> {
    cluster.cli(0).run("network create app --wait")?;
    let start = |host: usize| {
        let check = "--health-cmd true</well --health-interval 300ms --health-retries 1 --health-start-period 1h";
        run_on(cluster, host, "app", "web", &format!("{check} -p 8080:80 --expose 53/udp"))?;
        address(cluster, host, "app", "web")
    };
    let both = [start(0)?, start(1)?];
    run_on(cluster, 0, "app", "client", "")?;
    let dns = dns_client(cluster, 0, "client")?;
    for (host, command, health, expected) in [
        (0, "exec web true", "starting", &both[..]),
        (1, "exec web touch /well", "healthy", &both[1..]),
        (0, "exec web touch /well", "healthy", &both),
        (1, "exec web rm /well", "unhealthy", &both[..1]),
        (0, "exec web rm /well", "unhealthy", &both),
        (1, "exec web touch /well", "healthy", &both[1..]),
        (1, "pause web", "unhealthy", &both),
        (1, "unpause web", "healthy", &both[1..]),
    ] {
        cluster.engine(host).docker(command)?;
        wait_for(health, SOON, || {
            let shown = String::from_utf8(cluster.cli(0).command("network inspect app -o table")?.output()?.stdout)?;
            let row = shown.lines().find(|line| line.contains(&both[host].to_string()));
            ensure!(row.is_some_and(|row| row.contains(&format!("active ({health})"))), "{shown}");
            Ok(())
        })?;
        resolves(&dns, "web", expected, SOON)?;
        for (name, ports) in [("_http._tcp.web", &[80][..]), ("_53._udp.web.app", &[53]), ("web", &[53, 80])] {
            let wanted = expected.iter().flat_map(|address| ports.iter().map(|port| (*address, *port)));
            let found = services(&dns, name)?;
            ensure!(found == wanted.collect(), "{name} after {command}: {found:?}");
        }
    }
    Ok(())
}

#[test]
fn a_container_on_an_internal_network_has_srv_records() -> Result<()> {
    on_engines(&TWO[..1], |cluster| {
        cluster.cli(0).run("network create app --internal --wait")?;
        run_on(cluster, 0, "app", "web", "--expose 80")?;
        let web = address(cluster, 0, "app", "web")?;
        let dns = dns_client(cluster, 0, "web")?;

        // A new network makes the daemon list all containers again, without an inspection.
        for network in ["second", "third"] {
            cluster.cli(0).run(&format!("network create {network} --wait"))?;
            wait_for("the record", SOON, || {
                let found = services(&dns, "web")?;
                ensure!(found == [(web, 80)].into(), "{found:?}");
                Ok(())
            })?;
        }
        Ok(())
    })
}

/// Returns the addresses and ports behind the SRV records of a name.
fn services(dns: &DnsClient, name: &str) -> Result<BTreeSet<(IpAddr, u16)>> {
    let mut found = BTreeSet::new();
    for record in dns.query(name, RecordType::SRV)?.answers {
        let RData::SRV(service) = record.data else { bail!("{record:?}") };
        let addresses = dns.addresses(service.target.to_string().trim_end_matches('.'))?;
        found.extend(addresses.into_iter().map(|address| (address, service.port)));
    }
    Ok(found)
}

//! The names of restricted containers. Each name that must stay on the host contains [`SECRET`].

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hickory_proto::op::{Message, OpCode, ResponseCode};
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use pontoon_tests::lab::dns::{ANSWERED, DnsClient, Resolver, question};
use pontoon_tests::lab::far_side::public;
use pontoon_tests::lab::{
    Cluster, Docker, EngineKind, FarSide, IMAGE, Netns, OUTSIDE, Options, ROUTER, Software, run_with,
};
use pontoon_tests::refusal::fails_as;
use pontoon_tests::wait_for;

use super::{ENFORCE, SOON, create_network, is_refused, start, tcp, with_far_side};
use crate::runtimes::on_hosts;

const SECRET: &str = "secret";
const REFUSED_NAME: &str = "secret.example.com";
const PAY_NAME: &str = "pay.example.com";
const PAY: IpAddr = public(10, false);
const RULES: &str = "pay.example.com:443;www.example.com:443;large.example.com:443;*.pkg.example.org:443";
/// Time after which a query counts as unanswered.
const SILENCE: Duration = Duration::from_millis(300);
/// A name server on the host's loopback. Each engine asks such a server from the host's namespace.
const STUB: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 7));
const ENGINES: [EngineKind; 3] = [EngineKind::Debian, EngineKind::Suite("trixie"), EngineKind::NEWEST];

fn resolves(client: &DnsClient, name: &str, address: IpAddr) -> Result<()> {
    for answer in [client.query(name, RecordType::A)?, client.query_by_tcp(name, RecordType::A)?] {
        ensure!(answer.answers.iter().filter_map(|record| record.data.ip_addr()).eq([address]), "{address}: {answer}");
        ensure!(answer.queries[0].name().to_ascii() == format!("{name}."), "{answer}");
    }
    Ok(())
}

fn is_denied(client: &DnsClient, name: &str) -> Result<()> {
    for wanted in [RecordType::A, RecordType::AAAA, RecordType::PTR, RecordType::TXT, RecordType::NS] {
        for answer in [client.query(name, wanted)?, client.query_by_tcp(name, wanted)?] {
            ensure!(answer.metadata.response_code == ResponseCode::NXDomain, "{answer}");
        }
    }
    Ok(())
}

fn code_of(client: &DnsClient, query: &Message) -> Result<ResponseCode> {
    client.send(&query.to_vec()?)?;
    Ok(Message::from_vec(&client.receive()?)?.metadata.response_code)
}

fn has_no_secret(far: &FarSide) -> Result<()> {
    let leak = far.arrivals()?.into_iter().find(|arrival| arrival.text.contains(SECRET));
    ensure!(leak.is_none(), "{leak:?}");
    Ok(())
}

/// Sends a query from the address with which the daemon forwards to Docker's resolver, and waits for the response.
fn ask_as_forwarder(netns: &Netns, name: &str) -> Result<()> {
    let socket = netns.enter(|| Ok(UdpSocket::bind("127.0.0.12:0")?))?;
    socket.set_read_timeout(Some(SILENCE))?;
    socket.set_broadcast(true)?;
    socket.send_to(&question(name, RecordType::A)?.to_vec()?, "127.0.0.11:53")?;
    Ok(socket.recv(&mut [0; 512]).map(drop)?)
}

pub(super) fn address_of(engine: &Docker, container: &str, network: &str) -> Result<IpAddr> {
    let inspected = engine.get(&format!("/containers/{container}/json"))?;
    Ok(inspected["NetworkSettings"]["Networks"][network]["IPAddress"].as_str().context("no address")?.parse()?)
}

/// Returns the targets in `policy drops`, sorted.
fn dropped(cluster: &Cluster) -> Result<Vec<String>> {
    let drops = cluster.cli(0).run("policy drops shop")?;
    let rows = drops["egress_drops"].as_array().into_iter().flatten();
    let mut targets: Vec<_> = rows.filter_map(|row| Some(row["out"].as_str()?.to_owned())).collect();
    targets.sort();
    targets.dedup();
    Ok(targets)
}

/// Checks a new container with [`RULES`].
fn follows_the_rules(far: &FarSide, netns: &Netns, client: &DnsClient) -> Result<()> {
    far.take_arrivals()?;
    for name in [REFUSED_NAME, SECRET, "pkg.example.org", "cdn.example.net", "10.100.51.198.in-addr.arpa"] {
        is_denied(client, name)?;
    }
    for labels in
        [&["pay.example", "com"][..], &["secret.pkg", "example", "org"], &["secret\0", "pkg", "example", "org"]]
    {
        let mut query = question(PAY_NAME, RecordType::A)?;
        query.queries[0].set_name(Name::from_labels(labels.iter().map(|label| label.as_bytes()))?);
        ensure!(code_of(client, &query)? == ResponseCode::NXDomain, "{labels:?}");
    }
    let mut other_class = question(PAY_NAME, RecordType::A)?;
    other_class.queries[0].set_query_class(DNSClass::CH);
    ensure!(code_of(client, &other_class)? == ResponseCode::NXDomain);
    ensure!(client.query_by_tcp(REFUSED_NAME, RecordType::AXFR)?.metadata.response_code == ResponseCode::Refused);
    ensure!(far.arrivals()?.is_empty(), "{:?}", far.arrivals()?);

    is_refused(far, netns, PAY, 443)?;
    resolves(client, "PaY.example.com", PAY)?;
    tcp(netns, PAY, 443)?;
    is_refused(far, netns, PAY, 80)?;

    // This answer has only the first alias, so the client asks for its target.
    client.query("www.example.com", RecordType::CNAME)?;
    resolves(client, "edge.example.net", public(12, false))?;
    resolves(client, "cdn.example.net", public(12, false))?;
    tcp(netns, public(12, false), 443)?;

    let part = client.query("large.example.com", RecordType::A)?;
    let whole = client.query_by_tcp("large.example.com", RecordType::A)?;
    ensure!(part.metadata.truncation && whole.answers.len() == 100, "{part} {whole}");
    (100..200).try_for_each(|last| tcp(netns, public(last, false), 443).map(drop))?;

    let mut stuffed = question(PAY_NAME, RecordType::A)?;
    stuffed.add_additional(Record::from_rdata(Name::root(), 1, RData::TXT(TXT::try_from(SECRET.to_owned())?)));
    ensure!(code_of(client, &stuffed)? == ResponseCode::NoError);
    has_no_secret(far)
}

#[test]
fn only_allowed_names_leave_the_host_and_open_their_addresses() -> Result<()> {
    with_far_side(&[EngineKind::NEWEST], |cluster, far| {
        create_network(cluster, "shop", ENFORCE)?;
        let engine = cluster.engine(0);
        let api = start(engine, "api", "--net shop --hostname own.example.com --link api:linked", RULES)?;
        let client = DnsClient::in_container(engine, "api")?;

        follows_the_rules(far, &api, &client)?;
        for name in ["api", "api.shop", "linked", "own.example.com"] {
            resolves(&client, name, address_of(engine, "api", "shop")?)?;
        }

        let mut update = question(REFUSED_NAME, RecordType::SOA)?;
        update.metadata.op_code = OpCode::Update;
        ensure!(code_of(&client, &update)? == ResponseCode::NotImp);
        wait_for("the denial", SOON, || ask_as_forwarder(&api, REFUSED_NAME))?;

        // The kernel delivers a broadcast without the usual lookup of a socket.
        api.ip("route add broadcast 127.0.0.11 dev lo table local")?;
        // Only the far side judges this query.
        let _ = ask_as_forwarder(&api, REFUSED_NAME);
        api.ip("route del broadcast 127.0.0.11 dev lo table local")?;
        has_no_secret(far)?;
        ensure!(dropped(cluster)?.iter().any(|name| name == REFUSED_NAME), "{:?}", dropped(cluster)?);

        cluster.cli(0).run("policy mode shop off --egress")?;
        resolves(&client, "other.example.com", public(11, false))?;
        wait_for("the control", SOON, || ask_as_forwarder(&api, REFUSED_NAME))?;
        ensure!(has_no_secret(far).is_err(), "the far side has missed the control");
        Ok(())
    })
}

#[test]
fn no_name_leaves_at_a_start_or_a_restart_or_without_a_daemon_before_release() -> Result<()> {
    with_far_side(&ENGINES, |cluster, _| {
        create_network(cluster, "shop", ENFORCE)?;
        (0..ENGINES.len()).try_for_each(|host| stays_closed(cluster, host).with_context(|| format!("host {host}")))
    })
}

fn restart_engine(cluster: &mut Cluster, host: usize) -> Result<()> {
    cluster.engine_mut(host).stop()?;
    cluster.engine_mut(host).start()
}

/// Starts a name server on [`STUB`], as the only server of a host.
pub(super) fn serve_on_loopback(cluster: &Cluster, host: usize) -> Result<Resolver> {
    let server = Resolver::start(&cluster.hosts()[host].netns, STUB)?;
    // The daemon and the engine have different root folders.
    cluster.engine(host).set_name_servers(&[STUB])?;
    let write = format!("echo nameserver {STUB} >/run/lab/resolv.conf");
    ensure!(cluster.engine(host).command("sh").args(["-c", &write]).status()?.success());
    Ok(server)
}

fn stays_closed(cluster: &mut Cluster, host: usize) -> Result<()> {
    let server = serve_on_loopback(cluster, host)?;
    cluster.engine_mut(host).args_mut().push("--live-restore".to_owned());
    restart_engine(cluster, host)?;

    let engine = cluster.engine(host);
    let job = format!("run --rm --net shop --label pontoon.allow-out={RULES} {IMAGE} nslookup -type=a");
    for _ in 0..3 {
        ensure!(engine.try_docker(&format!("{job} {REFUSED_NAME}"))?.is_err(), "{REFUSED_NAME} has resolved");
        engine.docker(&format!("{job} {PAY_NAME}"))?;
    }

    let api = start(engine, "api", "--net shop", RULES)?;
    let client = DnsClient::in_netns(engine.netns("api")?, SILENCE)?;
    let works = || {
        is_denied(&client, REFUSED_NAME)?;
        ensure!(client.addresses(PAY_NAME)? == [ANSWERED]);
        Ok(())
    };
    restart_engine(cluster, host)?;
    wait_for("names at the resolver's new ports", SOON, works)?;

    // The refusal begins when an unrestricted container would get the standby resolver.
    cluster.daemon(host).kill9()?;
    let refusal = [ErrorKind::ConnectionRefused];
    wait_for("the refusal", SOON, || fails_as(client.query(REFUSED_NAME, RecordType::A), &refusal))?;
    fails_as(client.query_by_tcp(REFUSED_NAME, RecordType::A), &refusal)?;
    fails_as(ask_as_forwarder(&api, REFUSED_NAME), &[ErrorKind::WouldBlock])?;

    cluster.daemon(host).start()?;
    wait_for("names from the next daemon", SOON, works)?;
    ensure!(server.queries().iter().all(|name| name == PAY_NAME), "{:?}", server.queries());

    // The next daemon also ends the seal of its predecessor.
    cluster.wait_all_ready()?;
    cluster.daemon(host).term()?;
    let other = cluster.cli((host + 1) % ENGINES.len());
    other.run("policy mode shop off --egress")?;
    cluster.daemon(host).up()?;
    wait_for("the control", SOON, || client.addresses(REFUSED_NAME)?.pop().context("no address"))?;
    other.run("policy mode shop enforce --egress").map(drop)
}

/// Checks whether the status of the first host fails with this text.
fn status_fails(cluster: &Cluster, text: &str, expected: bool) -> Result<()> {
    let verdict = &cluster.status(0)?["verdict"];
    let fails = verdict["level"] == "failure" && verdict.to_string().contains(text);
    ensure!(fails == expected, "{verdict}");
    Ok(())
}

#[test]
fn a_host_without_seals_fails_and_refuses_containers_of_the_newest_engine_before_release() -> Result<()> {
    with_far_side(&[EngineKind::NEWEST], |cluster, _| {
        create_network(cluster, "shop", "")?;
        let engine = cluster.engine(0);
        start(engine, "api", "--net shop", RULES)?;
        let remount = |access: &str| {
            let status =
                engine.command("mount").args(["-o", &format!("remount,{access}"), "/run/pontoon-bpf"]).status()?;
            ensure!(status.success());
            Ok(())
        };
        let is_reported = |expected| status_fails(cluster, "names of container api", expected);

        remount("ro")?;
        cluster.cli(0).run("policy mode shop enforce --egress")?;
        wait_for("the problem", SOON, || is_reported(true))?;
        engine.refuses(&format!("run --rm --net shop {IMAGE} true"), &["cannot filter the names"])?;

        remount("rw")?;
        wait_for("the repair", SOON, || is_reported(false))
    })
}

#[test]
fn the_user_chooses_the_servers_and_the_container_does_not_before_release() -> Result<()> {
    with_far_side(&[EngineKind::NEWEST], |cluster, far| {
        create_network(cluster, "shop", ENFORCE)?;
        create_network(cluster, "closed", &format!("--internal {ENFORCE}"))?;
        let lan = Resolver::start(cluster.router(), ROUTER.into())?;
        let engine = cluster.engine(0);
        let client = |name: &str, options: &str| {
            start(engine, name, options, RULES)?;
            DnsClient::in_container(engine, name)
        };

        is_denied(&client("isolated", "--net closed")?, PAY_NAME)?;
        ensure!(far.queries()?.is_empty(), "{:?}", far.queries()?);

        let server = start(engine, "server", "--net shop", "")?;
        let inside = address_of(engine, "server", "shop")?;
        let silent = server.enter(|| Ok(UdpSocket::bind((inside, 53))?))?;
        let api = client("api", &format!("--net shop --dns {inside} --dns {OUTSIDE}"))?;

        // A later query overtakes the one that waits for the second server.
        api.send(&question(PAY_NAME, RecordType::A)?.to_vec()?)?;
        ensure!(code_of(&api, &question(REFUSED_NAME, RecordType::A)?)? == ResponseCode::NXDomain);
        ensure!(Message::from_vec(&api.receive()?)?.answers[0].data.ip_addr() == Some(PAY));

        drop(silent);
        Resolver::start(&server, inside)?;
        ensure!(api.addresses(PAY_NAME)? == [ANSWERED]);
        tcp(&engine.netns("api")?, ANSWERED.into(), 443)?;

        // The container takes the address of its server.
        let netns = engine.netns("api")?;
        netns.ip(&format!("address add {inside}/32 dev lo"))?;
        Resolver::start(&netns, inside)?;
        ensure!(api.addresses(PAY_NAME)? == [PAY]);

        let editor = client("editor", "--net shop")?;
        let edit = format!("printf 'nameserver {ROUTER}\\n# ExtServers: [{ROUTER}]\\n' >/etc/resolv.conf");
        engine.docker_args(&["exec", "editor", "sh", "-c", &edit])?;
        cluster.daemon(0).kill9()?;
        cluster.daemon(0).up()?;
        wait_for("names", SOON, || resolves(&editor, PAY_NAME, PAY))?;
        cluster.engine(0).docker("restart -t 0 editor")?;
        resolves(&DnsClient::in_container(cluster.engine(0), "editor")?, PAY_NAME, PAY)?;
        ensure!(lan.queries().is_empty(), "{:?}", lan.queries());

        cluster.engine(0).docker("rm -f isolated server api editor")?;
        cluster.engine_mut(0).args_mut().push(format!("--dns={ROUTER}"));
        restart_engine(cluster, 0)?;
        start(cluster.engine(0), "late", "--net shop", RULES)?;
        ensure!(DnsClient::in_container(cluster.engine(0), "late")?.addresses(PAY_NAME)? == [ANSWERED]);
        Ok(())
    })
}

#[test]
fn an_audit_records_names_and_no_name_server_before_release() -> Result<()> {
    with_far_side(&[EngineKind::Debian], |cluster, far| {
        create_network(cluster, "shop", "--label pontoon.egress=audit")?;
        let engine = cluster.engine(0);
        let api = start(engine, "api", "--net shop", "pay.example.com:443")?;
        let client = DnsClient::in_container(engine, "api")?;

        is_denied(&client, "missing")?;
        for (name, address) in [(PAY_NAME, PAY), ("www.example.com", public(12, false))] {
            resolves(&client, name, address)?;
            tcp(&api, address, 443)?;
        }
        ensure!(dropped(cluster)? == ["www.example.com"], "{:?}", dropped(cluster)?);

        engine.docker("network create --internal back")?;
        start(engine, "secret-db", "--net back", "")?;
        engine.docker("network connect --link secret-db:linked back api")?;
        let db = address_of(engine, "secret-db", "back")?;
        wait_for("the second network", SOON, || resolves(&client, "linked", db))?;

        cluster.cli(0).run("policy mode shop enforce --egress")?;
        ["secret-db", "secret-db.back", "linked"].iter().try_for_each(|name| resolves(&client, name, db))?;
        ensure!(client.query("secret-db", RecordType::TXT)?.metadata.response_code == ResponseCode::NoError);
        is_denied(&client, "cdn.example.net")?;
        has_no_secret(far)
    })
}

#[test]
fn caught_queries_follow_the_same_rules_before_release() -> Result<()> {
    on_hosts(1, &[Software::PODMAN], |cluster| {
        let far = FarSide::start(cluster)?;
        let lan = Resolver::start(cluster.router(), ROUTER.into())?;
        create_network(cluster, "shop", ENFORCE)?;
        let podman = cluster.podman(1);
        let calling = |netns: &Netns, server: Ipv4Addr| DnsClient::of_server(netns.clone(), server.into(), SOON);

        let api = start(podman, "api", "--net shop", RULES)?;
        follows_the_rules(&far, &api, &calling(&api, OUTSIDE)?)?;
        resolves(&calling(&api, ROUTER)?, PAY_NAME, PAY)?;

        let attached = start(cluster.engine(0), "attached", "--net none", "")?;
        cluster.cli(0).run(&format!("attach --network shop --name attached --netns {}", attached.path().display()))?;
        for target in RULES.split(';').filter_map(|rule| rule.strip_suffix(":443")) {
            cluster.cli(0).run(&format!("policy allow shop --from name=attached --out {target} --port 443"))?;
        }
        follows_the_rules(&far, &attached, &calling(&attached, ROUTER)?)?;
        ensure!(lan.queries().is_empty(), "{:?}", lan.queries());

        let job = format!("run --rm --net shop --label pontoon.allow-out={RULES}");
        let shown = podman.docker(&format!("{job} --dns {ROUTER} {IMAGE} nslookup -type=a {PAY_NAME}"))?;
        ensure!(shown.contains(&ANSWERED.to_string()), "{shown}");

        podman.docker("network create --internal back")?;
        start(podman, "db", "--net back", "")?;
        let shown = podman.docker(&format!("{job} --net back {IMAGE} nslookup -type=a db.dns.podman"))?;
        ensure!(shown.contains(&address_of(podman, "db", "back")?.to_string()), "{shown}");

        // In an audit, the container reaches the server of its choice. That answer opens nothing.
        cluster.cli(0).run("policy mode shop audit --egress")?;
        resolves(&calling(&api, OUTSIDE)?, "other.example.com", public(11, false))?;
        ensure!(calling(&api, ROUTER)?.addresses(PAY_NAME)? == [ANSWERED]);
        ensure!(!dropped(cluster)?.contains(&OUTSIDE.to_string()), "{:?}", dropped(cluster)?);
        cluster.cli(0).run("policy mode shop enforce --egress")?;
        is_refused(&far, &api, ANSWERED.into(), 443)
    })
}

#[test]
fn a_host_entry_of_the_engine_counts_as_an_answer_before_release() -> Result<()> {
    on_hosts(1, &[Software::PODMAN], |cluster| {
        let far = FarSide::start(cluster)?;
        create_network(cluster, "shop", "")?;
        let [legacy, unruled, forged] = [60, 61, 62].map(|last| public(last, false));
        let rule = "legacy.example.com:80";
        let options = format!("--net shop --add-host Legacy.example.com:{legacy} --add-host old.example.com:{unruled}");

        for (name, engine) in [("docker", &**cluster.engine(0)), ("podman", cluster.podman(1))] {
            let netns = start(engine, name, &options, rule)?;
            engine.docker_args(&[
                "exec",
                name,
                "sh",
                "-c",
                &format!("echo {forged} legacy.example.com >>/etc/hosts"),
            ])?;

            for _ in 0..2 {
                cluster.cli(0).run("policy mode shop off --egress")?;
                cluster.cli(0).run("policy mode shop enforce --egress")?;
                tcp(&netns, legacy, 80).context(name)?;
            }
            for (address, port) in [(legacy, 443), (unruled, 80), (forged, 80)] {
                is_refused(&far, &netns, address, port)?;
            }

            let why = cluster.cli(0).run(&format!("why {name} legacy.example.com:80"))?.to_string();
            ensure!(why.contains("allows 80/tcp to legacy.example.com") && !why.contains("itself looks"), "{why}");
        }

        let late = start(cluster.podman(1), "late", &options, rule)?;
        wait_for("podman's report", SOON, || tcp(&late, legacy, 80))?;

        // docs/known-issues.md: with podman, only a rule with the address admits the very first call.
        let job = format!("run --rm {options} --label pontoon.allow-out={legacy}:80 {IMAGE}");
        cluster.podman(1).docker(&format!("{job} nc legacy.example.com 80 -e true"))?;

        let job = format!("run --rm {options} --label pontoon.allow-out={rule} {IMAGE}");
        cluster.engine(0).docker(&format!("{job} nc legacy.example.com 80 -e true")).map(drop)
    })
}

#[test]
fn no_name_leaves_during_a_rejoin_before_release() -> Result<()> {
    with_far_side(&[EngineKind::NEWEST; 2], |cluster, _| {
        create_network(cluster, "shop", ENFORCE)?;
        let server = serve_on_loopback(cluster, 0)?;
        let client = DnsClient::in_netns(start(cluster.engine(0), "api", "--net shop", RULES)?, SILENCE)?;
        let flood = DnsClient::in_netns(cluster.engine(0).netns("api")?, Duration::from_millis(5))?;
        cluster.wait_same_state()?;

        cluster.daemon(0).kill9()?;
        let done = wait_for("the recovery", SOON, || cluster.cli(1).run("recover --force"))?;
        cluster.daemon(0).up()?;

        let token = done["join_token"].as_str().context("no token")?;
        let mut join = cluster.cli(0).command(&format!("join {token}"))?.stdout(Stdio::null()).spawn()?;
        while join.try_wait()?.is_none() {
            // Only the server judges this query.
            let _ = flood.query(REFUSED_NAME, RecordType::A);
        }
        ensure!(join.wait()?.success());

        wait_for("names", SOON, || client.addresses(PAY_NAME)?.pop().context("no address"))?;
        let leaks = server.queries().iter().filter(|name| *name == REFUSED_NAME).count();
        ensure!(leaks == 0, "{leaks} queries have left");

        cluster.cli(0).run("policy mode shop off --egress")?;
        wait_for("the control", SOON, || client.addresses(REFUSED_NAME)?.pop().context("no address")).map(drop)
    })
}

#[test]
fn the_status_fails_while_a_seal_lacks_its_table_before_release() -> Result<()> {
    with_far_side(&[EngineKind::NEWEST], |cluster, _| {
        create_network(cluster, "shop", "")?;
        let api = start(cluster.engine(0), "api", "--net shop", RULES)?;

        api.run("nft", &["add table inet pontoon_names"])?;
        cluster.cli(0).run("policy mode shop enforce --egress")?;
        wait_for("the problem", SOON, || status_fails(cluster, "container api can look up", true))?;

        api.run("nft", &["delete table inet pontoon_names"])?;
        wait_for("the repair", SOON, || status_fails(cluster, "container api can look up", false))
    })
}

#[test]
fn a_host_with_a_link_to_an_enforced_network_keeps_its_own_lookups() -> Result<()> {
    run_with(Options { hosts: 1, ..Options::default() }, |cluster| {
        cluster.form()?;
        let _far = FarSide::start(cluster)?;
        cluster.cli(0).run(&format!("network create shop {ENFORCE}"))?;
        cluster.cli(0).run("expose shop")?;

        // The daemon catches the queries of this container only after it has seen the link.
        cluster.attached(0, "job", "shop")?;

        let host = cluster.hosts()[0].netns.clone();
        let found = DnsClient::of_server(host, OUTSIDE.into(), SOON)?.addresses(PAY_NAME)?;
        ensure!(found.contains(&PAY), "{found:?}");
        Ok(())
    })
}

//! The filter holds while its tables are missing or outdated, and each such time leaves an event.

use std::fs;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::far_side::{public, serve};
use pontoon_tests::lab::{Cluster, EngineKind, FarSide, Netns, Options, Software, run_with};
use pontoon_tests::wait_for;

use super::closed::{
    ALLOWED, FORBIDDEN, FORBIDDEN6, RULES, has_no_filter, is_confined, start_with_broken_nft, status_has,
};
use super::{ENFORCE, SOON, create_network, is_refused, start, tcp, with_far_side};
use crate::runtimes::on_hosts;
use crate::services::items;
use crate::upgrade::{OLD, daemons, replace};

/// Interval of the forbidden datagrams.
const SEND_INTERVAL: Duration = Duration::from_millis(1);
/// Number of forbidden datagrams that try each state of the tables.
const TRIES: u64 = 30;
/// An address of IPv6 for the host.
const HOST6: IpAddr = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1));
/// Port of the forbidden datagrams.
const PORT: u16 = 8080;
/// Part of the event of a lapse that began without a daemon.
const WHILE_DOWN: &str = "while pontoond was down";

/// The forbidden datagrams of a container, to the outside and to its host.
struct Stream {
    sent: AtomicU64,
}

impl Stream {
    /// Sends 1,000 datagrams a second during an action, and checks that none arrives.
    fn during(
        cluster: &mut Cluster,
        far: &FarSide,
        from: &Netns,
        action: impl FnOnce(&mut Cluster, &Self) -> Result<()>,
    ) -> Result<()> {
        let host = &cluster.hosts()[0];
        let targets = [FORBIDDEN, FORBIDDEN6, host.address.into(), HOST6].map(|address| SocketAddr::new(address, PORT));
        host.netns.ip(&format!("address replace {HOST6} dev lo"))?;
        let server = host.netns.enter(|| Ok(UdpSocket::bind((Ipv6Addr::UNSPECIFIED, PORT))?))?;
        server.set_nonblocking(true)?;
        let client = from.enter(|| Ok(UdpSocket::bind("[::]:0")?))?;

        let stream = Self { sent: AtomicU64::new(0) };
        let began = Instant::now();
        far.take_arrivals()?;
        thread::scope(|scope| {
            let (_running, ended) = mpsc::channel::<()>();
            let sent = &stream.sent;
            let client = &client;
            scope.spawn(move || {
                while ended.recv_timeout(SEND_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    // A late thread catches up. The container has no route at times.
                    while u128::from(sent.load(Ordering::Relaxed)) < began.elapsed().as_millis() {
                        let number = sent.fetch_add(1, Ordering::Relaxed);
                        let _ = client.send_to(b"?", targets[number as usize % targets.len()]);
                    }
                }
            });
            action(cluster, &stream)
        })?;

        let outside = far.arrivals()?.iter().filter(|packet| targets.contains(&packet.to)).count();
        let at_host = std::iter::from_fn(|| server.recv(&mut [0]).ok()).count();
        let counts = format!(
            "of {} datagrams, {outside} have left, and {at_host} have reached the host",
            stream.sent.into_inner()
        );
        println!("{counts}");
        ensure!(outside + at_host == 0, "{counts}");
        Ok(())
    }

    /// Runs nft on the host, and waits until some datagrams have tried the result.
    fn nft(&self, cluster: &Cluster, arguments: &str) -> Result<()> {
        nft(cluster, arguments)?;
        self.tries()
    }

    fn tries(&self) -> Result<()> {
        let enough = self.sent.load(Ordering::Relaxed) + TRIES;
        wait_for("further datagrams", SOON, || {
            ensure!(self.sent.load(Ordering::Relaxed) >= enough, "the sender is late");
            Ok(())
        })
    }
}

/// Runs the host's own nft through a shell. An older nft cannot list the rules of a newer one.
fn nft(cluster: &Cluster, arguments: &str) -> Result<String> {
    let line = format!("nft {arguments}");
    if cluster.software(0).is_some() {
        cluster.booted(0).run(&line)
    } else {
        cluster.hosts()[0].netns.run("sh", &["-c", &line])
    }
}

/// Waits for this number of lapses, and returns the text of the latest one.
fn has_lapses(cluster: &Cluster, count: usize) -> Result<String> {
    wait_for(&format!("{count} lapses"), SOON, || {
        let answer = cluster.cli(0).run("events --filter type=guard --limit 1000")?;
        let texts = items(&answer["events"]).filter_map(|event| event["text"].as_str());
        let texts = Vec::from_iter(texts.filter(|text| text.contains("the egress filter")));

        ensure!(texts.len() == count, "{texts:?}");
        Ok(texts.last().map(|text| (*text).to_owned()).unwrap_or_default())
    })
}

/// Saves the host's rules, and returns the arguments of [`nft`] that load them again.
fn save_rules(cluster: &Cluster) -> Result<String> {
    let file = if cluster.software(0).is_some() { "/run/saved.nft".into() } else { cluster.file("saved.nft") };
    let file = file.display();

    nft(cluster, &format!("list ruleset >{file} && sed -i '1i flush ruleset' {file}"))?;
    Ok(format!("--file {file}"))
}

/// Checks that the gateway bridges have lost the setting that goes with the interlock's programs.
fn has_no_interlock(cluster: &Cluster) -> Result<()> {
    let settings =
        cluster.hosts()[0].netns.run("sysctl", &["--all", "--pattern", "ipv4.*drop_unicast_in_l2_multicast"])?;
    ensure!(settings.lines().all(|line| line.ends_with("= 0")), "{settings}");
    Ok(())
}

/// Runs a scenario with the attached container `job` on the network `shop`, which has these options.
fn with_job(
    options: Options,
    network: &str,
    scenario: impl FnOnce(&mut Cluster, &FarSide, &Netns) -> Result<()>,
) -> Result<()> {
    run_with(Options { hosts: 1, ..options }, |cluster| {
        // Before Linux 6.17, pontoond cannot forward IPv6 for its own interfaces alone.
        cluster.hosts()[0].netns.run("sysctl", &["--write", "net.ipv6.conf.all.forwarding=1"])?;
        cluster.form()?;
        let far = FarSide::start(cluster)?;
        cluster.cli(0).run(&format!("network create shop --ipv6 {network}"))?;

        let job = cluster.container(0, "job")?;
        cluster.attach(&job, "shop", &format!("--label pontoon.allow-out={RULES}"))?;
        wait_for("IPv6", SOON, || tcp(&job.netns, public(1, true), 443))?;
        scenario(cluster, &far, &job.netns)
    })
}

/// Flushes the rules `half` times with the daemon, and as often without it.
fn flushes(half: usize) -> Result<()> {
    with_job(Options::default(), ENFORCE, |cluster, far, job| {
        Stream::during(cluster, far, job, |cluster, stream| {
            for flush in 1..=half {
                stream.nft(cluster, "flush ruleset")?;
                ensure!(has_lapses(cluster, flush)?.ends_with(" ms)"), "the event lacks its duration");
            }
            wait_for("the rules", SOON, || is_confined(far, job))?;

            // Each flush meets working tables.
            let saved = save_rules(cluster)?;
            cluster.daemon(0).term()?;
            for _ in 0..half {
                stream.nft(cluster, &saved)?;
                tcp(job, ALLOWED, 443)?;
                stream.nft(cluster, "flush ruleset")?;
            }

            cluster.daemon(0).up()?;
            ensure!(has_lapses(cluster, half + 1)?.contains(WHILE_DOWN), "the event claims to know its start");
            wait_for("the rules", SOON, || is_confined(far, job))
        })
    })
}

#[test]
fn flushes_let_no_packet_pass_and_leave_events() -> Result<()> {
    flushes(3)
}

#[test]
fn a_hundred_flushes_let_no_packet_pass_before_release() -> Result<()> {
    flushes(50)
}

/// Reloads older rules and flushes the rules under the container `api` of an engine. `open` has no egress rules.
fn holds_under_an_engine(cluster: &mut Cluster, far: &FarSide, api: &Netns, open: &Netns) -> Result<()> {
    let host = cluster.hosts()[0].address.into();
    serve(&cluster.hosts()[0].netns, &[9100])?;

    let rule = cluster.cli(0).run(&format!("policy allow shop --from any --out {FORBIDDEN}"))?;
    tcp(api, FORBIDDEN, PORT)?;
    let saved = save_rules(cluster)?;
    let id = rule["policy"]["egress_rules"][0]["rule"]["id"].to_string();
    cluster.cli(0).run(&format!("policy rm shop {}", id.trim_matches('"')))?;

    let tables = nft(cluster, "list tables inet")?;
    let table = tables.split_whitespace().find(|name| name.ends_with(".egress")).context("no table")?;
    let tickets = |cluster: &Cluster| nft(cluster, &format!("list map inet {table} tickets4"));
    let added = format!("add element inet {table} audited4 {{ 192.0.2.1 }}");

    Stream::during(cluster, far, api, |cluster, stream| {
        // A restart alone is no lapse.
        let earlier = tickets(cluster)?;
        cluster.daemon(0).kill9()?;
        cluster.daemon(0).up()?;
        wait_for("the new daemon's tickets", SOON, || {
            ensure!(tickets(cluster)? != earlier, "{earlier}");
            Ok(())
        })?;
        cluster.cli(0).run("policy mode shop enforce --egress")?;
        stream.nft(cluster, &saved)?;
        ensure!(!has_lapses(cluster, 1)?.contains(WHILE_DOWN), "a restart has counted as a lapse");

        for (earlier, damage) in (1..).zip([saved.as_str(), &added, "flush ruleset"]) {
            cluster.daemon(0).kill9()?;
            stream.nft(cluster, damage)?;
            tcp(open, host, 9100)?;

            cluster.daemon(0).up()?;
            ensure!(has_lapses(cluster, earlier + 1)?.contains(WHILE_DOWN), "the event claims to know its start");
            is_refused(far, api, FORBIDDEN, 443)?;
        }
        Ok(())
    })
}

#[test]
fn docker_keeps_its_rules_under_foreign_priorities_and_older_rules() -> Result<()> {
    with_far_side(&[EngineKind::NEWEST], |cluster, far| {
        create_network(cluster, "shop", &format!("--ipv6 {ENFORCE}"))?;
        create_network(cluster, "open", "")?;
        let open = start(cluster.engine(0), "open", "--net open", "")?;
        let api = start(cluster.engine(0), "api", "--net shop", RULES)?;

        // docs/known-issues.md advises these places for a rule that sets priorities.
        for place in ["prerouting priority mangle", "forward priority 0", "postrouting priority 0"] {
            let chain = format!("chain classes {{ type filter hook {place}; meta priority set \"1:10\"; }}");
            cluster.hosts()[0].netns.run("nft", &[&format!("table inet classes {{ {chain}; }}")])?;
            is_confined(far, &api).context(place)?;
            cluster.hosts()[0].netns.run("nft", &["delete table inet classes"])?;
        }

        let chain = "chain early { type filter hook prerouting priority -300; meta priority set \"a001:10\"; }";
        cluster.hosts()[0].netns.run("nft", &[&format!("table inet shaping {{ {chain}; }}")])?;
        let why = cluster.cli(0).command(&format!("why open {}:443", public(3, false)))?.output()?;
        let answer = String::from_utf8(why.stdout)?;
        ensure!(why.status.success() && !answer.contains(".egress"), "{answer}");

        // The end of a connection to the forbidden address could arrive during the next check.
        tcp(&open, public(3, false), 443)?;
        is_confined(far, &api)?;

        holds_under_an_engine(cluster, far, &api, &open)?;

        cluster.engine(0).docker("rm --force api open")?;
        cluster.cli(0).run("leave --force")?;
        has_no_interlock(cluster)
    })
}

#[test]
fn podman_keeps_its_rules_under_older_rules_before_release() -> Result<()> {
    on_hosts(0, &[Software::PODMAN], |cluster| {
        let far = FarSide::start(cluster)?;
        create_network(cluster, "shop", &format!("--ipv6 {ENFORCE}"))?;
        create_network(cluster, "open", "")?;
        let open = start(cluster.podman(0), "open", "--net open", "")?;
        let api = start(cluster.podman(0), "api", "--net shop", RULES)?;

        holds_under_an_engine(cluster, &far, &api, &open)
    })
}

#[test]
fn a_host_that_cannot_load_the_rules_closes_its_running_containers() -> Result<()> {
    with_job(Options::default(), "", |cluster, far, job| {
        let broken = start_with_broken_nft(cluster)?;
        // The command names the host that lacks the rules.
        cluster.cli(0).command("policy mode shop enforce --egress")?.output()?;
        status_has(cluster, "cannot load the egress rules", true)?;

        Stream::during(cluster, far, job, |_, stream| {
            stream.tries()?;
            fs::remove_file(broken)?;
            wait_for("the rules", SOON, || is_confined(far, job))
        })?;

        let saved = save_rules(cluster)?;
        cluster.cli(0).run("policy mode shop off --egress")?;
        tcp(job, FORBIDDEN, 443)?;
        wait_for("the end of the filter", SOON, || has_no_interlock(cluster).and(has_no_filter(cluster)))?;

        nft(cluster, &saved)?;
        wait_for("the end of the saved filter", SOON, || has_no_filter(cluster))
    })
}

#[test]
fn the_filter_of_an_old_daemon_is_taken_over_without_a_gap() -> Result<()> {
    with_job(daemons(1, OLD), ENFORCE, |cluster, far, job| {
        let saved = save_rules(cluster)?;

        Stream::during(cluster, far, job, |cluster, stream| {
            replace(cluster, 0, None)?;
            cluster.cli(0).run("policy mode shop enforce --egress")?;
            is_confined(far, job)?;
            has_lapses(cluster, 0)?;

            cluster.daemon(0).term()?;
            stream.nft(cluster, &saved)?;
            stream.nft(cluster, "flush ruleset")
        })
    })
}

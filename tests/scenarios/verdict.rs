//! `status`, `doctor`, the page, the metrics and the health check give one verdict, which agrees with a write.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, Options, program, run_with};
use pontoon_tests::{socket, wait_for};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use super::metrics::{LISTEN, scrape, serving};
use super::page::page;

/// Time limit for a change to appear.
const SOON: Duration = Duration::from_secs(30);
/// First line of the status without a leader.
const NO_LEADER: &str = "failure: the cluster has no leader, and rejects changes";

fn hosts(hosts: usize) -> Options {
    serving(hosts, LISTEN)
}

/// Returns the output of a command for people.
pub(crate) fn text(cluster: &Cluster, host: usize, line: &str) -> Result<String> {
    let socket = format!("unix://{}", cluster.file(&format!("h{}/pontoon.sock", host + 1)).display());
    let mut command = Command::new(program("pontoon")?);
    let output = command.env_remove("PONTOON_CONTEXT").args(["--host", &socket]).args(line.split(' ')).output()?;
    Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
}

/// Waits until the output of a command has all these words, and returns the output.
fn shows(cluster: &Cluster, host: usize, line: &str, words: &[&str]) -> Result<String> {
    wait_for(&format!("`{line}` on h{} to show {words:?}", host + 1), SOON, || {
        let text = text(cluster, host, line)?;
        ensure!(words.iter().all(|word| text.contains(word)), "{text}");
        Ok(text)
    })
}

/// Waits until the warnings without a cause have exactly these codes. Each warning must have all its parts.
fn warns_only_of(cluster: &mut Cluster, host: usize, codes: &[&str]) -> Result<()> {
    wait_for(&format!("h{} to warn only of {codes:?}", host + 1), SOON, || {
        let status = cluster.status(host)?;
        let problems = status["problems"].as_array().context("no problems")?;
        let is_whole = |problem: &Value| ["title", "evidence", "cure"].iter().all(|part| problem[part] != "");
        ensure!(problems.iter().all(is_whole), "{problems:#?}");

        let visible = problems.iter().filter(|problem| problem["cause"] == "");
        let found: BTreeSet<&str> = visible.filter_map(|problem| problem["code"].as_str()).collect();
        ensure!(found == codes.iter().copied().collect(), "{problems:#?}");
        Ok(())
    })
}

/// Waits until the status of a host has exactly these paths. A row has `TIME` in place of a round-trip time.
pub(crate) fn has_paths(cluster: &Cluster, host: usize, rows: &[&str]) -> Result<()> {
    wait_for(&format!("h{} to show the paths {rows:?}", host + 1), SOON, || {
        let status = text(cluster, host, "status --verbose")?;
        let table = status.lines().skip_while(|line| *line != "Paths:").skip(2).take_while(|row| row.starts_with('h'));
        let found = table.map(|row| {
            let words = row.split_whitespace().filter(|word| !word.contains('.'));
            words.collect::<Vec<_>>().join(" ").replace(" ms", " TIME")
        });
        ensure!(found.collect::<Vec<_>>() == rows, "{status}");
        Ok(())
    })
}

/// Waits for a first line of the status, and checks that all other reports and a write agree.
fn all_agree(cluster: &mut Cluster, host: usize, first_line: &str) -> Result<()> {
    let (level, summary) = first_line.split_once(": ").context("no level")?;
    let (works, runtime) = (level != "failure", Runtime::new()?);
    wait_for(&format!("h{} to report {first_line:?}", host + 1), SOON, || {
        let status = text(cluster, host, "status")?;
        ensure!(status.lines().next() == Some(first_line), "{status}");
        let page = page(cluster, host)?;
        ensure!(
            page.contains(&format!("<title>{first_line}")) && page.contains(&format!(">{first_line}</p>")),
            "{page}"
        );
        let metrics = scrape(cluster, host)?;
        metrics.is(&format!("pontoon_verdict{{level=\"{level}\"}}"), 1.0)?;
        metrics.is("pontoon_leader_known", f64::from(u8::from(works)))?;
        ensure!(works || metrics.is("pontoon_raft_tolerated_voters", 0.0).is_ok(), "it tolerates a loss");
        let doctor: Value = serde_json::from_slice(&cluster.cli(host).command("doctor")?.output()?.stdout)?;
        let is_verdict = |found: &Value| found["level"] == level && found["evidence"] == summary;
        ensure!(doctor["findings"].as_array().is_some_and(|found| found.iter().any(is_verdict)), "{doctor}");
        Ok(())
    })?;
    let (socket, service) = (cluster.daemon(host).socket(), "pontoon.v1.NetworkService".to_owned());
    let health = runtime.block_on(async {
        let mut client = HealthClient::new(socket::connect(&socket).await?);
        anyhow::Ok(client.check(HealthCheckRequest { service }).await?.into_inner().status())
    })?;
    ensure!((health == ServingStatus::Serving) == works, "the health check says {health:?}");
    let limit = if works { "20s" } else { "1s" };
    let waited = cluster.cli(host).try_run(&format!("status --wait --timeout {limit}"))?;
    ensure!(waited.is_ok() == works, "status --wait: {waited:?}");
    let written = cluster.cli(host).try_run("node label h1 a=b")?;
    ensure!(written.is_ok() == works, "the write: {written:?}");
    Ok(())
}

/// Makes a host drop the incoming packets that match a rule.
pub(crate) fn drop_incoming(cluster: &Cluster, host: usize, rule: &str) -> Result<()> {
    let chain = "add table inet test; add chain inet test in { type filter hook input priority -10; }";
    cluster.hosts()[host].netns.run("nft", &[&format!("{chain}; add rule inet test in {rule} drop")]).map(drop)
}

fn drop_nothing(cluster: &Cluster, host: usize) -> Result<()> {
    cluster.hosts()[host].netns.run("nft", &["delete table inet test"]).map(drop)
}

#[test]
fn a_node_is_ready_when_init_and_join_return() -> Result<()> {
    run_with(hosts(2), |cluster| {
        ensure!(cluster.init()?["node"]["state"] == "ready", "init has returned before the node was ready");
        let status = text(cluster, 0, "status")?;
        ensure!(status.starts_with("ok: the only node is ready\n"), "{status}");
        cluster.join(1, 0)?;
        let status = text(cluster, 1, "status")?;
        ensure!(status.starts_with("ok: both nodes are ready"), "{status}");
        cluster.cli(0).run("node rm h2 --force")?;
        shows(cluster, 1, "status", &["failure: this node was removed from the cluster"]).map(drop)
    })
}

#[test]
fn without_a_leader_every_report_is_a_failure() -> Result<()> {
    run_with(hosts(4), |cluster| {
        cluster.init()?;
        (1..3).try_for_each(|host| cluster.join(host, 0).map(drop))?;
        let token = cluster.cli(0).run("token create --role observer")?;
        cluster.set_token(token["join_token"].as_str().context("no token")?);
        cluster.join(3, 0)?;
        all_agree(cluster, 3, "ok: all 4 nodes are ready")?;

        // The heartbeats of the leader still arrive, but no new connection reaches the leader.
        let leader = cluster.leader()?;
        let (follower, other) = ((leader + 1) % 3, (leader + 2) % 3);
        drop_incoming(cluster, leader, &format!("ip saddr {} tcp dport 7300", cluster.advertise(follower)))?;
        shows(cluster, follower, "status", &[NO_LEADER])?;
        let error = cluster.cli(follower).refused("node label h1 a=b")?;
        ensure!(["NO_QUORUM", "UNKNOWN_OUTCOME"].contains(&error.reason.as_str()), "{error}");
        drop_nothing(cluster, leader)?;

        cluster.daemon(follower).pause()?;
        cluster.daemon(other).kill9()?;
        all_agree(cluster, leader, NO_LEADER)?;
        shows(cluster, 3, "status", &[NO_LEADER, &format!("pontoon recover on h{}", leader + 1)])?;
        warns_only_of(cluster, leader, &["no_leader", "node_down"])?;
        cluster.daemon(follower).resume()?;
        all_agree(cluster, follower, "warning: 3 of 4 nodes are ready")?;
        [leader, follower, 3].into_iter().try_for_each(|host| warns_only_of(cluster, host, &["node_down"]))
    })
}

/// Waits until h2 has found an outage of h1. Only a dead host hides its container, and no outage needs a firewall rule.
fn finds_outage(cluster: &mut Cluster, outage: &str) -> Result<()> {
    wait_for(&format!("the outage {outage}"), SOON, || {
        let status = cluster.status(1)?;
        ensure!(status["leader"] == 0 && status["members"][0]["outage"] == outage, "{status}");
        Ok(())
    })?;
    for line in ["status", "doctor"] {
        let text = text(cluster, 1, line)?;
        ensure!(!text.contains("iptables") && !text.contains("allow "), "{text}");
    }
    let is_dead = outage == "host_down";
    ensure!(text(cluster, 1, "network inspect n --stale")?.contains("node down") == is_dead, "after {outage}");
    Ok(())
}

#[test]
fn a_dead_host_is_told_from_a_dead_daemon() -> Result<()> {
    run_with(hosts(2), |cluster| {
        cluster.form()?;
        cluster.cli(0).run("network create n")?;
        cluster.attached(0, "db", "n")?;
        cluster.attached(1, "web", "n")?;
        has_paths(cluster, 1, &["h1 h2 VXLAN ok TIME 1500", "h2 h1 VXLAN ok TIME 1500"])?;
        scrape(cluster, 1)?.is("pontoon_peer_path_mtu_bytes{node=\"h1\"}", 1500.0)?;
        drop_incoming(cluster, 0, "icmp type echo-request")?;
        cluster.daemon(0).pause()?;
        shows(cluster, 1, "status", &[NO_LEADER])?;
        finds_outage(cluster, "daemon_hung")?;
        cluster.cut(0)?;
        finds_outage(cluster, "host_down")?;
        warns_only_of(cluster, 1, &["no_leader", "node_down"])?;
        let advice = [&format!("{NO_LEADER}\nStill works on this host"), "node takeover h1", "docker compose up -d"];
        shows(cluster, 1, "status", &advice)?;
        has_paths(cluster, 1, &["h2 h1 VXLAN host down - -"])?;
        shows(cluster, 1, "lease ls --stale", &["node down"])?;
        shows(cluster, 1, "ping db", &["does not answer: node h1 is down"])?;
        ensure!(page(cluster, 1)?.contains(r#""state down">node down"#), "the page shows the container as active");
        scrape(cluster, 1)?.is("pontoon_peer_host_up{node=\"h1\"}", 0.0)?;

        cluster.daemon(0).kill9()?;
        cluster.daemon(1).kill9()?;
        cluster.daemon(1).up()?;
        shows(cluster, 1, "network inspect n --stale", &["node down"])?;
        cluster.heal(0)?;
        finds_outage(cluster, "daemon_down")?;
        has_paths(cluster, 1, &["h2 h1 VXLAN unknown - -"])?;

        // With a leader, the state says whom to test.
        cluster.daemon(0).up()?;
        all_agree(cluster, 1, "ok: both nodes are ready; h1 has the only vote")?;
        scrape(cluster, 1)?.is("pontoon_warnings", 1.0).context("the released alert rules subtract 1")?;
        cluster.daemon(1).kill9()?;
        shows(cluster, 0, "status", &["warning: 1 of 2 nodes are ready", "start pontoond on h2"])?;
        ensure!(!text(cluster, 0, "network inspect n")?.contains("node down"), "the container still runs");
        cluster.cut(1)?;
        shows(cluster, 0, "network inspect n", &["node down"])?;
        warns_only_of(cluster, 0, &["node_down"])
    })
}

#[derive(Debug)]
struct LogPosition {
    term: u64,
    index: u64,
}

/// Returns the end of the first host's log.
fn log_position(cluster: &Cluster) -> Result<LogPosition> {
    let status = cluster.status(0)?;
    let term = status["term"].as_u64().context("no term")?;
    let index = status["last_index"].as_u64().context("no index")?;
    Ok(LogPosition { term, index })
}

#[test]
fn every_node_shows_a_broken_path_between_two_other_hosts() -> Result<()> {
    run_with(hosts(3), |cluster| {
        cluster.form()?;
        shows(cluster, 1, "status", &["ok: all 3 nodes are ready"])?;
        wait_for("a round-trip time", SOON, || {
            scrape(cluster, 1)?.get("pontoon_peer_round_trip_seconds{node=\"h3\"}")
        })?;
        let working =
            ["h1 h2", "h1 h3", "h2 h1", "h2 h3", "h3 h1", "h3 h2"].map(|ends| format!("{ends} VXLAN ok TIME -"));
        let working = working.each_ref().map(String::as_str);
        (0..3).try_for_each(|host| has_paths(cluster, host, &working))?;
        let before = log_position(cluster)?;
        drop_incoming(cluster, 2, &format!("ip saddr {} udp dport 4789", cluster.advertise(1)))?;
        let warning = "on node h2: VXLAN packets do not reach node h3";
        shows(cluster, 1, "status", &["VXLAN packets do not reach node h3"])?;
        shows(cluster, 0, "status", &["warning: the cluster works, but has", "(broken_path)", warning])?;
        let problems = cluster.status(0)?["problems"].take();
        let is_of_h2 = |problem: &serde_json::Value| problem["code"] == "broken_path" && problem["node"] == "h2";
        ensure!(problems.as_array().is_some_and(|problems| problems.iter().any(is_of_h2)), "{problems}");
        warns_only_of(cluster, 0, &["broken_path"])?;
        let mut broken = working;
        (broken[3], broken[5]) = ("h2 h3 VXLAN broken - -", "h3 h2 VXLAN broken - -");
        (0..3).try_for_each(|host| has_paths(cluster, host, &broken))?;
        shows(cluster, 0, "doctor", &[warning, "4 of 6 known", "the path from h2 to h3 is broken"])?;
        ensure!(page(cluster, 0)?.contains(warning), "the page lacks the warning");
        let metrics = scrape(cluster, 1)?;
        metrics.is("pontoon_peer_reachable{node=\"h3\"}", 0.0)?;
        metrics.is("pontoon_peer_reachable{node=\"h1\"}", 1.0)?;
        metrics.is("pontoon_peer_path_broken{node=\"h3\"}", 1.0)?;
        drop_nothing(cluster, 2)?;
        shows(cluster, 0, "status", &["ok: all 3 nodes are ready"])?;
        has_paths(cluster, 0, &working)?;
        // Each new leader writes one blank entry.
        let after = log_position(cluster)?;
        let elections = after.term - before.term;
        ensure!(after.index <= before.index + elections, "the paths have caused a write: {before:?}, {after:?}");

        // A new leader begins with an empty board.
        let leader = cluster.leader()?;
        cluster.daemon(leader).term()?;
        cluster.daemon(leader).up()?;
        has_paths(cluster, leader, &working)
    })
}

#[test]
fn after_the_loss_of_the_only_voter_each_message_names_the_recovery() -> Result<()> {
    let mut options = hosts(2);
    options.daemon.plugin = true;
    run_with(options, |cluster| {
        cluster.form()?;
        cluster.cli(0).run("network create n")?;
        let (_, web) = cluster.attached(1, "web", "n")?;
        cluster.daemon(0).kill9()?;
        fs::remove_dir_all(cluster.daemon(0).data_dir())?;
        cluster.daemon(0).up()?;
        let cure = "pontoon recover on h2";
        cluster.cli(0).refuses(&format!("{} --replace h1", cluster.join_line(0, 1)), "NO_QUORUM", &[cure])?;
        for line in ["token create", "node rm h1 --force", "leave"] {
            let error = cluster.cli(1).refused(line)?;
            ensure!(error.hint.contains(cure), "`{line}`: {error}");
        }
        let pool = json!({ "AddressSpace": "pontoon", "Pool": "10.77.0.0/24", "V6": false });
        cluster.daemon(1).plugin().refuses("IpamDriver.RequestPool", &pool, &[cure])?;
        shows(cluster, 1, "status", &[NO_LEADER, "the data of h1 is lost", cure])?;
        let doctor = shows(cluster, 1, "doctor", &[cure])?;
        ensure!(!doctor.contains("its address back"), "{doctor}");

        let recovered = cluster.cli(1).run("recover --force")?;
        cluster.set_token(recovered["join_token"].as_str().context("no token")?);
        cluster.join(0, 1)?;
        let (db, _) = cluster.attached(0, "db", "n")?;
        cluster.pinger(&db, &web)?.lost_nothing(0).map(drop)
    })
}

#[test]
fn a_node_that_missed_two_rotations_of_the_authority_reports_a_failure() -> Result<()> {
    run_with(hosts(2), |cluster| {
        cluster.form()?;
        cluster.daemon(1).term()?;
        for _ in 0..2 {
            wait_for("a rotation", SOON, || cluster.cli(0).run("cluster rotate-authority"))?;
        }
        wait_for("the second authority to be given up", SOON, || {
            let status = text(cluster, 0, "status --verbose")?;
            ensure!(status.contains("number 3; not yet known to h2"), "{status}");
            Ok(())
        })?;
        cluster.daemon(1).up()?;
        shows(cluster, 1, "status", &[NO_LEADER, "join again"]).map(drop)
    })
}

//! `pontoon why` under planted faults. The tests type the printed cures, and a real client confirms each result.

pub(crate) mod faults;
mod firewalls;
mod seeded;

use std::fs;
use std::net::TcpListener;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, IMAGE, Netns, Options, run_with};
use pontoon_tests::wait_for;
use serde_json::Value;

use crate::docker::{appears, run_on};
use crate::services::engines::TWO;
use crate::services::oracle::hosts::Admin;
use crate::services::traffic::Protocol;
use crate::services::{Member, items, shows};

const PATIENCE: Duration = Duration::from_secs(30);
/// Servers of the container `db`: on all addresses, and on loopback.
const SERVERS: &str = "rm -f /tmp/sick; httpd -p 127.0.0.1:81 -h /etc; exec httpd -f -p 80 -h /etc";

/// Asks on a host, and checks that the exit code fits the answer.
pub(crate) fn ask(cluster: &Cluster, host: usize, question: &str) -> Result<Value> {
    let output = cluster.cli(host).command(&format!("why {question}"))?.output()?;
    let answer: Value = serde_json::from_slice(&output.stdout).with_context(|| format!("{output:?}"))?;
    ensure!(output.status.code() == Some(i32::from(answer["works"] != true)), "{output:?}");
    Ok(answer)
}

/// Waits until the last step with a cure has this level and kind, as in "failure name", and these words.
pub(crate) fn blames(cluster: &Cluster, host: usize, question: &str, (expected, words): (&str, &str)) -> Result<Value> {
    wait_for(&format!("{expected} for {question}"), PATIENCE, || {
        let answer = ask(cluster, host, question)?;
        let step =
            items(&answer["steps"]).filter(|step| step["cure"] != "").last().with_context(|| answer.to_string())?;
        let is_right = expected.split(' ').zip(["level", "kind"]).all(|(word, field)| step[field] == word);
        ensure!(is_right && answer["summary"].to_string().contains(words), "{answer}");
        Ok(step.clone())
    })
}

/// Waits until the third host finds no fault, and until the client really gets a file.
fn works(cluster: &Cluster, question: &str) -> Result<()> {
    wait_for(&format!("no fault for {question}"), PATIENCE, || {
        let answer = ask(cluster, 2, question)?;
        ensure!(items(&answer["steps"]).all(|step| step["level"] == "ok") && answer["works"] == true, "{answer}");
        let (client, server) = question.split_once(' ').context("no server")?;
        cluster.engine(0).exec(client, &format!("timeout 5 wget -qO- http://{server}/hostname")).map(drop)
    })
}

/// Returns the arguments of the first command of a step.
fn first_cure(step: &Value) -> Result<&str> {
    step["commands"][0]["line"].as_str().and_then(|line| line.strip_prefix("pontoon ")).context("no cure")
}

pub(crate) fn sh(cluster: &Cluster, host: usize, line: &str) -> Result<()> {
    let output = cluster.shell(host)?.args(["-ec", line]).output()?;
    ensure!(output.status.success(), "{line}: {output:?}");
    Ok(())
}

/// Checks the answer on the third host, and types its commands.
fn is_cured(cluster: &mut Cluster, question: &str, expected: (&str, &str)) -> Result<()> {
    let step = blames(cluster, 2, question, expected)?;
    type_cure(cluster, &[], &step)?;

    let corrected = first_cure(&step).ok().and_then(|line| line.strip_prefix("why "));
    works(cluster, corrected.unwrap_or(question))
}

/// Runs a line in the namespaces of a host's daemon.
fn on_host(cluster: &mut Cluster, host: usize, line: &str) -> Result<()> {
    let pid = cluster.daemon(host).pid().context("no daemon")?.to_string();
    cluster.hosts()[host].netns.run("nsenter", &["--mount", "--target", &pid, "sh", "-ec", line]).map(drop)
}

pub(crate) fn drop_input(netns: &Netns, packets: &str) -> Result<()> {
    drop_at(netns, "input", packets)
}

fn drop_at(netns: &Netns, hook: &str, packets: &str) -> Result<()> {
    let chain = format!("chain {hook} {{ type filter hook {hook} priority 0; {packets} drop; }}");
    netns.run("nft", &[&format!("table inet filter {{ {chain}; }}")]).map(drop)
}

/// Types the commands of a step, each on its host. `admins` have ufw and firewalld.
fn type_cure(cluster: &mut Cluster, admins: &[Admin], step: &Value) -> Result<()> {
    ensure!(items(&step["commands"]).count() > 0, "{step}");

    for command in items(&step["commands"]) {
        let host = usize::from(command["node_name"] == "h2");
        let line = command["line"].as_str().context("no line")?;
        println!("h{}# {line}", host + 1);
        type_line(cluster, admins, host, line)?;
    }
    Ok(())
}

/// Types a command on a host. The hosts have no systemd, and the engines' root folders lack the network's tools.
fn type_line(cluster: &mut Cluster, admins: &[Admin], host: usize, line: &str) -> Result<()> {
    match Vec::from_iter(line.split(' '))[..] {
        ["systemctl", "stop", "pontoond"] => cluster.daemon(host).term().map(drop),
        ["systemctl", "restart", "pontoond"] => cluster.daemon(host).up(),
        ["systemctl", "stop", "docker"] => cluster.engine_mut(host).stop().map(drop),
        ["systemctl", "start", "docker"] => cluster.engine_mut(host).start(),
        ["systemctl", "restart", "docker"] => {
            cluster.engine_mut(host).stop()?;
            cluster.engine_mut(host).start()
        }
        ["poweroff"] => cluster.cut_power(host),
        ["boot"] => cluster.boot(host),
        ["ip" | "nft" | "nsenter" | "iptables-legacy" | "sysctl" | "tc" | "kill", ..] => on_host(cluster, host, line),
        ["ufw" | "firewall-cmd", ..] => admins[host].run(line),
        _ => sh(cluster, host, line),
    }
}

/// Traces each kind of probe on two hosts, for tests with other kernels and another nft. `flags` are options of the network.
pub(crate) fn each_rule_is_traced(cluster: &mut Cluster, flags: &str) -> Result<()> {
    cluster.cli(0).run(&format!("network create traced --ipv6 --label pontoon.policy=audit {flags}"))?;
    let _client = Member::attach(cluster, 0, "caller", "traced", "")?;
    let server = Member::attach(cluster, 1, "called", "traced", "")?;
    let [v4, v6] = server.addresses[..] else { anyhow::bail!("no two addresses") };
    wait_for("a ping", PATIENCE, || cluster.cli(0).run("why caller called"))?;

    let host = cluster.hosts()[0].netns.clone();
    for (netns, packets, to, expected) in [
        (&server.netns, "tcp sport 8080", format!("[{v6}]:8080"), ("failure probe", "output of container called")),
        (&server.netns, "icmp type echo-reply", v4.to_string(), ("failure probe", "output of container called")),
        (&host, "meta l4proto udp", format!("{v4}:8080"), ("failure tunnel", "output of host h1")),
    ] {
        drop_at(netns, "output", packets)?;
        let step = blames(cluster, 0, &format!("caller {to}"), expected)?;
        type_cure(cluster, &[], &step)?;
        wait_for("the cure", PATIENCE, || cluster.cli(0).run(&format!("why caller {to}")))?;
    }
    Ok(())
}

/// Runs a scenario with `web` on h1, `db` on h2, and a third host without Docker.
fn with_two_containers(scenario: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
    run_with(Options { engines: TWO.into(), ..Options::default() }, |cluster| {
        cluster.form()?;
        cluster.cli(0).run("network create app --subnet 10.9.0.0/24")?;
        (0..2).try_for_each(|host| appears(cluster, host, "app"))?;
        run_on(cluster, 0, "app", "web", "--ip 10.9.0.10")?;
        let check = "--health-cmd 'test ! -e /tmp/sick' --health-interval 1s --health-retries 1";
        sh(cluster, 1, &format!("docker run -d --net app --ip 10.9.0.20 --name db {check} {IMAGE} sh -c '{SERVERS}'"))?;
        works(cluster, "web db:80")?;
        scenario(cluster)
    })
}

#[test]
fn each_fault_of_the_containers_has_its_step_and_its_cure() -> Result<()> {
    with_two_containers(|cluster| {
        sh(cluster, 0, "pontoon network create lonely --wait; pontoon service create store --network app --select db")?;
        appears(cluster, 0, "lonely")?;
        let (job, twin) = (
            format!("docker run -d --net lonely --name job {IMAGE}"),
            format!("docker run -d --net a --name db {IMAGE}"),
        );
        let twin = format!("docker network create a; {twin}; docker network connect a job");
        let (sick, stop) = ("docker exec db touch /tmp/sick", "docker stop db");
        for (host, fault, question, expected) in [
            (0, "", "web dbb:80", ("failure name", "dbb")),
            (0, "", "wbe db:80", ("failure name", "wbe")),
            (0, "", "web db:8080", ("failure listener", "nothing listens")),
            (0, &job, "job db:80", ("failure network", "db is on network app")),
            (0, &twin, "job db:80", ("failure name", "and not to db on h2")),
            (0, "docker stop web", "web db:80", ("failure container", "web on h1 does not run")),
            (1, stop, "web db:80", ("failure container", "db on h2 does not run")),
            (1, stop, "web 10.9.0.20:80", ("failure container", "db on h2 does not run")),
            (1, sick, "web db:80", ("warning container", "health check fails")),
            (1, "docker pause db", "web db:80", ("failure container", "is paused")),
            (1, stop, "web store:80", ("failure service", "does not run")),
            (1, sick, "web store:80", ("failure service", "health check fails")),
            (0, "pontoon service drain store db", "web store:80", ("failure service", "drain")),
            (0, "pontoon policy mode app audit", "job 10.9.0.20:80", ("warning policy", "80/tcp from job")),
            (0, "pontoon policy mode app enforce", "web store:80", ("failure policy", "80/tcp from web")),
        ] {
            sh(cluster, host, fault)?;
            is_cured(cluster, question, expected).with_context(|| format!("after {fault:?}"))?;
        }
        ensure!(
            items(&cluster.cli(2).run("policy drops app")?["drops"]).count() == 0,
            "the audit has recorded a probe"
        );
        sh(cluster, 0, "pontoon policy mode app off")?;
        blames(cluster, 2, "web db:81", ("failure listener", "only on 127.0.0.1:81"))?;
        sh(
            cluster,
            1,
            &format!("docker rm -f db; docker run -d --net app --name db {IMAGE} httpd -f -p 0.0.0.0:81 -h /etc"),
        )?;
        works(cluster, "web db:81")?;
        faults::of_containers(cluster)
    })
}

#[test]
fn each_fault_of_the_hosts_has_its_step_and_its_cure() -> Result<()> {
    with_two_containers(|cluster| {
        let (question, db) = ("web db:80", cluster.engine(1).netns("db")?);
        cluster.engine(0).netns("web")?.ip("route add 10.9.0.20 dev eth1")?;
        is_cured(cluster, question, ("failure sender", "a route in web"))?;
        db.ip("route add blackhole 10.9.0.10")?;
        is_cured(cluster, question, ("failure receiver", "a route in db"))?;
        drop_input(&db, "tcp dport 80")?;
        is_cured(cluster, question, ("failure probe", "chain inet filter input of container db on h2"))?;
        faults::on_the_way(cluster)?;
        for (host, words) in [(1, "from h1 to h2"), (0, "from h2 to h1")] {
            drop_input(&cluster.hosts()[host].netns, "udp dport 4789")?;
            is_cured(cluster, question, ("failure tunnel", words))?;
        }
        for (host, expected) in [(1, ("warning host", "pontoond does not run")), (0, ("failure host", "cannot test"))] {
            cluster.daemon(host).kill9()?;
            is_cured(cluster, question, expected)?;
        }
        cluster.cut(1)?;
        blames(cluster, 2, question, ("failure host", "h2 is down: its host does not answer"))?;
        cluster.daemon(2).kill9()?;
        let alone = ask(cluster, 0, question)?;
        ensure!(
            alone["warnings"].to_string().contains("majority") && alone["summary"].to_string().contains("h2 is down"),
            "{alone}"
        );
        cluster.heal(1)?;
        cluster.daemon(2).up()?;
        works(cluster, question)?;
        // The daemons' own packets still pass.
        cluster.hosts()[1].netns.run("nft", &["insert rule inet filter input udp dport 4789 ip length > 1400 drop"])?;
        is_cured(cluster, question, ("failure path", "1350 bytes"))
    })
}

#[test]
fn one_closed_family_is_a_warning_and_a_host_needs_its_port() -> Result<()> {
    run_with(Options { hosts: 1, ..Options::default() }, |cluster| {
        cluster.form()?;
        let cli = cluster.cli(0);
        cli.run("network create app --ipv6")?;
        let (_web, (db, _)) = (cluster.attached(0, "web", "app")?, cluster.attached(0, "db", "app")?);
        let listen = |netns: &Netns, at: &str| netns.enter(|| Ok(TcpListener::bind(at)?));
        let _servers = [listen(&db.netns, "0.0.0.0:80")?, listen(&cluster.hosts()[0].netns, "[::]:81")?];
        blames(cluster, 0, "web db:80", ("warning listener", "IPv6 fails"))?;
        cli.run("expose app --allow-in 9100")?;
        let step = blames(cluster, 0, "web h1.pontoon:81", ("failure policy", "has not opened"))?;
        let cure = first_cure(&step)?;
        ensure!(items(&cli.run(cure)?["closed"]).count() == 0, "{cure} closes a port");
        cli.run("why web h1.pontoon:81").map(drop)
    })
}

#[test]
fn an_audit_neither_hides_a_dead_connection_nor_records_the_probe() -> Result<()> {
    run_with(Options { hosts: 2, ..Options::default() }, |cluster| {
        cluster.form()?;
        cluster.cli(0).run("network create app --ipv6 --label pontoon.policy=audit")?;
        let (web, db) = (Member::attach(cluster, 0, "web", "app", "")?, Member::attach(cluster, 1, "db", "app", "")?);
        for question in ["web db", "web db:8080", "web db:8080/udp"] {
            blames(cluster, 0, question, ("warning policy", "reaches"))?;
        }
        drop_input(&db.netns, "tcp dport 8080")?;
        blames(cluster, 0, "web db:8080", ("failure probe", "no answer"))?;
        // The record of a real client comes after any record of a probe. The DSCP of the probes does not hide a client.
        let marking = "type filter hook output priority 0; ip dscp set 35; ip6 dscp set 35";
        db.netns.run("nft", &[&format!("table inet hide {{ chain out {{ {marking}; }}; }}")])?;
        db.to(&web.addresses).only(Protocol::Tcp).open()?;
        shows(cluster, 0, "policy drops app", |answer| {
            items(&answer["drops"]).map(|drop| &drop["from"]["name"]).eq(["db"])
        })
    })
}

#[test]
fn a_published_port_leads_to_its_service_and_a_node_to_its_backends() -> Result<()> {
    run_with(Options { hosts: 2, ..Options::default() }, |cluster| {
        cluster.form()?;
        let cli = cluster.cli(0);
        cli.run("network create app")?;
        let attach = |host, name, more| Member::attach(cluster, host, name, "app", more);
        let _members = [attach(0, "web", "")?, attach(0, "db1", "--alias db")?, attach(1, "db2", "--alias db")?];
        cli.run("service create store --network app --select alias=db")?;
        cli.run("publish add store 443:8080 --nodes name=h2")?;
        let published = format!("web {}:443", cluster.hosts()[1].address_of(false));
        for question in [&*published, "web h2:443", "outside h2:443"] {
            wait_for(question, PATIENCE, || cli.run(&format!("why {question}")))?;
        }
        for (question, expected) in [
            ("web db2@h1:8080", ("failure name", "db2 runs on h2")),
            ("web@h2 db2:8080", ("failure name", "web runs on h1")),
        ] {
            cli.run(first_cure(&blames(cluster, 0, question, expected)?)?)?;
        }
        blames(cluster, 0, "web h1:443", ("failure service", "h1 does not serve"))?;
        cli.run("service drain store db2")?;
        cli.run(first_cure(&blames(cluster, 0, "web store@h2:8080", ("failure service", "drain"))?)?)?;
        cli.run("why web store@h2:8080").map(drop)
    })
}

/// `PONTOON_RECORD=1` writes the answer into the README.
#[test]
fn readme_has_a_real_answer() -> Result<()> {
    run_with(Options { hosts: 2, ..Options::default() }, |cluster| {
        cluster.form()?;
        cluster.cli(0).run("network create app --subnet 10.0.0.0/24")?;
        let _containers = (cluster.attached(0, "web", "app")?, cluster.attached(1, "db", "app")?);
        wait_for("a ping", PATIENCE, || cluster.cli(0).run("why web db"))?;
        blames(cluster, 0, "web db@h2:53/udp", ("failure listener", "53/udp"))?;
        drop_input(&cluster.hosts()[1].netns, "udp dport 4789")?;
        let answer = String::from_utf8(cluster.cli(0).command("why web db:5432 -o table")?.output()?.stdout)?;
        let (path, prompt) = (concat!(env!("CARGO_MANIFEST_DIR"), "/../README.md"), "$ pontoon why web db:5432\n");
        let readme = fs::read_to_string(path)?;
        let (shown, _) =
            readme.split_once(prompt).and_then(|(_, rest)| rest.split_once("```")).context("no example")?;
        if std::env::var_os("PONTOON_RECORD").is_some() {
            return Ok(fs::write(path, readme.replace(&format!("{prompt}{shown}"), &format!("{prompt}{answer}")))?);
        }
        ensure!(shown == answer, "run make pictures for this answer:\n{answer}");
        Ok(())
    })
}

//! Faults that the state does not show: in a container's files, in the engine, and on the way of the packets.

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Cluster, IMAGE, LAN_INTERFACE, OUTSIDE, Options, ROUTER, run_with};
use pontoon_tests::wait_for;
use serde_json::{Value, json};

use super::{PATIENCE, ask, blames, drop_at, is_cured, sh, type_cure, works};
use crate::docker::{on_engines, run_on};
use crate::events::has_events;
use crate::services::engines::{TWO, serve};
use crate::services::traffic::{PORT, Protocol, Server, Target};
use crate::services::{Member, from_outside, mentions, shows, sysctl};

pub(crate) fn doctor(cluster: &Cluster, host: usize) -> Result<Value> {
    let answer: Value = serde_json::from_slice(&cluster.cli(host).command("doctor")?.output()?.stdout)?;
    Ok(answer["findings"].clone())
}

pub(crate) fn doctor_finds(cluster: &Cluster, host: usize, words: &[&str]) -> Result<()> {
    wait_for(&format!("a finding with {words:?}"), PATIENCE, || {
        let findings = doctor(cluster, host)?;
        ensure!(mentions(&findings, words), "{findings}");
        Ok(())
    })
}

fn warns(cluster: &Cluster, host: usize, words: &str, is_expected: bool) -> Result<()> {
    shows(cluster, host, "status", |status| mentions(&status["warnings"], &[words]) == is_expected)
}

/// Needs `web` on h1, and `db` on h2 with port 81.
pub(super) fn of_containers(cluster: &mut Cluster) -> Result<()> {
    for (file, content, words) in [
        ("hosts", "10.9.0.77 db".to_owned(), "/etc/hosts of web on h1 leads db to 10.9.0.77"),
        ("resolv.conf", format!("nameserver {ROUTER}"), "/etc/resolv.conf of web on h1"),
    ] {
        sh(cluster, 0, &format!("docker exec web sh -c 'cp /etc/{file} /tmp; echo {content} >/etc/{file}'"))?;
        blames(cluster, 2, "web db:81", ("failure name", words))?;
        sh(cluster, 0, &format!("docker exec web sh -c 'cat /tmp/{file} >/etc/{file}'"))?;
    }

    // The address in the LAN has no machine.
    run_on(cluster, 0, "app", "searcher", "--dns 192.168.140.99 --dns-search corp.example --dns-option ndots:5")?;
    blames(cluster, 2, "searcher db:81", ("failure name", "asks for db.corp.example before db"))?;
    sh(cluster, 0, "docker rm -f searcher")?;

    a_rule_for_the_user_of_the_client_counts(cluster)?;
    a_flushed_nat_table_is_cured_by_a_restart(cluster)?;

    sh(cluster, 1, "docker kill --signal STOP db")?;
    blames(cluster, 2, "web db:81", ("failure listener", "accepts no connection"))?;
    sh(cluster, 1, "docker kill --signal CONT db")?;

    run_on(cluster, 1, "container:db", "sidecar", "")?;
    is_cured(cluster, "web sidecar:81", ("failure name", "uses the network of db"))?;
    cluster.cli(2).run("why sidecar web")?;
    a_sidecar_that_has_lost_its_network_is_named(cluster)?;
    a_host_that_forwards_nothing_is_named(cluster)?;

    sh(cluster, 1, &format!("docker run -d --net app --name loops --restart always {IMAGE} sh -c 'exit 3'"))?;
    let step = blames(cluster, 2, "web loops:80", ("failure container", "loops on h2 is in a restart loop"))?;
    type_cure(cluster, &[], &step)?;
    has_events(cluster, 2, "-f container=loops -f event=loop", "loop")?;
    warns(cluster, 2, "loops is in a restart loop (exit code 3)", true)?;
    sh(cluster, 1, "docker rm -f loops")?;
    warns(cluster, 2, "restart loop", false)?;

    let fails = "sh -c 'until test -e /tmp/end; do sleep 0.2; done; exit 137'";
    sh(
        cluster,
        1,
        &format!("docker run -d --net app --ip 10.9.0.99 --name old -l pontoon.service=api {IMAGE} {fails}"),
    )?;
    has_events(cluster, 2, "-f container=old -f event=start", "start")?;
    // The end of the container can also end this command.
    sh(cluster, 1, "docker exec old touch /tmp/end || true")?;
    warns(cluster, 2, "service api has no running container, and old has failed (exit code 137)", true)?;
    blames(cluster, 2, "web api:80", ("failure", "old on h2 does not run (exit code 137)"))?;

    sh(cluster, 1, "docker rename old older")?;
    warns(cluster, 2, "and older has failed", true)?;
    sh(cluster, 1, "docker rename older old")?;
    warns(cluster, 2, "and old has failed", true)?;

    sh(cluster, 1, "docker rm old")?;
    warns(cluster, 2, "has failed", false)?;
    blames(cluster, 2, "web 10.9.0.99:80", ("failure name", "old on h2 had the address")).map(drop)
}

fn a_sidecar_that_has_lost_its_network_is_named(cluster: &mut Cluster) -> Result<()> {
    let has_verdict = |cluster: &Cluster, words: &[&str], is_expected: bool| {
        shows(cluster, 0, "status", |status| mentions(&json!([status["verdict"]]), words) == is_expected)
    };
    run_on(cluster, 0, "app", "vpn", "")?;
    run_on(cluster, 0, "container:vpn", "inside", "")?;
    works(cluster, "inside db:81")?;

    sh(cluster, 0, "docker restart -t 0 vpn")?;
    has_verdict(cluster, &["failure", "inside has lost the network of vpn", "docker restart inside"], true)?;
    is_cured(cluster, "inside db:81", ("failure container", "has lost the network of vpn"))?;
    has_verdict(cluster, &["inside"], false)?;

    sh(cluster, 0, "docker rm -f vpn")?;
    has_verdict(cluster, &["failure", "create inside again"], true)?;
    sh(cluster, 0, "docker rm -f inside")?;
    has_verdict(cluster, &["inside"], false)
}

/// For a published port, pontoond lets some interfaces forward, and its own rule then drops the other packets.
fn a_host_that_forwards_nothing_is_named(cluster: &mut Cluster) -> Result<()> {
    run_on(cluster, 0, "app", "front", "-l pontoon.service=front -l pontoon.publish=8080:80")?;
    sysctl(&cluster.hosts()[0].netns, "net.ipv4.ip_forward=0")?;

    let cure = "sysctl -w net.ipv4.ip_forward=1";
    wait_for("the cure", PATIENCE, || {
        let step = blames(cluster, 2, &format!("web {ROUTER}:80"), ("failure probe", "h1"))?;
        ensure!(step["commands"][0]["line"] == cure, "{step}");
        Ok(())
    })?;

    cluster.hosts()[0].netns.run("sh", &["-ec", cure])?;
    sh(cluster, 0, "docker rm -f front")?;
    wait_for("the way out", PATIENCE, || cluster.engine(0).exec("web", &format!("ping -c 1 -W 1 {ROUTER}"))).map(drop)
}

fn a_rule_for_the_user_of_the_client_counts(cluster: &mut Cluster) -> Result<()> {
    run_on(cluster, 0, "app", "mesh", "--user 1000")?;
    works(cluster, "mesh db:81")?;

    let to_sidecar = "-t nat -A OUTPUT -p tcp -m owner ! --uid-owner 0 -j REDIRECT --to-ports 15001";
    cluster.engine(0).netns("mesh")?.run("iptables", &Vec::from_iter(to_sidecar.split(' ')))?;
    let step = blames(cluster, 2, "mesh db:81", ("failure probe", "a connection of user 1000 to db on h2 fails"))?;
    ensure!(step["evidence"].to_string().contains("chain ip nat OUTPUT"), "{step}");
    ensure!(step["cure"].to_string().contains("start the program, or remove the rule"), "{step}");
    Ok(())
}

/// Needs the container `mesh`.
fn a_flushed_nat_table_is_cured_by_a_restart(cluster: &mut Cluster) -> Result<()> {
    cluster.engine(0).netns("mesh")?.run("nft", &["delete table ip nat"])?;
    is_cured(cluster, "mesh db:81", ("failure name", "nothing in mesh on h1 receives the queries"))
}

/// Needs `web` on h1, and `db` on h2 with port 80.
pub(super) fn on_the_way(cluster: &mut Cluster) -> Result<()> {
    let question = "web db:80";
    cluster.engine(0).netns("web")?.ip("neigh replace 10.9.0.20 lladdr 02:00:00:00:00:01 dev eth0")?;
    is_cured(cluster, question, ("failure sender", "a static ARP entry in web on h1"))?;

    // The client's own host has the name from its engine, and must print the command too.
    let vpn = "ip rule del to 10.9.0.20; ip route add default dev eth1 table 7; ip rule add pref 100 lookup 7";
    cluster.engine(0).netns("web")?.run("sh", &["-ec", vpn])?;
    let step = blames(cluster, 0, question, ("failure sender", "a route in web"))?;
    type_cure(cluster, &[], &step)?;
    works(cluster, question)?;

    drop_at(&cluster.hosts()[0].netns, "output", &format!("ip daddr {} udp dport 4789", cluster.hosts()[1].address))?;
    let command = "on h1: nft insert rule inet filter output udp dport 4789 accept";
    warns(cluster, 0, command, true)?;
    doctor_finds(cluster, 1, &[command])?;
    is_cured(cluster, question, ("failure tunnel", "chain inet filter output of host h1"))?;

    let lossy = format!("ip daddr {} udp dport 4789 numgen random mod 10 < 3 drop", cluster.hosts()[1].address);
    let chain = format!("chain wire {{ type filter hook forward priority 0; {lossy}; }}");
    cluster.lan().run("nft", &[&format!("table bridge lossy {{ {chain}; }}")])?;
    let step = blames(cluster, 2, question, ("warning probe", "some of the probes leave host h1"))?;
    ensure!(step["evidence"].to_string().contains("of 20 probes to db on h2 are lost"), "{step}");
    cluster.lan().run("nft", &["delete table bridge lossy"])?;
    works(cluster, question)
}

#[test]
fn the_ways_in_and_out_are_tested_with_packets() -> Result<()> {
    on_engines(&TWO, |cluster| {
        cluster.cli(0).run("network create app --wait --label pontoon.policy=enforce")?;
        run_on(cluster, 1, "app", "site", "")?;
        let site = serve(cluster, 1, "site")?;
        cluster.cli(0).run("service create front --network app --select name=site")?;
        cluster.cli(0).run("publish add front 443:80")?;

        the_way_in(cluster)?;
        let _server = Server::start(cluster.outside(), "far", PORT)?;
        let far = Target::new(&site.netns, &[OUTSIDE.into()], PORT).only(Protocol::Tcp);
        let question = format!("site {OUTSIDE}:{PORT}");

        sh(cluster, 1, &format!("iptables -I DOCKER-USER -d {OUTSIDE} -j REJECT"))?;
        let step = blames(cluster, 0, &question, ("failure probe", "chain ip filter DOCKER-USER of host h2"))?;
        type_cure(cluster, &[], &step)?;
        far.leads_to(&["far"])?;
        cluster.cli(0).run(&format!("why {question}"))?;

        drop_at(cluster.router(), "forward", "tcp dport 8080")?;
        blames(cluster, 0, &question, ("failure probe", "and no answer returns"))?;
        sysctl(&cluster.hosts()[1].netns, "net.ipv4.conf.docker_gwbridge.forwarding=0")?;
        blames(cluster, 0, &question, ("failure probe", "end in the routing of host h2")).map(drop)
    })
}

fn the_way_in(cluster: &mut Cluster) -> Result<()> {
    let entry = cluster.hosts()[0].netns.clone();
    let is_cured = |cluster: &mut Cluster, expected| {
        let step = blames(cluster, 0, "outside h1:443", expected)?;
        type_cure(cluster, &[], &step)?;
        from_outside(cluster, 0, 443).only_ipv4().only(Protocol::Tcp).leads_to(&["site"])?;
        cluster.cli(1).run("why outside h1:443")
    };
    is_cured(cluster, ("failure listener", "nothing listens on 80/tcp in site on h2"))?;
    doctor_finds(cluster, 0, &["443 is open: a packet from node h2"])?;

    sh(cluster, 0, &format!("iptables -I DOCKER-USER -i {LAN_INTERFACE} -m conntrack --ctorigdstport 443 -j DROP"))?;
    doctor_finds(cluster, 0, &["443 does not answer node h2", "pontoon why outside"])?;
    is_cured(cluster, ("failure probe", "chain ip filter DOCKER-USER of host h1"))?;

    sysctl(&entry, &format!("net.ipv4.conf.{LAN_INTERFACE}.forwarding=0"))?;
    let is_off = format!("forwarding is off on {LAN_INTERFACE}");
    doctor_finds(cluster, 0, &[&is_off])?;
    let step = blames(cluster, 0, "outside h1:443", ("failure probe", &is_off))?;
    type_cure(cluster, &[], &step)?;
    cluster.cli(1).run("why outside h1:443")?;

    sh(cluster, 0, "iptables -t nat -I DOCKER -p tcp --dport 445 -j DNAT --to-destination 172.17.0.77:80")?;
    let step = blames(cluster, 0, "outside h1:445", ("failure probe", "drops the probes"))?;
    ensure!(step["evidence"].to_string().contains("chain ip nat DOCKER ("), "{step}");

    drop_at(&entry, "forward", "policy")?;
    is_cured(cluster, ("failure probe", "chain inet filter forward of host h1 drops the probes (policy drop)"))?;

    entry.run("iptables-legacy", &["-P", "FORWARD", "DROP"])?;
    is_cured(cluster, ("failure probe", "probably in chain FORWARD of iptables-legacy"))?;

    entry.ip(&format!("address add 192.168.140.250/24 dev {LAN_INTERFACE}"))?;
    let floating = cluster.cli(0).run("why outside 192.168.140.250:443")?;
    ensure!(mentions(&floating["steps"], &["host h2 calls host h1"]), "{floating}");
    blames(cluster, 0, "outside h1:444", ("failure probe", "connection refused")).map(drop)
}

#[test]
fn two_holders_of_an_address_are_a_warning_and_a_killed_trace_leaves_nothing() -> Result<()> {
    run_with(Options { hosts: 2, ..Options::default() }, |cluster| {
        cluster.form()?;
        cluster.cli(0).run("network create app --subnet 10.9.0.0/24 --multicast")?;
        let web = Member::attach(cluster, 0, "web", "app", "")?;
        let first = Member::attach(cluster, 0, "db1", "app", "--alias db")?;
        let second = Member::attach(cluster, 1, "db2", "app", "--alias db")?;
        cluster.cli(0).run("address create primary --network app --select alias=db --ip 10.9.0.200")?;

        first.netns.ip("address add 10.9.0.200/32 dev eth0")?;
        second.netns.ip("address add 10.9.0.200/32 dev eth0")?;
        blames(cluster, 0, "web 10.9.0.200:8080", ("warning name", "several containers hold"))?;
        warns(cluster, 0, "several containers hold the movable address 10.9.0.200", true)?;
        first.netns.ip("address del 10.9.0.200/32 dev eth0")?;
        has_events(cluster, 1, "-f type=address", "create take take release")?;
        warns(cluster, 0, "several containers", false)?;

        drop_at(&second.netns, "input", "udp dport 8080")?;
        blames(cluster, 0, "web db2:8080/udp", ("failure probe", "chain inet filter input of container db2"))?;
        a_killed_trace_is_swept(cluster, &web)?;

        cluster.cut(1)?;
        wait_for("an answer without the clients of the dead host", PATIENCE, || {
            let answer = ask(cluster, 0, "db web:8080")?;
            ensure!(answer["works"] == true, "{answer}");
            Ok(())
        })
    })
}

fn a_killed_trace_is_swept(cluster: &mut Cluster, web: &Member) -> Result<()> {
    let places = [web.netns.clone(), cluster.hosts()[0].netns.clone(), cluster.overlay(0).clone()];
    let tables = || places.iter().map(|netns| netns.run("nft", &["list tables"])).collect::<Result<String>>();
    ensure!(!tables()?.contains(".trace"), "{}", tables()?);

    // Only a paused daemon is certain to be within a trace.
    let mut questions = Vec::<std::process::Child>::new();
    wait_for("a running trace", PATIENCE * 2, || {
        cluster.daemon(0).pause()?;
        if tables()?.contains(".trace") {
            return Ok(());
        }
        cluster.daemon(0).resume()?;
        if questions.last_mut().is_none_or(|last| !matches!(last.try_wait(), Ok(None))) {
            questions.push(cluster.cli(0).command("why web db2:8080/udp")?.spawn()?);
        }
        anyhow::bail!("no table of a trace")
    })?;

    cluster.daemon(0).kill9()?;
    cluster.daemon(0).up()?;
    wait_for("the end of the tables", PATIENCE, || {
        ensure!(!tables()?.contains(".trace"));
        Ok(())
    })
}

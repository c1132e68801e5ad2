//! Bad input, labels in conflict, and the features of every object: roles, audit, watch, metrics and backup.

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Cluster, Options, run_with};
use pontoon_tests::wait_for;
use serde_json::{Value, json};

use super::traffic::Protocol;
use super::{BOTH_PORTS, Member, PUBLISHED, SOON, create, declared, from_outside, has_no_link, items, mentions, shows};
use crate::admins::let_in;
use crate::metrics::{LISTEN, scrape, serving};
use crate::upgrade::{WITHOUT_TABLE, daemons, restore};
use crate::watch::Watcher;

/// Commands that must fail, each with the reason and with a word of the message.
const REFUSED: [(&str, &str, &str); 24] = [
    ("service create web --network app", "SERVICE_NAME_TAKEN", "web"),
    ("service create w1 --network app --select label=tier", "SERVICE_NAME_TAKEN", "container"),
    ("service create a/b --network app", "INVALID_NAME", "a/b"),
    ("service create new --network nowhere", "NETWORK_NOT_FOUND", "nowhere"),
    ("service create new --network app --select colour=red", "INVALID_SELECTOR", "colour"),
    ("service create new --network app --select label=", "INVALID_SELECTOR", "label="),
    ("service create new --network app --ip 10.9.0.80", "ADDRESS_RESERVED", "10.9.0.80"),
    ("service create new --network app --ip 10.9.0.9", "ADDRESS_TAKEN", "10.9.0.9"),
    ("service create new --network tiny", "NETWORK_FULL", "tiny"),
    ("service inspect missing", "SERVICE_NOT_FOUND", "missing"),
    ("service rm missing", "SERVICE_NOT_FOUND", "missing"),
    ("service drain web missing", "ENDPOINT_NOT_FOUND", "missing"),
    ("publish add missing 80", "SERVICE_NOT_FOUND", "missing"),
    ("publish add idle 81 443", "PORT_TAKEN", "web"),
    ("publish add idle 81 0", "INVALID_PORT", "0"),
    ("publish add idle 65536", "INVALID_PORT", "65536"),
    ("publish add idle 81/sctp", "INVALID_PORT", "sctp"),
    ("publish add idle 81 --nodes colour=red", "INVALID_SELECTOR", "colour"),
    ("publish add last 81", "NETWORK_FULL", "tiny"),
    ("publish rm web 443 81", "PORT_NOT_FOUND", "81"),
    ("expose tiny", "NETWORK_FULL", "tiny"),
    ("expose app --allow-in http", "INVALID_PORT", "http"),
    ("expose app --undo", "NOT_EXPOSED", "app"),
    ("network rm tiny", "NETWORK_IN_USE", "last"),
];

#[test]
fn services_are_objects_like_all_others() -> Result<()> {
    run_with(serving(1, LISTEN), |cluster| {
        cluster.form()?;
        let cli = cluster.cli(0);
        cli.run("network create app --subnet 10.9.0.0/24 --ipv6")?;
        let watcher = Watcher::start(cluster, 0, "--kind service --kind workload --kind host-link")?;
        watcher.until("index")?;
        let _backend = Member::attach(cluster, 0, "w1", "app", "--alias web --ip 10.9.0.9 --label zone=north")?;
        watcher.until("north")?;
        ensure!(create(cluster, "web --network app --ip 10.9.0.80")?[0].to_string() == "10.9.0.80");
        watcher.until("10.9.0.80")?;
        cli.run(&format!("publish add web {BOTH_PORTS}"))?;
        watcher.until(r#""open":["443/tcp""#)?;
        let idle = cli.run("service create idle --network app --select label=typo")?;
        ensure!(mentions(&idle["warnings"], &["label=typo"]), "{idle}");
        wait_for("the metrics", SOON, || {
            let metrics = scrape(cluster, 0)?;
            metrics.is("pontoon_services", 2.0)?;
            metrics.is("pontoon_published_ports", 2.0)?;
            metrics.is(r#"pontoon_service_backends{network="app",service="web",state="ready"}"#, 1.0)
        })?;
        refusals_change_nothing(cluster)?;
        roles_hold_and_changes_are_audited(cluster)?;
        a_backup_has_the_services(cluster)
    })
}

/// Returns the stored part of all services.
fn stored(cluster: &Cluster) -> Result<Vec<Value>> {
    Ok(items(&cluster.cli(0).run("service ls")?["services"]).map(|view| view["service"].clone()).collect())
}

fn refusals_change_nothing(cluster: &Cluster) -> Result<()> {
    let cli = cluster.cli(0);
    // The IPv6 subnet has room, and must not keep a lease of a refused service.
    cli.run("network create tiny --subnet 10.8.0.0/30 --ipv6")?;
    create(cluster, "last --network tiny")?;
    let state =
        || anyhow::Ok(json!([stored(cluster)?, cli.run("lease ls")?["leases"], cli.run("expose")?["exposures"]]));
    let before = state()?;
    let wrong = REFUSED.iter().filter_map(|(line, reason, word)| cli.refuses(line, reason, &[word]).err());
    let wrong: Vec<String> = wrong.map(|error| error.to_string()).collect();
    ensure!(wrong.is_empty(), "{wrong:#?}");
    let late = cluster.container(0, "late")?;
    cli.refuses(&late.attach_line("app", "--ip 10.9.0.80"), "ADDRESS_RESERVED", &["web"])?;
    for line in ["service create new --network app --ip 10.7.0.1", "expose app --route-for 10.7.0.1/99"] {
        let error = cli.refused(line)?;
        ensure!(error.text().contains("10.7.0.1"), "{error}");
    }
    let after = state()?;
    ensure!(before == after, "before: {before}\nafter: {after}");
    cli.run("service rm last")?;
    cli.run("network rm tiny").map(drop)
}

fn roles_hold_and_changes_are_audited(cluster: &Cluster) -> Result<()> {
    let (operator, viewer) = (let_in(cluster, "alice", "operator")?, let_in(cluster, "bob", "viewer")?);
    for line in ["service ls", "service inspect web", "publish ls", "expose"] {
        viewer.run(line)?;
    }
    let writes = [
        "service create shop --network app --select name=w1",
        "service drain shop w1",
        "publish add shop 82",
        "publish rm shop 82",
        "service rm shop",
    ];
    for line in writes {
        viewer.refuses(line, "ROLE_TOO_LOW", &["operator"])?;
        operator.run(line)?;
    }
    operator.refuses("expose app", "HOST_ONLY", &[])?;
    cluster.cli(0).run("expose app")?;
    shows(cluster, 0, "audit", |answer| {
        let own = items(&answer["audit"]).filter(|entry| entry["origin"]["who"] == "alice");
        own.filter(|entry| entry["what"].to_string().contains("shop")).count() == writes.len()
            && mentions(&answer["audit"], &["root", "exposed node"])
    })
}

fn a_backup_has_the_services(cluster: &Cluster) -> Result<()> {
    let (cli, before, file) = (cluster.cli(0), stored(cluster)?, cluster.file("backup"));
    cli.run(&format!("backup {}", file.display()))?;
    cli.run("leave --force")?;
    has_no_link(cluster, 0)?;
    wait_for("the restore", SOON, || restore(cluster, &file))?;
    let after = stored(cluster)?;
    ensure!(before == after, "before: {before:?}\nafter: {after:?}");
    cli.refuses("service create new --network app --ip 10.9.0.80", "ADDRESS_RESERVED", &[])?;
    let backend = Member::attach(cluster, 0, "w2", "app", "--alias web")?;
    backend.to(&declared(cluster, "web")?).leads_to(&["w2"])?;
    from_outside(cluster, 0, PUBLISHED).leads_to(&["w2"])
}

#[test]
fn the_first_label_keeps_its_port_and_a_command_wins_over_labels() -> Result<()> {
    run_with(Options { hosts: 1, ..Options::default() }, |cluster| {
        cluster.form()?;
        let cli = cluster.cli(0);
        cli.run("network create app --ipv6")?;
        let declare = |name, service: &str, ports: &str| {
            let labels = format!("--label pontoon.service={service} --label pontoon.publish={ports}");
            Member::attach(cluster, 0, name, "app", &labels)
        };
        let entry = from_outside(cluster, 0, PUBLISHED).only(Protocol::Tcp);
        let _first = declare("w1", "web", "443:8080")?;
        entry.leads_to(&["w1"])?;
        let web = declared(cluster, "web")?;
        cli.refuses("service rm web", "DECLARED_BY_LABEL", &["w1"])?;
        cli.refuses("publish rm web 443", "DECLARED_BY_LABEL", &["pontoon.publish"])?;

        let labels = "--label pontoon.service=shop --label pontoon.publish=443:8080";
        let refused = cluster.container(0, "refused")?.attach_line("app", labels);
        cli.refuses(&refused, "PORT_TAKEN", &["443/tcp is already allocated", "w1", "web.app"])?;

        let _others = [declare("w2", "web", "443:9")?, declare("s0", "shop", "444:8080")?];
        let namesake = Member::attach(cluster, 0, "shop", "app", "")?;
        let conflicts: [&[&str]; 2] = [&["w2", "443"], &["shop", "name"]];
        for command in ["status", "service ls"] {
            shows(cluster, 0, command, |answer| conflicts.iter().all(|words| mentions(&answer["warnings"], words)))?;
        }
        shows(cluster, 0, "doctor", |answer| mentions(&answer["findings"], &["warning", "2 problems"]))?;
        entry.leads_to(&["w1", "w2"])?;

        // The next start gets the port. The service keeps its addresses for the next deployment.
        cli.run("detach --name w2")?;
        cli.run("detach --name w1")?;
        cli.run("detach --name s0")?;
        let _next = declare("s1", "shop", "443:8080")?;
        entry.leads_to(&["s1"])?;
        namesake.to(&web).is_refused()?;
        ensure!(create(cluster, "web --network app --select name=shop")? == web);
        namesake.to(&web).leads_to(&["shop"])?;
        cli.refuses("publish add web 443:8080", "PORT_TAKEN", &["shop"])?;
        // Without --select, the service keeps the containers of its label.
        cli.run("detach --name shop")?;
        create(cluster, "shop --network app --sticky")?;
        cli.run("publish add shop 443:8080")?;
        entry.leads_to(&["s1"])
    })
}

#[test]
fn an_old_daemon_prevents_services_until_its_upgrade_before_release() -> Result<()> {
    run_with(daemons(2, WITHOUT_TABLE), |cluster| {
        cluster.daemon(1).term()?;
        cluster.daemon(1).options_mut().program = None;
        cluster.daemon(1).up()?;
        cluster.form()?;
        let cli = cluster.cli(1);
        cli.run("network create app")?;
        let labelled = cluster.container(1, "labelled")?.attach_line("app", "--label pontoon.service=web");
        for line in ["service create web --network app", "expose app", &labelled] {
            cli.refuses(line, "FEATURE_LEVEL", &["h1"])?;
        }
        cluster.cli(0).refuses("service ls", "UNIMPLEMENTED", &["too old"])?;
        ensure!(cli.run("network inspect app")?["endpoints"] == json!([]));

        let client = Member::attach(cluster, 0, "client", "app", "")?;
        let _backend = Member::attach(cluster, 1, "web", "app", "")?;
        cluster.daemon(0).term()?;
        cluster.daemon(0).options_mut().program = None;
        cluster.daemon(0).up()?;
        let web = wait_for("the new feature level", SOON, || create(cluster, "web --network app"))?;
        client.to(&web).leads_to(&["web"])
    })
}

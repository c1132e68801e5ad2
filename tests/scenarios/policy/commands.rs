//! Bad input, and the features of every object: roles, audit, watch and backup.

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Cluster, Options, run_with};
use pontoon_tests::wait_for;
use serde_json::{Value, json};

use super::{SERVED, allow, answers, are_closed};
use crate::admins::let_in;
use crate::services::{Member, SOON, items, mentions, shows};
use crate::upgrade::restore;
use crate::watch::Watcher;

/// Commands that must fail, each with the reason and with a word of the message.
const REFUSED: [(&str, &str, &str); 10] = [
    ("policy mode nowhere enforce", "NETWORK_NOT_FOUND", "nowhere"),
    ("policy drops nowhere", "NETWORK_NOT_FOUND", "nowhere"),
    ("policy allow app --from colour=red --to db", "INVALID_SELECTOR", "colour"),
    ("policy allow app --from web --to outside", "INVALID_SELECTOR", "outside"),
    ("policy allow app --from host --from name=web --to db", "INVALID_SELECTOR", "host"),
    ("policy allow app --from web --to db --port 0", "INVALID_PORT", "0"),
    ("policy allow app --from web --to db --port 80,65536", "INVALID_PORT", "65536"),
    ("policy allow app --from web --to db --port 90-80", "INVALID_PORT", "90-80"),
    ("policy allow app --from web --to db --port 80/sctp", "INVALID_PORT", "sctp"),
    ("policy rm app $RULE 9999", "RULE_NOT_FOUND", "9999"),
];

#[test]
fn rules_are_objects_like_all_others() -> Result<()> {
    run_with(Options { hosts: 1, ..Options::default() }, |cluster| {
        cluster.form()?;
        let cli = cluster.cli(0);
        cli.run("network create app --ipv6")?;
        let watcher = Watcher::start(cluster, 0, "--kind network --kind policy-rule")?;
        watcher.until("index")?;
        cli.run("policy mode app enforce")?;
        watcher.until("enforce")?;
        let rule = allow(cluster, "label=tier=front", "name=store", SERVED)?;
        watcher.until("tier=front")?;
        ensure!(allow(cluster, "label=tier=front", "store", "8080/udp,8080/tcp")? == rule, "an equal rule is new");
        shows(cluster, 0, "policy ls app", |answer| {
            answer["policies"][0]["rules"][0]["clients"] == 0 && mentions(&answer["warnings"], &["label=tier=front"])
        })?;

        let before = stored(cluster)?;
        for (line, reason, word) in REFUSED {
            cli.refuses(&line.replace("$RULE", &rule.to_string()), reason, &[word])?;
        }
        ensure!(stored(cluster)? == before, "a refused command has changed {before}");
        labels_allow_clients(cluster)?;
        roles_hold_and_changes_are_audited(cluster)?;
        a_backup_has_the_policy(cluster)
    })
}

/// Returns the mode, and the rules of commands.
fn stored(cluster: &Cluster) -> Result<Value> {
    let policy = &cluster.cli(0).run("policy ls app")?["policies"][0];
    let rules = items(&policy["rules"]).filter(|view| view["origin"] == "command").map(|view| &view["rule"]);
    Ok(json!([policy["mode"], rules.collect::<Vec<_>>()]))
}

fn labels_allow_clients(cluster: &Cluster) -> Result<()> {
    let label = "--label pontoon.allow=name=web:8080;name=web:8080/udp;name=typo:1";
    let attach = |name, more| Member::attach(cluster, 0, name, "app", more);
    let (web, guest, db) = (attach("web", "")?, attach("guest", "")?, attach("db", label)?);
    answers(&web.to(&db.addresses))?;
    are_closed(&[(&guest, &db), (&db, &web), (&web, &guest)])?;
    let malformed = cluster.container(0, "late")?.attach_line("app", "--label pontoon.allow=any:80;any:80x");
    cluster.cli(0).refuses(&malformed, "INVALID_LABEL", &["pontoon.allow", "rule 2", "80x"])?;
    shows(cluster, 0, "policy ls", |answer| mentions(&answer["warnings"], &["name=typo"]))
}

fn roles_hold_and_changes_are_audited(cluster: &Cluster) -> Result<()> {
    let (operator, viewer) = (let_in(cluster, "alice", "operator")?, let_in(cluster, "bob", "viewer")?);
    viewer.run("policy ls")?;
    viewer.run("policy drops app")?;
    cluster.cli(0).run("network create shop")?;
    let writes = ["policy mode shop audit", "policy allow shop --from any --to till", "policy rm shop --all"];
    for line in writes {
        viewer.refuses(line, "ROLE_TOO_LOW", &["operator"])?;
        operator.run(line)?;
    }
    shows(cluster, 0, "audit", |answer| {
        let own = items(&answer["audit"]).filter(|entry| entry["origin"]["who"] == "alice");
        let facts = [["shop", "audit"], ["created rule", "name=till"], ["removed rule", "shop"]];
        own.count() == writes.len() && facts.iter().all(|words| mentions(&answer["audit"], words))
    })
}

fn a_backup_has_the_policy(cluster: &Cluster) -> Result<()> {
    let (cli, before, file) = (cluster.cli(0), stored(cluster)?, cluster.file("backup"));
    cli.run(&format!("backup {}", file.display()))?;
    cli.run("leave --force")?;
    wait_for("the restore", SOON, || restore(cluster, &file))?;
    let after = stored(cluster)?;
    ensure!(before == after, "before: {before}\nafter: {after}");
    let front = Member::attach(cluster, 0, "front", "app", "--label tier=front")?;
    let store = Member::attach(cluster, 0, "store", "app", "")?;
    answers(&front.to(&store.addresses))?;
    are_closed(&[(&store, &front)])?;
    shows(cluster, 0, "policy ls app", |answer| answer["warnings"] == json!([]))
}

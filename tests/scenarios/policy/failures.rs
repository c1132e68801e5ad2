//! Dead daemons, flushed tables, and a host that cannot load the rules.

use std::fs;
use std::net::UdpSocket;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, Options, run_with};
use pontoon_tests::wait_for;

use super::frames::Tap;
use super::{SERVED, allow, answers, are_closed, guard, has_drop, on_enforced};
use crate::doctor::is_well;
use crate::services::traffic::{Server, Target};
use crate::services::{Member, mentions, shows};

/// Port that all containers may use. An answer shows that only the policy closes the other ports.
const COMMON: u16 = 9000;

/// An nft that refuses the rules of policies.
const LIMITED_NFT: &str = r#"#!/bin/sh
PATH=${PATH#*:}
case " $* " in *" - "*) ;; *) exec nft "$@" ;; esac
script=$(cat)
case $script in *policed*) echo "Error: Could not process rule: Operation not supported" >&2; exit 1 ;; esac
printf '%s\n' "$script" | nft "$@"
"#;

/// Replaces a container of the first host by a container without labels, but with the same name, addresses and MAC.
fn replace(cluster: &Cluster, name: &str, old: &Member) -> Result<Member> {
    let same = format!("--ip {} --ip {} --mac {}", old.addresses[0], old.addresses[1], Tap::open(old)?.mac());
    cluster.cli(0).run(&format!("detach --name {name}"))?;
    old.netns.remove()?;
    Member::attach(cluster, 0, name, "app", &same)
}

#[test]
fn a_reused_address_inherits_nothing_while_a_daemon_is_dead() -> Result<()> {
    on_enforced(|cluster| {
        let attach = |host, name| Member::attach(cluster, host, name, "app", &format!("--label role={name}"));
        let (web, api, db, guest) = (attach(0, "web")?, attach(1, "api")?, attach(0, "db")?, attach(1, "guest")?);
        allow(cluster, "label=role=web", "api", &format!("{SERVED},53/udp"))?;
        allow(cluster, "api", "label=role=db", SERVED)?;
        allow(cluster, "any", "any", &format!("{COMMON},{COMMON}/udp"))?;
        answers(&web.to(&api.addresses))?;
        answers(&api.to(&db.addresses))?;
        let resolver = api.netns.enter(|| Ok(UdpSocket::bind("0.0.0.0:53")?))?;
        web.netns.enter(|| Ok(UdpSocket::bind(("0.0.0.0", 5353))?.send_to(b"query", (api.addresses[0], 53))?))?;

        cluster.daemon(1).kill9()?;
        let (client, server) = (replace(cluster, "web", &web)?, replace(cluster, "db", &db)?);
        for (from, to) in [(&client, &api), (&api, &server)] {
            let _common = Server::start(&to.netns, "common", COMMON)?;
            answers(&Target::new(&from.netns, &to.addresses, COMMON))?;
        }
        let listener = Server::start(&client.netns, "late", 5353)?;
        resolver.send_to(b"reply", (client.addresses[0], 5353))?;
        are_closed(&[(&client, &api), (&api, &server), (&guest, &api)])?;
        ensure!(listener.datagrams() == 0, "the new container gets a reply to the old container");
        for line in ["policy drops app", "policy allow app --from api --to guest"] {
            let answer = cluster.cli(0).run(line)?;
            ensure!(mentions(&answer["warnings"], &["h2"]), "`{line}` does not name the dead host: {answer}");
        }

        cluster.daemon(1).up()?;
        answers(&api.to(&guest.addresses))?;
        has_drop(cluster, "app", ["guest", "api", "8080/tcp"]).context("a drop while the daemon was dead")?;
        are_closed(&[(&client, &api), (&api, &server)])?;
        flushed_rules_return(cluster, &api, &guest)
    })
}

/// Both containers are on the second host, so no other host checks their packets.
fn flushed_rules_return(cluster: &Cluster, client: &Member, server: &Member) -> Result<()> {
    let table = guard(cluster, 1)?;
    for damage in ["flush ruleset", &format!("flush table {table}"), &format!("flush map {table} policed")] {
        cluster.overlay(1).run("nft", &[damage])?;
        wait_for(&format!("a repair after `{damage}`"), Duration::from_secs(40), || are_closed(&[(server, client)]))?;
        answers(&client.to(&server.addresses))?;
    }
    Ok(())
}

/// Restarts the second host's daemon with further variables.
fn restart_with(cluster: &mut Cluster, env: Vec<(String, String)>) -> Result<()> {
    cluster.daemon(1).term()?;
    cluster.daemon(1).options_mut().env = env;
    cluster.daemon(1).up()
}

#[test]
fn a_host_that_cannot_enforce_leaves_no_container_open() -> Result<()> {
    run_with(Options { hosts: 2, ..Options::default() }, |cluster| {
        fs::write(cluster.file("nft"), LIMITED_NFT)?;
        fs::set_permissions(cluster.file("nft"), fs::Permissions::from_mode(0o755))?;
        let path = format!("{}:{}", cluster.dir().display(), std::env::var("PATH")?);
        restart_with(cluster, vec![("PATH".to_owned(), path)])?;
        cluster.form()?;
        let cli = cluster.cli(0);
        cli.run("network create app --ipv6")?;
        cli.run("network create open")?;
        let attach = |host, name, network| Member::attach(cluster, host, name, network, "");
        let (web, db, guest) = (attach(0, "web", "app")?, attach(1, "db", "app")?, attach(1, "guest", "app")?);
        allow(cluster, "web", "db", SERVED)?;
        cli.run("policy mode app audit")?;
        answers(&guest.to(&db.addresses))?;

        let answer = cli.run("policy mode app enforce")?;
        ensure!(mentions(&answer["warnings"], &["h2"]), "{answer}");
        are_closed(&[(&guest, &db), (&guest, &web), (&web, &guest)])?;
        let error = cluster.cli(1).refused(&cluster.container(1, "late")?.attach_line("app", ""))?;
        ensure!(error.text().contains("policy") && error.text().contains("nft"), "{error}");
        shows(cluster, 1, "status", |status| mentions(&status["warnings"], &["policy"]))?;
        let doctor = String::from_utf8(cluster.cli(1).command("doctor")?.output()?.stdout)?;
        ensure!(doctor.contains("Operation not supported"), "{doctor}");
        let (first, second) = (attach(0, "first", "open")?, attach(1, "second", "open")?);
        answers(&first.to(&second.addresses))?;

        restart_with(cluster, Vec::new())?;
        answers(&web.to(&db.addresses))?;
        are_closed(&[(&guest, &db)])?;
        is_well(cluster, 1).map(drop)
    })
}

//! One database on two hosts, with and without the label `pontoon.single` (docs/single.md). The first host has the only
//! vote.

mod switches;
mod volumes;

use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};
use pontoon_tests::lab::dns::DnsClient;
use pontoon_tests::lab::{Cluster, EngineKind, Ledger};
use pontoon_tests::{elapse, time_limit, wait_for};
use pontoon_timing::bench_bound;
use serde_json::Value;

use super::blocks::{FULL_BLOCK, spares};
use super::restarts::address;
use super::{NEWEST, on_engines};
use crate::services::traffic::{PORT, Server, Target};
use crate::services::{items, mentions, shows};

/// Time limit for a takeover or a boot.
const LATER: Duration = Duration::from_secs(45);

const BOTH: [usize; 2] = [0, 1];

/// Starts the project on one host. Returns the project of that host, and then that of the other host.
fn begin_on(cluster: &Cluster, host: usize) -> Result<[Ledger; 2]> {
    let ledgers = [Ledger::new(cluster, host)?, Ledger::new(cluster, 1 - host)?];
    ledgers[0].compose(cluster, "up -d")?;
    ledgers[0].serves(&[host], LATER)?;

    spares(cluster, 1 - host, FULL_BLOCK)?;
    Ok(ledgers)
}

/// Starts the project on a host, and chooses its database.
fn take_over(cluster: &Cluster, ledger: &Ledger, host: usize) -> Result<()> {
    ledger.compose(cluster, "up -d")?;
    cluster.cli(host).run("choose db")?;
    ledger.serves(&[host], LATER)
}

fn warns(cluster: &Cluster, host: usize, words: &[&str]) -> Result<()> {
    wait_for(&format!("a warning with {words:?}"), LATER, || {
        let warnings = &cluster.status(host)?["warnings"];
        ensure!(mentions(warnings, words), "{warnings}");
        Ok(())
    })
}

/// Waits until the database of a host has no link. The status shows a decision a moment before the kernel has it.
fn loses_its_link(cluster: &Cluster, host: usize) -> Result<()> {
    wait_for("the end of the database's link", Ledger::HEALING, || {
        let links = cluster.engine(host).docker(&format!("exec {} ip link", Ledger::DB))?;
        ensure!(links.contains("NO-CARRIER"), "{links}");
        Ok(())
    })
}

/// Lets the host `old` lose its power and return, and then disrupts the new database in each way.
fn take_over_after_a_power_cut(cluster: &mut Cluster, old: usize) -> Result<()> {
    let new = 1 - old;
    let [old_db, new_db] = begin_on(cluster, old)?;
    cluster.cut_power(old)?;
    let size = old_db.size()?;

    take_over(cluster, &new_db, new)?;
    let only_the_new_one_serves = || new_db.serves(&BOTH, LATER).and_then(|()| old_db.is_untouched_since(size));

    cluster.boot(old)?;
    only_the_new_one_serves()?;
    each_command_names_the_waiting_container(cluster, old)?;

    for lines in [&["restart db"][..], &["up -d --force-recreate db"], &["down", "up -d"]] {
        lines.iter().try_for_each(|line| new_db.compose(cluster, line))?;
        only_the_new_one_serves()?;
    }

    old_db.compose(cluster, "up -d --force-recreate db")?;
    for host in BOTH {
        cluster.daemon(host).kill9()?;
        cluster.daemon(host).up()?;
    }
    only_the_new_one_serves()?;

    restart_the_daemon_during_a_cut(cluster, old)?;
    only_the_new_one_serves()?;

    cluster.shut_down(new)?;
    warns(cluster, old, &[Ledger::DB, "waits", "its host does not answer"])?;
    cluster.boot(new)?;
    only_the_new_one_serves()
}

/// The old database must not forget that it is stale.
fn restart_the_daemon_during_a_cut(cluster: &mut Cluster, old: usize) -> Result<()> {
    cluster.drop_between(&[(0, 1), (1, 0)])?;
    cluster.daemon(old).kill9()?;
    cluster.daemon(old).up()?;

    warns(cluster, old, &[Ledger::DB, "waits", "its host does not answer"])?;
    cluster.drop_between(&[])
}

fn each_command_names_the_waiting_container(cluster: &Cluster, old: usize) -> Result<()> {
    let node = &cluster.hosts()[old].name;
    let waits = format!("{} on {node} waits", Ledger::DB);
    let choice = format!("pontoon choose {}", Ledger::DB);

    for host in BOTH {
        warns(cluster, host, &[&waits, "serves", &choice])?;
        shows(cluster, host, "ps", |answer| {
            let waiting = items(&answer["containers"]).filter(|container| container["state"] == "waiting");
            waiting.map(|container| &container["node"]).eq([node])
        })?;
        shows(cluster, host, "events --filter event=wait", |answer| mentions(&answer["events"], &[&waits]))?;
        shows(cluster, host, "why app db:5432", |answer| {
            answer["works"] == true && mentions(&answer["steps"], &[&waits])
        })?;
    }

    let why = cluster.cli(old).command(&format!("why app db@{node}:5432"))?.output()?;
    let answer: Value = serde_json::from_slice(&why.stdout)?;
    ensure!(answer["works"] == false && mentions(&answer["steps"], &[&waits, &choice]), "{answer}");
    Ok(())
}

#[test]
fn no_write_reaches_the_old_database_after_its_host_has_booted_before_release() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| take_over_after_a_power_cut(cluster, 0))
}

#[test]
fn no_write_reaches_the_old_database_of_a_host_without_a_vote_before_release() -> Result<()> {
    on_engines(&[EngineKind::Suite("trixie"), EngineKind::Debian], |cluster| take_over_after_a_power_cut(cluster, 1))
}

/// Without the choice, both databases would wait.
#[test]
fn a_choice_during_a_cut_outlasts_the_merge_of_a_new_project_before_release() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        cluster.drop_between(&[(0, 1), (1, 0)])?;
        let ledgers = [Ledger::new(cluster, 0)?, Ledger::new(cluster, 1)?];
        for host in BOTH {
            ledgers[host].compose(cluster, "up -d")?;
            ledgers[host].serves(&[host], LATER)?;
        }
        cluster.cli(1).run(&format!("choose {}", Ledger::DB))?;

        cluster.drop_between(&[])?;
        warns(cluster, 0, &[&format!("{} on h1 waits", Ledger::DB)])?;
        loses_its_link(cluster, 0)?;
        let size = ledgers[0].size()?;

        shows(cluster, 1, "events --filter event=reconnect", |answer| mentions(&answer["events"], &[Ledger::DB]))?;
        ledgers[1].compose(cluster, "restart")?;
        ledgers[1].serves(&BOTH, LATER)?;
        ensure!(!ledgers[0].since(0)?.contains("h2"), "a client of the chosen side has written to the other database");
        ledgers[0].is_untouched_since(size)
    })
}

/// A client that remembers the MAC needs no answer to send more.
#[test]
fn no_datagram_reaches_a_waiting_database_from_its_own_host() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        let [_, new_db] = begin_on(cluster, 0)?;
        new_db.compose(cluster, "up -d db")?;

        let engine = cluster.engine(0);
        let server = Server::start(&engine.netns(Ledger::DB)?, "old", PORT)?;
        let old_db = Target::new(&engine.netns(Ledger::APP)?, &[address(cluster, 0, Ledger::DB)?], PORT);
        old_db.answers()?;

        cluster.cli(1).run("choose db")?;
        loses_its_link(cluster, 0)?;
        old_db.is_closed(&server)
    })
}

#[test]
fn a_database_that_starts_while_the_other_host_reboots_waits() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        let [first, second] = begin_on(cluster, 1)?;
        cluster.cut_power(1)?;

        second.compose(cluster, "up -d")?;
        warns(cluster, 0, &["ledger-db-1 on h1 waits", "its host does not answer"])?;

        cluster.boot(1)?;
        first.serves(&BOTH, LATER)?;
        second.is_untouched_since(0)
    })
}

#[test]
fn a_second_database_waits_until_the_user_chooses_it() -> Result<()> {
    on_engines(&[EngineKind::Debian, NEWEST], |cluster| {
        let [first, second] = begin_on(cluster, 0)?;
        second.compose(cluster, "up -d")?;
        first.serves(&BOTH, LATER)?;
        only_the_serving_container_is_listed(cluster)?;
        second.is_untouched_since(0)?;

        a_choice_during_a_cut_ends_the_open_connections(cluster, &first, &second)?;
        let size = first.size()?;

        // The host with the only vote has a majority alone.
        cluster.cut_power(1)?;
        cluster.cut_power(0)?;
        cluster.boot(0)?;
        // The reason depends on whether the log had the rival's role before the power cut.
        warns(cluster, 0, &["ledger-db-1 on h1 waits (pontoon.single)", "pontoon choose ledger-db-1 on h1"])?;
        let addresses = DnsClient::in_container(cluster.engine(0), Ledger::APP)?.addresses("db")?;
        let waiting = address(cluster, 0, Ledger::DB)?;
        ensure!(!addresses.contains(&waiting), "the application can remember {waiting}");

        cluster.boot(1)?;
        second.serves(&BOTH, LATER)?;
        first.is_untouched_since(size)?;

        second.compose(cluster, "rm --stop --force db")?;
        warns(cluster, 0, &["has lost its role to ledger-db-1 on h2"])?;
        cluster.cli(0).run("choose db")?;
        first.serves(&BOTH, LATER)?;
        shows(cluster, 1, "events --filter event=serve", |answer| mentions(&answer["events"], &["on h1 serves"]))?;

        cluster.cli(1).refuses("choose cache", "NAME_NOT_FOUND", &["h2", "pontoon.single"])?;
        a_host_that_boots_alone_waits_for_a_choice(cluster, &first)
    })
}

fn only_the_serving_container_is_listed(cluster: &Cluster) -> Result<()> {
    cluster.cli(0).run("network set ledger_default --discover demo.")?;

    for host in BOTH {
        let engine = cluster.engine(host);
        let socket = engine.discovery_socket().display().to_string();
        let request = ["--noproxy", "*", "-sS", "--unix-socket", &socket, "http://localhost/containers/json?all=1"];

        wait_for("both databases in the list", LATER, || {
            let listed: Value = serde_json::from_str(&engine.netns(Ledger::APP)?.run("curl", &request)?)?;
            ensure!(mentions(&listed, &[Ledger::DB, "\"h1\"", "running"]), "{listed}");
            ensure!(mentions(&listed, &[Ledger::DB, "\"h2\"", "Withdrawn (waiting)"]), "{listed}");
            Ok(())
        })?;
    }
    Ok(())
}

/// The second host has no majority during the cut.
fn a_choice_during_a_cut_ends_the_open_connections(cluster: &Cluster, old: &Ledger, new: &Ledger) -> Result<()> {
    cluster.drop_between(&[(0, 1), (1, 0)])?;
    let answer = cluster.cli(1).run("choose db")?;
    ensure!(answer["container"] == Ledger::DB && mentions(&answer["warnings"], &["h1 does not answer"]), "{answer}");

    let during_cut = old.size()?;
    new.serves(&[1], LATER)?;
    old.serves(&[0], LATER)?;

    cluster.drop_between(&[])?;
    let healed = SystemTime::now();
    new.serves(&BOTH, LATER)?;
    elapse(time_limit(Ledger::HEALING));
    let size = old.size()?;
    bench_bound(old.last_write()?.duration_since(healed).unwrap_or_default(), Ledger::HEALING);

    new.serves(&BOTH, LATER)?;
    shows(cluster, 0, "events --filter event=overlap", |answer| {
        mentions(
            &answer["events"],
            &["ledger-db-1 on h1 and its other copy ledger-db-1 on h2 have both served from 20"],
        )
    })?;

    let writes = old.since(during_cut)?;
    ensure!(writes.contains("h1 open") && !writes.contains("h2"), "{writes}");
    old.is_untouched_since(size)
}

fn a_host_that_boots_alone_waits_for_a_choice(cluster: &mut Cluster, ledger: &Ledger) -> Result<()> {
    cluster.cut_power(1)?;
    cluster.cut_power(0)?;
    let size = ledger.size()?;

    cluster.boot(0)?;
    warns(cluster, 0, &["node h2"])?;
    warns(cluster, 0, &[Ledger::DB, "a host that may have taken over has not answered"])?;
    ledger.is_untouched_since(size)?;

    cluster.cli(0).run(&format!("choose {}", Ledger::DB))?;
    ledger.serves(&[0], LATER)
}

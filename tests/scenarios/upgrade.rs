//! Old and new daemons in one cluster, and new daemons with the files of old daemons.
//!
//! `make test-upgrade` builds the daemon of the last release, and runs the tests that need it. `make test` runs the
//! test with recorded files.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, Container, DaemonOptions, Options, run_with};
use pontoon_tests::wait_for;
use serde_json::{Value, json};

use crate::observers::wait_roles;
use crate::rolling::may_go_on;

const SOON: Duration = Duration::from_secs(20);

/// Daemon of an earlier commit, in the folder of the current programs.
const OLD: &str = "pontoond-old";

/// Folder with archives from [`write_files`]: one for each release, and one for an earlier commit.
/// `make test-upgrade RECORD=NAME` adds an archive. The keys in the archives belong to no other cluster.
const RECORDED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/scenarios/upgrade");

fn old_daemons(hosts: usize) -> Options {
    Options { hosts, daemon: DaemonOptions { program: Some(OLD), ..DaemonOptions::default() }, ..Options::default() }
}

/// Restarts a host's daemon with another program on the same data folder. `None`: the current program.
fn replace(cluster: &mut Cluster, host: usize, program: Option<&'static str>) -> Result<()> {
    may_go_on(cluster)?;
    cluster.daemon(host).term()?;
    cluster.daemon(host).options_mut().program = program;
    cluster.daemon(host).up()?;
    cluster.wait_all_ready()
}

/// Writes through each host and attaches a container there. Checks that the first container of the cluster reaches the
/// others, and that all hosts have the same state.
fn write_everywhere(cluster: &Cluster, first: &Container, stage: &str) -> Result<()> {
    for host in 0..cluster.hosts().len() {
        let name = format!("{stage}-{}", host + 1);
        cluster.cli(host).run(&format!("network create {name}"))?;
        cluster.cli(host).refuses(&format!("network create {name}"), "NETWORK_NAME_TAKEN", &[&name])?;
        cluster.cli(host).run(&format!("node label h1 {stage}={host}"))?;
        let (_, attached) = cluster.attached(host, &name, "n")?;
        cluster.pinger(first, &attached)?.lost_nothing(0)?;
    }
    cluster.wait_same_state()
}

#[test]
fn old_daemons_are_replaced_one_after_the_other() -> Result<()> {
    run_with(old_daemons(3), |cluster| {
        cluster.form()?;
        cluster.cli(0).run("network create n --ipv6")?;
        let (c1, _) = cluster.attached(0, "c1", "n")?;
        let (_, second) = cluster.attached(1, "c2", "n")?;
        let (_, third) = cluster.attached(2, "c3", "n")?;
        let pings = [cluster.pinger(&c1, &second)?, cluster.pinger(&c1, &third)?];
        write_everywhere(cluster, &c1, "old")?;

        let leader = cluster.leader()?;
        for (host, stage) in [((leader + 1) % 3, "one-new"), ((leader + 2) % 3, "two-new")] {
            replace(cluster, host, None)?;
            ensure!(cluster.leader()? == leader, "{stage}: an old daemon no longer leads");
            write_everywhere(cluster, &c1, stage)?;
        }
        // The restart of the old leader moves the lead to a new daemon.
        replace(cluster, leader, Some(OLD))?;
        ensure!(cluster.leader()? != leader, "an old daemon still leads");
        write_everywhere(cluster, &c1, "new-leader")?;
        replace(cluster, leader, None)?;
        write_everywhere(cluster, &c1, "new")?;
        pings.into_iter().try_for_each(|ping| ping.lost_nothing(1000).map(drop))
    })
}

/// A new daemon joins through an old daemon, and the reverse. The founder is old, because a cluster refuses daemons
/// below its feature level.
#[test]
fn old_daemons_and_new_ones_join_each_other() -> Result<()> {
    run_with(old_daemons(3), |cluster| {
        cluster.daemon(1).term()?;
        cluster.daemon(1).options_mut().program = None;
        cluster.daemon(1).up()?;
        cluster.init()?;
        cluster.join(1, 0)?;
        cluster.join(2, 1)?;
        cluster.wait_all_ready()?;
        cluster.cli(0).run("network create n")?;
        let (c1, _) = cluster.attached(0, "c1", "n")?;
        write_everywhere(cluster, &c1, "joined")?;
        cluster.cli(1).refuses("network set n --encrypted on", "FEATURE_LEVEL", &["h1"])?;
        cluster.cli(0).refuses("network create e --encrypted", "FEATURE_LEVEL", &["is not encrypted"])?;
        ensure!(cluster.status(1)?["warnings"].to_string().contains("all networks stay in clear"));
        cluster.cli(0).run("cluster set voters=1")?;
        // The remaining voter is first an old daemon, and then a new daemon.
        for (voter, others) in [("h1", "h2 h3"), ("h2", "h1")] {
            cluster.cli(0).run(&format!("node auto {voter}"))?;
            for other in others.split(' ') {
                wait_for("a successor", SOON, || cluster.cli(0).run(&format!("node demote {other}")))?;
            }
            wait_roles(cluster, 0, [1, 0, 2])?;
            write_everywhere(cluster, &c1, &format!("{voter}-observed"))?;
        }
        Ok(())
    })
}

#[test]
fn an_old_daemon_refuses_the_folder_after_an_upgrade() -> Result<()> {
    run_with(old_daemons(1), |cluster| {
        cluster.form()?;
        let created = cluster.cli(0).run("network create n")?;
        cluster.daemon(0).term()?;
        cluster.daemon(0).options_mut().program = None;
        cluster.daemon(0).up()?;
        cluster.daemon(0).term()?;
        cluster.daemon(0).options_mut().program = Some(OLD);
        let error = cluster.daemon(0).fails_to_start()?;
        ensure!(error.contains("supports only format"), "{error}");
        cluster.daemon(0).options_mut().program = None;
        cluster.daemon(0).up()?;
        ensure!(cluster.cli(0).run("network inspect n")?["network"] == created["network"]);
        Ok(())
    })
}

#[test]
fn files_of_an_old_daemon_are_read() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let archive = dir.path().join("archive");
    write_files(&archive)?;
    if let Ok(name) = std::env::var("RECORD") {
        fs::copy(&archive, format!("{RECORDED}/{name}.tar.xz"))?;
    }
    read_files(&archive)
}

#[test]
fn recorded_files_are_read() -> Result<()> {
    for entry in fs::read_dir(RECORDED)? {
        let archive = entry?.path();
        read_files(&archive).with_context(|| archive.display().to_string())?;
    }
    Ok(())
}

/// Writes an archive with the data folder and a backup of an old daemon, and with the cluster's objects. The folder
/// begins with a snapshot, because the daemon restores a first backup. The log has the later entries.
fn write_files(archive: &Path) -> Result<()> {
    run_with(old_daemons(2), |cluster| {
        cluster.init()?;
        let cli = cluster.cli(0);
        cli.run("network create n --subnet 10.9.0.0/24 --reserve db=10.9.0.77 --label a=b")?;
        let first = cluster.file("first");
        cli.run(&format!("backup {}", first.display()))?;
        leave_nothing(cluster, 0)?;
        restore(cluster, &first)?;

        join_second(cluster)?;
        for line in [
            "network create m --ipv6 --internal",
            "network create removed",
            "network rm removed",
            "node label h1 rack=7",
            "node demote h2",
            "cluster set voters=5",
        ] {
            cli.run(line)?;
        }
        wait_roles(cluster, 0, [1, 0, 1])?;
        for (host, name) in [(0, "c1"), (0, "c2"), (1, "c3")] {
            cluster.attached(host, name, "n")?;
        }
        cli.run("detach --name c2")?;
        // h2 may still be changing to an observer, so the first attempts to leave may fail.
        wait_for("h2 to leave", SOON, || cluster.cli(1).run("leave --force").map(drop))?;
        for name in ["anna", "otto"] {
            cli.run(&format!("admin cert create {name} --role viewer --out {}", cluster.file(name).display()))?;
        }
        cli.run("admin cert rm otto")?;

        let files = cluster.file("files");
        fs::create_dir(&files)?;
        cli.run(&format!("backup {}", files.join("backup").display()))?;
        fs::write(files.join("objects.json"), objects(cluster)?.to_string())?;
        cluster.daemon(0).term()?;
        fs::rename(cluster.daemon(0).data_dir(), files.join("data"))?;
        // The option `S` omits the large unused part of the log's file.
        tar("-cSJf", archive, &files)
    })
}

/// Checks that the current daemon continues from the data folder, and restores the backup.
fn read_files(archive: &Path) -> Result<()> {
    run_with(Options { hosts: 2, ..Options::default() }, |cluster| {
        let files = cluster.file("files");
        fs::create_dir(&files)?;
        tar("-xJf", archive, &files)?;
        let mut recorded: Value = serde_json::from_slice(&fs::read(files.join("objects.json"))?)?;

        cluster.daemon(0).term()?;
        fs::remove_dir_all(cluster.daemon(0).data_dir())?;
        fs::rename(files.join("data"), cluster.daemon(0).data_dir())?;
        cluster.daemon(0).up()?;
        let opened = objects(cluster)?;
        ensure!(has_all(&opened, &recorded), "opened: {opened} is not {recorded}");
        join_second(cluster)?;
        let (first, _) = cluster.attached(0, "first", "n")?;
        let (_, second) = cluster.attached(1, "second", "n")?;
        cluster.pinger(&first, &second)?.lost_nothing(0)?;
        cluster.wait_same_state()?;

        leave_nothing(cluster, 0)?;
        restore(cluster, &files.join("backup"))?;
        // A restored cluster has no admins.
        recorded["admins"] = json!([]);
        let restored = objects(cluster)?;
        ensure!(has_all(&restored, &recorded), "restored: {restored} is not {recorded}");
        cluster.cli(0).run("network create more").map(drop)
    })
}

/// Restarts a host's daemon with an empty data folder.
fn leave_nothing(cluster: &mut Cluster, host: usize) -> Result<()> {
    cluster.daemon(host).term()?;
    fs::remove_dir_all(cluster.daemon(host).data_dir())?;
    cluster.daemon(host).up()
}

/// Restores a backup on the first host.
fn restore(cluster: &Cluster, backup: &Path) -> Result<()> {
    let line = format!("restore {} --advertise {} --name h1", backup.display(), cluster.advertise(0));
    cluster.cli(0).run(&line).map(drop)
}

/// Joins the second host with a new token.
fn join_second(cluster: &Cluster) -> Result<()> {
    let token = cluster.cli(0).run("token create")?;
    cluster.set_token(token["join_token"].as_str().context("no token")?);
    cluster.join(1, 0)?;
    cluster.wait_all_ready()
}

/// Returns objects that neither a restart nor the loss of containers changes.
fn objects(cluster: &Cluster) -> Result<Value> {
    let answer = |line: &str, name: &str| Ok::<_, anyhow::Error>(cluster.cli(0).run(line)?[name].take());
    Ok(json!({
        "networks": [answer("network inspect n", "network")?, answer("network inspect m", "network")?],
        "reserved": answer("network inspect n", "reserved")?,
        "admins": answer("admin cert ls", "admins")?,
    }))
}

/// Returns whether `new` has all values of `old`. Later versions may add fields.
fn has_all(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Object(new), Value::Object(old)) => {
            old.iter().all(|(name, old)| new.get(name).is_some_and(|new| has_all(new, old)))
        }
        (Value::Array(new), Value::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| has_all(new, old))
        }
        _ => new == old,
    }
}

/// Runs `tar` on the content of a folder.
fn tar(options: &str, archive: &Path, folder: &Path) -> Result<()> {
    let mut command = Command::new("tar");
    let status = command.arg(options).arg(archive).arg("-C").arg(folder).arg(".").status().context("cannot run tar")?;
    ensure!(status.success(), "tar of {} failed", archive.display());
    Ok(())
}

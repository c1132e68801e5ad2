//! A command that fails on a full disk has changed nothing, also after the return of the space.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cli, Cluster, Disk, Options, program, run_with};
use pontoon_tests::{wait_closely, wait_for};

use super::{MB, SOON, warns};
use crate::services::{items, mentions, shows};

/// Size of a block of the lab's disks, in bytes.
const BLOCK: u64 = 4096;

/// Runs a scenario on two hosts that have no cluster yet. One of the hosts has a disk of its own.
fn with_disk(host: usize, scenario: impl FnOnce(&mut Cluster, &Disk) -> Result<()>) -> Result<()> {
    run_with(Options { hosts: 2, ..Options::default() }, |cluster| {
        let disk = Disk::under(cluster, host)?;
        scenario(cluster, &disk)
    })
}

/// Returns the sizes of all files below a folder.
fn files_in(folder: &Path) -> Result<BTreeMap<PathBuf, u64>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(files_in(&path)?);
        } else {
            files.insert(path.clone(), fs::metadata(path)?.len());
        }
    }
    Ok(files)
}

/// Checks that `work` adds no file below a folder, removes none, and changes no size.
fn keeps_files<T>(folder: &Path, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let before = files_in(folder)?;
    let result = work()?;

    let after = files_in(folder)?;
    ensure!(after == before, "the files {before:?} have become {after:?}");
    Ok(result)
}

/// Restarts the second daemon on a full disk, with a table that has lost the space that it has in advance. The table then
/// fails as on a file system that copies on write.
///
/// Returns a second full disk, which has only the table. On the first disk, the table could take space that the store frees.
fn restart_without_space_for_the_table(cluster: &mut Cluster, disk: &Disk) -> Result<Disk> {
    cluster.daemon(1).term()?;
    let folder = disk.0.join("table");
    let files = ["even", "odd"].map(|name| folder.join(name));
    let contents = [fs::read(&files[0])?, fs::read(&files[1])?];

    let table_disk = Disk::at(folder, MB)?;
    for (path, bytes) in files.iter().zip(contents) {
        // Only the first blocks get space, so that a write fails only after the rows.
        fs::write(path, &bytes[..4 * BLOCK as usize])?;
        fs::File::options().write(true).open(path)?.set_len(bytes.len() as u64)?;
    }

    table_disk.leave(0)?;
    disk.leave(0)?;
    cluster.daemon(1).up()?;
    disk.leave(0)?;
    Ok(table_disk)
}

#[test]
fn a_node_that_cannot_record_its_departure_stays_with_its_containers() -> Result<()> {
    with_disk(1, |cluster, disk| {
        cluster.form()?;
        cluster.cli(0).run("network create n")?;
        let (here, _) = cluster.attached(1, "here", "n")?;
        let (_, there) = cluster.attached(0, "there", "n")?;
        let way = cluster.pinger(&here, &there)?;

        for line in ["leave --force", "reset --force"] {
            disk.leave(0)?;
            let error = cluster.cli(1).refused(line)?;
            cluster.cli(0).run("node inspect h2")?;
            cluster.cli(1).run("network inspect n --stale")?;
            ensure!(error.reason == "DATA_DIR" && error.hint.contains("free some space"), "{error}");
        }
        way.lost_nothing(20)?;

        disk.empty()?;
        cluster.cli(1).run("leave --force")?;
        cluster.cli(0).refuses("node inspect h2", "NODE_NOT_FOUND", &[]).map(drop)
    })
}

/// docs/known-issues.md: after such a failure, only a look at the object tells whether the command has had its effect.
#[test]
fn a_disk_that_fills_during_commands_leaves_each_object_whole_or_missing_before_release() -> Result<()> {
    with_disk(1, |cluster, disk| {
        cluster.form()?;
        let cli = cluster.cli(1);

        let failed = thread::scope(|scope| {
            let filling = scope.spawn(|| disk.leave(0));
            let mut numbers = 0..;
            let failed = wait_closely("a failed command", SOON * 3, || {
                let name = format!("n{}", numbers.next().unwrap_or_default());
                ensure!(!cli.command(&format!("network create {name}"))?.output()?.status.success(), "{name} exists");
                Ok(name)
            });
            filling.join().ok().context("the filler panicked")?.and(failed)
        })?;

        disk.empty()?;
        let listed = wait_for("the list", SOON * 3, || cli.run("network ls"))?;
        if items(&listed["networks"]).all(|row| !mentions(row, &[&format!("{failed:?}")])) {
            wait_for("the repetition", SOON, || cli.run(&format!("network create {failed}")))?;
        }
        cluster.wait_same_state()?;
        cluster.attached(1, "c1", &failed).map(drop)
    })
}

#[test]
fn a_host_without_space_enters_no_cluster() -> Result<()> {
    with_disk(1, |cluster, disk| {
        cluster.init()?;
        let backup = cluster.file("backup");
        cluster.cli(0).run(&format!("backup {}", backup.display()))?;
        let first = format!("--advertise {} --name h2", cluster.advertise(1));

        disk.leave(MB)?;
        for line in [cluster.join_line(1, 0), format!("init {first}"), format!("restore {} {first}", backup.display())]
        {
            let error = keeps_files(&disk.0, || cluster.cli(1).refused(&line))?;
            ensure!(error.reason == "DISK_FULL", "{error}");
        }
        cluster.cli(0).refuses("node inspect h2", "NODE_NOT_FOUND", &[])?;

        disk.empty()?;
        cluster.join(1, 0)?;
        cluster.wait_all_ready()
    })
}

#[test]
fn a_host_with_too_little_space_for_entries_joins_with_a_warning() -> Result<()> {
    with_disk(1, |cluster, disk| {
        cluster.init()?;
        disk.leave(100 * MB)?;
        let answer = cluster.join(1, 0)?;
        ensure!(answer["node"]["name"] == "h2", "{answer}");
        ensure!(mentions(&answer["warnings"], &["has joined", "free some space"]), "{answer}");

        disk.empty()?;
        cluster.wait_all_ready()
    })
}

#[test]
fn a_recovery_without_space_leaves_the_node_in_its_cluster() -> Result<()> {
    with_disk(1, |cluster, disk| {
        cluster.form()?;
        cluster.daemon(0).kill9()?;

        // First the new store itself takes the disk below the reserve of 269 MB.
        for free in [275 * MB, MB] {
            disk.leave(free)?;
            wait_for("the refusal", SOON, || cluster.cli(1).refuses("recover --force", "DISK_FULL", &["MB free"]))?;
            ensure!(!disk.0.join("store.new").exists(), "the new store has stayed");
            cluster.cli(1).run("node ls --stale")?;
        }

        cluster.daemon(0).up()?;
        disk.empty()?;
        cluster.wait_same_state()
    })
}

/// Checks that a host refuses changes, and that none of them has an effect when the disk has space again.
fn refuses_changes(cluster: &Cluster, host: usize, disk: &Disk) -> Result<()> {
    cluster.cli(0).run("network create n")?;
    let (here, _) = cluster.attached(host, "here", "n")?;
    let (_, there) = cluster.attached(1 - host, "there", "n")?;
    let way = cluster.pinger(&here, &there)?;
    let attach = cluster.container(host, "late")?.attach_line("n", "");

    disk.leave(0)?;
    warns(cluster, host, "has 0 MB free")?;
    for line in ["network create late", "detach --name here", "expose n", &attach] {
        cluster.cli(host).refuses(line, "DISK_FULL", &["free"])?;
    }
    shows(cluster, host, "status", |status| status["verdict"]["level"] == "failure")?;

    disk.empty()?;
    wait_for("writes to go on", SOON, || cluster.cli(host).run("node label h1 a=b"))?;
    cluster.cli(host).refuses("network inspect late", "NETWORK_NOT_FOUND", &[])?;
    let endpoints = &cluster.cli(host).run("network inspect n")?["endpoints"];
    ensure!(items(endpoints).count() == 2, "{endpoints}");
    way.lost_nothing(20).map(drop)
}

#[test]
fn the_only_voter_refuses_each_change_before_its_first_effect() -> Result<()> {
    with_disk(0, |cluster, disk| {
        cluster.form()?;
        refuses_changes(cluster, 0, disk)
    })
}

#[test]
fn a_follower_refuses_the_changes_whose_entries_it_could_not_take() -> Result<()> {
    with_disk(1, |cluster, disk| {
        cluster.form()?;
        refuses_changes(cluster, 1, disk)
    })
}

#[test]
fn an_observer_whose_table_fails_keeps_the_interface_of_a_detach() -> Result<()> {
    with_disk(1, |cluster, disk| {
        cluster.form()?;
        cluster.cli(0).run("cluster set voters=1")?;
        cluster.cli(0).run("node demote h2")?;
        shows(cluster, 1, "network ls --stale", |answer| answer["freshness"].to_string().contains("is an observer"))?;
        cluster.cli(0).run("network create n")?;
        let (here, _) = cluster.attached(1, "here", "n")?;
        let (_, there) = cluster.attached(0, "there", "n")?;

        let table_disk = restart_without_space_for_the_table(cluster, disk)?;
        warns(cluster, 1, "loses recent changes")?;
        let way = cluster.pinger(&here, &there)?;
        cluster.cli(1).refuses("detach --name here", "DATA_DIR", &["table of containers"])?;
        way.lost_nothing(20)?;

        disk.empty()?;
        table_disk.empty()?;
        cluster.cli(1).run("detach --name here").map(drop)
    })
}

#[test]
fn a_failed_takeover_has_no_effect_after_a_restart() -> Result<()> {
    const FIXED: &str = "10.9.0.100";

    with_disk(1, |cluster, disk| {
        cluster.form()?;
        cluster.cli(0).run("network create n --subnet 10.9.0.0/24")?;
        cluster.attached(1, "here", "n")?;
        cluster.drop_between(&[(0, 1), (1, 0)])?;

        let table_disk = restart_without_space_for_the_table(cluster, disk)?;
        let takeover = format!("node takeover h1 --ip {FIXED}");
        cluster.cli(1).refuses(&takeover, "DATA_DIR", &["table of containers"])?;

        cluster.daemon(1).kill9()?;
        disk.empty()?;
        table_disk.empty()?;
        cluster.daemon(1).up()?;
        let taken = cluster.cli(1).run("node takeover h1")?;
        ensure!(!mentions(&taken["addresses"], &[FIXED]), "{taken}");

        // The table has its space in advance again, after its next write.
        cluster.cli(1).run("node takeover h1 --ip 10.9.0.101")?;
        disk.leave(0)?;
        table_disk.leave(0)?;
        let taken = cluster.cli(1).run(&takeover)?;
        ensure!(mentions(&taken["addresses"], &[FIXED]), "{taken}");
        Ok(())
    })
}

#[test]
fn a_failed_unlock_gives_the_daemon_no_key() -> Result<()> {
    with_disk(1, |cluster, disk| {
        cluster.form()?;
        let key = cluster.file("key");
        fs::write(&key, cluster.cli(0).run("cluster lock")?["unlock_key"].as_str().context("no key")?)?;
        warns(cluster, 1, "pontoon cluster unlock")?;
        cluster.cli(0).run("cluster lock --off")?;
        warns(cluster, 1, "cannot issue certificates")?;
        cluster.wait_same_state()?;

        let unlock = || {
            let mut command = cluster.cli(1).command("cluster unlock")?;
            command.stdin(fs::File::open(&key)?);
            cluster.cli(1).finish("cluster unlock", command)
        };
        let lacks_key = || anyhow::Ok(mentions(&cluster.status(1)?["warnings"], &["cannot issue certificates"]));

        disk.leave(0)?;
        let error = unlock()?.err().context("the key is on the full disk")?;
        ensure!(error.reason == "DATA_DIR" && lacks_key()?, "the daemon has the key after {error}");

        disk.empty()?;
        unlock()??;
        ensure!(!lacks_key()?, "the daemon lacks the key");
        Ok(())
    })
}

#[test]
fn the_command_leaves_no_part_of_a_file() -> Result<()> {
    run_with(Options { hosts: 1, ..Options::default() }, |cluster| {
        cluster.form()?;
        let disk = Disk::at(cluster.file("home"), MB)?;
        let home = disk.0.display();
        let local = cluster.cli(0);
        let remote = Cli::remote(cluster.outside(), &disk.0);
        let create = format!("admin cert create anna --role viewer --out {home}/anna");
        local.run(&format!("backup {home}/backup"))?;

        disk.leave(0)?;
        for line in [&format!("backup {home}/backup"), &format!("support bundle {home}/bundle"), &create] {
            keeps_files(&disk.0, || local.refused(line)).with_context(|| line.clone())?;
        }
        local.refuses(&create, "LOCAL", &["free some space"])?;
        disk.empty()?;
        local.run(&create)?;

        // First the file that makes the context the default fails, and then the context itself.
        let add = format!("context add work {home}/anna --if-missing");
        for free in [fs::metadata(disk.0.join("anna"))?.len().next_multiple_of(BLOCK), 0] {
            disk.leave(free)?;
            keeps_files(&disk.0, || remote.refused(&add))?;
        }
        disk.empty()?;
        remote.run(&add)?;

        // With a second link, the removal of the context frees no space.
        fs::hard_link(disk.0.join("pontoon/contexts/work"), disk.0.join("link"))?;
        disk.leave(0)?;
        keeps_files(&disk.0, || remote.refused("context use default"))?;
        ensure!(remote.command("context rm work")?.output()?.status.success(), "the context stays");
        ensure!(remote.run("context ls")?[0]["current"] == true, "the removed context is still the default");
        Ok(())
    })
}

#[test]
fn the_units_are_replaced_together_or_not_at_all() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let disk = Disk::at(folder.path().join("lib"), MB)?;
    fs::create_dir_all(disk.0.join("systemd/system"))?;
    fs::write(disk.0.join("systemd/system/pontoond.service"), "of the last release")?;

    disk.leave(BLOCK)?;
    keeps_files(&disk.0, || {
        let output = Command::new(program("pontoond")?).arg("--units").arg(&disk.0).output()?;
        ensure!(String::from_utf8_lossy(&output.stderr).contains("No space left"), "{output:?}");
        Ok(())
    })
}

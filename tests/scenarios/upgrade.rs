//! Old and new daemons in one cluster, and new daemons with the files of old daemons.
//!
//! `make test-upgrade` builds the last release, and runs the tests with `old_daemon` in their names. Each further release
//! takes minutes to build, so `make test-long` has the tests with [`WITHOUT_TABLE`] and [`OLDEST`]. `make test` runs the
//! test with recorded files.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use pontoon_tests::lab::{Cluster, Container, DaemonOptions, Disk, Options, run_with};
use pontoon_tests::wait_for;
use serde_json::{Map, Value, json};

use crate::observers::wait_roles;
use crate::rolling::may_go_on;

const SOON: Duration = Duration::from_secs(20);

/// Daemon of the last release or of `FROM`, in the folder of the current programs.
pub(crate) const OLD: &str = "pontoond-old";

/// Daemon without services, and without a table of containers. In its cluster, each start of a container is a write.
pub(crate) const WITHOUT_TABLE: &str = "pontoond-c5b1424";

/// Daemon with format 1 of the data folder, and with a feature level before encryption.
pub(crate) const OLDEST: &str = "pontoond-089c671";

/// Folder with archives from [`write_files`]. `make test-upgrade FROM=COMMIT RECORD=NAME` adds an archive. The keys in
/// the archives belong to no other cluster.
const RECORDED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/scenarios/upgrade");

pub(crate) fn daemons(hosts: usize, program: &'static str) -> Options {
    Options {
        hosts,
        daemon: DaemonOptions { program: Some(program), ..DaemonOptions::default() },
        ..Options::default()
    }
}

/// Restarts a host's daemon with another program on the same data folder. `None`: the current program.
pub(crate) fn replace(cluster: &mut Cluster, host: usize, program: Option<&'static str>) -> Result<()> {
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

/// Waits until two of three daemons work as observers. A daemon may refuse requests while its role changes.
fn wait_two_observers(cluster: &Cluster) -> Result<()> {
    wait_roles(cluster, 0, [1, 0, 2])?;
    wait_for("two daemons to observe", SOON, || {
        let statuses = (0..3).map(|host| cluster.status(host)).collect::<Result<Vec<_>>>()?;
        // Observers report no hash.
        let observers = statuses.iter().filter(|status| status["state_hash"] == "").count();
        ensure!(observers == 2, "{observers} daemons observe");
        Ok(())
    })
}

#[test]
fn old_daemons_are_replaced_one_after_the_other() -> Result<()> {
    run_with(daemons(3, OLD), |cluster| {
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

#[test]
fn old_daemons_and_new_ones_join_each_other() -> Result<()> {
    join_each_other(OLD, |_| Ok(()))
}

#[test]
fn old_daemons_of_a_lower_feature_level_prevent_newer_features_before_release() -> Result<()> {
    join_each_other(OLDEST, |cluster| {
        cluster.cli(1).refuses("network set n --encrypted on", "FEATURE_LEVEL", &["h1"])?;
        for option in ["--encrypted", "--ipv6 --ipv4=false", "--description x", "--multicast"] {
            cluster.cli(0).refuses(&format!("network create e {option}"), "FEATURE_LEVEL", &["too old", "0.1.0"])?;
        }
        cluster.cli(0).refuses("network inspect e", "NETWORK_NOT_FOUND", &[])?;
        cluster.cli(0).refuses("ping h2", "UNIMPLEMENTED", &["too old"])?;
        for line in [
            "cluster set add-pool=192.0.2.0/24",
            "node takeover h1",
            "policy mode n enforce",
            "policy allow n --from web --to db",
            "network create e --multicast",
            "network set n --discover traefik.",
            "network create e --label pontoon.policy=enforce",
            "network set n --label pontoon.policy=enforce",
            "policy mode n audit --egress",
            "policy allow n --from web --out internet",
            "network create e --label pontoon.egress=enforce",
        ] {
            cluster.cli(1).refuses(line, "FEATURE_LEVEL", &["h1"])?;
        }
        ensure!(cluster.status(1)?["warnings"].to_string().contains("all networks stay in clear"));
        Ok(())
    })
}

/// A new daemon joins through an old daemon, and the reverse. The founder is old, because a cluster refuses daemons
/// below its feature level. `check` runs after the joins.
fn join_each_other(old: &'static str, check: fn(&Cluster) -> Result<()>) -> Result<()> {
    run_with(daemons(3, old), |cluster| {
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
        check(cluster)?;
        cluster.cli(0).run("cluster set voters=1")?;
        // The remaining voter is first an old daemon, and then a new daemon.
        for (voter, others) in [("h1", "h2 h3"), ("h2", "h1")] {
            cluster.cli(0).run(&format!("node auto {voter}"))?;
            for other in others.split(' ') {
                wait_for("a successor", SOON, || cluster.cli(0).run(&format!("node demote {other}")))?;
            }
            wait_two_observers(cluster)?;
            write_everywhere(cluster, &c1, &format!("{voter}-observed"))?;
        }
        Ok(())
    })
}

#[test]
fn an_old_daemon_refuses_the_folder_after_an_upgrade_before_release() -> Result<()> {
    refuses_the_folder(Some(OLDEST), OLDEST, "this pontoond knows 1")
}

#[test]
fn the_old_daemon_of_the_last_release_refuses_its_folder_after_an_upgrade() -> Result<()> {
    refuses_the_folder(Some(OLD), OLD, "this pontoond")
}

#[test]
fn the_old_daemon_of_the_last_release_refuses_a_new_folder() -> Result<()> {
    refuses_the_folder(None, OLD, "this pontoond")
}

/// Lets `founder` create a cluster, and the current daemon open the folder. Checks that `old` then refuses the folder
/// with these words, and harms nothing. `None`: the current daemon.
fn refuses_the_folder(founder: Option<&'static str>, old: &'static str, words: &str) -> Result<()> {
    let daemon = DaemonOptions { program: founder, ..DaemonOptions::default() };
    run_with(Options { hosts: 1, daemon, ..Options::default() }, |cluster| {
        cluster.form()?;
        let created = cluster.cli(0).run("network create n")?;
        cluster.daemon(0).term()?;
        cluster.daemon(0).options_mut().program = None;
        cluster.daemon(0).up()?;
        cluster.daemon(0).term()?;

        cluster.daemon(0).options_mut().program = Some(old);
        let error = cluster.daemon(0).fails_to_start()?;
        ensure!(error.contains("has format") && error.contains(words), "{error}");

        cluster.daemon(0).options_mut().program = None;
        cluster.daemon(0).up()?;
        ensure!(cluster.cli(0).run("network inspect n")?["network"] == created["network"]);
        Ok(())
    })
}

#[test]
fn an_upgrade_on_a_full_disk_starts_and_bars_the_old_daemon() -> Result<()> {
    run_with(daemons(1, OLD), |cluster| {
        let disk = Disk::under(cluster, 0)?;
        cluster.form()?;
        cluster.cli(0).run("network create n")?;
        cluster.daemon(0).term()?;

        disk.leave(0)?;
        cluster.daemon(0).options_mut().program = None;
        cluster.daemon(0).up()?;
        cluster.cli(0).run("network inspect n")?;
        cluster.daemon(0).term()?;

        cluster.daemon(0).options_mut().program = Some(OLD);
        let error = cluster.daemon(0).fails_to_start()?;
        ensure!(error.contains("has format"), "{error}");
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
    run_with(daemons(3, OLD), |cluster| {
        cluster.init()?;
        let cli = cluster.cli(0);
        cli.run("network create n --subnet 10.9.0.0/24 --reserve db=10.9.0.77 --label a=b")?;
        let first = cluster.file("first");
        cli.run(&format!("backup {}", first.display()))?;
        leave_nothing(cluster, 0)?;
        restore(cluster, &first)?;
        join_others(cluster)?;
        fill(cluster)?;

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

/// Creates objects of every kind. h1 becomes the only voter, h2 leaves, and h3 stays with its containers.
fn fill(cluster: &Cluster) -> Result<()> {
    let cli = cluster.cli(0);
    let run = |lines: &[&str]| lines.iter().try_for_each(|line| cli.run(line).map(drop));
    run(&[
        "network create m --ipv6 --internal",
        "network create chosen --subnet 10.8.0.0/24 --gateway 10.8.0.254 --ip-range 10.8.0.0/25 --vni 77 --mtu 1400",
        "network create removed",
        "network rm removed",
        "node label h1 rack=7",
        "node label h3 rack=9 zone=",
        "cluster set voters=1",
        "node promote h1",
        "node demote h2",
        "node demote h3",
        "cluster set voters=5 replace-after=10m",
        "token create --uses 7 --expires 8760h --role observer",
    ])?;
    let revoked = cli.run("token create")?;
    cli.run(&format!("token rm {}", revoked["token"]["id"].as_str().context("no token")?))?;
    wait_two_observers(cluster)?;
    for (host, name) in [(0, "c1"), (0, "c2"), (1, "c3")] {
        cluster.attached(host, name, "n")?;
    }
    cli.run("detach --name c2")?;
    // The second attachment gives the lease a previous holder.
    let remote = cluster.container(2, "c4")?;
    cluster.attach(&remote, "n", "--ip 10.9.0.99")?;
    cluster.cli(2).run("detach --name c4")?;
    cluster.attach(&remote, "n", "--ip 10.9.0.99 --alias web --mac 02:00:00:00:00:99 --ifname net0")?;
    cluster.attach(&remote, "m", "")?;
    // h2 may still be changing to an observer, so the first attempts to leave may fail.
    wait_for("h2 to leave", SOON, || cluster.cli(1).run("leave --force").map(drop))?;
    for name in ["anna", "otto"] {
        cli.run(&format!("admin cert create {name} --role viewer --out {}", cluster.file(name).display()))?;
    }
    cli.run("admin cert rm otto")?;
    fill_later_levels(cluster)
}

/// Creates the objects that the oldest daemons lack.
fn fill_later_levels(cluster: &Cluster) -> Result<()> {
    let cli = cluster.cli(0);
    let run = |lines: &[&str]| lines.iter().try_for_each(|line| cli.run(line).map(drop));
    let level = cluster.status(0)?["cluster"]["feature_level"].as_u64();
    if level >= Some(12) {
        run(&[
            "network create six --ipv4=false --ipv6",
            "network set chosen --mtu auto --description text --label c=d",
            // A rotation would change the recorded settings, so the interval is long.
            "cluster set fast-path=off rotate-keys=3650",
        ])?;
    }
    if level >= Some(13) {
        run(&["cluster set add-pool=192.0.2.0/24,size=26", "network create sized --subnet 0.0.0.0/28"])?;
        cli.run("admin cert create josé@example.com --role operator --out -")?;
    }
    if level >= Some(14) {
        cluster.attach(&cluster.container(2, "c5")?, "n", "--label tier=front")?;
        run(&[
            "service create front --network n --select label=tier=front --ip 10.9.0.80 --sticky",
            "publish add front 443:8443/tcp 53/udp --nodes label=rack=9",
        ])?;
        cluster.cli(2).run("expose n --allow-in 9100 --route-for 203.0.113.0/24")?;
    }
    if level >= Some(15) {
        run(&[
            "network create ha --subnet 10.7.0.0/24 --multicast",
            "policy allow ha --from any --to host",
            "policy rm ha --all",
            "policy allow ha --from label=tier=front --to name=db --port 5432,8000-8100/udp,icmp",
            "policy mode ha enforce",
            "address create removed --network ha",
            "address rm removed",
            "address create primary --network ha --ip 10.7.0.200 --select label=role=db",
        ])?;
    }
    if level >= Some(17) {
        run(&["publish add front 127.0.0.1:5432:5432", "network set chosen --discover traefik.,caddy"])?;
    }
    if level >= Some(19) {
        run(&[
            "policy allow ha --from label=tier=front --out example.com --port 443",
            "policy allow ha --from any --out 198.51.100.0/24",
            "policy mode ha enforce --egress",
        ])?;
    }
    Ok(())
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
        has_all(&objects(cluster)?, &recorded).context("the data folder")?;
        // The earliest archives have no h3.
        if recorded.get("nodes").is_some() {
            cluster.cli(0).run("node rm h3 --force")?;
        }
        join_others(cluster)?;
        let (first, _) = cluster.attached(0, "first", "n")?;
        let (_, second) = cluster.attached(1, "second", "n")?;
        cluster.pinger(&first, &second)?.lost_nothing(0)?;
        cluster.wait_same_state()?;

        leave_nothing(cluster, 0)?;
        restore(cluster, &files.join("backup"))?;
        // A restored cluster has a new identity, and no admins. The old nodes and tokens are gone.
        remove(&mut recorded, &["identity", "nodes", "endpoints", "leases", "tokens", "exposures"]);
        recorded["admins"] = json!([]);
        has_all(&objects(cluster)?, &recorded).context("the backup")?;
        cluster.cli(0).run("network create more").map(drop)
    })
}

/// Restarts a host's daemon with an empty data folder.
pub(crate) fn leave_nothing(cluster: &mut Cluster, host: usize) -> Result<()> {
    cluster.daemon(host).term()?;
    fs::remove_dir_all(cluster.daemon(host).data_dir())?;
    cluster.daemon(host).up()
}

/// Restores a backup on the first host.
pub(crate) fn restore(cluster: &Cluster, backup: &Path) -> Result<()> {
    let line = format!("restore {} --advertise {} --name h1", backup.display(), cluster.advertise(0));
    cluster.cli(0).run(&line).map(drop)
}

/// Joins all other hosts to the first host, with a new token.
fn join_others(cluster: &Cluster) -> Result<()> {
    let token = cluster.cli(0).run("token create --uses 2")?;
    cluster.set_token(token["join_token"].as_str().context("no token")?);
    (1..cluster.hosts().len()).try_for_each(|host| cluster.join(host, 0).map(drop))?;
    cluster.wait_all_ready()
}

/// Returns the objects and fields that neither a restart nor the loss of the first host's containers changes.
fn objects(cluster: &Cluster) -> Result<Value> {
    let answer = |line: &str, name: &str| anyhow::Ok(cluster.cli(0).run(line)?[name].take());
    let list = |line: &str, name: &str| anyhow::Ok(serde_json::from_value::<Vec<Value>>(answer(line, name)?)?);
    let mut settings = answer("status", "cluster")?;
    let has_services = settings["feature_level"].as_u64() >= Some(14);
    let identity = json!([settings["id"], settings["authority"]]);
    remove(&mut settings, &["id", "authority", "feature_level"]);
    let mut nodes: Vec<Value> = list("node ls", "nodes")?.iter_mut().map(|view| view["node"].take()).collect();
    for node in &mut nodes {
        // The leader decides the state, and a daemon reports the other fields at its start.
        remove(node, &["state", "certificate_until_ms", "path_mtus"]);
        if node["name"] == "h1" {
            remove(node, &["version", "feature_level", "routes", "egress_subnets", "tunnel"]);
        }
    }
    let networks: Vec<Value> = list("network ls", "networks")?.iter_mut().map(|view| view["network"].take()).collect();
    let mut endpoints = [list("network inspect n", "endpoints")?, list("network inspect m", "endpoints")?].concat();
    endpoints.retain(|view| view["node_name"] == "h3");
    let mut leases = list("lease ls --state active", "leases")?;
    leases.retain(|view| view["node_name"] == "h3");
    // The daemon observes whether a host is down, and does not store that.
    endpoints.iter_mut().chain(&mut leases).for_each(|view| remove(view, &["node_down"]));
    // A map, because a restore adds an entry.
    let audit = list("audit --limit 1000", "audit")?;
    let audit: Map<String, Value> = audit.into_iter().map(|entry| (entry["index"].to_string(), entry)).collect();
    let mut objects = json!({
        "identity": identity,
        "settings": settings,
        "nodes": nodes,
        "networks": [answer("network inspect n", "network")?, answer("network inspect m", "network")?],
        "all_networks": networks,
        "reserved": answer("network inspect n", "reserved")?,
        "endpoints": endpoints,
        "leases": leases,
        "tokens": answer("token ls", "tokens")?,
        "admins": answer("admin cert ls", "admins")?,
        "audit": audit,
    });
    if has_services {
        objects["services"] = list("service ls", "services")?.iter_mut().map(|view| view["service"].take()).collect();
        objects["exposures"] = answer("expose", "exposures")?;
    }
    if networks.iter().any(|network| network["name"] == "ha") {
        objects["policies"] = answer("policy ls ha", "policies")?;
        objects["movable"] = answer("address ls", "addresses")?;
    }
    Ok(objects)
}

/// Removes fields from an object.
pub(crate) fn remove(object: &mut Value, names: &[&str]) {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|name, _| !names.contains(&name.as_str()));
    }
}

/// Checks that `new` has all values of `old`. Later versions may add fields.
pub(crate) fn has_all(new: &Value, old: &Value) -> Result<()> {
    match (new, old) {
        (Value::Object(new), Value::Object(old)) => old.iter().try_for_each(|(name, old)| {
            let new = new.get(name).with_context(|| format!("{name} is missing"))?;
            has_all(new, old).with_context(|| name.clone())
        }),
        (Value::Array(new), Value::Array(old)) if new.len() == old.len() => {
            new.iter().zip(old).try_for_each(|(new, old)| has_all(new, old))
        }
        _ if new == old => Ok(()),
        _ => bail!("{new} is not the recorded {old}"),
    }
}

/// Runs `tar` on the content of a folder.
pub(crate) fn tar(options: &str, archive: &Path, folder: &Path) -> Result<()> {
    let mut command = Command::new("tar");
    let status = command.arg(options).arg(archive).arg("-C").arg(folder).arg(".").status().context("cannot run tar")?;
    ensure!(status.success(), "tar of {} failed", archive.display());
    Ok(())
}

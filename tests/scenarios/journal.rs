//! Files of an old daemon that has started a container without a majority: only its journal or its table knows the container.

mod outage;
mod table;

use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, DaemonOptions, EngineKind, Options, Pinger, run_with};
use pontoon_tests::wait_for;
use serde_json::{Value, json};

use self::table::{Project, RecordedTable};
use crate::docker::blocks::{FULL_BLOCK, spares};
use crate::docker::restarts::address;
use crate::docker::{appears, reaches, run_on};
use crate::services::items;
use crate::upgrade::{OLD, WITHOUT_TABLE, daemons, has_all, leave_nothing, replace, restore, tar};

/// Folder with an archive for each release. `make test-upgrade FROM=COMMIT RECORD=NAME` adds an archive. The keys in
/// the archives belong to no other cluster.
const RECORDED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/scenarios/journal");
const SUBNET: &str = "10.0.0.0/24";
const SOON: Duration = Duration::from_secs(20);

#[test]
fn a_container_in_the_journal_of_an_old_daemon_survives_the_upgrade() -> Result<()> {
    run_with(Options { engines: vec![EngineKind::NEWEST; 2], ..daemons(2, OLD) }, |cluster| {
        let files = cluster.file("files");
        let Written { used, table } = write_files(cluster, &files)?;
        if let Ok(name) = std::env::var("RECORD") {
            tar("-cSJf", &Path::new(RECORDED).join(format!("{name}.tar.xz")), &files)?;
        }

        for host in [1, 0] {
            cluster.daemon(host).options_mut().program = None;
            cluster.daemon(host).up()?;
        }
        cluster.wait_all_ready()?;

        reaches(cluster, 0, "client", "alone")?;
        ensure!(address(cluster, 1, "alone")? == used, "the container has lost {used}");
        table.map_or(Ok(()), |table| table.serves_containers(cluster))
    })
}

#[test]
fn recorded_journals_are_read() -> Result<()> {
    for entry in fs::read_dir(RECORDED)? {
        let archive = entry?.path();
        if archive.extension().is_some_and(|extension| extension == "xz") {
            read_files(&archive).with_context(|| archive.display().to_string())?;
        }
    }
    Ok(())
}

#[test]
fn containers_start_beside_an_old_daemon_and_lose_nothing_at_its_upgrade() -> Result<()> {
    start_beside(OLD)
}

#[test]
fn containers_start_beside_an_old_daemon_without_a_table_and_lose_nothing_before_release() -> Result<()> {
    start_beside(WITHOUT_TABLE)
}

/// Starts containers on an upgraded host beside the daemon `old`, with and without a majority, and then upgrades `old`.
fn start_beside(old: &'static str) -> Result<()> {
    run_with(Options { engines: vec![EngineKind::NEWEST; 2], ..daemons(2, old) }, |cluster| {
        cluster.form()?;
        cluster.cli(0).run(&format!("network create app --subnet {SUBNET}"))?;
        (0..2).try_for_each(|host| appears(cluster, host, "app"))?;
        run_on(cluster, 0, "app", "client", "")?;
        run_on(cluster, 1, "app", "web", "")?;
        reaches(cluster, 0, "client", "web")?;
        let client = cluster.engine(0).netns("client")?;
        let pinger = Pinger::start(&client, address(cluster, 1, "web")?, cluster.file("ping"))?;

        replace(cluster, 1, None)?;
        run_on(cluster, 1, "app", "db", "")?;
        run_on(cluster, 1, "app", "fixed", "--ip 10.0.0.9")?;
        reaches(cluster, 0, "client", "db")?;
        let db = address(cluster, 1, "db")?;
        cluster.engine(1).docker("restart -t 0 fixed db")?;
        ensure!(address(cluster, 1, "db")? == db, "the restarted container has lost {db}");

        let has_table = has_blocks(cluster)?;
        if has_table {
            unused_addresses(cluster)?;
        }
        cluster.daemon(0).term()?;
        cluster.engine(1).docker("stop -t 0 db")?;

        // Without a table, the daemon starts the container after the return of the majority.
        cluster.engine(1).docker("update --restart always fixed")?;
        match cluster.engine(1).docker("restart -t 0 fixed") {
            Ok(_) => ensure!(has_table, "a container has started without a majority, and without a table"),
            Err(error) => ensure!(!has_table && format!("{error:#}").contains("until all nodes are upgraded"), error),
        }
        if has_table {
            run_on(cluster, 1, "app", "alone", "")?;
        }

        cluster.daemon(0).options_mut().program = None;
        cluster.daemon(0).up()?;
        wait_for("the block", SOON, || {
            let unused = cluster.cli(1).run("lease ls --state spare --node h2")?;
            ensure!(unused["leases"].as_array().is_some_and(|leases| leases.len() >= FULL_BLOCK), "{unused}");
            Ok(())
        })?;

        cluster.engine(1).docker("start db")?;
        ensure!(address(cluster, 1, "db")? == db, "the stopped container has lost {db}");
        ["db", "fixed"]
            .into_iter()
            .chain(has_table.then_some("alone"))
            .try_for_each(|name| reaches(cluster, 0, "client", name))?;
        pinger.lost_nothing(20).map(drop)
    })
}

/// Waits until the second host has its spares or its block, and returns the addresses.
fn unused_addresses(cluster: &Cluster) -> Result<Vec<IpAddr>> {
    spares(cluster, 1, if has_blocks(cluster)? { FULL_BLOCK } else { 3 })
}

fn has_blocks(cluster: &Cluster) -> Result<bool> {
    Ok(cluster.status(1)?["cluster"]["feature_level"].as_u64() >= Some(16))
}

/// Changes that the second host has made without a majority.
struct Written {
    /// Address of the container `alone`.
    used: IpAddr,
    /// `None`: the old daemon has no listings.
    table: Option<RecordedTable>,
}

/// Writes a backup and both data folders into `files`, and leaves the daemons stopped.
fn write_files(cluster: &mut Cluster, files: &Path) -> Result<Written> {
    cluster.form()?;
    let cli = cluster.cli(0);
    cli.run(&format!("network create app --subnet {SUBNET}"))?;
    cli.run("service create front --network app --select name=web")?;
    cli.run("policy allow app --from name=client --to name=web --port 80")?;
    for (host, name) in [(0, "client"), (1, "web")] {
        appears(cluster, host, "app")?;
        run_on(cluster, host, "app", name, "")?;
    }

    let spares = unused_addresses(cluster)?;
    let has_listings = cluster.status(1)?["cluster"]["feature_level"].as_u64() >= Some(17);
    let project = has_listings.then(|| Project::start(cluster)).transpose()?;

    let objects = objects(cluster)?;
    fs::create_dir(files)?;
    cli.run(&format!("backup {}", files.join("backup").display()))?;

    cluster.daemon(0).kill9()?;
    let table = project.map(|project| project.fill_table(cluster)).transpose()?;
    run_on(cluster, 1, "app", "alone", "")?;
    let used = address(cluster, 1, "alone")?;
    cluster.daemon(1).term()?;

    let expected = json!({ "objects": objects, "spares": spares, "used": used, "table": table });
    fs::write(files.join("expected.json"), expected.to_string())?;
    pack_folders(cluster, files)?;
    Ok(Written { used, table })
}

/// Copies the data folders of both stopped daemons into `files`.
fn pack_folders(cluster: &mut Cluster, files: &Path) -> Result<()> {
    for host in [0, 1] {
        tar("-cSf", &files.join(format!("data-{host}.tar")), &cluster.daemon(host).data_dir())?;
    }
    Ok(())
}

/// Stops both daemons, and gives them the data folders in `files`.
fn unpack_folders(cluster: &mut Cluster, files: &Path) -> Result<()> {
    for host in [0, 1] {
        cluster.daemon(host).term()?;
        let folder = cluster.daemon(host).data_dir();
        fs::remove_dir_all(&folder)?;
        fs::create_dir(&folder)?;
        tar("-xf", &files.join(format!("data-{host}.tar")), &folder)?;
        // The folder stands for the original. With this file, the daemon would see a copy and distrust the journal.
        fs::remove_file(folder.join("store/marker.id"))?;
    }
    Ok(())
}

/// Checks that the current daemons continue from the data folders, and restore the backup.
fn read_files(archive: &Path) -> Result<()> {
    let daemon = DaemonOptions { plugin: true, ..DaemonOptions::default() };
    run_with(Options { hosts: 2, daemon, ..Options::default() }, |cluster| {
        let files = cluster.file("files");
        fs::create_dir(&files)?;
        tar("-xJf", archive, &files)?;
        let expected: Value = serde_json::from_slice(&fs::read(files.join("expected.json"))?)?;
        let table: Option<RecordedTable> = serde_json::from_value(expected["table"].clone())?;

        unpack_folders(cluster, &files)?;
        cluster.daemon(1).up()?;
        let has_table = cluster.daemon(1).data_dir().join("table").exists();
        has_the_used_address(cluster, &expected)?;
        if has_table {
            offers_an_unused_spare(cluster, &expected)?;
        }
        table.iter().try_for_each(|table| table.has_its_handle(cluster))?;

        cluster.daemon(0).up()?;
        cluster.wait_all_ready()?;
        has_all(&objects(cluster)?, &expected["objects"]).context("the data folders")?;
        wait_for("the used address in the log", SOON, || is_in_use(cluster, 0, &expected["used"]))?;
        table.iter().try_for_each(|table| table.reaches_the_log(cluster))?;

        cluster.daemon(1).term()?;
        leave_nothing(cluster, 0)?;
        restore(cluster, &files.join("backup"))?;
        has_all(&objects(cluster)?, &expected["objects"]).context("the backup")
    })
}

/// The used address is the first spare of the log. Only the journal or the table has its container.
fn has_the_used_address(cluster: &Cluster, expected: &Value) -> Result<()> {
    ensure!(expected["spares"][0] == expected["used"], "the archive proves nothing: {expected}");
    wait_for("the used address", SOON, || is_in_use(cluster, 1, &expected["used"]))
}

fn is_in_use(cluster: &Cluster, host: usize, address: &Value) -> Result<()> {
    let leases = cluster.cli(host).run("lease ls --stale")?;
    let mut all = items(&leases["leases"]).map(|view| &view["lease"]);
    let lease = all.find(|lease| lease["address"] == *address).with_context(|| format!("no lease in {leases}"))?;
    ensure!(["pending", "active", "kept"].map(Value::from).contains(&lease["state"]), "{lease}");
    Ok(())
}

fn offers_an_unused_spare(cluster: &mut Cluster, expected: &Value) -> Result<()> {
    let plugin = cluster.daemon(1).plugin();
    let request = json!({ "PoolID": SUBNET });
    let answer = wait_for("an address", SOON, || plugin.request("IpamDriver.RequestAddress", &request))?;
    let offered = answer["Address"].as_str().context("no address")?.trim_end_matches("/24");

    let spares = expected["spares"].as_array().context("no spares")?;
    ensure!(spares[1..].contains(&json!(offered)), "{offered} is not an unused spare: {expected}");
    Ok(())
}

/// Returns the network, its service and its rule.
fn objects(cluster: &Cluster) -> Result<Value> {
    let cli = cluster.cli(0);
    let service = cli.run("service ls")?["services"][0]["service"].take();
    let rule = cli.run("policy ls app")?["policies"][0]["rules"][0]["rule"].take();
    ensure!(service.is_object() && rule.is_object(), "the service is {service}, and the rule is {rule}");

    Ok(json!({
        "network": cli.run("network inspect app")?["network"],
        "service": service,
        "rule": rule,
    }))
}

//! The role follows the data: pauses, renamed projects, full disks, merges and open connections.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::dns::DnsClient;
use pontoon_tests::lab::{Cluster, ComposeVersion, Disk, IMAGE, Ledger, Options, Project, run_with};
use pontoon_tests::{elapse, time_limit, wait_for};
use serde_json::Value;

use super::{BOTH, LATER, begin_on, loses_its_link, take_over, warns};
use crate::docker::restarts::address;
use crate::docker::{NEWEST, knows_the_engines, on_engines};
use crate::services::{mentions, shows};

/// A pause of a deployment, with several rounds of the roles.
const PAUSE: Duration = Duration::from_secs(5);

/// Returns a project with a database on external networks. `more`: further keys of the service.
pub(super) fn database(
    cluster: &Cluster,
    host: usize,
    project: &str,
    networks: &[&str],
    more: &str,
) -> Result<Project> {
    let declared: String = networks.iter().map(|name| format!("  {name}: {{external: true}}\n")).collect();
    let db = format!("image: {IMAGE}, restart: always, volumes: ['data:/data'], networks: {networks:?}, {more}");

    let text = format!("services:\n  db: {{{db}}}\nvolumes:\n  data:\nnetworks:\n{declared}");
    Project::with_file(ComposeVersion::Two, cluster.engine(host), project, &text)
}

const SINGLE: &str = "labels: {pontoon.single: 'true'}";

/// Waits until the name `db` leads a container `client` of a host to exactly these containers, each with its host.
pub(super) fn db_leads_to(cluster: &Cluster, host: usize, containers: &[(usize, &str)]) -> Result<()> {
    let expected = containers.iter().map(|(host, name)| address(cluster, *host, name));
    let mut expected: Vec<IpAddr> = expected.collect::<Result<_>>()?;
    expected.sort();

    wait_for(&format!("the name db to lead to {containers:?}"), LATER, || {
        let mut found = DnsClient::in_container(cluster.engine(host), "client")?.addresses("db")?;
        found.sort();
        ensure!(found == expected, "{found:?}");
        Ok(())
    })
}

pub(super) fn with_network_and_clients(cluster: &Cluster) -> Result<()> {
    cluster.cli(0).run("network create store --wait")?;
    BOTH.into_iter().try_for_each(|host| {
        cluster.engine(host).docker(&format!("run -d --restart always --name client --net store {IMAGE}")).map(drop)
    })
}

#[test]
fn a_deployment_with_a_pause_does_not_bring_the_old_database_back() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        let [old_db, new_db] = begin_on(cluster, 0)?;
        cluster.cut_power(0)?;
        let size = old_db.size()?;
        take_over(cluster, &new_db, 1)?;

        cluster.boot(0)?;
        new_db.serves(&BOTH, LATER)?;
        warns(cluster, 1, &["ledger-db-1 on h1 last served at 20", "ledger-db-1 on h2 has served since 20"])?;

        new_db.compose(cluster, "down")?;
        elapse(PAUSE);
        old_db.is_untouched_since(size)?;
        warns(cluster, 0, &["has lost its role to ledger-db-1 on h2", "ledger-db-1 on h2 last served at 20"])?;

        new_db.compose(cluster, "up -d")?;
        new_db.serves(&BOTH, LATER)?;
        old_db.is_untouched_since(size)
    })
}

/// Each host gets the files of its table from before a choice.
#[test]
fn a_choice_outlasts_tables_that_go_back_in_time() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        let [old_db, new_db] = begin_on(cluster, 0)?;
        new_db.compose(cluster, "up -d")?;
        cluster.cli(1).run("choose db")?;
        new_db.serves(&BOTH, LATER)?;
        let earlier = [table_files(cluster, 0)?, table_files(cluster, 1)?];

        cluster.cli(0).run("choose db")?;
        old_db.serves(&BOTH, LATER)?;
        new_db.compose(cluster, "restart db")?;
        old_db.compose(cluster, "restart db")?;
        cluster.wait_same_state()?;
        let size = new_db.size()?;

        BOTH.into_iter().try_for_each(|host| cluster.daemon(host).kill9())?;
        earlier.iter().flatten().try_for_each(|(path, bytes)| fs::write(path, bytes))?;
        BOTH.into_iter().try_for_each(|host| cluster.daemon(host).up())?;

        // Until a table changes, the view has the log's rows, whatever the roles are.
        new_db.compose(cluster, "restart db")?;
        old_db.compose(cluster, "restart db")?;

        warns(cluster, 0, &["ledger-db-1 on h2 waits"])?;
        old_db.serves(&BOTH, LATER)?;
        new_db.is_untouched_since(size)
    })
}

/// The workaround of a known issue: only the lost data had the choice.
#[test]
fn a_choice_that_a_disk_has_lost_can_be_repeated_before_release() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        let [old_db, new_db] = begin_on(cluster, 0)?;
        new_db.compose(cluster, "up -d")?;
        warns(cluster, 1, &["ledger-db-1 on h2 waits"])?;
        let earlier = table_files(cluster, 1)?;

        cluster.drop_between(&[(0, 1), (1, 0)])?;
        cluster.cli(1).run("choose db")?;
        new_db.serves(&[1], LATER)?;

        cluster.daemon(1).kill9()?;
        earlier.iter().try_for_each(|(path, bytes)| fs::write(path, bytes))?;
        cluster.drop_between(&[])?;
        cluster.daemon(1).up()?;
        old_db.serves(&BOTH, LATER)?;

        cluster.cli(1).run("choose db")?;
        loses_its_link(cluster, 0)?;
        let size = old_db.size()?;
        new_db.serves(&BOTH, LATER)?;
        old_db.is_untouched_since(size)
    })
}

/// Returns the files of a host's table with their contents.
fn table_files(cluster: &mut Cluster, host: usize) -> Result<Vec<(PathBuf, Vec<u8>)>> {
    let folder = cluster.daemon(host).data_dir().join("table");
    let paths = ["even", "odd"].map(|name| folder.join(name));
    paths.into_iter().map(|path| Ok((path.clone(), fs::read(path)?))).collect()
}

#[test]
fn the_old_host_boots_and_deploys_during_the_pause_of_the_new_database_before_release() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        let [old_db, new_db] = begin_on(cluster, 0)?;
        cluster.cut_power(0)?;
        let size = old_db.size()?;
        take_over(cluster, &new_db, 1)?;
        new_db.compose(cluster, "down")?;
        elapse(PAUSE);

        cluster.boot(0)?;
        warns(cluster, 0, &["has lost its role to ledger-db-1 on h2"])?;
        old_db.compose(cluster, "down")?;
        elapse(PAUSE);
        cluster.daemon(0).kill9()?;
        cluster.daemon(0).up()?;
        old_db.compose(cluster, "up -d")?;
        warns(cluster, 0, &["has lost its role to ledger-db-1 on h2"])?;

        new_db.compose(cluster, "up -d")?;
        new_db.serves(&BOTH, LATER)?;
        old_db.is_untouched_since(size)
    })
}

#[test]
fn after_a_power_cut_of_both_hosts_why_advises_the_holder_before_release() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        let [old_db, new_db] = begin_on(cluster, 0)?;
        old_db.serves(&[0], LATER)?;
        new_db.compose(cluster, "up -d")?;
        cluster.cli(1).run("choose db")?;
        new_db.serves(&BOTH, LATER)?;

        BOTH.into_iter().try_for_each(|host| cluster.cut_power(host))?;
        cluster.boot(1)?;
        warns(cluster, 1, &["ledger-db-1 on h2 waits"])?;

        let why = cluster.cli(1).command("why app@h2 db:5432")?.output()?;
        let answer: Value = serde_json::from_slice(&why.stdout)?;
        ensure!(mentions(&answer["steps"], &["ledger-db-1 on h2 waits"]), "{answer}");
        ensure!(!mentions(&answer["steps"], &["because ledger-db-1 on h2 serves"]), "{answer}");
        Ok(())
    })
}

#[test]
fn a_copy_with_new_volumes_has_no_past_and_serves_when_no_other_data_is_left_before_release() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        with_network_and_clients(cluster)?;
        let [old, new] = BOTH.map(|host| database(cluster, host, "shop", &["store"], SINGLE));
        let [old, new] = [old?, new?];
        old.run("up -d")?;
        new.run("up -d")?;
        cluster.cli(1).run("choose db")?;

        old.run("down --volumes")?;
        old.run("up -d")?;
        warns(cluster, 0, &["shop-db-1 on h1 has never served"])?;
        db_leads_to(cluster, 0, &[(1, "shop-db-1")])?;

        new.run("down --volumes")?;
        old.run("restart")?;
        db_leads_to(cluster, 1, &[(0, "shop-db-1")])
    })
}

#[test]
fn a_renamed_project_is_a_rival_and_other_databases_with_its_name_get_a_warning() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        with_network_and_clients(cluster)?;
        database(cluster, 0, "shop", &["store"], SINGLE)?.run("up -d")?;
        db_leads_to(cluster, 1, &[(0, "shop-db-1")])?;

        // The cluster cannot store this value.
        let malformed = format!("labels: {{pontoon.single: \"{}\\a\"}}", "x".repeat(600));
        database(cluster, 1, "shop-main", &["store"], &malformed)?.run("up -d")?;
        warns(cluster, 0, &["shop-main-db-1 on h2 waits", "shop-db-1 on h1 serves", "has never served"])?;
        warns(cluster, 0, &["counts as true"])?;
        db_leads_to(cluster, 1, &[(0, "shop-db-1")])?;

        // This database has clients of its own on a bridge.
        cluster.engine(1).docker("network create back")?;
        database(cluster, 1, "blog", &["store", "back"], SINGLE)?.run("up -d")?;
        let shared = ["the name db on network store leads to", "blog-db-1", "shop-db-1"];
        warns(cluster, 0, &shared)?;
        shows(cluster, 0, "status", |status| !mentions(&status["warnings"], &["blog-db-1 on h2 waits"]))?;

        let why = cluster.cli(0).command("why client db")?.output()?;
        let answer: Value = serde_json::from_slice(&why.stdout)?;
        ensure!(mentions(&answer["steps"], &shared), "{answer}");
        Ok(())
    })
}

#[test]
fn the_role_follows_the_volumes_through_an_update_and_a_new_service_name() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        with_network_and_clients(cluster)?;
        let start = |host: usize, name: &str, service: &str| {
            let labels = format!("-l com.docker.compose.project=shop -l com.docker.compose.service={service}");
            let options = format!("--net store --network-alias db -v data:/data -l pontoon.single=true {labels}");
            let line = format!("run -d --stop-timeout 0 --name {name} {options} {IMAGE} sh -c");

            let script = "ip link >/first; exec sleep 999";
            cluster.engine(host).docker_args(&Vec::from_iter(line.split(' ').chain([script])))
        };
        start(0, "shop-db-1", "db")?;
        start(1, "shop-db-1", "db")?;
        cluster.cli(1).run("choose db")?;

        // An updater keeps the former container until the new one works.
        cluster.engine(1).docker("rename shop-db-1 shop-db-1-old")?;
        warns(cluster, 0, &["because shop-db-1-old on h2 serves"])?;
        cluster.engine(1).docker("stop shop-db-1-old")?;
        start(1, "shop-db-1", "db")?;
        db_leads_to(cluster, 0, &[(1, "shop-db-1")])?;

        // The new name has no rival.
        cluster.engine(0).docker("rm --force shop-db-1")?;
        start(0, "shop-postgres-1", "postgres")?;
        warns(cluster, 0, &["has lost its role", "shop-postgres-1 on h1 last served at 20"])?;
        let links = cluster.engine(0).exec("shop-postgres-1", "cat /first")?;
        ensure!(links.contains("NO-CARRIER"), "the stale copy has served at its start: {links}");
        Ok(())
    })
}

#[test]
fn a_stale_copy_stays_stale_in_a_copied_volume_and_after_a_rejoin_before_release() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        with_network_and_clients(cluster)?;
        let start = |cluster: &Cluster, host: usize, volume: &str| {
            let options = format!("--stop-signal KILL --net store -v {volume}:/data -l pontoon.single=true");
            cluster.engine(host).docker(&format!("run -d --name db {options} {IMAGE}"))
        };
        start(cluster, 0, "data")?;
        cluster.engine(0).exec("db", "touch /data/rows")?;
        db_leads_to(cluster, 1, &[(0, "db")])?;

        cluster.cut(0)?;
        let done = wait_for("the recovery", LATER, || cluster.cli(1).run("recover --force"))?;
        start(cluster, 1, "data")?;
        cluster.cli(1).run("choose db")?;
        cluster.heal(0)?;
        shows(cluster, 0, "status", |status| status["verdict"].to_string().contains("h2 has recovered the cluster"))?;
        cluster.cli(0).run(&format!("join {}", done["join_token"].as_str().context("no token")?))?;
        warns(cluster, 0, &["db on h1 waits", "db on h1 last served at 20"])?;

        cluster.engine(0).docker("rm --force db")?;
        cluster
            .engine(0)
            .docker(&format!("run --rm --net none -v data:/from -v copy:/to {IMAGE} cp /from/rows /to"))?;
        cluster.engine(1).docker("rm --force db")?;
        start(cluster, 0, "copy")?;
        warns(cluster, 0, &["db on h1 waits", "has lost its role to db on h2"])
    })
}

/// Opens a connection from the application of a host.
fn connect(cluster: &Cluster, host: usize, name: &str) -> Result<TcpStream> {
    let engine = cluster.engine(host);
    let server = *DnsClient::in_container(engine, Ledger::APP)?.addresses(name)?.first().context("no address")?;

    engine.netns(Ledger::APP)?.enter(|| Ok(TcpStream::connect_timeout(&SocketAddr::new(server, 5432), LATER)?))
}

/// Opens a connection from outside the cluster, through the published port of a host.
fn connect_from_outside(cluster: &Cluster, host: usize) -> Result<TcpStream> {
    let port = SocketAddr::from((cluster.hosts()[host].address, 5432));
    let connect = || Ok(TcpStream::connect_timeout(&port, time_limit(Duration::from_secs(2)))?);

    wait_for("the published port", LATER, || cluster.outside().enter(connect))
}

/// Checks that a connection ends with a reset.
fn is_reset(mut session: TcpStream, what: &str) -> Result<()> {
    session.set_read_timeout(Some(time_limit(Duration::from_secs(10))))?;

    let end = session.read(&mut [0]).map_err(|error| error.kind());
    let is_reset = matches!(end, Err(ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset));
    ensure!(is_reset, "the connection {what} has ended with {end:?}");
    Ok(())
}

#[test]
fn a_choice_works_on_a_full_disk_and_resets_the_open_connections() -> Result<()> {
    run_with(Options { hosts: 2, engines: vec![NEWEST; 2], ..Options::default() }, |cluster| {
        let disk = Disk::under(cluster, 1)?;
        cluster.form()?;
        knows_the_engines(cluster)?;

        let [first, second] = begin_on(cluster, 0)?;
        second.compose(cluster, "up -d")?;
        first.serves(&BOTH, LATER)?;
        let ways = BOTH.into_iter().flat_map(|host| [(host, "db"), (host, "books")]);
        let sessions = ways.map(|(host, name)| Ok((host, name, connect(cluster, host, name)?)));
        let sessions: Vec<_> = sessions.collect::<Result<_>>()?;

        cluster.cli(0).run("publish add books 5432")?;
        let from_outside = [connect_from_outside(cluster, 0)?, connect_from_outside(cluster, 1)?];

        disk.leave(0)?;
        cluster.cli(1).run("choose db")?;
        second.serves(&BOTH, LATER)?;

        // These clients only wait for an answer, so no packet of theirs can cause the reset.
        for (host, name, session) in sessions {
            is_reset(session, &format!("from h{} to {name}", host + 1))?;
        }
        for mut session in from_outside {
            session.write_all(b"outside\n")?;
            is_reset(session, "from outside")?;
        }

        loses_its_link(cluster, 0)?;
        let size = first.size()?;
        cluster.daemon(1).kill9()?;
        disk.empty()?;
        cluster.daemon(1).up()?;
        second.serves(&BOTH, LATER)?;
        first.is_untouched_since(size)
    })
}

/// The chosen database has no row on the merged network, so the order of the reconnections cannot help.
#[test]
fn no_client_of_the_chosen_side_reaches_the_other_database_in_a_merge_before_release() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        cluster.drop_between(&[(0, 1), (1, 0)])?;
        let ledgers = [Ledger::new(cluster, 0)?, Ledger::new(cluster, 1)?];
        for host in BOTH {
            ledgers[host].compose(cluster, "up -d")?;
            ledgers[host].serves(&[host], LATER)?;
        }
        cluster.cli(1).run("choose db")?;
        ledgers[1].compose(cluster, "stop db")?;

        cluster.drop_between(&[])?;
        shows(cluster, 1, "events", |answer| mentions(&answer["events"], &["reconnect", Ledger::APP]))?;
        loses_its_link(cluster, 0)?;
        ledgers[1].compose(cluster, "up -d")?;
        ledgers[1].serves(&BOTH, LATER)?;

        let writes = ledgers[0].since(0)?;
        ensure!(!writes.contains("h2"), "{writes}");
        Ok(())
    })
}

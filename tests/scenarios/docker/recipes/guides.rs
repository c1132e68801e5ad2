//! The tutorial and the guides. Pages share a cluster, because the engines and their images cost most of the time.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::far_side::{FarSide, public};
use pontoon_tests::lab::{Cluster, OUTSIDE};

use super::{Reader, follow, on_hosts, read};

/// Headings of docs/guides/database.md at which the test changes the hosts.
const DEATH: &str = "\n## When the database's host dies\n";
const RETURN: &str = "\n## When the host returns\n";
const STANDBY_DEATH: &str = "\n## When the standby's host dies\n";
const UNDO: &str = "\n## Undo\n";

#[test]
fn the_tutorial_and_a_confined_build_job() -> Result<()> {
    follow(&["tutorial.md"], |reader| {
        notices_a_wrong_digit(reader)?;
        the_build_job_reaches_only_its_mirror(reader)
    })
}

fn notices_a_wrong_digit(reader: &mut Reader<'_>) -> Result<()> {
    let wrong = "```console\nhost1# echo 10.0.0.2\n10.0.0.3\n```";
    let error = reader.follow(wrong).err().context("a wrong address passes")?;
    ensure!(format!("{error:#}").ends_with("but the output is\n10.0.0.2\n"), "{error:#}");
    Ok(())
}

fn the_build_job_reaches_only_its_mirror(reader: &mut Reader<'_>) -> Result<()> {
    let far = FarSide::start(reader.cluster)?;
    reader.follow(&read("guides/build-job.md")?)?;

    let reached: BTreeSet<_> = far.arrivals()?.iter().map(|packet| packet.to.ip()).collect();
    ensure!(reached == BTreeSet::from([public(31, false), OUTSIDE.into()]), "{reached:?}");
    let queries = far.queries()?;
    ensure!(queries.iter().all(|name| name == "files.pkg.example.org"), "{queries:?}");
    Ok(())
}

/// The first host is the voter, so the takeover has no majority.
#[test]
fn an_application_a_port_and_a_database_that_survives_the_voter() -> Result<()> {
    let compose = read("guides/compose.md")?;
    let database = read("guides/database.md")?;

    on_hosts(2, &compose, |cluster| {
        let mut reader = Reader::new(cluster)?;
        reader.form_cluster()?;
        reader.follow(&compose)?;
        has_rows(&reader, 1, "shop_data", "SELECT item FROM orders", "first\n")?;

        reader.follow(&read("recipes/override.md")?)?;
        has_rows(&reader, 0, "wiki_data", "SELECT title FROM pages", "Home\n")?;

        reader.follow(&read("guides/port.md")?)?;

        reader.follow(part(&database, "", DEATH)?)?;
        lose_and_regain(cluster, 0, &database)?;
        end_with_all_payments(cluster, &database)
    })
}

/// The second takeover starts `db` on a host whose earlier `db` was replaced. The standby's host then dies too.
#[test]
fn a_database_survives_each_host_in_turn_before_release() -> Result<()> {
    let page = read("guides/database.md")?;
    let exchanged = with_exchanged_hosts(&page);

    on_hosts(2, &page, |cluster| {
        let mut reader = Reader::new(cluster)?;
        reader.form_cluster()?;
        reader.follow(part(&page, "", DEATH)?)?;
        lose_and_regain(cluster, 0, &page)?;

        // The page inserts this row again.
        Reader::resume(cluster).run(0, "docker compose run --rm psql -c 'DELETE FROM payments WHERE id = 3'")?;
        lose_and_regain(cluster, 1, &exchanged)?;

        cluster.cut_power(1)?;
        let mut reader = Reader::resume(cluster);
        reader.follow(part(&exchanged, STANDBY_DEATH, UNDO)?)?;
        reader.run(0, "docker compose run --rm psql -c 'INSERT INTO payments VALUES (4)'")?;

        cluster.boot(1)?;
        let rows = "docker exec bank-standby-1 psql -U postgres -Atc 'SELECT count(*) FROM payments'";
        Reader::resume(cluster).command(1, &format!("{rows}  # repeat until the standby has caught up"), "4")
    })
}

/// Returns the text of a page from one heading to another.
fn part<'a>(page: &'a str, from: &str, to: &str) -> Result<&'a str> {
    let rest = page.split_once(from).with_context(|| format!("the page has no {from:?}"))?.1;
    Ok(rest.split_once(to).with_context(|| format!("the page has no {to:?}"))?.0)
}

fn with_exchanged_hosts(page: &str) -> String {
    let prompts = page.replace("host1# ", "other# ").replace("host2# ", "host1# ").replace("other# ", "host2# ");

    // `pontoon ps` sorts by host, so its rows exchange their states.
    prompts.replace("host1   waiting", "host1   active").replace("host2   active", "host2   waiting")
}

/// Cuts the power of the database's host, and boots the host again. Follows the page after each event.
fn lose_and_regain(cluster: &mut Cluster, host: usize, page: &str) -> Result<()> {
    cluster.cut_power(host)?;
    Reader::resume(cluster).follow(part(page, DEATH, RETURN)?)?;

    cluster.boot(host)?;
    Reader::resume(cluster).follow(part(page, RETURN, STANDBY_DEATH)?)
}

/// Follows the rest of the page, and reads the volume that has served last.
fn end_with_all_payments(cluster: &Cluster, page: &str) -> Result<()> {
    let mut reader = Reader::resume(cluster);
    reader.follow(part(page, STANDBY_DEATH, "\n## Read more\n")?)?;
    has_rows(&reader, 1, "bank_data", "SELECT id FROM payments ORDER BY id", "1\n2\n3\n")
}

/// Checks the rows that a page has left in a volume of PostgreSQL. No server may use the volume.
fn has_rows(reader: &Reader<'_>, host: usize, volume: &str, query: &str, rows: &str) -> Result<()> {
    let server = format!("-v {volume}:/var/lib/postgresql/data postgres:17 postgres --single postgres");
    let output = reader.run(host, &format!("echo '{query}' | docker run --rm -i --network none {server}"))?;

    // Without a client, the server prints each value as `1: NAME = "VALUE"`.
    let values = output.lines().filter_map(|line| line.split_once(" = \"")?.1.split('"').next());
    ensure!(values.eq(rows.lines()), "{volume} lacks the rows {rows:?}: {output}");
    Ok(())
}

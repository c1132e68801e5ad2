//! `pontoon ps` with the containers of Docker.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use pontoon_tests::lab::IMAGE;
use pontoon_tests::wait_for;

use super::{NEWEST, SOON, on_engines, run_on};
use crate::verdict::text;

#[test]
fn another_host_lists_image_age_and_ports_and_filters_by_them() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        cluster.cli(0).run("network create app --wait")?;
        run_on(cluster, 0, "app", "web", "-p 127.0.0.1:8080:80 -l tier=front")?;
        run_on(cluster, 1, "app", "db", "--health-cmd true --health-interval 1h --expose 70-72 --expose 53/udp")?;
        run_on(cluster, 0, "app", "old", "")?;
        cluster.engine(0).docker("stop -t 0 old")?;

        let web = format!("web,{IMAGE},127.0.0.1:8080->80/tcp,running,\n");
        for (options, expected) in [
            ("-f label=tier=front --format {{.Names}},{{.Image}},{{.Ports}},{{.State}},{{.Health}}", web.as_str()),
            (&format!("-q -f ancestor={IMAGE}"), "db\nweb\n"),
            ("-f name=db --format {{.Ports}}", "70-72/tcp, 53/udp\n"),
            ("-q -f status=exited", "old\n"),
            ("-q -f health=starting", "db\n"),
            ("-q -f node=h9", "note: nothing matches node=h9; the list has h1, h2\n"),
        ] {
            wait_for(options, SOON, || {
                let printed = text(cluster, 1, &format!("ps {options}"))?;
                ensure!(printed == expected, "{printed}");
                Ok(())
            })?;
        }

        let table = text(cluster, 1, "ps")?;
        println!("{table}");
        ensure!(table.lines().skip(1).all(|row| row.contains(" ago ")), "{table}");

        // The containers of a silent host stay in the list, but a filter cannot judge them.
        cluster.daemon(1).kill9()?;
        ensure!(text(cluster, 0, "ps")?.contains("\ndb "));
        let filtered = text(cluster, 0, "ps -q -f label=tier")?;
        ensure!(filtered.starts_with("web\n") && filtered.contains("node h2 does not answer"), "{filtered}");
        Ok(())
    })
}

/// `ps --quiet | xargs docker stop` would stop the container of its own host.
#[test]
fn a_printed_name_that_also_means_another_container_is_a_warning() -> Result<()> {
    on_engines(&[NEWEST; 2], |cluster| {
        cluster.cli(0).run("network create app --wait")?;
        run_on(cluster, 0, "app", "api", "-l version=1")?;
        run_on(cluster, 1, "app", "api", "-l version=2")?;

        wait_for("the warning", SOON, || {
            let printed = text(cluster, 0, "ps -q -f label=version=2")?;
            ensure!(printed.starts_with("api\n") && printed.contains("also has the name api"), "{printed}");
            Ok(())
        })?;
        ensure!(!text(cluster, 0, "ps -q -f label=version")?.contains("warning"));
        Ok(())
    })
}

#[test]
fn filters_and_fields_give_the_result_of_docker() -> Result<()> {
    on_engines(&[NEWEST], |cluster| {
        cluster.cli(0).run("network create app --wait")?;
        cluster.cli(0).run("network create inner --internal --label team=a --wait")?;
        run_on(cluster, 0, "app", "foo", "-p 127.0.0.1:8080:80 -l tier=front")?;
        run_on(cluster, 0, "app", "foo-1", "--expose 53/udp")?;
        run_on(cluster, 0, "app", "old", "")?;
        cluster.engine(0).docker("stop -t 0 old")?;
        cluster.engine(0).docker("pause foo-1")?;

        let id = cluster.engine(0).docker("inspect -f {{.Id}} foo")?;
        let image_id = cluster.engine(0).docker("inspect -f {{.Image}} foo")?;
        let filters = ["name=foo-.*", "name=^/foo$", "name=old|-1", "status=paused", "status=running", "exited=137"];
        let more = ["publish=8080", "expose=80", "expose=50-60/udp", &format!("id={}", &id[..5])];
        let images = [&format!("ancestor=docker.io/library/{IMAGE}"), &format!("ancestor={}", image_id.trim())];

        let format = "--no-trunc --format {{.Names}},{{.ID}},{{.State}},{{.Networks}},{{.Labels}}";
        let filters = filters.into_iter().chain(more).chain(images.map(String::as_str));
        let mut lines = Vec::from_iter(filters.map(|filter| format!("ps -a -f {filter} {format}")));
        lines.push(
            "network ls -f driver=pontoon --format {{.Name}},{{.Driver}},{{.Scope}},{{.Internal}},{{.IPv6}}".into(),
        );

        for line in lines {
            wait_for(&line, SOON, || {
                let ours = text(cluster, 0, &line)?;
                let dockers = cluster.engine(0).docker(&line)?;
                let is_equal = BTreeSet::from_iter(ours.lines()) == BTreeSet::from_iter(dockers.lines());
                ensure!(is_equal && !ours.is_empty(), "{ours}\nDocker:\n{dockers}");
                Ok(())
            })?;
        }

        let paused = text(cluster, 0, "ps -f status=paused --format {{.Health}},{{.Status}}")?;
        ensure!(paused.starts_with(",Up ") && paused.ends_with("(Paused)\n"), "{paused}");
        ensure!(text(cluster, 0, "ps -q -f status=created")?.contains("from its first start on"));
        ensure!(text(cluster, 0, "ps -aq -f name=unstarted")?.contains("from its first start on"));
        Ok(())
    })
}

//! `pontoon ps` with the containers of Docker.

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
        run_on(cluster, 1, "app", "db", "--health-cmd true --health-interval 1h")?;
        run_on(cluster, 0, "app", "old", "")?;
        cluster.engine(0).docker("stop -t 0 old")?;

        let web = format!("web,{IMAGE},127.0.0.1:8080->80/tcp,active,\n");
        for (options, expected) in [
            ("-f label=tier=front --format {{.Names}},{{.Image}},{{.Ports}},{{.State}},{{.Health}}", web.as_str()),
            (&format!("-q -f ancestor={IMAGE}"), "db\nweb\n"),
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

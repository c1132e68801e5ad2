//! The page in headless Chromium. `browser.cjs` has the checks, and asks for the changes of the cluster.

use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

use anyhow::{Context, Result, bail, ensure};
use pontoon_tests::lab::{Cluster, ComposeVersion, EngineKind, IMAGE, Project, run, setup_path};
use pontoon_tests::refusal::fails_with;

use crate::docker::on_engines;
use crate::verdict::drop_incoming;

/// As HTML, this name would cause a console error.
const MARKUP: &str = "<img/src=x>&amp;";

/// Runs a story of the script on the first host. `act` carries out an action, and returns the answer for the script.
fn browse(cluster: &mut Cluster, story: &str, act: impl Fn(&mut Cluster, &str) -> Result<String>) -> Result<()> {
    let modules = setup_path("../tools/web/node_modules");
    ensure!(modules.exists(), "no tools for the browser: run tests/setup.sh browser");
    let mut command = cluster.hosts()[0].netns.command("node");
    command.args([concat!(env!("CARGO_MANIFEST_DIR"), "/scenarios/page/browser.cjs"), story]);
    command.env("NODE_PATH", modules).env("TMPDIR", cluster.dir());
    let mut script = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let (mut answers, output) = script.stdin.take().zip(script.stdout.take()).context("no pipes")?;
    for line in BufReader::new(output).lines() {
        let line = line?;
        println!("{line}");
        if let Some(action) = line.strip_prefix("do ") {
            writeln!(answers, "{}", act(cluster, action)?)?;
        }
    }
    ensure!(script.wait()?.success(), "the story {story} has failed");
    Ok(())
}

/// With `PONTOON_RECORD=1`, the test also saves the picture of the README.
#[test]
fn a_compose_project_is_live_searchable_and_accessible() -> Result<()> {
    on_engines(&[EngineKind::NEWEST; 2], |cluster| {
        let service = |name: &str| format!("  {name}:\n    image: {IMAGE}\n");
        let web = service("web") + "    labels: { pontoon.service: web, pontoon.publish: '443:8443' }\n";
        for (host, other, line) in [(0, "cache", "up -d --scale web=2"), (1, "db", "up -d")] {
            Project::new(ComposeVersion::Newest, cluster.engine(host), "shop", &(service(other) + &web))?.run(line)?;
        }
        browse(cluster, "compose", |cluster, action| {
            match action {
                "name the address of db" => {
                    let format = "{{.NetworkSettings.Networks.shop_default.IPAddress}}";
                    return Ok(cluster.engine(1).docker(&format!("inspect -f {format} shop-db-1"))?.trim().to_owned());
                }
                "create a network with markup" => {
                    cluster.cli(0).run(&format!("network create {MARKUP} --label note={MARKUP}"))?;
                    return Ok(MARKUP.to_owned());
                }
                "refuse a connection" => {
                    cluster.cli(0).run("policy mode shop_default enforce")?;
                    fails_with(cluster.engine(0).exec("shop-web-1", "nc -w 1 db 5432"), "timed out")?;
                }
                "stop db" => drop(cluster.engine(1).docker("stop -t 0 shop-db-1")?),
                _ => bail!("unknown action"),
            }
            Ok(String::new())
        })
    })
}

#[test]
fn outages_show_without_a_reload() -> Result<()> {
    run(|cluster| {
        cluster.cli(0).run("network create app")?;
        for host in 0..3 {
            cluster.attached(host, &format!("c{}", host + 1), "app")?;
        }
        browse(cluster, "outages", |cluster, action| {
            match action {
                "cut h3" => cluster.cut(2)?,
                "cut h2" => cluster.cut(1)?,
                "heal all but one path" => {
                    drop_incoming(cluster, 2, &format!("ip saddr {} udp dport 4789", cluster.advertise(1)))?;
                    (1..3).try_for_each(|host| cluster.heal(host))?;
                }
                "kill the daemon" => cluster.daemon(0).kill9()?,
                "start the daemon" => cluster.daemon(0).up()?,
                _ => bail!("unknown action"),
            }
            Ok(String::new())
        })
    })
}

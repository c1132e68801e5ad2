//! The page in headless Chromium. `browser.cjs` has the checks, and asks for the changes of the cluster.

use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

use anyhow::{Context, Result, bail, ensure};
use pontoon_tests::lab::dns::DnsClient;
use pontoon_tests::lab::{Cluster, ComposeVersion, EngineKind, IMAGE, Project, run, setup_path};
use pontoon_tests::refusal::fails_with;
use pontoon_tests::wait_for;

use crate::docker::on_engines;
use crate::services::traffic::{Protocol, Server, Target};
use crate::services::{SOON, from_outside};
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

/// Returns a service of the compose file.
fn service(name: &str) -> String {
    let labels = match name {
        "web" => "pontoon.service: web, pontoon.publish: '443:8443'",
        "api" => "pontoon.service: api, pontoon.allow: 'web:8000'",
        _ => "pontoon.allow: 'api:5432'",
    };
    format!("  {name}:\n    image: {IMAGE}\n    labels: {{ {labels} }}\n")
}

/// Opens connections from outside to `web`, from there to `api`, and from there to `db`. They last as long as the result.
fn three_tiers(cluster: &Cluster) -> Result<impl Sized + use<>> {
    let netns = |host: usize, name: &str| cluster.engine(host).netns(&format!("shop-{name}-1"));
    let mut servers = vec![Server::start(&netns(1, "db")?, "db", 5432)?];
    for host in 0..2 {
        servers.extend([
            Server::start(&netns(host, "web")?, "web", 8443)?,
            Server::start(&netns(host, "api")?, "api", 8000)?,
        ]);
    }

    let mut flows = Vec::new();
    for host in 0..2 {
        let to = |client: &str, server: &str, port| {
            let resolver = DnsClient::in_container(cluster.engine(host), &format!("shop-{client}-1"))?;
            let address =
                wait_for(server, SOON, || resolver.addresses(server)?.into_iter().next().context("no address"))?;
            anyhow::Ok(Target::new(&netns(host, client)?, &[address], port))
        };

        for target in [from_outside(cluster, host, 443).only_ipv4(), to("web", "api", 8000)?, to("api", "db", 5432)?] {
            let target = target.only(Protocol::Tcp);
            for _ in 0..3 {
                flows.push(wait_for("a connection", SOON, || target.open())?);
            }
        }
    }
    Ok((servers, flows))
}

/// With `PONTOON_RECORD=1`, the test also saves the picture of the README.
#[test]
fn a_compose_project_is_live_searchable_and_accessible() -> Result<()> {
    on_engines(&[EngineKind::NEWEST; 2], |cluster| {
        for (host, names) in [(0, ["web", "api"].as_slice()), (1, &["web", "api", "db"])] {
            let services: String = names.iter().map(|name| service(name)).collect();
            Project::new(ComposeVersion::Newest, cluster.engine(host), "shop", &services)?.run("up -d")?;
        }
        let _traffic = three_tiers(cluster)?;
        cluster.cli(0).run("policy mode shop_default enforce")?;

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
                    fails_with(cluster.engine(0).exec("shop-web-1", "nc -w 1 db 5432"), "timed out")?;
                }
                "publish a wrong port" => drop(cluster.cli(0).run("publish add api 81:9")?),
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

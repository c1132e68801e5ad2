//! An upgrade from 0.5.0 with containers that 0.6.0 would not start: they keep running, and `pontoon upgrade check` lists them.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Cluster, ComposeVersion, IMAGE, Ledger, Options, Pinger, Project, run_with};
use pontoon_tests::wait_for;
use serde_json::Value;

use crate::docker::{NEWEST, knows_the_engines, reaches, run_on};
use crate::services::engines::{resolves, serve_on};
use crate::services::traffic::{Connections, PORT, Protocol, Target};
use crate::services::{Member, PUBLISHED, SOON, from_outside, items};
use crate::upgrade::{OLD, daemons, replace};

/// Time limit for the first role of a database.
const LATER: Duration = Duration::from_secs(45);

/// Network of a project that runs with a volume on both hosts, and has no label.
const CACHE_NETWORK: &str = "cache_default";
/// Container of that project, on each host.
const STORE: &str = "cache-store-1";

#[test]
fn an_upgrade_of_old_daemons_loses_no_ping_no_role_and_no_port_and_lists_its_steps() -> Result<()> {
    run_with(Options { engines: vec![NEWEST; 2], ..daemons(2, OLD) }, |cluster| {
        cluster.form()?;
        knows_the_engines(cluster)?;

        let [database, waiting] = [Ledger::new(cluster, 0)?, Ledger::new(cluster, 1)?];
        database.compose(cluster, "up -d")?;
        database.serves(&[0], LATER)?;
        waiting.compose(cluster, "up -d")?;

        let stores = [start_store(cluster, 0)?, start_store(cluster, 1)?];
        let store_addresses = stores.each_ref().map(|store| store.addresses[0]);
        run_on(cluster, 0, CACHE_NETWORK, "client", "")?;
        let client = serve_on(cluster, 0, CACHE_NETWORK, "client")?;

        let (production, _server) = start_site(cluster, 0, "production")?;
        port(cluster, 0).leads_to(&["production"])?;
        let _staging = start_site(cluster, 1, "staging")?;

        let is_unchanged = |cluster: &Cluster| {
            database.serves(&[0, 1], LATER)?;
            waiting.is_untouched_since(0)?;
            resolves(&client, "store", &store_addresses)?;
            (0..2).try_for_each(|host| port(cluster, host).leads_to(&["production"]))?;
            (0..2).try_for_each(|host| lists_the_steps(cluster, host))
        };
        is_unchanged(cluster)?;

        let connections = [Connections::open(&port(cluster, 0))?, Connections::open(&port(cluster, 1))?];
        let pingers = [
            Pinger::start(&stores[0].netns, store_addresses[1], cluster.file("ping-stores"))?,
            Pinger::start(&client.netns, store_addresses[0], cluster.file("ping-client"))?,
        ];
        for host in [1, 0] {
            replace(cluster, host, None)?;
            is_unchanged(cluster)?;
            connections.iter().try_for_each(Connections::go_on)?;
        }
        pingers.into_iter().try_for_each(|pinger| pinger.lost_nothing(20).map(drop))?;

        for (host, address) in store_addresses.iter().enumerate() {
            cluster.engine(host).docker(&format!("restart -t 0 {STORE}"))?;
            reaches(cluster, 0, "client", *address)?;
        }
        resolves(&client, "store", &store_addresses)?;

        // With 0.5.0, the waiting label would get the port now.
        production.run("down")?;
        let _again = start_site(cluster, 0, "production")?;
        (0..2).try_for_each(|host| port(cluster, host).leads_to(&["production"]))
    })
}

fn start_store(cluster: &Cluster, host: usize) -> Result<Member> {
    let services = format!("  store: {{image: {IMAGE}, volumes: [/data]}}\n");
    Project::new(ComposeVersion::Newest, cluster.engine(host), "cache", &services)?.run("up -d")?;
    serve_on(cluster, host, CACHE_NETWORK, STORE)
}

/// Starts a project whose only container has the project's name, and asks for the port [`PUBLISHED`].
fn start_site(cluster: &Cluster, host: usize, name: &str) -> Result<(Project, Member)> {
    let labels = format!("{{pontoon.service: site, pontoon.publish: '{PUBLISHED}:{PORT}'}}");
    let services =
        format!("  site: {{image: {IMAGE}, container_name: {name}, stop_signal: SIGKILL, labels: {labels}}}\n");

    let project = Project::new(ComposeVersion::Newest, cluster.engine(host), name, &services)?;
    project.run("up -d")?;
    Ok((project, serve_on(cluster, host, &format!("{name}_default"), name)?))
}

fn port(cluster: &Cluster, host: usize) -> Target {
    from_outside(cluster, host, PUBLISHED).only_ipv4().only(Protocol::Tcp)
}

/// Waits until the current command gets exactly the concerned containers from a host's daemon.
fn lists_the_steps(cluster: &Cluster, host: usize) -> Result<()> {
    let expected = [
        format!("second_instance {STORE} h1"),
        format!("second_instance {STORE} h2"),
        "port_taken staging h2".to_owned(),
    ];
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();

    wait_for("the upgrade steps", SOON, || {
        let answer = cluster.cli(host).run("upgrade check")?;
        let mut listed = BTreeSet::new();
        // That step depends on the version of Compose.
        for step in items(&answer["upgrade_steps"]).filter(|step| step["code"] != "network_uncompared") {
            let line = |own: &Value| [&step["code"], &own["name"], &own["node"]].map(text).join(" ");
            listed.extend(items(&step["containers"]).map(line));
        }

        ensure!(listed == BTreeSet::from(expected.clone()), "{}", answer["upgrade_steps"]);
        Ok(())
    })
}

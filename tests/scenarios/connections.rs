//! `pontoon connections`.

use anyhow::{Result, ensure};
use pontoon_tests::lab::{OUTSIDE, Options, run_with};
use pontoon_tests::wait_for;
use serde_json::Value;

use crate::page::page;
use crate::services::traffic::{PORT, Protocol, Target};
use crate::services::{Member, SOON, create, from_outside, items, shows, wait_kernels};

/// Returns the rows with open connections.
fn rows(answer: &Value) -> Vec<String> {
    let row = |of: &Value| {
        let cells = [&of["from"]["name"], &of["from"]["address"], &of["to"]["name"], &of["port"], &of["service"]];
        let words = cells.into_iter().filter_map(Value::as_str).filter(|word| !word.is_empty());
        format!("{} {}", Vec::from_iter(words).join(" "), of["open"])
    };
    items(&answer["connections"]).filter(|of| of["open"] != 0).map(row).collect()
}

#[test]
fn each_connection_counts_once_and_the_page_hides_the_outside_client() -> Result<()> {
    run_with(Options { hosts: 2, ..Options::default() }, |cluster| {
        cluster.form()?;
        let cli = cluster.cli(0);
        cli.run("network create app --ipv6 --multicast")?;
        cli.run("network create quiet")?;
        let web = Member::attach(cluster, 0, "web", "app", "")?;
        let api = Member::attach(cluster, 1, "api1", "app", "--alias api")?;
        let service = create(cluster, "api --network app")?;
        for line in ["publish add api 443:8080", "expose app", "address create vip --network app --select web"] {
            cli.run(line)?;
        }
        wait_kernels(cluster)?;

        let targets = [
            web.to(&service).only(Protocol::Tcp),
            api.to(&web.addresses),
            from_outside(cluster, 0, 443).only_ipv4().only(Protocol::Tcp),
            Target::new(&cluster.hosts()[0].netns, &api.addresses[..1], PORT).only(Protocol::Tcp),
        ];
        let flows =
            targets.iter().map(|target| wait_for("connections", SOON, || target.open())).collect::<Result<Vec<_>>>()?;

        let expected = [
            "api1 web 8080/tcp 2",
            "api1 web 8080/udp 2",
            "host api1 8080/tcp 1",
            "outside 203.0.113.10 api1 8080/tcp 1",
            "web api1 8080/tcp api 2",
        ];
        shows(cluster, 1, "connections", |answer| rows(answer) == expected)?;
        ensure!(rows(&cli.run("connections quiet")?).is_empty());
        cli.refuses("connections none", "NETWORK_NOT_FOUND", &["none"])?;

        let html = wait_for("the map", SOON, || {
            let html = page(cluster, 0)?;
            ensure!([">outside<", "exposed host", "no holder"].iter().all(|words| html.contains(words)), "{html}");
            Ok(html)
        })?;
        ensure!(!html.contains(&OUTSIDE.to_string()), "{html}");

        drop(flows);
        shows(cluster, 1, "connections app", |answer| {
            rows(answer).is_empty() && items(&answer["connections"]).any(|of| of["closed"] != 0)
        })
    })
}

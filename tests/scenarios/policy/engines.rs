//! Policies for Compose projects on Docker 20.10 and 26.1.

use std::fs;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, ComposeVersion, IMAGE, Project};
use serde_json::{Value, json};

use super::{SERVED, SUBNETS, answers, are_closed, has_drop};
use crate::docker::{appears, on_engines};
use crate::services::engines::{TWO, serve};
use crate::services::traffic::{Connections, Load, PORT, Protocol, Server, Target};
use crate::services::{Member, PUBLISHED, from_outside, items, mentions, shows};

/// Runs `compose up` for the project `shop` on a host. `network` has the labels of the network `app`, and `services`
/// has names and labels.
fn up(cluster: &Cluster, host: usize, network: &Value, services: &[(&str, Value)]) -> Result<()> {
    let line = |(name, labels): &(&str, Value)| {
        format!("  {name}: {}\n", json!({ "image": IMAGE, "labels": labels, "stop_signal": "SIGKILL" }))
    };
    let more = cluster.file("network.yaml");
    let network = json!({ "name": "app", "labels": network, "ipam": { "config": [{ "subnet": SUBNETS[0] }] } });
    fs::write(&more, json!({ "networks": { "default": network } }).to_string())?;
    let services: String = services.iter().map(line).collect();
    Project::new(ComposeVersion::Newest, cluster.engine(host), "shop", &services)?
        .run(&format!("--file {} up -d", more.display()))?;
    appears(cluster, 1 - host, "app")
}

#[test]
fn three_tiers_go_from_audit_to_enforce_without_a_failed_request() -> Result<()> {
    on_engines(&TWO, |cluster| {
        let (cli, published) = (cluster.cli(0), json!({ "pontoon.service": "front", "pontoon.publish": "443:8080" }));
        up(cluster, 0, &json!({}), &[("web", published), ("db", json!({}))])?;
        up(cluster, 1, &json!({}), &[("api", json!({}))])?;
        let (web, db) = (serve(cluster, 0, "shop-web-1")?, serve(cluster, 0, "shop-db-1")?);
        let api = serve(cluster, 1, "shop-api-1")?;
        let _database = Server::start(&db.netns, "db", 5432)?;
        let database = |client: &Member| Target::new(&client.netns, &db.addresses, 5432).only(Protocol::Tcp);
        let entry = from_outside(cluster, 1, PUBLISHED).only_ipv4().only(Protocol::Tcp);
        let calls = [entry, web.to(&api.addresses), api.to(&db.addresses)];
        calls.iter().chain([&web.to(&db.addresses)]).try_for_each(answers)?;
        // The audit sees no SYN for the port of the pool.
        let pool = Connections::open(&database(&api))?;
        let datagrams = calls[1].clone().only(Protocol::Udp).open()?;
        let loads = [&calls[0], &calls[1]].map(Load::start);
        let work = || {
            loads[0].advances()?;
            calls[2].open()?.iter().chain(&datagrams).try_for_each(|flow| flow.ask().map(drop))?;
            pool.go_on()
        };

        cli.run("policy mode app audit")?;
        work()?;
        has_drop(cluster, "app", ["shop-api-1", "shop-db-1", "5432/tcp"])?;
        let script = "pontoon policy drops app --suggest | sh -ex";
        let output = cluster.shell(1)?.args(["-c", script]).output()?;
        ensure!(output.status.success(), "{output:?}");
        shows(cluster, 0, "policy drops app", |answer| {
            answer["suggestions"] == json!([]) && items(&answer["drops"]).all(|drop| drop["allowed"] == true)
        })?;
        let answer = cli.run("policy mode app enforce")?;
        let rules = items(&answer["policy"]["rules"]).filter(|view| view["origin"] == "command");
        ensure!(rules.count() == 2 && answer["warnings"] == json!([]), "{answer}");
        work()?;
        are_closed(&[(&web, &db), (&db, &api), (&api, &web)])?;
        loads.map(Load::lost_nothing).into_iter().collect::<Result<()>>()?;
        has_drop(cluster, "app", ["shop-web-1", "shop-db-1", "8080/tcp"])?;

        drop((api, pool));
        up(cluster, 1, &json!({}), &[("api", json!({ "version": "2" }))])?;
        answers(&database(&serve(cluster, 1, "shop-api-1")?)).context("after a deployment")
    })
}

#[test]
fn labels_hold_from_the_first_packet() -> Result<()> {
    on_engines(&TWO, |cluster| {
        let network = json!({ "pontoon.policy": "enforce" });
        let rules = format!("name=web:{SERVED}; any:8080x; label=job:8080");
        up(cluster, 0, &network, &[("db", json!({ "pontoon.allow": rules }))])?;
        up(cluster, 1, &network, &[("web", json!({}))])?;
        let (db, web) = (serve(cluster, 0, "shop-db-1")?, serve(cluster, 1, "shop-web-1")?);
        answers(&web.to(&db.addresses))?;
        shows(cluster, 0, "status", |status| {
            mentions(&status["warnings"], &["pontoon.allow", "shop-db-1", "rule 2", "8080x"])
        })?;
        (0..2).try_for_each(|host| the_first_act_is_a_connection(cluster, host, &db))?;

        let engine = cluster.engine(0);
        engine.docker(&format!("create --name base -l pontoon.allow=any:all {IMAGE}"))?;
        engine.docker("commit base labelled")?;
        engine.docker("run -d --net app --name guest labelled")?;
        let guest = serve(cluster, 0, "guest")?;
        shows(cluster, 0, "status", |status| mentions(&status["warnings"], &["guest", "image"]))?;
        are_closed(&[(&db, &web), (&web, &guest), (&db, &guest), (&guest, &db)])
    })
}

/// The forbidden containers follow an allowed container, and may get its endpoint or its address.
fn the_first_act_is_a_connection(cluster: &Cluster, host: usize, db: &Member) -> Result<()> {
    let fixed = format!("--ip=10.9.0.20{host}");
    for (label, seconds, address) in
        [("job", 10, None), ("idle", 2, None), ("job", 10, Some(&*fixed)), ("idle", 2, Some(&*fixed))]
    {
        let script = format!(r"printf 'GET /0\n\n' | nc -w {seconds} {} {PORT} 2>&1; true", db.addresses[0]);
        let mut words = vec!["run", "--rm", "--net", "app", "-l", label];
        words.extend(address);
        words.extend([IMAGE, "sh", "-c", &script]);
        let answer = cluster.engine(host).docker_args(&words)?;
        let expected = if label == "job" { "from shop-db-1" } else { "timed out" };
        ensure!(answer.contains(expected), "{words:?} on h{} gets {answer:?}", host + 1);
    }
    Ok(())
}

//! A refusal explains itself. The containers run on the first host, and the second host gets the questions.

use std::fs;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::far_side::{self, private, public};
use pontoon_tests::lab::{Cluster, ComposeVersion, EngineKind, FarSide, IMAGE, Options, Project, run_with};
use pontoon_tests::refusal::{fails_as, fails_with};
use serde_json::{Value, json};

use super::{ENFORCE, REFUSED, create_network, echoes, is_refused, start, tcp, with_far_side};
use crate::docker::on_engines;
use crate::metrics::{LISTEN, scrape, serving};
use crate::services::{items, mentions, shows};
use crate::why::{ask, sh};

const TWO: [EngineKind; 2] = [EngineKind::NEWEST; 2];

/// Returns the refusals on the network `shop` as `CONTAINER TARGET PORT`, sorted.
fn drops(cluster: &Cluster) -> Result<Vec<String>> {
    let answer = cluster.cli(1).run("policy drops shop")?;
    let row = |drop: &Value| format!("{} {} {}", drop["from"]["name"], drop["out"], drop["port"]).replace('"', "");

    let mut rows = Vec::from_iter(items(&answer["egress_drops"]).map(|drop| row(drop).trim().to_owned()));
    rows.sort();
    Ok(rows)
}

/// Checks the level of the step `egress` and a part of its evidence. Returns the step.
fn judges(cluster: &Cluster, question: &str, level: &str, words: &str) -> Result<Value> {
    let answer = ask(cluster, 1, question)?;
    let step = items(&answer["steps"]).find(|step| step["kind"] == "egress").with_context(|| answer.to_string())?;

    ensure!(step["level"] == level && step["evidence"].to_string().contains(words), "{answer}");
    ensure!(answer["works"] == (level != "failure"), "{answer}");
    Ok(step.clone())
}

fn fetch(cluster: &Cluster, container: &str, server: &str) -> Result<String> {
    cluster.engine(0).exec(container, &format!("timeout 5 wget -qO- http://{server}/"))
}

/// Starts a server on port 9100 of the first host, and returns the host's address.
fn serve_on_host(cluster: &Cluster) -> Result<std::net::IpAddr> {
    far_side::serve(&cluster.hosts()[0].netns, &[9100])?;
    Ok(cluster.advertise(0).split(':').next().unwrap_or_default().parse()?)
}

#[test]
fn an_audit_suggests_the_rules_under_which_an_application_works() -> Result<()> {
    on_engines(&TWO, |cluster| {
        let records = [
            format!("--host-record=own.example.com,{}", serve_on_host(cluster)?),
            format!("--host-record=twin.example.com,{}", public(10, false)),
            "--srv-host=_db._tcp.example.com,db.example.com,5432".to_owned(),
        ];
        let far = FarSide::start_with(cluster, &records.each_ref().map(String::as_str))?;

        let service = json!({ "image": IMAGE, "stop_signal": "SIGKILL" });
        let services = format!("  api: {service}\n  job: {service}\n");
        let project = Project::new(ComposeVersion::Newest, cluster.engine(0), "shop", &services)?;
        let network = cluster.file("network.yaml");
        fs::write(&network, json!({ "networks": { "default": { "name": "shop" } } }).to_string())?;
        let compose = |line: &str| project.run(&format!("--file {} {line}", network.display()));
        compose("up -d api")?;

        let api = cluster.engine(0).netns("shop-api-1")?;
        let pool = tcp(&api, private(40, false), 5432)?;
        let work = || {
            for server in ["pay.example.com:443", "twin.example.com:443", "www.example.com", "own.example.com:9100"] {
                fetch(cluster, "shop-api-1", server)?;
            }
            cluster.engine(0).exec("shop-api-1", "nslookup -type=srv _db._tcp.example.com")?;
            fails_with(fetch(cluster, "shop-api-1", "missing.example.com"), "bad address")?;
            compose("run --rm -T job wget -qO- http://pkg.example.org/")
        };

        // This rule also lets the packets for twin.example.com pass.
        cluster.cli(0).run("policy allow shop --from api --out pay.example.com --port 443")?;
        cluster.cli(0).run("policy mode shop audit --egress")?;
        work().and_then(|()| echoes(&pool)).context("in the audit")?;
        judges(cluster, "api other.example.com:443", "warning", "(audit)")?;
        sh(cluster, 1, "pontoon policy drops shop --suggest | sh -ex")?;

        let answer = cluster.cli(1).run("policy mode shop enforce --egress")?;
        let targets = items(&answer["policy"]["egress_rules"]).filter_map(|view| view["rule"]["out"].as_str());
        let expected = "pay.example.com pkg.example.org _db._tcp.example.com own.example.com twin.example.com \
                        www.example.com 192.168.77.40 host";
        ensure!(targets.eq(expected.split(' ')), "{answer}");

        tcp(&api, public(10, false), 443).context("with an address from the audit")?;
        work().and_then(|()| echoes(&pool)).context("under the rules")?;
        compose("up -d --force-recreate api")?;
        fetch(cluster, "shop-api-1", "twin.example.com:443").context("as the first call")?;
        work().context("after a deployment")?;
        let answer = cluster.cli(1).run("policy drops shop")?;
        ensure!(answer["egress_suggestions"] == json!([]), "{answer}");

        fails_with(fetch(cluster, "shop-api-1", "pkg.example.org"), "bad address")?;
        let api = cluster.engine(0).netns("shop-api-1")?;
        is_refused(&far, &api, public(11, false), 443)?;
        is_refused(&far, &api, public(10, false), 80)
    })
}

#[test]
fn why_records_no_refusal_and_its_commands_work_before_release() -> Result<()> {
    with_far_side(&TWO, |cluster, far| {
        create_network(cluster, "shop", &format!("{ENFORCE} --ipv6"))?;
        let host = format!("{}:9100", serve_on_host(cluster)?);
        let api = start(cluster.engine(0), "api", "--net shop --dns-search example.org", "*.pkg.example.org:443")?;
        shows(cluster, 1, "ps", |answer| answer.to_string().contains("\"api\""))?;

        for (target, words) in [
            ("pay.example.com:443", "to look up pay.example.com"),
            ("a.pkg.example.org:80", "80/tcp"),
            ("lan.pkg.example.org:443", "not on the internet"),
            ("198.51.100.50:443", "198.51.100.50"),
            ("[2001:db8:100::50]:443", "2001:db8:100::50"),
            ("host:9100", "its host"),
        ] {
            let question = format!("api {target}");
            let asked = far.queries()?.len();
            let step = judges(cluster, &question, "failure", words)?;
            ensure!(far.queries()?[asked..].iter().all(|name| name.contains(".pkg.")), "{:?}", far.queries()?);

            sh(cluster, 1, step["commands"][0]["line"].as_str().context("no command")?)?;
            judges(cluster, &question, "ok", "rule ")?;
            fetch(cluster, "api", if target == "host:9100" { &host } else { target })?;

            let answer = ask(cluster, 1, &question)?;
            ensure!(items(&answer["steps"]).all(|step| step["level"] == "ok"), "{answer}");
        }
        judges(cluster, "api b.pkg:443", "ok", "pontoon.allow-out")?;
        ensure!(drops(cluster)?.is_empty(), "{:?}", drops(cluster)?);

        cluster.cli(1).run("policy allow shop --from api --out other.example.com")?;
        is_refused(far, &api, public(11, false), 443)?;
        // The lookup of `why` opens an allowed name, as a lookup of the container does.
        judges(cluster, "api other.example.com:443", "ok", "other.example.com")?;
        tcp(&api, public(11, false), 443)?;

        // Docker gives the default route to a bridge.
        cluster.engine(0).docker("network create aside")?;
        cluster.engine(0).docker("network connect aside api")?;
        tcp(&api, public(60, false), 443)?;
        shows(cluster, 1, "status", |status| {
            status["verdict"]["level"] == "failure" && status["verdict"]["summary"].to_string().contains("aside")
        })?;
        judges(cluster, "api 198.51.100.60:443", "warning", "aside")?;
        let doctor = cluster.cli(0).command("doctor")?.output()?;
        ensure!(!doctor.status.success() && String::from_utf8_lossy(&doctor.stdout).contains("aside"), "{doctor:?}");

        cluster.engine(0).docker("network disconnect aside api")?;
        shows(cluster, 1, "status", |status| status["verdict"]["level"] != "failure")
    })
}

#[test]
fn refusals_outlast_their_job_a_scan_and_the_daemon_before_release() -> Result<()> {
    run_with(Options { engines: TWO.to_vec(), ..serving(2, LISTEN) }, |cluster| {
        cluster.form()?;
        let _far = FarSide::start(cluster)?;
        create_network(cluster, "shop", ENFORCE)?;

        let job = format!("run --rm --name job --net shop -l pontoon.allow-out=pay.example.com:443 {IMAGE} wget");
        fails_with(cluster.engine(0).docker(&format!("{job} http://pay.example.com/")), "refused")?;
        fails_with(cluster.engine(0).docker(&format!("{job} http://other.example.com/")), "bad address")?;

        let scanner = start(cluster.engine(0), "scanner", "--net shop", "")?;
        (1..=300).try_for_each(|port| fails_as(tcp(&scanner, public(70, false), port), REFUSED))?;

        let before = drops(cluster)?;
        ensure!(before.len() == 2 + 128, "{before:?}");
        ensure!(before[..2] == ["job other.example.com", "job pay.example.com 80/tcp"], "{before:?}");
        let answer = cluster.cli(1).run("policy drops shop")?;
        ensure!(mentions(&answer["warnings"], &["scanner", "missing"]), "{}", answer["warnings"]);

        let metrics = scrape(cluster, 0)?;
        metrics.is("pontoon_egress_enforced{network=\"shop\"}", 1.0)?;
        metrics.is("pontoon_egress_refused_packets_total{network=\"shop\"}", 301.0)?;
        ensure!(metrics.get("pontoon_egress_refused_queries_total{network=\"shop\"}")? > 0.0, "no query counts");

        cluster.daemon(0).term()?;
        cluster.daemon(0).up()?;
        cluster.wait_all_ready()?;
        ensure!(drops(cluster)? == before, "{before:?} has become {:?}", drops(cluster)?);

        cluster.cli(0).run("policy mode shop audit --egress")?;
        sh(cluster, 0, "pontoon events | grep 'egress mode audit, after egress mode enforce'")
    })
}

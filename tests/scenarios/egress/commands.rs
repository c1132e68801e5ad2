//! Commands and labels: the ways in which a mode and its rules reach the hosts.

use std::io::ErrorKind;
use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::far_side::public;
use pontoon_tests::lab::{Cluster, ComposeVersion, Docker, EngineKind, FarSide, IMAGE, Netns, Project, Software};
use pontoon_tests::refusal::fails_as;
use serde_json::json;

use super::{ENFORCE, create_network, echoes, is_refused, start, tcp, with_far_side};
use crate::docker::appears;
use crate::runtimes::on_hosts;
use crate::services::{items, mentions, shows};

const ALLOWED: IpAddr = public(40, false);
const FORBIDDEN: IpAddr = public(41, false);

fn warns(cluster: &Cluster, words: &[&str]) -> Result<()> {
    shows(cluster, 0, "status", |status| mentions(&status["warnings"], words))
}

/// The commands run on the first host, and the container runs on the second host. No call gets a second try.
#[test]
fn a_command_returns_when_the_other_host_has_the_change() -> Result<()> {
    with_far_side(&[EngineKind::NEWEST; 2], |cluster, far| {
        let cli = cluster.cli(0);
        create_network(cluster, "shop", "")?;
        let api = start(cluster.engine(1), "api", "--net shop --label role=pay", "host:9100")?;

        tcp(&api, ALLOWED, 443)?;
        warns(cluster, &["pontoon.allow-out", "no effect", "pontoon policy mode shop enforce --egress"])?;

        let policy = &cli.run("policy mode shop enforce --egress")?["policy"];
        is_refused(far, &api, ALLOWED, 443)?;
        ensure!(policy["egress_mode"] == "enforce" && policy["mode"] == "off", "{policy}");
        ensure!(policy["egress_rules"][0]["client_names"] == json!(["api"]), "{policy}");

        a_rule_opens_its_port_until_its_removal(cluster, far, &api)?;
        wrong_rules_are_refused(cluster)?;

        cli.run("policy mode shop off --egress")?;
        tcp(&api, FORBIDDEN, 443).map(drop)
    })
}

fn a_rule_opens_its_port_until_its_removal(cluster: &Cluster, far: &FarSide, api: &Netns) -> Result<()> {
    let cli = cluster.cli(0);
    let allow =
        |target| cli.run(&format!("policy allow shop --from label=role=pay --out {target} --port 443 --if-missing"));

    // The second host reports the label `role` only because of this rule.
    let created = allow(ALLOWED)?;
    let stream = tcp(api, ALLOWED, 443)?;
    is_refused(far, api, ALLOWED, 80)?;
    is_refused(far, api, FORBIDDEN, 443)?;
    ensure!(allow(ALLOWED)?["changed"] == false && allow(FORBIDDEN)?["changed"] == true);

    cli.run(&format!("policy rm shop {}", created["policy"]["egress_rules"][0]["rule"]["id"]))?;
    fails_as(echoes(&stream), &[ErrorKind::ConnectionReset])?;
    tcp(api, FORBIDDEN, 443)?;

    cli.run("policy rm shop --all")?;
    is_refused(far, api, FORBIDDEN, 443)?;

    let output = cluster.shell(0)?.args(["-c", "pontoon policy drops shop --suggest | sh -ex"]).output()?;
    ensure!(output.status.success(), "{output:?}");
    tcp(api, ALLOWED, 80).with_context(|| format!("{output:?}"))?;
    cli.run("policy rm shop --all").map(drop)
}

fn wrong_rules_are_refused(cluster: &Cluster) -> Result<()> {
    for (options, words) in [
        ("--from api --out example.com:443", "--port"),
        ("--from api --out 192.168.77.20/24", "could mean"),
        ("--from host --out internet", "from containers"),
        ("--from api --to outside", "--out"),
    ] {
        cluster.cli(0).refuses(&format!("policy allow shop {options}"), "INVALID_SELECTOR", &[words])?;
    }
    Ok(())
}

#[test]
fn only_the_sound_rules_of_the_own_label_count_before_release() -> Result<()> {
    let engines = [EngineKind::Debian, EngineKind::Suite("trixie"), EngineKind::NEWEST];

    with_far_side(&engines, |cluster, far| {
        create_network(cluster, "shop", ENFORCE)?;
        (0..engines.len()).try_for_each(|host| check_labels(cluster, far, cluster.engine(host), host))
    })
}

#[test]
fn the_label_counts_with_podman_as_with_docker_before_release() -> Result<()> {
    on_hosts(0, &[Software::PODMAN], |cluster| {
        let far = FarSide::start(cluster)?;
        create_network(cluster, "shop", ENFORCE)?;
        check_labels(cluster, &far, cluster.podman(0), 0)
    })
}

fn check_labels(cluster: &Cluster, far: &FarSide, engine: &Docker, host: usize) -> Result<()> {
    let [long, too_long, guest] = ["long", "too-long", "guest"].map(|name| format!("{name}{host}"));
    let names = |count| String::from_iter((0..count).map(|number| format!("shop{number:03}.example.com:443\n")));

    let label = format!("{FORBIDDEN}\n{}# {FORBIDDEN}:443\n{ALLOWED}:443", names(165));
    let container = start(engine, &long, "--net shop", &label)?;
    tcp(&container, ALLOWED, 443)?;
    is_refused(far, &container, FORBIDDEN, 443)?;
    warns(cluster, &[&long, "rule 1", "the ports are missing"])?;

    let container = start(engine, &too_long, "--net shop", &format!("{ALLOWED}:443\n{}", names(175)))?;
    is_refused(far, &container, ALLOWED, 443)?;
    shows(cluster, host, "status", |status| mentions(&status["warnings"], &[&too_long, "4096 bytes"]))?;

    engine.docker(&format!("create --name base --label pontoon.allow-out=internet:all {IMAGE}"))?;
    engine.docker("commit base greedy")?;
    engine.docker(&format!("run --detach --net shop --name {guest} greedy"))?;
    is_refused(far, &engine.netns(&guest)?, FORBIDDEN, 443)?;
    shows(cluster, host, "status", |status| mentions(&status["warnings"], &[&guest, "pontoon.allow-out", "image"]))
}

/// Returns the project `shop` of a host. Its job calls both addresses as its first act.
fn shop(cluster: &Cluster, host: usize, mode: &str, subnets: &[&str]) -> Result<Project> {
    let calls = format!("wget -qO- {FORBIDDEN}; wget -qO- {ALLOWED}");
    let labels = json!({ "pontoon.allow-out": format!("{ALLOWED}:80") });
    let job = json!({ "image": IMAGE, "entrypoint": ["sh", "-c", calls], "labels": labels });

    let config = Vec::from_iter(subnets.iter().map(|subnet| json!({ "subnet": subnet })));
    let ipam = json!({ "driver": "pontoon", "config": config });
    let network = json!({ "driver": "pontoon", "ipam": ipam, "labels": { "pontoon.egress": mode } });

    let file = json!({ "services": { "job": job }, "networks": { "default": network } });
    Project::with_file(ComposeVersion::Newest, cluster.engine(host), "shop", &file.to_string())
}

/// Runs the job of a project, and returns whether the job has reached the forbidden address.
fn escapes(project: &Project, far: &FarSide) -> Result<bool> {
    far.take_arrivals()?;
    project.run("up --exit-code-from job")?;

    ensure!(far.was_reached(ALLOWED)?, "the job has made no call");
    far.was_reached(FORBIDDEN)
}

/// Docker tells the labels of a network only after the creation. A given subnet takes another way through the driver.
#[test]
fn the_first_container_of_compose_has_the_mode_of_its_file_before_release() -> Result<()> {
    with_far_side(&[EngineKind::NEWEST; 2], |cluster, far| {
        for subnets in [&[][..], &["10.7.0.0/24"]] {
            let file = |mode| shop(cluster, 1, mode, subnets);

            ensure!(!escapes(&file("enforce")?, far)?, "a new network was open");
            file("enforce")?.run("down")?;
            ensure!(escapes(&file("off")?, far)?, "the control has failed");

            // From here on, the other host keeps the network.
            appears(cluster, 0, "shop_default")?;
            let other = start(cluster.engine(0), "other", "--net shop_default", "")?;
            for mode in ["enforce", "audit"] {
                file(mode)?.run("down")?;
                ensure!(!escapes(&file(mode)?, far)?, "the file with {mode} has left the network open");
            }
            is_refused(far, &other, FORBIDDEN, 443)?;
            let cure = ["pontoon policy mode shop_default audit --egress"];
            shows(cluster, 1, "status", |status| mentions(&status["warnings"], &cure))?;

            cluster.engine(0).docker("rm --force other")?;
            file("audit")?.run("down")?;
            shows(cluster, 1, "network ls", |answer| answer["networks"] == json!([]))?;
        }
        Ok(())
    })
}

#[test]
fn a_backup_has_the_mode_and_the_rules_before_release() -> Result<()> {
    with_far_side(&[EngineKind::NEWEST], |cluster, far| {
        let cli = cluster.cli(0);
        let targets = [&ALLOWED.to_string(), "*.example.org", "[2001:db8:9::/48]", "host"];

        create_network(cluster, "shop", "")?;
        cli.run("policy mode shop enforce --egress")?;
        for target in targets {
            cli.run(&format!("policy allow shop --from api --out {target} --port 443"))?;
        }

        let file = cluster.file("backup");
        cli.run(&format!("backup {}", file.display()))?;
        cli.run("leave --force")?;
        cli.run(&format!("restore {} --advertise {} --name h1", file.display(), cluster.advertise(0)))?;

        let policy = &cli.run("policy ls")?["policies"][0];
        ensure!(items(&policy["egress_rules"]).filter_map(|view| view["rule"]["out"].as_str()).eq(targets), "{policy}");

        appears(cluster, 0, "shop")?;
        let api = start(cluster.engine(0), "api", "--net shop", "")?;
        tcp(&api, ALLOWED, 443)?;
        is_refused(far, &api, FORBIDDEN, 443)
    })
}

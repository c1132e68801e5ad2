//! Two Compose projects from one file.

use std::thread;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, ComposeVersion, IMAGE, Project};
use serde_json::Value;

use super::engines::{TWO, resolves, serve, serve_on};
use super::traffic::{PORT, Protocol};
use super::{Member, from_outside, items, mentions, shows, wait_kernels};
use crate::docker::{on_engines, run_on};

/// Starts a project whose only container has the project's name. `labels`: further labels, in YAML.
fn deploy(cluster: &Cluster, host: usize, name: &str, labels: &str) -> Result<(Project, Member)> {
    let services = format!(
        "  site:
    image: {IMAGE}
    container_name: {name}
    stop_signal: SIGKILL
    networks: [app, default]
    labels: {{pontoon.service: site, {labels}}}
"
    );
    let project = Project::new(ComposeVersion::Newest, cluster.engine(host), name, &services)?;
    project.add_external_network("app")?;
    project.run("up -d")?;

    Ok((project, serve(cluster, host, name)?))
}

fn leads_to(cluster: &Cluster, port: u16, server: &str) -> Result<()> {
    [0, 1]
        .into_iter()
        .try_for_each(|host| from_outside(cluster, host, port).only_ipv4().only(Protocol::Tcp).leads_to(&[server]))
}

/// Waits until a service has a port and some backends, all of them ready.
fn has_port(cluster: &Cluster, service: &str, port: &str, backends: usize) -> Result<()> {
    shows(cluster, 0, &format!("service inspect {service}"), |answer| {
        let states: Vec<&Value> = items(&answer["service"]["backends"]).map(|backend| &backend["state"]).collect();
        states == vec!["ready"; backends] && mentions(&answer["service"]["ports"], &[port])
    })
}

#[test]
fn a_port_leads_to_no_other_project_and_to_no_job() -> Result<()> {
    on_engines(&TWO, |cluster| {
        cluster.cli(0).run("network create app --wait")?;
        let labels = format!("pontoon.publish: '8102:{PORT}', pontoon.publish-network: default");
        let (_, prod) = deploy(cluster, 0, "prod", &labels)?;
        let (project, _staging) = deploy(cluster, 1, "staging", &format!("pontoon.publish: '8103:{PORT}'"))?;
        project.run("run -d --name job site")?;
        let job = serve(cluster, 1, "job")?;

        a_backend_keeps_its_name_and_finds_its_starting_peers(cluster, &job)?;
        has_port(cluster, "site.prod_default", "8102", 1)?;
        has_port(cluster, "site.app", "8103", 2)?;
        wait_kernels(cluster)?;
        resolves(&prod, "site.app", &prod.addresses)?;
        leads_to(cluster, 8102, "prod")?;
        leads_to(cluster, 8103, "staging")?;

        the_cure_ends_the_warning_of_a_mixture(cluster)?;
        leads_to(cluster, 8103, "staging")
    })
}

/// Writes a project with its own network. Its only container has the project's name, and asks for port 8102.
fn with_port(cluster: &Cluster, host: usize, name: &str) -> Result<Project> {
    let labels = format!("{{pontoon.service: site, pontoon.publish: '8102:{PORT}'}}");
    let services =
        format!("  site: {{image: {IMAGE}, container_name: {name}, stop_signal: SIGKILL, labels: {labels}}}\n");
    Project::new(ComposeVersion::Newest, cluster.engine(host), name, &services)
}

fn is_refused(start: Result<()>, holder: &str) -> Result<()> {
    let error = format!("{:#}", start.err().context("the project has started")?);
    ensure!(error.contains("port 8102/tcp is already allocated") && error.contains(holder), "{error}");
    Ok(())
}

#[test]
fn a_start_fails_on_a_taken_port_and_the_port_stays_with_its_project() -> Result<()> {
    on_engines(&TWO, |cluster| {
        let names = ["blue", "green"];
        let projects = [with_port(cluster, 0, names[0])?, with_port(cluster, 1, names[1])?];
        let serves = |host: usize| {
            let _server = serve_on(cluster, host, &format!("{}_default", names[host]), names[host])?;
            leads_to(cluster, 8102, names[host])
        };

        let [first, second] = thread::scope(|scope| {
            let starts = projects.each_ref().map(|project| scope.spawn(|| project.run("up -d")));
            starts.map(|start| start.join().expect("a start does not panic"))
        });
        let (winner, won, lost) = if first.is_ok() { (0, first, second) } else { (1, second, first) };
        let loser = 1 - winner;
        won?;
        is_refused(lost, names[winner]).context("two starts at once")?;
        serves(winner)?;

        projects[winner].run("stop")?;
        is_refused(projects[loser].run("up -d --force-recreate"), "the stopped container")?;
        projects[winner].run("down")?;
        projects[winner].run("up -d")?;
        serves(winner).context("after down and up")?;

        projects[winner].run("down")?;
        projects[loser].run("up -d --force-recreate")?;
        serves(loser).context("after the fix in the error")
    })
}

/// The host of `client` reports this backend after its earlier containers.
fn a_backend_keeps_its_name_and_finds_its_starting_peers(cluster: &Cluster, client: &Member) -> Result<()> {
    run_on(cluster, 1, "app", "kafka", "-l pontoon.service=kafka --health-cmd false --health-interval 1h")?;
    let kafka = serve(cluster, 1, "kafka")?;

    resolves(client, "kafka", &super::declared(cluster, "kafka")?)?;
    resolves(&kafka, "kafka", &kafka.addresses)?;
    resolves(&kafka, "tasks.kafka", &kafka.addresses)
}

fn the_cure_ends_the_warning_of_a_mixture(cluster: &Cluster) -> Result<()> {
    let status = cluster.status(0)?;
    let warning = items(&status["warnings"]).filter_map(Value::as_str).find(|text| text.contains("site.app mixes"));
    let (problem, cure) = warning.and_then(|text| text.rsplit_once(" pontoon ")).with_context(|| status.to_string())?;
    ensure!(problem.contains(r#""prod", "staging""#), "{problem}");

    cluster.cli(0).run(cure)?;
    shows(cluster, 0, "status", |status| !mentions(&status["warnings"], &["mixes"]))?;
    wait_kernels(cluster)
}

//! Two Compose projects from one file, with a shared network.

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::{Cluster, ComposeVersion, IMAGE, Project};
use serde_json::Value;

use super::engines::{TWO, resolves, serve};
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

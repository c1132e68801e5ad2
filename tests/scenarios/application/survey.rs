//! The running containers of a site after a step.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use pontoon_tests::call::{get, log_in};
use pontoon_tests::lab::Netns;
use pontoon_tests::wait_for;
use serde_json::Value;

use super::files::WEB_PORT;
use super::plan::Service;
use super::podman::has_podman;
use super::site::Site;

/// Time limit for all programs to listen after a step.
const START: Duration = Duration::from_secs(30);

/// A container whose program listens.
#[derive(Debug)]
pub(super) struct Container {
    pub(super) name: String,
    pub(super) project: String,
    pub(super) service: Service,
    pub(super) host: usize,
    /// The answer with which a peer or PostgreSQL identifies itself.
    pub(super) instance: String,
    /// Time of the last start.
    pub(super) started: String,
    /// The engine's view of the address. It excuses nothing on Pontoon.
    pub(super) address: String,
    pub(super) netns: Netns,
}

/// Containers by name.
pub(super) type Survey = BTreeMap<String, Container>;

/// Waits until the programs of all services listen. The calls use loopback, and so need no network.
pub(super) fn survey(site: &Site) -> Result<Survey> {
    let mut survey = Survey::new();
    for file in &site.files {
        for service in file.services() {
            for replica in 1..=file.replicas(service) {
                let name = format!("{}-{}-{replica}", file.project, service.name());
                let look = || Container::inspect(site, &name, &file.project, service);
                let container = wait_for(&format!("{name} to listen"), START, look);
                survey.insert(
                    name.clone(),
                    container.with_context(|| log(site, &name, site.host_in(&file.project, service)))?,
                );
            }
        }
    }
    Ok(survey)
}

fn log(site: &Site, name: &str, host: usize) -> String {
    let output = site.cluster.client(host).docker_command(&["logs", "--tail", "3", name]).output();
    let errors = output.map(|output| output.stderr).unwrap_or_default();
    format!("the log ends with {:?}", String::from_utf8_lossy(&errors))
}

impl Container {
    fn inspect(site: &Site, name: &str, project: &str, service: Service) -> Result<Self> {
        let host = site.host_in(project, service);
        let inspected = site.cluster.client(host).get(&format!("/containers/{name}/json"))?;
        let state = &inspected["State"];
        ensure!(state["Status"] == "running", "{state}");

        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let netns = if has_podman(site.cluster) {
            // A booted host has its own process ids.
            site.cluster.podman(host).netns(name)?
        } else {
            Netns::of_process(state["Pid"].as_u64().context("no process")?.try_into()?)
        };
        Ok(Self {
            name: name.to_owned(),
            project: project.to_owned(),
            service,
            host,
            instance: netns.enter(|| identify(service))?,
            started: text(&state["StartedAt"]),
            address: text(&inspected["NetworkSettings"]["Networks"][format!("{project}_default")]["IPAddress"]),
            netns,
        })
    }

    pub(super) fn is_peer(&self) -> bool {
        Service::PEERS.contains(&self.service)
    }

    /// Sends a request to the container's peer.
    pub(super) fn ask(&self, path: &str) -> Result<String> {
        self.netns.enter(|| get(loopback(9000), path))
    }
}

/// Returns the instance of the program in the present network namespace.
fn identify(service: Service) -> Result<String> {
    match service {
        Service::Web => get(loopback(WEB_PORT), "/ready"),
        Service::App | Service::Worker => get(loopback(9000), "/instance"),
        // The refusal also proves that PostgreSQL looks at names.
        Service::Db => match log_in(loopback(5432)) {
            Ok(()) => bail!("PostgreSQL admits a client without a name on the network"),
            Err(error) if error.to_string().contains("no pg_hba.conf entry") => Ok(service.name().to_owned()),
            Err(error) => Err(error),
        },
    }
}

pub(super) fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

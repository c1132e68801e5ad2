//! Engines that run layouts, and the answers that their containers get.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use anyhow::{Context, Result};
use pontoon_tests::lab::dns::DnsClient;
use pontoon_tests::lab::{Docker, IMAGE};
use pontoon_tests::wait_for;
use serde_json::{Value, json};

use super::SPREAD;
use super::layout::{Action, Endpoint, NETWORKS, Network, Question, Step, Subject};

/// Number of digits in the short id of a container.
const SHORT_ID: usize = 12;

/// Sorted addresses of an answer, each as `ROLE on NETWORK`.
pub(super) type Answer = Vec<String>;

/// One engine with bridges only, or two engines with Pontoon.
pub(super) struct Site {
    engines: Vec<Docker>,
    /// Driver of the shared networks.
    driver: &'static str,
    created: BTreeSet<&'static Network>,
    /// Ids of the present layout's containers, by role.
    ids: BTreeMap<usize, String>,
}

impl Site {
    pub(super) fn with_bridges(engine: &Docker) -> Self {
        Self { engines: vec![engine.clone()], driver: "bridge", created: BTreeSet::new(), ids: BTreeMap::new() }
    }

    pub(super) fn with_pontoon(engines: [&Docker; 2]) -> Self {
        Self { engines: engines.map(Docker::clone).into(), driver: "pontoon", ..Self::with_bridges(engines[0]) }
    }

    fn engine(&self, host: usize) -> &Docker {
        &self.engines[host % self.engines.len()]
    }

    /// Creates a network unless the network exists, and waits until its engines have the network.
    fn ensure_network(&mut self, network: &'static Network) -> Result<()> {
        if self.created.contains(network) {
            return Ok(());
        }
        let number = NETWORKS.iter().position(|known| known == network).context("an unknown network")?;
        let mut subnets = vec![json!({ "Subnet": format!("10.1.{number}.0/24") })];
        subnets.extend(network.ipv6.then(|| json!({ "Subnet": format!("fd00:1:{number}::/64") })));
        let driver = if network.host.is_none() { self.driver } else { "bridge" };
        let request = json!({
            "Name": network.name, "Driver": driver, "Internal": network.internal, "EnableIPv6": network.ipv6,
            "IPAM": { "Driver": if driver == "bridge" { "default" } else { driver }, "Config": subnets },
        });
        self.engine(network.host.unwrap_or_default()).api("POST /networks/create", &request)?;
        self.created.insert(network);
        if network.host.is_none() {
            wait_for("the network on the other host", SPREAD, || {
                self.engine(1).get(&format!("/networks/{}", network.name))
            })?;
        }
        Ok(())
    }

    /// Carries out a step.
    pub(super) fn apply(&mut self, Step { host, container, action }: &Step) -> Result<()> {
        if let Action::Create { endpoint, .. } | Action::Connect(endpoint) = action {
            self.ensure_network(endpoint.network)?;
        }
        let settings = |endpoint: &Endpoint| json!({ "Aliases": endpoint.aliases, "Links": endpoint.links, "GwPriority": endpoint.priority });
        let (request, body) = match action {
            Action::Create { role, hostname, endpoint } => (
                format!("POST /containers/create?name={container}"),
                json!({
                    "Image": IMAGE, "Hostname": hostname, "Labels": { "role": format!("c{role}") },
                    "HostConfig": { "NetworkMode": endpoint.network.name, "LogConfig": { "Type": "none" } },
                    "NetworkingConfig": { "EndpointsConfig": { endpoint.network.name: settings(endpoint) } },
                }),
            ),
            Action::Connect(endpoint) => (
                format!("POST /networks/{}/connect", endpoint.network.name),
                json!({ "Container": container, "EndpointConfig": settings(endpoint) }),
            ),
            Action::Disconnect(network) => {
                (format!("POST /networks/{}/disconnect", network.name), json!({ "Container": container }))
            }
            Action::Rename(name) => (format!("POST /containers/{container}/rename?name={name}"), Value::Null),
            Action::Start => (format!("POST /containers/{container}/start"), Value::Null),
            Action::Stop => (format!("POST /containers/{container}/stop"), Value::Null),
            Action::Remove => (format!("DELETE /containers/{container}?force=true"), Value::Null),
        };
        let answer = self.engine(*host).api(&request, &body)?;
        if let Action::Create { role, .. } = action {
            self.ids.insert(*role, answer["Id"].as_str().context("the container has no id")?.to_owned());
        }
        Ok(())
    }

    /// Returns the addresses of the running containers, and a DNS client in each container.
    pub(super) fn survey(&self) -> Result<Survey> {
        let mut survey = Survey { ids: self.ids.clone(), owners: BTreeMap::new(), clients: BTreeMap::new() };
        for engine in &self.engines {
            for listed in engine.get("/containers/json")?.as_array().context("no list")? {
                let (&role, id) = self.ids.iter().find(|&(_, id)| listed["Id"] == *id).context("a stranger runs")?;
                // `docker stop` returns before the list has the new state. An inspection waits for that state.
                let container = engine.get(&format!("/containers/{id}/json"))?;
                if container["State"]["Running"] != true {
                    continue;
                }
                survey.clients.insert(role, DnsClient::in_container(engine, id)?);
                for (network, endpoint) in
                    container["NetworkSettings"]["Networks"].as_object().context("no networks")?
                {
                    let addresses =
                        ["IPAddress", "GlobalIPv6Address"].map(|field| endpoint[field].as_str()?.parse().ok());
                    for address in addresses.into_iter().flatten() {
                        survey.owners.insert(address, format!("c{role} on {network}"));
                    }
                }
            }
        }
        Ok(survey)
    }

    /// Removes all containers. The networks stay for the next layout.
    pub(super) fn clear(&mut self) -> Result<()> {
        self.ids.clear();
        for engine in &self.engines {
            for container in engine.get("/containers/json?all=true")?.as_array().context("no list")? {
                let id = container["Id"].as_str().context("the container has no id")?;
                engine.api(&format!("DELETE /containers/{id}?force=true"), &Value::Null)?;
            }
        }
        Ok(())
    }
}

/// Containers of a site at one moment.
pub(super) struct Survey {
    ids: BTreeMap<usize, String>,
    owners: BTreeMap<IpAddr, String>,
    clients: BTreeMap<usize, DnsClient>,
}

impl Survey {
    /// Sends a query from inside its container. An address of no running container stays an address in the answer.
    pub(super) fn ask(&self, Question { client, subject, suffix, record, .. }: &Question) -> Result<Answer> {
        let subject = match subject {
            Subject::Word(word) => word,
            Subject::Id(role) => &self.ids[role][..SHORT_ID],
        };
        let client = self.clients.get(client).with_context(|| format!("c{client} does not run"))?;
        let message = client.query(&format!("{subject}{suffix}"), *record)?;
        let addresses = message.answers.iter().filter_map(|record| record.data.ip_addr());
        let mut answer: Answer = addresses
            .map(|address| self.owners.get(&address).cloned().unwrap_or_else(|| address.to_string()))
            .collect();
        answer.sort();
        Ok(answer)
    }
}

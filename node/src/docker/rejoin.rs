//! Takes the containers of an old host into a recovered cluster. A running container keeps its addresses and the name of
//! its interface if the cluster can give them. Otherwise the engine connects the container again.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use pontoon_proto::ShellCommand;
use pontoon_rules::table::{Event, Start};
use pontoon_store::model::command::PlaceEndpoint;
use pontoon_store::model::id::NetworkId;
use pontoon_store::model::object::{Endpoint, EngineNetwork, Family, Network, Placement};
use pontoon_store::model::policy::PolicyMode;
use tokio::time::timeout;
use tracing::info;

use super::engine::{Engine, EngineError};
use super::listed::EndpointSettings;
use super::start::Starting;
use crate::daemon::Daemon;
use crate::error::DaemonError;
use crate::member::Member;

/// Maximum time until this node has its table, or the engine a new copy of a network.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A network of the old cluster, with containers in this host's engine.
pub(crate) struct OldNetwork {
    network: Network,
    copy: EngineNetwork,
    handles: BTreeSet<IpAddr>,
    running: Vec<Endpoint>,
}

impl OldNetwork {
    /// Returns the networks of the old member. The sync loop replaces the copies without containers.
    pub(crate) fn all(member: &Member) -> Vec<Self> {
        let table = member.table().unwrap_or_default();
        let state = member.state();
        let copies = state.engine_networks.values().filter(|copy| copy.node == member.node());

        let with_containers = |copy: &EngineNetwork| {
            let holding = table.holdings.get(&copy.network);
            let endpoints = state.reported_endpoints(copy.network, copy.node);
            Some(Self {
                network: state.networks.get(&copy.network)?.clone(),
                copy: copy.clone(),
                handles: holding.map(|holding| holding.stock.handles.clone()).unwrap_or_default(),
                running: endpoints.filter(|endpoint| endpoint.is_placed()).cloned().collect(),
            })
        };
        copies.filter(|copy| !copy.containers.is_empty()).filter_map(with_containers).collect()
    }

    /// Puts the containers on the new cluster's network of the same name. Returns the warnings.
    pub(crate) async fn restore(self, daemon: &Daemon, member: &Member) -> Vec<String> {
        let name = &self.network.name;
        let Some(new) = member.state().network_named(name).cloned() else {
            return vec![self.loss("the cluster has no such network")];
        };
        if new.policy() != self.network.policy() && self.network.policy() == PolicyMode::Enforce {
            return vec![self.loss("the cluster's network does not enforce its policy")];
        }
        if self.network.internal && !new.internal {
            return vec![self.loss("the cluster's network is not internal")];
        }
        let _ = timeout(TIMEOUT, member.changes().wait_for(|_| member.has_table())).await;

        let homeless = match self.adopt(member, &new).await {
            true => self.keep_addresses(Starting { daemon, member, network: new.id }).await,
            false => self.copy.containers.iter().map(|container| container.name.clone()).collect(),
        };
        let Some(docker) = daemon.config.docker.as_ref().filter(|_| !homeless.is_empty()) else { return Vec::new() };

        match Engine::connect(&docker.socket).await {
            Ok(engine) => self.reconnect(&engine, member, new.id, homeless).await,
            Err(error) => vec![self.loss(&error.to_string())],
        }
    }

    fn loss(&self, why: &str) -> String {
        format!(
            "containers have lost the network {}: {why}; remove them and create them again, for example with docker \
             compose down and docker compose up",
            self.network.name
        )
    }

    /// Makes the engine's network a copy of the new network. Returns false if the two differ.
    async fn adopt(&self, member: &Member, new: &Network) -> bool {
        let copy = EngineNetwork { network: new.id, node: member.node(), ..self.copy.clone() };
        let fits = new.subnets == self.network.subnets && new.internal == self.network.internal;

        fits && member.record_copy(copy, self.handles.clone()).await.is_ok()
    }

    /// Returns the names of the running containers that need other addresses.
    async fn keep_addresses(&self, starting: Starting<'_>) -> Vec<String> {
        let mut homeless = Vec::new();

        for old in &self.running {
            if let Err(error) = keep_endpoint(&starting, old).await {
                info!(container = old.name, %error, "a container cannot keep its address");
                homeless.push(old.name.clone());
            }
        }
        homeless
    }

    /// Takes containers off the network, and puts them on the cluster's network with their settings.
    async fn reconnect(
        &self,
        engine: &Engine,
        member: &Member,
        new: NetworkId,
        containers: Vec<String>,
    ) -> Vec<String> {
        let network = &self.network.name;
        let mut detached = Vec::new();
        for container in &containers {
            detached.push(detach(engine, container, network).await);
        }

        // The sync loop replaces a copy with other settings, now that no container uses it.
        let has_copy = || member.state().engine_networks.contains_key(&(new, member.node()));
        let _ = timeout(TIMEOUT, member.changes().wait_for(|_| has_copy())).await;

        let mut warnings = Vec::new();
        for (container, settings) in containers.iter().zip(detached) {
            match async { engine.attach(container, network, settings?).await }.await {
                Err(error) => warnings.push(self.loss(&error.to_string())),
                Ok(()) if self.running.iter().all(|old| old.name != *container) => {}
                Ok(()) => warnings.push(format!(
                    "container {container} has another address and interface on network {network}; if its program \
                     depends on the old ones, run {}",
                    ShellCommand::new("docker restart").arg(container)
                )),
            }
        }
        warnings
    }
}

/// Repeats the start of a running container in the table. The reconcile loop then creates the interface in its place.
async fn keep_endpoint(starting: &Starting<'_>, old: &Endpoint) -> Result<(), DaemonError> {
    let Some(Placement { sandbox, ifname }) = old.placement.clone() else { return Ok(()) };
    let engine_id = old.engine_id.clone().unwrap_or_default();

    for &address in &old.addresses {
        starting.address(Family::of(address), Some(address), Some(&old.name)).await?;
    }
    let start = Start { engine_id: engine_id.clone(), addresses: old.addresses.clone(), mac: Some(old.mac) };
    let new = starting.endpoint(start).await?;

    let placed = PlaceEndpoint {
        endpoint: new.id,
        epoch: new.epoch,
        name: old.name.clone(),
        container_id: old.container_id.clone().unwrap_or_default(),
        aliases: old.aliases.clone(),
        sandbox,
        ifname,
        ports: old.ports.clone(),
        service: old.service.clone(),
    };
    starting.member.record(starting.network, Event::Placed(engine_id, Box::new(placed))).await?;
    starting.member.reconciler.pass_for([new.id]).await?;
    Ok(())
}

/// Takes a container off a network, and returns its settings there.
async fn detach(engine: &Engine, container: &str, network: &str) -> Result<Option<EndpointSettings>, EngineError> {
    let inspection = engine.inspect(container).await?;
    engine.detach(container, network).await?;

    Ok(inspection.and_then(|mut found| found.network_settings.networks.remove(network)).flatten())
}

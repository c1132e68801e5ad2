//! Takes the containers of an old host into a recovered cluster. A running container keeps its addresses and the name
//! of its interface if the cluster can give them. Otherwise the engine connects the container again.

use std::time::Duration;

use pontoon_proto::ShellCommand;
use pontoon_rules::cluster::rejoin::successor;
use pontoon_rules::containers::seen::{SeenAttachment, SeenContainer};
use pontoon_rules::containers::table::Start;
use pontoon_rules::diagnosis::warnings::Warning;
use pontoon_store::model::command::PlaceEndpoint;
use pontoon_store::model::id::{NetworkId, NodeId};
use pontoon_store::model::object::{Endpoint, EngineNetwork, Placement};
use pontoon_store::model::state::State;
use pontoon_store::rt::timeout;

use super::engine::Engine;
use super::reconnection::{MoveError, OnFailure, REJOIN_FILE, Reconnection, loss};
use crate::daemon::Daemon;
use crate::error::DaemonError;
use crate::member::Member;
use crate::start::Starting;

/// Maximum time until this node has its table, or the engine a new copy of a network.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The move of the containers on one network.
struct NetworkMove<'a> {
    /// State of the cluster before the recovery.
    old: &'a State,
    /// The engine's network in the old state.
    copy: &'a EngineNetwork,
    /// Name of the network.
    name: &'a str,
    /// Starts on the network of the recovered cluster.
    new: Starting<'a>,
    /// True if the engine's network is a copy of the new network now.
    is_adopted: bool,
    warnings: Vec<String>,
}

/// Moves the containers of node `me` of the old state. Returns the warnings.
pub(crate) async fn restore(daemon: &Daemon, member: &Member, old: &State, me: NodeId) -> Vec<String> {
    // The sync loop replaces the copies without containers.
    let copies: Vec<_> =
        old.engine_networks.values().filter(|copy| copy.node == me && !copy.containers.is_empty()).collect();
    let Some(docker) = &daemon.config.docker else { return Vec::new() };
    if copies.is_empty() {
        return Vec::new();
    }

    let _ = timeout(TIMEOUT, member.changes().wait_for(|_| member.table().exists())).await;

    // All networks come first, because no container can start before.
    let mut warnings = Vec::new();
    let mut moves = Vec::new();
    for copy in copies {
        let Some(before) = old.networks.get(&copy.network) else { continue };
        let after = successor(before, &member.view()).cloned();
        let after = match after {
            Ok(after) => after,
            Err(why) => {
                warnings.push(loss(&before.name, why).text());
                continue;
            }
        };

        let fits = after.subnets == before.subnets && after.internal == before.internal;
        let is_adopted = fits && adopt(member, copy, after.id).await.is_ok();

        let new = Starting { daemon, member, network: after.id };
        moves.push(NetworkMove { old, copy, name: &before.name, new, is_adopted, warnings: Vec::new() });
    }

    for mut network_move in moves {
        let moved = match Engine::connect(&docker.socket).await {
            Ok(engine) => network_move.run(&engine).await,
            Err(error) => Err(error.into()),
        };
        if let Err(error) = moved {
            warnings.push(loss(network_move.name, &error.to_string()).text());
        }
        warnings.extend(network_move.warnings);
    }

    warnings
}

/// Records the engine's network as this node's copy of a network of the recovered cluster.
async fn adopt(member: &Member, copy: &EngineNetwork, network: NetworkId) -> Result<(), DaemonError> {
    member.table().record_copy(EngineNetwork { network, node: member.node(), ..copy.clone() }).await
}

impl NetworkMove<'_> {
    /// Keeps the endpoints of as many containers as possible, and connects the other containers again.
    async fn run(&mut self, engine: &Engine) -> Result<(), MoveError> {
        let mut to_reconnect = Vec::new();

        for container in engine.observe().await?.containers {
            let attachment = container.attachments.iter().find(|attachment| attachment.network == self.copy.id);
            let Some(attachment) = attachment else { continue };

            let was_placed = |old: &Endpoint| old.is_placed() && old.container_id.as_ref() == Some(&container.id);
            if container.stopped && self.old.endpoints_of_network(self.copy.network).any(was_placed) {
                let start = ShellCommand::new("docker start").arg(&container.name);
                self.warnings.push(format!("container {} has stopped meanwhile: run {start}", container.name));
            }

            if !self.is_adopted || !self.stays(&container, attachment).await {
                to_reconnect.push(container);
            }
        }

        self.reconnect(engine, &to_reconnect).await
    }

    /// Gives a running container its old addresses. Returns false if the container needs other addresses.
    async fn stays(&mut self, container: &SeenContainer, attachment: &SeenAttachment) -> bool {
        let member = self.new.member;
        if container.idle
            || member.view().endpoint_of_engine(member.node(), &attachment.endpoint).is_some_and(Endpoint::is_placed)
        {
            return true;
        }

        let old = self.old.endpoint_of_engine(self.copy.node, &attachment.endpoint);
        let Some(old) = old.filter(|old| old.is_placed()) else { return false };
        let Err(error) = keep_endpoint(&self.new, old).await else { return true };

        // After a failed reconnection, the engine would forget the container's settings on this network.
        if attachment.fixed {
            let restart = ShellCommand::new("docker restart").arg(&container.name);
            self.warnings.push(format!(
                "container {} lacks the network {}: {}; remove one of the two containers, and run {restart} if this one stays",
                container.name, self.name, error.message
            ));
        }
        attachment.fixed
    }

    /// Takes containers off the network, and puts them on the cluster's network with their settings.
    async fn reconnect(&mut self, engine: &Engine, containers: &[SeenContainer]) -> Result<(), MoveError> {
        let file = self.new.daemon.config.data_dir.join(format!("{REJOIN_FILE}{}.json", self.copy.network));
        let mut reconnection = Reconnection::open(engine, self.name, file);
        reconnection.detach(containers).await?;

        // The sync loop replaces a copy with other settings, now that no container uses it. The engine sends no event
        // when a stopped container leaves or joins a network.
        self.new.daemon.engine.unannounced.notify_one();
        let member = self.new.member;
        let has_copy = || member.view().engine_networks.contains_key(&(self.new.network, member.node()));
        let _ = timeout(TIMEOUT, member.changes().wait_for(|_| has_copy())).await;

        self.warnings.extend(reconnection.attach(OnFailure::GiveUp).await?.iter().map(Warning::text));
        self.new.daemon.engine.unannounced.notify_one();
        Ok(())
    }
}

/// Gives a running container the endpoint that it had in the old cluster.
async fn keep_endpoint(starting: &Starting<'_>, old: &Endpoint) -> Result<(), DaemonError> {
    let Some(Placement { sandbox, ifname }) = old.placement.clone() else { return Ok(()) };
    let engine_id = old.engine_id.clone().unwrap_or_default();
    let start = Start { engine_id, addresses: old.addresses.clone(), mac: Some(old.mac) };

    let placed = |new: &Endpoint| PlaceEndpoint {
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
    starting.repeat(&old.name, start, placed).await
}

//! Steps of the sync loop that create, name and remove networks.

use pontoon_rules::engine::{SeenEngine, gone, is_twin};
use pontoon_store::model::command::Command;
use pontoon_store::model::id::NetworkId;
use pontoon_store::model::object::{Labels, Network};
use pontoon_store::model::rejection::Reason;
use tracing::{info, warn};

use super::{EngineSync, SyncError, propose};
use crate::docker::engine::{Engine, request};
use crate::docker::network::{by_engine, report_made};
use crate::error::DaemonError;

/// Adds the driver's knowledge to the engine's list, which can be older.
///
/// A network whose removal the engine has announced is left out. A network with reported containers stays: the sync loop
/// must first report that the containers are gone.
pub(super) fn correct(sync: &EngineSync, seen: &mut SeenEngine) {
    let (state, me, changes) = (sync.member.store().state(), sync.member.node(), &sync.facts.networks);
    let known = |id: &str| state.engine_networks.values().find(|known| known.node == me && known.id == id);
    seen.networks
        .retain(|net| !changes.is_removed(&net.id) || known(&net.id).is_some_and(|on| !on.containers.is_empty()));
    for net in &mut seen.networks {
        let Some(network) = changes.adopted(&net.id) else { continue };
        (net.made_for, net.cluster) = (Some(network), Some(sync.member.cluster()));
        if known(&net.id).is_some_and(|known| known.network == network) {
            changes.end_adoption(&net.id);
        }
    }
}

/// Creates a network of the cluster in the engine, and reports the engine's id of the network.
pub(super) async fn create(sync: &EngineSync, engine: &Engine, network: &Network) -> Result<(), SyncError> {
    let _creating = sync.facts.networks.begin_creating(network.id);
    let request = request(&sync.member.store().state(), network);
    info!(network = network.name, "creating a network of the cluster in the engine");
    match report_made(&sync.member, network, engine.create(request).await?).await {
        // The cluster has removed the network meanwhile. The next round removes the network from the engine.
        Err(error) if error.is(Reason::NetworkNotFound) => Ok(()),
        reported => Ok(reported?),
    }
}

/// Removes a network that the cluster does not know from the engine.
pub(super) async fn remove(sync: &EngineSync, engine: &Engine, id: &str, name: &str) -> Result<(), SyncError> {
    // The local state may be outdated: the cluster may already know the network.
    sync.member.refresh().await?;
    if sync.member.store().state().network_of_engine(sync.member.node(), id).is_some() {
        return Ok(());
    }
    info!(name, "removing a network with our driver from the engine, because the cluster does not have the network");
    let adopted = sync.facts.networks.adopted(id);
    engine.remove(id, name).await?;
    let other = adopted.and_then(|network| Some(sync.member.store().state().networks.get(&network)?.name.clone()));
    if let Some(other) = other.filter(|other| other != name) {
        warn_removed(sync, name, &format!("network {other} has the same subnet; use another subnet"));
    }
    Ok(())
}

/// Reports the name of a network that the engine has created. If the cluster has an equal network with the name, the
/// engine's network becomes its copy. Otherwise a network with an unacceptable name is removed from the engine, and the
/// user is notified.
pub(super) async fn name(
    sync: &EngineSync,
    engine: &Engine,
    (network, id, name, labels): (NetworkId, &str, &str, &Labels),
    command: Command,
) -> Result<(), SyncError> {
    let error = match sync.member.propose(command, Some(&by_engine())).await {
        Err(error) if is_lost(&error) => error,
        result => return Ok(result.map(drop)?),
    };
    match twin(sync, network, name, labels) {
        Some((twin, false)) => {
            info!(name, "another host has created an equal network at the same time; the engine's network is its copy");
            sync.facts.networks.adopt(id, twin);
            propose(sync, gone(network, sync.member.node())).await?;
        }
        // Engines before version 25 can create two networks with one name.
        Some((_, true)) => {
            info!(name, "removing a network from the engine, because the engine already has a copy of the network");
            engine.remove(id, name).await?;
        }
        None => {
            warn!(name, error = %error.message, "removing a network from the engine, because the cluster cannot accept its name");
            engine.remove(id, name).await?;
            warn_removed(sync, name, &format!("{}; {}", error.message, error.hint));
        }
    }
    Ok(())
}

/// Returns the cluster's network with the name and the settings of a new network, and whether the engine has a copy.
fn twin(sync: &EngineSync, new: NetworkId, name: &str, labels: &Labels) -> Option<(NetworkId, bool)> {
    let state = sync.member.store().state();
    let (new, existing) = (state.networks.get(&new)?, state.network_named(name)?);
    let is_chosen = new.subnets.iter().all(|subnet| sync.facts.networks.is_chosen(subnet.cidr));
    // A late report of the containers can bring a removed copy back into the state.
    let copy = state.engine_networks.get(&(existing.id, sync.member.node()));
    let has_copy = copy.is_some_and(|copy| !sync.facts.networks.is_removed(&copy.id));
    (is_chosen && is_twin(new, labels, existing)).then_some((existing.id, has_copy))
}

/// Returns whether the cluster can never accept the network, for example because the name is taken.
fn is_lost(error: &DaemonError) -> bool {
    let lasting = [Reason::NetworkNameTaken, Reason::InvalidName, Reason::InvalidLabel, Reason::TooLarge];
    lasting.into_iter().any(|reason| error.is(reason))
}

/// Tells the user about a removed network that Docker had reported as created.
fn warn_removed(sync: &EngineSync, name: &str, why: &str) {
    let me = sync.member.node();
    let host = sync.member.store().state().nodes.get(&me).map_or_else(|| me.to_string(), |node| node.name.clone());
    sync.member.undone.add(format!("network {name:?}, created with Docker on {host}, was removed there: {why}"));
}

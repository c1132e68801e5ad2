//! Steps of the sync loop that create, name and remove networks.

use std::borrow::Cow;

use pontoon_rules::containers::seen::{SeenEngine, SeenNetwork};
use pontoon_rules::containers::table::Event;
use pontoon_rules::engine::{Removal, is_left_over, is_of_older_compose, is_unused};
use pontoon_store::model::admin::Origin;
use pontoon_store::model::command::Command;
use pontoon_store::model::id::NetworkId;
use pontoon_store::model::object::Network;
use pontoon_store::model::rejection::Reason;
use tracing::{info, warn};

use super::{SyncError, recreation};
use crate::docker::context::EngineSync;
use crate::docker::engine::{Engine, request};
use crate::docker::network::report_made;
use crate::error::DaemonError;
use crate::member::containers::removal;

/// Corrects the engine's list with the facts of the driver, which can be newer.
///
/// A network whose removal the engine has announced is left out. A network with reported containers stays: the sync
/// loop must first report that the containers are gone.
pub(super) fn corrected<'a>(sync: &EngineSync, seen: &'a SeenEngine) -> Cow<'a, SeenEngine> {
    let state = sync.member.view();
    let me = sync.member.node();
    let changes = &sync.facts.networks;
    let reported_copy = |id: &str| state.engine_networks.values().find(|copy| copy.node == me && copy.id == id);
    let has_containers = |id: &str| reported_copy(id).is_some_and(|copy| !copy.containers.is_empty());

    let mut networks = seen.networks.clone();
    networks.retain(|listed| !changes.is_removed(&listed.id) || has_containers(&listed.id));

    for listed in &mut networks {
        // A network with handles stands for the cluster's network with its name.
        if !changes.handles_of(&listed.id).is_empty()
            && let Some(namesake) = state.network_named(&listed.name)
        {
            changes.adopt(&listed.id, namesake.id);
        }

        // A user's network lacks the labels that mark a copy.
        let Some(network) = changes.adopted(&listed.id) else { continue };
        listed.made_for = Some(network);
        listed.cluster = Some(sync.member.cluster());

        if reported_copy(&listed.id).is_some_and(|copy| copy.network == network) {
            changes.end_adoption(&listed.id);
        }
    }

    // A copy costs time for each container.
    if networks == seen.networks { Cow::Borrowed(seen) } else { Cow::Owned(SeenEngine { networks, ..seen.clone() }) }
}

/// Creates a network of the cluster in the engine, and reports the engine's id of the network.
pub(super) async fn create(sync: &EngineSync, engine: &Engine, network: &Network) -> Result<(), SyncError> {
    let _creating = sync.facts.networks.begin_creating(network.clone());
    let request = request(&sync.member.view(), network);
    info!(network = network.name, "creating a network of the cluster in the engine");

    let id = match engine.create(request).await {
        // The driver refuses the copy of a network that the cluster has removed meanwhile.
        Err(_) if !sync.member.view().networks.contains_key(&network.id) => return Ok(()),
        created => created?,
    };
    sync.facts.networks.end_adoption(&id);

    let vacancy = sync.facts.networks.vacancies.lock().remove(&network.id);
    if vacancy.is_some_and(|vacancy| vacancy.removal == Removal::Named) && is_of_older_compose(network) {
        sync.member.warnings.add_past(format!(
            "Docker got the removed network {} back with its old settings, because the cluster still uses it; if you have \
             changed the network in the compose file, run docker compose down directly before docker compose up",
            network.name
        ));
    }

    match report_made(&sync.member, network, id).await {
        // The cluster has removed the network meanwhile. The next round removes the network from the engine.
        Err(error) if error.is(Reason::NetworkNotFound) => Ok(()),
        reported => Ok(reported?),
    }
}

/// Removes a network that the cluster does not know from the engine.
pub(super) async fn remove(sync: &EngineSync, engine: &Engine, id: &str, name: &str) -> Result<(), SyncError> {
    // The local state may be outdated: the cluster may already know the network.
    sync.facts.quorum.unless_lost(sync.member.refresh()).await?;
    if sync.member.view().network_of_engine(sync.member.node(), id).is_some() {
        return Ok(());
    }

    info!(name, "removing a network with our driver from the engine, because the cluster does not have the network");
    // Read these facts first: the driver forgets them when the engine announces the removal.
    let adopted = sync.facts.networks.adopted(id);
    let has_handles = !sync.facts.networks.handles_of(id).is_empty();
    engine.remove(id, name).await?;

    if has_handles && adopted.is_none() {
        warn_removed(sync, name, "the cluster could not record a new network at that time; create the network again");
    }

    let other_name = adopted.and_then(|network| Some(sync.member.view().networks.get(&network)?.name.clone()));
    if let Some(other) = other_name
        && other != name
    {
        warn_removed(sync, name, &format!("network {other} has the same subnet; use another subnet"));
    }
    Ok(())
}

/// Completes the removals that only this host's stopped containers have prevented.
pub(super) async fn remove_unwanted(sync: &EngineSync) -> Result<(), DaemonError> {
    let member = &sync.member;
    let table = member.table().current();

    for (&network, holding) in table.holdings.iter() {
        if !holding.stock.is_unwanted {
            continue;
        }

        let is_due = is_unused(&member.replica(), network);
        if is_due {
            sync.facts.quorum.unless_lost(member.refresh()).await?;
            let silent = removal::silent_holders(member, &sync.slot, network).await;

            match member.propose(removal::command(network, silent), Some(&Origin::engine())).await {
                Err(error) if error.is(Reason::NetworkInUse) => {}
                Err(error) if !error.is_not_found() => return Err(error),
                // The network is gone.
                _ => continue,
            }
        }

        // The network has got another use since the user's command.
        if is_due || !is_left_over(&member.view(), member.node(), network) {
            member.table().record(network, Event::Unwanted(false)).await?;
        }
    }
    Ok(())
}

/// Reports the name of a network that the engine has created. A network with an unacceptable name is removed from the
/// engine, and the user is notified.
pub(super) async fn name(
    sync: &EngineSync,
    engine: &Engine,
    provisional: NetworkId,
    new: &SeenNetwork,
    command: Command,
) -> Result<(), SyncError> {
    let why = if has_foreign_original(sync, new) {
        "another network had its subnet or its VNI; use other values".to_owned()
    } else {
        match sync.facts.quorum.unless_lost(sync.member.propose(command, Some(&Origin::engine()))).await {
            Err(error) if error.is(Reason::NetworkNameTaken) => {
                return recreation::join_namesake(sync, engine, provisional, new).await;
            }
            Err(error) if is_lost(&error) => format!("{}; {}", error.message, error.hint),
            Err(error) => return Err(error.into()),
            Ok(_) => {
                sync.facts.networks.end_adoption(&new.id);
                return Ok(());
            }
        }
    };

    warn!(name = new.name, why, "removing a network from the engine, because the cluster cannot accept the network");
    engine.remove(&new.id, &new.name).await?;
    warn_removed(sync, &new.name, &why);
    Ok(())
}

/// Returns whether a new network relies on a subnet or the VNI of a network with another name.
fn has_foreign_original(sync: &EngineSync, new: &SeenNetwork) -> bool {
    let original = sync.facts.networks.requests.lock().get(&new.id).and_then(|request| request.original);
    let namesake = sync.member.view().network_named(&new.name).map(|network| network.id);

    original.is_some() && original != namesake
}

/// Returns whether the cluster can never accept the network.
fn is_lost(error: &DaemonError) -> bool {
    [Reason::InvalidName, Reason::InvalidLabel, Reason::TooLarge].into_iter().any(|reason| error.is(reason))
}

/// Tells the user about a removed network that Docker had reported as created.
fn warn_removed(sync: &EngineSync, name: &str, why: &str) {
    let me = sync.member.node();
    let host = sync.member.view().nodes.get(&me).map_or_else(|| me.to_string(), |node| node.name.clone());
    sync.member.warnings.add_past(format!("network {name:?}, created with Docker on {host}, was removed there: {why}"));
}

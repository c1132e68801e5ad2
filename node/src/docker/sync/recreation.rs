//! Steps for a user's network whose name the cluster already has. [`Creation`] decides.
//!
//! A refused network stays in the engine, and starts no container. Its removal would free the name for a copy with the
//! old settings, and the user's containers would start there.

use std::time::Duration;

use pontoon_rules::containers::labels::values::ContainerLabels;
use pontoon_rules::containers::seen::{SeenEngine, SeenNetwork};
use pontoon_rules::engine::{Creation, EngineStep, Removal, absence, gone};
use pontoon_store::model::admin::Origin;
use pontoon_store::model::command::{Command, CreateNetwork, WantedSubnet};
use pontoon_store::model::id::NetworkId;
use pontoon_store::model::object::{EngineNetwork, Network, Subnet};
use pontoon_store::model::rejection::Reason;
use tracing::{info, warn};

use super::{SyncError, propose};
use crate::docker::context::EngineSync;
use crate::docker::engine::Engine;
use crate::error::DaemonError;
use crate::member::containers::removal;
use crate::member::endpoints::refused::RefusedNetwork;

/// Forgets the refusals and the vacancies of networks that are gone.
pub(super) fn forget_outdated(sync: &EngineSync, seen: &SeenEngine) {
    let state = sync.member.view();
    let mut refused = sync.member.local_endpoints.refused_networks.lock();

    // Compose removes a refused network for its next attempt, and then needs a free name again.
    for network in refused.values() {
        sync.facts.networks.vacate(network.existing, Removal::Named);
    }

    let is_listed = |id: &String| seen.networks.iter().any(|listed| listed.id == *id);
    refused.retain(|id, network| is_listed(id) && state.networks.contains_key(&network.existing));
    sync.facts.networks.vacancies.lock().retain(|network, _| state.networks.contains_key(network));
}

/// Returns how much longer the engine stays without a network that a user has removed.
pub(super) fn remaining_absence(sync: &EngineSync, network: &Network, seen: &SeenEngine) -> Option<Duration> {
    let vacancy = *sync.facts.networks.vacancies.lock().get(&network.id)?;
    absence(network, vacancy.removal, seen).checked_sub(vacancy.since.elapsed())
}

/// Returns whether a step would report a refused network to the cluster.
pub(super) fn is_refused(sync: &EngineSync, step: &EngineStep) -> bool {
    match step {
        EngineStep::Name { id, .. } | EngineStep::Report(EngineNetwork { id, .. }) => {
            sync.member.local_endpoints.refused_networks.lock().contains_key(id)
        }
        _ => false,
    }
}

/// Makes a new network of the engine the copy of the cluster's network with its name, or refuses the new network.
pub(super) async fn join_namesake(
    sync: &EngineSync,
    engine: &Engine,
    provisional: NetworkId,
    new: &SeenNetwork,
) -> Result<(), SyncError> {
    // The leader can know the namesake before this node does.
    sync.member.refresh().await?;
    let Some(existing) = sync.member.view().network_named(&new.name).cloned() else { return Ok(()) };
    let Some(request) = request_of(sync, new).or_else(|| assumed_request(sync, provisional)) else { return Ok(()) };

    if let Err(error) = amend(sync, &request, new, &existing).await {
        if error.is(Reason::NetworkInUse) && complete_removal(sync, existing.id).await {
            // The next round gives the free name to the new network.
            return Ok(());
        }
        return refuse(sync, new, RefusedNetwork { existing: existing.id, provisional: Some(provisional), error });
    }

    // Engines before version 25 can create two networks with one name.
    if sync.facts.networks.has_copy(&sync.member.view(), sync.member.node(), existing.id) {
        info!(name = new.name, "removing a network from the engine, because the engine already has a copy");
        return Ok(engine.remove(&new.id, &new.name).await?);
    }

    info!(name = new.name, "the cluster already has a network with this name; the engine's network is its copy");
    sync.facts.networks.adopt(&new.id, existing.id);
    Ok(propose(sync, gone(provisional, sync.member.node())).await?)
}

/// Reports a copy and its containers. Containers can start after the first report, so a user's settings come first.
pub(super) async fn report_copy(sync: &EngineSync, seen: &SeenEngine, copy: &EngineNetwork) -> Result<(), SyncError> {
    let existing = sync.member.view().networks.get(&copy.network).cloned();

    if let Some(existing) = existing
        && let Some(new) = seen.networks.iter().find(|listed| listed.id == copy.id)
        && let Some(request) = request_of(sync, new)
    {
        if let Err(error) = amend(sync, &request, new, &existing).await {
            return refuse(sync, new, RefusedNetwork { existing: existing.id, provisional: None, error });
        }
        sync.facts.networks.vacancies.lock().remove(&existing.id);
    }

    Ok(sync.member.table().record_copy(copy.clone(), sync.facts.networks.handles_of(&copy.id)).await?)
}

/// Gives the existing network the settings of the new network.
async fn amend(
    sync: &EngineSync,
    request: &CreateNetwork,
    new: &SeenNetwork,
    existing: &Network,
) -> Result<(), DaemonError> {
    let creation = Creation { request, labels: &new.labels, written: &new.written };
    let amendment = creation.amend(&sync.member.view(), existing)?;

    if let Some(change) = amendment.change {
        // Two versions of Compose write different labels. Such a difference must not keep a host from taking over.
        let has_effect = change.mtu.is_some()
            || change.encrypted.is_some()
            || change.discover.is_some()
            || ContainerLabels::concern_pontoon(&change.set_labels);

        let origin = Origin::engine();
        let configure = sync.member.propose(Command::ConfigureNetwork(change), Some(&origin));
        match sync.facts.quorum.unless_lost(configure).await {
            Err(error) if has_effect || !error.is_unwritten() => return Err(error),
            _ => {}
        }
    }

    for warning in amendment.warnings {
        sync.member.warnings.add_past(warning);
    }
    Ok(())
}

/// Records a refusal. Returns the error instead if a retry can succeed.
fn refuse(sync: &EngineSync, new: &SeenNetwork, mut refused: RefusedNetwork) -> Result<(), SyncError> {
    if refused.error.is_transient() || refused.error.is_unwritten() {
        return Err(refused.error.into());
    }

    refused.error.message = format!("Docker's new network {} starts no container: {}", new.name, refused.error.message);
    warn!("{}", refused.error.message);
    sync.member.local_endpoints.refused_networks.lock().insert(new.id.clone(), refused);
    Ok(())
}

/// Repeats a user's removal of a network, whose containers may have gone since. Returns whether the network is gone.
async fn complete_removal(sync: &EngineSync, network: NetworkId) -> bool {
    let vacancy = sync.facts.networks.vacancies.lock().get(&network).copied();
    let is_of_engine = sync.member.view().networks.get(&network).is_some_and(|found| found.engine.is_some());

    if !is_of_engine || vacancy.is_none_or(|vacancy| vacancy.removal != Removal::Named) {
        return false;
    }

    let silent = removal::silent_holders(&sync.member, &sync.slot, network).await;
    sync.member.propose(removal::command(network, silent), Some(&Origin::engine())).await.is_ok()
}

/// Returns the settings that the engine has requested for a new network.
fn request_of(sync: &EngineSync, new: &SeenNetwork) -> Option<CreateNetwork> {
    sync.facts.networks.requests.lock().get(&new.id).map(|request| request.settings.clone())
}

/// Replaces a request that a restart of pontoond has lost. The subnets count as the user's, so the network is refused.
fn assumed_request(sync: &EngineSync, provisional: NetworkId) -> Option<CreateNetwork> {
    let state = sync.member.view();
    let network = state.networks.get(&provisional)?;
    let wanted = |subnet: &Subnet| WantedSubnet { cidr: subnet.cidr, gateway: None, ip_range: None };
    let is_ipv6 = |subnet: &Subnet| subnet.cidr.addr().is_ipv6();

    Some(CreateNetwork {
        subnets: network.subnets.iter().map(wanted).collect(),
        internal: network.internal,
        multicast: network.multicast,
        discover: network.discover.clone(),
        ipv6: network.subnets.iter().any(is_ipv6),
        no_ipv4: network.subnets.iter().all(is_ipv6),
        ..CreateNetwork::default()
    })
}

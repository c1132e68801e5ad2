//! Steps for a user's network whose name the cluster already has. [`Creation`] decides.
//!
//! A refused network stays in the engine, and starts no container. Its removal would free the name for a copy with the
//! old settings, and the user's containers would start there.

use pontoon_rules::containers::labels::values::ContainerLabels;
use pontoon_rules::containers::projects::check_merge;
use pontoon_rules::containers::seen::{SeenEngine, SeenNetwork};
use pontoon_rules::diagnosis::warnings::Code;
use pontoon_rules::engine::networks::{NetworkEvent, NetworkRefusal, NetworkRequest, can_move};
use pontoon_rules::engine::{Creation, Removal, gone};
use pontoon_store::model::admin::Origin;
use pontoon_store::model::command::Command;
use pontoon_store::model::id::NetworkId;
use pontoon_store::model::object::{EngineNetwork, Network};
use pontoon_store::model::rejection::Reason;
#[cfg(feature = "sim")]
use pontoon_store::rt::sim::Flaw;
use tracing::{info, warn};

use super::{SyncError, propose};
use crate::docker::context::EngineSync;
use crate::docker::engine::Engine;
use crate::error::DaemonError;
use crate::member::containers::removal;
use crate::member::warnings::Cause;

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
    if removal::make_way(&sync.member, &sync.slot, |network| network.id == existing.id).await {
        // The next round gives the free name to the new network.
        return Ok(());
    }

    let assumed = || sync.member.view().networks.get(&provisional).map(NetworkRequest::assumed);
    let Some(request) = request_of(sync, new).or_else(assumed) else { return Ok(()) };

    if let Err(error) = amend(sync, &request, new, &existing).await {
        if error.is(Reason::NetworkInUse) && complete_removal(sync, existing.id).await {
            // The next round gives the free name to the new network.
            return Ok(());
        }
        return refuse(sync, new, existing.id, error).await;
    }

    // Engines before version 25 can create two networks with one name.
    if sync.member.table().networks(|rows, context| rows.has_copy(context, existing.id)) {
        info!(name = new.name, "removing a network from the engine, because the engine already has a copy");
        return Ok(engine.remove(&new.id, &new.name).await?);
    }

    info!(name = new.name, "the cluster already has a network with this name; the engine's network is its copy");
    sync.member.table().record_network(NetworkEvent::Matched(new.id.clone(), existing.id)).await;
    Ok(propose(sync, gone(provisional, sync.member.node())).await?)
}

/// Reports a copy and its containers. Containers can start after the first report, so a user's settings come first.
pub(super) async fn report_copy(sync: &EngineSync, seen: &SeenEngine, copy: &EngineNetwork) -> Result<(), SyncError> {
    let existing = sync.member.view().networks.get(&copy.network).cloned();

    // The row of an accepted network keeps its request until the next event.
    let present = sync.member.view().network_of_engine(copy.node, &copy.id).cloned();
    let is_accepted = present.as_ref().is_some_and(|present| present.id == copy.network);
    let draft = present.filter(|present| present.draft);
    #[cfg(feature = "sim")]
    let is_accepted = is_accepted || (draft.is_some() && Flaw::MoveLosesPolicy.is_planted());

    if let Some(existing) = existing.filter(|_| !is_accepted)
        && let Some(new) = seen.networks.iter().find(|listed| listed.id == copy.id)
        && let Some(request) = request_of(sync, new)
    {
        let merge = draft.as_ref().map(|draft| check_merge(&sync.member.view(), copy.node, draft.id, &existing));
        if let Some(Err(refusal)) = merge {
            return refuse(sync, new, existing.id, refusal.into()).await;
        }

        if let Err(error) = amend(sync, &request, new, &existing).await {
            return refuse(sync, new, existing.id, error).await;
        }

        // The next pass tries again.
        if draft.is_some_and(|draft| !can_move(&sync.member.view(), &draft, existing.id)) {
            return Ok(());
        }
    }

    Ok(sync.member.table().record_copy(copy.clone()).await?)
}

/// Gives the existing network the settings of the new network.
async fn amend(
    sync: &EngineSync,
    request: &NetworkRequest,
    new: &SeenNetwork,
    existing: &Network,
) -> Result<(), DaemonError> {
    let labels = &sync.member.table().network_rows().wanted_labels(new);
    let creation = Creation { request: &request.into(), labels, written: &new.written };
    let (change, notices) = creation.change_and_notices(&sync.member.view(), existing)?;
    removal::set_unwanted(&sync.member, existing.id, false).await?;

    if let Some(change) = change {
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

    for notice in notices {
        sync.member.warnings.add_while(Cause::Network(existing.id), Code::ChangeUndone.of_notice(notice));
    }
    Ok(())
}

/// Records a refusal. Returns the error instead if a retry can succeed.
async fn refuse(
    sync: &EngineSync,
    new: &SeenNetwork,
    existing: NetworkId,
    error: DaemonError,
) -> Result<(), SyncError> {
    if error.is_transient() || error.is_unwritten() {
        return Err(error.into());
    }

    let is_draft = sync.member.view().network_of_engine(sync.member.node(), &new.id).is_some_and(|own| own.draft);
    let describe = if is_draft { NetworkRefusal::of_draft } else { NetworkRefusal::new };
    let refusal = describe(&new.name, existing, &error.message, error.hint);
    warn!("{}", refusal.message);

    sync.member.table().record_network(NetworkEvent::Refused(new.id.clone(), refusal)).await;
    Ok(())
}

/// Repeats a user's removal of a network, whose containers may have gone since. Returns whether the network is gone.
async fn complete_removal(sync: &EngineSync, network: NetworkId) -> bool {
    let removal = sync.member.table().network_rows().removal_of(network);
    let is_of_engine = sync.member.view().networks.get(&network).is_some_and(|found| found.engine.is_some());

    if !is_of_engine || removal != Some(Removal::Named) {
        return false;
    }

    let silent = removal::silent_holders(&sync.member, &sync.slot, network).await;
    removal::remove_for_engine(&sync.member, network, &silent).await.is_ok()
}

/// Returns the settings that the engine has requested for a new network.
fn request_of(sync: &EngineSync, new: &SeenNetwork) -> Option<NetworkRequest> {
    let rows = sync.member.table().network_rows();
    Some(rows.new_network(&new.id)?.request()?.clone().keeping(rows.protection(&new.id)))
}

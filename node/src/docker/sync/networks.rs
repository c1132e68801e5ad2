//! Steps of the sync loop that create, name and remove networks.

use std::sync::atomic::Ordering;

use ipnet::IpNet;
use pontoon_proto::value::keyword;
use pontoon_rules::containers::seen::{SeenEngine, SeenNetwork};
use pontoon_rules::diagnosis::warnings::Code;
use pontoon_rules::engine::is_of_compose;
use pontoon_rules::engine::networks::{NetworkEvent, NetworkTable, NewNetwork, listed_subnets, repeated_creation};
use pontoon_store::model::admin::Origin;
use pontoon_store::model::command::{Command, CreateNetwork};
use pontoon_store::model::declaration::DraftNetwork;
use pontoon_store::model::id::NetworkId;
use pontoon_store::model::object::Network;
use pontoon_store::model::rejection::Reason;
#[cfg(feature = "sim")]
use pontoon_store::rt::sim::Flaw;
use tracing::{info, warn};

use super::{SyncError, recreation};
use crate::docker::context::EngineSync;
use crate::docker::engine::{Engine, request};
use crate::docker::network::{go_on_alone, report_made};
use crate::docker::options;
use crate::error::{DaemonError, ErrorKind};
use crate::member::containers::removal;
use crate::member::warnings::Cause;

/// Creates a network of the cluster in the engine, and reports the engine's id of the network.
pub(super) async fn create(sync: &EngineSync, engine: &Engine, network: &Network) -> Result<(), SyncError> {
    let table = sync.member.table();
    let request = request(&sync.member.view(), network);
    info!(network = network.name, "creating a network of the cluster in the engine");

    table.record_network(NetworkEvent::CopyRequested(Box::new(network.clone()))).await;
    let created = engine.create(request).await;
    let reported = match &created {
        Ok(id) => report_copy(sync, network, id.clone()).await,
        Err(_) => Ok(()),
    };
    table.record_network(NetworkEvent::CopyAnswered(created.as_ref().ok().cloned())).await;

    match created {
        // The driver refuses the copy of a network that the cluster has removed meanwhile.
        Err(error) if sync.member.view().networks.contains_key(&network.id) => Err(error.into()),
        _ => reported,
    }
}

/// Reports the copy that the engine has created for this daemon.
async fn report_copy(sync: &EngineSync, network: &Network, id: String) -> Result<(), SyncError> {
    let removal = sync.member.table().network_rows().removal_of(network.id);
    if removal.is_some() && !is_of_compose(network) {
        let latest = format!("network {} was removed from Docker, and created there again", network.name);
        sync.member.count_repair("docker-network", latest);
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
    // The row forgets this when the engine announces the removal.
    let is_local = sync.member.table().network_rows().new_network(id).is_some_and(NewNetwork::is_local);
    engine.remove(id, name).await?;

    if is_local {
        warn_removed(sync, name, "the cluster could not record a new network at that time", "create the network again");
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
    let (why, cure) = if has_foreign_original(sync, new) {
        ("another network had its subnet or its VNI".to_owned(), "use other values".to_owned())
    } else {
        match sync.facts.quorum.unless_lost(sync.member.propose(command, Some(&Origin::engine()))).await {
            Err(error) if error.is(Reason::NetworkNameTaken) => {
                return recreation::join_namesake(sync, engine, provisional, new).await;
            }
            Err(error) if is_lost(&error) => (error.message, error.hint),
            Err(error) if error.is_unwritten() => {
                go_on_alone(&sync.daemon, &sync.member, &new.id).await;
                return Err(error.into());
            }
            Err(error) => return Err(error.into()),
            Ok(_) => return Ok(()),
        }
    };

    discard(sync, engine, &new.id, &new.name, &why, &cure).await
}

/// Brings the rows of new networks up to date, before a plan.
pub(super) async fn update_rows(sync: &EngineSync, engine: &Engine, seen: &SeenEngine) {
    // A row must learn that the log has its network. After a later removal, the host would otherwise declare it again.
    let table = sync.member.table();
    if table.networks(NetworkTable::awaits_view) {
        table.record_network(NetworkEvent::Viewed).await;
    }

    // An old host that joins a recovered cluster finds its networks in its old state.
    if !table.exists() || sync.member.local_endpoints.is_rejoining.load(Ordering::Relaxed) {
        return;
    }

    for forgotten in table.networks(|rows, context| rows.forgotten(context, seen)) {
        // The plan reports a network that stays outside the cluster.
        let _ = repeat_creation(sync, engine, &forgotten).await;
    }
}

/// Records the creation of a network again, with the settings that the engine has kept.
async fn repeat_creation(sync: &EngineSync, engine: &Engine, listed: &SeenNetwork) -> Result<(), SyncError> {
    let member = &sync.member;
    let pools: Vec<IpNet> = listed_subnets(listed).collect();
    let given = listed.written.options.iter().map(|(name, value)| (keyword(name), value.as_str().into()));
    let given = options::settings(&given.collect())?;
    let was_encrypted = member.table().network_rows().protection(&listed.id).is_encrypted;
    let settings = CreateNetwork {
        encrypted: was_encrypted.then_some(true).or(given.encrypted),
        internal: engine.inspect_network(&listed.id).await?.internal,
        ipv6: pools.iter().any(|pool| pool.addr().is_ipv6()),
        no_ipv4: pools.iter().all(|pool| pool.addr().is_ipv6()),
        ..given
    };

    let creation = member.table().networks(|_, context| repeated_creation(context, listed, settings.clone()));

    // Without its old subnets, the network becomes a draft, or the copy of its namesake.
    let mut is_in_log = false;
    if let Some(creation) = creation.filter(|_| member.store().live_leader().is_some()) {
        removal::wait_for_releases(member).await;
        is_in_log = member.propose(Command::CreateNetwork(creation), None).await.is_ok();
    }

    let new = NewNetwork::requested((&settings).into(), !is_in_log);
    member.table().record_network(NetworkEvent::Created(listed.id.clone(), pools, new)).await;

    let evidence = format!(
        "the cluster lacked network {}, which has containers on this host, so the network is back with the settings of \
         its creation and with its protection",
        listed.name
    );
    let warning = Code::ChangeUndone.with(evidence, "repeat other changes, or run docker compose down here");
    member.warnings.add_while(Cause::EngineNetwork(listed.id.clone()), warning);
    Ok(())
}

/// Gives the table a network that the engine has created without a majority.
pub(super) async fn declare(sync: &EngineSync, engine: &Engine, draft: DraftNetwork) -> Result<(), SyncError> {
    #[cfg(feature = "sim")]
    let draft = if Flaw::ReserveShared.is_planted() { with_vni_of_oldest_host(sync, draft) } else { draft };

    let name = draft.request.name.clone();
    let id = draft.request.engine.as_ref().map(|network| network.id.clone()).unwrap_or_default();
    info!(name, "this host creates a network without a majority");

    match sync.member.table().declare_network(draft).await {
        Err(DaemonError { kind: ErrorKind::Refused(_), message, hint, .. }) => {
            discard(sync, engine, &id, &name, &message, &hint).await
        }
        declared => Ok(declared?),
    }
}

#[cfg(feature = "sim")]
fn with_vni_of_oldest_host(sync: &EngineSync, mut draft: DraftNetwork) -> DraftNetwork {
    let view = sync.member.view();
    draft.request.vni = view.nodes.keys().next().and_then(|oldest| view.reserve_vni(*oldest));
    draft
}

/// Removes a new network that the cluster can never accept from the engine.
async fn discard(
    sync: &EngineSync,
    engine: &Engine,
    id: &str,
    name: &str,
    why: &str,
    cure: &str,
) -> Result<(), SyncError> {
    warn!(name, why, cure, "removing a network from the engine, because the cluster cannot accept the network");
    engine.remove(id, name).await?;
    warn_removed(sync, name, why, cure);
    Ok(())
}

/// Returns whether a new network relies on a subnet or the VNI of a network that is gone.
fn has_foreign_original(sync: &EngineSync, new: &SeenNetwork) -> bool {
    let original = sync.member.table().network_rows().new_network(&new.id).and_then(NewNetwork::original);
    let namesake = sync.member.view().network_named(&new.name).map(|network| network.id);

    original.is_some() && original != namesake
}

/// Returns whether the cluster can never accept the network.
fn is_lost(error: &DaemonError) -> bool {
    [Reason::InvalidName, Reason::InvalidLabel, Reason::TooLarge].into_iter().any(|reason| error.is(reason))
}

/// Tells the user about a removed network that Docker had reported as created.
fn warn_removed(sync: &EngineSync, name: &str, why: &str, cure: &str) {
    let me = sync.member.node();
    let host = sync.member.view().nodes.get(&me).map_or_else(|| me.to_string(), |node| node.name.clone());

    let evidence = format!("network {name:?}, created with Docker on {host}, was removed there: {why}");
    sync.member.warnings.add_for_an_hour(Code::ChangeUndone.with(evidence, cure));
}

//! Completes the removals of networks that stopped containers, a late report or an outage have prevented.

use std::collections::BTreeSet;

use pontoon_rules::containers::seen::SeenEngine;
use pontoon_rules::engine::{Removal, is_idle, is_named_by_container, is_of_compose, is_unused, survives_prune};
use pontoon_store::model::id::{NetworkId, NodeId};
use pontoon_store::model::object::{Network, NodeState};
use pontoon_store::model::rejection::Reason;
use pontoon_store::rt::wall_clock;

use crate::docker::context::EngineSync;
use crate::error::DaemonError;
use crate::member::Member;
use crate::member::containers::removal;
use crate::member::read::ReadExtent;

/// The state of a user's wish to remove a network.
enum Progress {
    /// The network is gone, or has a use.
    Over,
    /// A change of the view or of the engine will tell when the removal is possible.
    Waiting,
    /// A host has not answered, although the leader hears it.
    Unanswered,
}

/// Removes the unwanted networks that nothing keeps any more. Returns whether a retry is due.
pub(super) async fn complete(sync: &EngineSync, seen: &SeenEngine) -> Result<bool, DaemonError> {
    let member = &sync.member;
    let table = member.table().current();
    let mut needs_retry = false;

    for (id, _) in table.holdings.iter().filter(|(_, holding)| holding.stock.is_unwanted) {
        let Some(network) = member.view().networks.get(id).cloned() else { continue };

        match advance(sync, &network, seen).await? {
            Progress::Over => removal::set_unwanted(member, *id, false).await?,
            Progress::Waiting => {}
            Progress::Unanswered => needs_retry = true,
        }
    }
    Ok(needs_retry)
}

/// Removes a network after its last container. A container that runs ends the wish.
async fn advance(sync: &EngineSync, network: &Network, seen: &SeenEngine) -> Result<Progress, DaemonError> {
    let member = &sync.member;
    let is_pruned = member.table().network_rows().removal_of(network.id) == Some(Removal::Pruned);

    // A container that has never run has no endpoint, and a new copy lists it only a moment later.
    let has_containers = is_named_by_container(network, seen) || !is_unused(&member.view(), network.id);
    if is_pruned && has_containers {
        return Ok(Progress::Over);
    }
    if member.store().live_leader().is_none() {
        return Ok(Progress::Waiting);
    }
    if !is_idle(&member.view(), network.id) {
        return Ok(confirm_use(sync, network.id).await);
    }

    // A silent host may have taken the project over, and both hosts must then share the network.
    let needs_all_hosts = is_pruned || is_of_compose(network);
    let absent = absent_nodes(member);
    let lacks_holder = member.replica().block_holders(network.id).any(|node| absent.contains(&node));
    if has_containers || !is_unused(&member.replica(), network.id) || (needs_all_hosts && lacks_holder) {
        return Ok(Progress::Waiting);
    }

    if sync.facts.quorum.unless_lost(member.refresh()).await.is_err() {
        return Ok(Progress::Unanswered);
    }
    let silent = removal::silent_holders(member, &sync.slot, network.id).await;
    if needs_all_hosts && !silent.is_empty() {
        return Ok(Progress::Unanswered);
    }

    if is_pruned {
        // An observer lacks the leases of a network without its own containers.
        let basis = member.read(None, ReadExtent::Network(&network.name)).await;
        if survives_prune(&basis.state(member), member.node(), network, wall_clock()) {
            return Ok(Progress::Over);
        }
    }

    // The user may have started a container, or created the network again, during the inquiries.
    if !removal::is_unwanted(member, network.id) {
        return Ok(Progress::Over);
    }
    propose(member, network.id, &silent).await
}

/// Asks the hosts whether the containers run that the view has as running.
async fn confirm_use(sync: &EngineSync, network: NetworkId) -> Progress {
    let member = &sync.member;
    let absent = absent_nodes(member);
    if removal::is_in_use(member, &sync.slot, network, &absent).await {
        return Progress::Over;
    }

    let view = member.view();
    let mut running = view.containers_of_network(network).filter(|endpoint| endpoint.is_up());
    if running.all(|endpoint| absent.contains(&endpoint.node)) { Progress::Waiting } else { Progress::Unanswered }
}

fn absent_nodes(member: &Member) -> BTreeSet<NodeId> {
    member.replica().nodes.values().filter(|node| node.state != NodeState::Ready).map(|node| node.id).collect()
}

async fn propose(member: &Member, network: NetworkId, silent: &BTreeSet<NodeId>) -> Result<Progress, DaemonError> {
    match removal::remove_for_engine(member, network, silent).await {
        // Without a container, the obstacle is the result of a user's command, such as a rule.
        Err(error) if error.is(Reason::NetworkInUse) => {
            Ok(if is_unused(&member.replica(), network) { Progress::Over } else { Progress::Waiting })
        }
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(Progress::Over),
    }
}

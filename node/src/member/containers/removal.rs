//! The removal of a network. The log must know the containers that the nodes have started there.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use pontoon_proto::v1;
use pontoon_rules::containers::table::Event;
use pontoon_rules::engine::removal_command;
use pontoon_store::StoreSlot;
use pontoon_store::model::admin::Origin;
use pontoon_store::model::command::Outcome;
use pontoon_store::model::id::{NetworkId, NodeId};
use pontoon_store::model::object::{EndpointState, Network, NodeState};
use pontoon_store::rt::{Instant, timeout};

use super::sharing::unreported;
use crate::error::{DaemonError, ErrorKind};
use crate::member::{Member, WRITE_DEADLINE};

/// Maximum time for a node to finish its report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Removes a network. A host can start a container until it learns of the removal, so the subnets and the VNI wait for
/// each host with a block. Returns when the hosts outside `silent` have released them.
pub(crate) async fn remove(
    member: &Member,
    end: Instant,
    network: NetworkId,
    silent: &BTreeSet<NodeId>,
    origin: Option<&Origin>,
) -> Result<Outcome, DaemonError> {
    let command = removal_command(&member.replica(), network);
    let outcome = member.propose_until(end, command, origin).await?;

    let is_released = || member.replica().blocks_of(network).all(|block| silent.contains(&block.node));
    let _ = timeout(REPORT_TIMEOUT, member.changes().wait_for(|_| is_released())).await;
    Ok(outcome)
}

/// Removes a network for this host's engine, like [`remove`].
pub(crate) async fn remove_for_engine(
    member: &Member,
    network: NetworkId,
    silent: &BTreeSet<NodeId>,
) -> Result<(), DaemonError> {
    remove(member, Instant::now() + WRITE_DEADLINE, network, silent, Some(&Origin::engine())).await.map(drop)
}

/// Returns whether this host's user has removed a network, and the log has yet to follow.
pub(crate) fn is_unwanted(member: &Member, network: NetworkId) -> bool {
    member.table().current().holdings.get(&network).is_some_and(|holding| holding.stock.is_unwanted)
}

/// Records or forgets the wish to remove a network. A node without a table keeps no wish.
pub(crate) async fn set_unwanted(member: &Member, network: NetworkId, value: bool) -> Result<(), DaemonError> {
    if is_unwanted(member, network) == value {
        return Ok(());
    }

    match member.table().record(network, Event::Unwanted(value)).await {
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(()),
    }
}

/// Completes the removal of the unwanted networks that are in the way of a new one, if only this host's stopped containers
/// keep them. These containers lose their addresses. Returns whether a network has gone.
pub(crate) async fn make_way(member: &Member, slot: &StoreSlot, is_in_the_way: impl Fn(&Network) -> bool) -> bool {
    let table = member.table();
    let yielding: Vec<NetworkId> = table.networks(|rows, context| {
        let in_the_way = context.view.networks.values().filter(|network| is_in_the_way(network));
        in_the_way.filter(|network| rows.gives_way(context, network)).map(|network| network.id).collect()
    });

    let mut has_removed = false;
    for network in yielding.into_iter().filter(|network| is_unwanted(member, *network)) {
        has_removed |= remove_with_stopped(member, slot, network).await.is_ok();
    }
    has_removed
}

async fn remove_with_stopped(member: &Member, slot: &StoreSlot, network: NetworkId) -> Result<(), DaemonError> {
    // Without a majority the network stays, and its containers need their addresses.
    member.refresh().await?;

    let stopped: Vec<_> = {
        let view = member.view();
        let own = view.reported_endpoints(network, member.node());
        own.filter(|endpoint| endpoint.is_of_docker() && !endpoint.is_up()).map(|endpoint| endpoint.id).collect()
    };
    for endpoint in stopped {
        member.table().record(network, Event::Removed(endpoint)).await?;
    }

    finish_report(member, network).await?;
    let silent = silent_holders(member, slot, network).await;
    match remove_for_engine(member, network, &silent).await {
        // The sync loop was faster.
        Err(error) if error.is_not_found() => Ok(()),
        removed => removed,
    }
}

/// Asks the nodes outside `silent` for their containers on a network. Returns whether one of them runs. The log alone is
/// no proof: a host that has been away reports the end of its containers late.
pub(crate) async fn is_in_use(
    member: &Member,
    slot: &StoreSlot,
    network: NetworkId,
    silent: &BTreeSet<NodeId>,
) -> bool {
    let mut active = BTreeMap::<NodeId, Vec<u64>>::new();
    for endpoint in member.view().containers_of_network(network) {
        if endpoint.state == EndpointState::Active && !silent.contains(&endpoint.node) {
            active.entry(endpoint.node).or_default().push(endpoint.id.0);
        }
    }

    let answers: Vec<_> = active.into_iter().map(|(node, running)| runs_any(member, slot, node, running)).collect();
    join_all(answers).await.contains(&true)
}

/// Returns whether a node confirms the container of one of these endpoints.
async fn runs_any(member: &Member, slot: &StoreSlot, node: NodeId, running: Vec<u64>) -> bool {
    if let Some(is_heard) = is_heard_instead(member, node) {
        return is_heard;
    }

    let asked = running.len();
    let request = v1::InquireRequest { running, ..v1::InquireRequest::default() };
    !member.paths().dead_hosts().contains(&node)
        && slot.inquire(node, request, REPORT_TIMEOUT).await.is_ok_and(|answer| answer.not_running.len() < asked)
}

/// Returns whether the leader hears a node that no inquiry reaches. The node's reports then arrive. `None`: ask the node.
fn is_heard_instead(member: &Member, node: NodeId) -> Option<bool> {
    let state = member.replica();
    let known = state.nodes.get(&node).filter(|known| state.is_beyond_inquiries(known))?;
    Some(known.state == NodeState::Ready)
}

/// Waits for the subnets that another host's removal is about to free. A project then gets its old subnet again.
pub(crate) async fn wait_for_releases(member: &Member) {
    let is_due = || {
        let replica = member.replica();
        let waiting = replica.blocks.values().filter(|block| block.removed.is_some());
        let mut holders = waiting.filter_map(|block| replica.nodes.get(&block.node));

        // Just after an outage, this node still counts as down.
        holders.any(|node| node.state == NodeState::Ready || node.id == member.node())
    };

    if member.store().live_leader().is_some() {
        let _ = timeout(REPORT_TIMEOUT, member.changes().wait_for(|_| !is_due())).await;
    }
}

/// Asks the nodes with a block to finish their reports on a network. Returns the nodes that have not confirmed.
pub(crate) async fn silent_holders(member: &Member, slot: &StoreSlot, network: NetworkId) -> BTreeSet<NodeId> {
    let holders: Vec<NodeId> = member.replica().block_holders(network).collect();
    let confirmations: Vec<_> = holders.iter().map(|node| confirms(member, slot, network, *node)).collect();

    let answers = holders.iter().zip(join_all(confirmations).await);
    answers.filter(|(_, has_confirmed)| !has_confirmed).map(|(node, _)| *node).collect()
}

/// Returns whether the log has all containers of a node on a network.
async fn confirms(member: &Member, slot: &StoreSlot, network: NetworkId, node: NodeId) -> bool {
    if let Some(is_heard) = is_heard_instead(member, node) {
        return is_heard;
    }

    let request = v1::InquireRequest { report_of: network.0, ..v1::InquireRequest::default() };
    !member.paths().dead_hosts().contains(&node) && slot.inquire(node, request, REPORT_TIMEOUT).await.is_ok()
}

/// Waits until the log has this node's containers on a network.
pub(crate) async fn finish_report(member: &Member, network: NetworkId) -> Result<(), DaemonError> {
    let mut changes = member.changes();
    let reported = changes.wait_for(|_| !unreported(member).contains_key(&network));

    if timeout(REPORT_TIMEOUT, reported).await.is_ok() {
        return Ok(());
    }
    Err(DaemonError::new(ErrorKind::NoQuorum, "the cluster lacks this node's latest containers", "see pontoon status"))
}

//! Converts nodes to API messages, with their roles in the cluster.

use pontoon_proto::v1;
use pontoon_rules::verdict::Reach;
use pontoon_store::model::id::RaftId;
use pontoon_store::model::object::Node;
use pontoon_store::model::time::millis;
use pontoon_store::{RollbackStatus, StoreStatus};

use super::micros;
use crate::member::Member;

/// Converts nodes to API messages, with their roles and their answers to this node.
pub(super) fn describe<'a>(
    own: &Member,
    reach: &Reach<'_>,
    status: &StoreStatus,
    nodes: impl IntoIterator<Item = &'a Node>,
) -> Vec<v1::Member> {
    let (plain, tunnels) = (&own.monitors.probes.results, &own.monitors.tunnels.results);
    let (round_trips, unreached) = (plain.round_trips(), &plain.unreached() | &tunnels.unreached());
    let convert = |node: &Node| {
        let (mut member, outage) = (member(node, status), reach.outages.get(&node.id).copied());
        let runs = !reach.is_down(node) && outage.is_none();
        if let Some(shown) = member.node.as_mut().filter(|_| reach.is_down(node)) {
            shown.set_state(v1::NodeState::Down);
        }
        member.set_outage(outage.map_or(v1::Outage::Unspecified, Into::into));
        member.unreached = runs && unreached.contains(&node.id);
        member.round_trip_us = round_trips.get(&node.id).filter(|_| runs).copied().map(micros);
        member
    };
    nodes.into_iter().map(convert).collect()
}

/// Converts a node to an API message, and adds its role in the Raft membership.
fn member(node: &Node, status: &StoreStatus) -> v1::Member {
    let peer = status.members.get(&node.raft_id);
    let observer = status.observers.get(&node.raft_id);
    v1::Member {
        node: Some(node.into()),
        voter: status.voters.contains(&node.raft_id),
        leader: status.leader == Some(node.raft_id),
        matched_index: peer.and_then(|p| p.matched_index).or(observer.map(|(_, index)| *index)).unwrap_or_default().0,
        heard_ms: peer.and_then(|peer| peer.heard).or(observer.map(|(age, _)| *age)).map(millis),
        observer: peer.is_none(),
        missing: missing(node.raft_id, status),
        standing: standing(node, status).into(),
        ..v1::Member::default()
    }
}

fn standing(node: &Node, status: &StoreStatus) -> v1::Standing {
    match &status.standing {
        _ if status.rewound.contains(&node.raft_id) => v1::Standing::Older,
        _ if node.raft_id != status.raft_id => v1::Standing::Unspecified,
        RollbackStatus::Sound | RollbackStatus::Alone { .. } => v1::Standing::Unspecified,
        RollbackStatus::Waiting { .. } | RollbackStatus::CatchingUp { .. } => v1::Standing::Waiting,
        RollbackStatus::Rewound { .. } => v1::Standing::Older,
    }
}

/// Returns the number of log entries that a node lacks, if the node's replica does not advance. Otherwise returns 0.
fn missing(node: RaftId, status: &StoreStatus) -> u64 {
    let own = status.standstill.filter(|_| node == status.raft_id).map(|standstill| standstill.missing());
    own.or(status.standing_still.get(&node).copied()).unwrap_or_default()
}

//! Order in which an observer tries the members.

use std::hash::{DefaultHasher, Hash, Hasher};

use crate::model::object::{Node, NodeState};
use crate::raft::types::RaftPeer;
use crate::store::LocalNode;

/// Maximum number of nodes outside the known membership that the observer tries.
const MAX_OTHERS: usize = 7;

/// Node that an observer may call.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Candidate {
    /// Raft id of the node.
    pub(crate) id: u64,
    /// Address and key of the node.
    pub(crate) peer: RaftPeer,
}

/// Returns the members in the order in which this observer tries them. The order differs between observers, but the
/// leader is always last. Some other nodes follow, because the known membership may be outdated.
pub(crate) fn candidates(local: &LocalNode) -> Vec<Candidate> {
    let leader = local.leader();
    let membership = local.membership();
    let me = local.id().0;
    let rank = |id: u64| (leader == Some(id), scattered(me, id));

    // Exclude this node, also under an earlier Raft id.
    let own_key = local.key().public();
    let nodes = membership.nodes().filter(|(id, peer)| **id != me && peer.key != own_key);
    let mut members: Vec<Candidate> = nodes.map(|(id, peer)| Candidate { id: *id, peer: peer.clone() }).collect();
    members.sort_by_key(|member| rank(member.id));

    // All known members may have got new Raft ids while this node was away.
    let is_known = |node: &Node| node.public_key == own_key || members.iter().any(|member| member.id == node.raft_id.0);
    let state = local.state();
    let others = state.nodes.values().filter(|node| !is_known(node) && node.state != NodeState::Down);
    let mut others: Vec<&Node> = others.collect();
    others.sort_by_cached_key(|node| rank(node.raft_id.0));

    for node in others.into_iter().take(MAX_OTHERS) {
        members.push(Candidate { id: node.raft_id.0, peer: RaftPeer::of_node(node) });
    }
    members
}

/// Returns a pseudo-random number that differs between nodes.
pub(super) fn scattered(me: u64, input: u64) -> u64 {
    let mut hasher = DefaultHasher::new();
    (me, input).hash(&mut hasher);
    hasher.finish()
}

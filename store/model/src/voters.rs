//! Selection of the Raft voters. The leader calls [`next_step`] until no step is left.
//!
//! The zone of a node (label [`ZONE`]) matters only when a new voter is needed. An unreachable voter keeps its vote
//! until the configured time has passed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::id::RaftId;
use super::object::{Node, NodeState, Voting};

/// Maximum number of nodes in a cluster.
pub const MAX_NODES: usize = 1_000;
/// Maximum number of nodes in the Raft membership: the voters, and two learners that can replace voters at once.
pub const MAX_MEMBERS: usize = 7;
/// Maximum number of voters.
pub const MAX_VOTERS: usize = 5;
/// Label for the failure domain of a node.
pub const ZONE: &str = "zone";

/// Returns the maximum number of nodes at a feature level. Depends only on the feature level, so that every version
/// applies an entry in the same way.
pub fn most_nodes(feature_level: u32) -> usize {
    match feature_level {
        0..=2 => 5,
        3 => 7,
        _ => MAX_NODES,
    }
}

/// Properties of a node that matter for the selection of voters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Traits {
    /// Voting preference.
    pub voting: Voting,
    /// True if the node only votes.
    pub voter_only: bool,
    /// Value of the label [`ZONE`].
    pub zone: Option<String>,
    /// True if the leader has lost contact with the node.
    pub down: bool,
}

impl Traits {
    /// Returns the traits of a node.
    pub fn of(node: &Node) -> Self {
        Self {
            voting: node.voting,
            voter_only: node.voter_only,
            zone: node.labels.get(ZONE).cloned(),
            down: node.state == NodeState::Down,
        }
    }

    /// Returns the rank as a voter. Higher ranks are preferred.
    fn rank(&self) -> u8 {
        match (self.voting, self.voter_only) {
            (Voting::Demoted, _) => 0,
            (Voting::Auto, false) => 1,
            (Voting::Auto, true) => 2,
            (Voting::Promoted, _) => 3,
        }
    }
}

/// The leader's view of the membership.
#[derive(Debug, Clone)]
pub struct Members {
    /// The nodes of the cluster.
    pub nodes: BTreeMap<RaftId, Traits>,
    /// Current voters.
    pub voters: BTreeSet<RaftId>,
    /// Learners: nodes that replicate the log without voting.
    pub learners: BTreeSet<RaftId>,
    /// Nodes that respond. A learner must also be near the end of the log.
    pub alive: BTreeSet<RaftId>,
    /// Voters that have been unreachable for too long and are to be replaced.
    pub gone: BTreeSet<RaftId>,
    /// Raft id of the leader.
    pub leader: RaftId,
    /// Maximum number of voters. `None`: depends on the number of nodes.
    pub limit: Option<u8>,
    /// True if nodes may be outside the Raft membership.
    pub observers: bool,
}

/// A change of the Raft membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembershipStep {
    /// Adds a node as a learner.
    AddLearner(RaftId),
    /// Transfers the leadership, because the current leader is to lose its vote, or its place as a learner.
    HandOver {
        /// Possible new leaders: voters that respond.
        successors: BTreeSet<RaftId>,
    },
    /// Sets the voters. Every new voter is already a voter or a learner. A voter that is left out becomes a learner.
    Promote {
        /// New voters.
        voters: BTreeSet<RaftId>,
    },
    /// Makes a learner an observer.
    Retire(RaftId),
    /// Removes a learner whose Raft id belongs to no node of the cluster.
    Remove(RaftId),
}

/// Returns the number of voters: 1 for 1 or 2 nodes, 3 for 3 or 4 nodes, 5 for more nodes, but at most `limit`.
pub fn seats(limit: Option<u8>, nodes: usize) -> usize {
    let by_number = match nodes {
        0 => 0,
        1 | 2 => 1,
        3 | 4 => 3,
        _ => MAX_VOTERS,
    };
    by_number.min(limit.map_or(MAX_VOTERS, usize::from))
}

/// Returns the size of a majority.
pub fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// Returns the number of further voters that may fail while the remaining voters still have a majority.
pub fn tolerated_losses(voters: usize, down: usize) -> usize {
    voters.saturating_sub(down).saturating_sub(quorum(voters))
}

/// Returns the next step towards the desired membership, or `None` if the membership is as desired.
///
/// An unreachable node never becomes a voter. An unreachable voter keeps its vote for a while, because a restart must
/// not change the membership. The voters in [`Members::gone`] are replaced if possible. The target number of voters is
/// odd: 4 voters tolerate the loss of 1 voter, as 3 voters do. The number of voters shrinks only if the cluster has
/// fewer nodes or a lower limit.
pub fn next_step(members: &Members) -> Option<MembershipStep> {
    let Members { nodes, voters, learners, alive, leader, .. } = members;
    let standby = standby(members);

    // A leader without a vote still leads, and must not take itself out of the membership.
    if !voters.contains(leader) && !standby.contains(leader) {
        return Some(MembershipStep::HandOver { successors: voters & alive });
    }

    if let Some(stranger) = learners.iter().find(|id| !nodes.contains_key(id) && !voters.contains(id)) {
        return Some(MembershipStep::Remove(*stranger));
    }
    if let Some(surplus) = learners.iter().find(|id| !standby.contains(id) && !voters.contains(id)) {
        return Some(MembershipStep::Retire(*surplus));
    }
    let outside = || standby.iter().filter(|id| !learners.contains(id));
    if let Some(new) = outside().find(|id| alive.contains(id)).or_else(|| outside().next()) {
        return Some(MembershipStep::AddLearner(*new));
    }
    let wanted = wanted_voters(members);
    if wanted.is_empty() || wanted == *voters {
        return None;
    }
    let successors: BTreeSet<RaftId> =
        wanted.iter().filter(|id| voters.contains(id) && alive.contains(id)).copied().collect();
    if !wanted.contains(leader) && !successors.is_empty() {
        return Some(MembershipStep::HandOver { successors });
    }
    Some(MembershipStep::Promote { voters: wanted })
}

/// Returns the nodes that should be learners. A learner can replace a voter at once. In a cluster without observers,
/// every node that is not a voter is a learner. Otherwise, voters and learners together are at most [`MAX_MEMBERS`]
/// nodes. Reachable nodes and current learners are preferred.
fn standby(members: &Members) -> BTreeSet<RaftId> {
    let Members { nodes, voters, learners, observers, .. } = members;
    let others: Vec<RaftId> = nodes.keys().filter(|id| !voters.contains(id)).copied().collect();
    if !observers {
        return others.into_iter().collect();
    }
    let able: Vec<RaftId> = others.into_iter().filter(|id| rank(members, *id) > 0).collect();
    let is = |id: RaftId, trait_of: fn(&Traits) -> bool| nodes.get(&id).is_some_and(trait_of);
    let worse = |id: RaftId| {
        let promoted = is(id, |traits| traits.voting == Voting::Promoted);
        (is(id, |traits| traits.down), !promoted, !learners.contains(&id), Reverse(rank(members, id)))
    };
    let chosen = spread(members, voters.clone(), &able, MAX_MEMBERS.max(voters.len()), worse);
    chosen.difference(voters).copied().collect()
}

/// Returns the node that would replace a voter if the voter stays unreachable, or `None` if no node can.
pub fn successor(members: &Members, voter: RaftId) -> Option<RaftId> {
    let gone = Members { gone: BTreeSet::from([voter]), ..members.clone() };
    wanted_voters(&gone).difference(&members.voters).next().copied()
}

/// Returns the nodes that may take over the only vote, best first: the reachable learners that are not demoted.
pub fn stand_ins(members: &Members) -> Vec<RaftId> {
    let reachable = members.learners.intersection(&members.alive).copied();
    let mut able: Vec<RaftId> = reachable.filter(|id| rank(members, *id) > 0).collect();
    able.sort_by_key(|id| Reverse(rank(members, *id)));
    able
}

/// Returns whether a voter can be removed or, if `stays`, demoted. A majority of the remaining voters must respond. In
/// addition, the remaining voters must be as many as [`seats`] returns, or tolerate a further loss.
pub fn can_spare(members: &Members, voter: RaftId, stays: bool) -> bool {
    // The removal of an unreachable voter does not weaken the majority.
    if !members.voters.contains(&voter) || !stays && !members.alive.contains(&voter) {
        return true;
    }
    let mut without = members.clone();
    if !stays {
        without.nodes.remove(&voter);
    } else if let Some(traits) = without.nodes.get_mut(&voter) {
        traits.voting = Voting::Demoted;
    }
    let wanted = choose(&without, |traits| traits.voting != Voting::Demoted);
    is_enough(&without, &wanted)
}

/// Returns whether `wanted` is an acceptable set of voters. A majority of the set must respond. The set must also have
/// the target size ([`seats`]), or keep its majority if one more voter fails.
fn is_enough(members: &Members, wanted: &BTreeSet<RaftId>) -> bool {
    let down = wanted.difference(&members.alive).count();
    let full = wanted.len() >= seats(members.limit, members.nodes.len());
    stands(members, wanted) && (full || tolerated_losses(wanted.len(), down) > 0)
}

/// Returns whether a majority of the voters responds.
fn stands(members: &Members, voters: &BTreeSet<RaftId>) -> bool {
    voters.intersection(&members.alive).count() >= quorum(voters.len())
}

fn wanted_voters(members: &Members) -> BTreeSet<RaftId> {
    let without_demoted = choose(members, |traits| traits.voting != Voting::Demoted);
    if is_enough(members, &without_demoted) {
        return without_demoted;
    }
    // Demoted voters keep their vote until other nodes can replace them.
    let wanted = choose(members, |_| true);
    if stands(members, &wanted) {
        return wanted;
    }
    if members.voters.iter().all(|id| members.nodes.contains_key(id)) {
        return members.voters.clone();
    }
    // A voter was removed although the remaining voters have no majority: continue with the voters that respond.
    let mut alive: Vec<RaftId> = wanted.intersection(&members.alive).copied().collect();
    alive.sort_by_key(|id| (*id != members.leader, *id));
    let odd = alive.len() - usize::from(alive.len().is_multiple_of(2) && !alive.is_empty());
    alive.into_iter().take(odd).collect()
}

/// Selects the next voters from the nodes that may vote.
fn choose(members: &Members, may_vote: impl Fn(&Traits) -> bool) -> BTreeSet<RaftId> {
    let Members { nodes, voters, alive, gone, leader, limit, .. } = members;
    // A demoted node without a vote never gets one, so this node needs no seat.
    let is_able = |id: &RaftId, traits: &Traits| may_vote(traits) && (traits.rank() > 0 || voters.contains(id));
    let able: BTreeSet<RaftId> = nodes.iter().filter(|(id, traits)| is_able(id, traits)).map(|(id, _)| *id).collect();
    let staying: Vec<RaftId> = voters.intersection(&able).copied().collect();
    let may_come = |id: &&RaftId| alive.contains(id) && members.learners.contains(id);
    let fresh: Vec<RaftId> = able.difference(voters).filter(may_come).copied().collect();

    let seats = seats(*limit, able.len());
    let possible = seats.min(staying.len() + fresh.len());
    let odd = possible - usize::from(possible > 0 && possible.is_multiple_of(2));
    let count = odd.max(staying.len().min(seats));
    let worse = |id: RaftId| (gone.contains(&id), !alive.contains(&id), Reverse(rank(members, id)), id != *leader);
    let retained = spread(members, BTreeSet::new(), &staying, count, worse);
    let filled = spread(members, retained, &fresh, count, |id| Reverse(rank(members, id)));
    if filled != *voters || !stands(members, voters) {
        return filled;
    }
    exchange(members, &fresh).unwrap_or(filled)
}

/// Adds the best candidates until `count` nodes are chosen. Among equals, nodes of the least represented zone are
/// preferred.
fn spread<K: Ord>(
    members: &Members,
    mut chosen: BTreeSet<RaftId>,
    from: &[RaftId],
    count: usize,
    worse: impl Fn(RaftId) -> K,
) -> BTreeSet<RaftId> {
    let mut ranked: Vec<(K, RaftId)> = from.iter().map(|id| (worse(*id), *id)).collect();
    ranked.sort_unstable();
    for equals in ranked.chunk_by(|(one, _), (other, _)| one == other) {
        while chosen.len() < count {
            let left = equals.iter().map(|(_, id)| *id).filter(|id| !chosen.contains(id));
            let Some(best) = left.min_by_key(|id| (crowd(members, &chosen, *id), *id)) else { break };
            chosen.insert(best);
        }
    }
    chosen
}

/// Replaces one voter: a voter that is gone, or a voter with a lower rank than the best candidate.
fn exchange(members: &Members, fresh: &[RaftId]) -> Option<BTreeSet<RaftId>> {
    let Members { voters, alive, gone, leader, .. } = members;
    let without = |id: RaftId| voters.iter().copied().filter(|voter| *voter != id).collect::<BTreeSet<_>>();
    let out = voters.iter().copied().find(|id| gone.contains(id) && !alive.contains(id));
    let out = out.or_else(|| {
        let best = fresh.iter().map(|id| rank(members, *id)).max()?;
        let lesser = voters.iter().copied().filter(|id| rank(members, *id) < best);
        lesser.min_by_key(|id| {
            let crowd = crowd(members, &without(*id), *id);
            (alive.contains(id), rank(members, *id), id == leader, Reverse(crowd), *id)
        })
    })?;
    let exchanged = spread(members, without(out), fresh, voters.len(), |id| Reverse(rank(members, id)));
    (exchanged.len() == voters.len()).then_some(exchanged)
}

fn rank(members: &Members, id: RaftId) -> u8 {
    members.nodes.get(&id).map_or(0, Traits::rank)
}

/// Returns the number of chosen nodes in the zone of a node. Nodes without a label share one zone.
fn crowd(members: &Members, chosen: &BTreeSet<RaftId>, id: RaftId) -> usize {
    let zone = |id: &RaftId| members.nodes.get(id).and_then(|traits| traits.zone.as_ref());
    chosen.iter().filter(|other| zone(other) == zone(&id)).count()
}

//! Detection of members whose state differs from the state of the majority.

use std::collections::{BTreeMap, BTreeSet};

use super::hash::StateHash;
use super::id::RaftId;
use super::log_index::LogIndex;

/// Hash of the state after an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IndexedHash {
    /// Index of the entry.
    pub index: LogIndex,
    /// [`super::state::State::hash`].
    pub hash: StateHash,
}

/// A disagreement with the majority of the members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    /// Index of the entry with different states.
    pub index: LogIndex,
    /// Members that agree with each other, but not with this member.
    pub others: BTreeSet<RaftId>,
}

/// Returns the difference if this member's state is wrong. Compares the hashes of the newest entry that this member and
/// at least one peer have in common. The state of more than half of the members is right. If two states have half of
/// the members each, the leader's state is right. In all other cases, returns `None`, because a healthy member must
/// never stop.
pub fn odd_one_out(
    own: &[IndexedHash],
    others: &BTreeMap<RaftId, Vec<IndexedHash>>,
    members: usize,
    leader: Option<RaftId>,
) -> Option<Difference> {
    let at = |hashes: &[IndexedHash], index| hashes.iter().find(|known| known.index == index).map(|known| known.hash);
    let mut newest_first = own.to_vec();
    newest_first.sort_by_key(|known| std::cmp::Reverse(known.index));
    for IndexedHash { index, hash } in newest_first {
        let mut groups: BTreeMap<StateHash, BTreeSet<RaftId>> = BTreeMap::new();
        for (id, hashes) in others {
            if let Some(hash) = at(hashes, index) {
                groups.entry(hash).or_default().insert(*id);
            }
        }
        if groups.is_empty() {
            continue;
        }
        let with_me = 1 + groups.remove(&hash).map_or(0, |ids| ids.len());
        let (_, against) = groups.into_iter().max_by_key(|(_, ids)| ids.len())?;
        let half_each = against.len() == with_me && against.len() + with_me == members;
        let leads = leader.is_some_and(|leader| against.contains(&leader));
        let odd = against.len() * 2 > members || half_each && leads;
        return odd.then_some(Difference { index, others: against });
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hashes(pairs: &[(u64, u128)]) -> Vec<IndexedHash> {
        pairs.iter().map(|&(index, hash)| IndexedHash { index: LogIndex(index), hash: StateHash(hash) }).collect()
    }

    #[test]
    fn more_than_half_are_right_and_the_leader_is_when_it_is_even() {
        type Case<'a> =
            (&'a [(u64, u128)], &'a [(u64, &'a [(u64, u128)])], usize, Option<u64>, Option<(u64, &'a [u64])>);
        let cases: [Case<'_>; 12] = [
            // No peers, no common entry, equal hashes.
            (&[(5, 1)], &[], 1, None, None),
            (&[(5, 1)], &[(2, &[(4, 9)]), (3, &[(6, 9)])], 3, Some(2), None),
            (&[(5, 1)], &[(2, &[(5, 1)]), (3, &[(5, 1)])], 3, Some(2), None),
            // Two peers outvote this member, even if this member is the leader.
            (&[(5, 1)], &[(2, &[(5, 9)]), (3, &[(5, 9)])], 3, Some(1), Some((5, &[2, 3]))),
            // Another member differs.
            (&[(5, 1)], &[(2, &[(5, 1)]), (3, &[(5, 9)])], 3, Some(3), None),
            // The third member has not answered, and could agree with either side.
            (&[(5, 1)], &[(2, &[(5, 9)])], 3, Some(2), None),
            // A tie between two members: the leader is right.
            (&[(5, 1)], &[(2, &[(5, 9)])], 2, Some(2), Some((5, &[2]))),
            (&[(5, 1)], &[(2, &[(5, 9)])], 2, Some(1), None),
            (&[(5, 1)], &[(2, &[(5, 9)])], 2, None, None),
            // All three differ: undecided.
            (&[(5, 1)], &[(2, &[(5, 8)]), (3, &[(5, 9)])], 3, Some(2), None),
            // The newest common entry counts.
            (&[(4, 1), (5, 1), (6, 7)], &[(2, &[(4, 9), (5, 1)]), (3, &[(4, 9)])], 3, Some(2), None),
            (&[(6, 7), (4, 1)], &[(2, &[(4, 9)]), (3, &[(4, 9), (5, 3)])], 3, None, Some((4, &[2, 3]))),
        ];
        for (own, others, members, leader, expected) in cases {
            let known = others.iter().map(|(id, pairs)| (RaftId(*id), hashes(pairs))).collect();
            let found = odd_one_out(&hashes(own), &known, members, leader.map(RaftId));
            let expected = expected.map(|(index, ids)| Difference {
                index: LogIndex(index),
                others: ids.iter().copied().map(RaftId).collect(),
            });
            assert_eq!(found, expected, "{own:?} {others:?} {leader:?}");
        }
    }
}

//! Check whether a member's data folder contains every vote and log entry that the member has confirmed to its peers.
//!
//! A virtual machine may be reverted to a snapshot, or the folder may be restored from a copy. Confirmed votes and
//! entries are then lost. Such a member must not vote: its vote could elect a leader without acknowledged writes.

use std::collections::{BTreeMap, BTreeSet};

use super::id::RaftId;
use super::log_index::LogIndex;
use super::voters::quorum;

/// Leader of a term.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Leader {
    /// Term.
    pub term: u64,
    /// Raft id.
    pub raft_id: u64,
}

/// Vote and last entry that a member has confirmed. A later confirmation always compares greater, because a log becomes
/// shorter only under a greater vote.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Confirmed {
    /// Candidate that has the member's vote.
    pub vote: Leader,
    /// Leader that created the last entry.
    pub made_by: Leader,
    /// Index of the last entry.
    pub index: LogIndex,
}

/// Answer of a peer to a member that has just started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Testimony {
    /// Latest confirmation of the asking member that the peer has seen.
    pub seen: Confirmed,
    /// Vote of the peer.
    pub vote: Leader,
    /// True if the peer's data folder is known to be original and up to date.
    pub sure: bool,
}

/// Information to decide whether a member may take part in Raft.
#[derive(Debug, Clone)]
pub struct Inquiry {
    /// Raft id of the member.
    pub me: RaftId,
    /// Vote and last entry in the member's data folder.
    pub own: Confirmed,
    /// True if the data folder is a copy: the daemon did not create the files.
    pub copied: bool,
    /// Sets of voters: one set, or two sets while the membership changes.
    pub voters: Vec<BTreeSet<RaftId>>,
    /// All members.
    pub members: BTreeSet<RaftId>,
    /// Answers of the peers.
    pub answers: BTreeMap<RaftId, Testimony>,
    /// True if the members had time to answer.
    pub waited: bool,
}

/// Outcome of an inquiry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// The data folder is older than a confirmation that a peer has seen.
    Rewound {
        /// Raft id of the peer.
        by: RaftId,
        /// Confirmation that the peer has seen.
        seen: Confirmed,
    },
    /// More members must answer.
    Wait {
        /// Peers that have not answered. If this member's data folder is a copy, also peers whose folder may be a copy.
        for_members: BTreeSet<RaftId>,
    },
    /// The peers can elect a leader without this member. The member follows a leader with at least this vote, and votes
    /// after catching up.
    Follow {
        /// Minimum vote of the leader.
        least: Leader,
    },
    /// The member takes part.
    TakePart,
}

impl Inquiry {
    /// Decides whether the member takes part. The member first gives all members time to answer, because an answer can
    /// prove that the data folder is outdated.
    ///
    /// A member with an original data folder takes part when a majority of the voters has answered. The member itself
    /// counts as an answer.
    ///
    /// A copied data folder may lack a confirmation that a majority has counted. A member with a copied data folder
    /// waits until every possible majority contains a peer that has answered and has an original data folder. The
    /// member also stops waiting when all peers have answered.
    pub fn verdict(&self) -> Verdict {
        let others = self.answers.iter().filter(|(id, _)| **id != self.me);
        let most = others.clone().max_by_key(|(_, testimony)| testimony.seen);
        if let Some((by, testimony)) = most.filter(|(_, testimony)| testimony.seen > self.own) {
            return Verdict::Rewound { by: *by, seen: testimony.seen };
        }
        let silent = |id: &&RaftId| **id != self.me && !self.answers.contains_key(id);
        let everybody_answered = !self.members.iter().any(|id| silent(&id));
        // A copy from a time with a single member lists no peers. Members that were added later may still call this
        // member.
        let knows_nobody = self.copied && self.members.iter().all(|id| *id == self.me);
        if !self.waited && (!everybody_answered || knows_nobody) {
            return Verdict::Wait { for_members: self.members.iter().filter(silent).copied().collect() };
        }
        if self.copied { self.verdict_on_copy(everybody_answered) } else { self.verdict_on_original() }
    }

    fn verdict_on_original(&self) -> Verdict {
        let is_enough = |set: &BTreeSet<RaftId>| self.answering(set, |_| true) + 1 >= quorum(set.len());
        if self.voters.iter().all(is_enough) {
            return Verdict::TakePart;
        }
        self.wait_for(|id| !self.answers.contains_key(id))
    }

    fn verdict_on_copy(&self, everybody_answered: bool) -> Verdict {
        let sure = |set: &BTreeSet<RaftId>| self.answering(set, |testimony| testimony.sure);
        let is_enough = |set: &BTreeSet<RaftId>| {
            let others = set.iter().filter(|id| **id != self.me).count();
            sure(set) >= (set.len() + 1 - quorum(set.len())).min(others)
        };
        // After all peers have answered, no further answers can arrive.
        if !(everybody_answered || self.voters.iter().all(is_enough)) {
            return self.wait_for(|id| !self.answers.get(id).is_some_and(|testimony| testimony.sure));
        }
        if self.voters.iter().all(|set| sure(set) >= quorum(set.len())) {
            let votes = self.answers.values().map(|testimony| testimony.vote);
            return Verdict::Follow { least: votes.max().unwrap_or_default() };
        }
        Verdict::TakePart
    }

    /// Returns the number of peers in a set of voters whose answer fulfils the condition `counts`.
    fn answering(&self, set: &BTreeSet<RaftId>, counts: impl Fn(&Testimony) -> bool) -> usize {
        set.iter().filter(|id| **id != self.me && self.answers.get(id).is_some_and(&counts)).count()
    }

    fn wait_for(&self, lacks: impl Fn(&RaftId) -> bool) -> Verdict {
        let voters = self.voters.iter().flatten().filter(|id| **id != self.me && lacks(id));
        Verdict::Wait { for_members: voters.copied().collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn confirmed(term: u64, index: u64) -> Confirmed {
        let leader = Leader { term, raft_id: 1 };
        Confirmed { vote: leader, made_by: leader, index: LogIndex(index) }
    }

    fn ids(ids: &[u64]) -> BTreeSet<RaftId> {
        ids.iter().copied().map(RaftId).collect()
    }

    /// An answer: member, term and index of the seen confirmation, and whether the member is sure.
    type Answer = (u64, (u64, u64), bool);

    /// A test case: name, number of voters, whether the folder is a copy, whether the members had time, answers and
    /// verdict.
    type Case<'a> = (&'a str, u64, bool, bool, &'a [Answer], Verdict);

    /// Returns the verdict for member 3 of voters 1 to `voters`.
    fn inquiry(voters: u64, copied: bool, waited: bool, answers: &[Answer]) -> Verdict {
        let all = (1..=voters).map(RaftId).collect::<BTreeSet<_>>();
        let answer = |(id, (term, index), sure): &Answer| {
            let vote = Leader { term: 6 + id, raft_id: *id };
            (RaftId(*id), Testimony { seen: confirmed(*term, *index), vote, sure: *sure })
        };
        let inquiry = Inquiry {
            me: RaftId(3),
            own: confirmed(5, 100),
            copied,
            voters: vec![all.clone()],
            members: all,
            answers: answers.iter().map(answer).collect(),
            waited,
        };
        inquiry.verdict()
    }

    #[test]
    fn confirmations_are_compared_by_vote_then_by_last_entry() {
        assert!(confirmed(5, 100) > confirmed(5, 99) && confirmed(6, 1) > confirmed(5, 100));
        // Entries of a former leader, which the leader of term 6 has replaced.
        let replaced = Confirmed { made_by: Leader { term: 4, raft_id: 1 }, index: LogIndex(120), ..confirmed(6, 0) };
        assert!(confirmed(6, 50) > replaced);
    }

    /// A voter whose disk was reverted asks the peers before voting.
    #[test]
    fn a_rebooted_host_waits_for_a_majority_and_a_copied_folder_for_every_possible_majority() {
        let wait = |missing: &[u64]| Verdict::Wait { for_members: ids(missing) };
        let follow = |term| Verdict::Follow { least: Leader { term, raft_id: term - 6 } };
        let none = (5, 100);
        let cases: [Case<'_>; 12] = [
            ("nobody answered yet", 3, false, false, &[], wait(&[1, 2])),
            ("nobody answers", 3, false, true, &[], wait(&[1, 2])),
            ("one of two answered", 3, false, false, &[(1, none, true)], wait(&[2])),
            ("the other is silent", 3, false, true, &[(1, none, true)], Verdict::TakePart),
            ("a power cut: nobody is sure", 3, false, false, &[(1, none, false), (2, none, false)], Verdict::TakePart),
            ("a copy, and one is silent", 3, true, true, &[(1, none, true)], wait(&[2])),
            ("a copy, both answered", 3, true, false, &[(1, none, true), (2, none, true)], follow(8)),
            ("copies everywhere", 3, true, true, &[(1, none, false), (2, none, false)], Verdict::TakePart),
            ("a copy of five", 5, true, true, &[(1, none, true), (2, none, true)], wait(&[4, 5])),
            ("with another copy", 5, true, true, &[(1, none, true), (2, none, true), (4, none, false)], wait(&[4, 5])),
            ("with three originals", 5, true, true, &[(1, none, true), (2, none, true), (4, none, true)], follow(10)),
            ("a copy of two", 2, true, true, &[(1, none, true)], Verdict::TakePart),
        ];
        for (name, voters, copied, waited, answers, expected) in cases {
            assert_eq!(inquiry(voters, copied, waited, answers), expected, "{name}");
        }
        // A single peer that has seen a later confirmation is enough, regardless of the remaining answers.
        for copied in [false, true] {
            for seen in [(5, 101), (6, 0)] {
                let verdict = inquiry(3, copied, false, &[(1, (4, 200), true), (2, seen, false)]);
                assert_eq!(verdict, Verdict::Rewound { by: RaftId(2), seen: confirmed(seen.0, seen.1) });
            }
        }
    }

    #[test]
    fn the_only_voter_asks_learners_and_waits_for_none() {
        let mut alone = Inquiry {
            me: RaftId(1),
            own: confirmed(5, 100),
            copied: true,
            voters: vec![ids(&[1])],
            members: ids(&[1, 2]),
            answers: BTreeMap::new(),
            waited: false,
        };
        assert_eq!(alone.verdict(), Verdict::Wait { for_members: ids(&[2]) });
        alone.waited = true;
        assert_eq!(alone.verdict(), Verdict::TakePart);
        alone.answers.insert(RaftId(2), Testimony { seen: confirmed(5, 101), ..Testimony::default() });
        assert!(matches!(alone.verdict(), Verdict::Rewound { .. }));
        let mut founder = Inquiry { members: ids(&[1]), answers: BTreeMap::new(), waited: false, ..alone };
        assert_eq!(founder.verdict(), Verdict::Wait { for_members: ids(&[]) });
        founder.copied = false;
        assert_eq!(founder.verdict(), Verdict::TakePart);
    }
}

//! Information about voters: the voters that do not answer, their successors, and the voters that the cluster can
//! spare.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::MutexGuard;
use thiserror::Error;

use crate::model::id::RaftId;
use crate::model::object::{Cluster, NodeState, Voting};
use crate::model::state::State;
use crate::model::voters::{self, Members, Traits};
use crate::raft::status::RaftStatus;
use crate::rt::{Instant, now, timeout};
use crate::store::{Part, Store};

/// Maximum number of log entries that a learner may lack. A learner that lacks more entries counts as unreachable,
/// because the learner would not help as a voter.
const MAX_LAG: u64 = 1_000;
/// Maximum time that one check adds to the silence of a peer. A suspended leader receives no answers, so a longer
/// interval between two checks says nothing about the peers. The checks of a large cluster are 1,152 ms apart.
const MAX_SILENCE_STEP: Duration = Duration::from_millis(1250);
/// Age of a peer's latest answer from which the peer counts as silent. The answers in an idle cluster are 384 ms apart.
const MIN_SILENCE: Duration = Duration::from_millis(500);

/// Time for which each peer has not answered this leader. Each check adds the time since the previous check, up to
/// [`MAX_SILENCE_STEP`].
#[derive(Debug, Default)]
pub(crate) struct UnansweredTimes {
    term: u64,
    looked: Option<Instant>,
    of: BTreeMap<u64, Duration>,
}

impl UnansweredTimes {
    /// Adds the time since the last check to the silence of each member that has not answered meanwhile. `heard`
    /// contains the time since the last answer of each member that has ever answered.
    fn look(&mut self, now: Instant, term: u64, members: impl Iterator<Item = u64>, heard: &BTreeMap<u64, Duration>) {
        if self.term != term {
            // Start again from zero: another leader has heard from the members meanwhile.
            *self = Self { term, ..Self::default() };
        }
        let passed = self.looked.map_or(Duration::ZERO, |looked| now - looked);
        self.looked = Some(now);
        let before = std::mem::take(&mut self.of);
        let silent = members.filter(|id| heard.get(id).is_none_or(|age| *age > passed.max(MIN_SILENCE)));
        let longer = |id: u64| (id, before.get(&id).copied().unwrap_or_default() + passed.min(MAX_SILENCE_STEP));
        self.of = silent.map(longer).collect();
    }
}

/// Outlook for a voter that does not answer or was demoted: the duration of the silence, and the successor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outlook {
    /// Raft id of the voter.
    pub voter: RaftId,
    /// True for a demoted voter that answers and still votes.
    pub demoted: bool,
    /// Time for which the voter has not answered. Known to the leader only.
    pub silent: Option<Duration>,
    /// Successor of the voter, if any node can take over.
    pub successor: Option<RaftId>,
}

/// Error for a voter that the cluster needs. The message names all voters, and the voters that do not answer.
#[derive(Debug, Error)]
pub struct NeededError {
    voters: Vec<String>,
    /// Names of the voters that do not answer.
    pub down: Vec<String>,
}

impl fmt::Display for NeededError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.voters.join(", ");
        match (self.voters.as_slice(), self.down.as_slice()) {
            ([only], _) => write!(f, "{only} is the only voter")?,
            (_, []) => write!(f, "the voters are {names}")?,
            (_, [one]) => write!(f, "of the voters {names}, {one} does not answer")?,
            (_, down) => write!(f, "of the voters {names}, {} do not answer", down.join(", "))?,
        }
        write!(f, ", and no other node can take its place")
    }
}

impl Store {
    /// Returns the members as known to the leader. Also updates the time for which peers have been silent.
    pub(crate) fn known(&self, status: &RaftStatus) -> Members {
        let heard = self.heard(status);
        let near = |id: u64| status.matched.get(&id).is_some_and(|index| *index + MAX_LAG >= status.last_index);
        let written = self.as_written(status);
        let answers = |id: &u64| {
            let age = heard.get(id);
            age.is_some_and(|age| *age < self.0.options.timing.down_after)
                && (!written.learners.contains(&RaftId(*id)) || near(*id))
        };
        let mut alive: BTreeSet<RaftId> = heard.keys().filter(|id| answers(id)).copied().map(RaftId).collect();
        alive.insert(self.id());
        let Some(mut silence) = self.silence() else { return written };
        let others = status.membership.nodes().map(|(id, _)| *id).filter(|id| *id != self.id().0);
        silence.look(now(), status.term, others, &heard);
        let after = self.state().cluster.as_ref().map(|cluster| cluster.replace_after());
        let is_gone = |id: &&RaftId| silence.of.get(&id.0).zip(after).is_some_and(|(silent, after)| *silent >= after);
        let gone = written.voters.iter().filter(is_gone).copied().collect();
        Members { alive, gone, leader: self.id(), ..written }
    }

    /// Returns the members according to the replicated state, in which the leader records the nodes that answer.
    fn as_written(&self, status: &RaftStatus) -> Members {
        let state = self.state();
        let up = state.nodes.values().filter(|node| node.state != NodeState::Down);
        let voters: BTreeSet<RaftId> = status.membership.voter_ids().map(RaftId).collect();
        let learners = status.membership.nodes().map(|(id, _)| RaftId(*id)).filter(|id| !voters.contains(id));
        Members {
            nodes: state.nodes.values().map(|node| (node.raft_id, Traits::of(node))).collect(),
            learners: learners.collect(),
            voters,
            alive: up.map(|node| node.raft_id).collect(),
            gone: BTreeSet::new(),
            leader: status.leader.map_or(self.id(), RaftId),
            limit: state.cluster.as_ref().and_then(|cluster| cluster.voters),
            observers: state.cluster.as_ref().is_some_and(Cluster::has_observers),
        }
    }

    /// Returns the voters that do not answer or were demoted, with their successors.
    pub fn outlook(&self) -> Vec<Outlook> {
        let status = self.raft_status();
        let members = self.as_written(&status);
        let silence = self.silence();
        // Only the leader measures the silence.
        let silence = silence.filter(|silence| status.leader == Some(self.id().0) && silence.term == status.term);
        let nodes = members.voters.iter().filter_map(|id| Some((*id, members.nodes.get(id)?)));
        let outlook = nodes.filter_map(|(voter, traits)| {
            let down = !members.alive.contains(&voter);
            let demoted = !down && traits.voting == Voting::Demoted;
            let silent = silence.as_ref().and_then(|silence| silence.of.get(&voter.0).copied()).filter(|_| down);
            (down || demoted).then(|| Outlook { voter, demoted, silent, successor: voters::successor(&members, voter) })
        });
        outlook.collect()
    }

    /// Checks within a second that the cluster can spare a voter. The voter is to be demoted if `stays` is true, and
    /// removed otherwise. Succeeds if the member does not vote, or if the cluster has no majority anyway.
    ///
    /// # Errors
    ///
    /// The cluster needs the voter.
    pub fn spare(&self, voter: RaftId, stays: bool) -> BoxFuture<'_, Result<(), NeededError>> {
        Box::pin(async move {
            let mut members = self.as_written(&self.raft_status());
            if self.stopped().is_some() || !members.voters.contains(&voter) {
                return Ok(());
            }
            for missing in self.missing().await {
                members.alive.remove(&missing.raft_id);
            }
            let answering = members.voters.intersection(&members.alive).count();
            if answering < voters::quorum(members.voters.len()) || voters::can_spare(&members, voter, stays) {
                return Ok(());
            }
            let state = self.state();
            let names = |ids: &mut dyn Iterator<Item = &RaftId>| ids.map(|id| name(&state, *id)).collect();
            let voters = names(&mut members.voters.iter());
            Err(NeededError { voters, down: names(&mut members.voters.difference(&members.alive)) })
        })
    }

    /// Waits until `member` votes, or no longer votes if `votes` is false. Also waits for the end of the membership
    /// change. Returns false after the deadline.
    pub async fn wait_voting(&self, member: RaftId, votes: bool, deadline: Duration) -> bool {
        let is_so = |status: &RaftStatus| {
            let configs = status.membership.get_joint_config();
            matches!(configs.as_slice(), [config] if config.contains(&member.0) == votes)
        };
        let changed = async {
            match &self.0.part {
                Part::Member(consensus) => consensus.raft.wait_until(is_so).await.is_some(),
                Part::Observer(observing) => observing.wait_for_status(is_so).await,
            }
        };
        timeout(deadline, changed).await.unwrap_or(false)
    }

    /// Returns the silence that the leader has measured, or `None` on an observer.
    fn silence(&self) -> Option<MutexGuard<'_, UnansweredTimes>> {
        self.consensus().map(|consensus| consensus.membership.silence.lock())
    }
}

/// Returns the name of a member for messages.
pub(crate) fn name(state: &State, id: RaftId) -> String {
    state.node_with_raft_id(id).map_or_else(|| format!("member {id}"), |node| node.name.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_is_counted_by_looks_and_anew_by_each_leader() {
        let start = now();
        let mut silence = UnansweredTimes::default();
        let mut look = |at_ms: u64, term: u64, ages: &[(u64, u64)]| {
            let heard = ages.iter().map(|(id, ms)| (*id, Duration::from_millis(*ms))).collect();
            silence.look(start + Duration::from_millis(at_ms), term, [2, 3].into_iter(), &heard);
            let of = |id| silence.of.get(&id).map(Duration::as_millis);
            (of(2), of(3))
        };
        assert_eq!(look(0, 1, &[(2, 0)]), (None, Some(0)), "never heard of");
        assert_eq!(look(250, 1, &[(2, 100)]), (None, Some(250)));
        assert_eq!(look(500, 1, &[(2, 350)]), (None, Some(500)), "between two heartbeats of an idle cluster");
        assert_eq!(look(750, 1, &[(2, 600), (3, 10)]), (Some(250), None), "it is back");
        assert_eq!(look(60_000, 1, &[(2, 59_850), (3, 59_260)]), (Some(1500), Some(1250)), "this one was away itself");
        assert_eq!(look(60_250, 2, &[]), (Some(0), Some(0)), "a new leader");
    }

    #[test]
    fn a_voter_that_is_needed_is_explained() {
        let error = |voters: &[&str], down: &[&str]| {
            let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
            NeededError { voters: names(voters), down: names(down) }.to_string()
        };
        let cases = [
            (error(&["h1"], &[]), "h1 is the only voter"),
            (error(&["h1", "h2", "h3"], &[]), "the voters are h1, h2, h3"),
            (error(&["h1", "h2", "h3"], &["h3"]), "of the voters h1, h2, h3, h3 does not answer"),
            (error(&["h1", "h2", "h3"], &["h2", "h3"]), "of the voters h1, h2, h3, h2, h3 do not answer"),
        ];
        for (text, expected) in cases {
            assert_eq!(text, format!("{expected}, and no other node can take its place"));
        }
    }
}

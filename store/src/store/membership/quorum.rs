//! Information about voters: the voters that do not answer, their successors, and the voters that the cluster can
//! spare.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thiserror::Error;

use super::voter_probe::VoterProbe;
use crate::model::id::RaftId;
use crate::model::object::{Cluster, NodeState, Voting};
use crate::model::voters::{self, Members, Traits};
use crate::raft::status::RaftStatus;
use crate::rt::{Instant, now};
use crate::store::contact::Contact;
use crate::store::local::member_name;
use crate::store::observer::heartbeat::HeartbeatRelay;
use crate::store::{LocalNode, StoreOptions};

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
struct UnansweredTimes {
    /// Term in which the times were measured.
    term: u64,
    /// Time of the latest check.
    checked: Option<Instant>,
    /// Time without an answer, by Raft id. Contains only the silent peers.
    by_peer: BTreeMap<u64, Duration>,
}

impl UnansweredTimes {
    /// Adds the time since the last check to the silence of each member that has not answered meanwhile. `heard`
    /// contains the time since the last answer of each member that has ever answered.
    fn check(&mut self, now: Instant, term: u64, members: impl Iterator<Item = u64>, heard: &BTreeMap<u64, Duration>) {
        if self.term != term {
            // Start again from zero: another leader has heard from the members meanwhile.
            *self = Self { term, ..Self::default() };
        }
        let passed = self.checked.map_or(Duration::ZERO, |checked| now - checked);
        self.checked = Some(now);

        let before = std::mem::take(&mut self.by_peer);
        for id in members {
            let is_silent = heard.get(&id).is_none_or(|age| *age > passed.max(MIN_SILENCE));
            if is_silent {
                let earlier = before.get(&id).copied().unwrap_or_default();
                self.by_peer.insert(id, earlier + passed.min(MAX_SILENCE_STEP));
            }
        }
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

/// Judges the voters: their answers, their successors, and the need for each voter.
pub(crate) struct Quorum {
    local: Arc<LocalNode>,
    contact: Arc<Contact>,
    heartbeats: Arc<HeartbeatRelay>,
    voter_probe: Arc<VoterProbe>,
    down_after: Duration,
    unanswered: Mutex<UnansweredTimes>,
}

impl Quorum {
    pub(crate) fn new(
        options: &StoreOptions,
        contact: &Arc<Contact>,
        heartbeats: &Arc<HeartbeatRelay>,
        voter_probe: &Arc<VoterProbe>,
    ) -> Self {
        Self {
            local: Arc::clone(&contact.local),
            contact: Arc::clone(contact),
            heartbeats: Arc::clone(heartbeats),
            voter_probe: Arc::clone(voter_probe),
            down_after: options.timing.down_after,
            unanswered: Mutex::default(),
        }
    }

    /// Returns the members as known to the leader. Also updates the time for which peers have been silent.
    pub(super) fn known(&self, status: &RaftStatus) -> Members {
        let me = self.local.id();
        let heard = self.heartbeats.heard(status);
        let written = self.as_written(status);
        if self.local.observes() {
            return written;
        }

        let mut alive = BTreeSet::from([me]);
        for (id, age) in &heard {
            let is_near = || status.matched.get(id).is_some_and(|index| *index + MAX_LAG >= status.last_index);
            if *age < self.down_after && (!written.learners.contains(&RaftId(*id)) || is_near()) {
                alive.insert(RaftId(*id));
            }
        }

        let mut unanswered = self.unanswered.lock();
        let others = status.membership.nodes().map(|(id, _)| *id).filter(|id| *id != me.0);
        unanswered.check(now(), status.term, others, &heard);

        let replace_after = self.local.state().cluster.as_ref().map(|cluster| cluster.replace_after());
        let is_gone = |id: &&RaftId| match (unanswered.by_peer.get(&id.0), replace_after) {
            (Some(silent), Some(limit)) => *silent >= limit,
            _ => false,
        };
        let gone = written.voters.iter().filter(is_gone).copied().collect();
        Members { alive, gone, leader: me, ..written }
    }

    /// Returns the members according to the replicated state, in which the leader records the nodes that answer.
    fn as_written(&self, status: &RaftStatus) -> Members {
        let state = self.local.state();
        let up = state.nodes.values().filter(|node| node.state != NodeState::Down);
        let voters: BTreeSet<RaftId> = status.membership.voter_ids().map(RaftId).collect();
        let learners = status.membership.nodes().map(|(id, _)| RaftId(*id)).filter(|id| !voters.contains(id));

        Members {
            nodes: state.nodes.values().map(|node| (node.raft_id, Traits::of(node))).collect(),
            learners: learners.collect(),
            voters,
            alive: up.map(|node| node.raft_id).collect(),
            gone: BTreeSet::new(),
            leader: status.leader.map_or(self.local.id(), RaftId),
            limit: state.cluster.as_ref().and_then(|cluster| cluster.voters),
            observers: state.cluster.as_ref().is_some_and(Cluster::has_observers),
        }
    }

    /// Returns the voters that do not answer or were demoted, with their successors.
    pub(crate) fn outlook(&self) -> Vec<Outlook> {
        let status = self.local.raft_status();
        let members = self.as_written(&status);
        let unanswered = self.unanswered.lock();
        // Only the leader measures the silence.
        let is_measured = status.leader == Some(self.local.id().0) && unanswered.term == status.term;

        let mut outlook = Vec::new();
        for &voter in &members.voters {
            let Some(traits) = members.nodes.get(&voter) else { continue };
            let down = !members.alive.contains(&voter);
            let demoted = !down && traits.voting == Voting::Demoted;
            if down || demoted {
                let silent = if down && is_measured { unanswered.by_peer.get(&voter.0).copied() } else { None };
                outlook.push(Outlook { voter, demoted, silent, successor: voters::successor(&members, voter) });
            }
        }
        outlook
    }

    /// Checks that the cluster can spare a voter. The voter is to be demoted if `stays` is true, and removed otherwise.
    pub(crate) async fn spare(&self, voter: RaftId, stays: bool) -> Result<(), NeededError> {
        let mut members = self.as_written(&self.local.raft_status());
        if self.contact.stopped().is_some() || !members.voters.contains(&voter) {
            return Ok(());
        }

        for missing in self.voter_probe.missing().await {
            members.alive.remove(&missing.raft_id);
        }
        let answering = members.voters.intersection(&members.alive).count();
        if answering < voters::quorum(members.voters.len()) || voters::can_spare(&members, voter, stays) {
            return Ok(());
        }

        let state = self.local.state();
        let name = |id: &RaftId| member_name(&state, *id);
        let voters = members.voters.iter().map(name).collect();
        let down = members.voters.difference(&members.alive).map(name).collect();
        Err(NeededError { voters, down })
    }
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
            silence.check(start + Duration::from_millis(at_ms), term, [2, 3].into_iter(), &heard);
            let of = |id| silence.by_peer.get(&id).map(Duration::as_millis);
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

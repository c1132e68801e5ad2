//! Status of a node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pontoon_proto::v1;
use prometheus_client::metrics::histogram::Histogram;
use prost::Message;

use super::disk_space::DiskSpaceWatch;
use super::stall::StallDetector;
use crate::model::admin::Audited;
use crate::model::hash::StateHash;
use crate::model::id::RaftId;
use crate::model::log_index::LogIndex;
use crate::model::state::StoredAnswer;
use crate::raft::status::RaftStatus;
use crate::raft::types::index_of;
use crate::store::contact::Contact;
use crate::store::membership::upkeep::MembershipUpkeep;
use crate::store::observer::heartbeat::HeartbeatRelay;
use crate::store::rollback::evidence::RollbackEvidence;
use crate::store::{DiskSpace, LocalNode, ReplicationStall, RollbackStatus};

/// Status of a node, with the node's knowledge of the other nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreStatus {
    /// Raft id of this node.
    pub raft_id: RaftId,
    /// Current term.
    pub term: u64,
    /// Raft id of the leader, if known.
    pub leader: Option<RaftId>,
    /// True if this member leads.
    pub is_leader: bool,
    /// Index of the last entry in the log.
    pub last_index: LogIndex,
    /// Index of the last entry that is known to be committed.
    pub committed_index: LogIndex,
    /// Index of the last applied entry.
    pub applied_index: LogIndex,
    /// Hash of the state, equal on all members that have applied the same entries. `None` on an observer.
    pub state_hash: Option<StateHash>,
    /// Index of the last entry in the latest snapshot; 0: no snapshot.
    pub snapshot_index: LogIndex,
    /// Index up to which the log is purged.
    pub purged_index: LogIndex,
    /// Voters. During a change of the voters, only the voters that belong to both the old and the new configuration.
    /// Without such a voter, the voters of the old configuration.
    pub voters: BTreeSet<RaftId>,
    /// Members of the Raft membership: voters and learners.
    pub members: BTreeMap<RaftId, MemberStatus>,
    /// Known observers: time since the latest heartbeat, and the index that the observer has followed to. Empty
    /// on observers. Only the leader knows all observers.
    pub observers: BTreeMap<RaftId, (Duration, LogIndex)>,
    /// Details, if this node's copy of the state does not follow the cluster.
    pub standstill: Option<ReplicationStall>,
    /// Number of entries that each other node lacks and does not receive. Empty unless this node leads.
    pub standing_still: BTreeMap<RaftId, u64>,
    /// Right of this member to take part, which depends on the age of the data folder.
    pub standing: RollbackStatus,
    /// Members with an outdated data folder that have recently asked this member for their confirmations.
    pub rewound: BTreeSet<RaftId>,
    /// Free space on the disk of the data folder.
    pub disk_space: DiskSpace,
    /// True if the state is kept in memory only, because the disk is full.
    pub in_memory: bool,
    /// Reason why this node no longer applies entries.
    pub stopped: Option<String>,
    /// Number of write groups that the log has acknowledged since the store was opened.
    pub log_groups: u64,
    /// Number of `fdatasync` calls by the log.
    pub log_syncs: u64,
    /// Number of entries written to the log since the store was opened.
    pub log_entries: u64,
    /// Index of the latest state that a member has passed to sled since the store was opened.
    pub stored_index: LogIndex,
    /// Number of lost voters that this member has replaced, as the leader, since the store was opened.
    pub replaced_voters: u64,
}

/// Status of a member of the Raft membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberStatus {
    /// Address of the member.
    pub address: String,
    /// True if the member votes.
    pub voter: bool,
    /// Index of the last entry that the member has. Known to the leader only.
    pub matched_index: Option<LogIndex>,
    /// Time since the leader heard from the member. Known to the leader only; `None` if the leader never heard from the
    /// member.
    pub heard: Option<Duration>,
}

/// Collects the status and the metrics of this node from the other jobs.
pub(crate) struct StatusReporter {
    local: Arc<LocalNode>,
    contact: Arc<Contact>,
    heartbeats: Arc<HeartbeatRelay>,
    stall: Arc<StallDetector>,
    evidence: Arc<RollbackEvidence>,
    disk_space: DiskSpaceWatch,
    upkeep: Arc<MembershipUpkeep>,
}

impl StatusReporter {
    pub(crate) fn new(
        contact: &Arc<Contact>,
        heartbeats: &Arc<HeartbeatRelay>,
        stall: &Arc<StallDetector>,
        evidence: &Arc<RollbackEvidence>,
        disk_space: &DiskSpaceWatch,
        upkeep: &Arc<MembershipUpkeep>,
    ) -> Self {
        Self {
            local: Arc::clone(&contact.local),
            contact: Arc::clone(contact),
            heartbeats: Arc::clone(heartbeats),
            stall: Arc::clone(stall),
            evidence: Arc::clone(evidence),
            disk_space: disk_space.clone(),
            upkeep: Arc::clone(upkeep),
        }
    }

    /// Returns the name and the approximate size in bytes of each table that grows with the writes.
    pub(crate) fn table_bytes(&self) -> Vec<(&'static str, u64)> {
        let log = self.local.consensus().map_or(0, |consensus| consensus.raft.log.bytes());
        let changes = self.local.shared().change_log().bytes();
        let hashes = size_of_val(self.local.hashes().as_slice());

        let state = self.local.state();
        let audit = state.audit.values().map(audit_bytes).sum();
        let answers = state.sessions.values().flat_map(|session| session.answers.values()).map(answer_bytes).sum();

        let tables = [("log", log), ("changes", changes), ("answers", answers), ("audit", audit), ("hashes", hashes)];
        tables.map(|(name, bytes)| (name, bytes as u64)).into()
    }

    /// Returns a histogram of the duration of the log's `fdatasync` calls, or `None` on an observer.
    pub(crate) fn log_sync_seconds(&self) -> Option<Histogram> {
        self.local.consensus().map(|consensus| consensus.wal.sync_seconds())
    }

    /// Returns the status of this node.
    pub(crate) fn status(&self) -> StoreStatus {
        let status = self.local.raft_status();
        // Read under one lock: with entries coming in, the index and the hash could otherwise belong to different
        // states.
        let view = self.local.shared().view();
        let applied_index = view.index;
        let state_hash = view.hash;
        let snapshot_index = index_of(view.snapshot.as_ref().and_then(|(meta, _)| meta.last_log_id));
        let stored_index = view.stored;
        drop(view);

        let counts = self.local.consensus().map(|consensus| consensus.wal.counts()).unwrap_or_default();
        let replaced_voters = self.upkeep.replaced_voters();
        let voters = lasting_voters(status.membership.get_joint_config());

        StoreStatus {
            raft_id: self.local.id(),
            term: status.term,
            leader: status.leader.map(RaftId),
            is_leader: status.leader == Some(self.local.id().0),
            last_index: status.last_index,
            committed_index: index_of(status.committed),
            applied_index,
            state_hash: self.local.consensus().map(|_| state_hash),
            snapshot_index,
            purged_index: status.purged_index,
            members: member_statuses(&status, &voters),
            observers: self
                .heartbeats
                .observers(&status.membership)
                .map(|(id, latest)| (id, (latest.age, latest.index)))
                .collect(),
            voters,
            standstill: self.stall.standstill(),
            standing_still: self.stall.standing_still(),
            standing: self.evidence.standing(),
            rewound: self.evidence.rewound(),
            disk_space: self.disk_space.get(),
            in_memory: self.local.shared().is_in_memory(),
            stopped: self.contact.stopped(),
            log_groups: counts.groups,
            log_syncs: counts.syncs,
            log_entries: counts.entries,
            stored_index,
            replaced_voters,
        }
    }
}

/// Returns the approximate size of an entry of the audit log in memory.
fn audit_bytes(entry: &Audited) -> usize {
    size_of::<Audited>() + entry.origin.who.len() + entry.origin.from.len() + entry.what.len()
}

/// Returns the approximate size of a stored answer in memory, with its request number.
fn answer_bytes(answer: &StoredAnswer) -> usize {
    let inline = size_of::<(u64, StoredAnswer)>();
    let StoredAnswer::Whole(result) = answer else { return inline };

    let contents = match &**result {
        Ok(outcome) => v1::Outcome::from(outcome).encoded_len(),
        Err(rejection) => rejection.message.len() + rejection.hint.len(),
    };
    inline + size_of_val(&**result) + contents
}

fn member_statuses(status: &RaftStatus, voters: &BTreeSet<RaftId>) -> BTreeMap<RaftId, MemberStatus> {
    let mut members = BTreeMap::new();
    for (id, peer) in status.membership.nodes() {
        let member = MemberStatus {
            address: peer.address.clone(),
            voter: voters.contains(&RaftId(*id)),
            matched_index: status.matched.get(id).copied(),
            heard: status.heard.get(id).copied(),
        };
        members.insert(RaftId(*id), member);
    }
    members
}

/// Returns the voters that belong to every configuration of a membership. A joint membership needs a majority of each
/// configuration, so a voter of only one configuration cannot replace a common voter. Without a common voter, returns
/// the voters of the first configuration.
fn lasting_voters(configs: &[BTreeSet<u64>]) -> BTreeSet<RaftId> {
    let Some((first, rest)) = configs.split_first() else { return BTreeSet::new() };

    let common = first.iter().filter(|id| rest.iter().all(|config| config.contains(*id)));
    let common: BTreeSet<RaftId> = common.copied().map(RaftId).collect();
    if common.is_empty() { first.iter().copied().map(RaftId).collect() } else { common }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The status must not list three voters while every decision still requires the first voter.
    #[test]
    fn a_voter_that_is_only_coming_is_not_counted() {
        let set = |ids: &[u64]| ids.iter().copied().collect::<BTreeSet<u64>>();
        let cases: [(&[BTreeSet<u64>], &[u64]); 5] = [
            (&[], &[]),
            (&[set(&[1, 4, 6])], &[1, 4, 6]),
            (&[set(&[1]), set(&[1, 4, 6])], &[1]),
            (&[set(&[1, 4, 6]), set(&[4])], &[4]),
            (&[set(&[1, 2]), set(&[4])], &[1, 2]),
        ];
        for (configs, expected) in cases {
            let expected: BTreeSet<RaftId> = expected.iter().copied().map(RaftId).collect();
            assert_eq!(lasting_voters(configs), expected, "{configs:?}");
        }
    }
}

//! Confirmations of this member and of the other members. A confirmation is the latest vote and the last log entry that
//! a member has confirmed to its peers.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use super::types::{LeaderId, LogId, Vote};
use crate::disk::last_vote;
use crate::disk::last_vote::LastVoteRecord;
use crate::disk::wal::Identity;
use crate::model::confirmed::{Confirmed, Leader};
use crate::model::log_index::LogIndex;

/// Confirmations of all members, as far as known. Clones share the data.
#[derive(Debug, Clone)]
pub(crate) struct Confirmations(Arc<ConfirmationState>);

#[derive(Debug)]
struct ConfirmationState {
    identity: Identity,
    own: Mutex<Own>,
    seen: Mutex<Seen>,
}

#[derive(Debug)]
struct Own {
    confirmed: Confirmed,
    witness: Option<Arc<dyn LastVoteRecord>>,
    /// True if each change is written to the witness, a record outside the data folder. A member that does not take
    /// part in Raft must not change the record.
    recording: bool,
}

#[derive(Debug, Default)]
struct Seen {
    by_member: BTreeMap<u64, Confirmed>,
    changed: bool,
}

impl Confirmations {
    pub(crate) fn new(identity: Identity, witness: Option<Arc<dyn LastVoteRecord>>) -> Self {
        let own = Own { confirmed: Confirmed::default(), witness, recording: false };
        Self(Arc::new(ConfirmationState { identity, own: Mutex::new(own), seen: Mutex::default() }))
    }

    /// Returns the latest vote and the last log entry that this member has on disk.
    pub(crate) fn own(&self) -> Confirmed {
        self.lock_own().confirmed
    }

    /// Returns the confirmations in the witness, or `None` without a readable record.
    pub(crate) fn witnessed(&self) -> Option<Confirmed> {
        let own = self.lock_own();
        let record = own.witness.as_ref()?.read();
        let record = record
            .inspect_err(|error| tracing::warn!(%error, "cannot read the record of this member's confirmed entries"));
        last_vote::decode(self.0.identity, &record.ok()??)
    }

    /// Writes the current and all later confirmations to the witness.
    pub(crate) fn begin_recording(&self) {
        let mut own = self.lock_own();
        own.recording = true;
        own.record(self.0.identity);
    }

    /// Records a vote that has reached the disk.
    pub(crate) fn note_vote(&self, vote: &Vote) {
        self.change_own(|own| own.vote = own.vote.max(leader_of(&vote.leader_id)));
    }

    /// Records the last log entry that has reached the disk.
    pub(crate) fn note_last(&self, last: Option<&LogId>) {
        self.change_own(|own| (own.made_by, own.index) = place_of(last));
    }

    /// Records the last entry that a snapshot on disk covers.
    pub(crate) fn note_covered(&self, up_to: Option<&LogId>) {
        self.change_own(|own| (own.made_by, own.index) = (own.made_by, own.index).max(place_of(up_to)));
    }

    /// Records the last log entry that remains after a truncation.
    pub(crate) fn note_truncation(&self, last: Option<&LogId>) {
        let last = place_of(last);
        self.change_own(|own| {
            if own.index > last.1 {
                (own.made_by, own.index) = last;
            }
        });
    }

    /// Records a confirmation of another member.
    pub(crate) fn see(&self, member: u64, confirmed: Confirmed) {
        let mut seen = self.lock_seen();
        let known = seen.by_member.entry(member).or_default();
        if confirmed > *known {
            *known = confirmed;
            seen.changed = true;
        }
    }

    /// Returns the highest known confirmation of another member.
    pub(crate) fn seen_of(&self, member: u64) -> Confirmed {
        self.lock_seen().by_member.get(&member).copied().unwrap_or_default()
    }

    /// Returns the confirmations of all members.
    pub(crate) fn all(&self) -> BTreeMap<u64, Confirmed> {
        let own = self.own();
        let mut all = self.lock_seen().by_member.clone();
        all.insert(self.0.identity.raft_id.0, own);
        all
    }

    /// Returns the confirmations of the other members, if they have changed since the last call. Forgets removed
    /// members.
    pub(crate) fn take_changed(&self, is_member: impl Fn(u64) -> bool) -> Option<BTreeMap<u64, Confirmed>> {
        let mut seen = self.lock_seen();
        seen.by_member.retain(|id, _| is_member(*id));
        std::mem::take(&mut seen.changed).then(|| seen.by_member.clone())
    }

    fn change_own(&self, change: impl FnOnce(&mut Confirmed)) {
        let mut own = self.lock_own();
        change(&mut own.confirmed);
        if own.recording {
            own.record(self.0.identity);
        }
    }

    fn lock_own(&self) -> MutexGuard<'_, Own> {
        self.0.own.lock()
    }

    fn lock_seen(&self) -> MutexGuard<'_, Seen> {
        self.0.seen.lock()
    }
}

impl Own {
    /// Writes the confirmations to the witness. If the write fails, removes the record, because an outdated record
    /// cannot reveal an outdated data folder.
    fn record(&mut self, identity: Identity) {
        let Some(witness) = &self.witness else { return };
        let Err(error) = witness.write(&last_vote::encode(identity, self.confirmed)) else { return };
        tracing::warn!(%error, "cannot write the record of this member's confirmed entries outside the data folder");
        match witness.clear() {
            Ok(()) => self.witness = None,
            Err(error) => tracing::error!(%error, "cannot remove the record of this member's confirmed entries"),
        }
    }
}

pub(crate) fn leader_of(leader: &LeaderId) -> Leader {
    Leader { term: leader.term, raft_id: leader.node_id }
}

fn place_of(last: Option<&LogId>) -> (Leader, LogIndex) {
    last.map_or_else(Default::default, |last| (leader_of(&last.leader_id), LogIndex(last.index)))
}

/// Returns the confirmation that follows from a member's answer to a leader: the leader's vote and the last entry of
/// the member.
pub(crate) fn confirmed(vote: &Vote, last: Option<&LogId>) -> Confirmed {
    let (made_by, index) = place_of(last);
    Confirmed { vote: leader_of(&vote.leader_id), made_by, index }
}

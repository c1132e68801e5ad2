//! Knowledge of this node about outdated data folders: its own folder, and the folders of the peers.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_proto::v1;
use thiserror::Error;

use super::gate::RollbackStatus;
use crate::model::id::RaftId;
use crate::raft::convert;
use crate::rt::{Instant, now};
use crate::store::LocalNode;
use crate::store::auth::peer_keys::PeerKeys;
use crate::store::local::member_name;
use crate::store::observer::observing::Observing;

/// Time for which a peer counts as a member with an outdated data folder, after the peer's latest question.
const OUTDATED_AGE: Duration = Duration::from_secs(5);

/// Reason why a member does not take part.
#[derive(Debug, Error)]
pub(super) enum NotTakingPart {
    #[error("this node waits for a report from {0} about its confirmed entries")]
    Waiting(String),
    #[error("the data folder is a copy: this node follows the leader, and votes when it has the complete log")]
    CatchingUp,
    #[error("{0}")]
    Rewound(String),
    #[error("cannot record the confirmed entries of the other members")]
    Disk(#[from] io::Error),
}

/// Collects the signs of rollbacks in the calls of peers, and reports whether this member takes part in Raft.
pub(crate) struct RollbackEvidence {
    local: Arc<LocalNode>,
    keys: Arc<PeerKeys>,
    /// True once a member that is newer than the local state has called.
    called_by_newer: AtomicBool,
    /// Members that have called with an outdated data folder, by Raft id, and the time of the latest call.
    outdated_callers: Mutex<BTreeMap<u64, Instant>>,
}

impl RollbackEvidence {
    pub(crate) fn new(local: &Arc<LocalNode>, keys: &Arc<PeerKeys>) -> Self {
        Self {
            local: Arc::clone(local),
            keys: Arc::clone(keys),
            called_by_newer: AtomicBool::new(false),
            outdated_callers: Mutex::default(),
        }
    }

    /// Returns this member's right to take part.
    pub(crate) fn standing(&self) -> RollbackStatus {
        match self.local.consensus() {
            Some(consensus) => consensus.gate.standing().clone(),
            // An observer confirms nothing.
            None => RollbackStatus::Sound,
        }
    }

    /// Returns whether the data folder is, or may be, older than the state that the daemon used before.
    pub(crate) fn may_be_older(&self) -> bool {
        match self.standing() {
            RollbackStatus::Rewound { .. }
            | RollbackStatus::CatchingUp { .. }
            | RollbackStatus::Waiting { copied: true, .. } => true,
            RollbackStatus::Sound | RollbackStatus::Alone { .. } | RollbackStatus::Waiting { copied: false, .. } => {
                self.local.observing().is_some_and(Observing::may_be_older)
            }
        }
    }

    /// Returns the members with an outdated data folder that have recently asked this member for their confirmations.
    pub(crate) fn rewound(&self) -> BTreeSet<RaftId> {
        let mut callers = self.outdated_callers.lock();
        callers.retain(|_, last| now() - *last < OUTDATED_AGE);
        callers.keys().copied().map(RaftId).collect()
    }

    /// Returns the reason why this member does not take part in Raft, or `None` if the member takes part.
    pub(crate) fn reason_for_no_part(&self) -> Option<String> {
        let error = match self.standing() {
            RollbackStatus::Sound | RollbackStatus::Alone { .. } => return None,
            RollbackStatus::Rewound { reason } => NotTakingPart::Rewound(reason),
            RollbackStatus::CatchingUp { .. } => NotTakingPart::CatchingUp,
            RollbackStatus::Waiting { for_members, .. } => self.waiting(&for_members),
        };
        Some(error.to_string())
    }

    /// Returns the reason of a member that waits for the reports of peers.
    pub(super) fn waiting(&self, for_members: &BTreeSet<RaftId>) -> NotTakingPart {
        let state = self.local.state();
        let names: Vec<String> = for_members.iter().map(|id| member_name(&state, *id)).collect();
        NotTakingPart::Waiting(if names.is_empty() { "other members".to_owned() } else { names.join(", ") })
    }

    /// Returns whether the data folder lists no peer, and no newer member has called.
    pub(super) fn is_alone(&self) -> bool {
        self.knows_no_peer() && !self.called_by_newer.load(Ordering::Relaxed)
    }

    fn knows_no_peer(&self) -> bool {
        self.local.peers().keys().eq([&self.local.id()])
    }

    /// Records a call from an unknown member that is newer than the local state. If the data folder lists no peer, the
    /// call shows that the folder is outdated.
    pub(crate) fn note_newer(&self, member: RaftId) {
        let Some(consensus) = self.local.consensus() else { return };

        let is_first_call = !self.called_by_newer.swap(true, Ordering::Relaxed);
        if is_first_call && self.knows_no_peer() && !self.standing().takes_part() {
            consensus.gate.rewind(format!("the newer member {member} has called this node"));
        }
    }

    /// Returns the latest confirmation of the caller that this member has seen.
    pub(crate) fn testify(&self, caller: RaftId, request: &v1::ConfirmedRequest) -> v1::ConfirmedResponse {
        let membership = self.local.membership();
        let callers_key = self.keys.key_of(caller);
        let callers_raft_id =
            callers_key.and_then(|key| self.local.state().node_with_key(&key).map(|node| node.raft_id.0));
        let answer = v1::ConfirmedResponse {
            raft_id: self.local.id().0,
            membership: Some(convert::membership_out(membership.membership())),
            membership_log_id: membership.log_id().as_ref().map(convert::log_id_out),
            callers_raft_id: callers_raft_id.unwrap_or(0),
            ..Default::default()
        };
        let Some(consensus) = self.local.consensus() else { return answer };

        let gate = &consensus.gate;
        let seen = gate.confirmations().seen_of(caller.0);
        if seen > convert::confirmed_in(request.confirmed.as_ref()) {
            self.outdated_callers.lock().insert(caller.0, now());
        }

        let sure = match &*gate.standing() {
            RollbackStatus::Waiting { copied, .. } => !copied,
            standing => standing.takes_part(),
        };
        let vote = Some(convert::elected_out(gate.confirmations().own().vote));
        v1::ConfirmedResponse { seen: Some(convert::confirmed_out(&seen)), vote, sure, ..answer }
    }
}

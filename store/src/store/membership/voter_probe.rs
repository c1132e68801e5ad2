//! Search for the voters that do not answer, for the error of a read or a write without a majority.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use crate::model::id::RaftId;
use crate::model::voters;
use crate::raft::channel::greet;
use crate::raft::types::{RaftPeer, StoredMembership};
use crate::rt::timeout;
use crate::store::LocalNode;
use crate::store::rollback::evidence::RollbackEvidence;

/// Time reserved before the deadline for finding the missing voters.
pub(crate) const PROBE_TIME: Duration = Duration::from_millis(500);

/// A voter that does not answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingVoter {
    /// Raft id of the voter.
    pub raft_id: RaftId,
    /// Name of the node; `None` if the state does not contain the node.
    pub name: Option<String>,
    /// Address of the voter, or the reason why an answering voter does not count.
    pub address: String,
}

impl fmt::Display for MissingVoter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => write!(f, "{name} ({})", self.address),
            None => write!(f, "member {} ({})", self.raft_id, self.address),
        }
    }
}

/// Formats the missing voters for a message.
pub(crate) fn list(missing: &[MissingVoter]) -> String {
    if missing.is_empty() {
        return "every voter answers, but no leader accepts the request: an election is in progress, or this node was \
                removed"
            .into();
    }

    let names: Vec<_> = missing.iter().map(ToString::to_string).collect();
    format!("no answer from {}", names.join(", "))
}

/// Finds the voters that do not answer or cannot take part.
pub(crate) struct VoterProbe {
    local: Arc<LocalNode>,
    evidence: Arc<RollbackEvidence>,
}

impl VoterProbe {
    pub(crate) fn new(local: &Arc<LocalNode>, evidence: &Arc<RollbackEvidence>) -> Self {
        Self { local: Arc::clone(local), evidence: Arc::clone(evidence) }
    }

    /// Returns the voters that do not answer or cannot take part.
    pub(crate) async fn missing(&self) -> Vec<MissingVoter> {
        let me = self.local.id().0;
        let membership = self.local.membership();
        let mut missing = self.unreachable_voters(&membership).await;

        for id in self.evidence.rewound() {
            if membership.voter_ids().any(|voter| voter == id.0) {
                missing.insert(id.0, "its data folder is older than its confirmed entries".to_owned());
            }
        }
        if let Some(reason) = self.evidence.reason_for_no_part()
            && self.local.votes()
        {
            missing.insert(me, format!("this node: {reason}"));
        }

        let state = self.local.state();
        let described = |(id, address): (u64, String)| {
            let name = state.node_with_raft_id(RaftId(id)).map(|node| node.name.clone());
            MissingVoter { raft_id: RaftId(id), name, address }
        };
        missing.into_iter().map(described).collect()
    }

    /// Returns whether a majority of the voters answers. `missing` lists the voters that do not answer.
    pub(crate) fn majority_answers(&self, missing: &[MissingVoter]) -> bool {
        let voters = self.local.membership().voter_ids().count();
        voters.saturating_sub(missing.len()) >= voters::quorum(voters)
    }

    /// Greets all other voters at once. Returns the address of each voter that does not answer, by Raft id.
    async fn unreachable_voters(&self, membership: &StoredMembership) -> BTreeMap<u64, String> {
        let others: BTreeSet<u64> = membership.voter_ids().filter(|id| *id != self.local.id().0).collect();
        let probe = |id: u64| async move {
            let peer = membership.get_node(&id).cloned().unwrap_or_default();
            if self.answers(id, &peer).await { None } else { Some((id, peer.address)) }
        };

        join_all(others.into_iter().map(probe)).await.into_iter().flatten().collect()
    }

    /// Returns whether a member answers at its address.
    async fn answers(&self, id: u64, peer: &RaftPeer) -> bool {
        let Ok(address) = peer.address.parse::<SocketAddr>() else { return false };
        let Ok(Ok((hello, key))) = timeout(PROBE_TIME * 4 / 5, greet(self.local.key(), address)).await else {
            return false;
        };

        // The address alone is no proof, because another daemon may use the address by now.
        let cluster = self.local.cluster().to_string();
        hello.cluster_id == cluster && hello.raft_id == id && key == peer.key
    }
}

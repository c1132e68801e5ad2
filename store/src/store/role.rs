//! Change of a node's role between member and observer.

use std::sync::Arc;

use tonic::Status;

use super::LocalNode;
use super::consensus::Consensus;
use crate::model::id::RaftId;
use crate::raft::channel::Channels;
use crate::rt::watch;

/// New role of a node, which takes effect when the node's store is opened again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NextRole {
    /// Member of the Raft membership, with the current Raft id. See [`Store::open`](super::Store::open).
    Member,
    /// Observer outside the Raft membership, with a Raft id that was never in the membership. See
    /// [`Store::observe`](super::Store::observe).
    Observer {
        /// New Raft id.
        raft_id: RaftId,
    },
}

/// Notices that this node must take another role, and announces the role to the daemon.
pub(crate) struct RoleChange {
    local: Arc<LocalNode>,
    channels: Channels,
    /// `None` while the node keeps its role.
    next: watch::Sender<Option<NextRole>>,
}

impl RoleChange {
    pub(super) fn new(local: &Arc<LocalNode>, channels: &Channels) -> Self {
        Self { local: Arc::clone(local), channels: channels.clone(), next: watch::channel(None).0 }
    }

    /// Waits until this node must take another role.
    pub(super) async fn other_role(&self) -> NextRole {
        let mut next = self.next.subscribe();
        loop {
            if let Some(role) = *next.borrow_and_update() {
                return role;
            }
            // Cannot fail, because `self` has the sender.
            let _ = next.changed().await;
        }
    }

    /// Returns whether this node is about to take another role.
    pub(super) fn is_changing(&self) -> bool {
        self.next.subscribe().borrow().is_some()
    }

    /// Returns the Raft part, for a call from a peer. A Raft call to an observer means that the observer must become a
    /// member.
    ///
    /// # Errors
    ///
    /// This node is still an observer.
    pub(crate) fn in_raft(&self) -> Result<&Consensus, Status> {
        self.local.consensus().ok_or_else(|| {
            self.next.send_replace(Some(NextRole::Member));
            Status::unavailable("this node is an observer, and is about to become a member")
        })
    }

    /// Looks for a newer Raft id of this node in the state and in the answers of peers. With a newer Raft id, this node
    /// continues as an observer.
    pub(super) fn look_for_own_id(&self) {
        // A voter keeps its role until the cluster has removed its vote. If another host has replaced this node, the
        // state has no node with this key.
        let own_key = self.local.key().public();
        let in_state =
            self.local.state().node_with_key(&own_key).map(|node| node.raft_id).filter(|_| !self.local.votes());

        if let Some(raft_id) = in_state.max(self.channels.renewed())
            && raft_id > self.local.id()
        {
            self.observe_as(raft_id);
        }
    }

    /// Makes this node continue as an observer, with another Raft id.
    pub(super) fn observe_as(&self, raft_id: RaftId) {
        self.channels.renew(raft_id);
        self.next.send_replace(Some(NextRole::Observer { raft_id }));
    }
}

//! Keys of nodes and admins. Also finds the keys of members that are newer than the local state.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_proto::v1;

use crate::model::id::RaftId;
use crate::model::time::Timestamp;
use crate::raft::channel::Channels;
use crate::raft::types::{RaftPeer, index_of};
use crate::rt::timeout;
use crate::store::{LocalNode, StoreOptions};
use crate::tls::PublicKey;

/// Interval between two checks of an admin's expiry.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time for a member to send the key of a newer member.
const VOUCH_TIMEOUT: Duration = Duration::from_secs(1);

/// Tells which key belongs to a member or an admin.
pub(crate) struct PeerKeys {
    local: Arc<LocalNode>,
    channels: Channels,
    clock: fn() -> Timestamp,
    /// Keys of members that are newer than the local state, as reported by known members.
    vouched: Mutex<BTreeMap<RaftId, PublicKey>>,
}

impl PeerKeys {
    pub(crate) fn new(options: &StoreOptions, local: &Arc<LocalNode>, channels: &Channels) -> Self {
        Self { local: Arc::clone(local), channels: channels.clone(), clock: options.clock, vouched: Mutex::default() }
    }

    /// Returns whether a member may be newer than the local state. The Raft id of a member is the index of the log
    /// entry that assigned the id. A newer member has a greater id than the index of the local membership, or of the
    /// local state.
    pub(crate) fn may_be_newer(&self, member: RaftId) -> bool {
        let membership = index_of(*self.local.membership().log_id());
        member.index() > membership.min(self.local.applied_index())
    }

    /// Returns whether a node of this cluster has this key. Includes removed nodes that are still in the Raft
    /// membership.
    pub(crate) fn knows(&self, key: &PublicKey) -> bool {
        self.local.membership().nodes().any(|(_, peer)| peer.key == *key)
            || self.local.state().node_with_key(key).is_some()
    }

    /// Returns whether a node of this cluster has this key, or whether the member may be newer than the local state.
    pub(crate) fn has_node(&self, member: RaftId, key: &PublicKey) -> bool {
        self.is_node(member, key) || self.local.state().node_with_key(key).is_some() || self.may_be_newer(member)
    }

    /// Returns whether a node has this Raft id and this key. Needs no search of all nodes, so callers check this first.
    pub(crate) fn is_node(&self, member: RaftId, key: &PublicKey) -> bool {
        self.local.state().node_with_raft_id(member).is_some_and(|node| node.public_key == *key)
    }

    /// Returns whether a member is a voter in the latest membership or in the latest committed membership. Such a
    /// member must not leave yet.
    pub(crate) fn needs_vote_of(&self, member: RaftId) -> bool {
        let status = self.local.raft_status();
        let memberships = [&status.membership, &status.committed_membership];
        memberships.iter().any(|membership| membership.voter_ids().any(|id| id == member.0))
    }

    /// Waits until no node of this cluster has this key any more. The future does not hold the store.
    pub(crate) fn without_node(
        self: &Arc<Self>,
        member: RaftId,
        key: PublicKey,
    ) -> impl Future<Output = ()> + Send + use<> {
        let weak = Arc::downgrade(self);
        let mut departures = self.local.shared().departures();

        async move {
            while weak.upgrade().is_some_and(|keys| keys.has_node(member, &key)) {
                if departures.changed().await.is_err() {
                    return;
                }
            }
        }
    }

    /// Waits until the admin with this key may no longer administer the cluster. Returns `None` if no current admin has
    /// this key. The future does not hold the store.
    pub(crate) fn without_admin(self: &Arc<Self>, key: PublicKey) -> Option<impl Future<Output = ()> + Send + use<>> {
        let weak = Arc::downgrade(self);
        let mut applied = self.local.applied();

        let removed = async move {
            while weak.upgrade().is_some_and(|keys| keys.is_admin(&key)) {
                // An admin's right can expire without a new log entry.
                if let Ok(Err(_)) = timeout(CHECK_INTERVAL, applied.changed()).await {
                    return;
                }
            }
        };
        self.is_admin(&key).then_some(removed)
    }

    /// Returns whether an admin has this key, and has not expired.
    fn is_admin(&self, key: &PublicKey) -> bool {
        self.local.state().admin_with_key(key).is_some_and(|admin| (self.clock)() < admin.until)
    }

    /// Returns the key of a member from the membership, or from the state if the member is about to be added. For a
    /// member that may be newer, also looks in the list of members from this node's admission.
    pub(crate) fn key_of(&self, member: RaftId) -> Option<PublicKey> {
        if let Some(peer) = self.local.membership().get_node(&member.0) {
            return Some(peer.key);
        }
        if let Some(node) = self.local.state().node_with_raft_id(member) {
            return Some(node.public_key);
        }

        let peer = self.local.members_at_admission().get(&member)?;
        self.may_be_newer(member).then_some(peer.key)
    }

    /// Returns the key of a member that is newer than the local state, if a known member vouches for the key.
    pub(crate) async fn vouched_key_of(&self, member: RaftId) -> Option<PublicKey> {
        if let Some(key) = self.vouched.lock().get(&member) {
            return Some(*key);
        }

        let membership = self.local.membership();
        let mut others = self.local.members_at_admission().clone();
        others.extend(membership.nodes().map(|(id, peer)| (RaftId(*id), peer.clone())));
        let others = others.into_iter().filter(|(id, _)| ![self.local.id(), member].contains(id));
        let requests: Vec<_> = others.map(|(id, peer)| Box::pin(self.ask_key(id.0, peer, member))).collect();
        // `select_ok` panics without a future.
        if requests.is_empty() {
            return None;
        }

        let (key, _) = futures::future::select_ok(requests).await.ok()?;
        self.vouched.lock().insert(member, key);
        Some(key)
    }

    /// Asks the peer with the Raft id `id` for the key of `member`.
    async fn ask_key(&self, id: u64, peer: RaftPeer, member: RaftId) -> Result<PublicKey, ()> {
        let mut client = self.channels.peer(id, &peer).map_err(drop)?;
        let request = self.channels.request(id, v1::KeyOfRequest { raft_id: member.0 });
        let answer = timeout(VOUCH_TIMEOUT, client.key_of(request)).await.map_err(drop)?.map_err(drop)?;
        answer.into_inner().public_key.try_into().map_err(drop)
    }
}

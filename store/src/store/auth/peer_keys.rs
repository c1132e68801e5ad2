//! Keys of nodes and admins. Also finds the keys of members that are newer than the local state.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::MutexGuard;
use pontoon_proto::v1;

use crate::model::id::RaftId;
use crate::model::state::State;
use crate::raft::types::{RaftPeer, index_of};
use crate::rt::timeout;
use crate::store::Store;
use crate::store::membership::tasks;
use crate::tls::PublicKey;

/// Interval between two checks of an admin's expiry.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time for a member to send the key of a newer member.
const VOUCH_TIMEOUT: Duration = Duration::from_secs(1);

impl Store {
    /// Returns whether a member may be newer than the local state. The Raft id of a member is the index of the log
    /// entry that assigned the id. A newer member has a greater id than the index of the local membership, or of the
    /// local state.
    pub(crate) fn may_be_newer(&self, member: RaftId) -> bool {
        let membership = index_of(*self.membership().log_id());
        member.index() > membership.min(*self.applied().borrow())
    }

    /// Returns whether a state of this store contains this node. An old state ends before the node's admission. In a
    /// newer state, another host may have replaced the node.
    pub fn is_known_in(&self, state: &State) -> bool {
        // Compare the key, because a founder takes its node id from the state.
        state.applied_index >= self.id().index() && state.node_with_key(&self.key().public()).is_some()
    }

    /// Returns whether a node of this cluster has this key. Includes removed nodes that are still in the Raft
    /// membership.
    pub(crate) fn knows(&self, key: &PublicKey) -> bool {
        self.membership().nodes().any(|(_, peer)| peer.key == *key) || self.state().node_with_key(key).is_some()
    }

    /// Returns whether a node of this cluster has this key, or whether the member may be newer than the local state.
    pub(crate) fn has_node(&self, member: RaftId, key: &PublicKey) -> bool {
        self.is_node(member, key) || self.state().node_with_key(key).is_some() || self.may_be_newer(member)
    }

    /// Returns whether a node has this Raft id and this key. Needs no search of all nodes, so callers check this first.
    pub(crate) fn is_node(&self, member: RaftId, key: &PublicKey) -> bool {
        self.state().node_with_raft_id(member).is_some_and(|node| node.public_key == *key)
    }

    /// Returns whether a member is a voter in the latest membership or in the latest committed membership. Such a
    /// member must not leave yet.
    pub(crate) fn needs_vote_of(&self, member: RaftId) -> bool {
        let status = self.raft_status();
        let memberships = [&status.membership, &status.committed_membership];
        memberships.iter().any(|membership| membership.voter_ids().any(|id| id == member.0))
    }

    /// Waits until no node of this cluster has this key any more.
    pub(crate) fn without_node(&self, member: RaftId, key: PublicKey) -> impl Future<Output = ()> + Send + 'static {
        let (store, mut departures) = (Arc::downgrade(&self.0), self.0.shared.departures());
        async move {
            while tasks::upgrade(&store).is_some_and(|store| store.has_node(member, &key)) {
                if departures.changed().await.is_err() {
                    return;
                }
            }
        }
    }

    /// Waits until the admin with this key may no longer administer the cluster. Returns `None` if no current admin has
    /// this key.
    pub(crate) fn without_admin(&self, key: PublicKey) -> Option<impl Future<Output = ()> + Send + use<>> {
        let clock = self.0.options.clock;
        let may = move |store: &Store| store.state().admin_with_key(&key).is_some_and(|admin| clock() < admin.until);
        let (store, mut applied) = (Arc::downgrade(&self.0), self.applied());
        let removed = async move {
            while tasks::upgrade(&store).is_some_and(|store| may(&store)) {
                // An admin's right can expire without a new log entry.
                if let Ok(Err(_)) = timeout(CHECK_INTERVAL, applied.changed()).await {
                    return;
                }
            }
        };
        may(self).then_some(removed)
    }

    /// Returns the key of a member from the membership, or from the state if the member is about to be added. For a
    /// member that may be newer, also looks in the list of members from this node's admission.
    pub(crate) fn key_of(&self, member: RaftId) -> Option<PublicKey> {
        let membership = self.membership();
        let peer = membership.get_node(&member.0).map(|peer| peer.key);
        let about_to_be = || self.state().node_with_raft_id(member).map(|node| node.public_key);
        let from_admission =
            || self.0.options.members.get(&member).map(|peer| peer.key).filter(|_| self.may_be_newer(member));
        peer.or_else(about_to_be).or_else(from_admission)
    }

    /// Returns the key of a member that is newer than the local state, if a known member vouches for the key.
    pub(crate) async fn vouched_key_of(&self, member: RaftId) -> Option<PublicKey> {
        if let Some(key) = self.vouched().get(&member) {
            return Some(*key);
        }
        let membership = self.membership();
        let mut others = self.0.options.members.clone();
        others.extend(membership.nodes().map(|(id, peer)| (RaftId(*id), peer.clone())));
        let others = others.into_iter().filter(|(id, _)| ![self.id(), member].contains(id));
        let requests = others.map(|(id, peer)| Box::pin(self.ask_key(id.0, peer, member)));
        let requests: Vec<_> = requests.collect();
        if requests.is_empty() {
            return None;
        }
        let (key, _) = futures::future::select_ok(requests).await.ok()?;
        self.vouched().insert(member, key);
        Some(key)
    }

    async fn ask_key(&self, id: u64, peer: RaftPeer, member: RaftId) -> Result<PublicKey, ()> {
        let mut client = self.0.channels.peer(id, &peer).map_err(drop)?;
        let request = self.0.channels.request(id, v1::KeyOfRequest { raft_id: member.0 });
        let answer = timeout(VOUCH_TIMEOUT, client.key_of(request)).await.map_err(drop)?.map_err(drop)?;
        answer.into_inner().public_key.try_into().map_err(drop)
    }

    fn vouched(&self) -> MutexGuard<'_, BTreeMap<RaftId, PublicKey>> {
        self.0.vouched.0.lock()
    }
}

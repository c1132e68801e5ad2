//! Place of this member in the Raft membership. No member contacts a node that was removed or never added, so the node
//! must ask.

use std::sync::Arc;
use std::time::Duration;

use pontoon_proto::v1;
use tokio_util::sync::CancellationToken;

use super::{CHECK_INTERVAL, STEP_TIMEOUT};
use crate::model::command::{Command, Outcome};
use crate::raft::channel::PeerClient;
use crate::rt::{Instant, now, timeout};
use crate::store::contact::Contact;
use crate::store::role::RoleChange;
use crate::store::write::route::{Proposed, decode_proposed};
use crate::store::{LocalNode, Requests, StoreOptions};

/// Time without contact to a leader after which a node asks whether it is still a member.
const LONELY_AGE: Duration = Duration::from_secs(5);

/// Finds out whether this node is still in the membership, and gets a new Raft id for a node without a place there.
pub(crate) struct OwnMembership {
    local: Arc<LocalNode>,
    contact: Arc<Contact>,
    role: Arc<RoleChange>,
    requests: Requests,
    election_max: Duration,
}

impl OwnMembership {
    pub(crate) fn new(options: &StoreOptions, contact: &Arc<Contact>, role: &Arc<RoleChange>) -> Self {
        Self {
            local: Arc::clone(&contact.local),
            contact: Arc::clone(contact),
            role: Arc::clone(role),
            requests: options.requests.clone(),
            election_max: options.timing.election_max,
        }
    }

    /// Keeps the connections to the current members, and checks the place of this node among the members. `opened` is
    /// the time at which the store was opened.
    pub(super) async fn check(&self, opened: Instant, ending: &CancellationToken) {
        let membership = self.local.membership();
        self.contact.channels.keep(membership.nodes().map(|(id, peer)| (*id, peer.clone())).collect());

        ending.run_until_cancelled(self.ask_whether_removed()).await;
        self.role.look_for_own_id();
        if now() - opened > LONELY_AGE {
            ending.run_until_cancelled(self.ask_whether_outside()).await;
        }
    }

    /// Asks the known voters whether this node was removed, while no leader contacts this node. A learner never stands
    /// for election, and no member contacts a removed node. Without this question, a removed learner would wait
    /// forever.
    async fn ask_whether_removed(&self) {
        let channels = &self.contact.channels;
        let membership = self.local.membership();
        if self.local.votes() || !channels.alone_for(self.election_max) {
            return;
        }

        for id in membership.voter_ids() {
            let Some(peer) = membership.get_node(&id) else { continue };
            let Ok(mut client) = channels.peer(id, peer) else { continue };
            // Any call will do: `note` reads the removal from the status of the answer.
            let call = client.read_index(channels.request(id, v1::ReadIndexRequest {}));
            if let Ok(answer) = timeout(CHECK_INTERVAL, call).await {
                channels.note(&answer);
            }
        }
    }

    /// Asks a leader for a new Raft id if this node found no place in the membership. No member contacts such a node.
    /// With the new Raft id, the node continues as an observer.
    async fn ask_whether_outside(&self) {
        // A node that is about to change its role already has a new Raft id, and must not get a third one.
        if self.local.leads() || self.role.is_changing() || !self.contact.channels.alone_for(LONELY_AGE) {
            return;
        }

        let me = self.local.id();
        let mut peers = self.local.members_at_admission().clone();
        peers.extend(self.local.peers());
        peers.remove(&me);

        for (id, peer) in &peers {
            let Some(leader) = self.contact.leader_known_by(id.0, peer).await else { continue };
            if leader.membership.members.contains_key(&me.0) {
                continue;
            }
            if self.retire_through(leader.id, leader.client).await {
                return;
            }
        }
    }

    /// Asks a leader to give this node a new Raft id, which was never in the membership. Returns false if the leader
    /// does not answer.
    pub(crate) async fn retire_through(&self, leader: u64, mut client: PeerClient) -> bool {
        let numbered = self.requests.begin().await;
        let request = v1::ProposeRequest {
            request: Some(numbered.id(self.local.node()).into()),
            command: Some((&Command::RetireMember { node: self.local.node() }).into()),
            origin: None,
            first_try: true,
        };

        let call = client.propose(self.contact.channels.request(leader, request));
        let Ok(answer) = timeout(STEP_TIMEOUT, call).await else { return false };
        self.contact.channels.note(&answer);

        let done = answer.ok().and_then(|answer| decode_proposed(answer.into_inner()).ok());
        if let Some(Proposed::Done { result, .. }) = done
            && let Ok(Outcome::Node(node)) = *result
        {
            // Take over the new Raft id at once: another request meanwhile would give the node a third Raft id.
            self.role.observe_as(node.raft_id);
        }
        true
    }
}

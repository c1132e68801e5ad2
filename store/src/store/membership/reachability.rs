//! Address at which the other nodes reach this node.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use pontoon_proto::v1;
use thiserror::Error;
use tonic::{Code, Status};

use crate::model::command::{Outcome, Proposal};
use crate::model::rejection::Rejection;
use crate::raft::channel::answers_at;
use crate::raft::types::RaftPeer;
use crate::rt::timeout;
use crate::store::contact::Contact;
use crate::store::write::forward::Forwarder;
use crate::store::{LocalNode, Requests, StoreOptions};

/// Maximum time for a peer to call back. The peer gives up after 1.5 seconds.
const CALL_BACK_TIMEOUT: Duration = Duration::from_secs(4);

/// Reason why an address is not accepted for this node.
#[derive(Debug, Error)]
pub enum ReachError {
    /// A peer does not reach this node at the address.
    #[error("{from} cannot reach this node at {address}: {reason}")]
    Unreachable {
        /// Member that has tried the address.
        from: String,
        /// Address that was tried.
        address: SocketAddr,
        /// Reason for the failure.
        reason: String,
    },
    /// The leader has refused the command.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// No leader is known to have accepted the command.
    #[error("no leader is known to have accepted the change: {reason}")]
    NotTaken {
        /// Reason for the latest failure.
        reason: String,
    },
    /// No peer could be asked.
    #[error("no other member could test the address {address} of this node: {reason}")]
    Nobody {
        /// Address that was to be tried.
        address: SocketAddr,
        /// Reason for the latest failure.
        reason: String,
    },
}

/// Tests a new address of this node, and writes commands while no member can reach this node.
pub(crate) struct Reachability {
    local: Arc<LocalNode>,
    contact: Arc<Contact>,
    forwarder: Arc<Forwarder>,
    requests: Requests,
}

impl Reachability {
    pub(crate) fn new(options: &StoreOptions, contact: &Arc<Contact>, forwarder: &Arc<Forwarder>) -> Self {
        Self {
            local: Arc::clone(&contact.local),
            contact: Arc::clone(contact),
            forwarder: Arc::clone(forwarder),
            requests: options.requests.clone(),
        }
    }

    /// Asks a peer to call this node back at an address. In a cluster without peers, this node makes the call itself.
    pub(crate) async fn answers_at(&self, address: SocketAddr) -> Result<(), ReachError> {
        let others = self.local.other_peers();
        if others.is_empty() {
            let key = self.local.key();
            let answered = answers_at(key, address, &key.public()).await;
            return answered.map_err(|reason| ReachError::Unreachable {
                from: "this host".to_owned(),
                address,
                reason,
            });
        }

        // After an address change of this host, the open connections no longer work.
        self.contact.channels.close();
        self.forwarder.close();

        // No peer can call a node behind NAT, at any address.
        let me = self.local.node();
        if self.local.state().nodes.get(&me).is_some_and(|own| own.behind_nat) {
            return Ok(());
        }

        let mut reason = String::new();
        for (id, peer) in others {
            match self.ask_to_call_back(id.0, &peer, address).await {
                Ok(()) => return Ok(()),
                Err(status) if status.code() == Code::FailedPrecondition => {
                    let from = self.local.state().node_with_raft_id(id).map(|node| node.name.clone());
                    let from = from.unwrap_or(peer.address);
                    return Err(ReachError::Unreachable { from, address, reason: status.message().to_owned() });
                }
                Err(status) => reason = format!("{}: {}", peer.address, status.message()),
            }
        }
        Err(ReachError::Nobody { address, reason })
    }

    /// Writes a command through a leader that peers know. This node may not know the leader, because no member can
    /// reach a node that has moved.
    pub(crate) async fn propose_through_others(&self, proposal: Proposal) -> Result<Outcome, ReachError> {
        let numbered = self.requests.begin().await;
        let mut message = v1::ProposeRequest {
            request: Some(numbered.id(self.local.node()).into()),
            command: Some((&proposal.command).into()),
            origin: proposal.origin.as_ref().map(Into::into),
            first_try: true,
        };

        let mut reason = "this cluster has no other member".to_owned();
        for (id, peer) in self.local.other_peers() {
            reason = format!("{} knows no leader, or does not answer", peer.address);
            let Some(mut leader) = self.contact.leader_known_by(id.0, &peer).await else { continue };

            let request = self.contact.channels.request(leader.id, message.clone());
            let response = timeout(CALL_BACK_TIMEOUT, leader.client.propose(request)).await;
            message.first_try = false;
            match response.unwrap_or_else(|_| Err(Status::unavailable("no answer"))) {
                Ok(answer) => {
                    let decoded = crate::codec::result(answer.into_inner().response.unwrap_or_default());
                    let result = decoded.map_err(|error| ReachError::NotTaken { reason: error.to_string() })?;
                    return result.map_err(ReachError::Rejected);
                }
                Err(status) => reason = format!("{}: {}", peer.address, status.message()),
            }
        }
        Err(ReachError::NotTaken { reason })
    }

    async fn ask_to_call_back(&self, id: u64, peer: &RaftPeer, address: SocketAddr) -> Result<(), Status> {
        let channels = &self.contact.channels;
        let mut client = channels.peer(id, peer).map_err(|error| Status::unavailable(crate::error_chain(&error)))?;

        let request = v1::CallBackRequest { address: address.to_string() };
        let response = timeout(CALL_BACK_TIMEOUT, client.call_back(channels.request(id, request))).await;
        let answer = response.unwrap_or_else(|_| Err(Status::unavailable("no answer")));
        channels.note(&answer);
        answer.map(drop)
    }
}

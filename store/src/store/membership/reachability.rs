//! Address at which the other nodes reach this node.

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::BoxFuture;
use pontoon_proto::v1;
use thiserror::Error;
use tonic::Code;

use crate::model::command::{Outcome, Proposal};
use crate::model::id::RaftId;
use crate::model::rejection::Rejection;
use crate::raft::channel::answers_at;
use crate::raft::types::RaftPeer;
use crate::rt::timeout;
use crate::store::Store;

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

impl Store {
    /// Asks a peer to call this node back at an address. In a cluster without peers, this node makes the call itself.
    ///
    /// # Errors
    ///
    /// The call fails, or no peer answers.
    pub fn answers_at(&self, address: SocketAddr) -> BoxFuture<'_, Result<(), ReachError>> {
        Box::pin(async move {
            let others: Vec<(u64, RaftPeer)> =
                self.peers().into_iter().filter(|(id, _)| *id != self.id()).map(|(id, peer)| (id.0, peer)).collect();
            if others.is_empty() {
                let key = self.key();
                let looked = answers_at(key, address, &key.public()).await;
                return looked.map_err(|reason| ReachError::Unreachable {
                    from: "this host".to_owned(),
                    address,
                    reason,
                });
            }
            self.0.channels.close();
            self.0.writes.forwarder.close();
            let mut reason = String::new();
            for (id, peer) in others {
                match self.ask_to_call_back(id, &peer, address).await {
                    Ok(()) => return Ok(()),
                    Err(status) if status.code() == Code::FailedPrecondition => {
                        let from = self.state().node_with_raft_id(RaftId(id)).map(|node| node.name.clone());
                        let from = from.unwrap_or(peer.address);
                        return Err(ReachError::Unreachable { from, address, reason: status.message().to_owned() });
                    }
                    Err(status) => reason = format!("{}: {}", peer.address, status.message()),
                }
            }
            Err(ReachError::Nobody { address, reason })
        })
    }

    /// Writes a command through a leader that peers know. This node may not know the leader, because no member can
    /// reach a node that has moved.
    ///
    /// # Errors
    ///
    /// No peer knows a leader, or the leader did not accept the command.
    pub fn propose_through_others(&self, proposal: Proposal) -> BoxFuture<'_, Result<Outcome, ReachError>> {
        Box::pin(async move {
            let numbered = self.0.options.requests.begin().await;
            let mut message = v1::ProposeRequest {
                request: Some(self.request_id(numbered.number).into()),
                command: Some((&proposal.command).into()),
                origin: proposal.origin.as_ref().map(Into::into),
                first_try: true,
            };
            let mut reason = "this cluster has no other member".to_owned();
            for (id, peer) in self.peers().into_iter().filter(|(id, _)| *id != self.id()) {
                reason = format!("{} knows no leader, or does not answer", peer.address);
                let Some((leader, mut client, _)) = self.leader_known_by(id.0, &peer).await else { continue };
                let response =
                    timeout(CALL_BACK_TIMEOUT, client.propose(self.0.channels.request(leader, message.clone()))).await;
                message.first_try = false;
                match response.unwrap_or_else(|_| Err(tonic::Status::unavailable("no answer"))) {
                    Ok(answer) => {
                        let result = crate::codec::result(answer.into_inner().response.unwrap_or_default());
                        return result
                            .map_err(|error| ReachError::NotTaken { reason: error.to_string() })?
                            .map_err(Into::into);
                    }
                    Err(status) => reason = format!("{}: {}", peer.address, status.message()),
                }
            }
            Err(ReachError::NotTaken { reason })
        })
    }

    async fn ask_to_call_back(&self, id: u64, peer: &RaftPeer, address: SocketAddr) -> Result<(), tonic::Status> {
        let unusable = |error: &dyn std::error::Error| tonic::Status::unavailable(crate::error_chain(error));
        let mut client = self.0.channels.peer(id, peer).map_err(|error| unusable(&error))?;
        let request = v1::CallBackRequest { address: address.to_string() };
        let response = timeout(CALL_BACK_TIMEOUT, client.call_back(self.0.channels.request(id, request))).await;
        let answer = response.unwrap_or_else(|_| Err(tonic::Status::unavailable("no answer")));
        self.0.channels.note(&answer);
        answer.map(drop)
    }
}

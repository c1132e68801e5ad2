//! Questions of one node about the host of another node. The store carries the calls, and the daemon answers them.

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use pontoon_proto::v1;
use pontoon_proto::v1::inquiry_client::InquiryClient;
use tonic::{Request, Response, Status};

use super::StoreSlot;
use crate::model::id::NodeId;
use crate::raft::types::RaftPeer;
use crate::rt::timeout;

/// Future with the answer to an inquiry.
pub type InquiryAnswer = BoxFuture<'static, Result<v1::InquireResponse, Status>>;

type Answering = Box<dyn Fn(v1::InquireRequest) -> InquiryAnswer + Send + Sync>;

/// The daemon's function that answers. Clones share the function.
#[derive(Clone, Default)]
pub(super) struct Responder(Arc<OnceLock<Answering>>);

impl fmt::Debug for Responder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Responder").finish_non_exhaustive()
    }
}

impl Responder {
    async fn answer(&self, request: v1::InquireRequest) -> Result<v1::InquireResponse, Status> {
        self.0.get().ok_or_else(|| Status::unavailable("the daemon is starting"))?(request).await
    }
}

impl StoreSlot {
    /// Sets the function that answers inquiries. Only the first call counts.
    pub fn answer_inquiries(&self, answer: impl Fn(v1::InquireRequest) -> InquiryAnswer + Send + Sync + 'static) {
        self.responder.0.get_or_init(|| Box::new(answer));
    }

    /// Asks a node, which may be this node. Needs no majority. A node of an earlier release answers `Unimplemented`.
    pub fn inquire(&self, node: NodeId, request: v1::InquireRequest, limit: Duration) -> InquiryAnswer {
        let slot = self.clone();
        Box::pin(async move {
            let answer = timeout(limit, slot.call(node, request)).await;
            answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time")))
        })
    }

    async fn call(&self, node: NodeId, request: v1::InquireRequest) -> Result<v1::InquireResponse, Status> {
        let store = self.any()?;
        if node == store.node() {
            return self.responder.answer(request).await;
        }
        let known = store.state().nodes.get(&node).map(|of| (of.raft_id.0, of.advertise.to_string(), of.public_key));
        let (id, address, key) = known.ok_or_else(|| Status::not_found("the node was removed"))?;
        let link = store.jobs.channels.temporary(id, &RaftPeer { address, key });
        let mut client = InquiryClient::new(link.map_err(|error| Status::unavailable(error.to_string()))?);
        client.inquire(store.jobs.channels.request(id, request)).await.map(Response::into_inner)
    }
}

/// Server side of the inquiries.
#[derive(Debug, Clone)]
pub(super) struct InquiryService(pub(super) StoreSlot);

#[tonic::async_trait]
impl v1::inquiry_server::Inquiry for InquiryService {
    async fn inquire(&self, request: Request<v1::InquireRequest>) -> Result<Response<v1::InquireResponse>, Status> {
        self.0.current_member(&request).await?;
        self.0.responder.answer(request.into_inner()).await.map(Response::new)
    }
}

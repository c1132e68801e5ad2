//! Questions of one node about the host of another node. The store carries the calls, and the daemon answers them.
//!
//! A few nodes with public addresses are *hubs*. Each node behind NAT keeps a reverse connection to each hub, and a hub
//! forwards the inquiries of the other nodes.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::{self, BoxFuture, join_all, select, select_ok};
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, TryStreamExt};
use pontoon_proto::v1;
use pontoon_proto::v1::inquiry_client::InquiryClient;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use tracing::debug;

use super::StoreSlot;
use super::reverse::{MAX_INQUIRIES, numbered};
use super::service::{node_of, split};
use crate::model::id::NodeId;
use crate::model::level::RELAYS;
use crate::model::object::NodeState;
use crate::model::state::State;
use crate::raft::channel::{Caller, Channels, Link, shown};
use crate::raft::types::RaftPeer;
use crate::rt::{sleep, timeout};
use crate::store::Store;

/// Maximum number of hubs.
const MAX_HUBS: usize = 3;
/// Delay before a new reverse connection, and the interval of the checks for other hubs.
const RETRY_DELAY: Duration = Duration::from_secs(1);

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

    /// Names the nodes that this host reaches only through a relay. Inquiries to these nodes may pass a hub.
    pub fn set_relayed(&self, nodes: BTreeSet<NodeId>) {
        *self.relayed.write() = nodes;
    }

    async fn call(&self, node: NodeId, request: v1::InquireRequest) -> Result<v1::InquireResponse, Status> {
        let store = self.any()?;
        let me = store.node();
        if node == me {
            return self.responder.answer(request).await;
        }
        if let Some(answer) = self.reverse.ask(node, &request) {
            return answer.await;
        }

        let is_relayed = self.relayed.read().contains(&node);
        let hops = first_hops(&store.state(), me, node, is_relayed);
        let mut hop = match hops.as_slice() {
            [] => return Err(not_connected()),
            [only] => Hop::to(&store, *only)?,
            // Some inquiries have effects, so an empty inquiry finds the way.
            several => select_ok(several.iter().map(|hop| Hop::tested(&store, *hop, node).boxed())).await?.0,
        };
        hop.ask(node, request).await
    }

    /// Keeps a reverse connection to each hub, and answers the inquiries there. Never ends.
    pub fn keep_reverse_connections(&self) -> BoxFuture<'_, ()> {
        let current_hubs = move || self.get().map(|store| hubs(&store.state())).unwrap_or_default();

        Box::pin(async move {
            loop {
                let hubs = current_hubs();
                let connections = join_all(hubs.iter().map(|hub| self.keep_connection(*hub)));
                let change = async {
                    while current_hubs() == hubs {
                        sleep(RETRY_DELAY).await;
                    }
                };

                // Without a hub, the connections end at once.
                select(connections.then(|_| future::pending::<()>()).boxed(), change.boxed()).await;
            }
        })
    }

    async fn keep_connection(&self, hub: NodeId) {
        loop {
            let ended = self.answer_hub(hub).await;
            debug!(%hub, ?ended, "a reverse connection has ended");
            sleep(RETRY_DELAY).await;
        }
    }

    /// Opens a reverse connection, and answers until the connection ends.
    async fn answer_hub(&self, hub: NodeId) -> Result<(), Status> {
        let mut hop = Hop::to(&self.any()?, hub)?;
        let (answers, unsent) = mpsc::channel(1);
        let request = hop.channels.request(hop.raft_id, ReceiverStream::new(unsent));
        let inquiries = hop.client.reverse(request).await?.into_inner();

        let answers = &answers;
        let answer = |v1::NumberedInquiry { number, inquiry }| async move {
            let result = self.responder.answer(inquiry.unwrap_or_default()).await;
            answers.send(numbered(number, result)).await.map_err(|_| Status::unavailable("the hub takes no answers"))
        };
        inquiries.try_for_each_concurrent(MAX_INQUIRIES, answer).await
    }
}

/// Returns the hubs of a cluster.
fn hubs(state: &State) -> BTreeSet<NodeId> {
    let mut able = Vec::from_iter(state.nodes.values().filter(|node| !node.behind_nat && node.feature_level >= RELAYS));
    able.sort_by_key(|node| node.state == NodeState::Down);
    able.into_iter().take(MAX_HUBS).map(|node| node.id).collect()
}

/// Returns the nodes that node `me` may call with an inquiry for `target`.
fn first_hops(state: &State, me: NodeId, target: NodeId, is_relayed: bool) -> Vec<NodeId> {
    let (Some(own), Some(other)) = (state.nodes.get(&me), state.nodes.get(&target)) else { return vec![target] };
    let is_hidden = other.behind_nat && other.feature_level >= RELAYS;
    if !is_hidden && !is_relayed {
        return vec![target];
    }

    // Two nodes behind the same router need no hub.
    let may_reach = !is_hidden || own.behind_nat && own.advertise != other.advertise;
    let hubs = hubs(state).into_iter().filter(|hub| ![me, target].contains(hub));
    may_reach.then_some(target).into_iter().chain(hubs).collect()
}

fn not_connected() -> Status {
    Status::unavailable("the node is behind NAT, and has opened no connection")
}

/// Connection to the asked node, or to a hub.
struct Hop {
    node: NodeId,
    raft_id: u64,
    client: InquiryClient<Link>,
    channels: Channels,
}

impl Hop {
    fn to(store: &Store, node: NodeId) -> Result<Self, Status> {
        let known = store.state().nodes.get(&node).map(|known| (known.raft_id.0, RaftPeer::of_node(known)));
        let (raft_id, peer) = known.ok_or_else(|| Status::not_found("the node was removed"))?;

        let channels = store.jobs.channels.clone();
        let link = channels.temporary(raft_id, &peer).map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Self { node, raft_id, client: InquiryClient::new(link), channels })
    }

    /// Returns the connection to a node, once `target` has answered there.
    async fn tested(store: &Store, node: NodeId, target: NodeId) -> Result<Self, Status> {
        let mut hop = Self::to(store, node)?;
        hop.ask(target, v1::InquireRequest::default()).await?;
        Ok(hop)
    }

    async fn ask(&mut self, target: NodeId, inquiry: v1::InquireRequest) -> Result<v1::InquireResponse, Status> {
        let answer = if target == self.node {
            self.client.inquire(self.channels.request(self.raft_id, inquiry)).await
        } else {
            let request = v1::ForwardInquiryRequest { node: target.0, inquiry: Some(inquiry) };
            self.client.forward_inquiry(self.channels.request(self.raft_id, request)).await
        };
        answer.map(Response::into_inner)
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

    async fn forward_inquiry(
        &self,
        request: Request<v1::ForwardInquiryRequest>,
    ) -> Result<Response<v1::InquireResponse>, Status> {
        let store = self.0.current_member(&request).await?;
        let node = NodeId(request.get_ref().node);
        let inquiry = request.into_inner().inquiry.unwrap_or_default();
        let is_behind_nat = store.state().nodes.get(&node).is_some_and(|known| known.behind_nat);

        let answer = if is_behind_nat {
            self.0.reverse.ask(node, &inquiry).ok_or_else(not_connected)?.await
        } else {
            Hop::to(&store, node)?.ask(node, inquiry).await
        };
        answer.map(Response::new)
    }

    type ReverseStream = BoxStream<'static, Result<v1::NumberedInquiry, Status>>;

    async fn reverse(
        &self,
        request: Request<Streaming<v1::NumberedAnswer>>,
    ) -> Result<Response<Self::ReverseStream>, Status> {
        let (call, answers) = split(request);
        let store = self.0.current_member(&call).await?;
        let caller = Caller::of(call.metadata())?.from;
        let removed = store.jobs.keys.without_node(caller, shown(&call)?.key);

        let inquiries = self.0.reverse.accept(node_of(&store, caller)?, answers).map(Ok);
        Ok(Response::new(inquiries.take_until(removed.boxed()).take_until(store.jobs.lifecycle.ended()).boxed()))
    }
}

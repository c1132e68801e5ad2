//! Questions of one node about the host of another node. The store carries the calls, and the daemon answers them.
//!
//! A few nodes with public addresses are *hubs*. Each node behind NAT keeps a reverse connection to each hub, and a hub
//! forwards the inquiries and the calls of the other nodes.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::{self, BoxFuture, join_all, select, select_ok};
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, TryFutureExt, TryStreamExt};
use pontoon_proto::v1;
use pontoon_proto::v1::inquiry_client::InquiryClient;
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};
use tracing::debug;

use super::StoreSlot;
use super::methods::NodeMethod;
use super::reverse::{Answer, MAX_INQUIRIES, Question, numbered};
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

/// Future with the encoded response to a call. `None`: the daemon lacks the method.
pub type CallAnswer = BoxFuture<'static, Result<Option<Vec<u8>>, Status>>;

type Answering<Q, A> = Arc<OnceLock<Box<dyn Fn(Q) -> A + Send + Sync>>>;

/// The daemon's functions that answer. Clones share the functions.
#[derive(Clone, Default)]
pub(super) struct Responder {
    inquiries: Answering<v1::InquireRequest, InquiryAnswer>,
    calls: Answering<v1::CallRequest, CallAnswer>,
}

impl fmt::Debug for Responder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Responder").finish_non_exhaustive()
    }
}

impl Responder {
    async fn answer(&self, question: Question) -> Result<Answer, Status> {
        let starting = || Status::unavailable("the daemon is starting");
        let mut answer = Answer::default();

        match question {
            Question::Inquiry(inquiry) => answer.facts = self.inquiries.get().ok_or_else(starting)?(*inquiry).await?,
            Question::Call(call) => answer.response = self.calls.get().ok_or_else(starting)?(call).await?,
        }
        Ok(answer)
    }
}

impl StoreSlot {
    /// Sets the function that answers inquiries. Only the first call counts.
    pub fn answer_inquiries(&self, answer: impl Fn(v1::InquireRequest) -> InquiryAnswer + Send + Sync + 'static) {
        self.responder.inquiries.get_or_init(|| Box::new(answer));
    }

    /// Sets the function that answers the calls of methods. Only the first function counts.
    pub fn answer_calls(&self, answer: impl Fn(v1::CallRequest) -> CallAnswer + Send + Sync + 'static) {
        self.responder.calls.get_or_init(|| Box::new(answer));
    }

    /// Asks a node, which may be this node. Needs no majority. A node of an earlier release answers `Unimplemented`.
    pub fn inquire(&self, node: NodeId, request: v1::InquireRequest, limit: Duration) -> InquiryAnswer {
        self.ask(node, Question::Inquiry(Box::new(request)), limit).map_ok(|answer| answer.facts).boxed()
    }

    /// Calls a method of a node's daemon, on the way of an inquiry. `None`: the daemon runs, but lacks the method.
    pub fn call<M: NodeMethod>(
        &self,
        node: NodeId,
        request: &M,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Option<M::Response>, Status>> {
        let call = v1::CallRequest { node: node.0, method: M::NAME.to_owned(), request: request.encode_to_vec() };
        let answer = self.ask(node, Question::Call(call), limit);

        Box::pin(async move {
            let response = answer.await?.response.map(|bytes| M::Response::decode(bytes.as_slice()));
            response.transpose().map_err(|error| Status::internal(error.to_string()))
        })
    }

    fn ask(&self, node: NodeId, question: Question, limit: Duration) -> BoxFuture<'static, Result<Answer, Status>> {
        let slot = self.clone();
        Box::pin(async move {
            let answer = timeout(limit, slot.send(node, question)).await;
            answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time")))
        })
    }

    /// Names the nodes that this host reaches only through a relay. Inquiries to these nodes may pass a hub.
    pub fn set_relayed(&self, nodes: BTreeSet<NodeId>) {
        *self.relayed.write() = nodes;
    }

    async fn send(&self, node: NodeId, question: Question) -> Result<Answer, Status> {
        let store = self.any()?;
        let me = store.node();
        if node == me {
            return self.responder.answer(question).await;
        }
        if let Some(answer) = self.reverse.ask(node, &question) {
            return answer.await;
        }

        let is_relayed = self.relayed.read().contains(&node);
        let hops = first_hops(&store.state(), me, node, is_relayed);
        // Some questions have effects, so an empty question finds the way.
        let test = |hop: &NodeId| Hop::tested(&store, *hop, node, question.emptied()).boxed();
        let mut hop = match hops.as_slice() {
            [] => return Err(not_connected()),
            [only] => Hop::to(&store, *only)?,
            several => select_ok(several.iter().map(test)).await?.0,
        };
        hop.ask(node, question).await
    }

    /// Passes a question on, as a hub.
    async fn forward(&self, store: &Store, node: NodeId, question: Question) -> Result<Answer, Status> {
        let is_behind_nat = store.state().nodes.get(&node).is_some_and(|known| known.behind_nat);
        if is_behind_nat {
            self.reverse.ask(node, &question).ok_or_else(not_connected)?.await
        } else {
            Hop::to(store, node)?.ask(node, question).await
        }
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
        let answer = |inquiry: v1::NumberedInquiry| async move {
            let number = inquiry.number;
            let result = self.responder.answer(inquiry.into()).await;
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
    async fn tested(store: &Store, node: NodeId, target: NodeId, test: Question) -> Result<Self, Status> {
        let mut hop = Self::to(store, node)?;
        hop.ask(target, test).await?;
        Ok(hop)
    }

    async fn ask(&mut self, target: NodeId, question: Question) -> Result<Answer, Status> {
        let mut answer = Answer::default();
        match question {
            Question::Inquiry(inquiry) => answer.facts = self.inquire(target, *inquiry).await?,
            Question::Call(call) => {
                let result = self.client.call(self.channels.request(self.raft_id, call)).await;
                answer.response = response_of(result.map(Response::into_inner), target == self.node)?;
            }
        }
        Ok(answer)
    }

    async fn inquire(&mut self, target: NodeId, inquiry: v1::InquireRequest) -> Result<v1::InquireResponse, Status> {
        let answer = if target == self.node {
            self.client.inquire(self.channels.request(self.raft_id, inquiry)).await
        } else {
            let request = v1::ForwardInquiryRequest { node: target.0, inquiry: Some(inquiry) };
            self.client.forward_inquiry(self.channels.request(self.raft_id, request)).await
        };
        answer.map(Response::into_inner)
    }
}

/// Returns the response in the result of a call. A hub of an earlier release tells nothing about the called node.
fn response_of(result: Result<v1::CallResponse, Status>, is_direct: bool) -> Result<Option<Vec<u8>>, Status> {
    match result {
        Ok(answer) => Ok(answer.response),
        Err(status) if status.code() != Code::Unimplemented => Err(status),
        Err(_) if is_direct => Ok(None),
        Err(_) => Err(Status::unavailable("the hub runs an earlier release, and passes no calls on")),
    }
}

/// Server side of the inquiries.
#[derive(Debug, Clone)]
pub(super) struct InquiryService(pub(super) StoreSlot);

#[tonic::async_trait]
impl v1::inquiry_server::Inquiry for InquiryService {
    async fn inquire(&self, request: Request<v1::InquireRequest>) -> Result<Response<v1::InquireResponse>, Status> {
        self.0.current_member(&request).await?;
        let question = Question::Inquiry(Box::new(request.into_inner()));
        Ok(Response::new(self.0.responder.answer(question).await?.facts))
    }

    async fn forward_inquiry(
        &self,
        request: Request<v1::ForwardInquiryRequest>,
    ) -> Result<Response<v1::InquireResponse>, Status> {
        let store = self.0.current_member(&request).await?;
        let node = NodeId(request.get_ref().node);
        let question = Question::Inquiry(Box::new(request.into_inner().inquiry.unwrap_or_default()));

        Ok(Response::new(self.0.forward(&store, node, question).await?.facts))
    }

    async fn call(&self, request: Request<v1::CallRequest>) -> Result<Response<v1::CallResponse>, Status> {
        let store = self.0.current_member(&request).await?;
        let node = NodeId(request.get_ref().node);
        let question = Question::Call(request.into_inner());

        let answer = if node == store.node() {
            self.0.responder.answer(question).await?
        } else {
            self.0.forward(&store, node, question).await?
        };
        Ok(Response::new(v1::CallResponse { response: answer.response }))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_daemon_lacks_the_method_but_an_earlier_hub_is_no_answer() {
        let code = |result, is_direct| response_of(result, is_direct).map_err(|status| status.code());
        let refusal = || Err(Status::unimplemented(""));

        assert_eq!(code(refusal(), true), Ok(None));
        assert_eq!(code(refusal(), false), Err(Code::Unavailable));
        assert_eq!(code(Err(Status::deadline_exceeded("")), true), Err(Code::DeadlineExceeded));
        assert_eq!(code(Ok(v1::CallResponse { response: Some(Vec::new()) }), false), Ok(Some(Vec::new())));
    }
}

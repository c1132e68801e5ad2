//! Server side of the calls between members.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures::FutureExt;
use futures::stream::{BoxStream, StreamExt};
use pontoon_proto::{Secret, v1};
use tonic::{Request, Response, Status, Streaming};
use tracing::info;
use zeroize::Zeroizing;

use super::StoreSlot;
use super::denials::DenialReason;
use crate::model::admin::Origin;
use crate::model::command::{AdmitNode, Command, Outcome};
use crate::model::entry::{Entry, RequestId};
use crate::model::hash::TokenHash;
use crate::model::id::{NetworkId, NodeId, RaftId};
use crate::model::log_index::LogIndex;
use crate::model::object::Voting;
use crate::model::rejection::{Reason, Rejection};
use crate::model::state::Session;
use crate::model::time::Timestamp;
use crate::raft::channel::{CALL_BACK_TIMEOUT, Caller, answers_at, shown};
use crate::raft::convert;
use crate::status::{ADVERTISE_UNREACHABLE, NO_QUORUM, UNKNOWN_OUTCOME, rejected, with_reason};
use crate::store::{CertifyError, DiskLevel, ProposeError, Proposed, ReadError, Store, hash_out, was_not_sent};
use crate::tls::{NodeKey, PresentedChain};
use crate::watch::{EventSource, ObserverEvents, Watcher};

/// Timeout for writing an admission. The whole admission takes less than 10 s, with the checks, the call back and the
/// certificate.
const ADMIT_TIMEOUT: Duration = Duration::from_secs(3);

/// Implementation of the port's gRPC services.
#[derive(Debug, Clone)]
pub(crate) struct Service {
    slot: StoreSlot,
}

impl Service {
    pub(crate) fn new(slot: StoreSlot) -> Self {
        Self { slot }
    }
}

type RpcResult<T> = Result<Response<T>, Status>;

impl Service {
    /// Returns the store for a call that needs a member in contact with the cluster. Observers and disconnected members
    /// refuse the call.
    async fn serving<T>(&self, request: &Request<T>) -> Result<Store, Status> {
        let store = self.slot.any_member(request).await?;
        if store.observes() {
            return Err(observer());
        }
        if !store.is_connected() {
            return Err(Status::unavailable("this member is disconnected from the others"));
        }
        Ok(store)
    }

    /// Proposes the command of another node. Checks the caller for each command, because a stream can outlive the
    /// caller's membership.
    async fn propose_for(
        &self,
        call: &Request<()>,
        message: v1::ProposeRequest,
    ) -> Result<v1::ProposeResponse, Status> {
        let store = self.slot.current_member(call).await?;
        let caller = shown(call)?.certified().ok().map(|certified| certified.node);
        let id = message.request.ok_or_else(|| Status::invalid_argument("the request has no id"))?;
        let request = RequestId { node: NodeId(id.node), run: id.run, seq: id.seq };
        let command = message.command.ok_or_else(|| Status::invalid_argument("the request has no command"))?;
        let command = Command::try_from(command).map_err(|error| Status::invalid_argument(error.to_string()))?;
        if let Some(author) = command.author().filter(|author| Some(*author) != caller) {
            return Err(Status::invalid_argument(format!("only node {author} itself may propose this command")));
        }
        let entry = Entry {
            time: Timestamp(0),
            request,
            command,
            origin: message.origin.map(Into::into),
            settled: LogIndex::ZERO,
        };
        match store.jobs.leader_writer.propose(entry, &AtomicBool::new(!message.first_try)).await {
            Proposed::Done { index, result } => {
                let result = match &*result {
                    Ok(outcome) => v1::response::Result::Outcome(outcome.into()),
                    Err(rejection) => v1::response::Result::Rejection(rejection.into()),
                };
                let response = Some(v1::Response { result: Some(result) });
                Ok(v1::ProposeResponse { index: index.0, response })
            }
            Proposed::NotLeader => Err(not_leader()),
            Proposed::DiskFull(reason) => Err(Status::resource_exhausted(reason)),
            Proposed::Unknown => Err(Status::unknown("leadership was lost before the command was committed")),
            Proposed::NotUnderstood(reason) => Err(Status::invalid_argument(reason)),
            Proposed::Stopped(reason) => Err(Status::unavailable(reason)),
        }
    }
}

/// Returns the node of a calling observer.
pub(super) fn node_of(store: &Store, caller: RaftId) -> Result<NodeId, Status> {
    let node = store.state().node_with_raft_id(caller).map(|node| node.id);
    node.ok_or_else(|| Status::unavailable("this member does not know the caller's node yet"))
}

/// Separates the description of a call from its message.
pub(super) fn split<T>(request: Request<T>) -> (Request<()>, T) {
    let (metadata, extensions, message) = request.into_parts();
    (Request::from_parts(metadata, extensions, ()), message)
}

#[tonic::async_trait]
impl v1::raft_server::Raft for Service {
    type AppendStream = BoxStream<'static, Result<v1::AppendResponse, Status>>;

    async fn append(&self, request: Request<Streaming<v1::AppendRequest>>) -> RpcResult<Self::AppendStream> {
        let store = self.slot.member(&request).await?;
        // The stream can outlive the store. A stream that held the store would keep the data folder open.
        let (channels, disk_space, gate) =
            (store.jobs.channels.clone(), store.jobs.disk.space().clone(), store.jobs.role.in_raft()?.gate.clone());
        let on_break = store.jobs.role.in_raft()?.raft.on_break();
        let requests = request.into_inner().map(move |message| {
            let message = message.inspect_err(|_| on_break())?;
            let vote = convert::elected_in(message.vote.as_ref().and_then(|vote| vote.leader.as_ref()));
            gate.append(vote, &message.confirmed)?;
            channels.note_leader();
            let disk_space = disk_space.get();
            if !message.entries.is_empty() && disk_space.level == DiskLevel::Full {
                return Err(Status::unavailable(disk_space.text()));
            }
            Ok(message)
        });
        // openraft logs an error for each message after its stop.
        let requests = requests.take_until(store.jobs.lifecycle.ended());
        let answers = store.jobs.role.in_raft()?.raft.append(requests);
        // The stream must end with Raft, even while the leader has nothing to send.
        Ok(Response::new(answers.take_until(store.jobs.lifecycle.ended()).boxed()))
    }

    async fn vote(&self, request: Request<v1::VoteRequest>) -> RpcResult<v1::VoteResponse> {
        let store = self.slot.member(&request).await?;
        let consensus = store.jobs.role.in_raft()?;
        consensus.gate.vote()?;
        Ok(Response::new(consensus.raft.vote(request.get_ref()).await?))
    }

    async fn pre_vote(&self, request: Request<v1::VoteRequest>) -> RpcResult<v1::VoteResponse> {
        let store = self.slot.member(&request).await?;
        let consensus = store.jobs.role.in_raft()?;
        consensus.gate.vote()?;
        Ok(Response::new(consensus.raft.pre_vote(request.get_ref()).await?))
    }

    async fn snapshot_progress(&self, request: Request<v1::SnapshotHeader>) -> RpcResult<v1::SnapshotProgressResponse> {
        let store = self.slot.member(&request).await?;
        Ok(Response::new(store.jobs.role.in_raft()?.raft.snapshot_progress(request.into_inner()).await))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<v1::SnapshotChunk>>,
    ) -> RpcResult<v1::SnapshotResponse> {
        let store = self.slot.member(&request).await?;
        let mut chunks = request.into_inner();
        let Some(v1::SnapshotChunk { part: Some(v1::snapshot_chunk::Part::Header(header)), .. }) =
            chunks.message().await?
        else {
            return Err(Status::invalid_argument("the first message of a snapshot must be its header"));
        };
        let consensus = store.jobs.role.in_raft()?;
        consensus.gate.append(convert::elected_in(header.vote.as_ref().and_then(|vote| vote.leader.as_ref())), &[])?;
        Ok(Response::new(consensus.raft.install_snapshot(header, chunks).await?))
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::TransferLeaderRequest>,
    ) -> RpcResult<v1::TransferLeaderResponse> {
        let store = self.slot.member(&request).await?;
        let consensus = store.jobs.role.in_raft()?;
        consensus.gate.vote()?;
        Ok(Response::new(consensus.raft.transfer_leader(request.get_ref()).await?))
    }
}

#[tonic::async_trait]
impl v1::peer_server::Peer for Service {
    async fn propose(&self, request: Request<v1::ProposeRequest>) -> RpcResult<v1::ProposeResponse> {
        let (call, message) = split(request);
        self.propose_for(&call, message).await.map(Response::new)
    }

    type ForwardStream = BoxStream<'static, Result<v1::ForwardResponse, Status>>;

    async fn forward(&self, request: Request<Streaming<v1::ForwardRequest>>) -> RpcResult<Self::ForwardStream> {
        let (call, requests) = split(request);
        let ended = self.slot.current_member(&call).await?.jobs.lifecycle.ended();
        let shared = Arc::new((self.clone(), call));
        let answers = requests.map(move |request| {
            let shared = Arc::clone(&shared);
            async move {
                let ((service, call), v1::ForwardRequest { number, proposal }) = (&*shared, request?);
                let answer = service.propose_for(call, proposal.unwrap_or_default()).await;
                Ok(v1::ForwardResponse {
                    number,
                    refused: answer.as_ref().is_err_and(was_not_sent),
                    answer: answer.ok(),
                })
            }
        });
        Ok(Response::new(answers.buffer_unordered(Session::MAX_ANSWERS).take_until(ended).boxed()))
    }

    type FollowStream = BoxStream<'static, Result<v1::WatchResponse, Status>>;

    async fn follow(&self, request: Request<v1::FollowRequest>) -> RpcResult<Self::FollowStream> {
        let store = self.serving(&request).await?;
        let caller = Caller::of(request.metadata())?.from;
        let node = node_of(&store, caller)?;
        let removed = store.jobs.keys.without_node(caller, shown(&request)?.key);
        let following = ObserverEvents::follow(store, self.slot.watching().clone(), node, request.into_inner()).await;
        let following = following.map_err(|error| error.status())?;
        let events = following.stream().map(|event| event.map_err(|error| error.status()));
        Ok(Response::new(events.take_until(removed.boxed()).boxed()))
    }

    async fn hasten(&self, request: Request<v1::HastenRequest>) -> RpcResult<v1::HastenResponse> {
        let node = node_of(&self.serving(&request).await?, Caller::of(request.metadata())?.from)?;
        self.slot.watching().awaited.raise(node, LogIndex(request.get_ref().index));
        Ok(Response::new(v1::HastenResponse {}))
    }

    async fn count_containers(
        &self,
        request: Request<v1::CountContainersRequest>,
    ) -> RpcResult<v1::CountContainersResponse> {
        let store = self.serving(&request).await?;
        store.jobs.reader.wait_applied(LogIndex(request.get_ref().index)).await;
        let state = store.state();
        let count = |network: &NetworkId| (network.0, state.containers_of_network(*network).count() as u64);
        Ok(Response::new(v1::CountContainersResponse { containers: state.networks.keys().map(count).collect() }))
    }

    type WatchStream = BoxStream<'static, Result<v1::WatchResponse, Status>>;

    async fn watch(&self, request: Request<v1::WatchRequest>) -> RpcResult<Self::WatchStream> {
        let store = self.serving(&request).await?;
        let removed = store.jobs.keys.without_node(Caller::of(request.metadata())?.from, shown(&request)?.key);
        let (end, watching) = (store.jobs.lifecycle.ending(), self.slot.watching().clone());
        let watcher = Watcher::follow(store, end, watching, request.into_inner()).await;
        let watcher = watcher.map_err(|error| error.status())?;
        let events = watcher.stream().map(|event| event.map_err(|error| error.status()));
        Ok(Response::new(events.take_until(removed.boxed()).boxed()))
    }

    async fn attend(&self, request: Request<v1::AttendRequest>) -> RpcResult<v1::AttendResponse> {
        let store = self.serving(&request).await?;
        Ok(Response::new(store.jobs.heartbeats.record(request.get_ref())))
    }

    async fn hashes(&self, request: Request<v1::HashesRequest>) -> RpcResult<v1::HashesResponse> {
        let store = self.slot.current_member(&request).await?;
        if store.observes() {
            return Err(observer());
        }
        Ok(Response::new(v1::HashesResponse { hashes: store.jobs.local.hashes().iter().map(hash_out).collect() }))
    }

    async fn read_index(&self, request: Request<v1::ReadIndexRequest>) -> RpcResult<v1::ReadIndexResponse> {
        let store = self.slot.current_member(&request).await?;
        let index = store.jobs.reader.read_index_here().await.ok_or_else(not_leader)?;
        Ok(Response::new(v1::ReadIndexResponse { index: index.0 }))
    }

    async fn expel(&self, request: Request<v1::ExpelRequest>) -> RpcResult<v1::ExpelResponse> {
        let store = self.slot.member(&request).await?;
        if store.jobs.removal.remove_here(RaftId(request.get_ref().raft_id)).await {
            Ok(Response::new(v1::ExpelResponse {}))
        } else {
            Err(not_leader())
        }
    }

    async fn call_back(&self, request: Request<v1::CallBackRequest>) -> RpcResult<v1::CallBackResponse> {
        self.slot.current_member(&request).await?;
        let (address, key) = (&request.get_ref().address, shown(&request)?.key);
        let address =
            address.parse().map_err(|_| Status::invalid_argument(format!("{address:?} is not an address")))?;
        answers_at(self.slot.key(), address, &key).await.map_err(unreachable)?;
        Ok(Response::new(v1::CallBackResponse {}))
    }

    async fn confirmed(&self, request: Request<v1::ConfirmedRequest>) -> RpcResult<v1::ConfirmedResponse> {
        let store = self.slot.any_member(&request).await?;
        let caller = Caller::of(request.metadata())?.from;
        Ok(Response::new(store.jobs.evidence.testify(caller, request.get_ref())))
    }

    async fn key_of(&self, request: Request<v1::KeyOfRequest>) -> RpcResult<v1::KeyOfResponse> {
        let store = self.slot.known_member(&request)?;
        let member = RaftId(request.get_ref().raft_id);
        let key = store
            .jobs
            .keys
            .key_of(member)
            .ok_or_else(|| Status::not_found(format!("this member does not know member {member}")))?;
        Ok(Response::new(v1::KeyOfResponse { public_key: key.to_vec() }))
    }
}

#[tonic::async_trait]
impl v1::entrance_server::Entrance for Service {
    async fn hello(&self, request: Request<v1::HelloRequest>) -> RpcResult<v1::HelloResponse> {
        let caller = shown(&request).ok().map(|shown| shown.address.ip().to_canonical());
        Ok(Response::new(self.slot.hello(caller)))
    }

    async fn admit(&self, request: Request<v1::AdmitRequest>) -> RpcResult<v1::AdmitResponse> {
        let store = self.slot.any()?;
        let PresentedChain { key, address, .. } = *shown(&request)?;
        let v1::AdmitRequest { node, secret } = request.into_inner();
        let token = (!secret.is_empty()).then(|| Secret::try_from(Zeroizing::new(secret).as_slice()));
        let token = token.transpose().map_err(|error| Status::invalid_argument(error.to_string()))?;
        let node = node.ok_or_else(|| Status::invalid_argument("the request has no node to admit"))?;
        let node = AdmitNode::try_from(node).map_err(|error| Status::invalid_argument(error.to_string()))?;
        if node.public_key != key {
            return Err(Status::unauthenticated("the caller does not have the key of the node to admit"));
        }
        // The cluster chooses the Raft id, not the new node.
        let token = token.map(|secret| TokenHash(secret.hash()));
        let node = AdmitNode { raft_id: None, token, ..node };
        // Check the right to join before the call back: a stranger must not make this node open a connection.
        self.may_admit(&store, &node).await.map_err(|cause| self.denial_status(address, cause))?;
        if !node.behind_nat {
            reachable(self.slot.key(), &node).await?;
        }
        // `propose` forwards the command to the leader.
        let who = token.map(|hash| format!("token {}", hash.id()));
        let origin = who.map(|who| Origin { who, from: address.ip().to_canonical().to_string() });
        let admission = Command::AdmitNode(node.clone()).by(origin.as_ref());
        let admitted = match store.propose(admission, ADMIT_TIMEOUT).await {
            Ok(Outcome::Node(node)) => node,
            Ok(_) => return Err(Status::internal("the admission did not return a node")),
            Err(ProposeError::Rejected(rejection)) => {
                return Err(self.denial_status(address, NotAdmitted::Rejected(rejection)));
            }
            Err(error) => return Err(unproposed(&error)),
        };
        let certificate = store.certificate_of(admitted.id).await?;
        info!(node = %admitted.id, name = admitted.name, %address, "admitted a node");
        Ok(Response::new(v1::AdmitResponse {
            cluster_id: store.cluster().to_string(),
            node_id: admitted.id.0,
            raft_id: admitted.raft_id.0,
            members: store.jobs.local.members(),
            observer: store.jobs.local.is_membership_full() || admitted.voting == Voting::Demoted,
            certificate: Some(certificate.into()),
            cluster_key: store
                .jobs
                .certifier
                .cluster_key_of_newcomers()
                .map(|key| key.bytes().to_vec())
                .unwrap_or_default(),
        }))
    }

    async fn certify(&self, request: Request<v1::CertifyRequest>) -> RpcResult<v1::CertifyResponse> {
        let store = self.slot.any()?;
        let (shown, node) = (shown(&request)?, NodeId(request.get_ref().node_id));
        let own = || store.state().node_with_key(&shown.key).is_some_and(|known| known.id == node);
        if shown.certified().is_err() && !own() {
            return Err(Status::permission_denied(format!("node {node} has another key than the caller")));
        }
        let mut certificate = store.certify(node);
        if matches!(certificate, Err(CertifyError::NoNode(_))) {
            // Another member may have admitted the node a moment ago. Wait until this member has applied the admission.
            let _ = store.read_barrier(CALL_BACK_TIMEOUT / 2).await;
            certificate = store.certify(node);
        }
        let certificate = certificate.map_err(|error| Status::failed_precondition(crate::error_chain(&error)))?;
        Ok(Response::new(v1::CertifyResponse { certificate: Some(certificate.into()) }))
    }
}

/// Reason why a new node is not admitted.
enum NotAdmitted {
    Rejected(Rejection),
    Unknown(ProposeError),
}

impl Service {
    /// Checks whether a new node may join. If an outdated state may be the cause of a rejection, repeats the check with
    /// the latest state.
    async fn may_admit(&self, store: &Store, node: &AdmitNode) -> Result<(), NotAdmitted> {
        let rejection = match store.state().may_admit(node) {
            Ok(()) => return Ok(()),
            Err(rejection) => rejection,
        };
        if ![Reason::TokenUnknown, Reason::NodeKeyTaken, Reason::NotFounded, Reason::NodeAlive]
            .contains(&rejection.reason)
        {
            return Err(NotAdmitted::Rejected(rejection));
        }
        match store.read_barrier(ADMIT_TIMEOUT / 2).await {
            Ok(()) => store.state().may_admit(node).map_err(NotAdmitted::Rejected),
            // After the election, the new leader finds out whether the node is down.
            Err(ReadError::NoQuorum { missing })
                if rejection.reason == Reason::NodeAlive && store.majority_answers(&missing) =>
            {
                Err(NotAdmitted::Rejected(rejection))
            }
            Err(ReadError::NoQuorum { missing }) => Err(NotAdmitted::Unknown(ProposeError::NoQuorum { missing })),
            Err(ReadError::Stopped { reason }) => Err(NotAdmitted::Unknown(ProposeError::Stopped { reason })),
        }
    }

    /// Logs a denial, and returns its status.
    fn denial_status(&self, address: SocketAddr, cause: NotAdmitted) -> Status {
        match cause {
            NotAdmitted::Unknown(error) => unproposed(&error),
            NotAdmitted::Rejected(rejection) => {
                let reason = rejection.reason.as_str();
                self.slot.denials().note(
                    address.ip(),
                    DenialReason::Admission,
                    &format!("refused the admission, {reason}: {rejection}"),
                );
                rejected(&rejection)
            }
        }
    }
}

/// Checks that a new node answers at its advertise address. The other members must be able to reach the node there.
async fn reachable(key: &NodeKey, node: &AdmitNode) -> Result<(), Status> {
    let (name, address) = (&node.name, node.advertise);
    answers_at(key, address, &node.public_key)
        .await
        .map_err(|why| unreachable(format!("{name} cannot be reached at its advertise address {address}: {why}")))
}

fn observer() -> Status {
    Status::failed_precondition("this node is an observer: send the call to a voter or a learner")
}

fn not_leader() -> Status {
    Status::aborted("this member is not the leader now: find the new leader")
}

/// Returns the status for an admission that failed or has an unknown outcome.
fn unproposed(error: &ProposeError) -> Status {
    let message = error.to_string();
    match error {
        ProposeError::Rejected(rejection) => rejected(rejection),
        ProposeError::NoQuorum { .. } => with_reason(Status::unavailable(message), NO_QUORUM),
        ProposeError::Unknown { .. } => with_reason(Status::unknown(message), UNKNOWN_OUTCOME),
        ProposeError::Unheard { .. } => with_reason(Status::unknown(message), UNKNOWN_OUTCOME),
        ProposeError::TooLarge { .. }
        | ProposeError::Deaf(_)
        | ProposeError::NotFeature { .. }
        | ProposeError::NotUnderstood { .. }
        | ProposeError::DiskFull { .. }
        | ProposeError::Stopped { .. } => Status::failed_precondition(message),
    }
}

/// Returns the status for a new node that cannot be called back.
fn unreachable(message: String) -> Status {
    with_reason(Status::failed_precondition(message), ADVERTISE_UNREACHABLE)
}

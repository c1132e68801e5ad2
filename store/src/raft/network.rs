//! Client side of openraft's network, over gRPC.

use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::io::{self, Read, Seek, SeekFrom};
use std::iter;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::channel::mpsc;
use futures::stream::{self, BoxStream, Stream, StreamExt};
use openraft::OptionalSend;
use openraft::base::BoxFuture;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption, RaftNetworkFactory,
};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use parking_lot::Mutex;
use pontoon_proto::v1;
use pontoon_proto::v1::snapshot_chunk::Part;
use tonic::{Code, Status};

use super::channel::{Channels, Purpose, RaftClient};
use super::confirmations::{Confirmations, confirmed, leader_of};
use super::convert;
use super::idle::Idle;
use super::read_confirmation::{Round, Rounds};
use super::types::{RaftPeer, Types, Vote};
use crate::cadence::Cadence;
use crate::disk::snapshot::SnapshotFile;
use crate::model::confirmed::Confirmed;
use crate::rt::{self, fs::File};

/// Pause after a member was unreachable or refused entries. openraft's own backoff begins only after several errors of
/// some kinds, and by default grows, which would delay a member that is back.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Timeout for a follower's answer. A slow disk needs longer for a sync than openraft's default, which is three
/// quarters of a heartbeat interval.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Age at which a stream for heartbeats is replaced. A new stream takes the current address and certificate, and the
/// member checks the caller again.
const HEARTBEAT_STREAM_AGE: Duration = Duration::from_secs(5);
/// Timeout for a snapshot transfer without progress.
const SNAPSHOT_IDLE: Duration = Duration::from_secs(30);
/// Bytes of a snapshot in one message.
const SNAPSHOT_CHUNK: usize = if cfg!(test) { 8 << 10 } else { 1 << 20 };

type Rpc = RPCError<Types>;
type AppendResults<'s> = BoxStream<'s, Result<AppendResult<Types>, Rpc>>;

/// Creates the clients for the other members.
#[derive(Debug, Clone)]
pub(crate) struct ClientFactory {
    channels: Channels,
    confirmations: Confirmations,
    rounds: Rounds,
    idle: Idle,
}

impl ClientFactory {
    pub(super) fn new(channels: Channels, confirmations: Confirmations, rounds: Rounds, idle: Idle) -> Self {
        Self { channels, confirmations, rounds, idle }
    }

    fn client(&self, target: u64, peer: &RaftPeer, purpose: Purpose) -> Member {
        let Self { channels, confirmations, rounds, idle } = self.clone();
        Member { channels, confirmations, rounds, idle, target, peer: peer.clone(), purpose, heartbeats: None }
    }
}

impl RaftNetworkFactory<Types> for ClientFactory {
    type Network = Member;

    async fn new_client(&mut self, target: u64, peer: &RaftPeer) -> Member {
        self.client(target, peer, Purpose::Append)
    }

    async fn new_heartbeat_client(&mut self, target: u64, peer: &RaftPeer) -> Member {
        self.client(target, peer, Purpose::Control)
    }

    async fn new_snapshot_client(&mut self, target: u64, peer: &RaftPeer) -> Member {
        self.client(target, peer, Purpose::Snapshot)
    }
}

/// Client for one member.
#[derive(Debug)]
pub(crate) struct Member {
    channels: Channels,
    confirmations: Confirmations,
    rounds: Rounds,
    idle: Idle,
    target: u64,
    peer: RaftPeer,
    /// Purpose of the connection for `stream_append`, which sends entries or heartbeats.
    purpose: Purpose,
    /// Stream on which the member has accepted the latest heartbeat.
    heartbeats: Option<HeartbeatStream>,
}

/// Open stream for heartbeats. openraft would open a stream for each heartbeat, which doubles the cost of an idle daemon.
#[derive(Debug)]
struct HeartbeatStream {
    requests: mpsc::UnboundedSender<v1::AppendRequest>,
    /// Mutex: a client must be `Sync`.
    answers: Mutex<tonic::Streaming<v1::AppendResponse>>,
    opened: rt::Instant,
}

impl Member {
    /// Sends a heartbeat, on the stream of the previous heartbeat if possible. A failure or a cancelled call closes the
    /// stream, so that no late answer counts for a later heartbeat.
    async fn heartbeat(&mut self, request: AppendEntriesRequest<Types>) -> Result<AppendResult<Types>, Rpc> {
        let message = convert::append_out(&request, &self.confirmations.all(), self.idle.is_set());
        let waiting = self.idle.end_unless_answered();
        let (round, mut answered) = (self.rounds.current(), None);
        if let Some(mut stream) =
            self.heartbeats.take().filter(|stream| rt::now() - stream.opened < HEARTBEAT_STREAM_AGE)
            && stream.requests.unbounded_send(message.clone()).is_ok()
        {
            // After an error, a new stream may work: the member may have restarted.
            answered = stream.answers.get_mut().message().await.ok().flatten().map(|answer| (stream, answer));
        }
        let (stream, answer) = match answered {
            Some(answered) => answered,
            None => self.open_heartbeats(message).await?,
        };
        let result = convert::appended_in(&answer).map_err(|error| RPCError::Network(NetworkError::new(&error)))?;
        self.note_answer((request.vote, round), &result);
        if result.is_ok() {
            waiting.answered();
            self.heartbeats = Some(stream);
        }
        Ok(result)
    }

    /// Records the answer to a request: the member's acceptance of the leader, and the entries that the member confirms.
    fn note_answer(&self, (vote, round): SentRequest, answer: &AppendResult<Types>) {
        // A follower that lacks entries still accepts the vote.
        if !matches!(answer, Err(AppendError::HigherVote(_))) {
            self.rounds.note(self.target, vote.leader_id.term, round);
        }
        if let Ok(up_to) = answer {
            self.confirmations.see(self.target, confirmed(&vote, up_to.as_ref()));
        }
    }

    async fn open_heartbeats(&self, first: v1::AppendRequest) -> Result<(HeartbeatStream, v1::AppendResponse), Rpc> {
        let (requests, later) = mpsc::unbounded();
        let mut answers = self.open(stream::iter([first]).chain(later)).await?;
        let answer = answers.message().await.map_err(failure)?.ok_or_else(|| silent(&self.peer.address))?;
        Ok((HeartbeatStream { requests, answers: Mutex::new(answers), opened: rt::now() }, answer))
    }

    /// Opens a stream for entries or heartbeats. Pauses after a failure.
    async fn open(
        &self,
        requests: impl Stream<Item = v1::AppendRequest> + Send + 'static,
    ) -> Result<tonic::Streaming<v1::AppendResponse>, Rpc> {
        let mut client = self.raft(self.purpose)?;
        let opened = rt::timeout(ANSWER_TIMEOUT, client.append(self.request(requests))).await;
        let opened = opened.map_err(|_| silent(&self.peer.address)).and_then(|opened| opened.map_err(failure));
        if opened.is_err() {
            rt::sleep(RETRY_DELAY).await;
        }
        opened.map(tonic::Response::into_inner)
    }

    fn raft(&self, purpose: Purpose) -> Result<RaftClient, Unreachable<Types>> {
        self.channels.raft(self.target, &self.peer, purpose).map_err(|error| Unreachable::new(&error))
    }

    fn request<T>(&self, message: T) -> tonic::Request<T> {
        self.channels.raft_request(self.target, message)
    }

    async fn ask<T>(
        &self,
        option: &RPCOption,
        answer: impl Future<Output = Result<tonic::Response<T>, Status>> + Send,
    ) -> Result<T, Rpc> {
        match rt::timeout(option.soft_ttl(), answer).await {
            Ok(result) => {
                self.channels.note(&result);
                Ok(result.map_err(failure)?.into_inner())
            }
            Err(_) => Err(silent(&self.peer.address)),
        }
    }
}

impl NetBackoff<Types> for Member {
    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(iter::repeat(RETRY_DELAY)))
    }
}

impl NetVote<Types> for Member {
    async fn vote(&mut self, rpc: VoteRequest<Types>, option: RPCOption) -> Result<VoteResponse<Types>, Rpc> {
        let mut client = self.raft(Purpose::Control)?;
        let request = self.request(convert::vote_request_out(&rpc));
        let response = self.ask(&option, client.vote(request)).await?;
        if response.granted {
            let vote = leader_of(&rpc.vote.leader_id);
            self.confirmations.see(self.target, Confirmed { vote, ..Confirmed::default() });
        }
        convert::vote_response_in(&response).map_err(|error| RPCError::Network(NetworkError::new(&error)))
    }

    async fn pre_vote(&mut self, rpc: VoteRequest<Types>, option: RPCOption) -> Result<VoteResponse<Types>, Rpc> {
        let mut client = self.raft(Purpose::Control)?;
        let request = self.request(convert::vote_request_out(&rpc));
        let response = self.ask(&option, client.pre_vote(request)).await?;
        convert::vote_response_in(&response).map_err(|error| RPCError::Network(NetworkError::new(&error)))
    }
}

impl NetTransferLeader<Types> for Member {
    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, Rpc> {
        let mut client = self.raft(Purpose::Control)?;
        let request = self.request(convert::transfer_out(&req));
        self.ask(&option, client.transfer_leader(request)).await?;
        Ok(Ok(()))
    }
}

impl NetStreamAppend<Types> for Member {
    fn stream_append<'s, S>(&'s mut self, input: S, option: RPCOption) -> BoxFuture<'s, Result<AppendResults<'s>, Rpc>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            if self.purpose == Purpose::Control {
                // openraft sends no further heartbeat to this member until the call ends.
                let limit = option.hard_ttl();
                let answers = stream::unfold((self, input), move |(member, mut input)| async move {
                    let request = input.next().await?;
                    let answer = rt::timeout(limit, member.heartbeat(request)).await;
                    Some((answer.unwrap_or_else(|_| Err(silent(&member.peer.address))), (member, input)))
                });
                return Ok(answers.boxed());
            }
            let unanswered = Unanswered::default();
            let (sent, mut is_first) = (Arc::clone(&unanswered), true);
            let (confirmations, rounds, idle) = (self.confirmations.clone(), self.rounds.clone(), self.idle.clone());
            let requests = input.map(move |request| {
                sent.lock().push_back((request.vote, rounds.current()));
                // Requests with entries are too frequent to carry the confirmations of all members. A follower that has
                // lost entries refuses such a request, and gets no heartbeat while the leader opens stream after stream.
                let with_all = mem::take(&mut is_first) || request.entries.is_empty();
                let all = if with_all { confirmations.all() } else { BTreeMap::new() };
                convert::append_out(&request, &all, idle.is_set())
            });
            let responses = self.open(requests).await?;
            Ok(self.answers(responses, unanswered))
        })
    }
}

/// Vote of the leader in a request, and the round in which the request was sent.
type SentRequest = (Vote, Round);
/// Requests on a stream that have no answer yet, oldest first. A follower answers each request, in order.
type Unanswered = Arc<Mutex<VecDeque<SentRequest>>>;

impl Member {
    /// Returns the answers of a follower, up to the first error.
    fn answers(&self, responses: tonic::Streaming<v1::AppendResponse>, unanswered: Unanswered) -> AppendResults<'_> {
        let answers = stream::unfold(Some((responses, unanswered)), move |open| async move {
            let (mut responses, unanswered) = open?;
            let result = self.next_answer(&mut responses, &unanswered).await.transpose()?;
            let next = matches!(result, Ok(Ok(_))).then_some((responses, unanswered));
            Some((result, next))
        });
        answers.boxed()
    }

    /// Waits for the next answer on a stream, and records the answer. Returns `None` at the end of the stream.
    async fn next_answer(
        &self,
        responses: &mut tonic::Streaming<v1::AppendResponse>,
        unanswered: &Unanswered,
    ) -> Result<Option<AppendResult<Types>>, Rpc> {
        let response = loop {
            let is_owed = !unanswered.lock().is_empty();
            match rt::timeout_at(Cadence::default().after(ANSWER_TIMEOUT), responses.message()).await {
                Ok(response) => break response.map_err(failure)?,
                Err(_) if is_owed => return Err(silent(&self.peer.address)),
                Err(_) => {}
            }
        };
        let Some(response) = response else { return Ok(None) };
        let answer = convert::appended_in(&response).map_err(|error| RPCError::Network(NetworkError::new(&error)))?;
        let request = unanswered.lock().pop_front();
        if let Some(request) = request {
            self.note_answer(request, &answer);
        }
        Ok(Some(answer))
    }
}

impl NetSnapshot<Types> for Member {
    type SnapshotData = SnapshotFile;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::alias::SnapshotOf<Types, SnapshotFile>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let mut client = self.raft(Purpose::Snapshot)?;
        let file = &snapshot.snapshot;
        let header = convert::snapshot_out(Some(&vote), &snapshot.meta, file.data_bytes);
        let call = client.snapshot_progress(self.request(header.clone()));
        let arrived = rt::timeout(ANSWER_TIMEOUT, call).await.map_err(|_| silent(&self.peer.address))?;
        let arrived = arrived.map_err(failure)?.into_inner().bytes.min(file.data_bytes);
        let progress = Arc::new(AtomicU64::new(0));
        let chunks = chunks(header, file, arrived, Arc::clone(&progress));
        let answer = client.install_snapshot(self.request(chunks));
        let response = tokio::select! {
            biased;
            answer = answer => answer.map_err(failure)?.into_inner(),
            closed = cancel => return Err(closed.into()),
            () = stalled(&progress) => return Err(StreamingError::from(silent(&self.peer.address))),
        };
        let vote = convert::vote_in(response.vote.as_ref()).map_err(|error| NetworkError::new(&error))?;
        Ok(SnapshotResponse::new(vote))
    }
}

/// Returns the messages for a snapshot, starting at a byte offset. A read error ends the messages early, and the
/// receiver detects the missing rest.
fn chunks(
    header: v1::SnapshotHeader,
    snapshot: &SnapshotFile,
    arrived: u64,
    progress: Arc<AtomicU64>,
) -> impl Stream<Item = v1::SnapshotChunk> + Send + use<> {
    let first = v1::SnapshotChunk { part: Some(Part::Header(header)), offset: 0 };
    let (path, begin) = (snapshot.path.clone(), snapshot.data_offset + arrived);
    let data = stream::unfold((None, arrived), move |(file, offset)| {
        let (path, progress) = (path.clone(), Arc::clone(&progress));
        async move {
            match next_chunk(file, &path, begin).await {
                Ok(None) => None,
                Ok(Some((data, file))) => {
                    progress.fetch_add(1, Ordering::Relaxed);
                    let next = offset + data.len() as u64;
                    Some((v1::SnapshotChunk { part: Some(Part::Data(data)), offset }, (Some(file), next)))
                }
                Err(error) => {
                    tracing::warn!(path = %path.display(), %error, "cannot read the snapshot for another member");
                    None
                }
            }
        }
    });
    stream::iter([first]).chain(data)
}

/// Reads the next part of a snapshot. The file stays open between parts, because a newer snapshot may replace the file
/// on disk.
async fn next_chunk(file: Option<File>, path: &std::path::Path, offset: u64) -> io::Result<Option<(Vec<u8>, File)>> {
    let path = path.to_owned();
    let read = move || {
        let mut file = match file {
            Some(file) => file,
            None => {
                let mut file = File::open(path)?;
                file.seek(SeekFrom::Start(offset))?;
                file
            }
        };
        let mut chunk = Vec::with_capacity(SNAPSHOT_CHUNK);
        (&mut file).take(SNAPSHOT_CHUNK as u64).read_to_end(&mut chunk)?;
        Ok((!chunk.is_empty()).then_some((chunk, file)))
    };
    rt::spawn_blocking(read).await.map_err(io::Error::other)?
}

/// Returns when the transfer has made no progress for [`SNAPSHOT_IDLE`].
async fn stalled(progress: &AtomicU64) {
    loop {
        let before = progress.load(Ordering::Relaxed);
        rt::sleep(SNAPSHOT_IDLE).await;
        if progress.load(Ordering::Relaxed) == before {
            return;
        }
    }
}

fn silent(address: &str) -> Rpc {
    RPCError::Network(NetworkError::from_string(format!("{address} does not answer in time")))
}

/// Converts a status to openraft's error. openraft backs off after `Unreachable`, and retries at once after other
/// errors.
fn failure(status: Status) -> Rpc {
    match status.code() {
        Code::Unavailable | Code::PermissionDenied | Code::FailedPrecondition | Code::Unimplemented => {
            RPCError::Unreachable(Unreachable::new(&status))
        }
        _ => RPCError::Network(NetworkError::new(&status)),
    }
}

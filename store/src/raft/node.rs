//! Raft on a member: writes, reads, changes of the membership, and answers to peers.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::future::ready;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::stream::{self, Stream, StreamExt};
use openraft::errors::{ChangeMembershipError, ClientWriteError, InitializeError, RaftError};
use openraft::raft::ClientWriteResponse;
use openraft::{ChangeMembers, Raft, ReadPolicy, Snapshot};
use pontoon_proto::v1;
use thiserror::Error;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::{Status, Streaming};

use super::channel::Channels;
use super::confirmations::Confirmations;
use super::idle::Idle;
use super::log_store::LogStore;
use super::network::ClientFactory;
use super::read_confirmation::Rounds;
use super::settings::RaftSettings;
use super::snapshot_receiver::SnapshotArrival;
use super::state_machine::StateMachine;
use super::timers::{Signals, Timers};
use super::types::{
    EntryBytes, LeaderId, LogId, Membership, RaftPeer, SnapshotMeta, StoredMembership, Types, Vote, index_of,
};
use super::{convert, group_commit};
use crate::cadence::Cadence;
use crate::codec::encode_snapshot;
use crate::disk::snapshot::{SnapshotDir, SnapshotError};
use crate::error_chain;
use crate::model::command::Outcome;
use crate::model::id::RaftId;
use crate::model::log_index::LogIndex;
use crate::model::rejection::Rejection;
use crate::model::state::State;
use crate::rt::{fs, spawn, spawn_blocking, watch};

/// Size of the log in bytes above which a member takes a snapshot early. Usual entries have some hundred bytes, and reach
/// the limit of their number first.
const MAX_LOG_BYTES: usize = 8 << 20;

/// Opened storage of a member.
pub(crate) struct Storage {
    pub(crate) log: LogStore,
    pub(crate) machine: StateMachine,
    pub(crate) snapshots: SnapshotDir,
    pub(crate) confirmations: Confirmations,
}

/// Raft on a member.
pub(crate) struct RaftNode {
    pub(super) raft: Raft<Types, StateMachine>,
    pub(crate) log: LogStore,
    /// Folder of the snapshots.
    pub(super) snapshots: SnapshotDir,
    /// Snapshot that the member is receiving.
    pub(super) arrival: SnapshotArrival,
    pub(super) confirmations: Confirmations,
    /// Maximum time without a leader before a member stands for election.
    pub(super) election_max: Duration,
    /// Beat of the heartbeats.
    pub(crate) cadence: Cadence,
    pub(crate) idle: Idle,
    signals: Arc<Signals>,
    /// See [`Timers::role_changes`].
    pub(super) role_changes: watch::Receiver<()>,
    rounds: Rounds,
    /// Writes that wait for their group. Each node limits the number of its open requests.
    writes: mpsc::UnboundedSender<group_commit::Write>,
    /// Ends the timers, which would keep Raft alive.
    _timers: DropGuard,
}

/// Raft has stopped, or refuses a request. The text contains the causes.
#[derive(Debug, Error)]
#[error("{0}")]
pub(crate) struct RaftFailure(String);

impl RaftFailure {
    pub(super) fn new(error: &dyn Error) -> Self {
        Self(error_chain(error))
    }
}

/// Reason why an entry was not written, or why its outcome is unknown.
#[derive(Debug)]
pub(crate) enum WriteError {
    /// This member does not lead. Nothing was written.
    NotLeader,
    /// This member lost leadership before the entry was committed. The outcome is unknown.
    Unknown,
    /// Raft has stopped.
    Stopped(RaftFailure),
}

/// Reason why a new cluster does not start with a given state.
#[derive(Debug, Error)]
pub(crate) enum BeginError {
    #[error(transparent)]
    Disk(#[from] SnapshotError),
    #[error(transparent)]
    Raft(#[from] RaftFailure),
}

impl RaftNode {
    /// Starts Raft.
    ///
    /// # Errors
    ///
    /// The settings are contradictory, or the storage cannot be read.
    pub(crate) async fn start(
        settings: &RaftSettings,
        channels: Channels,
        storage: Storage,
    ) -> Result<Self, RaftFailure> {
        let Storage { log, machine, snapshots, confirmations } = storage;
        let config = settings.config().map_err(|error| RaftFailure::new(&error))?;
        let (rounds, idle) = (Rounds::default(), Idle::default());
        let network = ClientFactory::new(channels.clone(), confirmations.clone(), rounds.clone(), idle.clone());
        let raft = Raft::new(settings.raft_id.0, Arc::new(config), network, log.clone(), machine).await;
        let raft = raft.map_err(|error| RaftFailure::new(&error))?;
        let signals = Arc::new(Signals::new(settings.may_lead));
        let (timing, cadence, end) =
            (settings.timing, Cadence::new(settings.timing.heartbeat), CancellationToken::new());
        let (role_sender, role_changes) = watch::channel(());
        let timers = Timers {
            raft: raft.clone(),
            channels,
            timing,
            cadence,
            idle: idle.clone(),
            signals: Arc::clone(&signals),
            role_changes: role_sender,
        };
        drop(spawn(end.clone().run_until_cancelled_owned(timers.run())));
        let (writes, queue) = mpsc::unbounded_channel();
        drop(spawn(group_commit::commit(raft.clone(), queue)));
        Ok(Self {
            raft,
            rounds,
            writes,
            log,
            snapshots,
            arrival: SnapshotArrival::default(),
            confirmations,
            election_max: timing.election_max,
            cadence,
            idle,
            signals,
            role_changes,
            _timers: end.drop_guard(),
        })
    }

    /// Returns the Raft id of this member.
    pub(super) fn id(&self) -> u64 {
        *self.raft.node_id()
    }

    /// Makes this member the only member of a new cluster. Does nothing if the cluster was initialized before.
    ///
    /// # Errors
    ///
    /// Raft has stopped.
    pub(crate) async fn initialize(&self, peer: RaftPeer) -> Result<(), RaftFailure> {
        match self.raft.initialize(BTreeMap::from([(self.id(), peer)])).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(RaftFailure::new(&error)),
        }
    }

    /// Makes this member the only member of a new cluster with this state. The log must be empty. May return before the
    /// member has applied the state.
    ///
    /// # Errors
    ///
    /// The state cannot be written to disk, or Raft has stopped.
    pub(crate) async fn begin_with(&self, state: &State, peer: RaftPeer) -> Result<(), BeginError> {
        let failed = |error: &dyn Error| RaftFailure::new(error);
        let me = self.id();
        // The new cluster has no other member, so this member is the leader of term 1.
        let leader_id = LeaderId { term: 1, node_id: me };
        let last = LogId { leader_id, index: state.applied_index.0 };
        let membership = Membership::new(vec![BTreeSet::from([me])], BTreeMap::from([(me, peer)]));
        let last_membership = StoredMembership::new(Some(last), membership.map_err(|error| failed(&error))?);
        let meta = SnapshotMeta { last_log_id: Some(last), last_membership };
        let vote = Vote { leader_id, committed: true };
        let (data, snapshots) = (encode_snapshot(state), self.snapshots.clone());
        let header = convert::snapshot_out(Some(&vote), &meta, data.len() as u64);
        let written = spawn_blocking(move || snapshots.write(&header, &data)).await;
        let snapshot = written.map_err(|error| failed(&error))??;
        let installed = self.raft.install_full_snapshot(vote, Snapshot { meta, snapshot }).await;
        installed.map_err(|error| failed(&error))?;
        self.raft.trigger().elect(false).await.map_err(|error| failed(&error))?;
        Ok(())
    }

    /// Writes an encoded entry, as the leader. Returns the index and the result of the applied entry.
    ///
    /// # Errors
    ///
    /// See [`WriteError`].
    pub(crate) async fn write(&self, entry: Vec<u8>) -> Result<(LogIndex, Result<Outcome, Rejection>), WriteError> {
        self.idle.set(false);
        let (caller, result) = oneshot::channel();
        // After the end of Raft, the refused write is dropped, which closes `result`.
        let _ = self.writes.send((EntryBytes(entry.into()), caller));
        match result.await {
            Ok(Ok(response)) => {
                let index = LogIndex(response.log_id.index);
                response.response.map(|result| (index, result)).ok_or(WriteError::Unknown)
            }
            Ok(Err(ClientWriteError::LogEntryDiscarded(_))) => Err(WriteError::Unknown),
            Ok(Err(_)) => Err(WriteError::NotLeader),
            Err(_) => Err(WriteError::Stopped(RaftFailure("Raft has stopped".to_owned()))),
        }
    }

    /// Writes an entry without a command, as the leader. Returns its index, or `None` if this member does not lead.
    pub(crate) async fn write_blank(&self) -> Option<LogIndex> {
        self.idle.set(false);
        Some(LogIndex(self.raft.write_blank().await.ok()?.log_id.index))
    }

    /// Returns the read index, as the leader. Returns `None` if this member does not lead, or has no majority.
    pub(crate) async fn read_index(&self) -> Option<LogIndex> {
        let round = self.rounds.begin();
        // Each call waits for answers of a majority, or fails. openraft may count an answer that is too old.
        loop {
            let linearizer = self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await.ok()?;
            let (read, membership) = (linearizer.read_log_id(), self.membership());
            let leader = read.committed_leader_id();
            if self.rounds.confirm((leader.node_id, leader.term), round, membership.get_joint_config()) {
                return Some(LogIndex(read.index()));
            }
        }
    }

    /// Adds a learner to the membership.
    ///
    /// # Errors
    ///
    /// Raft has stopped, or refuses the change. Not an error: another member leads, or another change is in progress.
    pub(crate) async fn add_learner(&self, id: RaftId, peer: RaftPeer) -> Result<(), RaftFailure> {
        changed(self.raft.add_learner(id.0, peer, false).await)
    }

    /// Replaces the voters. Former voters that are not in the new set become learners.
    ///
    /// # Errors
    ///
    /// See [`Self::add_learner`].
    pub(crate) async fn replace_voters(&self, voters: BTreeSet<u64>) -> Result<(), RaftFailure> {
        self.change(ChangeMembers::ReplaceAllVoters(voters)).await
    }

    /// Replaces the addresses of members.
    ///
    /// # Errors
    ///
    /// See [`Self::add_learner`].
    pub(crate) async fn move_members(&self, members: BTreeMap<u64, RaftPeer>) -> Result<(), RaftFailure> {
        self.change(ChangeMembers::SetNodes(members)).await
    }

    /// Removes a learner from the membership.
    ///
    /// # Errors
    ///
    /// See [`Self::add_learner`].
    pub(crate) async fn remove_learner(&self, id: RaftId) -> Result<(), RaftFailure> {
        self.change(ChangeMembers::RemoveNodes(BTreeSet::from([id.0]))).await
    }

    async fn change(&self, change: ChangeMembers<u64, RaftPeer>) -> Result<(), RaftFailure> {
        changed(self.raft.change_membership(change, true).await)
    }

    /// Takes one step to shorten a log with large entries: a snapshot, and then a purge of all but a quarter of the limit.
    pub(crate) async fn limit_log(&self) {
        if self.log.bytes() <= MAX_LOG_BYTES {
            return;
        }
        let Some(last) = self.log.index_before(MAX_LOG_BYTES / 4) else { return };
        let status = self.status();
        // Both calls fail only after the end of Raft. Raft purges no entry after the snapshot.
        let _ = self.raft.trigger().purge_log(last).await;
        if status.snapshot_index < index_of(status.applied).min(LogIndex(last)) {
            let _ = self.raft.trigger().snapshot().await;
        }
    }

    /// Allows or forbids this member to stand for election.
    pub(crate) fn let_lead(&self, may_lead: bool) {
        self.signals.change(&self.raft, |own| own.may_lead = may_lead);
    }

    /// Stands for election at once, if this member may lead.
    pub(crate) async fn elect(&self) {
        if self.signals.may_lead() {
            // Fails only after the end of Raft.
            let _ = self.raft.trigger().elect(false).await;
        }
    }

    /// Returns a function that reports a broken connection from a leader.
    pub(crate) fn on_break(&self) -> impl Fn() + Send + use<> {
        let signals = Arc::clone(&self.signals);
        move || signals.broken.notify_waiters()
    }

    /// Writes all applied entries to sled. Does nothing if Raft has ended.
    ///
    /// # Errors
    ///
    /// The write fails.
    pub(crate) async fn flush(&self) -> io::Result<()> {
        let flush = self.raft.with_state_machine(|machine| Box::pin(machine.flush()));
        flush.await.unwrap_or(Ok(()))
    }

    /// Ends Raft.
    pub(crate) async fn shutdown(&self) {
        // openraft reports no failures here.
        let _ = self.raft.shutdown().await;
    }
}

/// Answers to the Raft calls of peers.
impl RaftNode {
    /// Takes entries and heartbeats from a leader. The first refused message ends the stream; the leader then opens
    /// another stream.
    pub(crate) fn append(
        &self,
        requests: impl Stream<Item = Result<v1::AppendRequest, Status>> + Send + 'static,
    ) -> impl Stream<Item = Result<v1::AppendResponse, Status>> + Send + 'static {
        let refused = Arc::new(OnceLock::new());
        let refusal = Arc::clone(&refused);
        let idle = self.idle.clone();
        let requests = requests.map(move |request| {
            let request = request?;
            idle.set(request.idle);
            Ok(convert::append_in(request)?)
        });
        let requests = requests.scan(refusal, |refusal, request: Result<_, Status>| {
            ready(request.map_err(|status| refusal.set(status)).ok())
        });
        let answers = self.raft.stream_append(requests).map(|answer| match answer {
            Ok(result) => Ok(convert::appended_out(&result)),
            Err(fatal) => Err(stopped(&fatal)),
        });
        // The stream must end with the refusal. After an end without an error, the leader's openraft sends the same
        // entries forever, even after a purge.
        let refused = stream::iter([()]).filter_map(move |()| ready(refused.get().cloned().map(Err)));
        answers.chain(refused)
    }

    /// Answers a candidate.
    ///
    /// # Errors
    ///
    /// The request is incomplete, or Raft has stopped.
    pub(crate) async fn vote(&self, request: &v1::VoteRequest) -> Result<v1::VoteResponse, Status> {
        let answer = self.raft.vote(convert::vote_request_in(request, self.own_vote())?).await;
        Ok(convert::vote_response_out(&answer.map_err(|error| stopped(&error))?))
    }

    /// Answers a member that may become a candidate.
    ///
    /// # Errors
    ///
    /// See [`Self::vote`].
    pub(crate) async fn pre_vote(&self, request: &v1::VoteRequest) -> Result<v1::VoteResponse, Status> {
        let answer = self.raft.pre_vote(convert::vote_request_in(request, self.own_vote())?).await;
        Ok(convert::vote_response_out(&answer.map_err(|error| stopped(&error))?))
    }

    /// Returns how many bytes of a snapshot have been received.
    pub(crate) async fn snapshot_progress(&self, header: v1::SnapshotHeader) -> v1::SnapshotProgressResponse {
        v1::SnapshotProgressResponse { bytes: self.arrival.bytes_of(header).await }
    }

    /// Receives a snapshot from a leader, and replaces the state with the snapshot.
    ///
    /// # Errors
    ///
    /// The transfer fails, or Raft has stopped.
    pub(crate) async fn install_snapshot(
        &self,
        header: v1::SnapshotHeader,
        chunks: Streaming<v1::SnapshotChunk>,
    ) -> Result<v1::SnapshotResponse, Status> {
        let vote = convert::vote_in(header.vote.as_ref())?;
        let meta = convert::snapshot_in(&header)?;
        let covered = meta.last_log_id;
        let snapshot = self.arrival.receive(&self.snapshots, header, chunks).await?;
        let path = snapshot.path.clone();
        let installed = self.raft.install_full_snapshot(vote, Snapshot { meta, snapshot }).await;
        // openraft does not delete the file of a refused snapshot. An installed snapshot has another path by now.
        let _ = spawn_blocking(move || fs::remove_file(path)).await;
        let answer = installed.map_err(|error| stopped(&error))?;
        if answer.vote.leader_id == vote.leader_id {
            self.confirmations.note_covered(covered.as_ref());
        }
        Ok(v1::SnapshotResponse { vote: Some(convert::vote_out(&answer.vote)) })
    }

    /// Takes over leadership from a leader that hands leadership over.
    ///
    /// # Errors
    ///
    /// The request is incomplete, Raft has stopped, or this member refuses leadership.
    pub(crate) async fn transfer_leader(
        &self,
        request: &v1::TransferLeaderRequest,
    ) -> Result<v1::TransferLeaderResponse, Status> {
        let answer = self.raft.handle_transfer_leader(convert::transfer_in(request)?).await;
        answer.map_err(|error| stopped(&error))?.map_err(|error| Status::aborted(error.to_string()))?;
        Ok(v1::TransferLeaderResponse {})
    }
}

fn stopped(error: &dyn Error) -> Status {
    Status::unavailable(error_chain(error))
}

type Changed = Result<ClientWriteResponse<Types>, RaftError<Types, ClientWriteError<Types>>>;

fn changed(changed: Changed) -> Result<(), RaftFailure> {
    match changed {
        Ok(_) => Ok(()),
        // This member no longer leads. The next leader continues the change.
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => Ok(()),
        // Another change is in progress. The next check tries again.
        Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_)))) => {
            Ok(())
        }
        Err(error) => Err(RaftFailure::new(&error)),
    }
}

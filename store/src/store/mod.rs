//! Store: the replicated state on one node, which is a member of the Raft membership or an observer.
//!
//! Each operation has its own error type, in the file of the operation.

mod auth;
mod consensus;
mod force_new_cluster;
mod health;
mod membership;
mod observer;
mod open;
mod periodic;
mod read;
mod rollback;
#[cfg(test)]
mod tests;
mod write;

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use pontoon_proto::v1;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::Status;

use crate::change_log::{Changes, Compacted};
use crate::disk::last_vote::LastVoteRecord;
use crate::model::id::{ClusterId, NodeId, RaftId};
use crate::model::log_index::LogIndex;
use crate::model::object::Cluster;
use crate::model::rejection::Reason;
use crate::model::time::Timestamp;
use crate::model::voters::MAX_MEMBERS;
use crate::raft::channel::Channels;
use crate::raft::convert;
use crate::raft::read_lock::StateGuard;

#[cfg(feature = "sim")]
use crate::raft::probe::Probe;
use crate::raft::settings::Timing;
use crate::raft::state_machine::SharedState;
use crate::raft::status::RaftStatus;
use crate::raft::types::{RaftPeer, StoredMembership};
use crate::rt::{JoinHandle, timeout, watch};
use crate::tasks::TaskBoard;
use crate::thread_safe::ThreadSafe;
use crate::tls::{HeldKey, NodeKey};

pub use self::auth::certify::CertifyError;
pub(crate) use self::health::consistency::hash_out;
pub use self::health::disk_space::DiskLevel;
pub use self::health::disk_space::DiskSpace;
pub use self::health::stall::ReplicationStall;
pub use self::health::status::MemberStatus;
pub use self::health::status::StoreStatus;
pub use self::membership::handover::HandOverError;
pub use self::membership::quorum::NeededError;
pub use self::membership::quorum::Outlook;
pub use self::membership::reachability::ReachError;
pub use self::membership::tasks::ExpelError;
pub(crate) use self::observer::follow::Coming;
use self::observer::follow::Observing;
use self::observer::heartbeat::Heartbeats;
pub use self::rollback::gate::RollbackStatus;
pub use self::write::propose::MissingVoter;
pub use self::write::propose::ProposeError;
pub(crate) use self::write::propose::Proposed;
pub(crate) use self::write::propose::was_not_sent;
pub use self::write::sequence::Requests;
pub(crate) use consensus::Consensus;
pub(crate) use open::LOG_FOLDER;
pub use open::OpenError;
pub use read::ReadError;

/// Callback for a failed write to the log, with the reason. Called once. The callback should end the process, because
/// the contents of the disk are unknown then.
pub type Fatal = Arc<dyn Fn(&str) + Send + Sync>;

/// Options for opening a store.
#[derive(Clone)]
pub struct StoreOptions {
    /// Data folder. Created if missing.
    pub dir: PathBuf,
    /// Id of the cluster.
    pub cluster: ClusterId,
    /// Raft id of this member.
    pub raft_id: RaftId,
    /// Id of this node; 0 while the cluster is being founded.
    pub node: NodeId,
    /// Key pair of this node.
    pub key: NodeKey,
    /// Cluster key, which encrypts the authority's key. Empty if this node does not have the cluster key.
    pub cluster_key: HeldKey,
    /// Members at the time of the admission, as sent by the admitting member. Used until the log contains a membership.
    pub members: BTreeMap<RaftId, RaftPeer>,
    /// True if the store was opened before. Then a missing log is an error: the member may have voted, and without the
    /// log it could vote a second time in the same term.
    pub begun: bool,
    /// Generator of request numbers. Every store that the daemon opens before its next restart must use the same
    /// generator.
    pub requests: Requests,
    /// Timing of Raft.
    pub timing: Timing,
    /// Returns the current time.
    pub clock: fn() -> Timestamp,
    /// Called when the log cannot be written.
    pub fatal: Fatal,
    /// Number of log entries between two snapshots.
    pub snapshot_every: u64,
    /// Number of log entries that are kept although a snapshot covers the entries, for members that are slightly
    /// behind.
    pub keep_entries: u64,
    /// Size of a log segment, in bytes.
    pub segment_bytes: u64,
    /// Bytes that must stay free on the disk of the data folder. With less free space, the leader takes no writes. With
    /// less than half, the member takes no entries. Up to a quarter of the reserve is kept in a ballast file. The
    /// ballast file is deleted if a start finds too little space.
    pub reserve: u64,
    /// Record, outside the data folder, of the votes and entries that the member has confirmed. `None`: the member asks
    /// the peers at each start.
    pub witness: Option<Arc<dyn LastVoteRecord>>,
    /// Task board for the reports of the background tasks.
    pub tasks: TaskBoard,
}

impl StoreOptions {
    /// Default number of log entries between two snapshots.
    pub const SNAPSHOT_EVERY: u64 = 10_000;
    /// Default number of log entries that are kept although a snapshot covers the entries.
    pub const KEEP_ENTRIES: u64 = 1_000;
    /// Default number of bytes that must stay free. The log grows by segments of 64 MiB, and a new snapshot is written
    /// before the previous snapshot is deleted.
    pub const RESERVE: u64 = 256 << 20;
    /// Default size of a log segment, in bytes.
    pub const SEGMENT_BYTES: u64 = crate::disk::wal::SEGMENT_BYTES;
}

impl fmt::Debug for StoreOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoreOptions")
            .field("dir", &self.dir)
            .field("cluster", &self.cluster)
            .field("raft_id", &self.raft_id)
            .field("node", &self.node)
            .finish_non_exhaustive()
    }
}

/// Replicated state on one node, which is a member of the Raft membership or an observer. Clones share the same store.
#[derive(Clone)]
pub struct Store(Arc<ThreadSafe<Inner>>);

struct Inner {
    options: StoreOptions,
    part: Part,
    shared: Arc<SharedState>,
    health: health::Health,
    channels: Channels,
    writes: write::Writes,
    heartbeats: Heartbeats,
    role: watch::Sender<Option<NextRole>>,
    /// Cancelled when the background tasks must end.
    ending: CancellationToken,
    /// Cancelled when Raft has ended.
    ended: CancellationToken,
    tasks: tokio::sync::Mutex<Vec<JoinHandle<()>>>,
    vouched: auth::VouchedKeys,
    rollbacks: rollback::Rollbacks,
}

/// New role of a node, which takes effect when the node's store is opened again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NextRole {
    /// Member of the Raft membership, with the current Raft id. See [`Store::open`].
    Member,
    /// Observer outside the Raft membership, with a Raft id that was never in the membership. See [`Store::observe`].
    Observer {
        /// New Raft id.
        raft_id: RaftId,
    },
}

/// Current role of a node, with the data for the role.
enum Part {
    Member(Box<Consensus>),
    Observer(Observing),
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("options", &self.0.options).finish_non_exhaustive()
    }
}

/// Maximum time for a leadership handover.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time for every other step of the shutdown.
const END_STEP: Duration = Duration::from_secs(2);

impl Store {
    /// Makes this member the only member of a new cluster. Does nothing if the cluster was initialized before.
    ///
    /// # Errors
    ///
    /// Raft has stopped.
    pub fn initialize(&self, advertise: SocketAddr) -> BoxFuture<'_, Result<(), OpenError>> {
        Box::pin(async move {
            let peer = RaftPeer { address: advertise.to_string(), key: self.key().public() };
            let Some(consensus) = self.consensus() else { return Ok(()) };
            consensus.raft.initialize(peer).await.map_err(|error| OpenError::raft(&error))
        })
    }

    /// Returns the Raft id of this member.
    pub fn id(&self) -> RaftId {
        self.0.options.raft_id
    }

    /// Returns the id of the cluster.
    pub fn cluster(&self) -> ClusterId {
        self.0.options.cluster
    }

    /// Returns the key pair of this node.
    pub fn key(&self) -> &NodeKey {
        &self.0.options.key
    }

    /// Returns the generator of request numbers. A store that replaces this store must use the same generator.
    pub fn requests(&self) -> Requests {
        self.0.options.requests.clone()
    }

    /// Returns the number of refused writes of this node, by reason.
    pub fn refused(&self) -> BTreeMap<Reason, u64> {
        self.0.options.requests.refused()
    }

    /// Returns the id of this node. Returns 0 until the cluster is founded or the node's admission is applied.
    pub fn node(&self) -> NodeId {
        if self.0.options.node != NodeId(0) {
            return self.0.options.node;
        }
        let state = self.state();
        // The node may have a newer Raft id by now. An older Raft id belongs to an earlier node with the same key.
        let renewed = || state.node_with_key(&self.key().public()).filter(|node| node.raft_id > self.id());
        let own = state.node_with_raft_id(self.id()).or_else(renewed);
        own.map_or(NodeId(0), |node| node.id)
    }

    /// Waits until this node must take another role. The node keeps its current role until the store is opened again.
    pub async fn other_role(&self) -> NextRole {
        let mut role = self.0.role.subscribe();
        loop {
            if let Some(role) = *role.borrow_and_update() {
                return role;
            }
            // Cannot fail, because the store has the sender.
            let _ = role.changed().await;
        }
    }

    /// Returns whether this node is about to take another role.
    fn is_changing(&self) -> bool {
        self.0.role.subscribe().borrow().is_some()
    }

    /// Returns the state as of the last applied entry. No entry is applied while the guard exists: never hold the guard
    /// over an await, and never hold two guards.
    pub fn state(&self) -> StateGuard<'_> {
        self.0.shared.state()
    }

    /// Returns at most `most` changes after an index, and the index of the state after these changes.
    ///
    /// # Errors
    ///
    /// The store no longer keeps all changes after the index.
    pub fn changes_after(&self, index: LogIndex, most: usize) -> Result<(Vec<Arc<Changes>>, LogIndex), Compacted> {
        self.0.shared.change_log().after(index, most)
    }

    /// Returns a receiver for the index of the last applied entry.
    pub fn applied(&self) -> watch::Receiver<LogIndex> {
        self.0.shared.applied()
    }

    /// Waits until every entry that was in the log at the start is applied, or until the deadline. A leader must first
    /// confirm the last entries. Until then, the local state can be older than the state that the daemon used before a
    /// crash. The deadline starts once the data folder is known to be up to date.
    pub async fn recovered(&self, deadline: Duration) {
        self.certain_of_its_age().await;
        let last = self.raft_status().last_index;
        let recovered = async {
            match &self.0.part {
                Part::Member(_) => self.wait_applied(last).await,
                Part::Observer(observing) => observing.in_step().await,
            }
        };
        if timeout(deadline, recovered).await.is_err() {
            tracing::warn!(
                last = last.0,
                "continuing with an older state: no member has confirmed the end of the log yet"
            );
        }
    }

    /// Hands leadership over, if this member leads and another voter answers. The handover takes milliseconds, and a
    /// second at most. Without a handover, the other voters wait for an election timeout. This member continues as a
    /// follower.
    pub fn resign(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let Some(consensus) = self.consensus().filter(|consensus| !consensus.gate.is_closed()) else { return };
            if timeout(HAND_OVER_TIMEOUT, consensus.raft.hand_over(|_| true)).await.is_err() {
                tracing::warn!("the leadership was not handed over in time");
            }
        })
    }

    /// Shuts the store down: hands over leadership, stops Raft, and flushes the state to disk. Takes a few seconds at
    /// most.
    pub fn shutdown(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.0.ending.cancel();
            for task in self.0.tasks.lock().await.drain(..) {
                if timeout(END_STEP, task).await.is_err() {
                    tracing::warn!("a task of the store did not stop");
                }
            }
            self.resign().await;
            if let Some(consensus) = self.consensus() {
                consensus.end().await;
            }
            self.0.ended.cancel();
            if let Part::Member(consensus) = &self.0.part {
                consensus.raft.log.drain().await;
                if let Err(error) = self.write_seen(consensus).await {
                    tracing::warn!(%error, "cannot record the confirmed entries of the other members");
                }
            }
        })
    }

    /// Returns the Raft part of a member, or `None` on an observer.
    fn consensus(&self) -> Option<&Consensus> {
        match &self.0.part {
            Part::Member(consensus) => Some(consensus),
            Part::Observer(_) => None,
        }
    }

    /// Returns the Raft part, for a call from a peer. A Raft call to an observer means that the observer must become a
    /// member.
    ///
    /// # Errors
    ///
    /// This node is still an observer.
    pub(crate) fn in_raft(&self) -> Result<&Consensus, Status> {
        self.consensus().ok_or_else(|| {
            self.0.role.send_replace(Some(NextRole::Member));
            Status::unavailable("this node is an observer, and is about to become a member")
        })
    }

    /// Returns whether this node is an observer.
    pub fn observes(&self) -> bool {
        self.consensus().is_none()
    }

    /// Returns the token that is cancelled when the store must end.
    pub(crate) fn ending(&self) -> CancellationToken {
        self.0.ending.clone()
    }

    /// Returns Raft's status. For the leader or the membership alone, use the methods `leader` and `membership`, which
    /// copy less.
    pub(crate) fn raft_status(&self) -> RaftStatus {
        match &self.0.part {
            Part::Member(consensus) => consensus.raft.status(),
            Part::Observer(observing) => observing.status(),
        }
    }

    /// Returns the Raft id of the leader, if known.
    fn leader(&self) -> Option<u64> {
        match &self.0.part {
            Part::Member(consensus) => consensus.raft.leader(),
            Part::Observer(observing) => observing.status().leader,
        }
    }

    /// Returns the Raft state of this node, with the last `entries` entries of a member's log.
    #[cfg(feature = "sim")]
    pub fn probe(&self, entries: u64) -> Probe {
        match &self.0.part {
            Part::Member(consensus) => consensus.raft.probe(entries),
            Part::Observer(observing) => Probe { term: observing.status().term, ..Probe::default() },
        }
    }

    /// Waits until Raft has ended.
    pub(crate) fn ended(&self) -> WaitForCancellationFutureOwned {
        self.0.ended.clone().cancelled_owned()
    }

    /// Returns whether this member is the leader, as far as this member knows.
    pub(crate) fn leads(&self) -> bool {
        self.leader() == Some(self.id().0)
    }

    /// Returns whether this member is a voter, as far as this member knows.
    pub(crate) fn votes(&self) -> bool {
        self.membership().voter_ids().any(|id| id == self.id().0)
    }

    /// Returns the connections to the peers, with the latest refusals by the peers.
    pub(crate) fn channels(&self) -> &Channels {
        &self.0.channels
    }

    /// Returns the latest membership, committed or not.
    fn membership(&self) -> Arc<StoredMembership> {
        match &self.0.part {
            Part::Member(consensus) => consensus.raft.membership(),
            Part::Observer(observing) => observing.status().membership,
        }
    }

    /// Returns the members, with addresses and keys.
    pub fn peers(&self) -> BTreeMap<RaftId, RaftPeer> {
        let peers: BTreeMap<RaftId, RaftPeer> =
            self.membership().nodes().map(|(id, peer)| (RaftId(*id), peer.clone())).collect();
        // A new log contains no membership yet.
        if peers.is_empty() { self.0.options.members.clone() } else { peers }
    }

    /// Returns the members, for a newcomer.
    pub(crate) fn members(&self) -> BTreeMap<u64, v1::RaftMember> {
        let membership = self.membership();
        membership.nodes().map(|(id, peer)| (*id, convert::peer_out(peer))).collect()
    }

    /// Returns whether the Raft membership is full. A newcomer becomes an observer then.
    pub(crate) fn is_full(&self) -> bool {
        let observers = self.state().cluster.as_ref().is_some_and(Cluster::has_observers);
        observers && self.membership().nodes().count() >= MAX_MEMBERS
    }

    /// Returns the message of a member that no longer knows this node. Returns `None` while a leader contacts this
    /// node, because a member can be wrong about the removal, and a leader cannot. Also returns `None` while this node
    /// is the leader and a voter. After a restart, a removed leader may still consider itself the leader, but is no
    /// longer a voter.
    pub fn removed(&self) -> Option<String> {
        let removed = self.0.channels.removed_and_alone_for(self.0.options.timing.election_max);
        removed.filter(|_| !self.leads() || !self.votes())
    }

    /// Returns the reason why this store has stopped, or `None`.
    pub(crate) fn stopped(&self) -> Option<String> {
        if let Some(reason) = self.removed() {
            return Some(format!("this node was removed from the cluster: {reason}"));
        }
        if let Some(reason) = self.0.shared.view().stopped.clone() {
            return Some(reason);
        }
        self.consensus()?.raft.failure()
    }

    /// Waits until an entry is applied on this node.
    pub(crate) async fn wait_applied(&self, index: LogIndex) {
        let mut applied = self.applied();
        // Cannot fail, because the store has the sender.
        let mut reached = pin!(applied.wait_for(|&applied| applied >= index).map(drop));
        tokio::select! {
            biased;
            () = &mut reached => {}
            () = Box::pin(self.request_progress(index)), if self.observes() => reached.await,
        }
    }
}

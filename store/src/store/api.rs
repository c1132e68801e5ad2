//! Public methods of [`Store`]. Each method delegates to a job. The methods for watches are in `watch/remote.rs`, which
//! is a higher layer.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use prometheus_client::metrics::histogram::Histogram;
use tonic::Status;

use super::{
    CertifyError, DiskSpace, ExpelError, HandOverError, MissingVoter, NeededError, NextRole, OpenError, Outlook,
    ProposeError, ReachError, ReadError, ReplicationStall, Requests, RollbackStatus, Store, StoreOptions, StoreStatus,
    open,
};
use crate::change_log::{Changes, Compacted};
use crate::model::admin::Admin;
use crate::model::command::{Outcome, Proposal, RotateAuthority};
use crate::model::id::{ClusterId, NodeId, RaftId};
use crate::model::log_index::LogIndex;
use crate::model::rejection::Reason;
use crate::model::state::State;
#[cfg(feature = "sim")]
use crate::raft::probe::Probe;
use crate::raft::read_lock::StateGuard;
use crate::raft::types::RaftPeer;
use crate::rt::watch;
use crate::tls::{AdminKey, Certificate, ClusterKey, NodeKey};

/// Start and stop.
impl Store {
    /// Opens the log and the state of a member, and starts Raft.
    ///
    /// # Errors
    ///
    /// See [`OpenError`].
    pub fn open(options: StoreOptions) -> BoxFuture<'static, Result<Self, OpenError>> {
        Box::pin(open::member(options))
    }

    /// Opens an observer's copy of the state, and starts to follow the cluster. `seed` is the state of a former member.
    /// The observer begins with `seed` if `seed` is newer than the copy.
    ///
    /// # Errors
    ///
    /// See [`OpenError`].
    pub fn observe(options: StoreOptions, seed: Option<State>) -> BoxFuture<'static, Result<Self, OpenError>> {
        Box::pin(open::observer(options, seed))
    }

    /// Makes this member the only member of a new cluster. Does nothing if the cluster was initialized before.
    ///
    /// # Errors
    ///
    /// Raft has stopped.
    pub fn initialize(&self, advertise: SocketAddr) -> BoxFuture<'_, Result<(), OpenError>> {
        Box::pin(self.jobs.founder.initialize(advertise))
    }

    /// Returns the state with all entries of the log applied, and the number of added entries. This member does not
    /// know whether the added entries are committed. Other members may have acknowledged the entries.
    ///
    /// # Errors
    ///
    /// This node is an observer, or the log contains an entry that this version does not know. The effect of later
    /// entries is unknown then.
    pub fn latest(&self) -> Result<(State, u64), String> {
        self.jobs.founder.latest()
    }

    /// Makes this member the only member of a new cluster with this state. The store must just have been opened in an
    /// empty folder.
    ///
    /// # Errors
    ///
    /// The write to disk fails, or the member does not apply the state in time.
    pub fn begin_with<'a>(&'a self, state: &'a State, advertise: SocketAddr) -> BoxFuture<'a, Result<(), OpenError>> {
        Box::pin(self.jobs.founder.begin_with(state, advertise))
    }

    /// Waits until every entry that was in the log at the start is applied, or until the deadline. A leader must first
    /// confirm the last entries. Until then, the local state can be older than the state that the daemon used before a
    /// crash. The deadline starts once the data folder is known to be up to date.
    pub async fn recovered(&self, deadline: Duration) {
        self.jobs.lifecycle.recovered(deadline).await;
    }

    /// Returns when a power cut can no longer take an applied entry from a member's replica. An observer has no log, and
    /// returns at once.
    pub fn sync_replica(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Some(consensus) = self.jobs.local.consensus() {
                consensus.sync_committed().await;
            }
        })
    }

    /// Waits until this node must take another role. The node keeps its current role until the store is opened again.
    pub async fn other_role(&self) -> NextRole {
        self.jobs.role.other_role().await
    }

    /// Hands leadership over, if this member leads and another voter answers. The handover takes milliseconds, and a
    /// second at most. Without a handover, the other voters wait for an election timeout. This member continues as a
    /// follower.
    pub fn resign(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.jobs.lifecycle.resign())
    }

    /// Returns whether the cluster has other nodes, and this member alone is its set of voters, or one of the two sets
    /// during a change.
    pub fn has_only_vote(&self) -> bool {
        self.jobs.handover.has_only_vote()
    }

    /// Makes another node the only voter and the leader, if this member [has the only vote](Self::has_only_vote).
    /// Returns the name of that node, or `None` if there is no vote to hand over. Takes milliseconds, and six seconds
    /// at most.
    ///
    /// After a handover, this member receives no more entries: the caller must shut the store down.
    ///
    /// # Errors
    ///
    /// See [`HandOverError`].
    pub fn hand_over_vote(&self) -> BoxFuture<'_, Result<Option<String>, HandOverError>> {
        Box::pin(self.jobs.handover.hand_over())
    }

    /// Shuts the store down: hands over leadership, stops Raft, and flushes the state to disk. Takes a few seconds at
    /// most.
    pub fn shutdown(self) -> BoxFuture<'static, ()> {
        Box::pin(async move { self.jobs.lifecycle.shutdown().await })
    }
}

/// Identity and role.
impl Store {
    /// Returns the Raft id of this member.
    pub fn id(&self) -> RaftId {
        self.jobs.local.id()
    }

    /// Returns the id of the cluster.
    pub fn cluster(&self) -> ClusterId {
        self.jobs.local.cluster()
    }

    /// Returns the key pair of this node.
    pub fn key(&self) -> &NodeKey {
        self.jobs.local.key()
    }

    /// Returns the id of this node. Returns 0 until the cluster is founded or the node's admission is applied.
    pub fn node(&self) -> NodeId {
        self.jobs.local.node()
    }

    /// Returns whether this node is an observer.
    pub fn observes(&self) -> bool {
        self.jobs.local.observes()
    }

    /// Returns whether a state of this store contains this node. An old state ends before the node's admission. In a
    /// newer state, another host may have replaced the node.
    pub fn is_known_in(&self, state: &State) -> bool {
        self.jobs.local.is_known_in(state)
    }
}

/// Reads.
impl Store {
    /// Returns the state as of the last applied entry. No entry is applied while the guard exists: never hold the guard
    /// over an await, and never hold two guards.
    pub fn state(&self) -> StateGuard<'_> {
        self.jobs.local.state()
    }

    /// Returns a receiver for the index of the last applied entry.
    pub fn applied(&self) -> watch::Receiver<LogIndex> {
        self.jobs.local.applied()
    }

    /// Returns at most `most` changes after an index, and the index of the state after these changes.
    ///
    /// # Errors
    ///
    /// The store no longer keeps all changes after the index.
    pub fn changes_after(&self, index: LogIndex, most: usize) -> Result<(Vec<Arc<Changes>>, LogIndex), Compacted> {
        self.jobs.local.shared().change_log().after(index, most)
    }

    /// Returns the latest index if no change after `index` affects the kernel of a node.
    pub fn unaffected_until(&self, node: NodeId, index: LogIndex) -> Option<LogIndex> {
        self.jobs.local.unaffected_until(node, index)
    }

    /// Waits until the local state contains every write that any member acknowledged before the call.
    ///
    /// # Errors
    ///
    /// See [`ReadError`]. Returns by the deadline.
    pub fn read_barrier(&self, deadline: Duration) -> BoxFuture<'_, Result<(), ReadError>> {
        self.jobs.reader.barrier(deadline)
    }
}

/// Writes.
impl Store {
    /// Writes a command through any member. On success, the command is on the disks of a majority. The command is then
    /// also applied on this node, unless the node changes its role, or the command moves or removes a node.
    ///
    /// # Errors
    ///
    /// See [`ProposeError`]. Returns by the deadline.
    pub async fn propose(&self, proposal: impl Into<Proposal>, deadline: Duration) -> Result<Outcome, ProposeError> {
        self.jobs.proposer.propose(proposal.into(), deadline).await
    }

    /// Writes a command through a leader that peers know. This node may not know the leader, because no member can
    /// reach a node that has moved.
    ///
    /// # Errors
    ///
    /// No peer knows a leader, or the leader did not accept the command.
    pub fn propose_through_others(&self, proposal: Proposal) -> BoxFuture<'_, Result<Outcome, ReachError>> {
        Box::pin(self.jobs.reachability.propose_through_others(proposal))
    }

    /// Returns the generator of request numbers. A store that replaces this store must use the same generator.
    pub fn requests(&self) -> Requests {
        self.jobs.options.requests.clone()
    }

    /// Returns the number of refused writes of this node, by reason.
    pub fn refused(&self) -> BTreeMap<Reason, u64> {
        self.jobs.options.requests.refused()
    }
}

/// Members and voters.
impl Store {
    /// Returns the members, with addresses and keys.
    pub fn peers(&self) -> BTreeMap<RaftId, RaftPeer> {
        self.jobs.local.peers()
    }

    /// Returns the voters that do not answer or were demoted, with their successors.
    pub fn outlook(&self) -> Vec<Outlook> {
        self.jobs.quorum.outlook()
    }

    /// Checks within a second that the cluster can spare a voter. The voter is to be demoted if `stays` is true, and
    /// removed otherwise. Succeeds if the member does not vote, or if the cluster has no majority anyway.
    ///
    /// # Errors
    ///
    /// The cluster needs the voter.
    pub fn spare(&self, voter: RaftId, stays: bool) -> BoxFuture<'_, Result<(), NeededError>> {
        Box::pin(self.jobs.quorum.spare(voter, stays))
    }

    /// Waits until `member` votes, or no longer votes if `votes` is false. Also waits for the end of the membership
    /// change. Returns false after the deadline.
    pub async fn wait_voting(&self, member: RaftId, votes: bool, deadline: Duration) -> bool {
        self.jobs.local.wait_voting(member, votes, deadline).await
    }

    /// Returns whether a majority of the voters answers. `missing` lists the voters that do not answer.
    pub fn majority_answers(&self, missing: &[MissingVoter]) -> bool {
        self.jobs.voter_probe.majority_answers(missing)
    }

    /// Removes a member from the Raft membership, through any member. Succeeds if the member was removed before.
    ///
    /// # Errors
    ///
    /// See [`ExpelError`]. Without a majority, the error comes at the deadline.
    pub fn expel(&self, raft_id: RaftId, deadline: Duration) -> BoxFuture<'_, Result<(), ExpelError>> {
        Box::pin(self.jobs.removal.remove(raft_id, deadline))
    }

    /// Asks a peer to call this node back at an address. In a cluster without peers, this node makes the call itself.
    ///
    /// # Errors
    ///
    /// The call fails, or no peer answers.
    pub fn answers_at(&self, address: SocketAddr) -> BoxFuture<'_, Result<(), ReachError>> {
        Box::pin(self.jobs.reachability.answers_at(address))
    }
}

/// Certificates and the cluster key.
impl Store {
    /// Issues a certificate for a node, with the public key from the state.
    ///
    /// # Errors
    ///
    /// The node is unknown, or this node cannot open the authority's key.
    pub fn certify(&self, node: NodeId) -> Result<Certificate, CertifyError> {
        self.jobs.certifier.certify(node)
    }

    /// Issues this node's certificate for clients without Ed25519, unless the present one is still right.
    ///
    /// # Errors
    ///
    /// This node cannot open the authority's key.
    pub fn certify_for_clients(&self) -> Result<(), CertifyError> {
        self.jobs.certifier.certify_for_clients()
    }

    /// Checks that this node can issue certificates.
    ///
    /// # Errors
    ///
    /// Returns the reason why this node cannot issue certificates.
    pub fn can_certify(&self) -> Result<(), CertifyError> {
        self.jobs.certifier.can_certify()
    }

    /// Issues a certificate for an admin with an ECDSA key.
    ///
    /// # Errors
    ///
    /// This node cannot open the authority's key.
    pub fn certify_admin_key(&self, admin: &Admin, key: &AdminKey) -> Result<Certificate, CertifyError> {
        self.jobs.certifier.certify_admin_key(admin, key)
    }

    /// Issues a certificate for an admin with an Ed25519 key.
    ///
    /// # Errors
    ///
    /// This node cannot open the authority's key.
    pub fn certify_admin(&self, admin: &Admin) -> Result<Certificate, CertifyError> {
        self.jobs.certifier.certify_admin(admin)
    }

    /// Issues a certificate for a node, or requests the certificate from a peer. The request is necessary in two cases:
    /// this node cannot issue certificates, or a peer has rejected this node's own certificate. In the second case,
    /// this node may only know an outdated authority.
    ///
    /// # Errors
    ///
    /// No member issues a certificate in time.
    pub fn certificate_of(&self, node: NodeId) -> BoxFuture<'_, Result<Certificate, Status>> {
        Box::pin(self.jobs.certifier.certificate_of(node))
    }

    /// Returns whether a member has rejected this node's current certificate, and no call has succeeded since then.
    pub fn is_certificate_rejected(&self) -> bool {
        self.jobs.channels.is_certificate_rejected()
    }

    /// Creates a new authority, and returns the arguments of the command that replaces the current authority. The new
    /// authority's key is encrypted with the current cluster key, or with `locks`. `locks` is a new cluster key that no
    /// disk may contain.
    ///
    /// # Errors
    ///
    /// This node cannot open the authority's key.
    pub fn next_authority(&self, locks: Option<&ClusterKey>) -> Result<RotateAuthority, CertifyError> {
        self.jobs.certifier.next_authority(locks)
    }

    /// Returns whether a cluster key decrypts the authority's key.
    pub fn opens(&self, key: &ClusterKey) -> bool {
        self.jobs.certifier.opens(key)
    }

    /// Returns whether the cluster is locked and this member does not have the cluster key yet. `state` is the state of
    /// this store.
    pub fn is_locked(&self, state: &State) -> bool {
        self.jobs.certifier.is_locked(state)
    }

    /// Returns whether this member lacks the cluster key although the cluster is not locked. `state` is the state of
    /// this store.
    pub fn lacks_key(&self, state: &State) -> bool {
        self.jobs.certifier.lacks_key(state)
    }
}

/// Health.
impl Store {
    /// Returns the status of this node.
    pub fn status(&self) -> StoreStatus {
        self.jobs.status.status()
    }

    /// Returns the name and the approximate size in bytes of each table that grows with the writes. The limits are in
    /// docs/decisions/memory.md.
    pub fn table_bytes(&self) -> Vec<(&'static str, u64)> {
        self.jobs.status.table_bytes()
    }

    /// Returns a histogram of the duration of the log's `fdatasync` calls, in seconds. The histogram keeps counting.
    /// Returns `None` on an observer, which has no log.
    pub fn log_sync_seconds(&self) -> Option<Histogram> {
        self.jobs.status.log_sync_seconds()
    }

    /// Returns whether this node is in contact with the cluster. A leader needs contact to a majority, an observer
    /// needs contact to a member, and every other member needs contact to a leader.
    pub fn is_connected(&self) -> bool {
        self.jobs.contact.is_connected()
    }

    /// Returns the Raft id of the leader, if this node is in contact with the cluster. Raft alone names a lost leader
    /// until the next term begins, and no term begins without a majority.
    pub fn live_leader(&self) -> Option<RaftId> {
        self.jobs.contact.live_leader()
    }

    /// Returns the message of a member that no longer knows this node. Returns `None` while a leader contacts this
    /// node, because a member can be wrong about the removal, and a leader cannot. Also returns `None` while this node
    /// is the leader and a voter. After a restart, a removed leader may still consider itself the leader, but is no
    /// longer a voter.
    pub fn removed(&self) -> Option<String> {
        self.jobs.contact.removed()
    }

    /// Returns this member's right to take part. An observer always has a sound data folder, because an observer
    /// confirms nothing.
    pub fn standing(&self) -> RollbackStatus {
        self.jobs.evidence.standing()
    }

    /// Returns whether the data folder is, or may be, older than the state that the daemon used before.
    pub fn may_be_older(&self) -> bool {
        self.jobs.evidence.may_be_older()
    }

    /// Returns details if this node's copy lacks entries and does not advance, or if no message from a leader arrives.
    /// Returns `None` if the copy follows the cluster.
    pub fn standstill(&self) -> Option<ReplicationStall> {
        self.jobs.stall.standstill()
    }

    /// Returns the number of entries that each other node lacks and does not receive. Empty unless this member leads.
    pub fn standing_still(&self) -> BTreeMap<RaftId, u64> {
        self.jobs.stall.standing_still()
    }

    /// Returns whether entries in this member's log have waited for a majority for seconds. A leader with a hung disk
    /// still answers heartbeats and reads. An observer has no log, and returns false.
    pub fn is_commit_stalled(&self) -> bool {
        self.jobs.stall.is_commit_stalled()
    }

    /// Returns whether Raft has stopped because the log was deleted, moved or replaced. The state stays in memory.
    pub fn has_lost_log(&self) -> bool {
        self.jobs.local.consensus().is_some_and(|consensus| consensus.wal.is_gone())
    }

    /// Returns the free space on the disk of the data folder.
    pub fn disk_space(&self) -> DiskSpace {
        self.jobs.disk.space().get()
    }

    /// Returns the Raft state of this node, with the last `entries` entries of a member's log.
    #[cfg(feature = "sim")]
    pub fn probe(&self, entries: u64) -> Probe {
        self.jobs.local.probe(entries)
    }
}

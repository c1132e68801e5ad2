//! Tasks of the leader for the members: change the membership, and record the nodes that are down.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use pontoon_proto::v1;
use thiserror::Error;

use crate::model::command::{Command, Outcome};
use crate::model::entry::Entry;
use crate::model::id::{NodeId, RaftId};
use crate::model::log_index::LogIndex;
use crate::model::object::NodeState;
use crate::model::time::Timestamp;
use crate::model::voters::{self, MembershipStep};
use crate::raft::channel::PeerClient;
use crate::raft::node::RaftFailure;
use crate::raft::types::{RaftPeer, StoredMembership};
use crate::rt::{Instant, JoinHandle, now, sleep, timeout, timeout_at};
use crate::store::observer::heartbeat::Forwarded;
use crate::store::periodic::{Periodic, repeat};
use crate::store::read::ReadError;
use crate::store::write::propose::{MissingVoter, ProposeError, Proposed, decode_proposed, list};
use crate::store::{Inner, NextRole, Store};
use crate::tasks::Task;
use crate::thread_safe::ThreadSafe;

/// Interval between two checks, which is rounded to the nearest heartbeat.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between two checks of the leader in a large cluster, for each node. A check reads all nodes, so the leader's
/// load stays the same up to [`MAX_CHECK_INTERVAL`].
const INTERVAL_PER_NODE: Duration = Duration::from_millis(1);
/// Maximum interval between two checks: a third of the time after which a node counts as down.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time without contact to a leader after which a node asks whether it is still a member.
const LONELY_AGE: Duration = Duration::from_secs(5);
/// Time for which a node may stay silent after its admission before the node counts as down.
const JOINING: Duration = Duration::from_secs(60);
/// Maximum time for one change of the membership.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// Reason why a member was not removed from the Raft membership.
#[derive(Debug, Error)]
pub enum ExpelError {
    /// There is no majority of voters.
    #[error(
        "the cluster has no majority of voters, and it is unknown whether the member was removed: {}",
        list(.missing)
    )]
    NoQuorum {
        /// Voters that do not answer.
        missing: Vec<MissingVoter>,
    },
    /// The member is the only voter.
    #[error("member {raft_id} is the only voter: a cluster needs a voter")]
    OnlyVoter {
        /// Raft id of the member.
        raft_id: RaftId,
    },
    /// This member does not apply entries any more.
    #[error("the store has stopped: {reason}")]
    Stopped {
        /// Reason why the store has stopped.
        reason: String,
    },
}

/// Reason why a background task failed.
#[derive(Debug, Error)]
enum TaskError {
    #[error("Raft did not change the membership: {0}")]
    Membership(RaftFailure),
    #[error("the change of the membership takes longer than {STEP_TIMEOUT:?}")]
    Slow,
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("cannot write the state of node {node}")]
    Presence {
        node: NodeId,
        #[source]
        source: ProposeError,
    },
}

/// Starts the membership task and the presence task.
pub(crate) fn spawn(store: &Store) -> Vec<JoinHandle<()>> {
    let tasks = &store.0.options.tasks;
    let membership = MembershipTask { task: tasks.task("membership"), opened: now() };
    let presence = PresenceTask { task: tasks.task("presence"), leads_since: None, forwarded: None };
    vec![repeat(store, membership), repeat(store, presence)]
}

/// Keeps the connections to the members. On the leader, also changes the membership.
struct MembershipTask {
    task: Task,
    opened: Instant,
}

impl Periodic for MembershipTask {
    async fn run(&mut self, store: &Store) -> Option<Duration> {
        let (begun, ending) = (now(), store.ending());
        let membership = store.membership();
        store.0.channels.keep(membership.nodes().map(|(id, peer)| (*id, peer.clone())).collect());
        ending.run_until_cancelled(store.ask_whether_removed()).await;
        store.look_for_own_id();
        if now() - self.opened > LONELY_AGE {
            ending.run_until_cancelled(store.ask_whether_outside()).await;
        }
        if store.leads() {
            self.task.begin();
            let step = ending.run_until_cancelled(store.adjust_membership()).await;
            self.task.end(step.unwrap_or(Ok(())));
        }
        Some(store.check_interval().saturating_sub(now() - begun))
    }
}

/// Records on the leader which nodes are down. Every other member reports the heartbeats of observers to the leader.
struct PresenceTask {
    task: Task,
    /// Term in which this member leads, and the time of its first check in this term.
    leads_since: Option<(u64, Instant)>,
    forwarded: Option<Forwarded>,
}

impl Periodic for PresenceTask {
    async fn run(&mut self, store: &Store) -> Option<Duration> {
        let (begun, ending) = (now(), store.ending());
        if store.leads() {
            // A member can lose and win an election between two checks.
            let term = store.raft_status().term;
            self.leads_since.take_if(|(of, _)| *of != term);
            let (_, since) = *self.leads_since.get_or_insert((term, begun));
            self.task.begin();
            let done = ending.run_until_cancelled(store.write_presence(now() - since)).await;
            self.task.end(done.unwrap_or(Ok(())));
        } else {
            store.0.writes.watermark.forget();
            ending.run_until_cancelled(store.forward_heartbeats(&mut self.forwarded)).await;
        }
        Some(store.check_interval().saturating_sub(now() - begun))
    }
}

/// Returns the store for a background task, or `None` if the store was dropped.
pub(crate) fn upgrade(weak: &Weak<ThreadSafe<Inner>>) -> Option<Store> {
    weak.upgrade().map(Store)
}

impl Store {
    fn check_interval(&self) -> Duration {
        let nodes = if self.leads() { u32::try_from(self.state().nodes.len()).unwrap_or(u32::MAX) } else { 0 };
        (INTERVAL_PER_NODE * nodes).clamp(CHECK_INTERVAL, MAX_CHECK_INTERVAL)
    }

    /// Removes a member from the Raft membership, through any member. Succeeds if the member was removed before.
    ///
    /// # Errors
    ///
    /// See [`ExpelError`]. Without a majority, the error comes at the deadline.
    pub fn expel(&self, raft_id: RaftId, deadline: Duration) -> BoxFuture<'_, Result<(), ExpelError>> {
        Box::pin(async move {
            let end = now() + deadline;
            loop {
                if raft_id == self.id() && self.0.channels.removed().is_some() {
                    return Ok(());
                }
                if let Some(reason) = self.stopped() {
                    return Err(ExpelError::Stopped { reason });
                }
                // If the cluster has another node, the membership task first makes the other node a voter.
                let successor = self.state().nodes.values().any(|node| node.raft_id != raft_id);
                if self.membership().voter_ids().eq([raft_id.0]) && !successor {
                    return Err(ExpelError::OnlyVoter { raft_id });
                }
                if matches!(timeout_at(end, self.expel_once(raft_id)).await, Ok(true)) {
                    return Ok(());
                }
                if now() >= end {
                    return Err(ExpelError::NoQuorum { missing: self.missing().await });
                }
                sleep(Duration::from_millis(25)).await;
            }
        })
    }

    async fn expel_once(&self, raft_id: RaftId) -> bool {
        let Some(leader) = self.leader() else { return false };
        if leader == self.id().0 {
            if raft_id != self.id() {
                return self.expel_here(raft_id).await;
            }
            // A leader does not remove itself. The next leader removes this member.
            if let Some(consensus) = self.consensus() {
                let _ = timeout(STEP_TIMEOUT, consensus.raft.hand_over(|_| true)).await;
            }
            return false;
        }
        let membership = self.membership();
        let Some(node) = membership.get_node(&leader) else { return false };
        let Ok(mut client) = self.0.channels.peer(leader, node) else { return false };
        let request = v1::ExpelRequest { raft_id: raft_id.0 };
        tokio::select! {
            biased;
            answer = client.expel(self.0.channels.request(leader, request)) => {
                self.0.channels.note(&answer);
                answer.is_ok()
            }
            () = self.other_leader(leader) => false,
        }
    }

    /// Looks for a newer Raft id of this node in the state and in the answers of peers. With a newer Raft id, this node
    /// continues as an observer.
    pub(crate) fn look_for_own_id(&self) {
        // A voter keeps its role until the cluster has removed its vote. If another host has replaced this node, the
        // state has no node with this key.
        let own = self.key().public();
        let written = self.state().node_with_key(&own).map(|node| node.raft_id).filter(|_| !self.votes());
        if let Some(raft_id) = written.max(self.0.channels.renewed()).filter(|id| *id > self.id()) {
            self.observe_as(raft_id);
        }
    }

    /// Makes this node continue as an observer, with another Raft id.
    pub(crate) fn observe_as(&self, raft_id: RaftId) {
        self.0.channels.renew(raft_id);
        self.0.role.send_replace(Some(NextRole::Observer { raft_id }));
    }

    /// Asks a leader for a new Raft id if this node found no place in the membership. No member contacts such a node.
    /// With the new Raft id, the node continues as an observer.
    async fn ask_whether_outside(&self) {
        // A node that is about to change its role already has a new Raft id, and must not get a third one.
        if self.leads() || self.is_changing() || !self.0.channels.alone_for(LONELY_AGE) {
            return;
        }
        let mut peers = self.0.options.members.clone();
        peers.extend(self.peers());
        peers.remove(&self.id());
        for (id, peer) in &peers {
            let Some((leader, client, membership)) = self.leader_known_by(id.0, peer).await else { continue };
            if membership.members.contains_key(&self.id().0) {
                continue;
            }
            if self.retire_through(leader, client).await {
                return;
            }
        }
    }

    /// Asks a leader to give this node a new Raft id, which was never in the membership. Returns false if the leader
    /// does not answer.
    pub(crate) async fn retire_through(&self, leader: u64, mut client: PeerClient) -> bool {
        let numbered = self.0.options.requests.begin().await;
        let request = v1::ProposeRequest {
            request: Some(self.request_id(numbered.number).into()),
            command: Some((&Command::RetireMember { node: self.node() }).into()),
            origin: None,
            first_try: true,
        };
        let call = client.propose(self.0.channels.request(leader, request));
        let Ok(answer) = timeout(STEP_TIMEOUT, call).await else { return false };
        self.0.channels.note(&answer);
        let done = answer.ok().and_then(|answer| decode_proposed(answer.into_inner()).ok());
        if let Some(Proposed::Done { result, .. }) = done
            && let Ok(Outcome::Node(node)) = *result
        {
            // Take over the new Raft id at once: another request meanwhile would give the node a third Raft id.
            self.observe_as(node.raft_id);
        }
        true
    }

    /// Asks the known voters whether this node was removed, while no leader contacts this node. A learner never stands
    /// for election, and no member contacts a removed node. Without this question, a removed learner would wait
    /// forever.
    async fn ask_whether_removed(&self) {
        let membership = self.membership();
        if self.votes() || !self.0.channels.alone_for(self.0.options.timing.election_max) {
            return;
        }
        for id in membership.voter_ids() {
            let Some(node) = membership.get_node(&id) else { continue };
            let Ok(mut client) = self.0.channels.peer(id, node) else { continue };
            let call = client.read_index(self.0.channels.request(id, v1::ReadIndexRequest {}));
            if let Ok(answer) = timeout(CHECK_INTERVAL, call).await {
                self.0.channels.note(&answer);
            }
        }
    }

    /// Removes a member that is no longer a node of the cluster, as the leader. The membership follows from the nodes,
    /// so the next membership step removes the member. A successor becomes a voter before the member loses its vote.
    /// Returns false if the caller must try again.
    pub(crate) async fn expel_here(&self, raft_id: RaftId) -> bool {
        let gone = || self.membership().get_node(&raft_id.0).is_none();
        if !gone()
            && let Err(error) = self.adjust_membership().await
        {
            tracing::debug!(%error, member = %raft_id, "the removal of a member is not complete");
        }
        self.leads() && gone()
    }

    /// Takes one step towards the target membership.
    async fn adjust_membership(&self) -> Result<(), TaskError> {
        let Some(consensus) = self.consensus() else { return Ok(()) };
        let _one_at_a_time = consensus.membership.changing.lock().await;
        if consensus.gate.is_closed() {
            // This member has handed over its vote, and must not take the vote back.
            return Ok(());
        }
        let status = self.raft_status();
        if *status.membership.log_id() > status.applied {
            // Another change is in progress. An earlier leader may have started the change.
            return Ok(());
        }
        if let [_, target] = status.membership.get_joint_config().as_slice() {
            // Finish the change of an earlier leader.
            return in_time(consensus.raft.replace_voters(target.clone())).await;
        }
        if voters::next_step(&self.known(&status)).is_none() && self.moved(&status.membership).is_empty() {
            return Ok(());
        }
        // The target membership follows from the state, and a new leader may not have applied the latest state yet.
        self.read_barrier(STEP_TIMEOUT).await?;
        let status = self.raft_status();
        let moved = self.moved(&status.membership);
        if !moved.is_empty() && self.leads() {
            tracing::info!(?moved, "members have new addresses");
            return in_time(consensus.raft.move_members(moved)).await;
        }
        let known = self.known(&status);
        let Some(step) = voters::next_step(&known).filter(|_| self.leads()) else { return Ok(()) };
        tracing::info!(?step, "changing the membership");
        match step {
            MembershipStep::HandOver { successors } => {
                // If no voter takes over leadership, the next check tries again.
                let _ = timeout(STEP_TIMEOUT, consensus.raft.hand_over(|id| successors.contains(&id))).await;
                Ok(())
            }
            MembershipStep::AddLearner(id) => {
                let peer = self
                    .state()
                    .node_with_raft_id(id)
                    .map(|node| RaftPeer { address: node.advertise.to_string(), key: node.public_key });
                let Some(peer) = peer else { return Ok(()) };
                in_time(consensus.raft.add_learner(id, peer)).await
            }
            MembershipStep::Promote { voters } => {
                let voters = voters.into_iter().map(|id| id.0).collect();
                in_time(consensus.raft.replace_voters(voters)).await?;
                let membership = self.membership();
                let votes = |id: &RaftId| membership.voter_ids().any(|voter| voter == id.0);
                let replaced = known.gone.iter().filter(|id| known.nodes.contains_key(id) && !votes(id)).count();
                consensus.membership.replaced.fetch_add(replaced as u64, Ordering::Relaxed);
                Ok(())
            }
            MembershipStep::Retire(id) => self.retire(id).await,
            MembershipStep::Remove(id) => in_time(consensus.raft.remove_learner(id)).await,
        }
    }

    /// Gives the node of a learner a new Raft id. The old Raft id then belongs to no node, and a later step removes the
    /// learner.
    async fn retire(&self, id: RaftId) -> Result<(), TaskError> {
        let node = self.state().node_with_raft_id(id).map(|node| node.id);
        let Some(node) = node else { return Ok(()) };
        // Only this leader may write the command, because another leader may have decided differently.
        let numbered = self.0.options.requests.begin().await;
        let request = self.request_id(numbered.number);
        let open = AtomicBool::new(false);
        let entry = Entry {
            time: Timestamp(0),
            request,
            command: Command::RetireMember { node },
            origin: None,
            settled: LogIndex::ZERO,
        };
        let written = timeout(STEP_TIMEOUT, self.propose_here(entry, &open));
        written.await.map(drop).map_err(|_| TaskError::Slow)
    }

    /// Returns the members whose nodes have new addresses in the state. A node with another key is not the member.
    fn moved(&self, membership: &StoredMembership) -> BTreeMap<u64, RaftPeer> {
        let state = self.state();
        let nodes = membership.nodes().filter_map(|(id, peer)| {
            let node = state.node_with_raft_id(RaftId(*id)).filter(|node| node.public_key == peer.key)?;
            let address = node.advertise.to_string();
            if address == peer.address { None } else { Some((*id, RaftPeer { address, key: peer.key })) }
        });
        nodes.collect()
    }

    /// Writes to the state which nodes have become ready or down.
    async fn write_presence(&self, led_for: Duration) -> Result<(), TaskError> {
        let down_after = self.0.options.timing.down_after;
        let status = self.raft_status();
        let is_member = |id: &u64| status.membership.get_node(id).is_some();
        let nodes: BTreeSet<u64> = self.state().nodes.values().map(|node| node.raft_id.0).collect();
        // An observer that has just become a learner cannot answer Raft yet, so its latest heartbeat still counts.
        let ages = self.0.heartbeats.ages();
        let is_recent = |id: &u64| ages.get(id).is_some_and(|(age, _)| *age < down_after);
        self.0.heartbeats.expect(&nodes.into_iter().filter(|id| !is_member(id) || is_recent(id)).collect());
        self.look_how_far();
        let heard = self.heard(&status);
        let (me, now) = (self.id(), (self.0.options.clock)());
        let changed: Vec<(NodeId, NodeState)> = {
            let state = self.state();
            let news = state.nodes.values().filter_map(|node| {
                let age = if node.raft_id == me { Some(Duration::ZERO) } else { heard.get(&node.raft_id.0).copied() };
                let there = age.is_some_and(|age| age < down_after);
                let never_came = now > node.joined + JOINING;
                match node.state {
                    NodeState::Joining if !there && never_came && led_for > down_after => {
                        Some((node.id, NodeState::Down))
                    }
                    NodeState::Down if there => Some((node.id, NodeState::Ready)),
                    // A new leader needs time to hear from every node.
                    NodeState::Ready if !there && led_for > down_after => Some((node.id, NodeState::Down)),
                    _ => None,
                }
            });
            news.collect()
        };
        for (node, state) in changed {
            let written = self.propose(Command::SetNodeState { node, state }, STEP_TIMEOUT).await;
            written.map_err(|source| TaskError::Presence { node, source })?;
        }
        Ok(())
    }
}

/// Waits for a change of the membership, at most [`STEP_TIMEOUT`].
async fn in_time(change: impl Future<Output = Result<(), RaftFailure>> + Send) -> Result<(), TaskError> {
    timeout(STEP_TIMEOUT, change).await.map_err(|_| TaskError::Slow)?.map_err(TaskError::Membership)
}

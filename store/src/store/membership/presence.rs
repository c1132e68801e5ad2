//! Presence of the nodes: the leader writes to the state which nodes are ready, and which nodes are down.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;
use tokio_util::sync::CancellationToken;

use super::{STEP_TIMEOUT, check_interval};
use crate::model::command::Command;
use crate::model::id::NodeId;
use crate::model::object::NodeState;
use crate::model::time::Timestamp;
use crate::rt::{Instant, now};
use crate::store::observer::heartbeat::{Forwarded, HeartbeatRelay};
use crate::store::periodic::Periodic;
use crate::store::write::propose::{ProposeError, Proposer};
use crate::store::{LocalNode, StoreOptions};
use crate::tasks::{Task, TaskBoard};

/// Time for which a node may stay silent after its admission before the node counts as down.
const JOINING_TIMEOUT: Duration = Duration::from_secs(60);

/// The new state of a node was not written.
#[derive(Debug, Error)]
#[error("cannot write the state of node {node}")]
struct PresenceError {
    node: NodeId,
    #[source]
    source: ProposeError,
}

/// Term in which this member leads.
#[derive(Clone, Copy)]
struct LeadingTerm {
    term: u64,
    /// Time of the member's first check in this term.
    since: Instant,
}

/// Records on the leader which nodes are down. Every other member reports the heartbeats of observers to the leader.
pub(crate) struct PresenceTask {
    task: Task,
    leading: Option<LeadingTerm>,
    forwarded: Option<Forwarded>,
}

impl PresenceTask {
    pub(crate) fn new(board: &TaskBoard) -> Self {
        Self { task: board.task("presence"), leading: None, forwarded: None }
    }
}

impl Periodic for PresenceTask {
    type Job = Presence;

    async fn run(&mut self, presence: &Presence, ending: &CancellationToken) -> Option<Duration> {
        let begun = now();
        if presence.local.leads() {
            // A member can lose and win an election between two checks.
            let term = presence.local.raft_status().term;
            self.leading.take_if(|leading| leading.term != term);
            let since = self.leading.get_or_insert(LeadingTerm { term, since: begun }).since;

            self.task.begin();
            let done = ending.run_until_cancelled(presence.write(now() - since)).await;
            self.task.end(done.unwrap_or(Ok(())));
        } else {
            presence.heartbeats.forget_watermark();
            ending.run_until_cancelled(presence.heartbeats.forward(&mut self.forwarded)).await;
        }
        Some(check_interval(&presence.local).saturating_sub(now() - begun))
    }
}

/// Marks nodes as ready or down while this member leads.
pub(crate) struct Presence {
    local: Arc<LocalNode>,
    heartbeats: Arc<HeartbeatRelay>,
    proposer: Arc<Proposer>,
    down_after: Duration,
    clock: fn() -> Timestamp,
}

impl Presence {
    pub(crate) fn new(
        options: &StoreOptions,
        local: &Arc<LocalNode>,
        heartbeats: &Arc<HeartbeatRelay>,
        proposer: &Arc<Proposer>,
    ) -> Self {
        Self {
            local: Arc::clone(local),
            heartbeats: Arc::clone(heartbeats),
            proposer: Arc::clone(proposer),
            down_after: options.timing.down_after,
            clock: options.clock,
        }
    }

    /// Writes to the state which nodes have become ready or down. `led_for` is the time since this member leads.
    async fn write(&self, led_for: Duration) -> Result<(), PresenceError> {
        let status = self.local.raft_status();
        let nodes: BTreeSet<u64> = self.local.state().nodes.values().map(|node| node.raft_id.0).collect();
        self.heartbeats.expect_observers(nodes, &status.membership);
        self.heartbeats.update_watermark();

        let heard = self.heartbeats.heard(&status);
        for (node, state) in self.new_states(&heard, led_for) {
            let written = self.proposer.propose(Command::SetNodeState { node, state }.into(), STEP_TIMEOUT).await;
            written.map_err(|source| PresenceError { node, source })?;
        }
        Ok(())
    }

    /// Returns the new state of each node whose state must change. `heard` contains the time since the latest message
    /// of each node, by Raft id.
    fn new_states(&self, heard: &BTreeMap<u64, Duration>, led_for: Duration) -> Vec<(NodeId, NodeState)> {
        let me = self.local.id();
        let time = (self.clock)();
        // A new leader needs time to hear from every node.
        let has_waited = led_for > self.down_after;

        let state = self.local.state();
        let mut changes = Vec::new();
        for node in state.nodes.values() {
            let age = if node.raft_id == me { Some(Duration::ZERO) } else { heard.get(&node.raft_id.0).copied() };
            let answers = age.is_some_and(|age| age < self.down_after);
            let is_overdue = time > node.joined + JOINING_TIMEOUT;
            let new_state = match node.state {
                NodeState::Joining if !answers && is_overdue && has_waited => NodeState::Down,
                NodeState::Down if answers => NodeState::Ready,
                NodeState::Ready if !answers && has_waited => NodeState::Down,
                _ => continue,
            };
            changes.push((node.id, new_state));
        }
        changes
    }
}

//! Compares this host's clock with the clocks of other nodes. The cluster uses its leader's time, so a wrong clock
//! deserves a warning. After such a clock is right again, the leader sets the time of the log back.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use pontoon_rules::diagnosis::doctor::{CLOCK_TOLERATED_MS, Greeting, MAX_SKEW_MS};
use pontoon_rules::diagnosis::warnings::{Code, Warning};
use pontoon_store::model::command::{Command, REWIND};
use pontoon_store::model::id::{ClusterId, NodeId};
use pontoon_store::model::log_index::LogIndex;
use pontoon_store::model::state::State;
use pontoon_store::model::time::{Timestamp, millis};
use pontoon_store::rt::{wall_clock, watch};
use pontoon_store::{AdmitError, DaemonIdentity};
use tracing::warn;

use crate::error::DaemonError;
use crate::member::Member;
use crate::periodic::{PERIOD, Periodic, changed};

/// Maximum time for a node to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Interval of the comparisons while a node does not answer, or while this clock is behind the log.
const SILENT_PERIOD: Duration = Duration::from_secs(5);

/// Maximum number of nodes to compare with. Each node compares its clock with the next nodes by id, so a wrong clock is
/// found in a cluster of any size.
const MAX_COMPARED: usize = 6;

/// Lead of the log's time that passes by itself.
const TOLERATED_LEAD: Duration = Duration::from_secs(60);

/// Returns the nodes to compare this clock with, and their addresses: the next nodes by id, continuing with the lowest
/// id after the highest. All nodes are therefore asked equally often.
pub(crate) fn others(member: &Member) -> BTreeMap<NodeId, SocketAddr> {
    following(&member.replica(), member.node())
}

fn following(state: &State, me: NodeId) -> BTreeMap<NodeId, SocketAddr> {
    let after = state.nodes.range(me..).chain(state.nodes.range(..me)).map(|(_, node)| node);
    after
        .filter(|node| node.id != me && !node.behind_nat)
        .take(MAX_COMPARED)
        .map(|node| (node.id, node.advertise))
        .collect()
}

/// Compares this host's clock with other nodes, periodically and after changes of the node list.
#[derive(Debug)]
pub(crate) struct Comparisons {
    pub(crate) member: Arc<Member>,
    /// Index of the newest state.
    pub(crate) applied: watch::Receiver<LogIndex>,
    /// Nodes of the last comparison.
    pub(crate) nodes: BTreeMap<NodeId, SocketAddr>,
}

impl Periodic for Comparisons {
    async fn run(&mut self) -> Result<Duration, DaemonError> {
        self.nodes = others(&self.member);
        let clocks = compare(&self.member, &self.nodes).await;

        let now = wall_clock();
        let lags = self.member.replica().clock.since(now) > TOLERATED_LEAD;
        let period = if lags || clocks.ahead_ms.len() < self.nodes.len() { SILENT_PERIOD } else { PERIOD };
        let rewinds =
            lags && self.member.store().status().is_leader && may_rewind(&self.member.replica(), now, &clocks);
        *self.member.peers.clocks.lock() = clocks;

        if rewinds {
            warn!(to = %now, "a clock was ahead: setting the time of the log back");
            self.member.propose(Command::RewindClock { to: now }, None).await?;
        }
        Ok(period)
    }

    async fn wake(&mut self) {
        while others(&self.member) == self.nodes {
            changed(&mut self.applied).await;
        }
    }
}

/// Returns whether the log may take the time `now` of this host's clock, which is behind the log.
fn may_rewind(state: &State, now: Timestamp, clocks: &ClockComparison) -> bool {
    let agrees = |ahead_ms: &i64| ahead_ms.unsigned_abs() <= millis(TOLERATED_LEAD);
    let is_clock_right = if clocks.ahead_ms.is_empty() {
        // A host without a battery can boot with a date from years ago.
        state.cluster.as_ref().is_some_and(|cluster| cluster.created <= now)
    } else {
        clocks.ahead_ms.values().all(agrees)
    };

    is_clock_right && state.has_level(REWIND)
}

/// Result of a comparison with other nodes.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct ClockComparison {
    /// Minimum lead of each node's clock over this host's clock, in milliseconds. Negative if the node's clock is
    /// behind.
    pub(crate) ahead_ms: BTreeMap<NodeId, i64>,
    /// Nodes whose address belongs to a node of another cluster now.
    pub(crate) other_clusters: BTreeMap<NodeId, ClusterId>,
}

/// Asks nodes for their time, all at once. Omits nodes without an answer: other checks report them.
pub(crate) async fn compare(member: &Member, nodes: &BTreeMap<NodeId, SocketAddr>) -> ClockComparison {
    let greetings = join_all(nodes.values().map(|address| greet_member(member, *address))).await;

    let mut compared = ClockComparison::default();
    for (node, greeting) in nodes.keys().zip(greetings) {
        let Some(greeting) = greeting else { continue };
        match greeting.cluster {
            Some(cluster) if cluster != member.cluster() => {
                compared.other_clusters.insert(*node, cluster);
            }
            Some(_) if greeting.node == *node => {
                compared.ahead_ms.insert(*node, greeting.ahead_ms);
            }
            _ => {}
        }
    }

    member.peers.macs.note(compared.ahead_ms.keys().map(|node| nodes[node].ip()));
    compared
}

/// Asks a node for its identity and time: on the existing connection, or else on a new connection.
pub(crate) async fn greet_member(member: &Member, address: SocketAddr) -> Option<Greeting> {
    let hello = async { pontoon_store::hello_member(member.store(), address, ANSWER_TIMEOUT).await.ok_or(()) };
    if let Ok(greeting) = timed(hello).await {
        return Some(greeting);
    }

    // A new connection also reaches a daemon that no longer trusts this node.
    greet(member, address, ANSWER_TIMEOUT).await.ok()
}

/// Returns advice about a node that is in another cluster now.
pub(crate) fn rejoin_advice(node: &str, cluster: ClusterId) -> Warning {
    Code::OtherCluster.with(
        format!("node {node} is in another cluster, {cluster}, after a recovery or a new start"),
        "to move this node to the other cluster: pontoon leave --force here, pontoon token create there, then \
         pontoon join",
    )
}

/// Asks the node at an address for its identity and time, on a new connection.
pub(crate) async fn greet(member: &Member, address: SocketAddr, deadline: Duration) -> Result<Greeting, AdmitError> {
    timed(pontoon_store::hello(member.store().key(), address, deadline)).await
}

/// Waits for the identity of a node, and compares the node's time with this host's clock.
async fn timed<E>(hello: impl Future<Output = Result<DaemonIdentity, E>>) -> Result<Greeting, E> {
    let before = wall_clock();
    let start = Instant::now();
    let hello = hello.await?;

    let ahead_ms = ahead(before, hello.time, wall_clock());
    let took_ms = millis(start.elapsed());
    Ok(Greeting { cluster: hello.cluster, node: hello.node, took_ms, ahead_ms })
}

/// Returns the minimum lead of a remote clock in milliseconds, negative if behind. The remote clock showed `theirs`
/// between the local times `before` and `after`.
pub(crate) fn ahead(before: Timestamp, theirs: Timestamp, after: Timestamp) -> i64 {
    let distance = |from: Timestamp, to: Timestamp| i64::try_from(to.since(from).as_millis()).unwrap_or(i64::MAX);
    if theirs > after { distance(after, theirs) } else { -distance(theirs, before) }
}

/// Returns a warning about a node's clock, or `None` within the tolerance.
pub(crate) fn warning(node: &str, ahead_ms: i64) -> Option<Warning> {
    if ahead_ms.abs() <= CLOCK_TOLERATED_MS {
        return None;
    }

    let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
    let difference = Duration::from_millis(ahead_ms.unsigned_abs());
    let effect = if ahead_ms.unsigned_abs() < MAX_SKEW_MS {
        "pontoond may assign released addresses too early or too late, and shows wrong times"
    } else {
        "nodes may reject certificates as expired or not yet valid, and then one of the two hosts accepts no changes"
    };

    Some(Code::Clock.with(
        format!(
            "the clock of node {node} is {:.1} s {direction} this host's clock: {effect} (containers keep their \
             network)",
            difference.as_secs_f64()
        ),
        "correct the wrong clock, and keep both clocks correct with NTP (timedatectl set-ntp true)",
    ))
}

#[cfg(test)]
mod tests {
    use pontoon_store::model::object::Node;

    use super::*;

    #[test]
    fn a_difference_is_what_the_round_trip_cannot_explain() {
        let cases = [
            // before, theirs, after, ahead
            (1000, 1000, 1000, 0),
            (1000, 1700, 1900, 0),
            (1000, 2500, 1900, 600),
            (1000, 300, 1900, -700),
            (3_600_000, 7_200_001, 3_600_001, 3_600_000),
            (3_600_000, 0, 3_600_001, -3_600_000),
            (0, u64::MAX, 0, i64::MAX),
            (u64::MAX, 0, u64::MAX, -i64::MAX),
            // This host's clock was set back between `before` and `after`.
            (2000, 1500, 1000, 500),
        ];
        for (before, theirs, after, expected) in cases {
            let times = [before, theirs, after].map(Timestamp);
            assert_eq!(ahead(times[0], times[1], times[2]), expected, "{before} {theirs} {after}");
        }
    }

    #[test]
    fn each_node_asks_and_is_asked_by_the_same_number() {
        let mut state = pontoon_rules::fixtures::small_state();
        let node = state.nodes.values().next().unwrap().clone();
        state.nodes = (1..=9).map(|id| (NodeId(id), Node { id: NodeId(id), ..node.clone() })).collect();
        let ids = |me| following(&state, NodeId(me)).into_keys().map(|id| id.0).collect::<Vec<_>>();
        assert_eq!(ids(1), [2, 3, 4, 5, 6, 7]);
        assert_eq!(ids(7), [1, 2, 3, 4, 8, 9]);
        let compared: Vec<u64> = (1..=9).flat_map(ids).collect();
        assert!(
            (1..=9).all(|id| compared.iter().filter(|other| **other == id).count() == MAX_COMPARED),
            "{compared:?}"
        );
        state.nodes.retain(|id, _| id.0 < 3);
        assert_eq!(following(&state, NodeId(1)).len(), 1);
    }

    #[test]
    fn only_large_clock_differences_cause_a_warning() {
        for small in [0, 500, -500] {
            assert_eq!(warning("h2", small), None);
        }
        let ahead = warning("h2", 3_600_000).unwrap().text();
        assert!(ahead.starts_with("the clock of node h2 is 3600.0 s ahead of this host's") && ahead.contains("NTP"));
        assert!(warning("h2", -501).unwrap().text().contains("0.5 s behind this host's"));
        let far = warning("h2", 100 * 86_400_000).unwrap().text();
        assert!(far.contains("nodes may reject certificates") && far.contains("accepts no changes"), "{far}");
    }
}

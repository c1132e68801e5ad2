//! Probes the path that containers' frames take to the other nodes, and answers the probes of those nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pontoon_rules::cluster::path_table::MISSES_FOR_UNREACHED;
use pontoon_rules::dataplane::naming::KernelNames;
use pontoon_rules::dataplane::probe;
use pontoon_store::model::id::{Mac, NodeId, Vni};
use pontoon_store::model::level::CHECKSUM_PROBES;
use pontoon_store::model::object::NodeState;
use pontoon_store::rt::{Instant, sleep, spawn_blocking};
use pontoon_store::tasks::Task;
use tracing::debug;

use super::hosts;
use super::paths::{self, PERIOD, SHORT_PERIOD, SMALLEST_PROBE, after_short_period, probe_period};
use crate::error::DaemonError;
use crate::kernel::{self, KernelError};
use crate::member::Member;
use crate::periodic::{Periodic, repeat};

/// Age up to which the results of a round need no new round.
const MAX_AGE: Duration = Duration::from_secs(2);

/// Time for the other nodes to switch to a new data address. Until then, replies may go to the old address.
const SETTLING_TIME: Duration = Duration::from_secs(1);

/// Time for the other nodes to answer at a new data address, for `join` and `move`.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(4);

/// Delay between two rounds after the arrival at a new data address.
const ARRIVAL_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Result of one round of probes.
#[derive(Debug, Default)]
pub(crate) struct Round {
    pub(crate) probed: BTreeSet<NodeId>,
    /// Nodes that have replied.
    pub(crate) answered: BTreeSet<NodeId>,
}

impl Round {
    /// Returns the probed nodes without a reply.
    pub(crate) fn silent(&self) -> BTreeSet<NodeId> {
        self.probed.difference(&self.answered).copied().collect()
    }
}

/// Probes every other node that is ready. Takes at most a second.
///
/// # Errors
/// When this node has no probe bridge, or the bridge cannot send.
pub(crate) async fn round(member: &Member, names: &KernelNames) -> Result<Round, KernelError> {
    let probed = targets(member);
    let answered = times(member, names, &probed).await?.into_keys().collect();
    Ok(Round { probed, answered })
}

/// Returns the nodes that answer plain probes, but none in TCP. Takes at most two seconds.
pub(crate) async fn losing_tcp(member: &Member, names: &KernelNames, nodes: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    if !member.replica().has_level(CHECKSUM_PROBES) {
        return BTreeSet::new();
    }

    // An outage or a pause can begin between the two probes of a round.
    let suspects = round_in_tcp(member, names, nodes.clone()).await;
    round_in_tcp(member, names, suspects).await
}

/// Returns the nodes that lose only the probe in TCP in one round; none if the probes cannot be sent.
async fn round_in_tcp(member: &Member, names: &KernelNames, mut nodes: BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let vni = probe::vni(&member.replica(), member.node());
    let Some(vni) = vni.filter(|_| !nodes.is_empty()) else { return BTreeSet::new() };

    let names = names.clone();
    let own_mac = probe::mac(member.node());
    let macs = nodes.iter().map(|node| probe::mac(*node)).collect();
    let losing = spawn_blocking(move || kernel::losing_tcp(&names, vni, own_mac, &macs)).await;
    let Ok(Ok(losing)) = losing else { return BTreeSet::new() };

    nodes.retain(|node| losing.contains(&probe::mac(*node)));
    nodes
}

/// Returns the other nodes that this node can probe.
pub(crate) fn targets(member: &Member) -> BTreeSet<NodeId> {
    probe::targets(&member.replica(), member.node()).into_values().collect()
}

/// Probes these nodes. Returns the round-trip time to each node that answers.
pub(crate) async fn times(
    member: &Member,
    names: &KernelNames,
    nodes: &BTreeSet<NodeId>,
) -> Result<BTreeMap<NodeId, Duration>, KernelError> {
    let Some(vni) = probe::vni(&member.replica(), member.node()) else { return Ok(BTreeMap::new()) };
    if nodes.is_empty() {
        return Ok(BTreeMap::new());
    }

    let answered = send(names, vni, member.node(), nodes).await?;
    Ok(nodes.iter().filter_map(|node| Some((*node, *answered.get(&probe::mac(*node))?))).collect())
}

/// Probes the peers whose turn it is, unless the latest round is recent. The daemon of the other node answers
/// the probes, so a silent node counts as unreached only if its daemon runs.
///
/// # Errors
/// When this node has no probe bridge, or the bridge cannot send.
pub(crate) async fn test(member: &Member, names: &KernelNames) -> Result<(), KernelError> {
    let mut ended = member.peers.probe_round.lock().await;
    if ended.is_some_and(|ended| ended.elapsed() < MAX_AGE) {
        return Ok(());
    }

    let running = without_outages(member, &targets(member));
    let remembered = &running | &down_behind_broken_paths(member);
    let mut probed = &paths::next_turn(member, |table| &mut table.plain, &remembered) & &running;

    for _ in 0..MISSES_FOR_UNREACHED {
        let times = times(member, names, &probed).await?;
        paths::record(member, |table| table.plain.note(&probed, &times));

        // A node that has just become silent gets another probe at once, if its daemon runs.
        let newly_silent = &probed & &(&member.paths().plain.silent() - &member.paths().plain.unreached());
        if newly_silent.is_empty() {
            break;
        }
        hosts::test_new(member, newly_silent.clone()).await;
        probed = without_outages(member, &newly_silent);
    }

    *ended = Some(Instant::now());
    Ok(())
}

/// Returns the nodes whose path broke before their daemon failed. Only that daemon can show that the path works again.
fn down_behind_broken_paths(member: &Member) -> BTreeSet<NodeId> {
    let paths = member.paths();
    let outages = paths.outages();
    let state = member.replica();

    let is_down = |id: &NodeId| state.nodes.get(id).is_some_and(|node| node.state == NodeState::Down);
    paths.doubts().plain.into_iter().filter(|id| is_down(id) || outages.contains_key(id)).collect()
}

fn without_outages(member: &Member, nodes: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let outages = member.paths().outages();
    nodes.iter().copied().filter(|node| !outages.contains_key(node)).collect()
}

/// Probes one node. Returns the round-trip time, or `None` without an answer. Takes at most a second.
///
/// # Errors
/// When this node has no probe bridge, or the bridge cannot send.
pub(crate) async fn one(member: &Member, names: &KernelNames, node: NodeId) -> Result<Option<Duration>, KernelError> {
    Ok(times(member, names, &[node].into()).await?.remove(&node))
}

/// Returns whether all these nodes answer. Without the probe network, no node can fail the test.
///
/// # Errors
/// When this node has no probe bridge, or the bridge cannot send.
pub(crate) async fn all_answer(
    member: &Member,
    names: &KernelNames,
    nodes: &BTreeSet<NodeId>,
) -> Result<bool, KernelError> {
    let Some(vni) = probe::vni(&member.replica(), member.node()) else { return Ok(true) };
    let answered = send(names, vni, member.node(), nodes).await?;
    Ok(answered.len() == nodes.len())
}

/// Sends a probe to each node. Returns the round-trip times by the MAC of the answering probe bridge.
async fn send(
    names: &KernelNames,
    vni: Vni,
    me: NodeId,
    nodes: &BTreeSet<NodeId>,
) -> Result<BTreeMap<Mac, Duration>, KernelError> {
    let names = names.clone();
    let own_mac = probe::mac(me);
    let requests = nodes.iter().map(|node| (probe::mac(*node), SMALLEST_PROBE)).collect();

    let answered = spawn_blocking(move || kernel::probe(&names, vni, own_mac, &requests)).await;
    let answered = answered.unwrap_or_else(|error| Err(KernelError::Impossible(error.to_string())))?;
    Ok(answered.into_iter().map(|((mac, _), time)| (mac, time)).collect())
}

/// Probes the other nodes and answers their probes until the member stops.
pub(crate) async fn run(member: Arc<Member>, names: KernelNames, task: Task) {
    member.unless_stopped(async { tokio::join!(ask(&member, &names, task), answer(&member, &names)) }).await;
}

/// Task that repeats the probes.
struct Rounds<'a> {
    member: &'a Member,
    names: &'a KernelNames,
}

impl Periodic for Rounds<'_> {
    const MAX_RETRY_DELAY: Duration = PERIOD;

    async fn run(&mut self) -> Result<Duration, DaemonError> {
        test(self.member, self.names).await?;

        let all_answer = self.member.paths().plain.silent().is_empty();
        Ok(if all_answer { probe_period(self.member) } else { SHORT_PERIOD })
    }

    async fn wake(&mut self) {
        after_short_period(self.member, probe_period).await;
    }
}

async fn ask(member: &Member, names: &KernelNames, task: Task) {
    // The probes need a bridge, which the first pass of the reconcile loop creates. Waiting for the pass cannot fail,
    // because the loop's status channel stays open as long as the member exists.
    let _ = member.reconciler.status().wait_for(|status| status.first_pass_done).await;
    repeat(task, Rounds { member, names }).await;
}

async fn answer(member: &Member, names: &KernelNames) {
    let mut status = member.reconciler.status();
    loop {
        status.borrow_and_update();
        let vni = probe::vni(&member.replica(), member.node());
        if let Some(vni) = vni {
            let ended = kernel::answer_probes(names, vni, probe::mac(member.node())).await;
            debug!(?ended, "this node answers no probes until the next pass");
        }

        // Wait for the next pass of the reconcile loop, which may create the probe bridge again.
        if status.changed().await.is_err() {
            return;
        }
    }
}

/// Waits until the other nodes answer at this node's new data address. Returns the nodes without an answer.
/// `moved` is true if the node had another data address before.
pub(crate) async fn after_arrival(
    member: &Member,
    names: &KernelNames,
    moved: bool,
) -> Result<BTreeSet<NodeId>, KernelError> {
    let end = Instant::now() + ARRIVAL_TIMEOUT;
    if moved {
        sleep(SETTLING_TIME).await;
    }

    loop {
        let is_last = Instant::now() >= end;
        match round(member, names).await {
            Ok(round) if is_last || round.silent().is_empty() => return Ok(round.silent()),
            Err(error) if is_last => return Err(error),
            _ => sleep(ARRIVAL_RETRY_DELAY).await,
        }
    }
}

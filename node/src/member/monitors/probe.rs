//! Probes the path that containers' frames take to the other nodes, and answers the probes of those nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_rules::desired::KernelNames;
use pontoon_rules::hosts::Outages;
use pontoon_rules::probe;
use pontoon_store::model::id::{Mac, NodeId, Vni};
use pontoon_store::tasks::Task;
use tokio::time::{Instant, sleep};
use tracing::debug;

use super::hosts;
use crate::error::DaemonError;
use crate::kernel::{self, KernelError};
use crate::member::{Member, cluster_view};
use crate::periodic::{Periodic, repeat};

/// Period of the probes.
pub(crate) const PERIOD: Duration = Duration::from_secs(10);

/// Interval of the probes while a node does not answer.
const RETRY_PERIOD: Duration = Duration::from_secs(3);

/// Number of rounds without a reply after which a node counts as unreached. A node that has just joined or moved may
/// miss one round.
const MAX_SILENT_ROUNDS: u32 = 2;

/// Age up to which the results of a round need no new round.
const MAX_AGE: Duration = Duration::from_secs(2);

/// Time for the other nodes to switch to a new data address. Until then, replies may go to the old address.
const SETTLING_TIME: Duration = Duration::from_secs(1);

/// Time for the other nodes to answer at a new data address, for `join` and `move`.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(4);

/// Other nodes that did not answer the latest probes, with the number of rounds.
#[derive(Debug, Default)]
pub(crate) struct SilentNodes(Mutex<BTreeMap<NodeId, u32>>);

impl SilentNodes {
    pub(crate) fn note(&self, round: &Round) {
        let mut silent = self.0.lock();
        let rounds = round.silent().into_iter().map(|id| (id, silent.get(&id).map_or(1, |rounds| rounds + 1)));
        *silent = rounds.collect();
    }

    fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Returns the nodes that have missed too few rounds to count as unreached.
    fn doubtful(&self) -> Vec<NodeId> {
        self.0.lock().iter().filter(|(_, rounds)| **rounds < MAX_SILENT_ROUNDS).map(|(id, _)| *id).collect()
    }

    /// Returns the unreached nodes.
    pub(crate) fn unreached(&self) -> BTreeSet<NodeId> {
        let silent = self.0.lock();
        silent.iter().filter(|(_, rounds)| **rounds >= MAX_SILENT_ROUNDS).map(|(id, _)| *id).collect()
    }
}

/// Latest round of the VXLAN probes.
#[derive(Debug, Default)]
pub(crate) struct LatestRound {
    /// End of the round. The lock lets concurrent requests share a round.
    ended: tokio::sync::Mutex<Option<Instant>>,
    round_trips: Mutex<BTreeMap<NodeId, Duration>>,
}

impl LatestRound {
    /// Returns the round-trip time to each node that has answered.
    pub(crate) fn round_trips(&self) -> BTreeMap<NodeId, Duration> {
        self.round_trips.lock().clone()
    }
}

/// Result of one round of probes.
#[derive(Debug, Default)]
pub(crate) struct Round {
    pub(crate) probed: BTreeSet<NodeId>,
    /// Nodes that have replied.
    pub(crate) answered: BTreeSet<NodeId>,
}

impl Round {
    fn silent(&self) -> BTreeSet<NodeId> {
        self.probed.difference(&self.answered).copied().collect()
    }
}

/// Probes every other node that is ready. Takes at most a second.
///
/// # Errors
/// When this node has no probe bridge, or the bridge cannot send.
pub(crate) async fn round(member: &Member, names: &KernelNames) -> Result<Round, KernelError> {
    Ok(timed_round(member, names, &Outages::new()).await?.0)
}

/// Probes the ready nodes without an outage. Also returns the round-trip times.
async fn timed_round(
    member: &Member,
    names: &KernelNames,
    outages: &Outages,
) -> Result<(Round, BTreeMap<NodeId, Duration>), KernelError> {
    let (mut targets, vni) = {
        let state = member.store().state();
        (probe::targets(&state, member.node()), probe::vni(&state, member.node()))
    };
    targets.retain(|_, node| !outages.contains_key(node));
    let Some(vni) = vni.filter(|_| !targets.is_empty()) else { return Ok(Default::default()) };
    let answered = send(names, vni, member.node(), targets.keys().copied().collect()).await?;
    let times: BTreeMap<_, _> =
        answered.into_iter().filter_map(|(mac, time)| Some((*targets.get(&mac)?, time))).collect();
    Ok((Round { probed: targets.into_values().collect(), answered: times.keys().copied().collect() }, times))
}

/// Updates the unreached nodes and the round-trip times, unless they are recent. The daemon of the other node answers
/// the probes, so a silent node counts as unreached only if its daemon runs.
///
/// # Errors
/// When this node has no probe bridge, or the bridge cannot send.
pub(crate) async fn test(member: &Member, names: &KernelNames) -> Result<(), KernelError> {
    let mut ended = member.monitors.probes.ended.lock().await;
    if ended.is_some_and(|ended| ended.elapsed() < MAX_AGE) {
        return Ok(());
    }
    for _ in 0..MAX_SILENT_ROUNDS {
        let (round, times) = timed_round(member, names, &member.outages()).await?;
        member.monitors.silent.note(&round);
        *member.monitors.probes.round_trips.lock() = times;
        let doubtful = member.monitors.silent.doubtful();
        if doubtful.is_empty() {
            break;
        }
        hosts::test_new(member, doubtful).await;
    }
    *ended = Some(Instant::now());
    Ok(())
}

/// Probes one node. Returns the round-trip time, or `None` without an answer. Takes at most a second.
///
/// # Errors
/// When this node has no probe bridge, or the bridge cannot send.
pub(crate) async fn one(member: &Member, names: &KernelNames, node: NodeId) -> Result<Option<Duration>, KernelError> {
    let Some(vni) = probe::vni(&member.store().state(), member.node()) else { return Ok(None) };
    let answered = send(names, vni, member.node(), [probe::mac(node)].into()).await?;
    Ok(answered.into_values().next())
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
    let Some(vni) = probe::vni(&member.store().state(), member.node()) else { return Ok(true) };
    Ok(send(names, vni, member.node(), nodes.iter().copied().map(probe::mac).collect()).await?.len() == nodes.len())
}

async fn send(
    names: &KernelNames,
    vni: Vni,
    me: NodeId,
    to: BTreeSet<Mac>,
) -> Result<BTreeMap<Mac, Duration>, KernelError> {
    let (names, me) = (names.clone(), probe::mac(me));
    let to = to.into_iter().map(|mac| (mac, 0)).collect();
    let answered = tokio::task::spawn_blocking(move || kernel::probe(&names, vni, me, &to)).await;
    let answered = answered.unwrap_or_else(|error| Err(KernelError::Impossible(error.to_string())))?;
    Ok(answered.into_iter().map(|((mac, _), time)| (mac, time)).collect())
}

/// Probes the other nodes and answers their probes until the member stops.
pub(crate) async fn run(member: Arc<Member>, names: KernelNames, task: Task) {
    member.unless_stopped(async { tokio::join!(ask(&member, &names, task), answer(&member, &names)) }).await;
}

struct Rounds<'a> {
    member: &'a Member,
    names: &'a KernelNames,
}

impl Periodic for Rounds<'_> {
    const MAX_RETRY_DELAY: Duration = PERIOD;

    async fn run(&mut self) -> Result<Duration, DaemonError> {
        test(self.member, self.names).await?;
        Ok(if self.member.monitors.silent.is_empty() { PERIOD } else { RETRY_PERIOD })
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
        let vni = probe::vni(&member.store().state(), member.node());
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

/// Waits until the other nodes answer at this node's new data address. Returns a warning for each node without an
/// answer. `moved` is true if the node had another data address before.
pub(crate) async fn after_arrival(member: &Member, names: &KernelNames, moved: bool) -> Vec<String> {
    let end = Instant::now() + ARRIVAL_TIMEOUT;
    if moved {
        sleep(SETTLING_TIME).await;
    }
    loop {
        let last = Instant::now() >= end;
        match round(member, names).await {
            Ok(round) if round.silent().is_empty() => return Vec::new(),
            Ok(round) if last => {
                return cluster_view::with_place(member, |place| cluster_view::unreached(place, &round.silent()));
            }
            Err(error) if last => {
                return vec![format!("pontoond could not test the VXLAN path to the other nodes: {error}")];
            }
            _ => sleep(Duration::from_millis(100)).await,
        }
    }
}

//! Tests the tunnels to the other nodes, and keeps the results for status, metrics and the page.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pontoon_rules::desired::KernelNames;
use pontoon_rules::doctor::PathSizes;
use pontoon_rules::wireguard::{self, TunnelLook};
use pontoon_store::model::id::NodeId;
use pontoon_store::rt::wall_clock;
use tokio::task::spawn_blocking;

use super::probe::{PERIOD, ProbeResults};
use crate::error::DaemonError;
use crate::kernel::{self, ClearPackets};
use crate::member::Member;
use crate::periodic::Periodic;

/// Results of the tests.
#[derive(Debug, Default)]
pub(crate) struct TunnelHealth {
    /// Answers to the echo requests.
    pub(crate) results: ProbeResults,
    latest: Mutex<TunnelLook>,
    /// Counters in the kernel at the latest test.
    counted: tokio::sync::Mutex<ClearPackets>,
}

impl TunnelHealth {
    /// Returns the result of the latest test.
    pub(crate) fn latest(&self) -> TunnelLook {
        self.latest.lock().clone()
    }
}

fn peers(member: &Member) -> BTreeSet<NodeId> {
    wireguard::peers(&member.store().state(), member.node()).map(|(node, _)| node.id).collect()
}

/// Sends an echo request through each tunnel, and reads the sessions. Takes at most a second.
pub(crate) async fn ask(member: &Member, names: &KernelNames) -> Result<TunnelLook, DaemonError> {
    Ok(ask_some(member, names, &peers(member)).await?.0)
}

/// As [`ask`], but only for the tunnels to these nodes. Also returns the round-trip times.
async fn ask_some(
    member: &Member,
    names: &KernelNames,
    nodes: &BTreeSet<NodeId>,
) -> Result<(TunnelLook, BTreeMap<NodeId, Duration>), DaemonError> {
    let (from, peers): (IpAddr, BTreeMap<IpAddr, NodeId>) = {
        let state = member.store().state();
        let Some(own) = wireguard::own(&state, member.node()) else { return Ok(Default::default()) };
        let peers = wireguard::peers(&state, member.node()).filter(|(node, _)| nodes.contains(&node.id));
        (own.address(), peers.map(|(node, its)| (its.address(), node.id)).collect())
    };
    let names = names.clone();
    let look = spawn_blocking(move || {
        let requests: PathSizes = peers.keys().map(|to| (*to, [0].into())).collect();
        // Without its device, this node cannot send, and no peer answers.
        let answers = kernel::in_overlay(&names, || kernel::answer_times(from, &requests)).unwrap_or_default();
        let times: BTreeMap<_, _> = answers.into_iter().map(|((to, _), time)| (peers[&to], time)).collect();
        let answered = times.keys().copied().collect();
        kernel::tunnel_sessions(&names).map(|look| (TunnelLook { time: wall_clock(), answered, ..look }, times))
    });
    Ok(look.await.map_err(|error| DaemonError::bug(error.to_string()))??)
}

/// Tests all tunnels, and keeps the result. Only the misses of [`test_in_turn`] make a node unreached.
pub(crate) async fn test(member: &Member, names: &KernelNames) -> Result<TunnelLook, DaemonError> {
    let (look, times) = ask_some(member, names, &peers(member)).await?;
    member.monitors.tunnels.results.note(&look.answered, &times);
    keep(member, names, look).await
}

/// Tests the tunnels whose turn it is, and keeps the result. Any other tunnel counts as answering if it has a live
/// session, and has not missed its latest test.
pub(crate) async fn test_in_turn(member: &Member, names: &KernelNames) -> Result<(), DaemonError> {
    let results = &member.monitors.tunnels.results;
    let probed = results.next_turn(member, &peers(member));
    let (mut look, times) = ask_some(member, names, &probed).await?;
    results.note(&probed, &times);
    let live = look.live_peers(&member.store().state(), member.node());
    look.answered.extend(live.difference(&results.silent()));
    keep(member, names, look).await.map(drop)
}

/// Adds the clear packets to the result of a test, and keeps the result.
async fn keep(member: &Member, names: &KernelNames, mut look: TunnelLook) -> Result<TunnelLook, DaemonError> {
    let mut counted = member.monitors.tunnels.counted.lock().await;
    look.clear = member.monitors.tunnels.latest().clear;
    if member.store().state().uses_tunnels() && member.reconciler.status().borrow().first_pass_done {
        let names = names.clone();
        let now = spawn_blocking(move || kernel::clear_packets(&names)).await;
        let now = now.map_err(|error| DaemonError::bug(error.to_string()))??;
        for (address, count) in &now.counts {
            let before = counted.counts.get(address).filter(|_| counted.table == now.table);
            *look.clear.entry(*address).or_default() += count.saturating_sub(before.copied().unwrap_or_default());
        }
        *counted = now;
    }
    *member.monitors.tunnels.latest.lock() = look.clone();
    member.announce_doubts();
    Ok(look)
}

/// Task that repeats the test. The echo requests also make WireGuard notice a peer that has lost its session.
#[derive(Debug)]
pub(crate) struct TunnelTests {
    pub(crate) member: Arc<Member>,
    pub(crate) names: KernelNames,
    /// Time of the latest pass that a silent tunnel has caused.
    pub(crate) woken: Option<Instant>,
}

impl Periodic for TunnelTests {
    const MAX_RETRY_DELAY: Duration = PERIOD;

    async fn run(&mut self) -> Result<Duration, DaemonError> {
        let Self { member, names, woken } = self;
        if member.reconciler.status().borrow().first_pass_done {
            test_in_turn(member, names).await?;
            if !member.monitors.tunnels.results.silent().is_empty() && woken.is_none_or(|last| last.elapsed() >= PERIOD)
            {
                // The kernel sends no event after `wg set`.
                *woken = Some(Instant::now());
                member.reconciler.wake();
            }
        }
        Ok(if peers(member).is_empty() { PERIOD } else { member.probe_period() })
    }
}

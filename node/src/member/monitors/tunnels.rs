//! Tests the tunnels to the other nodes, and keeps the results for status, metrics and the page.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_rules::desired::KernelNames;
use pontoon_rules::doctor::PathSizes;
use pontoon_rules::wireguard::{self, TunnelLook};
use pontoon_store::model::id::NodeId;
use pontoon_store::rt::wall_clock;
use tokio::task::spawn_blocking;

use super::probe::{PERIOD, Round, SilentNodes};
use crate::error::DaemonError;
use crate::kernel::{self, ClearPackets};
use crate::member::Member;
use crate::periodic::Periodic;

/// Results of the tests.
#[derive(Debug, Default)]
pub(crate) struct TunnelHealth {
    /// Nodes that do not answer through the tunnel.
    pub(crate) silent: SilentNodes,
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

/// Sends an echo request through each tunnel, and reads the sessions. Takes at most a second.
pub(crate) async fn ask(member: &Member, names: &KernelNames) -> Result<TunnelLook, DaemonError> {
    let (from, peers): (IpAddr, BTreeMap<IpAddr, NodeId>) = {
        let state = member.store().state();
        let Some(own) = wireguard::own(&state, member.node()) else { return Ok(TunnelLook::default()) };
        (own.address(), wireguard::peers(&state, member.node()).map(|(node, its)| (its.address(), node.id)).collect())
    };
    let names = names.clone();
    let look = spawn_blocking(move || {
        let requests: PathSizes = peers.keys().map(|to| (*to, [0].into())).collect();
        // Without its device, this node cannot send, and no peer answers.
        let answers = kernel::in_overlay(&names, || kernel::answered(from, &requests)).unwrap_or_default();
        let answered = answers.iter().filter(|(_, sizes)| !sizes.is_empty()).map(|(to, _)| peers[to]).collect();
        kernel::tunnel_sessions(&names).map(|look| TunnelLook { time: wall_clock(), answered, ..look })
    });
    Ok(look.await.map_err(|error| DaemonError::bug(error.to_string()))??)
}

/// Tests the tunnels, counts the clear packets, and keeps the result.
pub(crate) async fn test(member: &Member, names: &KernelNames) -> Result<TunnelLook, DaemonError> {
    let mut look = ask(member, names).await?;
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
    Ok(look)
}

/// Task that repeats the test. The echo requests also make WireGuard notice a peer that has lost its session.
#[derive(Debug)]
pub(crate) struct TunnelTests {
    pub(crate) member: Arc<Member>,
    pub(crate) names: KernelNames,
}

impl Periodic for TunnelTests {
    const MAX_RETRY_DELAY: Duration = PERIOD;

    async fn run(&mut self) -> Result<Duration, DaemonError> {
        let Self { member, names } = self;
        if member.reconciler.status().borrow().first_pass_done {
            let probed = wireguard::peers(&member.store().state(), member.node()).map(|(node, _)| node.id).collect();
            let round = Round { probed, answered: test(member, names).await?.answered };
            member.monitors.tunnels.silent.note(&round);
            if round.probed != round.answered {
                // The kernel sends no event after `wg set`.
                member.reconciler.wake();
            }
        }
        Ok(PERIOD)
    }
}

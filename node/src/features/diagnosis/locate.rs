//! A trace on several hosts: all hosts begin, some send the probes, and all report.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use pontoon_proto::v1::{InquireRequest, InquireResponse, ProbeQuestion};
use pontoon_rules::diagnosis::trace::{Located, TracePlan, Traces, locate, tag};
use pontoon_store::model::id::NodeId;
use tokio::time::timeout;

use super::Diagnosis;
use crate::daemon::Daemon;
use crate::member::Member;

/// Maximum time for one of the three rounds.
const ROUND_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time of the traces in one call of [`broken_paths`].
const TUNNELS_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum number of tunnels that one call of [`broken_paths`] traces.
const MAX_TUNNELS: usize = 3;

/// Gives the traces of this daemon different tags, and most likely others than those of another daemon.
static NEXT_TRACE: LazyLock<AtomicU16> = LazyLock::new(|| AtomicU16::new(rand::random()));

/// Carries out a plan, and finds the place of the loss.
pub(crate) async fn run(daemon: &Daemon, member: &Member, plan: &TracePlan) -> Located {
    let trace = ClusterTrace::start(daemon, member, plan).await;

    let mut probes = BTreeMap::new();
    for (node, probe) in &plan.probes {
        if trace.nodes.contains(node) {
            let probe = ProbeQuestion { tag: trace.tag, ..probe.clone() };
            probes.insert(*node, InquireRequest { probe: Some(probe), ..Default::default() });
        }
    }
    ask_each(daemon, probes).await;

    locate(plan, &trace.finish(daemon).await)
}

/// A running trace. Every host must trace before the first probe, and until the last probe.
pub(crate) struct ClusterTrace {
    /// Tag for the probes.
    pub(crate) tag: u32,
    /// Nodes that trace.
    nodes: BTreeSet<NodeId>,
}

impl ClusterTrace {
    pub(crate) async fn start(daemon: &Daemon, member: &Member, plan: &TracePlan) -> Self {
        let tag = tag(NEXT_TRACE.fetch_add(1, Ordering::Relaxed));
        let outages = member.paths().outages();

        let mut starts = BTreeMap::new();
        for (node, request) in plan.requests(tag) {
            if !outages.contains_key(&node) {
                starts.insert(node, InquireRequest { start_trace: Some(request), ..Default::default() });
            }
        }
        Self { tag: tag.into(), nodes: ask_each(daemon, starts).await.into_keys().collect() }
    }

    pub(crate) async fn finish(self, daemon: &Daemon) -> Traces {
        let request = InquireRequest { finish_trace: self.tag, ..Default::default() };
        let answers = ask_each(daemon, self.nodes.into_iter().map(|node| (node, request.clone())).collect()).await;

        answers.into_iter().map(|(node, answer)| (node, answer.traces)).collect()
    }
}

/// Asks nodes at the same time. Returns the answers that have come.
pub(crate) async fn ask_each(
    daemon: &Daemon,
    requests: BTreeMap<NodeId, InquireRequest>,
) -> BTreeMap<NodeId, InquireResponse> {
    let mut calls = Vec::new();
    for (node, request) in requests {
        let call = daemon.slot.inquire(node, request, ROUND_TIMEOUT);
        calls.push(call.map(move |answer| Some((node, answer.ok()?))).boxed());
    }

    join_all(calls).await.into_iter().flatten().collect()
}

/// Traces the VXLAN packets to silent nodes, for the findings about their paths.
pub(crate) async fn broken_paths(daemon: &Daemon, member: &Member, silent: &BTreeSet<NodeId>) {
    let outages = member.paths().outages();
    let running = silent.iter().filter(|node| !outages.contains_key(node)).take(MAX_TUNNELS);

    let traces = Vec::from_iter(running.map(|node| broken_path(daemon, member, *node)));
    let _ = timeout(TUNNELS_TIMEOUT, join_all(traces)).await;
}

/// Traces the VXLAN packets to a node, and records the place of the loss.
async fn broken_path(daemon: &Daemon, member: &Member, node: NodeId) {
    let Some(plan) = TracePlan::of_tunnel(&member.replica(), [member.node(), node], false) else { return };
    let Some(name) = member.replica().nodes.get(&node).map(|node| node.name.clone()) else { return };

    let located = run(daemon, member, &plan).await;
    member.feature::<Diagnosis>().losses.note(name, located);
}

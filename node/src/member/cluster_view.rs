//! View of the cluster from one member, for diagnoses.

use std::collections::BTreeSet;

use pontoon_rules::diagnosis::doctor::{self, ClusterView, Finding};
use pontoon_store::StoreStatus;
use pontoon_store::model::id::NodeId;
use pontoon_store::model::state::State;

use super::{Member, rollback};
use crate::host;

/// Calls a function with a member's view of the cluster.
pub(crate) fn with_cluster_view<T>(member: &Member, call: impl FnOnce(&ClusterView<'_>) -> T) -> T {
    let status = member.store().status();
    let state = member.state();

    let notices = rollback::apart(&state, &status);
    let apart: Vec<(String, String)> = notices.into_iter().map(|notice| (notice.evidence, notice.cure)).collect();
    call(&ClusterView { apart: &apart, ..place(member, &state, &status) })
}

/// Returns a member's view of the cluster, without [`ClusterView::apart`].
pub(crate) fn place<'a>(member: &Member, state: &'a State, status: &'a StoreStatus) -> ClusterView<'a> {
    ClusterView {
        state,
        cluster: member.cluster(),
        me: member.node(),
        voters: &status.voters,
        leader: status.leader,
        stopped: status.stopped.as_deref(),
        standstill: status.standstill.as_ref(),
        apart: &[],
        older: &status.rewound,
    }
}

/// Returns a warning for each node without a reply to VXLAN probes.
pub(crate) fn unreached(member: &Member, place: &ClusterView<'_>, silent: &BTreeSet<NodeId>) -> Vec<String> {
    if silent.is_empty() {
        return Vec::new();
    }

    let host_addresses = host::interface_addresses().unwrap_or_default();
    let mut findings = doctor::unreached(place, silent, &host_addresses);
    for finding in &mut findings {
        member.monitors.losses.explain(finding);
    }
    findings.into_iter().map(Finding::warning_text).collect()
}

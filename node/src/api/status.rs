//! Status of this daemon for `pontoon status`, without queries to other nodes.

use pontoon_proto::v1;
use pontoon_store::model::id::NodeId;
use pontoon_store::model::object::NodeState;
use pontoon_store::model::state::State;
use pontoon_store::model::voters;
use pontoon_store::rt::wall_clock;
use pontoon_store::tasks::{TaskReport, TaskState};
use pontoon_store::{Level, Standing, StoreStatus};

use crate::api;
use crate::api::doctor;
use crate::api::encryption;
use crate::api::voting;
use crate::daemon::Daemon;
use crate::error::NOT_HEARD_HINT;
use crate::lifecycle::lock;
use crate::lifecycle::renewal;
use crate::member::Member;
use crate::member::clock;
use crate::member::place;
use crate::member::report;
use crate::member::standing;
use crate::plan::desired::Names;
use crate::plan::doctor::{Finding, narrow_paths};
use crate::plan::fast_path;
use crate::reconcile::DataPlaneStatus;

/// Maximum number of warnings about this host. Further warnings are only counted.
const MAX_NOTES: usize = 20;

/// Returns the status of this daemon and its cluster.
pub fn status(daemon: &Daemon) -> v1::StatusResponse {
    let mut response = v1::StatusResponse {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        tasks: daemon.tasks.reports().into_iter().map(task).collect(),
        ..v1::StatusResponse::default()
    };
    if let Some(member) = daemon.try_member() {
        describe_member(&member, daemon.config.names(), &mut response);
    }
    response
}

fn describe_member(member: &Member, names: Names, response: &mut v1::StatusResponse) {
    let status = member.store().status();
    let outlook = member.store().outlook();
    let state = member.store().state();
    response.cluster_id = member.cluster().to_string();
    response.node_id = member.node().0;
    response.term = status.term;
    response.leader = state.nodes.values().find(|n| Some(n.raft_id) == status.leader).map_or(0, |n| n.id.0);
    response.last_index = status.last_index.0;
    response.committed_index = status.committed_index.0;
    // Take the index from `status`, as `state_hash` does: `state` may already be newer.
    response.applied_index = status.applied_index.0;
    response.applied_ms = state.clock.0;
    response.members = state.nodes.values().map(|node| api::member(node, &status)).collect();
    response.quorum = count(voters::quorum(status.voters.len()));
    response.tolerates = tolerated(&state, &status);
    response.data_plane = Some(data_plane(member, &state, names));
    response.cluster = state.cluster.as_ref().map(Into::into);
    response.state_hash = status.state_hash.map(|hash| hash.to_string()).unwrap_or_default();
    let own = member.store().key().certified();
    response.certificate_until_ms = own.as_ref().map_or(0, |own| own.until.0);
    response.warnings = warnings(&state, &status);
    response.warnings.extend(standing_still(&state, &status));
    response.warnings.extend(place::unreached(&place::place(member, &state, &status), &member.silent.unreached()));
    response.warnings.extend(lost_addresses(member, &state, &status));
    let apart = standing::apart(&state, &status).into_iter();
    response.warnings.extend(apart.map(|apart| format!("{}; {}", apart.evidence, apart.cure)));
    response.warnings.extend(renewal::warning(own.as_ref(), wall_clock()));
    response.warnings.extend(lock::warning(member, &state));
    response.warnings.extend(disk_space_warning(&status, member.store().observes()));
    response.warnings.extend(in_memory(&status));
    if status.leader.is_some() && status.stopped.is_none() {
        response.warnings.extend(voting::warnings(&state, &outlook));
    }
    let named = |id: &NodeId| state.nodes.get(id).map(|node| node.name.as_str());
    let compared = member.clocks();
    let clocks = compared.ahead_ms.into_iter().filter_map(|(id, ahead)| clock::warning(named(&id)?, ahead));
    response.warnings.extend(clocks);
    let other_clusters =
        compared.other_clusters.into_iter().filter_map(|(id, it)| Some(clock::rejoin_advice(named(&id)?, it)));
    response.warnings.extend(other_clusters);
    response.warnings.extend(encryption::warnings(member, &state));
    response.warnings.extend(member.undone.warnings());
    response.warnings.extend(of_this_host(&state, &member.reconciler.status().borrow()));
}

fn task(report: TaskReport) -> v1::TaskStatus {
    let state = match report.state {
        TaskState::Idle => v1::TaskState::Idle,
        TaskState::Running => v1::TaskState::Running,
        TaskState::Failing => v1::TaskState::Failing,
        TaskState::Stopped => v1::TaskState::Stopped,
    };
    v1::TaskStatus {
        name: report.name,
        state: state.into(),
        runs: report.runs,
        failures: report.failures,
        last_error: report.last_error.unwrap_or_default(),
        last_run_ms: report.last_run.map_or(0, |time| time.0),
    }
}

/// Returns the path of each network with a container on this node.
pub(super) fn data_paths(member: &Member, state: &State) -> Vec<v1::DataPath> {
    let status = member.reconciler.status().borrow().clone();
    let paths = fast_path::data_paths(state, member.node(), &status.facts, &status.fast_path_failures);
    let paths = paths.filter(|_| status.first_pass_done).map(|(network, obstacle)| v1::DataPath {
        network: network.name.clone(),
        fast: obstacle.is_none(),
        reason: obstacle.map(|obstacle| obstacle.to_string()).unwrap_or_default(),
    });
    paths.collect()
}

fn data_plane(member: &Member, state: &State, names: Names) -> v1::DataPlane {
    let status = member.reconciler.status().borrow().clone();
    let (repairs, tunnels) = (member.repairs(), member.tunnels.latest());
    let latest: Vec<&str> =
        [&status.last_drift, &repairs.latest].into_iter().map(String::as_str).filter(|text| !text.is_empty()).collect();
    v1::DataPlane {
        passes: status.passes,
        first_pass_steps: status.first_pass_steps,
        first_pass_done: status.first_pass_done,
        last_pass_steps: status.last_pass_steps,
        reconciled_index: status.reconciled_index.0,
        drift: status.drift.iter().chain(&repairs.counts).map(|(kind, count)| ((*kind).to_owned(), *count)).collect(),
        last_drift: latest.join("; "),
        failures: status.failures,
        reclaimed: member.reclaimed(),
        forged: status.facts.forged.into_iter().collect(),
        netns: names.netns,
        data_paths: data_paths(member, state),
        tunnels: encryption::tunnels(state, member.node(), &tunnels),
        clear_packets: tunnels.clear.values().sum(),
        fast_frames: status.facts.fast_frames,
    }
}

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

/// Returns the number of further voters that may fail, in addition to the voters that are down.
fn tolerated(state: &State, status: &StoreStatus) -> u32 {
    let down = |node: &&pontoon_store::model::object::Node| {
        let older = status.rewound.contains(&node.raft_id)
            || node.raft_id == status.raft_id && matches!(status.standing, Standing::Rewound { .. });
        status.voters.contains(&node.raft_id) && (node.state == NodeState::Down || older)
    };
    count(voters::tolerated_losses(status.voters.len(), state.nodes.values().filter(down).count()))
}

fn warnings(state: &State, status: &StoreStatus) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(reason) = &status.stopped {
        warnings.push(format!(
            "the store has stopped: {reason}; containers keep their network, but this node accepts no changes"
        ));
        warnings.push(
            "if this node was removed, run pontoon leave to clean up this host (--force: also if this host has \
             containers); the node can then join again"
                .into(),
        );
    } else if status.leader.is_none() {
        warnings
            .push("no leader: the cluster rejects changes until a majority of the voters can reach each other".into());
    }
    if state.nodes.len() > 1 && status.leader.is_some() && tolerated(state, status) == 0 {
        warnings.push(
            "the cluster rejects changes after the loss of one more voter (running containers keep their network)"
                .into(),
        );
    }
    for node in state.nodes.values() {
        if node.state == NodeState::Down {
            warnings.push(format!(
                "node {} is down: its containers keep their leases; if the node is lost for good, run pontoon node rm \
                 {0} --force",
                node.name
            ));
        }
        warnings.extend(small_mtu(node, state));
    }
    warnings.extend(narrow_paths(state).into_iter().map(Finding::warning_text));
    warnings
}

/// Returns warnings about addresses of this node that its host no longer has.
fn lost_addresses(member: &Member, state: &State, status: &StoreStatus) -> Vec<String> {
    let found = doctor::of_addresses(&place::place(member, state, status));
    found.into_iter().map(|finding| format!("{}: {}", finding.evidence, finding.cure)).collect()
}

/// Returns warnings about replicas that do not advance although the cluster has newer entries: the replica of this
/// node, and replicas that the leader reports.
fn standing_still(state: &State, status: &StoreStatus) -> Vec<String> {
    let own = status.standstill.iter().map(|standstill| {
        let cure = if standstill.unheard { NOT_HEARD_HINT } else { "run pontoon doctor for a solution" };
        format!("{standstill}: {cure}")
    });
    let others = status.standing_still.iter().filter_map(|(id, missing)| {
        let node = state.node_with_raft_id(*id).filter(|node| node.state == NodeState::Ready)?;
        Some(format!(
            "node {}'s replica of the state does not advance, and lacks {missing} entries: run pontoon doctor on {0}",
            node.name
        ))
    });
    own.chain(others).collect()
}

/// Returns a warning about a full disk.
fn disk_space_warning(status: &StoreStatus, observes: bool) -> Option<String> {
    let what = match (status.disk_space.level, observes) {
        (Level::Ample, _) | (Level::Low, true) => return None,
        (Level::Low | Level::Full, false) => "this node accepts no writes until more disk space is free",
        (Level::Full, true) => {
            "until more disk space is free, a restart of pontoond loses recent changes on this node, and the node \
             fetches them again"
        }
    };
    Some(format!("{}: {what}", status.disk_space.text()))
}

/// Returns a warning if the state is only in memory because of a full disk.
fn in_memory(status: &StoreStatus) -> Option<String> {
    status.in_memory.then(|| {
        "the replica of the state is only in memory, because the disk of the data folder is full. The log is complete; \
         free some disk space, and pontoond writes the state again"
            .to_owned()
    })
}

/// Returns warnings about problems on this host that the reconcile loop cannot repair.
fn of_this_host(state: &State, status: &DataPlaneStatus) -> Vec<String> {
    let hidden = status.hidden.iter().map(|(id, why)| {
        let endpoint = state.endpoints.get(id);
        let name = endpoint.map_or_else(|| format!("endpoint {id}"), |endpoint| format!("container {}", endpoint.name));
        format!(
            "pontoond cannot open the network namespace of {name}, and does not change the interfaces in the \
             namespace: {why}"
        )
    });
    let found = status.notes.iter().cloned().chain(hidden).chain(report::omission(&status.facts));
    let mut warnings: Vec<String> = found.collect();
    if warnings.len() > MAX_NOTES {
        let more = warnings.len() - MAX_NOTES;
        warnings.truncate(MAX_NOTES);
        warnings.push(format!("{more} more warnings about this host"));
    }
    warnings
}

/// Returns a warning about networks whose MTU is too large for a node's underlay.
fn small_mtu(node: &pontoon_store::model::object::Node, state: &State) -> Option<String> {
    let underlay = node.underlay_mtu?;
    let networks = state.networks.values().filter(|network| network.mtu + state.overhead_of(network) > underlay);
    let overhead = networks.clone().map(|network| state.overhead_of(network)).max()?;
    let networks: Vec<String> = networks.map(|network| format!("{} (MTU {})", network.name, network.mtu)).collect();
    let noun = if networks.len() == 1 { "network" } else { "networks" };
    Some(format!(
        "the underlay of node {} (MTU {underlay}, {overhead} bytes of it for VXLAN) is too small for {noun} {}: \
             the node loses large packets; raise the MTU of its underlay, or use pontoon network set --mtu",
        node.name,
        networks.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use pontoon_store::model::id::EndpointId;

    #[test]
    fn reconcile_notes_become_a_limited_number_of_warnings() {
        let mut status = DataPlaneStatus { notes: vec!["a note".into()], ..DataPlaneStatus::default() };
        status.hidden.insert(EndpointId(7), "permission denied".into());
        let warnings = of_this_host(&State::default(), &status);
        assert_eq!(warnings[0], "a note");
        assert!(warnings[1].contains("endpoint 7") && warnings[1].ends_with("permission denied"), "{warnings:?}");
        status.notes = (0..MAX_NOTES + 4).map(|n| n.to_string()).collect();
        let warnings = of_this_host(&State::default(), &status);
        assert_eq!((warnings.len(), warnings[MAX_NOTES].as_str()), (MAX_NOTES + 1, "5 more warnings about this host"));
    }
}

//! Collects the warnings of the status: about the cluster, about this host, and from the other nodes.
//! [`pontoon_rules::diagnosis::warnings`] has the kinds.

use pontoon_proto::v1;
use pontoon_rules::cluster::hosts::Outage;
use pontoon_rules::cluster::notice::Notice;
use pontoon_rules::containers::ineffective::idle_label_notices;
use pontoon_rules::containers::{projects, takeover};
use pontoon_rules::diagnosis::doctor::{narrow_paths, overflow};
use pontoon_rules::diagnosis::verdict::Reach;
use pontoon_rules::diagnosis::warnings::{Code, Warning};
use pontoon_rules::engine::named_networks;
use pontoon_store::model::id::NodeId;
use pontoon_store::model::object::{Node, NodeState};
use pontoon_store::model::state::State;
use pontoon_store::rt::wall_clock;
use pontoon_store::{DiskLevel, Outlook, StoreStatus};

use super::voting;
use crate::daemon::Daemon;
use crate::error::NOT_HEARD_HINT;
use crate::lifecycle::{lock, renewal};
use crate::member::feature::Concern;
use crate::member::peers::clock;
use crate::member::warnings::{coded, found};
use crate::member::{Member, cluster_view, report, rollback};
use crate::reconcile::DataPlaneStatus;
use crate::{cni, docker, podman};

/// Background tasks whose work is to write to the log or to the disk.
const WRITING_TASKS: &[&str] = &[
    "collect",
    "containers",
    "discovery",
    "ipv6",
    "labels",
    "membership",
    "path-mtu",
    "presence",
    "report",
    "services",
    "sharing",
    "single",
    "successors",
    "table",
];

/// Returns the warnings that no other node needs from this node: about the cluster, and about this node's part in it.
pub(super) fn of_cluster(
    member: &Member,
    reach: &Reach<'_>,
    status: &StoreStatus,
    outlook: &[Outlook],
) -> Vec<Warning> {
    let state = reach.place.state;
    let mut warnings = Vec::new();

    if cluster_view::own_obstacle(member, &reach.place).is_none() {
        let down = state.nodes.values().filter(|node| reach.is_down(node));
        warnings.extend(of_leader(member, reach));
        warnings.extend(down.filter_map(|node| reach.node_warning(node)));
    }

    warnings.extend(state.nodes.values().filter_map(|node| small_mtu(node, state)));
    warnings.extend(found(Code::NarrowPath, narrow_paths(state)));
    warnings.extend(stalled_replicas(state, status));

    warnings.extend(found(Code::NodeAddress, cluster_view::address_findings(&reach.place)));
    for rollback in rollback::apart(state, status) {
        warnings.push(Code::OldDataFolder.with(rollback.evidence, rollback.cure));
    }

    // Most daemons of a locked cluster lack the unlock key on purpose.
    warnings.extend(lock::warning(member, state).filter(|_| member.store().is_locked(state)));
    if status.leader.is_some() && status.stopped.is_none() {
        warnings.extend(voting::warnings(state, outlook));
    }

    warnings.extend(of_features(member, reach, Concern::Cluster));
    warnings.extend(coded(Code::IdleLabel, idle_label_notices(state)));
    warnings.extend(coded(Code::SharedProject, projects::notices(state)));
    warnings
}

fn of_features(member: &Member, reach: &Reach<'_>, concern: Concern) -> Vec<Warning> {
    member.features.iter().flat_map(|feature| feature.warnings(member, reach, concern)).collect()
}

/// Returns the warnings about a stopped store, a missing leader, and a majority without a reserve.
fn of_leader(member: &Member, reach: &Reach<'_>) -> Vec<Warning> {
    if let Some(reason) = reach.place.stopped {
        // `of_lost_folder` has the cause and the fix.
        if member.check_folder().is_err() {
            return Vec::new();
        }

        let evidence =
            format!("the store has stopped: {reason}; containers keep their network, but this node accepts no changes");
        let cure = "if this node was removed, run pontoon leave to clean up this host (--force: also if this host has \
                    containers); the node can then join again";
        return vec![Code::StoreStopped.with(evidence, cure)];
    }

    let mut warnings = Vec::new();
    if reach.needs_voters() {
        let evidence =
            "the cluster rejects changes after the loss of one more voter (running containers keep their network)";
        warnings.push(Code::FragileMajority.with(evidence, "bring a lost voter back, or add a node that may vote"));
    }
    if reach.place.leader.is_none() && reach.place.standstill.is_none() {
        let evidence = "no leader: the cluster rejects changes, and containers keep their network";
        warnings.push(Code::NoLeader.with(evidence, reach.leader_cure()));
        warnings.extend(member.distrust());
    }
    warnings
}

/// Returns the warning about a data folder that was deleted, moved or replaced.
pub(super) fn of_lost_folder(member: &Member, reach: &Reach<'_>) -> Option<Warning> {
    let refusal = member.check_folder().err()?;
    Some(Code::StoreStopped.with(refusal.message, reach.lost_folder_fix()))
}

/// Returns the warnings that only this node can find, and that the other nodes show too.
pub(super) fn of_own_host(daemon: &Daemon, member: &Member, reach: &Reach<'_>, status: &StoreStatus) -> Vec<Warning> {
    let state = reach.place.state;
    // The warnings of a guard decide the verdict of the other nodes, so no limit may cut them off.
    let mut warnings = of_features(member, reach, Concern::Host);
    warnings.extend(of_lost_folder(member, reach));
    warnings.extend(of_other_hosts(member, reach));

    warnings.extend(renewal::warning(member.store().key().certified().as_ref(), wall_clock()));
    warnings.extend(lock::warning(member, state).filter(|_| !member.store().is_locked(state)));
    warnings.extend(disk_space_warning(status, member.store().observes()));
    warnings.extend(in_memory(status));

    let table = member.table().current();
    warnings.extend(coded(Code::Takeover, takeover::notices(state, member.node(), &table)));
    warnings.extend(of_member_tasks(daemon, member, state));
    warnings.extend(of_engine_networks(member, state));
    warnings.extend(cni::warnings(member, state));

    let facts = member.container_facts();
    warnings.extend(coded(Code::ContainerExits, member.events.exits.lock().notices(state, &facts, wall_clock())));

    let overflows = daemon.neighbours.tables();
    warnings.extend(found(Code::NeighbourTable, overflows.iter().filter_map(overflow)));
    warnings.extend(of_this_host(state, member.reconciler.notices(), &member.reconciler.status().borrow()));
    warnings
}

/// Returns the warnings that the member's tasks have set, without those whose cause is gone.
fn of_member_tasks(daemon: &Daemon, member: &Member, state: &State) -> Vec<Warning> {
    let observed = daemon.engine.observed.borrow().clone();
    let engine = observed.as_ref().map(|observed| &observed.seen);
    let me = member.node();

    member.warnings.all(|cause| cause.lasts(state, me, engine))
}

/// Returns the warnings about the networks of this host's engine.
fn of_engine_networks(member: &Member, state: &State) -> Vec<Warning> {
    let networks = member.table().network_rows();
    networks.refusals(state).map(|refusal| Code::NetworkRefused.with(&refusal.message, &refusal.hint)).collect()
}

/// Returns the warnings from this node's tests of the other hosts.
fn of_other_hosts(member: &Member, reach: &Reach<'_>) -> Vec<Warning> {
    let state = reach.place.state;
    let ready = reach.outages.keys().filter_map(|id| state.nodes.get(id)).filter(|node| !reach.is_down(node));
    let mut warnings: Vec<Warning> = ready.filter_map(|node| reach.node_warning(node)).collect();

    let name_of = |id: &NodeId| state.nodes.get(id).map(|node| node.name.as_str());
    let clocks = member.peers.clocks.lock().clone();
    let differences = clocks.ahead_ms.into_iter().filter_map(|(id, ahead)| clock::warning(name_of(&id)?, ahead));
    warnings.extend(differences);

    // After a recovery, both sides have a better cure.
    let has_returned_host = member.warnings.first(Code::ReturnedHost).is_some();
    if !has_returned_host && reach.outages.values().all(|outage| *outage != Outage::Recovered) {
        let others = clocks.other_clusters.into_iter();
        let advice = others.filter_map(|(id, cluster)| Some(clock::rejoin_advice(name_of(&id)?, cluster)));
        warnings.extend(advice);
    }
    warnings
}

/// Returns the warnings of the other nodes, each with the name of its node.
pub(super) fn of_others(listed: &v1::ListWarningsResponse) -> impl Iterator<Item = v1::Problem> {
    let of_node = |warning: &v1::NodeWarning| {
        let coded = warning.problem.clone().filter(|problem| !problem.code.is_empty());
        let problem = coded.unwrap_or_else(|| Code::Uncoded.with(&warning.text, "").into());
        v1::Problem { node: warning.node.clone(), ..problem }
    };

    let omitted = listed.omitted;
    let more = Code::Omitted.with(format!("{omitted} more warnings of other nodes"), "run pontoon status on them");
    listed.warnings.iter().map(of_node).chain((omitted > 0).then(|| more.into()))
}

/// Returns a warning for each failing task.
pub(super) fn of_tasks(daemon: &Daemon, tasks: &[v1::TaskStatus]) -> Vec<Warning> {
    let has_engine = !daemon.engine.version().is_empty();
    let failing = tasks.iter().filter(|task| is_failing(task, has_engine));

    failing
        .filter(|task| task.name != "docker" || !has_other_engine(daemon))
        .map(|task| of_task(task, has_engine))
        .collect()
}

/// Returns whether this host has podman or CNI in place of Docker.
fn has_other_engine(daemon: &Daemon) -> bool {
    daemon.try_member().is_some_and(|member| member.containers.has_runtime.initialized())
        && daemon.config.docker.as_ref().is_none_or(|config| docker::is_missing(&config.socket))
}

/// Returns whether a task fails. An attempt to reach a Docker that hangs runs for a minute.
fn is_failing(task: &v1::TaskStatus, has_engine: bool) -> bool {
    let tries_again = task.name == "docker" && !has_engine && !task.last_error.is_empty();
    task.state() == v1::TaskState::Failing || (task.state() == v1::TaskState::Running && tries_again)
}

/// Returns the warning about a failing task. `has_engine`: the daemon is connected to Docker.
fn of_task(task: &v1::TaskStatus, has_engine: bool) -> Warning {
    let v1::TaskStatus { name, last_error, .. } = task;
    let purpose = match name.as_str() {
        "docker" => "follow Docker's networks and containers",
        podman::TASK => "follow podman's networks and containers",
        "containers" => "tell the cluster about the containers of its host",
        name if WRITING_TASKS.contains(&name) => "store a change",
        _ => "finish a periodic job",
    };
    let evidence = format!("pontoond cannot {purpose} (task {name}): {last_error}");

    match &*task.name {
        "docker" if has_engine => {
            Code::SyncFails.with(evidence, "follow the advice in the evidence, or run pontoon doctor on that host")
        }
        "docker" => Code::EngineDown
            .with(evidence, "run systemctl start docker on that host, or systemctl restart docker if Docker hangs"),
        podman::TASK => Code::PodmanDown.with(evidence, "run systemctl restart podman.socket on that host"),
        name if WRITING_TASKS.contains(&name) => Code::WriteFails.of_error(evidence),
        _ => Code::TaskFails.of_error(evidence),
    }
}

/// Returns the texts of this node's own problems. Only they are about the firewall of this host.
pub(crate) fn own_texts(problems: &mut [v1::Problem]) -> impl Iterator<Item = &mut String> {
    let own = problems.iter_mut().filter(|problem| problem.node.is_empty());
    own.flat_map(|problem| [&mut problem.evidence, &mut problem.cure])
}

/// Returns warnings about replicas that do not advance although the cluster has newer entries: the replica of this
/// node, and replicas that the leader reports.
fn stalled_replicas(state: &State, status: &StoreStatus) -> Vec<Warning> {
    let own = status.standstill.iter().map(|standstill| {
        let cure = if standstill.unheard { NOT_HEARD_HINT } else { "run pontoon doctor for a solution" };
        Code::ReplicaStalled.with(standstill.to_string(), cure)
    });

    let others = status.standing_still.iter().filter_map(|(id, missing)| {
        let name = &state.node_with_raft_id(*id).filter(|node| node.state == NodeState::Ready)?.name;
        let evidence =
            format!("node {name}'s copy of the cluster's data does not advance, and lacks {missing} entries");
        Some(Code::ReplicaStalled.with(evidence, format!("run pontoon doctor on {name}")))
    });
    own.chain(others).collect()
}

/// Returns a warning about a full disk.
fn disk_space_warning(status: &StoreStatus, observes: bool) -> Option<Warning> {
    let what = match (status.disk_space.level, observes) {
        (DiskLevel::Ample, _) | (DiskLevel::Low, true) => return None,
        (DiskLevel::Low | DiskLevel::Full, false) => "this node accepts no writes until more disk space is free",
        (DiskLevel::Full, true) => {
            "until more disk space is free, a restart of pontoond loses recent changes on this node, and the node \
             fetches them again"
        }
    };
    Some(Code::DiskFull.with(format!("{}: {what}", status.disk_space.text()), "free some space on that disk"))
}

/// Returns a warning if the state is only in memory because of a full disk.
fn in_memory(status: &StoreStatus) -> Option<Warning> {
    let evidence = "this node's copy of the cluster's data is only in memory, because the disk of the data folder is full. The log is complete";
    let cure = "free some disk space, and pontoond writes the state again";
    status.in_memory.then(|| Code::StateInMemory.with(evidence, cure))
}

/// Returns warnings about problems on this host that the reconcile loop cannot repair.
fn of_this_host(state: &State, notices: Vec<Notice>, status: &DataPlaneStatus) -> Vec<Warning> {
    let hidden = status.hidden.iter().map(|(id, why)| {
        let endpoint = state.endpoints.get(id);
        let name = endpoint.map_or_else(|| format!("endpoint {id}"), |endpoint| format!("container {}", endpoint.name));
        Code::HostSetup.of_error(format!(
            "pontoond cannot open the network namespace of {name}, and does not change the interfaces in the \
             namespace: {why}"
        ))
    });

    coded(Code::HostSetup, notices).chain(hidden).chain(report::omission(&status.facts)).collect()
}

/// Returns a warning about networks whose MTU is too large for a node's underlay.
fn small_mtu(node: &Node, state: &State) -> Option<Warning> {
    let underlay = node.underlay_mtu?;
    let networks = named_networks(state).filter(|network| network.mtu + state.overhead_of(network) > underlay);
    let overhead = networks.clone().map(|network| state.overhead_of(network)).max()?;

    let networks: Vec<String> = networks.map(|network| format!("{} (MTU {})", network.name, network.mtu)).collect();
    let noun = if networks.len() == 1 { "network" } else { "networks" };
    let evidence = format!(
        "the underlay of node {} (MTU {underlay}, {overhead} bytes of it for VXLAN) is too small for {noun} {}: \
         the node loses large packets",
        node.name,
        networks.join(", ")
    );
    Some(Code::SmallUnderlay.with(evidence, "raise the MTU of its underlay, or use pontoon network set --mtu"))
}

#[cfg(test)]
mod tests {
    use pontoon_store::model::id::EndpointId;

    use super::*;

    #[test]
    fn reconcile_notes_become_warnings() {
        let mut status = DataPlaneStatus::default();
        status.hidden.insert(EndpointId(7), "permission denied".into());

        let mut note = Notice::default();
        note.evidence.push_str("a note");

        let warnings = of_this_host(&State::default(), vec![note], &status);
        assert_eq!(warnings[0], Code::HostSetup.of_error("a note"));

        let hidden = &warnings[1].evidence;
        assert!(hidden.contains("endpoint 7") && hidden.ends_with("permission denied"), "{warnings:?}");
    }

    #[test]
    fn a_stopped_docker_has_its_own_code_and_cure() {
        let task = v1::TaskStatus { name: "docker".to_owned(), ..v1::TaskStatus::default() };

        let stopped = of_task(&task, false);
        assert_eq!(stopped.code, Code::EngineDown);
        assert!(stopped.cure.contains("systemctl start docker"), "{stopped:?}");
        assert_eq!(of_task(&task, true).code, Code::SyncFails);
    }

    #[test]
    fn a_docker_that_hangs_fails_also_during_the_next_attempt() {
        let state = v1::TaskState::Running.into();
        let first = v1::TaskStatus { name: "docker".to_owned(), state, ..v1::TaskStatus::default() };
        let again = v1::TaskStatus { last_error: "no answer".to_owned(), ..first.clone() };

        assert!(is_failing(&again, false));
        assert!(!is_failing(&again, true) && !is_failing(&first, false));
    }

    #[test]
    fn the_warning_of_an_earlier_release_keeps_its_text() {
        let old = v1::NodeWarning { node: "h2".into(), text: "a; b".into(), problem: None };
        let listed = v1::ListWarningsResponse { warnings: vec![old], ..v1::ListWarningsResponse::default() };

        let found: Vec<_> = of_others(&listed).map(|problem| (problem.text(), problem.code)).collect();
        assert_eq!(found, [("on node h2: a; b".to_owned(), "uncoded".to_owned())]);
    }
}

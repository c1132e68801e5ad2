//! Status of this daemon, with the verdict.

use std::time::Duration;

use pontoon_proto::v1;
use pontoon_rules::dataplane::fast_path;
use pontoon_rules::dataplane::naming::KernelNames;
use pontoon_rules::diagnosis::doctor::{Check, Finding, Severity};
use pontoon_rules::diagnosis::paths;
use pontoon_rules::diagnosis::verdict::{self, Condition};
use pontoon_rules::diagnosis::warnings::{Code, egress_failure, limited, link_causes, link_other_ends};
use pontoon_store::model::object::NodeState;
use pontoon_store::model::state::State;
use pontoon_store::model::voters;
use pontoon_store::{RollbackStatus, StoreStatus};
use tokio::time::timeout;

use super::{members, tasks, warnings};
use crate::daemon::Daemon;
use crate::features::diagnosis::{advice, locate};
use crate::features::encryption::{Encryption, api, tunnels};
use crate::member::leader::Contact;
use crate::member::peers::{hosts, probe};
use crate::member::{Member, cluster_view};

/// Maximum time for the tests of the other nodes. The status then shows the results so far.
const TEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Answers of the cluster to the requests for a status.
#[derive(Debug, Default)]
pub(crate) struct Answers {
    /// Result of the request to the leader.
    pub(super) contact: Contact,
    /// Warnings and paths of the other nodes.
    pub(super) others: v1::ListWarningsResponse,
}

/// Returns the status of this daemon and its cluster from local knowledge, without the warnings of the other nodes.
pub fn status(daemon: &Daemon) -> v1::StatusResponse {
    let member = daemon.try_member();
    let contact = member.as_ref().map(|member| member.heard_leader(false)).unwrap_or_default();
    let (status, _) = describe(daemon, member.as_deref(), &Answers { contact, ..Answers::default() });
    status
}

/// Returns the status of this daemon and its cluster, after a request to the leader and tests of the other nodes. Takes
/// milliseconds in a healthy cluster, and eight seconds at most.
pub(crate) async fn current(daemon: &Daemon) -> v1::StatusResponse {
    let Some(member) = daemon.try_member() else { return status(daemon) };

    let (answers, ()) = tokio::join!(ask(daemon, &member), test_nodes(daemon, &member));
    if answers.contact.answered {
        locate::broken_paths(daemon, &member, &member.paths().plain.unreached()).await;
    }

    // A node that has changed its role meanwhile has another store.
    let (mut status, _) = match daemon.try_member() {
        Some(current) if !std::ptr::eq(&*current, &*member) => {
            let answers = ask(daemon, &current).await;
            describe(daemon, Some(&current), &answers)
        }
        current => describe(daemon, current.as_deref(), &answers),
    };

    let texts = status.warnings.iter_mut().chain(warnings::own_texts(&mut status.problems));
    advice::fit_to_firewall(&member, texts.collect()).await;
    status
}

/// Returns whether the verdict is a failure. Omits the tests that can only cause a warning.
pub(super) async fn fails(daemon: &Daemon) -> bool {
    let Some(member) = daemon.try_member() else { return true };
    let mut answers = ask(daemon, &member).await;
    // One container must not take all nodes out of a load balancer.
    answers.others.warnings.clear();
    let (_, verdict) = describe(daemon, Some(&member), &answers);
    verdict.level == Severity::Failure
}

/// Contacts the leader, and fetches the warnings and paths of the other nodes from the leader.
pub(crate) async fn ask(daemon: &Daemon, member: &Member) -> Answers {
    let contact = member.ask_leader().await;
    let others = if contact.answered { daemon.slot.warnings_of_others().await } else { None };
    Answers { contact, others: others.unwrap_or_default() }
}

/// Repeats the periodic tests whose results may be outdated.
pub(crate) async fn test_nodes(daemon: &Daemon, member: &Member) {
    if member.store().live_leader().is_none() || !member.reconciler.status().borrow().first_pass_done {
        return;
    }

    let names = daemon.config.names();
    let is_ready = |id: &_| member.replica().nodes.get(id).is_some_and(|node| node.state == NodeState::Ready);
    let silent_hosts = hosts::test_all(member, member.paths().outages().into_keys().filter(is_ready).collect());
    let silent_tunnels = async {
        if member.paths().tunnels.unreached().iter().any(is_ready) {
            let _ = tunnels::test_in_turn(member, &names).await;
        }
    };

    // The task board reports a test that fails.
    let tests = async { tokio::join!(silent_hosts, probe::test(member, &names), silent_tunnels) };
    let _ = timeout(TEST_TIMEOUT, tests).await;
}

/// Returns the status, and its verdict.
pub(crate) fn describe(daemon: &Daemon, member: Option<&Member>, answers: &Answers) -> (v1::StatusResponse, Finding) {
    let version = env!("CARGO_PKG_VERSION").to_owned();
    let mut response = v1::StatusResponse { version, tasks: tasks::describe(daemon), ..v1::StatusResponse::default() };

    let verdict = match (member, daemon.check_original()) {
        (Some(member), _) => describe_member(daemon, member, answers, &mut response),
        (None, Err(error)) => Finding::failure(Check::Status, error.message, error.hint),
        (None, Ok(())) => verdict::without_cluster(),
    };

    let v1::Finding { level, evidence: summary, cure, .. } = verdict.clone().into();
    let cure = if verdict.level == Severity::Failure { cure } else { String::new() };
    response.verdict = Some(v1::Verdict { level, summary, cure });
    (response, verdict)
}

/// Fills in the status of a cluster's member. Returns the verdict.
fn describe_member(daemon: &Daemon, member: &Member, answers: &Answers, response: &mut v1::StatusResponse) -> Finding {
    let outlook = member.store().outlook();
    let is_stalled = member.store().is_commit_stalled();

    member.with_reach(&answers.contact, |reach, status| {
        let state = reach.place.state;
        describe_store(member, state, status, response);
        response.members = members::describe(member, reach, status, state.nodes.values());
        response.tolerates = count(reach.tolerated());

        let own = [
            warnings::of_cluster(member, reach, status, &outlook),
            warnings::of_own_host(daemon, member, reach, status),
        ];
        let own = own.concat();
        let mut of_others = Vec::from_iter(warnings::of_others(&answers.others));
        link_other_ends(&own, &mut of_others);

        response.problems = limited(own);
        response.problems.extend(of_others);

        // Clients of earlier releases find the failing tasks themselves.
        response.warnings = response.problems.iter().map(v1::Problem::text).collect();
        response.problems.extend(warnings::of_tasks(daemon, &response.tasks).into_iter().map(Into::into));
        link_causes(&mut response.problems);

        let mut known_paths = paths::own(reach, &member.paths().as_ref().into());
        known_paths.extend(&answers.others.paths);
        (response.paths, response.omitted_paths) = paths::table(state, known_paths);
        response.omitted_paths += answers.others.omitted_paths;

        let plane = response.data_plane.insert(data_plane(member, state, daemon.config.names()));
        let condition = Condition {
            is_apart: !matches!(status.standing, RollbackStatus::Sound | RollbackStatus::Alone { .. }),
            disk_full: answers.others.disk_full,
            is_stalled,
            failed_steps: plane.first_pass_done.then_some(plane.failures.len()),
            warnings: response.problems.iter().filter(|problem| problem.cause.is_empty()).count(),
        };
        let verdict = warnings::of_lost_folder(member, reach)
            .map(|lost| Finding::failure(Check::Status, lost.evidence, lost.cure))
            .or_else(|| cluster_view::own_obstacle(member, &reach.place))
            .unwrap_or_else(|| most_urgent(daemon, member, state, verdict::verdict(reach, &condition)));
        egress_failure(&response.problems).filter(|_| verdict.level != Severity::Failure).unwrap_or(verdict)
    })
}

/// Returns the first of: a failure, a missing plugin socket, a network that Docker has created and the cluster refuses,
/// a container without its network, a host with the cluster from before a recovery, and any other verdict.
fn most_urgent(daemon: &Daemon, member: &Member, state: &State, verdict: Finding) -> Finding {
    if verdict.level == Severity::Failure {
        return verdict;
    }
    if let Err(refusal) = member.check_takes_entries() {
        return Finding::failure(Check::Status, refusal.message, refusal.hint);
    }

    if let Some(file) = daemon.plugin_file.get().filter(|file| !file.exists()) {
        let evidence =
            format!("the socket {} was removed, so Docker cannot start containers on Pontoon", file.display());
        let cure = "pontoond creates the socket again if it can write there; otherwise restart pontoond, under systemd \
                    with systemctl restart pontoond-docker.socket pontoond";
        return Finding::failure(Check::Status, evidence, cure);
    }
    if let Some(refusal) = member.table().network_rows().refusals(state).next() {
        return Finding::failure(Check::Status, refusal.message.clone(), refusal.hint.clone());
    }
    let unconnected = [Code::ContainerUnconnected, Code::PodmanUnconnected];
    if let Some(lost) = unconnected.into_iter().find_map(|code| member.warnings.first(code)) {
        return Finding::failure(Check::Status, lost.evidence, lost.cure);
    }

    let returned = member.warnings.first(Code::ReturnedHost);
    returned.map_or(verdict, |returned| Finding::warning(Check::Status, returned.evidence, returned.cure))
}

fn describe_store(member: &Member, state: &State, status: &StoreStatus, response: &mut v1::StatusResponse) {
    response.cluster_id = member.cluster().to_string();
    response.node_id = member.node().0;
    response.term = status.term;
    let leader = state.nodes.values().find(|node| Some(node.raft_id) == status.leader);
    response.leader = leader.map_or(0, |node| node.id.0);

    response.last_index = status.last_index.0;
    response.committed_index = status.committed_index.0;
    // Take the index from `status`, as `state_hash` does: `state` may already be newer.
    response.applied_index = status.applied_index.0;
    response.applied_ms = state.clock.0;

    response.quorum = count(voters::quorum(status.voters.len()));
    response.cluster = state.cluster.as_ref().map(Into::into);
    response.state_hash = status.state_hash.map(|hash| hash.to_string()).unwrap_or_default();
    response.certificate_until_ms = member.store().key().certified().map_or(0, |own| own.until.0);
}

/// Returns the path of each network with a container on this node.
pub(super) fn data_paths(member: &Member, state: &State) -> Vec<v1::DataPath> {
    let status = member.reconciler.status().borrow().clone();
    if !status.first_pass_done {
        return Vec::new();
    }

    let paths = fast_path::data_paths(state, member.node(), &status.facts, &status.fast_path_failures);
    let paths = paths.map(|(network, obstacle)| v1::DataPath {
        network: network.name.clone(),
        fast: obstacle.is_none(),
        reason: obstacle.map(|obstacle| obstacle.to_string()).unwrap_or_default(),
    });
    paths.collect()
}

fn data_plane(member: &Member, state: &State, names: KernelNames) -> v1::DataPlane {
    let status = member.reconciler.status().borrow().clone();
    let repairs = member.repairs();
    let tunnels = member.feature::<Encryption>().tunnels.latest();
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
        tunnels: api::tunnels(state, member.node(), &tunnels),
        clear_packets: tunnels.clear.values().sum(),
        relayed_bytes: tunnels.relayed_bytes,
        fast_frames: status.facts.fast_frames,
    }
}

/// Converts a count for an API message. Saturates at `u32::MAX`.
fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

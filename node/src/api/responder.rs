//! Answers of this node to the inquiries and the calls of all nodes.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use pontoon_proto::v1;
use pontoon_rules::containers::workloads;
use pontoon_rules::dataplane::object::Scope;
use pontoon_rules::diagnosis::doctor::{self, Severity};
use pontoon_rules::features::policy::Policy;
use pontoon_store::NodeMethod;
use pontoon_store::model::id::{EndpointId, NetworkId};
use pontoon_store::model::log_index::LogIndex;
use pontoon_store::rt::wall_clock;
use prost::Message;
use tonic::Status;

use crate::daemon::Daemon;
use crate::error::{DaemonError, ErrorKind};
use crate::features::diagnosis::{blocking, traces};
use crate::features::dns;
use crate::features::dns::Dns;
use crate::features::egress::Egress;
use crate::features::movable::holders;
use crate::features::policy::{Policies, drops, introduction};
use crate::features::relay::chooser;
use crate::member::Member;
use crate::member::containers::{removal, sharing};
use crate::member::events::history::Topic;
use crate::member::peers::returns;
use crate::requests::inquiry::{ANSWER_TIMEOUT, TOO_MANY_DROPS};
use crate::requests::request_of;
use crate::{docker, host};

/// Maximum time to inspect the engine and to report this host.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum time to learn that Docker refuses connections.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(500);

/// Lets this daemon answer inquiries and calls.
pub(crate) fn serve(daemon: &Arc<Daemon>) {
    // The daemon owns the slot, so a strong reference would form a cycle.
    let weak = Arc::downgrade(daemon);
    let running = move || weak.upgrade().ok_or_else(|| Status::unavailable("the daemon stops"));

    let for_calls = running.clone();
    daemon.slot.answer_calls(move |call| {
        let daemon = for_calls();
        Box::pin(async move { Ok(answer_call(&*daemon?, &call).await?) })
    });
    daemon.slot.answer_inquiries(move |request| {
        let daemon = running();
        Box::pin(async move { Ok(answer(&*daemon?, request).await?) })
    });
}

/// Returns the encoded response to a call; `None` for an unknown method.
async fn answer_call(daemon: &Daemon, call: &v1::CallRequest) -> Result<Option<Vec<u8>>, DaemonError> {
    let member = daemon.member()?;

    for feature in member.features.iter() {
        if let Some(response) = feature.answer(&member, call).await? {
            return Ok(Some(response));
        }
    }

    Ok(match call.method.as_str() {
        v1::DescribeContainersRequest::NAME => {
            Some(super::containers::of_own_host(daemon, &member, request_of(call)?).await.encode_to_vec())
        }
        v1::ListTakeoversRequest::NAME => {
            Some(v1::ListTakeoversResponse { takeovers: member.table().known_takeovers() }.encode_to_vec())
        }
        v1::JudgeEgressRequest::NAME => {
            Some(super::why::egress::judge(&member, request_of(call)?).await?.encode_to_vec())
        }
        v1::RepeatLookupRequest::NAME => {
            Some(Box::pin(super::why::lookup::repeat(daemon, &member, request_of(call)?)).await?.encode_to_vec())
        }
        v1::TestTransferRequest::NAME => {
            let tested = Box::pin(traces::test_transfer(daemon, &member, request_of(call)?)).await;
            Some(tested.map_err(|reason| DaemonError::new(ErrorKind::Kernel, reason, "ask again"))?.encode_to_vec())
        }
        _ => None,
    })
}

/// Answers each question that the request contains.
async fn answer(daemon: &Daemon, request: v1::InquireRequest) -> Result<v1::InquireResponse, DaemonError> {
    let member = daemon.member()?;
    let mut answer = v1::InquireResponse::default();

    answer_why(daemon, &member, &request, &mut answer).await?;

    for rows in request.unreported {
        sharing::receive(&member, rows).await?;
    }
    if let Some(row) = request.starting {
        introduction::acknowledge(&member, row).await?;
    }
    if request.report_of > 0 {
        removal::finish_report(&member, NetworkId(request.report_of)).await?;
    }
    if !request.running.is_empty() {
        answer.not_running = returns::not_running(&member, request.running).await?;
    }

    if request.index > 0 {
        catch_up(&member, LogIndex(request.index), &mut answer).await?;
    }

    if request.drops_of > 0 {
        answer.problems.extend(drops::collect(&member, &daemon.config.names()).await.err());
        add_drops(&member, NetworkId(request.drops_of), &mut answer);
    }
    answer.history = request.history.map(|query| member.events.history.lock().read(&[Topic::Host], &query));
    if request.engine {
        answer.engine = report_engine(daemon, &member).await;
    }
    if request.connections {
        super::connections::add_sample(daemon, &member, &mut answer).await;
    }
    if request.public_endpoints {
        answer.public_endpoints = chooser::public_endpoints(&member, &daemon.config.names()).await?;
    }
    if request.holders {
        answer.holders = blocking(move || Ok(holders::own(&member))).await.unwrap_or_default();
    }

    Ok(answer)
}

/// Answers the questions about a connection.
async fn answer_why(
    daemon: &Daemon,
    member: &Member,
    request: &v1::InquireRequest,
    answer: &mut v1::InquireResponse,
) -> Result<(), DaemonError> {
    if request.excused > 0 {
        answer.problems.extend(traces::excuse(daemon, member, EndpointId(request.excused)).await.err());
    }
    if let Some(end) = &request.end {
        answer.end = Some(Box::pin(super::why::end::facts(daemon, member, end.clone())).await?);
    }
    if !request.container.is_empty() {
        answer.containers = Box::pin(docker::runs::called(daemon, &request.container)).await;
        if answer.containers.is_empty() {
            answer.engine_failure = Box::pin(engine_failure(daemon, member)).await;
        }
    }
    if let Ok(address) = request.address.parse::<IpAddr>() {
        answer.has_address = host::interface_addresses()?.iter().any(|own| own.address.addr() == address);
    }

    if let Some(trace) = &request.start_trace {
        traces::start(daemon, member, trace.clone()).await?;
    }
    if let Some(probe) = &request.probe {
        let sent = traces::send(daemon, member, probe.clone()).await;
        answer.probe = Some(sent.map_err(|reason| DaemonError::new(ErrorKind::Kernel, reason, "ask again"))?);
    }
    if request.finish_trace > 0 {
        answer.traces = traces::finish(member, request.finish_trace).await.unwrap_or_default();
    }
    Ok(())
}

/// Returns the finding of `pontoon doctor` if this host has a Docker that refuses connections. A late Docker may only be
/// slow.
async fn engine_failure(daemon: &Daemon, member: &Member) -> Option<v1::Finding> {
    let socket = &daemon.config.docker.as_ref()?.socket;
    let survey = tokio::time::timeout(REFUSAL_TIMEOUT, docker::survey_engine(socket)).await.ok()?;
    let is_used = member.replica().engine_networks.keys().any(|(_, node)| *node == member.node());
    let finding = doctor::engine(&socket.display().to_string(), Some(&survey), is_used);

    (finding.level == Severity::Failure).then(|| finding.into())
}

/// Inspects the engine, and reports this host's newest routes and subnets. Returns the engine, if it runs or starts.
pub(super) async fn report_engine(daemon: &Daemon, member: &Member) -> Option<v1::RunningEngine> {
    let deadline = tokio::time::Instant::now() + REPORT_TIMEOUT;
    let engine = docker::foreign::list_networks(daemon).await;

    // The task that reports the host shows a failure.
    let _ = tokio::time::timeout_at(deadline, docker::report_host(daemon, member)).await;
    engine
}

/// Waits until this host has reported its labels, and its kernel has the state of `index`. Adds the reached index and
/// the problems of the host to the answer.
async fn catch_up(member: &Member, index: LogIndex, answer: &mut v1::InquireResponse) -> Result<(), DaemonError> {
    if member.replica().applied_index < index {
        member.refresh().await?;
    }

    let details = member.local_endpoints.details();
    let is_reported = || {
        let (unreported, _) = workloads::changes(&member.replica(), member.node(), &details);
        unreported.is_empty()
    };
    // The labels of a container that stops meanwhile are never reported.
    let _ = tokio::time::timeout(ANSWER_TIMEOUT / 3, member.store().applied().wait_for(|_| is_reported())).await;

    let report = member.reconciler.pass_for([]).await?;
    answer.index = report.index.0;
    let host_failures = report.failures.iter().filter(|failure| failure.scope == Scope::Node);
    answer.problems.extend(host_failures.map(ToString::to_string));
    dns::extra_hosts::learn(&member.feature::<Dns>(), member).await;
    answer.problems.extend(member.feature::<Egress>().settle().await.err().map(|error| error.to_string()));

    let lacks_rules = member.reconciler.status().borrow().facts.unpoliced.is_some();
    if lacks_rules {
        let problem = "the host cannot load the rules, and disconnects its containers from enforced networks; run \
                       pontoon doctor there";
        answer.problems.push(problem.to_owned());
    }
    Ok(())
}

/// Adds this host's refusals on a network to the answer.
fn add_drops(member: &Member, network: NetworkId, answer: &mut v1::InquireResponse) {
    let policies = member.feature::<Policies>();
    let drops = policies.drops.lock();
    let facts = member.container_facts();
    let view = member.view();
    let Some(network) = view.networks.get(&network) else { return };

    let details = member.local_endpoints.details();
    let policy = Policy::of(&view, network, &facts, &BTreeSet::new()).with_all_labels(&details);
    let (listed, is_truncated) = drops.log.list(&policy, wall_clock());
    answer.drops = listed;
    if is_truncated || drops.is_full {
        answer.problems.push(TOO_MANY_DROPS.to_owned());
    }
}

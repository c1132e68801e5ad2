//! The steps before a container's first packet, and after its last one. Every engine calls these functions, and
//! docs/decisions/features.md has the reasons for their order.

use std::time::Duration;

use pontoon_rules::features::policy::check_enforceable;
use pontoon_rules::reconcile::scope::Mark;
use pontoon_store::model::id::EndpointId;
use pontoon_store::model::object::Endpoint;
use pontoon_store::model::owner::Owner;
use pontoon_store::rt::timeout;

use super::Member;
use super::feature::Start;
use crate::error::{DaemonError, ErrorKind};
use crate::reconcile::PassReport;

/// Maximum time for which a start waits for its report. A working log needs a few milliseconds, and a leader that has
/// just failed must not hold the start.
const HEAD_START: Duration = Duration::from_millis(50);
/// Maximum wait for the kernel to destroy a deleted namespace. A namespace that is still in use delays the refusal of
/// its name by this time. The command waits for 60 s.
const TEARDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// Begins to make the interfaces of a new row, while its engine prepares the container. [`connect`] takes the result.
pub(crate) async fn prepare(member: &Member, endpoint: &Endpoint) {
    if let Ok(pass) = member.reconciler.begin_pass_over(vec![Mark::Endpoint(endpoint.id)]).await {
        member.local_endpoints.makes_interface(endpoint.id, pass);
    }
}

/// Makes the interfaces of a row, and returns when the container may send. After an error, the caller ends the row.
pub(crate) async fn connect(member: &Member, start: Start<'_>) -> Result<(), DaemonError> {
    let endpoint = start.endpoint;
    let outcome = if is_prepared(member, endpoint).await {
        Ok(())
    } else {
        let report = member.reconciler.pass_for([endpoint.id]).await?;
        made(member, endpoint, &report)
    };

    // A feature's refusal also fails the pass, and is the better explanation.
    admit(member, start).await?;
    outcome?;

    for feature in member.features.iter() {
        feature.before_first_packet(member, &start).await?;
    }

    // `pontoon attach` waits for a majority afterwards.
    if endpoint.owner() == Owner::Engine {
        let _ = timeout(HEAD_START, member.table().wait_reported(endpoint)).await;
    }
    Ok(())
}

/// Lets the features take control of a container's interfaces. An engine that adds an interface after [`connect`] calls
/// this function once more.
pub(crate) async fn admit(member: &Member, start: Start<'_>) -> Result<(), DaemonError> {
    for feature in member.features.iter() {
        feature.admit(member, &start).await?;
    }
    Ok(())
}

/// Prepares the running containers for a new process of Docker.
pub(crate) async fn before_engine_starts(member: &Member) {
    for feature in member.features.iter() {
        feature.before_engine_starts(member).await;
    }
}

/// Records the end of an engine's container on one network, and removes its interface. Needs no majority.
pub(crate) async fn stop(member: &Member, endpoint: &Endpoint) -> Result<(), DaemonError> {
    member.local_endpoints.leaves(endpoint.id);
    member.table().record_stop(endpoint).await?;

    after_stop(member, &[endpoint.id]).await;
    Ok(())
}

/// Tells the features of endpoints that have lost their interfaces.
pub(super) async fn after_stop(member: &Member, endpoints: &[EndpointId]) {
    for feature in member.features.iter() {
        feature.after_stop(member, endpoints).await;
    }
}

/// Waits while the namespace of one of these endpoints has lost its file, but still exists. The kernel destroys a
/// namespace in the background, after `ip netns del` has returned. Until then, the namespace looks like one in use.
pub(crate) async fn wait_for_teardown(member: &Member, endpoints: &[EndpointId]) -> Result<(), DaemonError> {
    // No pass runs while the data folder may be an old copy.
    if endpoints.is_empty() || member.store().may_be_older() {
        return Ok(());
    }
    member.reconciler.pass_for(endpoints.to_vec()).await?;

    // The end of the veth pair causes the next pass. A namespace that outlasts the wait keeps its endpoint.
    let mut passes = member.reconciler.status();
    let are_gone = passes.wait_for(|pass| endpoints.iter().all(|id| !pass.hidden.contains_key(id)));
    let _ = timeout(TEARDOWN_TIMEOUT, are_gone).await;
    Ok(())
}

/// Returns whether the pass of [`prepare`] has made the interfaces.
async fn is_prepared(member: &Member, endpoint: &Endpoint) -> bool {
    let Some(pass) = member.local_endpoints.take_pass(endpoint.id) else { return false };
    let Ok(report) = pass.report().await else { return false };

    // After a plain write, the pass may have begun before the replica had the endpoint.
    let has_endpoint = member.table().exists() || report.index >= endpoint.epoch.index();
    has_endpoint && made(member, endpoint, &report).is_ok()
}

/// Returns an error if the pass could not make the interfaces of an endpoint.
pub(crate) fn made(member: &Member, endpoint: &Endpoint, report: &PassReport) -> Result<(), DaemonError> {
    let vni = {
        let state = member.view();
        let status = member.reconciler.status();
        let network = state.networks.get(&endpoint.network);
        if let Some(network) = network {
            check_enforceable(&state, network, &status.borrow().facts)?;
        }
        network.map(|network| network.vni)
    };

    let problem = vni.and_then(|vni| {
        report.problem_of(endpoint.id, vni, endpoint.egress.is_some() || endpoint.egress_host.is_some())
    });
    let problem = problem.or_else(|| report.port_problem(endpoint));
    let Some(problem) = problem.or_else(|| report.tunnel_problem(&member.view(), endpoint)) else {
        return Ok(());
    };

    let place = endpoint.sandbox().map_or("its namespace", |sandbox| &sandbox.netns);
    let message = format!("cannot create the interfaces of {:?} in {place}: {problem}", endpoint.name);
    let hint = "pontoond has removed the incomplete interfaces; see pontoon status";
    Err(DaemonError::new(ErrorKind::Kernel, message, hint))
}

//! Attaches network namespaces of this host: the table gets a pending row, the reconcile loop makes the interfaces, and
//! the row becomes active. If a step fails, the endpoint ends.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use pontoon_proto::{ShellCommand, v1};
use pontoon_rules::containers::labels::meaning::check_labels;
use pontoon_rules::containers::labels::values::ContainerLabels;
use pontoon_rules::dataplane::egress::host_of;
use pontoon_rules::features::policy::check_enforceable;
use pontoon_rules::features::preflight::check_port;
use pontoon_store::model::admin::Origin;
use pontoon_store::model::command::{Command, CreateEndpoint};
use pontoon_store::model::id::{EndpointId, Epoch, Mac, NetworkId};
use pontoon_store::model::object::{Endpoint, EndpointState, Labels, Sandbox};
use pontoon_store::model::owner::Owner;
use pontoon_store::model::rejection::Reason;
use pontoon_store::model::state::State;
use pontoon_store::rt::watch;
use tokio::time::Instant;
use tracing::warn;

use super::local::Attaching;
use crate::error::{DaemonError, ErrorKind, unless_over};
use crate::kernel;
use crate::member::{Member, WRITE_DEADLINE, objects};
use crate::periodic::{PERIOD, Periodic, changed};
use crate::reconcile::{DataPlaneStatus, PassReport};

/// Request to attach a network namespace.
#[derive(Debug)]
pub struct Attachment {
    /// Name or id of the network.
    pub network: String,
    /// Path of the network namespace.
    pub netns: String,
    /// Name of the container.
    pub name: String,
    /// Requested addresses.
    pub addresses: Vec<IpAddr>,
    /// Requested MAC address.
    pub mac: Option<Mac>,
    /// Name of the interface.
    pub ifname: Option<String>,
    /// Further DNS names of the container.
    pub aliases: Vec<String>,
}

/// Endpoints to detach. All filters must match.
#[derive(Debug)]
pub struct Selection {
    /// Name or id of the network.
    pub network: Option<String>,
    /// Path of the network namespace.
    pub netns: Option<String>,
    /// Name of the container on this node.
    pub name: Option<String>,
}

/// Attaches a namespace to a network, and returns when the interfaces exist.
pub async fn attach(
    member: &Member,
    wanted: Attachment,
    origin: Option<&Origin>,
) -> Result<v1::AttachResponse, DaemonError> {
    attach_with_labels(member, wanted, Labels::new(), origin).await
}

/// Attaches a namespace like [`attach`], as a container with labels.
pub(crate) async fn attach_with_labels(
    member: &Member,
    wanted: Attachment,
    labels: Labels,
    origin: Option<&Origin>,
) -> Result<v1::AttachResponse, DaemonError> {
    let labels = ContainerLabels::new(labels, |_, _| false).effective;
    check_labels(&member.replica(), &wanted.name, &labels).map_err(|refused| match refused.reason {
        Reason::FeatureLevelTooLow => DaemonError::new(ErrorKind::FeatureLevel, refused.message, refused.hint),
        _ => refused.into(),
    })?;
    let sandbox = kernel::sandbox(&wanted.netns).map_err(|error| netns_error(&wanted.netns, &error))?;

    // The guard lasts to the end of the attach. Without the guard, the collector would end the pending endpoint.
    let create = |deadline| create_endpoint(deadline, member, &wanted, &labels, &sandbox, origin);
    let (endpoint, _guard) = member.write_named(&wanted.network, create).await?;

    match activate(member, &endpoint).await {
        Ok(endpoint) => {
            kernel::enable_mtu_probing(&sandbox);
            Ok(response(&member.replica(), &endpoint))
        }
        Err(error) => {
            undo(member, &[(endpoint.id, endpoint.epoch)], &error, origin).await;
            Err(error)
        }
    }
}

/// Creates a pending endpoint. Also returns the guard that keeps other requests from the namespace.
async fn create_endpoint<'a>(
    deadline: Instant,
    member: &'a Member,
    wanted: &Attachment,
    labels: &Labels,
    sandbox: &Sandbox,
    origin: Option<&Origin>,
) -> Result<(Endpoint, Attaching<'a>), DaemonError> {
    let network = objects::find_network(&member.replica(), &wanted.network)?.id;
    let guard = member.local_endpoints.begin_attaching(network, sandbox).await?;
    end_unfinished(member, network, sandbox, origin).await?;
    check_port(&member.view(), network, member.node())?;

    let request = CreateEndpoint {
        network,
        node: member.node(),
        name: wanted.name.clone(),
        container_id: None,
        aliases: wanted.aliases.clone(),
        mac: wanted.mac,
        addresses: wanted.addresses.clone(),
        sandbox: Some(sandbox.clone()),
        ifname: wanted.ifname.clone(),
        engine_id: None,
    };
    let create = || member.table().attach(deadline, &request, labels, origin);
    let mut created = create().await;

    // Shortly after a start, the local state can be outdated. The first `end_unfinished` may then have missed the
    // unfinished endpoint that causes the conflict.
    let is_conflict = matches!(&created, Err(error) if error.is(Reason::AlreadyAttached));
    if is_conflict && end_unfinished(member, network, sandbox, origin).await? {
        created = create().await;
    }

    if let Err(error) = &created {
        undo(member, &unfinished(member, network, sandbox), error, origin).await;
    }
    Ok((created?, guard))
}

/// Ends the unfinished endpoints of a namespace. Returns whether there were any.
async fn end_unfinished(
    member: &Member,
    network: NetworkId,
    sandbox: &Sandbox,
    origin: Option<&Origin>,
) -> Result<bool, DaemonError> {
    let unfinished = unfinished(member, network, sandbox);
    end(member, &unfinished, origin).await?;
    Ok(!unfinished.is_empty())
}

/// Returns the endpoints that earlier attaches or detaches of a namespace have left unfinished. The caller holds the
/// namespace, so no other request works on these endpoints. Unfinished endpoints must not count as "already attached",
/// and must not keep the name of an interface, or the way out.
fn unfinished(member: &Member, network: NetworkId, sandbox: &Sandbox) -> Vec<(EndpointId, Epoch)> {
    // An outdated replica can show a finished endpoint as pending, unless the endpoint is a row.
    let is_concerned = |own: &&Endpoint| own.owner() == Owner::Attach && (own.is_row() || own.network == network);
    let attached = |state: &State| -> BTreeMap<EndpointId, Endpoint> {
        let own = state.endpoints_of_sandbox(member.node(), &sandbox.key).filter(is_concerned);
        own.map(|own| (own.id, own.clone())).collect()
    };
    let ending = member.local_endpoints.ending();
    let present = attached(&member.view());

    // Only the replica has a row whose removal is unreported.
    let mut known = attached(&member.replica());
    known.extend(present.clone());

    let is_finished = |id: &EndpointId| {
        present.get(id).is_some_and(|own| own.state != EndpointState::Pending) && !ending.contains_key(id)
    };
    known.values().filter(|own| !is_finished(&own.id)).map(|own| (own.id, own.epoch)).collect()
}

/// Makes the interfaces of a pending endpoint, and then records the endpoint as active.
async fn activate(member: &Member, endpoint: &Endpoint) -> Result<Endpoint, DaemonError> {
    let report = member.reconciler.pass_for([endpoint.id]).await?;
    made(member, endpoint, &report)?;

    member.table().activate(endpoint).await
}

/// Returns an error if the pass could not make the interfaces of an endpoint.
pub(crate) fn made(member: &Member, endpoint: &Endpoint, report: &PassReport) -> Result<(), DaemonError> {
    let vni = {
        let state = member.replica();
        let status = member.reconciler.status();
        let network = state.networks.get(&endpoint.network);
        if let Some(network) = network {
            check_enforceable(&state, network, &status.borrow().facts)?;
        }
        network.map(|network| network.vni)
    };

    let problem = vni.and_then(|vni| report.problem_of(endpoint.id, vni, endpoint.egress.is_some()));
    let Some(problem) = problem.or_else(|| report.tunnel_problem(&member.replica(), endpoint)) else {
        return Ok(());
    };

    let place = endpoint.sandbox().map_or("its namespace", |sandbox| &sandbox.netns);
    let message = format!("cannot create the interfaces of {:?} in {place}: {problem}", endpoint.name);
    let hint = "pontoond has removed the incomplete interfaces; see pontoon status";
    Err(DaemonError::new(ErrorKind::Kernel, message, hint))
}

/// Ends the endpoints of a failed attach. If this fails, the collector ends them later.
async fn undo(member: &Member, endpoints: &[(EndpointId, Epoch)], failure: &DaemonError, origin: Option<&Origin>) {
    // If the cluster has just failed to answer, another write would only delay the error.
    let undone =
        if failure.is_unanswered() { end_later(member, endpoints).await } else { end(member, endpoints, origin).await };

    if let Err(error) = undone {
        warn!(?endpoints, %error, "cannot remove the incomplete endpoint of a failed attach now: trying again later");
    }
}

/// Removes interfaces and releases their leases.
pub async fn detach(
    member: &Member,
    selection: Selection,
    origin: Option<&Origin>,
) -> Result<Vec<v1::EndpointView>, DaemonError> {
    // An outdated state could lack some of the endpoints to detach.
    member.refresh().await?;
    let selected = select(member, &selection)?;
    let sandboxes: Vec<&Sandbox> = selected.iter().filter_map(Endpoint::sandbox).collect();
    let _turns = member.local_endpoints.take_turns(sandboxes).await;

    let views = {
        let state = member.replica();
        selected.iter().map(|endpoint| objects::endpoint(&state, endpoint)).collect()
    };

    let endpoints: Vec<_> = selected.iter().map(|endpoint| (endpoint.id, endpoint.epoch)).collect();
    end(member, &endpoints, origin).await.map_err(|error| DaemonError {
        message: format!("detaching has begun, but is not complete: {}", error.message),
        hint: "pontoond continues; run pontoon detach again to see the result".to_owned(),
        ..error
    })?;
    Ok(views)
}

/// Returns the endpoints of this node that a detach selects. Fails without any, or if one belongs to an engine.
fn select(member: &Member, selection: &Selection) -> Result<Vec<Endpoint>, DaemonError> {
    let sandbox = selection.netns.as_deref().and_then(|path| kernel::sandbox(path).ok());
    let is_in_namespace = |endpoint: &Endpoint| match (&sandbox, &selection.netns) {
        (Some(sandbox), _) => endpoint.is_in(&sandbox.key),
        // The namespace file may already be gone. Its path still identifies the endpoints.
        (None, Some(path)) => endpoint.sandbox().is_some_and(|sandbox| sandbox.netns == *path),
        (None, None) => true,
    };

    let state = member.replica();
    let network = match &selection.network {
        Some(name) => Some(objects::find_network(&state, name)?.id),
        None => None,
    };
    let selected: Vec<Endpoint> = state
        .endpoints_of_node(member.node())
        .filter(|endpoint| !endpoint.is_host())
        .filter(|endpoint| network.is_none_or(|id| endpoint.network == id))
        .filter(|endpoint| selection.name.as_deref().is_none_or(|name| endpoint.name == name))
        .filter(|endpoint| is_in_namespace(endpoint))
        .cloned()
        .collect();

    if let Some(endpoint) = selected.iter().find(|endpoint| endpoint.owner() == Owner::Engine) {
        let network = state.networks.get(&endpoint.network).map_or("NETWORK", |network| &network.name);
        let message = format!(
            "container {} belongs to Docker: pontoond detaches only containers that pontoon attach has attached",
            endpoint.name
        );
        let hint = ShellCommand::new("docker network disconnect").arg(network).arg(&endpoint.name);
        return Err(DaemonError::new(ErrorKind::OfEngine, message, hint));
    }

    if selected.is_empty() {
        let what = selection.name.as_deref().or(selection.netns.as_deref()).unwrap_or_default();
        let message = match &selection.network {
            Some(network) => format!("{what} is not attached to {network:?} on this node"),
            None => format!("{what} is attached to no network on this node"),
        };
        let hint = "pontoon node inspect lists the endpoints of a node";
        return Err(DaemonError::new(Reason::EndpointNotFound, message, hint));
    }
    Ok(selected)
}

/// Ends endpoints, given with their epochs: first removes their interfaces, then releases their leases.
///
/// In this order, a killed daemon makes the interfaces again at its next start. In the opposite order, an address could
/// be in use here after the cluster has leased the address to another endpoint.
///
/// After a failure, the endpoints stay marked as ending, because a release without an answer may still take effect. The
/// collector ends the endpoints later.
pub(crate) async fn end(
    member: &Member,
    endpoints: &[(EndpointId, Epoch)],
    origin: Option<&Origin>,
) -> Result<(), DaemonError> {
    end_until(Instant::now() + WRITE_DEADLINE, member, endpoints, origin).await
}

/// Ends endpoints like [`end`], with a deadline. The collector continues with the endpoints that the cluster has not
/// confirmed by then.
pub(crate) async fn end_until(
    deadline: Instant,
    member: &Member,
    endpoints: &[(EndpointId, Epoch)],
    origin: Option<&Origin>,
) -> Result<(), DaemonError> {
    if endpoints.is_empty() {
        return Ok(());
    }

    let _guard = member.local_endpoints.begin_ending(endpoints);
    let report = member.reconciler.pass_for(endpoints.iter().map(|(id, _)| *id)).await?;

    let mut result = Ok(());
    for (endpoint, epoch) in endpoints {
        if let Some(problem) = report.not_removed.get(endpoint) {
            let message = format!("cannot remove the interface of endpoint {endpoint}: {problem}");
            result = Err(DaemonError::new(ErrorKind::Kernel, message, "see pontoon status"));
        } else {
            release(deadline, member, *endpoint, *epoch, origin).await?;
        }
    }

    // Remove the bridge and the egress interface if no other endpoint needs them. Another endpoint of the container may
    // take over the egress interface.
    member.reconciler.pass_for([]).await?;
    result
}

/// Removes the interfaces of endpoints now. The collector releases the leases later.
pub(crate) async fn end_later(member: &Member, endpoints: &[(EndpointId, Epoch)]) -> Result<(), DaemonError> {
    if endpoints.is_empty() {
        return Ok(());
    }

    let _guard = member.local_endpoints.begin_ending(endpoints);
    member.reconciler.pass_for(endpoints.iter().map(|(id, _)| *id)).await?;
    Ok(())
}

/// Ends an endpoint without an interface. Succeeds if the endpoint has already ended.
async fn release(
    deadline: Instant,
    member: &Member,
    endpoint: EndpointId,
    epoch: Epoch,
    origin: Option<&Origin>,
) -> Result<(), DaemonError> {
    // The view lacks a row whose removal is unreported, and the replica lacks a row whose creation is.
    let in_view = member.view().endpoints.get(&endpoint).cloned();
    let known = in_view.or_else(|| member.replica().endpoints.get(&endpoint).cloned());

    match known {
        Some(row) if row.owner() == Owner::Attach && row.is_row() && member.table().exists() => {
            member.table().detach(&row, origin).await?;
            member.table().reported(deadline, &row).await?;
        }
        // An engine's endpoint with a known container keeps its leases.
        Some(known) if known.owner() == Owner::Engine && known.container_id.is_some() => {
            unless_over(member.propose_until(deadline, Command::StopEndpoint { endpoint, epoch }, origin).await)?;
        }
        _ => unless_over(member.propose_until(deadline, Command::RemoveEndpoint { endpoint, epoch }, origin).await)?,
    }

    member.local_endpoints.finish_ending(endpoint, &member.view());
    Ok(())
}

/// Ends unused endpoints of this node: their namespace is gone, or their attach never finished.
#[derive(Debug)]
pub(crate) struct Collector {
    pub(crate) member: Arc<Member>,
    /// Status of the reconcile loop.
    pub(crate) passes: watch::Receiver<DataPlaneStatus>,
}

impl Periodic for Collector {
    async fn run(&mut self) -> Result<Duration, DaemonError> {
        let vanished = self.passes.borrow_and_update().vanished.clone();
        self.member.count_reclaimed(collect(&self.member, &vanished).await?);
        Ok(PERIOD)
    }

    async fn wake(&mut self) {
        tokio::select! {
            () = changed(&mut self.passes) => {}
            () = self.member.local_endpoints.work_over() => {}
        }
    }
}

/// Ends endpoints of this node whose namespace is gone, whose attach never finished, or whose earlier ending failed.
/// Returns their number.
async fn collect(member: &Member, vanished: &BTreeMap<EndpointId, String>) -> Result<u64, DaemonError> {
    // The end of an engine's endpoint needs no majority.
    let of_engine = |endpoint: &Endpoint| endpoint.owner() == Owner::Engine;
    let stopped: Vec<Endpoint> = garbage(member, vanished).into_iter().filter(of_engine).collect();
    for endpoint in &stopped {
        member.table().record_stop(endpoint).await?;
    }

    let mut endpoints = member.local_endpoints.abandoned(&member.view());
    if !endpoints.is_empty() {
        tracing::info!(
            ?endpoints,
            "continuing the removal of endpoints after an interrupted detach or a failed attach"
        );
    }

    // If an engine reuses an endpoint, the epoch changes, and the endpoint is no longer a suspect.
    let suspects: BTreeSet<_> =
        garbage(member, vanished).iter().map(|endpoint| (endpoint.id, endpoint.epoch)).collect();
    if !suspects.is_empty() {
        // The local state can lack the result of an attach that the cluster has confirmed. Therefore, end only
        // endpoints that are unused both before and after the refresh. The list from before the refresh excludes
        // endpoints of attaches that began later.
        member.refresh().await?;
    }

    let is_suspect = |endpoint: &Endpoint| suspects.contains(&(endpoint.id, endpoint.epoch));
    for endpoint in garbage(member, vanished).into_iter().filter(is_suspect) {
        tracing::info!(
            endpoint = %endpoint.id,
            name = endpoint.name,
            netns = ?endpoint.sandbox().map(|sandbox| &sandbox.netns),
            state = ?endpoint.state,
            "releasing the lease of an endpoint: its network namespace is gone, or the endpoint was never complete"
        );
        endpoints.push((endpoint.id, endpoint.epoch));
    }

    if !endpoints.is_empty() {
        let collector = Origin { who: "pontoond".to_owned(), from: "namespace gone, or never finished".to_owned() };
        end(member, &endpoints, Some(&collector)).await?;
    }
    Ok((stopped.len() + endpoints.len()) as u64)
}

/// Returns the endpoints of this node whose namespace is gone or whose attach is unfinished, unless a request works on
/// them.
fn garbage(member: &Member, vanished: &BTreeMap<EndpointId, String>) -> Vec<Endpoint> {
    let state = member.view();
    let mut garbage = Vec::new();

    for endpoint in state.endpoints_of_node(member.node()) {
        // Ignore an engine's pending endpoints: the sync loop compares these endpoints with the engine's list.
        let is_unfinished = endpoint.state == EndpointState::Pending && endpoint.owner() != Owner::Engine;
        let has_vanished = vanished.get(&endpoint.id).is_some_and(|key| endpoint.is_in(key));
        if (is_unfinished || has_vanished) && !member.local_endpoints.is_busy(endpoint) {
            garbage.push(endpoint.clone());
        }
    }
    garbage
}

pub(crate) fn response(state: &State, endpoint: &Endpoint) -> v1::AttachResponse {
    let subnets = state.nodes.get(&endpoint.node).map_or(&[][..], |node| &node.egress_subnets);
    let egress = endpoint.egress.iter().flat_map(|egress| {
        subnets.iter().filter_map(|subnet| IpNet::new(host_of(*subnet, egress.host)?, subnet.prefix_len()).ok())
    });

    v1::AttachResponse {
        warnings: Vec::new(),
        endpoint: Some(objects::endpoint(state, endpoint)),
        egress_addresses: egress.map(|address| address.to_string()).collect(),
    }
}

fn netns_error(path: &str, error: &kernel::KernelError) -> DaemonError {
    let message = format!("cannot use the network namespace {path}: {error}");
    let hint = "use the path of an existing network namespace of this host, such as /run/netns/NAME";
    DaemonError::new(ErrorKind::NetnsNotFound, message, hint)
}

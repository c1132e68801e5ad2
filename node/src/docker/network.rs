//! Network half of the driver: networks.

use std::collections::BTreeSet;
use std::time::Duration;

use ipnet::IpNet;
use pontoon_proto::value::keyword;
use pontoon_rules::diagnosis::warnings::Code;
use pontoon_rules::engine::networks::{NetworkEvent, NetworkRequest, NewNetwork, PoolSource, is_handle};
use pontoon_rules::engine::{
    Creation, Removal, has_containers_of, is_idle, is_named_by_container, is_of_compose, is_placeholder, is_unused,
    original_prefixes, placeholder_of, survives_prune,
};
use pontoon_rules::features::preflight::check_encryption;
use pontoon_store::model::command::{Command, CreateNetwork, EngineRef, WantedSubnet};
use pontoon_store::model::declaration::DraftNetwork;
use pontoon_store::model::id::{NetworkId, NodeId};
use pontoon_store::model::object::{Endpoint, EngineNetwork, EngineSpec, Labels, Network};
use pontoon_store::model::rejection::Reason;
use pontoon_store::rt::{timeout, wall_clock};
use serde_json::{Map, Value};
use tracing::{info, warn};

use super::clients::is_removal_final;
use super::driver::{check_cluster, connected_socket, parse_address, parse_cidr};
use super::engine::is_pruning;
use super::ipam::{NAME_TIMEOUT, both_drivers, network_of_option};
use super::options::{self, check_switches, option_text};
use super::wire::{self, IpamData};
use super::{CLUSTER_OPTION, DRIVER, NETWORK_OPTION};
use crate::daemon::Daemon;
use crate::error::{DaemonError, ErrorKind};
use crate::member::Member;
use crate::member::containers::removal::{self, silent_holders};
use crate::member::leader::CLUSTER_TIMEOUT;
use crate::member::read::ReadExtent;
use crate::member::warnings::Cause;

/// Maximum time for this node to report the containers that Compose has removed before their network.
const REPORT_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum time to report a removed container to the cluster.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time for the sync loop to create a removed network again.
const RETURN_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time for the engine to tell whether a prune is running.
const PRUNE_TIMEOUT: Duration = Duration::from_secs(2);
/// Option with the user's `-o` options.
const GENERIC: &str = "com.docker.network.generic";
/// Option for the user's `--internal`.
const INTERNAL: &str = "com.docker.network.internal";

/// Creates a network in the cluster, or adds an existing network of the cluster to the engine.
pub(super) async fn create_network(daemon: &Daemon, request: wire::CreateNetwork) -> Result<(), DaemonError> {
    let member = daemon.member()?;
    check_ipam(&request)?;

    let given = request.options.get(GENERIC).and_then(Value::as_object).into_iter().flatten();
    let options: &Map<String, Value> = &given.map(|(name, value)| (keyword(name), value.clone())).collect();
    if let Some(id) = options.get(NETWORK_OPTION) {
        check_cluster(&member, options.get(CLUSTER_OPTION).map(option_text).as_deref())?;
        let network = network_of_option(&member, &option_text(id)).await?;
        check_same(&request, &network)?;
        check_switches(options, &network)?;
        report_made(&member, &network, request.network_id.clone()).await?;
        record_created(&member, &request, NewNetwork::default()).await;
        return Ok(());
    }

    // Invalid options fail only a user's network, and never this daemon's own copy.
    let wanted = wanted_network(&member, &request, options);
    match copy_in_progress(&member, &request) {
        Some(network) => accept_copy(&member, &request, &network, wanted.ok()).await,
        None => create_for_user(daemon, &member, &request, wanted?).await,
    }
}

/// Gives a row to the network of a request.
async fn record_created(member: &Member, request: &wire::CreateNetwork, new: NewNetwork) {
    let pools = request.subnets().flat_map(|data| parse_cidr(&data.pool)).collect();
    member.table().record_network(NetworkEvent::Created(request.network_id.clone(), pools, new)).await;
}

/// Returns the network that this daemon is creating in the engine, if the request fits that network.
fn copy_in_progress(member: &Member, request: &wire::CreateNetwork) -> Option<Network> {
    let first = parse_cidr(&request.subnets().next()?.pool).ok()?;
    let network = member.table().network_rows().requested_copy_with(first)?.clone();

    let fits = check_same(request, &network).is_ok() && is_internal(request) == network.internal;
    fits.then_some(network)
}

/// Answers the request that this daemon's own copy causes. The sync loop reports the engine's id afterwards.
async fn accept_copy(
    member: &Member,
    request: &wire::CreateNetwork,
    network: &Network,
    wanted: Option<CreateNetwork>,
) -> Result<(), DaemonError> {
    if !member.view().networks.contains_key(&network.id) {
        let message = format!("network {} with this subnet was removed a moment ago", network.name);
        return Err(DaemonError::new(Reason::NetworkNotFound, message, "try again"));
    }

    // A user's request at the same moment looks alike. The sync loop learns the id of its own copy, and compares the
    // settings of any other network.
    let mut new = NewNetwork::default();
    if let Some(mut settings) = wanted {
        // A copy repeats the option of the first creation, and must not undo a later change of the discovery.
        if settings.discover == original_prefixes(network) {
            settings.discover.clone_from(&network.discover);
        }

        new = NewNetwork::requested((&settings).into(), false).with_original(Some(network.id)).as_copy();
    }

    record_created(member, request, new).await;
    Ok(())
}

/// Begins a user's network. The sync loop completes the creation, when the engine tells the name and the labels.
async fn create_for_user(
    daemon: &Daemon,
    member: &Member,
    request: &wire::CreateNetwork,
    mut wanted: CreateNetwork,
) -> Result<(), DaemonError> {
    wanted.subnets.iter().try_for_each(|subnet| check_not_false(member, subnet.cidr))?;

    let rows = member.table().network_rows();
    let has_source = |subnet: &WantedSubnet, source| rows.source_of(subnet.cidr) == source;
    let is_local = wanted.subnets.iter().any(|subnet| has_source(subnet, PoolSource::Local));

    // The user's own settings lack the subnets that the cluster or the host has chosen.
    let mut settings = wanted.clone();
    settings.subnets.retain(|subnet| has_source(subnet, PoolSource::Given));

    if settings.vni.is_some() && !is_local {
        removal::make_way(member, &daemon.slot, |network| Some(network.vni) == settings.vni).await;
    }

    let original = original_of(member, &settings).await;
    if let Some(original) = &original {
        // Refuse now, while Docker can still show the error as the result of the creation.
        let creation = Creation { request: &settings, labels: &Labels::new(), written: &EngineSpec::default() };
        creation.amend(&member.view(), original)?;

        // Only the chosen subnets need a placeholder. The original has everything else.
        wanted.subnets.retain(|subnet| has_source(subnet, PoolSource::Chosen));
        wanted.ipv6 = wanted.subnets.iter().any(|subnet| subnet.cidr.addr().is_ipv6());
        wanted.no_ipv4 = wanted.subnets.iter().all(|subnet| subnet.cidr.addr().is_ipv6());
        wanted.vni = None;
        wanted.reservations.clear();
    } else if is_local {
        check_local(member, &settings, &wanted)?;
    }

    // The engine gets a local pool only without a majority, so a write would fail.
    let new = NewNetwork::requested((&settings).into(), is_local).with_original(original.map(|found| found.id));
    if is_local || wanted.subnets.is_empty() {
        record_created(member, request, new.as_copy()).await;
        return Ok(());
    }

    record_created(member, request, new).await;
    let Err(error) = create_provisional(member, wanted).await else { return Ok(()) };

    let id = request.network_id.clone();
    if error.is_unwritten() && go_on_alone(daemon, member, &id).await {
        return Ok(());
    }
    member.table().record_network(NetworkEvent::Failed(id)).await;
    Err(error)
}

/// Refuses the settings that a draft could not have, while Docker can still show the error as the result of the creation.
fn check_local(member: &Member, settings: &CreateNetwork, wanted: &CreateNetwork) -> Result<(), DaemonError> {
    if !NetworkRequest::from(settings).is_automatic() {
        let message = "a new network needs a majority if it names its subnet or its VNI";
        return Err(DaemonError::new(
            ErrorKind::NoQuorum,
            message,
            "omit both, or wait until pontoon status shows a leader",
        ));
    }

    // A handle becomes no draft.
    if wanted.subnets.iter().any(|subnet| is_handle(subnet.cidr)) {
        return Ok(());
    }

    // The draft gets another subnet if the log has given its pool away.
    match member.view().check_draft(&DraftNetwork { request: wanted.clone(), written: EngineSpec::default() }) {
        Err(refusal) if refusal.reason != Reason::SubnetOverlap => Err(refusal.into()),
        _ => Ok(()),
    }
}

/// Lets the host finish a creation that has lost the majority. Returns false if the network needs the log.
pub(super) async fn go_on_alone(daemon: &Daemon, member: &Member, id: &str) -> bool {
    let table = member.table();
    let is_possible = table.exists() && table.networks(|rows, context| rows.may_become_draft(context, id));

    if is_possible {
        daemon.engine.quorum.mark_lost();
        table.record_network(NetworkEvent::Unanswered(id.to_owned())).await;
    }
    is_possible
}

/// Refuses a subnet that the engine keeps as the false pool of another network.
fn check_not_false(member: &Member, subnet: IpNet) -> Result<(), DaemonError> {
    let other = member.table().networks(|rows, context| Some(rows.with_false_pool(context, subnet)?.name.clone()));
    let Some(other) = other else { return Ok(()) };

    let message = format!("Docker on this host keeps the subnet {subnet} for network {other}");
    Err(DaemonError::new(Reason::SubnetOverlap, message, "use another subnet, or none to have one chosen"))
}

/// Creates the network of the log that waits for its name.
async fn create_provisional(member: &Member, wanted: CreateNetwork) -> Result<(), DaemonError> {
    // Docker shows no warning of a driver. The start of a container fails with the reason.
    if let Err(lack) = check_encryption(&member.view(), wanted.encrypted, "-o encrypted=false") {
        warn!("no node has WireGuard, so the new encrypted network refuses all containers; {}", lack.hint);
    }

    let made = member.propose(Command::CreateNetwork(wanted), None).await?;
    info!(network = ?made, "an engine has created a network");
    Ok(())
}

/// Returns the network that an engine has created with a requested subnet or the requested VNI, if this engine lacks
/// the network.
async fn original_of(member: &Member, wanted: &CreateNetwork) -> Option<Network> {
    let original = member.table().networks(|rows, context| {
        let state = context.view;
        let by_subnet = wanted.subnets.iter().find_map(|subnet| state.network_with_subnet(subnet.cidr));
        let original = by_subnet.or_else(|| state.networks.values().find(|network| Some(network.vni) == wanted.vni))?;

        let is_missing = !rows.has_copy(context, original.id);
        (is_missing && original.engine.is_some()).then_some(original.id)
    })?;

    // A provisional network can lose its name to another network, and is then no original.
    let may_get_name = || {
        let state = member.view();
        state.networks.get(&original).is_some_and(|found| found.provisional && !is_placeholder(&state, found))
    };
    let _ = timeout(NAME_TIMEOUT, member.changes().wait_for(|_| !may_get_name())).await;

    member.view().networks.get(&original).filter(|network| !network.provisional).cloned()
}

fn is_internal(request: &wire::CreateNetwork) -> bool {
    request.options.get(INTERNAL).and_then(Value::as_bool).unwrap_or(false)
}

/// Returns the network with an id of the engine. The engine may use a new network before the sync loop has reported the
/// id.
pub(super) async fn network_of_engine(member: &Member, id: &str) -> Option<Network> {
    let is_decided = || {
        member.table().networks(|rows, context| {
            context.view.network_of_engine(context.me, id).is_some() || !rows.awaits_report(context.view, id)
        })
    };
    let _ = timeout(CLUSTER_TIMEOUT, member.changes().wait_for(|_| is_decided())).await;

    member.view().network_of_engine(member.node(), id).cloned()
}

/// Reports to the cluster that the engine has a network of the cluster, with the engine's id.
pub(super) async fn report_made(member: &Member, network: &Network, id: String) -> Result<(), DaemonError> {
    // A report without an id would mean that the engine has lost the network.
    if id.is_empty() {
        let message = format!("an engine cannot create network {} with an empty id", network.name);
        return Err(DaemonError::new(Reason::InvalidName, message, "set NetworkID to the id of the network"));
    }

    let known = EngineNetwork { network: network.id, node: member.node(), id, containers: Vec::new() };
    member.table().record_copy(known).await
}

/// Returns an error unless the request uses Pontoon's IPAM driver. Another IPAM driver would assign addresses that the
/// cluster does not know.
fn check_ipam(request: &wire::CreateNetwork) -> Result<(), DaemonError> {
    if request.subnets().next().is_some() && request.subnets().all(|data| data.address_space == DRIVER) {
        return Ok(());
    }

    let families = match (request.ipv4_data.is_empty(), request.ipv6_data.is_empty()) {
        (_, true) => "",
        (false, false) => "--ipv6 ",
        (true, false) => "--ipv4=false --ipv6 ",
    };
    let message = format!("the network driver {DRIVER} needs the IPAM driver {DRIVER}");
    Err(DaemonError::new(Reason::InvalidSubnet, message, both_drivers(families)))
}

/// Returns an error unless the request has exactly the subnets of the network.
fn check_same(request: &wire::CreateNetwork, network: &Network) -> Result<(), DaemonError> {
    let requested = request.subnets().map(|data| parse_cidr(&data.pool)).collect::<Result<Vec<_>, _>>()?;
    let has: Vec<_> = network.subnets.iter().map(|subnet| subnet.cidr).collect();
    if requested == has {
        return Ok(());
    }

    let message = format!("network {} has the subnets {has:?}, not {requested:?}", network.name);
    Err(DaemonError::new(Reason::InvalidSubnet, message, "omit the option pontoon.network to create a new network"))
}

/// Converts a request into the command for a new network.
fn wanted_network(
    member: &Member,
    request: &wire::CreateNetwork,
    options: &Map<String, Value>,
) -> Result<CreateNetwork, DaemonError> {
    let settings = options::settings(options)?;
    let subnets = request.subnets().map(wanted_subnet).collect::<Result<_, _>>()?;
    let aux_addresses = request.subnets().flat_map(|data| &data.aux_addresses);
    let reservations = aux_addresses.map(|(name, address)| Ok((name.clone(), parse_address(&option_text(address))?)));

    Ok(CreateNetwork {
        // The engine tells the name only after the creation. Until then, the network is provisional.
        name: Endpoint::short_id(&request.network_id),
        subnets,
        internal: is_internal(request),
        ipv6: !request.ipv6_data.is_empty(),
        no_ipv4: request.ipv4_data.is_empty(),
        reservations: reservations.collect::<Result<_, DaemonError>>()?,
        engine: Some(EngineRef { node: member.node(), id: request.network_id.clone() }),
        ..settings
    })
}

fn wanted_subnet(data: &IpamData) -> Result<WantedSubnet, DaemonError> {
    let gateway = if data.gateway.is_empty() { None } else { Some(parse_address(&data.gateway)?) };
    Ok(WantedSubnet { cidr: parse_cidr(&data.pool)?, gateway, ip_range: None })
}

/// Handles the removal of a network from the engine. The driver cannot prevent the removal.
///
/// A network that an engine created is removed from the cluster too. If the network is in use, or was created by
/// `pontoon network create`, the network stays in the cluster, and the sync loop creates the network in the engine
/// again. The answer waits for that copy, so that the user's next command finds the network. A network of Compose
/// returns later if Compose may be about to create the network with other settings. The sync loop completes a removal
/// that only stopped containers, a late report or an outage prevent.
pub(super) async fn delete_network(
    daemon: &Daemon,
    request: wire::NetworkRef,
    caller: Option<i32>,
) -> Result<(), DaemonError> {
    let Some(member) = daemon.try_member() else { return Ok(()) };
    let id = request.network_id;

    member.table().record_network(NetworkEvent::Removing(id.clone())).await;
    let returning = remove_copy(daemon, &member, &id, caller).await;
    member.table().record_network(NetworkEvent::RemovalAnswered(id.clone())).await;
    remove_placeholder(daemon, &member, &id).await;

    // Without a connection to the engine, the sync loop cannot create the new copy.
    if let Some((network, removal)) = returning?
        && !daemon.engine.version().is_empty()
    {
        let is_settled = || {
            let state = member.view();
            let copy = state.engine_networks.get(&(network, member.node()));
            copy.is_some_and(|copy| copy.id != id) || !state.networks.contains_key(&network)
        };
        let is_late = timeout(RETURN_TIMEOUT, member.changes().wait_for(|_| is_settled())).await.is_err();

        // The user's next command may be an `up`, and the copy must not arrive during it.
        if is_late {
            member.table().record_network(NetworkEvent::Vacated(id, network, removal)).await;
        }
    }
    Ok(())
}

/// Frees the subnets with which the engine had created a removed copy. The next network would otherwise get other
/// subnets than it gets after its own `down` and `up`.
async fn remove_placeholder(daemon: &Daemon, member: &Member, copy: &str) {
    let Some(network) = placeholder_of(&member.view(), member.node(), copy).map(|network| network.id) else { return };

    // After a failure, the sync loop removes the placeholder as an orphan.
    let _ = daemon.engine.quorum.unless_lost(member.propose(Command::RemoveNetwork { network }, None)).await;
}

/// Reports the removal of the engine's network with this id. Returns the network and the cause, if the engine gets
/// the network back at once.
async fn remove_copy(
    daemon: &Daemon,
    member: &Member,
    id: &str,
    caller: Option<i32>,
) -> Result<Option<(NetworkId, Removal)>, DaemonError> {
    let Some(network) = network_of_engine(member, id).await else { return Ok(None) };

    // No other host has a draft, so it ends with its copy.
    if network.draft {
        return member.table().forget_copy(network.id).await.map(|()| None);
    }

    let removal = cause_of_removal(daemon).await;
    let vacated = NetworkEvent::Vacated(id.to_owned(), network.id, removal);
    if !network.provisional {
        member.table().record_network(vacated.clone()).await;
    }

    if network.engine.is_some() {
        // The wish comes first, because this call can run out of time. A prune respects stopped containers.
        set_wish(member, &network, removal == Removal::Named).await;

        match daemon.engine.quorum.unless_lost(remove_from_cluster(daemon, member, &network, removal)).await {
            Ok(true) => return Ok(None),
            Ok(false) => {}
            Err(error) if error.is_unwritten() && member.table().exists() => {
                keep_in_outage(member, &network, removal).await;
            }
            Err(error) => return Err(error),
        }
    } else {
        info!(
            network = network.name,
            "the engine has removed a network of pontoon network create; pontoond creates the network there again; \
             pontoon network rm removes the network everywhere"
        );
    }

    member.table().forget_copy(network.id).await?;
    let stays_away = removal::is_unwanted(member, network.id)
        && member.table().networks(|rows, context| rows.stays_away(context, &network));

    if stays_away || is_of_compose(&network) {
        let may_return = !stays_away && may_return_at_once(daemon, member, &network, removal);
        if may_return && is_removal_final(caller, &network, id, removal).await {
            member.table().change_networks(|rows, _| rows.end_absence(id)).await;
            return Ok(Some((network.id, removal)));
        }

        // The client has waited for this answer, so its time for a creation begins now.
        member.table().record_network(vacated).await;
        return Ok(None);
    }

    Ok(Some((network.id, removal)))
}

/// Returns whether the next `up` can still change a network of Compose if the engine gets it back now.
fn may_return_at_once(daemon: &Daemon, member: &Member, network: &Network, removal: Removal) -> bool {
    let observed = daemon.engine.observed.borrow().clone().unwrap_or_default();
    let is_left = member.table().networks(|rows, context| rows.is_left_to_compose(context, network, &observed.seen));

    // After a `down`, the latest scan can still have the removed containers.
    let is_needed = removal == Removal::Pruned && is_named_by_container(network, &observed.seen);

    // Without a majority, the log cannot learn the new copy, so the driver would not know its next removal.
    (!is_left || is_needed) && !daemon.engine.quorum.is_lost()
}

/// Returns the cause of the current removal. Without an answer of the engine, the cause is no prune.
async fn cause_of_removal(daemon: &Daemon) -> Removal {
    let Some(socket) = connected_socket(daemon) else { return Removal::Named };

    let test = async {
        let _alone = daemon.engine.prune_test.lock().await;
        is_pruning(socket).await
    };
    if timeout(PRUNE_TIMEOUT, test).await == Ok(true) { Removal::Pruned } else { Removal::Named }
}

/// Removes a network of an engine from the cluster, unless the network is needed. Returns whether the network is gone.
async fn remove_from_cluster(
    daemon: &Daemon,
    member: &Member,
    network: &Network,
    removal: Removal,
) -> Result<bool, DaemonError> {
    // A removal without an answer could take effect much later, under the containers of the next deployment.
    member.refresh().await?;

    // A silent host may have taken the project over, and both hosts must then share the network.
    let is_routine = is_of_compose(network) || removal == Removal::Pruned;
    let silent = silent_holders(member, &daemon.slot, network.id).await;
    if !silent.is_empty() && is_routine {
        info!(network = network.name, "a removed network stays, because a host that may use it does not answer");
        if removal == Removal::Named {
            end_wish_if_used(daemon, member, network, &silent).await;
        }
        return Ok(false);
    }

    if removal == Removal::Pruned {
        // An observer lacks the leases of a network without its own containers.
        let basis = member.read(None, ReadExtent::Network(&network.name)).await;
        if survives_prune(&basis.state(member), member.node(), network, wall_clock()) {
            info!(network = network.name, "a pruned network stays, because another host has used it recently");
            return Ok(false);
        }
    }

    // If all hosts run `down` at once, the host with the last report removes the network.
    if is_of_compose(network) && removal == Removal::Named {
        // Compose may have disconnected stopped containers, and the engine sends no event for that.
        daemon.engine.unannounced.notify_one();

        let is_reported = || !has_containers_of(&member.replica(), member.node(), network.id);
        let _ = timeout(REPORT_TIMEOUT, member.changes().wait_for(|_| is_reported())).await;
    }

    match remove_network(member, network.id, &silent).await? {
        None => return Ok(true),
        Some(Obstacle::Containers(message)) => {
            keep_for_containers(member, network, removal, &message);
            end_wish_if_used(daemon, member, network, &silent).await;
        }
        Some(Obstacle::Other(error)) => {
            keep(member, network, removal, Cause::Network(network.id), &error.message, &error.hint);
            set_wish(member, network, false).await;
        }
    }
    Ok(false)
}

/// Records whether the sync loop is to complete the removal of a network. A full disk must not prevent the removal.
async fn set_wish(member: &Member, network: &Network, is_unwanted: bool) {
    if !network.provisional
        && let Err(error) = removal::set_unwanted(member, network.id, is_unwanted).await
    {
        warn!(network = network.name, %error, "cannot record the state of a removal");
    }
}

/// Gives a removal up for a running container, as Docker does for a bridge.
async fn end_wish_if_used(daemon: &Daemon, member: &Member, network: &Network, silent: &BTreeSet<NodeId>) {
    if removal::is_unwanted(member, network.id) && removal::is_in_use(member, &daemon.slot, network.id, silent).await {
        set_wish(member, network, false).await;
    }
}

/// Handles a removal without a majority. The sync loop repeats the prune of an unused network afterwards.
async fn keep_in_outage(member: &Member, network: &Network, removal: Removal) {
    let is_unused = is_unused(&member.view(), network.id);
    if !is_unused {
        keep_for_containers(member, network, removal, "containers are on it");
    } else if removal == Removal::Pruned {
        let survives = survives_prune(&member.view(), member.node(), network, wall_clock());
        set_wish(member, network, !survives).await;
    }
}

fn keep_for_containers(member: &Member, network: &Network, removal: Removal, why: &str) {
    let cause = Cause::containers_on(&member.view(), network.id);
    let cure = "remove these containers, and then the network if it is still there";
    keep(member, network, removal, cause, why, cure);
}

/// Tells why the cluster keeps a network that the engine has removed.
fn keep(member: &Member, network: &Network, removal: Removal, cause: Cause, why: &str, cure: &str) {
    info!(network = network.name, reason = why, "a network that the engine has removed stays");

    // Docker answers the next creation with "already exists", and never asks the driver.
    if removal == Removal::Named && !is_of_compose(network) {
        let evidence = format!("Docker gets the removed network {} back, with its old settings: {why}", network.name);
        member.warnings.add_while(cause, Code::ChangeUndone.with(evidence, cure));
    }
}

/// The reason why the log keeps a network.
enum Obstacle {
    /// Running or stopped containers. The text names them.
    Containers(String),
    /// The result of a user's command, such as a rule.
    Other(DaemonError),
}

/// Removes a network from the cluster. If only stopped containers use the network, waits a moment: the sync loops may
/// still have to report their removal.
async fn remove_network(
    member: &Member,
    network: NetworkId,
    silent: &BTreeSet<NodeId>,
) -> Result<Option<Obstacle>, DaemonError> {
    let refusal = async || match removal::remove_for_engine(member, network, silent).await {
        Err(error) if error.is(Reason::NetworkInUse) => Ok(Some(error)),
        Err(error) if !error.is(Reason::NetworkNotFound) => Err(error),
        _ => Ok(None),
    };
    let Some(in_use) = refusal().await? else { return Ok(None) };

    let mut applied = member.changes();
    let is_idle = is_idle(&member.view(), network);
    let unused = applied.wait_for(|_| is_unused(&member.replica(), network));
    let has_become_unused = is_idle && matches!(timeout(REMOVAL_TIMEOUT, unused).await, Ok(Ok(_)));

    if !has_become_unused {
        return Ok(Some(Obstacle::Containers(in_use.message)));
    }
    Ok(refusal().await?.map(Obstacle::Other))
}

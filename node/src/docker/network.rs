//! Network half of the driver: networks and endpoints.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use pontoon_proto::ShellCommand;
use pontoon_proto::value::{keyword, switch, trimmed};
use pontoon_rules::engine::{
    Chosen, Creation, Removal, chosen, gone, is_idle, is_of_compose, is_unused, survives_prune,
};
use pontoon_rules::multicast;
use pontoon_rules::refusals::{check_encryption, check_port};
use pontoon_rules::scope::Mark;
use pontoon_store::model::admin::Origin;
use pontoon_store::model::command::{Command, CreateEndpoint, CreateNetwork, EngineRef, Outcome, WantedSubnet};
use pontoon_store::model::id::{Mac, NetworkId, Vni};
use pontoon_store::model::object::{Endpoint, EngineNetwork, EngineSpec, Labels, Network};
use pontoon_store::model::rejection::Reason;
use pontoon_store::rt::wall_clock;
use serde_json::{Map, Value, json};
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

use super::driver::{check_cluster, parse_address, parse_cidr};
use super::engine::is_pruning;
use super::ipam::{both_drivers, hold_reserved, network_of_option, wait_named};
use super::rebind::{rebind, waiting};
use super::wire::{self, Interface, InterfaceName, IpamData};
use super::{CLUSTER_OPTION, DRIVER, DRIVER_MTU, NETWORK_OPTION};
use crate::daemon::Daemon;
use crate::engine::{CLUSTER_TIMEOUT, NetworkRequest};
use crate::error::DaemonError;
use crate::member::endpoints::attach;
use crate::member::read::ReadExtent;
use crate::member::{Member, WRITE_DEADLINE};
use crate::reconcile::PassReport;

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
/// Option with the name of an interface. A plugin cannot set the name (moby: daemon/libnetwork/drivers/remote).
const IFNAME: &str = "com.docker.network.endpoint.ifname";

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
        if switch_of(options, "encrypted")? == Some(true) && !network.encrypted {
            let encrypt = ShellCommand::new("pontoon network set").arg(&network.name).option("--encrypted", "on");
            let hint = format!("run {encrypt}");
            return Err(DaemonError::new(
                Reason::EncryptionRequired,
                format!("network {} is plain", network.name),
                hint,
            ));
        }
        if switch_of(options, "multicast")? == Some(true) {
            network.check_multicast()?;
        }
        return report_made(&member, &network, request.network_id).await;
    }

    let wanted = wanted_network(&member, &request, options);
    let created = match copy_in_progress(daemon, &request) {
        Some(network) => accept_copy(daemon, &member, &request.network_id, &network, wanted.ok()),
        None => create_for_user(daemon, &member, &request.network_id, wanted?).await,
    };
    created.inspect_err(|_| daemon.engine.networks.end_adoption(&request.network_id))?;

    for subnet in request.subnets().flat_map(|data| parse_cidr(&data.pool)) {
        daemon.engine.networks.begin_use(subnet);
    }
    Ok(())
}

/// Returns the network that this daemon is creating in the engine, if the request fits that network.
fn copy_in_progress(daemon: &Daemon, request: &wire::CreateNetwork) -> Option<Network> {
    let first = parse_cidr(&request.subnets().next()?.pool).ok()?;
    let network = daemon.engine.networks.creating(first)?;

    (check_same(request, &network).is_ok() && is_internal(request) == network.internal).then_some(network)
}

/// Answers the request that this daemon's own copy causes. The sync loop reports the engine's id afterwards.
fn accept_copy(
    daemon: &Daemon,
    member: &Member,
    id: &str,
    network: &Network,
    wanted: Option<CreateNetwork>,
) -> Result<(), DaemonError> {
    if !member.store().state().networks.contains_key(&network.id) {
        let message = format!("network {} with this subnet was removed a moment ago", network.name);
        return Err(DaemonError::new(Reason::NetworkNotFound, message, "try again"));
    }

    // A user's request at the same moment looks alike. The sync loop learns the id of its own copy, and compares the
    // settings of any other network.
    if let Some(settings) = wanted {
        let networks = &daemon.engine.networks;
        networks.requests.lock().insert(id.to_owned(), NetworkRequest { settings, original: Some(network.id) });
        networks.adopt(id, network.id);
    }
    Ok(())
}

/// Begins a user's network. The sync loop completes the creation, when the engine tells the name and the labels.
async fn create_for_user(
    daemon: &Daemon,
    member: &Member,
    id: &str,
    mut wanted: CreateNetwork,
) -> Result<(), DaemonError> {
    let networks = &daemon.engine.networks;
    let mut settings = wanted.clone();
    settings.subnets.retain(|subnet| !networks.is_chosen(subnet.cidr));

    let original = original_of(daemon, member, &settings).await;
    if let Some(original) = &original {
        // Refuse now, while Docker can still show the error as the result of the creation.
        let creation = Creation { request: &settings, labels: &Labels::new(), written: &EngineSpec::default() };
        creation.amend(&member.store().state(), original)?;
    }
    let original = original.map(|original| original.id);
    networks.requests.lock().insert(id.to_owned(), NetworkRequest { settings, original });

    if let Some(original) = original {
        // Only the chosen subnets need a placeholder. The original has everything else.
        wanted.subnets.retain(|subnet| networks.is_chosen(subnet.cidr));
        if wanted.subnets.is_empty() {
            networks.adopt(id, original);
            return Ok(());
        }
        wanted.ipv6 = wanted.subnets.iter().any(|subnet| subnet.cidr.addr().is_ipv6());
        wanted.no_ipv4 = wanted.subnets.iter().all(|subnet| subnet.cidr.addr().is_ipv6());
        wanted.vni = None;
        wanted.reservations.clear();
    }

    // Docker shows no warning of a driver. The start of a container fails with the reason.
    if let Err(lack) = check_encryption(&member.store().state(), wanted.encrypted, "-o encrypted=false") {
        warn!("no node has WireGuard, so the new encrypted network refuses all containers; {}", lack.hint);
    }

    let made = member.propose(Command::CreateNetwork(wanted), None).await?;
    info!(network = ?made, "an engine has created a network");
    Ok(())
}

/// Returns the network that an engine has created with a requested subnet or the requested VNI, if this engine lacks it.
async fn original_of(daemon: &Daemon, member: &Member, wanted: &CreateNetwork) -> Option<Network> {
    let original = {
        let state = member.store().state();
        let by_subnet = wanted.subnets.iter().find_map(|subnet| state.network_with_subnet(subnet.cidr));
        let original = by_subnet.or_else(|| state.networks.values().find(|network| Some(network.vni) == wanted.vni))?;

        // A late report of the containers can bring a removed copy back into the state.
        let copy = state.engine_networks.get(&(original.id, member.node()));
        let is_missing = copy.is_none_or(|copy| daemon.engine.networks.is_removed(&copy.id));
        (is_missing && original.engine.is_some()).then_some(original.id)?
    };

    wait_named(member, original).await.ok().filter(|named| *named == original)?;
    member.store().state().networks.get(&original).cloned()
}

fn is_internal(request: &wire::CreateNetwork) -> bool {
    request.options.get(INTERNAL).and_then(Value::as_bool).unwrap_or(false)
}

/// Returns the network with an id of the engine. The engine may use a new network before the sync loop has reported the id.
async fn network_of_engine(daemon: &Daemon, member: &Member, id: &str) -> Option<Network> {
    let known = || member.store().state().network_of_engine(member.node(), id).cloned();
    if daemon.engine.networks.adopted(id).is_some() {
        let _ = timeout(CLUSTER_TIMEOUT, member.store().applied().wait_for(|_| known().is_some())).await;
    } else if known().is_none() {
        let _ = timeout(CLUSTER_TIMEOUT, daemon.engine.networks.wait_created()).await;
    }
    known()
}

/// Reports to the cluster that the engine has a network of the cluster, with the engine's id.
pub(super) async fn report_made(member: &Member, network: &Network, id: String) -> Result<(), DaemonError> {
    // A report without an id would mean that the engine has lost the network.
    if id.is_empty() {
        let message = format!("an engine cannot create network {} with an empty id", network.name);
        return Err(DaemonError::new(Reason::InvalidName, message, "set NetworkID to the id of the network"));
    }
    let known = EngineNetwork { network: network.id, node: member.node(), id, containers: Vec::new() };
    member.propose(Command::ReportEngineNetwork(known), None).await.map(drop)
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

fn check_same(request: &wire::CreateNetwork, network: &Network) -> Result<(), DaemonError> {
    let requested = request.subnets().map(|data| parse_cidr(&data.pool)).collect::<Result<Vec<_>, _>>()?;
    let has: Vec<_> = network.subnets.iter().map(|subnet| subnet.cidr).collect();
    if requested == has {
        return Ok(());
    }
    let message = format!("network {} has the subnets {has:?}, not {requested:?}", network.name);
    Err(DaemonError::new(Reason::InvalidSubnet, message, "omit the option pontoon.network to create a new network"))
}

fn wanted_network(
    member: &Member,
    request: &wire::CreateNetwork,
    options: &Map<String, Value>,
) -> Result<CreateNetwork, DaemonError> {
    let known = [DRIVER_MTU, "mtu", "vni", "encrypted", "multicast"];
    if let Some((unknown, _)) = options.iter().find(|(name, _)| !known.contains(&name.as_str())) {
        let message = format!("the network driver {DRIVER} has no option {unknown:?}");
        return Err(DaemonError::new(
            Reason::InvalidName,
            message,
            "use -o mtu=N, -o vni=N, -o encrypted, -o multicast, or these keys in driver_opts",
        ));
    }
    let is_given = |value: &&Value| keyword(&option_text(value)) != "auto";
    let number = |name: &str| options.get(name).filter(is_given).map(|value| number_of(name, value)).transpose();
    let vni = number("vni")?.map(|vni| {
        let message = format!("{vni} is not a valid VNI");
        Vni::new(vni).ok_or_else(|| DaemonError::new(Reason::InvalidName, message, "use a number from 1 to 16777215"))
    });
    let reservations = request.subnets().flat_map(|data| &data.aux_addresses);
    let reservations = reservations.map(|(name, at)| Ok((name.clone(), parse_address(&option_text(at))?)));
    Ok(CreateNetwork {
        name: Endpoint::short_id(&request.network_id),
        subnets: request.subnets().map(wanted_subnet).collect::<Result<_, _>>()?,
        mtu: number("mtu")?.map_or_else(|| number(DRIVER_MTU), |mtu| Ok(Some(mtu)))?,
        vni: vni.transpose()?,
        internal: is_internal(request),
        encrypted: switch_of(options, "encrypted")?,
        multicast: switch_of(options, "multicast")?.unwrap_or(false),
        ipv6: !request.ipv6_data.is_empty(),
        no_ipv4: request.ipv4_data.is_empty(),
        reservations: reservations.collect::<Result<_, DaemonError>>()?,
        engine: Some(EngineRef { node: member.node(), id: request.network_id.clone() }),
        ..CreateNetwork::default()
    })
}

fn wanted_subnet(data: &IpamData) -> Result<WantedSubnet, DaemonError> {
    let gateway = (!data.gateway.is_empty()).then(|| parse_address(&data.gateway)).transpose()?;
    Ok(WantedSubnet { cidr: parse_cidr(&data.pool)?, gateway, ip_range: None })
}

/// Returns an option as text. An engine can send the value as a JSON number.
fn option_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Parses an option that is on or off. The option needs no value, as `encrypted` with Swarm.
fn switch_of(options: &Map<String, Value>, name: &str) -> Result<Option<bool>, DaemonError> {
    let Some(text) = options.get(name).map(option_text) else { return Ok(None) };
    switch(if trimmed(&text).is_empty() { "on" } else { &text }).map(Some).map_err(|_| {
        let message = format!("the value {text:?} of the option {name} is neither true nor false");
        DaemonError::new(Reason::InvalidName, message, format!("use true or false, as in -o {name}=false"))
    })
}

fn number_of(name: &str, value: &Value) -> Result<u32, DaemonError> {
    let text = option_text(value);
    let wrong = || {
        DaemonError::new(
            Reason::InvalidName,
            format!("the value {text:?} of the option {name} is not a number"),
            "use a number",
        )
    };
    trimmed(&text).parse().map_err(|_| wrong())
}

/// Handles the removal of a network from the engine. The driver cannot prevent the removal.
///
/// A network that an engine created is removed from the cluster too. If the network is in use, or was created by
/// `pontoon network create`, the network stays in the cluster, and the sync loop creates the network in the engine
/// again. The answer waits for that copy, so that the user's next command finds the network. A network of Compose
/// returns later, because Compose may be about to create the network with other settings.
pub(super) async fn delete_network(daemon: &Daemon, request: wire::NetworkRef) -> Result<(), DaemonError> {
    let Some(member) = daemon.try_member() else { return Ok(()) };
    let id = request.network_id;
    daemon.engine.networks.removes(&id);
    let stays = remove_copy(daemon, &member, &id).await;
    daemon.engine.networks.end_removal(&id);
    if let Some(network) = stays?.filter(|_| !daemon.engine.version().is_empty()) {
        let is_settled = || {
            let state = member.store().state();
            let copy = state.engine_networks.get(&(network, member.node()));
            copy.is_some_and(|copy| copy.id != id) || !state.networks.contains_key(&network)
        };
        let _ = timeout(RETURN_TIMEOUT, member.store().applied().wait_for(|_| is_settled())).await;
    }
    Ok(())
}

/// Reports the removal of the engine's network with this id. Returns the network if the engine gets it back at once.
async fn remove_copy(daemon: &Daemon, member: &Member, id: &str) -> Result<Option<NetworkId>, DaemonError> {
    let Some(network) = network_of_engine(daemon, member, id).await else { return Ok(None) };
    let removal = cause_of_removal(daemon).await;
    daemon.engine.networks.vacate(network.id, removal);

    if network.engine.is_some() {
        if remove_from_cluster(member, &network, removal).await? {
            return Ok(None);
        }
    } else {
        info!(
            network = network.name,
            "the engine has removed a network of pontoon network create; pontoond creates the network there again; \
             pontoon network rm removes the network everywhere"
        );
    }
    member.propose(gone(network.id, member.node()), None).await?;
    if is_of_compose(&network) {
        // Compose has waited for this answer, so its time for the creation begins now.
        daemon.engine.networks.vacate(network.id, removal);
        return Ok(None);
    }

    let latest = format!("network {} was removed from Docker, and created there again", network.name);
    member.count_repair("docker-network", latest);
    Ok(Some(network.id))
}

async fn cause_of_removal(daemon: &Daemon) -> Removal {
    // An engine that is still starting answers no request.
    let Some(docker) = daemon.config.docker.as_ref().filter(|_| !daemon.engine.version().is_empty()) else {
        return Removal::Named;
    };

    let test = async {
        let _alone = daemon.engine.networks.prune_test.lock().await;
        is_pruning(&docker.socket).await
    };
    if timeout(PRUNE_TIMEOUT, test).await == Ok(true) { Removal::Pruned } else { Removal::Named }
}

/// Removes a network of an engine from the cluster, unless the network is needed. Returns whether the network is gone.
async fn remove_from_cluster(member: &Member, network: &Network, removal: Removal) -> Result<bool, DaemonError> {
    if removal == Removal::Pruned {
        // An observer lacks the leases of a network without its own containers.
        let basis = member.read(None, ReadExtent::Network(&network.name)).await;
        if survives_prune(&basis.look(member), member.node(), network, wall_clock()) {
            info!(network = network.name, "a pruned network stays, because another host has used it recently");
            return Ok(false);
        }
    }

    match remove_network(member, network.id).await {
        Err(error) if error.is(Reason::NetworkInUse) => {
            info!(network = network.name, reason = %error.message, "a network that the engine has removed stays");
            // Docker answers the next creation with "already exists", and never asks the driver.
            if removal == Removal::Named && !is_of_compose(network) {
                let DaemonError { message, hint, .. } = error;
                member
                    .undone
                    .add(format!("Docker got a removed network back, with its old settings: {message}; {hint}"));
            }
            Ok(false)
        }
        Err(error) if !error.is(Reason::NetworkNotFound) => Err(error),
        _ => Ok(true),
    }
}

/// Removes a network from the cluster. If only stopped containers use the network, waits a moment: the sync loops may
/// still have to report their removal.
async fn remove_network(member: &Member, network: NetworkId) -> Result<(), DaemonError> {
    let command = Command::RemoveNetwork { network };
    let remove = async || member.propose(command.clone(), Some(&by_engine())).await.map(drop);
    match remove().await {
        Err(error) if error.is(Reason::NetworkInUse) => {
            let mut applied = member.store().applied();
            let unused = applied.wait_for(|_| is_unused(&member.store().state(), network));
            let is_idle = is_idle(&member.store().state(), network);
            let is_unused = is_idle && matches!(timeout(REMOVAL_TIMEOUT, unused).await, Ok(Ok(_)));
            if is_unused { remove().await } else { Err(error) }
        }
        result => result,
    }
}

/// Returns the origin of commands that a user of the engine has caused.
pub(super) fn by_engine() -> Origin {
    Origin { who: "docker".to_owned(), from: "this host's engine".to_owned() }
}

/// Creates an endpoint with the addresses that the engine requested before. After an error, the engine forgets the
/// endpoint. If the cluster still creates the endpoint later, pontoond removes the endpoint.
pub(super) async fn create_endpoint(daemon: &Daemon, request: wire::CreateEndpoint) -> Result<Value, DaemonError> {
    let member = daemon.member()?;
    if let Some(name) = request.options.get(IFNAME) {
        let warning = format!(
            "a container asks for the interface name {name}, but gets a name such as eth0: Docker lets no plugin name an \
             interface; omit the option {IFNAME}, or interface_name in a compose file"
        );
        warn!("{warning}");
        member.undone.add(warning);
    }
    let creating = member.own.begin_creating(&request.endpoint_id);
    let interface = make_endpoint(daemon, &member, request).await?;
    creating.created();
    Ok(interface)
}

async fn make_endpoint(daemon: &Daemon, member: &Member, request: wire::CreateEndpoint) -> Result<Value, DaemonError> {
    let wire::CreateEndpoint { network_id, endpoint_id, interface, .. } = request;
    let network =
        network_of_engine(daemon, member, &network_id).await.ok_or_else(|| unknown_network(member, &network_id))?.id;
    let addresses = [&interface.address, &interface.address_ipv6].into_iter().filter(|address| !address.is_empty());
    let requested = addresses.map(|address| parse_address(address)).collect::<Result<Vec<IpAddr>, _>>()?;
    let mac = (!interface.mac_address.is_empty()).then(|| parse_mac(&interface.mac_address)).transpose()?;
    let has_addresses =
        |e: &Endpoint| e.network == network && requested.iter().all(|address| e.addresses.contains(address));
    let known = member.view().endpoint_of_engine(member.node(), &endpoint_id).cloned();
    let known = known.filter(|known| known.is_up() && has_addresses(known));
    if known.is_none() {
        check_port(&member.view(), network, member.node())?;
    }
    // A spare or a stopped container of this node may have these addresses.
    let find =
        || waiting(member, &daemon.engine.starts, |waiting| waiting.with_addresses(network, &requested).cloned());
    let had = if known.is_none() { find() } else { None };
    let found_spare = had.as_ref().is_some_and(Endpoint::is_spare);
    let had = match had {
        Some(had) => match rebind((member, &daemon.engine.silence), &had, &endpoint_id, mac).await {
            // The endpoint has ended. A new endpoint on this node may use the cooling addresses at once.
            Err(error) if error.is(Reason::EndpointNotFound) => None,
            rebound => Some(rebound?),
        },
        None => None,
    };
    let endpoint = match known.or(had) {
        Some(known) => known,
        None => {
            hold_reserved(daemon, member, network, &requested).await?;
            let wanted = CreateEndpoint {
                network,
                node: member.node(),
                name: Endpoint::short_id(&endpoint_id),
                container_id: None,
                aliases: Vec::new(),
                mac,
                addresses: requested.clone(),
                sandbox: None,
                ifname: None,
                engine_id: Some(endpoint_id),
            };
            let (end, command) = (Instant::now() + WRITE_DEADLINE, Command::CreateEndpoint(wanted));
            match member.propose_with_addresses(end, (network, &requested), command, None).await? {
                Outcome::Endpoint(endpoint) => endpoint,
                other => return Err(DaemonError::unexpected(&other)),
            }
        }
    };
    requested.iter().for_each(|address| daemon.engine.starts.take_back(network, *address));
    // Create the interface while the engine stores the endpoint.
    let reconciler = &member.reconciler;
    let pass = match found_spare {
        true => reconciler.begin_pass_after_spare(&endpoint).await,
        false => reconciler.begin_pass_over(vec![Mark::Endpoint(endpoint.id)]).await,
    };
    if let Ok(pass) = pass {
        member.own.makes_interface(endpoint.id, pass);
    }
    let Chosen { address, address_ipv6, mac: mac_address } =
        chosen(&member.store().state(), &endpoint, &requested, mac);
    Ok(json!({ "Interface": Interface { address, address_ipv6, mac_address } }))
}

fn unknown_network(member: &Member, id: &str) -> DaemonError {
    if let Some(refused) = member.undone.refused.lock().get(id) {
        return refused.error.clone();
    }

    let message = format!("this cluster has no network with the engine's id {}", Endpoint::short_id(id));
    let hint = "see pontoon network ls; if the engine still lists the network, remove the network from the engine and \
                create it again";
    DaemonError::new(Reason::NetworkNotFound, message, hint)
}

fn parse_mac(text: &str) -> Result<Mac, DaemonError> {
    let wrong = |_| {
        DaemonError::new(
            Reason::InvalidAddress,
            format!("{text:?} is not a MAC address"),
            "use a MAC address such as 02:42:0a:00:00:02",
        )
    };
    text.parse().map_err(wrong)
}

/// Returns the name of the interface that the engine moves into the container. Waits until the interface exists.
pub(super) async fn join(daemon: &Daemon, request: wire::EndpointRef) -> Result<Value, DaemonError> {
    let member = daemon.member()?;
    let endpoint = known_endpoint(&member, &request)?.filter(Endpoint::is_up).ok_or_else(|| {
        let message = format!("there is no endpoint {:?}", Endpoint::short_id(&request.endpoint_id));
        DaemonError::new(Reason::EndpointNotFound, message, "create the endpoint first")
    })?;
    let begun = match member.own.take_pass(endpoint.id) {
        Some(pass) => pass.report().await.ok(),
        None => None,
    };
    // The pass may have begun before the local state contained the endpoint.
    let is_made = |report: &Arc<PassReport>| {
        report.index >= endpoint.epoch.index() && attach::made(&member, &endpoint, report).is_ok()
    };
    if !begun.as_ref().is_some_and(is_made) {
        attach::made(&member, &endpoint, &*member.reconciler.pass_for([endpoint.id]).await?)?;
    }
    let routes = multicast_routes(&member, &endpoint, &request.sandbox_key);
    // Register the container's network namespace now: the container may send DNS queries before the cluster knows the
    // namespace.
    member.own.joins(endpoint.id, &request.endpoint_id, request.sandbox_key);
    let internal = member.store().state().networks.get(&endpoint.network).is_some_and(|network| network.internal);
    let name = InterfaceName { src_name: daemon.config.names().offer(endpoint.id), dst_prefix: "eth" };
    Ok(json!({ "InterfaceName": name, "Gateway": "", "StaticRoutes": routes, "DisableGatewayService": internal }))
}

/// Returns the routes that a program needs if it joins a group as its first act. The engine fails on a route that exists,
/// so the reconcile loop adds the routes of further networks.
fn multicast_routes(member: &Member, endpoint: &Endpoint, netns: &str) -> Vec<Value> {
    let view = member.view();
    let has_routes = |of: &Endpoint| view.networks.get(&of.network).is_some_and(|on| multicast::has_routes(on, of));
    if !has_routes(endpoint) {
        return Vec::new();
    }
    let joined = member.own.joined(&view);
    let is_inside =
        |of: &Endpoint| joined.get(&of.id).or(of.sandbox().map(|at| &at.netns)).is_some_and(|at| at == netns);
    let is_first =
        !view.endpoints_of_node(member.node()).any(|of| of.id != endpoint.id && has_routes(of) && is_inside(of));
    // The type 1 is a route without a next hop.
    multicast::ROUTES.iter().filter(|_| is_first).map(|route| json!({ "Destination": route, "RouteType": 1 })).collect()
}

/// Removes the interface of an endpoint and ends the leases. The engine makes this call twice: when the container
/// leaves, and when the endpoint is deleted. Between the calls, the interface must not be created again.
pub(super) async fn end_endpoint(daemon: &Daemon, request: wire::EndpointRef) -> Result<(), DaemonError> {
    let Some(member) = daemon.try_member() else { return Ok(()) };
    member.own.ended_in_engine(&request.endpoint_id);
    let Some(endpoint) = known_endpoint(&member, &request)?.filter(Endpoint::is_up) else { return Ok(()) };
    member.own.leaves(endpoint.id);
    // If the endpoint was reused without a majority, only the journal has the reuse. Remove the journal entry, so that
    // the endpoint is stopped again.
    member.own.journal.settle(endpoint.id, &request.endpoint_id).await?;
    let endpoints = [(endpoint.id, endpoint.epoch)];
    if member.own.is_left(endpoint.id, endpoint.epoch) {
        return Ok(member.reconciler.pass_for([endpoint.id]).await.map(drop)?);
    }
    let (by, origin) = (Instant::now() + CLUSTER_TIMEOUT, by_engine());
    match daemon.engine.silence.unless(attach::end_until(by, &member, &endpoints, Some(&origin))).await {
        // A container must be able to stop without a majority.
        Err(error) if error.is_unanswered() => attach::end_later(&member, &endpoints).await,
        result => result,
    }
}

/// Returns the endpoint of a request; `None` if the endpoint does not exist.
fn known_endpoint(member: &Member, request: &wire::EndpointRef) -> Result<Option<Endpoint>, DaemonError> {
    let state = member.view();
    let endpoint = state.endpoint_of_engine(member.node(), &request.endpoint_id).cloned();
    let network = state.network_of_engine(member.node(), &request.network_id);
    match (&endpoint, network) {
        (Some(endpoint), Some(network)) if endpoint.network != network.id => {
            let message = format!("endpoint {} is not on network {}", endpoint.name, network.name);
            Err(DaemonError::new(Reason::EndpointNotFound, message, "use the network of the endpoint"))
        }
        _ => Ok(endpoint),
    }
}

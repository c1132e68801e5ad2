//! The driver's calls for endpoints.

use std::net::IpAddr;

use pontoon_rules::containers::table::{Event, Start};
use pontoon_rules::diagnosis::warnings::Code;
use pontoon_rules::engine::{Chosen, chosen};
use pontoon_rules::features::multicast;
use pontoon_store::model::command::PlaceEndpoint;
use pontoon_store::model::id::Mac;
use pontoon_store::model::object::Endpoint;
use pontoon_store::model::rejection::{Reason, Rejection};
use pontoon_store::rt::spawn_blocking;
use serde_json::{Value, json};
use tracing::warn;

use super::driver::parse_address;
use super::identity::Joining;
use super::network::network_of_engine;
use super::wire::{self, Interface, InterfaceName};
use crate::daemon::Daemon;
use crate::error::DaemonError;
use crate::member::endpoints::local::Turn;
use crate::member::{Member, feature, life_cycle};
use crate::start::Starting;

/// Option with the name of an interface. A plugin cannot set the name (moby: daemon/libnetwork/drivers/remote).
const IFNAME: &str = "com.docker.network.endpoint.ifname";
/// Option with the sysctls of an interface, since engine version 27.
const SYSCTLS: &str = "com.docker.network.endpoint.sysctls";
/// Type of a route without a next hop, in the answer to `Join`.
const ROUTE_WITHOUT_NEXT_HOP: u8 = 1;

/// Creates an endpoint with the addresses that the engine requested before. After an error, the engine forgets the
/// endpoint. If the cluster still creates the endpoint later, pontoond removes the endpoint.
pub(super) async fn create_endpoint(daemon: &Daemon, request: wire::CreateEndpoint) -> Result<Value, DaemonError> {
    let member = daemon.member()?;
    if let Some(name) = request.options.get(IFNAME) {
        let warning = Code::ChangeUndone.with(
            format!(
                "a container asks for the interface name {name}, but gets a name such as eth0: Docker lets no \
                 plugin name an interface"
            ),
            format!("omit the option {IFNAME}, or interface_name in a compose file"),
        );
        warn!("{}", warning.text());
        member.warnings.add_for_an_hour(warning);
    }

    let creating = member.local_endpoints.begin_creating(&request.endpoint_id);
    let interface = make_endpoint(daemon, &member, request).await?;
    creating.created();
    Ok(interface)
}

/// Starts the endpoint and its interface. Returns the answer with the settings that the driver has chosen.
async fn make_endpoint(daemon: &Daemon, member: &Member, request: wire::CreateEndpoint) -> Result<Value, DaemonError> {
    let wire::CreateEndpoint { network_id, endpoint_id, interface, options } = request;
    let network = network_of_engine(member, &network_id).await.ok_or_else(|| unknown_network(member, &network_id))?.id;

    let addresses = [&interface.address, &interface.address_ipv6].into_iter().filter(|address| !address.is_empty());
    let requested = addresses.map(|address| parse_address(address)).collect::<Result<Vec<IpAddr>, _>>()?;
    let mac = if interface.mac_address.is_empty() { None } else { Some(parse_mac(&interface.mac_address)?) };

    // A repeated request gets the same endpoint.
    let has_addresses = |endpoint: &Endpoint| {
        endpoint.network == network && requested.iter().all(|address| endpoint.addresses.contains(address))
    };
    let known = member.view().endpoint_of_engine(member.node(), &endpoint_id).cloned();
    let known = known.filter(|known| known.is_up() && has_addresses(known));

    let wanted = Start { engine_id: endpoint_id, addresses: requested.clone(), mac };
    let endpoint = match known {
        Some(known) => known,
        None => Starting { daemon, member, network }.endpoint(wanted).await?,
    };

    // Create the interface while the engine stores the endpoint.
    life_cycle::prepare(member, &endpoint).await;

    let Chosen { address, mut address_ipv6, mac: mac_address } = chosen(&member.view(), &endpoint, &requested, mac);

    // Since version 28, an engine requests no IPv6 address for a container that has switched IPv6 off. An address in
    // the answer would make the engine switch IPv6 on.
    let is_omitted = address.is_empty() && !address_ipv6.is_empty();
    if is_omitted || (!interface.address_ipv6.is_empty() && switches_ipv6_off(options.get(SYSCTLS))) {
        address_ipv6.clear();
        member.table().record_ipv6_switches([(endpoint.id, true)].into()).await?;
    }
    Ok(json!({ "Interface": Interface { address, address_ipv6, mac_address } }))
}

/// Returns whether the value of the option [`SYSCTLS`] switches IPv6 off.
fn switches_ipv6_off(sysctls: Option<&Value>) -> bool {
    let mut settings = sysctls.and_then(Value::as_str).unwrap_or_default().split(',');
    settings.any(|setting| setting.trim().eq_ignore_ascii_case("net.ipv6.conf.IFNAME.disable_ipv6=1"))
}

/// Returns the error for an engine's network that is no copy: the refusal of the network, if the sync loop has one.
fn unknown_network(member: &Member, id: &str) -> DaemonError {
    if let Some(refusal) = member.table().network_rows().refusal(&member.view(), id) {
        return Rejection::from(refusal).into();
    }

    let message = format!("this cluster has no network with the engine's id {}", Endpoint::short_id(id));
    let hint = "see pontoon network ls; if the engine still lists the network, remove the network from the engine and \
                create it again";
    DaemonError::new(Reason::NetworkNotFound, message, hint)
}

fn parse_mac(text: &str) -> Result<Mac, DaemonError> {
    text.parse().map_err(|_| {
        let message = format!("{text:?} is not a MAC address");
        DaemonError::new(Reason::InvalidAddress, message, "use a MAC address such as 02:42:0a:00:00:02")
    })
}

/// Returns the name of the interface that the engine moves into the container. Waits until the container may send.
/// `caller`: the id of the engine's process.
pub(super) async fn join(
    daemon: &Daemon,
    request: wire::EndpointRef,
    caller: Option<i32>,
) -> Result<Value, DaemonError> {
    let member = daemon.member()?;
    let endpoint = known_endpoint(&member, &request)?.filter(Endpoint::is_up).ok_or_else(|| {
        let message = format!("there is no endpoint {:?}", Endpoint::short_id(&request.endpoint_id));
        DaemonError::new(Reason::EndpointNotFound, message, "create the endpoint first")
    })?;

    if member.table().exists() {
        Joining { daemon, member: &member, endpoint: &endpoint, request: &request, caller }.identify().await?;
    }
    // The features get the endpoint with the names of its container.
    let endpoint = known_endpoint(&member, &request)?.unwrap_or(endpoint);

    let routes = multicast_routes(&member, &endpoint, &request.sandbox_key);
    // Register the container's network namespace now: the container may send DNS queries before the cluster knows the
    // namespace.
    member.local_endpoints.joins(endpoint.id, &request.endpoint_id, request.sandbox_key.clone());

    let joining = feature::Joining { netns: &request.sandbox_key, engine_process: caller };
    let connected = life_cycle::connect(&member, feature::Start { endpoint: &endpoint, joining: Some(joining) }).await;
    // After an error, the engine deletes the endpoint.
    connected.inspect_err(|_| member.local_endpoints.leaves(endpoint.id))?;

    let internal = member.view().networks.get(&endpoint.network).is_some_and(|network| network.internal);
    let name = InterfaceName { src_name: daemon.config.names().offer(endpoint.id), dst_prefix: "eth" };
    Ok(json!({ "InterfaceName": name, "Gateway": "", "StaticRoutes": routes, "DisableGatewayService": internal }))
}

/// Admits the gateway port of a container. Since version 28.1, an engine asks for the details of an endpoint when that
/// port exists, and before the container's process starts.
pub(super) async fn finish_join(daemon: &Daemon, request: &wire::EndpointRef) -> Result<(), DaemonError> {
    let Some(member) = daemon.try_member() else { return Ok(()) };
    let Ok(Some(endpoint)) = known_endpoint(&member, request) else { return Ok(()) };

    if let Err(error) = place_for_ipv6(&member, &endpoint).await {
        warn!(container = endpoint.name, %error, "the way out over IPv6 comes only after the container's start");
    }
    life_cycle::admit(&member, feature::Start::of(&endpoint)).await
}

/// Makes a container's way out over IPv6 before its first packet. That way needs the placement, which the sync loop would
/// record only after the start. The sync loop then adds the ports and the health.
async fn place_for_ipv6(member: &Member, endpoint: &Endpoint) -> Result<(), DaemonError> {
    let leads_out = member.view().networks.get(&endpoint.network).is_some_and(|network| !network.internal);
    let needs_way = leads_out && endpoint.used_addresses().any(|address| address.is_ipv6());
    let netns = member.local_endpoints.joined(&member.view()).remove(&endpoint.id).filter(|_| needs_way);
    let (Some(netns), Some(engine_id), Some(container_id)) = (netns, &endpoint.engine_id, &endpoint.container_id)
    else {
        return Ok(());
    };

    // An older engine creates the namespace only after its last call.
    let kernel = member.direct_kernel.clone();
    let id = endpoint.id;
    let Ok(Ok(Some((sandbox, ifname)))) = spawn_blocking(move || kernel.find(id, &netns)).await else { return Ok(()) };

    let placed = PlaceEndpoint {
        endpoint: id,
        epoch: endpoint.epoch,
        name: endpoint.name.clone(),
        container_id: container_id.clone(),
        aliases: endpoint.aliases.clone(),
        sandbox,
        ifname,
        ports: Vec::new(),
        service: endpoint.service.clone(),
    };
    member.table().record(endpoint.network, Event::Placed(engine_id.clone(), Box::new(placed))).await?;

    member.reconciler.pass_for([id]).await?;
    Ok(())
}

/// Returns the routes that a program needs if it joins a group as its first act. The engine fails on a route that
/// exists, so the reconcile loop adds the routes of further networks.
fn multicast_routes(member: &Member, endpoint: &Endpoint, netns: &str) -> Vec<Value> {
    let view = member.view();
    let has_routes = |endpoint: &Endpoint| {
        view.networks.get(&endpoint.network).is_some_and(|network| multicast::has_routes(network, endpoint))
    };
    if !has_routes(endpoint) {
        return Vec::new();
    }

    let joined = member.local_endpoints.joined(&view);
    let is_in_container = |other: &Endpoint| {
        let other_netns = joined.get(&other.id).or(other.sandbox().map(|sandbox| &sandbox.netns));
        other_netns.is_some_and(|other_netns| other_netns == netns)
    };
    let mut others = view.endpoints_of_node(member.node()).filter(|other| other.id != endpoint.id);
    if others.any(|other| has_routes(other) && is_in_container(other)) {
        return Vec::new();
    }

    multicast::ROUTES.iter().map(|route| json!({ "Destination": route, "RouteType": ROUTE_WITHOUT_NEXT_HOP })).collect()
}

/// Removes the interface of an endpoint, and records the stop. The engine makes this call twice: when the container
/// leaves, and when the endpoint is deleted. Between the calls, the interface must not be created again.
pub(super) async fn end_endpoint(daemon: &Daemon, request: wire::EndpointRef) -> Result<(), DaemonError> {
    let Some(member) = daemon.try_member() else { return Ok(()) };

    let turn = member.local_endpoints.take_turns([Turn::Ending(request.endpoint_id.clone())].into()).await;

    // In this order, the table either refuses a start of the endpoint, or the view has the start.
    member.local_endpoints.ended_in_engine(&request.endpoint_id);
    member.containers.flush().await;

    let Some(endpoint) = known_endpoint(&member, &request)?.filter(Endpoint::is_up) else { return Ok(()) };

    life_cycle::stop(&member, &endpoint).await?;
    drop(turn);

    member.table().wait_reported(&endpoint).await;
    Ok(())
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

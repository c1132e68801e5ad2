//! IPAM half of the driver: subnets and addresses.
//!
//! The id of a pool is its subnet, because an engine keeps nothing else across its restart. The rows of the engine's
//! networks tell the [meaning](PoolMeaning) of a pool.

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use pontoon_proto::ShellCommand;
use pontoon_rules::containers::table::Event;
use pontoon_rules::dataplane::gateway::overlaps;
use pontoon_rules::dataplane::observed::HostFacts;
use pontoon_rules::engine::is_name;
use pontoon_rules::engine::networks::{NetworkAnswer, NetworkEvent, PoolMeaning, PoolRequest, PoolSource, is_handle};
use pontoon_store::model::command::{ClaimSubnet, Command, Outcome};
use pontoon_store::model::id::NetworkId;
use pontoon_store::model::object::{Family, Network};
use pontoon_store::model::pools::is_size;
use pontoon_store::model::rejection::{Reason, Rejection};
#[cfg(feature = "sim")]
use pontoon_store::rt::sim::Flaw;
use pontoon_store::rt::{spawn_blocking, timeout};
use serde_json::{Value, json};

use super::driver::{check_cluster, parse_address, parse_cidr};
use super::projects::ProjectGuard;
use super::wire::{PoolAddress, ReleasePool, RequestPool};
use super::{CLUSTER_OPTION, DRIVER, NETWORK_OPTION, UNANSWERED, foreign};
use crate::daemon::Daemon;
use crate::error::{DaemonError, ErrorKind};
use crate::host;
use crate::kernel::route_watch::RouteWatch;
use crate::member::containers::removal;
use crate::member::{Member, report};
use crate::start::Starting;

/// Option with the purpose of a requested address.
const ADDRESS_TYPE: &str = "RequestAddressType";
/// Value of [`ADDRESS_TYPE`] for a gateway.
const GATEWAY: &str = "com.docker.network.gateway";
/// Option with the name of the container, since engine version 29.
const CONTAINER_NAME: &str = "com.docker.network.endpoint.name";
/// Maximum time from another engine's claim of a subnet to the creation of its network.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time to wait for the name of a new network. An engine reports the name about 20 ms after creating the
/// network, but the sync loop may first have to give up a write.
pub(super) const NAME_TIMEOUT: Duration = Duration::from_secs(6);

/// Returns the subnet of a known network, or claims a subnet for a new network.
pub(super) async fn request_pool(daemon: &Daemon, request: RequestPool) -> Result<IpNet, DaemonError> {
    let member = daemon.member()?;
    let cidr = optional_cidr(&request.pool)?;
    let ip_range = optional_cidr(&request.sub_pool)?;
    let family = if request.v6 { Family::V6 } else { Family::V4 };

    check_cluster(&member, request.options.get(CLUSTER_OPTION).map(String::as_str))?;
    if let Some(id) = request.options.get(NETWORK_OPTION) {
        return known_pool(&member, id, family, cidr).await;
    }

    if let Some(cidr) = cidr {
        free_subnet(daemon, &member, cidr).await;
        if needs_no_claim(daemon, &member, cidr) {
            return Ok(cidr);
        }
    }

    // Restarted engines also request networks of earlier versions, with other options. Such networks are handled above.
    if let Some(unknown) = request.options.keys().find(|name| name.as_str() != CLUSTER_OPTION) {
        let message = format!("the IPAM driver {DRIVER} has no option {unknown:?}");
        return Err(DaemonError::new(Reason::InvalidName, message, "omit --ipam-opt"));
    }

    if daemon.engine.quorum.is_lost()
        && let Some(pool) = local_pool(daemon, &member, family, cidr).await
    {
        return Ok(pool);
    }

    match claim(daemon, &member, ClaimSubnet { node: member.node(), family, cidr, ip_range }).await {
        Err(error) if error.is_unwritten() => {
            if let Some(pool) = local_pool(daemon, &member, family, cidr).await {
                daemon.engine.quorum.mark_lost();
                return Ok(pool);
            }

            let cause = match cidr.filter(|cidr| !is_size(*cidr)) {
                Some(_) => "if it names its subnet",
                None => "while this host has no reserve of subnets",
            };
            let message = format!("a new network needs a majority {cause}: {}", error.message);
            Err(DaemonError { message, ..error })
        }
        claimed => claimed,
    }
}

/// Takes a subnet from the networks that the user has just removed.
async fn free_subnet(daemon: &Daemon, member: &Member, cidr: IpNet) {
    let is_for_copy = member.table().network_rows().requested_copy_with(cidr).is_some();
    if is_for_copy || is_size(cidr) || daemon.engine.quorum.is_lost() {
        return;
    }

    removal::make_way(member, &daemon.slot, |network| network.subnets.iter().any(|own| overlaps(own.cidr, cidr))).await;
}

/// Returns a pool that the host chooses without the log; `None` if the user has chosen the subnet.
async fn local_pool(daemon: &Daemon, member: &Member, family: Family, cidr: Option<IpNet>) -> Option<IpNet> {
    if !cidr.is_none_or(is_size) || !member.table().exists() {
        return None;
    }

    // The replica has the routes from before the outage.
    let facts = facts_now(member).await.ok()?;
    let main_routes = facts.routes.iter().filter(|route| !route.is_advisory()).map(|route| route.destination);
    let routes = main_routes.chain(daemon.engine.foreign_subnets.lock().clone()).collect();

    let request =
        PoolRequest { family, prefix: cidr.map(|size| size.prefix_len()), routes, random: host::random() as u32 };
    let answer = member.table().record_network(NetworkEvent::Requested(request)).await;
    if let NetworkAnswer::Pool(pool) = answer { Some(pool) } else { None }
}

/// Parses a subnet of a request; `None` for an empty field.
fn optional_cidr(text: &str) -> Result<Option<IpNet>, DaemonError> {
    if text.is_empty() { Ok(None) } else { parse_cidr(text).map(Some) }
}

/// Returns whether the engine gets a requested subnet without a write.
fn needs_no_claim(daemon: &Daemon, member: &Member, cidr: IpNet) -> bool {
    // A restarted engine requests its subnets again, before its API answers.
    let is_repeated = daemon.engine.version().is_empty() && member.table().network_rows().has_pool(cidr);
    let has_network = member.view().network_with_subnet(cidr).is_some();
    if is_repeated || has_network || matches!(meaning(member, cidr), PoolMeaning::Network(_)) {
        return true;
    }

    // The cluster can remove a network while this daemon creates its copy. A claim would block the successor.
    member.table().network_rows().requested_copy_with(cidr).is_some()
}

/// Claims a subnet through the log. Also succeeds if another engine creates a network with the requested subnet.
async fn claim(daemon: &Daemon, member: &Member, wanted: ClaimSubnet) -> Result<IpNet, DaemonError> {
    // Report the current routes first. The engine would reject a subnet that overlaps a route, and request another
    // subnet.
    report_host(daemon, member).await?;
    removal::wait_for_releases(member).await;

    let cidr = wanted.cidr;
    match member.propose(Command::ClaimSubnet(wanted), None).await {
        Ok(Outcome::Claim(claim)) => {
            // The cluster has chosen the subnet if the request names none, or only a size, such as `0.0.0.0/26`.
            let source = if cidr.is_none_or(is_size) { PoolSource::Chosen } else { PoolSource::Given };
            member.table().record_network(NetworkEvent::Offered(claim.cidr, source)).await;
            Ok(claim.cidr)
        }
        Ok(other) => Err(DaemonError::unexpected(&other)),
        Err(error) => {
            if let Some(cidr) = cidr
                && error.is(Reason::SubnetOverlap)
                && becomes_a_network(member, cidr).await
            {
                return Ok(cidr);
            }
            Err(for_docker(error))
        }
    }
}

/// Replaces a hint that names an option of `pontoon network create`.
fn for_docker(error: DaemonError) -> DaemonError {
    let hint = "use another subnet, or none to have one chosen; only pontoon network create --force allows the overlap";
    if error.is(Reason::RouteOverlap) { DaemonError { hint: hint.to_owned(), ..error } } else { error }
}

/// Returns whether a network has a subnet. Waits while the subnet is claimed: another engine may be creating the
/// network that this engine is about to create.
async fn becomes_a_network(member: &Member, cidr: IpNet) -> bool {
    let is_claimed = || member.view().claims.contains_key(&cidr);
    let _ = timeout(CLAIM_TIMEOUT, member.changes().wait_for(|_| !is_claimed())).await;
    member.view().network_with_subnet(cidr).is_some()
}

/// Reports the current routes, name servers and pools of this host, before the cluster chooses a subnet.
pub(crate) async fn report_host(daemon: &Daemon, member: &Member) -> Result<(), DaemonError> {
    update_routes(daemon, member).await?;

    let mut facts = member.reconciler.status().borrow().facts.clone();
    let engine = foreign::describe(&daemon.engine, member, &mut facts);
    report::report(member, &facts, &engine, daemon.config.egress_subnet).await
}

/// Makes a pass if the facts of the reconcile loop lack a change of the host's routes or addresses.
async fn update_routes(daemon: &Daemon, member: &Member) -> Result<(), DaemonError> {
    let mut compared = daemon.engine.routes.lock().await;
    if compared.as_ref().is_some_and(RouteWatch::is_unchanged) {
        return Ok(());
    }

    // Without a watch, the next call compares again.
    let watch = member.direct_kernel.watch_routes();
    let now = facts_now(member).await?;
    let before = member.reconciler.status().borrow().facts.clone();
    if now.routes != before.routes || now.addresses != before.addresses {
        member.reconciler.pass_now().await?;
    }

    *compared = watch;
    Ok(())
}

/// Returns the current facts about the host, also before the first pass of the reconcile loop.
pub(super) async fn facts_now(member: &Member) -> Result<HostFacts, DaemonError> {
    let before = member.reconciler.status().borrow().facts.clone();
    let vtep = member.view().nodes.get(&member.node()).map(|node| node.data_addr);

    let kernel = member.direct_kernel.clone();
    let gathered = spawn_blocking(move || kernel.facts(&before, vtep)).await;
    let facts = gathered.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
    facts.map_err(|error| {
        let message = format!("cannot list the routes of this host: {error}");
        DaemonError::new(ErrorKind::Kernel, message, "run pontoon doctor to examine the host")
    })
}

/// Returns the answer that grants an address.
pub(super) fn address_in(cidr: IpNet, address: IpAddr) -> Value {
    json!({ "Address": format!("{address}/{}", cidr.prefix_len()), "Data": {} })
}

/// Returns the answer that grants a subnet.
pub(super) fn pool(cidr: IpNet) -> Value {
    json!({ "PoolID": cidr.to_string(), "Pool": cidr.to_string(), "Data": {} })
}

/// Returns the subnet of an existing network, given by id.
async fn known_pool(member: &Member, id: &str, family: Family, cidr: Option<IpNet>) -> Result<IpNet, DaemonError> {
    let network = network_of_option(member, id).await?;
    let subnet = network.subnets.iter().find(|subnet| Family::of(subnet.cidr.addr()) == family);
    if let Some(subnet) = subnet
        && cidr.is_none_or(|cidr| subnet.cidr == cidr)
    {
        return Ok(subnet.cidr);
    }

    let existing: Vec<String> = network.subnets.iter().map(|subnet| subnet.cidr.to_string()).collect();
    let requested = match cidr {
        Some(cidr) => format!("subnet {cidr}"),
        None => format!("{family:?} subnet"),
    };
    let message = format!("network {} has no {requested}: its subnets are {}", network.name, existing.join(", "));
    Err(DaemonError::new(Reason::InvalidSubnet, message, "omit --subnet, or omit the option pontoon.network"))
}

/// Returns the network with the id from an option. Refreshes the local state if the network is unknown.
pub(super) async fn network_of_option(member: &Member, id: &str) -> Result<Network, DaemonError> {
    // Never look up by name: another network may have this id as its name.
    let known = || Some(member.view().networks.get(&NetworkId(id.parse().ok()?))?.clone());
    if let Some(network) = known() {
        return Ok(network);
    }

    member.refresh().await?;
    known().ok_or_else(|| {
        let message = format!("no network has the id {id:?} of the option {NETWORK_OPTION}");
        let hint = "omit the option to create a new network; pontoon network ls lists the existing networks";
        DaemonError::new(Reason::NetworkNotFound, message, hint)
    })
}

/// Releases a claim. The subnet of an existing network stays with the network.
pub(super) async fn release_pool(daemon: &Daemon, request: ReleasePool) -> Result<(), DaemonError> {
    let Some(member) = daemon.try_member() else { return Ok(()) };
    let cidr = parse_cidr(&request.pool_id)?;

    let answer = member.table().record_network(NetworkEvent::Released(cidr)).await;

    // Without a list of the engine, the rows can have networks that are long gone.
    let is_of_network = answer == NetworkAnswer::Done && !daemon.engine.version().is_empty();
    if is_of_network || member.view().network_with_subnet(cidr).is_some() {
        return Ok(());
    }

    let release = member.propose(Command::ReleaseClaim { node: member.node(), cidr }, None);
    daemon.engine.quorum.unless_lost(release).await?;
    Ok(())
}

/// Returns the owner of a pool.
fn meaning(member: &Member, pool: IpNet) -> PoolMeaning {
    #[cfg(feature = "sim")]
    if Flaw::FalsePoolTrusted.is_planted()
        && let Some(network) = member.view().network_with_subnet(pool).filter(|found| !found.provisional)
    {
        return PoolMeaning::Network(network.id);
    }

    let meaning = member.table().networks(|rows, context| rows.meaning(context, pool));
    if meaning != PoolMeaning::Unknown {
        return meaning;
    }

    // After an upgrade, the engine can start before its first list.
    member.table().current().network_with_handle(pool.addr()).map_or(meaning, PoolMeaning::Network)
}

/// Returns an address for an engine: the gateway, an address reserved for a name, or an address for an endpoint.
pub(super) async fn request_address(daemon: &Daemon, request: PoolAddress) -> Result<Value, DaemonError> {
    let member = daemon.member()?;
    let pool = parse_cidr(&request.pool_id)?;
    let wanted = if request.address.is_empty() {
        None
    } else {
        // A network can have an IPv4 and an IPv6 subnet. The address must be in the requested subnet.
        Some(inside(pool, parse_address(&request.address)?)?)
    };

    // The local state may be behind the log.
    if meaning(&member, pool) == PoolMeaning::Unknown {
        member.refresh().await?;
    }

    if request.options.get(ADDRESS_TYPE).is_some_and(|kind| kind == GATEWAY) {
        return Ok(address_in(pool, gateway(&member, pool, wanted)?));
    }

    // After a power cut, the replica can be older than the rows. A starting engine must get its addresses all the same.
    if meaning(&member, pool) == PoolMeaning::NotInCluster {
        let refreshed = daemon.engine.quorum.unless_lost(member.refresh()).await;
        if wanted.is_none() {
            refreshed?;
        }
    }

    // No container gets an address before the name is final, because another network may get the name first.
    let is_decided = || match meaning(&member, pool) {
        PoolMeaning::Unnamed => false,
        // Only the sync loop brings a network back, and it needs the engine's API.
        PoolMeaning::Returning => daemon.engine.version().is_empty(),
        _ => true,
    };
    let _ = timeout(NAME_TIMEOUT, member.changes().wait_for(|_| is_decided())).await;

    match (meaning(&member, pool), wanted) {
        (PoolMeaning::Network(network), _) => {
            let name = request.options.get(CONTAINER_NAME).map(String::as_str).filter(|name| is_name(name));
            let family = Family::of(pool.addr());
            if let Some(name) = name {
                ProjectGuard { daemon, member: &member, network, name }.check_by_name().await?;
            }

            // The pool may be false. The answer needs the network's real subnet.
            let subnet = subnet_of(&member, network, family).ok_or_else(|| no_pool(pool))?;
            let address = Starting { daemon, member: &member, network }.address(family, wanted, name).await?;
            Ok(address_in(subnet, address))
        }
        // The engine reserves an auxiliary address, or asks for that of `--ip`. The creation of an endpoint would fail.
        (
            PoolMeaning::Offered | PoolMeaning::NotInCluster | PoolMeaning::Returning | PoolMeaning::Refused(_),
            Some(wanted),
        ) => Ok(address_in(pool, wanted)),
        (PoolMeaning::Offered | PoolMeaning::Returning, None) if daemon.engine.version().is_empty() => {
            Err(not_listed(pool))
        }
        (PoolMeaning::Unnamed, _) => Err(unnamed(daemon, pool)),
        (meaning, _) => Err(no_address(pool, meaning)),
    }
}

/// Returns the error for a pool that only the engine's list could explain. The daemon repeats such a start later.
fn not_listed(pool: IpNet) -> DaemonError {
    let message =
        format!("{UNANSWERED}the network with the subnet {pool} is unknown until pontoond reaches Docker's API");
    DaemonError::new(Reason::NetworkProvisional, message, "start the container again")
}

/// Returns the error for a network whose name is not final.
fn unnamed(daemon: &Daemon, pool: IpNet) -> DaemonError {
    let lacks_majority = daemon.engine.quorum.is_lost() || is_handle(pool);
    let mut error = if lacks_majority { needs_majority() } else { no_address(pool, PoolMeaning::Unnamed) };

    // A booting engine tells no name yet. The daemon repeats a start with this mark.
    if daemon.engine.version().is_empty() {
        error.message.insert_str(0, UNANSWERED);
    }
    error
}

/// Returns the error for a new network that the host cannot accept alone.
fn needs_majority() -> DaemonError {
    let message = "Docker has created this network without a majority: either its settings differ from those in the cluster, \
                   or this host has no reserve of subnets for a new name";

    // Compose would drop the aliases of containers that survive their network.
    let hint = "run docker compose down, or docker network rm; then create the network with its old name and settings, or \
                wait until pontoon status shows a leader";
    DaemonError::new(Reason::NetworkNotFound, message, hint)
}

/// Returns the reason why a container gets no address of a pool.
fn no_address(pool: IpNet, meaning: PoolMeaning) -> DaemonError {
    match meaning {
        PoolMeaning::Refused(refusal) => Rejection::from(&refusal).into(),
        PoolMeaning::Unnamed => {
            let seconds = NAME_TIMEOUT.as_secs();
            let message = format!("the cluster has not learnt the name of this new network within {seconds} s");
            let hint = "run pontoon status to see whether pontoond reaches the engine and the leader";
            DaemonError::new(Reason::NetworkProvisional, message, hint)
        }
        // No request of the network driver has made the pool a network.
        PoolMeaning::Offered => {
            let message =
                format!("the network with the subnet {pool} has the IPAM driver {DRIVER}, but another network driver");
            DaemonError::new(Reason::NetworkNotFound, message, both_drivers(""))
        }
        PoolMeaning::Network(_) | PoolMeaning::NotInCluster | PoolMeaning::Returning | PoolMeaning::Unknown => {
            no_pool(pool)
        }
    }
}

fn subnet_of(member: &Member, network: NetworkId, family: Family) -> Option<IpNet> {
    let state = member.view();
    let subnets = &state.networks.get(&network)?.subnets;
    subnets.iter().map(|subnet| subnet.cidr).find(|cidr| Family::of(cidr.addr()) == family)
}

/// Returns the cure for a network with only one of the two drivers. `options`: further options of the command.
pub(super) fn both_drivers(options: &str) -> String {
    let create = ShellCommand::new("docker network create").option("-d", DRIVER).option("--ipam-driver", DRIVER);
    let create = options.split_whitespace().fold(create, ShellCommand::value).arg("NAME");
    format!("{create}; in a compose file, give the network both `driver: {DRIVER}` and `ipam: {{driver: {DRIVER}}}`")
}

fn no_pool(cidr: IpNet) -> DaemonError {
    let message =
        format!("no network has the subnet {cidr}: the network was removed, or lacks the network driver {DRIVER}");
    let hint = format!("run docker compose down and up; see pontoon network ls, or use {}", both_drivers(""));
    DaemonError::new(Reason::NetworkNotFound, message, hint)
}

fn first_host(cidr: IpNet) -> Result<IpAddr, DaemonError> {
    cidr.hosts().find(|host| *host != cidr.network()).ok_or_else(|| no_pool(cidr))
}

/// Returns the address, or an error if the address is outside the subnet.
fn inside(cidr: IpNet, wanted: IpAddr) -> Result<IpAddr, DaemonError> {
    if cidr.contains(&wanted) {
        return Ok(wanted);
    }

    let message = format!("address {wanted} is not in subnet {cidr}");
    Err(DaemonError::new(Reason::InvalidAddress, message, format!("use a host address of {cidr}")))
}

/// Returns the gateway of a pool, or an error if the request names another gateway than the pool's network has.
fn gateway(member: &Member, pool: IpNet, wanted: Option<IpAddr>) -> Result<IpAddr, DaemonError> {
    if meaning(member, pool) == PoolMeaning::Unknown {
        return Err(no_pool(pool));
    }

    // A false pool has nothing to do with the network that has its subnet.
    let is_false = member.table().networks(|rows, context| rows.with_false_pool(context, pool).is_some());
    let state = member.view();
    let Some(network) = state.network_with_subnet(pool).filter(|_| !is_false) else {
        return wanted.map_or_else(|| first_host(pool), Ok);
    };
    let subnet = network.subnets.iter().find(|subnet| subnet.cidr == pool).ok_or_else(|| no_pool(pool))?;

    match wanted {
        Some(wanted) if wanted != subnet.gateway => {
            let message = format!(
                "the gateway of network {} is {}, but the request names {wanted}",
                network.name, subnet.gateway
            );
            Err(DaemonError::new(Reason::InvalidGateway, message, "omit the gateway, or use the network's gateway"))
        }
        _ => Ok(subnet.gateway),
    }
}

/// Releases an address that has no endpoint yet. The address of an endpoint stays leased: the engine also sends this
/// request after another container failed to get the address.
pub(super) async fn release_address(daemon: &Daemon, request: PoolAddress) -> Result<(), DaemonError> {
    let Some(member) = daemon.try_member() else { return Ok(()) };
    // The engine knows no pool for an address from the answer to `CreateEndpoint`. Such an address has an endpoint.
    if request.pool_id.is_empty() && !request.address.is_empty() {
        return Ok(());
    }

    let cidr = parse_cidr(&request.pool_id)?;
    let address = parse_address(&request.address)?;
    let PoolMeaning::Network(network) = meaning(&member, cidr) else { return Ok(()) };

    member.table().record(network, Event::Declined(address)).await?;
    Ok(())
}

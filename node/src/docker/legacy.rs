//! Starts and stops through the log, for a node without a table: the cluster has a node of an earlier release, or the
//! table was lost (docs/decisions/spares.md).

pub(super) mod rebind;

use std::net::IpAddr;
use std::time::Duration;

use pontoon_rules::containers::table::Start;
use pontoon_rules::engine::{AddressRequest, likeliest, may_have_again, name_decides, waits_for_name};
use pontoon_rules::features::preflight::check_port;
use pontoon_store::model::admin::Origin;
use pontoon_store::model::command::{BLOCKS, Command, CreateEndpoint, HoldAddress, Outcome};
use pontoon_store::model::id::NetworkId;
use pontoon_store::model::object::{Endpoint, Family};
use pontoon_store::model::rejection::Reason;
use tokio::time::{Instant, sleep};
use tracing::{debug, info};

use self::rebind::{rebind, waiting};
use super::address_wait::AddressWait;
use crate::daemon::Daemon;
use crate::engine::{CLUSTER_TIMEOUT, EngineFacts};
use crate::error::DaemonError;
use crate::member::endpoints::attach;
use crate::member::{Member, WRITE_DEADLINE};

/// Source of the warning about a missing table.
const NOTES: &str = "table";
/// Delay before another attempt to create the table.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Creates the table as soon as all nodes know blocks, and the log has all containers of this node.
pub(super) async fn migrate(member: &Member, engine: &EngineFacts) {
    let is_possible = || {
        let replica = member.store().state();
        replica.has_level(BLOCKS) && member.store().is_known_in(&replica)
    };
    let _ = member.changes().wait_for(|_| is_possible()).await;

    while !member.has_table() {
        match try_to_migrate(member, engine).await {
            Ok(true) => info!("this node now starts and stops containers without the cluster"),
            Ok(false) => sleep(RETRY_DELAY).await,
            Err(DaemonError { message, hint, .. }) => {
                let note =
                    format!("this host has no table of containers, so each start needs a majority: {message}; {hint}");
                member.local_endpoints.services.set_notes(NOTES, [note]);
                sleep(RETRY_DELAY).await;
            }
        }
    }

    member.local_endpoints.services.set_notes(NOTES, []);
}

/// Creates the table. Returns false if the log still lacks a start or a stop.
async fn try_to_migrate(member: &Member, engine: &EngineFacts) -> Result<bool, DaemonError> {
    // Without a majority, the engine's requests must not wait for the lock below.
    member.refresh().await?;
    rebind::report(member).await?;

    let _no_request = engine.migration.write().await;
    if !member.local_endpoints.journal.rebound().is_empty() || !member.local_endpoints.ending().is_empty() {
        return Ok(false);
    }

    member.create_table().await?;
    Ok(true)
}

/// Returns the address for a container.
pub(super) async fn hold(
    daemon: &Daemon,
    member: &Member,
    network: NetworkId,
    family: Family,
    address: Option<IpAddr>,
    name: Option<&str>,
) -> Result<IpAddr, DaemonError> {
    let starts = &daemon.engine.starts;

    // A restarted engine requests the addresses of its running containers again.
    if address.is_none() {
        check_port(&member.view(), network, member.node())?;
    }

    let needs_name = name.is_none() && name_decides(&member.state(), member.node(), network, address);
    let fresh = if needs_name { starts.wait_fresh().await } else { starts.fresh() };
    let has_fresh = fresh.as_ref().is_some_and(|fresh| fresh.is_recent);

    // A container that starts again gets the address of its stopped endpoint.
    let request = AddressRequest { network, family, address, name, has_fresh };
    if let Some(previous) = waiting(member, starts, |waiting| waiting.address_for(request)) {
        starts.hand(network, previous);
        return Ok(previous);
    }

    // Before version 29, an engine does not name the container: assume a new one, else the one that stopped last.
    let name = match (name, fresh) {
        (Some(name), _) => name.to_owned(),
        (None, Some(fresh)) => fresh.name,
        (None, None) if address.is_none() => likeliest(&member.state(), member.node(), network).unwrap_or_default(),
        (None, None) => String::new(),
    };
    if let Some(own) = address
        && may_have_again(&member.view(), member.node(), network, own, &name)
    {
        return Ok(own);
    }

    // An engine creates the endpoints of a network one after the other (moby: `networkLocker`), so no other request
    // chooses the same spare.
    let take_spare = || {
        let spare = waiting(member, starts, |waiting| waiting.spare_address(request, &name))?;
        starts.hand(network, spare);
        Some(spare)
    };

    // A container gets its last address again, as long as the cluster answers.
    let had_address = member.state().has_released(network, member.node(), &name);
    if (!had_address || daemon.engine.quorum.is_lost())
        && let Some(spare) = take_spare()
    {
        return Ok(spare);
    }

    debug!(%network, ?address, name, "an engine requests an address");
    let wanted = HoldAddress { network, node: member.node(), family, address, name: name.clone() };
    match hold_once_cooled(member, wanted, daemon.engine.quorum.timeout(WRITE_DEADLINE)).await {
        Ok(Outcome::Lease(lease)) => Ok(lease.address),
        Ok(other) => Err(DaemonError::unexpected(&other)),
        Err(error) if error.is_unanswered() => {
            daemon.engine.quorum.mark_lost();
            take_spare().ok_or(error)
        }
        Err(error) => Err(error),
    }
}

/// Holds the addresses that are reserved for the starting container. The engine may have got such an address from the
/// endpoint of a removed container, and that endpoint has ended since.
async fn hold_reserved(
    daemon: &Daemon,
    member: &Member,
    network: NetworkId,
    addresses: &[IpAddr],
) -> Result<(), DaemonError> {
    for &address in addresses {
        if waits_for_name(&member.state(), network, address) {
            hold(daemon, member, network, Family::of(address), Some(address), None).await?;
        }
    }
    Ok(())
}

/// Holds an address, and waits if the address will be free soon.
async fn hold_once_cooled(member: &Member, wanted: HoldAddress, timeout: Duration) -> Result<Outcome, DaemonError> {
    let mut address_wait = AddressWait::new();

    loop {
        let requested = (wanted.network, wanted.address.as_slice());
        let command = Command::HoldAddress(wanted.clone());

        match member.propose_with_addresses(Instant::now() + timeout, requested, command, None).await {
            Err(error) => address_wait.wait(member, &wanted, error).await?,
            held => return held,
        }
    }
}

/// Releases an address that has no endpoint yet.
pub(super) async fn release(
    daemon: &Daemon,
    member: &Member,
    network: NetworkId,
    address: IpAddr,
) -> Result<(), DaemonError> {
    daemon.engine.starts.take_back(network, address);

    let lease = member.state().leases.get(&(network, address)).cloned();
    let Some(lease) = lease.filter(|lease| lease.held_for() == Some(member.node())) else { return Ok(()) };

    match member.propose(Command::ReleaseAddress { network, address, epoch: lease.epoch }, None).await {
        Err(error) if !error.is(Reason::EpochMismatch) => Err(error),
        _ => Ok(()),
    }
}

/// Returns the endpoint for a starting container: a spare, that of a stopped container, or a new endpoint.
pub(super) async fn start(
    daemon: &Daemon,
    member: &Member,
    network: NetworkId,
    start: Start,
) -> Result<Endpoint, DaemonError> {
    let starts = &daemon.engine.starts;
    let unused = waiting(member, starts, |waiting| waiting.with_addresses(network, &start.addresses).cloned());

    let endpoint = match unused {
        None => create(daemon, member, network, start).await?,
        Some(unused) => match rebind(member, &daemon.engine.quorum, &unused, &start.engine_id, start.mac).await {
            // The endpoint has ended. A new endpoint on this node may use the cooling addresses at once.
            Err(error) if error.is(Reason::EndpointNotFound) => create(daemon, member, network, start).await?,
            rebound => rebound?,
        },
    };

    for address in &endpoint.addresses {
        starts.take_back(network, *address);
    }
    Ok(endpoint)
}

/// Creates a new endpoint through the log.
async fn create(daemon: &Daemon, member: &Member, network: NetworkId, start: Start) -> Result<Endpoint, DaemonError> {
    hold_reserved(daemon, member, network, &start.addresses).await?;

    let command = Command::CreateEndpoint(CreateEndpoint {
        network,
        node: member.node(),
        name: Endpoint::short_id(&start.engine_id),
        container_id: None,
        aliases: Vec::new(),
        mac: start.mac,
        addresses: start.addresses.clone(),
        sandbox: None,
        ifname: None,
        engine_id: Some(start.engine_id),
    });

    let end = Instant::now() + WRITE_DEADLINE;
    match member.propose_with_addresses(end, (network, &start.addresses), command, None).await? {
        Outcome::Endpoint(endpoint) => Ok(endpoint),
        other => Err(DaemonError::unexpected(&other)),
    }
}

/// Removes the interface of an endpoint, and tells the log of the stop now or later.
pub(super) async fn stop(daemon: &Daemon, member: &Member, endpoint: &Endpoint) -> Result<(), DaemonError> {
    // If the endpoint was reused without a majority, only the journal has the reuse. Remove the journal entry, so that
    // the endpoint is stopped again.
    member.local_endpoints.journal.settle(endpoint.id, endpoint.engine_id.as_deref().unwrap_or_default()).await?;

    if member.local_endpoints.is_left(endpoint.id, endpoint.epoch) {
        member.reconciler.pass_for([endpoint.id]).await?;
        return Ok(());
    }

    let endpoints = [(endpoint.id, endpoint.epoch)];
    let deadline = Instant::now() + CLUSTER_TIMEOUT;
    let origin = Origin::engine();
    match daemon.engine.quorum.unless_lost(attach::end_until(deadline, member, &endpoints, Some(&origin))).await {
        // A container must be able to stop without a majority.
        Err(error) if error.is_unanswered() => attach::end_later(member, &endpoints).await,
        result => result,
    }
}

//! Reuse of an endpoint when its container starts again, or of a spare. The endpoint belongs to this node, so a reuse
//! needs no majority. Without a majority, the cluster learns of the reuse later.

use pontoon_rules::engine::{Waiting, is_given_up};
use pontoon_store::model::command::{Command, Outcome, RebindEndpoint};
use pontoon_store::model::id::Mac;
use pontoon_store::model::object::Endpoint;
use pontoon_store::model::rejection::Reason;
use tokio::time::Instant;
use tracing::{error, info};

use crate::engine::{CLUSTER_TIMEOUT, QuorumMonitor, Starts};
use crate::error::{DaemonError, ErrorKind};
use crate::member::endpoints::attach;
use crate::member::endpoints::local::has_id;
use crate::member::{Member, WRITE_DEADLINE};

/// Calls `choose` with the endpoints of this node's stopped containers.
pub(super) fn waiting<R>(member: &Member, starts: &Starts, choose: impl FnOnce(Waiting<'_>) -> R) -> R {
    let handed = starts.handed();
    let view = member.view();

    choose(Waiting {
        state: &view,
        me: member.node(),
        ended: &view.stopped(),
        given_up: view.given_up(),
        handed: &handed,
    })
}

/// Reuses the endpoint of a stopped container under a new engine id.
pub(super) async fn rebind(
    member: &Member,
    quorum: &QuorumMonitor,
    endpoint: &Endpoint,
    engine_id: &str,
    mac: Option<Mac>,
) -> Result<Endpoint, DaemonError> {
    let mac = mac.filter(|mac| *mac != endpoint.mac);
    let end = Instant::now() + quorum.timeout(CLUSTER_TIMEOUT);
    let network = endpoint.network;
    let mut endpoint = endpoint.clone();

    // A new MAC address needs a majority, because another node may use the same address. A data folder that may be
    // outdated also needs a majority: this node may have given up the endpoint. The same holds after a lost table.
    let has_lost_table = || member.store().state().report_count(network, member.node()) > 0;
    let needs_majority = || mac.is_some() || member.store().may_be_older() || has_lost_table();

    let first = propose(member, &endpoint, engine_id, mac, end);
    let is_given_up = is_given_up(&member.local_endpoints.journal.given_up(), endpoint.id, endpoint.epoch);
    let mut answer = if needs_majority() || is_given_up { first.await } else { quorum.unless_lost(first).await };

    // The local state may lack an earlier reuse.
    if matches!(&answer, Err(error) if error.is(Reason::EpochMismatch)) && member.refresh().await.is_ok() {
        let newer = member.store().state().endpoints.get(&endpoint.id).cloned();
        if let Some(newer) = newer.filter(|newer| !newer.is_up()) {
            endpoint = newer;
            answer = propose(member, &endpoint, engine_id, mac, end).await;
        }
    }

    match answer {
        // Record the reuse only in the journal.
        Err(error) if error.is_unanswered() && !needs_majority() => {
            member.local_endpoints.journal.rebind(endpoint.id, endpoint.epoch, engine_id).await?;
            info!(
                name = endpoint.name,
                addresses = ?endpoint.addresses,
                error = error.message,
                "a container starts with its previous address; pontoond reports the start to the cluster later"
            );
            let known = member.view().endpoints.get(&endpoint.id).cloned();
            known.ok_or(error)
        }
        // After a crash, the local state may show the spare as unused. The journal then forbids a second use.
        Ok(rebound) if endpoint.is_spare() => {
            member.local_endpoints.journal.give_up(endpoint.id, endpoint.epoch).await?;
            Ok(rebound)
        }
        answer => answer,
    }
}

/// Writes the reuse of an endpoint to the log.
async fn propose(
    member: &Member,
    endpoint: &Endpoint,
    engine_id: &str,
    mac: Option<Mac>,
    end: Instant,
) -> Result<Endpoint, DaemonError> {
    let rebound = RebindEndpoint { endpoint: endpoint.id, epoch: endpoint.epoch, engine_id: engine_id.to_owned(), mac };

    match member.propose_until(end, Command::RebindEndpoint(rebound), None).await? {
        Outcome::Endpoint(endpoint) => Ok(endpoint),
        other => Err(DaemonError::unexpected(&other)),
    }
}

/// Reports to the cluster which endpoints were reused without a majority.
pub(in crate::docker) async fn report(member: &Member) -> Result<(), DaemonError> {
    if member.local_endpoints.journal.rebound().is_empty() {
        return Ok(());
    }

    // The local state may be behind the end of the log.
    member.refresh().await?;

    // Read the journal after the refresh: a container that has stopped meanwhile has no entry any more.
    for (id, engine_id) in member.local_endpoints.journal.rebound() {
        let known = member.store().state().endpoints.get(&id).cloned();
        let reported = match &known {
            Some(endpoint) if has_id(endpoint, &engine_id) => Ok(endpoint.clone()),
            Some(endpoint) => propose(member, endpoint, &engine_id, None, Instant::now() + WRITE_DEADLINE).await,
            None => Err(ended()),
        };

        // If the cluster already knows the reuse, the state does not tell whether the endpoint was a spare.
        let may_be_spare = known.as_ref().is_some_and(|known| known.is_spare() || has_id(known, &engine_id));
        match reported {
            // If the local state lacks the reuse, the next call of `report` removes the journal entry.
            Ok(endpoint) => settle_reported(member, &endpoint, &engine_id, may_be_spare).await?,
            Err(error) if is_lost(&error) => {
                let name = known.map(|endpoint| endpoint.name).unwrap_or_default();
                error!(
                    endpoint = %id,
                    name,
                    error = error.message,
                    "a running container has lost its network: restart the container"
                );
                member.local_endpoints.journal.settle(id, &engine_id).await?;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Removes the journal entry of a reuse that the cluster knows.
async fn settle_reported(
    member: &Member,
    endpoint: &Endpoint,
    engine_id: &str,
    may_be_spare: bool,
) -> Result<(), DaemonError> {
    if !member.local_endpoints.journal.rebound().contains_key(&endpoint.id) {
        // The container has stopped meanwhile. The cluster knows only the end of the previous use, so end this use too.
        return attach::end(member, &[(endpoint.id, endpoint.epoch)], None).await;
    }

    let is_known = member.store().state().endpoints.get(&endpoint.id).is_some_and(|known| has_id(known, engine_id));
    if is_known {
        info!(
            name = endpoint.name,
            addresses = ?endpoint.addresses,
            "reported the restart of a container to the cluster"
        );
        if may_be_spare {
            member.local_endpoints.journal.confirm(endpoint.id, endpoint.epoch, engine_id).await?;
        } else {
            member.local_endpoints.journal.settle(endpoint.id, engine_id).await?;
        }
    }
    Ok(())
}

fn ended() -> DaemonError {
    DaemonError::new(Reason::EndpointNotFound, "the cluster has removed the endpoint", "")
}

/// Returns whether the cluster can never accept the reuse.
fn is_lost(error: &DaemonError) -> bool {
    matches!(error.kind, ErrorKind::Refused(Reason::EndpointNotFound | Reason::AlreadyAttached))
}

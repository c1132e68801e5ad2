//! Ends endpoints of this node: first the interface, then the lease.

use pontoon_store::model::admin::Origin;
use pontoon_store::model::command::Command;
use pontoon_store::model::id::{EndpointId, Epoch};
use pontoon_store::model::owner::Owner;
use tokio::time::Instant;

use crate::error::{DaemonError, ErrorKind, unless_over};
use crate::member::{Member, WRITE_DEADLINE};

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

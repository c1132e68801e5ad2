//! The collector ends the endpoints that no request will finish.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pontoon_store::model::admin::Origin;
use pontoon_store::model::id::EndpointId;
use pontoon_store::model::object::{Endpoint, EndpointState};
use pontoon_store::model::owner::Owner;
use pontoon_store::rt::watch;

use super::ending::end;
use crate::error::DaemonError;
use crate::member::{Member, life_cycle};
use crate::periodic::{PERIOD, Periodic, changed};
use crate::reconcile::DataPlaneStatus;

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
            biased;
            () = changed(&mut self.passes) => {}
            () = self.member.local_endpoints.work_over() => {}
        }
    }
}

/// Ends endpoints of this node whose namespace is gone, whose attach never finished, or whose earlier ending failed.
/// Returns their number.
async fn collect(member: &Member, vanished: &BTreeMap<EndpointId, String>) -> Result<u64, DaemonError> {
    // The end of an engine's endpoint needs no majority.
    let of_engine = |endpoint: &&Endpoint| endpoint.owner() == Owner::Engine;
    let found = garbage(member, vanished);
    let stopped: Vec<&Endpoint> = found.iter().filter(of_engine).collect();
    for endpoint in &stopped {
        life_cycle::stop(member, endpoint).await?;
    }

    let mut endpoints = member.local_endpoints.abandoned(&member.view());
    if !endpoints.is_empty() {
        tracing::info!(
            ?endpoints,
            "continuing the removal of endpoints after an interrupted detach or a failed attach"
        );
    }

    if found.is_empty() && endpoints.is_empty() {
        return Ok(0);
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

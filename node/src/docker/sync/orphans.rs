//! Removes the objects of the cluster that the engine does not list, after a grace period.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pontoon_rules::engine::Orphan;
use pontoon_store::model::command::Command;
use pontoon_store::model::id::NetworkId;
use pontoon_store::model::object::Placement;
use pontoon_store::rt::Instant;
use tracing::info;

use super::{SyncError, propose};
use crate::backoff::Backoff;
use crate::docker::context::EngineSync;
use crate::member::endpoints::local::{LocalEndpoints, Turn};
use crate::member::{Member, life_cycle};

/// Time before an orphan is removed: the engine may still be creating or removing the object.
pub(super) const ORPHAN_GRACE: Duration = Duration::from_secs(20);
/// Maximum time from the creation of an endpoint to the start of its container: publishing a thousand ports takes most
/// of a minute.
const START_GRACE: Duration = Duration::from_secs(120);
/// Time before an unused copy with a false pool is replaced. The plan spares a copy until Compose's first container.
const REPLACEMENT_GRACE: Duration = Duration::from_secs(5);

/// The orphans of an engine.
#[derive(Debug)]
pub(super) struct Orphans {
    /// Time since which the engine has not listed each object.
    since: BTreeMap<Orphan, Instant>,
    failed: Backoff<Orphan>,
}

impl Orphans {
    pub(super) fn new(failed: Backoff<Orphan>) -> Self {
        Self { since: BTreeMap::new(), failed }
    }

    /// Returns the time of the next attempt after a failed removal.
    pub(super) fn retry_due(&self) -> Option<Instant> {
        self.failed.due()
    }

    /// Returns the next end of a grace period after the scan at `last_full_scan`.
    pub(super) fn due(&self, sync: &EngineSync, last_full_scan: Instant) -> Option<Instant> {
        let ends = self.since.iter().filter_map(|(orphan, since)| {
            let grace = grace_period(sync, orphan);
            if grace.is_zero() { None } else { Some(*since + grace) }
        });

        ends.filter(|end| *end > last_full_scan).min()
    }

    /// Removes the orphans that a full scan after their grace period has confirmed. `last_full_scan` is the start of
    /// the latest full scan. Returns the problems.
    pub(super) async fn remove(
        &mut self,
        sync: &EngineSync,
        planned: &BTreeSet<Orphan>,
        last_full_scan: Instant,
    ) -> Vec<String> {
        let mut problems = Vec::new();
        self.since.retain(|orphan, _| planned.contains(orphan));
        self.failed.keep(Instant::now(), |orphan| planned.contains(orphan));

        for orphan in planned {
            let since = *self.since.entry(orphan.clone()).or_insert_with(Instant::now);
            if last_full_scan.saturating_duration_since(since) < grace_period(sync, orphan) {
                continue;
            }
            if let Some(why) = self.failed.waits(orphan, Instant::now()) {
                problems.push(format!("cannot remove an object that the engine does not know: {why}"));
                continue;
            }

            if let Err(error) = remove(sync, orphan).await {
                problems.push(format!("cannot remove an object that the engine does not know: {error}"));
                self.failed.failed(orphan.clone(), error.to_string(), error.is_transient(), Instant::now());
                continue;
            }

            info!(
                ?orphan,
                "the engine has not known this object for a while: pontoond removes the object, or creates the network \
                 in the engine again"
            );
        }

        problems
    }
}

/// Returns the grace period of an orphan.
fn grace_period(sync: &EngineSync, orphan: &Orphan) -> Duration {
    match orphan {
        Orphan::Lost(network) if was_removed(sync, *network) => Duration::ZERO,
        Orphan::Lost(network) if has_false_pool(sync, *network) => REPLACEMENT_GRACE,
        Orphan::Endpoint(_, _, engine_id) if has_ended_unseen(&sync.member, engine_id) => Duration::ZERO,
        _ => grace(&sync.member.local_endpoints, orphan),
    }
}

/// Returns whether the namespace of a container is gone, as after a removal while no daemon ran.
fn has_ended_unseen(member: &Member, engine_id: &str) -> bool {
    let state = member.view();
    let placement = state.endpoint_of_engine(member.node(), engine_id).and_then(|endpoint| endpoint.placement.as_ref());
    let is_gone = |placement: &Placement| member.direct_kernel.is_gone(&placement.sandbox);

    !member.local_endpoints.is_starting(engine_id) && placement.is_some_and(is_gone)
}

/// Returns the grace period of an orphan, by the facts about endpoints.
fn grace(own: &LocalEndpoints, orphan: &Orphan) -> Duration {
    match orphan {
        Orphan::Endpoint(_, _, engine_id) | Orphan::Unstarted(_, _, engine_id)
            if own.has_ended_in_engine(engine_id) =>
        {
            Duration::ZERO
        }
        Orphan::Unstarted(..) => START_GRACE,
        // While the engine publishes the ports of a container, the engine lists the container without its endpoint.
        Orphan::Endpoint(_, _, engine_id) if own.is_starting(engine_id) => START_GRACE,
        _ => ORPHAN_GRACE,
    }
}

/// Returns whether the driver has answered the engine's removal of its copy of a network.
fn was_removed(sync: &EngineSync, network: NetworkId) -> bool {
    sync.member.table().networks(|rows, context| rows.has_removed_copy(context, network))
}

fn has_false_pool(sync: &EngineSync, network: NetworkId) -> bool {
    sync.member.table().networks(|rows, context| rows.has_false_pool(context, network))
}

/// Removes and counts an orphan.
async fn remove(sync: &EngineSync, orphan: &Orphan) -> Result<(), SyncError> {
    match orphan {
        Orphan::Endpoint(_, _, engine_id) | Orphan::Unstarted(_, _, engine_id) => {
            let _turn = sync.member.local_endpoints.take_turns([Turn::Ending(engine_id.clone())].into()).await;
            let endpoint = sync.member.view().endpoint_of_engine(sync.member.node(), engine_id).cloned();
            let Some(endpoint) = endpoint.filter(|endpoint| endpoint.is_up()) else { return Ok(()) };
            life_cycle::stop(&sync.member, &endpoint).await?;
        }
        &Orphan::Address(network, address, epoch) => {
            propose(sync, Command::ReleaseAddress { network, address, epoch }).await?;
        }
        &Orphan::Network(network) => propose(sync, Command::RemoveNetwork { network }).await?,
        &Orphan::Lost(network) => return forget_copy(sync, network).await,
    }

    sync.member.count_reclaimed(1);
    Ok(())
}

/// Reports that the engine has no copy of a network, so that the next pass creates one. A loss counts as a repair.
async fn forget_copy(sync: &EngineSync, network: NetworkId) -> Result<(), SyncError> {
    // Both tests need the copy, so they come before its removal from the state.
    let is_replaced = has_false_pool(sync, network);
    let is_loss = !is_replaced && !was_removed(sync, network);

    // The engine still has such a copy, and its removal needs a majority.
    if is_replaced {
        sync.facts.quorum.unless_lost(sync.member.refresh()).await?;
    }
    sync.member.table().forget_copy(network).await?;

    let name = sync.member.view().networks.get(&network).map(|network| network.name.clone());
    if is_loss && let Some(name) = name {
        let latest = format!("Docker had lost network {name}; pontoond creates the network there again");
        sync.member.count_repair("docker-network", latest);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use pontoon_store::model::id::{EndpointId, Epoch};

    use super::*;

    /// A container may need more than 20 s to publish its ports.
    #[test]
    fn a_container_that_starts_slowly_keeps_its_endpoint_until_the_engine_ends_it() {
        let own = LocalEndpoints::default();
        let orphan = Orphan::Endpoint(EndpointId(1), Epoch(1), "e1".to_owned());
        let usual = grace(&own, &orphan);
        own.joins(EndpointId(1), "e1", String::new());
        assert!(grace(&own, &orphan) >= usual * 5);
        own.forget_starting();
        assert_eq!(grace(&own, &orphan), usual);
        own.joins(EndpointId(1), "e1", String::new());
        own.ended_in_engine("e1");
        assert!(grace(&own, &orphan).is_zero());
        let [ended, slow] = ["e1", "e2"].map(|id| Orphan::Unstarted(EndpointId(1), Epoch(1), id.to_owned()));
        assert_eq!(grace(&own, &ended), Duration::ZERO);
        assert!(grace(&own, &slow) > Duration::from_secs(60), "a container may take long to start");
    }
}

//! Gives running containers a lost network back, and tells the status about those that stay without.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use pontoon_rules::containers::seen::{Observation, SeenEngine};
use pontoon_rules::containers::table::Start;
use pontoon_rules::diagnosis::warnings::Code;
use pontoon_rules::engine::{Unconnected, unconnected};
use pontoon_store::model::command::{BLOCKS, PlaceEndpoint};
use pontoon_store::model::object::{Endpoint, Placement};
use pontoon_store::rt::Instant;
use tracing::{info, warn};

use super::sidecars::Sidecars;
use super::{SyncError, moves};
use crate::docker::context::EngineSync;
use crate::docker::engine::Engine;
use crate::docker::revive::is_displaced;
use crate::docker::scan::{Runs, Scan};
use crate::error::DaemonError;
use crate::start::Starting;

/// Time for which the engine may still list an endpoint after its end in the driver.
const GRACE: Duration = Duration::from_secs(5);

/// The running containers that may lack a network.
#[derive(Debug, Default)]
pub(super) struct Suspects {
    /// The engine's endpoints that the node lacks.
    lost: BTreeMap<String, Suspect>,
    /// Runs of containers that have had a network, or whose missing network is not Pontoon's. A busy loop can miss the
    /// stop between two runs.
    cleared: Runs,
    /// The latest observation in which each running container was cleared.
    all_cleared: Weak<Observation>,
    sidecars: Sidecars,
}

#[derive(Debug)]
struct Suspect {
    /// Time from which a full scan confirms the loss, and begins an attempt to give the network back.
    due: Instant,
    /// Reason why the latest attempt has failed.
    failure: Option<String>,
}

impl Suspects {
    /// Returns the time of the next scan that can confirm a suspect.
    pub(super) fn due(&self, last_full_scan: Instant) -> Option<Instant> {
        self.lost.values().map(|suspect| suspect.due).filter(|due| *due > last_full_scan).min()
    }

    /// Restores the endpoints whose loss a full scan has confirmed, and publishes the remaining containers.
    pub(super) async fn settle(
        &mut self,
        sync: &EngineSync,
        engine: &Engine,
        scan: &Scan,
        unfinished: &mut moves::Unfinished,
    ) {
        let member = &sync.member;
        let seen = &scan.observed.seen;

        // Only a table can give a network back.
        let has_tables = member.view().has_level(BLOCKS);
        let mut found = if has_tables { unconnected(&member.view(), member.node(), seen) } else { [].into() };
        found.retain(|_, lost| !is_displaced(member, &lost.container_id));
        self.lost.retain(|endpoint, _| found.contains_key(endpoint));
        moves::run(sync, engine, seen, &found, unfinished).await;

        let mut remaining = self.without_any_network(engine, scan).await;
        remaining.extend(self.sidecars.unconnected(engine, seen).await);

        for (endpoint, lost) in found {
            let new = || Suspect { due: Instant::now() + GRACE, failure: None };
            let suspect = self.lost.entry(endpoint.clone()).or_insert_with(new);
            if suspect.due <= scan.last_full {
                suspect.treat(sync, engine, seen, &endpoint, &lost).await;
            }
            remaining.extend(suspect.failure.is_some().then_some(lost));
        }

        let code = Code::ContainerUnconnected;
        member.warnings.set(code, remaining.into_iter().map(|lost| code.with(lost.evidence, lost.cure)));
    }

    /// Returns the containers that have started without the network of their creation. A user who disconnects a running
    /// container knows what the container lacks.
    async fn without_any_network(&mut self, engine: &Engine, scan: &Scan) -> Vec<Unconnected> {
        let Scan { observed, runs, .. } = scan;
        let seen = &observed.seen;

        // Most passes follow a change of the view, and have the same scan.
        if self.all_cleared.ptr_eq(&Arc::downgrade(observed)) {
            return Vec::new();
        }

        let mut cleared_before = std::mem::take(&mut self.cleared);
        let mut cleared = Vec::new();
        let mut found = Vec::new();

        for container in seen.containers.iter().filter(|container| !container.idle) {
            let run = runs.get(container.id.as_str()).copied().unwrap_or_default();
            let before = cleared_before.remove_entry(container.id.as_str()).filter(|(_, before)| *before == run);
            if container.attachments.is_empty() && before.is_none() {
                let Ok(Some(inspection)) = engine.inspect(&container.id).await else { continue };
                if let Some(dropped) = Unconnected::dropped(seen, container, &inspection.host_config.network_mode) {
                    found.push(dropped);
                    continue;
                }
            }
            cleared.push(before.unwrap_or_else(|| (container.id.as_str().into(), run)));
        }

        self.cleared = Runs::from_iter(cleared);
        if self.cleared.len() == seen.containers.iter().filter(|container| !container.idle).count() {
            self.all_cleared = Arc::downgrade(observed);
        }
        found
    }
}

impl Suspect {
    /// Tries to give the network back, and schedules the next attempt.
    async fn treat(&mut self, sync: &EngineSync, engine: &Engine, seen: &SeenEngine, id: &str, lost: &Unconnected) {
        let failure = restore(sync, engine, seen, id, &lost.container_id).await.err().map(|error| error.to_string());
        if let Some(reason) = failure.as_ref().filter(|_| failure != self.failure) {
            warn!(reason, "{}, and cannot get it back", lost.evidence);
        }

        *self = Self { due: Instant::now() + GRACE, failure };
    }
}

/// Gives a container its endpoint `id` again, with the addresses and the MAC that the engine vouches for. Does nothing
/// if the container no longer has the endpoint.
async fn restore(
    sync: &EngineSync,
    engine: &Engine,
    seen: &SeenEngine,
    id: &str,
    container_id: &str,
) -> Result<(), SyncError> {
    let member = &sync.member;
    let Some(container) = seen.containers.iter().find(|container| container.id == container_id) else { return Ok(()) };
    let Some(attachment) = container.attachments.iter().find(|attachment| attachment.endpoint == id) else {
        return Ok(());
    };

    let Some(found) = engine.inspect(container_id).await?.filter(|found| found.state.running) else { return Ok(()) };
    let mut endpoints = found.network_settings.networks.values().flatten();
    let Some(settings) = endpoints.find(|settings| settings.endpoint_id == id) else { return Ok(()) };

    let network = member.view().network_of_engine(member.node(), &attachment.network).map(|network| network.id);
    let network = network.filter(|_| member.table().exists() && !member.local_endpoints.has_ended_in_engine(id));
    let network = network.ok_or_else(|| SyncError::Problems("this node has no table for the network".to_owned()))?;

    let place = member.direct_kernel.free_place(&found.network_settings.sandbox_key).map_err(DaemonError::from)?;
    let Placement { sandbox, ifname } = place;
    let start =
        Start { engine_id: id.to_owned(), addresses: settings.addresses(), mac: settings.mac_address.parse().ok() };
    // The next pass adds the aliases, the ports and the health.
    let placed = |new: &Endpoint| PlaceEndpoint {
        endpoint: new.id,
        epoch: new.epoch,
        name: container.name.clone(),
        container_id: container.id.clone(),
        aliases: Vec::new(),
        sandbox,
        ifname,
        ports: Vec::new(),
        service: new.service.clone(),
    };
    Starting { daemon: &sync.daemon, member, network }.repeat(&container.name, start, placed).await?;

    let latest = format!("container {} has got its lost network {} back", container.name, attachment.name);
    info!("{latest}");
    member.count_repair("docker-container", latest);
    Ok(())
}

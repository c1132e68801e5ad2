//! Finds the settings in the engine that have no effect. The task runs beside the scans, so that a warning never delays
//! the start of a container.

use pontoon_rules::cluster::notice::Notice;
use pontoon_rules::containers::ineffective::engine_notices;
use tracing::debug;

use super::engine::Engine;
use super::scan::Scan;

/// Returns the warnings about the networks and the running containers of a scan.
pub(super) async fn warnings(engine: &Engine, scan: &Scan) -> Vec<Notice> {
    for container in scan.observed.seen.containers.iter().filter(|container| !container.idle) {
        if let Err(error) = scan.inspections.of(engine, &container.id).await {
            debug!(%error, "cannot check the settings of a container: trying again after the next scan");
        }
    }

    engine_notices(&scan.observed, |id| scan.inspections.settings(id))
}

//! Ends the role of a removed container when its volumes are gone.

use std::fs;
use std::time::Duration;

use pontoon_rules::containers::single::RemovedContainer;
use pontoon_store::rt::{spawn_blocking, timeout};

use crate::error::DaemonError;
use crate::member::Member;

/// Maximum time for a look at the volumes. A network file system can hang, and its roles then stay.
const VOLUME_TIMEOUT: Duration = Duration::from_millis(500);

/// Ends the roles that no container and no data has any more.
pub(super) async fn end_roles(member: &Member) -> Result<(), DaemonError> {
    let candidates = removed(member);
    if candidates.is_empty() {
        return Ok(());
    }

    let search = move || Vec::from_iter(candidates.into_iter().filter(has_no_data));
    let Ok(Ok(ended)) = timeout(VOLUME_TIMEOUT, spawn_blocking(search)).await else { return Ok(()) };
    if ended.is_empty() {
        return Ok(());
    }

    // A container can have started meanwhile.
    let details = member.local_endpoints.details();
    let table = member.table();
    let change = table.change_roles(|roles| {
        for container in roles.removed(&details, &table.current()).iter().filter(|own| ended.contains(own)) {
            roles.end(&container.name);
        }
    });
    change.await
}

/// Returns the removed containers; none before the engines have answered.
fn removed(member: &Member) -> Vec<RemovedContainer> {
    let details = member.local_endpoints.details();
    let has_docker = || member.view().engine_networks.keys().any(|(_, node)| *node == member.node());

    let knows_all = details.has_answered() || (member.containers.has_runtime.initialized() && !has_docker());
    if knows_all { member.table().roles().removed(&details, &member.table().current()) } else { Vec::new() }
}

/// Blocks. A path with any other error than its absence counts as present.
fn has_no_data(container: &RemovedContainer) -> bool {
    container.paths.iter().all(|path| fs::exists(path).is_ok_and(|exists| !exists))
}

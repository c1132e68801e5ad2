//! Containers that their engine has given up while their processes still run. Such a container keeps its interface.
//! The list is only in memory: after a restart of the daemon, the collector notices the end of the namespace.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_store::model::object::Endpoint;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::warn;

use super::Interface;
use crate::error::DaemonError;
use crate::kernel::resident::Resident;
use crate::member::Member;

/// Interval between two checks of a process. A service leads to an ended container for this time.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The engine ids of the rows that wait for the end of their processes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Departures(Arc<Mutex<BTreeSet<String>>>);

impl Departures {
    /// Takes a container off a network: now if it has no process, and otherwise in the background after the last one.
    pub(crate) async fn stop_at_end(self, member: Arc<Member>, interface: Interface) -> Result<(), DaemonError> {
        let _turn = interface.take_turn(&member).await;
        let Some(endpoint) = interface.endpoint(&member) else { return Ok(()) };
        if resident(&endpoint).await.is_none() {
            return super::end(&member, &endpoint).await;
        }

        let run = endpoint.engine_id.clone().unwrap_or_default();
        if self.0.lock().insert(run.clone()) {
            tokio::spawn(async move {
                if let Some(Err(error)) = member.unless_stopped(stop_after_end(&member, &interface, &endpoint)).await {
                    warn!(container = endpoint.name, %error, "an ended container stays until its namespace is gone");
                }
                self.0.lock().remove(&run);
            });
        }
        Ok(())
    }
}

async fn stop_after_end(member: &Member, interface: &Interface, endpoint: &Endpoint) -> Result<(), DaemonError> {
    while let Some(process) = resident(endpoint).await {
        while process.is_inside() {
            sleep(POLL_INTERVAL).await;
        }
    }

    // The container's next run can have the interface by now.
    let _turn = interface.take_turn(member).await;
    match interface.endpoint(member).filter(|present| present.engine_id == endpoint.engine_id) {
        Some(present) => super::end(member, &present).await,
        None => Ok(()),
    }
}

async fn resident(endpoint: &Endpoint) -> Option<Resident> {
    let sandbox = endpoint.sandbox()?.clone();
    spawn_blocking(move || Resident::of(&sandbox)).await.ok()?
}

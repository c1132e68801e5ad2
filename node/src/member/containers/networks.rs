//! The rows of the engine's networks, in the file of the table. [`pontoon_rules::engine::networks`] decides.

use std::sync::Arc;

use pontoon_rules::engine::networks::{NetworkAnswer, NetworkContext, NetworkEvent, NetworkTable};
use pontoon_store::rt::{spawn_blocking, wall_clock};
use tracing::warn;

use super::HostTable;

impl HostTable<'_> {
    /// Returns the rows of the engine's networks.
    pub(crate) fn network_rows(self) -> Arc<NetworkTable> {
        self.member.containers.networks.lock().clone()
    }

    /// Calls `read` with the rows of the engine's networks, and with the inputs of their pure functions.
    pub(crate) fn networks<R>(self, read: impl FnOnce(&NetworkTable, NetworkContext<'_>) -> R) -> R {
        // The view is read last. It then has the copy of each network that the rows have as settled.
        let networks = self.network_rows();
        let view = &*self.member.view();

        read(&networks, NetworkContext { view, me: self.member.node, now: wall_clock() })
    }

    /// Gives an event to the rows of the engine's networks. Returns when the result is on disk. A failed write stops
    /// nothing, because the engine's list can replace a lost row.
    pub(crate) async fn record_network(self, event: NetworkEvent) -> NetworkAnswer {
        self.change_networks(|rows, context| rows.step(context, event)).await
    }

    /// Works like [`Self::record_network`], for a change that has no event.
    pub(crate) async fn change_networks<R>(self, change: impl FnOnce(&mut NetworkTable, NetworkContext<'_>) -> R) -> R {
        let mut file = self.member.containers.file.clone().lock_owned().await;
        let mut new = NetworkTable::clone(&file.networks());
        let answer = self.networks(|_, context| change(&mut new, context));
        if new == *file.networks() {
            return answer;
        }

        if new.needs_synced_replica(&file.networks()) {
            self.sync_replica().await;
        }

        // The thread also publishes the rows, so that a cancelled request cannot leave the memory behind the disk.
        let containers = self.member.containers.clone();
        // A write must not create a lost data folder again.
        let table = self.get().filter(|_| self.member.check_folder().is_ok());
        let write = spawn_blocking(move || {
            if let Err(error) = file.write_networks(table.as_deref(), Arc::new(new)) {
                warn!("{}", file.error("write", &error));
            }

            *containers.networks.lock() = file.networks();
            containers.changes.send_modify(|_| {});
        });

        // The thread fails only when the daemon stops.
        let _ = write.await;
        answer
    }
}

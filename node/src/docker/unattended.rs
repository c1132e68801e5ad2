//! Containers that end while their engine is away, as with `--live-restore`. The engine tells the driver only at its
//! return, and until then names and services would lead to a dead container.

use pontoon_store::model::object::Endpoint;
use pontoon_store::model::owner::Owner;
use tokio::task::spawn_blocking;
use tracing::{info, warn};

use crate::kernel;
use crate::member::Member;

/// The containers that ran when the engine went away.
pub(super) struct Unattended {
    /// Endpoints, each with the inode of its network namespace.
    running: Vec<(Endpoint, u64)>,
}

impl Unattended {
    /// Finds the containers with a process. The others are left alone: their processes can be invisible, as in a virtual
    /// machine, or for a daemon with its own process ids.
    pub(super) async fn find(member: &Member) -> Self {
        let is_of_engine = |endpoint: &&Endpoint| endpoint.owner() == Owner::Engine;
        let with_inode = |endpoint: &Endpoint| Some((endpoint.clone(), kernel::inode_of(endpoint.sandbox()?)?));
        let running =
            member.view().endpoints_of_node(member.node()).filter(is_of_engine).filter_map(with_inode).collect();

        let mut found = Self { running };
        found.take_ended().await;
        found
    }

    /// Records the stop of each container whose last process has ended.
    pub(super) async fn stop_ended(&mut self, member: &Member) {
        for endpoint in self.take_ended().await {
            info!(container = endpoint.name, "a container has ended while Docker is away");

            if let Err(error) = member.table().record_stop(&endpoint).await {
                warn!(container = endpoint.name, %error, "cannot record the end of a container");
            }
        }
    }

    /// Removes and returns the endpoints whose namespace has no process.
    async fn take_ended(&mut self) -> Vec<Endpoint> {
        if self.running.is_empty() {
            return Vec::new();
        }

        let Ok(Ok(in_use)) = spawn_blocking(kernel::namespaces_in_use).await else { return Vec::new() };
        self.running.extract_if(.., |(_, inode)| !in_use.contains(inode)).map(|(endpoint, _)| endpoint).collect()
    }
}

//! Facts about this host's container engine that the cluster's state does not have.

mod quorum;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use ipnet::IpNet;
use parking_lot::Mutex;
use pontoon_rules::containers::inventory::Inventory;
use pontoon_rules::containers::seen::Observation;
use pontoon_rules::features::dns::StoredNetwork;
use pontoon_store::model::object::{HostRoute, Labels};
use pontoon_store::model::state::State;
use pontoon_store::rt::{Instant, timeout, watch};
use tokio::sync::Notify;

use pontoon_rules::dataplane::observed::HostFacts;
pub(crate) use quorum::QuorumMonitor;

use crate::kernel;
use crate::kernel::route_watch::RouteWatch;

/// Maximum age of a created container that is expected to start next. `docker run` starts a container within a second,
/// on a busy host within a few seconds.
const FRESH_AGE: Duration = Duration::from_secs(10);
/// Maximum time to wait for the event of a created container.
const EVENT_TIMEOUT: Duration = Duration::from_secs(1);

/// Facts about this host's container engine that the cluster's state does not have.
#[derive(Debug, Default)]
pub(crate) struct EngineFacts {
    /// Requests a scan of all containers, after a change for which the engine sends no event.
    pub(crate) unannounced: Notify,
    /// Containers that may start next.
    pub(crate) starts: Starts,
    /// Locked during a test for a running prune. Two tests at once would take each other for a prune.
    pub(crate) prune_test: tokio::sync::Mutex<()>,
    /// Record of whether the cluster answers the engine's requests.
    pub(crate) quorum: QuorumMonitor,
    /// Name and version of the engine; empty while the sync loop has no connection.
    version: Mutex<String>,
    /// True if the engine can miscount the endpoints that end at the same moment.
    pub(crate) miscounts_endpoints: AtomicBool,
    /// Ranges from which the engine takes the subnets of its own networks.
    pub(crate) pools: Mutex<Vec<IpNet>>,
    /// Subnets of the engine's networks of other drivers.
    pub(crate) foreign_subnets: Mutex<BTreeSet<IpNet>>,
    /// Result of the latest scan, also of an earlier connection. The features read the rows instead.
    pub(crate) observed: watch::Sender<Option<Arc<Observation>>>,
    /// Number of connections that the sync loop has made. A new connection can mean a restarted engine.
    pub(crate) connections: AtomicU64,
    /// Files of the running engine.
    pub(crate) files: Mutex<Option<Arc<dyn EngineFiles>>>,
    /// Began before the latest comparison of the host's routes with the facts of the reconcile loop.
    pub(crate) routes: tokio::sync::Mutex<Option<RouteWatch>>,
    /// Labels that the cluster from before a recovery had, by the id of their container.
    pub(crate) carried_labels: Mutex<BTreeMap<String, Labels>>,
    /// Folder of the engine's data.
    pub(crate) root: Mutex<Option<PathBuf>>,
    /// Containers and networks for discovery; `None` while no network has discovery, and until the engine is read.
    pub(crate) inventory: watch::Sender<Option<Arc<Inventory>>>,
    /// Processes of the running containers in the inventory, by the id of the container.
    pub(crate) processes: Mutex<BTreeMap<String, Arc<ContainerProcess>>>,
}

/// The facts in Docker's files that a container needs before its start. The methods take a container's id, and block.
pub(crate) trait EngineFiles: Debug + Send + Sync {
    /// Returns the servers from the option `--dns` of the container, or else of the engine; `None` if unreadable.
    fn name_servers(&self, container: &str) -> Option<Vec<String>>;

    /// Returns the values of the container's option `--add-host`; `None` if unreadable.
    fn extra_hosts(&self, container: &str) -> Option<Vec<String>>;

    /// Returns the container's addresses on the network with this name.
    fn addresses(&self, container: &str, network: &str) -> Vec<IpAddr>;

    /// Returns the container's settings on each of its networks; `None` if unreadable.
    fn networks(&self, container: &str) -> Option<Vec<StoredNetwork>>;

    /// Returns whether a container in any state has a name on a network; `None` if unreadable. `network` is a name or the
    /// beginning of an id.
    fn has_name(&self, network: &str, name: &str) -> Option<bool>;

    /// Returns the option `gw-priority` of each network, by the network's name or id; `None` if unreadable.
    fn gateway_priorities(&self, container: &str) -> Option<BTreeMap<String, i64>>;

    /// Returns whether the container has the capability `NET_ADMIN`; `None` if unreadable.
    fn is_network_admin(&self, container: &str) -> Option<bool>;
}

/// Facts about a running container that discovery needs on the container's host, and never serves.
#[derive(Debug, Default)]
pub(crate) struct ContainerProcess {
    /// Id of the first process, on the host.
    pub(crate) pid: u32,
    /// Paths on the host that the container mounts.
    pub(crate) mounted: Vec<PathBuf>,
}

impl EngineFacts {
    /// Returns the labels that have counted for a container. Only those count once its image is gone.
    pub(crate) fn reported_labels(&self, state: &State, container: &str) -> Labels {
        let known = state.workloads.values().find(|workload| workload.container_id.as_deref() == Some(container));
        if let Some(workload) = known {
            return workload.labels.clone();
        }

        self.carried_labels.lock().get(container).cloned().unwrap_or_default()
    }

    /// Returns the inventory. While the engine does not answer, a container whose process has ended counts as exited: a
    /// stopping engine answers no inspection, and no endpoint ends with a container on the host's network.
    pub(crate) fn current_inventory(&self) -> Option<Arc<Inventory>> {
        let mut inventory = self.inventory.borrow().clone()?;
        if !self.version().is_empty() {
            return Some(inventory);
        }

        let processes = self.processes.lock().clone();
        for (id, _) in processes.iter().filter(|(_, process)| kernel::namespace_inode(process.pid).is_none()) {
            if let Some(container) = Arc::make_mut(&mut inventory).containers.get_mut(id) {
                "exited".clone_into(&mut Arc::make_mut(container).listed.status);
            }
        }
        Some(inventory)
    }

    /// Returns name and version of the engine. Empty if the engine is unreachable.
    pub(crate) fn version(&self) -> String {
        self.version.lock().clone()
    }

    /// Adds the engine's pools to the routes of the host. Returns name and version of the engine.
    pub(crate) fn describe(&self, facts: &mut HostFacts) -> String {
        let route = |pool: &IpNet| HostRoute { destination: pool.trunc(), device: HostRoute::ENGINE_POOL.to_owned() };
        facts.routes.extend(self.pools.lock().iter().map(route));
        facts.routes.sort();
        facts.routes.dedup();

        self.version()
    }

    /// Sets name and version of the engine. Empty: the engine is unreachable.
    pub(crate) fn set_version(&self, version: &str) {
        version.clone_into(&mut self.version.lock());
    }
}

/// Containers that may start next. Before version 29, an engine requests an address without the name of the container.
#[derive(Debug, Default)]
pub(crate) struct Starts {
    /// Containers that were created and have never started, by id.
    fresh: Mutex<BTreeMap<String, CreatedContainer>>,
    /// Wakes requests that wait for the event of a created container.
    created: Notify,
}

/// Container that was created and has never started.
#[derive(Debug)]
struct CreatedContainer {
    /// Name; empty if the cluster cannot accept the name.
    name: String,
    /// Name of the container that this one replaces, if the names differ.
    predecessor: Option<String>,
    /// Arrival of the engine's event.
    since: Instant,
}

/// Created containers that have not started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fresh {
    /// Name of the container. Empty if there are several.
    pub(crate) name: String,
    /// True if a container was created within [`FRESH_AGE`].
    pub(crate) is_recent: bool,
}

impl Starts {
    /// Returns the created containers that have not started, or `None` without any.
    pub(crate) fn fresh(&self) -> Option<Fresh> {
        self.fresh_at(Instant::now())
    }

    /// Returns the created containers that have not started. Waits a moment for the first one: on a busy host, the
    /// event of a created container can arrive after the engine's request for its address.
    pub(crate) async fn wait_fresh(&self) -> Option<Fresh> {
        let created = async {
            loop {
                // Subscribe before the test, so that an event in between is not lost.
                let created = self.created.notified();
                if let Some(fresh) = self.fresh() {
                    return fresh;
                }
                created.await;
            }
        };

        timeout(EVENT_TIMEOUT, created).await.ok()
    }

    fn fresh_at(&self, now: Instant) -> Option<Fresh> {
        let fresh = &self.fresh.lock();
        let first = fresh.values().next()?;

        let name = if fresh.len() == 1 { first.name.clone() } else { String::new() };
        let is_recent = fresh.values().any(|container| now.saturating_duration_since(container.since) < FRESH_AGE);
        Some(Fresh { name, is_recent })
    }

    /// Returns the created containers that have not started, by id. Each has the name under which it has had an address.
    pub(crate) fn never_started(&self) -> BTreeMap<String, String> {
        let name = |container: &CreatedContainer| container.predecessor.as_ref().unwrap_or(&container.name).clone();
        self.fresh.lock().iter().map(|(id, container)| (id.clone(), name(container))).collect()
    }

    /// Returns the name under which a starting container has had an address.
    pub(crate) fn earlier_name(&self, name: &str) -> String {
        let fresh = &self.fresh.lock();
        let predecessor =
            fresh.values().find(|container| container.name == name).and_then(|new| new.predecessor.clone());
        predecessor.unwrap_or_else(|| name.to_owned())
    }

    /// Returns whether a container was created and has not started yet.
    pub(crate) fn is_fresh(&self, id: &str) -> bool {
        self.fresh.lock().contains_key(id)
    }

    /// Records a created container.
    pub(crate) fn created(&self, id: &str, name: &str, predecessor: Option<String>) {
        // An event without an id identifies no container.
        if !id.is_empty() {
            let container = CreatedContainer { name: name.to_owned(), predecessor, since: Instant::now() };
            self.fresh.lock().insert(id.to_owned(), container);
            self.created.notify_waiters();
        }
    }

    /// Records the new name of a container. Compose creates a successor under a temporary name.
    pub(crate) fn renamed(&self, id: &str, name: &str) {
        if let Some(container) = self.fresh.lock().get_mut(id) {
            name.clone_into(&mut container.name);
        }
    }

    /// Records that a container has started, or was removed.
    pub(crate) fn started_or_gone(&self, id: &str) {
        self.fresh.lock().remove(id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_that_was_created_is_the_likeliest_for_a_moment() {
        let (starts, fresh) = (Starts::default(), |name: &str, is_recent| Fresh { name: name.into(), is_recent });
        assert_eq!(starts.fresh(), None);
        starts.created("", "nobody", None);
        assert_eq!(starts.fresh(), None, "an empty id names nothing");
        starts.created("1", "c1", None);
        assert_eq!(starts.fresh(), Some(fresh("c1", true)));
        assert_eq!(starts.fresh_at(Instant::now() + FRESH_AGE), Some(fresh("c1", false)));
        starts.created("2", "c2", None);
        assert_eq!(starts.fresh(), Some(fresh("", true)));
        starts.started_or_gone("1");
        starts.started_or_gone("2");
        assert_eq!(starts.fresh(), None);
    }

    /// On a busy host, the event with the container's name can arrive after the request for the address.
    #[tokio::test]
    async fn a_request_waits_for_the_event_of_its_container() {
        let starts = Starts::default();
        let (fresh, ()) = tokio::join!(starts.wait_fresh(), async { starts.created("1", "db", None) });
        assert_eq!(fresh.map(|fresh| fresh.name).as_deref(), Some("db"));
    }
}

//! Facts about this host's container engine that the cluster's state does not have.

mod quorum;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use ipnet::IpNet;
use parking_lot::Mutex;
use pontoon_rules::containers::inventory::Inventory;
use pontoon_rules::containers::seen::Observation;
use pontoon_rules::engine::{Removal, is_of_older_compose};
use pontoon_store::model::command::CreateNetwork;
use pontoon_store::model::id::{NetworkId, NodeId};
use pontoon_store::model::object::{HostRoute, Labels, Network};
use pontoon_store::model::state::State;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use pontoon_rules::dataplane::observed::HostFacts;
pub(crate) use quorum::QuorumMonitor;

/// Maximum age of a created container that is expected to start next. `docker run` starts a container within a second,
/// on a busy host within a few seconds.
const FRESH_AGE: Duration = Duration::from_secs(10);
/// Maximum time to wait for the event of a created container.
const EVENT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time the engine takes to remove a network after announcing the removal.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(20);

/// Facts about this host's container engine that the cluster's state does not have.
#[derive(Debug, Default)]
pub(crate) struct EngineFacts {
    /// Requests a scan of all containers, after a change for which the engine sends no event.
    pub(crate) unannounced: Notify,
    /// Containers that may start next.
    pub(crate) starts: Starts,
    /// Networks that are being created or removed.
    pub(crate) networks: NetworkChanges,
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
    pub(crate) observed: Mutex<Option<Arc<Observation>>>,
    /// Labels that the cluster from before a recovery had, by the id of their container.
    pub(crate) carried_labels: Mutex<BTreeMap<String, Labels>>,
    /// Folder of the engine's data.
    pub(crate) root: Mutex<Option<PathBuf>>,
    /// Containers and networks for discovery; `None` while no network has discovery, and until the engine is read.
    pub(crate) inventory: watch::Sender<Option<Arc<Inventory>>>,
    /// Processes of the running containers in the inventory, by the id of the container.
    pub(crate) processes: Mutex<BTreeMap<String, Arc<ContainerProcess>>>,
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

        // A restarted engine requests all its subnets again, and some of them become claims.
        self.networks.in_use.lock().clear();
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
        let is_recent = fresh.values().any(|container| now.duration_since(container.since) < FRESH_AGE);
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

/// Networks that this daemon creates in the engine, and networks that the engine removes.
#[derive(Debug, Default)]
pub(crate) struct NetworkChanges {
    /// Network that this daemon creates in the engine, until the cluster knows the engine's id of the network.
    creating: watch::Sender<Option<Network>>,
    /// Removals that the engine has announced, by the engine's id of the network.
    removed: Mutex<BTreeMap<String, AnnouncedRemoval>>,
    /// Networks that a user has created as copies of networks of the cluster, by engine id, until the cluster knows.
    adopted: Mutex<BTreeMap<String, NetworkId>>,
    /// Subnets that the cluster has chosen for new networks of the engine, until the creation ends.
    chosen: Mutex<BTreeSet<IpNet>>,
    /// Subnets of the networks that the connected engine has created, once for each network, until their release.
    in_use: Mutex<Vec<IpNet>>,
    /// Pools that the engine has got without a majority, until their release.
    pub(crate) handles: Mutex<BTreeSet<IpNet>>,
    /// Requests for networks by engine id, until the cluster has accepted the name.
    pub(crate) requests: Mutex<BTreeMap<String, NetworkRequest>>,
    /// Networks of the cluster whose copy a user has removed, until the engine has a copy again.
    pub(crate) vacancies: Mutex<BTreeMap<NetworkId, Vacancy>>,
    /// Locked during a test for a running prune. Two tests at once would take each other for a prune.
    pub(crate) prune_test: tokio::sync::Mutex<()>,
}

/// Removal of a network that the engine has announced to the driver.
#[derive(Debug)]
struct AnnouncedRemoval {
    /// Time of the announcement.
    since: Instant,
    /// True once the driver no longer tries to remove the network from the cluster.
    has_ended: bool,
}

/// Request of the engine for a network whose name and labels are still unknown.
#[derive(Debug, Clone)]
pub(crate) struct NetworkRequest {
    /// Settings, without the subnets that the cluster has chosen.
    pub(crate) settings: CreateNetwork,
    /// Network of the cluster that has a requested subnet or the requested VNI. The request must have its name.
    pub(crate) original: Option<NetworkId>,
    /// First addresses of the pools that the engine has got without a majority.
    pub(crate) handles: BTreeSet<IpAddr>,
}

/// Removal of the engine's copy of a network.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Vacancy {
    /// Time of the removal.
    pub(crate) since: Instant,
    /// Cause.
    pub(crate) removal: Removal,
}

impl NetworkChanges {
    /// Records that the engine removes a network. The latest list of the engine's networks may still contain the
    /// network.
    pub(crate) fn removes(&self, network: &str) {
        self.end_adoption(network);

        let mut removed = self.removed.lock();
        removed.retain(|_, removal| removal.since.elapsed() < REMOVAL_TIMEOUT);
        removed.insert(network.to_owned(), AnnouncedRemoval { since: Instant::now(), has_ended: false });
    }

    /// Records that the driver no longer tries to remove a network from the cluster.
    pub(crate) fn end_removal(&self, network: &str) {
        if let Some(removal) = self.removed.lock().get_mut(network) {
            removal.has_ended = true;
        }
    }

    /// Returns whether the engine has announced the removal of a network within [`REMOVAL_TIMEOUT`].
    pub(crate) fn is_removed(&self, network: &str) -> bool {
        self.removed.lock().get(network).is_some_and(|removal| removal.since.elapsed() < REMOVAL_TIMEOUT)
    }

    /// Returns whether the engine of node `me` has a network.
    pub(crate) fn has_copy(&self, state: &State, me: NodeId, network: NetworkId) -> bool {
        // A late report of the containers can bring a removed copy back into the state.
        state.engine_networks.get(&(network, me)).is_some_and(|copy| !self.is_removed(&copy.id))
    }

    /// Returns the handles of a new network of the engine.
    pub(crate) fn handles_of(&self, copy: &str) -> BTreeSet<IpAddr> {
        self.requests.lock().get(copy).map(|request| request.handles.clone()).unwrap_or_default()
    }

    /// Returns whether the driver has handled the removal of a network.
    pub(crate) fn has_removed(&self, network: &str) -> bool {
        self.removed.lock().get(network).is_some_and(|removal| removal.has_ended)
    }

    /// Records that a user's network of the engine is the copy of a network of the cluster, if the names are equal.
    pub(crate) fn adopt(&self, copy: &str, network: NetworkId) {
        self.adopted.lock().insert(copy.to_owned(), network);
    }

    /// Returns the network of the cluster for a copy that the cluster does not know yet.
    pub(crate) fn adopted(&self, copy: &str) -> Option<NetworkId> {
        self.adopted.lock().get(copy).copied()
    }

    /// Records that the engine's copy of a network is removed now.
    pub(crate) fn vacate(&self, network: NetworkId, removal: Removal) {
        self.vacancies.lock().insert(network, Vacancy { since: Instant::now(), removal });
    }

    /// Returns a warning for each network that stays out of the engine for minutes.
    pub(crate) fn vacancy_warnings(&self, state: &State, me: NodeId) -> Vec<String> {
        let vacancies = self.vacancies.lock();
        let missing = vacancies.keys().filter(|id| !state.engine_networks.contains_key(&(**id, me)));
        let networks = missing.filter_map(|id| state.networks.get(id));

        networks.filter(|network| is_of_older_compose(network)).map(vacancy_warning).collect()
    }

    /// Forgets a new network of the engine and its request: the cluster knows the network, or the network is gone.
    pub(crate) fn end_adoption(&self, copy: &str) {
        self.adopted.lock().remove(copy);
        self.requests.lock().remove(copy);
    }

    /// Records whether the cluster has chosen the subnet of a new network. Otherwise the user has given the subnet.
    pub(crate) fn set_chosen(&self, subnet: IpNet, is_chosen: bool) {
        let mut chosen = self.chosen.lock();
        if is_chosen {
            chosen.insert(subnet);
        } else {
            chosen.remove(&subnet);
        }
    }

    /// Records that the engine has created a network with a subnet.
    pub(crate) fn begin_use(&self, subnet: IpNet) {
        self.set_chosen(subnet, false);
        self.in_use.lock().push(subnet);
    }

    /// Records the release of a subnet. Returns whether the release belongs to a network or a copy, and not to a claim.
    pub(crate) fn end_use(&self, subnet: IpNet) -> bool {
        let mut in_use = self.in_use.lock();
        let Some(position) = in_use.iter().position(|used| *used == subnet) else {
            return self.creating(subnet).is_some();
        };

        in_use.swap_remove(position);
        true
    }

    /// Returns whether the cluster has chosen the subnet of a new network.
    pub(crate) fn is_chosen(&self, subnet: IpNet) -> bool {
        self.chosen.lock().contains(&subnet)
    }

    /// Records that this daemon creates a network in the engine, until the returned guard is dropped.
    pub(crate) fn begin_creating(&self, network: Network) -> CreatingNetwork<'_> {
        self.creating.send_replace(Some(network));
        CreatingNetwork(self)
    }

    /// Returns the network with a subnet that this daemon is creating in the engine. The cluster may have removed the
    /// network meanwhile.
    pub(crate) fn creating(&self, cidr: IpNet) -> Option<Network> {
        self.creating.borrow().clone().filter(|network| network.subnets.iter().any(|subnet| subnet.cidr == cidr))
    }

    /// Waits until the current creation of a network has ended, if any.
    pub(crate) async fn wait_created(&self) {
        let mut creating = self.creating.subscribe();
        if creating.borrow_and_update().is_some() {
            // Cannot fail, because `self` has the sender.
            let _ = creating.changed().await;
        }
    }
}

fn vacancy_warning(network: &Network) -> String {
    format!(
        "network {} is missing in Docker since its removal there, although the cluster still uses it; run docker \
         compose up for its project, or wait for its return",
        network.name
    )
}

/// Guard for a network that is being created in the engine.
#[derive(Debug)]
pub(crate) struct CreatingNetwork<'a>(&'a NetworkChanges);

impl Drop for CreatingNetwork<'_> {
    fn drop(&mut self) {
        self.0.creating.send_replace(None);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_request_waits_for_the_current_creation_only() {
        let networks = NetworkChanges::default();
        assert_eq!(networks.wait_created().now_or_never(), Some(()));
        let network = pontoon_rules::fixtures::small_state().networks.values().next().unwrap().clone();
        let first = networks.begin_creating(network.clone());
        let mut request = Box::pin(networks.wait_created());
        assert_eq!(request.as_mut().now_or_never(), None);
        drop(first);
        let _second = networks.begin_creating(network);
        assert_eq!(request.now_or_never(), Some(()));
    }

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

    #[test]
    fn a_network_that_the_engine_removes_is_not_taken_for_there() {
        let networks = NetworkChanges::default();
        networks.removes("abc");
        assert!(networks.is_removed("abc") && !networks.is_removed("def"));
    }
}

//! The containers of this node. [`pontoon_rules::containers::table`] decides; these modules have the disk
//! and the network.
//!
//! The log leases a *block* of unused addresses to each node. The node gives them to containers in its table, and
//! reports the rows afterwards (docs/decisions/ownership.md). The endpoint of a stopped container is *stopped*, and
//! keeps its addresses. The view also has the takeovers of roles that another host has missed, and the
//! addresses of the drafts that have given way.
//!
//! - `file`: the table on disk
//! - `creation`: creates the table from the log
//! - `plain`: starts and stops as writes of the log, until then
//! - `attached`: the rows of `pontoon attach`, whose changes wait for the log
//! - `networks`: the rows of the engine's networks
//! - `records`: the labels of the containers of podman and CNI
//! - `past`: the addresses on removed networks
//! - `view`: the replica with the rows that the log lacks
//! - `reporter`: carries the table's changes into the log
//! - `sharing`: carries them to the other nodes, while the log takes no report
//! - `roles`: the roles of `pontoon.single`, which share the file of the table
//! - `workloads`: writes the labels of the containers into their rows
//! - `ipv6`: records the containers that have switched IPv6 off
//! - `removal`: finishes the reports before a network's removal, and keeps the wish for a later one
//! - `takeover`: addresses that move from a dead host
//! - `announcer`: tells containers of new MACs
//! - `throttle`: limits the notices of commits

pub(crate) mod announcer;
mod attached;
pub(crate) mod creation;
mod file;
pub(crate) mod ipv6;
mod networks;
mod past;
mod plain;
pub(crate) mod records;
pub(crate) mod removal;
pub(crate) mod reporter;
mod roles;
pub(crate) mod sharing;
mod takeover;
mod throttle;
pub(crate) mod view;
pub(crate) mod workloads;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_rules::containers::single::Roles;
use pontoon_rules::containers::table::{Answer, Comparison, ContainerNames, Context, Event, RuntimeStart, Table};
use pontoon_rules::diagnosis::warnings::Code;
use pontoon_rules::engine::networks::NetworkTable;
use pontoon_store::Store;
use pontoon_store::model::command::Command;
use pontoon_store::model::declaration::DraftNetwork;
use pontoon_store::model::host_link::ReportPorts;
use pontoon_store::model::id::{ClusterId, NetworkId, NodeId};
use pontoon_store::model::log_index::LogIndex;
use pontoon_store::model::object::{Endpoint, EngineNetwork, NodeState};
use pontoon_store::model::rejection::{Reason, Rejection};
use pontoon_store::model::workload::Workload;
use pontoon_store::rt::{Instant, sleep, spawn_blocking, timeout, wall_clock, watch};
use tokio::sync::{OnceCell, RwLock, RwLockReadGuard, SetOnce};
use tracing::warn;

use self::file::TableFile;
use self::past::PastFile;
use self::plain::PlainWrites;
use self::records::RecordFiles;
use self::throttle::Throttle;
use self::view::ViewCache;
use super::journal::Reuses;
use super::{Member, WRITE_DEADLINE};
use crate::error::{DaemonError, ErrorKind};
use crate::host;

/// Cure for each of [`Table::losses`], which has only texts.
const LOSS_CURE: &str = "follow the advice in the evidence, or create the container again";
/// Maximum time for which the engine waits for a report. Usually [`sharing`] ends the wait sooner.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// The containers of this node. Survives a change of the node's role.
#[derive(Debug)]
pub(crate) struct Containers {
    node: NodeId,
    /// Folder of the table.
    pub(super) folder: PathBuf,
    /// Locked from a decision until its result is on disk and visible.
    file: Arc<tokio::sync::Mutex<TableFile>>,
    /// Locked for writing during the creation of the table, which must not miss a plain write.
    creation: RwLock<()>,
    past: PastFile,
    pub(crate) records: RecordFiles,
    /// Set once this host is known to have podman or CNI.
    pub(crate) has_runtime: SetOnce<()>,
    tables: Mutex<Tables>,
    /// The rows of the engine's networks. Without a table, they are only in memory.
    networks: Mutex<Arc<NetworkTable>>,
    cache: Mutex<ViewCache>,
    /// The latest comparison of the local table with the replica.
    comparison: Mutex<Arc<Comparison>>,
    /// Index of the replica. Also notifies of each change of the tables.
    changes: watch::Sender<LogIndex>,
    /// True if the latest run of the reporter has failed.
    is_report_failing: watch::Sender<bool>,
    /// Set once the other nodes have told their takeovers.
    has_asked: OnceCell<()>,
}

/// The tables that the view has besides the replica.
#[derive(Debug, Default)]
struct Tables {
    /// `None`: the cluster has an older node, or the table was lost. Each start then goes through the log.
    local: Option<Arc<Table>>,
    /// Roles of the containers with the label `pontoon.single`.
    roles: Arc<Roles>,
    /// Rows that other nodes have sent directly.
    peers: BTreeMap<NodeId, Table>,
    /// Starts in the journal of an earlier release, until the log has them.
    reuses: Reuses,
    /// Number of changes.
    revision: u64,
}

/// The fate of a change that the disk refuses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Unwritten {
    /// The error means that nothing has changed.
    Discard,
    /// The change holds in memory, and the next successful write includes it.
    Keep,
}

impl Containers {
    /// Reads the table in a folder.
    pub(crate) fn open(folder: &Path, cluster: ClusterId, node: NodeId, reuses: Reuses) -> Result<Self, DaemonError> {
        let mut file = TableFile::new(folder, cluster, node);
        let local = file.read().map_err(|error| file.error("read", &error))?.map(Arc::new);
        let (changes, _) = watch::channel(LogIndex::ZERO);
        let roles = Arc::new(roles::at_start(folder, file.roles(), local.as_deref()));

        Ok(Self {
            node,
            folder: folder.to_owned(),
            networks: Mutex::new(file.networks()),
            file: Arc::new(tokio::sync::Mutex::new(file)),
            creation: RwLock::default(),
            past: PastFile::open(folder),
            records: RecordFiles::open(folder),
            has_runtime: SetOnce::new(),
            tables: Mutex::new(Tables { local, roles, reuses, ..Tables::default() }),
            cache: Mutex::default(),
            comparison: Mutex::default(),
            changes,
            is_report_failing: watch::Sender::default(),
            has_asked: OnceCell::new(),
        })
    }

    /// Returns a receiver that wakes at each change of the view.
    pub(crate) fn changes(&self) -> watch::Receiver<LogIndex> {
        self.changes.subscribe()
    }

    /// Passes the changes of the replica on to [`Self::changes`].
    pub(crate) async fn forward_changes(&self, store: &Store) {
        let mut applied = store.applied();
        let mut throttle = Throttle::new(Instant::now());

        loop {
            let index = *applied.borrow_and_update();
            self.changes.send_replace(index);

            if let Some(pause) = throttle.count(Instant::now()) {
                sleep(pause).await;
            }
            if applied.changed().await.is_err() {
                return;
            }
        }
    }

    /// Records that this host has podman or CNI. The host then asks for a block on each network.
    pub(crate) fn note_runtime(&self) {
        if self.has_runtime.set(()).is_ok() {
            self.changes.send_modify(|_| {});
        }
    }

    /// Returns a number that grows with each change of the view that is no change of the replica.
    pub(crate) fn revision(&self) -> u64 {
        self.tables.lock().revision
    }

    /// Waits until the view has the changes of the table that have begun.
    pub(crate) async fn flush(&self) {
        drop(self.file.lock().await);
    }

    /// Changes the tables. `change` returns whether readers can see a difference.
    fn publish(&self, change: impl FnOnce(&mut Tables) -> bool) {
        let mut tables = self.tables.lock();
        if change(&mut tables) {
            tables.revision += 1;
            drop(tables);
            self.changes.send_modify(|_| {});
        }
    }
}

/// The table of this host, together with the member whose replica its decisions need.
#[derive(Clone, Copy)]
pub(crate) struct HostTable<'a> {
    pub(super) member: &'a Member,
}

impl<'a> HostTable<'a> {
    /// Returns the table's content, if the node has a table.
    pub(crate) fn get(self) -> Option<Arc<Table>> {
        self.member.containers.tables.lock().local.clone()
    }

    /// Returns the table's content. Empty if the node has no table.
    pub(crate) fn current(self) -> Arc<Table> {
        self.get().unwrap_or_default()
    }

    /// Returns whether this node starts and stops containers without the log.
    pub(crate) fn exists(self) -> bool {
        self.get().is_some()
    }

    /// Gives an event to the table. Returns when the result is on disk and in the view. Without a table, the event
    /// becomes a [plain] write.
    pub(crate) async fn record(self, network: NetworkId, event: Event) -> Result<Answer, DaemonError> {
        self.record_until(Instant::now() + WRITE_DEADLINE, network, event).await
    }

    /// Records an event like [`Self::record`], with a deadline for a plain write.
    pub(crate) async fn record_until(
        self,
        end: Instant,
        network: NetworkId,
        event: Event,
    ) -> Result<Answer, DaemonError> {
        if let Some(_no_creation) = self.missing().await {
            return PlainWrites { member: self.member, network, end }.handle(event).await;
        }

        // The table of an old copy of the data folder can have addresses that this node has returned since.
        if matches!(event, Event::Requested(_)) && self.member.store.may_be_older() {
            self.member.refresh().await?;
        }

        let step = |table: &mut Table, context: Context<'_>| {
            self.check_not_ended(&event)?;
            let comparison = self.member.containers.compare(&self.member.store, table, context.replica);
            table.step_after(&comparison, context, network, event)
        };
        Ok(self.change(step).await??)
    }

    /// Returns a guard if the node has no table. The node creates none while the guard lives.
    async fn missing(self) -> Option<RwLockReadGuard<'a, ()>> {
        if self.exists() {
            return None;
        }

        let no_creation = self.member.containers.creation.read().await;
        (!self.exists()).then_some(no_creation)
    }

    /// Refuses the start of an endpoint that the engine has ended. The repetition of a running container's start can wait
    /// for its address, and the container can stop meanwhile.
    fn check_not_ended(self, event: &Event) -> Result<(), Rejection> {
        match event {
            Event::Started(start) if self.member.local_endpoints.has_ended_in_engine(&start.engine_id) => {
                Err(Rejection::new(Reason::EndpointNotFound, "the container has stopped meanwhile", "start it again"))
            }
            _ => Ok(()),
        }
    }

    /// Records the container of a starting endpoint. No reader sees the names without the labels.
    pub(crate) async fn record_identity(
        self,
        endpoint: &Endpoint,
        names: ContainerNames,
        workload: Workload,
    ) -> Result<(), DaemonError> {
        let identified = Event::Identified(endpoint.engine_id.clone().unwrap_or_default(), names);

        let record = |table: &mut Table, context: Context<'_>| -> Result<Answer, Rejection> {
            table.step(context, endpoint.network, identified)?;
            table.step(context, endpoint.network, Event::Labelled(workload))
        };
        self.change(record).await??;
        Ok(())
    }

    /// Records the start of a container of podman or CNI.
    pub(crate) async fn record_start(self, network: NetworkId, new: RuntimeStart) -> Result<Answer, DaemonError> {
        Ok(self.change(|table, context| table.start_in_runtime(context, network, new)).await??)
    }

    /// Returns whether this node may have addresses on a network that containers had on a removed network.
    pub(crate) fn has_past(self, network: NetworkId) -> bool {
        let table = self.current();
        self.exists() && self.member.containers.past.lock().may_return(&table, network)
    }

    /// Keeps the addresses that containers with these names had on a removed network, if this node has them again.
    pub(crate) async fn restore_past(self, network: NetworkId, names: Vec<&str>) -> Result<(), DaemonError> {
        let past = self.member.containers.past.of(names);
        if past.is_empty() || !self.exists() {
            return Ok(());
        }

        self.change(|table, context| table.restore(context, network, &past)).await
    }

    /// Records the engine's copy of a network. The copy of a network without its final name is known to the log only.
    pub(crate) async fn record_copy(self, copy: EngineNetwork) -> Result<(), DaemonError> {
        let is_provisional = self.member.view().networks.get(&copy.network).map(|network| network.provisional);

        match is_provisional {
            Some(true) => self.member.propose(Command::ReportEngineNetwork(copy), None).await.map(drop),
            None if copy.is_removed() => Ok(()),
            // The table refuses the copy of a removed network at once. The log would need a majority for that.
            _ => self.record(copy.network, Event::Copied(copy, BTreeSet::new())).await.map(drop),
        }
    }

    /// Adds a network that the engine has created without a majority.
    pub(crate) async fn declare_network(self, draft: DraftNetwork) -> Result<(), DaemonError> {
        self.change(|table, context| table.declare_network(context, draft)).await??;
        Ok(())
    }

    /// Records the ports that this host serves on a network for which it [declares](Self::declares).
    pub(crate) async fn declare_link(self, ports: ReportPorts) -> Result<(), DaemonError> {
        Ok(self.change(|table, context| table.declare_link(context, ports)).await??)
    }

    /// Returns whether this host creates the services and ports on a network itself, because the log takes no report.
    pub(crate) fn declares(self, network: NetworkId) -> bool {
        self.current().holdings.get(&network).is_some_and(|holding| holding.declares(&self.member.replica()))
    }

    /// Records that the engine no longer has a network.
    pub(crate) async fn forget_copy(self, network: NetworkId) -> Result<(), DaemonError> {
        self.record_copy(EngineNetwork::removed(network, self.member.node)).await
    }

    /// Records the end of an engine's endpoint, and removes its interface.
    pub(super) async fn record_stop(self, endpoint: &Endpoint) -> Result<(), DaemonError> {
        self.record(endpoint.network, Event::Stopped(endpoint.engine_id.clone().unwrap_or_default())).await?;

        // No pass runs until a peer has confirmed the data folder, and a starting engine must not wait for that.
        if self.member.store.may_be_older() {
            return Ok(());
        }

        let pass = self.member.reconciler.pass_for([endpoint.id]).await?;
        let Some(problem) = pass.not_removed.get(&endpoint.id) else { return Ok(()) };
        let message = format!("cannot remove the interface of endpoint {}: {problem}", endpoint.id);
        Err(DaemonError::new(ErrorKind::Kernel, message, "see pontoon status"))
    }

    /// Waits until the log has an endpoint's row, so that a user's next command on another host finds the change. Returns
    /// at once while the log takes no reports.
    pub(crate) async fn wait_reported(self, endpoint: &Endpoint) {
        let is_over = |_: &LogIndex| self.is_shared(endpoint.network) || self.is_reported(endpoint);

        let _ = timeout(REPORT_TIMEOUT, self.member.changes().wait_for(is_over)).await;
    }

    /// Returns whether the other hosts get the rows of a network directly.
    fn is_shared(self, network: NetworkId) -> bool {
        self.current().holdings.get(&network).is_some_and(|own| own.stock.is_shared)
    }

    /// Returns whether the log has the latest change of an endpoint's row.
    fn is_reported(self, endpoint: &Endpoint) -> bool {
        let Some(holding) = self.current().holdings.get(&endpoint.network).cloned() else { return true };

        let replica = self.member.replica();
        match holding.row(endpoint.id) {
            Some(row) => row.is_in(&replica),
            None => !endpoint.is_row() || !replica.endpoints.contains_key(&endpoint.id),
        }
    }

    /// Calls `decide` with the inputs of the table's pure functions. The replica is locked during the call.
    fn with_context<R>(self, decide: impl FnOnce(Context<'_>) -> R) -> R {
        let is_cut_off = self.member.store.live_leader().is_none() || !self.member.paths().outages().is_empty();
        let replica = &*self.member.replica();
        let has_absent_hosts = is_cut_off || replica.nodes.values().any(|node| node.state == NodeState::Down);

        decide(Context { replica, me: self.member.node, now: wall_clock(), random: host::random(), has_absent_hosts })
    }

    /// Waits until the replica outlasts a power cut. A log that hangs must stop no container.
    async fn sync_replica(self) {
        let _ = timeout(REPORT_TIMEOUT, self.member.store.sync_replica()).await;
    }

    /// Changes the table with the inputs of its pure functions, like [`Self::commit`].
    async fn change<R>(self, change: impl FnOnce(&mut Table, Context<'_>) -> R) -> Result<R, DaemonError> {
        let caught_up = |table: &mut Table, roles: &mut Arc<Roles>| {
            self.with_context(|context| {
                roles::catch_up(context, table, roles);
                change(table, context)
            })
        };
        self.commit(Unwritten::Discard, caught_up).await
    }

    /// Puts an earlier table and earlier roles in place of the present ones, as a disk does that loses written data.
    #[cfg(test)]
    pub(crate) async fn revert(self, table: Table, roles: Arc<Roles>) -> Result<(), DaemonError> {
        self.commit(Unwritten::Discard, |own_table, own_roles| (*own_table, *own_roles) = (table, roles)).await
    }

    /// Applies `change` to copies of the table and of the roles. Writes changed copies to disk in one step, and then puts
    /// them into the view.
    async fn commit<R>(
        self,
        unwritten: Unwritten,
        change: impl FnOnce(&mut Table, &mut Arc<Roles>) -> R,
    ) -> Result<R, DaemonError> {
        let mut file = self.member.containers.file.clone().lock_owned().await;
        let old = self.get();
        let old_roles = self.roles();

        let mut new = old.as_deref().cloned().unwrap_or_default();
        let mut roles = old_roles.clone();
        let result = change(&mut new, &mut roles);
        roles.mark(&mut new);

        let has_roles_on_disk = old_roles == roles && (roles.is_empty() || file.roles() == Some(&roles));
        if old.as_deref() == Some(&new) && has_roles_on_disk {
            return Ok(result);
        }

        if old.as_deref().is_some_and(|old| new.needs_synced_replica(old)) {
            self.sync_replica().await;
        }

        let displacements = self.displacements(old.as_deref(), &new);
        let losses = mem::take(&mut new.losses);
        let events = Arc::clone(&self.member.events);
        let warnings = Arc::clone(&self.member.warnings);

        // The thread also publishes the table, so that a cancelled request cannot leave the memory behind the disk.
        let containers = self.member.containers.clone();
        let has_folder = self.member.check_folder();
        let write = spawn_blocking(move || -> Result<(), DaemonError> {
            let written = has_folder
                .and_then(|()| file.write(old.as_deref(), &new, &roles).map_err(|error| file.error("write", &error)));
            if written.is_err() && unwritten == Unwritten::Discard {
                return written.map(drop);
            }

            if let Some(old) = &old {
                containers.past.add_removed(old, &new);
            }

            for event in displacements {
                warn!("{}", event.text);
                events.add([event]);
            }
            for loss in losses {
                warn!("{loss}");
                warnings.add_for_an_hour(Code::ChangeUndone.with(loss, LOSS_CURE));
            }

            containers.publish(|tables| {
                // The view also depends on the roles that another host has missed.
                let may_overrule = [&old_roles, &roles].iter().any(|roles| !roles.uninformed().is_empty());
                let has_new_roles = old_roles != roles;
                let is_visible = written
                    .as_ref()
                    .map_or(has_new_roles, |has_new_table| *has_new_table || may_overrule && has_new_roles);

                tables.local = Some(Arc::new(new));
                tables.roles = roles;
                is_visible
            });
            written.map(drop)
        });
        write.await.map_err(|error| DaemonError::bug(error.to_string()))??;
        Ok(result)
    }
}

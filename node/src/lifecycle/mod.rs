//! Entering, resuming and leaving a cluster membership.

mod address;
pub(crate) mod backup;
mod cleanup;
pub(crate) mod copy;
mod force_new_cluster;
mod init;
pub(crate) mod interfaces;
mod join;
mod leave;
pub(crate) mod lock;
mod moving;
mod rejoin;
pub(crate) mod renewal;
pub(crate) mod role;
pub(crate) mod token;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pontoon_proto::value::trimmed;
use pontoon_store::model::command::{AdmitNode, FEATURE_LEVEL};
use pontoon_store::model::id::RaftId;
use pontoon_store::rt::{fs, wall_clock};
use pontoon_store::{Requests, Store, StoreOptions, Timing};
use tokio::sync::MutexGuard;
use tokio::time::timeout;
use tracing::{info, warn};

use self::address::{data_address, first_advertise, peer_addresses};
pub use self::force_new_cluster::{recover, restore};
use crate::daemon::Daemon;
use crate::error::{DaemonError, ErrorKind};
use crate::identity::last_vote::RuntimeRecord;
use crate::identity::{DataDir, DataDirError, Membership};
use crate::kernel::{HostKernel, Linux};
use crate::member::containers::Containers;
use crate::member::endpoints::journal;
use crate::member::{CarriedState, Member};
use crate::{host, kernel};
pub(crate) use address::advertise_address;
pub use copy::reset;
pub use init::init;
pub(crate) use init::parse_pool;
pub use join::join;
pub use leave::leave;
pub(crate) use leave::still_voting;
pub use moving::move_to;

/// Maximum time to wait for the data folder. A certificate renewal may hold the folder, and so does a role change that
/// `pontoon status` already shows as complete.
const FOLDER_TIMEOUT: Duration = role::REQUESTS_TIMEOUT.saturating_add(Duration::from_secs(2));

/// Settings for a node that enters a cluster.
struct Entrant {
    name: String,
    advertise: SocketAddr,
    data_addr: IpAddr,
    voter_only: bool,
    /// Name or id of the node to replace. Empty for an additional node.
    replaces: String,
    behind_nat: bool,
}

/// Returns the command that admits this node to a cluster.
fn admit_command(data: &DataDir, entrant: &Entrant, raft_id: Option<RaftId>, attempt: u64) -> AdmitNode {
    AdmitNode {
        name: entrant.name.clone(),
        advertise: entrant.advertise,
        data_addr: entrant.data_addr,
        public_key: data.public_key(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        feature_level: FEATURE_LEVEL,
        raft_id,
        attempt,
        voter_only: entrant.voter_only,
        token: None,
        replaces: entrant.replaces.clone(),
        wireguard: !entrant.voter_only && kernel::has_wireguard(),
        behind_nat: entrant.behind_nat,
    }
}

/// Removes all of Pontoon's objects from this host's kernel. Returns the failures.
async fn clean_up(mut kernel: Box<dyn HostKernel>) -> Vec<String> {
    let removed = tokio::task::spawn_blocking(move || kernel.remove_all()).await;
    let failures = match removed {
        Ok(Ok(failures)) => failures,
        Ok(Err(error)) => vec![error],
        Err(error) => return vec![format!("the cleanup of this host was interrupted: {error}")],
    };

    failures.iter().map(|error| format!("could not remove an object from this host: {error}")).collect()
}

/// Removes the features from this host. They outlast [`clean_up`] for a rejoin. Returns the failures.
async fn remove_features(daemon: &Daemon) -> Vec<String> {
    let mut failures = Vec::new();
    for feature in daemon.features.iter() {
        failures.extend(feature.leave().await);
    }
    failures
}

/// Resumes the membership that the data folder records.
pub async fn resume(daemon: &Arc<Daemon>) -> Result<(), DaemonError> {
    let mut data = lock_data_dir(daemon).await?;
    data.finish_recovery()?;

    let Some(membership) = data.membership() else {
        // Remove the store of an unfinished init, join or leave.
        data.remove_store()?;
        if data.unclean() {
            clean_up_later(daemon, &mut data).await?;
        }
        return Ok(());
    };

    resume_as(daemon, &mut data, membership).await?;

    tokio::spawn(rejoin::finish(daemon.clone()));
    Ok(())
}

/// Opens the store and starts the member, unless the data folder is a copy of another host's folder.
async fn resume_as(daemon: &Arc<Daemon>, data: &mut DataDir, membership: Membership) -> Result<(), DaemonError> {
    if membership.observer {
        data.remove_log()?;
    }

    let store = open_store(daemon, data, membership).await?;
    if let Err(copied) = copy::check(&store, membership.node).await {
        store.shutdown().await;
        copy::set_aside(daemon, copied);
        return Ok(());
    }

    start_member(daemon, data, store)?;
    Ok(())
}

/// Repeats the cleanup that failed when this node left its cluster.
async fn clean_up_later(daemon: &Daemon, data: &mut DataDir) -> Result<(), DaemonError> {
    let mut failures = clean_up(Box::new(Linux::open(daemon.config.names())?)).await;
    failures.extend(remove_features(daemon).await);
    if failures.is_empty() {
        info!("removed the remaining objects of a former cluster from this host");
        return Ok(data.cleaned()?);
    }

    for what in failures {
        warn!(what, "could not remove an object of a former cluster from this host");
    }
    Ok(())
}

/// Starts the member on an open store, with all background tasks. The data folder must already record the membership.
fn start_member(daemon: &Arc<Daemon>, data: &mut DataDir, store: Store) -> Result<Arc<Member>, DaemonError> {
    let membership = data.membership().ok_or_else(|| DaemonError::bug("the data folder contains no cluster id"))?;
    if !membership.observer {
        // Record that the log exists. No candidate can have asked this node for a vote yet, because peers reach the
        // store only after `set_member`.
        data.begin()?;
    }

    // The reuses in an old copy of the data folder can be outdated.
    let reuses = if store.may_be_older() { journal::Reuses::new() } else { journal::reuses(&data.journal_path())? };

    let containers = Containers::open(&data.table_path(), membership.cluster, membership.node, reuses)?;
    let carried = CarriedState::first(containers, data.reached());
    let is_rejoining = rejoin::unfinished(daemon, membership.cluster).is_some();
    carried.local_endpoints.is_rejoining.store(is_rejoining, Ordering::Relaxed);

    let member = (daemon.start_member)(daemon, membership, store, carried)?;
    daemon.set_member(Some(member.clone()));
    role::follow(daemon, &member);
    renewal::follow(daemon, member.cluster(), member.node());
    Ok(member)
}

async fn open_store(daemon: &Daemon, data: &DataDir, membership: Membership) -> Result<Store, DaemonError> {
    let options = options(daemon, data, membership, Requests::of_run(rand::random()));
    Ok(if membership.observer { Store::observe(options, None).await? } else { Store::open(options).await? })
}

/// Returns the options for this node's store.
pub(crate) fn options(daemon: &Daemon, data: &DataDir, membership: Membership, requests: Requests) -> StoreOptions {
    StoreOptions {
        dir: data.store_path(),
        cluster: membership.cluster,
        raft_id: membership.raft_id,
        node: membership.node,
        key: data.key().clone(),
        cluster_key: data.cluster_key().clone(),
        members: data.members().clone(),
        begun: data.begun(),
        requests,
        timing: Timing::default(),
        clock: wall_clock,
        fatal: Arc::new(end_process),
        snapshot_every: StoreOptions::SNAPSHOT_EVERY,
        keep_entries: StoreOptions::KEEP_ENTRIES,
        segment_bytes: StoreOptions::SEGMENT_BYTES,
        reserve: StoreOptions::RESERVE,
        witness: Some(Arc::new(RuntimeRecord::beside(&daemon.config.socket))),
        tasks: daemon.tasks.clone(),
    }
}

/// Ends the process after a failed write to the log. The content of the disk is uncertain then, so the member must read
/// the log again at its next start.
fn end_process(reason: &str) {
    tracing::error!(reason, "cannot write the log: pontoond stops");
    std::process::abort();
}

/// Locks the data folder. The lock allows only one change of the membership at a time.
async fn lock_data_dir(daemon: &Daemon) -> Result<MutexGuard<'_, DataDir>, DaemonError> {
    daemon.check_folder()?;
    timeout(FOLDER_TIMEOUT, daemon.data.lock()).await.map_err(|_| {
        let message = "another init, join, leave, restore, recovery or role change is in progress on this node";
        DaemonError::new(ErrorKind::Busy, message, "wait for its end; pontoon status shows the result")
    })
}

/// Locks the data folder, and returns an error if this node is in a cluster.
async fn lock_outside_cluster(daemon: &Daemon) -> Result<MutexGuard<'_, DataDir>, DaemonError> {
    daemon.check_original()?;
    if let Some(error) = daemon.deafness.get() {
        return Err(error.clone());
    }

    let data = lock_data_dir(daemon).await?;
    match data.membership() {
        None => Ok(data),
        Some(membership) => Err(DaemonError::new(
            ErrorKind::AlreadyInCluster,
            format!("this node is already node {} of cluster {}", membership.node, membership.cluster),
            "pontoon status shows the cluster; to join another cluster, run pontoon leave first",
        )),
    }
}

/// Returns an error unless the disk of the data folder has this many free bytes.
fn require_space(daemon: &Daemon, needed: u64) -> Result<(), DaemonError> {
    const MB: u64 = 1_000_000;

    // The store reports a disk that cannot be measured.
    let folder = &daemon.config.data_dir;
    let Some(free) = fs::free(folder).ok().filter(|free| *free < needed) else { return Ok(()) };

    let message = format!("the disk of the data folder {} has only {} MB free", folder.display(), free / MB);
    let hint = format!("free some space on that disk: pontoond reserves {} MB", StoreOptions::RESERVE.div_ceil(MB));
    Err(DaemonError::new(ErrorKind::DiskFull, message, hint))
}

fn listening_port(daemon: &Daemon) -> u16 {
    daemon.config.listen.port()
}

/// Returns the settings of an ordinary node. An empty name stands for the host name.
fn entrant(name: &str, advertise: SocketAddr, data_addr: &str) -> Result<Entrant, DaemonError> {
    let data_addr = data_address(data_addr, advertise)?;
    let name = if trimmed(name).is_empty() { host::name()? } else { trimmed(name).to_owned() };
    Ok(Entrant { name, advertise, data_addr, voter_only: false, replaces: String::new(), behind_nat: false })
}

impl From<DataDirError> for DaemonError {
    fn from(error: DataDirError) -> Self {
        let is_full = matches!(&error, DataDirError::Io { source, .. } if source.kind() == io::ErrorKind::StorageFull);
        Self::new(ErrorKind::DataDir, error.to_string(), if is_full { "free some space on that disk" } else { "" })
    }
}

//! The Pontoon daemon. It keeps a replica of the cluster's state, configures the host's kernel accordingly, and serves
//! the administrator.
//!
//! - [`config`], [`identity`]: options, their manual pages, and the data folder
//! - [`daemon`], [`lifecycle`], [`member`]: the daemon, its way into and out of a cluster, and its work as a member
//! - [`serve`], [`api`]: listeners and the admin API
//! - [`plan`]: the crate `pontoon_rules` in node/rules, with the pure decisions of a node
//! - [`kernel`]: all access to the kernel
//! - [`reconcile`]: loop that applies the plan to the kernel
//! - `docker`: Docker plugin, and synchronisation of networks and endpoints with the engine
//! - `podman`, `cni`, `runtime`: the engines that call `pontoon` as a plugin
//! - `features`: one folder for each feature, and their list
//! - `http`: status page and metrics
//! - `systemd`: notifications, the watchdog, and the state of the host

// The futures of a write are nested deeper than the compiler's default limit of 128 types.
#![recursion_limit = "256"]

pub mod api;
mod background;
mod backoff;
mod cni;
mod compat;
pub mod config;
pub mod daemon;
mod docker;
mod engine;
pub mod error;
mod features;
pub mod host;
mod http;
pub mod identity;
#[cfg(any(test, feature = "sim"))]
pub mod in_process;
mod json_file;
pub mod kernel;
pub mod lifecycle;
pub mod log;
pub mod member;
mod periodic;
mod podman;
pub mod reconcile;
mod requests;
mod revive;
mod runtime;
pub mod serve;
mod start;
mod systemd;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use features::dns::run_standby_resolver;
use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use nix::sys::stat::{Mode, umask};
pub use pontoon_rules as plan;
use pontoon_store::rt::wall_clock;
use pontoon_store::tasks::Task;
use pontoon_store::{PeerServer, StoreSlot};
use sd_notify::NotifyState;
use thiserror::Error;
use tokio::net::UnixListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::task::{JoinError, JoinHandle};
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

use config::{Awaited, Config, UnderlayOptions};
use daemon::Daemon;
use docker::PluginListener;
use identity::{DataDir, DataDirError};
use serve::ServeError;

/// Maximum time for pending requests when the daemon stops. Together with [`MEMBER_TIMEOUT`], this stays below the 10 s
/// after which a supervisor kills the daemon. Only a handover of the only vote can take longer.
const REQUESTS_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum time for the member to stop, after the pending requests. Unfinished work is safe: each write syncs the log,
/// and the first pass after the next start corrects the kernel.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum time to wait for a data folder that is in use.
const FOLDER_TIMEOUT: Duration = Duration::from_secs(2);

/// Delay between two attempts to lock the data folder.
const FOLDER_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Errors that end the daemon.
#[derive(Debug, Error)]
pub enum RunError {
    /// Privileges are missing.
    #[error("{0}")]
    Privileges(#[source] kernel::KernelError),
    /// The data folder cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The peer port or a socket failed.
    #[error(transparent)]
    Serve(#[from] ServeError),
    /// The signal handlers cannot be installed.
    #[error("cannot wait for signals: {0}")]
    Signals(#[source] std::io::Error),
    /// The store or the kernel refused to continue the membership.
    #[error("cannot continue as a member: {message}{}{hint}", if hint.is_empty() { "" } else { "; " })]
    Resume {
        /// Description of the failure.
        message: String,
        /// Advice to the user.
        hint: String,
    },
    /// The host has a new identity, or an interface for a listener. Both need a new process.
    #[error("pontoond must start again")]
    Restart,
}

impl Daemon {
    /// Creates a daemon outside any cluster.
    pub fn new(config: Config, data: DataDir, slot: StoreSlot, stop: CancellationToken) -> Self {
        Self::with_features(config, data, slot, stop, features::all, background::start)
    }
}

/// Logs the start with the main options.
fn announce(config: &Config) {
    info!(version = env!("CARGO_PKG_VERSION"), data_dir = %config.data_dir.display(),
        socket = %config.socket.display(), peer = %config.listen, "pontoond starts");
    if cfg!(feature = "plaintext") {
        warn!(
            "this program was built with the feature plaintext, for benchmarks only: the connections between nodes are \
             not encrypted"
        );
    }
}

/// Runs the daemon until a signal or the failure of a listener.
pub fn run(config: Config) -> BoxFuture<'static, Result<(), RunError>> {
    run_awaiting(config, Vec::new())
}

/// As [`run`], but ends with [`RunError::Restart`] when an awaited interface has an address.
pub fn run_awaiting(config: Config, awaited: Vec<Awaited>) -> BoxFuture<'static, Result<(), RunError>> {
    run_with_underlay(config, awaited, UnderlayOptions::default())
}

/// As [`run_awaiting`], with the options that [`Config`] lacks.
#[doc(hidden)]
pub fn run_with_underlay(
    config: Config,
    awaited: Vec<Awaited>,
    underlay: UnderlayOptions,
) -> BoxFuture<'static, Result<(), RunError>> {
    // With the box, this crate compiles the future once. Otherwise each program compiles the future at each build.
    Box::pin(run_daemon(config, awaited, underlay))
}

async fn run_daemon(config: Config, awaited: Vec<Awaited>, underlay: UnderlayOptions) -> Result<(), RunError> {
    kernel::check_privileges().map_err(RunError::Privileges)?;
    // Files of this process are for root only, independent of the inherited umask.
    umask(Mode::S_IRWXG | Mode::S_IRWXO);
    let data = open_data_dir(&config.data_dir).await?;
    let stop_signal = stop_signal().map_err(RunError::Signals)?;

    let peer = serve::bind_peer(config.listen).await?;
    let address = peer.local_addr().unwrap_or(config.listen);
    let page = http::page::open(config.page).await;
    let metrics = http::metrics::open(config.metrics).await;
    let plugin = config.docker.as_ref().map(|docker| serve::bind_plugin(&docker.plugin)).transpose()?;
    let discovery = serve::bind_discovery(&config);
    // Scripts wait for the admin socket, and then expect the other listeners.
    let admin = serve::bind_admin(&config.socket)?;
    let config = Config { listen: address, ..config };
    announce(&config);

    let stop = CancellationToken::new();
    let slot = StoreSlot::new(host::name().unwrap_or_default(), data.key().clone(), wall_clock);
    let daemon = Arc::new(Daemon::new(config, data, slot.clone(), stop.clone()).with_underlay(underlay));

    // Remote administrators connect to the peer port, which hands their connections to the admin API.
    let (admin_sender, remote_admins) = mpsc::channel(serve::ADMINS);
    let serving = PeerServer::with_admins(slot, admin_sender).serve(peer, stop.clone().cancelled_owned());
    let serving = serving.map_err(|source| ServeError::Broke { listener: "peer port", source: source.into() });
    let mut peers = tokio::spawn(run_as_task(daemon.tasks.task("peers"), serving));

    // The plugin socket must be served before the member starts: a starting engine waits for the socket.
    let serving = serve_plugin(daemon.clone(), plugin);
    let mut plugins = tokio::spawn(run_as_task(daemon.tasks.task("docker-plugin"), serving));
    let extension = tokio::spawn(systemd::extend_slow_start());
    lifecycle::resume(&daemon).await.map_err(|error| RunError::Resume { message: error.message, hint: error.hint })?;
    extension.abort();
    daemon.settle();

    lifecycle::interfaces::wait_for(&daemon, awaited);
    let serving = serve::serve_admin(daemon.clone(), admin, remote_admins, stop.clone());
    let mut admins = tokio::spawn(run_as_task(daemon.tasks.task("admin"), serving));
    tokio::spawn(lifecycle::copy::watch(daemon.clone()));
    tokio::spawn(http::page::run(daemon.clone(), page));
    tokio::spawn(http::metrics::run(daemon.clone(), metrics));
    let readers = tokio::spawn(features::discovery::serve(daemon.clone(), discovery).map(Ok));
    systemd::notify(NotifyState::Ready);
    tokio::spawn(systemd::feed_watchdog(daemon.clone()));

    let (ended, reason) = tokio::select! {
        reason = stop_signal => (Ok(()), reason),
        () = daemon.restart.cancelled() => (Err(RunError::Restart), StopReason::Unknown),
        result = &mut peers => (server_result(result), StopReason::Unknown),
        result = &mut admins => (server_result(result), StopReason::Unknown),
        result = &mut plugins => (server_result(result), StopReason::Unknown),
    };

    systemd::notify(NotifyState::Stopping);
    resign(&daemon, reason).await;
    stop.cancel();
    let drained = drain([admins, peers, plugins, readers]).await;
    stop_member(&daemon).await;
    ended.and(drained)
}

/// Waits until the servers have answered their pending requests, for at most [`REQUESTS_TIMEOUT`].
async fn drain(servers: [JoinHandle<Result<(), ServeError>>; 4]) -> Result<(), RunError> {
    let all_ended = async {
        for server in servers {
            // The caller may already have taken the result of a finished server, and a second await would panic.
            if !server.is_finished() {
                server_result(server.await)?;
            }
        }
        Ok::<(), RunError>(())
    };

    tokio::time::timeout(REQUESTS_TIMEOUT, all_ended).await.unwrap_or_else(|_| {
        warn!("interrupted pending requests");
        Ok(())
    })
}

async fn stop_member(daemon: &Daemon) {
    if let Some(member) = daemon.set_member(None)
        && tokio::time::timeout(MEMBER_TIMEOUT, member.stop()).await.is_err()
    {
        warn!("stopping before all background work is complete; the next start continues from the data on disk");
    }
    info!("pontoond has stopped; containers keep their network");
}

/// Reason why the daemon stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StopReason {
    /// The host shuts down or reboots.
    Shutdown,
    /// The daemon restarts or stays off, or the host shuts down. Only systemd can tell.
    Unknown,
}

/// Installs the signal handlers. The future waits for a signal that stops the daemon.
fn stop_signal() -> std::io::Result<impl Future<Output = StopReason>> {
    let mut shutdown = signal(SignalKind::user_defined1())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;

    Ok(async move {
        let (name, reason) = tokio::select! {
            biased;
            _ = shutdown.recv() => ("SIGUSR1", StopReason::Shutdown),
            _ = terminate.recv() => ("SIGTERM", StopReason::Unknown),
            _ = interrupt.recv() => ("SIGINT", StopReason::Unknown),
        };
        info!("{name}: stopping");
        reason
    })
}

/// Hands over the only vote if the host shuts down, and the leadership in any case. Must run before the listeners
/// close, because this node still has to answer forwarded requests during the handover.
async fn resign(daemon: &Daemon, reason: StopReason) {
    let Some(member) = daemon.try_member() else { return };
    let store = member.store();

    if store.has_only_vote() && (reason == StopReason::Shutdown || systemd::host_shuts_down().await) {
        match store.hand_over_vote().await {
            Ok(Some(successor)) => info!(successor, "the host shuts down: handed over the only vote"),
            Ok(None) => {}
            Err(error) => warn!("the host shuts down: {error}"),
        }
    }

    store.resign().await;
}

/// Serves Docker's plugin socket, if configured, until the daemon stops.
async fn serve_plugin(daemon: Arc<Daemon>, listener: Option<UnixListener>) -> Result<(), ServeError> {
    let stop = daemon.stop.clone();
    let Some(socket) = listener else {
        // The end of a server would stop the daemon.
        stop.cancelled().await;
        return Ok(());
    };

    let listener = PluginListener { socket, reopen: serve::reopen_plugin };
    if let Some(file) = listener.file() {
        let _ = daemon.plugin_file.set(file);
    }

    let served = docker::serve(daemon, listener, stop).await;
    served.map_err(|source| ServeError::Broke { listener: "plugin socket", source: source.into() })
}

/// Runs a server and shows it on the task board.
async fn run_as_task(task: Task, serving: impl Future<Output = Result<(), ServeError>>) -> Result<(), ServeError> {
    task.begin();
    serving.await
}

/// Opens the data folder. Retries for a moment: a daemon that was just killed may still be exiting, or an nft process
/// of that daemon may still hold the lock.
async fn open_data_dir(path: &Path) -> Result<DataDir, DataDirError> {
    let end = Instant::now() + FOLDER_TIMEOUT;
    loop {
        match DataDir::open(path) {
            Err(DataDirError::InUse { .. }) if Instant::now() < end => tokio::time::sleep(FOLDER_RETRY_DELAY).await,
            result => return result,
        }
    }
}

/// Returns the error of a server that has ended. The failure of its task is only logged.
fn server_result(result: Result<Result<(), ServeError>, JoinError>) -> Result<(), RunError> {
    match result {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => Err(error.into()),
        Err(error) => {
            error!(%error, "a server task ended");
            Ok(())
        }
    }
}

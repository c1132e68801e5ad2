//! The process of the standby resolver: waits for the end of the daemon, and then serves the containers.

use std::collections::BTreeMap;
use std::ffi::CStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use pontoon_rules::features::dns::{ClientKind, StandbyNames};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep, timeout};

use super::listeners::StandbyListeners;
use crate::kernel::set_engine_process;

/// Name of the process. It lacks "pontoond", so that a signal to all processes with that name spares this one.
pub(super) const NAME: &CStr = c"pontoon-dns";

/// Time for which queries wait for a daemon, and time without a heartbeat after which the daemon counts as hung. systemd's
/// watchdog needs 5 s to notice a hung daemon, and the restart takes about 2 s.
const HOLD: Duration = Duration::from_secs(10);
/// Interval between the checks of the containers and of the file with the process id.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A message of the daemon. The child is the same program, so the format is internal.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Update {
    /// Process id of Docker; 0 if unknown.
    pub(super) engine_process: i32,
    pub(super) names: StandbyNames,
}

/// Runs the standby resolver until another daemon replaces it, or until its containers have ended.
///
/// # Errors
///
/// The standard input is not the daemon's socket.
pub fn run_standby_resolver(pid_file: &Path) -> io::Result<()> {
    nix::sys::prctl::set_name(NAME)?;
    let channel = std::os::unix::net::UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    channel.set_nonblocking(true)?;

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut channel = UnixStream::from_std(channel)?;
        if let Some(update) = follow(&mut channel, pid_file).await {
            take_over(&update, &mut channel, pid_file).await;
        }
        Ok(())
    })
}

/// Reads the daemon's messages, and serves the containers while the daemon hangs. Returns the last update when the daemon
/// has ended; `None` if this process has no task left.
async fn follow(channel: &mut UnixStream, pid_file: &Path) -> Option<Update> {
    let mut lines = BufReader::new(channel).lines();
    let mut latest = Update::default();

    loop {
        let line = match timeout(HOLD, lines.next_line()).await {
            Ok(line) => line,
            Err(_) => {
                let mut containers = StandbyContainers::new(&latest, Instant::now());
                tokio::select! {
                    biased;
                    line = lines.next_line() => line,
                    () = containers.serve(pid_file) => return None,
                }
            }
        };

        let Ok(Some(line)) = line else { return Some(latest) };
        // A heartbeat is no update, and neither is the incomplete last line of a killed daemon.
        if let Ok(update) = serde_json::from_str(&line) {
            latest = update;
        }
    }
}

/// Serves the containers after the end of the daemon.
async fn take_over(update: &Update, channel: &mut UnixStream, pid_file: &Path) {
    let mut containers = StandbyContainers::new(update, Instant::now() + HOLD);
    if !is_present(pid_file) {
        return;
    }

    containers.check().await;
    // Only a stopping daemon waits for this byte.
    let _ = channel.write_u8(0).await;

    let close_sink = async {
        sleep(HOLD + CHECK_INTERVAL).await;
        // Without the sink, the queries of a sealed container are refused at once.
        let _ = File::open("/dev/null").map(nix::unistd::dup2_stdout);
        std::future::pending().await
    };
    tokio::select! {
        () = containers.serve(pid_file) => {}
        () = close_sink => {}
    }
}

/// Returns whether this process is the present standby resolver.
fn is_present(pid_file: &Path) -> bool {
    fs::read_to_string(pid_file).is_ok_and(|pid| pid == std::process::id().to_string())
}

/// The containers of the last update. Dropping the value ends their listeners.
struct StandbyContainers {
    names: Arc<StandbyNames>,
    /// Until this time, the queries for the cluster's names get no response, so that clients repeat them.
    hold_until: Instant,
    /// Listeners by the position of their client in `names`.
    listeners: BTreeMap<usize, StandbyListeners>,
}

impl StandbyContainers {
    fn new(update: &Update, hold_until: Instant) -> Self {
        set_engine_process(update.engine_process);
        Self { names: Arc::new(update.names.clone()), hold_until, listeners: BTreeMap::new() }
    }

    /// Serves the containers until another standby resolver replaces this one, or until all containers have ended.
    async fn serve(&mut self, pid_file: &Path) {
        let has_client =
            |names: &StandbyNames| names.clients.iter().any(|own| Path::new(&own.sandbox().netns).exists());

        while is_present(pid_file) && has_client(&self.names) {
            self.check().await;
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Ends the listeners whose namespace or resolver is gone, and starts the missing listeners.
    async fn check(&mut self) {
        self.listeners.retain(|_, listeners| listeners.check());

        for (position, client) in self.names.clients.iter().enumerate() {
            let is_due = match client.kind {
                // The daemon's pinned program holds these queries. A restart is over before they need a listener.
                ClientKind::Docker => self.hold_until <= Instant::now(),
                ClientKind::Sealed => false,
                ClientKind::Caught => true,
            };

            // After a failure, the next check tries again.
            if is_due
                && !self.listeners.contains_key(&position)
                && let Some(listeners) = StandbyListeners::start(&self.names, client, self.hold_until).await
            {
                self.listeners.insert(position, listeners);
            }
        }
    }
}

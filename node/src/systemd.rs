//! Contact with systemd: notifications, the watchdog, and the state of the host.

use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use pontoon_store::Cadence;
use pontoon_store::rt::sleep_until;
use sd_notify::NotifyState;
use tokio::process::Command;
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::daemon::Daemon;

/// Number of notifications within the watchdog's time limit.
const FEEDS_PER_LIMIT: u32 = 4;
/// Maximum time for the answer of `systemctl`.
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(2);
/// Time after which a start counts as slow. The unit's `TimeoutStartSec=` is longer.
const SLOW_START: Duration = Duration::from_secs(5);
/// Further time for a slow start, in microseconds. The sum is systemd's default for a start.
const EXTENSION_US: u32 = 85_000_000;

/// Sends a notification. Does nothing without systemd.
pub(crate) fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        warn!(%error, "cannot notify systemd");
    }
}

/// Asks systemd for more time, unless the caller aborts this task within [`SLOW_START`].
pub(crate) async fn extend_slow_start() {
    sleep(SLOW_START).await;
    notify(NotifyState::ExtendTimeoutUsec(EXTENSION_US));
}

/// Feeds the watchdog forever, if the unit has `WatchdogSec=`. Must run as a task of the runtime that answers DNS
/// queries, so that a blocked runtime ends the feeding.
pub(crate) async fn feed_watchdog(daemon: Arc<Daemon>) {
    let Some(limit) = sd_notify::watchdog_enabled() else { return };
    let task = daemon.tasks.task("watchdog");
    task.begin();

    loop {
        // Takes the locks that a DNS answer needs. None of these locks waits for the disk or for a majority.
        if let Some(member) = daemon.try_member() {
            drop(member.view());
        }
        notify(NotifyState::Watchdog);
        sleep_until(Cadence::default().after(limit / FEEDS_PER_LIMIT)).await;
    }
}

/// Returns whether systemd is shutting the host down or rebooting it. Returns false without systemd.
pub(crate) async fn host_shuts_down() -> bool {
    if !sd_notify::booted().unwrap_or(false) {
        return false;
    }

    let mut command = Command::new("systemctl");
    // With the variable, systemctl would send notifications of its own.
    command.arg("is-system-running").env_remove("NOTIFY_SOCKET").stdin(Stdio::null()).kill_on_drop(true);

    let reason = match timeout(SYSTEMCTL_TIMEOUT, command.output()).await {
        Ok(Ok(output)) if !output.stdout.is_empty() => return output.stdout.trim_ascii() == b"stopping",
        Ok(Ok(output)) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no answer within {SYSTEMCTL_TIMEOUT:?}"),
    };
    warn!(reason, "systemctl does not say whether the host shuts down, so this node keeps the only vote");
    false
}

//! A host with podman instead of Docker. The host boots Debian, and Docker Compose uses podman's socket.
//!
//! Podman has no daemon, so the faults of an engine hit the service behind that socket.

use std::fs;

use anyhow::Result;
use pontoon_tests::lab::Cluster;

/// Returns true if a host has podman.
pub(crate) fn is_on(cluster: &Cluster, host: usize) -> bool {
    cluster.software(host).is_some()
}

/// Prepares a host for the faults, from its next boot on.
pub(crate) fn prepare(cluster: &mut Cluster, host: usize) -> Result<()> {
    // The host lacks this machine's library for wrong clocks, but has the lab's folder.
    let copy = cluster.file("faketime.so");
    for (_, library) in cluster.daemon(host).options_mut().env.iter_mut().filter(|(name, _)| name == "LD_PRELOAD") {
        fs::copy(&*library, &copy)?;
        *library = copy.display().to_string();
    }

    // With an old data folder, pontoond refuses starts at first. The known issues advise this against podman's reaction.
    let drop_in = "/etc/systemd/system/podman-restart.service.d/override.conf";
    cluster.booted(host).write(drop_in, "[Service]\nSuccessExitStatus=125\n")?;

    // The watchdog would end a pause before the schedule does.
    cluster.booted(host).write("/etc/systemd/system/pontoond.service.d/pauses.conf", "[Service]\nWatchdogSec=0\n")
}

/// Pauses the service (SIGSTOP).
pub(crate) fn pause(cluster: &Cluster, host: usize) -> Result<()> {
    signal(cluster, host, "STOP")
}

/// Resumes the service (SIGCONT).
pub(crate) fn resume(cluster: &Cluster, host: usize) -> Result<()> {
    signal(cluster, host, "CONT")
}

/// Kills the service (SIGKILL), and closes the socket. The containers keep running.
pub(crate) fn kill9(cluster: &Cluster, host: usize) -> Result<()> {
    signal(cluster, host, "KILL")?;
    cluster.booted(host).run("systemctl stop podman.socket podman.service").map(drop)
}

/// Opens the socket again.
pub(crate) fn start(cluster: &Cluster, host: usize) -> Result<()> {
    cluster.booted(host).run("systemctl start podman.socket").map(drop)
}

/// Sends a signal to the service. An idle service has ended, and starts first.
fn signal(cluster: &Cluster, host: usize, name: &str) -> Result<()> {
    let line =
        format!("systemctl start podman.service; systemctl kill --kill-whom main --signal {name} podman.service");
    cluster.booted(host).run(&line).map(drop)
}

/// Returns the host's journal, or the reason why the journal cannot be read.
pub(crate) fn journal(cluster: &Cluster, host: usize) -> String {
    cluster.booted(host).run("journalctl --output short-precise").unwrap_or_else(|error| format!("{error:#}"))
}

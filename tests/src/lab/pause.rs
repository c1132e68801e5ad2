//! Pauses processes.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::wait_for;

/// Maximum time until a thread stops. A thread first finishes its write to the disk.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends SIGSTOP to processes, and waits for the effect. The signal goes to one thread, and the other threads work on
/// until that thread gets a processor.
pub(super) fn pause(processes: &[Pid]) -> Result<()> {
    for process in processes {
        kill(*process, Signal::SIGSTOP)?;
    }

    wait_for("all threads to stop", STOP_TIMEOUT, || processes.iter().copied().try_for_each(check_stopped))
}

fn check_stopped(process: Pid) -> Result<()> {
    for thread in fs::read_dir(format!("/proc/{process}/task"))? {
        let status = fs::read_to_string(thread?.path().join("status"))?;
        ensure!(status.contains("\nState:\tT"), "a thread of process {process} still runs");
    }
    Ok(())
}

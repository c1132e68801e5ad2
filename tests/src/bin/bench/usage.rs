//! Processor time and context switches of processes.

use std::fs;
use std::ops::{AddAssign, Sub};
use std::time::Duration;

use anyhow::{Context, Result};
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;

/// Usage since the start of the processes, or between two readings.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Usage {
    /// Processor time.
    pub(crate) time: Duration,
    /// Number of times that a thread has slept and woken. Threads that have ended do not count.
    pub(crate) wake_ups: u64,
}

impl Usage {
    /// Reads the sum for some processes.
    pub(crate) fn of(processes: &[Pid]) -> Result<Self> {
        let mut sum = Self::default();
        for pid in processes {
            sum.time += Duration::from(clock_getcpuclockid(*pid)?.now()?);
            for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
                let Ok(status) = fs::read_to_string(thread?.path().join("status")) else { continue };
                let count = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
                sum.wake_ups += count.context("the kernel counts no context switches")?.trim().parse::<u64>()?;
            }
        }
        Ok(sum)
    }
}

impl Sub for Usage {
    type Output = Self;

    fn sub(self, earlier: Self) -> Self {
        Self { time: self.time - earlier.time, wake_ups: self.wake_ups.saturating_sub(earlier.wake_ups) }
    }
}

impl AddAssign for Usage {
    fn add_assign(&mut self, other: Self) {
        self.time += other.time;
        self.wake_ups += other.wake_ups;
    }
}

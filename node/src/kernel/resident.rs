//! The processes in the network namespace of a container: `ip netns pids`.

use std::os::unix::fs::MetadataExt;
use std::{fs, process};

use pontoon_store::model::object::Sandbox;

use super::netns;

/// A process in a network namespace. The value does not keep the namespace alive.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Resident {
    pid: u32,
    /// Inode of the namespace.
    namespace: u64,
}

impl Resident {
    /// Returns the oldest process in a sandbox; `None` if the sandbox is empty, or its file is gone.
    pub(crate) fn of(sandbox: &Sandbox) -> Option<Self> {
        let namespace = netns::open_sandbox(sandbox).ok()?.file.metadata().ok()?.ino();
        let pids = fs::read_dir("/proc").ok()?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());

        // The daemon itself enters the namespaces for single calls.
        pids.filter(|pid| *pid != process::id()).map(|pid| Self { pid, namespace }).find(|found| found.is_inside())
    }

    /// Returns whether the process is still in the namespace. A zombie is in no namespace.
    pub(crate) fn is_inside(self) -> bool {
        fs::metadata(format!("/proc/{}/ns/net", self.pid)).is_ok_and(|file| file.ino() == self.namespace)
    }
}

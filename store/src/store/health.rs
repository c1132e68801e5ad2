//! Health of this node's copy: progress, agreement with the other copies, and room on the disk.

pub(super) mod consistency;
pub(super) mod disk_space;
pub(super) mod stall;
pub(super) mod status;

/// Latest results of the checks.
pub(super) struct Health {
    stall: stall::StallDetector,
    disk_space: disk_space::DiskSpaceWatch,
}

impl Health {
    pub(super) fn new() -> Self {
        Self { stall: stall::StallDetector::new(), disk_space: disk_space::DiskSpaceWatch::default() }
    }
}

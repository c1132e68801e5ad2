//! Health of this node's copy: progress, agreement with the other copies, and room on the disk.

pub(super) mod consistency;
pub(super) mod disk_space;
pub(super) mod stall;
pub(super) mod status;

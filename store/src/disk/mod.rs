//! Data on disk: the write-ahead log, the snapshots, and the materialised state. The log is authoritative. The state
//! can be rebuilt from the log and a snapshot. Only this module uses sled.

pub(crate) mod dirty_set;
pub(crate) mod durable;
pub(crate) mod last_vote;
pub(crate) mod marker;
#[cfg(feature = "sim")]
mod memory_sled;
mod pages;
#[cfg(not(feature = "sim"))]
mod sled_threads;
pub(crate) mod snapshot;
pub(crate) mod state;
pub(crate) mod wal;

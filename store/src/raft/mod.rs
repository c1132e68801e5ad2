//! Raft: implementation of openraft's traits with the disk and gRPC, and the calls between members. Only this layer and
//! the runtime (store/src/rt) use openraft.

pub(crate) mod channel;
pub(crate) mod confirmations;
pub(crate) mod convert;
mod group_commit;
mod handover;
pub(crate) mod idle;
#[cfg(not(feature = "sim"))]
mod link;
pub(crate) mod log_store;
mod network;
pub(crate) mod node;
#[cfg(feature = "sim")]
pub(crate) mod probe;
mod read_confirmation;
pub(crate) mod read_lock;
pub(crate) mod settings;
pub(crate) mod snapshot_receiver;
pub(crate) mod state_machine;
pub(crate) mod status;
#[cfg(test)]
mod suite;
pub(crate) mod timers;
pub(crate) mod types;
mod write_behind;

//! Observers: nodes outside the Raft membership. [`follow::Observing`] is the state of an observer, and
//! [`heartbeat::Heartbeats`] is what a member knows about observers.

pub(super) mod follow;
pub(super) mod heartbeat;
pub(super) mod replica;

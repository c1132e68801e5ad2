//! Observers: nodes outside the Raft membership. [`observing::Observing`] is the state of an observer, and
//! [`heartbeat::HeartbeatRelay`] has a member's knowledge about observers.

pub(super) mod candidates;
pub(super) mod follow;
pub(super) mod heartbeat;
pub(super) mod observing;
pub(super) mod replica;
pub(super) mod sender;

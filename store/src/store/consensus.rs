//! Raft on a member, as a part of the store.

use std::sync::Arc;
use std::time::Duration;

use super::periodic::Periodic;
use super::rollback::gate::RaftGate;
use super::{END_STEP, Store};
use crate::disk::wal::Wal;
use crate::raft::node::RaftNode;
use crate::rt::timeout;

/// Raft on a member, with the store's data for the control of Raft. An observer has no such data.
pub(crate) struct Consensus {
    pub(crate) raft: RaftNode,
    pub(super) wal: Arc<Wal>,
    /// Gate that admits or refuses the Raft calls of peers.
    pub(crate) gate: RaftGate,
    pub(super) membership: super::membership::Reconfiguration,
}

impl Consensus {
    /// Flushes the state to disk, and ends Raft.
    pub(super) async fn end(&self) {
        match timeout(END_STEP, self.raft.flush()).await {
            Ok(Err(error)) => tracing::warn!(
                %error,
                "cannot flush the state: pontoond applies the latest entries again after a restart"
            ),
            Ok(Ok(())) => {}
            Err(_) => tracing::warn!(
                "the state was not flushed in time: pontoond applies the latest entries again after a restart"
            ),
        }
        if timeout(END_STEP, self.raft.shutdown()).await.is_err() {
            tracing::warn!("Raft did not stop in time");
        }
    }
}

/// Task that limits the size of the log.
pub(super) struct LogLimit;

impl Periodic for LogLimit {
    async fn run(&mut self, store: &Store) -> Option<Duration> {
        store.consensus()?.raft.limit_log().await;
        Some(Duration::from_secs(1))
    }
}

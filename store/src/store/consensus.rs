//! Raft on a member, as a part of the store.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::LocalNode;
use super::periodic::Periodic;
use super::rollback::gate::{self, RaftGate};
use crate::disk::wal::Wal;
use crate::raft::node::RaftNode;
use crate::rt::{self, timeout};

/// Maximum time for a leadership handover.
pub(super) const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time for every other step of the shutdown.
pub(super) const END_STEP: Duration = Duration::from_secs(2);
/// Interval between two checks of the log's size.
const LOG_LIMIT_INTERVAL: Duration = Duration::from_secs(1);

/// Raft on a member, with the store's data for the control of Raft. An observer has no such data.
pub(crate) struct Consensus {
    pub(crate) raft: RaftNode,
    pub(super) wal: Arc<Wal>,
    /// Gate that admits or refuses the Raft calls of peers.
    pub(crate) gate: RaftGate,
}

impl Consensus {
    /// Hands leadership over, if this member leads and another voter answers.
    pub(super) fn resign(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if self.gate.is_closed() {
                return;
            }
            if timeout(HAND_OVER_TIMEOUT, self.raft.hand_over(|_| true)).await.is_err() {
                tracing::warn!("the leadership was not handed over in time");
            }
        })
    }

    /// Syncs the log with its latest record of the committed entry. A restart applies the entries up to there.
    pub(super) async fn sync_committed(&self) {
        let (sender, synced) = oneshot::channel();
        self.wal.submit(Vec::new(), Some(Box::new(move |_| sender.send(()).unwrap_or(()))));

        // The log reports its own failure.
        let _ = synced.await;
    }

    /// Writes the confirmations of the peers to the data folder, if changed.
    pub(super) async fn write_seen(&self, dir: &Path) -> io::Result<()> {
        let membership = self.raft.membership();
        let is_member = |id| membership.get_node(&id).is_some();
        let Some(seen) = self.gate.confirmations().take_changed(is_member) else { return Ok(()) };

        let dir = dir.to_owned();
        rt::spawn_blocking(move || gate::write_seen(&dir, &seen)).await.map_err(io::Error::other)?
    }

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
    type Job = LocalNode;

    async fn run(&mut self, local: &LocalNode, _ending: &CancellationToken) -> Option<Duration> {
        local.consensus()?.raft.limit_log().await;
        Some(LOG_LIMIT_INTERVAL)
    }
}

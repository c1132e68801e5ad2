//! Linearizable reads.

use std::time::Duration;

use futures::future::BoxFuture;
use pontoon_proto::v1;
use thiserror::Error;

use super::Store;
use super::write::propose::{MissingVoter, list};
use crate::model::log_index::LogIndex;
use crate::model::voters;
use crate::rt::{now, sleep, timeout_at};

/// Time reserved before the deadline for finding the missing voters.
const PROBE_TIME: Duration = Duration::from_millis(500);
/// Delay before the next attempt to reach the leader.
const RETRY_DELAY: Duration = Duration::from_millis(25);

/// Reason why the local state may be outdated.
#[derive(Debug, Error)]
pub enum ReadError {
    /// There is no majority of voters.
    #[error("the cluster has no majority of voters, so this node may lack recent writes: {}", list(.missing))]
    NoQuorum {
        /// Voters that do not answer.
        missing: Vec<MissingVoter>,
    },
    /// This member does not apply entries any more.
    #[error("the store has stopped: {reason}")]
    Stopped {
        /// Reason why the store has stopped.
        reason: String,
    },
}

impl Store {
    /// Waits until the local state contains every write that any member acknowledged before the call.
    ///
    /// # Errors
    ///
    /// See [`ReadError`]. Returns by the deadline.
    pub fn read_barrier(&self, deadline: Duration) -> BoxFuture<'_, Result<(), ReadError>> {
        Box::pin(async move {
            let give_up = now() + deadline - PROBE_TIME.min(deadline / 2);
            let wait = async {
                loop {
                    if let Some(reason) = self.stopped() {
                        return Err(ReadError::Stopped { reason });
                    }
                    if let Some(index) = self.read_index().await {
                        self.wait_applied(index).await;
                        return Ok(());
                    }
                    self.doubt_leader();
                    sleep(RETRY_DELAY).await;
                }
            };
            match timeout_at(give_up, wait).await {
                Ok(result) => result,
                Err(_) => Err(ReadError::NoQuorum { missing: self.missing().await }),
            }
        })
    }

    /// Returns whether a majority of the voters answers. `missing` lists the voters that do not answer.
    pub fn majority_answers(&self, missing: &[MissingVoter]) -> bool {
        let voters = self.membership().voter_ids().count();
        voters.saturating_sub(missing.len()) >= voters::quorum(voters)
    }

    async fn read_index(&self) -> Option<LogIndex> {
        let leader = self.leader()?;
        if leader == self.id().0 {
            return self.read_index_here().await;
        }
        let membership = self.membership();
        let peer = membership.get_node(&leader)?;
        let mut client = self.0.channels.peer(leader, peer).ok()?;
        let call = client.read_index(self.0.channels.request(leader, v1::ReadIndexRequest {}));
        let answered = tokio::select! {
            biased;
            answered = call => answered,
            () = self.other_leader(leader) => return None,
        };
        self.0.channels.note(&answered);
        answered.ok().map(|response| LogIndex(response.into_inner().index))
    }

    /// Returns the read index, as the leader. Returns `None` if this member does not lead, or has no majority.
    pub(crate) async fn read_index_here(&self) -> Option<LogIndex> {
        self.consensus()?.raft.read_index().await
    }
}

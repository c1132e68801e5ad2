//! Linearizable reads.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use pontoon_proto::v1;
use thiserror::Error;

use super::LocalNode;
use super::contact::Contact;
use super::membership::voter_probe::{MissingVoter, PROBE_TIME, VoterProbe, list};
use crate::model::log_index::LogIndex;
use crate::rt::{now, sleep, timeout_at};

/// Delay before the next attempt to reach the leader.
const RETRY_DELAY: Duration = Duration::from_millis(25);
/// Time for which an awaited entry may arrive unasked. A member sends the entries that concern this node at once.
const PROGRESS_REQUEST_DELAY: Duration = Duration::from_millis(2);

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

/// Waits until the local state has an entry, or every acknowledged write.
pub(crate) struct Reader {
    local: Arc<LocalNode>,
    contact: Arc<Contact>,
    voter_probe: Arc<VoterProbe>,
}

impl Reader {
    pub(super) fn new(contact: &Arc<Contact>, voter_probe: &Arc<VoterProbe>) -> Self {
        Self { local: Arc::clone(&contact.local), contact: Arc::clone(contact), voter_probe: Arc::clone(voter_probe) }
    }

    /// Waits until the local state contains every write that any member acknowledged before the call.
    pub(super) fn barrier(&self, deadline: Duration) -> BoxFuture<'_, Result<(), ReadError>> {
        Box::pin(async move {
            let give_up = now() + deadline - PROBE_TIME.min(deadline / 2);
            match timeout_at(give_up, self.catch_up()).await {
                Ok(result) => result,
                Err(_) => Err(ReadError::NoQuorum { missing: self.voter_probe.missing().await }),
            }
        })
    }

    /// Asks for the read index until a leader answers, and waits for the entry at this index.
    async fn catch_up(&self) -> Result<(), ReadError> {
        loop {
            if let Some(reason) = self.contact.stopped() {
                return Err(ReadError::Stopped { reason });
            }
            if let Some(index) = self.read_index().await {
                self.wait_applied(index).await;
                return Ok(());
            }

            self.local.doubt_leader();
            sleep(RETRY_DELAY).await;
        }
    }

    /// Asks the known leader once for the read index.
    async fn read_index(&self) -> Option<LogIndex> {
        let leader = self.local.leader()?;
        if leader == self.local.id().0 {
            return self.read_index_here().await;
        }

        let channels = &self.contact.channels;
        let membership = self.local.membership();
        let peer = membership.get_node(&leader)?;
        let mut client = channels.peer(leader, peer).ok()?;
        let call = client.read_index(channels.request(leader, v1::ReadIndexRequest {}));
        let answered = tokio::select! {
            biased;
            answered = call => answered,
            () = self.local.other_leader(leader) => return None,
        };

        channels.note(&answered);
        answered.ok().map(|response| LogIndex(response.into_inner().index))
    }

    /// Returns the read index, as the leader. Returns `None` if this member does not lead, or has no majority.
    pub(crate) async fn read_index_here(&self) -> Option<LogIndex> {
        self.local.consensus()?.raft.read_index().await
    }

    /// Waits until an entry is applied on this node.
    pub(crate) async fn wait_applied(&self, index: LogIndex) {
        let mut applied = self.local.applied();
        // Cannot fail, because the store has the sender.
        let mut reached = pin!(applied.wait_for(|&applied| applied >= index).map(drop));
        tokio::select! {
            biased;
            () = &mut reached => {}
            () = Box::pin(self.request_progress(index)), if self.local.observes() => reached.await,
        }
    }

    /// Asks the followed member to report an index at once. Does nothing on a member.
    async fn request_progress(&self, index: LogIndex) {
        let Some(observing) = self.local.observing() else { return };
        sleep(PROGRESS_REQUEST_DELAY).await;

        let channels = &self.contact.channels;
        let Some(member) = observing.followed() else { return };
        let Ok(mut client) = channels.peer(member.id, &member.peer) else { return };
        // After a failure, the member reports the index a little later.
        let _ = client.hasten(channels.request(member.id, v1::HastenRequest { index: index.0 })).await;
    }
}

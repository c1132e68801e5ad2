//! Founds a new cluster with the state of another cluster.

use std::net::SocketAddr;
use std::time::Duration;

use super::{OpenError, Store};
use crate::codec::decode_entry;
use crate::model::state::State;
use crate::raft::node::BeginError;
use crate::raft::types::{Payload, RaftPeer};
use crate::rt::timeout;
use futures::future::BoxFuture;

/// Maximum time for a member to apply a state from its own disk.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);

impl Store {
    /// Returns the state with all entries of the log applied, and the number of added entries. This member does not
    /// know whether the added entries are committed. Other members may have acknowledged the entries.
    ///
    /// # Errors
    ///
    /// This node is an observer, or the log contains an entry that this version does not know. The effect of later
    /// entries is unknown then.
    pub fn latest(&self) -> Result<(State, u64), String> {
        let mut state = self.state().clone();
        let Some(consensus) = self.consensus() else {
            return Err("this node is an observer, and has only a part of the state".to_owned());
        };
        let entries = consensus.raft.log.entries_from(state.applied_index + 1);
        let mut applied = 0;
        for (index, entry) in entries {
            if let Payload::Normal(data) = &entry.payload {
                let entry = decode_entry(&data.0).map_err(|error| format!("entry {index}: {error}"))?;
                state.apply(index, &entry);
                applied += 1;
            }
        }
        Ok((state, applied))
    }

    /// Makes this member the only member of a new cluster with this state. The store must just have been opened in an
    /// empty folder.
    ///
    /// # Errors
    ///
    /// The write to disk fails, or the member does not apply the state in time.
    pub fn begin_with<'a>(&'a self, state: &'a State, advertise: SocketAddr) -> BoxFuture<'a, Result<(), OpenError>> {
        Box::pin(async move {
            let Some(consensus) = self.consensus() else { return Ok(()) };
            let peer = RaftPeer { address: advertise.to_string(), key: self.key().public() };
            consensus.raft.begin_with(state, peer).await.map_err(|error| match error {
                BeginError::Disk(error) => OpenError::disk("snapshot")(error.into()),
                BeginError::Raft(error) => OpenError::raft(&error),
            })?;
            let applied = timeout(APPLY_TIMEOUT, self.wait_applied(state.applied_index)).await;
            applied.map_err(|_| OpenError::Raft { reason: "cannot apply the new state".to_owned() })
        })
    }
}

//! Founds a new cluster, which is empty or has the state of another cluster.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::read::Reader;
use super::{LocalNode, OpenError};
use crate::codec::decode_entry;
use crate::model::state::State;
use crate::raft::node::BeginError;
use crate::raft::types::{Payload, RaftPeer};
use crate::rt::timeout;

/// Maximum time for a member to apply a state from its own disk.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// Makes this member the only member of a new cluster.
pub(super) struct Founder {
    local: Arc<LocalNode>,
    reader: Arc<Reader>,
}

impl Founder {
    pub(super) fn new(local: &Arc<LocalNode>, reader: &Arc<Reader>) -> Self {
        Self { local: Arc::clone(local), reader: Arc::clone(reader) }
    }

    /// Founds an empty cluster. Does nothing if the cluster was initialized before.
    pub(super) async fn initialize(&self, advertise: SocketAddr) -> Result<(), OpenError> {
        let Some(consensus) = self.local.consensus() else { return Ok(()) };
        consensus.raft.initialize(self.own_peer(advertise)).await.map_err(|error| OpenError::raft(&error))
    }

    /// Returns the state with all entries of the log applied, committed or not, and the number of added entries.
    pub(super) fn latest(&self) -> Result<(State, u64), String> {
        let mut state = self.local.state().clone();
        let Some(consensus) = self.local.consensus() else {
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

    /// Founds a cluster with a state, and waits until this member has applied the state.
    pub(super) async fn begin_with(&self, state: &State, advertise: SocketAddr) -> Result<(), OpenError> {
        let Some(consensus) = self.local.consensus() else { return Ok(()) };
        consensus.raft.begin_with(state, self.own_peer(advertise)).await.map_err(|error| match error {
            BeginError::Disk(error) => OpenError::disk("snapshot")(error.into()),
            BeginError::Raft(error) => OpenError::raft(&error),
        })?;

        let applied = timeout(APPLY_TIMEOUT, self.reader.wait_applied(state.applied_index)).await;
        applied.map_err(|_| OpenError::Raft { reason: "cannot apply the new state".to_owned() })
    }

    fn own_peer(&self, advertise: SocketAddr) -> RaftPeer {
        RaftPeer { address: advertise.to_string(), key: self.local.key().public() }
    }
}

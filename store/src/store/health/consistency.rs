//! Compares the hashes of the members' states. A member with a diverged state stops, so that the state cannot spread.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pontoon_proto::{ShellCommand, v1};
use thiserror::Error;
use tokio_util::sync::CancellationToken;

use crate::disk::durable::write_durably;
use crate::model::agreement::{Difference, IndexedHash, odd_one_out};
use crate::model::hash::StateHash;
use crate::model::id::RaftId;
use crate::model::log_index::LogIndex;
use crate::raft::channel::Channels;
use crate::raft::types::StoredMembership;
use crate::rt::{self, fs, timeout};
use crate::store::local::member_name;
use crate::store::periodic::Periodic;
use crate::store::{LocalNode, StoreOptions};
use crate::tasks::{Task, TaskBoard};

/// Interval between two comparisons.
const COMPARE_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum time for the answer of a peer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Name of the file with the reason why this member's copy of the state must not be used.
const DIVERGED_FILE: &str = "differs";

/// This member's state differs from the state of its peers.
#[derive(Debug, Error)]
#[error("{0}")]
struct Differs(String);

/// Task that compares the hashes.
pub(crate) struct CompareTask {
    task: Task,
    /// True until the first run, which compares nothing.
    is_first: bool,
}

impl CompareTask {
    pub(crate) fn new(board: &TaskBoard) -> Self {
        Self { task: board.task("compare"), is_first: true }
    }
}

impl Periodic for CompareTask {
    type Job = ConsistencyCheck;

    async fn run(&mut self, check: &ConsistencyCheck, ending: &CancellationToken) -> Option<Duration> {
        if !std::mem::take(&mut self.is_first) {
            self.task.begin();
            let result = match ending.run_until_cancelled(check.compare()).await.flatten() {
                Some(reason) => Err(Differs(reason)),
                None => Ok(()),
            };
            self.task.end(result);
        }
        Some(COMPARE_INTERVAL)
    }
}

/// Returns the reason why the copy of the state in a folder must not be used, or `None`.
///
/// # Errors
///
/// The folder cannot be read.
pub(crate) fn mark_of(dir: &Path) -> io::Result<Option<String>> {
    match fs::read(dir.join(DIVERGED_FILE)) {
        Ok(text) => Ok(Some(String::from_utf8_lossy(&text).into_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Compares the state of this member with the states of the peers, and stops a member that has diverged.
pub(crate) struct ConsistencyCheck {
    local: Arc<LocalNode>,
    channels: Channels,
    /// Data folder.
    dir: PathBuf,
}

impl ConsistencyCheck {
    pub(crate) fn new(options: &StoreOptions, local: &Arc<LocalNode>, channels: &Channels) -> Self {
        Self { local: Arc::clone(local), channels: channels.clone(), dir: options.dir.clone() }
    }

    /// Compares the state with all peers. If this member's state has diverged, stops Raft and returns the reason.
    pub(crate) async fn compare(&self) -> Option<String> {
        let membership = self.local.membership();
        let others = self.hashes_of_peers(&membership).await;
        let leader = self.local.leader().map(RaftId);
        let found = odd_one_out(&self.local.hashes(), &others, membership.nodes().count(), leader)?;

        let reason = self.describe(&found);
        tracing::error!(reason);
        let path = self.dir.join(DIVERGED_FILE);
        let text = reason.clone();
        let marked = rt::spawn_blocking(move || write_durably(&path, text.as_bytes())).await;
        if let Err(error) = marked.map_err(io::Error::other).and_then(|marked| marked) {
            tracing::error!(%error, "cannot record that the replica of this member must not be used again");
        }

        self.local.shared().view().stopped = Some(reason.clone());
        self.local.consensus()?.raft.shutdown().await;
        Some(reason)
    }

    /// Returns the recent hashes of each peer that answers.
    async fn hashes_of_peers(&self, membership: &StoredMembership) -> BTreeMap<RaftId, Vec<IndexedHash>> {
        let mut others = BTreeMap::new();
        for (id, peer) in membership.nodes().filter(|(id, _)| **id != self.local.id().0) {
            let Ok(mut client) = self.channels.peer(*id, peer) else { continue };
            let call = client.hashes(self.channels.request(*id, v1::HashesRequest {}));
            if let Ok(Ok(answer)) = timeout(ANSWER_TIMEOUT, call).await {
                let known = answer.into_inner().hashes.iter().filter_map(hash_in).collect();
                others.insert(RaftId(*id), known);
            }
        }
        others
    }

    /// Returns the message for a difference, with the remedy.
    fn describe(&self, found: &Difference) -> String {
        let state = self.local.state();
        let others = found.others.iter().map(|id| member_name(&state, *id)).collect::<Vec<_>>().join(", ");
        let me = member_name(&state, self.local.id());
        let join = ShellCommand::new("pontoon join TOKEN").option("--replace", me);
        format!(
            "the state of this node after log entry {} differs from the state of {others}: pontoond no longer uses the \
             replica of this node; containers keep their network. Stop pontoond here, move its data folder away, start \
             pontoond, and run {join}: the containers stay (pontoon token create on another node prints a TOKEN)",
            found.index
        )
    }
}

/// Converts a state hash to a protobuf message.
pub(crate) fn hash_out(known: &IndexedHash) -> v1::StateHash {
    v1::StateHash { index: known.index.0, hash: known.hash.0.to_be_bytes().to_vec() }
}

fn hash_in(known: &v1::StateHash) -> Option<IndexedHash> {
    let hash = StateHash(u128::from_be_bytes(known.hash.as_slice().try_into().ok()?));
    Some(IndexedHash { index: LogIndex(known.index), hash })
}

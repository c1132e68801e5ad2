//! Compares the hashes of the members' states. A member with a diverged state stops, so that the state cannot spread.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use pontoon_proto::{ShellCommand, v1};
use thiserror::Error;

use crate::disk::durable::write_durably;
use crate::model::agreement::{Difference, IndexedHash, odd_one_out};
use crate::model::hash::StateHash;
use crate::model::id::RaftId;
use crate::model::log_index::LogIndex;
use crate::rt::{self, JoinHandle, fs, timeout};
use crate::store::Store;
use crate::store::membership::quorum;
use crate::store::periodic::{Periodic, repeat};
use crate::tasks::Task;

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

/// Starts the task that compares the hashes.
pub(crate) fn spawn(store: &Store) -> JoinHandle<()> {
    repeat(store, CompareTask { task: store.0.options.tasks.task("compare"), is_first: true })
}

struct CompareTask {
    task: Task,
    /// True until the first run, which compares nothing.
    is_first: bool,
}

impl Periodic for CompareTask {
    async fn run(&mut self, store: &Store) -> Option<Duration> {
        if !std::mem::take(&mut self.is_first) {
            self.task.begin();
            let compared = store.ending().run_until_cancelled(store.compare()).await;
            self.task.end(compared.flatten().map_or(Ok(()), |reason| Err(Differs(reason))));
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

impl Store {
    /// Compares the state with all peers. If this member's state has diverged, stops Raft and returns the reason.
    pub(crate) async fn compare(&self) -> Option<String> {
        let membership = self.membership();
        let mut others = BTreeMap::new();
        for (id, peer) in membership.nodes().filter(|(id, _)| **id != self.id().0) {
            let Ok(mut client) = self.0.channels.peer(*id, peer) else { continue };
            let call = client.hashes(self.0.channels.request(*id, v1::HashesRequest {}));
            if let Ok(Ok(answer)) = timeout(ANSWER_TIMEOUT, call).await {
                let known = answer.into_inner().hashes.iter().filter_map(hash_in).collect();
                others.insert(RaftId(*id), known);
            }
        }
        let leader = self.leader().map(RaftId);
        let found = odd_one_out(&self.hashes(), &others, membership.nodes().count(), leader)?;
        let reason = self.difference(&found);
        tracing::error!(reason);
        let (path, text) = (self.0.options.dir.join(DIVERGED_FILE), reason.clone());
        let marked = rt::spawn_blocking(move || write_durably(&path, text.as_bytes())).await;
        if let Err(error) = marked.map_err(io::Error::other).and_then(|marked| marked) {
            tracing::error!(%error, "cannot record that the replica of this member must not be used again");
        }
        self.0.shared.view().stopped = Some(reason.clone());
        self.consensus()?.raft.shutdown().await;
        Some(reason)
    }

    fn difference(&self, found: &Difference) -> String {
        let state = self.state();
        let others = found.others.iter().map(|id| quorum::name(&state, *id)).collect::<Vec<_>>().join(", ");
        let me = quorum::name(&state, self.id());
        let join = ShellCommand::new("pontoon join TOKEN").option("--replace", me);
        format!(
            "the state of this node after log entry {} differs from the state of {others}: pontoond no longer uses the \
             replica of this node; containers keep their network. Stop pontoond here, move its data folder away, start \
             pontoond, and run {join}: the containers stay (pontoon token create on another node prints a TOKEN)",
            found.index
        )
    }

    /// Returns the recent state hashes of this member, oldest first.
    pub(crate) fn hashes(&self) -> Vec<IndexedHash> {
        self.0.shared.view().hashes()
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

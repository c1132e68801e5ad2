//! Starts, checks and stops all clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use pontoon_tests::lab::Cluster;
use pontoon_tests::wait_for;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use crate::client::Node;
use crate::label::{Label, Labeller};
use crate::slot::Slot;
use crate::watcher;

/// Number of simultaneous networks.
pub(crate) const NETWORKS: usize = 20;
/// Number of clients that write labels.
const LABELLERS: usize = 15;
/// Number of simultaneous watchers.
const WATCHERS: usize = 8;

/// Number of writes before the measurement. Exceeds the maximum number of entries in memory: a daemon takes a snapshot
/// after 10,000 entries, and purges the log down to 1,000.
const WARM_WRITES: u64 = 12_000;
/// Number of writes before the networks and containers begin. A label fills the log at a fraction of the cost.
const LABELS_ALONE: u64 = WARM_WRITES - 1_000;
/// Timeout for the warm-up, with room for daemons without optimisation on a busy machine.
const WARM_UP: Duration = Duration::from_secs(900);

/// State that all clients share.
#[derive(Debug)]
pub(crate) struct Shared {
    /// All nodes.
    pub(crate) nodes: Vec<Node>,
    /// Number of writes before the networks and containers begin.
    pub(crate) labels_alone: u64,
    /// True while the clients write without pauses.
    pub(crate) unpaced: AtomicBool,
    /// True if the clients must stop.
    pub(crate) stop: AtomicBool,
    /// Number of acknowledged writes.
    pub(crate) written: AtomicU64,
}

impl Shared {
    /// Counts an acknowledged write.
    pub(crate) fn done(&self) {
        self.written.fetch_add(1, Ordering::Relaxed);
    }
}

/// The running clients.
#[derive(Debug)]
pub(crate) struct Churn {
    /// Shared state.
    pub(crate) shared: Arc<Shared>,
    slots: JoinSet<Result<Slot>>,
    labellers: JoinSet<Result<Label>>,
    watchers: JoinSet<Result<()>>,
}

/// Objects that the clients left behind.
#[derive(Debug)]
pub(crate) struct Left {
    /// Networks and containers.
    pub(crate) slots: Vec<Slot>,
    /// Labels.
    pub(crate) labels: Vec<Label>,
}

impl Left {
    /// Removes the networks and containers.
    pub(crate) async fn clear(&mut self) -> Result<()> {
        for slot in &mut self.slots {
            slot.clear().await?;
        }
        Ok(())
    }
}

impl Churn {
    /// Starts the clients.
    pub(crate) fn start(cluster: &Cluster, nodes: Vec<Node>, warms_up: bool, runtime: &Runtime) -> Result<Self> {
        let shared = Arc::new(Shared {
            nodes,
            labels_alone: if warms_up { LABELS_ALONE } else { 0 },
            unpaced: AtomicBool::new(true),
            stop: AtomicBool::new(false),
            written: AtomicU64::new(0),
        });
        let slots = (0..NETWORKS).map(|number| Slot::new(cluster, number, &shared)).collect::<Result<Vec<_>>>()?;
        let _context = runtime.enter();
        Ok(Self {
            slots: slots.into_iter().map(Slot::work).collect(),
            labellers: (0..LABELLERS).map(|number| Labeller::new(number, &shared).work()).collect(),
            watchers: (0..WATCHERS).map(|_| watcher::work(shared.clone())).collect(),
            shared,
        })
    }

    /// Waits until all bounded buffers of the daemons are full, so that memory no longer grows. Returns the duration.
    pub(crate) fn warm_up(&mut self, runtime: &Runtime) -> Result<Duration> {
        println!("getting warm: what the daemons keep within bounds is filled");
        let start = Instant::now();
        let nodes = self.shared.nodes.clone();
        let first = runtime.block_on(watcher::first_index(&nodes))?;
        wait_for("the daemons to be warm", WARM_UP, || {
            if let Err(failed) = self.check() {
                return Ok(Err(failed));
            }
            let written = self.shared.written.load(Ordering::Relaxed);
            ensure!(written >= WARM_WRITES, "{written} writes of {WARM_WRITES}");
            runtime.block_on(watcher::all_forget(&nodes, first)).map(Ok)
        })??;
        Ok(start.elapsed())
    }

    /// Checks that no client has ended.
    ///
    /// # Errors
    ///
    /// Returns the error of a client that has ended.
    pub(crate) fn check(&mut self) -> Result<()> {
        let ended = [
            self.slots.try_join_next().map(|ended| ended?.map(drop)),
            self.labellers.try_join_next().map(|ended| ended?.map(drop)),
            self.watchers.try_join_next().map(|ended| ended?),
        ];
        match ended.into_iter().flatten().next() {
            None => Ok(()),
            Some(Err(error)) => Err(error),
            Some(Ok(())) => bail!("a client has ended although nobody told it to"),
        }
    }

    /// Stops the clients. Every client first waits for the result of its last write.
    pub(crate) fn stop(self, runtime: &Runtime) -> Result<Left> {
        self.shared.stop.store(true, Ordering::Relaxed);
        runtime.block_on(async {
            let slots = all(self.slots).await?;
            let labels = all(self.labellers).await?;
            all(self.watchers).await?;
            Ok(Left { slots, labels })
        })
    }
}

async fn all<T: 'static>(mut tasks: JoinSet<Result<T>>) -> Result<Vec<T>> {
    let mut results = Vec::new();
    while let Some(ended) = tasks.join_next().await {
        results.push(ended??);
    }
    Ok(results)
}

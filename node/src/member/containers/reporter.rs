//! Carries the changes of the table into the log, and the changes of this node's blocks into the table.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use pontoon_rules::containers::projects::has_generated_name;
use pontoon_rules::containers::table::{Event, Table};
use pontoon_store::model::command::Command;
use pontoon_store::model::id::{NetworkId, NodeId};
use pontoon_store::model::log_index::LogIndex;
use pontoon_store::model::state::{ObjectKey, State};
use pontoon_store::rt::{Instant, watch};

use super::view::changed_keys;
use crate::error::{DaemonError, ErrorKind};
use crate::member::Member;
use crate::periodic::{PERIOD, Periodic, changed};

/// Time from a change to the next review of all networks. A surplus address is due for its return by then.
const REVIEW_DELAY: Duration = Duration::from_millis(1200);
/// Maximum number of reports that wait for the log at a time.
const MAX_OPEN_REPORTS: usize = 32;

/// The task that reports this node's containers.
pub(crate) struct Reporter {
    member: Arc<Member>,
    changes: watch::Receiver<LogIndex>,
    /// Index of the replica at the previous run.
    index: LogIndex,
    /// The table at the previous run.
    table: Arc<Table>,
    /// Time of the next review of all networks.
    next_review: Instant,
    /// Time of the next comparison of all rows with the replica: the slow repair of the comparison by id.
    next_repair: Instant,
    /// True if the host had podman or CNI at the previous run.
    had_runtime: bool,
    /// True if the host had Docker at the previous run.
    had_docker: bool,
}

impl Periodic for Reporter {
    const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

    async fn run(&mut self) -> Result<Duration, DaemonError> {
        self.changes.borrow_and_update();
        let networks = self.due_networks();

        let reported = report_all(&self.member, networks).await;
        self.member.containers.is_report_failing.send_replace(reported.is_err());

        if let Err(error) = reported {
            // The networks of this run no longer count as changed, so the retry must cover all networks.
            self.next_review = Instant::now();
            return Err(error);
        }
        Ok(self.next_review.saturating_duration_since(Instant::now()))
    }

    async fn wake(&mut self) {
        changed(&mut self.changes).await;
    }

    async fn input_changed(&mut self) {
        changed(&mut self.changes).await;
    }
}

impl Reporter {
    pub(crate) fn new(member: Arc<Member>) -> Self {
        let changes = member.changes();
        Self {
            member,
            changes,
            index: LogIndex::ZERO,
            table: Arc::default(),
            next_review: Instant::now(),
            next_repair: Instant::now(),
            had_runtime: false,
            had_docker: false,
        }
    }

    /// Returns the networks that have changed since the previous run, or all networks.
    fn due_networks(&mut self) -> BTreeSet<NetworkId> {
        let now = Instant::now();
        let has_runtime = self.member.containers.has_runtime.initialized() && self.member.table().exists();
        let has_docker = has_docker(&self.member.replica(), self.member.node()) && self.member.table().exists();
        let is_review = self.next_review <= now || has_runtime != self.had_runtime || has_docker != self.had_docker;
        self.had_runtime = has_runtime;
        self.had_docker = has_docker;
        if is_review {
            self.next_review = now + PERIOD;
            self.member.containers.drop_unused_copy();
            super::sharing::forget_reported(&self.member);
        }

        // A review follows each change, and must not read all rows each time.
        if is_review && self.next_repair <= now {
            self.next_repair = now + PERIOD;
            *self.member.containers.comparison.lock() = Arc::default();
        }

        let Some(table) = self.member.table().get() else { return BTreeSet::new() };
        let replica = self.member.replica();
        let changed_in_log = changed_keys(self.member.store(), self.index, &replica);
        let changed_in_table =
            table.holdings.iter().filter(|(id, holding)| self.table.holdings.get(id) != Some(holding));

        let mut networks: BTreeSet<NetworkId> = changed_in_table.map(|(id, _)| *id).collect();
        networks.extend(changed_in_log.iter().flatten().filter_map(ObjectKey::network));
        if networks.iter().any(|network| replica.blocks.contains_key(&(*network, self.member.node()))) {
            self.next_review = self.next_review.min(now + REVIEW_DELAY);
        }

        if is_review || changed_in_log.is_none() {
            let blocks = replica.blocks.keys().map(|(network, _)| network);
            networks.extend(table.holdings.keys().chain(replica.networks.keys()).chain(blocks));
        }

        // A network that this node has never used needs no report, and so no write of the table.
        networks.retain(|network| {
            let key = (*network, self.member.node());
            table.holdings.contains_key(network)
                || (replica.is_small() && needs_block_without_copy(&self.member, &replica, *network))
                || replica.blocks.contains_key(&key)
                || replica.engine_networks.contains_key(&key)
        });

        self.index = replica.applied_index;
        self.table = table;
        networks
    }
}

/// Reports on networks at the same time, so that a container does not wait for one write for each other network. The
/// drafts follow in turn: a draft can need the name or a port that an earlier report gives up.
async fn report_all(member: &Member, networks: BTreeSet<NetworkId>) -> Result<(), DaemonError> {
    let (drafts, others): (Vec<_>, Vec<_>) = networks.into_iter().partition(|network| is_draft(member, *network));

    let mut results = Vec::new();
    for batch in others.chunks(MAX_OPEN_REPORTS).chain(drafts.chunks(1)) {
        let reported = join_all(batch.iter().map(|network| report(member, *network))).await;

        // While the log takes no writes, the other networks would fail too.
        let stops_all = reported.iter().any(|result| result.as_ref().is_err_and(DaemonError::is_unwritten));
        results.extend(reported);
        if stops_all {
            break;
        }
    }
    results.into_iter().collect()
}

fn has_docker(replica: &State, me: NodeId) -> bool {
    replica.nodes.get(&me).is_some_and(|node| node.engine.is_some())
}

/// Returns whether this host asks for a block on a network that it has not reported. Docker can lack the network of a
/// Compose project until the first `up`, and that `up` must work without a majority.
fn needs_block_without_copy(member: &Member, replica: &State, network: NetworkId) -> bool {
    let me = member.node();
    let is_missing = !replica.engine_networks.contains_key(&(network, me));

    member.containers.has_runtime.initialized()
        || (has_docker(replica, me) && is_missing && replica.networks.get(&network).is_some_and(has_generated_name))
}

fn is_draft(member: &Member, network: NetworkId) -> bool {
    member.view().networks.get(&network).is_some_and(|found| found.draft)
}

/// Makes the next report on a network. A refusal usually means that the replica is behind.
async fn report(member: &Member, network: NetworkId) -> Result<(), DaemonError> {
    match try_report(member, network).await {
        Err(error) if matches!(error.kind, ErrorKind::Refused(_)) => {
            member.refresh().await?;
            try_report(member, network).await
        }
        result => result,
    }
}

async fn try_report(member: &Member, network: NetworkId) -> Result<(), DaemonError> {
    // A declaration without an answer could take effect much later, when the user has removed its network.
    if is_draft(member, network) {
        member.refresh().await?;
    }

    member.table().record(network, Event::Replicated).await?;
    let Some(table) = member.table().get() else { return Ok(()) };

    let due = member.table().with_context(|context| {
        let comparison = member.containers.compare(member.store(), &table, context.replica);
        let report = table.next_report_after(&comparison, context, network);
        let needs_block = needs_block_without_copy(member, context.replica, network);
        report.or_else(|| table.block_request(context, network).filter(|_| needs_block))
    });

    if let Some(report) = due {
        member.check_report()?;

        // An interface must be gone before another node gets its address or its VNI.
        if !report.returned.is_empty() || !table.holdings.contains_key(&network) {
            member.reconciler.pass_for([]).await?;
        }
        member.propose(Command::ReportContainers(report), None).await?;

        // The engine may be waiting for this report, so the notice must not wait for the throttle.
        member.containers.changes.send_modify(|_| {});
        return Ok(());
    }

    // A return cannot be undone, and a node without a majority needs all its addresses.
    if member.table().with_context(|context| table.has_returns(context, network)) && member.refresh().await.is_ok() {
        member.table().record(network, Event::Returning).await?;
    }
    Ok(())
}

//! The view: the replica with the rows that the log lacks. While the log has all rows, the view is the replica itself.

use std::collections::BTreeSet;
use std::mem;
use std::ops::Deref;
use std::sync::Arc;

use parking_lot::MutexGuard;
use pontoon_rules::containers::single::Roles;
use pontoon_rules::containers::table::{Comparison, PastAddresses, Table};
use pontoon_rules::features::services::anticipate_ports;
use pontoon_store::model::id::{EndpointId, NetworkId, NodeId};
use pontoon_store::model::log_index::LogIndex;
use pontoon_store::model::report::{ReportContainers, Row};
use pontoon_store::model::state::{ObjectKey, State};
use pontoon_store::model::time::Timestamp;
use pontoon_store::{StateGuard, Store};

use super::creation::unreported_reuse;
use super::{Containers, Tables};
use crate::member::endpoints::local::{LocalEndpoints, must_end};
use crate::reconcile::StatePosition;

/// The state of a view.
pub(crate) enum ViewState<'a> {
    /// The replica, without changes.
    Replica(StateGuard<'a>),
    /// A copy of the replica with the changes that the log lacks.
    Overlaid(Arc<State>),
}

impl Deref for ViewState<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        match self {
            Self::Replica(state) => state,
            Self::Overlaid(state) => state,
        }
    }
}

/// The latest view. Many readers follow each change.
#[derive(Debug, Default)]
pub(super) struct ViewCache {
    version: Option<Version>,
    /// True if the view differs from the replica.
    differs: bool,
    /// The latest view that has differed. The next one needs only the changes since.
    copy: Option<Arc<State>>,
    /// True if a view has needed the copy since the latest attempt to free the copy.
    was_needed: bool,
    /// Objects of the copy that do not come from the replica.
    overlaid: BTreeSet<ObjectKey>,
    /// True if the view gets the ports of this node's labels before the log does.
    anticipates: bool,
}

/// Everything that a view has besides the replica.
struct Overlay<'a> {
    reports: &'a [ReportContainers],
    roles: &'a Roles,
    past: &'a PastAddresses,
    draft_times: &'a [(NetworkId, Timestamp)],
}

/// Inputs of a view. The cached view is current while the version stays the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Version {
    /// Revision of the tables.
    revision: u64,
    /// Index of the replica.
    index: LogIndex,
    /// An observer can get or forget the objects of a network without a new index.
    leases: usize,
    observes: bool,
}

impl Containers {
    /// Returns the view on a store's replica.
    pub(crate) fn view<'a>(&self, store: &'a Store) -> ViewState<'a> {
        let (replica, cache) = self.current_cache(store);
        cache.view(replica)
    }

    /// Returns the view, and the objects that may have changed since the view at `position`; `None` if they are unknown.
    /// Moves the position to this view.
    pub(crate) fn view_since<'a>(
        &self,
        store: &'a Store,
        position: &mut StatePosition,
    ) -> (ViewState<'a>, Option<Vec<ObjectKey>>) {
        let (replica, cache) = self.current_cache(store);

        // The change log of an observer does not explain all its changes.
        let index = cache.version.filter(|version| !version.observes).map(|version| version.index);
        let before = mem::replace(position, StatePosition { index, overlaid: cache.overlaid() });
        let in_log = index.and(before.index).and_then(|before| changed_keys(store, before, &replica));

        // Any other object has the value of the replica in both views.
        let overlaid = before.overlaid.union(&position.overlaid).copied();
        (cache.view(replica), in_log.map(|keys| keys.into_iter().chain(overlaid).collect()))
    }

    /// Returns a store's replica, and the cache with the view on that replica.
    fn current_cache<'a>(&self, store: &'a Store) -> (StateGuard<'a>, MutexGuard<'_, ViewCache>) {
        // The tables are read after the replica, so they are never older than the reports in the replica.
        let replica = store.state();
        let mut cache = self.cache.lock();
        let tables = self.tables.lock();

        let version = Version {
            revision: tables.revision,
            index: replica.applied_index,
            leases: replica.leases.len(),
            observes: store.observes(),
        };
        let before = cache.version.replace(version);
        if before != Some(version) {
            let mut reports = tables.unreported_by_others(&replica, self.node);
            // This node's rows come last, and so win a conflict.
            if let Some(table) = &tables.local {
                reports.extend(table.unreported_after(&self.compare(store, table, &replica), &replica, self.node));
            }

            let mut holdings = tables.local.iter().flat_map(|table| table.holdings.values());
            cache.anticipates |= holdings.any(|holding| holding.declares(&replica));
            let roles = tables.roles.clone();
            let draft_times = Vec::from_iter(tables.local.iter().flat_map(|table| table.draft_times()));
            drop(tables);

            // The change log of an observer does not explain all its changes.
            if version.observes || before.is_some_and(|before| before.observes) {
                cache.copy = None;
            }

            let past = self.past.lock();
            cache.update(
                store,
                &replica,
                self.node,
                &Overlay { reports: &reports, roles: &roles, past: &past, draft_times: &draft_times },
            );
        }
        (replica, cache)
    }

    /// Compares a version of this node's table with a store's replica, which the caller has locked.
    pub(super) fn compare(&self, store: &Store, table: &Table, replica: &State) -> Arc<Comparison> {
        let mut latest = self.comparison.lock();

        // The change log of an observer does not explain all its changes.
        *latest = if store.observes() {
            Arc::default()
        } else {
            // The first comparison reads all rows anyway.
            let since = Some(latest.index()).filter(|index| *index != LogIndex::ZERO);
            let changes = since.and_then(|index| changed_keys(store, index, replica));
            Arc::new(latest.next(table, replica, self.node, changes.as_deref()))
        };
        latest.clone()
    }

    /// Returns the view, and the endpoints that have ended although the view has them as running.
    pub(crate) fn view_with_ended<'a>(
        &self,
        store: &'a Store,
        endpoints: &LocalEndpoints,
    ) -> (ViewState<'a>, BTreeSet<EndpointId>) {
        with_ended(endpoints, || self.view(store))
    }

    /// Returns the objects in which the latest view differs from the replica.
    pub(crate) fn overlaid(&self) -> BTreeSet<ObjectKey> {
        self.cache.lock().overlaid()
    }

    /// Frees the copy of the replica, unless a view has needed the copy since the previous call. Each start of a
    /// container would otherwise copy all objects again.
    pub(super) fn drop_unused_copy(&self) {
        let mut cache = self.cache.lock();
        if !mem::take(&mut cache.was_needed) && !cache.differs {
            cache.copy = None;
        }
    }
}

/// Returns the result of `view`, and the endpoints that have ended although that view has them as running.
pub(crate) fn with_ended<'a>(
    endpoints: &LocalEndpoints,
    view: impl FnOnce() -> ViewState<'a>,
) -> (ViewState<'a>, BTreeSet<EndpointId>) {
    // Read the endings before the view. Otherwise an endpoint that ends in between would appear as running.
    let ending = endpoints.ending();
    let view = view();

    let ended = ending.into_iter().filter(|(id, epoch)| must_end(&view, *id, *epoch)).map(|(id, _)| id).collect();
    (view, ended)
}

impl Tables {
    /// Returns the rows that a replica lacks, without those of the local table.
    fn unreported_by_others(&self, replica: &State, me: NodeId) -> Vec<ReportContainers> {
        let mut reports = Vec::new();
        for (node, table) in &self.peers {
            // The rows of another node count only until the log has that node's next report.
            let is_news = |report: &ReportContainers| report.base <= table.holdings[&report.network].stock.reports;
            reports.extend(table.unreported(replica, *node).into_iter().filter(is_news));
        }

        for (id, engine_id) in &self.reuses {
            let Some(known) = unreported_reuse(replica, *id, engine_id) else { continue };
            let workload = replica.workload(known).cloned();
            let row = Row { workload, ..Row::of(known.clone().rebound(engine_id.clone())) };
            reports.push(ReportContainers { rows: vec![row], ..ReportContainers::empty(known.network, me, 0) });
        }
        reports
    }
}

impl ViewCache {
    fn view<'a>(&self, replica: StateGuard<'a>) -> ViewState<'a> {
        match &self.copy {
            Some(copy) if self.differs => ViewState::Overlaid(copy.clone()),
            _ => ViewState::Replica(replica),
        }
    }

    fn overlaid(&self) -> BTreeSet<ObjectKey> {
        if self.differs { self.overlaid.clone() } else { BTreeSet::new() }
    }

    /// Brings the copy up to date with the replica, and lays this host's knowledge over the copy.
    fn update(&mut self, store: &Store, replica: &State, me: NodeId, overlay: &Overlay<'_>) {
        let Overlay { reports, roles, past, draft_times } = *overlay;
        let has_overlay =
            !reports.is_empty() || !roles.overruled(replica, me).is_empty() || !past.of_drafts(replica, me).is_empty();
        self.differs = has_overlay || self.anticipates;
        if !self.differs {
            return;
        }

        self.was_needed = true;
        let overlaid = mem::take(&mut self.overlaid);
        let changed = self.copy.as_ref().and_then(|copy| changed_keys(store, copy.applied_index, replica));
        let mut copy = match (self.copy.take(), changed) {
            // The objects of the previous overlay return to their values in the replica too.
            (Some(previous), Some(changed)) => {
                let mut copy = Arc::unwrap_or_clone(previous);
                copy.copy_from(replica, changed.into_iter().chain(overlaid));
                copy
            }
            _ => replica.without_audit(),
        };

        self.overlaid = reports.iter().flat_map(|report| copy.lay_over(report)).collect();
        for (id, created) in draft_times {
            if let Some(draft) = copy.networks.get_mut(id).filter(|network| network.draft) {
                draft.created = *created;
            }
        }
        self.overlaid.extend(roles.overrule(&mut copy, me));
        self.overlaid.extend(past.lay_over(&mut copy, me));

        // A port must stay open between the report of its container and the leader's command.
        if self.anticipates {
            let changed = anticipate_ports(&mut copy, me);
            self.anticipates = !changed.is_empty();
            self.differs = self.anticipates || has_overlay;
            self.overlaid.extend(changed);
        }
        self.copy = Some(Arc::new(copy));
    }
}

/// Returns the objects that have changed in a store's replica after an index; `None` if the store cannot tell.
pub(super) fn changed_keys(store: &Store, index: LogIndex, replica: &State) -> Option<Vec<ObjectKey>> {
    let (batches, reached) = store.changes_after(index, usize::MAX).ok()?;
    let keys = batches.iter().flat_map(|batch| &batch.objects).map(|(key, _)| *key);

    (reached == replica.applied_index).then(|| keys.collect())
}

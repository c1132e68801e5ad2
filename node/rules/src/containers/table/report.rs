//! Changes for the log. A report is the difference between the table and the replica, so the table needs no queue.

use std::sync::Arc;

use pontoon_model::declaration::Declaration;
use pontoon_model::discovery::Listing;
use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::object::EngineNetwork;
use pontoon_model::report::{ReportContainers, Row};
use pontoon_model::state::State;

use super::takeovers::first_batch;
use super::{Comparison, Context, Holding, Table};

/// A block that lacks less than this part of its size waits for the next report of a container.
const REFILL_DIVISOR: usize = 8;

impl Table {
    /// Returns the containers and the copies that a replica lacks, as a report for each network.
    pub fn unreported(&self, replica: &State, node: NodeId) -> Vec<ReportContainers> {
        self.unreported_after(&Comparison::default(), replica, node)
    }

    /// Returns [`Self::unreported`], with the help of a comparison.
    #[doc(hidden)]
    pub fn unreported_after(&self, comparison: &Comparison, replica: &State, node: NodeId) -> Vec<ReportContainers> {
        if !replica.nodes.contains_key(&node) {
            return Vec::new();
        }

        let mut reports = Vec::new();
        for (&network, holding) in &self.holdings {
            let report = holding.difference(comparison, replica, network, node);

            // After a crash, the replica can be older than the name of a network, and so lack its policy.
            let is_named = replica.networks.get(&network).is_some_and(|known| !known.provisional);
            let has_network = is_named || report.declaration.is_some();

            if has_network && !report.is_empty() && !holding.is_reverted(report.base) {
                reports.push(report);
            }
        }
        reports
    }

    /// Returns the next command for a network, if the log needs one. The table must have followed the replica.
    pub fn next_report(&self, context: Context<'_>, id: NetworkId) -> Option<ReportContainers> {
        self.next_report_after(&Comparison::default(), context, id)
    }

    /// Returns [`Self::next_report`], with the help of a comparison.
    #[doc(hidden)]
    pub fn next_report_after(
        &self,
        comparison: &Comparison,
        context: Context<'_>,
        id: NetworkId,
    ) -> Option<ReportContainers> {
        let Context { replica, me, .. } = context;
        let block = replica.blocks.get(&(id, me));
        let Some(holding) = self.holdings.get(&id) else {
            // The node no longer uses a removed network.
            return block?.removed.is_some().then(|| ReportContainers::empty(id, me, 0));
        };

        if !holding.is_known_to(context) || holding.stock.reports != replica.report_count(id, me) {
            return None;
        }

        let mut report = holding.difference(comparison, replica, id, me);
        if !report.takeovers.is_empty() {
            // The rights of the rows depend on the takeovers.
            let takeovers = first_batch(&report.takeovers);
            return Some(ReportContainers { takeovers, ..ReportContainers::empty(id, me, report.base) });
        }

        // The leader must not create a service for the rows before it knows the service's address.
        if let Some(declaration) = report.declaration {
            let has_namesake = declaration.network.iter().any(|new| replica.network_named(&new.request.name).is_some());
            let empty = ReportContainers::empty(id, me, report.base);
            return (!has_namesake).then_some(ReportContainers { declaration: Some(declaration), ..empty });
        }

        let network = replica.networks.get(&id)?;
        if let Some(detached) = holding.detached_part(replica, &report) {
            report = detached;
        }
        report.returned.extend(&holding.stock.returned);
        report.cut_to_fit();

        let held = block.map_or(0, |block| block.addresses.len());
        let needs_refill = || replica.refill(network, me).len() * REFILL_DIVISOR > held;
        (!report.is_empty() || holding.stock.is_shared || needs_refill()).then_some(report)
    }

    /// Returns whether [`super::Event::Returning`] would return an address.
    pub fn has_returns(&self, context: Context<'_>, id: NetworkId) -> bool {
        let Some(holding) = self.holdings.get(&id) else { return false };
        let Some(network) = context.replica.networks.get(&id) else { return false };

        !holding.due_for_return(context, network).is_empty()
    }
}

impl Holding {
    /// Returns the changes that the replica lacks.
    fn difference(
        &self,
        comparison: &Comparison,
        replica: &State,
        network: NetworkId,
        node: NodeId,
    ) -> ReportContainers {
        let differing = comparison.differing(self, replica, network, node);

        ReportContainers {
            rows: differing.iter().filter_map(|id| self.row(*id)).cloned().collect(),
            removed: differing.into_iter().filter(|id| !self.rows.contains_key(id)).collect(),
            copy: self.changed_copy(replica.engine_networks.get(&(network, node))),
            host_listing: self.changed_host_listing(replica.host_listing(network, node)),
            takeovers: self.unreported_takeovers(replica),
            declaration: unless_empty(replica.awaited(network, node, &self.declaration)),
            ..ReportContainers::empty(network, node, replica.report_count(network, node))
        }
    }

    /// Returns the changes of the rows and of the copy since an earlier holding, for the disk and for other nodes. The
    /// takeovers and the declaration are complete.
    pub fn changes_since(&self, old: &Self, network: NetworkId, node: NodeId) -> ReportContainers {
        let changed = self.rows.iter().filter(|(id, row)| old.rows.get(id) != Some(row));

        ReportContainers {
            rows: changed.map(|(_, row)| Row::clone(row)).collect(),
            removed: old.rows.keys().copied().filter(|id| !self.rows.contains_key(id)).collect(),
            copy: self.changed_copy(old.copy.as_deref()),
            host_listing: self.changed_host_listing(old.host_listing()),
            takeovers: self.takeovers.clone(),
            declaration: unless_empty(Declaration::clone(&self.declaration)),
            ..ReportContainers::empty(network, node, self.stock.reports)
        }
    }

    /// Repeats the changes of [`Self::changes_since`].
    pub fn apply(&mut self, changes: ReportContainers) {
        for id in &changes.removed {
            self.rows.remove(id);
        }
        for row in changes.rows {
            self.insert(row);
        }

        if let Some(copy) = changes.copy {
            self.copy = Some(Arc::new(copy)).filter(|copy| !copy.is_removed());
        }
        if let Some(listing) = changes.host_listing {
            self.host_listing = Some(Arc::new(listing)).filter(|listing| !listing.containers.is_empty());
        }
        self.takeovers = changes.takeovers;
        self.declaration = changes.declaration.unwrap_or_default().into();
        self.stock.reports = changes.base;
    }

    /// Returns the host's listing if it differs from `old`. A listing without containers stands for its removal.
    fn changed_host_listing(&self, old: Option<&Listing>) -> Option<Listing> {
        match self.host_listing() {
            Some(listing) => (Some(listing) != old).then(|| listing.clone()),
            None => old.map(|old| Listing { engine_id: None, containers: Vec::new(), ..*old }),
        }
    }

    /// Returns the copy if it differs from `old`. A copy with an empty id stands for the removal of the copy.
    fn changed_copy(&self, old: Option<&EngineNetwork>) -> Option<EngineNetwork> {
        match self.copy.as_deref() {
            Some(copy) => (Some(copy) != old).then(|| copy.clone()),
            None => old.map(|old| EngineNetwork::removed(old.network, old.node)),
        }
    }
}

fn unless_empty(declaration: Declaration) -> Option<Box<Declaration>> {
    (!declaration.is_empty()).then(|| Box::new(declaration))
}

//! The rows in which a table differs from the replica. The node asks for them after each change of either side, so a
//! comparison looks only at the rows that have changed since the previous one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_model::id::{EndpointId, NetworkId, NodeId};
use pontoon_model::log_index::LogIndex;
use pontoon_model::state::{ObjectKey, State};

use super::{Holding, Table};

/// The result of a comparison between a table and a replica. It only saves work: each function that takes one has the
/// same result with the default value, which knows nothing.
#[doc(hidden)]
#[derive(Debug, Clone, Default)]
pub struct Comparison {
    /// Index of the replica.
    index: LogIndex,
    networks: BTreeMap<NetworkId, ComparedHolding>,
}

#[derive(Debug, Clone)]
struct ComparedHolding {
    holding: Arc<Holding>,
    /// Endpoints that only one side has, or that differ.
    differing: BTreeSet<EndpointId>,
}

impl Comparison {
    /// Returns the index of the compared replica.
    pub fn index(&self) -> LogIndex {
        self.index
    }

    /// Compares the table of a node with a replica. `changes`: all objects that may have changed in the replica since
    /// [`Self::index`]; `None` if they are unknown.
    #[must_use]
    pub fn next(&self, table: &Table, replica: &State, node: NodeId, changes: Option<&[ObjectKey]>) -> Self {
        let changed = changes.map(|changes| changed_endpoints(changes, replica, node));
        let mut networks = BTreeMap::new();

        for (&network, holding) in &table.holdings {
            let earlier = self.networks.get(&network).zip(changed.as_ref());
            let candidates = earlier.map(|(earlier, changed)| &earlier.candidates(holding) | changed);
            let differing = holding.differing_among(candidates, replica, network, node);
            networks.insert(network, ComparedHolding { holding: holding.clone(), differing });
        }
        Self { index: replica.applied_index, networks }
    }

    /// Returns the endpoints in which a holding differs from a replica. The holding can be newer than the compared one.
    pub(super) fn differing(
        &self,
        holding: &Holding,
        replica: &State,
        network: NetworkId,
        node: NodeId,
    ) -> BTreeSet<EndpointId> {
        let earlier = self.networks.get(&network).filter(|_| self.index == replica.applied_index);
        holding.differing_among(earlier.map(|earlier| earlier.candidates(holding)), replica, network, node)
    }
}

impl ComparedHolding {
    /// Returns the endpoints in which another holding can differ from the compared replica.
    fn candidates(&self, other: &Holding) -> BTreeSet<EndpointId> {
        let mut candidates = self.differing.clone();
        if std::ptr::eq(&*self.holding, other) {
            return candidates;
        }

        // Both sides are sorted. A copy of a holding shares its unchanged rows, so no row is read.
        let mut own = self.holding.rows.iter().peekable();
        for (id, row) in &other.rows {
            while let Some((removed, _)) = own.next_if(|(own, _)| *own < id) {
                candidates.insert(*removed);
            }
            if own.next_if(|(own, _)| *own == id).is_none_or(|(_, own)| !Arc::ptr_eq(own, row)) {
                candidates.insert(*id);
            }
        }
        candidates.extend(own.map(|(removed, _)| removed));
        candidates
    }
}

impl Holding {
    /// Returns the candidates in which this holding differs from a replica. `None`: all endpoints are candidates.
    fn differing_among(
        &self,
        candidates: Option<BTreeSet<EndpointId>>,
        replica: &State,
        network: NetworkId,
        node: NodeId,
    ) -> BTreeSet<EndpointId> {
        let differs = |id: &EndpointId| match self.rows.get(id) {
            Some(row) => !row.is_in(replica),
            None => replica.endpoints.get(id).is_some_and(|known| known.is_reported_by(network, node)),
        };

        match candidates {
            Some(candidates) => candidates.into_iter().filter(differs).collect(),
            None => {
                let known = replica.reported_endpoints(network, node).map(|endpoint| endpoint.id);
                let removed = known.filter(|id| !self.rows.contains_key(id));
                self.rows.keys().copied().filter(differs).chain(removed).collect()
            }
        }
    }
}

/// Returns the endpoints whose rows have a part among these objects, except for the present endpoints of other nodes.
fn changed_endpoints(changes: &[ObjectKey], replica: &State, node: NodeId) -> BTreeSet<EndpointId> {
    let endpoint = |key: &ObjectKey| match *key {
        ObjectKey::Endpoint(id) | ObjectKey::Workload(_, id) | ObjectKey::Listing(_, id) => Some(id),
        _ => None,
    };
    let may_be_own = |id: &EndpointId| replica.endpoints.get(id).is_none_or(|known| known.node == node);

    changes.iter().filter_map(endpoint).filter(may_be_own).collect()
}

//! Keeps clients with outdated names from the wrong container. An engine does not tell which container starts, so a
//! container can get the endpoint of another container. A node that has missed this change still answers with the
//! address under the old name.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use pontoon_model::id::{EndpointId, NodeId};
use pontoon_model::object::{Endpoint, NodeState};
use pontoon_model::state::State;

use super::OwnFacts;
use crate::containers::facts::Fence;

/// Time for the cluster to notice a node that has missed a change.
const NOTICING: Duration = Duration::from_secs(10);
/// Time for a node that is back to get the entries that it lacks.
const CATCHING_UP: Duration = Duration::from_secs(3);

/// Endpoint that may have another container than before.
#[derive(Debug)]
struct Reuse {
    /// Name of the previous containers; `None` if their names differ.
    former: Option<String>,
    /// Latest time at which the cluster did not know the present container.
    unknown_at: Duration,
    /// True if the cluster does not know the reuse itself.
    is_unreported: bool,
}

/// Latest container with an address of this node.
#[derive(Debug, Default)]
struct Holder {
    id: String,
    name: String,
    /// Latest time at which the container had the address.
    until: Duration,
}

/// Reused endpoints of this node, and the nodes that may not know them. All times count from the same moment.
#[derive(Debug, Default)]
pub struct Fences {
    reuses: BTreeMap<EndpointId, Reuse>,
    holders: BTreeMap<IpAddr, Holder>,
    /// Latest time at which each node was down.
    away: BTreeMap<NodeId, Duration>,
}

impl Fences {
    /// Follows the cluster's state, which lacks the reuses without a majority.
    pub fn note(&mut self, state: &State, me: NodeId, own: OwnFacts<'_>, now: Duration) {
        self.reuses.values_mut().for_each(|reuse| reuse.is_unreported = false);
        for known in state.endpoints_of_node(me) {
            let is_unreported = own.rebound.get(&known.id).is_some_and(|id| known.engine_id.as_ref() != Some(id));
            if let Some(name) = self.former(known, is_unreported) {
                let is_same = self.reuses.get(&known.id).is_none_or(|reuse| reuse.former.as_ref() == Some(&name));
                self.reuses.insert(known.id, Reuse { former: is_same.then_some(name), unknown_at: now, is_unreported });
            }
            let Some(id) = &known.container_id else { continue };
            for address in &known.addresses {
                let holder = self.holders.entry(*address).or_default();
                holder.id.clone_from(id);
                holder.name.clone_from(&known.name);
                holder.until = now;
            }
        }
        self.holders.retain(|_, holder| now < holder.until + NOTICING);
        if self.reuses.is_empty() {
            return self.away.clear();
        }
        let down = state.nodes.values().filter(|node| node.id != me && node.state == NodeState::Down);
        self.away.extend(down.map(|node| node.id).chain(own.dead.iter().copied()).map(|node| (node, now)));
        self.away.retain(|_, at| now < *at + CATCHING_UP);
        self.reuses.retain(|id, reuse| {
            let is_doubted = now < reuse.unknown_at + NOTICING || !self.away.is_empty();
            is_doubted && state.endpoints.contains_key(id)
        });
    }

    /// Returns the name of the container whose addresses an endpoint may have passed on. The addresses can also pass to a
    /// new endpoint, and a busy daemon can miss the states in between.
    fn former(&self, known: &Endpoint, is_unreported: bool) -> Option<String> {
        let mut holders = known.addresses.iter().filter_map(|address| self.holders.get(address));
        if let Some(other) = holders.find(|holder| known.container_id.as_ref() != Some(&holder.id)) {
            return Some(other.name.clone());
        }
        let starts = is_unreported || known.is_up() && !known.is_placed();
        (starts && known.container_id.is_some()).then(|| known.name.clone())
    }

    /// Returns the fence of the container with these endpoints.
    pub fn around(&self, state: &State, own: OwnFacts<'_>, endpoints: &BTreeSet<EndpointId>) -> Fence {
        let mut fence = Fence::default();
        for (known, reuse) in endpoints.iter().filter_map(|id| state.endpoints.get(id).zip(self.reuses.get(id))) {
            let engine_id = own.rebound.get(&known.id).or(known.engine_id.as_ref());
            let local =
                own.local.endpoints().endpoints.get(&known.id).filter(|local| local.engine_id.as_ref() == engine_id);
            let knows = |other: &&Endpoint| {
                other.node == known.node || !reuse.is_unreported && !self.away.contains_key(&other.node)
            };
            let others = || state.endpoints_of_network(known.network);
            // Without a majority, the state can lack the containers of other nodes.
            let is_needed = reuse.is_unreported || !self.away.is_empty() && !others().all(|other| knows(&other));
            if is_needed && local.is_none_or(|local| Some(&local.name) != reuse.former.as_ref()) {
                fence.fenced.extend(&known.addresses);
                let subnets = state.networks.get(&known.network).into_iter().flat_map(|network| &network.subnets);
                fence.subnets.extend(subnets.map(|subnet| subnet.cidr));
                fence.admitted.extend(others().filter(knows).flat_map(|other| &other.addresses));
            }
        }
        fence
    }
}

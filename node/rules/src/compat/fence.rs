//! Keeps clients with outdated names from the wrong container. An engine does not tell which container starts, so a
//! container can get the endpoint of another container. A node that has missed this change still answers with the
//! address under the old name.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use pontoon_model::id::{EndpointId, NodeId};
use pontoon_model::object::{Endpoint, NodeState};
use pontoon_model::state::State;

use crate::containers::facts::Fence;
use crate::features::dns::OwnFacts;

/// Time for the cluster to notice a node that has missed a change.
const DETECTION_TIME: Duration = Duration::from_secs(10);
/// Time for a node that is back to get the entries that it lacks.
const CATCH_UP_TIME: Duration = Duration::from_secs(3);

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
    /// Holders by address.
    holders: BTreeMap<IpAddr, Holder>,
    /// Latest time at which each node was down.
    away: BTreeMap<NodeId, Duration>,
}

impl Fences {
    /// Follows the cluster's state, which lacks the reuses without a majority.
    pub fn note(&mut self, state: &State, me: NodeId, own: OwnFacts<'_>, now: Duration) {
        self.note_reuses(state, me, own, now);
        self.holders.retain(|_, holder| now < holder.until + DETECTION_TIME);

        // A node that is down matters only if there is a reuse to miss.
        if self.reuses.is_empty() {
            self.away.clear();
            return;
        }

        let down = state.nodes.values().filter(|node| node.id != me && node.state == NodeState::Down);
        for node in down.map(|node| node.id).chain(own.dead.iter().copied()) {
            self.away.insert(node, now);
        }
        self.away.retain(|_, at| now < *at + CATCH_UP_TIME);

        self.reuses.retain(|id, reuse| {
            let may_be_missed = now < reuse.unknown_at + DETECTION_TIME || !self.away.is_empty();
            may_be_missed && state.endpoints.contains_key(id)
        });
    }

    /// Compares the endpoints of this node with the holders of their addresses, and then updates the holders.
    fn note_reuses(&mut self, state: &State, me: NodeId, own: OwnFacts<'_>, now: Duration) {
        for reuse in self.reuses.values_mut() {
            reuse.is_unreported = false;
        }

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
    }

    /// Returns the name of the container whose addresses an endpoint may have passed on. The addresses can also pass to
    /// a new endpoint, and a busy daemon can miss the states in between.
    fn former(&self, known: &Endpoint, is_unreported: bool) -> Option<String> {
        let mut holders = known.addresses.iter().filter_map(|address| self.holders.get(address));
        if let Some(other) = holders.find(|holder| known.container_id.as_ref() != Some(&holder.id)) {
            return Some(other.name.clone());
        }

        // A reused endpoint has the name of its previous container until the engine has placed the endpoint.
        let is_starting = is_unreported || known.is_up() && !known.is_placed();
        (is_starting && known.container_id.is_some()).then(|| known.name.clone())
    }

    /// Returns the fence of the container with these endpoints.
    pub fn around(&self, state: &State, own: OwnFacts<'_>, endpoints: &BTreeSet<EndpointId>) -> Fence {
        let mut fence = Fence::default();

        for id in endpoints {
            let (Some(known), Some(reuse)) = (state.endpoints.get(id), self.reuses.get(id)) else { continue };
            let neighbours = || state.endpoints_of_network(known.network);
            let knows_reuse = |other: &Endpoint| {
                other.node == known.node || !reuse.is_unreported && !self.away.contains_key(&other.node)
            };

            // Without a majority, the state can lack the containers of other nodes.
            let is_needed = reuse.is_unreported || !self.away.is_empty() && !neighbours().all(knows_reuse);

            // The old name is still right if the present container has that name.
            let engine_id = own.rebound.get(&known.id).or(known.engine_id.as_ref());
            let local =
                own.local.endpoints().endpoints.get(&known.id).filter(|local| local.engine_id.as_ref() == engine_id);
            let has_same_name = local.is_some_and(|local| Some(&local.name) == reuse.former.as_ref());

            if is_needed && !has_same_name {
                let subnets = state.networks.get(&known.network).into_iter().flat_map(|network| &network.subnets);
                fence.fenced.extend(&known.addresses);
                fence.subnets.extend(subnets.map(|subnet| subnet.cidr));
                fence
                    .admitted
                    .extend(neighbours().filter(|other| knows_reuse(other)).flat_map(|other| &other.addresses));
            }
        }
        fence
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compat::local_names::LocalNames;
    use crate::fixtures::{ME, small_state};

    const REUSED: EndpointId = EndpointId(12);

    /// Returns whether an address has a fence after a history. Each step has the second, the container with the
    /// address, and the node that is down. Node 2 has a container on the network, and node 3 has none.
    fn is_fenced(history: &[(u64, Option<&str>, Option<u64>)]) -> bool {
        let own = OwnFacts { local: &LocalNames::default(), rebound: &BTreeMap::new(), dead: &BTreeSet::new() };
        let mut fences = Fences::default();

        for &(second, container, down) in history {
            let mut state = small_state();
            let endpoint = state.endpoints.remove(&REUSED).unwrap();
            state
                .endpoints
                .extend(container.map(|id| (REUSED, Endpoint { container_id: Some(id.into()), ..endpoint })));
            if let Some(down) = down {
                state.nodes.get_mut(&NodeId(down)).unwrap().state = NodeState::Down;
            }
            state.reindex();
            fences.note(&state, ME, own, Duration::from_secs(second));
        }
        !fences.around(&small_state(), own, &[REUSED].into()).fenced.is_empty()
    }

    #[test]
    fn a_reuse_needs_a_fence_only_if_a_node_with_a_neighbour_is_down() {
        for (down, expected) in [(None, false), (Some(2), true), (Some(3), false)] {
            assert_eq!(is_fenced(&[(0, Some("old"), None), (1, Some("new"), down)]), expected, "{down:?}");
        }
    }

    #[test]
    fn a_node_that_stays_up_for_10_seconds_knows_of_a_removal_or_a_reuse() {
        for next in [None, Some("new")] {
            for (second, expected) in [(9, true), (10, false)] {
                let history =
                    [(0, Some("old"), None), (0, next, None), (second, next, None), (second, Some("new"), Some(2))];
                assert_eq!(is_fenced(&history), expected, "{history:?}");
            }
        }
    }
}

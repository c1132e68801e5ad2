//! The engine's containers beside the cluster's state. Today the view has them.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::id::{EndpointId, NodeId};
use pontoon_model::object::{Endpoint, EndpointState};
use pontoon_model::owner::Owner;
use pontoon_model::state::State;
use pontoon_model::workload::Workload;

use crate::containers::details::Details;
use crate::containers::facts::RunningContainer;
use crate::containers::labels::limits;
use crate::containers::seen::{Observation, SeenAttachment, SeenContainer};
use crate::containers::workloads::changes_among;
use crate::engine::detail_changes;
use crate::features::dns::Directory;

/// The running containers of this node's engine. The default is the value before the engine has answered.
#[derive(Debug, Clone, Default)]
pub struct LocalNames {
    /// This node; `None` until the engine has answered.
    node: Option<NodeId>,
    /// The engine's endpoints with the names of their present containers, and no other objects.
    endpoints: State,
    details: Details,
    /// True if the engine has an endpoint of Pontoon's driver that the state lacks.
    is_partial: bool,
}

impl LocalNames {
    /// Collects the names of node `me`.
    pub fn new(state: &State, me: NodeId, observed: &Observation) -> Self {
        let mut names = Self { node: Some(me), ..Self::default() };
        names.details.apply(detail_changes(&names.details, &Observation::default(), observed));

        let is_ours = |id: &str| observed.seen.networks.iter().any(|network| network.ours && network.id == id);
        for container in observed.running() {
            for attachment in container.attachments.iter().filter(|attachment| !attachment.endpoint.is_empty()) {
                match state.endpoint_of_engine(me, &attachment.endpoint).filter(|known| known.is_up()) {
                    Some(known) => {
                        names.endpoints.endpoints.insert(known.id, as_reported(known, container, attachment));
                    }
                    None => names.is_partial |= is_ours(&attachment.network),
                }
            }
        }

        names.endpoints.reindex();
        names
    }

    /// Returns whether a newer state may give more names.
    pub fn is_partial(&self) -> bool {
        self.is_partial
    }

    /// Returns whether the engine has reported the container in the namespace at `netns` with all these endpoints.
    pub fn knows(&self, netns: &str, endpoints: &BTreeSet<EndpointId>) -> bool {
        let placed = self.placed(&self.endpoints).filter(|(_, own)| *own == netns);
        let known: BTreeSet<EndpointId> = placed.map(|(id, _)| id).collect();

        !known.is_empty() && known.is_superset(endpoints)
    }

    /// Returns the endpoints that are still in use according to `state`, with the files of their namespaces.
    pub fn placed<'a>(&'a self, state: &'a State) -> impl Iterator<Item = (EndpointId, &'a str)> {
        let is_in_use = |own: &&Endpoint| {
            state.endpoints.get(&own.id).is_some_and(|known| known.is_up() && known.engine_id == own.engine_id)
        };

        let in_use = self.endpoints.endpoints.values().filter(is_in_use);
        in_use.filter_map(|own| Some((own.id, self.details.container_on(own)?.netns.as_str())))
    }

    /// Returns a state that has only the engine's endpoints.
    pub(super) fn endpoints(&self) -> &State {
        &self.endpoints
    }

    /// Returns whether the engine's report replaces the cluster's state for an endpoint.
    fn is_authority(&self, endpoint: &Endpoint) -> bool {
        self.node == Some(endpoint.node) && endpoint.owner() == Owner::Engine
    }

    /// Returns a state with this node's containers as its engine reports them, for lists without a majority. `state`
    /// must contain the reuses.
    pub fn shown_in(&self, state: &State, stopped: &BTreeSet<EndpointId>) -> State {
        let running = self.endpoints();
        let mut shown = state.clone();

        for known in shown.endpoints.values_mut().filter(|known| self.is_authority(known) && !known.is_spare()) {
            let has_moved = known.container_id.iter().any(|id| running.endpoints_called(known.network, id).count() > 0);
            match running.endpoints.get(&known.id).filter(|local| local.engine_id == known.engine_id) {
                Some(local) if !stopped.contains(&known.id) => known.clone_from(local),
                // The container runs on another endpoint, and this endpoint waits for any container.
                None if has_moved => known.state = EndpointState::Spare,
                _ if stopped.contains(&known.id) => {
                    *known = Endpoint { state: EndpointState::Stopped, ..known.clone().unplaced() }
                }
                _ => {}
            }

            for address in &known.addresses {
                if let Some(lease) = shown.leases.get_mut(&(known.network, *address)) {
                    lease.state = known.state.of_leases();
                    lease.name.clone_from(&known.name);
                }
            }
        }

        shown.reindex();
        shown
    }
}

impl Directory<'_> {
    /// Adds the order, the links and the other networks of the container in the namespace at `netns`. Call
    /// [`Self::with`] first.
    pub fn asked_in(self, netns: &str) -> Self {
        match self.own.filter(|own| own.local.knows(netns, &BTreeSet::new())) {
            Some(own) => self.with_details(&own.local.details),
            None => self,
        }
    }
}

/// Returns an endpoint with the names and the health of its present container.
fn as_reported(known: &Endpoint, container: &SeenContainer, attachment: &SeenAttachment) -> Endpoint {
    Endpoint {
        name: container.name.clone(),
        container_id: Some(container.id.clone()),
        aliases: attachment.aliases.clone(),
        state: EndpointState::Active,
        ports: container.ports.clone(),
        service: container.service.clone(),
        ..known.clone()
    }
}

/// Returns the running containers of an observation, by the engine's id of each endpoint.
pub fn running_containers(observed: &Observation) -> BTreeMap<String, RunningContainer> {
    let mut containers = BTreeMap::new();

    for container in observed.running() {
        for attachment in &container.attachments {
            let Some(inspected) = observed.inspected.get(&attachment.endpoint) else { continue };

            let running = RunningContainer {
                id: container.id.clone(),
                name: container.name.clone(),
                aliases: attachment.aliases.clone(),
                netns: inspected.netns.clone(),
                health: container.service.health,
                labels: limits::usable(&container.name, &inspected.labels),
                stopping: inspected.stopping,
            };
            containers.insert(attachment.endpoint.clone(), running);
        }
    }
    containers
}

impl Observation {
    /// Returns whether two observations differ at most in containers that do not run.
    pub fn has_same_running(&self, other: &Self) -> bool {
        self.running().eq(other.running())
            && self.inspected == other.inspected
            && self.seen.networks == other.seen.networks
            && self.kinds == other.kinds
            && self.internal_has_gateway == other.internal_has_gateway
    }
}

/// Returns the workloads that node `me` must report, and notes about labels without effect.
pub fn reports(
    state: &State,
    me: NodeId,
    running: &BTreeMap<String, RunningContainer>,
) -> (Vec<Workload>, BTreeSet<String>) {
    changes_among(state, me, running.iter())
}

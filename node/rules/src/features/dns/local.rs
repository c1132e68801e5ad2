//! Names of this node's containers, as its engine reports them. They are right also without a majority.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_model::id::{EndpointId, NetworkId, NodeId};
use pontoon_model::object::{Endpoint, EndpointState, Family, Labels, Network};
use pontoon_model::owner::Owner;
use pontoon_model::state::State;

use super::{Scope, Source};
use crate::containers::labels::values::ContainerLabels;
use crate::containers::seen::{Links, NetworkKind, Observation, SeenAttachment, SeenContainer};

/// Docker's default network. Docker's resolver has no names there.
const DEFAULT_BRIDGE: &str = "bridge";

/// Place of a network among those of a container, as Docker would sort a bridge (moby: `Endpoint.Less`).
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank<'a> {
    of_swarm: Reverse<bool>,
    priority: Reverse<i64>,
    internal: bool,
    gateways: Reverse<usize>,
    name: &'a str,
}

impl<'a> Rank<'a> {
    /// Returns the rank of a network for a container without priorities.
    pub(super) fn of(network: &'a Network) -> Self {
        let gateways = Reverse(if network.internal { 0 } else { network.subnets.len() });
        Self {
            of_swarm: Reverse(false),
            priority: Reverse(0),
            internal: network.internal,
            gateways,
            name: &network.name,
        }
    }
}

impl Observation {
    fn rank<'a>(&self, on: &'a SeenAttachment) -> Option<Rank<'a>> {
        let inspected = self.inspected.get(&on.endpoint)?;
        let NetworkKind { internal, of_swarm } = self.kinds.get(&on.network).copied().unwrap_or_default();
        let gateways = Reverse(if internal && !self.internal_has_gateway { 0 } else { inspected.families.len() });
        Some(Rank {
            of_swarm: Reverse(of_swarm),
            priority: Reverse(inspected.priority),
            internal,
            gateways,
            name: &on.name,
        })
    }
}

/// A container on a network of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Client {
    /// All networks, in Docker's order.
    networks: Vec<ClientNetwork>,
    /// Endpoints on the cluster's networks, with their engine ids.
    endpoints: BTreeMap<EndpointId, String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct ClientNetwork {
    name: String,
    /// `None` for a network of another driver.
    id: Option<NetworkId>,
    families: Vec<Family>,
    links: Links,
}

/// The running containers of this node's engine. The default is the value before the engine has answered.
#[derive(Debug, Clone, Default)]
pub struct LocalNames {
    /// This node; `None` until the engine has answered.
    node: Option<NodeId>,
    /// The engine's endpoints with the names of their present containers, and no other objects.
    endpoints: State,
    /// Labels of the containers of these endpoints.
    labels: BTreeMap<EndpointId, Arc<ContainerLabels>>,
    /// Containers by the file of their network namespace.
    clients: BTreeMap<String, Client>,
    /// Names on the networks of other drivers, in lower case, by the name of the network.
    others: BTreeMap<String, BTreeSet<String>>,
    /// True if the engine has an endpoint of Pontoon's driver that the state lacks.
    is_partial: bool,
}

impl LocalNames {
    /// Collects the names of node `me`. `state` must contain the endpoints that were reused without a majority.
    pub fn new(state: &State, me: NodeId, observed: &Observation) -> Self {
        let mut names = Self { node: Some(me), ..Self::default() };
        let ours: BTreeSet<&str> = observed.seen.networks.iter().filter(|net| net.ours).map(|net| &*net.id).collect();
        for container in observed.running() {
            let mut attached: Vec<_> = container.attachments.iter().filter(|on| !on.endpoint.is_empty()).collect();
            attached.sort_by_key(|on| observed.rank(on));
            let mut client = Client::default();
            for on in &attached {
                let facts = observed.inspected.get(&on.endpoint);
                let id = match state.endpoint_of_engine(me, &on.endpoint).filter(|known| known.is_up()) {
                    Some(known) => {
                        names.endpoints.endpoints.insert(known.id, as_reported(known, container, on));
                        client.endpoints.insert(known.id, on.endpoint.clone());
                        names.labels.extend(facts.map(|facts| (known.id, facts.labels.clone())));
                        Some(known.network)
                    }
                    None => {
                        names.is_partial |= ours.contains(on.network.as_str());
                        names.add_other(container, on);
                        None
                    }
                };
                let families = facts.map(|facts| facts.families.clone()).unwrap_or_default();
                client.networks.push(ClientNetwork { name: on.name.clone(), id, families, links: on.links.clone() });
            }
            let inspected: Option<Vec<_>> = attached.iter().map(|on| observed.inspected.get(&on.endpoint)).collect();
            if let Some(first) = inspected.as_ref().and_then(|all| all.first()).filter(|_| !client.endpoints.is_empty())
            {
                names.clients.insert(first.netns.clone(), client);
            }
        }
        names.endpoints.reindex();
        names
    }

    fn add_other(&mut self, container: &SeenContainer, on: &SeenAttachment) {
        if on.name != DEFAULT_BRIDGE {
            let names = [container.name.clone(), Endpoint::short_id(&container.id)];
            let names = names.iter().chain(&on.aliases).map(|name| name.to_ascii_lowercase());
            self.others.entry(on.name.clone()).or_default().extend(names);
        }
    }

    /// Returns a state with this node's containers as its engine reports them, for lists without a majority. `state` must
    /// contain the reuses.
    pub fn shown_in(&self, state: &State, stopped: &BTreeSet<EndpointId>) -> State {
        let (mut shown, running) = (state.clone(), &self.endpoints);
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
                let lease = shown.leases.entry((known.network, *address));
                lease.and_modify(|lease| (lease.state, lease.name) = (known.state.of_leases(), known.name.clone()));
            }
        }
        shown.reindex();
        shown
    }

    /// Returns whether a newer state may give more names.
    pub fn is_partial(&self) -> bool {
        self.is_partial
    }

    /// Returns whether the engine's report replaces the cluster's state for an endpoint.
    pub(super) fn is_authority(&self, endpoint: &Endpoint) -> bool {
        self.node == Some(endpoint.node) && endpoint.owner() == Owner::Engine
    }

    pub(super) fn labels(&self, endpoint: EndpointId) -> Option<&Labels> {
        Some(&self.labels.get(&endpoint)?.effective)
    }

    pub(super) fn endpoints(&self) -> &State {
        &self.endpoints
    }

    /// Returns the networks of the container in the namespace at `netns`, in Docker's order.
    pub(super) fn scopes(&self, netns: &str) -> Option<impl Iterator<Item = Scope<'_>>> {
        let scopes = self.clients.get(netns)?.networks.iter().filter_map(|network| {
            let other = || Some(Source::Engine(self.others.get(&network.name)?, &network.families));
            let source = network.id.map(Source::Cluster).or_else(other)?;
            Some(Scope { name: &network.name, source, links: &network.links })
        });
        Some(scopes)
    }

    /// Returns whether the engine has reported the container in the namespace at `netns` with all these endpoints.
    pub fn knows(&self, netns: &str, endpoints: &BTreeSet<EndpointId>) -> bool {
        self.clients.get(netns).is_some_and(|client| endpoints.iter().all(|id| client.endpoints.contains_key(id)))
    }

    /// Returns the endpoints that are still in use according to `state`, with the files of their namespaces.
    pub fn placed<'a>(&'a self, state: &'a State) -> impl Iterator<Item = (EndpointId, &'a str)> {
        self.clients.iter().flat_map(move |(netns, client)| {
            let is_same = |(id, engine_id): &(&EndpointId, &String)| {
                state
                    .endpoints
                    .get(id)
                    .is_some_and(|known| known.is_up() && known.engine_id.as_ref() == Some(engine_id))
            };
            client.endpoints.iter().filter(is_same).map(|(id, _)| (*id, netns.as_str()))
        })
    }
}

/// Returns an endpoint with the names and the health of its present container.
fn as_reported(known: &Endpoint, container: &SeenContainer, on: &SeenAttachment) -> Endpoint {
    Endpoint {
        name: container.name.clone(),
        container_id: Some(container.id.clone()),
        aliases: on.aliases.clone(),
        state: EndpointState::Active,
        ports: container.ports.clone(),
        service: container.service.clone(),
        ..known.clone()
    }
}

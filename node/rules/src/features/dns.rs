//! Names of containers on the networks of a client, and the addresses behind the names.

mod fence;
mod local;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pontoon_model::id::{EndpointId, NetworkId, NodeId};
use pontoon_model::movable::MovableAddress;
use pontoon_model::object::{Endpoint, Family, Network, NodeState};
use pontoon_model::owner::Owner;
use pontoon_model::service::{Health, Protocol};
use pontoon_model::state::State;
use pontoon_model::virtual_service::VirtualService;
use pontoon_model::workload::Workload;
use pontoon_proto::v1::BackendState;

use crate::containers::candidates::{Backend, Candidates, NO_LABELS};
use crate::containers::facts::ServiceFacts;
use crate::containers::labels::keys::SERVICE_LABEL;
use crate::containers::seen::Links;
pub use fence::Fences;
pub use local::LocalNames;
use local::Rank;

/// Returns the domain in which an exposed host finds the names of a network.
pub fn domain(network: &Network) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() || "._".contains(c) { c.to_ascii_lowercase() } else { '-' };
    format!("{}.pontoon.internal", network.name.chars().map(plain).collect::<String>())
}

/// Minimum length of a container id that serves as a name, in digits. Engines show ids with this length.
const SHORTEST_ID: usize = 12;

/// Service names for SRV queries, with their ports (IANA's registry of service names, RFC 6335).
const SERVICE_NAMES: [(&str, u16); 8] = [
    ("http", 80),
    ("https", 443),
    ("mqtt", 1883),
    ("mysql", 3306),
    ("postgresql", 5432),
    ("amqp", 5672),
    ("redis", 6379),
    ("mongodb", 27017),
];

/// Returns the endpoints in each network namespace of this node's engine, by the path of the namespace.
pub fn placed(state: &State, me: NodeId) -> BTreeMap<&str, BTreeSet<EndpointId>> {
    let mut placed: BTreeMap<&str, BTreeSet<EndpointId>> = BTreeMap::new();
    for (endpoint, netns) in namespaces(state, me) {
        placed.entry(netns).or_default().insert(endpoint);
    }
    placed
}

/// Returns the endpoints of [`placed`], each with the file of its namespace.
pub fn namespaces(state: &State, me: NodeId) -> impl Iterator<Item = (EndpointId, &str)> {
    let served = state.endpoints_of_node(me).filter(|endpoint| endpoint.is_up() && endpoint.owner().gets_dns());
    served.filter_map(|endpoint| Some((endpoint.id, endpoint.sandbox()?.netns.as_str())))
}

/// Returns the aliases to look for in the links of each endpoint: `name`, and then `name` without the suffix `.NETWORK`
/// for the endpoint's network.
pub fn aliases<'n>(state: &State, endpoints: &BTreeSet<EndpointId>, name: &'n str) -> Vec<(EndpointId, &'n str)> {
    let whole = endpoints.iter().map(|id| (*id, name));
    let alone = endpoints.iter().filter_map(|id| {
        let network = state.networks.get(&state.endpoints.get(id)?.network)?;
        Some((*id, without_network(name, network)?))
    });
    whole.chain(alone).collect()
}

/// Returns the part of a name before `.NETWORK`.
fn without_network<'n>(name: &'n str, network: &Network) -> Option<&'n str> {
    name.strip_suffix(&network.name.to_ascii_lowercase())?.strip_suffix('.')
}

/// Facts of this node that take precedence over the cluster's state.
#[derive(Debug, Clone, Copy)]
pub struct OwnFacts<'a> {
    /// Containers of this node's engine.
    pub local: &'a LocalNames,
    /// Engine ids of the endpoints that were reused without a majority.
    pub rebound: &'a BTreeMap<EndpointId, String>,
    /// Nodes whose host does not answer.
    pub dead: &'a BTreeSet<NodeId>,
}

static NO_LINKS: Links = Links::new();

/// Source of the names on a network.
#[derive(Debug, Clone, Copy)]
enum Source<'a> {
    /// The cluster has the network.
    Cluster(NetworkId),
    /// The name belongs to a service. True: the name is `tasks.NAME`.
    Service(&'a VirtualService, bool),
    /// Only the engine has the network, with these names and address families.
    Engine(&'a BTreeSet<String>, &'a [Family]),
}

/// A network of the client.
#[derive(Debug, Clone, Copy)]
struct Scope<'a> {
    name: &'a str,
    source: Source<'a>,
    links: &'a Links,
}

/// The names that a client may resolve: the names on the client's networks, by the rules of Docker's resolver.
#[derive(Debug, Clone)]
pub struct Directory<'a> {
    state: &'a State,
    /// Endpoints of the client.
    client: Vec<EndpointId>,
    /// Networks of the cluster that the client is on.
    networks: Vec<&'a Network>,
    /// All networks of the client, in Docker's order.
    scopes: Vec<Scope<'a>>,
    /// Endpoints of this node that have ended, although the state may not say so yet.
    ended: &'a BTreeSet<EndpointId>,
    own: Option<OwnFacts<'a>>,
    /// `None`: the directory has no services.
    services: Option<&'a ServiceFacts>,
}

impl<'a> Directory<'a> {
    /// Creates the directory of the container to which `endpoints` belong.
    pub fn of_container(state: &'a State, endpoints: &BTreeSet<EndpointId>, ended: &'a BTreeSet<EndpointId>) -> Self {
        let on = endpoints.iter().filter_map(|id| state.networks.get(&state.endpoints.get(id)?.network));
        let mut networks: Vec<&Network> = on.collect();
        networks.sort_by_key(|network| Rank::of(network));
        Self { client: endpoints.iter().copied().collect(), ..Self::of_networks(state, networks, ended) }
    }

    /// Creates the directory of a single network.
    pub fn of_network(state: &'a State, network: &'a Network, ended: &'a BTreeSet<EndpointId>) -> Self {
        Self::of_networks(state, vec![network], ended)
    }

    fn of_networks(state: &'a State, networks: Vec<&'a Network>, ended: &'a BTreeSet<EndpointId>) -> Self {
        let scope = |network: &&'a Network| Scope {
            name: &network.name,
            source: Source::Cluster(network.id),
            links: &NO_LINKS,
        };
        let scopes = networks.iter().map(scope).collect();
        Self { state, client: Vec::new(), scopes, networks, ended, own: None, services: None }
    }

    /// Takes this node's containers from its engine, and leaves out the replicas on dead hosts.
    pub fn with(self, own: OwnFacts<'a>) -> Self {
        Self { own: Some(own), ..self }
    }

    /// Adds the names of services, which hide equal names of other containers than the client.
    pub fn with_services(self, facts: &'a ServiceFacts) -> Self {
        Self { services: Some(facts).filter(|_| !self.state.services.is_empty()), ..self }
    }

    /// Returns the service with a name, and true if the name is `tasks.NAME`. [`Self::called`] has its ready backends.
    pub fn service(&self, name: &str) -> Option<(&'a VirtualService, bool)> {
        match self.services.and_then(|_| self.search(name))? {
            (Source::Service(service, tasks), _) => Some((service, tasks)),
            _ => None,
        }
    }

    /// Returns the service at an address.
    pub fn service_at(&self, address: IpAddr) -> Option<&'a VirtualService> {
        let mut all = self.networks.iter().flat_map(|network| self.state.services_of(network.id));
        all.find(|service| service.addresses.contains(&address))
    }

    fn service_on(&self, scope: &Scope<'a>, name: &str) -> Option<(Source<'a>, Vec<&'a Endpoint>)> {
        let (Source::Cluster(network), Some(_)) = (scope.source, self.services) else { return None };
        let of_tasks = name.strip_prefix("tasks.");
        let service = self.state.service_named(network, of_tasks.unwrap_or(name))?;

        // A server can bind its own address, but neither that of the service nor that of another replica.
        let namesakes = self.on(scope, name);
        let own = namesakes.iter().flatten().find(|endpoint| self.client.contains(&endpoint.id));
        if let Some(own) = own.filter(|own| self.is_selected(own, service)) {
            return Some((scope.source, vec![own]));
        }

        // A declared service outlasts its label, and must not keep the name from the containers that have lost the label.
        let is_label = |workload: &&Workload| workload.labels.get(SERVICE_LABEL) == Some(&service.name);
        let mut declarers = self.state.workloads.values().filter(|of| of.network == network).filter(is_label);
        let runs = |workload: &Workload| self.state.endpoints.get(&workload.endpoint).is_some_and(Endpoint::is_up);
        if service.declared && namesakes.is_some() && !declarers.any(runs) {
            return None;
        }
        Some((Source::Service(service, of_tasks.is_some()), Vec::new()))
    }

    /// A container asks for its own name before the cluster has its labels.
    fn is_selected(&self, endpoint: &Endpoint, service: &VirtualService) -> bool {
        let local = self.own.and_then(|own| own.local.labels(endpoint.id));
        let labels = local.or_else(|| Some(&self.state.workload(endpoint)?.labels));

        service.selector.matches(&endpoint.name, &endpoint.aliases, labels.unwrap_or(&NO_LABELS))
    }

    /// Adds the order, the links and the other networks of the container in the namespace at `netns`. Call
    /// [`Self::with`] first.
    pub fn asked_in(mut self, netns: &str) -> Self {
        let Some(scopes) = self.own.and_then(|own| own.local.scopes(netns)) else { return self };
        // The container may have left a network since the engine was observed.
        let is_on = |scope: &Scope<'_>| match scope.source {
            Source::Cluster(id) => self.networks.iter().any(|network| network.id == id),
            Source::Engine(..) | Source::Service(..) => true,
        };
        self.scopes = scopes.filter(is_on).collect();
        self
    }

    /// Returns whether the names of an endpoint in the cluster's state are those of a running container. A reused
    /// endpoint has the names of its previous container until the engine has placed the endpoint.
    fn runs(&self, endpoint: &Endpoint) -> bool {
        let is_outdated =
            |own: OwnFacts<'_>| own.rebound.contains_key(&endpoint.id) || own.local.is_authority(endpoint);
        let is_current =
            endpoint.owner() != Owner::Engine || endpoint.is_placed() && !self.own.is_some_and(is_outdated);
        endpoint.is_up() && is_current && !self.ended.contains(&endpoint.id)
    }

    /// Returns whether the container of an endpoint in [`LocalNames`] still has the endpoint.
    fn runs_here(&self, endpoint: &Endpoint) -> bool {
        match self.own.and_then(|own| own.rebound.get(&endpoint.id)) {
            Some(engine_id) => endpoint.engine_id.as_ref() == Some(engine_id),
            None => {
                let known = self.state.endpoints.get(&endpoint.id);
                known.is_some_and(|known| known.is_up() && known.engine_id == endpoint.engine_id)
                    && !self.ended.contains(&endpoint.id)
            }
        }
    }

    /// Returns the running containers with this name on the first network that has the name. Returns none if that
    /// network belongs to another driver: Docker's resolver then has the answer. For the names, see
    /// [`Directory::ever_called`].
    pub fn called(&self, name: &str) -> Vec<&'a Endpoint> {
        match (self.search(name), self.services) {
            (Some((Source::Service(service, is_tasks), _)), Some(facts)) => {
                let present = self.state.endpoints_of_network(service.network).filter_map(|known| self.present(known));
                let backends = Candidates::among(self.state, present, facts, self.ended).backends(service);

                // The members of a starting cluster become healthy only after they have found each other.
                let states: &[BackendState] = if is_tasks && !backends.iter().any(Backend::is_ready) {
                    &[BackendState::Starting, BackendState::Unhealthy]
                } else {
                    &[BackendState::Ready]
                };
                backends
                    .iter()
                    .filter(|backend| states.contains(&backend.state))
                    .map(|backend| backend.endpoint)
                    .collect()
            }
            (found, _) => found.map(|(_, found)| found).unwrap_or_default(),
        }
    }

    /// Returns an endpoint with its present container. The state lacks a reuse without a majority.
    fn present(&self, known: &'a Endpoint) -> Option<&'a Endpoint> {
        match self.own.filter(|own| own.rebound.contains_key(&known.id)) {
            Some(own) => own.local.endpoints().endpoints.get(&known.id).filter(|local| self.runs_here(local)),
            None => Some(known).filter(|known| known.is_container()),
        }
    }

    /// Returns whether the first network with this name belongs to another driver, and lacks an address family. Docker's
    /// resolver before version 28 would answer from a later network.
    pub fn is_without(&self, name: &str, family: Family) -> bool {
        matches!(self.search(name), Some((Source::Engine(_, families), _)) if !families.contains(&family))
    }

    /// Like Docker, tries the whole name first, and then each `NAME.NETWORK` with the longest name first.
    fn search(&self, name: &str) -> Option<(Source<'a>, Vec<&'a Endpoint>)> {
        let splits = name.rmatch_indices('.').map(|(dot, _)| (&name[..dot], Some(&name[dot + 1..])));
        [(name, None)].into_iter().chain(splits).find_map(|(name, network)| self.on_first_network(name, network))
    }

    /// Searches the links on all networks, and then the names. A link hides the equal name on its own network.
    fn on_first_network(&self, name: &str, network: Option<&str>) -> Option<(Source<'a>, Vec<&'a Endpoint>)> {
        let is_meant = |scope: &&Scope<'_>| network.is_none_or(|network| scope.name.eq_ignore_ascii_case(network));
        let scopes = || self.scopes.iter().filter(is_meant);
        let linked = |scope: &Scope<'a>| {
            let target = scope.links.get(name)?;
            Some((scope.source, self.linked(self.on(scope, target)?, target)))
        };
        let named =
            |scope: &Scope<'a>| self.service_on(scope, name).or_else(|| Some((scope.source, self.on(scope, name)?)));
        scopes().find_map(linked).or_else(|| scopes().filter(|scope| !scope.links.contains_key(name)).find_map(named))
    }

    /// Returns the running containers with a name on one network; `None` if the network lacks the name.
    fn on(&self, scope: &Scope<'a>, name: &str) -> Option<Vec<&'a Endpoint>> {
        let network = match scope.source {
            Source::Cluster(network) => network,
            Source::Service(service, _) => service.network,
            Source::Engine(names, _) => return names.contains(name).then(Vec::new),
        };
        let known = named(self.state, network, name).filter(|endpoint| self.runs(endpoint));
        let local = self.own.into_iter().flat_map(|own| named(own.local.endpoints(), network, name));
        let found = in_order(known.chain(local.filter(|endpoint| self.runs_here(endpoint))));
        (!found.is_empty()).then_some(found)
    }

    /// Narrows the containers behind a link. Containers of several hosts can have the name of the linked container, and
    /// a link means the container of the client's own host.
    fn linked(&self, mut found: Vec<&'a Endpoint>, target: &str) -> Vec<&'a Endpoint> {
        let is_local = |endpoint: &Endpoint| self.own.is_some_and(|own| own.local.is_authority(endpoint));
        let is_target = |endpoint: &Endpoint| endpoint.name.eq_ignore_ascii_case(target);
        if found.iter().any(|endpoint| is_local(endpoint) && is_target(endpoint)) {
            found.retain(|endpoint| is_local(endpoint) || !is_target(endpoint));
        }
        found
    }

    /// Returns the containers for a DNS answer: the healthiest of [`Directory::called`].
    pub fn serving(&self, name: &str) -> Vec<&'a Endpoint> {
        self.healthiest(self.called(name))
    }

    /// Leaves out the containers on dead and on unreachable hosts, unless they are the last. Then leaves out each container
    /// for which a healthier container exists on a node that is not down. A container without a health check counts as
    /// healthy. If all checks fail, all containers stay: the check itself may be broken.
    fn healthiest(&self, mut endpoints: Vec<&'a Endpoint>) -> Vec<&'a Endpoint> {
        let lives = |endpoint: &&Endpoint| self.own.is_none_or(|own| !own.dead.contains(&endpoint.node));
        if endpoints.iter().any(lives) {
            endpoints.retain(lives);
        }
        let is_reached =
            |endpoint: &&Endpoint| self.services.is_none_or(|own| own.doubts.about(self.state, endpoint).is_none());
        if endpoints.iter().any(is_reached) {
            endpoints.retain(is_reached);
        }
        let health = |endpoint: &&Endpoint| endpoint.service.health.unwrap_or(Health::Healthy);
        let is_alive = |endpoint: &&&Endpoint| {
            self.state.nodes.get(&endpoint.node).is_some_and(|node| node.state != NodeState::Down)
        };
        let best = endpoints.iter().filter(is_alive).map(health).min().unwrap_or(Health::Unhealthy);
        endpoints.retain(|endpoint| health(endpoint) <= best);
        endpoints
    }

    /// Returns the containers and ports for an SRV query. `NAME` gives all ports, and `_SERVICE._PROTOCOL.NAME` gives
    /// one port (RFC 2782).
    pub fn services(&self, query: &str) -> Vec<(&'a Endpoint, u16)> {
        let (wanted, name) = service_query(query).map_or((None, query), |(port, name)| (Some(port), name));
        let ports = |endpoint: &Endpoint| -> BTreeSet<u16> {
            let ports = endpoint.service.ports.iter().filter(|port| wanted.is_none_or(|wanted| **port == wanted));
            ports.map(|(_, number)| *number).collect()
        };
        let offering = self.called(name).into_iter().filter(|endpoint| !ports(endpoint).is_empty()).collect();
        let targets = |endpoint| ports(endpoint).into_iter().map(move |port| (endpoint, port));
        self.healthiest(offering).into_iter().flat_map(targets).collect()
    }

    /// Returns the containers with this name on all networks, including stopped containers. A container has a name,
    /// aliases, and the engine's id, which may be shortened. `.NETWORK` may follow each of these names. `name` is in
    /// lower case, without a final dot.
    pub fn ever_called(&self, name: &str) -> Vec<&'a Endpoint> {
        let on = |network: &&'a Network| {
            let (id, names) = (network.id, [Some(name), without_network(name, network)]);
            names.into_iter().flatten().flat_map(move |name| named(self.state, id, name))
        };
        in_order(self.networks.iter().flat_map(on))
    }

    /// Returns the running container at an address, and the container's network.
    pub fn holder(&self, address: IpAddr) -> Option<(&'a Endpoint, &'a Network)> {
        self.networks.iter().find_map(|network| {
            let lease = self.state.leases.get(&(network.id, address))?;
            let id = lease.endpoint?;
            let local = self.own.and_then(|own| own.local.endpoints().endpoints.get(&id));
            let known = || self.state.endpoints.get(&id).filter(|endpoint| self.runs(endpoint));
            Some((local.filter(|endpoint| self.runs_here(endpoint)).or_else(known)?, *network))
        })
    }

    /// Returns the movable address that has an address.
    pub fn movable_at(&self, address: IpAddr) -> Option<&'a MovableAddress> {
        let mut movables = self.networks.iter().flat_map(|network| self.state.movables_of(network.id));
        movables.find(|movable| movable.addresses.contains(&address))
    }

    /// Returns the container that has the lease of an address, also a stopped container.
    pub fn last_holder(&self, address: IpAddr) -> Option<&'a Endpoint> {
        let ids = self.networks.iter().filter_map(|network| self.state.leases.get(&(network.id, address))?.endpoint);
        ids.filter_map(|id| self.state.endpoints.get(&id))
            .find(|endpoint| endpoint.is_container() && endpoint.is_named())
    }

    /// Returns the name of the running container or the service at an address, as `NAME.NETWORK`.
    pub fn name_at(&self, address: IpAddr) -> Option<String> {
        if let Some(service) = self.service_at(address) {
            return Some(self.state.full_name(service));
        }
        let (endpoint, network) = self.holder(address).filter(|(endpoint, _)| endpoint.is_named())?;
        Some(format!("{}.{}", endpoint.name, network.name))
    }
}

/// Returns the endpoints with a name, an alias or an id on a network. An endpoint can occur twice.
fn named<'a>(state: &'a State, network: NetworkId, name: &str) -> impl Iterator<Item = &'a Endpoint> {
    let by_id = is_id(name).then(|| state.endpoints_of_container(network, name));
    state.endpoints_called(network, name).chain(by_id.into_iter().flatten())
}

/// Returns each endpoint once, the oldest first.
fn in_order<'a>(endpoints: impl Iterator<Item = &'a Endpoint>) -> Vec<&'a Endpoint> {
    let mut endpoints = Endpoint::oldest_first(endpoints);
    endpoints.dedup_by_key(|endpoint| endpoint.id);
    endpoints
}

/// Splits `_SERVICE._PROTOCOL.NAME` into a port and the name. The service is a number or one of [`SERVICE_NAMES`].
fn service_query(query: &str) -> Option<((Protocol, u16), &str)> {
    let (service, rest) = query.strip_prefix('_')?.split_once('.')?;
    let named = SERVICE_NAMES.iter().find(|(name, _)| *name == service).map(|(_, port)| *port);
    let port = named.or(service.parse().ok())?;
    match rest.split_once('.')? {
        ("_tcp", name) => Some(((Protocol::Tcp, port), name)),
        ("_udp", name) => Some(((Protocol::Udp, port), name)),
        _ => None,
    }
}

fn is_id(name: &str) -> bool {
    name.len() >= SHORTEST_ID && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns the endpoints' addresses of one family.
pub fn addresses(endpoints: &[&Endpoint], family: Family) -> Vec<IpAddr> {
    let all = endpoints.iter().flat_map(|endpoint| &endpoint.addresses);
    all.copied().filter(|address| Family::of(*address) == family).collect()
}

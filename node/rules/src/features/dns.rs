//! Names of containers on the networks of a client, and the addresses behind the names.

mod caught;
#[doc(hidden)]
pub mod own_servers;
mod rank;
#[doc(hidden)]
pub mod restricted;
mod standby;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::LazyLock;

use pontoon_model::container::Health;
use pontoon_model::id::{EndpointId, NetworkId, NodeId};
use pontoon_model::movable::MovableAddress;
use pontoon_model::object::{Endpoint, Family, Network, NodeState};
use pontoon_model::owner::{Owner, Runtime};
use pontoon_model::port::Protocol;
use pontoon_model::service::VirtualService;
use pontoon_model::state::State;
use pontoon_proto::v1::BackendState;

#[doc(hidden)]
pub use self::caught::{CaughtClient, caught_clients, gets_names, without_search_domain};
pub(crate) use self::rank::Rank;
pub use self::standby::{ClientKind, StandbyClient, StandbyNames, Treatment};
#[doc(hidden)]
pub use crate::compat::{fence::Fences, local_names::LocalNames};
use crate::containers::candidates::{Backend, Candidates, NO_LABELS};
use crate::containers::details::{Details, EndpointDetails};
use crate::containers::facts::ContainerFacts;
use crate::containers::former::{self, Successors};
use crate::containers::labels::keys::SERVICE_LABEL;
use crate::containers::seen::Links;
use crate::containers::{compose, single};
use crate::features::discovery::ids::container_id;

/// Returns the domain in which an exposed host finds the names of a network.
pub fn domain(network: &Network) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() || "._".contains(c) { c.to_ascii_lowercase() } else { '-' };
    format!("{}.pontoon.internal", network.name.chars().map(plain).collect::<String>())
}

/// Docker's default network. Docker's resolver has no names there.
pub(crate) const DEFAULT_BRIDGE: &str = "bridge";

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

/// Returns the endpoints in each network namespace of this node's Docker, by the path of the namespace.
pub fn placed(state: &State, me: NodeId) -> BTreeMap<&str, BTreeSet<EndpointId>> {
    let mut placed: BTreeMap<&str, BTreeSet<EndpointId>> = BTreeMap::new();
    for (endpoint, netns) in namespaces(state, me) {
        placed.entry(netns).or_default().insert(endpoint);
    }
    placed
}

/// Returns the endpoints of [`placed`], each with the file of its namespace.
pub fn namespaces(state: &State, me: NodeId) -> impl Iterator<Item = (EndpointId, &str)> {
    let served = state.endpoints_of_node(me).filter(|endpoint| endpoint.is_up() && endpoint.is_of_docker());
    served.filter_map(|endpoint| Some((endpoint.id, endpoint.sandbox()?.netns.as_str())))
}

/// Returns whether another node starts a container at an address, and has not told its name yet. `client`: the endpoints
/// of the container that asks.
pub fn awaits_name(state: &State, me: NodeId, client: &BTreeSet<EndpointId>, address: IpAddr) -> bool {
    let networks = client.iter().filter_map(|id| network_of(state, *id));
    let mut holders = networks.filter_map(|network| state.endpoint_with_address(network.id, address));

    holders.any(|holder| holder.node != me && holder.is_up() && !holder.is_identified())
}

/// Returns whether the rows and the details have the container with these endpoints, so that its answers are final.
pub fn is_known(state: &State, details: &Details, client: &BTreeSet<EndpointId>) -> bool {
    let mut running = client.iter().filter_map(|id| state.endpoints.get(id)).filter(|endpoint| endpoint.is_up());
    running.all(|endpoint| endpoint.is_identified() && details.beside(endpoint).is_some())
}

/// Returns the aliases to look for in the links of each endpoint: `name`, and then `name` without the suffix `.NETWORK`
/// for the endpoint's network.
pub fn aliases<'n>(state: &State, endpoints: &BTreeSet<EndpointId>, name: &'n str) -> Vec<(EndpointId, &'n str)> {
    let whole = endpoints.iter().map(|id| (*id, name));
    let shortened = endpoints.iter().filter_map(|id| Some((*id, without_network(name, network_of(state, *id)?)?)));
    whole.chain(shortened).collect()
}

fn network_of(state: &State, endpoint: EndpointId) -> Option<&Network> {
    state.networks.get(&state.endpoints.get(&endpoint)?.network)
}

/// Returns the part of a name before `.NETWORK`.
fn without_network<'n>(name: &'n str, network: &Network) -> Option<&'n str> {
    name.strip_suffix(&network.name.to_ascii_lowercase())?.strip_suffix('.')
}

/// Facts of this node that the view lacks.
#[derive(Debug, Clone, Copy)]
pub struct OwnFacts<'a> {
    /// Containers of this node's engine. Only functions of earlier releases read them.
    pub local: &'a LocalNames,
    /// Engine ids of the endpoints that were reused without a majority. Only [`Fences`] reads them.
    pub rebound: &'a BTreeMap<EndpointId, String>,
    /// Nodes whose host does not answer.
    pub dead: &'a BTreeSet<NodeId>,
}

impl<'a> OwnFacts<'a> {
    /// Returns the facts of a node to which the hosts of these nodes do not answer.
    pub fn with_dead(dead: &'a BTreeSet<NodeId>) -> Self {
        static NO_NAMES: LazyLock<LocalNames> = LazyLock::new(LocalNames::default);
        static NO_REUSES: BTreeMap<EndpointId, String> = BTreeMap::new();

        Self { local: &NO_NAMES, rebound: &NO_REUSES, dead }
    }
}

static NO_LINKS: Links = Links::new();

/// A container's settings on one network, from Docker's files. They exist before Docker reports the container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoredNetwork {
    /// Name of the network. Before the first start, it can be the id that the user has given.
    pub name: String,
    /// Value of the option `gw-priority`.
    pub priority: i64,
    /// Links of the container.
    pub links: Links,
}

impl StoredNetwork {
    /// Returns the name of the container that a queried name means on this network.
    pub fn target_of<'a>(&'a self, name: &'a str) -> &'a str {
        self.links.get(name).map_or(name, String::as_str)
    }
}

/// Returns the networks of a client whose names only Docker's resolver has.
pub fn engine_networks(state: &State, client: &BTreeSet<EndpointId>, stored: &[StoredNetwork]) -> Vec<StoredNetwork> {
    let is_of_cluster = |name: &str| client.iter().filter_map(|id| network_of(state, *id)).any(|own| own.name == name);
    stored.iter().filter(|network| network.name != DEFAULT_BRIDGE && !is_of_cluster(&network.name)).cloned().collect()
}

/// Source of the names on a network.
#[derive(Debug, Clone, Copy)]
enum Source<'a> {
    /// The cluster has the network.
    Cluster(NetworkId),
    /// The name belongs to a service. `is_tasks`: the name is `tasks.NAME`.
    Service { service: &'a VirtualService, is_tasks: bool },
    /// Only the engine has the network, with these address families.
    Engine { details: &'a Details, network: &'a str, families: &'a [Family] },
}

/// A network of the client.
#[derive(Debug, Clone, Copy)]
struct Scope<'a> {
    /// Name of the network.
    name: &'a str,
    source: Source<'a>,
    /// Links of the client on the network.
    links: &'a Links,
}

/// Result of the search for a name.
struct Found<'a> {
    source: Source<'a>,
    /// Running containers with the name. Empty for a service, and on a network of another driver.
    endpoints: Vec<&'a Endpoint>,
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
    /// `None`: the directory has only the cluster's state.
    pub(crate) own: Option<OwnFacts<'a>>,
    /// `None`: the directory has no services.
    services: Option<&'a ContainerFacts>,
}

impl<'a> Directory<'a> {
    /// Creates the directory of the container to which `endpoints` belong.
    pub fn of_container(state: &'a State, endpoints: &BTreeSet<EndpointId>, ended: &'a BTreeSet<EndpointId>) -> Self {
        let mut networks: Vec<&Network> = endpoints.iter().filter_map(|id| network_of(state, *id)).collect();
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

    /// Leaves out the replicas on dead hosts.
    pub fn with(self, own: OwnFacts<'a>) -> Self {
        Self { own: Some(own), ..self }
    }

    /// Adds the names of services, which hide equal names of other containers than the client.
    pub fn with_services(self, facts: &'a ContainerFacts) -> Self {
        let has_services = !self.state.services.is_empty();
        Self { services: has_services.then_some(facts), ..self }
    }

    /// Returns the service with a name, and true if the name is `tasks.NAME`. [`Self::called`] has its ready backends.
    pub fn service(&self, name: &str) -> Option<(&'a VirtualService, bool)> {
        // A directory without services needs no search.
        self.services?;

        match self.search(name)?.source {
            Source::Service { service, is_tasks } => Some((service, is_tasks)),
            _ => None,
        }
    }

    /// Returns the service at an address.
    pub fn service_at(&self, address: IpAddr) -> Option<&'a VirtualService> {
        let mut services = self.networks.iter().flat_map(|network| self.state.services_of(network.id));
        services.find(|service| service.all_addresses().any(|own| *own == address))
    }

    /// Looks a name up among the services of one network. `None`: no service answers for the name.
    fn service_on(&self, scope: &Scope<'a>, name: &str) -> Option<Found<'a>> {
        let (Source::Cluster(network), Some(_)) = (scope.source, self.services) else { return None };
        let after_tasks = name.strip_prefix("tasks.");
        let service = self.state.service_named(network, after_tasks.unwrap_or(name))?;

        // A server can bind its own address, but neither that of the service nor that of another replica.
        let namesakes = self.containers_on(scope, name);
        let own = namesakes.iter().flatten().find(|endpoint| self.client.contains(&endpoint.id));
        if let Some(own) = own.filter(|own| self.is_selected(own, service)) {
            return Some(Found { source: scope.source, endpoints: vec![own] });
        }

        // A declared service outlasts its label, and must not keep the name from the containers that lost the label.
        if service.declared && namesakes.is_some() && !self.has_running_declarer(service) {
            return None;
        }

        let source = Source::Service { service, is_tasks: after_tasks.is_some() };
        Some(Found { source, endpoints: Vec::new() })
    }

    /// Returns whether a running container has the label that declares a service.
    fn has_running_declarer(&self, service: &VirtualService) -> bool {
        self.state.workloads.values().any(|workload| {
            workload.network == service.network
                && workload.labels.get(SERVICE_LABEL) == Some(&service.name)
                && self.state.endpoints.get(&workload.endpoint).is_some_and(Endpoint::is_up)
        })
    }

    /// Returns whether a service selects a container.
    fn is_selected(&self, endpoint: &Endpoint, service: &VirtualService) -> bool {
        let labels = self.state.workload(endpoint).map_or(&NO_LABELS, |workload| &workload.labels);
        service.selector.matches(&endpoint.name, &endpoint.aliases, labels)
    }

    /// Adds the order, the links and the other networks of the client, if the details have the client.
    pub fn with_details(self, details: &'a Details) -> Self {
        let endpoints = self.client_endpoints().find_map(|endpoint| details.beside(endpoint));
        let Some(endpoints) = endpoints else { return self };

        let scopes = endpoints.iter().filter_map(|endpoint| self.scope_of(endpoint, details)).collect();
        Self { scopes, ..self }
    }

    /// Adds the links and the order of the client's networks in the cluster, for a client that the details lack.
    pub fn with_stored(mut self, stored: &'a [StoredNetwork]) -> Self {
        let settings_of = |name: &str| stored.iter().find(|network| network.name == name);

        for scope in &mut self.scopes {
            scope.links = settings_of(scope.name).map_or(&NO_LINKS, |network| &network.links);
        }
        self.scopes.sort_by_key(|scope| Reverse(settings_of(scope.name).map_or(0, |network| network.priority)));
        self
    }

    /// Returns a network of the client. `None`: the network has no names, or the client has left the network.
    fn scope_of(&self, endpoint: &'a EndpointDetails, details: &'a Details) -> Option<Scope<'a>> {
        let source = if endpoint.has_engine_names {
            Source::Engine { details, network: &endpoint.network, families: &endpoint.families }
        } else {
            Source::Cluster(self.client_endpoints().find(|own| endpoint.is_of(own))?.network)
        };
        Some(Scope { name: &endpoint.network, source, links: &endpoint.links })
    }

    fn client_endpoints(&self) -> impl Iterator<Item = &'a Endpoint> {
        self.client.iter().filter_map(|id| self.state.endpoints.get(id))
    }

    /// Returns whether the names of an endpoint are those of a running container. A reused endpoint has the names of
    /// its previous container until the driver has identified the new one.
    fn runs(&self, endpoint: &Endpoint) -> bool {
        let is_current = endpoint.owner() != Owner::Engine || endpoint.is_identified();
        endpoint.is_up() && is_current && !self.ended.contains(&endpoint.id)
    }

    /// Returns the running containers with this name on the first network that has the name. Returns none if that
    /// network belongs to another driver: Docker's resolver then has the answer. For the names, see
    /// [`Directory::ever_called`].
    pub fn called(&self, name: &str) -> Vec<&'a Endpoint> {
        let Some(found) = self.search(name) else { return Vec::new() };

        match (found.source, self.services) {
            (Source::Service { service, is_tasks }, Some(facts)) => self.backends(service, is_tasks, facts),
            _ => found.endpoints,
        }
    }

    /// Returns the backends behind the name of a service, or behind `tasks.NAME`.
    fn backends(&self, service: &VirtualService, is_tasks: bool, facts: &'a ContainerFacts) -> Vec<&'a Endpoint> {
        let backends = Candidates::of(self.state, service.network, facts, self.ended).backends(service);

        // The members of a starting cluster become healthy only after they have found each other.
        let states: &[BackendState] = if is_tasks && !backends.iter().any(Backend::is_ready) {
            &[BackendState::Starting, BackendState::Unhealthy]
        } else {
            &[BackendState::Ready]
        };

        backends.iter().filter(|backend| states.contains(&backend.state)).map(|backend| backend.endpoint).collect()
    }

    /// Returns whether a name without a serving container must get no address of a family from Docker's resolver:
    ///
    /// - The first network with this name belongs to another driver, and lacks the family. Docker's resolver before
    ///   version 28 would answer from a later network.
    /// - All containers with this name wait for a rival, or are hooks. Docker's resolver knows those of its own host.
    pub fn is_without(&self, name: &str, family: Family) -> bool {
        match self.search(name) {
            Some(Found { source: Source::Engine { families, .. }, .. }) => !families.contains(&family),
            Some(Found { source: Source::Cluster(_), endpoints }) => endpoints.is_empty(),
            _ => false,
        }
    }

    /// Returns the containers for which Docker's resolver would answer: the name of their network, and their ids.
    #[doc(hidden)]
    pub fn of_engine(&self, name: &str) -> Option<(String, Vec<String>)> {
        let Source::Engine { details, network, .. } = self.search(name)?.source else { return None };
        let links = self.scopes.iter().find(|scope| scope.name == network)?.links;

        let short = name.strip_suffix(&format!(".{}", network.to_ascii_lowercase()));
        let ids = |name: &str| details.with_engine_name(network, links.get(name).map_or(name, String::as_str));
        let found = [name].into_iter().chain(short).map(ids).find(|ids| !ids.is_empty())?;
        Some((network.to_owned(), found))
    }

    /// Returns whether the client is on a network whose names only Docker's resolver has.
    #[doc(hidden)]
    pub fn has_engine_network(&self) -> bool {
        self.scopes.iter().any(|scope| matches!(scope.source, Source::Engine { .. }))
    }

    /// Like Docker, tries the whole name first, and then each `NAME.NETWORK` with the longest name first.
    fn search(&self, name: &str) -> Option<Found<'a>> {
        self.on_first_network(name, None).or_else(|| {
            let mut dots = name.rmatch_indices('.');
            dots.find_map(|(dot, _)| self.on_first_network(&name[..dot], Some(&name[dot + 1..])))
        })
    }

    /// Searches the links on all networks, and then the names. A link hides the equal name on its own network.
    fn on_first_network(&self, name: &str, network: Option<&str>) -> Option<Found<'a>> {
        let is_meant = |scope: &&Scope<'_>| network.is_none_or(|network| scope.name.eq_ignore_ascii_case(network));

        let linked = self.scopes.iter().filter(is_meant).find_map(|scope| self.link_on(scope, name));
        if linked.is_some() {
            return linked;
        }

        let mut without_link = self.scopes.iter().filter(is_meant).filter(|scope| !scope.links.contains_key(name));
        without_link.find_map(|scope| self.name_on(scope, name))
    }

    /// Looks a name up among the client's links on one network.
    fn link_on(&self, scope: &Scope<'a>, name: &str) -> Option<Found<'a>> {
        let target = scope.links.get(name)?;
        let endpoints = self.linked(self.containers_on(scope, target)?, target);
        Some(Found { source: scope.source, endpoints })
    }

    /// Looks a name up among the services of one network, and then among its containers.
    fn name_on(&self, scope: &Scope<'a>, name: &str) -> Option<Found<'a>> {
        self.service_on(scope, name)
            .or_else(|| Some(Found { source: scope.source, endpoints: self.containers_on(scope, name)? }))
    }

    /// Returns the running containers with a name on one network; `None` if the network lacks the name.
    fn containers_on(&self, scope: &Scope<'a>, name: &str) -> Option<Vec<&'a Endpoint>> {
        let network = match scope.source {
            Source::Cluster(network) => network,
            Source::Service { service, .. } => service.network,
            Source::Engine { details, .. } => return details.has_engine_name(scope.name, name).then(Vec::new),
        };

        let found = in_order(named(self.state, network, name).filter(|endpoint| self.runs(endpoint)));
        (!found.is_empty()).then(|| self.without_waiting(self.without_hooks(found, name)))
    }

    /// Leaves out the hooks of Compose that have a name only as an alias. A hook finds itself if no other container has the
    /// name, so that it can bind its host name.
    fn without_hooks(&self, found: Vec<&'a Endpoint>, name: &str) -> Vec<&'a Endpoint> {
        let is_own_name = |endpoint: &Endpoint| endpoint.name.eq_ignore_ascii_case(name) || is_id(name);
        let (mut hooks, others): (Vec<_>, Vec<_>) =
            found.into_iter().partition(|found| is_hook(self.state, found) && !is_own_name(found));

        hooks.retain(|endpoint| self.client.contains(&endpoint.id));
        if others.is_empty() { hooks } else { others }
    }

    /// Leaves out the containers that wait for a rival. A waiting client finds only itself, so that it can bind its name.
    fn without_waiting(&self, found: Vec<&'a Endpoint>) -> Vec<&'a Endpoint> {
        let (mut waiting, others): (Vec<_>, _) = found.into_iter().partition(|found| single::waits(self.state, found));

        waiting.retain(|endpoint| self.client.contains(&endpoint.id));
        if waiting.is_empty() { others } else { waiting }
    }

    /// Narrows the containers behind a link. Containers of several hosts can have the name of the linked container, and
    /// a link means the container of the client's own host.
    fn linked(&self, mut found: Vec<&'a Endpoint>, target: &str) -> Vec<&'a Endpoint> {
        let is_local = |endpoint: &Endpoint| self.client_endpoints().any(|own| own.node == endpoint.node);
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

    /// Leaves out the containers on dead and on unreachable hosts, unless they are the last. Then leaves out each
    /// container for which a healthier container exists on a node that is not down. A container without a health check
    /// counts as healthy. If all checks fail, all containers stay: the check itself may be broken.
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
        let has_daemon = |endpoint: &&&Endpoint| {
            self.state.nodes.get(&endpoint.node).is_some_and(|node| node.state != NodeState::Down)
        };
        let best = endpoints.iter().filter(has_daemon).map(health).min().unwrap_or(Health::Unhealthy);
        endpoints.retain(|endpoint| health(endpoint) <= best);

        endpoints
    }

    /// Returns the containers and ports for an SRV query. `NAME` gives all ports, and `_SERVICE._PROTOCOL.NAME` gives
    /// one port (RFC 2782).
    pub fn services(&self, query: &str) -> Vec<(&'a Endpoint, u16)> {
        let query = SrvQuery::of_one_port(query).unwrap_or(SrvQuery { name: query, port: None });

        // Health counts only among the containers that have the port.
        let mut offering = self.called(query.name);
        offering.retain(|endpoint| !query.ports_of(endpoint).is_empty());

        let mut targets = Vec::new();
        for endpoint in self.healthiest(offering) {
            targets.extend(query.ports_of(endpoint).into_iter().map(|port| (endpoint, port)));
        }
        targets
    }

    /// Returns the containers with this name on all networks, including stopped containers. A container has a name,
    /// aliases, and the engine's id, which may be shortened. `.NETWORK` may follow each of these names. `name` is in
    /// lower case, without a final dot.
    pub fn ever_called(&self, name: &str) -> Vec<&'a Endpoint> {
        let on_network = |network: &'a Network| {
            let names = [Some(name), without_network(name, network)];
            names.into_iter().flatten().flat_map(move |name| named(self.state, network.id, name))
        };
        in_order(self.networks.iter().copied().flat_map(on_network))
    }

    /// Returns the running container at an address, and the container's network.
    pub fn holder(&self, address: IpAddr) -> Option<(&'a Endpoint, &'a Network)> {
        self.networks.iter().find_map(|network| {
            let lease = self.state.leases.get(&(network.id, address))?;
            let endpoint = self.state.endpoints.get(&lease.endpoint?).filter(|endpoint| self.runs(endpoint))?;

            Some((endpoint, *network))
        })
    }

    /// Returns the running container to which a former address leads, and the container's network.
    pub fn successor(&self, address: IpAddr) -> Option<(&'a Endpoint, &'a Network)> {
        let has_address = |network: &&&Network| {
            former::is_in_subnets(network, address) || former::outside_subnets(self.state, network).contains(&address)
        };
        let network = *self.networks.iter().find(has_address)?;

        let dead = self.own.map(|own| own.dead.clone()).unwrap_or_default();
        Some((Successors::of(self.state, network.id, &dead).get(address)?, network))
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

        let holder = self.holder(address).or_else(|| self.successor(address));
        let (endpoint, network) = holder.filter(|(endpoint, _)| endpoint.is_named() && !self.is_unused(address))?;
        Some(format!("{}.{}", endpoint.name, network.name))
    }

    /// Returns whether an address is the IPv6 address of a running container that has switched IPv6 off.
    pub fn is_unused(&self, address: IpAddr) -> bool {
        let holder = || self.holder(address).or_else(|| self.successor(address));
        address.is_ipv6() && holder().is_some_and(|(endpoint, _)| endpoint.ipv6_off)
    }
}

/// Returns whether an endpoint's container runs a hook of Compose.
fn is_hook(state: &State, endpoint: &Endpoint) -> bool {
    state.workload(endpoint).is_some_and(|workload| compose::is_hook(&workload.labels))
}

/// Returns the endpoints with a name, an alias or an id on a network. An endpoint can occur twice.
fn named<'a>(state: &'a State, network: NetworkId, name: &str) -> impl Iterator<Item = &'a Endpoint> {
    let by_id = is_id(name).then(|| with_id(state, network, name));
    state.endpoints_called(network, name).chain(by_id.into_iter().flatten())
}

/// Returns the endpoints whose container has an id with this beginning. No index has the derived ids of CNI.
fn with_id<'a>(state: &'a State, network: NetworkId, start: &str) -> Vec<&'a Endpoint> {
    let indexed = Vec::from_iter(state.endpoints_of_container(network, start));
    if !indexed.is_empty() {
        return indexed;
    }

    let of_cni = state.endpoints_of_network(network).filter(|endpoint| endpoint.runtime == Some(Runtime::Cni));
    of_cni.filter(|endpoint| container_id(endpoint).is_some_and(|id| id.starts_with(start))).collect()
}

/// Returns a name that only this container has, with any engine: the short form of its id in discovery.
#[doc(hidden)]
pub fn short_id(endpoint: &Endpoint) -> Option<String> {
    container_id(endpoint).map(|id| Endpoint::short_id(&id))
}

/// Returns each endpoint once, the oldest first.
fn in_order<'a>(endpoints: impl Iterator<Item = &'a Endpoint>) -> Vec<&'a Endpoint> {
    let mut endpoints = Endpoint::oldest_first(endpoints);
    endpoints.dedup_by_key(|endpoint| endpoint.id);
    endpoints
}

/// The question of an SRV query.
struct SrvQuery<'n> {
    /// Name of the containers.
    name: &'n str,
    /// Protocol and number of the wanted port. `None`: all ports.
    port: Option<(Protocol, u16)>,
}

impl<'n> SrvQuery<'n> {
    /// Parses `_SERVICE._PROTOCOL.NAME`. The service is a number or one of [`SERVICE_NAMES`].
    fn of_one_port(query: &'n str) -> Option<Self> {
        let (service, rest) = query.strip_prefix('_')?.split_once('.')?;
        let number = match SERVICE_NAMES.iter().find(|(name, _)| *name == service) {
            Some((_, number)) => *number,
            None => service.parse().ok()?,
        };

        let (protocol, name) = rest.split_once('.')?;
        let protocol = match protocol {
            "_tcp" => Protocol::Tcp,
            "_udp" => Protocol::Udp,
            _ => return None,
        };

        Some(Self { name, port: Some((protocol, number)) })
    }

    /// Returns the numbers of a container's ports that answer the query.
    fn ports_of(&self, endpoint: &Endpoint) -> BTreeSet<u16> {
        let ports = endpoint.service.ports.iter().filter(|port| self.port.is_none_or(|wanted| **port == wanted));
        ports.map(|(_, number)| *number).collect()
    }
}

/// Returns whether a name can be the id of a container, or the beginning of an id.
fn is_id(name: &str) -> bool {
    name.len() >= SHORTEST_ID && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns the endpoints' addresses of one family.
pub fn addresses(endpoints: &[&Endpoint], family: Family) -> Vec<IpAddr> {
    let all = endpoints.iter().flat_map(|endpoint| endpoint.used_addresses());
    all.filter(|address| Family::of(*address) == family).collect()
}

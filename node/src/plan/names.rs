//! Names of containers on the networks of a client, and the addresses behind the names.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pontoon_store::model::id::{EndpointId, NetworkId, NodeId};
use pontoon_store::model::object::{Endpoint, Family, Network, NodeState};
use pontoon_store::model::service::{Health, Protocol};
use pontoon_store::model::state::State;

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
    let of_engine = |e: &&Endpoint| e.is_up() && e.engine_id.is_some();
    let mut placed: BTreeMap<&str, BTreeSet<EndpointId>> = BTreeMap::new();
    for endpoint in state.endpoints_of_node(me).filter(of_engine) {
        if let Some(sandbox) = endpoint.sandbox() {
            placed.entry(sandbox.netns.as_str()).or_default().insert(endpoint.id);
        }
    }
    placed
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

/// The names that a client may resolve: all names on the client's networks.
#[derive(Debug, Clone)]
pub struct Directory<'a> {
    state: &'a State,
    networks: Vec<&'a Network>,
    /// Endpoints of this node that have ended, although the state may not say so yet.
    ended: &'a BTreeSet<EndpointId>,
}

impl<'a> Directory<'a> {
    /// Creates the directory of the container to which `endpoints` belong.
    pub fn of_container(state: &'a State, endpoints: &BTreeSet<EndpointId>, ended: &'a BTreeSet<EndpointId>) -> Self {
        let on = endpoints.iter().filter_map(|id| Some(state.endpoints.get(id)?.network));
        let networks: BTreeSet<NetworkId> = on.collect();
        Self { state, networks: networks.iter().filter_map(|id| state.networks.get(id)).collect(), ended }
    }

    /// Creates the directory of a single network.
    pub fn of_network(state: &'a State, network: &'a Network, ended: &'a BTreeSet<EndpointId>) -> Self {
        Self { state, networks: vec![network], ended }
    }

    fn runs(&self, endpoint: &Endpoint) -> bool {
        endpoint.is_up() && !self.ended.contains(&endpoint.id)
    }

    /// Returns the running containers with this name: see [`Directory::ever_called`].
    pub fn called(&self, name: &str) -> Vec<&'a Endpoint> {
        self.ever_called(name).into_iter().filter(|endpoint| self.runs(endpoint)).collect()
    }

    /// Returns the containers for a DNS answer: the healthiest of [`Directory::called`].
    pub fn serving(&self, name: &str) -> Vec<&'a Endpoint> {
        self.healthiest(self.called(name))
    }

    /// Leaves out each container for which a healthier container exists on a node that is not down. A container without
    /// a health check counts as healthy. If all checks fail, all containers stay: the check itself may be broken.
    fn healthiest(&self, mut endpoints: Vec<&'a Endpoint>) -> Vec<&'a Endpoint> {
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

    /// Returns the containers with this name, including stopped containers. A container has a name, aliases, and the
    /// engine's id, which may be shortened. `.NETWORK` may follow each of these names. `name` is in lower case, without
    /// a final dot.
    pub fn ever_called(&self, name: &str) -> Vec<&'a Endpoint> {
        let mut found = BTreeMap::new();
        for network in &self.networks {
            for name in [Some(name), without_network(name, network)].into_iter().flatten() {
                let named = self.state.endpoints_called(network.id, name);
                let by_id = is_id(name).then(|| self.state.endpoints_of_container(network.id, name));
                found.extend(named.chain(by_id.into_iter().flatten()).map(|endpoint| (endpoint.id, endpoint)));
            }
        }
        found.into_values().collect()
    }

    /// Returns the running container at an address, and the container's network.
    pub fn holder(&self, address: IpAddr) -> Option<(&'a Endpoint, &'a Network)> {
        self.networks.iter().find_map(|network| {
            let lease = self.state.leases.get(&(network.id, address))?;
            let endpoint = self.state.endpoints.get(&lease.endpoint?)?;
            self.runs(endpoint).then_some((endpoint, *network))
        })
    }

    /// Returns the name of the running container at an address, as `NAME.NETWORK`.
    pub fn name_at(&self, address: IpAddr) -> Option<String> {
        let (endpoint, network) = self.holder(address).filter(|(endpoint, _)| endpoint.is_named())?;
        Some(format!("{}.{}", endpoint.name, network.name))
    }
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

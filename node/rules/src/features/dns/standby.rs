//! The names that the standby resolver must keep from other name servers while the daemon is down.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use pontoon_model::id::{EndpointId, NodeId};
use pontoon_model::object::{Endpoint, Network, Sandbox};
use pontoon_model::policy::PolicyMode;
use pontoon_model::state::State;
use serde::{Deserialize, Serialize};

use super::{
    Directory, SHORTEST_ID, Source, SrvQuery, caught_clients, is_hook, is_id, placed, short_id, without_search_domain,
};
use crate::containers::details::Details;
use crate::containers::seen::Links;
use crate::containers::single;

/// The containers whose queries the daemon answers, and the names on their networks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyNames {
    /// Containers of this node.
    pub clients: Vec<StandbyClient>,
    /// Networks of the clients, by name.
    networks: BTreeMap<String, NetworkNames>,
}

/// A container whose queries the daemon answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyClient {
    /// The way in which the daemon gets the container's queries.
    pub kind: ClientKind,
    netns: String,
    sandbox_key: String,
    /// Names of the container's networks in the cluster, in the order of a search.
    networks: Vec<String>,
    /// Links on all these networks.
    links: Links,
}

/// The way in which the daemon gets the queries of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientKind {
    /// The container asks Docker's resolver.
    Docker,
    /// The container asks Docker's resolver, which enforced egress rules keep closed.
    Sealed,
    /// The container asks any server at port 53.
    Caught,
}

/// The names on one network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct NetworkNames {
    subnets: Vec<IpNet>,
    /// Names in lower case, and addresses as text. True if this host's Docker has the whole answer.
    is_local: BTreeMap<String, bool>,
}

/// The standby resolver's treatment of a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Treatment<'a> {
    /// The cluster lacks the name, so the query goes to the container's name server.
    Forward,
    /// Docker's resolver has the whole answer. An address outside these subnets is that of another network's container.
    ForwardWithin(&'a [IpNet]),
    /// Only the daemon has the answer.
    Fail,
}

impl StandbyClient {
    /// Returns the container's namespace.
    pub fn sandbox(&self) -> Sandbox {
        Sandbox { netns: self.netns.clone(), key: self.sandbox_key.clone() }
    }

    fn of(state: &State, details: &Details, endpoints: &BTreeSet<EndpointId>, kind: ClientKind) -> Option<Self> {
        let sandbox = endpoints.iter().find_map(|id| state.endpoints.get(id)?.sandbox())?;
        let none_ended = BTreeSet::new();
        let directory = Directory::of_container(state, endpoints, &none_ended).with_details(details);

        // The details can lack a network that the container has just joined.
        let scopes = directory.scopes.iter().filter(|scope| matches!(scope.source, Source::Cluster(_)));
        let mut networks = Vec::from_iter(directory.networks.iter().map(|network| network.name.clone()));
        networks.sort_by_key(|name| scopes.clone().position(|scope| scope.name == name).unwrap_or(usize::MAX));

        let links = scopes.rev().flat_map(|scope| scope.links.clone()).collect();
        Some(Self { kind, netns: sandbox.netns.clone(), sandbox_key: sandbox.key.clone(), networks, links })
    }
}

impl StandbyNames {
    /// Returns the names for the containers of node `me`.
    pub fn of(state: &State, me: NodeId, details: &Details, ended: &BTreeSet<EndpointId>) -> Self {
        let is_enforced = |id: &EndpointId| {
            super::network_of(state, *id).is_some_and(|network| network.egress_mode() == PolicyMode::Enforce)
        };
        let mut clients = Vec::new();

        for endpoints in placed(state, me).into_values() {
            let running = &endpoints - ended;
            let kind = if running.iter().any(is_enforced) { ClientKind::Sealed } else { ClientKind::Docker };
            clients.extend(StandbyClient::of(state, details, &running, kind));
        }
        for caught in caught_clients(state, me, ended).into_values() {
            clients.extend(StandbyClient::of(state, details, &caught.endpoints, ClientKind::Caught));
        }

        let used: BTreeSet<&String> = clients.iter().flat_map(|client| &client.networks).collect();
        let networks = state.networks.values().filter(|network| used.contains(&network.name));
        let networks = networks.map(|network| (network.name.clone(), NetworkNames::of(state, me, network))).collect();
        Self { clients, networks }
    }

    /// Returns the treatment of a client's query. `subject` is a name in lower case, or the address of a reverse query.
    pub fn treatment(&self, client: &StandbyClient, subject: &str) -> Treatment<'_> {
        let name = without_search_domain(subject).unwrap_or(subject);
        let srv_name = SrvQuery::of_one_port(name).map(|query| query.name);
        let name = srv_name.unwrap_or(name);

        let mut treatment = Treatment::Forward;
        for network_name in &client.networks {
            let Some(network) = self.networks.get(network_name) else { continue };
            let short = name.strip_suffix(&network_name.to_ascii_lowercase()).and_then(|rest| rest.strip_suffix('.'));
            let targets =
                [name].into_iter().chain(short).map(|name| client.links.get(name).map_or(name, String::as_str));

            for is_local in targets.filter_map(|target| network.find(target)) {
                if !is_local || srv_name.is_some() || client.kind != ClientKind::Docker {
                    return Treatment::Fail;
                }
                if treatment == Treatment::Forward {
                    treatment = Treatment::ForwardWithin(&network.subnets);
                }
            }
        }
        treatment
    }
}

impl NetworkNames {
    fn of(state: &State, me: NodeId, network: &Network) -> Self {
        let mut is_local = BTreeMap::new();

        for endpoint in state.containers_of_network(network.id) {
            let is_in_docker = endpoint.node == me && endpoint.is_of_docker();
            // A stopped container of another host can start at any time. One of this host needs the daemon for that.
            if is_in_docker && !endpoint.is_up() {
                continue;
            }

            let is_answer = is_in_docker && !single::waits(state, endpoint) && !is_hook(state, endpoint);
            for name in names_of(endpoint) {
                *is_local.entry(name).or_insert(true) &= is_answer;
            }
        }

        for service in state.services_of(network.id) {
            let names = [service.name.clone(), format!("tasks.{}", service.name)];
            let addresses = service.addresses.iter().map(ToString::to_string);
            is_local.extend(names.into_iter().chain(addresses).map(|name| (name.to_ascii_lowercase(), false)));
        }

        Self { subnets: network.subnets.iter().map(|subnet| subnet.cidr).collect(), is_local }
    }

    /// Returns whether this host's Docker has the whole answer for a name; `None` if the network lacks the name.
    fn find(&self, name: &str) -> Option<bool> {
        let by_id = || self.is_local.get(name.get(..SHORTEST_ID).filter(|_| is_id(name))?);
        self.is_local.get(name).or_else(by_id).copied()
    }
}

/// Returns the name, the aliases, the short id and the addresses of a container.
fn names_of(endpoint: &Endpoint) -> impl Iterator<Item = String> {
    let names = [&endpoint.name].into_iter().chain(&endpoint.aliases).map(|name| name.to_ascii_lowercase());
    names.chain(short_id(endpoint)).chain(endpoint.addresses.iter().map(ToString::to_string))
}

#[cfg(test)]
mod tests {
    use pontoon_model::owner::Runtime;

    use super::*;
    use crate::tests::{ME, endpoint, network, state};

    /// Returns the names of a host with `client`, `cache` and a replica of `web`. Another host has `web` and `db`.
    fn names(runtime: Option<Runtime>) -> StandbyNames {
        let net = network(1, false, false);
        let places = [(1, 1, "client"), (2, 1, "cache"), (3, 1, "web"), (4, 2, "web"), (5, 2, "DB")];
        let endpoints = places.map(|(id, node, name): (u64, u64, &str)| Endpoint {
            name: name.to_owned(),
            container_id: Some(format!("{id:a<64}")),
            engine_id: Some(format!("e{id}")),
            runtime: runtime.filter(|_| id == 1),
            ..endpoint(id, &net, node, id, None)
        });

        StandbyNames::of(&state(vec![net], endpoints.to_vec()), ME, &Details::default(), &BTreeSet::new())
    }

    #[test]
    fn docker_gets_only_the_names_for_which_it_has_the_whole_answer() {
        let names = names(None);
        let mut client = names.clients[0].clone();
        client.links.insert("store".to_owned(), "db".to_owned());

        for name in ["web", "db", "db.net1", "store", "_80._tcp.cache", "5aaaaaaaaaaaaa"] {
            assert_eq!(names.treatment(&client, name), Treatment::Fail, "{name}");
        }
        for name in ["cache", "cache.net1"] {
            assert_eq!(names.treatment(&client, name), Treatment::ForwardWithin(&names.networks["net1"].subnets));
        }
        for name in ["db.example.com", "db.net2", "printer"] {
            assert_eq!(names.treatment(&client, name), Treatment::Forward, "{name}");
        }
    }

    #[test]
    fn an_outside_server_gets_no_name_of_the_cluster() {
        let names = names(Some(Runtime::Podman));
        let client = names.clients.iter().find(|client| client.kind == ClientKind::Caught).unwrap();

        for name in ["cache", "db", "db.dns.podman"] {
            assert_eq!(names.treatment(client, name), Treatment::Fail, "{name}");
        }
        assert_eq!(names.treatment(client, "db.example.com"), Treatment::Forward);
    }
}

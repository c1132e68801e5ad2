//! Model of a Docker Engine. Each network has one IPv4 pool, and each container runs on one network.

use std::net::IpAddr;

use ipnet::IpNet;
use pontoon_rules::engine::networks::listed_subnets;
use pontoon_rules::engine::{SeenAttachment, SeenContainer, SeenEngine, SeenNetwork};
use pontoon_store::model::id::NetworkId;
use pontoon_store::model::object::{EngineSpec, Labels, WrittenSubnet};

/// The networks and the running containers of a host.
#[derive(Default)]
pub(super) struct Engine {
    pub(super) networks: Vec<SeenNetwork>,
    pub(super) containers: Vec<Container>,
    /// Network of a container that is created, and waits for its address.
    pub(super) starting_on: Option<SeenNetwork>,
}

/// A running container.
#[derive(Clone)]
pub(super) struct Container {
    /// Id, and also the name.
    pub(super) id: String,
    pub(super) labels: Labels,
    pub(super) network: SeenNetwork,
    pub(super) connection: Connection,
    /// True if the user has asked for an enforced policy, or if the container has had one.
    pub(super) is_protected: bool,
}

/// The endpoint of a container.
#[derive(Clone)]
pub(super) struct Connection {
    /// The engine's id of the endpoint.
    pub(super) id: String,
    /// The network that has given the address.
    pub(super) network: NetworkId,
    pub(super) address: IpAddr,
    /// The first address that the container has resolved for its own service.
    pub(super) resolved: Option<IpAddr>,
}

impl Engine {
    pub(super) fn network_named(&self, name: &str) -> Option<&SeenNetwork> {
        self.networks.iter().find(|network| network.name == name)
    }

    pub(super) fn is_used(&self, network: &SeenNetwork) -> bool {
        self.containers.iter().any(|container| container.network.id == network.id)
    }

    /// Returns the lists of the engine's API.
    pub(super) fn list(&self) -> SeenEngine {
        let containers =
            self.containers.iter().map(Container::listed).chain(self.starting_on.iter().map(created_on)).collect();
        SeenEngine { networks: self.networks.clone(), containers, ..SeenEngine::default() }
    }
}

impl Container {
    fn listed(&self) -> SeenContainer {
        let attachments = vec![SeenAttachment {
            network: self.network.id.clone(),
            name: self.network.name.clone(),
            endpoint: self.connection.id.clone(),
            ..SeenAttachment::default()
        }];
        SeenContainer { id: self.id.clone(), name: self.id.clone(), attachments, ..SeenContainer::default() }
    }
}

/// Returns a network with Pontoon's driver.
pub(super) fn new_network(id: String, name: &str, labels: Labels, pool: IpNet) -> SeenNetwork {
    let subnets = vec![WrittenSubnet { subnet: pool.to_string(), ..WrittenSubnet::default() }];
    let written = EngineSpec { subnets, ..EngineSpec::default() };

    SeenNetwork { id, name: name.to_owned(), ours: true, labels, written, ..SeenNetwork::default() }
}

pub(super) fn pool_of(network: &SeenNetwork) -> IpNet {
    listed_subnets(network).next().expect("`new_network` gives each network a pool")
}

/// Returns a container that has not run yet.
fn created_on(network: &SeenNetwork) -> SeenContainer {
    let attachment = SeenAttachment { network: network.id.clone(), name: network.name.clone(), ..Default::default() };
    let id = "created".to_owned();

    SeenContainer { name: id.clone(), id, idle: true, attachments: vec![attachment], ..SeenContainer::default() }
}

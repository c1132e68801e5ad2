//! The networks that a caller of the discovery socket may see.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::object::Endpoint;
use pontoon_model::owner::Runtime;
use pontoon_model::state::State;
use pontoon_proto::ShellCommand;

use super::error::ApiError;
use super::ids;
use crate::cluster::hosts::Doubts;
use crate::containers::inventory::{Inventory, NetworkDescription};

/// The process at the other end of a connection.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Caller {
    /// Root on the host itself.
    Root,
    /// Root in a container with the host's network.
    RootOnHostNetwork,
    /// Another user in the host's network namespace.
    HostUser,
    /// A process in the network namespace with this [key](pontoon_model::object::Sandbox::key).
    Namespace(String),
}

/// Everything that a node knows about containers.
#[derive(Debug, Clone, Copy)]
pub struct Sources<'a> {
    /// The replica, with the rows that the log lacks.
    pub state: &'a State,
    /// This node.
    pub me: NodeId,
    /// True if the replica has only the networks that this node uses.
    pub observes: bool,
    /// This node's engines. `None`: the node has not read them yet.
    pub inventory: Option<&'a Inventory>,
    /// Nodes whose host does not answer.
    pub dead: &'a BTreeSet<NodeId>,
    /// Living hosts whose containers may be out of reach.
    pub doubts: &'a Doubts,
}

/// The networks of a caller.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Scope {
    /// Pontoon's networks with discovery, each with its id in this node's engine. Never empty.
    pub(super) networks: BTreeMap<NetworkId, String>,
    /// The engine's ids of the networks of other drivers, mostly bridges.
    pub(super) bridges: BTreeSet<String>,
}

impl Caller {
    /// Returns whether the caller is root or a container of this node. Any user can make further namespaces.
    pub fn is_known(&self, state: &State, me: NodeId) -> bool {
        match self {
            Self::Root | Self::RootOnHostNetwork => true,
            Self::HostUser => false,
            Self::Namespace(key) => state.endpoints_of_sandbox(me, key).next().is_some(),
        }
    }
}

impl<'a> Sources<'a> {
    /// Returns the networks of a caller.
    ///
    /// # Errors
    ///
    /// The caller is on no network with discovery, or the node cannot tell yet.
    pub fn scope(&self, caller: &Caller) -> Result<Scope, ApiError> {
        match caller {
            Caller::Namespace(key) => self.scope_of_container(key, caller),
            Caller::Root if self.observes => self.scope_of_host(self.state.networks_of_node(self.me), caller),
            Caller::Root => self.scope_of_host(self.state.networks.keys().copied().collect(), caller),
            Caller::RootOnHostNetwork => {
                let exposed = self.state.links_on(self.me).filter(|link| link.exposure.is_some());
                let networks = exposed.map(|link| link.network).collect();
                self.scope_of_host(networks, caller)
            }
            Caller::HostUser => Err(ApiError::new(
                ApiError::FORBIDDEN,
                "on the host's network, only root may use Pontoon's discovery socket: run the program as root, or in a \
                 container on a network with discovery",
            )),
        }
    }

    /// Returns the inventory.
    pub(super) fn inventory(&self) -> Result<&'a Inventory, ApiError> {
        self.inventory.ok_or_else(|| ApiError::not_ready("pontoond has not read Docker's containers yet"))
    }

    fn has_discovery(&self, network: NetworkId) -> bool {
        self.state.networks.get(&network).is_some_and(|network| !network.discover.is_empty())
    }

    /// Returns a network of the cluster as this node's engine has it.
    fn in_engine(&self, network: NetworkId) -> Option<&'a NetworkDescription> {
        ids::in_inventory(self.state, self.me, self.inventory?, network)
    }

    /// Returns the networks with discovery among `networks`, and all bridges: a host is on each of its bridges.
    fn scope_of_host(&self, mut networks: BTreeSet<NetworkId>, caller: &Caller) -> Result<Scope, ApiError> {
        networks.retain(|network| self.has_discovery(*network));
        if networks.is_empty() {
            return Err(no_network(caller, None));
        }

        let bridges = self.inventory()?.networks.values().filter(|network| network.driver == "bridge");
        self.complete(networks, bridges.map(|network| network.id.clone()).collect())
    }

    fn scope_of_container(&self, key: &str, caller: &Caller) -> Result<Scope, ApiError> {
        let endpoints = self.state.endpoints_of_sandbox(self.me, key);
        let endpoints: Vec<&Endpoint> = endpoints.filter(|endpoint| self.has_discovery(endpoint.network)).collect();

        let Some(first) = endpoints.first() else {
            // The node learns the namespace of a container shortly after the container's start.
            let is_starting = |own: &Endpoint| own.is_up() && !own.is_placed() && self.has_discovery(own.network);
            if self.state.containers_of_node(self.me).any(is_starting) {
                return Err(ApiError::not_ready("a container is starting, and it may be the caller"));
            }
            let runtime = self.state.endpoints_of_sandbox(self.me, key).find_map(|own| own.runtime);
            return Err(no_network(caller, runtime));
        };

        self.complete(endpoints.iter().map(|endpoint| endpoint.network).collect(), self.bridges_of(first)?)
    }

    /// Returns the networks of other drivers on which the container of an endpoint is.
    fn bridges_of(&self, endpoint: &Endpoint) -> Result<BTreeSet<String>, ApiError> {
        // The inventory has only Docker's bridges.
        let engine_id = endpoint.engine_id.as_ref().filter(|_| endpoint.runtime.is_none());
        let Some(engine_id) = engine_id else { return Ok(BTreeSet::new()) };

        let inventory = self.inventory()?;
        let container = endpoint.container_id.as_ref().and_then(|id| inventory.containers.get(id));
        let attachments = container.into_iter().flat_map(|container| container.attachments.values());
        if !attachments.clone().any(|attachment| attachment.endpoint_id == *engine_id) {
            return Err(ApiError::not_ready("pontoond has not read this container from Docker yet"));
        }

        let networks = attachments.filter_map(|attachment| inventory.networks.get(&attachment.network_id));
        Ok(networks.filter(|network| !network.ours).map(|network| network.id.clone()).collect())
    }

    /// Adds the engine's ids to the networks. Leaves out a network that the engine lacks: no local container is there.
    fn complete(&self, networks: BTreeSet<NetworkId>, bridges: BTreeSet<String>) -> Result<Scope, ApiError> {
        let with_ids = networks.into_iter().filter_map(|network| Some((network, self.in_engine(network)?.id.clone())));
        let scope = Scope { networks: with_ids.collect(), bridges };

        if scope.networks.is_empty() {
            return Err(ApiError::not_ready("Docker does not have the network with discovery yet"));
        }
        Ok(scope)
    }
}

/// Returns the refusal of a caller without a network with discovery. `runtime`: the engine of the caller's container.
fn no_network(caller: &Caller, runtime: Option<Runtime>) -> ApiError {
    let share = ShellCommand::new("pontoon network set NETWORK --discover traefik.");
    let (who, cure) = match caller {
        // CNI has no command that connects a running container.
        Caller::Namespace(_) if runtime == Some(Runtime::Cni) => ("this container", share),
        Caller::Namespace(_) if runtime == Some(Runtime::Podman) => {
            ("this container", share.and(ShellCommand::new("podman network connect NETWORK CONTAINER")))
        }
        Caller::Namespace(_) => {
            ("this container", share.and(ShellCommand::new("docker network connect NETWORK CONTAINER")))
        }
        Caller::RootOnHostNetwork => {
            ("the host of this container", share.and(ShellCommand::new("pontoon expose NETWORK")))
        }
        Caller::Root | Caller::HostUser => ("this host", share),
    };

    let message = format!("{who} is on no network with discovery: name the labels to share, as in {cure}");
    ApiError::new(ApiError::FORBIDDEN, message)
}

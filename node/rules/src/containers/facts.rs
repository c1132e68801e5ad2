//! Facts about containers that this node knows without the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use pontoon_model::container::Health;
use pontoon_model::id::{EndpointId, NodeId};
use pontoon_model::object::Sandbox;
use pontoon_model::port::Port;

use super::labels::values::ContainerLabels;
use crate::cluster::hosts::Doubts;
#[doc(hidden)]
pub use crate::compat::local_names::running_containers;

/// Facts of this node that the view lacks. The facts need no majority.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerFacts {
    /// This node.
    pub node: Option<NodeId>,
    /// Nodes whose host does not answer.
    pub dead: Arc<BTreeSet<NodeId>>,
    /// Published ports that another program of this host uses.
    pub taken: BTreeSet<Port>,
    /// The engine's containers in earlier releases. They have no effect: the view has the containers.
    #[doc(hidden)]
    pub containers: Option<BTreeMap<String, RunningContainer>>,
    /// Namespaces of the endpoints whose placement the cluster does not know yet.
    pub sandboxes: BTreeMap<EndpointId, Sandbox>,
    /// Fences of earlier releases. They have no effect: each reuse of an address has a majority or a new MAC.
    #[doc(hidden)]
    pub fences: Vec<Fence>,
    /// Hosts whose containers are the last choice.
    pub doubts: Doubts,
    /// Facts from the kernel about this node's backends.
    pub backends: BackendFacts,
}

/// Facts for the rules in the backends of published ports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BackendFacts {
    /// True if the kernel lacks the zones of connection tracking, or the rules for sockets.
    pub lacks_rules: bool,
    /// Addresses of all interfaces, for each backend of a UDP port. Without loopback and link-local addresses.
    pub addresses: BTreeMap<EndpointId, Vec<IpAddr>>,
}

/// A container on one network, as this node's engine reports the container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RunningContainer {
    /// The engine's id.
    pub id: String,
    /// Name.
    pub name: String,
    /// Aliases on the network.
    pub aliases: Vec<String>,
    /// File of the network namespace.
    pub netns: String,
    /// Health. `None`: the container has no health check.
    pub health: Option<Health>,
    /// Labels.
    pub labels: Arc<ContainerLabels>,
    /// True if the engine has sent the stop signal.
    pub stopping: bool,
}

/// In earlier releases, addresses of a container that accept new TCP connections only from some addresses.
#[doc(hidden)]
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Fence {
    /// Addresses of the container.
    pub fenced: BTreeSet<IpAddr>,
    /// Addresses that may connect.
    pub admitted: BTreeSet<IpAddr>,
    /// Subnets of the fenced addresses. Clients outside these subnets come through a host link, and get replies only
    /// if the link is admitted.
    pub subnets: BTreeSet<IpNet>,
}

//! Services, published ports, and hosts on networks (docs/decisions/services.md).
//!
//! - `backends`: the containers of a service, and why each is in or out
//! - `labels`: the labels that a node reports, and the commands that labels cause
//! - `projects`: the network and the backends of a port, where Compose projects meet
//! - `warnings`: problems for `status`
//! - `table`, `client`, `host`: rules that choose a backend, in a container and on a host
//! - `inbound`: rules in a backend for the clients from outside
//! - `overflows`: warnings about full tables of the kernel
//! - `flows`: tracked connections that must leave their backend

mod backends;
pub(crate) mod client;
mod flows;
pub(crate) mod host;
pub(crate) mod inbound;
mod labels;
mod overflows;
mod projects;
pub(crate) mod table;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use pontoon_model::id::{EndpointId, NodeId};
use pontoon_model::object::{Labels, Sandbox};
use pontoon_model::port::Port;
use pontoon_model::service::Health;

pub use self::backends::{Backend, Candidates, udp_backends};
pub use self::client::{ReturnPath, sample_table};
pub(crate) use self::flows::PortTarget;
pub use self::flows::{Flow, Translations};
pub use self::host::{check_routes, wanted_ports};
pub use self::inbound::{OVERFLOW_COUNTER, has_zones};
pub use self::labels::{
    ContainerLabels, Declarations, PUBLISH_LABEL, SERVICE_LABEL, check_labels, declarations, declarer, reports,
};
pub(crate) use self::labels::{GRACE, labelled, on_all_networks};
pub use self::overflows::{Overflows, TableUse};
pub use self::projects::PUBLISH_NETWORK_LABEL;
pub(crate) use self::projects::{behind_port, port_refusal};
pub use self::table::CALLED;
pub(crate) use self::warnings::describe;
pub use self::warnings::{Warning, check_name, warnings};
use crate::cluster::hosts::Doubts;
pub use crate::compat::without_network;
use crate::containers::labels::limits;
use crate::features::dns::{Fence, Observation};

/// Facts of this node that take precedence over the cluster's state. The facts need no majority.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceFacts {
    /// This node.
    pub node: Option<NodeId>,
    /// Nodes whose host does not answer.
    pub dead: Arc<BTreeSet<NodeId>>,
    /// Published ports that another program of this host uses.
    pub taken: BTreeSet<Port>,
    /// Running containers of the engine, by the engine's id of each endpoint. `None`: the engine has not answered.
    pub containers: Option<BTreeMap<String, RunningContainer>>,
    /// Namespaces of the endpoints whose placement the cluster does not know yet.
    pub sandboxes: BTreeMap<EndpointId, Sandbox>,
    /// Fences of this node's containers. A host outside a fence may still take the container for another backend.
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

pub(crate) static NO_LABELS: Labels = Labels::new();

/// Returns the value for [`ServiceFacts::containers`].
pub fn running_containers(observed: &Observation) -> BTreeMap<String, RunningContainer> {
    let running = observed.seen.containers.iter().filter(|container| !container.idle);
    let attached = running.flat_map(|container| container.attachments.iter().map(move |on| (container, on)));
    let inspected = attached.filter_map(|(container, on)| {
        let inspected = observed.inspected.get(&on.endpoint)?;
        let running = RunningContainer {
            id: container.id.clone(),
            name: container.name.clone(),
            aliases: on.aliases.clone(),
            netns: inspected.netns.clone(),
            health: container.service.health,
            labels: limits::usable(&container.name, &inspected.labels),
            stopping: inspected.stopping,
        };
        Some((on.endpoint.clone(), running))
    });
    inspected.collect()
}

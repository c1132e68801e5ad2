//! Networks and containers as a Docker Engine reports them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_model::container::HealthAndPorts;
use pontoon_model::id::{ClusterId, NetworkId};
use pontoon_model::object::{EngineSpec, Family, Labels};
use pontoon_model::state::State;

use super::labels::values::ContainerLabels;

/// A network of the engine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SeenNetwork {
    /// The engine's id.
    pub id: String,
    /// Name.
    pub name: String,
    /// True if the network uses Pontoon's driver.
    pub ours: bool,
    /// The cluster's network for which this network was created, according to its options.
    pub made_for: Option<NetworkId>,
    /// Cluster of `made_for`.
    pub cluster: Option<ClusterId>,
    /// Labels, without Pontoon's own.
    pub labels: Labels,
    /// Settings as the user wrote them.
    pub written: EngineSpec,
}

impl SeenNetwork {
    /// Returns whether this network was created for `network` of this cluster. Another cluster, such as a previous
    /// cluster of this node, can have a network with the same id and name.
    pub fn is_for(&self, state: &State, network: NetworkId) -> bool {
        let this_cluster = state.cluster.as_ref().map(|cluster| cluster.id);
        self.ours && self.made_for == Some(network) && self.cluster.is_some() && self.cluster == this_cluster
    }
}

/// A container of the engine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SeenContainer {
    /// The engine's id.
    pub id: String,
    /// Name.
    pub name: String,
    /// True if the container is created or exited. Other containers without a running process, such as restarting
    /// containers, do not count.
    pub stopped: bool,
    /// True if the container is created, restarting, being removed, exited or dead. A paused container runs.
    pub idle: bool,
    /// Connections of the container to networks, also while the container does not run.
    pub attachments: Vec<SeenAttachment>,
    /// Published ports.
    pub ports: Vec<String>,
    /// Health and exposed ports of the container.
    pub service: HealthAndPorts,
}

/// Linked containers by alias, both in lower case. Only the container that has the links can resolve an alias.
pub type Links = BTreeMap<String, String>;

/// A container's connection to a network of the engine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SeenAttachment {
    /// The engine's id of the network.
    pub network: String,
    /// Name of the network. The container keeps the name after the network was removed.
    pub name: String,
    /// The engine's id of the endpoint; empty while the container does not run.
    pub endpoint: String,
    /// Aliases of the container on the network.
    pub aliases: Vec<String>,
    /// Links of the container on the network (`--link`).
    pub links: Links,
    /// True if the user chose the container's address on the network.
    pub fixed: bool,
}

/// Networks and containers of an engine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SeenEngine {
    /// Networks.
    pub networks: Vec<SeenNetwork>,
    /// Containers.
    pub containers: Vec<SeenContainer>,
    /// The engine's ids of the cluster's networks, present and past. Containers may still refer to a past id.
    pub past: BTreeSet<String>,
    /// The engine's ids of endpoints whose aliases and links the engine did not return. The next observation requests
    /// the aliases and links again.
    pub unanswered: BTreeSet<String>,
    /// True if each network of the engine needs an IPv4 subnet: before version 28 (API 1.48).
    pub needs_ipv4: bool,
    /// Ids of the containers with the label `pontoon.service`.
    pub labelled: BTreeSet<String>,
}

impl SeenEngine {
    /// Carries the ids of past networks over from the previous observation. A past id is kept as long as a container
    /// refers to it. `known`: the engine's ids of the cluster's networks now.
    pub fn after(mut self, before: &Self, known: BTreeSet<String>) -> Self {
        let attachments = || self.containers.iter().flat_map(|container| &container.attachments);
        let is_referenced = |id: &&String| attachments().any(|attachment| attachment.network == **id);

        self.past = before.past.difference(&known).filter(is_referenced).chain(&known).cloned().collect();
        self
    }
}

/// Facts of an engine's endpoint that only the inspection of its container has.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Inspected {
    /// File of the container's network namespace.
    pub netns: String,
    /// Priority of the network among those of the container (`gw-priority`).
    pub priority: i64,
    /// Address families of the endpoint.
    pub families: Vec<Family>,
    /// Labels of the container.
    pub labels: Arc<ContainerLabels>,
    /// Number of the signal with which the engine stops the container.
    pub stop_signal: i32,
    /// True if the engine has sent that signal.
    pub stopping: bool,
}

/// Properties of an engine's network that decide its rank.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NetworkKind {
    /// True if the network has no way out.
    pub internal: bool,
    /// True for a network of Swarm.
    pub of_swarm: bool,
}

/// Everything that one observation of the engine has found.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Observation {
    /// Networks and containers.
    pub seen: SeenEngine,
    /// Further facts, by the engine's id of the endpoint.
    pub inspected: BTreeMap<String, Inspected>,
    /// Kinds of the networks, by the engine's id.
    pub kinds: BTreeMap<String, NetworkKind>,
    /// True if an internal bridge has a gateway: before version 25.
    pub internal_has_gateway: bool,
}

impl Observation {
    /// Returns the containers that run or are paused.
    pub(crate) fn running(&self) -> impl Iterator<Item = &SeenContainer> {
        self.seen.containers.iter().filter(|container| !container.idle)
    }
}

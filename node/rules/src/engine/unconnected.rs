//! Running containers without a network of Pontoon that they should have.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::id::NodeId;
use pontoon_model::state::State;
use pontoon_proto::ShellCommand;

use crate::containers::seen::{SeenAttachment, SeenContainer, SeenEngine};

/// A running container without one of its networks.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Unconnected {
    /// The engine's id of the container.
    pub container_id: String,
    /// Sentence with the container and the network.
    pub evidence: String,
    /// The cure.
    pub cure: String,
}

impl Unconnected {
    fn new(container: &SeenContainer, network: &str, cure: String) -> Self {
        let evidence = format!("container {} runs without its network {network}", container.name);
        Self { container_id: container.id.clone(), evidence, cure }
    }

    /// Describes a container that has started without any network. Docker 29 drops a network at a failed start.
    /// `mode`: the name or the id of the network with which the container was created.
    pub fn dropped(seen: &SeenEngine, container: &SeenContainer, mode: &str) -> Option<Self> {
        let network = seen.networks.iter().find(|net| net.ours && (net.name == mode || net.id == mode))?;
        let connect = |network: &str| ShellCommand::new("docker network connect").arg(network).arg(&container.name);

        let cure = format!(
            "Docker has dropped the network: create the container again, or run {} with its --ip and --alias; if the \
             container needs no network, stop it and run {}",
            connect(&network.name),
            connect("none")
        );
        Some(Self::new(container, &network.name, cure))
    }

    /// Describes a sidecar whose network namespace is not that of a running `owner`.
    pub fn sidecar(seen: &SeenEngine, container: &SeenContainer, owner: &SeenContainer) -> Self {
        let name = &container.name;
        let evidence = format!("container {name} has lost the network of {}, which has stopped since", owner.name);

        let cure = if seen.containers.iter().any(|other| other.id == owner.id) {
            format!("while {} runs, run {}", owner.name, ShellCommand::new("docker restart").arg(name))
        } else {
            format!("create {name} again: Docker ties it to a container that was removed")
        };
        Self { container_id: container.id.clone(), evidence, cure }
    }
}

/// Returns the containers that the engine has on a network, and that node `me` has no endpoint for, by the engine's id
/// of the endpoint. The node removes the interface of such a container, as after the loss of its table. An observation
/// that is older than the state also has the containers that have just stopped.
pub fn unconnected(state: &State, me: NodeId, seen: &SeenEngine) -> BTreeMap<String, Unconnected> {
    // A lookup in the state would allocate for each container.
    let running = state.endpoints_of_node(me).filter(|endpoint| endpoint.is_up());
    let connected: BTreeSet<&String> = running.filter_map(|endpoint| endpoint.engine_id.as_ref()).collect();

    let is_lost = |attachment: &&SeenAttachment| {
        let is_ours = seen.networks.iter().any(|network| network.ours && network.id == attachment.network);
        is_ours && !attachment.endpoint.is_empty() && !connected.contains(&attachment.endpoint)
    };

    // A restart on such a network fails, and leaves the container stopped.
    let is_of_another_cluster = |attachment: &SeenAttachment| {
        let network = seen.networks.iter().find(|network| network.id == attachment.network);
        let clusters = network.and_then(|network| network.cluster).zip(state.cluster.as_ref());
        clusters.is_some_and(|(its, own)| its != own.id)
    };

    let mut found = BTreeMap::new();
    for container in seen.containers.iter().filter(|container| !container.idle) {
        for attachment in container.attachments.iter().filter(is_lost) {
            let cure = if is_of_another_cluster(attachment) {
                "that network belongs to another cluster: create the container again on a network of this one"
                    .to_owned()
            } else {
                format!("run {}", ShellCommand::new("docker restart").arg(&container.name))
            };
            found.insert(attachment.endpoint.clone(), Unconnected::new(container, &attachment.name, cure));
        }
    }
    found
}

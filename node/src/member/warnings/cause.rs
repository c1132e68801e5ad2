//! The part of the state without which the warning about a past change is over.

use std::collections::BTreeSet;

use pontoon_rules::containers::seen::{SeenContainer, SeenEngine};
use pontoon_store::model::id::{NetworkId, NodeId};
use pontoon_store::model::state::State;

/// The cause of a warning about a past change.
#[derive(Debug, Clone)]
pub(crate) enum Cause {
    /// The cluster has this network.
    Network(NetworkId),
    /// One of these containers, by node and name, is on this network.
    Containers(NetworkId, BTreeSet<(NodeId, String)>),
    /// Docker has the network with this id.
    EngineNetwork(String),
    /// One of these containers, by Docker's id, lacks the network with this name.
    Detached { network: String, containers: BTreeSet<String> },
}

impl Cause {
    /// Returns the cause that lasts as long as one of a network's present containers.
    pub(crate) fn containers_on(view: &State, network: NetworkId) -> Self {
        Self::Containers(network, containers_on(view, network))
    }

    /// Returns whether the cause lasts on node `me`. `engine`: the latest list of Docker, if there is one.
    pub(crate) fn lasts(&self, view: &State, me: NodeId, engine: Option<&SeenEngine>) -> bool {
        match self {
            Self::Network(id) => view.networks.contains_key(id),
            Self::Containers(network, containers) => !containers.is_disjoint(&containers_on(view, *network)),
            Self::EngineNetwork(id) => engine.is_none_or(|seen| seen.networks.iter().any(|network| network.id == *id)),
            Self::Detached { network, containers } => engine.is_none_or(|seen| {
                let mut affected = seen.containers.iter().filter(|container| containers.contains(&container.id));
                affected.any(|container| !has_network(view, me, container, network))
            }),
        }
    }
}

/// Returns the running and the stopped containers on a network. A container that has never run has no endpoint.
fn containers_on(view: &State, network: NetworkId) -> BTreeSet<(NodeId, String)> {
    let copies = view.engines_of_network(network);
    let listed = copies.flat_map(|copy| copy.containers.iter().map(|container| (copy.node, container.name.clone())));

    view.containers_of_network(network).map(|endpoint| (endpoint.node, endpoint.name.clone())).chain(listed).collect()
}

/// Returns whether a container is on a network. A running container also needs an endpoint that the node knows.
fn has_network(view: &State, me: NodeId, container: &SeenContainer, network: &str) -> bool {
    let attachment = container.attachments.iter().find(|attachment| attachment.name == network);
    attachment.is_some_and(|attachment| container.idle || view.endpoint_of_engine(me, &attachment.endpoint).is_some())
}

#[cfg(test)]
mod tests {
    use pontoon_rules::containers::seen::{SeenAttachment, SeenNetwork};
    use pontoon_rules::fixtures;
    use pontoon_store::model::object::Endpoint;

    use super::*;

    const ME: NodeId = NodeId(1);

    /// Returns a state in which this node has network 1, and an endpoint with Docker's id `known`.
    fn view() -> State {
        let network = fixtures::network(1, false, false);
        let endpoint =
            Endpoint { engine_id: Some("known".to_owned()), ..fixtures::endpoint(12, &network, ME.0, 12, None) };
        fixtures::state(vec![network], vec![endpoint])
    }

    #[test]
    fn the_warning_about_a_network_ends_with_the_network() {
        let in_cluster = Cause::Network(NetworkId(1));
        assert!(in_cluster.lasts(&view(), ME, None));
        assert!(!in_cluster.lasts(&State::default(), ME, None));

        let in_engine = Cause::EngineNetwork("old".to_owned());
        for (id, expected) in [("old", true), ("new", false)] {
            let networks = vec![SeenNetwork { id: id.to_owned(), ..SeenNetwork::default() }];
            let seen = SeenEngine { networks, ..SeenEngine::default() };
            assert_eq!(in_engine.lasts(&view(), ME, Some(&seen)), expected, "{id}");
        }
    }

    #[test]
    fn the_loss_of_a_network_ends_when_each_container_has_the_network_or_is_gone() {
        let loss = Cause::Detached { network: "app".to_owned(), containers: ["web".to_owned()].into() };
        assert!(loss.lasts(&view(), ME, None));

        for (id, idle, network, endpoint, expected) in [
            ("web", false, "other", "known", true),
            ("web", false, "app", "unknown", true),
            ("web", false, "app", "known", false),
            ("web", true, "other", "", true),
            ("web", true, "app", "", false),
            ("successor", false, "other", "", false),
        ] {
            let attachment =
                SeenAttachment { name: network.to_owned(), endpoint: endpoint.to_owned(), ..SeenAttachment::default() };
            let container =
                SeenContainer { id: id.to_owned(), idle, attachments: vec![attachment], ..SeenContainer::default() };

            let seen = SeenEngine { containers: vec![container], ..SeenEngine::default() };
            assert_eq!(loss.lasts(&view(), ME, Some(&seen)), expected, "{id} {idle} {network} {endpoint}");
        }
    }
}

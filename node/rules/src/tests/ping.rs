//! Targets and senders of a ping.

use super::*;
use crate::diagnosis::ping::{Target, find};

/// Returns the name of the target, its network and the sending container. A node has no network.
fn found(state: &State, name: &str, network: Option<u64>, ended: &[u64]) -> Option<(String, u64, Option<String>)> {
    let network = network.map(|id| state.networks.values().find(|network| network.id.0 == id).unwrap());
    let ended = ended.iter().map(|id| EndpointId(*id)).collect();
    Some(match find(state, ME, name, network, &ended)? {
        Target::Node(node) => (node.name.clone(), 0, None),
        Target::Container(target, network, sender) => {
            (target.name.clone(), network.id.0, sender.map(|sender| sender.name))
        }
    })
}

#[test]
fn a_container_of_this_node_sends_if_one_can() {
    let networks = [1, 2, 3].map(|id| network(id, false, false));
    let named = |id: u64, network: usize, node: u64, name: &str| Endpoint {
        name: name.into(),
        ..endpoint(id, &networks[network - 1], node, id, None)
    };
    let far = [named(20, 1, 2, "web"), named(21, 2, 2, "web"), named(22, 3, 3, "node3")];
    let near = [named(10, 2, 1, "own"), named(11, 2, 1, "second")];
    let state = state(networks.to_vec(), far.into_iter().chain(near).collect());
    let is =
        |name: &str, network: u64, sender: Option<&str>| Some((name.to_owned(), network, sender.map(str::to_owned)));

    // Both networks have a container with this name, but this node has containers only on the second network.
    assert_eq!(found(&state, "web", None, &[]), is("web", 2, Some("own")));
    assert_eq!(found(&state, "WEB", None, &[10]), is("web", 2, Some("second")));
    assert_eq!(found(&state, "web.net2", None, &[10, 11]), is("web", 2, None));
    assert_eq!(found(&state, "web", Some(1), &[]), is("web", 1, None));
    assert_eq!(found(&state, "10.0.2.23", None, &[]), None, "the address has no lease in this state");
    // A container does not test the path to itself.
    assert_eq!(found(&state, "own", None, &[]), is("own", 2, Some("second")));
    // A node has precedence, unless the request names a network.
    assert_eq!(found(&state, "node3", None, &[]), is("node3", 0, None));
    assert_eq!(found(&state, "node3", Some(3), &[]), is("node3", 3, None));
    assert_eq!(found(&state, "gone", None, &[]), None);
}

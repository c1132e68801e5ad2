//! Paths whose MTU a node probes, and the search for the MTU.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pontoon_model::command::PATHS;
use pontoon_model::id::NodeId;
use pontoon_model::object::{Node, NodeState};
use pontoon_model::state::State;

use crate::cluster::local::sharing_nodes;

/// Smallest size of a probe, in bytes. Every host accepts this size (RFC 791).
const MIN_SIZE: u32 = 576;

/// Number of parts into which a round divides the remaining sizes.
const PARTS: u32 = 16;

/// Path from this node to another node. A path with other values needs a new probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Path {
    /// The other node.
    pub peer: NodeId,
    /// Data address of this node.
    pub from: IpAddr,
    /// Data address of the other node.
    pub to: IpAddr,
    /// Smaller underlay MTU of the two nodes, in bytes.
    pub full: u32,
}

/// Returns the paths to the ready nodes that share a network with node `me`. Also returns the paths that were reported
/// as narrow, so that a report ends when its path grows.
pub fn paths(state: &State, me: NodeId) -> BTreeSet<Path> {
    let can_report = state.cluster.as_ref().is_some_and(|cluster| cluster.feature_level >= PATHS);
    let Some(node) = state.nodes.get(&me) else { return BTreeSet::new() };
    if !can_report || !node.is_direct() {
        return BTreeSet::new();
    }

    let peers: BTreeSet<NodeId> = sharing_nodes(state, me).chain(node.path_mtus.keys().copied()).collect();
    peers.into_iter().filter(|peer| *peer != me).filter_map(|peer| path_to(state, node, peer)).collect()
}

/// Returns the path from a node to a peer. `None`: the peer cannot be probed, or an underlay MTU is unknown.
fn path_to(state: &State, node: &Node, peer: NodeId) -> Option<Path> {
    let other = state.nodes.get(&peer)?;
    if other.state != NodeState::Ready || !other.is_direct() {
        return None;
    }

    let full = node.underlay_mtu?.min(other.underlay_mtu?);
    Some(Path { peer, from: node.data_addr, to: other.data_addr, full })
}

/// Returns the path MTU, at most `full`. `probe` sends packets of the given sizes, and returns the largest size with an
/// answer.
///
/// Each round repeats the largest size that has passed. If that size gets no answer, the path loses packets for another
/// reason, and the result is `None`. An outage therefore never looks like a narrow path.
pub fn search(full: u32, mut probe: impl FnMut(BTreeSet<u32>) -> Option<u32>) -> Option<u32> {
    // The MTU lies between the largest size with an answer and the next size without an answer.
    let mut passed = probe([MIN_SIZE.min(full), full].into())?;
    let mut lost = full;

    while passed < full {
        let between = (0..PARTS).map(|part| passed + (lost - passed) * part / PARTS);
        let sizes: BTreeSet<u32> = between.chain([passed + 1, lost, full]).collect();
        let largest = probe(sizes.clone())?;

        if largest == passed {
            // A rate limit answers only the first packets of a round, so the next size gets a round of its own.
            if probe([passed + 1].into()).is_some() {
                return None;
            }
            // An answer now shows that the next size was not lost in an outage.
            return probe([passed].into());
        }

        passed = largest;
        lost = sizes.into_iter().find(|size| *size > largest).unwrap_or(full);
    }
    Some(passed)
}

/// Returns the path MTUs that node `me` has to report after these probes. `None`: the state has the results already. A
/// path without a result keeps its reported MTU.
pub fn report(state: &State, me: NodeId, results: &[(Path, Option<u32>)]) -> Option<BTreeMap<NodeId, u32>> {
    let reported = &state.nodes.get(&me)?.path_mtus;
    let mut narrow = reported.clone();

    for (path, result) in results {
        let Some(mtu) = *result else { continue };
        if mtu < path.full {
            narrow.insert(path.peer, mtu);
        } else {
            narrow.remove(&path.peer);
        }
    }

    (narrow != *reported).then_some(narrow)
}

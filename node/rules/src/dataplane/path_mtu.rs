//! Paths whose MTU a node probes, and the search for the MTU.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pontoon_model::command::PATHS;
use pontoon_model::encryption::TUNNEL_OVERHEAD;
use pontoon_model::id::NodeId;
use pontoon_model::object::{Family, Node, NodeState};
use pontoon_model::state::State;

use super::relay::Mesh;
use super::wireguard;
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
    /// Data address of this node, or its address inside the tunnels.
    pub from: IpAddr,
    /// Data address of the other node, or its address inside the tunnels.
    pub to: IpAddr,
    /// Size of the largest probe on the underlay, in bytes: at most the smaller underlay MTU of the two nodes.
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

    peers(state, node).into_iter().filter_map(|peer| path_to(state, node, peer)).collect()
}

fn peers(state: &State, node: &Node) -> BTreeSet<NodeId> {
    sharing_nodes(state, node.id).chain(node.path_mtus.keys().copied()).filter(|peer| *peer != node.id).collect()
}

/// As [`paths`], but returns the paths that cross NAT. Only the tunnels carry their probes. `relayed`: the relay to each
/// node without a direct tunnel.
pub fn tunnel_paths(state: &State, me: NodeId, relayed: &BTreeMap<NodeId, NodeId>) -> BTreeSet<Path> {
    let (Some(node), Some(own)) = (state.nodes.get(&me), wireguard::own(state, me)) else { return BTreeSet::new() };
    let mesh = Mesh::of(state, me);
    let device_mtu = wireguard::device_mtu(state);

    let path_to = |peer: NodeId| {
        let largest = device_mtu + tunnel_overhead(state, me, peer)?;
        let other = state.nodes.get(&peer).filter(|other| other.state == NodeState::Ready)?;
        let full = node.underlay_mtu?.min(other.underlay_mtu?).min(largest);

        // The inner device would fragment the probes, and the transit addresses avoid that device.
        let transit = |mesh: &Mesh, node| Some(mesh.transit(mesh.slots[0], relayed.get(&peer).copied(), node)?.addr());
        Some(match &mesh {
            Some(mesh) => Path { peer, from: transit(mesh, me)?, to: transit(mesh, peer)?, full },
            None => Path { peer, from: own.address(), to: other.tunnel?.address(), full },
        })
    };
    peers(state, node).into_iter().filter_map(path_to).collect()
}

/// Returns the number of bytes that the tunnel adds to a probe between two nodes. `None`: the probes need no tunnel.
pub fn tunnel_overhead(state: &State, me: NodeId, peer: NodeId) -> Option<u32> {
    let is_direct = [me, peer].iter().all(|id| state.nodes.get(id).is_none_or(Node::is_direct));
    // The difference between the VXLAN overheads is the larger header of an underlay with IPv6.
    (!is_direct).then(|| TUNNEL_OVERHEAD + state.vxlan_overhead() - Family::V4.vxlan_overhead())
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
        // A tunnel's device shrinks with the networks, and its probes then cannot show that the path has grown.
        let is_inconclusive = tunnel_overhead(state, me, path.peer).is_some() && narrow.get(&path.peer) >= Some(&mtu);

        if mtu < path.full {
            narrow.insert(path.peer, mtu);
        } else if !is_inconclusive {
            narrow.remove(&path.peer);
        }
    }

    (narrow != *reported).then_some(narrow)
}

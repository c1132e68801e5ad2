//! The probe network: a VXLAN network of the cluster without containers. Every node has a bridge on the probe network,
//! except nodes that only vote. A frame from one bridge to another takes the same path as the frames of containers.

use std::collections::BTreeMap;

use pontoon_model::id::{Mac, NodeId, Vni};
use pontoon_model::object::{Node, NodeState};
use pontoon_model::state::State;

/// EtherType of probes: Local Experimental EtherType 1 (IEEE Std 802, 9.2.3).
pub const ETHERTYPE: u16 = 0x88b5;

/// VNI of the probe network: the highest VNI, which a network gets only on request.
const VNI: u32 = (1 << 24) - 1;

/// MTU of the probe network: large enough to probe every path. Linux allows 65,535 bytes, with 70 bytes for VXLAN.
pub(crate) const MTU: u32 = 65_465;

/// Returns the VNI of the probe network. `None`: this node has no peer to probe, or a network of the cluster has the
/// VNI.
pub fn vni(state: &State, me: NodeId) -> Option<Vni> {
    let vni = Vni::new(VNI).expect("it has 24 bits and is not 0");
    let is_taken = state.networks.values().any(|network| network.vni == vni);
    let has_others = others(state, me).next().is_some();

    (!is_taken && has_others).then_some(vni)
}

/// Returns the other nodes that have a bridge on the probe network.
pub(crate) fn others(state: &State, me: NodeId) -> impl Iterator<Item = &Node> {
    state.nodes.values().filter(move |node| node.id != me && !node.voter_only)
}

/// MAC of a node's bridge on the probe network: locally administered, with the lower half of the node's id.
pub fn mac(node: NodeId) -> Mac {
    let [.., a, b, c, d] = node.0.to_be_bytes();
    Mac::new([0x0a, 0x51, a, b, c, d]).expect("the first byte is even and not zero")
}

/// Returns the nodes that plain VXLAN connects with this node. Plain VXLAN does not cross NAT. A cluster with only
/// encrypted networks may close the VXLAN port.
pub(crate) fn peers(state: &State, me: NodeId) -> impl Iterator<Item = &Node> {
    let is_used =
        state.uses_plain_vxlan() && state.nodes.get(&me).is_some_and(|node| !node.voter_only && node.is_direct());
    others(state, me).filter(move |node| is_used && node.is_direct())
}

/// Returns the nodes that must answer this node's probes, by the MAC of the node's bridge: the ready nodes that plain
/// VXLAN connects with this node.
pub fn targets(state: &State, me: NodeId) -> BTreeMap<Mac, NodeId> {
    if vni(state, me).is_none() {
        return BTreeMap::new();
    }

    peers(state, me).filter(|node| node.state == NodeState::Ready).map(|node| (mac(node.id), node.id)).collect()
}

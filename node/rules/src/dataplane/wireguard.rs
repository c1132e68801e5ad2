//! WireGuard devices in the daemon's own namespace, with their peers and routes. The namespace has no other routes, so
//! the packets of an encrypted network either take a tunnel or get lost.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use pontoon_model::encryption::{Slot, Transport, Tunnel, TunnelKey};
use pontoon_model::id::NodeId;
use pontoon_model::object::{Cluster, Family, Node};
use pontoon_model::state::State;
use pontoon_model::time::Timestamp;

/// Lifetime of a session: `REJECT_AFTER_TIME` (WireGuard paper, section 6.1).
const SESSION_LIFE: Duration = Duration::from_secs(180);

/// MTU of a device without networks: the kernel's default.
const DEFAULT_MTU: u32 = 1420;

/// Traffic between a WireGuard device and one peer.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct PeerSession {
    /// Address and port to which the device sends.
    pub endpoint: Option<SocketAddr>,
    /// Time of the latest handshake.
    pub handshake: Option<Timestamp>,
    /// Received bytes.
    pub received: u64,
    /// Sent bytes.
    pub sent: u64,
}

impl PeerSession {
    /// Returns whether the latest handshake is still valid.
    pub fn is_live(&self, now: Timestamp) -> bool {
        self.handshake.is_some_and(|time| now.since(time) < SESSION_LIFE)
    }

    /// Returns the endpoint to compare with the desired endpoint. A peer with a live session may have roamed, so the
    /// `configured` endpoint then counts as present.
    pub fn observed_endpoint(&self, configured: Option<SocketAddr>, now: Timestamp) -> Option<SocketAddr> {
        if self.is_live(now) || configured.is_none() { configured } else { self.endpoint }
    }
}

/// Result of a test of this node's tunnels.
#[derive(Debug, Default, Clone)]
pub struct TunnelTest {
    /// Time of the test.
    pub time: Timestamp,
    /// Nodes that have answered an echo request through the tunnel.
    pub answered: BTreeSet<NodeId>,
    /// Keys of this node's outer devices.
    pub keys: BTreeMap<Slot, TunnelKey>,
    /// Sessions, by device and key of the peer.
    pub sessions: BTreeMap<(Slot, TunnelKey), PeerSession>,
    /// Number of dropped plain packets of encrypted networks, by the other node's data address. `None`: hosts outside
    /// the cluster.
    pub clear: BTreeMap<Option<IpAddr>, u64>,
    /// Relay of each path that is not direct, by outer device and node.
    pub relays: BTreeMap<(Slot, NodeId), NodeId>,
    /// Number of bytes that this node has relayed for other nodes.
    pub relayed_bytes: u64,
}

impl TunnelTest {
    /// Returns the session with another node on the device of a slot.
    pub fn session(&self, cluster: &Cluster, slot: Slot, other: &Tunnel) -> PeerSession {
        self.sessions.get(&(slot, cluster.rotations.key_of(other, slot))).copied().unwrap_or_default()
    }

    /// Returns the session that carries the traffic of an outer slot to another node: the session of the inner device if
    /// the path has a relay.
    pub fn chosen_session(&self, cluster: &Cluster, slot: Slot, node: NodeId, tunnel: &Tunnel) -> PeerSession {
        let is_relayed = self.relays.contains_key(&(slot, node));
        self.session(cluster, if is_relayed { slot.inner() } else { slot }, tunnel)
    }

    /// Returns the relay through which this node sends to another node.
    pub fn relay_to<'a>(&self, state: &'a State, node: NodeId) -> Option<&'a Node> {
        let slot = state.cluster.as_ref()?.rotations.slots().sending;
        state.nodes.get(self.relays.get(&(slot, node))?)
    }

    /// Returns the nodes that have a live session with the sending device of node `me`.
    pub fn live_peers(&self, state: &State, me: NodeId) -> BTreeSet<NodeId> {
        let Some(cluster) = &state.cluster else { return BTreeSet::new() };
        let slot = cluster.rotations.slots().sending;

        peers(state, me)
            .filter(|(node, tunnel)| self.chosen_session(cluster, slot, node.id, tunnel).is_live(self.time))
            .map(|(node, _)| node.id)
            .collect()
    }
}

/// Returns the end of the tunnels on node `me`, if the cluster needs tunnels.
pub fn own(state: &State, me: NodeId) -> Option<&Tunnel> {
    state.nodes.get(&me)?.tunnel.as_ref().filter(|_| state.uses_tunnels())
}

/// Returns the nodes to which node `me` has a tunnel.
pub fn peers(state: &State, me: NodeId) -> impl Iterator<Item = (&Node, &Tunnel)> {
    let has_tunnels = own(state, me).is_some();
    state.tunnels().filter(move |(node, _)| has_tunnels && node.id != me)
}

/// Returns the MTU of the devices. WireGuard pads packets up to the MTU, so a larger MTU could exceed a narrow path.
pub(crate) fn device_mtu(state: &State) -> u32 {
    let largest = state.networks.values().filter(|network| network.needs_tunnel()).map(|network| network.mtu).max();
    largest.map_or(DEFAULT_MTU, |mtu| mtu + Family::V4.vxlan_overhead())
}

/// Returns the address of a node's VXLAN devices. `None`: the node has no WireGuard.
pub(crate) fn vtep(node: &Node, transport: Transport) -> Option<IpAddr> {
    match transport {
        Transport::Plain => Some(node.data_addr),
        Transport::Encrypted => node.tunnel.as_ref().map(Tunnel::address),
    }
}

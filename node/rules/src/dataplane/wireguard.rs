//! WireGuard devices in the daemon's own namespace, with their peers and routes. The namespace has no other routes, so
//! the packets of an encrypted network either take a tunnel or get lost.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use pontoon_model::encryption::{Slot, Transport, Tunnel, TunnelKey};
use pontoon_model::id::NodeId;
use pontoon_model::object::{Cluster, Node};
use pontoon_model::state::State;
use pontoon_model::time::Timestamp;

/// Lifetime of a session: `REJECT_AFTER_TIME` (WireGuard paper, section 6.1).
const SESSION_LIFE: Duration = Duration::from_secs(180);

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
    /// Keys of this node's devices.
    pub keys: BTreeMap<Slot, TunnelKey>,
    /// Sessions, by device and key of the peer.
    pub sessions: BTreeMap<(Slot, TunnelKey), PeerSession>,
    /// Number of dropped plain packets of encrypted networks, by the other node's data address. `None`: hosts outside
    /// the cluster.
    pub clear: BTreeMap<Option<IpAddr>, u64>,
}

impl TunnelTest {
    /// Returns the session with another node on the device of a slot.
    pub fn session(&self, cluster: &Cluster, slot: Slot, other: &Tunnel) -> PeerSession {
        self.sessions.get(&(slot, cluster.rotations.key_of(other, slot))).copied().unwrap_or_default()
    }

    /// Returns the nodes that have a live session with the sending device of node `me`.
    pub fn live_peers(&self, state: &State, me: NodeId) -> BTreeSet<NodeId> {
        let Some(cluster) = &state.cluster else { return BTreeSet::new() };
        let slot = cluster.rotations.slots().sending;

        peers(state, me)
            .filter(|(_, tunnel)| self.session(cluster, slot, tunnel).is_live(self.time))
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

/// Returns the address of a node's VXLAN devices. `None`: the node has no WireGuard.
pub(crate) fn vtep(node: &Node, transport: Transport) -> Option<IpAddr> {
    match transport {
        Transport::Plain => Some(node.data_addr),
        Transport::Encrypted => node.tunnel.as_ref().map(Tunnel::address),
    }
}

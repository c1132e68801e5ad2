//! Objects of the tunnels: WireGuard devices, peers and routes.

use std::net::{IpAddr, SocketAddr};

use pontoon_model::encryption::Tunnel;
use pontoon_model::object::{Cluster, Family, Node};
use pontoon_model::state::State;

use crate::dataplane::desired::Desired;
use crate::dataplane::object::{Address, Object, Place, TunnelRoute, WireGuard, WireGuardPeer, device_name};
use crate::dataplane::wireguard::{own, peers};

/// Interval of keepalive packets, in seconds, as recommended by wg(8). The packets keep NAT mappings open. A new peer
/// with a keepalive also begins its handshake at once, before a container needs the tunnel.
const KEEPALIVE: u16 = 25;
/// MTU of a device without networks: the kernel's default.
const DEFAULT_MTU: u32 = 1420;

/// Returns the address at which node `me` reaches the tunnel ports of another node.
fn endpoint(me: &Node, other: &Node, tunnel: &Tunnel) -> Option<IpAddr> {
    if tunnel.public_addr.is_some() {
        return tunnel.public_addr;
    }

    match (me.behind_nat, other.behind_nat) {
        // The other node must begin the handshake. The device then answers at the source of that packet.
        (false, true) => None,
        // A node behind NAT reaches the other daemon there, so the address is public.
        (true, false) => Some(other.advertise.ip()),
        (false, false) | (true, true) => Some(other.data_addr),
    }
}

/// Adds the devices, a peer for each other node, and the routes.
pub(super) fn add(desired: &mut Desired, state: &State, cluster: &Cluster, me: &Node) {
    let Some(own_tunnel) = own(state, me.id) else { return };
    let rotations = &cluster.rotations;

    // WireGuard pads packets up to the MTU, so a larger MTU could exceed a narrow path.
    let largest = state.networks.values().filter(|network| network.needs_tunnel()).map(|network| network.mtu).max();
    let mtu = largest.map_or(DEFAULT_MTU, |mtu| mtu + Family::V4.vxlan_overhead());

    // During a rotation of the keys, both slots have a device.
    for slot in rotations.slots().all() {
        let key = Some(rotations.key_of(own_tunnel, slot));
        desired.insert(Object::WireGuard(WireGuard { slot, key, port: own_tunnel.port_of(slot), mtu, up: true }));
        desired.insert(Object::Address(Address {
            place: Place::Overlay,
            ifname: device_name(slot).to_owned(),
            address: own_tunnel.address().into(),
            broadcast: None,
            endpoint: None,
        }));

        for (other, tunnel) in peers(state, me.id) {
            desired.insert(Object::WireGuardPeer(Box::new(WireGuardPeer {
                slot,
                key: rotations.key_of(tunnel, slot),
                endpoint: endpoint(me, other, tunnel).map(|address| SocketAddr::new(address, tunnel.port_of(slot))),
                allowed: [tunnel.address().into()].into(),
                keepalive: KEEPALIVE,
                preshared: false,
            })));
        }
    }

    // Each device receives, but the routes lead only into the sending device.
    for (_, tunnel) in peers(state, me.id) {
        desired.insert(Object::TunnelRoute(TunnelRoute { to: tunnel.address(), slot: rotations.slots().sending }));
    }
}

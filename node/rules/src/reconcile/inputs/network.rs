//! Objects of a network: its bridge and its VXLAN devices.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::encryption::Transport;
use pontoon_model::id::{Mac, NodeId, Vni};
use pontoon_model::object::Network;

use super::{Part, Site};
use crate::dataplane::naming::{bridge_name, vxlan_name};
use crate::dataplane::object::{Accelerator, Bridge, BridgeUse, Fdb, Flood, Key, Object, Vxlan, VxlanSettings};
use crate::dataplane::{guard, probe, wireguard};
use crate::features::multicast;

/// Returns the objects of each network with a container on this node, and of the probe network.
pub(super) fn objects(site: &Site<'_>) -> BTreeMap<Vni, Part> {
    let probes = probe::vni(site.state, site.node.id).map(|vni| (vni, of_probes(site, vni)));
    site.local.iter().map(|network| (network.vni, of_network(site, network))).chain(probes).collect()
}

fn of_network(site: &Site<'_>, network: &Network) -> Part {
    let (mut part, vni, transports) = (Part::default(), network.vni, network.transports());
    let is_possible = |transport| wireguard::vtep(site.node, transport).is_some();
    part.insert(bridge(vni, device_mac(0x0a, vni, site.node.id), network.mtu));
    for transport in transports.all() {
        let port = vxlan_name(vni, transport);
        guard::add_vxlan(part.table(Key::Guard), &port, guard::allows_routers(network));
        if is_possible(transport) {
            part.insert(vxlan(site, vni, transport, network.mtu, network.multicast));
            let (addresses, policed) = (BTreeSet::new(), network.is_policed());
            let accelerator = Accelerator { vni, port, mac: None, addresses, policed, link_mask: None, attached: true };
            part.objects.extend(site.fast.then_some(Object::Accelerator(accelerator)));
        }
    }
    if !is_possible(transports.sending) {
        part.notes.push(format!(
            "containers of the encrypted network {} cannot reach other hosts: this node has no tunnels; run pontoon doctor",
            network.name
        ));
    } else if network.multicast {
        let (transport, hosts) = (transports.sending, multicast::hosts(site.state, network.id));
        let others = hosts.iter().filter(|id| **id != site.node.id).filter_map(|id| site.state.nodes.get(id));
        let vteps = others.filter_map(|node| wireguard::vtep(node, transport));
        part.objects.extend(vteps.map(|vtep| Object::Flood(Flood { vni, transport, vtep })));
    }
    part
}

/// Returns the probe network, with a forwarding entry for the bridge of each other node.
fn of_probes(site: &Site<'_>, vni: Vni) -> Part {
    let mut part = Part::default();
    part.insert(bridge(vni, probe::mac(site.node.id), probe::MTU));
    part.insert(vxlan(site, vni, Transport::Plain, probe::MTU, false));
    for other in probe::others(site.state, site.node.id) {
        let (mac, vtep) = (probe::mac(other.id), Some(other.data_addr));
        part.insert(Object::Fdb(Fdb { vni, transport: Transport::Plain, mac, vtep, on_bridge: true }));
    }
    part
}

/// Returns the MAC of one of the daemon's devices: locally administered, with the VNI and the low byte of the node's
/// id. The MACs of endpoints start with 02:42, so a device and an endpoint never have the same MAC.
fn device_mac(first: u8, vni: Vni, node: NodeId) -> Mac {
    let [_, a, b, c] = vni.get().to_be_bytes();
    let [.., low] = node.0.to_be_bytes();
    Mac::new([first, 0x50, a, b, c, low]).expect("the first byte is even and not zero")
}

fn bridge(vni: Vni, mac: Mac, mtu: u32) -> Object {
    Object::Bridge(Bridge {
        purpose: BridgeUse::Overlay(vni),
        name: bridge_name(vni),
        mac,
        mtu,
        mcast_snooping: false,
        silent: true,
        obedient: false,
        deaf: false,
        up: true,
    })
}

fn vxlan(Site { node, cluster, .. }: &Site<'_>, vni: Vni, transport: Transport, mtu: u32, floods: bool) -> Object {
    Object::Vxlan(Vxlan {
        vni,
        transport,
        name: vxlan_name(vni, transport),
        tunnel: VxlanSettings {
            local: wireguard::vtep(node, transport),
            port: cluster.vxlan_port,
            learning: false,
            // The proxy would swallow the announcement of a movable address.
            proxy: !floods,
            misses: false,
        },
        mac: device_mac(if transport == Transport::Plain { 0x0e } else { 0x06 }, vni, node.id),
        mtu,
        up: true,
        bridge: Some(bridge_name(vni)),
        port_learning: false,
        port_altered: false,
        silent: true,
    })
}

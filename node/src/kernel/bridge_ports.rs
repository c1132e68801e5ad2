//! The veth pairs between a container and the bridges of its host, for a diagnosis.

use std::fs::File;

use netlink_packet_route::link::InfoKind;
use pontoon_proto::v1::BridgePort;

use super::link::{self, Link};
use super::queues::QueueWatch;
use super::socket::Netlink;
use super::{address, netns};

/// A port, and the counts of its queues at the start of a test.
pub(super) struct PortWatch {
    port: BridgePort,
    queues: QueueWatch,
}

impl PortWatch {
    /// Finds the ports of a container. Runs in the host's namespace.
    pub(super) fn begin(container: &File) -> Option<Vec<Self>> {
        let mut inner = netns::socket_in(container, Netlink::open).ok()?;
        let mut host = Netlink::open().ok()?;
        // The listing gives the id to the namespace of a peer.
        let links = link::list(&mut inner).ok()?;
        let host_id = netns::id_of(&mut inner, &netns::current().ok()?)?;

        let to_host = links.iter().filter(|own| own.is(&InfoKind::Veth) && own.peer_netns == Some(host_id));
        let ports = to_host.filter_map(|own| describe(own, &mut inner, &mut host));
        Some(ports.map(|port| Self { queues: QueueWatch::begin(&port.name), port }).collect())
    }

    /// Returns the port with the drops since the start. Runs in the host's namespace.
    pub(super) fn finish(&self) -> BridgePort {
        let limiting_queue = self.queues.limiting_kind().unwrap_or_default();
        BridgePort { limiting_queue, is_filtered: self.queues.has_filtered(), ..self.port.clone() }
    }
}

/// Describes the pair of a container's interface. `None`: no bridge of the host has the interface's subnet.
fn describe(own: &Link, inner: &mut Netlink, host: &mut Netlink) -> Option<BridgePort> {
    let port = link::at(host, own.peer_index?).ok()??;
    let addresses = address::list_on(inner, own.index).ok()?;
    let address = addresses.iter().map(|own| own.address.addr()).find(std::net::IpAddr::is_ipv4)?;

    // Several bridges can have the subnet, so the port's own bridge comes first.
    let mut bridges = link::bridges(host).ok()?;
    bridges.sort_by_key(|bridge| Some(bridge.index) != port.master);
    let bridge = bridges.into_iter().find(|bridge| {
        address::list_on(host, bridge.index).is_ok_and(|list| list.iter().any(|own| own.address.contains(&address)))
    })?;

    let mac = |link: &Link| link.mac.map(|mac| mac.to_string()).unwrap_or_default();
    Some(BridgePort {
        interface: own.name.clone(),
        has_left: port.master != Some(bridge.index),
        is_down: !port.up,
        is_interface_down: !own.up,
        mac: mac(own),
        bridge_mac: mac(&bridge),
        name: port.name,
        bridge: bridge.name,
        ..BridgePort::default()
    })
}

//! Finds the scopes of the kernel's events.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use netlink_packet_core::{NetlinkBuffer, NetlinkMessage, NetlinkPayload};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::RouteNetlinkMessage::{
    self, DelAddress, DelLink, DelNeighbour, DelRoute, DelRule, NewAddress, NewLink, NewNeighbour, NewRoute, NewRule,
};
use netlink_packet_route::link::InfoKind;
use netlink_packet_route::neighbour::{NeighbourAttribute, NeighbourMessage};
use pontoon_rules::desired::{KernelNames, bridge_named, vxlan_named};
use pontoon_rules::scope::{Entry, Mark};
use pontoon_store::model::id::Mac;

use crate::kernel::error::Refusal;
use crate::kernel::facts::{is_docker_name, is_on_link};
use crate::kernel::link::{self, Link};
use crate::kernel::neighbour::{self, SeenNeighbour};
use crate::kernel::socket::{Netlink, attribute};
use crate::kernel::{address, address::parse_route};

/// RTM_NEWNETCONF and RTM_DELNETCONF (linux/rtnetlink.h).
const NETCONF: [u16; 2] = [80, 81];

/// What an event does not repeat about its link.
#[derive(Clone, PartialEq)]
struct Known {
    name: String,
    master: Option<u32>,
    is_veth: bool,
    /// Id of the namespace with the other end.
    elsewhere: Option<i32>,
}

type Links = BTreeMap<u32, Known>;

fn known(link: Link) -> (u32, Known) {
    let is_veth = link.is(&InfoKind::Veth);
    (link.index, Known { name: link.name, master: link.master, is_veth, elsewhere: link.elsewhere })
}

/// Links of the host and of our namespace, as of the latest event.
pub(super) struct Topology {
    names: KernelNames,
    host: Links,
    /// Links of the host that have had an address or a route besides the link-local ones.
    routed: BTreeSet<u32>,
    overlay: Links,
}

/// Event, with the index of its link. The index has the same place in all messages except routes and settings.
fn events(mut datagram: &[u8]) -> impl Iterator<Item = (u32, Option<RouteNetlinkMessage>)> {
    std::iter::from_fn(move || {
        let (bytes, buffer) = (datagram, NetlinkBuffer::new_checked(datagram).ok()?);
        datagram = datagram.get((buffer.length() as usize).next_multiple_of(4)..).unwrap_or_default();
        let rest = buffer.payload().get(4..).unwrap_or_default();
        let index = if NETCONF.contains(&buffer.message_type()) { attribute(rest, 1) } else { rest.get(..4) };
        let index = index.and_then(|index| index.try_into().ok()).map_or(0, u32::from_ne_bytes);
        match NetlinkMessage::<RouteNetlinkMessage>::deserialize(bytes).map(|message| message.payload) {
            Ok(NetlinkPayload::InnerMessage(message)) => Some((index, Some(message))),
            _ => Some((index, None)),
        }
    })
}

/// Follows an event of a link. Returns whether the link is down or gone. The bridge's own events about a port lack most
/// attributes.
fn follow(links: &mut Links, event: Option<RouteNetlinkMessage>) -> bool {
    match event {
        Some(NewLink(message)) if message.header.interface_family == AddressFamily::Unspec => {
            let link = Link::parse(message);
            let is_down = !link.up;
            links.extend([known(link)]);
            is_down
        }
        Some(DelLink(message)) if message.header.interface_family == AddressFamily::Unspec => {
            links.remove(&message.header.index);
            true
        }
        _ => false,
    }
}

impl Topology {
    /// Reads the calling thread's namespace as the host.
    pub(super) fn of_this_host(names: KernelNames) -> io::Result<Self> {
        let mut netlink = Netlink::open()?;
        let read = || -> Result<Self, Refusal> {
            let addresses = address::list(&mut netlink)?.into_iter().filter(|seen| !is_on_link(seen.address));
            let routes = address::list_all_routes(&mut netlink, None)?.into_iter();
            let routes = routes.filter(|route| !route.destination.is_some_and(is_on_link));
            let routed = addresses.map(|seen| seen.index).chain(routes.filter_map(|route| route.index)).collect();
            let host = link::list(&mut netlink)?.into_iter().map(known).collect();
            Ok(Self { names, host, routed, overlay: Links::new() })
        };
        read().map_err(io::Error::other)
    }

    /// Reads the calling thread's namespace as our own.
    pub(super) fn add_this_overlay(&mut self) -> io::Result<()> {
        self.overlay.extend(link::list(&mut Netlink::open()?).map_err(io::Error::other)?.into_iter().map(known));
        Ok(())
    }

    /// Returns the marks for an event in the namespace with this id.
    pub(super) fn endpoints_in(&self, namespace: Option<i32>) -> impl Iterator<Item = Mark> {
        let ports = self.overlay.values().filter(move |port| namespace.is_some() && port.elsewhere == namespace);
        ports.filter_map(|port| self.names.endpoint_of_port(false, &port.name)).map(Mark::Endpoint)
    }

    /// Reports a container in which rules of our tables are deleted. Our own changes of elements reach all containers at
    /// once, and cause no pass; the periodic check finds such changes by other programs.
    pub(super) fn of_rules(&self, mut datagram: &[u8], namespace: Option<i32>, report: &impl Fn(Mark)) {
        while let Ok(event) = NetlinkBuffer::new_checked(datagram) {
            datagram = datagram.get((event.length() as usize).next_multiple_of(4)..).unwrap_or_default();
            let table = || attribute(event.payload().get(4..)?, 1)?.strip_suffix(&[0]);
            if i32::from(event.message_type() & 0xff) == libc::NFT_MSG_DELRULE
                && table() == Some(self.names.client_table().as_bytes())
            {
                return self.endpoints_in(namespace).for_each(report);
            }
        }
    }

    /// Reports the marks for events in the host's namespace. The kernel forgets the neighbours of the gateway bridge,
    /// without an event that we hear, when the bridge goes down or loses its address.
    pub(super) fn of_host(&mut self, datagram: &[u8], report: &impl Fn(Mark)) {
        for (index, event) in events(datagram) {
            let (before, is_gateway) =
                (self.of_host_link(index), self.host.get(&index).is_some_and(|link| link.name == self.names.gateway));
            let is_removal = matches!(event, Some(DelAddress(_) | DelLink(_)));
            match event {
                Some(NewRoute(route) | DelRoute(route)) => {
                    let routes = parse_route(&route).into_iter().flatten();
                    for route in routes.filter(|route| !route.destination.is_some_and(is_on_link)) {
                        self.routed.extend(route.index);
                        report(Mark::Host);
                    }
                }
                Some(NewRule(_) | DelRule(_)) => report(Mark::Host),
                Some(NewAddress(message) | DelAddress(message)) => {
                    let is_routed = address::parse(message).is_some_and(|seen| !is_on_link(seen.address));
                    self.routed.extend(is_routed.then_some(index));
                    let mark = if is_gateway && is_removal { Mark::Everything } else { Mark::Host };
                    before.into_iter().chain(is_routed.then_some(mark)).for_each(report);
                }
                event => {
                    let (known, is_down) = (self.host.get(&index).cloned(), follow(&mut self.host, event));
                    // Of a foreign link without addresses and routes, the facts have only the name and the bridge.
                    let is_foreign = before == Some(Mark::Host) && !is_gateway && !self.routed.contains(&index);
                    if is_foreign && known.as_ref() == self.host.get(&index) {
                        continue;
                    }
                    self.routed.retain(|routed| *routed != index || self.host.contains_key(routed));
                    // A negative index stands for the settings of all interfaces.
                    let whole = (is_gateway && is_down)
                        .then_some(Mark::Everything)
                        .or((index.cast_signed() < 0).then_some(Mark::Host));
                    [before, self.of_host_link(index), whole].into_iter().flatten().for_each(report);
                }
            }
        }
    }

    /// Returns the mark for a link of the host. Each container of Docker brings a veth that no fact depends on.
    fn of_host_link(&self, index: u32) -> Option<Mark> {
        let link = self.host.get(&index)?;
        let is_dockers = |bridge| self.host.get(&bridge).is_some_and(|bridge| is_docker_name(&bridge.name));
        let is_idle = link.is_veth && !self.routed.contains(&index) && link.master.is_none_or(is_dockers);
        self.names.endpoint_of_port(true, &link.name).map(Mark::Endpoint).or((!is_idle).then_some(Mark::Host))
    }

    /// Reports the marks for events in our namespace. A device that goes down loses its entries.
    pub(super) fn of_overlay(&mut self, datagram: &[u8], report: &impl Fn(Mark)) {
        for (index, event) in events(datagram) {
            match event {
                Some(NewRoute(_) | DelRoute(_)) => report(Mark::Overlay),
                Some(NewNeighbour(entry)) => self.of_entry(&entry, true).into_iter().for_each(report),
                Some(DelNeighbour(entry)) => self.of_entry(&entry, false).into_iter().for_each(report),
                event => {
                    let (before, is_down) = (self.of_overlay_link(index), follow(&mut self.overlay, event));
                    for mark in before.into_iter().chain(self.of_overlay_link(index)) {
                        report(if let (Mark::Devices(vni), true) = (mark, is_down) {
                            Mark::Network(vni)
                        } else {
                            mark
                        });
                    }
                }
            }
        }
    }

    fn of_overlay_link(&self, index: u32) -> Option<Mark> {
        let name = &self.overlay.get(&index)?.name;
        let device = bridge_named(name).or_else(|| Some(vxlan_named(name)?.0)).map(Mark::Devices);
        device.or_else(|| self.names.endpoint_of_port(false, name).map(Mark::Endpoint)).or(Some(Mark::Listing))
    }

    fn of_entry(&self, message: &NeighbourMessage, is_new: bool) -> Option<Mark> {
        let (link, family) = (self.overlay.get(&message.header.ifindex)?, message.header.family);
        let of_port = || bridge_named(&self.overlay.get(&link.master?)?.name);
        let vni = vxlan_named(&link.name).map(|(vni, _)| vni).or_else(of_port)?;
        if let Some(SeenNeighbour::Flood { .. }) = neighbour::parse(message) {
            return Some(Mark::Listing);
        }
        let entry =
            message.attributes.iter().find_map(|attribute| match (attribute, family == AddressFamily::Bridge) {
                (NeighbourAttribute::LinkLayerAddress(mac), true) => Mac::new(mac[..].try_into().ok()?).map(Entry::Mac),
                (NeighbourAttribute::Destination(address), false) => neighbour::ip(family, address).map(Entry::Address),
                _ => None,
            })?;
        let is_permanent = neighbour::parse(message).is_some_and(|seen| !matches!(seen, SeenNeighbour::Own { .. }));
        Some(Mark::Entry(vni, entry, is_new && is_permanent))
    }
}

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
use netlink_packet_route::route::RouteMessage;
use pontoon_rules::dataplane::naming::{KernelNames, bridge_named, vxlan_named};
use pontoon_rules::reconcile::scope::{Entry, Mark};
use pontoon_store::model::id::Mac;

use crate::kernel::address::{self, parse_route};
use crate::kernel::error::Refusal;
use crate::kernel::facts::{is_docker_name, is_on_link};
use crate::kernel::link::{self, Link};
use crate::kernel::neighbour::{self, SeenNeighbour};
use crate::kernel::observe::is_outer_name;
use crate::kernel::socket::{Netlink, after_message, attribute};
use crate::kernel::uapi::{
    NETCONFA_IFINDEX, NFGENMSG_BYTES, NFTA_TABLE_NAME, RTM_DELNETCONF, RTM_NEWNETCONF, nfnl_msg_type,
};

/// Offset of the interface index in the header of an event: `ifinfomsg`, `ifaddrmsg`, `ndmsg` and `tcmsg`.
const INDEX_OFFSET: usize = 4;
/// Size of `struct ifinfomsg`.
const IFINFOMSG_BYTES: usize = 16;
/// Size of `struct netconfmsg`, with its padding.
const NETCONFMSG_BYTES: usize = 4;

/// Properties of a link that most events do not repeat.
#[derive(Clone, PartialEq)]
struct KnownLink {
    name: String,
    /// Index of the bridge.
    master: Option<u32>,
    is_veth: bool,
    /// Id of the namespace with the other end.
    peer_netns: Option<i32>,
}

/// Links of a namespace, by index.
type KnownLinks = BTreeMap<u32, KnownLink>;

/// Returns the entry of a link in [`KnownLinks`].
fn known(link: Link) -> (u32, KnownLink) {
    let is_veth = link.is(&InfoKind::Veth);
    (link.index, KnownLink { name: link.name, master: link.master, is_veth, peer_netns: link.peer_netns })
}

/// Links of the host and of our namespace, as of the latest event.
pub(super) struct Topology {
    names: KernelNames,
    host: KnownLinks,
    /// Links of the host that have had an address or a route besides the link-local ones.
    routed: BTreeSet<u32>,
    overlay: KnownLinks,
}

/// Event of route netlink.
struct LinkEvent {
    /// Index of the event's link. Has no meaning for routes and routing rules.
    index: u32,
    /// `None`: the library cannot parse the message.
    message: Option<RouteNetlinkMessage>,
}

/// Returns the events in a datagram.
fn events(mut datagram: &[u8]) -> impl Iterator<Item = LinkEvent> {
    std::iter::from_fn(move || {
        let buffer = NetlinkBuffer::new_checked(datagram).ok()?;
        let index = link_index(buffer.message_type(), buffer.payload()).unwrap_or(0);
        let message = match NetlinkMessage::<RouteNetlinkMessage>::deserialize(datagram).map(|message| message.payload)
        {
            Ok(NetlinkPayload::InnerMessage(message)) => Some(message),
            _ => None,
        };

        datagram = after_message(datagram, buffer.length());
        Some(LinkEvent { index, message })
    })
}

/// Reads the index of an event's link from the bytes, which also works for a message that the library cannot parse.
fn link_index(message_type: u16, payload: &[u8]) -> Option<u32> {
    let bytes = match message_type {
        RTM_NEWNETCONF | RTM_DELNETCONF => attribute(payload.get(NETCONFMSG_BYTES..)?, NETCONFA_IFINDEX)?,
        _ => payload.get(INDEX_OFFSET..INDEX_OFFSET + size_of::<u32>())?,
    };
    bytes.try_into().ok().map(u32::from_ne_bytes)
}

/// Returns the name of the table in an event of nftables.
fn table_name(payload: &[u8]) -> Option<&[u8]> {
    attribute(payload.get(NFGENMSG_BYTES..)?, NFTA_TABLE_NAME)?.strip_suffix(b"\0")
}

/// Returns the table of each event of nftables in a datagram. The event that ends a transaction has no table.
pub(in crate::kernel) fn changed_tables(mut datagram: &[u8]) -> impl Iterator<Item = &[u8]> {
    let events = std::iter::from_fn(move || {
        let event = NetlinkBuffer::new_checked(datagram).ok()?;
        datagram = after_message(datagram, event.length());
        Some(event)
    });

    let changes = events.filter(|event| nfnl_msg_type(event.message_type()) != libc::NFT_MSG_NEWGEN);
    changes.map(|event| table_name(event.payload()).unwrap_or_default())
}

/// Returns the name of the link of each event in a datagram.
pub(in crate::kernel) fn changed_links(mut datagram: &[u8]) -> impl Iterator<Item = String> {
    let events = std::iter::from_fn(move || {
        let event = NetlinkBuffer::new_checked(datagram).ok()?;
        datagram = after_message(datagram, event.length());
        Some(event)
    });

    let names = events.filter_map(|event| attribute(event.payload().get(IFINFOMSG_BYTES..)?, libc::IFLA_IFNAME));
    names.filter_map(|name| Some(String::from_utf8_lossy(name.strip_suffix(b"\0")?).into_owned()))
}

/// Follows an event of a link. Returns whether the link is down or gone.
fn follow(links: &mut KnownLinks, message: Option<RouteNetlinkMessage>) -> bool {
    // The bridge's own events about a port have another family, and lack most attributes.
    match message {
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

/// Returns the links with an address or a route besides the link-local ones.
fn routed_links(netlink: &mut Netlink) -> Result<BTreeSet<u32>, Refusal> {
    let mut routed = BTreeSet::new();
    for seen in address::list(netlink)? {
        if !is_on_link(seen.address) {
            routed.insert(seen.index);
        }
    }

    for route in address::list_all_routes(netlink, None)? {
        if !route.destination.is_some_and(is_on_link) {
            routed.extend(route.index);
        }
    }
    Ok(routed)
}

/// Returns the MAC of a forwarding entry, or the address of a neighbour.
fn entry_key(message: &NeighbourMessage) -> Option<Entry> {
    let family = message.header.family;
    let is_fdb = family == AddressFamily::Bridge;

    message.attributes.iter().find_map(|attribute| match attribute {
        NeighbourAttribute::LinkLayerAddress(mac) if is_fdb => Mac::new(mac[..].try_into().ok()?).map(Entry::Mac),
        NeighbourAttribute::Destination(address) if !is_fdb => neighbour::ip(family, address).map(Entry::Address),
        _ => None,
    })
}

impl Topology {
    /// Reads the calling thread's namespace as the host.
    pub(super) fn of_this_host(names: KernelNames) -> io::Result<Self> {
        let mut netlink = Netlink::open()?;
        let routed = routed_links(&mut netlink).map_err(io::Error::other)?;
        let links = link::list(&mut netlink).map_err(io::Error::other)?;
        Ok(Self { names, host: links.into_iter().map(known).collect(), routed, overlay: KnownLinks::new() })
    }

    /// Reads the calling thread's namespace as our own.
    pub(super) fn add_this_overlay(&mut self) -> io::Result<()> {
        let links = link::list(&mut Netlink::open()?).map_err(io::Error::other)?;
        self.overlay.extend(links.into_iter().map(known));
        Ok(())
    }

    /// Returns the marks for an event in the namespace with this id.
    pub(super) fn endpoints_in(&self, namespace: Option<i32>) -> impl Iterator<Item = Mark> {
        let ports = self.overlay.values().filter(move |port| namespace.is_some() && port.peer_netns == namespace);
        ports.filter_map(|port| self.names.endpoint_of_port(false, &port.name)).map(Mark::Endpoint)
    }

    /// Reports a container in which rules of our tables are deleted. Our own changes of elements reach all containers
    /// at once, and cause no pass; the periodic check finds such changes by other programs.
    pub(super) fn on_rule_events(&self, mut datagram: &[u8], namespace: Option<i32>, report: &impl Fn(Mark)) {
        while let Ok(event) = NetlinkBuffer::new_checked(datagram) {
            datagram = after_message(datagram, event.length());

            let deletes_rule = nfnl_msg_type(event.message_type()) == libc::NFT_MSG_DELRULE;
            if deletes_rule && table_name(event.payload()) == Some(self.names.client_table().as_bytes()) {
                self.endpoints_in(namespace).for_each(report);
                return;
            }
        }
    }

    /// Reports changed rules of the host. Two features write their own tables, at each start or DNS answer.
    pub(super) fn on_host_rule_events(&self, datagram: &[u8], report: &impl Fn(Mark)) {
        let of_features = [self.names.egress_table(), self.names.one_interface_table()];
        if changed_tables(datagram).any(|table| of_features.iter().all(|name| table != name.as_bytes())) {
            report(Mark::Host);
        }
    }

    /// Reports the marks for events in the host's namespace. The kernel forgets the neighbours of the gateway bridge,
    /// without an event that we hear, when the bridge goes down or loses its address.
    pub(super) fn on_host_events(&mut self, datagram: &[u8], report: &impl Fn(Mark)) {
        for LinkEvent { index, message } in events(datagram) {
            let is_removal = matches!(message, Some(DelAddress(_)));
            match message {
                Some(NewRoute(route) | DelRoute(route)) => self.on_host_route(&route, report),
                Some(NewRule(_) | DelRule(_)) => report(Mark::Host),
                Some(NewAddress(message) | DelAddress(message)) => {
                    let is_routed = address::parse(message).is_some_and(|seen| !is_on_link(seen.address));
                    if let Some(mark) = self.host_link_mark(index) {
                        report(mark);
                    }
                    if is_routed {
                        self.routed.insert(index);
                        report(if is_removal && self.is_gateway(index) { Mark::Everything } else { Mark::Host });
                    }
                }
                message => self.on_host_link(index, message, report),
            }
        }
    }

    fn on_host_route(&mut self, message: &RouteMessage, report: &impl Fn(Mark)) {
        for route in parse_route(message).unwrap_or_default() {
            if !route.destination.is_some_and(is_on_link) && !route.is_to_container() {
                self.routed.extend(route.index);
                report(Mark::Host);
            }
        }
    }

    /// Handles an event about a link of the host, or about the link's sysctls.
    fn on_host_link(&mut self, index: u32, message: Option<RouteNetlinkMessage>, report: &impl Fn(Mark)) {
        let old_mark = self.host_link_mark(index);
        let old_link = self.host.get(&index).cloned();
        let was_gateway = self.is_gateway(index);
        let is_down = follow(&mut self.host, message);

        // Of a foreign link without addresses and routes, the facts have only the name and the bridge.
        let is_foreign = old_mark == Some(Mark::Host) && !was_gateway && !self.routed.contains(&index);
        if is_foreign && old_link.as_ref() == self.host.get(&index) {
            return;
        }
        if !self.host.contains_key(&index) {
            self.routed.remove(&index);
        }

        // A new name or a new bridge can move the link to another scope.
        [old_mark, self.host_link_mark(index)].into_iter().flatten().for_each(report);
        if was_gateway && is_down {
            report(Mark::Everything);
        } else if index.cast_signed() < 0 {
            // A negative index stands for the settings of all interfaces.
            report(Mark::Host);
        }
    }

    fn is_gateway(&self, index: u32) -> bool {
        self.host.get(&index).is_some_and(|link| link.name == self.names.gateway)
    }

    /// Returns the mark for a link of the host.
    fn host_link_mark(&self, index: u32) -> Option<Mark> {
        let link = self.host.get(&index)?;
        if let Some(endpoint) = self.names.endpoint_of_port(true, &link.name) {
            return Some(Mark::Endpoint(endpoint));
        }

        // Each container of Docker brings a veth that no fact depends on.
        let is_docker_bridge = |bridge| self.host.get(&bridge).is_some_and(|bridge| is_docker_name(&bridge.name));
        let is_idle = link.is_veth && !self.routed.contains(&index) && link.master.is_none_or(is_docker_bridge);
        if is_idle { None } else { Some(Mark::Host) }
    }

    /// Reports the marks for events in our namespace.
    pub(super) fn on_overlay_events(&mut self, datagram: &[u8], report: &impl Fn(Mark)) {
        for LinkEvent { index, message } in events(datagram) {
            match message {
                Some(NewRoute(_) | DelRoute(_)) => report(Mark::Overlay),
                Some(NewNeighbour(entry)) => self.entry_mark(&entry, true).into_iter().for_each(report),
                Some(DelNeighbour(entry)) => self.entry_mark(&entry, false).into_iter().for_each(report),
                message => self.on_overlay_link(index, message, report),
            }
        }
    }

    /// Handles an event about a link in our namespace, or about the link's addresses or filters.
    fn on_overlay_link(&mut self, index: u32, message: Option<RouteNetlinkMessage>, report: &impl Fn(Mark)) {
        let old_mark = self.overlay_link_mark(index);
        let is_down = follow(&mut self.overlay, message);

        for mark in [old_mark, self.overlay_link_mark(index)].into_iter().flatten() {
            match mark {
                // A device that goes down loses its entries.
                Mark::Devices(vni) if is_down => report(Mark::Network(vni)),
                mark => report(mark),
            }
        }
    }

    /// Returns the mark for a link in our namespace.
    fn overlay_link_mark(&self, index: u32) -> Option<Mark> {
        let name = &self.overlay.get(&index)?.name;

        let mark = if let Some(vni) = bridge_named(name) {
            Mark::Devices(vni)
        } else if let Some((vni, _)) = vxlan_named(name) {
            Mark::Devices(vni)
        } else if let Some(endpoint) = self.names.endpoint_of_port(false, name) {
            Mark::Endpoint(endpoint)
        } else if is_outer_name(&self.names, name) {
            return None;
        } else {
            Mark::Listing
        };
        Some(mark)
    }

    /// Returns the mark for a forwarding entry or a neighbour in our namespace.
    fn entry_mark(&self, message: &NeighbourMessage, is_new: bool) -> Option<Mark> {
        let link = self.overlay.get(&message.header.ifindex)?;
        let vni = match vxlan_named(&link.name) {
            Some((vni, _)) => vni,
            None => bridge_named(&self.overlay.get(&link.master?)?.name)?,
        };

        let is_permanent = match neighbour::parse(message) {
            Some(SeenNeighbour::Flood { .. }) => return Some(Mark::Listing),
            Some(SeenNeighbour::Own { .. }) | None => false,
            Some(_) => true,
        };
        Some(Mark::Entry(vni, entry_key(message)?, is_new && is_permanent))
    }
}

//! Forwarding entries and neighbours.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use netlink_packet_core::{NLM_F_APPEND, NLM_F_CREATE};
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::route::RouteType;
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use pontoon_store::model::id::Mac;
use rtnetlink::{Handle, NeighbourAddRequest};

use super::address::ip_from_bytes;
use super::error::Refusal;
use super::link::ANY_INDEX;
use super::socket::Netlink;

/// MAC of a VXLAN device's default entry, which takes the frames without another entry.
const FLOOD_MAC: [u8; 6] = [0; 6];

/// Entry as reported by the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SeenNeighbour {
    /// Entry of a VXLAN device: frames to the MAC go to the VTEP.
    Tunnel { index: u32, mac: Mac, vtep: IpAddr },
    /// Entry of a VXLAN device: the VTEP gets a copy of the frames without another entry.
    Flood { index: u32, vtep: IpAddr },
    /// Static entry of a bridge: frames to the MAC go to this port.
    Static { index: u32, mac: Mac },
    /// Local entry of a bridge, for its own MAC: the host receives the frames.
    Own { index: u32, mac: Mac },
    /// Permanent neighbour of a device.
    Neighbour { index: u32, address: IpAddr, mac: Mac },
}

impl SeenNeighbour {
    /// Returns the index of the entry's interface.
    pub(super) fn index(self) -> u32 {
        match self {
            Self::Tunnel { index, .. }
            | Self::Flood { index, .. }
            | Self::Static { index, .. }
            | Self::Own { index, .. }
            | Self::Neighbour { index, .. } => index,
        }
    }
}

/// Lists all forwarding entries and permanent neighbours: `bridge fdb show` and `ip neighbour show nud permanent`.
pub(super) fn list(netlink: &mut Netlink) -> Result<BTreeSet<SeenNeighbour>, Refusal> {
    let mut seen = BTreeSet::new();
    for family in [AddressFamily::Bridge, AddressFamily::Inet, AddressFamily::Inet6] {
        seen.extend(list_on(netlink, family, ANY_INDEX)?);
    }
    Ok(seen)
}

/// Lists the entries of one family. For forwarding entries, an index other than [`ANY_INDEX`] selects a device.
pub(super) fn list_on(netlink: &mut Netlink, family: AddressFamily, index: u32) -> Result<Vec<SeenNeighbour>, Refusal> {
    let mut message = NeighbourMessage::default();
    message.header.family = family;
    message.header.ifindex = index;

    let answers = netlink.dump(&RouteNetlinkMessage::GetNeighbour(message))?;
    let entry = |answer| if let RouteNetlinkMessage::NewNeighbour(entry) = answer { parse(&entry) } else { None };
    Ok(answers.into_iter().filter_map(entry).collect())
}

/// Looks up one entry, which is given as for [`set`]: `bridge fdb get …` or `ip neighbour get …`.
pub(super) fn find(netlink: &mut Netlink, mut entry: NeighbourAddRequest) -> Result<Option<SeenNeighbour>, Refusal> {
    let mut message = std::mem::take(entry.message_mut());
    // The kernel refuses a lookup with a state or a type.
    message.header.state = NeighbourState::None;
    message.header.kind = RouteType::Unspec;

    match netlink.get(RouteNetlinkMessage::GetNeighbour(message)) {
        Ok(Some(RouteNetlinkMessage::NewNeighbour(entry))) => Ok(parse(&entry)),
        // The device is on no bridge, or is of another kind than its name says.
        Ok(_) | Err(Refusal { errno: libc::EINVAL | libc::EOPNOTSUPP, .. }) => Ok(None),
        Err(refusal) => Err(refusal),
    }
}

/// Returns the MACs that the calling thread's namespace knows for its neighbours: `ip neigh`.
pub(crate) fn macs_on_host() -> BTreeMap<IpAddr, [u8; 6]> {
    let request = RouteNetlinkMessage::GetNeighbour(NeighbourMessage::default());
    let answers = Netlink::open().ok().and_then(|mut netlink| netlink.dump(&request).ok());

    let pair = |answer: RouteNetlinkMessage| {
        let RouteNetlinkMessage::NewNeighbour(entry) = answer else { return None };
        let (address, mac) = addresses(&entry);
        Some((address?, mac?))
    };
    answers.into_iter().flatten().filter_map(pair).collect()
}

/// Returns the IP address and the MAC of an entry.
pub(super) fn addresses(message: &NeighbourMessage) -> (Option<IpAddr>, Option<[u8; 6]>) {
    let mut destination = None;
    let mut mac = None;
    for attribute in &message.attributes {
        match attribute {
            NeighbourAttribute::Destination(address) => destination = ip(message.header.family, address),
            NeighbourAttribute::LinkLayerAddress(bytes) => mac = <[u8; 6]>::try_from(bytes.as_slice()).ok(),
            _ => {}
        }
    }
    (destination, mac)
}

/// Returns `None` for a kind of entry that the daemon does not manage, such as a learned entry.
pub(super) fn parse(message: &NeighbourMessage) -> Option<SeenNeighbour> {
    let header = &message.header;
    let (destination, mac) = addresses(message);
    let master = message.attributes.iter().find_map(|attribute| match attribute {
        NeighbourAttribute::Controller(index) => Some(*index),
        _ => None,
    });

    let index = header.ifindex;
    if header.family == AddressFamily::Bridge && mac == Some(FLOOD_MAC) {
        return Some(SeenNeighbour::Flood { index, vtep: destination? });
    }

    let mac = Mac::new(mac?)?;
    if header.family != AddressFamily::Bridge {
        let permanent = header.state == NeighbourState::Permanent;
        return permanent.then_some(SeenNeighbour::Neighbour { index, address: destination?, mac });
    }

    match (destination, master) {
        (Some(_), _) if matches!(header.state, NeighbourState::Reachable | NeighbourState::Stale) => None,
        (Some(vtep), _) => Some(SeenNeighbour::Tunnel { index, mac, vtep }),
        // NUD_NOARP is `static` in the bridge command. The devices' own addresses are `permanent`.
        (None, Some(_)) if header.state == NeighbourState::Noarp => Some(SeenNeighbour::Static { index, mac }),
        (None, Some(master)) if header.state == NeighbourState::Permanent && master == index => {
            Some(SeenNeighbour::Own { index, mac })
        }
        _ => None,
    }
}

/// Converts an address. Forwarding entries have the family of the bridge, so the length determines the kind of address.
pub(super) fn ip(family: AddressFamily, address: &NeighbourAddress) -> Option<IpAddr> {
    match address {
        NeighbourAddress::Inet(address) => Some(IpAddr::V4(*address)),
        NeighbourAddress::Inet6(address) => Some(IpAddr::V6(*address)),
        NeighbourAddress::Other(bytes) if family == AddressFamily::Bridge => ip_from_bytes(bytes),
        _ => None,
    }
}

/// Entry of a VXLAN device or bridge itself: `bridge fdb … MAC dev NAME self permanent`.
pub(super) fn on_device(handle: &Handle, index: u32, mac: Mac) -> NeighbourAddRequest {
    handle.neighbours().add_bridge(index, &mac.bytes()).flags(NeighbourFlags::Own)
}

/// Entry of the port's bridge: `bridge fdb … MAC dev PORT master static`.
pub(super) fn on_bridge(handle: &Handle, port: u32, mac: Mac) -> NeighbourAddRequest {
    let entry = handle.neighbours().add_bridge(port, &mac.bytes());
    entry.flags(NeighbourFlags::Controller).state(NeighbourState::Noarp)
}

/// `bridge fdb replace …` or `ip neighbour replace …`
pub(super) fn set(netlink: &mut Netlink, entry: NeighbourAddRequest) -> Result<(), Refusal> {
    netlink.run(entry.replace().execute())
}

/// `bridge fdb del …` or `ip neighbour del …`
pub(super) fn delete(netlink: &mut Netlink, mut entry: NeighbourAddRequest) -> Result<(), Refusal> {
    netlink.run(netlink.handle.neighbours().del(entry.message_mut().clone()).execute())
}

/// Flood entry of a VXLAN device: `bridge fdb … 00:00:00:00:00:00 dev NAME dst VTEP self permanent`.
pub(super) fn flood(handle: &Handle, index: u32, vtep: IpAddr) -> NeighbourAddRequest {
    handle.neighbours().add_bridge(index, &FLOOD_MAC).flags(NeighbourFlags::Own).destination(vtep)
}

/// `bridge fdb append …`
pub(super) fn append(netlink: &mut Netlink, mut entry: NeighbourAddRequest) -> Result<(), Refusal> {
    netlink.request(RouteNetlinkMessage::NewNeighbour(entry.message_mut().clone()), NLM_F_CREATE | NLM_F_APPEND)
}

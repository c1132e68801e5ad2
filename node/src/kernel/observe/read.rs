//! Reads links and entries: all of a namespace, or only those that the keys of an extent name.

use std::collections::{BTreeMap, BTreeSet};

use netlink_packet_route::AddressFamily;
use pontoon_rules::desired::{Desired, KernelNames, bridge_name, vxlan_name};
use pontoon_rules::object::{BridgeUse, Key, Object, Place};
use pontoon_rules::wireguard::device_name;
use pontoon_store::model::encryption::Slot;

use crate::kernel::error::{KernelError, Refusal};
use crate::kernel::link::{self, Link};
use crate::kernel::neighbour::{self, SeenNeighbour, on_bridge, on_device};
use crate::kernel::socket::Netlink;

/// Links of a namespace, by index.
pub(super) struct Links(pub(super) BTreeMap<u32, Link>);

impl Links {
    /// Reads the links with these names and their bridges, or all links.
    pub(super) fn read(netlink: &mut Netlink, place: &Place, only: Option<Vec<String>>) -> Result<Self, KernelError> {
        let read = || {
            let Some(names) = only else { return link::list(netlink) };
            let found: Result<Vec<_>, _> = names.iter().map(|name| link::find(netlink, name)).collect();
            let mut links: Vec<Link> = found?.into_iter().flatten().collect();
            let mut masters: BTreeSet<u32> = links.iter().filter_map(|link| link.master).collect();
            masters.retain(|master| links.iter().all(|link| link.index != *master));
            for master in masters {
                links.extend(link::at(netlink, master)?);
            }
            Ok(links)
        };
        let links = read().map_err(KernelError::netlink(format!("list the links {place}")))?;
        Ok(Self(links.into_iter().map(|link| (link.index, link)).collect()))
    }

    pub(super) fn master_of(&self, link: &Link) -> Option<String> {
        let master = link.master?;
        // If the bridge was deleted during the listing, use a name that none of our bridges has.
        Some(self.0.get(&master).map_or_else(|| format!("#{master}"), |l| l.name.clone()))
    }
}

/// Returns the names of the links in our namespace (false) or in the host's namespace (true) that the keys refer to.
pub(super) fn link_names(names: &KernelNames, keys: &BTreeSet<Key>, host: bool) -> Vec<String> {
    let name = |key: &Key| match key {
        Key::Veth(egress, id) if *egress == host => Some(names.port(host, *id)),
        Key::Bridge(BridgeUse::Overlay(vni)) if !host => Some(bridge_name(*vni)),
        Key::Vxlan(vni, transport) if !host => Some(vxlan_name(*vni, *transport)),
        _ => None,
    };
    let always = if host { vec![names.gateway.as_str()] } else { [Slot::First, Slot::Second].map(device_name).into() };
    keys.iter().filter_map(name).chain(always.into_iter().map(str::to_owned)).collect()
}

/// Reads the forwarding entries and neighbours on `links`. Looks up the entries of the extent, if the extent has a list.
pub(super) fn entries(
    netlink: &mut Netlink,
    Links(links): &Links,
    desired: &Desired,
    gateway: Option<&Link>,
) -> Result<BTreeSet<SeenNeighbour>, Refusal> {
    let Some(keys) = desired.extent.lookups() else { return neighbour::list(netlink) };
    let indexes: BTreeMap<&str, u32> = links.values().map(|link| (link.name.as_str(), link.index)).collect();
    let (handle, index) = (&netlink.handle, |name: &str| indexes.get(name).copied());
    let mut wanted = Vec::from_iter(gateway.and_then(|link| Some(on_device(handle, link.index, link.mac?))));
    let mut flooding = BTreeSet::new();
    for key in keys {
        match (key, desired.objects.get(key), gateway) {
            (Key::Fdb(vni, transport, mac), _, None) if let Some(device) = index(&vxlan_name(*vni, *transport)) => {
                wanted.extend([on_device(handle, device, *mac), on_bridge(handle, device, *mac)]);
            }
            (Key::Neighbour(vni, of, address), _, None) if let Some(device) = index(&vxlan_name(*vni, *of)) => {
                wanted.push(handle.neighbours().add(device, *address));
            }
            (Key::Flood(flood), _, None) => flooding.extend(index(&vxlan_name(flood.vni, flood.transport))),
            (_, Some(Object::Accelerator(filter)), None) => {
                wanted.extend(index(&filter.port).zip(filter.mac).map(|(port, mac)| on_bridge(handle, port, mac)));
            }
            _ => {}
        }
    }
    for (station, gateway) in desired.extent.stations.iter().filter_map(|station| Some((station, gateway?))) {
        wanted.extend(index(&station.port).zip(station.mac).map(|(port, mac)| on_bridge(handle, port, mac)));
        wanted.extend(station.addresses.iter().map(|address| handle.neighbours().add(gateway.index, *address)));
    }
    let found = wanted.into_iter().filter_map(|entry| neighbour::find(netlink, entry).transpose());
    let mut found = found.collect::<Result<BTreeSet<_>, _>>()?;
    // A lookup returns only the first VTEP of an entry.
    for device in flooding {
        found.extend(neighbour::list_on(netlink, AddressFamily::Bridge, device)?);
    }
    Ok(found)
}

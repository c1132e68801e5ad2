//! Reads links and entries: all of a namespace, or only those that the keys of an extent name.

use std::collections::{BTreeMap, BTreeSet};

use netlink_packet_route::AddressFamily;
use pontoon_rules::dataplane::desired::Desired;
use pontoon_rules::dataplane::naming::{KernelNames, bridge_name, vxlan_name};
use pontoon_rules::dataplane::object::{BridgeUse, Key, Object, Place, device_name};
use pontoon_store::model::encryption::Slot;
use rtnetlink::{Handle, NeighbourAddRequest};

use crate::kernel::error::{KernelError, Refusal};
use crate::kernel::link::{self, Link};
use crate::kernel::neighbour::{self, SeenNeighbour, on_bridge, on_device};
use crate::kernel::socket::Netlink;

/// Links of a namespace.
pub(super) struct Links {
    pub(super) by_index: BTreeMap<u32, Link>,
}

impl Links {
    /// Reads the links with these names and their bridges, or all links.
    pub(super) fn read(netlink: &mut Netlink, place: &Place, only: Option<Vec<String>>) -> Result<Self, KernelError> {
        let links = match only {
            Some(names) => find_with_bridges(netlink, &names),
            None => link::list(netlink),
        };
        let links = links.map_err(KernelError::netlink(format!("list the links {place}")))?;
        Ok(Self { by_index: links.into_iter().map(|link| (link.index, link)).collect() })
    }

    /// Returns the name of a link's bridge.
    pub(super) fn master_of(&self, link: &Link) -> Option<String> {
        let master = link.master?;
        match self.by_index.get(&master) {
            Some(bridge) => Some(bridge.name.clone()),
            // The bridge was deleted during the listing. None of our bridges has this name.
            None => Some(format!("#{master}")),
        }
    }
}

/// Returns the existing links with these names, and their bridges.
fn find_with_bridges(netlink: &mut Netlink, names: &[String]) -> Result<Vec<Link>, Refusal> {
    let mut links = Vec::new();
    for name in names {
        links.extend(link::find(netlink, name)?);
    }

    let mut missing_bridges: BTreeSet<u32> = links.iter().filter_map(|link| link.master).collect();
    missing_bridges.retain(|bridge| links.iter().all(|link| link.index != *bridge));
    for bridge in missing_bridges {
        links.extend(link::at(netlink, bridge)?);
    }
    Ok(links)
}

/// Returns the names of the links in our namespace (false) or in the host's namespace (true) that the keys refer to.
/// Always includes the gateway bridge on the host, and the WireGuard devices in our namespace.
pub(super) fn link_names(names: &KernelNames, keys: &BTreeSet<Key>, host: bool) -> Vec<String> {
    let mut found = Vec::new();
    for key in keys {
        match key {
            Key::Veth(egress, id) if *egress == host => found.push(names.port(host, *id)),
            Key::Bridge(BridgeUse::Overlay(vni)) if !host => found.push(bridge_name(*vni)),
            Key::Vxlan(vni, transport) if !host => found.push(vxlan_name(*vni, *transport)),
            _ => {}
        }
    }

    if host {
        found.push(names.gateway.clone());
    } else {
        found.extend(Slot::ALL.map(|slot| device_name(slot).to_owned()));
    }
    found
}

/// Reads the forwarding entries and neighbours on `links`. Looks up single entries, if the extent has a list.
/// `gateway`: the gateway bridge among the host's links, or `None` for the links of our namespace.
pub(super) fn entries(
    netlink: &mut Netlink,
    links: &Links,
    desired: &Desired,
    gateway: Option<&Link>,
) -> Result<BTreeSet<SeenNeighbour>, Refusal> {
    let Some(keys) = desired.extent.lookups() else { return neighbour::list(netlink) };

    let indexes = links.by_index.values().map(|link| (link.name.as_str(), link.index)).collect();
    let lookups = match gateway {
        Some(gateway) => Lookups::on_host(&netlink.handle, &indexes, desired, gateway),
        None => Lookups::in_overlay(&netlink.handle, &indexes, desired, keys),
    };

    let mut found = BTreeSet::new();
    for entry in lookups.entries {
        found.extend(neighbour::find(netlink, entry)?);
    }
    for device in lookups.flooding_devices {
        found.extend(neighbour::list_on(netlink, AddressFamily::Bridge, device)?);
    }
    Ok(found)
}

/// Indexes of the links in a namespace, by name.
type Indexes<'a> = BTreeMap<&'a str, u32>;

/// Requests for the entries of an extent.
#[derive(Default)]
struct Lookups {
    /// Single entries.
    entries: Vec<NeighbourAddRequest>,
    /// VXLAN devices that need a listing, because a lookup returns only the first VTEP of a flood entry.
    flooding_devices: BTreeSet<u32>,
}

impl Lookups {
    /// Returns the lookups for the gateway bridge's local entry, and for the static entries of the containers.
    fn on_host(handle: &Handle, indexes: &Indexes<'_>, desired: &Desired, gateway: &Link) -> Self {
        let mut lookups = Self::default();
        if let Some(mac) = gateway.mac {
            lookups.entries.push(on_device(handle, gateway.index, mac));
        }

        for station in &desired.extent.stations {
            if let Some(&port) = indexes.get(station.port.as_str())
                && let Some(mac) = station.mac
            {
                lookups.entries.push(on_bridge(handle, port, mac));
            }
            for address in &station.addresses {
                lookups.entries.push(handle.neighbours().add(gateway.index, *address));
            }
        }
        lookups
    }

    /// Returns the lookups for the entries of the VXLAN devices, and for the static entries of the fast path.
    fn in_overlay(handle: &Handle, indexes: &Indexes<'_>, desired: &Desired, keys: &BTreeSet<Key>) -> Self {
        let vxlan_index = |vni, transport| indexes.get(vxlan_name(vni, transport).as_str()).copied();
        let mut lookups = Self::default();

        for key in keys {
            match (key, desired.objects.get(key)) {
                (Key::Fdb(vni, transport, mac), _) if let Some(device) = vxlan_index(*vni, *transport) => {
                    lookups.entries.extend([on_device(handle, device, *mac), on_bridge(handle, device, *mac)]);
                }
                (Key::Neighbour(vni, transport, address), _) if let Some(device) = vxlan_index(*vni, *transport) => {
                    lookups.entries.push(handle.neighbours().add(device, *address));
                }
                (Key::Flood(flood), _) => lookups.flooding_devices.extend(vxlan_index(flood.vni, flood.transport)),
                (_, Some(Object::Accelerator(accelerator))) => {
                    if let Some(&port) = indexes.get(accelerator.port.as_str())
                        && let Some(mac) = accelerator.mac
                    {
                        lookups.entries.push(on_bridge(handle, port, mac));
                    }
                }
                _ => {}
            }
        }
        lookups
    }
}

//! Keys and values of the maps in `node/bpf/forward.c`, as words of four bytes.

use std::collections::BTreeSet;
use std::net::IpAddr;

use pontoon_store::model::id::{Mac, Vni};

use pontoon_rules::fast_path::Accelerator;

/// `struct station`: VNI, and MAC with two zeros.
pub(super) type StationKey = [[u8; 4]; 3];
/// `struct port`: station, IPv4 address and IPv6 address.
pub(super) type PortValue = [[u8; 4]; 8];
/// `struct shortcut`: interface index, and 1 for the port of a container.
pub(super) type ShortcutValue = [u32; 2];

/// Key of the counter of forwarded frames.
pub(super) const FORWARDED: u32 = 0;
/// Key of the counter of frames with a forged MAC.
pub(super) const FORGED: u32 = 1;

pub(super) fn encode_station(vni: Vni, mac: Option<Mac>) -> StationKey {
    let [a, b, c, d, e, f] = mac.map(Mac::bytes).unwrap_or_default();
    [vni.get().to_ne_bytes(), [a, b, c, d], [e, f, 0, 0]]
}

pub(super) fn decode_station([vni, [a, b, c, d], [e, f, ..]]: StationKey) -> Option<(Vni, Option<Mac>)> {
    Some((Vni::new(u32::from_ne_bytes(vni))?, Mac::new([a, b, c, d, e, f])))
}

pub(super) fn encode_port(accelerator: &Accelerator) -> PortValue {
    let mut value = PortValue::default();
    value[..3].copy_from_slice(&encode_station(accelerator.vni, accelerator.mac));
    for address in &accelerator.addresses {
        match address {
            IpAddr::V4(address) => value[3] = address.octets(),
            IpAddr::V6(address) => value[4..].as_flattened_mut().copy_from_slice(&address.octets()),
        }
    }
    value
}

pub(super) fn decode_port(
    [vni, high, low, ipv4, ipv6 @ ..]: PortValue,
) -> Option<(Vni, Option<Mac>, BTreeSet<IpAddr>)> {
    let (vni, mac) = decode_station([vni, high, low])?;
    let addresses = [IpAddr::from(ipv4), IpAddr::from(<[u8; 16]>::try_from(ipv6.as_flattened()).ok()?)];
    Some((vni, mac, addresses.into_iter().filter(|address| !address.is_unspecified()).collect()))
}

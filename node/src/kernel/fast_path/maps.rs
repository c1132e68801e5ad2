//! Keys and values of the maps in `node/bpf/forward.c`, as words of four bytes.

use std::net::IpAddr;

use pontoon_rules::dataplane::object::Accelerator;
use pontoon_store::model::id::{Mac, Vni};

/// `struct station`: VNI, and MAC with two zeros.
pub(super) type StationKey = [[u8; 4]; 3];
/// `struct port`: station, IPv4 address, IPv6 address, `enum policy`, and the netmask of a host link.
pub(super) type PortValue = [[u8; 4]; 10];
/// `struct shortcut`: interface index, and 1 for the port of a container.
pub(super) type ShortcutValue = [u32; 2];

/// Key of the counter of forwarded frames.
pub(super) const FORWARDED: u32 = 0;
/// Key of the counter of frames with a forged MAC.
pub(super) const FORGED: u32 = 1;

/// Values of `enum policy`.
const OFF: [u8; 4] = 0_u32.to_ne_bytes();
const AUDITED: [u8; 4] = 1_u32.to_ne_bytes();
const ENFORCED: [u8; 4] = 2_u32.to_ne_bytes();

pub(super) fn encode_station(vni: Vni, mac: Option<Mac>) -> StationKey {
    let [a, b, c, d, e, f] = mac.map(Mac::bytes).unwrap_or_default();
    [vni.get().to_ne_bytes(), [a, b, c, d], [e, f, 0, 0]]
}

pub(super) fn decode_station([vni, [a, b, c, d], [e, f, ..]]: StationKey) -> Option<(Vni, Option<Mac>)> {
    Some((Vni::new(u32::from_ne_bytes(vni))?, Mac::new([a, b, c, d, e, f])))
}

pub(super) fn encode_port(accelerator: &Accelerator) -> PortValue {
    let mut value = PortValue::default();
    let [vni, mac_high, mac_low, ipv4, ipv6 @ .., policy, mask] = &mut value;

    [*vni, *mac_high, *mac_low] = encode_station(accelerator.vni, accelerator.mac);
    *policy = match (accelerator.policed, accelerator.enforced) {
        (false, _) => OFF,
        (true, false) => AUDITED,
        (true, true) => ENFORCED,
    };
    *mask = accelerator.link_mask.map_or([0; 4], |mask| mask.octets());
    for address in &accelerator.addresses {
        match address {
            IpAddr::V4(address) => *ipv4 = address.octets(),
            IpAddr::V6(address) => ipv6.as_flattened_mut().copy_from_slice(&address.octets()),
        }
    }
    value
}

/// Returns the accelerator of an entry, as if the port had no filter.
pub(super) fn decode_port(port: &str, value: PortValue) -> Option<Accelerator> {
    let [vni, mac_high, mac_low, ipv4, ipv6 @ .., policy, mask] = value;
    let (vni, mac) = decode_station([vni, mac_high, mac_low])?;

    // Zeros stand for a missing mask or address.
    let link_mask = (mask != [0; 4]).then(|| mask.into());
    let addresses = [IpAddr::from(ipv4), IpAddr::from(<[u8; 16]>::try_from(ipv6.as_flattened()).ok()?)];
    let addresses = addresses.into_iter().filter(|address| !address.is_unspecified()).collect();

    Some(Accelerator {
        vni,
        port: port.to_owned(),
        mac,
        addresses,
        policed: policy != OFF,
        enforced: policy == ENFORCED,
        link_mask,
        attached: false,
    })
}

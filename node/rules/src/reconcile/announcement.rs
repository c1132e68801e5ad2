//! Frames that tell the containers of this host that an address has a new MAC. Without them, a container would send to
//! the old MAC for up to a minute.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use pontoon_model::id::{Mac, NodeId, Vni};
use pontoon_model::state::State;

use crate::cluster::local::local_networks;

const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const ICMPV6: u8 = 58;

/// Addresses whose latest holder has had another MAC than the usual one.
#[derive(Debug, Default)]
pub struct UnusualMacs(BTreeMap<IpAddr, Mac>);

impl UnusualMacs {
    /// Follows a state. Returns the frames for the bridge of each network.
    pub fn follow(&mut self, state: &State, me: NodeId) -> BTreeMap<Vni, Vec<Vec<u8>>> {
        let mut frames = BTreeMap::<Vni, Vec<Vec<u8>>>::new();
        let mut subnets = Vec::new();

        for network in local_networks(state, me) {
            subnets.extend(network.subnets.iter().map(|subnet| subnet.cidr));

            for endpoint in state.endpoints_of_network(network.id).filter(|endpoint| endpoint.is_up()) {
                let usual = Mac::usual(&endpoint.addresses);
                for &address in &endpoint.addresses {
                    let mac = endpoint.mac;
                    let before = if mac == usual { self.0.remove(&address) } else { self.0.insert(address, mac) };
                    if before.unwrap_or(usual) != mac {
                        frames.entry(network.vni).or_default().push(frame(address, mac));
                    }
                }
            }
        }

        self.0.retain(|address, _| subnets.iter().any(|subnet| subnet.contains(address)));
        frames
    }
}

fn frame(address: IpAddr, mac: Mac) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => arp_announcement(address, mac),
        IpAddr::V6(address) => neighbour_advertisement(address, mac),
    }
}

/// RFC 5227, section 2.3.
fn arp_announcement(address: Ipv4Addr, mac: Mac) -> Vec<u8> {
    let ethernet = [&[0xff; 6][..], &mac.bytes(), &[0x08, 0x06]].concat();
    let request_for_ipv4 = [0, 1, 0x08, 0, 6, 4, 0, 1];

    [&ethernet[..], &request_for_ipv4, &mac.bytes(), &address.octets(), &[0; 6], &address.octets()].concat()
}

/// RFC 4861, section 7.2.6.
fn neighbour_advertisement(address: Ipv6Addr, mac: Mac) -> Vec<u8> {
    let overriding_advertisement = [136, 0, 0, 0, 0x20, 0, 0, 0];
    let option_with_mac = [2, 1];
    let mut message = [&overriding_advertisement[..], &address.octets(), &option_with_mac, &mac.bytes()].concat();

    let length = message.len() as u8;
    let ends = [address.octets(), ALL_NODES.octets()].concat();
    let sum = checksum(&[&ends[..], &[0, length, 0, ICMPV6], &message].concat());
    message[2..4].copy_from_slice(&sum.to_be_bytes());

    let ethernet = [&[0x33, 0x33, 0, 0, 0, 1][..], &mac.bytes(), &[0x86, 0xdd]].concat();
    let header = [0x60, 0, 0, 0, 0, length, ICMPV6, 255];
    [&ethernet[..], &header, &ends, &message].concat()
}

/// RFC 1071, for an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    let words = bytes.chunks_exact(2).map(|pair| u16::from_be_bytes([pair[0], pair[1]]));

    !words.fold(0, |sum: u16, word| {
        let (sum, has_carry) = sum.overflowing_add(word);
        sum + u16::from(has_carry)
    })
}

//! Frames that tell the containers of this host that an address has a new MAC. Without them, a container would send to
//! the old MAC for up to a minute.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use pontoon_model::id::{Mac, NodeId, Vni};
use pontoon_model::state::State;

use crate::cluster::local::local_networks;
use crate::dataplane::ip_protocol::ICMPV6;

const ETHERTYPE_IPV4: u16 = 0x0800;
const ETHERTYPE_ARP: u16 = 0x0806;
const ETHERTYPE_IPV6: u16 = 0x86dd;

const BROADCAST_MAC: [u8; 6] = [0xff; 6];
/// Multicast address of all nodes on a link.
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// MAC of [`ALL_NODES`] (RFC 2464, section 7).
const ALL_NODES_MAC: [u8; 6] = [0x33, 0x33, 0, 0, 0, 1];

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

                    // The map keeps only unusual MACs, so an address without an entry has had the usual MAC.
                    let before = if mac == usual { self.0.remove(&address) } else { self.0.insert(address, mac) };
                    if before.unwrap_or(usual) != mac {
                        frames.entry(network.vni).or_default().push(frame(address, mac));
                    }
                }
            }
        }

        // Forget the addresses of networks that have left this node.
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

fn ethernet_header(destination: [u8; 6], source: Mac, ethertype: u16) -> Vec<u8> {
    [&destination[..], &source.bytes(), &ethertype.to_be_bytes()].concat()
}

/// Returns an ARP request for the sender's own address (RFC 5227, section 2.3).
fn arp_announcement(address: Ipv4Addr, mac: Mac) -> Vec<u8> {
    const HARDWARE_ETHERNET: u16 = 1;
    /// Lengths of a MAC and of an IPv4 address, in bytes.
    const ADDRESS_LENGTHS: [u8; 2] = [6, 4];
    const REQUEST: u16 = 1;
    const UNKNOWN_MAC: [u8; 6] = [0; 6];

    let ethernet = ethernet_header(BROADCAST_MAC, mac, ETHERTYPE_ARP);
    let header =
        [HARDWARE_ETHERNET.to_be_bytes(), ETHERTYPE_IPV4.to_be_bytes(), ADDRESS_LENGTHS, REQUEST.to_be_bytes()];

    [&ethernet[..], header.as_flattened(), &mac.bytes(), &address.octets(), &UNKNOWN_MAC, &address.octets()].concat()
}

/// Returns an unsolicited neighbour advertisement (RFC 4861, sections 4.4 and 7.2.6).
fn neighbour_advertisement(address: Ipv6Addr, mac: Mac) -> Vec<u8> {
    const ADVERTISEMENT: u8 = 136;
    /// Flag that makes a receiver replace the MAC in its cache.
    const OVERRIDE: u8 = 0x20;
    /// Type of the option with the target's MAC, and its length in units of eight bytes.
    const TARGET_MAC_OPTION: [u8; 2] = [2, 1];
    const VERSION_6: u8 = 0x60;
    /// Receivers discard an advertisement with any other hop limit.
    const HOP_LIMIT: u8 = 255;

    // Type, code, two bytes for the checksum, and four bytes of flags.
    let icmp_header = [ADVERTISEMENT, 0, 0, 0, OVERRIDE, 0, 0, 0];
    let mut message = [&icmp_header[..], &address.octets(), &TARGET_MAC_OPTION, &mac.bytes()].concat();
    let length = message.len() as u8;

    // The checksum also covers a pseudo-header (RFC 8200, section 8.1). Words of zeros add nothing, and are omitted.
    let source_and_destination = [address.octets(), ALL_NODES.octets()].concat();
    let sum = checksum(&[&source_and_destination[..], &[0, length, 0, ICMPV6], &message].concat());
    message[2..4].copy_from_slice(&sum.to_be_bytes());

    let ethernet = ethernet_header(ALL_NODES_MAC, mac, ETHERTYPE_IPV6);
    let ip_header = [VERSION_6, 0, 0, 0, 0, length, ICMPV6, HOP_LIMIT];
    [&ethernet[..], &ip_header, &source_and_destination, &message].concat()
}

/// Returns the Internet checksum (RFC 1071) of an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    let (pairs, _) = bytes.as_chunks();
    let words = pairs.iter().copied().map(u16::from_be_bytes);

    !words.fold(0, |sum: u16, word| {
        let (sum, has_carry) = sum.overflowing_add(word);
        sum + u16::from(has_carry)
    })
}

//! Frames that announce the new MAC of an address.

use super::*;
use crate::reconcile::announcement::UnusualMacs;

const USUAL: &str = "02:42:0a:00:01:0d";
const CHOSEN: &str = "02:00:00:00:00:09";

/// Returns the frames after the container at 10.0.1.13 and fd00:1::d has started with a MAC.
fn frames(macs: &mut UnusualMacs, mac: &str) -> Vec<Vec<u8>> {
    let mut state = small_state();
    endpoint_mut(&mut state, 11).mac = mac.parse().unwrap();

    macs.follow(&state, ME).remove(&state.networks[&NetworkId(1)].vni).unwrap_or_default()
}

#[test]
fn each_change_of_a_mac_is_announced_once_for_each_address() {
    let mut macs = UnusualMacs::default();

    assert_eq!([USUAL, CHOSEN, CHOSEN, USUAL, USUAL].map(|mac| frames(&mut macs, mac).len()), [0, 2, 0, 2, 0]);
}

#[test]
fn an_announcement_is_an_arp_request_or_a_neighbour_advertisement() {
    let mac = [2, 0, 0, 0, 0, 9];
    let ipv4 = [10, 0, 1, 13];
    let [ipv6, all_nodes] = ["fd00:1::d", "ff02::1"].map(|text| text.parse::<std::net::Ipv6Addr>().unwrap().octets());

    let ethernet = [&[0xff; 6][..], &mac, &[0x08, 0x06]].concat();
    let request = [&ethernet[..], &[0, 1, 8, 0, 6, 4, 0, 1], &mac, &ipv4, &[0; 6], &ipv4].concat();

    let ethernet = [&[0x33, 0x33, 0, 0, 0, 1][..], &mac, &[0x86, 0xdd]].concat();
    let ip = [&[0x60, 0, 0, 0, 0, 32, 58, 255][..], &ipv6, &all_nodes].concat();
    let checksum = [0x5a, 0x79];
    let icmp = [&[136, 0][..], &checksum, &[0x20, 0, 0, 0], &ipv6, &[2, 1], &mac].concat();

    assert_eq!(frames(&mut UnusualMacs::default(), CHOSEN), [request, [ethernet, ip, icmp].concat()]);
}

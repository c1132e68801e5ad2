//! Probes in a TCP segment whose checksum is left to the network card, as for a container's packet. Some cards, such as
//! VMware's vmxnet3, damage only such VXLAN packets. The reply is a plain probe, so a loss blames the sender's card.
//!
//! The sockets are on the VXLAN device, because the guard lets no IP packet reach a bridge.

use std::collections::BTreeSet;

use pontoon_rules::dataplane::naming::{KernelNames, vxlan_name};
use pontoon_store::model::encryption::Transport;
use pontoon_store::model::id::{Mac, Vni};

use super::{Direction, HEADER_LENGTH, LENGTH, Probe, ProbeSocket, ask, with_interface, write};
use crate::kernel::echo::{checksum, set_option};
use crate::kernel::error::KernelError;

/// Length of the IPv4 header, and of the TCP header, in bytes.
const IP_OR_TCP_LENGTH: usize = 20;
/// Number of bytes before the probe in a frame.
pub(super) const HEADERS_LENGTH: usize = HEADER_LENGTH + 2 * IP_OR_TCP_LENGTH;

/// EtherType that selects all frames (`ETH_P_ALL`). A bridge takes each frame before a socket for one EtherType would.
const ALL_FRAMES: u16 = 3;
/// EtherType that selects no frame.
const NO_FRAMES: u16 = 0;
/// Option with which each sent frame begins with a `virtio_net_hdr` (linux/if_packet.h).
const PACKET_VNET_HDR: libc::c_int = 15;

/// Source and destination: 192.0.2.1 and 192.0.2.2, which are reserved for examples (RFC 5737).
const ADDRESSES: [u16; 4] = [0xc000, 0x0201, 0xc000, 0x0202];
const TCP: u16 = 6;
/// Both ports: that of the service `discard`.
const PORT: u16 = 9;

// The sizes of the two requests to a node only tell their replies apart. Both give the smallest frame.
const IN_TCP: u32 = 0;
const PLAIN: u32 = 1;

/// Returns the nodes that answer a plain probe, but not the probe in TCP that is sent with it, by the MACs of their
/// bridges. A busy daemon finds both requests when it runs, and so answers both or none. Takes up to a second.
///
/// # Errors
/// When this node has no probe network, or its device cannot send.
pub(crate) fn losing(names: &KernelNames, vni: Vni, me: Mac, to: &BTreeSet<Mac>) -> Result<BTreeSet<Mac>, KernelError> {
    let bridge = ProbeSocket::open(names, vni, me)?;
    let requests = to.iter().flat_map(|mac| [(*mac, IN_TCP), (*mac, PLAIN)]).collect();

    let answered = with_interface(names, &vxlan_name(vni, Transport::Plain), NO_FRAMES, |device| {
        set_option(&device, libc::SOL_PACKET, PACKET_VNET_HDR, 1)?;
        ask(&bridge, &requests, |to, number, size| match size {
            IN_TCP => write(&device, &wrapped(Probe { to, from: me, kind: Direction::Request, number })),
            _ => bridge.send(to, Direction::Request, number, size),
        })
    })?;

    let is_losing = |mac: &Mac| answered.contains_key(&(*mac, PLAIN)) && !answered.contains_key(&(*mac, IN_TCP));
    Ok(to.iter().copied().filter(is_losing).collect())
}

/// Opens the socket at which the requests in TCP arrive.
pub(super) fn listen(names: &KernelNames, vni: Vni, mac: Mac) -> Result<ProbeSocket, KernelError> {
    let socket = with_interface(names, &vxlan_name(vni, Transport::Plain), ALL_FRAMES, Ok)?;
    Ok(ProbeSocket { socket, mac, offset: HEADERS_LENGTH })
}

/// Returns the order to complete the checksum, followed by a frame whose segment has the whole probe as its data.
fn wrapped(probe: Probe) -> Vec<u8> {
    let length = |bytes: usize| u16::try_from(bytes).expect("a probe has few bytes");
    let segment_length = length(IP_OR_TCP_LENGTH + LENGTH);

    // The fields of `virtio_net_hdr`: "needs a checksum", no segmentation, the start of the sum, and its place from there.
    let mut bytes = vec![1, 0, 0, 0, 0, 0];
    bytes.extend([length(HEADER_LENGTH + IP_OR_TCP_LENGTH), 16].into_iter().flat_map(u16::to_ne_bytes));

    bytes.extend(probe.to.bytes());
    bytes.extend(probe.from.bytes());
    bytes.extend([0x08, 0x00]);

    // RFC 791: version and header length, total length, id, "do not fragment", TTL 64 and the protocol.
    let ip = [0x4500, length(IP_OR_TCP_LENGTH) + segment_length, 0, 0x4000, 0x4000 | TCP];
    let ip_sum = checksum(ip.into_iter().chain(ADDRESSES));
    // RFC 9293: a segment with ACK. The card adds the segment to the sum of the pseudo-header.
    let pseudo_sum = !checksum(ADDRESSES.into_iter().chain([TCP, segment_length]));
    let tcp = [PORT, PORT, 0, 0, 0, 0, 0x5010, 0, pseudo_sum, 0];

    let headers = ip.into_iter().chain([ip_sum]).chain(ADDRESSES).chain(tcp);
    bytes.extend(headers.flat_map(u16::to_be_bytes));
    bytes.extend(probe.encode());
    bytes
}

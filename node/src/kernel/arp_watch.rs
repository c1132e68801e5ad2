//! The ARP requests that a host receives during a trace. A strict `rp_filter` refuses them too, and no hook sees that.

use std::net::Ipv4Addr;
use std::os::fd::{AsFd, AsRawFd};
use std::time::{Duration, Instant};

use nix::net::if_::if_indextoname;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{LinkAddr, recvfrom};
use pontoon_proto::v1::ArpRequest;
use socket2::{Domain, Protocol, Socket, Type};

use super::{sysctl, ways};

/// Maximum time to wait for a request. A router repeats its request after a second.
const REPEAT_TIMEOUT: Duration = Duration::from_millis(1100);
/// Maximum number of requests in an answer.
const MAX_REQUESTS: usize = 8;
/// Mode of a strict `rp_filter`.
const STRICT: u32 = 1;

/// A packet socket for ARP, on a host with a strict interface.
pub(super) struct ArpWatch {
    socket: Socket,
    /// Interfaces with a strict `rp_filter`.
    strict: Vec<String>,
}

impl ArpWatch {
    /// Returns `None` if none of the interfaces is strict.
    pub(super) fn begin(mut interfaces: Vec<String>) -> Option<Self> {
        let is_card = |name: &str| name != "lo" && !name.starts_with("docker") && !name.starts_with("br-");
        interfaces.retain(|name| is_card(name) && sysctl::reverse_path_filter(name) == STRICT);
        interfaces.first()?;

        let arp = Protocol::from(i32::from((libc::ETH_P_ARP as u16).to_be()));
        let socket = Socket::new(Domain::PACKET, Type::DGRAM, Some(arp)).ok()?;
        socket.set_nonblocking(true).ok()?;
        Some(Self { socket, strict: interfaces })
    }

    /// Returns the requests for an address whose packets leave through `outgoing`. Waits for the first request.
    pub(super) fn requests_for(&self, own: Ipv4Addr, outgoing: &str) -> Vec<ArpRequest> {
        let mut requests = Vec::new();
        if self.strict.iter().all(|name| name == outgoing) {
            return requests;
        }

        let end = Instant::now() + REPEAT_TIMEOUT;
        // An ARP packet for IPv4 has the operation at 6, the sender's address at 14, and the target's at 24 (RFC 826).
        let mut packet = [0; 28];
        while requests.len() < MAX_REQUESTS && Instant::now() < end {
            match recvfrom::<LinkAddr>(self.socket.as_raw_fd(), &mut packet) {
                Ok((28, Some(link))) if packet[6..8] == [0, 1] && packet[24..] == own.octets() => {
                    let sender = Ipv4Addr::new(packet[14], packet[15], packet[16], packet[17]);
                    let incoming =
                        if_indextoname(link.ifindex() as u32).unwrap_or_default().to_string_lossy().into_owned();
                    let reverse_path_filter = sysctl::reverse_path_filter(&incoming);
                    requests.push(ArpRequest {
                        incoming,
                        reverse_path_filter,
                        way_back: ways::to(sender.into(), None),
                    });
                }
                Ok(_) => {}
                Err(_) if !requests.is_empty() => break,
                Err(_) => {
                    let left = PollTimeout::try_from(end.saturating_duration_since(Instant::now()));
                    let _ = poll(
                        &mut [PollFd::new(self.socket.as_fd(), PollFlags::POLLIN)],
                        left.unwrap_or(PollTimeout::ZERO),
                    );
                }
            }
        }
        requests
    }
}

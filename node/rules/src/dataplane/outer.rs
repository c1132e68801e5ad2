//! Outer ports: the ports on a gateway bridge whose other end is in the daemon's own namespace, and not in their
//! container. The feature [`crate::features::one_interface`] joins that end to the container's overlay port.
//!
//! Both ends have one name. An outer port on the daemon's bridge has the name of any other port there. An outer port on
//! Docker's bridge stands in for a port of Docker, and is named after it.

use pontoon_model::id::Mac;

use super::object::{Ipv6, VethPeer};

/// MAC of the gateway in each container, as in `node/bpf/swap.c`. Running containers have it in their caches.
const GATEWAY_MAC: [u8; 6] = [0x16, 0x70, 0x6f, 0x6e, 0x74, 0x6e];

/// Largest MTU of a veth. The end in the daemon's namespace then need not follow the MTU of its bridge.
const MAX_MTU: u32 = 65_535;

/// End of the name of an outer port on Docker's bridge. The names of Docker's ports have 11 bytes.
const SUFFIX: &str = "-pt";

/// Returns the name of the outer port that stands in for a port of Docker.
pub fn name_beside(docker_port: &str) -> String {
    format!("{docker_port}{SUFFIX}")
}

/// Returns the port of Docker for which an outer port stands in. `None`: the name belongs to no such port.
pub fn docker_port_of(name: &str) -> Option<&str> {
    name.strip_suffix(SUFFIX).filter(|docker_port| docker_port.starts_with("veth"))
}

/// Returns the end of a new outer port in the daemon's namespace. It stays down until it has its program.
pub fn inner_end(name: &str) -> VethPeer {
    let mac = Mac::new(GATEWAY_MAC).expect("the first byte is even and not zero");
    VethPeer { ifname: name.to_owned(), mac, mtu: MAX_MTU, up: false, ipv6: Ipv6::Off }
}

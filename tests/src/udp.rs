//! UDP sockets for probes.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, UdpSocket};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Opens a socket for a new flow to a peer, with the namespace's local ports in turn. The kernel would draw a port, and
/// now and then that of an earlier flow. The hosts still track such a flow, and let its datagrams pass the rules for new
/// flows.
///
/// # Errors
///
/// No port is free.
pub fn bind_next_port(peer: IpAddr) -> io::Result<UdpSocket> {
    static TURN: AtomicUsize = AtomicUsize::new(0);

    let setting = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range")?;
    let bounds: Vec<u16> = setting.split_whitespace().filter_map(|bound| bound.parse().ok()).collect();
    let ports = bounds[0]..=bounds[1];

    let address = if peer.is_ipv4() { "0.0.0.0" } else { "::" };
    let next_port = |_| ports.start() + (TURN.fetch_add(1, Relaxed) % ports.len()) as u16;
    let is_taken = |bound: &io::Result<_>| bound.as_ref().is_err_and(|error| error.kind() == ErrorKind::AddrInUse);
    let mut attempts = ports.clone().map(next_port).map(|port| UdpSocket::bind((address, port)));

    attempts.find(|bound| !is_taken(bound)).ok_or(ErrorKind::AddrInUse)?
}

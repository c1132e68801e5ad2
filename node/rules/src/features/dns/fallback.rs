//! Name servers that a container of podman calls only for want of a real one. On a bridge, aardvark-dns asks the host's
//! server in these cases.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Google's servers, which podman gives to a container if the host has only servers on loopback.
const PUBLIC: [IpAddr; 4] = [
    IpAddr::V4(Ipv4Addr::new(8, 8, 8, 8)),
    IpAddr::V4(Ipv4Addr::new(8, 8, 4, 4)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0x4860, 0x4860, 0, 0, 0, 0, 0x8888)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0x4860, 0x4860, 0, 0, 0, 0, 0x8844)),
];
/// The stub of systemd-resolved. Podman finds the servers behind it.
const RESOLVED: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 53));

/// The name servers around a container.
#[derive(Debug, Default)]
pub struct NameServers {
    /// Servers in the host's resolv.conf.
    pub of_host: Vec<IpAddr>,
    /// Servers in the container's resolv.conf, if known. The file is empty after the container has left its last bridge.
    pub of_container: Option<Vec<IpAddr>>,
    /// True if the user has chosen the container's servers.
    pub are_chosen: bool,
}

/// Returns whether a called server may be a fallback. A resolver without any server calls loopback.
pub fn may_be_fallback(called: IpAddr) -> bool {
    called.is_loopback() || PUBLIC.contains(&called)
}

impl NameServers {
    /// Returns the host's server that takes the place of a called server.
    pub fn in_place_of(&self, called: IpAddr) -> Option<IpAddr> {
        let has_none = called.is_loopback() && self.of_container.as_ref().is_some_and(Vec::is_empty);
        let is_private = |server: &IpAddr| server.is_loopback() && *server != RESOLVED;
        let has_public = PUBLIC.contains(&called) && self.of_host.iter().all(is_private);

        self.of_host.first().copied().filter(|_| !self.are_chosen && (has_none || has_public))
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::fixtures::world::ip;

    use super::*;

    #[test]
    fn only_a_server_that_nobody_has_chosen_is_replaced() {
        for (called, host, of_container, are_chosen, is_replaced) in [
            ("8.8.8.8", "127.0.0.1", None, false, true),
            ("8.8.8.8", "127.0.0.1", None, true, false),
            ("8.8.8.8", "127.0.0.53", None, false, false),
            ("8.8.8.8", "192.0.2.1", None, false, false),
            ("192.0.2.2", "127.0.0.1", Some(vec![]), false, false),
            ("127.0.0.1", "192.0.2.1", Some(vec![]), false, true),
            ("127.0.0.1", "192.0.2.1", Some(vec![ip("192.0.2.1")]), false, false),
            ("127.0.0.1", "127.0.0.1", None, false, false),
        ] {
            let servers = NameServers { of_host: vec![ip(host)], of_container, are_chosen };
            assert_eq!(servers.in_place_of(ip(called)), is_replaced.then(|| ip(host)), "{called} {servers:?}");
        }
    }
}

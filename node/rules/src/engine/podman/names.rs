//! Podman's habits with names: the servers that a container calls only for want of a real one, and the files of
//! aardvark-dns, the name server of its bridges.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Folder in which netavark describes each bridge to aardvark-dns.
pub const AARDVARK_FOLDER: &str = "/run/containers/networks/aardvark-dns";

/// Google's servers, which podman gives to a container if the host has only servers that the container cannot reach.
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
        let is_private = |server: &IpAddr| match server {
            IpAddr::V4(_) => server.is_loopback() && *server != RESOLVED,
            IpAddr::V6(server) => server.is_loopback() || server.is_unicast_link_local(),
        };
        let has_public = PUBLIC.contains(&called) && self.of_host.iter().all(is_private);

        self.of_host.first().copied().filter(|_| !self.are_chosen && (has_none || has_public))
    }
}

/// A file in [`AARDVARK_FOLDER`]. The first line has the addresses of the name server. Each further line has a container's
/// id, IPv4 addresses, IPv6 addresses and names.
#[derive(Debug)]
pub struct BridgeFile {
    /// Name of the file.
    pub name: String,
    /// Content.
    pub text: String,
}

impl BridgeFile {
    /// Returns whether the bridge is internal, and has this name server.
    pub fn is_internal_with(&self, server: IpAddr) -> bool {
        let servers = self.text.split_whitespace().next().unwrap_or_default();
        self.name.ends_with("%int") && servers.split(',').any(|own| own.parse() == Ok(server))
    }

    /// Returns whether the bridge has this name server, and no servers of `podman network create --dns` behind it.
    #[doc(hidden)]
    pub fn only_forwards_at(&self, server: IpAddr) -> bool {
        let line = self.text.lines().next().unwrap_or_default().trim();
        !line.contains(' ') && line.split(',').any(|own| own.parse() == Ok(server))
    }

    /// Returns the addresses of a name, if the container with the id `client` is on the bridge.
    pub fn addresses(&self, client: &str, name: &str) -> Vec<IpAddr> {
        let lines: Vec<Vec<&str>> = self.text.lines().skip(1).map(|line| line.split(' ').collect()).collect();
        if !lines.iter().any(|fields| fields[0] == client) {
            return Vec::new();
        }

        let has_name = |names: &&str| names.split(',').any(|own| own.eq_ignore_ascii_case(name));
        let lists = lines.iter().filter(|fields| fields.get(3).is_some_and(has_name)).flat_map(|fields| &fields[1..3]);
        lists.flat_map(|list| list.split(',')).filter_map(|address| address.parse().ok()).collect()
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::fixtures::world::ip;

    use super::*;

    #[test]
    fn a_bridge_has_names_only_for_its_containers() {
        let text = "10.89.0.1,fd00::1\naa 10.89.0.2  web,aa\n\nbb 10.89.0.3 fd00::3 DB,bb 192.0.2.1\ncc".to_owned();
        let bridge = BridgeFile { name: "back%int".to_owned(), text };

        assert_eq!(bridge.addresses("aa", "db"), ["10.89.0.3", "fd00::3"].map(ip));
        assert_eq!(bridge.addresses("bb", "web"), [ip("10.89.0.2")]);
        assert!(bridge.addresses("dd", "db").is_empty());
        assert!(bridge.is_internal_with(ip("fd00::1")) && !bridge.is_internal_with(ip("10.89.0.2")));
    }

    #[test]
    fn only_a_server_that_nobody_has_chosen_is_replaced() {
        for (called, host, of_container, are_chosen, is_replaced) in [
            ("8.8.8.8", "127.0.0.1", None, false, true),
            ("8.8.8.8", "127.0.0.1", None, true, false),
            ("8.8.8.8", "fe80::1", None, false, true),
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

    #[test]
    fn only_loopback_and_podmans_public_servers_may_be_fallbacks() {
        assert_eq!(["::1", "8.8.4.4", "192.0.2.1"].map(ip).map(may_be_fallback), [true, true, false]);
    }

    #[test]
    fn a_bridge_with_servers_of_its_own_does_more_than_forward() {
        for (text, expected) in
            [("10.89.0.1\naa 10.89.0.2", true), ("10.89.0.1,fd00::1 192.0.2.1", false), ("10.90.0.1", false)]
        {
            let bridge = BridgeFile { name: "back".to_owned(), text: text.to_owned() };
            assert_eq!(bridge.only_forwards_at(ip("10.89.0.1")), expected, "{text}");
        }
    }
}

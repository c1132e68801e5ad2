//! Entries of `pontoon.publish` and of `pontoon publish`, in the short syntax of Compose's `ports:`.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;
use std::str::FromStr;

use pontoon_proto::value::keyword;

use super::{Port, Protocol, refusal, split_protocol};
use crate::codec::error::Invalid;
use crate::codec::field::{Field, field};
use crate::rejection::Rejection;

const SYNTAX: &str = "use PORT[:TARGET][/tcp|/udp] or ADDRESS:PORT:TARGET[/tcp|/udp] with numbers from 1 to 65535 or \
                      ranges, such as 443:8443, 5000-5010/udp or 192.0.2.1:53:53/udp";
const WILDCARDS: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::UNSPECIFIED), IpAddr::V6(Ipv6Addr::UNSPECIFIED)];

/// Adjacent ports of the hosts that lead to adjacent ports of the backends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortMapping {
    /// Addresses at which the ports answer.
    pub addresses: HostAddresses,
    protocol: Protocol,
    ports: RangeInclusive<u16>,
    targets: RangeInclusive<u16>,
}

impl PortMapping {
    /// Maximum number of ports in a range, and in a service. Each port costs sockets on each host.
    pub const MAX_PORTS: usize = 1024;

    /// Returns each port with its target.
    pub fn pairs(&self) -> impl Iterator<Item = (Port, u16)> {
        self.ports.clone().map(|number| Port { number, protocol: self.protocol }).zip(self.targets.clone())
    }

    /// Returns the target of a port.
    pub fn target_of(&self, port: Port) -> Option<u16> {
        if port.protocol != self.protocol || !self.ports.contains(&port.number) {
            return None;
        }
        Some(self.targets.start() + (port.number - self.ports.start()))
    }
}

impl FromStr for PortMapping {
    type Err = Rejection;

    fn from_str(text: &str) -> Result<Self, Rejection> {
        let mapping = parse(&keyword(text)).ok_or_else(|| refusal(text, SYNTAX))?;

        // For `8000-8010:80`, Docker picks one free port. All hosts must agree on a published port.
        if mapping.ports.len() != mapping.targets.len() {
            return Err(refusal(text, "use two ranges of equal length, or two single ports"));
        }
        if mapping.ports.len() > Self::MAX_PORTS {
            return Err(refusal(text, &format!("use a range of {} ports at most", Self::MAX_PORTS)));
        }
        Ok(mapping)
    }
}

fn parse(text: &str) -> Option<PortMapping> {
    let (numbers, protocol) = split_protocol(text)?;
    // The text is split from the right, because an IPv6 address has colons too.
    let mut parts = numbers.rsplitn(3, ':');

    let targets = range(parts.next()?)?;
    let ports = match parts.next() {
        Some(text) => range(text)?,
        None => targets.clone(),
    };
    let addresses = match parts.next() {
        Some(text) => HostAddresses(vec![address(text)?]),
        None => HostAddresses::default(),
    };
    Some(PortMapping { addresses, protocol, ports, targets })
}

fn range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let range = first.parse().ok()?..=last.parse().ok()?;

    (!range.is_empty() && !range.contains(&0)).then_some(range)
}

/// Accepts only addresses whose clients a router can forward.
fn address(text: &str) -> Option<IpAddr> {
    let bare = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
    let address = bare.parse::<IpAddr>().ok()?.to_canonical();

    let stays_on_link = match address {
        IpAddr::V4(address) => address.is_broadcast(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    (!stays_on_link && !address.is_multicast()).then_some(address)
}

/// Addresses of hosts at which a port answers, sorted. `0.0.0.0` and `::` stand for all addresses of their family except
/// loopback. The empty list stands for both.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostAddresses(Vec<IpAddr>);

field!(HostAddresses as Vec<String>, Invalid, |all| all.0.iter().map(IpAddr::to_string).collect(), |texts| {
    texts.into_iter().map(Field::decode).collect::<Result<_, _>>().map(HostAddresses)
});

impl HostAddresses {
    /// Returns whether the user has named no address.
    pub fn is_default(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the addresses and the wildcards.
    pub fn listed(&self) -> &[IpAddr] {
        if self.is_default() { &WILDCARDS } else { &self.0 }
    }

    /// Returns whether the port answers at an address of a host.
    pub fn covers(&self, address: IpAddr) -> bool {
        self.listed().iter().any(|listed| *listed == address || stands_for(*listed, address))
    }

    /// Returns whether the port answers at all the other addresses.
    pub fn covers_all(&self, other: &Self) -> bool {
        other.listed().iter().all(|address| self.covers(*address))
    }

    /// Returns the addresses of both lists.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        let all: BTreeSet<IpAddr> = self.listed().iter().chain(other.listed()).copied().collect();
        let is_needed = |address: &IpAddr| !all.iter().any(|wildcard| stands_for(*wildcard, *address));

        let needed: Vec<IpAddr> = all.iter().copied().filter(is_needed).collect();
        if needed == WILDCARDS { Self::default() } else { Self(needed) }
    }
}

/// Returns whether `wildcard` is `0.0.0.0` or `::`, and includes another address.
fn stands_for(wildcard: IpAddr, address: IpAddr) -> bool {
    wildcard.is_unspecified()
        && wildcard != address
        && wildcard.is_ipv4() == address.is_ipv4()
        && !address.is_loopback()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rejection::Reason;

    fn mapping(text: &str) -> PortMapping {
        text.parse().unwrap()
    }

    #[test]
    fn the_forms_of_compose_are_read() {
        for (text, addresses, pairs) in [
            ("80", "[]", "80/tcp>80"),
            ("65534-65535:1-2/UDP", "[]", "65534/udp>1 65535/udp>2"),
            ("127.0.0.1:8001:80", "[127.0.0.1]", "8001/tcp>80"),
            ("[::1]:6-7:6-7", "[::1]", "6/tcp>6 7/tcp>7"),
            ("::1:6000:6000", "[::1]", "6000/tcp>6000"),
        ] {
            let read = mapping(text);
            let found: Vec<_> = read.pairs().map(|(port, target)| format!("{port}>{target}")).collect();

            assert_eq!((format!("{:?}", read.addresses.0), found.join(" ")), (addresses.into(), pairs.into()));
            assert!(read.pairs().all(|(port, target)| read.target_of(port) == Some(target)));
        }
    }

    #[test]
    fn the_longest_range_has_targets_only_for_its_own_ports() {
        let target_of = |port: &str| mapping("1-1024:2001-3024").target_of(port.parse().unwrap());

        assert_eq!(["1024", "1025", "1024/udp"].map(target_of), [Some(3024), None, None]);
    }

    #[test]
    fn a_form_without_one_meaning_is_refused() {
        let ranges = ["9-8", "0-3", "80-", "1-1025", "8000-8010:80", "80:80-81", "1-2-3"];
        let addresses = ["127.0.0.1:80", "127.0.0.1::80", ":80:80", "localhost:80:80", "224.0.0.1:5:5", "1:2:3"];

        for wrong in ranges.iter().chain(&addresses) {
            assert_eq!(wrong.parse::<PortMapping>().unwrap_err().reason, Reason::InvalidPort, "{wrong}");
        }
    }

    #[test]
    fn a_wildcard_covers_its_family_without_loopback() {
        let [all, ipv4, one, loopback] =
            ["1", "0.0.0.0:1:1", "192.0.2.1:1:1", "127.0.0.1:1:1"].map(|text| mapping(text).addresses);

        assert_eq!(one.union(&all), all);
        assert_eq!(one.union(&ipv4), ipv4);
        assert!(!all.covers_all(&loopback) && !ipv4.covers_all(&all) && !one.covers_all(&ipv4));
        assert!(all.union(&loopback).covers_all(&loopback.union(&one)));
    }
}

//! Ports that an engine publishes for a container with `docker run -p`.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use pontoon_model::object::Endpoint;
use pontoon_model::port::{Port, Protocol};
use pontoon_model::rejection::{Reason, Rejection};
use pontoon_proto::v1::ForwardedPorts;

/// Adjacent ports of a host that its engine forwards to adjacent ports of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EnginePorts {
    /// Address of the host, or a wildcard.
    pub(crate) address: IpAddr,
    pub(crate) protocol: Protocol,
    /// Ports of the host.
    pub(crate) ports: RangeInclusive<u16>,
    /// Ports of the container.
    pub(crate) targets: RangeInclusive<u16>,
}

impl fmt::Display for EnginePorts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |range: &RangeInclusive<u16>| match range.len() {
            1 => range.start().to_string(),
            _ => format!("{}-{}", range.start(), range.end()),
        };
        let protocol = if self.protocol == Protocol::Tcp { "tcp" } else { "udp" };

        match self.address {
            IpAddr::V4(address) => write!(f, "{address}")?,
            IpAddr::V6(address) => write!(f, "[{address}]")?,
        }
        write!(f, ":{}->{}/{protocol}", text(&self.ports), text(&self.targets))
    }
}

impl EnginePorts {
    /// Returns the ports that a plugin requests, with adjacent ports as one range.
    ///
    /// # Errors
    ///
    /// A request is invalid, or a port has two targets.
    pub fn requested(requests: &[ForwardedPorts]) -> Result<Vec<Self>, Rejection> {
        let mut all = Vec::new();
        for request in requests {
            all.extend(Self::of_request(request).ok_or_else(|| {
                let ForwardedPorts { address, port, target, protocol, .. } = request;
                let message = format!("cannot forward the port {:?}", format!("{address}:{port}:{target}/{protocol}"));
                Rejection::new(Reason::InvalidPort, message, "use TCP or UDP, an IP address, and ports from 1 to 65535")
            })?);
        }
        all.sort_by_key(|own| (own.address, own.protocol, *own.ports.start()));
        all.dedup();

        let mut merged: Vec<Self> = Vec::new();
        for next in all {
            match merged.last_mut().filter(|last| last.address == next.address && last.protocol == next.protocol) {
                Some(last) if last.ports.contains(next.ports.start()) => {
                    let message = format!("the ports {last} and {next} overlap");
                    return Err(Rejection::new(Reason::InvalidPort, message, "give each port of the host one target"));
                }
                Some(last) if precedes(&last.ports, &next.ports) && precedes(&last.targets, &next.targets) => {
                    last.ports = *last.ports.start()..=*next.ports.end();
                    last.targets = *last.targets.start()..=*next.targets.end();
                }
                _ => merged.push(next),
            }
        }
        Ok(merged)
    }

    /// Returns the ports of a request, once for each family.
    fn of_request(request: &ForwardedPorts) -> Option<Vec<Self>> {
        let range_from = |first: u32| {
            let last = u16::try_from(first.checked_add(request.count.saturating_sub(1))?).ok()?;
            Some(u16::try_from(first).ok().filter(|first| *first > 0)?..=last)
        };
        let ports = range_from(request.port)?;
        let targets = range_from(request.target)?;
        let protocol = parse_protocol(&request.protocol.to_ascii_lowercase())?;

        let addresses: Vec<IpAddr> = match request.address.as_str() {
            "" => vec![Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()],
            text => vec![text.parse().ok()?],
        };
        let at = |address| Self { address, protocol, ports: ports.clone(), targets: targets.clone() };
        Some(addresses.into_iter().map(at).collect())
    }

    /// Returns whether the container of an endpoint has one of the host's ports in a text of `docker ps`.
    pub fn overlap(text: &str, endpoint: &Endpoint) -> bool {
        let Some(own) = Self::parse(text) else { return false };

        Self::of(endpoint).any(|other| {
            own.protocol == other.protocol
                && (own.answers_at(other.address) || other.answers_at(own.address))
                && (own.ports.contains(other.ports.start()) || other.ports.contains(own.ports.start()))
        })
    }

    /// Returns the ports of the container.
    pub fn target_ports(&self) -> impl Iterator<Item = (Protocol, u16)> {
        self.targets.clone().map(|number| (self.protocol, number))
    }

    /// Returns the TCP and UDP ports of an endpoint's container.
    pub(crate) fn of(endpoint: &Endpoint) -> impl Iterator<Item = Self> {
        endpoint.ports.iter().filter_map(|text| Self::parse(text))
    }

    /// Parses a text of `docker ps`, such as `0.0.0.0:80-81->8080-8081/tcp` or `[::]:53->53/udp`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (host, container) = text.split_once("->")?;
        let (address, ports) = host.rsplit_once(':')?;
        let (targets, protocol) = container.split_once('/')?;
        let protocol = parse_protocol(protocol)?;

        let address = address.trim_matches(['[', ']']).parse().ok()?;
        Some(Self { address, protocol, ports: range(ports)?, targets: range(targets)? })
    }

    /// Returns the container's port behind a port of the host.
    pub(crate) fn target_of(&self, port: Port) -> Option<Port> {
        if port.protocol != self.protocol || !self.ports.contains(&port.number) {
            return None;
        }

        let number = self.targets.clone().nth(usize::from(port.number - self.ports.start()))?;
        Some(Port { number, ..port })
    }

    /// Returns whether the ports lead to a port of the container.
    pub(crate) fn leads_to(&self, target: Port) -> bool {
        target.protocol == self.protocol && self.targets.contains(&target.number)
    }

    /// Returns whether the ports answer at an address of the host.
    pub(crate) fn answers_at(&self, address: IpAddr) -> bool {
        self.address == address || (self.address.is_unspecified() && self.address.is_ipv4() == address.is_ipv4())
    }
}

fn precedes(range: &RangeInclusive<u16>, next: &RangeInclusive<u16>) -> bool {
    range.end().checked_add(1) == Some(*next.start())
}

fn parse_protocol(text: &str) -> Option<Protocol> {
    match text {
        "tcp" => Some(Protocol::Tcp),
        "udp" => Some(Protocol::Udp),
        _ => None,
    }
}

/// Parses `80` or `80-89`.
fn range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let range = first.parse().ok()?..=last.parse().ok()?;

    (!range.is_empty()).then_some(range)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn requested(ports: &[(&str, u32, u32, u32, &str)]) -> Result<Vec<String>, Reason> {
        let request = |&(address, port, target, count, protocol): &(&str, u32, u32, u32, &str)| ForwardedPorts {
            address: address.into(),
            port,
            target,
            count,
            protocol: protocol.into(),
        };
        let parsed =
            EnginePorts::requested(&Vec::from_iter(ports.iter().map(request))).map_err(|refusal| refusal.reason)?;
        Ok(parsed.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn adjacent_ports_of_a_plugin_become_one_range_for_each_family() {
        let texts = requested(&[("", 81, 91, 2, "tcp"), ("", 80, 90, 0, "TCP"), ("::1", 83, 93, 1, "udp")]).unwrap();
        assert_eq!(texts, ["0.0.0.0:80-82->90-92/tcp", "[::]:80-82->90-92/tcp", "[::1]:83->93/udp"]);
    }

    #[test]
    fn a_gap_in_the_ports_or_in_the_targets_ends_a_range() {
        let texts = requested(&[("::1", 80, 90, 1, "tcp"), ("::1", 81, 92, 1, "tcp"), ("::1", 83, 93, 1, "tcp")]);

        assert_eq!(texts.unwrap(), ["[::1]:80->90/tcp", "[::1]:81->92/tcp", "[::1]:83->93/tcp"]);
    }

    #[test]
    fn a_range_leads_to_its_targets_with_its_protocol() {
        let ports = EnginePorts::parse("0.0.0.0:80-81->90-91/udp").unwrap();
        let leads_to = |port: &str| ports.leads_to(port.parse().unwrap());

        assert_eq!(Vec::from_iter(ports.target_ports()), [(Protocol::Udp, 90), (Protocol::Udp, 91)]);
        assert_eq!(["91/udp", "91/tcp", "81/udp"].map(leads_to), [true, false, false]);
    }

    #[test]
    fn a_port_that_cannot_work_is_refused() {
        for port in [("", 0, 1, 1, "tcp"), ("", 65535, 1, 2, "tcp"), ("", 1, 1, 1, "sctp"), ("host", 1, 1, 1, "tcp")] {
            assert_eq!(requested(&[port]), Err(Reason::InvalidPort), "{port:?}");
        }
        assert_eq!(requested(&[("", 80, 1, 1, "tcp"), ("", 80, 2, 1, "tcp")]), Err(Reason::InvalidPort));
    }

    #[test]
    fn a_port_of_a_long_range_has_its_target() {
        let ports = EnginePorts::parse("[::]:10000-20000->30000-40000/udp").unwrap();
        let target_of = |port: &str| ports.target_of(port.parse().unwrap()).map(|target| target.to_string());

        assert_eq!(target_of("15000/udp").as_deref(), Some("35000/udp"));
        assert_eq!([target_of("15000/tcp"), target_of("9999/udp")], [None, None]);
        assert!(ports.answers_at("fd00::1".parse().unwrap()) && !ports.answers_at("10.0.0.1".parse().unwrap()));
    }

    #[test]
    fn other_texts_are_no_ports() {
        for text in ["+12 more", "0.0.0.0:9->9/sctp", "0.0.0.0:9-8->9-8/tcp"] {
            assert_eq!(EnginePorts::parse(text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn a_target_is_among_the_targets(
            text in r"0\.0\.0\.0:[0-9]{1,5}(-[0-9]{1,5})?->[0-9]{1,5}(-[0-9]{1,5})?/tcp",
            number: u16,
        ) {
            if let Some(ports) = EnginePorts::parse(&text) {
                let target = ports.target_of(Port { number, protocol: Protocol::Tcp });
                prop_assert!(target.is_none_or(|target| ports.leads_to(target)));
            }
        }
    }
}

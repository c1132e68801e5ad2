//! Adjacent published ports as ranges.

use pontoon_proto::v1::PortView;

/// Ports that differ only in their numbers, and whose numbers are adjacent.
pub(super) struct PortRange<'a> {
    /// Port with the lowest number.
    pub(super) first: &'a PortView,
    /// Number of ports after the first.
    more: u32,
}

/// Joins sorted ports.
pub(super) fn of(views: &[PortView]) -> Vec<PortRange<'_>> {
    let mut ranges: Vec<PortRange<'_>> = Vec::new();

    for view in views {
        // A range of TCP and a range of UDP can alternate.
        match ranges.iter_mut().rev().take(2).find(|range| range.next().as_ref() == Some(view)) {
            Some(range) => range.more += 1,
            None => ranges.push(PortRange { first: view, more: 0 }),
        }
    }
    ranges
}

impl PortRange<'_> {
    /// Formats the side of the hosts, such as `192.0.2.1:5000-5010/udp`, once for each address.
    pub(super) fn ports(&self) -> Vec<String> {
        let Some((number, protocol)) = self.start() else { return Vec::new() };
        let ports = format!("{}/{protocol}", self.numbers(number));

        let mut bound = Vec::new();
        for address in self.first.port.iter().flat_map(|port| &port.addresses) {
            let is_ipv6 = address.contains(':');
            bound.push(if is_ipv6 { format!("[{address}]:{ports}") } else { format!("{address}:{ports}") });
        }
        if bound.is_empty() { vec![ports] } else { bound }
    }

    /// Formats the ports of the backends.
    pub(super) fn targets(&self) -> String {
        self.numbers(self.first.port.as_ref().map_or(0, |port| port.target))
    }

    /// Formats the range as `publish add` takes it, such as `443:8443/tcp`.
    pub(super) fn mappings(&self) -> Vec<String> {
        self.ports().iter().map(|ports| ports.replacen('/', &format!(":{}/", self.targets()), 1)).collect()
    }

    /// Formats the numbers of a range with this length, from `first` on.
    fn numbers(&self, first: u32) -> String {
        if self.more == 0 { first.to_string() } else { format!("{first}-{}", first + self.more) }
    }

    /// Returns the first number, and the protocol.
    fn start(&self) -> Option<(u32, &str)> {
        let (number, protocol) = self.first.port.as_ref()?.port.split_once('/')?;
        Some((number.parse().ok()?, protocol))
    }

    /// Returns the port that would extend the range.
    fn next(&self) -> Option<PortView> {
        let (number, protocol) = self.start()?;
        let mut next = self.first.clone();

        let port = next.port.as_mut()?;
        port.port = format!("{}/{protocol}", number + self.more + 1);
        port.target += self.more + 1;
        Some(next)
    }
}

#[cfg(test)]
mod tests {
    use pontoon_proto::v1::PublishedPort;

    use super::*;

    #[test]
    fn only_ports_that_are_alike_form_a_range() {
        let mut views =
            [("5/tcp", 15), ("5/udp", 5), ("6/tcp", 16), ("6/udp", 7), ("7/tcp", 17)].map(|(port, target)| {
                let port =
                    PublishedPort { port: port.into(), target, addresses: vec!["::1".into()], ..Default::default() };
                PortView { port: Some(port), ..PortView::default() }
            });
        views[4].taken_on.push("h1".into());

        let found: Vec<_> = of(&views).iter().flat_map(PortRange::mappings).collect();
        assert_eq!(found, ["[::1]:5-6:15-16/tcp", "[::1]:5:5/udp", "[::1]:6:7/udp", "[::1]:7:17/tcp"]);
    }
}

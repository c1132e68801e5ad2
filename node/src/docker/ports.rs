//! Exposed ports, and the text form of published ports.

use std::collections::BTreeSet;

use pontoon_store::model::service::{HealthAndPorts, Protocol};

use super::listed::Port;

/// Maximum number of ports or port ranges in the text. The text is informational, and an engine can publish any number
/// of ports.
const MAX_SHOWN_PORTS: usize = 64;

/// Published port: address, protocol with a leading slash, public port and private port.
type PublishedPort = (String, String, u16, u16);

/// Returns the first [`HealthAndPorts::MAX_PORTS`] ports inside the container: TCP before UDP, and low numbers first.
pub(super) fn exposed(ports: &[Port]) -> BTreeSet<(Protocol, u16)> {
    let inside = |port: &Port| match &*port.protocol {
        "tcp" => Some((Protocol::Tcp, port.private_port)),
        "udp" => Some((Protocol::Udp, port.private_port)),
        _ => None,
    };
    // The engine lists a port that it cannot parse as 0.
    let sorted: BTreeSet<_> = ports.iter().filter(|port| port.private_port != 0).filter_map(inside).collect();
    sorted.into_iter().take(HealthAndPorts::MAX_PORTS).collect()
}

/// Returns published ports like `docker ps`, with adjacent ports as a range. Beyond [`MAX_SHOWN_PORTS`] ranges, only
/// the number of remaining ports is given.
pub(super) fn published(ports: Vec<Port>) -> Vec<String> {
    let published = |port: Port| Some((port.ip, format!("/{}", port.protocol), port.public_port?, port.private_port));
    let mut ports: Vec<PublishedPort> = ports.into_iter().filter_map(published).collect();
    ports.sort();
    ports.dedup();
    let mut ranges: Vec<(PublishedPort, u16)> = Vec::new();
    for port in ports {
        match ranges.last_mut() {
            Some((first, length)) if follows(first, *length, &port) => *length += 1,
            _ => ranges.push((port, 1)),
        }
    }
    let more: usize = ranges.iter().skip(MAX_SHOWN_PORTS).map(|(_, length)| usize::from(*length)).sum();
    let mut texts: Vec<String> = ranges.iter().take(MAX_SHOWN_PORTS).map(text).collect();
    texts.sort();
    if more > 0 {
        texts.push(format!("+{more} more"));
    }
    texts
}

/// Returns whether a port extends a range of this length.
fn follows((ip, kind, public, private): &PublishedPort, length: u16, port: &PublishedPort) -> bool {
    (ip, kind) == (&port.0, &port.1)
        && public.checked_add(length) == Some(port.2)
        && private.checked_add(length) == Some(port.3)
}

fn text(((ip, kind, public, private), length): &(PublishedPort, u16)) -> String {
    let numbers =
        |first: u16| if *length == 1 { first.to_string() } else { format!("{first}-{}", first + (length - 1)) };
    let ip = if ip.contains(':') { format!("[{ip}]") } else { ip.clone() };
    format!("{ip}:{}->{}{kind}", numbers(*public), numbers(*private))
}

#[cfg(test)]
mod tests {
    use pontoon_store::model::object::Endpoint;

    use super::*;

    const TCP: &str = "tcp";
    const UDP: &str = "udp";

    fn port(ip: &str, public: Option<u16>, private: u16, protocol: &str) -> Port {
        Port { ip: ip.to_owned(), public_port: public, private_port: private, protocol: protocol.to_owned() }
    }

    /// Without ranges, 150 ports on two addresses are 300 texts. The store accepts 256.
    #[test]
    fn many_published_ports_are_ranges() {
        let range = |ip| (10_000..10_150).map(move |number| port(ip, Some(number), number, UDP));
        let all = range("::").chain(range("0.0.0.0")).chain([
            port("0.0.0.0", Some(8080), 80, TCP),
            port("0.0.0.0", Some(8082), 81, TCP),
            port("0.0.0.0", None, 443, TCP),
            port("0.0.0.0", Some(10_150), 10_150, TCP),
        ]);
        assert_eq!(
            published(all.collect()),
            [
                "0.0.0.0:10000-10149->10000-10149/udp",
                "0.0.0.0:10150->10150/tcp",
                "0.0.0.0:8080->80/tcp",
                "0.0.0.0:8082->81/tcp",
                "[::]:10000-10149->10000-10149/udp",
            ]
        );
        assert_eq!(published(vec![port("", Some(u16::MAX), u16::MAX, UDP)]), [":65535->65535/udp"]);
    }

    /// The test publishes every second port, so no ranges form.
    #[test]
    fn of_too_many_ranges_the_rest_is_counted() {
        let all = (0..2000).map(|number| port("0.0.0.0", Some(10_000 + 2 * number), 80, TCP));
        let texts = published(all.collect());
        assert_eq!((texts.len(), texts.last().unwrap().as_str()), (MAX_SHOWN_PORTS + 1, "+1936 more"));
        assert!(texts.len() <= Endpoint::MAX_PORTS);
    }
}

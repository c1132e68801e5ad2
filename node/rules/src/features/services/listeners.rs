//! Finds the published ports that lead to a port on which a ready backend does not listen.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use pontoon_model::id::NodeId;
use pontoon_model::object::Sandbox;
use pontoon_model::port::Protocol;
use pontoon_model::service::PublishedPort;
use pontoon_model::state::State;

use super::projects::behind_port;
use crate::cluster::notice::Notice;
use crate::containers::candidates::Candidates;
use crate::containers::facts::ContainerFacts;
use crate::containers::workloads::describe;

/// Maximum number of a container's other ports in a warning.
const MAX_NAMED_PORTS: usize = 3;
/// Smallest number of adjacent ports that counts as a range. The state does not tell a range from single ports.
const MIN_RANGE: i32 = 4;

/// A published port with one of its ready backends on this host.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PortBackend {
    /// Namespace of the backend.
    pub sandbox: Sandbox,
    /// Name of the service, with its network.
    service: String,
    /// Description of the backend.
    container: String,
    published: PublishedPort,
}

impl PortBackend {
    /// Returns the backends of node `me`, once for each published port.
    pub fn all(state: &State, me: NodeId, facts: &ContainerFacts) -> Vec<Self> {
        let services = state.services.values().filter(|service| !service.published.is_empty());
        let networks = BTreeSet::from_iter(services.map(|service| service.network));

        let mut found = Vec::new();
        for network in networks {
            let candidates = Candidates::of(state, network, facts, &BTreeSet::new());
            for service in state.services_of(network) {
                let backends = candidates.backends(service);
                for published in single_ports(&service.published) {
                    let behind = behind_port(published, &backends).into_iter();
                    let own = behind.filter(|backend| backend.is_ready() && backend.endpoint.node == me);

                    found.extend(own.filter_map(|backend| {
                        Some(Self {
                            sandbox: backend.endpoint.sandbox()?.clone(),
                            service: state.full_name(service),
                            container: describe(state, backend.endpoint),
                            published: published.clone(),
                        })
                    }));
                }
            }
        }
        found
    }

    /// Returns the start of each evidence about a service. `service`: the name, with the network.
    pub fn subject(service: &str) -> String {
        format!("service {service} refuses calls to port ")
    }

    /// Returns a warning unless one of the backend's sockets takes the calls.
    pub fn refusal(&self, listeners: &[(Protocol, SocketAddr)]) -> Option<Notice> {
        let PublishedPort { port, target, declared, .. } = self.published;
        let of_protocol = listeners.iter().filter(|(protocol, _)| *protocol == port.protocol);
        let (private, open): (Vec<SocketAddr>, Vec<SocketAddr>) =
            of_protocol.map(|(_, address)| *address).partition(|address| address.ip().to_canonical().is_loopback());

        let open = BTreeSet::from_iter(open.iter().map(SocketAddr::port));
        if open.contains(&target) {
            return None;
        }

        let start = format!("{}{port}: {}", Self::subject(&self.service), self.container);
        if let Some(address) = private.iter().find(|address| address.port() == target) {
            let cure = "let the program listen on all addresses of its container, such as 0.0.0.0";
            return Some(Notice::new(format!("{start} listens only on {address}"), cure));
        }

        let others = Vec::from_iter(open.iter().take(MAX_NAMED_PORTS).map(u16::to_string)).join(", ");
        let evidence = format!("{start} does not listen on the target port {target}");
        let evidence = if others.is_empty() { evidence } else { format!("{evidence}, but on {others}") };
        let correction = if declared {
            "correct the target port in the label pontoon.publish, and create the container again"
        } else {
            "correct the target port with pontoon publish rm and pontoon publish add"
        };
        Some(Notice::new(evidence, format!("{correction}; or let the program listen on port {target}")))
    }
}

/// Returns the ports outside ranges. A program opens the ports of a range on demand, as for RTP or passive FTP.
fn single_ports(ports: &[PublishedPort]) -> impl Iterator<Item = &PublishedPort> {
    let key = |published: &PublishedPort, step| {
        (published.port.protocol, i32::from(published.port.number) + step, i32::from(published.target) + step)
    };
    let all = BTreeSet::from_iter(ports.iter().map(|published| key(published, 0)));

    ports.iter().filter(move |published| {
        let adjacent = |direction| {
            (1..MIN_RANGE).take_while(|distance| all.contains(&key(published, direction * distance))).count()
        };
        adjacent(-1) + 1 + adjacent(1) < MIN_RANGE.unsigned_abs() as usize
    })
}

#[cfg(test)]
mod tests {
    use pontoon_model::port::{HostAddresses, Port};
    use pontoon_model::selector::Selector;

    use super::*;
    use crate::fixtures::sandbox;

    fn mapping(number: u16, target: u16) -> PublishedPort {
        PublishedPort {
            port: Port { number, protocol: Protocol::Tcp },
            target,
            nodes: Selector(Vec::new()),
            declared: true,
            addresses: HostAddresses::default(),
        }
    }

    #[test]
    fn a_few_adjacent_ports_are_no_range() {
        let ports = [80, 81, 82, 5000, 5001, 5002, 5003].map(|number| mapping(number, number));
        assert!(single_ports(&ports).map(|published| published.target).eq([80, 81, 82]));
    }

    #[test]
    fn only_a_socket_at_the_target_port_takes_the_calls() {
        let published = mapping(443, 81);
        let backend = PortBackend { sandbox: sandbox(1), service: "web.app".into(), container: "w1".into(), published };

        for (protocol, address, expected) in [
            (Protocol::Tcp, "0.0.0.0:81", None),
            (Protocol::Tcp, "[::]:81", None),
            (Protocol::Tcp, "0.0.0.0:80", Some("does not listen on the target port 81, but on 80")),
            (Protocol::Udp, "0.0.0.0:81", Some("does not listen on the target port 81")),
            (Protocol::Tcp, "127.0.0.11:40000", Some("does not listen on the target port 81")),
            (Protocol::Tcp, "127.0.0.1:81", Some("listens only on 127.0.0.1:81")),
        ] {
            let found = backend.refusal(&[(protocol, address.parse().unwrap())]).map(|notice| notice.evidence);
            assert_eq!(found, expected.map(|end| format!("service web.app refuses calls to port 443/tcp: w1 {end}")));
        }
    }
}

//! The hosts that trace, the probes, and the places that the probes must pass.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use pontoon_model::id::{EndpointId, NodeId};
use pontoon_model::object::Endpoint;
use pontoon_model::state::State;
use pontoon_proto::v1::{ProbeQuestion, TraceRequest};

use crate::dataplane::wireguard;

/// A host, or a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Waypoint {
    /// The host, or the container's host.
    pub(crate) node: NodeId,
    /// Name of that node.
    pub(crate) node_name: String,
    /// `None`: the host.
    pub(super) container: Option<EndpointId>,
    /// Name for people.
    pub(crate) name: String,
}

impl Waypoint {
    pub(crate) fn host(node: NodeId, name: &str) -> Self {
        Self { node, node_name: name.to_owned(), container: None, name: format!("host {name}") }
    }

    pub(crate) fn of(endpoint: &Endpoint, node: &str) -> Self {
        let host = Self::host(endpoint.node, node);
        if endpoint.is_host() {
            return host;
        }
        Self { container: Some(endpoint.id), name: format!("container {} on {node}", endpoint.name), ..host }
    }

    pub(crate) fn is_host(&self) -> bool {
        self.container.is_none()
    }

    pub(crate) fn its_host(&self) -> Self {
        Self::host(self.node, &self.node_name)
    }

    /// Returns the value for a field `endpoint` of a message.
    pub(crate) fn endpoint(&self) -> u64 {
        self.container.map_or(0, |id| id.0)
    }
}

/// Waypoints of which each probe passes one, such as the backends of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Stage {
    /// The waypoints. Empty: no host traces this stage.
    pub(super) waypoints: Vec<Waypoint>,
    /// True if the packets are inside a tunnel.
    pub(super) is_wrapped: bool,
    /// True if the packets are answers.
    pub(super) is_reply: bool,
}

impl Stage {
    pub(crate) fn plain(waypoints: impl IntoIterator<Item = Waypoint>) -> Self {
        Self { waypoints: waypoints.into_iter().collect(), is_wrapped: false, is_reply: false }
    }

    /// Returns a stage that no host traces. Probes that leave for it cannot count as lost.
    pub(crate) fn unknown() -> Self {
        Self::plain([])
    }

    /// Returns the stage of a host that sees the probes inside a tunnel.
    pub(crate) fn wrapped(host: Waypoint) -> Self {
        Self { is_wrapped: true, ..Self::plain([host]) }
    }
}

/// One trace.
#[derive(Debug, Clone, PartialEq)]
pub struct TracePlan {
    /// Probes without their tag, by the node that sends them.
    pub probes: BTreeMap<NodeId, ProbeQuestion>,
    /// Request for each tracing node, without tag and endpoints.
    request: TraceRequest,
    /// Paths that lose packets independently: one round trip, or both directions of a tunnel.
    pub(super) legs: Vec<Vec<Stage>>,
    /// True if the probes get a refusal, which passes each place as an answer does.
    pub(super) is_refused: bool,
    /// True if the probes call another daemon, at the address of its tunnels.
    pub(super) is_to_daemon: bool,
    /// True if the sender stands in for all clients outside the cluster.
    pub(crate) is_for_everyone: bool,
}

impl TracePlan {
    /// Follows probes from a client through some stages, and back. A datagram needs no answer.
    pub(crate) fn of_connection(client: &Waypoint, probe: ProbeQuestion, further: Vec<Stage>) -> Self {
        let mut leg = vec![Stage::plain([client.clone()])];
        leg.extend(further);
        if !probe.port.ends_with("/udp") {
            leg.extend(back(&leg));
        }

        let request = TraceRequest {
            port: probe.port.clone(),
            ipv6: probe.address.contains(':'),
            whole: probe.connects,
            ..TraceRequest::default()
        };
        let probe = ProbeQuestion { endpoint: client.endpoint(), ..probe };
        Self {
            probes: [(client.node, probe)].into(),
            request,
            legs: vec![leg],
            is_refused: false,
            is_to_daemon: false,
            is_for_everyone: false,
        }
    }

    /// Also follows the answers to datagrams, for a server whose answers are missing.
    pub(crate) fn with_answers(mut self) -> Self {
        for leg in &mut self.legs {
            leg.extend(back(leg));
        }
        self
    }

    pub(crate) fn refused(self, is_refused: bool) -> Self {
        Self { is_refused, ..self }
    }

    pub(crate) fn calling_daemon(self, is_to_daemon: bool) -> Self {
        Self { is_to_daemon, ..self }
    }

    /// Follows the probes between two hosts, in both directions. `None`: NAT changes the addresses.
    pub fn of_tunnel(state: &State, ends: [NodeId; 2], encrypted: bool) -> Option<Self> {
        let cluster = state.cluster.as_ref()?;
        let mut request = TraceRequest { encrypted, ..TraceRequest::default() };
        let mut probes = BTreeMap::new();
        let mut there = Vec::new();

        let [first, second] = ends;
        for (own, other) in [(first, second), (second, first)] {
            let node = state.nodes.get(&own).filter(|node| node.is_direct())?;
            let port = if encrypted {
                wireguard::own(state, own)?.port_of(cluster.rotations.slots().sending)
            } else {
                cluster.vxlan_port
            };

            request.tunnel.push(SocketAddr::new(node.data_addr, port).to_string());
            probes.insert(own, ProbeQuestion { tunnel_to: other.0, encrypted, ..ProbeQuestion::default() });
            there.push(Stage::wrapped(Waypoint::host(own, &node.name)));
        }

        let back = back(&there);
        Some(Self {
            probes,
            request,
            legs: vec![there, back],
            is_refused: false,
            is_to_daemon: false,
            is_for_everyone: false,
        })
    }

    /// Returns the request for each node.
    pub fn requests(&self, tag: u16) -> BTreeMap<NodeId, TraceRequest> {
        let mut requests = BTreeMap::new();

        for waypoint in self.waypoints() {
            let new = || TraceRequest { tag: tag.into(), ..self.request.clone() };
            let endpoints = &mut requests.entry(waypoint.node).or_insert_with(new).endpoints;
            if let Some(id) = waypoint.container.filter(|id| !endpoints.contains(&id.0)) {
                endpoints.push(id.0);
            }
        }
        requests
    }

    pub(crate) fn waypoints(&self) -> impl Iterator<Item = &Waypoint> {
        self.legs.iter().flatten().flat_map(|stage| &stage.waypoints)
    }

    pub(crate) fn ends_in_container(&self) -> bool {
        self.waypoints().last().is_some_and(|waypoint| waypoint.container.is_some())
    }

    pub(super) fn is_of_pings(&self) -> bool {
        self.request.port.is_empty()
    }

    pub(super) fn is_of_tunnel(&self) -> bool {
        !self.request.tunnel.is_empty()
    }

    /// Returns the port to which one direction of a tunnel sends. `None`: the plan follows no tunnel.
    pub(super) fn tunnel_port(&self, is_reply: bool) -> Option<u16> {
        let receiver: SocketAddr = self.request.tunnel.get(usize::from(!is_reply))?.parse().ok()?;
        Some(receiver.port())
    }

    /// Returns whether each probe is one packet with one answer, so that the counts of all places must be equal.
    pub(super) fn has_equal_counts(&self) -> bool {
        !self.is_of_tunnel() && !self.request.whole
    }
}

/// Returns the stages of the answers.
fn back(there: &[Stage]) -> Vec<Stage> {
    there.iter().rev().map(|stage| Stage { is_reply: true, ..stage.clone() }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_direction_of_a_tunnel_has_the_port_of_its_receiver() {
        let mut plan = TracePlan::of_connection(&Waypoint::host(NodeId(1), "a"), ProbeQuestion::default(), Vec::new());
        plan.request.tunnel = vec!["192.0.2.1:1001".to_owned(), "192.0.2.2:1002".to_owned()];

        assert_eq!([false, true].map(|is_reply| plan.tunnel_port(is_reply)), [Some(1002), Some(1001)]);
    }
}

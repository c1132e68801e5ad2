//! The steps from a port of `docker run -p` to its container.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use ipnet::IpNet;
use pontoon_model::object::{Endpoint, Family, Node};
use pontoon_model::port::{Port, Protocol};
use pontoon_proto::v1::{EndFacts, EndQuestion, StepKind};

use crate::containers::engine_ports::EnginePorts;
use crate::diagnosis::trace::{Stage, Waypoint};
use crate::diagnosis::why::ends::EndpointPair;
use crate::diagnosis::why::question::Called;
use crate::diagnosis::why::{ClusterFacts, ContainerPair, EndAnswer, PairFacts, Question, WalkStep, packets};

/// Caution about a port without an answer.
const OTHER_INTERFACE: &str = "; its program must serve all interfaces, because -p does not arrive on the network's";

/// A port that the engine of a host forwards to a container.
#[derive(Debug, Clone)]
pub(super) struct Forwarded {
    /// Step of the engine's port.
    binding: WalkStep,
    /// Called port of the host.
    port: Port,
    /// Port of the container.
    target: Port,
    /// The question for the container and its port.
    inner: Question,
    /// The container at both ends, because the engine has no endpoint.
    pair: ContainerPair,
    /// Family of the called address.
    family: Family,
    /// Subnets of the internal networks, to which no port leads.
    internal: Vec<IpNet>,
}

impl ClusterFacts<'_> {
    /// Returns the container behind a port of `-p`. `None`: no container on the cluster's networks has the port.
    pub(super) fn forwarded(&self, question: &Question, node: &Node, address: IpAddr, port: Port) -> Option<Forwarded> {
        let with_port =
            self.engine_ports(node).filter_map(|(endpoint, ports)| Some((endpoint, ports.target_of(port)?, ports)));
        // Several containers can have the port, each at another address.
        let (server, target, ports) = with_port.max_by_key(|(_, _, ports)| ports.answers_at(address))?;

        let engine = if server.runtime.is_some() { server.owner_name() } else { "Docker" };
        // A router may translate the address of a question with a node.
        let binding = if let Some(closed) = self.without_way_in(server, address) {
            closed
        } else if ports.answers_at(address) || question.to.node.is_some() {
            WalkStep::ok(
                StepKind::Service,
                format!("{engine}'s -p leads {port} to {target} of container {}", server.name),
            )
        } else {
            let evidence = format!(
                "{engine}'s -p binds {port} of container {} to {}, not to {address}",
                server.name, ports.address
            );
            WalkStep::failure(StepKind::Service, evidence, "publish the port at this address, or without an address")
        };

        let inner = Question { to: question.to.renamed(&server.name), port: Some(target), ..question.clone() };
        let endpoints = EndpointPair { client: server, server, service: None };
        let pair = self.pair(&inner, endpoints, Family::of(*server.addresses.first()?), &[])?;

        let internal_networks = self.state.networks.values().filter(|network| network.internal);
        let internal = internal_networks.flat_map(|network| &network.subnets).map(|subnet| subnet.cidr).collect();
        Some(Forwarded { binding, port, target, inner, pair, family: Family::of(address), internal })
    }

    /// Returns the failure for a closed port, if a similar `-p` exists.
    pub(super) fn near_miss(&self, question: &Question, node: &Node, address: IpAddr, port: Port) -> Option<WalkStep> {
        self.for_other_protocol(question, node, address, port)
            .or_else(|| self.at_other_port(question, node, port))
            .or_else(|| self.on_other_host(question, node, port))
    }

    /// Returns the running containers of a node, with each range of their `-p`.
    fn engine_ports(&self, node: &Node) -> impl Iterator<Item = (&Endpoint, EnginePorts)> {
        let running = self.state.containers_of_node(node.id).filter(|own| own.is_up() && !self.ended.contains(&own.id));
        running.flat_map(|endpoint| EnginePorts::of(endpoint).map(move |ports| (endpoint, ports)))
    }

    /// Returns the failure for a container's port that has another number on the host.
    fn at_other_port(&self, question: &Question, node: &Node, port: Port) -> Option<WalkStep> {
        let (server, ports) = self.engine_ports(node).find(|(_, ports)| ports.leads_to(port))?;
        let number = ports.ports.start().checked_add(port.number - ports.targets.start())?;

        let evidence = format!("{port} is refused on {}, and -p of container {} has {ports}", node.name, server.name);
        let cure =
            format!("if that is the right server, call {number}, or create it again with -p {}:{port}", port.number);
        let corrected = Question { port: Some(Port { number, ..port }), ..question.clone() };
        Some(WalkStep::failure(StepKind::Service, evidence, cure).run("", corrected.command()))
    }

    /// Returns the failure for a port that `-p` has on another host.
    fn on_other_host(&self, question: &Question, node: &Node, port: Port) -> Option<WalkStep> {
        let (host, server) = self.state.nodes.values().filter(|other| other.id != node.id).find_map(|other| {
            let (server, _) = self.engine_ports(other).find(|(_, ports)| ports.target_of(port).is_some())?;
            Some((&other.name, &server.name))
        })?;

        let evidence =
            format!("{port} is refused on {}, and -p of container {server} opens it only on {host}", node.name);
        let cure =
            format!("if that is the right server, call {host}; the label pontoon.publish opens a port on all hosts");
        let to = Called { name: host.clone(), address: None, node: None };
        Some(
            WalkStep::failure(StepKind::Service, evidence, cure).run("", Question { to, ..question.clone() }.command()),
        )
    }

    /// Returns the failure for a port whose number `-p` has for the other protocol.
    fn for_other_protocol(&self, question: &Question, node: &Node, address: IpAddr, port: Port) -> Option<WalkStep> {
        let protocol = if port.protocol == Protocol::Tcp { Protocol::Udp } else { Protocol::Tcp };
        let other = self.forwarded(question, node, address, Port { protocol, ..port })?;

        let name = &other.pair.server().endpoint.name;
        let evidence = format!("{port} is refused, and -p of container {name} has only {}", other.port);
        let cure =
            format!("create the container again with -p {}:{}/{}", port.number, other.target.number, port.protocol);
        Some(WalkStep::failure(StepKind::Service, evidence, cure))
    }

    /// Returns the failure for a container of podman or CNI whose networks carry no port in the family of an address.
    fn without_way_in(&self, server: &Endpoint, address: IpAddr) -> Option<WalkStep> {
        let sandbox = server.runtime.and(server.sandbox())?;
        let has_family = |own: &Endpoint| address.is_ipv4() || own.used_addresses().any(|used| used.is_ipv6());
        let mut endpoints = self.state.containers_of_node(server.node).filter(|own| own.is_in(&sandbox.key));
        if endpoints.any(|own| own.egress_host.is_some() && has_family(own)) {
            return None;
        }

        let with = if address.is_ipv4() { "" } else { " with IPv6" };
        let evidence = format!("-p needs a network{with} that is not internal, and container {} has none", server.name);
        Some(WalkStep::failure(StepKind::Service, evidence, "put the container on such a network"))
    }
}

impl Forwarded {
    /// Returns the stage of the container. `None`: Docker's proxy may take the probes, and opens its own connections.
    pub(super) fn stage(&self, client: &Waypoint) -> Option<Stage> {
        let server = self.pair.server().waypoint();
        (client.node != server.node && self.family == Family::V4).then(|| Stage::plain([server]))
    }

    /// Returns whether Docker's proxy may accept the connections of a client, before it calls the container.
    pub(super) fn may_be_proxied(&self, client: &Waypoint) -> bool {
        self.pair.server().endpoint.is_of_docker() && self.stage(client).is_none()
    }

    /// Returns the container with its questions. Only the server's question has a port, and none has probes.
    pub(super) fn questions(&self) -> (&ContainerPair, [EndQuestion; 2]) {
        let [_, server] = self.pair.questions(&self.inner);
        (&self.pair, [EndQuestion { port: String::new(), ..server.clone() }, server])
    }

    /// Returns the steps of the port and of the listener. `works`: a probe has got an answer.
    pub(super) fn steps(&self, answers: Option<&[EndAnswer; 2]>, works: bool) -> [WalkStep; 2] {
        let facts = answers.and_then(|answers| PairFacts::of(answers).server);
        // Docker's proxy accepts a connection before it calls the container, so its answer excuses no listener.
        let is_proven = works && !self.pair.server().endpoint.is_of_docker();
        let bound = self.listener(facts, works);
        let listening = facts.filter(|_| !bound.fails());
        let hung = listening.and_then(|facts| packets::hung_server(self.pair.server(), self.target, facts));
        let listener = hung.unwrap_or_else(|| bound.tolerated(is_proven));

        [self.binding.clone().tolerated(works), listener]
    }

    /// Returns whether the port leads to a socket at an address. Docker's proxy also leads IPv6 clients to IPv4.
    fn reaches(&self, address: IpAddr) -> bool {
        let has_proxy = self.pair.server().endpoint.runtime.is_none();
        let has_family = match address {
            IpAddr::V4(_) => has_proxy || self.family == Family::V4,
            IpAddr::V6(_) => address.is_unspecified() || self.family == Family::V6,
        };
        has_family && !address.is_loopback() && !self.internal.iter().any(|subnet| subnet.contains(&address))
    }

    fn listener(&self, facts: Option<&EndFacts>, works: bool) -> WalkStep {
        let kind = StepKind::Listener;
        let server = self.pair.server();
        let Some(facts) = facts else { return WalkStep::untested(kind, format!("could not ask {}", server.node)) };

        let target = self.target;
        let is_target = |socket: &&SocketAddr| socket.port() == target.number;
        let (reachable, unreachable): (Vec<SocketAddr>, Vec<SocketAddr>) =
            packets::listening_sockets(facts).partition(|socket| self.reaches(socket.ip().to_canonical()));

        if let Some(socket) = reachable.iter().find(is_target) {
            // A program can bind the wildcard, and then ignore packets by their interface. No socket shows that.
            let caution = if !works && socket.ip().is_unspecified() { OTHER_INTERFACE } else { "" };
            return WalkStep::ok(kind, format!("{} listens on {socket}{caution}", server.endpoint.name));
        }
        if let Some(socket) = unreachable.iter().find(is_target) {
            let evidence = format!("{server} listens only on {socket}, which -p does not reach");
            let wildcard = if self.reaches(Ipv4Addr::UNSPECIFIED.into()) { "0.0.0.0" } else { "::" };
            return WalkStep::failure(kind, evidence, format!("set the server's listen address to {wildcard}"));
        }

        let evidence = format!("nothing listens on {target} in {server}");
        let nearest = reachable.iter().map(SocketAddr::port).min_by_key(|other| other.abs_diff(target.number));
        let Some(number) = nearest else {
            return WalkStep::failure(kind, evidence, packets::NO_LISTENER_CURE);
        };

        let mapping = format!("{}:{}", self.port.number, Port { number, ..self.port });
        let cure = format!("the container listens on {number}: if that is the right server, use -p {mapping}");
        WalkStep::failure(kind, evidence, cure)
    }
}

//! Calls to the address on a container's default route.
//!
//! Many programs tell their peers the source address of their default route. On a bridge, that is the container's only
//! address. Here it is an address on `docker_gwbridge`: each host has the same subnet there, and the bridge forbids
//! traffic between containers. Nobody else would call such an address, so an unanswered call names the program.

use std::collections::BTreeSet;
use std::net::IpAddr;

use pontoon_model::id::EndpointId;
use pontoon_model::object::{Endpoint, Network};
use pontoon_model::port::{Port, Protocol};
use pontoon_model::state::State;
use pontoon_proto::v1::{DefaultRouteUse, UnansweredCall};

use super::connections::{OwnSocket, SocketState};
use super::doctor::{Check, Finding};
use crate::dataplane::gateway::DOCKER_GATEWAY;
use crate::dataplane::observed::HostFacts;
use crate::features::one_interface;

/// Maximum number of a container's ports, and of its calls, in a sample.
const MAX_LISTED: usize = 64;

/// Facts from the namespace of a container.
#[derive(Debug, Clone, Copy)]
pub struct RouteFacts<'a> {
    /// Source addresses of the default routes.
    pub sources: &'a [IpAddr],
    /// Sockets.
    pub sockets: &'a [OwnSocket],
    /// Destinations of the container's own flows that have got no reply.
    pub unanswered: &'a BTreeSet<(IpAddr, Port)>,
}

/// Returns whether an address can be on a bridge of Docker.
pub fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_private(),
        IpAddr::V6(address) => address.is_unique_local(),
    }
}

/// Returns the sample of a container with these endpoints.
pub fn sample(state: &State, host: &HostFacts, endpoints: &[Endpoint], facts: RouteFacts<'_>) -> DefaultRouteUse {
    let networks = endpoints.iter().filter_map(|endpoint| state.networks.get(&endpoint.network));
    let subnets: Vec<_> = networks.flat_map(|network| &network.subnets).collect();
    let is_outside = |address: &IpAddr| !subnets.iter().any(|subnet| subnet.cidr.contains(address));

    let listeners = facts.sockets.iter().filter(|socket| socket.state == SocketState::Listening);
    let ports: BTreeSet<Port> = listeners
        .filter(|socket| !socket.own.ip().to_canonical().is_loopback())
        .map(|socket| Port { number: socket.own.port(), protocol: socket.protocol })
        .collect();

    // Datagrams need no answer, so a flow to a neighbour of this host, such as a log server, is no sign of a fault.
    let is_neighbour = |address: &IpAddr| {
        host.routes.iter().any(|route| route.device != DOCKER_GATEWAY && route.destination.contains(address))
    };
    let is_to_itself = |address: &IpAddr, port: &Port| facts.sources.contains(address) && ports.contains(port);
    let calls = facts.unanswered.iter().filter(|(address, port)| {
        let may_be_silent = port.protocol == Protocol::Udp && (is_neighbour(address) || is_to_itself(address, port));
        is_private(*address) && is_outside(address) && !may_be_silent
    });

    DefaultRouteUse {
        endpoints: endpoints.iter().map(|endpoint| endpoint.id.0).collect(),
        addresses: facts.sources.iter().filter(|source| is_outside(source)).map(IpAddr::to_string).collect(),
        ports: ports.iter().take(MAX_LISTED).map(Port::to_string).collect(),
        calls: calls
            .take(MAX_LISTED)
            .map(|(address, port)| UnansweredCall { address: address.to_string(), port: port.to_string() })
            .collect(),
    }
}

/// Returns whether a container has the address of a call on its default route, and a server on the port. A call without
/// a port is a ping.
pub(super) fn is_meant(server: &DefaultRouteUse, call: &UnansweredCall) -> bool {
    server.addresses.contains(&call.address) && (call.port.is_empty() || server.ports.contains(&call.port))
}

/// Returns the other containers on a client's networks that a call can mean, each with its endpoint on such a network.
pub(super) fn servers<'a>(
    state: &'a State,
    samples: &[DefaultRouteUse],
    client: &DefaultRouteUse,
    call: &UnansweredCall,
) -> Vec<&'a Endpoint> {
    let is_shared = |server: &&Endpoint| endpoints(state, client).any(|own| own.network == server.network);
    let meant = samples.iter().filter(|server| server.endpoints != client.endpoints && is_meant(server, call));

    meant.filter_map(|server| endpoints(state, server).find(is_shared)).collect()
}

fn endpoints<'a>(state: &'a State, sample: &DefaultRouteUse) -> impl Iterator<Item = &'a Endpoint> {
    sample.endpoints.iter().filter_map(|id| state.endpoints.get(&EndpointId(*id)))
}

/// Returns a container with its host.
pub(super) fn describe(state: &State, endpoint: &Endpoint) -> String {
    format!("{} on {}", endpoint.name, state.nodes.get(&endpoint.node).map_or("?", |node| &node.name))
}

/// Returns the evidence for a call. `servers`: the containers with the address, for people.
pub(super) fn evidence(client: &str, call: &UnansweredCall, servers: &str) -> String {
    let port = if call.port.is_empty() { String::new() } else { format!(" at port {}", call.port) };
    format!(
        "{client} calls {}{port}, the address on the default route of {servers}; that address is outside their network, \
         and valid only on its own host",
        call.address
    )
}

/// Returns the cure for a program in a container.
pub(super) fn cure(network: Option<&Network>, server: &Endpoint) -> String {
    let name = &server.name;
    let interface = server.placement.as_ref().map_or("eth0", |placement| &placement.ifname);
    let in_program = format!(
        "in the settings of the program in {name}, set the advertised address to the name {name}, or the interface to {interface}"
    );

    // With the option, the status tells why the container still has two interfaces.
    match network.filter(|network| !network.internal && !one_interface::is_wanted(network)) {
        Some(network) => {
            format!("run {}, and restart {name}; or {in_program}", one_interface::command(&network.name, true))
        }
        None => in_program,
    }
}

/// Returns one warning for each container that another container calls at the address on its default route.
pub fn findings(state: &State, samples: &[DefaultRouteUse]) -> Vec<Finding> {
    let mut named = BTreeSet::new();
    let mut found = Vec::new();

    for sample in samples {
        let Some(client) = endpoints(state, sample).next() else { continue };

        for call in &sample.calls {
            for server in servers(state, samples, sample, call).into_iter().filter(|server| named.insert(server.id)) {
                let evidence = evidence(&describe(state, client), call, &describe(state, server));
                found.push(
                    Finding::warning(Check::Routes, evidence, cure(state.networks.get(&server.network), server))
                        .about(&server.name),
                );
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use pontoon_model::object::HostRoute;

    use super::*;
    use crate::fixtures::small_state;

    #[test]
    fn only_calls_that_need_an_answer_or_cannot_arrive_are_listed() {
        let state = small_state();
        let endpoint = state.endpoints[&EndpointId(11)].clone();
        let route =
            |subnet: &str, device: &str| HostRoute { destination: subnet.parse().unwrap(), device: device.into() };
        let routes = vec![route("172.18.0.0/16", DOCKER_GATEWAY), route("172.19.0.0/16", "br-1")];
        let host = HostFacts { routes, ..HostFacts::default() };
        let on_overlay = endpoint.addresses[0].to_string();

        for (address, port, is_listed) in [
            ("172.18.0.3", "7000/tcp", true),
            ("172.18.0.3", "7946/udp", true),
            ("172.19.0.3", "7000/tcp", true),
            ("172.19.0.3", "514/udp", false),
            ("203.0.113.1", "443/tcp", false),
            (&on_overlay, "7000/tcp", false),
        ] {
            let unanswered = [(address.parse().unwrap(), port.parse().unwrap())].into();
            let facts = RouteFacts { sources: &[], sockets: &[], unanswered: &unanswered };
            let calls = sample(&state, &host, std::slice::from_ref(&endpoint), facts).calls;

            assert_eq!(calls.len(), usize::from(is_listed), "{address} {port}");
        }
    }

    #[test]
    fn only_a_public_listener_is_a_port_and_excuses_datagrams_to_itself() {
        let socket = |own: &str, state| OwnSocket {
            protocol: Protocol::Udp,
            own: own.parse().unwrap(),
            peer: "0.0.0.0:0".parse().unwrap(),
            state,
            queued: 0,
        };
        let sockets = [
            socket("0.0.0.0:7946", SocketState::Listening),
            socket("127.0.0.1:53", SocketState::Listening),
            socket("172.18.0.2:40000", SocketState::Open),
        ];
        let flows = [("172.18.0.2", "7946/udp"), ("172.18.0.2", "53/udp"), ("172.18.0.3", "7946/udp")];
        let unanswered = flows.map(|(address, port)| (address.parse().unwrap(), port.parse().unwrap())).into();
        let facts = RouteFacts { sources: &[[172, 18, 0, 2].into()], sockets: &sockets, unanswered: &unanswered };

        let found = sample(&small_state(), &HostFacts::default(), &[], facts);

        assert_eq!(found.ports, ["7946/udp"]);
        assert_eq!(Vec::from_iter(found.calls.iter().map(|call| (&*call.address, &*call.port))), flows[1..]);
    }

    #[test]
    fn an_unanswered_call_names_the_other_container_with_that_address_and_port() {
        let ask = |address: &str, port: &str| {
            let server = DefaultRouteUse {
                endpoints: vec![13],
                addresses: vec!["172.18.0.2".into()],
                ports: vec!["7000/tcp".into()],
                calls: vec![],
            };
            let call = UnansweredCall { address: address.into(), port: port.into() };
            // Each host has the same subnet, so the client can have the server's address.
            let client = DefaultRouteUse { endpoints: vec![11], calls: vec![call; 2], ..server.clone() };
            findings(&small_state(), &[client, server])
        };
        let evidence = "c11 on node1 calls 172.18.0.2 at port 7000/tcp, the address on the default route of c13 on \
                        node2; that address is outside their network, and valid only on its own host";
        let cure = "run pontoon network set net1 --one-interface, and restart c13; or \
                    in the settings of the program in c13, set the advertised address to the name c13, or the \
                    interface to eth1";

        assert_eq!(ask("172.18.0.2", "7000/tcp"), [Finding::warning(Check::Routes, evidence, cure).about("c13")]);
        assert!(ask("172.18.0.2", "")[0].evidence.contains("calls 172.18.0.2, the address"));
        assert_eq!(ask("172.18.0.2", "80/tcp"), []);
        assert_eq!(ask("172.18.0.3", "7000/tcp"), []);
    }

    #[test]
    fn the_option_is_advised_only_for_a_network_on_which_it_changes_something() {
        let server = &small_state().endpoints[&EndpointId(11)];

        for (internal, has_option, is_advised) in [(false, false, true), (false, true, false), (true, false, false)] {
            let labels = [(one_interface::LABEL.to_owned(), has_option.to_string())].into();
            let network = Network { labels, ..crate::fixtures::network(1, false, internal) };
            assert_eq!(cure(Some(&network), server).starts_with("run "), is_advised, "{internal} {has_option}");
        }
    }
}

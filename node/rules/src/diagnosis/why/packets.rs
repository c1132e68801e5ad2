//! The steps of the path between the hosts, and of the listener.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use pontoon_model::port::{Port, Protocol};
use pontoon_proto::ShellCommand;
use pontoon_proto::v1::{EndFacts, Level, PathTest, ProbeResult, StepKind, WhyStep};

use super::probes::{is_answered, is_lossy};
use super::{ContainerPair, End, FollowUp, PairFacts, Question, WalkStep};
use crate::diagnosis::doctor::{UNTRACKED, encrypt};

/// Maximum number of other ports in a message.
const MAX_PORTS: usize = 8;

/// Start of the evidence for a port without a socket.
const NOTHING_LISTENS: &str = "nothing listens on";
/// Cure for a container that has no other port to suggest.
pub(super) const NO_LISTENER_CURE: &str =
    "read the server's log: the server may still be starting, have failed, or listen only on a Unix socket";

/// Returns whether a step has found a socket on the called port.
pub(super) fn is_listening(step: &WalkStep) -> bool {
    step.message.kind() == StepKind::Listener && step.message.level() == Level::Ok
}

/// Corrects the cure for a port without a socket, if other servers of the name have one. Another port would fail there.
pub(super) fn blame_odd_server(step: &mut WhyStep) {
    if step.kind() == StepKind::Listener && step.evidence.starts_with(NOTHING_LISTENS) {
        let cure = "read this container's log and settings, and let it listen on that port too, or remove it";
        step.evidence += ", although another container of the name listens there";
        cure.clone_into(&mut step.cure);
        step.commands.clear();
    }
}

/// Returns the tests of the client and of the server. The probes of one end need the daemon of the other end.
fn path_tests(facts: PairFacts<'_>) -> Option<[&PathTest; 2]> {
    Some([facts.client?.path.as_ref()?, facts.server?.path.as_ref()?])
}

/// Returns the steps of the tunnel and of its MTU. `result`: the connection's own probes.
pub(super) fn between_hosts(pair: &ContainerPair, facts: PairFacts<'_>, result: Option<&ProbeResult>) -> Vec<WalkStep> {
    if !pair.crosses_hosts() {
        return Vec::new();
    }

    if let Some(step) = limiting_queue(pair, facts) {
        return vec![step.tolerated(result.is_some_and(is_answered))];
    }

    // On a lossy path, the few packets of these tests can vanish by chance. A closed tunnel to one of several backends
    // looks the same, and the trace of the probes tells both apart.
    let unless_lossy = |step: WalkStep| {
        if step.fails() && result.is_some_and(is_lossy) {
            WalkStep::untested(step.message.kind(), "lost packets spoil this test")
        } else {
            step
        }
    };

    let works = result.is_some_and(is_answered);
    vec![unless_lossy(tunnel(pair, facts)).tolerated(works), unless_lossy(path_mtu(pair, facts))]
}

/// Returns the step for a queue that has held packets back during the tests. Lost probes then prove nothing else.
fn limiting_queue(pair: &ContainerPair, facts: PairFacts<'_>) -> Option<WalkStep> {
    let mut ends = pair.ends.iter().zip(path_tests(facts)?);
    let (end, test) = ends.find(|(_, test)| !test.limiting_queue.is_empty())?;

    let evidence = format!("the queue {} of {} delays or drops packets", test.limiting_queue, end.node);
    let step = WalkStep::failure(StepKind::Path, evidence, "raise its limit, unless the limit is intended");
    Some(step.run(&end.node, "tc -s qdisc".to_owned()))
}

/// Checks whether each host receives the tunnel's packets from the other host.
fn tunnel(pair: &ContainerPair, facts: PairFacts<'_>) -> WalkStep {
    let Some([at_client, at_server]) = path_tests(facts) else {
        return WalkStep::untested(StepKind::Tunnel, "a host cannot send probes");
    };
    let kind = if pair.is_encrypted() { "WireGuard" } else { "VXLAN" };
    let client = &pair.client().node;
    let server = &pair.server().node;

    let relay = [&at_client.relay, &at_server.relay].into_iter().find(|name| !name.is_empty());
    let through = relay.map(|name| format!(", through {name}")).unwrap_or_default();

    let (direction, port) = match (at_client.hears, at_server.hears) {
        (true, true) => return WalkStep::ok(StepKind::Tunnel, format!("{kind} works in both directions{through}")),
        (true, false) => (format!("from {client} to {server}"), at_server.port),
        (false, true) => (format!("from {server} to {client}"), at_client.port),
        (false, false) => (format!("between {client} and {server}"), at_server.port),
    };
    if pair.has_nat && !pair.is_encrypted() {
        let evidence = format!("plain VXLAN does not cross the NAT between {client} and {server}");
        return WalkStep::failure(StepKind::Tunnel, evidence, "encrypt the network").run("", encrypt(&pair.network));
    }

    let untracked = if pair.is_encrypted() { "" } else { UNTRACKED };
    let cure = format!("a guess: allow {port}/udp {direction}, in each firewall on the way{untracked}");

    let mut step = WalkStep::failure(StepKind::Tunnel, format!("{kind} packets {direction} are lost"), cure);
    for (node, test) in [(client, at_client), (server, at_server)] {
        if !test.hears {
            step = step.run(node, test.opening.clone());
        }
    }
    step.followed_by(pair.tunnel.clone().map(FollowUp::Trace))
}

/// Checks whether packets with the network's MTU cross the path, in both directions.
fn path_mtu(pair: &ContainerPair, facts: PairFacts<'_>) -> WalkStep {
    let network = &pair.network;
    let largest = path_tests(facts).map_or(0, |[at_client, at_server]| at_client.largest.min(at_server.largest));
    if largest == 0 {
        return WalkStep::untested(StepKind::Path, "no probe has crossed the path");
    }
    if largest >= network.mtu {
        return WalkStep::ok(StepKind::Path, format!("packets of {largest} bytes arrive"));
    }

    let evidence = format!(
        "the path carries packets of {largest} bytes, but not the MTU of network {}, {}",
        network.name, network.mtu
    );
    if largest < network.min_mtu() {
        return WalkStep::failure(StepKind::Path, evidence, "raise the MTU of the path");
    }

    let lower = ShellCommand::new("pontoon network set").arg(&network.name).option("--mtu", largest);
    WalkStep::failure(StepKind::Path, evidence, "large transfers stall: lower the network's MTU").run("", lower)
}

pub(super) fn listening_sockets(facts: &EndFacts) -> impl Iterator<Item = SocketAddr> {
    facts.listeners.iter().flat_map(|text| text.parse())
}

/// Returns whether a listening socket gets connections to the called address. Most sockets on `::` also get IPv4.
fn accepts(pair: &ContainerPair, facts: &EndFacts, socket: &SocketAddr) -> bool {
    let covers_family =
        if pair.called.is_ipv4() { !facts.ipv6_only.contains(&socket.to_string()) } else { socket.is_ipv6() };
    socket.ip().to_canonical() == pair.called || socket.ip().is_unspecified() && covers_family
}

/// Returns the port of the server that the user has most likely meant.
pub(super) fn nearest_port(pair: &ContainerPair, port: Port, facts: &EndFacts) -> Option<u16> {
    let reachable = listening_sockets(facts).filter(|socket| accepts(pair, facts, socket));
    reachable.map(|socket| socket.port()).min_by_key(|other| other.abs_diff(port.number))
}

/// Returns the step for a program that takes nothing from its socket. Its kernel still answers the probes.
pub(super) fn hung_server(server: &End, port: Port, facts: &EndFacts) -> Option<WalkStep> {
    let socket = listening_sockets(facts).find(|socket| socket.port() == port.number && facts.unaccepted > 0)?;
    let evidence = match port.protocol {
        Protocol::Tcp => {
            format!("the program in {server} accepts no connection on {socket} (waiting: {})", facts.unaccepted)
        }
        Protocol::Udp => format!("the program in {server} reads no datagram on {socket}"),
    };

    if facts.stopped_process > 0 {
        let evidence = format!("{evidence}, and a signal has stopped its process {}", facts.stopped_process);
        let resume = ShellCommand::new("kill -CONT").value(facts.stopped_process);
        return Some(
            WalkStep::failure(StepKind::Listener, evidence, "let the process continue").run(&server.node, resume),
        );
    }

    // A second of waiting proves no hang. Some programs never read a socket of UDP that they only send with.
    let cure = "the server hangs or is overloaded: read its log, and restart it";
    (port.protocol == Protocol::Tcp).then(|| WalkStep::failure(StepKind::Listener, evidence, cure).tolerated(true))
}

/// Checks whether the server listens on the port, and takes its connections. `works`: a probe has got an answer.
pub(super) fn listener(
    question: &Question,
    pair: &ContainerPair,
    port: Port,
    facts: Option<&EndFacts>,
    works: bool,
) -> WalkStep {
    let bound = bound_socket(question, pair, port, facts);
    let hung = facts.filter(|_| !bound.fails()).and_then(|facts| hung_server(pair.server(), port, facts));
    hung.unwrap_or_else(|| bound.tolerated(works))
}

/// Checks whether the server has a socket on the port, at the called address. `facts`: the server's facts.
fn bound_socket(question: &Question, pair: &ContainerPair, port: Port, facts: Option<&EndFacts>) -> WalkStep {
    let kind = StepKind::Listener;
    let server = pair.server();
    let Some(facts) = facts else { return WalkStep::untested(kind, format!("could not ask {}", server.node)) };
    let (reachable, unreachable): (Vec<SocketAddr>, Vec<_>) =
        listening_sockets(facts).partition(|socket| accepts(pair, facts, socket));

    if let Some(socket) = reachable.iter().find(|socket| socket.port() == port.number) {
        return WalkStep::ok(kind, format!("{} listens on {socket}", server.endpoint.name));
    }

    if let Some(socket) = unreachable.iter().find(|socket| socket.port() == port.number) {
        if socket.ip().is_unspecified() && socket.is_ipv6() {
            let evidence = format!("{server} listens on {socket} for IPv6 only, and the client calls {}", pair.called);
            let cure = "let the server listen on 0.0.0.0 too, or remove its ipv6only or net.ipv6.bindv6only";
            return WalkStep::failure(kind, evidence, cure);
        }

        let wildcard = if server.endpoint.addresses.iter().all(IpAddr::is_ipv4) { "0.0.0.0" } else { "::" };
        let cure = format!("set the server's listen address to {wildcard}");
        return WalkStep::failure(kind, format!("{server} listens only on {socket}"), cure);
    }

    let evidence = format!("{NOTHING_LISTENS} {port} in {server}");
    if !facts.stranded.is_empty() {
        let names = facts.stranded.join(", ");
        let evidence = format!("{evidence}, whose restart has taken the network from {names}");
        let restart = facts.stranded.iter().fold(ShellCommand::new("docker restart"), ShellCommand::arg);
        let cure = "restart the containers that share its network";
        return WalkStep::failure(kind, evidence, cure).run(&server.node, restart);
    }

    let number = match nearest_port(pair, port, facts) {
        Some(number) if !server.endpoint.is_host() => number,
        _ => return WalkStep::failure(kind, evidence, NO_LISTENER_CURE),
    };

    let other_ports: BTreeSet<u16> = reachable.iter().map(SocketAddr::port).collect();
    let listed: Vec<String> = other_ports.iter().take(MAX_PORTS).map(u16::to_string).collect();
    let cure = format!("call a port on which the container itself listens: {}", listed.join(", "));
    let corrected = Question { port: Some(Port { number, ..port }), ..question.clone() };
    WalkStep::failure(kind, evidence, cure).run("", corrected.command())
}

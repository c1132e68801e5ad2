//! The steps of the path between the hosts, and of the listener.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use pontoon_model::port::Port;
use pontoon_proto::ShellCommand;
use pontoon_proto::v1::{EndFacts, PathTest, ProbeResult, StepKind};

use super::probes::{is_answered, is_lossy};
use super::{FollowUp, Question, WalkStep, Way};
use crate::diagnosis::doctor::UNTRACKED;

/// Maximum number of other ports in a message.
const MAX_PORTS: usize = 8;

/// Returns the tests of both ends. The probes of one end need the daemon of the other end.
fn tests(facts: [Option<&EndFacts>; 2]) -> Option<[&PathTest; 2]> {
    Some([facts[0]?.path.as_ref()?, facts[1]?.path.as_ref()?])
}

/// Returns the steps of the tunnel and of its MTU. `result`: the connection's own probes.
pub(super) fn between_hosts(way: &Way, facts: [Option<&EndFacts>; 2], result: Option<&ProbeResult>) -> Vec<WalkStep> {
    if !way.crosses_hosts() {
        return Vec::new();
    }

    // On a lossy path, the few packets of these tests can vanish by chance. A closed tunnel to one of several backends
    // looks the same, and the trace of the probes tells both apart.
    let doubt = |step: WalkStep| match step.fails() && result.is_some_and(is_lossy) {
        true => WalkStep::untested(step.shown.kind(), "lost packets spoil this test"),
        false => step,
    };
    vec![doubt(tunnel(way, facts)).tolerated(result.is_some_and(is_answered)), doubt(path(way, facts))]
}

fn tunnel(way: &Way, facts: [Option<&EndFacts>; 2]) -> WalkStep {
    let Some(tests) = tests(facts) else { return WalkStep::untested(StepKind::Tunnel, "a host cannot send probes") };
    let kind = if way.is_encrypted() { "WireGuard" } else { "VXLAN" };
    let [client, server] = way.ends.each_ref().map(|end| &end.node);
    let (place, port) = match tests.map(|test| test.hears) {
        [true, true] => return WalkStep::ok(StepKind::Tunnel, format!("{kind} works in both directions")),
        [true, false] => (format!("from {client} to {server}"), tests[1].port),
        [false, true] => (format!("from {server} to {client}"), tests[0].port),
        [false, false] => (format!("between {client} and {server}"), tests[1].port),
    };
    let untracked = if way.is_encrypted() { "" } else { UNTRACKED };
    let cure = format!("a guess: allow {port}/udp {place}, in each firewall on the way{untracked}");
    let step = WalkStep::failure(StepKind::Tunnel, format!("{kind} packets {place} are lost"), cure);
    let deaf = way.ends.iter().zip(tests).filter(|(_, test)| !test.hears);
    deaf.fold(step, |step, (end, test)| step.run(&end.node, test.opening.clone()))
        .followed_by(way.tunnel.clone().map(FollowUp::Trace))
}

fn path(way: &Way, facts: [Option<&EndFacts>; 2]) -> WalkStep {
    let (network, largest) = (&way.network, tests(facts).map_or(0, |[there, back]| there.largest.min(back.largest)));
    let evidence = format!(
        "the path carries packets of {largest} bytes, but not the MTU of network {}, {}",
        network.name, network.mtu
    );
    match largest {
        0 => WalkStep::untested(StepKind::Path, "no probe has crossed the path"),
        _ if largest >= network.mtu => WalkStep::ok(StepKind::Path, format!("packets of {largest} bytes arrive")),
        _ if largest < network.min_mtu() => WalkStep::failure(StepKind::Path, evidence, "raise the MTU of the path"),
        _ => WalkStep::failure(StepKind::Path, evidence, "large transfers stall: lower the network's MTU")
            .run("", ShellCommand::new("pontoon network set").arg(&network.name).option("--mtu", largest)),
    }
}

fn sockets(facts: &EndFacts) -> impl Iterator<Item = SocketAddr> {
    facts.listeners.iter().flat_map(|text| text.parse())
}

fn accepts(way: &Way, at: &SocketAddr) -> bool {
    at.ip().to_canonical() == way.called || at.ip().is_unspecified() && (at.is_ipv6() || way.called.is_ipv4())
}

/// Returns the port of the server that the user has most likely meant.
pub(super) fn nearest_port(way: &Way, port: Port, facts: &EndFacts) -> Option<u16> {
    sockets(facts).filter(|at| accepts(way, at)).map(|at| at.port()).min_by_key(|other| other.abs_diff(port.number))
}

pub(super) fn listener(question: &Question, way: &Way, port: Port, facts: Option<&EndFacts>) -> WalkStep {
    let (kind, server) = (StepKind::Listener, &way.ends[1]);
    let Some(facts) = facts else { return WalkStep::untested(kind, format!("could not ask {}", server.node)) };
    let (open, closed): (Vec<SocketAddr>, Vec<_>) = sockets(facts).partition(|at| accepts(way, at));
    if let Some(at) = open.iter().find(|at| at.port() == port.number) {
        if facts.unaccepted > 0 {
            let evidence =
                format!("the program in {server} accepts no connection on {at} (waiting: {})", facts.unaccepted);
            let cure = "the server hangs or is overloaded: read its log, and restart it";
            return WalkStep::failure(kind, evidence, cure).tolerated(true);
        }
        return WalkStep::ok(kind, format!("{} listens on {at}", server.endpoint.name));
    }
    if let Some(at) = closed.iter().find(|at| at.port() == port.number) {
        let cure = format!(
            "set the server's listen address to {}",
            if server.endpoint.addresses.iter().all(IpAddr::is_ipv4) { "0.0.0.0" } else { "::" }
        );
        return WalkStep::failure(kind, format!("{server} listens only on {at}"), cure);
    }
    let (evidence, others) =
        (format!("nothing listens on {port} in {server}"), open.iter().map(SocketAddr::port).collect::<BTreeSet<_>>());
    let Some(number) = nearest_port(way, port, facts).filter(|_| !server.endpoint.is_host()) else {
        return WalkStep::failure(kind, evidence, "read the server's log, and start the server");
    };
    let others: Vec<String> = others.iter().take(MAX_PORTS).map(u16::to_string).collect();
    WalkStep::failure(
        kind,
        evidence,
        format!("call a port on which the container itself listens: {}", others.join(", ")),
    )
    .run("", Question { port: Some(Port { number, ..port }), ..question.clone() }.command())
}

//! The steps of the path between the hosts, of the listener, and of the probe.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use pontoon_model::encryption::Transport;
use pontoon_model::port::Port;
use pontoon_model::service::Protocol;
use pontoon_proto::ShellCommand;
use pontoon_proto::v1::{EndFacts, PathTest, ProbeResult, StepKind};

use super::hosts::inside;
use super::{Question, WalkStep, Way};
use crate::doctor::UNTRACKED;

/// Maximum number of other ports in a message.
const MAX_PORTS: usize = 8;

/// Returns the tests of both ends. The probes of one end need the daemon of the other end.
fn tests(facts: [Option<&EndFacts>; 2]) -> Option<[&PathTest; 2]> {
    Some([facts[0]?.path.as_ref()?, facts[1]?.path.as_ref()?])
}

pub(super) fn tunnel(way: &Way, facts: [Option<&EndFacts>; 2]) -> WalkStep {
    let Some(tests) = tests(facts) else { return WalkStep::untested(StepKind::Tunnel, "a host cannot send probes") };
    let kind = if way.network.transports().sending == Transport::Plain { "VXLAN" } else { "WireGuard" };
    let [client, server] = way.ends.each_ref().map(|end| &end.node);
    let (place, port) = match tests.map(|test| test.hears) {
        [true, true] => return WalkStep::ok(StepKind::Tunnel, format!("{kind} works in both directions")),
        [true, false] => (format!("from {client} to {server}"), tests[1].port),
        [false, true] => (format!("from {server} to {client}"), tests[0].port),
        [false, false] => (format!("between {client} and {server}"), tests[1].port),
    };
    let untracked = if way.network.transports().sending == Transport::Plain { UNTRACKED } else { "" };
    let cure = format!("allow {port}/udp {place}, in each firewall on the way{untracked}");
    let step = WalkStep::failure(StepKind::Tunnel, format!("{kind} packets {place} are lost"), cure);
    let deaf = way.ends.iter().zip(tests).filter(|(_, test)| !test.hears);
    deaf.fold(step, |step, (end, test)| step.run(&end.node, test.opening.clone()))
}

pub(super) fn path(way: &Way, facts: [Option<&EndFacts>; 2]) -> WalkStep {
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

pub(super) fn listener(question: &Question, way: &Way, port: Port, facts: Option<&EndFacts>) -> WalkStep {
    let (kind, server) = (StepKind::Listener, &way.ends[1]);
    let Some(facts) = facts else { return WalkStep::untested(kind, format!("could not ask {}", server.node)) };
    let accepts = |at: &SocketAddr| {
        at.ip().to_canonical() == way.called || at.ip().is_unspecified() && (at.is_ipv6() || server.address.is_ipv4())
    };
    let (open, closed): (Vec<SocketAddr>, Vec<_>) =
        facts.listeners.iter().flat_map(|text| text.parse()).partition(accepts);
    if let Some(at) = open.iter().find(|at| at.port() == port.number) {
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
    let Some(&number) =
        others.iter().min_by_key(|other| other.abs_diff(port.number)).filter(|_| !server.endpoint.is_host())
    else {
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

pub(super) fn probe(question: &Question, way: &Way, facts: Option<&EndFacts>) -> WalkStep {
    let (kind, probes) = (StepKind::Probe, facts.map_or(&[][..], |facts| &facts.probes));
    let Some(last) = probes.last() else { return WalkStep::untested(kind, "not sent") };
    let protocol = question.port.map(|port| port.protocol);
    let probe = protocol
        .map_or("a ping", |protocol| if protocol == Protocol::Tcp { "a connection" } else { "an empty datagram" });
    let fails =
        |of: &ProbeResult| !of.error.is_empty() || of.round_trip_us.is_none() && protocol != Some(Protocol::Udp);
    let failed = probes
        .iter()
        .position(fails)
        .map(|at| (at, if probes[at].error.is_empty() { "no answer" } else { &probes[at].error }));
    match (failed, last.round_trip_us) {
        (None, Some(micros)) => WalkStep::ok(kind, format!("{probe} takes {:.2} ms", micros as f64 / 1000.0)),
        (None, None) => WalkStep::untested(kind, "an empty datagram was not refused; UDP need not answer"),
        (Some((0, error)), _) => {
            let listings =
                way.ends.iter().filter_map(|end| Some(format!("; on {}: {} nft list ruleset", end.node, inside(end)?)));
            let cure = format!(
                "look for an overloaded server, or for a firewall inside a container{}",
                listings.collect::<String>()
            );
            WalkStep::failure(kind, format!("{probe} to {} fails: {error}", way.ends[1]), cure)
        }
        (Some((_, error)), _) => {
            let cure = format!("see pontoon service inspect, and run pontoon doctor on {}", way.ends[0].node);
            WalkStep::failure(kind, format!("{} answers, but {probe} to its service fails: {error}", way.ends[1]), cure)
        }
    }
}

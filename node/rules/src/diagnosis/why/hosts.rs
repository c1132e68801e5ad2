//! The steps of daemons, containers and kernels.

use pontoon_model::container::Health;
use pontoon_model::id::Mac;
use pontoon_model::object::Endpoint;
use pontoon_proto::ShellCommand;
use pontoon_proto::v1::{EndFacts, StepKind};

use super::engines::{failed_check, is_in_loop, restart_loop};
use super::step::SilentNode;
use super::{ContainerPair, End, EndAnswer, Missing, NoAnswer, PairFacts, WalkStep};
use crate::cluster::hosts::Outage;
use crate::diagnosis::doctor::EngineSurvey;

/// Adds a command of Docker, or the same command of podman, if the container has one of these engines.
pub(super) fn docker(step: WalkStep, verb: &'static str, endpoint: &Endpoint, node: &str) -> WalkStep {
    if let Some(program) = endpoint.engine_program() {
        step.run(node, ShellCommand::new(program).words(verb).arg(&endpoint.name))
    } else {
        step
    }
}

/// Returns the step for a container that does not run.
pub(super) fn stopped(endpoint: &Endpoint, node: &str) -> WalkStep {
    let evidence = format!("{} on {node} does not run", endpoint.name);
    docker(WalkStep::failure(StepKind::Container, evidence, "start the container"), "start", endpoint, node)
        .followed_by(Missing::stopped(endpoint, node))
}

/// Returns the start of a command that runs in the network namespace of a container.
fn inside(end: &End) -> Option<ShellCommand> {
    let sandbox = end.endpoint.sandbox().filter(|sandbox| !sandbox.is_host())?;
    Some(ShellCommand::new("nsenter").value(format!("--net={}", sandbox.netns)))
}

/// Checks whether the daemons of both ends answer. Only the client's daemon can send the probe.
pub(super) fn daemons(pair: &ContainerPair, answers: &[EndAnswer; 2], works: bool) -> WalkStep {
    let client = &pair.client().node;
    let server = &pair.server().node;
    let [client_answer, server_answer] = answers;

    match (client_answer, server_answer) {
        (_, Err(silence @ NoAnswer::Outage(Outage::HostDown))) if !works => silent(server, *silence, ""),
        (Err(silence @ NoAnswer::Outage(Outage::HostDown)), _) => silent(client, *silence, ""),
        (Err(silence), _) => silent(client, *silence, "cannot test the connection: "),
        (_, Err(silence)) => silent(server, *silence, "").tolerated(works),
        _ if client == server => WalkStep::ok(StepKind::Host, format!("{client} answers")),
        _ => WalkStep::ok(StepKind::Host, format!("{client} and {server} answer")),
    }
}

/// Returns the step for a node without an answer. The evidence begins with `effect`.
pub(super) fn silent(node: &str, silence: NoAnswer, effect: &str) -> WalkStep {
    let failure =
        |why: &str, cure: String| WalkStep::failure(StepKind::Host, format!("{effect}node {node} {why}"), cure);

    match silence {
        NoAnswer::Older => failure("has an older daemon", format!("upgrade pontoond on {node}")),
        NoAnswer::Unexplained => WalkStep {
            silent_node: Some(Box::new(SilentNode(node.into()))),
            ..failure("does not answer this node", format!("ask on {node}"))
        },
        NoAnswer::Outage(outage) => {
            let down = |cure| failure(&format!("is down: {}", outage.cause()), cure);
            let unreached = |cure| WalkStep { silent_node: Some(Box::new(SilentNode(node.into()))), ..down(cure) };
            match outage {
                Outage::HostDown => unreached(format!("start the host of {node}, or repair its link")),
                Outage::PortBlocked => {
                    unreached(format!("allow the ports of pontoond between the hosts; see pontoon doctor on {node}"))
                }
                Outage::DaemonDown | Outage::DaemonHung => {
                    down("start the daemon; new containers and their names need it".to_owned())
                        .run(node, "systemctl restart pontoond".to_owned())
                }
                Outage::DataLost | Outage::OtherNode | Outage::Recovered => down("see pontoon status".to_owned()),
            }
        }
    }
}

impl WalkStep {
    /// Returns the step for a node that has given no answer about its containers.
    #[doc(hidden)]
    pub fn of_silence(node: &str, silence: NoAnswer) -> Self {
        silent(node, silence, "")
    }
}

/// Checks whether both containers run, and whether the server is healthy.
pub(super) fn containers(pair: &ContainerPair, facts: PairFacts<'_>, works: bool) -> WalkStep {
    let [client, server] = &pair.ends;
    let ends = [(client, facts.client), (server, facts.server)];

    for (end, facts) in ends {
        if facts.is_some_and(|facts| !facts.runs) {
            return stopped(&end.endpoint, &end.node);
        }
    }
    for (end, facts) in ends {
        if facts.is_some_and(|facts| facts.paused) {
            let step = WalkStep::failure(StepKind::Container, format!("{end} is paused"), "resume the container");
            return docker(step, "unpause", &end.endpoint, &end.node);
        }
    }

    let Some(server_facts) = facts.server else {
        return WalkStep::untested(StepKind::Container, format!("could not ask {}", server.node));
    };
    if let Some(run) = server_facts.run.as_ref().filter(|run| is_in_loop(run)) {
        return restart_loop(run, &server.node).tolerated(works);
    }

    let warning =
        |state, cure| WalkStep::failure(StepKind::Container, format!("{server} {state}"), cure).tolerated(true);
    let run = if facts.client.is_some() { "both run".to_owned() } else { format!("{server} runs") };
    match server.endpoint.service.health {
        Some(Health::Unhealthy)
            if let Some(step) = server_facts.run.as_ref().and_then(|run| failed_check(run, &server.node)) =>
        {
            step.tolerated(true)
        }
        Some(Health::Unhealthy) => {
            docker(warning("is unhealthy", "read its log, and restart it"), "restart", &server.endpoint, &server.node)
        }
        Some(Health::Starting) => warning("has not passed a health check yet", "wait for the container"),
        Some(Health::Healthy) => WalkStep::ok(StepKind::Container, format!("{run}, and the server is healthy")),
        None => WalkStep::ok(StepKind::Container, run),
    }
}

/// Checks the objects of one end, and the container's own route to the other end.
pub(super) fn kernel(kind: StepKind, own: &End, peer: &End, facts: Option<&EndFacts>) -> WalkStep {
    let node = &own.node;
    let doctor = format!("run pontoon doctor on {node}");
    let Some(facts) = facts else { return WalkStep::untested(kind, format!("could not ask {node}")) };

    if !facts.knows_peer {
        WalkStep::failure(kind, format!("{node} has not learnt of {peer}"), doctor)
    } else if facts.failure.starts_with(EngineSurvey::NO_ANSWER) {
        let evidence = format!("cannot test the connection: {node} is slow, and has not finished its tests");
        WalkStep::failure(kind, evidence, format!("check the load of {node}, and ask again"))
    } else if !facts.failure.is_empty() {
        WalkStep::failure(kind, format!("the kernel of {node} lacks an object: {}", facts.failure), doctor)
    } else if facts.source.parse() != Ok(own.address) {
        wrong_route(kind, own, peer)
    } else if facts.static_mac.parse().is_ok_and(|mac: Mac| mac != peer.endpoint.mac) {
        wrong_neighbour(kind, own, peer, &facts.static_mac)
    } else {
        let repaired = if facts.repairs > 0 { ", after an update just now" } else { "" };
        WalkStep::ok(kind, format!("{node} has its interfaces, entries and routes{repaired}"))
    }
}

fn wrong_route(kind: StepKind, own: &End, peer: &End) -> WalkStep {
    let evidence = format!("a route in {own} leads {} away from the network", peer.address);
    let cure = "correct the route or its rule, and the program that has set it, such as a VPN";
    let step = WalkStep::failure(kind, evidence, cure);
    let (Some(inside), Some(placement)) = (inside(own), &own.endpoint.placement) else { return step };

    let route = inside.clone().words("ip route replace").value(peer.address);
    let route = route.option("dev", &placement.ifname).option("src", own.address);

    // A VPN has its routes in a table of its own.
    let rule = inside.words(if peer.address.is_ipv4() { "ip rule add" } else { "ip -6 rule add" });
    let rule = rule.option("to", peer.address).words("lookup main");

    step.run(&own.node, route.and(rule))
}

fn wrong_neighbour(kind: StepKind, own: &End, peer: &End, mac: &str) -> WalkStep {
    let evidence =
        format!("a static ARP entry in {own} leads {} to {mac}, but {peer} has {}", peer.address, peer.endpoint.mac);
    let step = WalkStep::failure(kind, evidence, "remove the entry, and correct the program that has set it");

    match inside(own) {
        Some(inside) => step.run(&own.node, inside.words("ip neigh flush nud permanent to").value(peer.address)),
        None => step,
    }
}

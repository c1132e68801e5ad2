//! Explains a connection: [`ways`] finds the pairs of containers in the state, the daemon asks their hosts, and [`walk`]
//! turns the facts into steps.
//!
//! - `question`: the user's words
//! - `ends`: the clients and the servers behind the names
//! - `absent`: the step for a name without a running container
//! - `hosts`: the steps of daemons, containers and kernels
//! - `packets`: the steps of the path, the listener and the probe

mod absent;
mod ends;
mod hosts;
mod packets;
mod question;

use std::net::IpAddr;

use pontoon_model::object::{Endpoint, Network};
use pontoon_proto::v1::{self, Level, StepKind};

pub use self::ends::{Knowledge, ways};
pub use self::question::Question;
use crate::hosts::Outage;

/// Maximum number of pairs that one question tests.
pub const MAX_WAYS: usize = 16;

/// A step with its result.
#[derive(Debug, Clone, PartialEq)]
pub struct WalkStep(v1::WhyStep);

impl WalkStep {
    fn new(kind: StepKind, level: Level, evidence: impl Into<String>) -> Self {
        Self(v1::WhyStep { kind: kind.into(), level: level.into(), evidence: evidence.into(), ..Default::default() })
    }

    fn ok(kind: StepKind, evidence: impl Into<String>) -> Self {
        Self::new(kind, Level::Ok, evidence)
    }

    fn untested(kind: StepKind, reason: impl Into<String>) -> Self {
        Self::new(kind, Level::Unspecified, reason)
    }

    fn failure(kind: StepKind, evidence: impl Into<String>, cure: impl Into<String>) -> Self {
        Self(v1::WhyStep { cure: cure.into(), ..Self::new(kind, Level::Failure, evidence).0 })
    }

    /// Adds a command for a node, or for any node.
    fn run(mut self, node: &str, line: impl Into<String>) -> Self {
        self.0.commands.push(v1::CureCommand { node_name: node.to_owned(), line: line.into() });
        self
    }

    /// Turns a failure into a warning if the connection works all the same.
    fn tolerated(mut self, works: bool) -> Self {
        if works && self.fails() {
            self.0.set_level(Level::Warning);
        }
        self
    }

    fn fails(&self) -> bool {
        self.0.level() == Level::Failure
    }
}

/// One end of a connection.
#[derive(Debug, Clone)]
pub struct End {
    /// Endpoint.
    pub endpoint: Endpoint,
    node: String,
    address: IpAddr,
}

impl std::fmt::Display for End {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} on {}", self.endpoint.name, self.node)
    }
}

/// A client and a server, with everything that the state says about their connection.
#[derive(Debug, Clone)]
pub struct Way {
    /// The client and the server.
    pub ends: [End; 2],
    /// Address at which the server gets the connection: its own address, or a movable address.
    called: IpAddr,
    network: Network,
    /// Address and step of the service that the client calls.
    service: Option<(IpAddr, WalkStep)>,
    /// Addresses that are right for the called name.
    expected: Vec<IpAddr>,
    policy: WalkStep,
}

/// Reason why a node has given no facts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Silence {
    /// The node does not answer.
    Outage(Outage),
    /// The daemon does not know the question.
    Older,
    /// The cause is unknown, as for a node behind NAT.
    Unexplained,
}

/// Answer of the node of one end.
pub type Gathered = Result<v1::EndFacts, Silence>;

impl Way {
    /// Returns the questions for the nodes of both ends. A probe that the policy refuses would appear in the suggestions
    /// for rules.
    pub fn questions(&self, question: &Question) -> [v1::EndQuestion; 2] {
        let [client, server] = &self.ends;
        let of = |own: &End, peer: &End| v1::EndQuestion {
            endpoint: own.endpoint.id.0,
            peer: peer.endpoint.id.0,
            peer_address: peer.address.to_string(),
            port: question.port.map(|port| port.to_string()).unwrap_or_default(),
            ..Default::default()
        };
        let probed = [self.called].into_iter().chain(self.service.as_ref().map(|(address, _)| *address));
        let probed = probed.filter(|_| !self.policy.fails()).map(|to| to.to_string()).collect();
        let resolves = client.endpoint.owner().gets_dns() && question.to.address.is_none();
        let name = if resolves { question.to.name.clone() } else { String::new() };
        [v1::EndQuestion { probed, name, ..of(client, server) }, of(server, client)]
    }
}

/// Returns the steps of a connection up to its first failure. An answered probe outweighs the indirect tests.
pub fn walk(question: &Question, way: &Way, gathered: &[Gathered; 2]) -> Vec<WalkStep> {
    let facts = gathered.each_ref().map(|facts| facts.as_ref().ok());
    let works = facts[0].and_then(|facts| facts.probes.first()).is_some_and(|probe| probe.round_trip_us.is_some());
    let [client, server] = &way.ends;
    let shared = format!("{} has both: {} and {}", way.network.name, client.address, server.address);
    let mut steps = vec![hosts::name(question, way, facts), WalkStep::ok(StepKind::Network, shared)];
    steps.extend(way.service.iter().map(|(_, step)| step.clone()));
    steps.extend([hosts::daemons(way, gathered, works), hosts::containers(way, facts), way.policy.clone()]);
    steps.push(hosts::kernel(StepKind::Sender, client, server, facts[0]).tolerated(works));
    if client.endpoint.node != server.endpoint.node {
        steps.extend([packets::tunnel(way, facts).tolerated(works), packets::path(way, facts)]);
    }
    steps.push(hosts::kernel(StepKind::Receiver, server, client, facts[1]).tolerated(works));
    steps.extend(question.port.map(|port| packets::listener(question, way, port, facts[1]).tolerated(works)));
    steps.push(packets::probe(question, way, facts[0]));
    steps.truncate(steps.iter().position(WalkStep::fails).map_or(steps.len(), |failed| failed + 1));
    steps
}

/// Joins the walks of one pair over IPv4 and over IPv6. Most clients try both families, but not all.
pub fn of_families(mut walks: Vec<Vec<WalkStep>>) -> Vec<WalkStep> {
    let (failed, family) = match walks.iter().map(|steps| steps.iter().any(WalkStep::fails)).collect::<Vec<_>>()[..] {
        [true, false] => (0, "IPv4"),
        [false, true] => (1, "IPv6"),
        _ => return walks.into_iter().next().unwrap_or_default(),
    };
    let tolerate = |mut step: WalkStep| {
        if step.fails() {
            step.0.evidence = format!("{family} fails: {}", step.0.evidence);
        }
        step.tolerated(true)
    };
    walks.swap_remove(failed).into_iter().map(tolerate).collect()
}

/// Returns the answer with the worst of the walks: the walk with the earliest failure.
pub fn verdict(question: &Question, walks: Vec<Vec<WalkStep>>) -> v1::WhyResponse {
    let has = |steps: &[WalkStep], level| steps.iter().any(|step| step.0.level() == level);
    let (all, failed) = (walks.len(), walks.iter().filter(|steps| has(steps, Level::Failure)).count());
    let worst = walks.into_iter().min_by_key(|steps| {
        (steps.iter().position(WalkStep::fails).unwrap_or(usize::MAX), !has(steps, Level::Warning))
    });
    let steps: Vec<v1::WhyStep> = worst.into_iter().flatten().map(|step| step.0).collect();
    let (from, to) = (&question.from, question.target());
    let pairs = |count| if all > 1 { format!(" ({count} of {all} pairs of containers)") } else { String::new() };
    let summary = match [Level::Failure, Level::Warning].map(|level| steps.iter().find(|step| step.level() == level)) {
        [Some(step), _] => format!("{from} to {to}{}: {}", pairs(failed), step.evidence),
        [None, Some(step)] => format!("{from} reaches {to}, but {}", step.evidence),
        [None, None] => format!("{from} reaches {to}{}", pairs(all)),
    };
    v1::WhyResponse { works: failed == 0, summary, steps, warnings: Vec::new() }
}

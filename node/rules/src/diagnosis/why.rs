//! Explains a connection: [`ways`] finds the pairs of containers in the state, the daemon asks their hosts, and [`walk`]
//! turns the facts into steps.
//!
//! - `question`: the user's words
//! - `ends`: the clients and the servers behind the names
//! - `absent`: the step for a name without a running container
//! - `engines`: what the engines know of such a name
//! - `step`: a step, and its further question
//! - `names`: the step of the client's resolver
//! - `hosts`: the steps of daemons, containers and kernels
//! - `packets`: the steps of the path and the listener
//! - `probes`: the step of the real packets
//! - `call`: connections from outside, to a host's port, and to the outside

mod absent;
mod call;
mod ends;
mod engines;
mod hosts;
mod names;
mod packets;
mod probes;
mod question;
mod step;

use std::net::IpAddr;

use pontoon_model::encryption::Transport;
use pontoon_model::object::{Endpoint, Network};
use pontoon_proto::v1::{self, Level, StepKind};

pub use self::call::{Call, Callee, Caller};
pub use self::ends::{Knowledge, ways};
pub use self::names::RESOLVER;
use self::probes::Probing;
pub use self::question::Question;
use self::step::until_failure;
pub use self::step::{FollowUp, Missing, WalkStep};
use crate::cluster::hosts::Outage;
use crate::diagnosis::trace::{Stage, Station, TracePlan};

/// Maximum number of pairs that one question tests.
pub const MAX_WAYS: usize = 16;

/// One end of a connection.
#[derive(Debug, Clone)]
pub struct End {
    /// Endpoint.
    pub endpoint: Endpoint,
    node: String,
    address: IpAddr,
}

impl End {
    fn station(&self) -> Station {
        Station::of(&self.endpoint, &self.node)
    }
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
    /// Trace of the tunnel between both hosts.
    tunnel: Option<TracePlan>,
    /// All holders of the called movable address, if there are several.
    rivals: Vec<String>,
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
        let Probing { probe, .. } = self.probing(question);
        let of_client =
            v1::EndQuestion { probed, name, samples: probe.samples, excused: probe.excused, ..of(client, server) };

        [of_client, of(server, client)]
    }

    fn is_encrypted(&self) -> bool {
        self.network.transports().sending != Transport::Plain
    }

    fn crosses_hosts(&self) -> bool {
        self.ends[0].endpoint.node != self.ends[1].endpoint.node
    }

    /// Returns the probes to the server's own address.
    fn probing(&self, question: &Question) -> Probing {
        let [client, server] = self.ends.each_ref().map(End::station);
        let mut stages = Vec::new();
        if self.crosses_hosts() && !self.is_encrypted() {
            stages.extend([&client, &server].map(|end| Stage::wrapped(end.its_host())));
        }
        stages.push(Stage::plain([server]));

        let probe = probes::to(self.called, question.port, !self.ends[1].endpoint.is_host());
        let probe = v1::ProbeQuestion { excused: self.policy.shown.level() == Level::Warning, ..probe };
        Probing { client, probe, stages, server: self.ends[1].to_string() }
    }
}

/// Returns the steps of a connection up to its first failure. An answered probe outweighs the indirect tests.
pub fn walk(question: &Question, way: &Way, gathered: &[Gathered; 2]) -> Vec<WalkStep> {
    let facts = gathered.each_ref().map(|facts| facts.as_ref().ok());
    let results = facts[0].map_or(&[][..], |facts| &facts.probes);
    let works = results.first().is_some_and(probes::is_answered);
    let [client, server] = &way.ends;

    let shared = format!("{} has both: {} and {}", way.network.name, client.address, server.address);
    let mut steps = vec![names::of_server(question, way, facts), WalkStep::ok(StepKind::Network, shared)];
    steps.extend(way.service.iter().map(|(_, step)| step.clone()));
    steps.extend([hosts::daemons(way, gathered, works), hosts::containers(way, facts, works)]);

    let listener = question.port.map(|port| packets::listener(question, way, port, facts[1]).tolerated(works));
    // A rule for a port without a server would not help.
    steps.extend(listener.clone().filter(|listener| listener.fails() && way.policy.fails()));
    steps.push(way.policy.clone());

    steps.push(hosts::kernel(StepKind::Sender, client, server, facts[0]).tolerated(works));
    steps.extend(packets::between_hosts(way, facts, results.first()));
    steps.push(hosts::kernel(StepKind::Receiver, server, client, facts[1]).tolerated(works));
    steps.extend(listener);
    steps.push(probes::of_way(question, way, results));
    until_failure(steps)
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
            step.shown.evidence = format!("{family} fails: {}", step.shown.evidence);
        }
        step.tolerated(true)
    };
    walks.swap_remove(failed).into_iter().map(tolerate).collect()
}

/// Returns the answer with the worst of the walks: the walk with the earliest failure.
pub fn verdict(question: &Question, walks: Vec<Vec<WalkStep>>) -> v1::WhyResponse {
    let has = |steps: &[WalkStep], level| steps.iter().any(|step| step.shown.level() == level);
    let (all, failed) = (walks.len(), walks.iter().filter(|steps| has(steps, Level::Failure)).count());
    let worst = walks.into_iter().min_by_key(|steps| {
        (
            steps.iter().position(WalkStep::fails).unwrap_or(usize::MAX),
            !has(steps, Level::Warning),
            !has(steps, Level::Unspecified),
        )
    });
    let steps: Vec<v1::WhyStep> = worst.into_iter().flatten().map(|step| step.shown).collect();
    let (from, to) = (&question.from, question.target());
    let pairs = |count| if all > 1 { format!(" ({count} of {all} pairs of containers)") } else { String::new() };
    let summary = match [Level::Failure, Level::Warning].map(|level| steps.iter().find(|step| step.level() == level)) {
        [Some(step), _] => format!("{from} to {to}{}: {}", pairs(failed), step.evidence),
        _ if let Some(last) = steps.last().filter(|last| last.level() == Level::Unspecified) => {
            format!("{from} may reach {to}: {}", last.evidence)
        }
        [None, Some(step)] => format!("{from} reaches {to}, but {}", step.evidence),
        [None, None] => format!("{from} reaches {to}{}", pairs(all)),
    };
    v1::WhyResponse { works: failed == 0, summary, steps, warnings: Vec::new() }
}

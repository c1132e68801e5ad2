//! Explains a connection: [`find_pairs`] finds the pairs of containers in the state, the daemon asks their hosts, and
//! [`walk`] turns the facts into steps.
//!
//! - `question`: the user's words
//! - `ends`: the clients and the servers behind the names
//! - `absent`: the step for a name without a running container
//! - `waiting`: the steps for containers that wait for a rival
//! - `engines`: what the engines know of such a name
//! - `silence`: the way to a host that answers nothing
//! - `step`: a step, and its further question
//! - `names`: the step of the client's resolver
//! - `labels`: the label that was meant to allow a connection
//! - `moved`: the steps for a server whose address has changed
//! - `hosts`: the steps of daemons, containers and kernels
//! - `packets`: the steps of the path and the listener
//! - `probes`: the step of the real packets
//! - `confirmation`: the further test of a connection that has opened
//! - `call`: connections from outside, to a host's port, and to the outside
//! - `egress`: the step of the client's egress rules
//! - `default_routes`: calls to the address on a container's default route

mod absent;
mod call;
mod confirmation;
mod default_routes;
mod egress;
mod ends;
mod engines;
mod hosts;
mod labels;
mod moved;
mod names;
mod packets;
mod probes;
mod question;
mod silence;
mod step;
mod waiting;

use std::net::IpAddr;

use pontoon_model::encryption::Transport;
use pontoon_model::id::NodeId;
use pontoon_model::object::{Endpoint, Network};
use pontoon_proto::v1::{self, Level, StepKind};

#[doc(hidden)]
pub use self::call::CallSource as Caller;
#[doc(hidden)]
pub use self::call::first_upstream;
pub use self::call::{Call, CallSource, Callee};
#[doc(hidden)]
pub use self::egress::{CalledAddress, RestrictedClient};
pub use self::ends::{ClusterFacts, find_pairs};
pub use self::names::RESOLVER;
use self::probes::Probing;
pub use self::question::Question;
#[doc(hidden)]
pub use self::silence::DaemonCall;
use self::step::until_failure;
pub use self::step::{FollowUp, Missing, WalkStep};
use crate::cluster::hosts::Outage;
use crate::diagnosis::trace::{Stage, TracePlan, Waypoint};

/// Maximum number of pairs that one question tests.
pub const MAX_PAIRS: usize = 16;

/// One end of a connection.
#[derive(Debug, Clone)]
pub struct End {
    /// Endpoint.
    pub endpoint: Endpoint,
    /// Name of the endpoint's node.
    node: String,
    /// The endpoint's address in the tested family.
    address: IpAddr,
    /// True if the daemon answers the container's queries.
    gets_names: bool,
}

impl End {
    /// Returns whether the daemon answers at the address of each name server, and not only at Docker's resolver.
    fn has_names_at_any_server(&self) -> bool {
        self.gets_names && !self.endpoint.is_of_docker()
    }

    fn waypoint(&self) -> Waypoint {
        Waypoint::of(&self.endpoint, &self.node)
    }

    /// Returns the question for the node of this end, without probes and without a name to resolve.
    fn question_about(&self, peer: &Self, question: &Question) -> v1::EndQuestion {
        v1::EndQuestion {
            endpoint: self.endpoint.id.0,
            peer: peer.endpoint.id.0,
            peer_address: peer.address.to_string(),
            port: question.port.map(|port| port.to_string()).unwrap_or_default(),
            ..Default::default()
        }
    }
}

impl std::fmt::Display for End {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} on {}", self.endpoint.name, self.node)
    }
}

/// A client and a server, with everything that the state says about their connection.
#[derive(Debug, Clone)]
pub struct ContainerPair {
    /// The client and the server.
    pub ends: [End; 2],
    /// Address at which the server gets the connection: its own address, or a movable address.
    called: IpAddr,
    network: Network,
    /// Service, or former address of the server, that the client calls.
    service: Option<CalledService>,
    /// Warning about an address that the client may still know for the name.
    lost_address: Option<WalkStep>,
    /// Addresses that are right for the called name.
    expected: Vec<IpAddr>,
    /// Step of the network's policy, or of a host's closed port.
    policy: WalkStep,
    /// Trace of the tunnel between both hosts.
    tunnel: Option<TracePlan>,
    /// True if NAT hides one of the hosts.
    has_nat: bool,
    /// All holders of the called movable address, if there are several.
    rivals: Vec<String>,
    /// Warning about a container that waits for the server.
    waiting: Option<WalkStep>,
    /// The called name, if it also leads to other containers.
    shared_name: Option<SharedName>,
}

/// The service between a client and its server.
#[derive(Debug, Clone)]
struct CalledService {
    /// The service's address in the tested family.
    address: IpAddr,
    /// Step that counts the ready backends.
    step: WalkStep,
}

/// A name of several containers that are no replicas of one another.
#[derive(Debug, Clone, PartialEq, Eq)]
struct SharedName {
    name: String,
    /// The containers, each with its node.
    containers: Vec<String>,
}

/// The ends of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ends {
    /// Two containers on a network.
    Inside,
    /// A container, and a server outside its networks.
    Outbound,
    /// A node that stands in for a client outside the cluster, and a host.
    Inbound,
}

/// The further test of a TCP connection that has opened.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq)]
pub struct Confirmation {
    probing: Probing,
    /// Name or address that the client calls.
    name: String,
    port: u16,
    ends: Ends,
    /// False if a policy or an egress rule would record a ping.
    may_ping: bool,
}

/// The hosts that repeat a failed call to the outside.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq)]
pub struct Comparison {
    /// Ids and names of the hosts. The client's host is the first.
    hosts: Vec<(NodeId, String)>,
    /// Address of the client's host.
    own_address: IpAddr,
    probe: v1::ProbeQuestion,
}

/// Reason why a node has given no facts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoAnswer {
    /// The node does not answer.
    Outage(Outage),
    /// The daemon does not know the question.
    Older,
    /// The cause is unknown.
    Unexplained,
}

/// Answer of the node of one end.
pub type EndAnswer = Result<v1::EndFacts, NoAnswer>;

/// Facts about both ends of a pair. `None`: the node of that end has not answered.
#[derive(Debug, Clone, Copy)]
struct PairFacts<'a> {
    /// Facts from the client's node.
    client: Option<&'a v1::EndFacts>,
    /// Facts from the server's node.
    server: Option<&'a v1::EndFacts>,
}

impl<'a> PairFacts<'a> {
    fn of(answers: &'a [EndAnswer; 2]) -> Self {
        let [client, server] = answers;
        Self { client: client.as_ref().ok(), server: server.as_ref().ok() }
    }
}

impl ContainerPair {
    /// Returns the questions for the client's node and for the server's node.
    pub fn questions(&self, question: &Question) -> [v1::EndQuestion; 2] {
        let [client, server] = &self.ends;

        // A probe that the policy refuses would appear in the suggestions for rules.
        let mut probed = Vec::new();
        if !self.policy.fails() {
            probed.push(self.called.to_string());
            probed.extend(self.service.iter().map(|service| service.address.to_string()));
        }

        let resolves = client.gets_names && question.to.address.is_none();
        let name = if resolves { question.to.name.clone() } else { String::new() };
        let Probing { probe, .. } = self.probing(question);
        let for_client = v1::EndQuestion {
            probed,
            name,
            samples: probe.samples,
            excused: probe.excused,
            ..client.question_about(server, question)
        };

        [for_client, server.question_about(client, question)]
    }

    fn client(&self) -> &End {
        let [client, _] = &self.ends;
        client
    }

    fn server(&self) -> &End {
        let [_, server] = &self.ends;
        server
    }

    fn is_encrypted(&self) -> bool {
        self.network.transports().sending != Transport::Plain
    }

    fn crosses_hosts(&self) -> bool {
        self.client().endpoint.node != self.server().endpoint.node
    }

    /// Returns the probes to the server's own address.
    fn probing(&self, question: &Question) -> Probing {
        let [client, server] = &self.ends;

        // WireGuard hides the tag of a probe, so only plain VXLAN shows the probes on the hosts.
        let mut stages = Vec::new();
        if self.crosses_hosts() && !self.is_encrypted() {
            stages.push(Stage::wrapped(client.waypoint().its_host()));
            stages.push(Stage::wrapped(server.waypoint().its_host()));
        }
        stages.push(Stage::plain([server.waypoint()]));

        // The step of the policy is a warning if an audit lets the connection pass without a rule.
        let excused = self.policy.message.level() == Level::Warning;
        let is_container = !server.endpoint.is_host();
        let probe = v1::ProbeQuestion { excused, ..probes::to(self.called, question.port, is_container) };

        Probing { client: client.waypoint(), probe, stages, server: server.to_string() }
    }
}

/// Returns the steps of a connection up to its first failure. An answered probe outweighs the indirect tests.
/// `answers`: the answers of the client's node and of the server's node.
pub fn walk(question: &Question, pair: &ContainerPair, answers: &[EndAnswer; 2]) -> Vec<WalkStep> {
    let [client, server] = &pair.ends;
    let facts = PairFacts::of(answers);
    let results = facts.client.map_or(&[][..], |facts| &facts.probes);
    let works = results.first().is_some_and(probes::is_answered);

    let shared = format!("{} has both: {} and {}", pair.network.name, client.address, server.address);
    let name =
        WalkStep { shared_name: pair.shared_name.clone().map(Box::new), ..names::of_server(question, pair, facts) };
    let mut steps = vec![name, WalkStep::ok(StepKind::Network, shared)];
    steps.extend(pair.lost_address.clone());
    steps.extend(pair.service.iter().map(|service| service.step.clone()));
    steps.push(hosts::daemons(pair, answers, works));
    steps.push(hosts::containers(pair, facts, works));
    steps.extend(pair.waiting.clone());

    let listener = question.port.map(|port| packets::listener(question, pair, port, facts.server, works));
    // If both fail, the listener precedes the policy: a rule for a port without a server would not help.
    steps.extend(listener.clone().filter(|listener| listener.fails() && pair.policy.fails()));
    steps.push(pair.policy.clone());

    steps.push(hosts::kernel(StepKind::Sender, client, server, facts.client).tolerated(works));
    steps.extend(packets::between_hosts(pair, facts, results.first()));
    steps.push(hosts::kernel(StepKind::Receiver, server, client, facts.server).tolerated(works));
    steps.extend(listener);
    steps.push(probes::of_pair(question, pair, results));
    steps.extend(default_routes::of_pair(pair, facts));

    until_failure(steps)
}

/// Joins the walks of one pair over IPv4 and over IPv6. Most clients try both families, but not all.
pub fn of_families(mut walks: Vec<Vec<WalkStep>>) -> Vec<WalkStep> {
    let fails: Vec<bool> = walks.iter().map(|steps| has_level(steps, Level::Failure)).collect();
    let (failed_walk, family) = match fails[..] {
        [true, false] => (0, "IPv4"),
        [false, true] => (1, "IPv6"),
        _ => return walks.into_iter().next().unwrap_or_default(),
    };

    let tolerate = |mut step: WalkStep| {
        if step.fails() {
            step.message.evidence = format!("{family} fails: {}", step.message.evidence);
        }
        step.tolerated(true)
    };
    walks.swap_remove(failed_walk).into_iter().map(tolerate).collect()
}

/// Returns the answer with the worst of the walks: the walk with the earliest failure.
pub fn verdict(question: &Question, walks: Vec<Vec<WalkStep>>) -> v1::WhyResponse {
    let all = walks.len();
    let failed = walks.iter().filter(|steps| has_level(steps, Level::Failure)).count();

    let has_listener = walks.iter().flatten().any(packets::is_listening);

    // On a tie, a walk with a warning is worse, and then a walk with an untested step.
    let worst = walks.into_iter().min_by_key(|steps| {
        let first_failure = steps.iter().position(WalkStep::fails).unwrap_or(usize::MAX);
        (first_failure, !has_level(steps, Level::Warning), !has_level(steps, Level::Unspecified))
    });
    let shared_name = worst.iter().flatten().find_map(|step| step.shared_name.clone());
    let mut steps: Vec<v1::WhyStep> = worst.into_iter().flatten().map(|step| step.message).collect();

    if has_listener {
        steps.iter_mut().for_each(packets::blame_odd_server);
    }

    let mut warnings = Vec::new();
    match (shared_name, steps.last_mut()) {
        (Some(name), Some(failure)) if (1..all).contains(&failed) => name.explain(failure),
        (Some(name), _) => warnings.push(name.to_string()),
        (None, _) => {}
    }

    let summary = summary(question, &steps, failed, all);
    v1::WhyResponse { works: failed == 0, summary, steps, warnings }
}

fn has_level(steps: &[WalkStep], level: Level) -> bool {
    steps.iter().any(|step| step.message.level() == level)
}

/// Sums up the steps of the worst walk in one line. `failed` and `all` count the pairs of containers.
fn summary(question: &Question, steps: &[v1::WhyStep], failed: usize, all: usize) -> String {
    let from = &question.from;
    let to = question.target();
    let pairs = |count| if all > 1 { format!(" ({count} of {all} pairs of containers)") } else { String::new() };
    let first_with = |level| steps.iter().find(|step| step.level() == level);
    // A measured loss also explains the warnings before it, such as a silent daemon.
    let loss = steps.iter().find(|step| probes::has_loss(step));

    if let Some(failure) = first_with(Level::Failure) {
        format!("{from} to {to}{}: {}", pairs(failed), failure.evidence)
    } else if let Some(untested) = steps.last().filter(|last| last.level() == Level::Unspecified) {
        format!("{from} may reach {to}: {}", untested.evidence)
    } else if let Some(warning) = loss.or_else(|| first_with(Level::Warning)) {
        format!("{from} reaches {to}, but {}", warning.evidence)
    } else {
        format!("{from} reaches {to}{}", pairs(all))
    }
}

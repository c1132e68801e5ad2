//! Connections that leave the networks: from outside, to a host's port, and to the outside.
//!
//! [`ClusterFacts::caller`] finds who sends the probes, [`ClusterFacts::callee`] finds the address, and [`ClusterFacts::call`]
//! finds the published port, or the port of `docker run -p`, behind the address.

mod comparison;
mod forwarded;
mod lookups;
mod published;
mod restricted;

use std::net::IpAddr;

use ipnet::IpNet;
use pontoon_model::id::NodeId;
use pontoon_model::object::{Endpoint, Node, NodeState};
use pontoon_proto::v1::{EndQuestion, ProbeQuestion, ProbeResult, Resolution, StepKind};

use self::forwarded::Forwarded;
pub use self::lookups::first_upstream;
use self::published::Published;
use super::absent::network_of;
use super::probes::{self, Probing};
use super::{
    ClusterFacts, Comparison, Confirmation, ContainerPair, End, EndAnswer, FollowUp, NoAnswer, Question, WalkStep,
    hosts, names, until_failure,
};
use crate::cluster::hosts::Outage;
use crate::diagnosis::trace::{Stage, Waypoint};
use crate::features::dns::gets_names;
use crate::features::one_interface;

/// The word for a client outside the cluster. A container with this name takes precedence.
const OUTSIDE: &str = "outside";

/// The client of a call.
#[derive(Debug, Clone)]
pub enum CallSource {
    /// A machine outside, for which another node stands in.
    Outside,
    /// A container.
    Container(Box<End>),
}

/// The called address.
#[derive(Debug, Clone)]
pub struct Callee {
    /// Address.
    pub address: IpAddr,
    /// Node with the address.
    pub owner: Option<NodeId>,
    /// Step of the client's resolver.
    resolved: Option<WalkStep>,
}

/// A connection to an address outside the networks.
#[derive(Debug, Clone)]
pub struct Call {
    /// Steps that the state decides.
    known: Vec<WalkStep>,
    /// Probes from the client to the address.
    probing: Probing,
    /// Published port behind the address.
    published: Option<Published>,
    /// Port of `docker run -p` behind the address, if no service has the port.
    forwarded: Option<Forwarded>,
    /// Step for a refused port, if a similar `-p` exists.
    near_miss: Option<WalkStep>,
    /// True if a node has the address.
    is_to_host: bool,
    /// Step that replaces a success, because the probes have not come from outside.
    doubt: Option<WalkStep>,
    /// Step for a client container that has no route to the address.
    without_route: Option<WalkStep>,
    /// Further test after a success.
    confirmation: Option<Confirmation>,
    /// Further test after a failure.
    comparison: Option<Comparison>,
    /// True if the sender stands in for all clients outside the cluster.
    is_from_outside: bool,
}

impl End {
    /// Returns the question that resolves a name in this container.
    pub fn resolving(&self, name: &str) -> EndQuestion {
        let endpoint = self.endpoint.id.0;
        let peer_address = self.address.to_string();
        let name = if self.gets_names { name.to_owned() } else { String::new() };

        EndQuestion { endpoint, peer: endpoint, peer_address, name, ..EndQuestion::default() }
    }
}

fn failure(kind: StepKind, evidence: String, cure: &str) -> WalkStep {
    WalkStep::failure(kind, evidence, cure)
}

/// Returns the step for an address that no probe can test.
fn untestable(address: IpAddr) -> WalkStep {
    let evidence = format!("cannot test {address}, which is no address of another machine");
    failure(StepKind::Name, evidence, "use the address of the server's host")
}

impl ClusterFacts<'_> {
    /// Returns the client, if the question may be about an address outside the client's networks.
    pub fn caller(&self, question: &Question) -> Option<CallSource> {
        let Ok(clients) = self.clients(question) else {
            return (question.from.name == OUTSIDE).then_some(CallSource::Outside);
        };

        let to = &question.to;
        let has_subnet = |own: &&Endpoint| to.address.is_some_and(|to| self.subnet_with(own, to).is_some());
        // On another network, only a used address counts. The client's calls to the others leave the host.
        let is_used = to.address.is_some() && self.everywhere(to).any(|found| network_of(&found).is_some());
        let is_inside = is_used || clients.iter().flatten().any(has_subnet);

        let mut interfaces = clients.iter().flatten();
        let calls_host = to.address.is_some_and(|to| interfaces.any(|own| self.has_host_at(own, to)));
        if is_inside && !calls_host || to.node.is_some() {
            return None;
        }

        let lacks_name = |interfaces: &&Vec<_>| {
            let found = self.find_for(interfaces, to);
            found.service.is_none() && found.running.is_empty() && found.stopped.is_none()
        };
        let endpoint = *clients.iter().find(lacks_name)?.first()?;

        let node = self.node(endpoint).to_owned();
        let client = End {
            endpoint: endpoint.clone(),
            node,
            address: *endpoint.addresses.first()?,
            gets_names: gets_names(self.state, endpoint),
        };
        Some(CallSource::Container(Box::new(client)))
    }

    /// Returns the name of an endpoint's network, and its subnet that has an address.
    fn subnet_with(&self, endpoint: &Endpoint, address: IpAddr) -> Option<(&str, IpNet)> {
        let network = self.state.networks.get(&endpoint.network)?;
        let subnet = network.subnets.iter().find(|subnet| subnet.cidr.contains(&address))?;
        Some((network.name.as_str(), subnet.cidr))
    }

    /// Returns whether an address is the gateway at which an endpoint's own host answers.
    fn has_host_at(&self, endpoint: &Endpoint, address: IpAddr) -> bool {
        let network = self.state.networks.get(&endpoint.network);
        let with_host = network.filter(|network| !network.internal && one_interface::is_wanted(network));

        with_host.is_some_and(|network| network.subnets.iter().any(|subnet| subnet.gateway == address))
    }

    /// Returns the node that a question calls by its name.
    pub fn called_node(&self, question: &Question) -> Option<&Node> {
        self.state.node_named(&question.to.name)
    }

    /// Returns the called address. `found`: the answer of the client's resolver. `absent`: the step if the name is
    /// meant for a container.
    ///
    /// # Errors
    /// The failed step, if the name has no address.
    pub fn callee(
        &self,
        question: &Question,
        caller: &CallSource,
        found: Option<&Resolution>,
        absent: WalkStep,
    ) -> Result<Callee, WalkStep> {
        let name = &question.to.name;
        let answer = found.and_then(|found| found.addresses.first()?.parse::<IpAddr>().ok());
        let node_address = self.called_node(question).map(|node| node.advertise.ip());
        let own_host = if let CallSource::Container(client) = caller { self.own_host(question, client) } else { None };

        let Some(address) = question.to.address.or(answer).or(node_address).or(own_host) else {
            return Err(match (caller, found) {
                (CallSource::Outside, _) => failure(
                    StepKind::Name,
                    format!("{name} is no node, and this host finds no address for that name"),
                    "use a name of pontoon node ls, or the address that the clients call",
                ),
                (CallSource::Container(client), Some(found)) if !self.is_cluster_name(name) => {
                    names::unresolved_outside(client, name, found)
                }
                _ => absent,
            });
        };

        let resolved = match (caller, found) {
            (CallSource::Container(client), Some(found)) if answer.is_some() => {
                let blocked = names::blocked(client, name, address, found);
                blocked.or_else(|| Some(names::resolved(client, name, &address.to_string(), found)))
            }
            _ => None,
        };

        let has_address = |node: &&Node| [node.advertise.ip(), node.data_addr].contains(&address);
        let named = question.to.node.as_ref().and_then(|node| self.state.find_node(node));
        let owner = self.state.nodes.values().find(has_address).or(named).map(|node| node.id);

        Ok(Callee { address: address.to_canonical(), owner, resolved })
    }

    /// Returns whether a name has a single label, or ends in `pontoon` or in the name of a network.
    fn is_cluster_name(&self, name: &str) -> bool {
        let Some((_, last)) = name.rsplit_once('.') else { return true };
        last == "pontoon" || self.state.networks.values().any(|network| network.name.eq_ignore_ascii_case(last))
    }

    /// Returns the call. `may_leave`: the user may probe addresses and ports that are not the cluster's.
    ///
    /// # Errors
    /// The failed step, if no probe can be sent.
    pub fn call(
        &self,
        question: &Question,
        caller: &CallSource,
        callee: Callee,
        may_leave: bool,
    ) -> Result<Call, WalkStep> {
        let Callee { address, owner, resolved } = callee;
        let owner = owner.and_then(|id| self.state.nodes.get(&id));
        let is_from_outside = matches!(caller, CallSource::Outside);
        if address.is_loopback() && is_from_outside || address.is_unspecified() || address.is_multicast() {
            return Err(resolved.filter(WalkStep::fails).unwrap_or_else(|| untestable(address)));
        }

        let host_port = owner.zip(question.port);
        let forwarded = host_port.and_then(|(node, port)| self.forwarded(question, node, address, port));
        let published = host_port.and_then(|(node, port)| self.published(question, node, address, port));
        if !may_leave && (published.is_none() || question.to.node.is_some()) {
            let evidence =
                format!("cannot test {}: a viewer may test only containers and published ports", question.target());
            return Err(failure(StepKind::Name, evidence, "ask on a host, or with the role operator"));
        }

        // A host that serves the port of a service has the port's sockets, so its engine cannot have the port.
        let forwarded = forwarded.filter(|_| published.as_ref().is_none_or(|published| published.pairs.is_empty()));
        let published = published.filter(|_| forwarded.is_none());

        let client = match caller {
            CallSource::Container(client) => client.waypoint(),
            CallSource::Outside => self.stand_in(question, owner)?,
        };
        let called_host = owner.map(|node| Waypoint::host(node.id, &node.name));
        let server = called_host.as_ref().map_or(address.to_string(), |host| format!("{} at {address}", host.name));

        let name_step =
            resolved.unwrap_or_else(|| WalkStep::ok(StepKind::Name, format!("{} calls {server}", client.name)));
        let mut known = vec![name_step];
        known.extend(self.called_host_step(question, caller, owner));

        // A packet to loopback never leaves the client's namespace.
        let mut stages = if address.is_loopback() { Vec::new() } else { host_stages(&client, called_host.clone()) };
        stages.extend(published.as_ref().and_then(Published::stage));
        stages.extend(forwarded.as_ref().and_then(|forwarded| forwarded.stage(&client)));

        let calls_itself = is_from_outside && called_host.as_ref() == Some(&client);
        let doubt = calls_itself.then(|| {
            let evidence = format!("cannot test from outside: {} has only called itself, with success", client.name);
            failure(StepKind::Host, evidence, "call the port from another node or machine")
        });

        let reaches_container = published.as_ref().is_some_and(|published| !published.pairs.is_empty());
        let probe = probes::to(address, question.port, reaches_container);
        let probing = Probing { probe: ProbeQuestion { endpoint: client.endpoint(), ..probe }, client, stages, server };
        let unserved = host_port.filter(|_| published.is_none() && forwarded.is_none());
        let near_miss = unserved.and_then(|(node, port)| self.near_miss(question, node, address, port));
        Ok(Call {
            confirmation: self.confirmation(question, caller, &probing),
            comparison: self.comparison(question, caller, address).filter(|_| may_leave && owner.is_none()),
            known,
            probing,
            published,
            forwarded,
            near_miss,
            is_to_host: owner.is_some(),
            is_from_outside,
            doubt,
            without_route: self.without_route(caller, address),
        })
    }

    /// Returns whether a client has only internal networks of the cluster.
    fn is_internal(&self, client: &End) -> bool {
        let mut networks =
            self.interfaces(&client.endpoint).into_iter().map(|own| self.state.networks.get(&own.network));
        networks.all(|network| network.is_some_and(|network| network.internal))
    }

    /// Returns the step for a client on internal networks.
    fn confined(kind: StepKind, effect: &str) -> WalkStep {
        failure(
            kind,
            format!("{effect}: its networks are internal"),
            "connect the client to a network that is not internal",
        )
    }

    /// Returns the step for the case that a client container has no route to an address.
    fn without_route(&self, caller: &CallSource, address: IpAddr) -> Option<WalkStep> {
        let CallSource::Container(client) = caller else { return None };
        let evidence = format!("{client} has no route to {address}");
        let mut addresses = self.interfaces(&client.endpoint).into_iter().flat_map(|own| own.used_addresses());

        Some(if self.is_internal(client) {
            Self::confined(StepKind::Probe, &evidence)
        } else if address.is_ipv6() && !addresses.any(|own| own.is_ipv6()) {
            failure(StepKind::Probe, evidence, "call an IPv4 address, or put the client on a network with --ipv6")
        } else {
            let cure =
                "restart the container, which restores its default route, and correct the program that removes it";
            hosts::docker(failure(StepKind::Probe, evidence, cure), "restart", &client.endpoint, &client.node)
        })
    }

    /// Returns the host that plays the outside client: best this host, and the called host only as the last choice.
    fn stand_in(&self, question: &Question, owner: Option<&Node>) -> Result<Waypoint, WalkStep> {
        let is_me = |node: &Node| Some(node.id) == self.services.node;
        let answers =
            |node: &&Node| is_me(node) || node.state == NodeState::Ready && !node.behind_nat && !self.is_dead(node.id);
        let best = || self.state.nodes.values().filter(answers).min_by_key(|node| (Some(*node) == owner, !is_me(node)));

        let named = question.from.node.as_ref().and_then(|name| self.state.find_node(name));
        match named.or_else(best) {
            Some(node) => Ok(Waypoint::host(node.id, &node.name)),
            None => Err(failure(StepKind::Host, "no node can send the probes".to_owned(), "see pontoon status")),
        }
    }

    /// Returns the step for a called host that is dead or unknown.
    fn called_host_step(&self, question: &Question, caller: &CallSource, owner: Option<&Node>) -> Option<WalkStep> {
        match (caller, owner) {
            (_, Some(node)) if self.is_dead(node.id) => {
                Some(hosts::silent(&node.name, NoAnswer::Outage(Outage::HostDown), ""))
            }
            (CallSource::Outside, None) => {
                let reason =
                    format!("no node has this address; if a router leads it to a node, ask for {}@NODE", question.to);
                Some(WalkStep::untested(StepKind::Host, reason))
            }
            _ => None,
        }
    }
}

/// Returns a stage for each host that the probes pass behind the client: the client's host, and the called host.
fn host_stages(client: &Waypoint, called_host: Option<Waypoint>) -> Vec<Stage> {
    let mut hosts = vec![client.its_host()];
    hosts.extend(called_host);
    hosts.retain(|host| host != client);
    hosts.dedup();

    hosts.into_iter().map(|host| Stage::plain([host])).collect()
}

impl Call {
    /// Returns the node that sends the probes.
    pub fn sender(&self) -> NodeId {
        self.probing.client.node
    }

    /// Returns the probes.
    pub fn probe(&self) -> ProbeQuestion {
        self.probing.probe.clone()
    }

    /// Returns the pairs of the called host and a backend, each with the questions for both ends.
    pub fn backends(&self) -> Vec<(&ContainerPair, [EndQuestion; 2])> {
        let of_service = self.published.iter().flat_map(Published::questions);
        of_service.chain(self.forwarded.iter().map(Forwarded::questions)).collect()
    }

    /// Returns the steps up to the first failure. `backends`: the answers to [`Self::backends`].
    pub fn walk(&self, result: &Result<ProbeResult, NoAnswer>, backends: &[[EndAnswer; 2]]) -> Vec<WalkStep> {
        let works = result.as_ref().is_ok_and(probes::is_answered);
        let mut steps: Vec<WalkStep> = self.known.iter().map(|step| step.clone().tolerated(works)).collect();
        steps.extend(self.published.iter().flat_map(|published| published.steps(result.as_ref().ok(), backends)));
        steps.extend(self.forwarded.iter().flat_map(|forwarded| forwarded.steps(backends.first(), works)));

        steps.push(match result {
            Ok(result) => self.with_further_tests(self.probe_step(result), works),
            Err(silence) => hosts::silent(&self.probing.client.node_name, *silence, "cannot test the connection: "),
        });
        steps.extend(self.doubt.clone());
        until_failure(steps)
    }

    /// Prepares the trace and the comparison of the step of the probes.
    fn with_further_tests(&self, mut step: WalkStep, works: bool) -> WalkStep {
        if let Some(FollowUp::Trace(plan)) = step.follow_up.as_deref_mut() {
            plan.is_for_everyone = self.is_from_outside;
        }
        WalkStep { comparison: self.comparison.clone().filter(|_| !works).map(Box::new), ..step }
    }

    fn probe_step(&self, result: &ProbeResult) -> WalkStep {
        let has_no_route = result.way.as_ref().is_some_and(|way| way.routes.is_empty() && way.link.is_empty());
        if let Some(step) = self.without_route.as_ref().filter(|_| has_no_route) {
            return step.clone();
        }
        if let Some(step) = self.near_miss.as_ref().filter(|_| result.error == "connection refused") {
            return step.clone();
        }

        let guess = match result.error.as_str() {
            _ if self.probing.probe.address.parse().is_ok_and(|address: IpAddr| address.is_loopback()) => {
                "this address never leaves the client's own container, so call the server by its name"
            }
            "network unreachable" if self.probing.probe.endpoint > 0 => {
                "the container has no route for this address, as on an --internal network or without --ipv6"
            }
            "connection refused" if self.is_to_host && self.published.is_none() && self.forwarded.is_none() => {
                "nothing listens on this port of that host, or only on 127.0.0.1; see ss -ltnp there, pontoon publish ls \
                 and docker ps; Docker ignores the -p of a container whose networks are all internal"
            }
            "connection refused" if !self.is_to_host => {
                "the machine answers, but no program listens on this port: check the port's number, and that the \
                 server runs and listens on more than 127.0.0.1"
            }
            _ => "the server is down, or a firewall on the way refuses the packets",
        };

        if self.published.is_some() && result.refused > 0 && probes::is_answered(result) {
            let evidence =
                format!("{} of {} probes to {} are refused", result.refused, result.sent, self.probing.server);
            let step =
                failure(StepKind::Probe, evidence, "a guess: one of the backends refuses, or a rule limits the rate");
            return step.tolerated(true).followed_by(self.probing.trace(result));
        }

        let mut step = self.probing.step(result, guess).confirmed_by(self.confirmation.clone());
        let may_be_proxied = self.forwarded.as_ref().is_some_and(|port| port.may_be_proxied(&self.probing.client));
        if may_be_proxied && step.confirmation().is_some() {
            step.message.evidence += "; Docker's proxy may have answered in the container's place";
        }
        step
    }
}

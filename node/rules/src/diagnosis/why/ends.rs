//! The clients and the servers behind the names of a question.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pontoon_model::id::{EndpointId, NodeId};
use pontoon_model::object::{Endpoint, Family, Network};
use pontoon_model::policy::{PolicyMode, Traffic};
use pontoon_model::state::State;
use pontoon_model::virtual_service::VirtualService;
use pontoon_proto::ShellCommand;
use pontoon_proto::v1::{BackendState, MovableHolder, StepKind};

use super::hosts::stopped;
use super::question::Called;
use super::{End, MAX_WAYS, Question, WalkStep, Way};
use crate::containers::candidates::{Backend, Candidates};
use crate::containers::facts::ServiceFacts;
use crate::diagnosis::trace::TracePlan;
use crate::features::dns::{Directory, OwnFacts};
use crate::features::movable::rivals;
use crate::features::policy::{Identity, Policy};

/// Everything that the asked node knows without a further question.
#[derive(Debug, Clone, Copy)]
pub struct Knowledge<'a> {
    /// State.
    pub state: &'a State,
    /// Names of the node's own containers.
    pub names: OwnFacts<'a>,
    /// Facts for services and policies.
    pub services: &'a ServiceFacts,
    /// Endpoints of the node that have ended.
    pub ended: &'a BTreeSet<EndpointId>,
    /// Containers that have the movable addresses of the question now.
    pub holders: &'a [MovableHolder],
}

/// Meaning of a name for a client.
pub(super) struct Found<'a> {
    pub(super) service: Option<&'a VirtualService>,
    pub(super) running: Vec<&'a Endpoint>,
    pub(super) stopped: Option<&'a Endpoint>,
}

/// Returns up to [`MAX_WAYS`] pairs of containers, each with a way for each address family, and the number of all pairs.
///
/// # Errors
/// The failed step, if the state alone explains the failure.
pub fn ways(known: &Knowledge<'_>, question: &Question) -> Result<(Vec<Vec<Way>>, usize), WalkStep> {
    let mut pairs = Vec::new();
    for (nth, own) in known.clients(question)?.into_iter().enumerate() {
        let found = known.find_for(&own, &question.to);
        if found.running.is_empty() {
            return Err(known.no_server(question, &own, &found));
        }
        let (service, count) = (found.service, found.running.len());
        for (at, server) in found.running.into_iter().enumerate() {
            let client = own.iter().find(|client| client.network == server.network);
            // In this order, the first pairs have each client once, and as many servers as possible.
            pairs.extend(client.map(|client| ((at + nth) % count, [*client, server], service)));
        }
    }
    pairs.sort_by_key(|(round, ..)| *round);
    let families =
        [Family::V4, Family::V6].into_iter().filter(|of| question.to.address.is_none_or(|to| Family::of(to) == *of));
    let mut expected = known.addresses(&question.to);
    // A backend gets its own address for its own name, also while it is not ready.
    let own = pairs.iter().filter(|(_, [client, server], _)| client.id == server.id);
    expected.extend(own.flat_map(|(_, [client, _], _)| &client.addresses));
    let of_pair = |&(_, ends, service)| {
        Vec::from_iter(families.clone().filter_map(|of| known.way(question, ends, service, of, &expected)))
    };
    let ways = pairs.iter().take(MAX_WAYS).map(of_pair).filter(|ways| !ways.is_empty());
    match ways.collect::<Vec<_>>() {
        none if none.is_empty() => Err(WalkStep::failure(StepKind::Network, "a network has just changed", "ask again")),
        ways => Ok((ways, pairs.len())),
    }
}

impl<'a> Knowledge<'a> {
    pub(super) fn node(&self, endpoint: &Endpoint) -> &'a str {
        self.state.nodes.get(&endpoint.node).map_or("?", |node| &node.name)
    }

    fn find(&self, directory: Directory<'a>, called: &Called) -> Found<'a> {
        let directory = directory.with(self.names).with_services(self.services);
        let is_meant = |of: &&Endpoint| {
            called.node.as_ref().is_none_or(|node| self.state.find_node(node).is_some_and(|node| node.id == of.node))
        };
        let (service, mut running) = match called.address {
            Some(address) if let Some(movable) = directory.movable_at(address) => {
                let holders = self.holders.iter().filter(|holder| holder.movable == movable.id.0);
                (None, holders.filter_map(|holder| self.state.endpoints.get(&EndpointId(holder.endpoint))).collect())
            }
            Some(address) => {
                (directory.service_at(address), Vec::from_iter(directory.holder(address).map(|(of, _)| of)))
            }
            None => (
                directory.service(&called.name).filter(|(_, tasks)| !tasks).map(|(of, _)| of),
                directory.called(&called.name),
            ),
        };
        if let Some(service) = service {
            running = self.backends(service).iter().filter(|of| of.is_ready()).map(|of| of.endpoint).collect();
        } else if called.address.is_none() && called.node.is_none() && directory.service(&called.name).is_none() {
            running = directory.serving(&called.name);
        }
        running.retain(is_meant);
        let known = match called.address {
            Some(address) => Vec::from_iter(directory.last_holder(address)),
            None => directory.ever_called(&called.name),
        };
        Found { service, running, stopped: known.into_iter().find(is_meant) }
    }

    /// Looks for a name on the networks of one client.
    pub(super) fn find_for(&self, own: &[&Endpoint], called: &Called) -> Found<'a> {
        let ids = own.iter().map(|endpoint| endpoint.id).collect();
        self.find(Directory::of_container(self.state, &ids, self.ended), called)
    }

    pub(super) fn is_dead(&self, node: NodeId) -> bool {
        self.names.dead.contains(&node) || self.services.dead.contains(&node)
    }

    /// Looks for a name on each network.
    pub(super) fn everywhere(&self, called: &Called) -> impl Iterator<Item = Found<'a>> {
        self.state
            .networks
            .values()
            .map(|network| self.find(Directory::of_network(self.state, network, self.ended), called))
    }

    pub(super) fn backends(&self, service: &VirtualService) -> Vec<Backend<'a>> {
        Candidates::of(self.state, service.network, self.services, self.ended).backends(service)
    }

    /// Returns the endpoints of each client, on all its networks.
    pub(super) fn clients(&self, question: &Question) -> Result<Vec<Vec<&'a Endpoint>>, WalkStep> {
        let (mut clients, mut idle) = (BTreeMap::new(), None);
        for found in self.everywhere(&question.from) {
            // A backend that gets no connections can still open connections.
            let backends = found.service.iter().flat_map(|service| self.backends(service));
            let backends =
                backends.filter(|of| question.from.node.as_deref().is_none_or(|node| node == self.node(of.endpoint)));
            let (off, on): (Vec<_>, Vec<_>) = backends.partition(|of| of.state == BackendState::Stopped);
            idle = idle.or(found.stopped).or(off.first().map(|of| of.endpoint));
            let running = found.running.into_iter().chain(on.iter().map(|of| of.endpoint));
            clients.extend(running.map(|client| ((client.node, &client.name), client)));
        }
        // After a failover, nobody waits for the clients of the dead host.
        if clients.values().any(|client| !self.is_dead(client.node)) {
            clients.retain(|_, client| !self.is_dead(client.node));
        }
        match idle {
            _ if !clients.is_empty() => Ok(clients.into_values().map(|client| self.interfaces(client)).collect()),
            Some(idle) => Err(stopped(idle, self.node(idle))),
            None => Err(self.unknown(&question.from, |from| Question { from, ..question.clone() })),
        }
    }

    fn interfaces(&self, client: &'a Endpoint) -> Vec<&'a Endpoint> {
        match &client.container_id {
            Some(id) => self
                .everywhere(&Called { name: id.clone(), address: None, node: None })
                .flat_map(|of| of.running)
                .chain([client])
                .collect(),
            None => crate::containers::workloads::on_all_networks(self.state, client).collect(),
        }
    }

    /// Returns the right addresses for a name. A server on several networks of the client has one on each network.
    fn addresses(&self, called: &Called) -> Vec<IpAddr> {
        let any_node = Called { node: None, ..called.clone() };
        let addresses =
            |of: Found<'a>| of.running.into_iter().map(|of| &of.addresses).chain(of.service.map(|of| &of.addresses));
        self.everywhere(&any_node).flat_map(addresses).flatten().copied().collect()
    }

    pub(super) fn way(
        &self,
        question: &Question,
        ends: [&Endpoint; 2],
        service: Option<&VirtualService>,
        family: Family,
        expected: &[IpAddr],
    ) -> Option<Way> {
        let network = self.state.networks.get(&ends[1].network)?;
        let of_family = |addresses: &[IpAddr]| addresses.iter().copied().find(|address| Family::of(*address) == family);
        let end = |of: &Endpoint| {
            // This node's own names can be older than the placement.
            let placement = of.placement.clone().or_else(|| self.state.endpoints.get(&of.id)?.placement.clone());
            Some(End {
                endpoint: Endpoint { placement, ..of.clone() },
                node: self.node(of).to_owned(),
                address: of_family(&of.addresses)?,
            })
        };
        let service = service.and_then(|service| {
            let (address, backends) = (of_family(&service.addresses)?, self.backends(service));
            let ready = backends.iter().filter(|backend| backend.is_ready()).count();
            let evidence = format!("{} at {address} has {ready} of {} backends ready", service.name, backends.len());
            Some((address, WalkStep::ok(StepKind::Service, evidence)))
        });
        let expected = expected.to_vec();
        let policy =
            self.closed_host(question, network, ends[1]).unwrap_or_else(|| self.policy(question, network, ends));
        let ends = [end(ends[0])?, end(ends[1])?];
        let called = question.to.address.filter(|_| service.is_none()).unwrap_or(ends[1].address);
        let rivals = self.rivals(called);
        let way = Way { ends, called, network: network.clone(), service, expected, policy, tunnel: None, rivals };

        let nodes = way.ends.each_ref().map(|end| end.endpoint.node);
        Some(Way { tunnel: TracePlan::of_tunnel(self.state, nodes, way.is_encrypted()), ..way })
    }

    fn rivals(&self, called: IpAddr) -> Vec<String> {
        let movable = self.state.movables.values().find(|movable| movable.addresses.contains(&called));
        movable.map(|movable| rivals(self.state, movable, self.holders)).unwrap_or_default()
    }

    /// Explains a port that a host has not opened for the containers. The command replaces all settings of the host.
    fn closed_host(&self, question: &Question, network: &Network, server: &Endpoint) -> Option<WalkStep> {
        let link = self.state.host_links.get(&(network.id, server.node)).filter(|_| server.is_host())?;
        let exposure = link.exposure.clone().unwrap_or_default();
        let port = question.port.filter(|port| !exposure.allow_in.contains(port) && !link.open.contains(port))?;

        let mut command = ShellCommand::new("pontoon expose").arg(&network.name);
        for port in exposure.allow_in.iter().chain([&port]) {
            command = command.option("--allow-in", port);
        }
        for subnet in &exposure.route_for {
            command = command.option("--route-for", subnet);
        }

        let node = self.node(server);
        Some(
            WalkStep::failure(
                StepKind::Policy,
                format!("host {node} has not opened {port} for containers"),
                "open the port",
            )
            .run(node, command),
        )
    }

    fn policy(&self, question: &Question, network: &Network, ends: [&Endpoint; 2]) -> WalkStep {
        if !network.is_policed() || ends[0].id == ends[1].id {
            return WalkStep::ok(
                StepKind::Policy,
                if network.is_policed() { "the container calls itself" } else { "off" },
            );
        }
        let (policy, traffic) = (
            Policy::of(self.state, network, self.services, self.ended),
            question.port.map_or(Traffic::Icmp, Into::into),
        );
        let [from, to]: [Identity; 2] = ends.map(|end| policy.identity(end));
        if let Some(rule) = policy.rule_for(&from, &to, traffic) {
            return WalkStep::ok(StepKind::Policy, format!("a rule allows {traffic} from {}", rule.from));
        }
        let evidence = format!(
            "no rule of network {} ({}) allows {traffic} from {} to {}",
            network.name,
            network.policy(),
            ends[0].name,
            ends[1].name
        );
        let cure = if question.port.is_some() { "add a rule" } else { "ask for TO:PORT, or add a rule for ping" };

        let mut allow = ShellCommand::new("pontoon policy allow").arg(&network.name).option("--from", from.selector());
        for term in policy.server_terms(&to) {
            allow = allow.option("--to", term);
        }

        let step = WalkStep::failure(StepKind::Policy, evidence, cure).tolerated(network.policy() == PolicyMode::Audit);
        step.run("", allow.option("--port", traffic))
    }
}

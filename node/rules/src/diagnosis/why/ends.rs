//! The clients and the servers behind the names of a question.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pontoon_model::id::{EndpointId, NodeId};
use pontoon_model::object::{Endpoint, Family, Network};
use pontoon_model::policy::{PolicyMode, Traffic};
use pontoon_model::service::VirtualService;
use pontoon_model::state::State;
use pontoon_proto::ShellCommand;
use pontoon_proto::v1::{BackendState, MovableHolder, StepKind};

use super::labels::{clause_about, rule_cure};
use super::question::Called;
use super::{CalledService, ContainerPair, End, MAX_PAIRS, Question, SharedName, WalkStep};
use crate::containers::candidates::{Backend, Candidates};
use crate::containers::compose::{lasting_name, without_number};
use crate::containers::facts::ContainerFacts;
use crate::containers::labels::allow;
use crate::containers::labels::keys::ALLOW_LABEL;
use crate::containers::single;
use crate::containers::workloads::on_all_networks;
use crate::diagnosis::trace::TracePlan;
use crate::features::dns::{Directory, OwnFacts, gets_names};
use crate::features::movable::rivals;
use crate::features::policy::Policy;

/// Everything that the asked node knows without a further question.
#[derive(Debug, Clone, Copy)]
pub struct ClusterFacts<'a> {
    /// State.
    pub state: &'a State,
    /// Names of the node's own containers.
    pub names: OwnFacts<'a>,
    /// Facts for services and policies.
    pub services: &'a ContainerFacts,
    /// Endpoints of the node that have ended.
    pub ended: &'a BTreeSet<EndpointId>,
    /// Containers that have the movable addresses of the question now.
    pub holders: &'a [MovableHolder],
}

/// Meaning of a name for a client.
pub(super) struct Found<'a> {
    /// Service with the name or the address.
    pub(super) service: Option<&'a VirtualService>,
    /// Running containers with the name or the address, or the ready backends of the service.
    pub(super) running: Vec<&'a Endpoint>,
    /// A container that has or had the name or the address. It explains a name without a running container.
    pub(super) stopped: Option<&'a Endpoint>,
}

/// A client and a server on one network, before the choice of an address family.
#[derive(Debug, Clone, Copy)]
pub(super) struct EndpointPair<'a> {
    /// The client's endpoint.
    pub(super) client: &'a Endpoint,
    /// The server's endpoint.
    pub(super) server: &'a Endpoint,
    /// Service through which the client reaches the server.
    pub(super) service: Option<&'a VirtualService>,
}

/// Returns up to [`MAX_PAIRS`] pairs of containers, each once for each address family, and the number of all
/// pairs.
///
/// # Errors
/// The failed step, if the state alone explains the failure.
pub fn find_pairs(known: &ClusterFacts<'_>, question: &Question) -> Result<(Vec<Vec<ContainerPair>>, usize), WalkStep> {
    let pairs = known.endpoint_pairs(question)?;

    let mut expected = known.addresses(&question.to);
    // A backend gets its own address for its own name, also while it is not ready.
    for pair in pairs.iter().filter(|pair| pair.client.id == pair.server.id) {
        expected.extend(&pair.client.addresses);
    }

    let shared_name = known.shared_name(question, &pairs);
    let is_asked = |family: &Family| question.to.address.is_none_or(|to| Family::of(to) == *family);
    let mut tested = Vec::new();
    for pair in pairs.iter().take(MAX_PAIRS) {
        let families = [Family::V4, Family::V6].into_iter().filter(is_asked);
        let by_family = families.filter_map(|family| known.pair(question, *pair, family, &expected));
        let by_family =
            Vec::from_iter(by_family.map(|pair| ContainerPair { shared_name: shared_name.clone(), ..pair }));
        if !by_family.is_empty() {
            tested.push(by_family);
        }
    }

    if tested.is_empty() {
        let mut ends = pairs.iter().flat_map(|pair| [pair.client, pair.server]);
        if let Some(end) = ends.find(|end| end.ipv6_off) {
            let evidence = format!("{} on {} has switched IPv6 off", end.name, known.node(end));
            let cure = "call an IPv4 address, or start the container without the sysctl disable_ipv6";
            return Err(WalkStep::failure(StepKind::Network, evidence, cure));
        }
        return Err(WalkStep::failure(StepKind::Network, "a network has just changed", "ask again"));
    }
    Ok((tested, pairs.len()))
}

impl<'a> ClusterFacts<'a> {
    /// Returns the name of an endpoint's node.
    pub(super) fn node(&self, endpoint: &Endpoint) -> &'a str {
        self.state.nodes.get(&endpoint.node).map_or("?", |node| &node.name)
    }

    /// Returns each client with each of its servers. The first pairs have each client once, and as many servers as
    /// possible, because only the first pairs are tested.
    fn endpoint_pairs(&self, question: &Question) -> Result<Vec<EndpointPair<'a>>, WalkStep> {
        let mut pairs = Vec::new();

        for (client_number, interfaces) in self.clients(question)?.into_iter().enumerate() {
            let found = self.find_for(&interfaces, &question.to);
            if found.running.is_empty() {
                return Err(self.no_server(question, &interfaces, &found));
            }

            for (server_number, &server) in found.running.iter().enumerate() {
                let Some(&client) = interfaces.iter().find(|client| client.network == server.network) else { continue };
                let round = (server_number + client_number) % found.running.len();
                pairs.push((round, EndpointPair { client, server, service: found.service }));
            }
        }

        pairs.sort_by_key(|(round, _)| *round);
        Ok(pairs.into_iter().map(|(_, pair)| pair).collect())
    }

    /// Returns the called name, if it leads the first client to containers that are no replicas of one another.
    fn shared_name(&self, question: &Question, pairs: &[EndpointPair<'_>]) -> Option<SharedName> {
        let first = pairs.first().filter(|pair| pair.service.is_none())?;
        let servers =
            Vec::from_iter(pairs.iter().filter(|pair| pair.client.id == first.client.id).map(|pair| pair.server));
        let stems = BTreeSet::from_iter(servers.iter().map(|server| without_number(lasting_name(&server.name))));

        let named = servers.iter().take(MAX_PAIRS).map(|server| format!("{} on {}", server.name, self.node(server)));
        (stems.len() > 1).then(|| SharedName { name: question.to.name.clone(), containers: named.collect() })
    }

    /// Looks for a name or an address in one directory.
    fn find(&self, directory: Directory<'a>, called: &Called) -> Found<'a> {
        let directory = directory.with(self.names).with_services(self.services);
        let is_on_called_node = |endpoint: &&Endpoint| match &called.node {
            Some(name) => self.state.find_node(name).is_some_and(|node| node.id == endpoint.node),
            None => true,
        };

        let (service, mut running) = match called.address {
            Some(address) if let Some(movable) = directory.movable_at(address) => {
                let holders = self.holders.iter().filter(|holder| holder.movable == movable.id.0);
                (None, holders.filter_map(|holder| self.state.endpoints.get(&EndpointId(holder.endpoint))).collect())
            }
            Some(address) => {
                let holder =
                    directory.holder(address).or_else(|| directory.successor(address)).map(|(endpoint, _)| endpoint);
                (directory.service_at(address), Vec::from_iter(holder))
            }
            None => {
                let service = directory.service(&called.name).filter(|(_, means_tasks)| !means_tasks);
                (service.map(|(service, _)| service), directory.called(&called.name))
            }
        };

        if let Some(service) = service {
            let ready = self.backends(service).into_iter().filter(|backend| backend.is_ready());
            running = ready.map(|backend| backend.endpoint).collect();
        } else if called.address.is_none() && called.node.is_none() && directory.service(&called.name).is_none() {
            running = directory.serving(&called.name);
        }
        running.retain(|endpoint| is_on_called_node(endpoint) && !single::waits(self.state, endpoint));

        let mut ever_known = match called.address {
            Some(address) => Vec::from_iter(directory.last_holder(address)),
            None => directory.ever_called(&called.name),
        };
        single::sort_by_reason(self.state, &mut ever_known, self.names.dead);
        Found { service, running, stopped: ever_known.into_iter().find(is_on_called_node) }
    }

    /// Looks for a name on the networks of one client. `interfaces`: the client's endpoints.
    pub(super) fn find_for(&self, interfaces: &[&Endpoint], called: &Called) -> Found<'a> {
        let ids = interfaces.iter().map(|endpoint| endpoint.id).collect();
        let mut found = self.find(Directory::of_container(self.state, &ids, self.ended), called);

        // The client translates the address of a container that waits, or whose host is dead.
        let translated = |own: &&Endpoint| self.successors(own.network).get(called.address?);
        if let Some(successor) = interfaces.iter().find_map(translated).filter(|_| called.node.is_none()) {
            found.running = vec![successor];
        }
        found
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
        let called_node = question.from.node.as_deref().map(|name| self.state.find_node(name).map(|node| node.id));
        // The key of node and name counts a container on several networks once.
        let mut clients = BTreeMap::new();
        let mut stopped_client = None;

        for found in self.everywhere(&question.from) {
            // A backend that gets no connections can still open connections.
            let backends = found.service.iter().flat_map(|service| self.backends(service));
            let (stopped_backends, running_backends): (Vec<_>, Vec<_>) = backends
                .filter(|backend| called_node.is_none_or(|node| node == Some(backend.endpoint.node)))
                .partition(|backend| matches!(backend.state, BackendState::Stopped | BackendState::Waiting));

            let stopped_backend = stopped_backends.first().map(|backend| backend.endpoint);
            stopped_client = stopped_client.or(found.stopped).or(stopped_backend);

            let running = found.running.into_iter().chain(running_backends.iter().map(|backend| backend.endpoint));
            clients.extend(running.map(|client| ((client.node, &client.name), client)));
        }

        // After a failover, nobody waits for the clients of the dead host.
        if clients.values().any(|client| !self.is_dead(client.node)) {
            clients.retain(|_, client| !self.is_dead(client.node));
        }

        if !clients.is_empty() {
            return Ok(clients.into_values().map(|client| self.interfaces(client)).collect());
        }
        match stopped_client {
            Some(client) => Err(self.waits_or_stopped(client)),
            None => Err(self.unknown(&question.from, |from| Question { from, ..question.clone() })),
        }
    }

    /// Returns the endpoints of a client's container, on all its networks.
    pub(super) fn interfaces(&self, client: &'a Endpoint) -> Vec<&'a Endpoint> {
        let Some(id) = &client.container_id else { return on_all_networks(self.state, client).collect() };

        let by_id = Called { name: id.clone(), address: None, node: None };
        self.everywhere(&by_id).flat_map(|found| found.running).chain([client]).collect()
    }

    /// Returns the right addresses for a name. A server on several networks of the client has one on each network.
    fn addresses(&self, called: &Called) -> Vec<IpAddr> {
        let any_node = Called { node: None, ..called.clone() };
        let mut addresses: Vec<IpAddr> = Vec::new();

        for found in self.everywhere(&any_node) {
            addresses.extend(found.running.iter().flat_map(|server| &server.addresses));
            addresses.extend(found.service.iter().flat_map(|service| &service.addresses));
        }
        addresses
    }

    /// Returns everything that the state says about a pair, in one family. `expected`: the right addresses for the
    /// called name. `None`: the network is gone, or an end has no address of the family.
    pub(super) fn pair(
        &self,
        question: &Question,
        endpoints: EndpointPair<'_>,
        family: Family,
        expected: &[IpAddr],
    ) -> Option<ContainerPair> {
        let EndpointPair { client, server, service } = endpoints;
        let network = self.state.networks.get(&server.network)?;
        let service = service.and_then(|service| self.called_service(service, family));
        let policy = self
            .closed_host(question, network, server)
            .unwrap_or_else(|| self.policy(question, network, client, server));

        let client = self.end(client, family)?;
        let server = self.end(server, family)?;
        let service = service.or_else(|| self.translation(&server, question.to.address?));
        let calls_name = service.is_none() && question.to.address.is_none();
        let lost_address = calls_name.then(|| self.lost_address(&client, &server, &question.to.name)).flatten();

        let nodes = [client.endpoint.node, server.endpoint.node];
        let called = match question.to.address {
            Some(address) if service.is_none() => address,
            _ => server.address,
        };

        let pair = ContainerPair {
            waiting: self.other_copy(question, &server.endpoint),
            has_nat: nodes.iter().filter_map(|id| self.state.nodes.get(id)).any(|node| !node.is_direct()),
            ends: [client, server],
            called,
            network: network.clone(),
            service,
            lost_address,
            expected: expected.to_vec(),
            policy,
            tunnel: None,
            shared_name: None,
            rivals: self.rivals(called),
        };
        Some(ContainerPair { tunnel: TracePlan::of_tunnel(self.state, nodes, pair.is_encrypted()), ..pair })
    }

    fn end(&self, endpoint: &Endpoint, family: Family) -> Option<End> {
        Some(End {
            gets_names: gets_names(self.state, endpoint),
            endpoint: endpoint.clone(),
            node: self.node(endpoint).to_owned(),
            address: endpoint.used_addresses().find(|address| Family::of(*address) == family)?,
        })
    }

    fn called_service(&self, service: &VirtualService, family: Family) -> Option<CalledService> {
        let address = address_in(family, &service.addresses)?;
        let backends = self.backends(service);
        let ready = backends.iter().filter(|backend| backend.is_ready()).count();

        let evidence = format!("{} at {address} has {ready} of {} backends ready", service.name, backends.len());
        Some(CalledService { address, step: WalkStep::ok(StepKind::Service, evidence) })
    }

    /// Returns all holders of a called movable address, if there are several.
    fn rivals(&self, called: IpAddr) -> Vec<String> {
        let movable = self.state.movables.values().find(|movable| movable.addresses.contains(&called));
        movable.map(|movable| rivals(self.state, movable, self.holders)).unwrap_or_default()
    }

    /// Explains a port that a host has not opened for the containers.
    fn closed_host(&self, question: &Question, network: &Network, server: &Endpoint) -> Option<WalkStep> {
        if !server.is_host() {
            return None;
        }
        let link = self.state.host_links.get(&(network.id, server.node))?;
        let exposure = link.exposure.clone().unwrap_or_default();
        let port = question.port.filter(|port| !exposure.allow_in.contains(port) && !link.open.contains(port))?;

        // The command replaces all settings of the host, so it repeats the present ones.
        let mut command = ShellCommand::new("pontoon expose").arg(&network.name);
        for port in exposure.allow_in.iter().chain([&port]) {
            command = command.option("--allow-in", port);
        }
        for subnet in &exposure.route_for {
            command = command.option("--route-for", subnet);
        }

        let node = self.node(server);
        let evidence = format!("host {node} has not opened {port} for containers");
        Some(WalkStep::failure(StepKind::Policy, evidence, "open the port").run(node, command))
    }

    /// Returns the step of the network's policy. In an audit, a missing rule is only a warning.
    fn policy(&self, question: &Question, network: &Network, client: &Endpoint, server: &Endpoint) -> WalkStep {
        if !network.is_policed() {
            return WalkStep::ok(StepKind::Policy, "off");
        }
        if client.id == server.id {
            return WalkStep::ok(StepKind::Policy, "the container calls itself");
        }

        let policy = Policy::of(self.state, network, self.services, self.ended);
        let traffic = question.port.map_or(Traffic::Icmp, Into::into);
        let from = policy.identity(client);
        let to = policy.identity(server);
        if let Some(rule) = policy.rule_for(&from, &to, traffic) {
            return WalkStep::ok(StepKind::Policy, format!("a rule allows {traffic} from {}", rule.from));
        }

        let label = clause_about(&to, ALLOW_LABEL, |text| allow::parse(text).find_map(Result::err));
        let evidence = format!(
            "no rule of network {} ({}) allows {traffic} from {} to {}{}",
            network.name,
            network.policy(),
            client.name,
            server.name,
            label.as_deref().unwrap_or_default()
        );
        let cure = rule_cure(traffic, label.is_some());

        let mut allow = ShellCommand::new("pontoon policy allow").arg(&network.name).option("--from", from.selector());
        for term in policy.server_terms(&to) {
            allow = allow.option("--to", term);
        }

        let step = WalkStep::failure(StepKind::Policy, evidence, cure).tolerated(network.policy() == PolicyMode::Audit);
        step.run("", allow.option("--port", traffic))
    }
}

fn address_in(family: Family, addresses: &[IpAddr]) -> Option<IpAddr> {
    addresses.iter().copied().find(|address| Family::of(*address) == family)
}

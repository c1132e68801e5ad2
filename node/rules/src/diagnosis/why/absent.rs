//! The step for a name that leads to no running container.

use std::net::IpAddr;

use pontoon_model::id::NetworkId;
use pontoon_model::object::{Endpoint, Network, Subnet};
use pontoon_model::owner::Owner;
use pontoon_model::service::VirtualService;
use pontoon_model::time::Timestamp;
use pontoon_proto::ShellCommand;
use pontoon_proto::v1::{BackendState, Event, StepKind};

use super::ends::Found;
use super::hosts::docker;
use super::question::Called;
use super::{ClusterFacts, FollowUp, Missing, Question, WalkStep};
use crate::engine::named_networks;

/// Maximum number of edits between a misspelt name and the name that a cure suggests.
const MAX_EDITS: usize = 2;

impl ClusterFacts<'_> {
    /// Explains a name that no network has. `question_with` returns the question with another name.
    pub(super) fn unknown(&self, called: &Called, question_with: impl Fn(Called) -> Question) -> WalkStep {
        if let Some(other) = self.on_other_node(called) {
            let name = &called.name;
            let node = self.node(other);
            let evidence = format!("{name} runs on {node}, and not on {}", called.node.as_deref().unwrap_or_default());
            let corrected = question_with(Called { node: Some(node.to_owned()), ..called.clone() });
            return WalkStep::failure(StepKind::Name, evidence, "name that node, or leave @NODE out")
                .run("", corrected.command());
        }

        if let Some(address) = called.address
            && self.state.movables.values().any(|movable| movable.addresses.contains(&address))
        {
            let evidence = format!("no container on a host that answers has the movable address {called}");
            let cure = "start the program that takes it in a selected container";
            return WalkStep::failure(StepKind::Name, evidence, cure).run("", "pontoon address ls".to_owned());
        }

        let has_gateway =
            |network: &&Network| network.subnets.iter().any(|subnet| Some(subnet.gateway) == called.address);
        if let Some(network) = named_networks(self.state).find(has_gateway) {
            let evidence = format!("{called} is the gateway address of network {}, which no host has", network.name);
            let cure = "to call the own host, start the client with --add-host NAME:host-gateway, and call that name";
            return WalkStep::failure(StepKind::Name, evidence, cure);
        }

        let follow_up = match called.address {
            Some(address) => FollowUp::History(address),
            None => Missing::called(called),
        };
        self.misspelt(called, question_with).followed_by(follow_up)
    }

    /// Guesses what the user has meant by an unknown name.
    fn misspelt(&self, called: &Called, question_with: impl Fn(Called) -> Question) -> WalkStep {
        if called.name == "localhost" || called.address.is_some_and(|address| address.is_loopback()) {
            let evidence = format!("{called} never leaves the client's own container");
            return WalkStep::failure(StepKind::Name, evidence, "call the server by its name");
        }

        let evidence =
            format!("no container and no service on a network of Pontoon is called {:?}", called.to_string());

        // An exact word of a name is better evidence than a similar name.
        if let Some(name) = self.longer_name(&called.name) {
            let cure = format!("a guess: use the name {name}, or create that container with the alias {}", called.name);
            let corrected = question_with(called.renamed(name));
            return WalkStep::failure(StepKind::Name, evidence, cure).run("", corrected.command());
        }

        if let Some(name) = self.similar_name(&called.name) {
            let cure = format!("a guess: use the name {name}");
            let corrected = question_with(called.renamed(&name));
            return WalkStep::failure(StepKind::Name, evidence, cure).run("", corrected.command());
        }

        let has_address = |subnet: &Subnet| called.address.is_some_and(|address| subnet.cidr.contains(&address));
        if let Some(network) = named_networks(self.state).find(|network| network.subnets.iter().any(has_address)) {
            let evidence = format!("{evidence}; the address is in the subnet of network {}", network.name);
            let cure = "use an address of pontoon ps; if the server is outside the cluster, that subnet hides it from the \
                        network's containers, so create the network with another subnet";
            return WalkStep::failure(StepKind::Name, evidence, cure);
        }

        let cure = if self.state.node_named(&called.name).is_some() {
            format!("a host of pontoon expose has the name {}.pontoon", called.name)
        } else {
            "use a name of pontoon ps, or start that container on such a network; Compose skips a service whose profile \
             is not active; a name in the host's /etc/hosts needs extra_hosts"
                .to_owned()
        };
        WalkStep::failure(StepKind::Name, evidence, cure)
    }

    /// Returns the closest name of a container or a service, if the edits change at most half of the unknown name.
    fn similar_name(&self, unknown: &str) -> Option<String> {
        let containers = self.state.endpoints.values().filter(|endpoint| !endpoint.is_spare());
        let services = self.state.services.values().map(|service| service.name.clone());
        let names = containers.flat_map(Endpoint::called).chain(services);

        let of_similar_length = names.filter(|name| name.len().abs_diff(unknown.len()) <= MAX_EDITS);
        let (edits, name) = of_similar_length.map(|name| (strsim::osa_distance(&name, unknown), name)).min()?;

        let is_similar = (1..=MAX_EDITS).contains(&edits) && edits * 2 <= unknown.len();
        is_similar.then_some(name)
    }

    /// Returns the first name of a running container that has the unknown name as a word, as `shop-db-1` has `db`.
    fn longer_name(&self, unknown: &str) -> Option<&str> {
        let running = self.state.endpoints.values().filter(|endpoint| endpoint.is_up() && !endpoint.is_spare());
        let names = running.map(|endpoint| endpoint.name.as_str()).filter(|name| *name != unknown);

        names.filter(|name| name.split(['-', '_']).any(|word| word == unknown)).min()
    }

    /// Returns a running container with the name, if the question has named a node.
    fn on_other_node(&self, called: &Called) -> Option<&Endpoint> {
        let any_node = called.node.is_some().then(|| Called { node: None, ..called.clone() })?;
        self.everywhere(&any_node).find_map(|found| found.running.first().copied())
    }

    /// Explains a name without a running server on the client's networks. `interfaces`: the client's endpoints.
    pub(super) fn no_server(&self, question: &Question, interfaces: &[&Endpoint], found: &Found<'_>) -> WalkStep {
        if let Some(service) = found.service {
            return self.no_backend(question, service);
        }
        if let Some(server) = found.stopped {
            return self.waits_or_stopped(server);
        }

        let other_network = self.everywhere(&question.to).find_map(|found| network_of(&found));
        match other_network.and_then(|id| self.state.networks.get(&id)) {
            Some(network) => self.on_other_network(question, interfaces[0], network),
            None => self.unknown(&question.to, |to| Question { to, ..question.clone() }),
        }
    }

    /// Explains a server on a network that the client lacks.
    fn on_other_network(&self, question: &Question, client: &Endpoint, network: &Network) -> WalkStep {
        let node = self.node(client);
        let evidence = format!("{} is on network {}, and {} on {node} is not", question.to, network.name, client.name);

        let command = match (client.owner(), client.sandbox()) {
            (Owner::Attach, Some(sandbox)) => ShellCommand::new("pontoon attach")
                .option("--network", &network.name)
                .option("--netns", &sandbox.netns)
                .option("--name", &client.name),
            (Owner::Host, _) => ShellCommand::new("pontoon expose").arg(&network.name),
            _ => match client.engine_program() {
                Some(program) => {
                    ShellCommand::new(program).words("network connect").arg(&network.name).arg(&client.name)
                }
                None => return WalkStep::failure(StepKind::Network, evidence, "start the client on that network"),
            },
        };

        WalkStep::failure(StepKind::Network, evidence, "connect the client to that network, also in its compose file")
            .run(node, command)
    }

    /// Explains a service without a ready backend, by the state of one of its backends.
    pub(super) fn no_backend(&self, question: &Question, service: &VirtualService) -> WalkStep {
        let name = self.state.full_name(service);
        let backends = self.backends(service);
        let called_node = question.to.node.as_ref().and_then(|node| self.state.find_node(node));
        let is_elsewhere = |endpoint: &Endpoint| called_node.is_some_and(|node| node.id != endpoint.node);

        let mut called = backends.iter().filter(|backend| !is_elsewhere(backend.endpoint));
        if let Some(step) = called.find_map(|backend| self.waits(backend.endpoint)) {
            return step;
        }

        let place = called_node.map(|node| format!(" on {}", node.name)).unwrap_or_default();
        let failure = |why: String, cure: &str| {
            WalkStep::failure(StepKind::Service, format!("service {name} has no ready backend{place}{why}"), cure)
        };

        let best = backends.iter().min_by_key(|backend| (is_elsewhere(backend.endpoint), backend.state));
        let Some(backend) = best else {
            let why = format!(": {} matches no container", service.selector);
            let follow_up = Missing::called(&question.to.renamed(&service.name));
            return failure(why, "start such a container on the network").followed_by(follow_up);
        };

        let endpoint = backend.endpoint;
        if is_elsewhere(endpoint) {
            let to = Called { node: None, ..question.to.clone() };
            return failure(String::new(), "leave @NODE out").run("", Question { to, ..question.clone() }.command());
        }

        let node = self.node(endpoint);
        let why = format!("; {} on {node}: {}", backend.name, backend.reason());
        match backend.state {
            BackendState::Drained => {
                let drain = ShellCommand::new("pontoon service drain").arg(&name).arg(backend.name);
                failure(why, "resume the backend").run("", drain.option("--node", node).words("--undo"))
            }
            BackendState::Stopped => docker(failure(why, "start a backend"), "start", endpoint, node)
                .followed_by(Missing::stopped(endpoint, node)),
            BackendState::Unhealthy => {
                docker(failure(why, "read the backend's log, and restart it"), "restart", endpoint, node)
                    .followed_by(Missing::stopped(endpoint, node))
            }
            BackendState::Starting => {
                failure(why, "wait for the backend, or read its log").followed_by(Missing::stopped(endpoint, node))
            }
            BackendState::HostDown => failure(why, "start that host, or start a backend on another host"),
            _ => failure(why, "wait for the backend, or read its log"),
        }
    }
}

/// Returns the network on which a name has a meaning.
pub(super) fn network_of(found: &Found<'_>) -> Option<NetworkId> {
    match found.service {
        Some(service) => Some(service.network),
        None => found.running.first().copied().or(found.stopped).map(|endpoint| endpoint.network),
    }
}

impl WalkStep {
    /// Makes the step for an unused address exact, with the latest event of a container that had the address.
    pub fn name_last_holder(&mut self, address: IpAddr, Event { container, node, time_ms, .. }: &Event) {
        let time = Timestamp(*time_ms);

        self.message.evidence = format!("no container has {address}; {container} on {node} had the address at {time}");
        let cure = "a new container can get another address: let the client look the name up again, or give the \
                    server a service, whose address stays";
        self.message.cure = cure.to_owned();
    }
}

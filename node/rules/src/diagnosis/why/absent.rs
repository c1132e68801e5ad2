//! The step for a name that leads to no running container.

use std::net::IpAddr;

use pontoon_model::object::{Endpoint, Network};
use pontoon_model::owner::Owner;
use pontoon_model::time::Timestamp;
use pontoon_model::virtual_service::VirtualService;
use pontoon_proto::ShellCommand;
use pontoon_proto::v1::{BackendState, Event, StepKind};

use super::ends::Found;
use super::hosts::{docker, stopped};
use super::question::Called;
use super::{FollowUp, Knowledge, Missing, Question, WalkStep};

impl Knowledge<'_> {
    /// Explains a name that no network has. `with` returns the question with another name.
    pub(super) fn unknown(&self, called: &Called, with: impl Fn(Called) -> Question) -> WalkStep {
        if let Some(other) = self.on_other_node(called) {
            let (name, node) = (&called.name, self.node(other));
            let evidence = format!("{name} runs on {node}, and not on {}", called.node.as_deref().unwrap_or_default());
            return WalkStep::failure(StepKind::Name, evidence, "name that node, or leave @NODE out")
                .run("", with(Called { node: Some(node.to_owned()), ..called.clone() }).command());
        }
        if self.state.movables.values().any(|of| called.address.is_some_and(|address| of.addresses.contains(&address)))
        {
            let evidence = format!("no container on a host that answers has the movable address {called}");
            return WalkStep::failure(
                StepKind::Name,
                evidence,
                "start the program that takes it in a selected container",
            )
            .run("", "pontoon address ls".to_owned());
        }
        let follow_up = called.address.map_or_else(|| Missing::called(called), FollowUp::History);
        self.misspelt(called, with).followed_by(follow_up)
    }

    fn misspelt(&self, called: &Called, with: impl Fn(Called) -> Question) -> WalkStep {
        let evidence =
            format!("no container and no service on a network of Pontoon is called {:?}", called.to_string());
        let services = self.state.services.values().map(|service| service.name.clone());
        let names =
            self.state.endpoints.values().filter(|of| !of.is_spare()).flat_map(Endpoint::called).chain(services);
        let similar = names.filter(|name| name.len().abs_diff(called.name.len()) <= 2);
        match similar.map(|name| (strsim::osa_distance(&name, &called.name), name)).min() {
            _ if called.name == "localhost" || called.address.is_some_and(|address| address.is_loopback()) => {
                WalkStep::failure(
                    StepKind::Name,
                    format!("{called} never leaves the client's own container"),
                    "call the server by its name",
                )
            }
            Some((distance @ 1..=2, name)) if distance * 2 <= called.name.len() => {
                let cure = format!("a guess: use the name {name}");
                WalkStep::failure(StepKind::Name, evidence, cure).run("", with(called.renamed(&name)).command())
            }
            _ if self.state.node_named(&called.name).is_some() => WalkStep::failure(
                StepKind::Name,
                evidence,
                format!("a host of pontoon expose has the name {}.pontoon", called.name),
            ),
            _ => WalkStep::failure(
                StepKind::Name,
                evidence,
                "use a name of pontoon ps, or connect the container to such a network",
            ),
        }
    }

    fn on_other_node(&self, called: &Called) -> Option<&Endpoint> {
        let any_node = called.node.is_some().then(|| Called { node: None, ..called.clone() })?;
        self.everywhere(&any_node).find_map(|found| found.running.first().copied())
    }

    /// Explains a name without a running server on the client's networks.
    pub(super) fn no_server(&self, question: &Question, own: &[&Endpoint], found: &Found<'_>) -> WalkStep {
        let elsewhere = |of: Found<'_>| {
            of.service.map(|of| of.network).or(of.running.first().copied().or(of.stopped).map(|of| of.network))
        };
        let network = self.everywhere(&question.to).find_map(elsewhere).and_then(|id| self.state.networks.get(&id));
        match (found.service, found.stopped, network) {
            (Some(service), ..) => self.no_backend(question, service),
            (_, Some(server), _) => stopped(server, self.node(server)),
            (.., Some(network)) => self.apart(question, own[0], network),
            _ => self.unknown(&question.to, |to| Question { to, ..question.clone() }),
        }
    }

    fn apart(&self, question: &Question, client: &Endpoint, network: &Network) -> WalkStep {
        let node = self.node(client);
        let command = match (client.owner(), client.sandbox()) {
            (Owner::Attach, Some(at)) => ShellCommand::new("pontoon attach")
                .option("--network", &network.name)
                .option("--netns", &at.netns)
                .option("--name", &client.name),
            (Owner::Host, _) => ShellCommand::new("pontoon expose").arg(&network.name),
            _ => ShellCommand::new("docker network connect").arg(&network.name).arg(&client.name),
        };
        let evidence = format!("{} is on network {}, and {} on {node} is not", question.to, network.name, client.name);
        WalkStep::failure(StepKind::Network, evidence, "connect the client to that network, also in its compose file")
            .run(node, command)
    }

    pub(super) fn no_backend(&self, question: &Question, service: &VirtualService) -> WalkStep {
        let (name, backends) = (self.state.full_name(service), self.backends(service));
        let meant = question.to.node.as_ref().and_then(|node| self.state.find_node(node));
        let is_elsewhere = |endpoint: &Endpoint| meant.is_some_and(|node| node.id != endpoint.node);
        let place = meant.map(|node| format!(" on {}", node.name)).unwrap_or_default();
        let failure = |why: String, cure: &str| {
            WalkStep::failure(StepKind::Service, format!("service {name} has no ready backend{place}{why}"), cure)
        };
        let Some(backend) = backends.iter().min_by_key(|backend| (is_elsewhere(backend.endpoint), backend.state))
        else {
            return failure(
                format!(": {} matches no container", service.selector),
                "start such a container on the network",
            )
            .followed_by(Missing::called(&question.to.renamed(&service.name)));
        };
        let (endpoint, node) = (backend.endpoint, self.node(backend.endpoint));
        let why = format!("; {} on {node}: {}", backend.name, backend.reason());
        match backend.state {
            _ if is_elsewhere(endpoint) => {
                let to = Called { node: None, ..question.to.clone() };
                failure(String::new(), "leave @NODE out").run("", Question { to, ..question.clone() }.command())
            }
            BackendState::Drained => {
                let drain = ShellCommand::new("pontoon service drain").arg(&name).arg(backend.name);
                failure(why, "resume the backend").run("", drain.option("--node", node).words("--undo"))
            }
            BackendState::Stopped => docker(failure(why, "start a backend"), "start", endpoint, node)
                .followed_by(Missing::stopped(endpoint, node)),
            BackendState::Unhealthy => {
                docker(failure(why, "read the backend's log, and restart it"), "restart", endpoint, node)
            }
            BackendState::HostDown => failure(why, "start that host, or start a backend on another host"),
            _ => failure(why, "wait for the backend, or read its log"),
        }
    }
}

impl WalkStep {
    /// Makes the step for an unused address exact, with the latest event of a container that had the address.
    pub fn name_last_holder(&mut self, address: IpAddr, Event { container, node, time_ms, .. }: &Event) {
        let time = Timestamp(*time_ms);

        self.shown.evidence = format!("no container has {address}; {container} on {node} had the address at {time}");
        self.shown.cure =
            "a new container can get another address: let the client look the name up again, or give the \
                           server a service, whose address stays"
                .to_owned();
    }
}

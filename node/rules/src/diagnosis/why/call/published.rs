//! The steps from a host's published port to its backends.

use std::net::IpAddr;

use pontoon_model::object::{Family, Node};
use pontoon_model::port::Port;
use pontoon_model::service::PublishedPort;
use pontoon_proto::ShellCommand;
use pontoon_proto::v1::{EndFacts, EndQuestion, ProbeResult, StepKind};

use crate::diagnosis::trace::Stage;
use crate::diagnosis::why::ends::EndpointPair;
use crate::diagnosis::why::probes::is_answered;
use crate::diagnosis::why::{
    ClusterFacts, ContainerPair, EndAnswer, MAX_PAIRS, PairFacts, Question, WalkStep, hosts, packets,
};
use crate::features::services::{behind_port, port_refusal};

/// A published port at one host.
#[derive(Debug, Clone)]
pub(super) struct Published {
    /// Step of the service behind the port.
    service: WalkStep,
    /// Settings of the port.
    port: PublishedPort,
    /// The question for the service and the target port.
    inner: Question,
    /// The host's link, paired with each of the first ready backends.
    pub(super) pairs: Vec<ContainerPair>,
    /// True if the pairs have all ready backends.
    is_complete: bool,
}

impl ClusterFacts<'_> {
    /// Returns the service behind a port. `None`: no service publishes the port.
    pub(super) fn published(&self, question: &Question, node: &Node, address: IpAddr, port: Port) -> Option<Published> {
        // If several services publish the port, a service that has selected this node comes first.
        let with_port = self.state.published().filter(|(_, published)| published.port == port);
        let (service, published) =
            with_port.max_by_key(|(_, published)| published.selected(self.state).any(|host| host.id == node.id))?;
        let link = self.state.host_links.get(&(service.network, node.id));
        let family = Family::of(address);

        let name = self.state.full_name(service);
        let target = Port { number: published.target, ..port };
        let inner = Question { to: question.to.renamed(&name), port: Some(target), ..question.clone() };

        let backends = self.backends(service);
        let mut ready = behind_port(published, &backends);
        ready.retain(|backend| backend.is_ready());

        let inspect = ShellCommand::new("pontoon service inspect").arg(&name);
        let failure = |evidence: String, cure| WalkStep::failure(StepKind::Service, evidence, cure).run("", inspect);
        let of_service = format!("the published port {port} of service {name}");
        let step = match link {
            Some(link) if link.taken.contains(&port) => {
                failure(format!("another program on {} has taken {of_service}", node.name), "free the port there")
            }
            _ if link.is_none_or(|link| !link.open.contains(&port)) => {
                failure(format!("node {} does not serve {of_service}", node.name), "call a host that has the port")
            }
            _ if service.addresses.iter().all(|own| Family::of(*own) != family) => failure(
                format!("{of_service} lacks the address family of {address}"),
                "remove that DNS record, or use a network with both families",
            ),
            // A router may translate the address of a question with a node.
            _ if question.to.node.is_none() && !published.addresses.covers(address) => failure(
                format!("{of_service} is bound to other addresses than {address}"),
                "publish it at this address",
            ),
            _ if let Some(refusal) = port_refusal(self.state, published, &backends) => {
                failure(format!("service {name} {refusal}"), "make a backend ready")
            }
            _ if ready.is_empty() => self.no_backend(&inner, service),
            _ => WalkStep::ok(
                StepKind::Service,
                format!(
                    "{port} leads to {target} of service {name}, with {} of {} backends ready",
                    ready.len(),
                    backends.len()
                ),
            ),
        };

        let pairs: Vec<ContainerPair> = match link.and_then(|link| self.state.endpoints.get(&link.endpoint)) {
            Some(client) if !step.fails() => ready
                .iter()
                .map(|backend| EndpointPair { client, server: backend.endpoint, service: None })
                .filter_map(|endpoints| self.pair(&inner, endpoints, family, &[]))
                .take(MAX_PAIRS)
                .collect(),
            _ => Vec::new(),
        };

        let is_complete = pairs.len() == ready.len();
        Some(Published { service: step, port: published.clone(), inner, pairs, is_complete })
    }
}

impl Published {
    /// Returns the stage of the backends.
    pub(super) fn stage(&self) -> Option<Stage> {
        if self.pairs.is_empty() {
            return None;
        }
        // A probe that goes to a backend without a trace would count as lost.
        if !self.is_complete {
            return Some(Stage::unknown());
        }
        Some(Stage::plain(self.pairs.iter().map(|pair| pair.server().waypoint())))
    }

    /// Returns each pair with its questions. The link itself may open no connection, so the questions have no probes.
    pub(super) fn questions(&self) -> impl Iterator<Item = (&ContainerPair, [EndQuestion; 2])> {
        let passive = |question| EndQuestion { probed: Vec::new(), name: String::new(), excused: false, ..question };
        self.pairs.iter().map(move |pair| (pair, pair.questions(&self.inner).map(passive)))
    }

    /// Returns the step of the service, and the steps of its worst backend.
    pub(super) fn steps(&self, result: Option<&ProbeResult>, backends: &[[EndAnswer; 2]]) -> Vec<WalkStep> {
        // Of several backends, one can fail while the others answer.
        let is_clean = |result: &ProbeResult| self.pairs.len() == 1 || result.lost + result.refused == 0;
        let works = result.is_some_and(|result| is_answered(result) && is_clean(result));

        let answered = self.pairs.iter().zip(backends);
        let walks = answered.map(|(pair, answers)| self.backend_steps(pair, PairFacts::of(answers), result, works));
        let walks = Vec::from_iter(walks);
        let has_listener = walks.iter().flatten().any(packets::is_listening);
        // Only a step with a problem has a cure.
        let worst =
            walks.into_iter().max_by_key(|steps| steps.iter().filter(|step| !step.message.cure.is_empty()).count());

        let mut steps = vec![self.service.clone().tolerated(works)];
        steps.extend(worst.unwrap_or_default());
        for step in steps.iter_mut().filter(|_| has_listener) {
            packets::blame_odd_server(&mut step.message);
        }
        steps
    }

    /// Returns the steps from the host's link to one backend.
    fn backend_steps(
        &self,
        pair: &ContainerPair,
        facts: PairFacts<'_>,
        result: Option<&ProbeResult>,
        works: bool,
    ) -> Vec<WalkStep> {
        // The client is the host's link, and no container.
        let mut steps = vec![hosts::containers(pair, PairFacts { client: None, ..facts }, works)];
        steps.extend(packets::between_hosts(pair, facts, result));
        steps.push(self.listener(pair, facts.server, works));
        steps
    }

    /// Returns the step of a backend's listener. If the server has another port, the cure is another target, and not
    /// another question.
    fn listener(&self, pair: &ContainerPair, facts: Option<&EndFacts>, works: bool) -> WalkStep {
        let PublishedPort { port, target, declared, ref nodes, ref addresses } = self.port;
        let target = Port { number: target, ..port };
        let step = packets::listener(&self.inner, pair, target, facts, works);

        // Beside a socket on the port, the step suggests no other port.
        let number = match facts.and_then(|facts| packets::nearest_port(pair, target, facts)) {
            Some(number) if number != target.number && !step.message.commands.is_empty() => number,
            _ => return step,
        };

        let mapping = format!("{}:{}", port.number, Port { number, ..port });
        let place = if declared { " in the label pontoon.publish" } else { "" };
        let cure = format!("the container listens on {number}: if that is the right server, publish {mapping}{place}");
        let step = WalkStep::failure(StepKind::Listener, step.message.evidence, cure).tolerated(works);
        if declared || !addresses.is_default() {
            return step;
        }

        let remove = ShellCommand::new("pontoon publish rm").arg(&self.inner.to.name).arg(port);
        let mut publish = ShellCommand::new("pontoon publish add").arg(&self.inner.to.name).arg(mapping);
        for term in &nodes.0 {
            publish = publish.option("--nodes", term);
        }
        step.run("", remove.and(publish))
    }
}

//! The steps from a host's published port to its backends.

use std::net::IpAddr;

use pontoon_model::object::{Family, Node};
use pontoon_model::port::Port;
use pontoon_model::virtual_service::{PublishedPort, VirtualService};
use pontoon_proto::ShellCommand;
use pontoon_proto::v1::{EndFacts, EndQuestion, ProbeResult, StepKind};

use crate::diagnosis::trace::Stage;
use crate::diagnosis::why::probes::is_answered;
use crate::diagnosis::why::{Gathered, Knowledge, MAX_WAYS, Question, WalkStep, Way, hosts, packets};
use crate::features::services::{behind_port, port_refusal};

/// A published port at one host.
#[derive(Debug, Clone)]
pub(super) struct Published {
    service: WalkStep,
    port: PublishedPort,
    /// The question for the service and the target port.
    inner: Question,
    /// Ways from the host's link to the first ready backends.
    pub(super) ways: Vec<Way>,
    /// True if the ways have all ready backends.
    is_complete: bool,
}

impl Knowledge<'_> {
    /// Returns the service behind a port. `None`: no service publishes the port.
    pub(super) fn published(&self, question: &Question, node: &Node, address: IpAddr, port: Port) -> Option<Published> {
        let link = |service: &VirtualService| self.state.host_links.get(&(service.network, node.id));
        let with_port = self.state.published().filter(|(_, published)| published.port == port);
        let (service, published) =
            with_port.max_by_key(|(_, of)| of.selected(self.state).any(|of| of.id == node.id))?;

        let name = self.state.full_name(service);
        let target = Port { number: published.target, ..port };
        let inner = Question { to: question.to.renamed(&name), port: Some(target), ..question.clone() };
        let backends = self.backends(service);
        let mut ready = behind_port(published, &backends);
        ready.retain(|backend| backend.is_ready());

        let inspect = ShellCommand::new("pontoon service inspect").arg(&name);
        let failure = |evidence: String, cure| WalkStep::failure(StepKind::Service, evidence, cure).run("", inspect);
        let of_service = format!("the published port {port} of service {name}");
        let step = match link(service) {
            Some(link) if link.taken.contains(&port) => {
                failure(format!("another program on {} has taken {of_service}", node.name), "free the port there")
            }
            link if link.is_none_or(|link| !link.open.contains(&port)) => {
                failure(format!("node {} does not serve {of_service}", node.name), "call a host that has the port")
            }
            _ if service.addresses.iter().all(|own| Family::of(*own) != Family::of(address)) => failure(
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

        let entry = link(service).and_then(|link| self.state.endpoints.get(&link.endpoint)).filter(|_| !step.fails());
        let ways =
            ready.iter().filter_map(|of| self.way(&inner, [entry?, of.endpoint], None, Family::of(address), &[]));
        let ways: Vec<Way> = ways.take(MAX_WAYS).collect();

        Some(Published { service: step, port: published.clone(), inner, is_complete: ways.len() == ready.len(), ways })
    }
}

impl Published {
    /// Returns the stage of the backends.
    pub(super) fn stage(&self) -> Option<Stage> {
        let backends = Stage::plain(self.ways.iter().map(|way| way.ends[1].station()));
        (!self.ways.is_empty()).then(|| if self.is_complete { backends } else { Stage::unknown() })
    }

    /// The link itself may open no connection, so its questions have no probes.
    pub(super) fn questions(&self) -> impl Iterator<Item = (&Way, [EndQuestion; 2])> {
        let passive = |of| EndQuestion { probed: Vec::new(), name: String::new(), excused: false, ..of };
        self.ways.iter().map(move |way| (way, way.questions(&self.inner).map(passive)))
    }

    /// Returns the step of the service, and the steps of its worst backend.
    pub(super) fn steps(&self, result: Option<&ProbeResult>, backends: &[[Gathered; 2]]) -> Vec<WalkStep> {
        // Of several backends, one can fail while the others answer.
        let is_clean = |result: &ProbeResult| self.ways.len() == 1 || result.lost + result.refused == 0;
        let works = result.is_some_and(|result| is_answered(result) && is_clean(result));

        let of_backend = |(way, gathered): (&Way, &[Gathered; 2])| {
            let facts = gathered.each_ref().map(|facts| facts.as_ref().ok());
            let mut steps = vec![hosts::containers(way, [None, facts[1]], works)];
            steps.extend(packets::between_hosts(way, facts, result));
            steps.push(self.listener(way, facts[1]).tolerated(works));
            steps
        };
        let troubles = |steps: &Vec<WalkStep>| steps.iter().filter(|step| !step.shown.cure.is_empty()).count();
        let worst = self.ways.iter().zip(backends).map(of_backend).max_by_key(troubles);

        [self.service.clone().tolerated(works)].into_iter().chain(worst.into_iter().flatten()).collect()
    }

    /// For another port of the server, the cure is another target, and not another question.
    fn listener(&self, way: &Way, facts: Option<&EndFacts>) -> WalkStep {
        let PublishedPort { port, target, declared, ref nodes, ref addresses } = self.port;
        let target = Port { number: target, ..port };
        let step = packets::listener(&self.inner, way, target, facts);
        let other = facts.and_then(|facts| packets::nearest_port(way, target, facts));
        let Some(number) = other.filter(|_| !step.shown.commands.is_empty()) else { return step };

        let mapping = format!("{}:{}", port.number, Port { number, ..port });
        let place = if declared { " in the label pontoon.publish" } else { "" };
        let cure = format!("the container listens on {number}: if that is the right server, publish {mapping}{place}");
        let step = WalkStep::failure(StepKind::Listener, step.shown.evidence, cure);
        if declared || !addresses.is_default() {
            return step;
        }

        let remove = ShellCommand::new("pontoon publish rm").arg(&self.inner.to.name).arg(port);
        let publish = ShellCommand::new("pontoon publish add").arg(&self.inner.to.name).arg(mapping);
        step.run("", remove.and(nodes.0.iter().fold(publish, |command, term| command.option("--nodes", term))))
    }
}

//! The containers that hold a published port, and the containers that therefore cannot have it.
//!
//! A container holds a port while its label asks for the port and its service publishes the port, also while the
//! container is stopped or its host is dead.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::id::{EndpointId, NodeId};
use pontoon_model::object::{Endpoint, Labels};
use pontoon_model::owner::Owner;
use pontoon_model::port::Port;
use pontoon_model::service::{PublishedPort, VirtualService};
use pontoon_model::state::State;
use pontoon_model::workload::Workload;
use pontoon_proto::ShellCommand;

use super::projects::{may_carry_ports, networks_of, port_networks, sharing_command};
use crate::cluster::notice::Notice;
use crate::containers::compose::{lasting_name, project};
use crate::containers::labels::keys::{PUBLISH_LABEL, SERVICE_LABEL};
use crate::containers::published::{lost_ports, requested_ports, with_lost_ports};
use crate::containers::workloads::{describe, labelled};

/// The ports of a starting container.
#[derive(Debug, Default)]
pub struct PortCheck {
    /// Ports that another service has.
    pub taken: BTreeSet<Port>,
    /// Reason and fix for the first of these ports.
    pub refusal: Option<Notice>,
    /// True if the result can soon change: the leader has yet to give a free port away, or a stopped holder may just
    /// have been removed.
    pub is_provisional: bool,
}

/// Checks the ports of a starting container. `is_partial`: the state has the containers of some networks only.
pub fn check_ports(state: &State, endpoint: &Endpoint, is_partial: bool) -> PortCheck {
    let Some(own) = Applicant::of(state, endpoint) else { return PortCheck::default() };
    Ports { is_partial, ..Ports::of(state) }.check(own)
}

/// Returns the new workloads of node `me`'s running containers that ask for a port of another service. Such a container
/// has started under an earlier release, or while its host was cut off.
pub fn port_losses(state: &State, me: NodeId) -> Vec<Workload> {
    let running = state.containers_of_node(me).filter(|endpoint| endpoint.is_placed());
    let applicants: Vec<Applicant<'_>> = running.filter_map(|endpoint| Applicant::of(state, endpoint)).collect();
    if applicants.is_empty() {
        return Vec::new();
    }

    let ports = Ports::of(state);
    let changed = applicants.into_iter().filter_map(|own| {
        let mut lost = lost_ports(own.labels);
        let requested = requested_ports(state, own.endpoint).into_iter().map(|requested| requested.port);

        lost.extend(requested.filter(|port| ports.has_lost(own, *port)));
        with_lost_ports(state, own.endpoint, &lost)
    });
    changed.collect()
}

/// A container whose label asks for ports, on a network that may carry them.
#[derive(Clone, Copy)]
struct Applicant<'a> {
    endpoint: &'a Endpoint,
    labels: &'a Labels,
    /// Name of the service.
    service: &'a str,
}

impl<'a> Applicant<'a> {
    fn of(state: &'a State, endpoint: &'a Endpoint) -> Option<Self> {
        let labels = &state.workload(endpoint)?.labels;
        let service = labels.get(SERVICE_LABEL).filter(|_| labels.contains_key(PUBLISH_LABEL))?;

        let network = state.networks.get(&endpoint.network)?;
        may_carry_ports(network, labels).then_some(Self { endpoint, labels, service })
    }

    fn is_of(self, service: &VirtualService) -> bool {
        self.endpoint.network == service.network && self.service == service.name
    }

    /// Returns whether the other container is this one, or the container that this one replaces.
    fn has_place_of(self, other: Self) -> bool {
        self.endpoint.node == other.endpoint.node
            && lasting_name(&self.endpoint.name) == lasting_name(&other.endpoint.name)
    }

    /// Returns the names of the container's networks. A draft is about to become one network with the network of its name.
    fn networks(self, state: &'a State) -> BTreeSet<&'a str> {
        let Endpoint { node, name, .. } = self.endpoint;

        // A stopped container has no namespace that would tell its other endpoints.
        let named = state.networks.values().filter(|network| state.endpoint_named(network.id, *node, name).is_some());
        named.chain(networks_of(state, self.endpoint)).map(|network| network.name.as_str()).collect()
    }

    fn has_service_of(self, state: &'a State, other: Self) -> bool {
        let has_common_network = || {
            self.endpoint.network == other.endpoint.network || !self.networks(state).is_disjoint(&other.networks(state))
        };
        self.service == other.service && has_common_network()
    }

    /// Returns whether a port may lead to both containers. Two projects share a port only in a service of a command.
    fn may_share_with(self, state: &'a State, other: Self) -> bool {
        let projects = project(self.labels).zip(project(other.labels));
        let is_of_command =
            || state.service_named(other.endpoint.network, other.service).is_some_and(|of| !of.declared);

        self.has_place_of(other)
            || (self.has_service_of(state, other) && (projects.is_none_or(|(a, b)| a == b) || is_of_command()))
    }

    /// Returns whether a user has taken this container's place over, and a container of the taker serves the port.
    /// Without a majority, the old host can boot and start this container before the log has the takeover.
    fn was_taken_over_by(self, state: &'a State, other: Self, port: Port) -> bool {
        let Endpoint { network, node, name, .. } = self.endpoint;
        let taker = other.endpoint.node;
        let is_open =
            || state.host_links.get(&(other.endpoint.network, taker)).is_some_and(|link| link.open.contains(&port));

        state.takeovers_of(*network).any(|one| one.from == *node && one.node == taker && one.container == *name)
            && other.endpoint.is_placed()
            && is_open()
            && !other.may_share_with(state, self)
    }
}

/// The reason why a container cannot have a port.
enum Obstacle<'a> {
    Container(Applicant<'a>),
    /// A command has published the port, or the state lacks the containers of the service.
    Service(&'a VirtualService, &'a PublishedPort),
}

/// The published ports, and the containers that ask for each port.
pub(super) struct Ports<'a> {
    state: &'a State,
    published: BTreeMap<Port, (&'a VirtualService, &'a PublishedPort)>,
    /// Running containers come first.
    applicants: BTreeMap<Port, Vec<Applicant<'a>>>,
    /// Containers whose port has gone with `pontoon node takeover`.
    taken_over: BTreeSet<(EndpointId, Port)>,
    /// True if the state has the containers of some networks only.
    is_partial: bool,
}

impl<'a> Ports<'a> {
    pub(super) fn of(state: &'a State) -> Self {
        let mut applicants = BTreeMap::<Port, Vec<Applicant<'a>>>::new();
        for applicant in labelled(state).into_iter().filter_map(|(endpoint, _)| Applicant::of(state, endpoint)) {
            for requested in requested_ports(state, applicant.endpoint) {
                applicants.entry(requested.port).or_default().push(applicant);
            }
        }

        let mut taken_over = BTreeSet::new();
        for (&port, all) in &mut applicants {
            let suspects = all.iter().filter(|old| state.takeovers_of(old.endpoint.network).next().is_some());
            let replaced = suspects.filter(|old| all.iter().any(|new| old.was_taken_over_by(state, *new, port)));

            taken_over.extend(replaced.map(|old| (old.endpoint.id, port)));
            all.retain(|applicant| !taken_over.contains(&(applicant.endpoint.id, port)));
        }

        let published = state.published().map(|(service, published)| (published.port, (service, published))).collect();
        Self { state, published, applicants, taken_over, is_partial: false }
    }

    /// Returns whether a container's port has gone with `pontoon node takeover`.
    pub(super) fn is_taken_over(&self, endpoint: EndpointId, port: Port) -> bool {
        self.taken_over.contains(&(endpoint, port))
    }

    fn applicants(&self, port: Port) -> impl Iterator<Item = Applicant<'a>> {
        self.applicants.get(&port).into_iter().flatten().copied()
    }

    fn holders(&self, port: Port) -> impl Iterator<Item = Applicant<'a>> {
        let service = self.published.get(&port).map(|(service, _)| *service);
        self.applicants(port).filter(move |applicant| service.is_some_and(|service| applicant.is_of(service)))
    }

    /// Returns whether nothing keeps a port with its service.
    fn is_free(&self, port: Port) -> bool {
        let Some((service, published)) = self.published.get(&port) else { return true };
        let is_known = !self.is_partial || self.state.endpoints_of_network(service.network).next().is_some();

        published.declared && is_known && self.holders(port).next().is_none()
    }

    fn obstacle(&self, own: Applicant<'a>, port: Port) -> Option<Obstacle<'a>> {
        let competes = |other: &Applicant<'a>| !own.may_share_with(self.state, *other);
        if self.is_free(port) {
            return self
                .applicants(port)
                .filter(|other| other.endpoint.is_up())
                .find(competes)
                .map(Obstacle::Container);
        }

        let (service, published) = *self.published.get(&port)?;
        if published.declared && self.holders(port).next().is_some() {
            return self.holders(port).find(competes).map(Obstacle::Container);
        }

        let network = self.state.networks.get(&service.network);
        let is_connected = || network.is_some_and(|network| own.networks(self.state).contains(network.name.as_str()));
        (own.service != service.name || !is_connected()).then_some(Obstacle::Service(service, published))
    }

    /// Returns whether a running container has lost a port. A container keeps a port that leads to it already.
    fn has_lost(&self, own: Applicant<'a>, port: Port) -> bool {
        let is_excluded = || {
            !self.is_free(port)
                && !self.holders(port).any(|holder| own.has_place_of(holder))
                && self.obstacle(own, port).is_some()
        };
        self.is_taken_over(own.endpoint.id, port) || is_excluded()
    }

    fn check(&self, own: Applicant<'a>) -> PortCheck {
        let networks = port_networks(self.state, own.endpoint, own.labels);
        let is_best_network = networks.first().is_some_and(|best| best.id == own.endpoint.network);
        let mut check = PortCheck::default();
        let mut is_final = false;

        for PublishedPort { port, .. } in requested_ports(self.state, own.endpoint) {
            let is_free = self.is_free(port);
            let Some(obstacle) = self.obstacle(own, port) else {
                // The leader publishes a port only on the best network, which the container may join later.
                check.is_provisional |= is_free && is_best_network && !self.state.needs_port(port);
                continue;
            };

            let may_end = match obstacle {
                Obstacle::Container(other) => is_free || !other.endpoint.is_up(),
                Obstacle::Service(_, published) => published.declared,
            };
            check.is_provisional |= may_end;
            is_final |= !may_end;

            check.taken.insert(port);
            check.refusal.get_or_insert_with(|| self.refusal(own, port, &obstacle));
        }

        check.is_provisional &= !is_final;
        check
    }

    fn refusal(&self, own: Applicant<'a>, port: Port, obstacle: &Obstacle<'a>) -> Notice {
        let state = self.state;
        let (holder, fix) = match *obstacle {
            Obstacle::Container(other) => {
                let stopped = if other.endpoint.is_up() { "" } else { "the stopped " };
                let network = state.networks.get(&other.endpoint.network).map_or("?", |network| &network.name);
                let container = describe(state, other.endpoint);
                (format!("{stopped}{container} has it for service {}.{network}", other.service), self.fix(own, other))
            }
            Obstacle::Service(service, published) => {
                let name = state.full_name(service);
                let fix = match published.declared {
                    true => format!("remove the containers of {name}"),
                    false => format!("run `{}`", ShellCommand::new("pontoon publish rm").arg(&name).arg(port)),
                };
                (format!("service {name} publishes it"), fix)
            }
        };

        Notice::new(
            format!("port {port} is already allocated: {holder}"),
            format!("use another port in the label {PUBLISH_LABEL}, or {fix}"),
        )
    }

    /// Returns the ways to get the port of another container.
    fn fix(&self, own: Applicant<'a>, other: Applicant<'a>) -> String {
        let state = self.state;
        let mut ways = vec!["remove the containers that have the port".to_owned()];

        let service = state.service_named(other.endpoint.network, other.service);
        if let Some(share) =
            service.filter(|_| own.has_service_of(state, other)).and_then(|of| sharing_command(state, of))
        {
            ways.push(format!("let both projects share the port with `{share}`"));
        }

        let is_remote = other.endpoint.node != own.endpoint.node && other.endpoint.owner() == Owner::Engine;
        if let Some(node) = state.nodes.get(&other.endpoint.node).filter(|_| is_remote) {
            let takeover = ShellCommand::new("pontoon node takeover").arg(&node.name);
            ways.push(format!("run `{takeover}` if that host is off"));
        }
        ways.join(", or ")
    }
}

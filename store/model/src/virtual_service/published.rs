//! Published ports of services.

use std::collections::BTreeSet;
use std::fmt;

use pontoon_proto::{ShellCommand, v1};

use super::{VirtualService, did};
use crate::apply::{Changing, list};
use crate::codec::field::message;
use crate::command::{Action, Outcome};
use crate::encryption::Slot;
use crate::id::{NetworkId, ServiceId};
use crate::level::BALANCING;
use crate::object::{LeaseState, Network, Node, Subnet};
use crate::port::Port;
use crate::rejection::{Reason, Rejection};
use crate::selector::Selector;
use crate::service::Protocol;
use crate::state::State;
use crate::subnet::{handed_out, number};

/// A port of hosts that leads to a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishedPort {
    /// Port of the hosts, unique in the cluster.
    pub port: Port,
    /// Port of the backends.
    pub target: u16,
    /// Selector of the hosts.
    pub nodes: Selector,
    /// True if a label has published the port.
    pub declared: bool,
}

message!(PublishedPort = v1::PublishedPort, "published_port" { port, target, nodes, declared });

impl PublishedPort {
    /// Maximum number of hosts that serve a port. Each host costs an address, and routing rules in each backend.
    pub const MAX_HOSTS: usize = 64;
    /// Maximum number of ports of a service.
    const MAX_PORTS: usize = 64;

    /// Returns the selected nodes, oldest first. Only the first [`Self::MAX_HOSTS`] serve the port.
    pub fn selected<'a>(&'a self, state: &'a State) -> impl Iterator<Item = &'a Node> {
        state.nodes.values().filter(|node| !node.voter_only && self.nodes.matches(&node.name, &[], &node.labels))
    }
}

impl fmt::Display for PublishedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}/{}", self.port.number, self.target, self.port.protocol)
    }
}

impl State {
    /// Returns all published ports with their services.
    pub fn published(&self) -> impl Iterator<Item = (&VirtualService, &PublishedPort)> {
        self.services.values().flat_map(|service| service.published.iter().map(move |port| (service, port)))
    }

    /// Returns whether the daemons need a port for the traffic between hosts.
    pub fn needs_port(&self, Port { number, protocol }: Port) -> bool {
        let mut tunnels =
            self.tunnels().flat_map(|(_, tunnel)| [Slot::First, Slot::Second].map(|of| tunnel.port_of(of)));
        match protocol {
            Protocol::Tcp => self.nodes.values().any(|node| node.advertise.port() == number),
            Protocol::Udp => {
                self.cluster.iter().any(|of| of.vxlan_port == number) || tunnels.any(|port| port == number)
            }
        }
    }
}

/// Arguments of [`crate::command::Command::PublishPorts`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishPorts {
    /// Network.
    pub network: NetworkId,
    /// Service.
    pub service: ServiceId,
    /// Ports. A user's command can replace the service's port of a label, and can change the hosts of a port.
    pub ports: Vec<PublishedPort>,
}

message!(PublishPorts = v1::PublishPorts, "publish_ports" { network, service, ports });

impl Action for PublishPorts {
    fn feature_level(&self) -> u32 {
        BALANCING
    }

    fn audit(&self, outcome: &Outcome) -> Option<String> {
        did(&format!("published {} of", list(self.ports.iter().map(ToString::to_string))), outcome)
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let stays = |old: &PublishedPort| self.ports.iter().all(|new| new.port != old.port);
        let mut service = change.service(self.network, self.service)?;
        service.published.retain(stays);
        service.published.extend(self.ports.iter().cloned());
        service.published.sort_by_key(|published| published.port);
        if service.published.len() > PublishedPort::MAX_PORTS {
            let message = format!("service {} would have {} ports", service.name, service.published.len());
            return Err(Rejection::new(Reason::TooLarge, message, format!("use {} at most", PublishedPort::MAX_PORTS)));
        }
        self.ports.iter().try_for_each(|new| self.check(&change.state, new))?;
        self.check_room(&change.state, change.network(self.network)?)?;
        Ok(change.put_service(service))
    }
}

impl PublishPorts {
    /// Checks that each selected host can get its address on the network.
    fn check_room(&self, state: &State, network: &Network) -> Result<(), Rejection> {
        let hosts =
            self.ports.iter().flat_map(|new| new.selected(state).take(PublishedPort::MAX_HOSTS)).map(|node| node.id);
        let needed =
            hosts.filter(|node| !state.host_links.contains_key(&(network.id, *node))).collect::<BTreeSet<_>>().len();
        let free = |subnet: &Subnet| {
            let (first, last) = handed_out(subnet);
            let held =
                state.leases_of_network(network.id).filter(|lease| !matches!(lease.state, LeaseState::Cooling { .. }));
            let held = held.filter(|lease| {
                subnet.cidr.contains(&lease.address) && (first..=last).contains(&number(lease.address))
            });
            last.saturating_add(1).saturating_sub(first).saturating_sub(held.count() as u128)
        };
        let Some(free) = network.subnets.iter().map(free).find(|free| *free < needed as u128) else { return Ok(()) };
        let message = format!(
            "a published port needs an address of network {} for each host: {needed} needed, {free} free",
            network.name
        );
        Err(Rejection::new(Reason::NetworkFull, message, "select fewer hosts with --nodes, or use a larger network"))
    }

    fn check(&self, state: &State, new: &PublishedPort) -> Result<(), Rejection> {
        let port = new.port;
        let refuse = |reason, why: &str, hint: &str| {
            Err(Rejection::new(reason, format!("port {port} cannot be published: {why}"), hint))
        };
        if self.ports.iter().filter(|other| other.port == port).count() > 1 {
            return refuse(Reason::InvalidPort, "the request has the port twice", "give each port once");
        }
        if state.needs_port(port) {
            return refuse(Reason::PortTaken, "pontoond needs the port between the hosts", "use another port");
        }
        let Some((holder, old)) = state.published().find(|(_, old)| old.port == port) else { return Ok(()) };
        if holder.id == self.service && !new.declared && (old.declared || old.target == new.target && old != new) {
            return Ok(());
        }
        let name = state.full_name(holder);
        let remove = ShellCommand::new("pontoon publish rm").arg(&name).arg(port);
        let hint = match old.declared {
            true => format!("use another port, or change the label pontoon.publish of the backends of {name}"),
            false => format!("use another port, or run {remove}"),
        };
        refuse(Reason::PortTaken, &format!("service {name} publishes {old} already"), &hint)
    }
}

/// Arguments of [`crate::command::Command::UnpublishPorts`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnpublishPorts {
    /// Network.
    pub network: NetworkId,
    /// Service.
    pub service: ServiceId,
    /// Ports.
    pub ports: BTreeSet<Port>,
    /// True removes ports of labels, false removes ports of users' commands.
    pub declared: bool,
}

message!(UnpublishPorts = v1::UnpublishPorts, "unpublish_ports" { network, service, ports, declared });

impl Action for UnpublishPorts {
    fn feature_level(&self) -> u32 {
        BALANCING
    }

    fn audit(&self, outcome: &Outcome) -> Option<String> {
        did(&format!("unpublished {} of", list(self.ports.iter().map(ToString::to_string))), outcome)
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let mut service = change.service(self.network, self.service)?;
        for port in &self.ports {
            match service.published.iter().find(|old| old.port == *port).map(|old| old.declared) {
                Some(declared) if declared == self.declared => {}
                Some(true) => {
                    let message = format!("the label pontoon.publish declares port {port} of service {}", service.name);
                    let inspect = ShellCommand::new("pontoon service inspect").arg(change.state.full_name(&service));
                    let hint = format!("change the label of the containers that {inspect} lists");
                    return Err(Rejection::new(Reason::DeclaredByLabel, message, hint));
                }
                _ => {
                    let message = format!("service {} does not publish port {port}", service.name);
                    return Err(Rejection::new(Reason::PortNotFound, message, "see pontoon publish ls"));
                }
            }
        }
        service.published.retain(|old| !self.ports.contains(&old.port));
        Ok(change.put_service(service))
    }
}

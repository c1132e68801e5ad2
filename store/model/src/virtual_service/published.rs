//! Published ports of services.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;

use pontoon_proto::{ShellCommand, v1};

use super::{VirtualService, did};
use crate::apply::{Changing, list};
use crate::codec::field::message;
use crate::command::{Action, Outcome};
use crate::encryption::Slot;
use crate::id::{NetworkId, ServiceId};
use crate::level::{BALANCING, PORT_MAPPINGS};
use crate::object::{LeaseState, Network, Node, Subnet};
use crate::port::{HostAddresses, Port, PortMapping};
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
    /// Addresses of the hosts at which the port answers.
    pub addresses: HostAddresses,
}

message!(PublishedPort = v1::PublishedPort, "published_port" { port, target, nodes, declared, addresses });

impl PublishedPort {
    /// Maximum number of hosts that serve a port. Each host costs an address, and routing rules in each backend.
    pub const MAX_HOSTS: usize = 64;
    /// Maximum number of ports of a service, before the feature level with ranges.
    const MAX_SINGLE_PORTS: usize = 64;

    /// Returns the ports of some mappings. A port with one target and several addresses is listed once.
    pub fn of_mappings(mappings: &[PortMapping], nodes: &Selector, declared: bool) -> Vec<Self> {
        let mut ports: Vec<Self> = Vec::new();
        let mut positions = BTreeMap::new();

        for mapping in mappings {
            for (port, target) in mapping.pairs() {
                let addresses = mapping.addresses.clone();
                let position = *positions.entry((port, target)).or_insert(ports.len());
                match ports.get_mut(position) {
                    Some(known) => known.addresses = known.addresses.union(&addresses),
                    None => ports.push(Self { port, target, nodes: nodes.clone(), declared, addresses }),
                }
            }
        }
        ports
    }

    /// Returns the selected nodes, oldest first. Only the first [`Self::MAX_HOSTS`] serve the port.
    pub fn selected<'a>(&'a self, state: &'a State) -> impl Iterator<Item = &'a Node> {
        state.nodes.values().filter(|node| !node.voter_only && self.nodes.matches(&node.name, &[], &node.labels))
    }
}

impl fmt::Display for PublishedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { port: Port { number, protocol }, target, addresses, .. } = self;
        if addresses.is_default() {
            return write!(f, "{number}:{target}/{protocol}");
        }

        let sockets = addresses.listed().iter().map(|address| SocketAddr::new(*address, *number));
        let entries: Vec<String> = sockets.map(|socket| format!("{socket}:{target}/{protocol}")).collect();
        f.write_str(&entries.join(","))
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
    /// Each side can change the addresses of its own ports.
    pub ports: Vec<PublishedPort>,
}

message!(PublishPorts = v1::PublishPorts, "publish_ports" { network, service, ports });

impl Action for PublishPorts {
    fn feature_level(&self) -> u32 {
        if self.ports.iter().all(|port| port.addresses.is_default()) { BALANCING } else { PORT_MAPPINGS }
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
        let most = if change.state.has_level(PORT_MAPPINGS) {
            PortMapping::MAX_PORTS
        } else {
            PublishedPort::MAX_SINGLE_PORTS
        };
        if service.published.len() > most {
            let message = format!("service {} would have {} ports", service.name, service.published.len());
            return Err(Rejection::new(Reason::TooLarge, message, format!("use {most} at most")));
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
        let may_replace = match new.declared {
            true => old.declared && old.target == new.target && old.addresses != new.addresses,
            false => old.declared || old.target == new.target && old != new,
        };
        if holder.id == self.service && may_replace {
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

//! Published ports of services.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;

use pontoon_proto::{ShellCommand, v1};

use super::{VirtualService, describe};
use crate::apply::{Changing, list};
use crate::codec::field::message;
use crate::command::{Action, Outcome};
use crate::encryption::Slot;
use crate::id::{NetworkId, NodeId, ServiceId};
use crate::level::{BALANCING, PORT_MAPPINGS};
use crate::object::{LeaseState, Network, Node, Subnet};
use crate::port::{HostAddresses, Port, PortMapping, Protocol};
use crate::rejection::{Reason, Rejection};
use crate::selector::Selector;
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
    pub fn needs_port(&self, port: Port) -> bool {
        match port.protocol {
            Protocol::Tcp => self.nodes.values().any(|node| node.advertise.port() == port.number),
            Protocol::Udp => {
                let is_vxlan_port = self.cluster.as_ref().is_some_and(|cluster| cluster.vxlan_port == port.number);
                let mut tunnel_ports =
                    self.tunnels().flat_map(|(_, tunnel)| [Slot::First, Slot::Second].map(|slot| tunnel.port_of(slot)));
                is_vxlan_port || tunnel_ports.any(|number| number == port.number)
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
        describe(&format!("published {} of", list(self.ports.iter().map(ToString::to_string))), outcome)
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let mut service = change.service(self.network, self.service)?;
        service.published.retain(|old| self.ports.iter().all(|new| new.port != old.port));
        service.published.extend(self.ports.iter().cloned());
        service.published.sort_by_key(|published| published.port);

        let limit = if change.state.has_level(PORT_MAPPINGS) {
            PortMapping::MAX_PORTS
        } else {
            PublishedPort::MAX_SINGLE_PORTS
        };
        if service.published.len() > limit {
            let message = format!("service {} would have {} ports", service.name, service.published.len());
            return Err(Rejection::new(Reason::TooLarge, message, format!("use {limit} at most")));
        }

        for new in &self.ports {
            self.check_port(&change.state, new)?;
        }
        self.check_room(&change.state, change.network(self.network)?)?;

        Ok(change.put_service(service))
    }
}

impl PublishPorts {
    /// Checks that each selected host can get its address on the network.
    fn check_room(&self, state: &State, network: &Network) -> Result<(), Rejection> {
        let hosts = self.ports.iter().flat_map(|new| new.selected(state).take(PublishedPort::MAX_HOSTS));
        let without_link: BTreeSet<NodeId> =
            hosts.map(|node| node.id).filter(|node| !state.host_links.contains_key(&(network.id, *node))).collect();
        let needed = without_link.len();

        for subnet in &network.subnets {
            let free = count_free_addresses(state, network.id, subnet);
            if free < needed as u128 {
                let message = format!(
                    "a published port needs an address of network {} for each host: {needed} needed, {free} free",
                    network.name
                );
                let hint = "select fewer hosts with --nodes, or use a larger network";
                return Err(Rejection::new(Reason::NetworkFull, message, hint));
            }
        }
        Ok(())
    }

    /// Checks that a port is free in the cluster, or that the command may replace the port.
    fn check_port(&self, state: &State, new: &PublishedPort) -> Result<(), Rejection> {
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
        if holder.id == self.service && may_replace(old, new) {
            return Ok(());
        }

        let name = state.full_name(holder);
        let remove = ShellCommand::new("pontoon publish rm").arg(&name).arg(port);
        let hint = if old.declared {
            format!("use another port, or change the label pontoon.publish of the backends of {name}")
        } else {
            format!("use another port, or run {remove}")
        };
        refuse(Reason::PortTaken, &format!("service {name} publishes {old} already"), &hint)
    }
}

/// Returns whether a new entry for a port may replace the old entry of the same service.
fn may_replace(old: &PublishedPort, new: &PublishedPort) -> bool {
    let has_same_target = old.target == new.target;
    if new.declared {
        // A label can change only the addresses, and only of a label's port.
        old.declared && has_same_target && old.addresses != new.addresses
    } else {
        // A user can replace a label's port, and can change the hosts and the addresses of a user's port.
        old.declared || (has_same_target && old != new)
    }
}

/// Returns the number of free addresses in a subnet's allocation range. A cooling address counts as free.
fn count_free_addresses(state: &State, network: NetworkId, subnet: &Subnet) -> u128 {
    let (first, last) = handed_out(subnet);
    let size = last.saturating_add(1).saturating_sub(first);

    let taken = state
        .leases_of_network(network)
        .filter(|lease| !matches!(lease.state, LeaseState::Cooling { .. }))
        .filter(|lease| subnet.cidr.contains(&lease.address) && (first..=last).contains(&number(lease.address)))
        .count();
    size.saturating_sub(taken as u128)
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
        describe(&format!("unpublished {} of", list(self.ports.iter().map(ToString::to_string))), outcome)
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let mut service = change.service(self.network, self.service)?;
        for port in &self.ports {
            match service.published.iter().find(|old| old.port == *port) {
                Some(old) if old.declared == self.declared => {}
                Some(old) if old.declared => {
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

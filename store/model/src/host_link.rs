//! Host links: a host's own interface on a network, for published ports or for `pontoon expose`.

use std::collections::BTreeSet;

use ipnet::IpNet;
use pontoon_proto::v1;

use crate::apply::address::Requester;
use crate::apply::{Changing, list};
use crate::codec::field::message;
use crate::command::{Action, CreateEndpoint, Outcome};
use crate::id::{EndpointId, NetworkId, NodeId};
use crate::kind::{Interest, Kind};
use crate::level::BALANCING;
use crate::object::{Endpoint, EndpointState, Sandbox};
use crate::port::Port;
use crate::rejection::{Reason, Rejection};
use crate::state::State;

/// Maximum number of ports and prefixes of an exposure. Each is a rule on the host.
const MAX_SETTINGS: usize = 128;

/// A host on a network. The link ends with its endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostLink {
    /// Network.
    pub network: NetworkId,
    /// Node.
    pub node: NodeId,
    /// Endpoint with the interface and the leases.
    pub endpoint: EndpointId,
    /// Number that is unique in the cluster. Backends mark connections from this host with the number.
    pub number: u16,
    /// `None`: the host only publishes ports.
    pub exposure: Option<Exposure>,
    /// Published ports that the host serves.
    pub open: BTreeSet<Port>,
    /// Published ports that another program of the host uses.
    pub taken: BTreeSet<Port>,
}

/// Settings of a host whose processes may use a network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Exposure {
    /// Ports of the host that containers may connect to.
    pub allow_in: BTreeSet<Port>,
    /// Prefixes of outside clients that may use the host as their router to the network.
    pub route_for: Vec<IpNet>,
}

message!(HostLink = v1::HostLink, "host_link" { network, node, endpoint, number, exposure, open, taken });
message!(Exposure = v1::Exposure, "exposure" { allow_in, route_for });

impl HostLink {
    /// Returns the name of a link's endpoint. The node's plain name must keep its meaning in the containers' DNS.
    pub fn endpoint_name(node: &str) -> String {
        format!("{node}.pontoon")
    }
}

impl Kind for HostLink {
    type Key = (NetworkId, NodeId);

    fn key(&self) -> Self::Key {
        (self.network, self.node)
    }

    fn concerns(_: Self::Key, _: Option<&Self>, _: Interest<'_>) -> bool {
        true
    }

    fn network((network, _): Self::Key) -> Option<NetworkId> {
        Some(network)
    }
}

impl State {
    /// Returns the first of these numbers that no link has.
    pub(crate) fn free_link_number(&self, mut numbers: impl Iterator<Item = u16>) -> Option<u16> {
        let used: BTreeSet<u16> = self.host_links.values().map(|link| link.number).collect();
        numbers.find(|number| !used.contains(number))
    }

    /// Returns the links of a network, sorted by node.
    pub fn links_of(&self, network: NetworkId) -> impl Iterator<Item = &HostLink> {
        self.host_links.range((network, NodeId(0))..=(network, NodeId(u64::MAX))).map(|(_, link)| link)
    }

    /// Returns the links of a node, sorted by network.
    pub fn links_on(&self, node: NodeId) -> impl Iterator<Item = &HostLink> {
        self.host_links.values().filter(move |link| link.node == node)
    }
}

/// Arguments of [`crate::command::Command::ExposeHost`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExposeHost {
    /// Network.
    pub network: NetworkId,
    /// Node.
    pub node: NodeId,
    /// Name of the interface, for a new link.
    pub ifname: String,
    /// `None`: the host is no longer exposed.
    pub exposure: Option<Exposure>,
}

message!(ExposeHost = v1::ExposeHost, "expose_host" { network, node, ifname, exposure });

impl Action for ExposeHost {
    fn feature_level(&self) -> u32 {
        BALANCING
    }

    fn author(&self) -> Option<NodeId> {
        Some(self.node)
    }

    fn audit(&self, _: &Outcome) -> Option<String> {
        let Self { network, node, .. } = self;
        let Some(Exposure { allow_in, route_for }) = &self.exposure else {
            return Some(format!("ended the exposure of node {node} on network {network}"));
        };

        let mut parts = vec![format!("exposed node {node} on network {network}")];
        parts.extend(allow_in.iter().map(|port| format!("allow-in {port}")));
        parts.extend(route_for.iter().map(|prefix| format!("route-for {prefix}")));
        Some(list(parts.into_iter()))
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let network = &change.network(self.network)?.name;
        let node = &change.working_node(self.node)?.name;

        let old = change.state.host_links.get(&(self.network, self.node));
        if self.exposure.is_none() && old.is_none_or(|link| link.exposure.is_none()) {
            let message = format!("node {node} is not exposed on network {network}");
            return Err(Rejection::new(Reason::NotExposed, message, "pontoon expose lists the exposed hosts"));
        }
        if self.exposure.as_ref().is_some_and(|new| new.allow_in.len() + new.route_for.len() > MAX_SETTINGS) {
            let message = format!("node {node} would have too many ports and prefixes on network {network}");
            return Err(Rejection::new(Reason::TooLarge, message, format!("use {MAX_SETTINGS} at most")));
        }

        let link = change.link(self.network, self.node, &self.ifname)?;
        change.put(HostLink { exposure: self.exposure.clone(), ..link });
        Ok(Outcome::Done)
    }
}

/// Arguments of [`crate::command::Command::ReportPorts`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReportPorts {
    /// Network.
    pub network: NetworkId,
    /// Node.
    pub node: NodeId,
    /// Name of the interface, for a new link.
    pub ifname: String,
    /// Ports that the host serves.
    pub open: BTreeSet<Port>,
    /// Ports that another program uses.
    pub taken: BTreeSet<Port>,
}

message!(ReportPorts = v1::ReportPorts, "report_ports" { network, node, ifname, open, taken });

impl Action for ReportPorts {
    fn feature_level(&self) -> u32 {
        BALANCING
    }

    fn author(&self) -> Option<NodeId> {
        Some(self.node)
    }

    fn apply(&self, change: &mut Changing<'_>) -> Result<Outcome, Rejection> {
        let link = change.link(self.network, self.node, &self.ifname)?;
        change.put(HostLink { open: self.open.clone(), taken: self.taken.clone(), ..link });
        Ok(Outcome::Done)
    }
}

impl Changing<'_> {
    /// Returns the link of a host. For a new link, creates the endpoint.
    fn link(&mut self, network: NetworkId, node: NodeId, ifname: &str) -> Result<HostLink, Rejection> {
        if let Some(link) = self.state.host_links.get(&(network, node)) {
            return Ok(link.clone());
        }

        let number = self.state.free_link_number(1..=u16::MAX).ok_or_else(|| {
            Rejection::new(Reason::TooLarge, "the cluster has 65535 host links", "publish ports on fewer nodes")
        })?;

        let name = HostLink::endpoint_name(&self.working_node(node)?.name);
        let requester = Requester { node, name: &name, engine: false };
        let wanted = CreateEndpoint {
            network,
            node,
            addresses: self.choose_high_addresses(requester, &[], self.network(network)?, &[])?,
            name,
            container_id: None,
            aliases: Vec::new(),
            mac: None,
            sandbox: Some(Sandbox::host()),
            ifname: Some(ifname.to_owned()),
            engine_id: None,
        };
        let endpoint = Endpoint { state: EndpointState::Active, ..self.new_endpoint(&wanted)? };

        for &address in &endpoint.addresses {
            self.take_lease(&endpoint, address);
        }
        let link = HostLink {
            network,
            node,
            endpoint: endpoint.id,
            number,
            exposure: None,
            open: BTreeSet::new(),
            taken: BTreeSet::new(),
        };
        self.put(endpoint);
        Ok(link)
    }
}

//! Interfaces of a new endpoint: MAC, names and egress.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::Changing;
use crate::command::CreateEndpoint;
use crate::id::{Mac, NetworkId, NodeId};
use crate::object::{EgressInterface, Endpoint, Network, Node, Placement, Sandbox};
use crate::owner::Owner;
use crate::rejection::{Reason, Rejection};
use crate::state::State;
use crate::{alloc, name};

impl Changing<'_> {
    pub(super) fn choose_mac(
        &self,
        wanted: &CreateEndpoint,
        network: &Network,
        addresses: &[IpAddr],
    ) -> Result<Mac, Rejection> {
        let free = |mac: &Mac| self.state.index.with_mac(network.id, *mac).is_none();
        if let Some(mac) = wanted.mac {
            let engine_of = (wanted.owner() == Owner::Engine).then_some(wanted.node);
            return self.check_mac(&wanted.name, network, mac, engine_of).map(|()| mac);
        }
        let usual = Mac::usual(addresses);
        // A user may have chosen the usual MAC for another container. The alternatives differ in the second byte.
        let [first, second, rest @ ..] = usual.bytes();
        let others = (1..=u8::MAX).filter_map(|step| {
            let [a, b, c, d] = rest;
            Mac::new([first, second.wrapping_add(step), a, b, c, d])
        });
        std::iter::once(usual).chain(others).find(free).ok_or_else(|| self.mac_taken("this container", network, usual))
    }

    /// Rejects a MAC that another endpoint has. Exception: an engine may ask for the MAC of a stopped endpoint on its
    /// own node. The engine is then restarting the container of this endpoint.
    pub(super) fn check_mac(
        &self,
        container: &str,
        network: &Network,
        mac: Mac,
        engine_of: Option<NodeId>,
    ) -> Result<(), Rejection> {
        let is_free = self.state.index.with_mac(network.id, mac).is_none();
        if is_free || engine_of.is_some_and(|node| self.state.stopped_with_mac(network.id, node, mac).is_some()) {
            return Ok(());
        }
        // An engine reports the name of a container only after the start.
        let container =
            if engine_of.is_some() { "this container".to_owned() } else { format!("container {container}") };
        Err(self.mac_taken(&container, network, mac))
    }

    pub(crate) fn mac_taken(&self, container: &str, network: &Network, mac: Mac) -> Rejection {
        let holder = self.state.index.with_mac(network.id, mac).and_then(|id| self.state.endpoints.get(&id));
        let holder = holder.map_or("another container".to_owned(), |endpoint| {
            let node = self.state.nodes.get(&endpoint.node).map_or("?", |node| &node.name);
            let name = if endpoint.is_spare() { "the next container" } else { &endpoint.name };
            format!("{name} on node {node}")
        });
        Rejection::new(
            Reason::MacTaken,
            format!("{container} cannot have MAC {mac} on network {}: {holder} has it", network.name),
            "use another MAC, or none to have one chosen",
        )
    }

    /// Returns the stopped endpoint on the same node that has the requested MAC, if any. The returned endpoint has a
    /// new MAC: the default MAC of the new endpoint.
    pub(super) fn former_with_mac(
        &self,
        wanted: &CreateEndpoint,
        endpoint: &Endpoint,
    ) -> Result<Option<Endpoint>, Rejection> {
        let former = wanted.mac.and_then(|mac| self.state.stopped_with_mac(endpoint.network, endpoint.node, mac));
        let Some(former) = former else { return Ok(None) };
        let without_mac = CreateEndpoint { mac: None, ..wanted.clone() };
        let mac = self.choose_mac(&without_mac, self.network(endpoint.network)?, &endpoint.addresses)?;
        Ok(Some(Endpoint { mac, ..former.clone() }))
    }

    /// Returns the names of all interfaces that the endpoints have in their sandbox.
    pub(super) fn names_in_use<'a>(endpoints: &'a [&Endpoint]) -> Vec<&'a str> {
        let egress = endpoints.iter().filter_map(|endpoint| endpoint.egress.as_ref().map(|e| e.ifname.as_str()));
        let own = endpoints.iter().filter_map(|endpoint| Some(endpoint.placement.as_ref()?.ifname.as_str()));
        own.chain(egress).collect()
    }

    pub(super) fn choose_ifname(&self, wanted: &CreateEndpoint, sandbox: &Sandbox) -> Result<String, Rejection> {
        let endpoints: Vec<&Endpoint> = self.state.endpoints_of_sandbox(wanted.node, &sandbox.key).collect();
        let used = Self::names_in_use(&endpoints);
        let Some(name) = &wanted.ifname else {
            return Ok(alloc::free_ethernet_name(0, &used));
        };
        name::check_ifname(name)?;
        if !used.contains(&name.as_str()) {
            return Ok(name.clone());
        }
        let message = format!("container {} has an interface {name} already", wanted.name);
        Err(Rejection::new(Reason::IfnameTaken, message, "use another name, or none to have one chosen"))
    }

    /// Returns the egress interface for a new endpoint. Returns `None` if the network is internal, or if another
    /// endpoint of the sandbox already has an egress interface.
    pub(super) fn choose_egress(
        &self,
        container: &str,
        network: &Network,
        node: &Node,
        Placement { sandbox, ifname }: &Placement,
    ) -> Result<Option<EgressInterface>, Rejection> {
        let endpoints: Vec<&Endpoint> = self.state.endpoints_of_sandbox(node.id, &sandbox.key).collect();
        if network.internal || sandbox.is_host() || endpoints.iter().any(|endpoint| endpoint.egress.is_some()) {
            return Ok(None);
        }
        let mut used = Self::names_in_use(&endpoints);
        used.push(ifname);
        let after = alloc::ethernet_number(ifname).map_or(0, |number| number + 1);
        let host = self.state.index.free_egress_host(node.id);
        check_egress_host(container, node, host)?;
        Ok(Some(EgressInterface { ifname: alloc::free_ethernet_name(after, &used), host }))
    }

    /// Returns the endpoint that takes over the egress interface of the sandbox after the removal of `ended`.
    pub(super) fn egress_successor(&self, ended: &Endpoint) -> Option<Endpoint> {
        let internal = |id: NetworkId| self.state.networks.get(&id).is_none_or(|network| network.internal);
        let mut others = self.state.endpoints_of_sandbox(ended.node, &ended.sandbox()?.key);
        others.find(|other| other.id != ended.id && !other.owner().gives_egress() && !internal(other.network)).cloned()
    }
}

impl State {
    /// Returns the host numbers that the endpoints of a node have on its gateway bridge.
    pub(crate) fn egress_hosts(&self, node: NodeId) -> impl Iterator<Item = u32> {
        self.endpoints_of_node(node).filter_map(|endpoint| Some(endpoint.egress.as_ref()?.host))
    }

    /// Returns the first host number on the gateway bridge from `wanted` on, which neither this state nor `used` has.
    ///
    /// # Errors
    ///
    /// The gateway bridge is full.
    pub fn next_egress_host(&self, endpoint: &Endpoint, wanted: u32, used: &BTreeSet<u32>) -> Result<u32, Rejection> {
        let known: BTreeSet<u32> = self.egress_hosts(endpoint.node).collect();
        let is_free = |host: &u32| !known.contains(host) && !used.contains(host);
        let host = (wanted..u32::MAX).find(is_free).unwrap_or(u32::MAX);

        check_egress_host(&endpoint.name, Changing::trial(self).node(endpoint.node)?, host)?;
        Ok(host)
    }
}

/// Checks that the gateway bridge of a node has an address with this host number.
fn check_egress_host(container: &str, node: &Node, host: u32) -> Result<(), Rejection> {
    if host <= last_egress_host(node) {
        return Ok(());
    }

    Err(Rejection::new(
        Reason::EgressFull,
        format!("the gateway bridge of node {} has no free address for container {container}", node.name),
        "detach a container, use an internal network, or give the node a larger egress subnet",
    ))
}

/// Returns the highest host number that fits in every egress subnet of the node, at most 65534. Before the node's first
/// report, the node has no egress subnets, and the function returns 65534.
fn last_egress_host(node: &Node) -> u32 {
    let hosts = |subnet: &ipnet::IpNet| {
        let bits = u32::from(subnet.max_prefix_len() - subnet.prefix_len()).min(16);
        (1u32 << bits).saturating_sub(2)
    };
    node.egress_subnets.iter().map(hosts).min().unwrap_or((1 << 16) - 2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;

    #[test]
    fn a_node_without_a_report_has_the_egress_hosts_of_a_16_bit_subnet() {
        let node = Node { egress_subnets: Vec::new(), ..fixtures::node(NodeId(1), IpAddr::from([192, 0, 2, 1])) };
        assert_eq!(last_egress_host(&node), 65_534);
    }
}

//! Converts objects of the state to API messages, and finds objects by name or id.

use std::net::IpAddr;

use pontoon_proto::v1;
use pontoon_rules::containers::single;
use pontoon_store::codec::lease_view;
use pontoon_store::model::id::{Epoch, NodeId};
use pontoon_store::model::object::{Endpoint, Lease, LeaseState, Network, Node};
use pontoon_store::model::rejection::Reason;
use pontoon_store::model::state::State;

use crate::error::DaemonError;
use crate::member::Member;

/// Returns the node with this name or id.
pub(crate) fn find_node<'a>(state: &'a State, wanted: &str) -> Result<&'a Node, DaemonError> {
    state.find_node(wanted).ok_or_else(|| {
        let message = format!("there is no node {wanted:?}");
        DaemonError::new(Reason::NodeNotFound, message, "pontoon node ls lists the nodes")
    })
}

/// Returns the network with this name or id.
pub(crate) fn find_network<'a>(state: &'a State, wanted: &str) -> Result<&'a Network, DaemonError> {
    state.find_network(wanted).ok_or_else(|| {
        let message = format!("there is no network {wanted:?}");
        let hint = "pontoon network ls lists the networks";
        DaemonError::new(Reason::NetworkNotFound, message, hint)
    })
}

/// Converts an endpoint, and adds the names of its network and node.
pub(crate) fn endpoint(state: &State, endpoint: &Endpoint) -> v1::EndpointView {
    let node = state.nodes.get(&endpoint.node);
    let network = state.networks.get(&endpoint.network);
    v1::EndpointView {
        endpoint: Some(endpoint.into()),
        network_name: network.map(|network| network.name.clone()).unwrap_or_default(),
        node_name: node.map(|node| node.name.clone()).unwrap_or_default(),
        vtep: node.map(|node| node.data_addr.to_string()).unwrap_or_default(),
        node_down: false,
    }
}

/// Converts a network, and adds the number of its endpoints.
pub(crate) fn network(state: &State, network: &Network) -> v1::NetworkView {
    let endpoints = state.containers_of_network(network.id).count() as u64;
    v1::NetworkView { network: Some(network.into()), endpoints }
}

/// Converts a lease, and adds the names of its network and nodes.
pub(crate) fn lease(state: &State, lease: &Lease) -> v1::LeaseView {
    let network = state.networks.get(&lease.network);
    let node = lease.node.and_then(|id| state.nodes.get(&id));
    let endpoint = lease.endpoint.and_then(|id| state.endpoints.get(&id));
    let previous_nodes = lease.previous.iter().filter_map(|past| {
        let node = state.nodes.get(&past.node)?;
        Some((past.node.0, node.name.clone()))
    });

    v1::LeaseView {
        lease: Some(lease_view(lease, state.clock)),
        network_name: network.map(|network| network.name.clone()).unwrap_or_default(),
        node_name: node.map(|node| node.name.clone()).unwrap_or_default(),
        mac: endpoint.map(|endpoint| endpoint.mac.to_string()).unwrap_or_default(),
        previous_nodes: previous_nodes.collect(),
        node_down: false,
        host: endpoint.is_some_and(Endpoint::is_host),
        waiting: endpoint.is_some_and(|endpoint| single::waits(state, endpoint)),
        health: endpoint.and_then(|endpoint| v1::Endpoint::from(endpoint).service).map_or(0, |service| service.health),
    }
}

/// Converts a list of endpoints, the oldest first.
pub(crate) fn endpoints<'a>(
    state: &'a State,
    all: impl Iterator<Item = &'a Endpoint>,
) -> impl Iterator<Item = v1::EndpointView> {
    Endpoint::oldest_first(all).into_iter().map(|listed| endpoint(state, listed))
}

/// Collects endpoints, and marks the endpoints on dead hosts.
pub(crate) fn with_dead_hosts(member: &Member, views: impl Iterator<Item = v1::EndpointView>) -> Vec<v1::EndpointView> {
    let dead = member.paths().dead_hosts();
    let is_dead = |endpoint: &v1::Endpoint| dead.contains(&NodeId(endpoint.node));
    views.map(|view| v1::EndpointView { node_down: view.endpoint.as_ref().is_some_and(is_dead), ..view }).collect()
}

/// Marks the leases on dead hosts.
pub(crate) fn leases_with_dead_hosts(member: &Member, views: Vec<v1::LeaseView>) -> Vec<v1::LeaseView> {
    let dead = member.paths().dead_hosts();
    let is_dead = |lease: &v1::Lease| dead.contains(&NodeId(lease.node));
    views
        .into_iter()
        .map(|view| v1::LeaseView { node_down: view.lease.as_ref().is_some_and(is_dead), ..view })
        .collect()
}

/// Returns the unused addresses of all blocks as spare leases, sorted by network and address.
pub(crate) fn unused_leases(state: &State) -> Vec<Lease> {
    let mut leases = Vec::new();
    for block in state.blocks.values() {
        let is_unused = |address: &&IpAddr| state.endpoint_with_address(block.network, **address).is_none();
        leases.extend(block.addresses.iter().filter(is_unused).map(|address| Lease {
            network: block.network,
            address: *address,
            epoch: Epoch(0),
            state: LeaseState::Spare,
            endpoint: None,
            node: Some(block.node),
            name: Lease::SPARE.to_owned(),
            since: state.clock,
            reserved_for: None,
            previous: Vec::new(),
        }));
    }

    leases.sort_by_key(|lease| (lease.network, lease.address));
    leases
}

//! The part of podman and CNI in a host's inventory. The part follows from rows and records, so it needs no engine.

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_model::discovery::{ListedContainer, derived_id};
use pontoon_model::id::{NetworkId, NodeId};
use pontoon_model::object::{Endpoint, Network};
use pontoon_model::state::State;
use pontoon_model::time::Timestamp;

use super::answers::time_text;
use super::view::{endpoint_attachment, exposed_ports};
use super::{hosts, ids};
use crate::containers::inventory::{Description, Inventory, NetworkDescription};
use crate::containers::runtime::{ContainerRecord, Records};

const NANOS_PER_MILLISECOND: u64 = 1_000_000;

/// Returns Docker's inventory with the containers of podman and CNI, and with each network that has discovery.
/// `endpoints`: the endpoints of these containers on the node `me`.
pub fn inventory(
    state: &State,
    me: NodeId,
    docker: Option<&Inventory>,
    endpoints: &[&Endpoint],
    records: &Records,
) -> Inventory {
    let mut inventory = docker.cloned().unwrap_or_default();

    let mut networks = BTreeMap::new();
    for network in state.networks.values().filter(|network| !network.discover.is_empty()) {
        let known = ids::in_inventory(state, me, &inventory, network.id);
        let description = known.cloned().unwrap_or_else(|| describe_network(network));

        inventory.networks.insert(description.id.clone(), description.clone());
        networks.insert(network.id, description);
    }

    let mut containers = BTreeMap::<&String, Vec<&Endpoint>>::new();
    for endpoint in endpoints {
        let Some(id) = &endpoint.container_id else { continue };
        containers.entry(id).or_default().push(endpoint);
    }

    for (id, endpoints) in containers {
        // A part of the labels could open a route that the rest closes.
        let record = records.get(id).filter(|record| !record.is_partial);
        if let Some(container) = record.and_then(|record| describe(state, &networks, endpoints, record)) {
            inventory.containers.insert(container.listed.id.clone(), Arc::new(container));
        }
    }
    inventory
}

fn describe_network(network: &Network) -> NetworkDescription {
    NetworkDescription {
        id: ids::derived_network_id(network.id),
        name: network.name.clone(),
        created: time_text(nanos(network.created)),
        scope: "local".to_owned(),
        driver: "pontoon".to_owned(),
        internal: network.internal,
        ingress: false,
        enable_ipv6: network.subnets.iter().any(|subnet| subnet.cidr.addr().is_ipv6()),
        labels: Some(network.labels.clone()),
        ours: true,
    }
}

/// Returns the container with these endpoints. Only `networks` appear among its connections.
fn describe(
    state: &State,
    networks: &BTreeMap<NetworkId, NetworkDescription>,
    mut endpoints: Vec<&Endpoint>,
    record: &ContainerRecord,
) -> Option<Description> {
    // A running container has left the network of a stopped row, and a tool must not choose that network.
    let runs = endpoints.iter().any(|endpoint| endpoint.is_up());
    endpoints.retain(|endpoint| endpoint.is_up() == runs);
    let first = endpoints.iter().min_by_key(|endpoint| endpoint.created)?;
    let listed = listed(first, record)?;

    let mut attachments = BTreeMap::new();
    for endpoint in &endpoints {
        let Some(description) = networks.get(&endpoint.network) else { continue };
        let mut attachment = endpoint_attachment(endpoint, &state.networks[&endpoint.network], description, runs);

        attachment.add_implicit_aliases(&listed.id, None);
        attachments.insert(description.name.clone(), attachment);
    }

    let ports = endpoints.iter().map(|endpoint| &endpoint.ports).find(|ports| !ports.is_empty());
    Some(Description {
        network_mode: networks.get(&first.network).map(|network| network.name.clone()).unwrap_or_default(),
        exposed: exposed_ports(&listed),
        published: ports.map(|ports| hosts::published_here(ports)).unwrap_or_default(),
        listed,
        attachments,
        ..Description::default()
    })
}

fn listed(endpoint: &Endpoint, record: &ContainerRecord) -> Option<ListedContainer> {
    let status = match (endpoint.is_up(), record.is_stopping) {
        (true, false) => "running",
        (true, true) => ListedContainer::STOPPING,
        (false, _) => "exited",
    };

    Some(ListedContainer {
        id: ids::container_id(endpoint)?.into_owned(),
        name: endpoint.name.clone(),
        image: record.image.clone(),
        // The filter `ancestor` and the inspection of an image go by this id.
        image_id: format!("sha256:{}", derived_id(&format!("image {}", record.image))),
        labels: record.labels.clone(),
        status: status.to_owned(),
        service: endpoint.service.clone(),
        created_ns: nanos(endpoint.created),
        started_ns: nanos(endpoint.created),
        ..ListedContainer::default()
    })
}

fn nanos(time: Timestamp) -> u64 {
    time.0.saturating_mul(NANOS_PER_MILLISECOND)
}

//! `pontoon ps`.

use std::collections::BTreeMap;

use pontoon_proto::short_name;
use pontoon_proto::v1::{BackendState, Health, LeaseState, LeaseView, ServiceView};
use serde::Serialize;

use super::{NONE, container, list, quoted, table};

/// Containers of all hosts.
#[derive(Debug, Serialize)]
pub(crate) struct Listed {
    /// Containers, by name and node.
    pub(crate) containers: Vec<Container>,
}

/// A container with its networks.
#[derive(Debug, Serialize)]
pub(crate) struct Container {
    /// Name of the container.
    pub(crate) name: String,
    node: String,
    state: String,
    /// Addresses, by the name of the network.
    networks: BTreeMap<String, Vec<String>>,
    /// Result of the health check: `none` without a check, and `unknown` on a dead host.
    health: String,
    services: Vec<Selection>,
}

/// A service that selects a container.
#[derive(Debug, Serialize)]
struct Selection {
    name: String,
    network: String,
    /// State of the container as a backend.
    state: String,
}

impl Selection {
    /// Returns the services of each endpoint.
    fn by_endpoint(services: &[ServiceView]) -> BTreeMap<u64, Vec<Self>> {
        let mut found = BTreeMap::<u64, Vec<Self>>::new();
        for (view, service) in services.iter().filter_map(|view| Some((view, view.service.as_ref()?))) {
            for backend in &view.backends {
                let (name, network) = (service.name.clone(), view.network_name.clone());
                let state = short_name::<BackendState>(backend.state);
                found.entry(backend.endpoint).or_default().push(Self { name, network, state });
            }
        }
        found
    }

    fn text(&self) -> String {
        let Self { name, state, .. } = self;
        if state == "ready" { name.clone() } else { format!("{name} ({})", state.replace('_', " ")) }
    }
}

fn health(view: &LeaseView) -> String {
    match view.health {
        0 => "none".to_owned(),
        _ if view.node_down => "unknown".to_owned(),
        health => short_name::<Health>(health),
    }
}

impl Listed {
    /// Groups leases by their containers. With `all`, stopped containers are included.
    pub(crate) fn of(leases: &[LeaseView], services: &[ServiceView], all: bool) -> Self {
        let (mut containers, mut selections) = (BTreeMap::new(), Selection::by_endpoint(services));
        for (view, lease) in leases.iter().filter_map(|view| Some((view, view.lease.as_ref()?))) {
            let state = match lease.state() {
                _ if view.host => continue,
                LeaseState::Active | LeaseState::Pending => view.condition(),
                LeaseState::Kept if all => "stopped".to_owned(),
                _ => continue,
            };
            let (name, node) = (container(&lease.name), view.node_name.clone());
            let (key, health) = ((name.clone(), node.clone(), lease.state), health(view));
            let new = Container { name, node, state, networks: BTreeMap::new(), health, services: Vec::new() };
            let Container { networks, services, .. } = containers.entry(key).or_insert(new);
            services.extend(selections.remove(&lease.endpoint).unwrap_or_default());
            networks.entry(view.network_name.clone()).or_default().push(lease.address.clone());
        }
        Self { containers: containers.into_values().collect() }
    }

    /// Formats the containers.
    pub(crate) fn text(&self) -> String {
        let rows = self.containers.iter().map(|Container { name, node, state, networks, health, services }| {
            let names: Vec<String> = networks.keys().map(|name| quoted(name)).collect();
            let addresses: Vec<String> = networks.values().flatten().cloned().collect();
            let services: Vec<String> = services.iter().map(Selection::text).collect();
            let health = if health == "none" { NONE } else { health }.to_owned();
            [name.clone(), node.clone(), state.clone(), list(&names), list(&addresses), health, list(&services)]
        });
        table(&["NAME", "NODE", "STATE", "NETWORKS", "ADDRESSES", "HEALTH", "SERVICES"], rows)
    }
}

#[cfg(test)]
mod tests {
    use pontoon_proto::v1::{BackendView, Lease, VirtualService};

    use super::*;

    #[test]
    fn a_container_has_one_row_for_all_its_networks() {
        let mut leases = [
            ("web", "edge", "10.0.0.2", LeaseState::Active),
            ("old", "edge", "10.0.0.3", LeaseState::Kept),
            ("", "edge", "10.0.0.4", LeaseState::Spare),
            ("h1.pontoon", "edge", "10.0.0.200", LeaseState::Active),
            ("web", "edge ", "10.0.1.2", LeaseState::Active),
        ]
        .map(|(name, network, address, state)| LeaseView {
            lease: Some(Lease { name: name.into(), address: address.into(), state: state.into(), ..Lease::default() }),
            network_name: network.into(),
            node_name: "h1".into(),
            host: name == "h1.pontoon",
            ..LeaseView::default()
        });
        leases[0].set_health(Health::Healthy);
        let services =
            [("api", BackendState::Ready), ("shop", BackendState::Drained)].map(|(name, state)| ServiceView {
                service: Some(VirtualService { name: name.into(), ..VirtualService::default() }),
                backends: vec![BackendView { state: state.into(), ..BackendView::default() }],
                ..ServiceView::default()
            });
        let expected = "\
NAME   NODE   STATE              NETWORKS        ADDRESSES            HEALTH    SERVICES
old    h1     stopped            edge            10.0.0.3             -         -
web    h1     active (healthy)   edge, \"edge \"   10.0.0.2, 10.0.1.2   healthy   api, shop (drained)
";
        assert_eq!(Listed::of(&leases, &services, true).text(), expected);
        assert_eq!(Listed::of(&leases, &[], false).containers.len(), 1);
        assert_eq!(health(&LeaseView { node_down: true, ..leases[0].clone() }), "unknown");
    }
}

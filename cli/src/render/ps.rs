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
        for view in services {
            let Some(service) = &view.service else { continue };
            for backend in &view.backends {
                found.entry(backend.endpoint).or_default().push(Self {
                    name: service.name.clone(),
                    network: view.network_name.clone(),
                    state: short_name::<BackendState>(backend.state),
                });
            }
        }
        found
    }

    fn text(&self) -> String {
        let Self { name, state, .. } = self;
        if state == "ready" { name.clone() } else { format!("{name} ({})", state.replace('_', " ")) }
    }
}

/// Identity of a row. The order of the fields is the order of the rows.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RowKey {
    /// Name of the container.
    name: String,
    /// Name of the node.
    node: String,
    /// State of the leases, as the number of a [`LeaseState`].
    lease_state: i32,
}

/// Returns the value of [`Container::health`].
fn health(view: &LeaseView) -> String {
    match view.health {
        health if health == i32::from(Health::Unspecified) => "none".to_owned(),
        _ if view.node_down => "unknown".to_owned(),
        health => short_name::<Health>(health),
    }
}

impl Listed {
    /// Groups leases by their containers. With `all`, stopped containers are included.
    pub(crate) fn of(leases: &[LeaseView], services: &[ServiceView], all: bool) -> Self {
        let mut containers = BTreeMap::new();
        let mut selections = Selection::by_endpoint(services);

        for view in leases.iter().filter(|view| !view.host) {
            let Some(lease) = &view.lease else { continue };
            let state = match lease.state() {
                LeaseState::Active | LeaseState::Pending => view.condition(),
                LeaseState::Kept if all => "stopped".to_owned(),
                _ => continue,
            };

            let name = container(&lease.name);
            let key = RowKey { name: name.clone(), node: view.node_name.clone(), lease_state: lease.state };
            let row = containers.entry(key).or_insert_with(|| Container {
                name,
                node: view.node_name.clone(),
                state,
                networks: BTreeMap::new(),
                health: health(view),
                services: Vec::new(),
            });

            // An endpoint has a lease for each family. The first lease takes the services, so that they appear once.
            row.services.extend(selections.remove(&lease.endpoint).unwrap_or_default());
            row.networks.entry(view.network_name.clone()).or_default().push(lease.address.clone());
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

//! `pontoon ps`.

use std::collections::BTreeMap;

use pontoon_proto::v1::{LeaseState, LeaseView};
use serde::Serialize;

use super::{container, list, quoted, table};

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
}

impl Listed {
    /// Groups leases by their containers. With `all`, stopped containers are included.
    pub(crate) fn of(leases: &[LeaseView], all: bool) -> Self {
        let mut containers = BTreeMap::new();
        for (view, lease) in leases.iter().filter_map(|view| Some((view, view.lease.as_ref()?))) {
            let state = match lease.state() {
                _ if view.host => continue,
                LeaseState::Active | LeaseState::Pending => view.condition(),
                LeaseState::Kept if all => "stopped".to_owned(),
                _ => continue,
            };
            let (name, node) = (container(&lease.name), view.node_name.clone());
            let new = Container { name: name.clone(), node: node.clone(), state, networks: BTreeMap::new() };
            let networks = &mut containers.entry((name, node, lease.state)).or_insert(new).networks;
            networks.entry(view.network_name.clone()).or_default().push(lease.address.clone());
        }
        Self { containers: containers.into_values().collect() }
    }

    /// Formats the containers.
    pub(crate) fn text(&self) -> String {
        let rows = self.containers.iter().map(|Container { name, node, state, networks }| {
            let names: Vec<String> = networks.keys().map(|name| quoted(name)).collect();
            let addresses: Vec<String> = networks.values().flatten().cloned().collect();
            [name.clone(), node.clone(), state.clone(), list(&names), list(&addresses)]
        });
        table(&["NAME", "NODE", "STATE", "NETWORKS", "ADDRESSES"], rows)
    }
}

#[cfg(test)]
mod tests {
    use pontoon_proto::v1::Lease;

    use super::*;

    #[test]
    fn a_container_has_one_row_for_all_its_networks() {
        let leases = [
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
        let expected = "\
NAME   NODE   STATE     NETWORKS        ADDRESSES
old    h1     stopped   edge            10.0.0.3
web    h1     active    edge, \"edge \"   10.0.0.2, 10.0.1.2
";
        assert_eq!(Listed::of(&leases, true).text(), expected);
        assert_eq!(Listed::of(&leases, false).containers.len(), 1);
    }
}

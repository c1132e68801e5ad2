//! A host with at most one container of the database, and with the daemon's table, roles and view.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use pontoon_rules::containers::details::Details;
use pontoon_rules::containers::facts::RunningContainer;
use pontoon_rules::containers::labels::values::ContainerLabels;
use pontoon_rules::containers::seen::{Inspected, Observation, SeenAttachment, SeenContainer};
use pontoon_rules::containers::single::{self, Roles};
use pontoon_rules::containers::table::{Holding, Table};
use pontoon_rules::containers::volumes::{self, MountSource};
use pontoon_rules::containers::workloads::workload_of;
use pontoon_rules::engine::detail_changes;
use pontoon_store::model::fixtures;
use pontoon_store::model::id::{Mac, NetworkId, NodeId, Vni};
use pontoon_store::model::level::FEATURE_LEVEL;
use pontoon_store::model::object::{Cluster, Endpoint, EndpointState, Labels, Network};
use pontoon_store::model::report::{ReportContainers, Row};
use pontoon_store::model::state::State;

/// The network in the log. A draft has the same name, and another id.
pub(super) const NETWORK: NetworkId = NetworkId(1);
const NETWORK_NAME: &str = "store";

/// A container of the database.
#[derive(Debug, Clone)]
pub(super) struct Container {
    /// Number that no other container has.
    pub(super) id: u64,
    pub(super) project: &'static str,
    /// Position of the container's volume among all copies.
    pub(super) copy: usize,
    /// True if the container is the first one with its volume.
    pub(super) is_first: bool,
    pub(super) has_label: bool,
    pub(super) runs: bool,
}

impl Container {
    pub(super) fn name(&self) -> String {
        format!("{}-db-1", self.project)
    }

    fn labels(&self, has_networks: bool) -> Arc<ContainerLabels> {
        let given = [("com.docker.compose.project", self.project), ("com.docker.compose.service", "db")];
        let given = given.into_iter().chain(self.has_label.then_some(("pontoon.single", "true")));
        let mut labels: Labels = given.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();

        let birth = Some(Duration::from_secs(self.copy as u64));
        let sources = [MountSource { path: volume_path(self.copy), is_folder: Some(true), birth }];
        volumes::add_mounts(&mut labels, &self.name(), &sources);
        single::add_volumes(&mut labels, &sources);

        if has_networks {
            single::add_networks(&mut labels, [NETWORK_NAME.to_owned()].into_iter());
        }
        if self.is_first {
            single::mark_empty(&mut labels);
        }
        Arc::new(ContainerLabels::new(labels, |_, _| false))
    }
}

/// The content of the table's file.
#[derive(Debug, Clone, Default)]
pub(super) struct Stored {
    pub(super) table: Table,
    pub(super) roles: Roles,
}

/// The error of a write to a full disk.
#[derive(Debug)]
pub(super) struct DiskFull;

#[derive(Debug)]
pub(super) struct Host {
    pub(super) node: NodeId,
    pub(super) is_on: bool,
    pub(super) is_cut_off: bool,
    /// True if each write fails, as on a full file system that copies on write.
    pub(super) is_full: bool,
    pub(super) boots: u64,
    /// The network that has the name on this host, and the network of the host's client. They differ during a merge.
    pub(super) network: NetworkId,
    pub(super) client_network: NetworkId,
    pub(super) container: Option<Container>,
    /// The copies on this host's disk, by project.
    pub(super) volumes: BTreeMap<&'static str, usize>,
    pub(super) memory: Stored,
    pub(super) disk: Stored,
    /// The row of each other host, as of its latest report.
    pub(super) peers: BTreeMap<NodeId, Row>,
    /// The state without networks and containers.
    cluster: State,
}

impl Host {
    pub(super) fn new(node: NodeId, size: u64, network: NetworkId) -> Self {
        let mut cluster = State::default();
        cluster.cluster = Some(Cluster { feature_level: FEATURE_LEVEL, ..fixtures::settings() });
        cluster.nodes = (1..=size).map(NodeId).map(|id| (id, fixtures::node(id, address(id.0).into()))).collect();

        Self {
            node,
            is_on: true,
            is_cut_off: false,
            is_full: false,
            boots: 0,
            network,
            client_network: network,
            container: None,
            volumes: BTreeMap::new(),
            memory: Stored::default(),
            disk: Stored::default(),
            peers: BTreeMap::new(),
            cluster,
        }
    }

    /// Returns the row of this host's container.
    pub(super) fn row(&self) -> Option<&Row> {
        self.memory.table.holdings.values().flat_map(|holding| holding.rows()).next()
    }

    pub(super) fn view(&self) -> State {
        let rows = || self.peers.values().chain(self.row());

        let mut view = self.cluster.clone();
        let networks = rows().map(|row| row.endpoint.network).chain([self.network]);
        view.networks = networks.map(|id| (id, network(id))).collect();
        view.endpoints = rows().map(|row| (row.endpoint.id, row.endpoint.clone())).collect();
        view.workloads =
            rows().flat_map(|row| &row.workload).map(|own| ((own.network, own.endpoint), own.clone())).collect();
        view.reindex();

        self.memory.roles.overrule(&mut view, self.node);
        view
    }

    /// Returns the container, if its port is open.
    pub(super) fn serving(&self) -> Option<&Container> {
        let endpoint = &self.row().filter(|row| self.is_on && row.endpoint.is_up())?.endpoint;
        self.container.as_ref().filter(|container| container.runs && !single::waits(&self.view(), endpoint))
    }

    /// Changes the table and the roles in memory only.
    pub(super) fn change_in_memory(&mut self, change: impl FnOnce(&mut Stored)) {
        change(&mut self.memory);
        self.memory.roles.mark(&mut self.memory.table);
    }

    /// Changes the table and the roles, unless the disk is full.
    pub(super) fn commit(&mut self, change: impl FnOnce(&mut Stored)) -> Result<(), DiskFull> {
        if self.is_full {
            return Err(DiskFull);
        }

        self.change_in_memory(change);
        self.disk = self.memory.clone();
        Ok(())
    }

    /// Reads the disk, as a starting daemon does.
    pub(super) fn start_daemon(&mut self) {
        let encoded = serde_json::to_vec(&self.disk.roles).expect("the roles have only numbers and texts");
        let mut roles: Roles = serde_json::from_slice(&encoded).expect("the roles have just been encoded");
        roles.start_in(&self.boots.to_string());
        roles.recover(&self.disk.table);

        let table = self.disk.table.clone();
        self.change_in_memory(|memory| *memory = Stored { table, roles });
    }

    /// Writes the row of the present container into the table. `has_networks`: the daemon knows its networks.
    pub(super) fn write_row(&mut self, has_networks: bool) -> Result<(), DiskFull> {
        let rows = Vec::from_iter(self.container.as_ref().map(|container| self.new_row(container, has_networks)));

        let mut holding = Holding::default();
        holding.apply(ReportContainers { rows, ..ReportContainers::empty(self.network, self.node, 0) });
        let holdings = [(self.network, Arc::new(holding))].into();
        self.commit(|stored| stored.table.holdings = holdings)
    }

    fn new_row(&self, container: &Container, has_networks: bool) -> Row {
        let address = address(container.id);
        let endpoint = Endpoint {
            name: container.name(),
            aliases: vec!["db".to_owned()],
            container_id: Some(format!("c{}", container.id)),
            engine_id: Some(format!("e{}", container.id)),
            state: if container.runs { EndpointState::Active } else { EndpointState::Stopped },
            ..fixtures::endpoint(container.id, self.network, self.node, Mac::of_ipv4(address), vec![address.into()])
        };

        let running = RunningContainer {
            id: format!("c{}", container.id),
            name: container.name(),
            aliases: endpoint.aliases.clone(),
            labels: container.labels(has_networks),
            ..RunningContainer::default()
        };
        Row { workload: Some(workload_of(&self.view(), &endpoint, &running)), ..Row::of(endpoint) }
    }

    /// Returns the result of a scan of the engine.
    pub(super) fn details(&self) -> Details {
        let mut seen = Observation::default();
        if let Some(container) = &self.container {
            let endpoint = format!("e{}", container.id);
            seen.inspected
                .insert(endpoint.clone(), Inspected { labels: container.labels(true), ..Inspected::default() });
            seen.seen.containers.push(SeenContainer {
                id: format!("c{}", container.id),
                name: container.name(),
                idle: !container.runs,
                attachments: vec![SeenAttachment { endpoint, ..SeenAttachment::default() }],
                ..SeenContainer::default()
            });
        }

        let mut details = Details::default();
        details.apply(detail_changes(&details, &Observation::default(), &seen));
        details
    }
}

/// Returns the path of a copy's volume.
pub(super) fn volume_path(copy: usize) -> String {
    format!("/volumes/{copy}/_data")
}

fn address(number: u64) -> Ipv4Addr {
    Ipv4Addr::from(Ipv4Addr::new(10, 0, 0, 0).to_bits() + number as u32)
}

fn network(id: NetworkId) -> Network {
    let vni = Vni::new(id.0 as u32).expect("the ids are small");
    Network { name: NETWORK_NAME.to_owned(), draft: id != NETWORK, ..fixtures::network(id.0, vni, &[]) }
}
